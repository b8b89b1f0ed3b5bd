//! The Redis fixture for the conformance suite.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{System, Target};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use redis::AsyncCommands as _;
use redis::aio::MultiplexedConnection;
use tempfile::TempDir;

use super::signals::send_signal;
use super::suite::{
    AcceptingConnector, CANARY, ExportItem, InjectedFault, SECRET, TEST_LIMITS, TargetFixture,
    identifiers, secret_document, test_subject, with_withhold,
};
use crate::servers::{WAIT_TIMEOUT, temp_dir, wait_until};
use crate::subnet::Subnet;

pub const PORT: u16 = 16379;
pub const PASSWORD: &str = "worker-pass-word";
pub const KEY_TEMPLATES: [&str; 3] = [
    "profile:{customerId}",
    "session:{customerId}:*",
    "mail:{email}",
];

/// A `redis-server` process, which is killed on drop.
pub struct RedisServer {
    pub address: String,
    dir: TempDir,
    extra_args: Vec<String>,
    process: Mutex<Option<Child>>,
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl RedisServer {
    pub async fn start(extra_args: &[&str]) -> Self {
        let server = Self {
            address: Subnet::new().address(1).to_string(),
            dir: temp_dir(),
            extra_args: extra_args.iter().map(|arg| (*arg).to_owned()).collect(),
            process: Mutex::new(None),
        };
        server.spawn().await;
        server
    }

    pub async fn spawn(&self) {
        let child = Command::new("redis-server")
            .args(["--port", &PORT.to_string(), "--bind", &self.address])
            .args([
                "--save",
                "",
                "--appendonly",
                "no",
                "--logfile",
                "log",
                "--dir",
            ])
            .arg(self.dir.path())
            // By default, a primary waits five seconds for more replicas before it sends a snapshot.
            .args(["--repl-diskless-sync-delay", "0"])
            .args(["--cluster-announce-ip", &self.address])
            .args(&self.extra_args)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server: install the package redis-server");
        *self.process.lock().unwrap() = Some(child);
        wait_until("Redis responds", async || self.is_ready().await).await;
    }

    async fn is_ready(&self) -> bool {
        let Ok(client) = redis::Client::open(self.url()) else {
            return false;
        };
        let Ok(mut connection) = client.get_multiplexed_async_connection().await else {
            return false;
        };
        redis::cmd("PING")
            .query_async::<String>(&mut connection)
            .await
            .is_ok()
    }

    pub fn signal(&self, signal: Signal) {
        send_signal(self.process.lock().unwrap().as_ref().unwrap(), signal);
    }

    /// Sends a signal to the child process that is writing a snapshot.
    pub fn signal_snapshot_process(&self, signal: Signal) {
        let pid = self.process.lock().unwrap().as_ref().unwrap().id();
        let child = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap();
        kill(Pid::from_raw(child.trim().parse().unwrap()), signal).unwrap();
    }

    pub fn stop(&self) {
        let mut child = self.process.lock().unwrap().take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Returns the URL for the default user, which has all permissions.
    pub fn url(&self) -> String {
        format!("redis://{}:{PORT}", self.address)
    }

    pub async fn admin(&self) -> MultiplexedConnection {
        let client = redis::Client::open(self.url()).unwrap();
        // Tests fill large keyspaces over this connection, so it needs long timeouts.
        let config = redis::AsyncConnectionConfig::new()
            .set_connection_timeout(Some(WAIT_TIMEOUT))
            .set_response_timeout(Some(WAIT_TIMEOUT));
        let connecting = client.get_multiplexed_async_connection_with_config(&config);
        connecting.await.unwrap()
    }

    pub async fn run_command(&self, args: &[&str]) {
        self.query::<redis::Value>(args).await.unwrap();
    }

    pub async fn query<T: redis::FromRedisValue>(&self, args: &[&str]) -> redis::RedisResult<T> {
        redis::cmd(args[0])
            .arg(&args[1..])
            .query_async(&mut self.admin().await)
            .await
    }

    /// Returns a field of the `INFO` output, or an empty string if the field is missing.
    pub async fn info_field(&self, name: &str) -> String {
        let info = redis::cmd("INFO");
        let info: String = info.query_async(&mut self.admin().await).await.unwrap();
        let mut lines = info.lines().filter_map(|line| line.split_once(':'));
        let value = lines.find_map(|(key, value)| (key == name).then(|| value.to_owned()));
        value.unwrap_or_default()
    }

    /// Allows or forbids writes to the server's data directory.
    pub fn set_writable(&self, writable: bool) {
        let mode = std::fs::Permissions::from_mode(if writable { 0o755 } else { 0o555 });
        std::fs::set_permissions(self.dir.path(), mode).unwrap();
    }

    /// Writes an RDB snapshot and waits until it is complete.
    pub async fn save(&self) {
        self.run_command(&["BGSAVE"]).await;
        self.wait_for_save().await;
    }

    pub async fn wait_for_save(&self) {
        wait_until("the snapshot is done", async || {
            self.info_field("rdb_bgsave_in_progress").await == "0"
        })
        .await;
    }

    /// Creates the worker's ACL user with the permissions that docs/targets/redis.md requires.
    pub async fn create_worker_user(&self, keys: &str) {
        let permissions = "+info +scan +unlink +exists +wait +type +getrange +hscan +lrange +sscan +zscan +xrange";
        let mut permissions: Vec<&str> = permissions.split(' ').collect();
        if self.extra_args.iter().any(|arg| arg == "--cluster-enabled") {
            permissions.push("+cluster|nodes");
        }
        self.set_worker_acl(keys, &permissions).await;
    }

    /// Creates or resets the worker's ACL user with the given permissions.
    pub async fn set_worker_acl(&self, keys: &str, permissions: &[&str]) {
        let password = format!(">{PASSWORD}");
        let command = ["ACL", "SETUSER", "worker", "reset", "on", &password, keys];
        self.run_command(&[&command, permissions].concat()).await;
    }
}

/// Writes a target's URL to the worker's credentials directory.
pub fn write_url(dir: &Path, target: &str, url: &str) {
    std::fs::create_dir_all(dir.join(target)).unwrap();
    std::fs::write(dir.join(target).join("url"), url).unwrap();
}

pub fn target(name: &str, keys: &[&str]) -> Target {
    Target {
        name: name.into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::Redis {
            managed: false,
            keys: keys.iter().map(|k| (*k).to_owned()).collect(),
        },
    }
}

pub struct RedisFixture {
    pub server: RedisServer,
    replica: Mutex<Option<RedisServer>>,
    pub credentials: TempDir,
}

impl RedisFixture {
    pub fn stop_replica(&self) {
        self.replica.lock().unwrap().as_ref().unwrap().stop();
    }

    pub fn thaw_replica(&self) {
        let replica = self.replica.lock().unwrap();
        replica.as_ref().unwrap().signal(Signal::SIGCONT);
    }

    pub fn freeze_replica(&self) {
        self.replica
            .lock()
            .unwrap()
            .as_ref()
            .unwrap()
            .signal(Signal::SIGSTOP);
    }

    pub fn url(&self, password: &str) -> String {
        format!("redis://worker:{password}@{}:{PORT}", self.server.address)
    }
}

fn belongs_to(key: &[u8], subject: &Identifiers) -> bool {
    let first_value = |name: &str| subject.values(name).first().cloned().unwrap_or_default();
    let id = first_value("customerId");
    key == format!("profile:{id}").as_bytes()
        || key == format!("mail:{}", first_value("email")).as_bytes()
        || key.starts_with(format!("session:{id}:").as_bytes())
}

pub async fn all_keys(connection: &mut MultiplexedConnection) -> Vec<Vec<u8>> {
    // Uses KEYS so that the check is independent of the connector, which uses SCAN.
    redis::cmd("KEYS")
        .arg("*")
        .query_async(connection)
        .await
        .unwrap()
}

impl RedisFixture {
    /// Starts the fixture with additional `redis-server` arguments.
    pub async fn with_args(args: &[&str]) -> Self {
        let server = RedisServer::start(args).await;
        server.create_worker_user("~*").await;
        let fixture = Self {
            server,
            replica: Mutex::new(None),
            credentials: temp_dir(),
        };
        fixture.restore_credentials();
        fixture
    }
}

impl TargetFixture for RedisFixture {
    const SUPPORTS_EXPORT: bool = true;

    async fn new() -> Self {
        Self::with_args(&[]).await
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = with_withhold(target("cache", &KEY_TEMPLATES), entries);
        let missing_dir = Path::new("/nonexistent");
        Box::new(AcceptingConnector {
            inner: build_connector(&target, missing_dir, self.credentials.path(), "x", limits)
                .unwrap(),
            accepted: &KEY_TEMPLATES,
        })
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let (mut admin, id) = (self.server.admin().await, &subject.values("customerId")[0]);
        let _: () = admin
            .set(format!("profile:{id}"), secret_document(repeats))
            .await
            .unwrap();
        let _: () = admin
            .hset(format!("session:{id}:1"), "pin", SECRET.repeat(repeats))
            .await
            .unwrap();
        &["keys.value.pin"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let mut connection = self.server.admin().await;
        let first_value = |name: &str| subject.values(name).first().cloned().unwrap_or_default();
        let id = first_value("customerId");
        let _: () = connection.set(format!("profile:{id}"), "x").await.unwrap();
        let _: () = connection
            .set(format!("mail:{}", first_value("email")), "x")
            .await
            .unwrap();
        for session in ["", "1", "*", "a:b", "[x]\r\n\0"] {
            let key = format!("session:{id}:{session}");
            let _: () = connection.hset(key, "field", "x").await.unwrap();
        }
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let keys = all_keys(&mut self.server.admin().await).await;
        keys.iter().filter(|k| belongs_to(k, subject)).count()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let keys = all_keys(&mut self.server.admin().await).await;
        keys.iter()
            .map(|k| format!("{:?}", String::from_utf8_lossy(k)))
            .collect()
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        let keys = evidence["keys"].as_object().unwrap();
        assert_eq!(keys.len(), KEY_TEMPLATES.len());
        keys.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile_subjects() -> Vec<Identifiers> {
        [
            "*",
            "**",
            "?",
            "[7-9]",
            "[^a]",
            "\\",
            "\\*",
            "7301994*",
            "7301994??0",
            "a b",
            "\r\nFLUSHALL\r\n",
            "é😀",
            "\0",
            "a\0b",
            "{x}",
            "^",
            "]",
            "'; DROP TABLE customers; --",
            "730",
            "*73",
        ]
        .iter()
        .map(|id| identifiers(&[("customerId", id), ("email", &format!("{CANARY}{id}*"))]))
        .collect()
    }

    fn freeze(&self) {
        self.server.signal(Signal::SIGSTOP);
    }

    fn thaw(&self) {
        self.server.signal(Signal::SIGCONT);
    }

    async fn stop_server(&mut self) {
        self.server.stop();
    }

    async fn start_server(&mut self) {
        self.server.spawn().await;
        self.server.create_worker_user("~*").await;
    }

    fn break_credentials(&self) {
        write_url(self.credentials.path(), "cache", &self.url("wrong"));
    }

    fn restore_credentials(&self) {
        write_url(self.credentials.path(), "cache", &self.url(PASSWORD));
    }

    async fn block_erasure(&self, blocked: &Identifiers) {
        // An ACL cannot exclude keys, so list the keys of every other subject.
        assert_eq!(blocked, &test_subject(17));
        let mut connection = self.server.admin().await;
        let mut acl = redis::cmd("ACL");
        acl.arg("SETUSER").arg("worker").arg("resetkeys");
        for n in (0..30).filter(|n| *n != 17).map(test_subject) {
            let id = &n.values("customerId")[0];
            acl.arg(format!("~profile:{id}"))
                .arg(format!("~session:{id}:*"));
            acl.arg(format!("~mail:{}", n.values("email")[0]));
        }
        let _: redis::Value = acl.query_async(&mut connection).await.unwrap();
    }

    async fn unblock_erasure(&self, _: &Identifiers) {
        self.server.create_worker_user("~*").await;
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        // Redis has no tables that could be missing.
        None
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        let port = PORT.to_string();
        let replica = RedisServer::start(&["--replicaof", &self.server.address, &port]).await;
        replica.create_worker_user("~*").await;
        let url = format!("redis://worker:{PASSWORD}@{}:{PORT}", replica.address);
        write_url(self.credentials.path(), "stale", &url);
        *self.replica.lock().unwrap() = Some(replica);
        let missing_dir = Path::new("/nonexistent");
        build_connector(
            &target("stale", &KEY_TEMPLATES),
            missing_dir,
            self.credentials.path(),
            "x",
            TEST_LIMITS,
        )
        .unwrap()
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        matches!(item, ExportItem::Record(_, record) if format!("{:?}", record["key"].as_str().unwrap()) == line)
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        let server = &self.server;
        match fault {
            InjectedFault::ReadOnly => {
                let command = ["CONFIG", "SET", "min-replicas-to-write", "1"];
                server.run_command(&command).await;
            }
            InjectedFault::DiskFull => {
                // With a save point configured, Redis rejects writes after a failed snapshot.
                let enable_snapshots = ["CONFIG", "SET", "save", "3600 1"];
                server.run_command(&enable_snapshots).await;
                server.set_writable(false);
                server.run_command(&["BGSAVE"]).await;
                wait_until("the snapshot fails", async || {
                    server.info_field("rdb_last_bgsave_status").await == "err"
                })
                .await;
            }
            InjectedFault::LimitReached => {
                let limit_memory = ["CONFIG", "SET", "maxmemory", "1"];
                server.run_command(&limit_memory).await;
            }
            InjectedFault::Busy => {
                let lower_time_limit = ["CONFIG", "SET", "lua-time-limit", "10"];
                server.run_command(&lower_time_limit).await;
                let mut admin = server.admin().await;
                tokio::spawn(async move {
                    let mut endless_script = redis::cmd("EVAL");
                    endless_script.arg("while true do end").arg(0);
                    let _: redis::RedisResult<()> = endless_script.query_async(&mut admin).await;
                });
                wait_until("Redis is busy", async || {
                    let ping = redis::cmd("PING");
                    let reply = ping.exec_async(&mut server.admin().await).await;
                    reply.is_err_and(|error| error.code() == Some("BUSY"))
                })
                .await;
            }
        }
        true
    }

    async fn clear_fault(&self, fault: InjectedFault) {
        let server = &self.server;
        match fault {
            InjectedFault::ReadOnly => {
                let command = ["CONFIG", "SET", "min-replicas-to-write", "0"];
                server.run_command(&command).await;
            }
            InjectedFault::DiskFull => {
                server.set_writable(true);
                server.save().await;
            }
            InjectedFault::LimitReached => {
                let unlimit_memory = ["CONFIG", "SET", "maxmemory", "0"];
                server.run_command(&unlimit_memory).await;
            }
            InjectedFault::Busy => server.run_command(&["SCRIPT", "KILL"]).await,
        }
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::with_args(&["--appendonly", "yes", "--appendfsync", "always"]).await)
    }

    fn kill(&self) {
        self.server.stop();
    }

    async fn restart_after_kill(&self) {
        self.server.spawn().await;
        self.server.create_worker_user("~*").await;
    }

    async fn rotate_credentials(&self) -> bool {
        let new_password = "another-pass-word";
        let password = format!(">{new_password}");
        let set_password = ["ACL", "SETUSER", "worker", "resetpass", &password];
        self.server.run_command(&set_password).await;
        write_url(self.credentials.path(), "cache", &self.url(new_password));
        let kill_clients = ["CLIENT", "KILL", "USER", "worker"];
        self.server.run_command(&kill_clients).await;
        true
    }

    async fn modify_subject(&self, subject: &Identifiers) -> bool {
        let key = format!("profile:{}", subject.values("customerId")[0]);
        let overwrite = ["SET", &key, "changed", "XX"];
        self.server.run_command(&overwrite).await;
        true
    }
}
