//! The connection pooler of a store (a replicated PostgreSQL cluster): runs PgBouncer, and a proxy
//! in the same pod that connects PgBouncer to the current primary.
//!
//! - [`process`], [`configuration`]: the PgBouncer process, from any image, and its files
//! - [`status_poller`], [`status_client`], [`routing`]: finding the primary
//! - [`proxy`], [`login`], [`socket`], [`termination_filter`]: connecting PgBouncer to the primary
//! - [`canceled_commits`]: withholding the success of a commit that may not be replicated
//! - [`console`]: draining the pools during a switchover
//! - [`peers`]: discovering the other poolers, for cancel requests
//! - [`health`]: probes and metrics
//!
//! Clients stay connected to PgBouncer through a failover, and a transaction that starts while
//! there is no primary waits. The pooler never contacts the operator or the API server, does not
//! read application data, and keeps no persistent state.

pub mod canceled_commits;
pub mod configuration;
pub mod console;
pub mod health;
pub mod login;
pub mod peers;
pub mod process;
pub mod proxy;
pub mod routing;
pub mod socket;
pub mod status_client;
pub mod status_poller;
pub mod termination_filter;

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

use configuration::PoolSettings;
use console::AdminConsole;
use domicile_api::names::{HTTP_PORT, PEER_PORT, POSTGRES_PORT, env, paths};
use domicile_shared::http::serve_routes;
use domicile_shared::tls::Certificate;
use process::PgBouncerBinary;
use status_poller::{InstanceList, PoolerIdentity};

const SECRET_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time for the Service to stop sending clients to this pod. Kubernetes gives no signal when that
/// has happened.
const SHUTDOWN_DELAY: Duration = Duration::from_secs(3);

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
    /// Peer port of the instances in other Kubernetes clusters.
    #[arg(long, default_value_t = PEER_PORT)]
    pub instances_peer_port: u16,
    /// Hosts to poll over HTTP, in addition to the instances' Services in this Kubernetes cluster.
    #[arg(long, value_delimiter = ',')]
    pub local_hosts: Vec<String>,
    /// Host names that resolve to all poolers of the store, including this one. Cancel requests are
    /// forwarded between them.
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
    // `door` is the directory of the proxy's Unix socket.
    let proxy_dir = args.run_dir.join("door");
    let proxy_listener = bind_proxy_socket(&proxy_dir)?;
    process::raise_open_file_limit();
    let pgbouncer = PgBouncerBinary::find(args.pgbouncer.clone()).await?;
    let version = pgbouncer.version;
    info!(%version, "found PgBouncer");
    for defect in configuration::defects(version) {
        warn!(%version, "PgBouncer is outdated: {defect}; use a newer spec.pooler.image");
    }
    process::write_auth_file(&args.app, &args.roles, &args.run_dir)?;
    let peering = version >= configuration::PEERING && !args.peers.is_empty();
    let settings = PoolSettings {
        version,
        proxy_dir: &proxy_dir,
        listen: args.listen,
        connections: args.connections,
        run_dir: &args.run_dir,
        tls_dir: &args.tls,
        peer_id: args.address.filter(|_| peering).map(peers::derive_id),
        ignored_parameters: &args.ignore_startup_parameters,
        tracked_parameters: &args.track_extra_parameters,
    };
    let mut child = pgbouncer.start(&settings)?;
    let console = AdminConsole {
        socket_dir: args.run_dir.clone(),
        port: args.listen.port(),
    };
    let (route_tx, route) = watch::channel(routing::Route::default());
    let list = InstanceList {
        file: args.app.join("hosts"),
        service: args.server.clone(),
        local_hosts: args.local_hosts.clone(),
        http_port: args.instances_http,
        peer_port: args.instances_peer_port,
        tls_dir: args.tls.clone(),
    };
    let authenticator = login::Authenticator {
        server_name: args.server.clone(),
        tls_dir: args.tls.clone(),
        app_secret_dir: args.app.clone(),
        roles_dir: args.roles.clone(),
    };
    let identity = PoolerIdentity::new(version);
    let (set_discovered, discovered) = watch::channel(false);
    let services = async {
        tokio::join!(
            proxy::serve(proxy_listener, authenticator, route.clone()),
            console
                .clone()
                .drain_for_switchovers(identity.clone(), route.clone()),
            serve_routes(
                http,
                health::router(console.clone(), route.clone(), discovered, stop.clone())
            ),
            reload_on_secret_changes(&args, &console),
            peers::sync_peers(&args.peers, &settings, &console, set_discovered),
        )
    };
    let shutdown = async {
        stop.cancelled().await;
        info!("received a shutdown signal");
        sleep(SHUTDOWN_DELAY).await;
    };
    let (mut services, mut poller) = (
        pin!(services),
        pin!(status_poller::track_primary(
            list,
            identity.clone(),
            route_tx
        )),
    );
    tokio::select! {
        status = child.wait() => bail!("PgBouncer exited unexpectedly: {}", status?),
        result = &mut poller => return result,
        _ = &mut services => {}
        () = shutdown => {}
    }
    // Keep all tasks running until the transactions in progress have finished.
    tokio::select! {
        () = process::shut_down(child) => {}
        _ = poller => {}
        _ = services => {}
    }
    Ok(())
}

