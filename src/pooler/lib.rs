//! The connection pooler of a store: PgBouncer, and a proxy that connects it to the current
//! primary.
//!
//! - [`process`], [`configuration`]: the PgBouncer process, from any image, and its files
//! - [`status_poller`], [`routing`]: finding the primary
//! - [`proxy`], [`login`], [`termination_filter`]: connecting PgBouncer to the primary
//! - [`console`]: draining the pools during a switchover
//! - [`peers`]: discovering the other poolers, for cancel requests
//! - [`health`]: probes and metrics
//!
//! Clients stay connected to PgBouncer through a failover, and a transaction that starts while
//! there is no primary waits. The pooler never contacts the operator or the API server, does not
//! read application data, and keeps no persistent state.

pub mod configuration;
pub mod console;
pub mod door;
pub mod farewell;
pub mod instances;
pub mod login;
pub mod peers;
pub mod ports;
pub mod process;
pub mod way;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::watch;
use tokio::time::{interval, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use configuration::{PoolSettings, Version};
use console::Console;
use domicile_api::names::{HTTP_PORT, POSTGRES_PORT, env, paths};
use domicile_shared::http::serve_routes;
use domicile_shared::tls::Certificate;
use instances::{Asker, InstanceList};
use process::Program;

const FILES: Duration = Duration::from_secs(5);
/// Time for the Service to stop sending clients to this pod. Kubernetes gives no signal when that
/// has happened.
const FAREWELL: Duration = Duration::from_secs(3);

/// Settings of a pooler.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// Server name to verify in the instances' TLS certificates.
    #[arg(long)]
    pub server: String,
    /// Maximum number of connections to PostgreSQL per role and database.
    #[arg(long, default_value_t = 20)]
    pub connections: u32,
    /// Mount path of the application Secret.
    #[arg(long, default_value = paths::APP)]
    pub app: PathBuf,
    /// Directory with the passwords of declared roles, one file per role.
    #[arg(long, default_value = paths::ROLES)]
    pub roles: PathBuf,
    /// Directory with ca.crt, tls.crt and tls.key.
    #[arg(long, default_value = paths::TLS)]
    pub tls: PathBuf,
    /// In-memory directory for sockets, passwords and configuration files.
    #[arg(long, default_value = paths::RUN)]
    pub run_dir: PathBuf,
    /// Address to listen on for PostgreSQL clients.
    #[arg(long, default_value_t = SocketAddr::from(([0, 0, 0, 0], POSTGRES_PORT)))]
    pub listen: SocketAddr,
    /// Address to listen on for health probes and metrics.
    #[arg(long, default_value_t = SocketAddr::from(([0, 0, 0, 0], HTTP_PORT)))]
    pub http: SocketAddr,
    /// HTTP port of the instances.
    #[arg(long, default_value_t = HTTP_PORT)]
    pub instances_http: u16,
    /// Host names that resolve to all poolers of the store, including this one. Cancel requests are forwarded between them.
    #[arg(long, value_delimiter = ',', requires = "address")]
    pub peers: Vec<String>,
    /// This pooler's address, as the names in --peers resolve to it.
    #[arg(long, env = env::ADDRESS)]
    pub address: Option<IpAddr>,
    /// Startup parameters to accept and discard.
    #[arg(long, value_delimiter = ',')]
    pub ignore_startup_parameters: Vec<String>,
    /// Startup parameters to apply to each transaction.
    #[arg(long, value_delimiter = ',')]
    pub track_extra_parameters: Vec<String>,
    /// Path of PgBouncer. By default it is searched for in PATH and in the usual directories.
    #[arg(long)]
    pub pgbouncer: Option<PathBuf>,
}

