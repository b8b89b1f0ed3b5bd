//! Fixtures for drill client tests: PostgreSQL servers with the role and database of a drill run,
//! and the client process.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use domicile::api::drill_progress::{ClientPhase, Progress};
use domicile::drill::orders::DrillClientHandle;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

use crate::clusters;
use crate::postgres_server::{PORT, Server, connect};
use crate::servers::{Authority, bin, folder, program, until};
use crate::subnet::Subnet;

/// The name of the drill run, which is also the name of its role and its database.
pub const RUN: &str = "drill-0a1b2c3d";
const SETTINGS: &str =
    "shared_buffers = 64MB\nmax_connections = 60\nfsync = off\nwal_level = replica\n";
const HBA: &str = "local all postgres trust\nhostssl drill-0a1b2c3d drill-0a1b2c3d all cert\n\
    hostnossl replication postgres 127.0.0.0/8 trust\n";

/// Starts a primary with the role and database that the instance manager creates for a drill run.
pub async fn primary(authority: &Authority) -> Server {
    let server = Server::start(authority, SETTINGS, HBA).await;
    let admin = connect(&server.as_superuser("postgres")).await.unwrap();
    for sql in [
        format!("create role \"{RUN}\" login"),
        format!("create database \"{RUN}\" owner \"{RUN}\""),
    ] {
        admin.batch_execute(&sql).await.unwrap();
    }
    server
}

/// Starts a standby of `primary` and waits until it is synchronous.
pub async fn standby(authority: &Authority, primary: &Server) -> Server {
    let server = Server::new(authority);
    let from = format!(
        "host={} port={PORT} user=postgres sslmode=disable",
        primary.address
    );
    let mut copy = Command::new(bin().join("pg_basebackup"));
    copy.args([
        "-R",
        "-X",
        "stream",
        "-c",
        "fast",
        "--no-sync",
        "-d",
        &from,
        "-D",
    ]);
    clusters::run(copy.arg(server.data()));
    server.run().await;
    sql(primary, "alter system set synchronous_standby_names = '*'").await;
    sql(primary, "select pg_reload_conf()").await;
    until("the standby is synchronous", async || {
        let admin = connect(&primary.as_superuser("postgres")).await.unwrap();
        let states = "select count(*) from pg_stat_replication where sync_state = 'sync'";
        admin.query_one(states, &[]).await.unwrap().get::<_, i64>(0) == 1
    })
    .await;
    server
}

/// Executes SQL as the superuser in the run's database.
pub async fn sql(server: &Server, sql: &str) {
    let admin = connect(&server.as_superuser(RUN)).await.unwrap();
    admin.batch_execute(sql).await.unwrap();
}

/// A `drill-client` process, killed on drop. Its log is printed if the test panics.
pub struct Client {
    pub address: String,
    pub dir: TempDir,
    process: Child,
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.path().join("log"));
            println!("{}", log.unwrap_or_default());
        }
    }
}