/// Binds the Unix socket through which PgBouncer reaches the primary. It is not reachable from
/// outside the pod.
fn bind_proxy_socket(dir: &Path) -> anyhow::Result<UnixListener> {
    std::fs::create_dir_all(dir)
        .with_context(|| format!("failed to create directory {}", dir.display()))?;
    let socket = dir.join(format!(".s.PGSQL.{POSTGRES_PORT}"));
    // Remove a stale socket, because the directory can outlive a container.
    let _ = std::fs::remove_file(&socket);
    UnixListener::bind(&socket).with_context(|| format!("failed to listen on {}", socket.display()))
}

/// Reloads PgBouncer whenever the mounted passwords or certificates change. Never returns.
async fn reload_on_secret_changes(args: &Args, console: &AdminConsole) {
    let read_certificate = || Certificate::read(&args.tls).ok().flatten();
    let (mut certificate, mut ticker) = (read_certificate(), interval(SECRET_POLL_INTERVAL));
    // Stays set until a reload succeeds.
    let mut users_changed = false;
    loop {
        ticker.tick().await;
        match process::write_auth_file(&args.app, &args.roles, &args.run_dir) {
            Ok(changed) => users_changed |= changed,
            Err(e) => warn!(
                error = format!("{e:#}"),
                "failed to update the PgBouncer user list"
            ),
        }
        let latest = read_certificate();
        if !users_changed && (latest.is_none() || latest == certificate) {
            continue;
        }
        match console.execute("RELOAD").await {
            Ok(_) => (certificate, users_changed) = (latest, false),
            Err(e) => warn!(error = format!("{e:#}"), "failed to reload PgBouncer"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Command {
        #[command(flatten)]
        args: Args,
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_failed_reload_after_password_change() {
        let dir = tempfile::tempdir().unwrap();
        let Command { mut args } = clap::Parser::parse_from(["pooler", "--server", "s-rw"]);
        (args.app, args.run_dir) = (dir.path().to_owned(), dir.path().to_owned());
        (args.roles, args.tls) = (dir.path().join("roles"), dir.path().join("tls"));
        for (name, text) in [("username", "app"), ("password", "new")] {
            std::fs::write(args.app.join(name), text).unwrap();
        }
        let listener = bind_proxy_socket(dir.path()).unwrap();
        let console = AdminConsole {
            socket_dir: args.run_dir.clone(),
            port: POSTGRES_PORT,
        };
        let fail_two_reloads = async {
            for _ in 0..2 {
                drop(listener.accept().await.unwrap());
            }
        };
        tokio::select! {
            () = fail_two_reloads => {}
            () = reload_on_secret_changes(&args, &console) => unreachable!(),
            () = sleep(SECRET_POLL_INTERVAL * 100) => panic!("the reload was not repeated"),
        }
    }
}
