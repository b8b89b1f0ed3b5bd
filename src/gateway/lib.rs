//! Runs the gateway (`domicile gateway`), the HTTPS API through which clients submit and manage
//! privacy requests, such as erasure and access requests under the GDPR. A gateway serves one
//! workflow, a `RightsWorkflow` resource. It stores the requests in the ledger, the workflow's
//! PostgreSQL database, from which worker pods execute them.
//!
//! A target is a system that holds personal data, and a step is the work for one request at one
//! target. The desk is the web console.
//!
//! - [`frontend`], [`server`], [`tls`], [`browser_security`]: startup, connections, certificates and
//!   checks of browsers' requests, which the desk and the portal use too
//! - [`auth`], [`limits`], [`bulk_queue`]: authentication, authorization and load limits
//! - [`strict_json`], `json_diagnostics`: JSON parsing and syntax error messages
//! - [`validate`], [`preparation`]: validation, deadlines and encryption of a submission
//! - [`group_commit`]: batching of concurrent submissions into one transaction
//! - [`settings`]: the current workflow configuration, keys and ledger client
//! - [`api`], [`api_types`], [`problem`]: handlers, JSON bodies and error responses
//! - [`archive`], [`archive_stream`], [`audit_log_stream`], [`delivery`]: downloads
//! - [`backlog`], [`probes`], [`metrics`]: observability
//! - `portal_monitor`: delayed codes and dead links
//!
//! The gateway is stateless: any number of replicas can run, and each can be killed at any time. It
//! responds with 2xx only after the ledger's synchronous standbys have confirmed the change, and it
//! denies access by default. It never logs a data subject's identifier, a token or a user name.

pub mod api;
pub mod api_types;
pub mod appeals;
pub mod archive;
pub mod archive_stream;
pub mod audit_log_stream;
pub mod auth;
pub mod backlog;
pub mod browser_security;
pub mod bulk_queue;
pub mod delivery;
pub mod frontend;
pub mod group_commit;
mod json_diagnostics;
pub mod limits;
pub mod metrics;
mod portal_monitor;
pub mod preparation;
pub mod probes;
pub mod problem;
pub mod server;
pub mod settings;
pub mod strict_json;
pub mod tls;
pub mod validate;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kube::{Client, Config};
use rand::Rng as _;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use api::{Gateway, SharedGateway};
use api_types::RequestCounts;
use auth::Authenticator;
use auth::review_client::{ReviewScope, accepted_audiences};
use auth::token_auth::TokenAuthenticator;
use domicile_api::names::rights::{GATEWAY_PORT, paths};
use domicile_shared::log_format::set_process_field;
use frontend::Frontend;
pub use frontend::ListenAddresses;
use metrics::Metrics;
use portal_monitor::PortalMonitor;
use server::ServerPhase;

