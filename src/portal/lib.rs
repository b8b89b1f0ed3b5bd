//! Runs the portal (`domicile portal`): the public pages on which data subjects submit requests, opt
//! out and download their exports.
//!
//! The portal faces anonymous users, so it holds no key, ledger role or SMTP password. It is a
//! stateless client of the gateway's `/v1/portal` calls, which enforce every guarantee. It never logs
//! what a visitor typed, or a visitor's IP address.
//!
//! - `pages`: routes, forms and the page layout
//! - `gateway_client`: calls to the gateway, and their errors
//! - `limits`: the limit per IP address
//! - `texts`: translations, logo and stylesheet
//! - `metrics`: metrics and probes

mod gateway_client;
mod limits;
mod metrics;
mod pages;
mod texts;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use domicile_api::names::rights::{PORTAL_PORT, paths};
use domicile_api::rights_portal::host_of;
use domicile_gateway::frontend::{Frontend, ListenAddresses};
use domicile_gateway::server::{ConnectionLimits, ServerPhase};
use domicile_gateway::tls::{self, TlsFiles};
use domicile_requests::portal::{PortalConfig, files};
use domicile_shared::log_format::set_process_field;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use self::gateway_client::GatewayClient;
use self::limits::VisitorLimiter;
use self::metrics::Metrics;
use self::texts::Design;

const CONNECTION_LIMITS: ConnectionLimits = ConnectionLimits {
    max_connections: 1_024,
    max_age: Duration::from_secs(60),
};
/// How often the mounted texts, token and CA are read again.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// Arguments of `domicile portal`.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Directory with the configuration that the operator generates, and the credentials for the gateway (portal.json, ca.crt, token).
    #[arg(long, default_value = paths::PORTAL)]
    pub config: PathBuf,
    /// Directory with the serving certificate (tls.crt, tls.key).
    #[arg(long, default_value = paths::SERVING)]
    pub serving: PathBuf,
    /// Directory with the serving certificate for the host in spec.portal.url, if one is configured.
    #[arg(long)]
    pub certificate: Option<PathBuf>,
    /// Directory with translations, logo and stylesheet (spec.portal.textsFrom), if any.
    #[arg(long)]
    pub texts: Option<PathBuf>,
    /// Listen address for the pages (HTTPS).
    #[arg(long, default_value_t = SocketAddr::from(([0, 0, 0, 0], PORTAL_PORT)))]
    pub https: SocketAddr,
    /// Listen address for health probes and metrics (plain HTTP, no sensitive data).
    #[arg(long, default_value = "0.0.0.0:8008")]
    pub http: SocketAddr,
    /// Refuse export downloads, because the residency policy does not permit exports where the portal runs.
    #[arg(long)]
    pub no_exports: bool,
    /// Seconds to keep serving at shutdown after the readiness probe starts to fail, so that load balancers can remove the pod.
    #[arg(long, default_value = "5")]
    pub leave_seconds: u64,
}

/// The state that all handlers share.
struct Portal {
    config: PortalConfig,
    refuses_exports: bool,
    design: watch::Sender<Arc<Design>>,
    gateway: GatewayClient,
    limiter: VisitorLimiter,
    metrics: Metrics,
}

/// Runs the portal until `stop` is canceled. Calls `on_listening` once both ports are bound.
pub async fn run(
    args: Args,
    stop: CancellationToken,
    on_listening: impl FnOnce(ListenAddresses),
) -> anyhow::Result<()> {
    let path = args.config.join(files::CONFIG);
    let text =
        std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let config: PortalConfig = serde_json::from_slice(&text)
        .with_context(|| format!("failed to parse {}", path.display()))?;
    set_process_field("namespace", &config.namespace);
    set_process_field("workflow", &config.workflow);
    let tls = tls::load_and_watch(TlsFiles {
        serving_dir: args.serving,
        client_ca: None,
        sni_host: args
            .certificate
            .map(|dir| (host_of(&config.url).to_owned(), dir)),
    })?;
    let portal = Arc::new(Portal {
        refuses_exports: args.no_exports,
        design: watch::Sender::new(Arc::new(Design::load(None, &config))),
        gateway: GatewayClient::new(&config.gateway_url, args.config)?,
        limiter: VisitorLimiter::new(&config.trusted_proxies),
        metrics: Metrics::default(),
        config,
    });
    portal.reload_design(args.texts.as_deref());
    let reloaded = portal.clone();
    let _reload = AbortOnDropHandle::new(tokio::spawn(async move {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            reloaded.reload_design(args.texts.as_deref());
            reloaded.limiter.evict_idle();
            if let Err(error) = reloaded.gateway.reload() {
                warn!(
                    error = format!("{error:#}"),
                    "failed to reload the credentials for the gateway"
                );
            }
        }
    }));
    let (phase_tx, phase) = watch::channel(ServerPhase::Serving);
    let readiness = metrics::readiness_router(phase);
    let frontend = Frontend {
        addresses: ListenAddresses {
            https: args.https,
            http: args.http,
        },
        tls,
        app: pages::router(portal.clone()).merge(readiness.clone()),
        probes: metrics::router(portal).merge(readiness),
        limits: CONNECTION_LIMITS,
        phase: phase_tx,
        metrics: None,
        leave_seconds: args.leave_seconds,
    };
    frontend.run(stop, on_listening).await
}

impl Portal {
    fn reload_design(&self, dir: Option<&std::path::Path>) {
        let design = Arc::new(Design::load(dir, &self.config));
        self.metrics.text_errors.set(design.errors.len() as i64);
        if self.design.send_replace(design.clone()).errors != design.errors {
            for error in &design.errors {
                warn!(error, "ignoring an entry of spec.portal.textsFrom");
            }
        }
    }
}
