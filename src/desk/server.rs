//! Runs `domicile desk`: starts the HTTPS server for the
//! pages and the HTTP server for health probes and metrics, and drains in-flight requests at
//! shutdown.
//!
//! Pages are served only behind the authentication and security middleware.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use domicile_gateway::ListenAddresses;
use domicile_gateway::auth::review_client::{ReviewScope, accepted_audiences};
use domicile_gateway::server::{ConnectionLimits, HttpServer, ServerPhase};
use domicile_gateway::tls;
use domicile_shared::log_format::set_process_field;
use kube::{Client, Config};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::http_security::{AllowedHosts, with_security_layer};
use crate::metrics::{self, DeskMetrics, ProbeState};
use crate::pages;
use crate::settings::Args;
use crate::sign_in::{SignIn, SignInConfig};
use crate::state::Desk;

/// Each visible page polls every few seconds, and each browser opens several connections.
const HTTPS_LIMITS: ConnectionLimits = ConnectionLimits {
    max_connections: 1_024,
    max_age: Duration::from_secs(300),
};
const PROBE_LIMITS: ConnectionLimits = ConnectionLimits {
    max_connections: 32,
    max_age: Duration::from_secs(60),
};
/// How long shutdown waits for in-flight requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(25);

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

/// Runs the desk with the given Kubernetes client. Calls `on_listening` with the bound addresses.
pub async fn run_with(
    args: Args,
    client: Client,
    stop: CancellationToken,
    on_listening: impl FnOnce(ListenAddresses),
) -> anyhow::Result<()> {
    let settings = Arc::new(args.load_settings()?);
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
            audiences: accepted_audiences(&args.audiences, &workflow.namespace, &workflow.name),
        },
        desk: settings.desk.clone(),
        secrets_dir: args.desk.clone(),
        cookie_keys_dir: args.cookie_keys.clone(),
    })?);
    let desk = Desk::new(workflow, &args.tls, &args.keys, sign_in.clone())?;
    let desk = desk.with_new_requests_rejected(args.no_new_requests);
    let desk = desk.with_exports_refused(args.no_exports);
    let desk = desk.with_two_person_approval(&settings.desk.second_person);
    let desk = desk.with_identifier_labels(settings.desk.identifier_labels.clone());
    let desk = Arc::new(desk.with_letters_dir(&args.letters));
    let tls = tls::load_and_watch(args.tls_files(&settings))?;
    let hosts = AllowedHosts {
        origin: settings.desk.origin().map(str::to_owned),
        is_allowed: Arc::new(move |host| settings.is_allowed_host(host)),
    };
    let metrics = Arc::new(DeskMetrics::default());
    let app = sign_in.attach(pages::router(desk.clone()));

    let (https, http) = (bind(args.https).await?, bind(args.http).await?);
    on_listening(ListenAddresses {
        https: https.local_addr()?,
        http: http.local_addr()?,
    });
    let (phase_tx, phase) = watch::channel(ServerPhase::Serving);
    // The probe server runs until the process exits, so that probes can observe the shutdown.
    let (_probe_phase_tx, probe_phase) = watch::channel(ServerPhase::Serving);
    let probe_state = ProbeState {
        desk: desk.clone(),
        metrics: metrics.clone(),
        phase: phase.clone(),
    };
    let probes = HttpServer {
        listener: http,
        tls: None,
        app: metrics::router(probe_state.clone()),
        limits: PROBE_LIMITS,
        phase: probe_phase,
        metrics: None,
    };
    let server = HttpServer {
        listener: https,
        tls: Some(tls),
        app: with_security_layer(app, hosts, metrics).merge(metrics::readiness_router(probe_state)),
        limits: HTTPS_LIMITS,
        phase,
        metrics: None,
    };
    let mut background_tasks = JoinSet::new();
    background_tasks.spawn(probes.run());
    background_tasks.spawn(async move { desk.run_background_tasks().await });
    let mut server_task = tokio::spawn(server.run());
    info!("desk started");

    tokio::select! {
        () = stop.cancelled() => {}
        _ = &mut server_task => anyhow::bail!("the HTTPS server stopped unexpectedly"),
    }
    info!("shutting down: readiness probe now fails");
    phase_tx.send_replace(ServerPhase::Draining);
    // Keep serving until load balancers have removed this pod.
    sleep(Duration::from_secs(args.leave_seconds)).await;
    phase_tx.send_replace(ServerPhase::Closing);
    if timeout(DRAIN_TIMEOUT, &mut server_task).await.is_err() {
        warn!("timed out waiting for in-flight HTTP requests during shutdown");
        server_task.abort();
    }
    Ok(())
}

async fn bind(address: std::net::SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind(address).await;
    listener.with_context(|| format!("failed to listen on {address}"))
}