/// Minimum interval between backlog counts. After a slow count, the interval is
/// `COUNT_INTERVAL_FACTOR` times the query's duration.
const MIN_COUNT_INTERVAL: Duration = Duration::from_secs(10);
const COUNT_INTERVAL_FACTOR: u32 = 100;
/// Maximum interval between backlog counts. A count may have been slow only because of a failover,
/// and its result is soon stale.
const MAX_COUNT_INTERVAL: Duration = Duration::from_secs(30);
/// Retry interval until the ledger has been reached for the first time.
const STARTUP_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `domicile gateway`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Path to the workflow configuration file that the operator generates.
    #[arg(long, env = "DOMICILE_RIGHTS_CONFIG", default_value = paths::CONFIG)]
    pub config: PathBuf,
    /// Directory with the client certificate that authenticates the gateway to the ledger (ca.crt, tls.crt, tls.key).
    #[arg(long, env = "DOMICILE_RIGHTS_TLS", default_value = paths::TLS)]
    pub tls: PathBuf,
    /// Directory with the workflow's encryption keys.
    #[arg(long, env = "DOMICILE_RIGHTS_KEYS", default_value = paths::KEYS)]
    pub keys: PathBuf,
    /// Directory with the server certificate for the HTTPS API (tls.crt, tls.key).
    #[arg(long, env = "DOMICILE_RIGHTS_SERVING", default_value = paths::SERVING)]
    pub serving: PathBuf,
    /// Listen address for the HTTPS API.
    #[arg(long, env = "DOMICILE_HTTPS", default_value_t = SocketAddr::from(([0, 0, 0, 0], GATEWAY_PORT)))]
    pub https: SocketAddr,
    /// Listen address for health probes and metrics (plain HTTP; serves no sensitive data).
    #[arg(long, env = "DOMICILE_HTTP", default_value = "0.0.0.0:8008")]
    pub http: SocketAddr,
    /// Token audiences to accept in addition to the workflow's own, domicile.dev/NAMESPACE/WORKFLOW.
    #[arg(
        long = "audience",
        env = "DOMICILE_GATEWAY_AUDIENCES",
        value_delimiter = ','
    )]
    pub audiences: Vec<String>,
    /// Path to the CA bundle (PEM) for verifying client certificates. If unset, client certificates are not accepted.
    #[arg(long, env = "DOMICILE_GATEWAY_CLIENT_CA", requires = "allow_cn")]
    pub client_ca: Option<PathBuf>,
    /// Common names of the client certificates that are granted full access.
    #[arg(
        long,
        env = "DOMICILE_GATEWAY_ALLOW_CN",
        value_delimiter = ',',
        requires = "client_ca"
    )]
    pub allow_cn: Vec<String>,
    /// Reject new submissions because the workflow is being deleted. Calls that finish open requests are still accepted.
    #[arg(long, env = "DOMICILE_GATEWAY_NO_NEW_REQUESTS")]
    pub no_new_requests: bool,
    /// Refuse export downloads, because the residency policy does not permit exports where the gateway runs.
    #[arg(long)]
    pub no_exports: bool,
    /// Maximum requests per second per client. Each item of a bulk submission counts as one request.
    #[arg(long, env = "DOMICILE_GATEWAY_RATE", default_value = "5000")]
    pub rate: NonZeroU32,
    /// Maximum burst of requests per client.
    #[arg(long, env = "DOMICILE_GATEWAY_BURST", default_value = "10000")]
    pub burst: NonZeroU32,
    /// Maximum identifier values per second that a client can look up.
    #[arg(long, env = "DOMICILE_GATEWAY_LOOKUP_RATE", default_value = "100000")]
    pub lookup_rate: NonZeroU32,
    /// Maximum number of concurrent HTTP requests.
    #[arg(long, env = "DOMICILE_GATEWAY_IN_FLIGHT", default_value = "1024")]
    pub in_flight: usize,
    /// Maximum total size of the request bodies held in memory, in MiB.
    #[arg(long, env = "DOMICILE_GATEWAY_BODIES_MIB", default_value = "16")]
    pub bodies_mib: usize,
    /// Maximum number of concurrent client connections.
    #[arg(long, env = "DOMICILE_GATEWAY_CONNECTIONS", default_value = "2048")]
    pub connections: usize,
    /// Maximum connection age, in seconds. Older connections are closed after their next response, so that clients rebalance across
    /// gateway replicas.
    #[arg(
        long,
        env = "DOMICILE_GATEWAY_CONNECTION_SECONDS",
        default_value = "15"
    )]
    pub connection_seconds: u64,
    /// Maximum number of connections to the ledger.
    #[arg(long, env = "DOMICILE_GATEWAY_LEDGER_CONNECTIONS", default_value = "8")]
    pub ledger_connections: usize,
    /// Seconds to keep serving after readiness starts to fail at shutdown, so that load balancers can stop routing to this gateway.
    #[arg(long, env = "DOMICILE_GATEWAY_LEAVE_SECONDS", default_value = "5")]
    pub leave_seconds: u64,
}

impl Args {
    fn lookup_limits(&self) -> limits::LimiterConfig {
        limits::LimiterConfig {
            max_in_flight: self.in_flight.div_ceil(2),
            max_total_body_bytes: (self.bodies_mib << 20) / 4,
            rate: self.lookup_rate,
            burst: self.lookup_rate.max(api::lookups::MAX_VALUES),
        }
    }
}

/// Runs the gateway until `stop` is canceled, and then drains in-flight requests. Fails if the
/// configuration, keys or certificates cannot be loaded, or a port cannot be bound.
pub async fn run(args: Args, stop: CancellationToken) -> anyhow::Result<()> {
    let mut config = Config::infer()
        .await
        .context("failed to load the Kubernetes client configuration, which the gateway needs to authenticate callers")?;
    config.connect_timeout = Some(Duration::from_secs(2));
    let client = Client::try_from(config)?;
    Box::pin(run_with(args, client, stop, |_| {})).await
}

