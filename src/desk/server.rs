//! Runs `domicile desk`: starts the HTTPS and probe servers, and drains in-flight requests at
//! shutdown.
//!
//! Pages are served only behind the authentication and security middleware.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use domicile_rights::gateway::ListenAddresses;
use domicile_rights::gateway::auth::questions::ReviewScope;
use domicile_rights::gateway::serve::{ConnectionLimits, ServerPhase, HttpServer};
use domicile_rights::gateway::tls;
use domicile_shared::log_line::set_process_field;
use kube::{Client, Config};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::front::{Names, guarded};
use crate::metrics::{self, Metrics, View};
use crate::pages;
use crate::settings::Args;
use crate::sign_in::{SignIn, SignInConfig};
use crate::state::Desk;

/// Each visible page polls every few seconds, and each browser opens several connections.
const PAGES: ConnectionLimits = ConnectionLimits {
    max_connections: 1_024,
    max_age: Duration::from_secs(300),
};
const PROBES: ConnectionLimits = ConnectionLimits {
    max_connections: 32,
    max_age: Duration::from_secs(60),
};
/// How long shutdown waits for in-flight requests.
const FINISH: Duration = Duration::from_secs(10);

/// Runs until `stop` is canceled and in-flight requests have finished. Fails if the configuration,
/// the certificates or a listen address is unavailable.
pub async fn run(args: Args, stop: CancellationToken) -> anyhow::Result<()> {
    let mut config = Config::infer()
        .await
        .context("failed to load the Kubernetes client configuration, which the desk needs to authorize users")?;
    config.connect_timeout = Some(Duration::from_secs(2));
    let client = Client::try_from(config)?;
    Box::pin(run_with(args, client, stop, |_| {})).await
}

/// Like [`run`], but with the given Kubernetes client. Calls `on_listening` with the bound
/// addresses.
pub async fn run_with(
    args: Args,
    client: Client,
    stop: CancellationToken,
    listening: impl FnOnce(ListenAddresses),
) -> anyhow::Result<()> {
    let settings = Arc::new(args.read()?);
    let workflow = &settings.workflow;
    set_process_field("namespace", &workflow.namespace);
    set_process_field("workflow", &workflow.name);
    anyhow::ensure!(
        args.audiences.iter().any(|a| !a.is_empty()),
        "--audience must not be empty: the desk would accept tokens that were issued for other services"
    );
    let sign_in = Arc::new(SignIn::new(SignInConfig {
        client,
        subject: ReviewScope {
            namespace: workflow.namespace.clone(),
            workflow: workflow.name.clone(),
            audiences: args.audiences.clone(),
        },
        desk: settings.desk.clone(),
        secrets: args.desk.clone(),
        cookie_keys: args.cookie_keys.clone(),
    })?);
    let desk = Desk::new(workflow, &args.tls, &args.keys, sign_in.clone())?;
    let desk = desk.closing(args.no_new_requests);
    let desk = desk.second_person(&settings.desk.second_person);
    let desk = desk.with_identifier_labels(settings.desk.identifier_labels.clone());
    let desk = Arc::new(desk.with_letters(&args.letters));
    let tls = tls::load_and_watch(args.certificates(&settings))?;
    let names = Names {
        origin: settings.desk.origin().map(str::to_owned),
        is_at: Arc::new(move |host| settings.is_at(host)),
    };
    let metrics = Arc::new(Metrics::default());
    let app = sign_in.attach(pages::router(desk.clone()));

    let (https, http) = (bind(args.https).await?, bind(args.http).await?);
    listening(ListenAddresses {
        https: https.local_addr()?,
        http: http.local_addr()?,
    });
    let (phase_tx, phase) = watch::channel(ServerPhase::Serving);
    // The probe server runs until the process exits, so that probes can observe the shutdown.
    let (_probing, forever) = watch::channel(ServerPhase::Serving);
    let probes = HttpServer {
        listener: http,
        tls: None,
        app: metrics::router(View {
            desk: desk.clone(),
            metrics: metrics.clone(),
            phase: phase.clone(),
        }),
        limits: PROBES,
        phase: forever,
        metrics: None,
    };
    let server = HttpServer {
        listener: https,
        tls: Some(tls),
        app: guarded(app, names, metrics),
        limits: PAGES,
        phase,
        metrics: None,
    };
    let mut beside = JoinSet::new();
    beside.spawn(probes.run());
    beside.spawn(async move { desk.follow().await });
    let mut serving = tokio::spawn(server.run());
    info!("desk started");

    tokio::select! {
        () = stop.cancelled() => {}
        _ = &mut serving => anyhow::bail!("the HTTPS server stopped unexpectedly"),
    }
    info!("shutting down: readiness probe now fails");
    phase_tx.send_replace(ServerPhase::Draining);
    // Keep serving until load balancers have removed this pod.
    sleep(Duration::from_secs(args.leave_seconds)).await;
    phase_tx.send_replace(ServerPhase::Closing);
    if timeout(FINISH, &mut serving).await.is_err() {
        warn!("timed out waiting for in-flight HTTP requests during shutdown");
        serving.abort();
    }
    Ok(())
}

async fn bind(address: std::net::SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind(address).await;
    listener.with_context(|| format!("failed to listen on {address}"))
}
