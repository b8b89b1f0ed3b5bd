//! Runs a pooler in front of the fixture's instances, and clients that write through it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use domicile::pooler::{Args, run};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::writer::connect;
use super::{Fixture, Node, PASSWORD, PORT, wait_until};

/// Host number of the pooler in the fixture's subnet.
pub const POOLER_HOST: u8 = 20;
/// Host number of the PgBouncer that [`start_plain_pgbouncer`] starts.
pub const PLAIN_PGBOUNCER_HOST: u8 = 21;
const CLIENT_COUNT: usize = 8;

/// A pooler in front of all instances.
pub struct Pooler {
    stop: DropGuard,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Pooler {
    /// Starts a pooler with a pool of `connections` server connections.
    pub fn start(fixture: &Fixture, instances: u8, connections: u32) -> Self {
        Self::start_with(fixture, instances, POOLER_HOST, |args| args.connections = connections)
    }

    /// Starts a pooler at the address numbered `host`, with arguments that `adjust` may change.
    pub fn start_with(fixture: &Fixture, instances: u8, host: u8, adjust: impl FnOnce(&mut Args)) -> Self {
        let version = std::process::Command::new("pgbouncer")
            .arg("--version")
            .output();
        version.expect("pgbouncer: install the package pgbouncer");
        let pooler_dir = fixture.dir.path().join(format!("pooler-{host}"));
        let [app, tls, run_dir] = ["app", "tls", "run"].map(|name| pooler_dir.join(name));
        for dir in [&app, &run_dir] {
            std::fs::create_dir_all(dir).unwrap();
        }
        let hosts: Vec<String> = (1..=instances)
            .map(|n| format!("{}:{PORT}", fixture.address(n)))
            .collect();
        for (name, text) in [
            ("username", "app"),
            ("password", PASSWORD),
            ("hosts", &hosts.join(",")),
        ] {
            std::fs::write(app.join(name), text).unwrap();
        }
        fixture.ca.write_tls_secret_for(&tls, &["s-pooler"]);
        let socket_addr = |port| SocketAddr::new(fixture.address(host), port);
        let mut args = Args {
            server: "s-rw".into(),
            connections: 1,
            app,
            roles: pooler_dir.join("roles"),
            tls,
            run_dir,
            listen: socket_addr(PORT),
            http: socket_addr(18008),
            instances_http: 18008,
            peers: Vec::new(),
            address: Some(fixture.address(host)),
            ignore_startup_parameters: Vec::new(),
            track_extra_parameters: Vec::new(),
            pgbouncer: None,
        };
        adjust(&mut args);
        let stop = CancellationToken::new();
        let pooler = run(args, stop.clone());
        // Use a dedicated single-threaded runtime, as in the pooler's pod.
        let task = tokio::task::spawn_blocking(|| {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build()?.block_on(pooler)
        });
        Self {
            stop: stop.drop_guard(),
            task,
        }
    }

    pub async fn shut_down(self) {
        drop(self.stop);
        self.task.await.unwrap().unwrap();
    }
}

/// Starts PgBouncer with the pooler's configuration, but connected directly to the primary instead
/// of through the proxy.
pub fn start_plain_pgbouncer(fixture: &Fixture, primary: &Node) -> tokio::process::Child {
    let (pooler_run_dir, dir) = (
        fixture.dir.path().join(format!("pooler-{POOLER_HOST}/run")),
        fixture.dir.path().join("bare"),
    );
    std::fs::create_dir_all(&dir).unwrap();
    let text = std::fs::read_to_string(pooler_run_dir.join("pgbouncer.ini")).unwrap();
    let lines = text.lines().map(|line| match line.split(' ').next() {
        Some("*") => format!("* = host={} port={PORT}", primary.config.address),
        Some("listen_addr") => format!("listen_addr = {}", fixture.address(PLAIN_PGBOUNCER_HOST)),
        Some("unix_socket_dir") => format!("unix_socket_dir = {}", dir.display()),
        Some("server_tls_sslmode") => {
            let ca = fixture.path(1, "tls/ca.crt");
            format!(
                "server_tls_sslmode = verify-ca\nserver_tls_ca_file = {}",
                ca.display()
            )
        }
        _ => line.to_owned(),
    });
    let file = dir.join("pgbouncer.ini");
    std::fs::write(&file, lines.collect::<Vec<_>>().join("\n")).unwrap();
    let mut command = tokio::process::Command::new("pgbouncer");
    command.arg(&file).kill_on_drop(true).spawn().unwrap()
}

/// A statement that returned an error.
#[derive(Debug)]
pub struct FailedStatement {
    pub started_at: Instant,
    pub failed_at: Instant,
    pub message: String,
}

/// The results of one client's statements.
struct ClientResults {
    acknowledged: Vec<i64>,
    failed: Vec<FailedStatement>,
    max_latency: Duration,
}

/// Clients that each insert rows one at a time through the pooler, and reconnect only after an
/// error.
pub struct PoolerClients {
    stop: watch::Sender<bool>,
    tasks: JoinSet<ClientResults>,
    attempted: Arc<AtomicI64>,
}

impl PoolerClients {
    /// Starts the clients. Each one sleeps for `interval` between statements.
    pub fn start(fixture: &Fixture, interval: Duration) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (mut tasks, attempted) = (JoinSet::new(), Arc::new(AtomicI64::new(0)));
        let ca = std::fs::read(fixture.path(1, "tls/ca.crt")).unwrap();
        for _ in 0..CLIENT_COUNT {
            let (ca, stopped, attempted, address) = (
                ca.clone(),
                stopped.clone(),
                attempted.clone(),
                fixture.address(POOLER_HOST),
            );
            tasks.spawn(async move {
                let mut results = ClientResults {
                    acknowledged: Vec::new(),
                    failed: Vec::new(),
                    max_latency: Duration::ZERO,
                };
                let mut client = None;
                while !*stopped.borrow() {
                    if client.is_none() {
                        client = connect("s-pooler", address, &ca).await;
                    }
                    let Some(session) = &client else { continue };
                    let (key, started_at) =
                        (attempted.fetch_add(1, Ordering::Relaxed) + 1, Instant::now());
                    // Use the simple protocol, because transaction pooling does not keep prepared
                    // statements.
                    match session
                        .simple_query(&format!("INSERT INTO t VALUES ({key})"))
                        .await
                    {
                        Ok(_) => results.acknowledged.push(key),
                        Err(e) => {
                            results.failed.push(FailedStatement {
                                started_at,
                                failed_at: Instant::now(),
                                message: e
                                    .as_db_error()
                                    .map_or_else(|| e.to_string(), |e| e.message().to_owned()),
                            });
                            client = None;
                        }
                    }
                    results.max_latency = results.max_latency.max(started_at.elapsed());
                    tokio::time::sleep(interval).await;
                }
                results
            });
        }
        Self {
            stop,
            tasks,
            attempted,
        }
    }

    /// Waits until the clients have started `count` more statements.
    pub async fn wait_for_statements(&self, count: i64) {
        let initial = self.attempted.load(Ordering::Relaxed);
        wait_until("clients write", async || {
            self.attempted.load(Ordering::Relaxed) >= initial + count
        })
        .await;
    }

    /// Stops the clients and asserts that every acknowledged row exists. Returns the failed
    /// statements and the highest latency.
    pub async fn finish(self, node: &Node) -> (Vec<FailedStatement>, Duration) {
        self.stop.send_replace(true);
        let results = self.tasks.join_all().await;
        let stored = node
            .sql_in("app", "SELECT string_agg(v::text, ',') FROM t")
            .await
            .unwrap();
        let stored: BTreeSet<i64> = stored.split(',').map(|v| v.parse().unwrap()).collect();
        let lost = results
            .iter()
            .flat_map(|o| &o.acknowledged)
            .find(|key| !stored.contains(key));
        assert_eq!(lost, None, "an acknowledged row was lost");
        let max_latency = results.iter().map(|o| o.max_latency).max().unwrap();
        (results.into_iter().flat_map(|o| o.failed).collect(), max_latency)
    }
}