/// Runs the gateway with the given Kubernetes client. Calls `on_listening` once both ports are
/// bound.
pub async fn run_with(
    args: Args,
    client: Client,
    stop: CancellationToken,
    on_listening: impl FnOnce(ListenAddresses),
) -> anyhow::Result<()> {
    let metrics = Arc::new(Metrics::default());
    let settings = settings::GatewaySettings::load_and_watch(settings::SettingsSources {
        config: args.config.clone(),
        tls_dir: args.tls.clone(),
        keys_dir: args.keys.clone(),
        max_ledger_connections: args.ledger_connections,
    })?;
    let tls = tls::load_and_watch(tls::TlsFiles {
        serving_dir: args.serving.clone(),
        client_ca: args.client_ca.clone(),
        sni_host: None,
    })?;
    let workflow = settings.workflow();
    set_process_field("namespace", &workflow.namespace);
    set_process_field("workflow", &workflow.name);
    let scope = ReviewScope {
        namespace: workflow.namespace.clone(),
        workflow: workflow.name.clone(),
        audiences: accepted_audiences(&args.audiences, &workflow.namespace, &workflow.name)?,
    };
    let tokens = TokenAuthenticator::new(client, scope, metrics.clone());
    let allowed_common_names: BTreeSet<String> = args.allow_cn.iter().cloned().collect();
    let (group_commit, commit_tasks) = group_commit::GroupCommit::start(
        Arc::new(settings.clone()),
        metrics.clone(),
        args.in_flight,
    );
    let gateway: SharedGateway = Arc::new(Gateway {
        settings,
        authenticator: Authenticator::new(tokens, allowed_common_names),
        limiter: limits::RequestLimiter::new(limits::LimiterConfig {
            max_in_flight: args.in_flight,
            max_total_body_bytes: args.bodies_mib << 20,
            rate: args.rate,
            burst: args.burst,
        }),
        lookup_limiter: limits::RequestLimiter::new(args.lookup_limits()),
        group_commit,
        metrics: metrics.clone(),
        counts_cache: api::read::CountsCache::default(),
        download_permits: Arc::new(Semaphore::new(api::archive::MAX_CONCURRENT_DOWNLOADS)),
        sendgrid_permits: Semaphore::new(api::bounces::sendgrid::MAX_CONCURRENT_BATCHES),
        portal: api::portal::PortalCapacity::default(),
        rejects_new_requests: args.no_new_requests,
        refuses_exports: args.no_exports,
    });

    let (phase_tx, phase) = watch::channel(ServerPhase::Serving);
    let (counts_tx, counts) = watch::channel(None);
    let probe_state = probes::ProbeState {
        counts,
        phase,
        metrics: metrics.clone(),
    };
    let frontend = Frontend {
        addresses: ListenAddresses {
            https: args.https,
            http: args.http,
        },
        tls,
        app: api::router(gateway.clone()).merge(probes::readiness_router(probe_state.clone())),
        probes: probes::router(probe_state),
        limits: server::ConnectionLimits {
            max_connections: args.connections,
            max_age: Duration::from_secs(args.connection_seconds),
        },
        phase: phase_tx,
        metrics: Some(metrics),
        leave_seconds: args.leave_seconds,
    };
    let mut background_tasks = JoinSet::new();
    background_tasks.spawn(run_maintenance_loop(gateway, counts_tx));
    frontend.run(stop, on_listening).await?;
    drop(commit_tasks);
    Ok(())
}

/// Periodically refreshes the backlog counts and evicts idle clients from the rate limiters.
async fn run_maintenance_loop(
    gateway: SharedGateway,
    counts_tx: watch::Sender<Option<Arc<RequestCounts>>>,
) {
    let mut portal_monitor = PortalMonitor::default();
    loop {
        let ledger = gateway.settings.ledger();
        let started_at = tokio::time::Instant::now();
        let result = backlog::read_counts(&ledger).await;
        let elapsed = started_at.elapsed();
        gateway.limiter.evict_idle();
        gateway.lookup_limiter.evict_idle();
        gateway.authenticator.evict_idle();
        let delay = match result {
            Ok(counts) => {
                if let Err(error) = ledger.register_hash_key(&gateway.settings.keyring()).await {
                    warn!(%error, "failed to register the hash key and the identifiers for lookups");
                }
                if let Err(error) = ledger
                    .report_missing_holds(&gateway.settings.workflow())
                    .await
                {
                    warn!(%error, "failed to record whether the ledger lacks legal holds");
                }
                portal_monitor.refresh(&gateway, &ledger).await;
                if counts_tx.borrow().is_none() {
                    info!("connected to the ledger");
                }
                gateway.metrics.update_backlog(&counts);
                gateway.metrics.update_scans(
                    &counts.scans,
                    &gateway.settings.workflow().scanned_targets(),
                );
                counts_tx.send_replace(Some(Arc::new(counts)));
                // Jitter keeps gateways that started together from querying at the same time.
                let jitter = rand::rng().random_range(0.8..1.2);
                (elapsed * COUNT_INTERVAL_FACTOR)
                    .clamp(MIN_COUNT_INTERVAL, MAX_COUNT_INTERVAL)
                    .mul_f64(jitter)
            }
            Err(e) => {
                gateway.metrics.mark_ledger_unreachable();
                warn!(error = %e, "failed to read request counts from the ledger");
                if counts_tx.borrow().is_some() {
                    MIN_COUNT_INTERVAL / 2
                } else {
                    STARTUP_RETRY_INTERVAL
                }
            }
        };
        sleep(delay).await;
    }
}