impl Client {
    pub fn start(authority: &Authority, servers: &[&Server], commits_per_second: u32) -> Self {
        let (address, dir) = (Subnet::new().at(1).to_string(), folder());
        let tls = dir.path().join("tls");
        authority.issue_for(&tls, &[RUN]);
        let mut command = Command::new(program());
        command.args(["drill-client", "--run", RUN, "--store", "s"]);
        command.args(["--commits-per-second", &commits_per_second.to_string()]);
        command
            .args(["--port", &PORT.to_string(), "--tls"])
            .arg(&tls);
        command.args(["--http", &format!("{address}:8008")]);
        command.args(["--https", &format!("{address}:8443"), "--host"]);
        command.args(servers.iter().map(|server| &server.address));
        let log = std::fs::File::create(dir.path().join("log")).unwrap();
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap());
        let process = command.stderr(log).spawn().unwrap();
        Self {
            address,
            dir,
            process,
        }
    }

    /// Starts a client and waits until it sustains the requested commit rate.
    ///
    /// On a machine without spare CPU, the client fails during ramp-up. A new client is then
    /// started, for at most ten attempts in total.
    pub async fn steady(
        authority: &Authority,
        servers: &[&Server],
        primary: &Server,
        commits_per_second: u32,
    ) -> (Self, Operator) {
        for _ in 0..10 {
            let client = Self::start(authority, servers, commits_per_second);
            let operator = client.keep_going();
            let mut last = Progress::default();
            until("the ramp-up has succeeded or failed", async || {
                last = client.orders().continue_load().await.unwrap_or_default();
                matches!(last.phase, ClientPhase::Steady | ClientPhase::Failed)
            })
            .await;
            if last.phase == ClientPhase::Steady {
                return (client, operator);
            }
            println!("ramp-up failed, starting a new client: {:?}", last.trouble);
            drop((operator, client));
            sql(primary, "drop table if exists commits").await;
        }
        panic!("no client reached the requested commit rate");
    }

    /// Returns a handle that controls the client as the operator does.
    pub fn orders(&self) -> DrillClientHandle {
        self.orders_with("tls")
    }

    /// Like [`Self::control`], but authenticates with the certificate in the subdirectory
    /// `tls_dir`.
    pub fn orders_with(&self, tls: &str) -> DrillClientHandle {
        let read = |name| std::fs::read(self.dir.path().join(tls).join(name)).unwrap();
        let (ca, cert, key) = (read("ca.crt"), read("tls.crt"), read("tls.key"));
        DrillClientHandle::new(self.address.parse().unwrap(), RUN, &ca, &cert, &key).unwrap()
    }

    /// Sends the command to continue the load every 250 ms, until the returned value is dropped.
    pub fn keep_going(&self) -> Operator {
        let orders = self.orders();
        Operator(tokio::spawn(async move {
            loop {
                // The client may not be listening yet.
                let _ = orders.continue_load().await;
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        }))
    }

    /// Fetches and parses JSON from the client's unauthenticated HTTP port.
    pub async fn look<T: DeserializeOwned>(&self, path: &str) -> T {
        let text = self.get(path).await.unwrap();
        serde_json::from_str(&text).unwrap()
    }

    pub async fn get(&self, path: &str) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(format!("{}:8008", self.address)).await?;
        let question = format!("GET {path} HTTP/1.0\r\n\r\n");
        stream.write_all(question.as_bytes()).await?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await?;
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(" 200 "), "{head}");
        Ok(body.to_owned())
    }

    /// Waits until the client reports `phase`. Panics if the client fails unexpectedly.
    pub async fn until(&self, phase: ClientPhase) -> Progress {
        until("the client responds", async || {
            self.get("/healthz").await.is_ok()
        })
        .await;
        let mut last = Progress::default();
        until(&format!("the client is {phase:?}"), async || {
            last = self.look("/status").await;
            let ended = last.phase == ClientPhase::Failed && phase != ClientPhase::Failed;
            assert!(!ended, "{:?}", last.trouble);
            last.phase == phase
        })
        .await;
        last
    }

    /// Stops the load, starts the comparison of acknowledged commits with the table, and waits for
    /// the result.
    pub async fn check(&self) -> Progress {
        self.orders().request_check().await.unwrap();
        self.until(ClientPhase::Done).await
    }

    /// Sends SIGTERM, asserts that the process exits within 2 seconds, and returns whether it
    /// exited successfully.
    pub async fn terminate(mut self) -> bool {
        let pid = Pid::from_raw(self.process.id().try_into().unwrap());
        kill(pid, Signal::SIGTERM).unwrap();
        let mut status = None;
        let took = until("the client has exited", async || {
            status = self.process.try_wait().unwrap();
            status.is_some()
        });
        assert!(took.await < Duration::from_secs(2));
        status.unwrap().success()
    }
}

/// The task that keeps the client's load running in place of the operator. It is aborted on drop.
pub struct Operator(JoinHandle<()>);

impl Drop for Operator {
    fn drop(&mut self) {
        self.0.abort();
    }
}
