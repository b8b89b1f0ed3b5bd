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
use domicile_gateway::frontend::Frontend;
use domicile_gateway::server::{ConnectionLimits, ServerPhase};
use domicile_gateway::tls;
use domicile_shared::log_format::set_process_field;
use kube::{Client, Config};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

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
    let sign_in = Arc::new(SignIn::new(SignInConfig {
        client,
        subject: ReviewScope {
            namespace: workflow.namespace.clone(),
            workflow: workflow.name.clone(),
            audiences: accepted_audiences(&args.audiences, &workflow.namespace, &workflow.name)?,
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

    let (phase_tx, phase) = watch::channel(ServerPhase::Serving);
    let probe_state = ProbeState {
        desk: desk.clone(),
        metrics: metrics.clone(),
        phase,
    };
    let frontend = Frontend {
        addresses: ListenAddresses {
            https: args.https,
            http: args.http,
        },
        tls,
        app: with_security_layer(app, hosts, metrics)
            .merge(metrics::readiness_router(probe_state.clone())),
        probes: metrics::router(probe_state),
        limits: HTTPS_LIMITS,
        phase: phase_tx,
        metrics: None,
        leave_seconds: args.leave_seconds,
    };
    let mut background_tasks = JoinSet::new();
    background_tasks.spawn(async move { desk.run_background_tasks().await });
    frontend.run(stop, on_listening).await
}