/// Runs a pooler until `stop` is canceled. Fails if startup fails or PgBouncer exits.
pub async fn run(args: Args, stop: CancellationToken) -> anyhow::Result<()> {
    let http = TcpListener::bind(args.http).await;
    let http = http.with_context(|| format!("failed to listen on {}", args.http))?;
    let place = args.run_dir.join("door");
    let door = open_door(&place)?;
    process::allow_open_files();
    let program = Program::find(args.pgbouncer.clone()).await?;
    let version = program.version;
    info!(%version, "found PgBouncer");
    for defect in version.defects() {
        warn!(%version, "PgBouncer is outdated: {defect}; use a newer spec.pooler.image");
    }
    process::write_users(&args.app, &args.roles, &args.run_dir)?;
    let peering = version >= Version::PEERING && !args.peers.is_empty();
    let settings = PoolSettings {
        version,
        door: &place,
        listen: args.listen,
        connections: args.connections,
        run: &args.run_dir,
        tls: &args.tls,
        peer_id: args.address.filter(|_| peering).map(peers::derive_id),
        ignored_parameters: &args.ignore_startup_parameters,
        tracked_parameters: &args.track_extra_parameters,
    };
    let mut child = program.start(&settings)?;
    let console = Console {
        run: args.run_dir.clone(),
        port: args.listen.port(),
    };
    let (says, way) = watch::channel(way::Way::default());
    let list = InstanceList {
        file: args.app.join("hosts"),
        http: args.instances_http,
    };
    let credentials = login::Credentials {
        server: args.server.clone(),
        tls: args.tls.clone(),
        app: args.app.clone(),
        roles: args.roles.clone(),
    };
    let me = Asker::default();
    let (set_discovered, discovered) = watch::channel(false);
    let others = async {
        tokio::join!(
            door::serve(door, credentials, way.clone()),
            console
                .clone()
                .drain_for_switchovers(me.clone(), way.clone()),
            serve_routes(
                http,
                ports::router(console.clone(), way.clone(), discovered, stop.clone())
            ),
            follow_secrets(&args, &console),
            peers::follow(&args.peers, &settings, &console, set_discovered),
        )
    };
    let told = async {
        stop.cancelled().await;
        info!("received a shutdown signal");
        sleep(FAREWELL).await;
    };
    let (mut others, mut follow) = (
        pin!(others),
        pin!(instances::follow(list, me.clone(), says)),
    );
    tokio::select! {
        ended = child.wait() => bail!("PgBouncer exited unexpectedly: {}", ended?),
        lost = &mut follow => return lost,
        _ = &mut others => {}
        () = told => {}
    }
    // Keep all tasks running until the transactions in progress have finished.
    tokio::select! {
        () = process::end(child) => {}
        _ = follow => {}
        _ = others => {}
    }
    Ok(())
}

/// Binds the Unix socket through which PgBouncer reaches the primary. It is not reachable from
/// outside the pod.
fn open_door(place: &Path) -> anyhow::Result<UnixListener> {
    std::fs::create_dir_all(place)
        .with_context(|| format!("failed to create directory {}", place.display()))?;
    let socket = place.join(format!(".s.PGSQL.{POSTGRES_PORT}"));
    // Remove a stale socket, because the directory can outlive a container.
    let _ = std::fs::remove_file(&socket);
    UnixListener::bind(&socket).with_context(|| format!("failed to listen on {}", socket.display()))
}

/// Reloads PgBouncer whenever the mounted passwords or certificates change. Never returns.
async fn follow_secrets(args: &Args, console: &Console) {
    let read = || Certificate::read(&args.tls).ok().flatten();
    let (mut certificate, mut look) = (read(), interval(FILES));
    loop {
        look.tick().await;
        let users = match process::write_users(&args.app, &args.roles, &args.run_dir) {
            Ok(new) => new,
            Err(e) => {
                warn!(
                    error = format!("{e:#}"),
                    "failed to update the PgBouncer user list"
                );
                false
            }
        };
        let now = read();
        if !users && (now.is_none() || now == certificate) {
            continue;
        }
        match console.order("RELOAD").await {
            Ok(_) => certificate = now,
            Err(e) => warn!(error = format!("{e:#}"), "failed to reload PgBouncer"),
        }
    }
}
