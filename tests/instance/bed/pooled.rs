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
use super::{Bed, Node, PASSWORD, PORT, until};

/// Host number of the pooler in the fixture's subnet.
pub const HOST: u8 = 20;
/// Host number of the PgBouncer that [`start_plain_pgbouncer`] starts.
pub const BARE: u8 = 21;
const CLIENTS: usize = 8;

/// A pooler in front of all instances.
pub struct Pooler {
    stop: DropGuard,
    task: JoinHandle<anyhow::Result<()>>,
}

impl Pooler {
    /// Starts a pooler with a pool of `connections` server connections.
    pub fn start(bed: &Bed, instances: u8, connections: u32) -> Self {
        Self::start_with(bed, instances, HOST, |args| args.connections = connections)
    }

    /// Starts a pooler at the address numbered `host`, with arguments that `adjust` may change.
    pub fn start_with(bed: &Bed, instances: u8, host: u8, adjust: impl FnOnce(&mut Args)) -> Self {
        let program = std::process::Command::new("pgbouncer")
            .arg("--version")
            .output();
        program.expect("pgbouncer: install the package pgbouncer");
        let place = bed.dir.path().join(format!("pooler-{host}"));
        let [app, tls, run_dir] = ["app", "tls", "run"].map(|name| place.join(name));
        for folder in [&app, &run_dir] {
            std::fs::create_dir_all(folder).unwrap();
        }
        let hosts: Vec<String> = (1..=instances)
            .map(|n| format!("{}:{PORT}", bed.address(n)))
            .collect();
        for (name, text) in [
            ("username", "app"),
            ("password", PASSWORD),
            ("hosts", &hosts.join(",")),
        ] {
            std::fs::write(app.join(name), text).unwrap();
        }
        bed.authority.issue_for(&tls, &["s-pooler"]);
        let at = |port| SocketAddr::new(bed.address(host), port);
        let mut args = Args {
            server: "s-rw".into(),
            connections: 1,
            app,
            roles: place.join("roles"),
            tls,
            run_dir,
            listen: at(PORT),
            http: at(18008),
            instances_http: 18008,
            peers: Vec::new(),
            address: Some(bed.address(host)),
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

    pub async fn end(self) {
        drop(self.stop);
        self.task.await.unwrap().unwrap();
    }
}

/// Starts PgBouncer with the pooler's configuration, but connected directly to the primary instead
/// of through the proxy.
pub fn bare(bed: &Bed, primary: &Node) -> tokio::process::Child {
    let (from, place) = (
        bed.dir.path().join(format!("pooler-{HOST}/run")),
        bed.dir.path().join("bare"),
    );
    std::fs::create_dir_all(&place).unwrap();
    let text = std::fs::read_to_string(from.join("pgbouncer.ini")).unwrap();
    let lines = text.lines().map(|line| match line.split(' ').next() {
        Some("*") => format!("* = host={} port={PORT}", primary.config.address),
        Some("listen_addr") => format!("listen_addr = {}", bed.address(BARE)),
        Some("unix_socket_dir") => format!("unix_socket_dir = {}", place.display()),
        Some("server_tls_sslmode") => {
            let ca = bed.path(1, "tls/ca.crt");
            format!(
                "server_tls_sslmode = verify-ca\nserver_tls_ca_file = {}",
                ca.display()
            )
        }
        _ => line.to_owned(),
    });
    let file = place.join("pgbouncer.ini");
    std::fs::write(&file, lines.collect::<Vec<_>>().join("\n")).unwrap();
    let mut command = tokio::process::Command::new("pgbouncer");
    command.arg(&file).kill_on_drop(true).spawn().unwrap()
}

/// A statement that returned an error.
#[derive(Debug)]
pub struct Failed {
    pub begun: Instant,
    pub ended: Instant,
    pub words: String,
}

/// The results of one client's statements.
struct Outcome {
    done: Vec<i64>,
    failed: Vec<Failed>,
    longest: Duration,
}

/// Clients that each insert rows one at a time through the pooler, and reconnect only after an
/// error.
pub struct Clients {
    stop: watch::Sender<bool>,
    tasks: JoinSet<Outcome>,
    written: Arc<AtomicI64>,
}

impl Clients {
    /// Starts the clients. Each one sleeps for `interval` between statements.
    pub fn start(bed: &Bed, pause: Duration) -> Self {
        let (stop, stopped) = watch::channel(false);
        let (mut tasks, written) = (JoinSet::new(), Arc::new(AtomicI64::new(0)));
        let ca = std::fs::read(bed.path(1, "tls/ca.crt")).unwrap();
        for _ in 0..CLIENTS {
            let (ca, stopped, written, address) = (
                ca.clone(),
                stopped.clone(),
                written.clone(),
                bed.address(HOST),
            );
            tasks.spawn(async move {
                let mut outcome = Outcome {
                    done: Vec::new(),
                    failed: Vec::new(),
                    longest: Duration::ZERO,
                };
                let mut client = None;
                while !*stopped.borrow() {
                    if client.is_none() {
                        client = connect("s-pooler", address, &ca).await;
                    }
                    let Some(session) = &client else { continue };
                    let (key, begun) =
                        (written.fetch_add(1, Ordering::Relaxed) + 1, Instant::now());
                    // Use the simple protocol, because transaction pooling does not keep prepared
                    // statements.
                    match session
                        .simple_query(&format!("INSERT INTO t VALUES ({key})"))
                        .await
                    {
                        Ok(_) => outcome.done.push(key),
                        Err(e) => {
                            outcome.failed.push(Failed {
                                begun,
                                ended: Instant::now(),
                                words: e
                                    .as_db_error()
                                    .map_or_else(|| e.to_string(), |e| e.message().to_owned()),
                            });
                            client = None;
                        }
                    }
                    outcome.longest = outcome.longest.max(begun.elapsed());
                    tokio::time::sleep(pause).await;
                }
                outcome
            });
        }
        Self {
            stop,
            tasks,
            written,
        }
    }

    /// Waits until the clients have started `count` more statements.
    pub async fn until_more(&self, count: i64) {
        let begin = self.written.load(Ordering::Relaxed);
        until("clients write", async || {
            self.written.load(Ordering::Relaxed) >= begin + count
        })
        .await;
    }

    /// Stops the clients and asserts that every acknowledged row exists. Returns the failed
    /// statements and the highest latency.
    pub async fn finish(self, node: &Node) -> (Vec<Failed>, Duration) {
        self.stop.send_replace(true);
        let all = self.tasks.join_all().await;
        let there = node
            .sql_in("app", "SELECT string_agg(v::text, ',') FROM t")
            .await
            .unwrap();
        let there: BTreeSet<i64> = there.split(',').map(|v| v.parse().unwrap()).collect();
        let lost = all
            .iter()
            .flat_map(|o| &o.done)
            .find(|key| !there.contains(key));
        assert_eq!(lost, None, "an acknowledged row was lost");
        let longest = all.iter().map(|o| o.longest).max().unwrap();
        (all.into_iter().flat_map(|o| o.failed).collect(), longest)
    }
}
