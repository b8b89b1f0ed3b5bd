//! The Redis fixture for the conformance suite.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{System, Target};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use redis::AsyncCommands as _;
use redis::aio::MultiplexedConnection;
use tempfile::TempDir;

use super::suite::{
    CANARY, LIMITS, Piece, SECRET, Trouble, World, identifiers, person, secret_document,
    with_withhold,
};
use crate::servers::{PATIENCE, folder, until};
use crate::subnet::Subnet;

const PORT: u16 = 16379;
const PASSWORD: &str = "worker-pass-word";
pub const KEYS: [&str; 3] = [
    "profile:{customerId}",
    "session:{customerId}:*",
    "mail:{email}",
];

/// A `redis-server` process, which is killed on drop.
pub struct Server {
    pub address: String,
    dir: TempDir,
    more: Vec<String>,
    process: Mutex<Option<Child>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Server {
    pub async fn start(more: &[&str]) -> Self {
        let server = Self {
            address: Subnet::new().at(1).to_string(),
            dir: folder(),
            more: more.iter().map(|m| (*m).to_owned()).collect(),
            process: Mutex::new(None),
        };
        server.run().await;
        server
    }

    pub async fn run(&self) {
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
            .args(&self.more)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .expect("redis-server: install the package redis-server");
        *self.process.lock().unwrap() = Some(child);
        until("Redis responds", async || self.ready().await).await;
    }

    async fn ready(&self) -> bool {
        let Ok(client) = redis::Client::open(self.url()) else {
            return false;
        };
        let Ok(mut c) = client.get_multiplexed_async_connection().await else {
            return false;
        };
        redis::cmd("PING")
            .query_async::<String>(&mut c)
            .await
            .is_ok()
    }

    pub fn signal(&self, signal: Signal) {
        let process = self.process.lock().unwrap();
        let pid = i32::try_from(process.as_ref().unwrap().id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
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
        let patient = redis::AsyncConnectionConfig::new()
            .set_connection_timeout(Some(PATIENCE))
            .set_response_timeout(Some(PATIENCE));
        let connecting = client.get_multiplexed_async_connection_with_config(&patient);
        connecting.await.unwrap()
    }

    pub async fn run_command(&self, words: &[&str]) {
        let mut command = redis::cmd(words[0]);
        for word in &words[1..] {
            command.arg(*word);
        }
        let _: redis::Value = command.query_async(&mut self.admin().await).await.unwrap();
    }

    /// Returns a field of the `INFO` output, or an empty string if the field is missing.
    pub async fn says(&self, name: &str) -> String {
        let info = redis::cmd("INFO");
        let info: String = info.query_async(&mut self.admin().await).await.unwrap();
        let mut lines = info.lines().filter_map(|line| line.split_once(':'));
        let value = lines.find_map(|(key, value)| (key == name).then(|| value.to_owned()));
        value.unwrap_or_default()
    }

    /// Allows or forbids writes to the server's data directory.
    pub fn writable(&self, may: bool) {
        let mode = std::fs::Permissions::from_mode(if may { 0o755 } else { 0o555 });
        std::fs::set_permissions(self.dir.path(), mode).unwrap();
    }

    /// Writes an RDB snapshot and waits until it is complete.
    pub async fn save(&self) {
        self.run_command(&["BGSAVE"]).await;
        self.await_save().await;
    }

    pub async fn await_save(&self) {
        until("the snapshot is done", async || {
            self.says("rdb_bgsave_in_progress").await == "0"
        })
        .await;
    }

    /// Creates the worker's ACL user with the permissions that docs/targets/redis.md requires.
    pub async fn user(&self, keys: &str) {
        let rights = "+info +scan +unlink +exists +wait +type +getrange +hscan +lrange +sscan +zscan +xrange";
        let rights: Vec<&str> = rights.split(' ').collect();
        self.user_with(keys, &rights).await;
    }

    /// Creates or resets the worker's ACL user with the given permissions.
    pub async fn user_with(&self, keys: &str, rights: &[&str]) {
        let password = format!(">{PASSWORD}");
        let user = ["ACL", "SETUSER", "worker", "reset", "on", &password, keys];
        self.run_command(&[&user, rights].concat()).await;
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
        system: System::Redis {
            keys: keys.iter().map(|k| (*k).to_owned()).collect(),
        },
    }
}

pub struct Redis {
    pub server: Server,
    replica: Mutex<Option<Server>>,
    pub credentials: TempDir,
}

impl Redis {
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

fn is_of(key: &[u8], person: &Identifiers) -> bool {
    let of = |name: &str| person.values(name).first().cloned().unwrap_or_default();
    let id = of("customerId");
    key == format!("profile:{id}").as_bytes()
        || key == format!("mail:{}", of("email")).as_bytes()
        || key.starts_with(format!("session:{id}:").as_bytes())
}

pub async fn all_keys(c: &mut MultiplexedConnection) -> Vec<Vec<u8>> {
    // Uses KEYS so that the check is independent of the connector, which uses SCAN.
    redis::cmd("KEYS").arg("*").query_async(c).await.unwrap()
}

impl Redis {
    /// Starts the fixture with additional `redis-server` arguments.
    pub async fn with(settings: &[&str]) -> Self {
        let server = Server::start(settings).await;
        server.user("~*").await;
        let world = Self {
            server,
            replica: Mutex::new(None),
            credentials: folder(),
        };
        world.mend();
        world
    }
}

impl World for Redis {
    const EXPORTS: bool = true;

    async fn new() -> Self {
        Self::with(&[]).await
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = with_withhold(target("cache", &KEYS), entries);
        let none = Path::new("/nonexistent");
        build_connector(&target, none, self.credentials.path(), "x", limits).unwrap()
    }

    async fn plant_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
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

    async fn plant(&self, person: &Identifiers) {
        let mut c = self.server.admin().await;
        let of = |name: &str| person.values(name).first().cloned().unwrap_or_default();
        let id = of("customerId");
        let _: () = c.set(format!("profile:{id}"), "x").await.unwrap();
        let _: () = c.set(format!("mail:{}", of("email")), "x").await.unwrap();
        for session in ["", "1", "*", "a:b", "[x]\r\n\0"] {
            let key = format!("session:{id}:{session}");
            let _: () = c.hset(key, "field", "x").await.unwrap();
        }
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let keys = all_keys(&mut self.server.admin().await).await;
        keys.iter().filter(|k| is_of(k, person)).count()
    }

    async fn everything(&self) -> BTreeSet<String> {
        let keys = all_keys(&mut self.server.admin().await).await;
        keys.iter()
            .map(|k| format!("{:?}", String::from_utf8_lossy(k)))
            .collect()
    }

    fn removed(evidence: &Evidence) -> u64 {
        let keys = evidence.0["keys"].as_object().unwrap();
        assert_eq!(keys.len(), KEYS.len());
        keys.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile() -> Vec<Identifiers> {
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

    async fn down(&mut self) {
        self.server.stop();
    }

    async fn up(&mut self) {
        self.server.run().await;
        self.server.user("~*").await;
    }

    fn forge(&self) {
        write_url(self.credentials.path(), "cache", &self.url("wrong"));
    }

    fn mend(&self) {
        write_url(self.credentials.path(), "cache", &self.url(PASSWORD));
    }

    async fn poison(&self, poisoned: &Identifiers) {
        // An ACL cannot exclude keys, so list the keys of every other subject.
        assert_eq!(poisoned, &person(17));
        let mut c = self.server.admin().await;
        let mut acl = redis::cmd("ACL");
        acl.arg("SETUSER").arg("worker").arg("resetkeys");
        for n in (0..30).filter(|n| *n != 17).map(person) {
            let id = &n.values("customerId")[0];
            acl.arg(format!("~profile:{id}"))
                .arg(format!("~session:{id}:*"));
            acl.arg(format!("~mail:{}", n.values("email")[0]));
        }
        let _: redis::Value = acl.query_async(&mut c).await.unwrap();
    }

    async fn cure(&self, _: &Identifiers) {
        self.server.user("~*").await;
    }

    async fn lose(&self) -> Option<String> {
        // Redis has no tables that could be missing.
        None
    }

    async fn stale(&self) -> Box<dyn Connector> {
        let port = PORT.to_string();
        let replica = Server::start(&["--replicaof", &self.server.address, &port]).await;
        replica.user("~*").await;
        let url = format!("redis://worker:{PASSWORD}@{}:{PORT}", replica.address);
        write_url(self.credentials.path(), "stale", &url);
        *self.replica.lock().unwrap() = Some(replica);
        let none = Path::new("/nonexistent");
        build_connector(
            &target("stale", &KEYS),
            none,
            self.credentials.path(),
            "x",
            LIMITS,
        )
        .unwrap()
    }

    fn shows(piece: &Piece, line: &str) -> bool {
        matches!(piece, Piece::Record(_, record) if format!("{:?}", record["key"].as_str().unwrap()) == line)
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        let server = &self.server;
        match trouble {
            Trouble::ReadOnly => {
                let without = ["CONFIG", "SET", "min-replicas-to-write", "1"];
                server.run_command(&without).await;
            }
            Trouble::DiskFull => {
                // With a save point configured, Redis rejects writes after a failed snapshot.
                let saves = ["CONFIG", "SET", "save", "3600 1"];
                server.run_command(&saves).await;
                server.writable(false);
                server.run_command(&["BGSAVE"]).await;
                until("the snapshot fails", async || {
                    server.says("rdb_last_bgsave_status").await == "err"
                })
                .await;
            }
            Trouble::LimitReached => {
                let full = ["CONFIG", "SET", "maxmemory", "1"];
                server.run_command(&full).await;
            }
            Trouble::Busy => {
                let soon = ["CONFIG", "SET", "lua-time-limit", "10"];
                server.run_command(&soon).await;
                let mut admin = server.admin().await;
                tokio::spawn(async move {
                    let mut endless = redis::cmd("EVAL");
                    endless.arg("while true do end").arg(0);
                    let _: redis::RedisResult<()> = endless.query_async(&mut admin).await;
                });
                until("Redis is busy", async || !server.ready().await).await;
            }
        }
        true
    }

    async fn relieve(&self, trouble: Trouble) {
        let server = &self.server;
        match trouble {
            Trouble::ReadOnly => {
                let without = ["CONFIG", "SET", "min-replicas-to-write", "0"];
                server.run_command(&without).await;
            }
            Trouble::DiskFull => {
                server.writable(true);
                server.save().await;
            }
            Trouble::LimitReached => {
                let free = ["CONFIG", "SET", "maxmemory", "0"];
                server.run_command(&free).await;
            }
            Trouble::Busy => server.run_command(&["SCRIPT", "KILL"]).await,
        }
    }

    async fn lasting() -> Option<Self> {
        Some(Self::with(&["--appendonly", "yes", "--appendfsync", "always"]).await)
    }

    fn kill(&self) {
        self.server.stop();
    }

    async fn revive(&self) {
        self.server.run().await;
        self.server.user("~*").await;
    }

    async fn rotate(&self) -> bool {
        let new = "another-pass-word";
        let password = format!(">{new}");
        let change = ["ACL", "SETUSER", "worker", "resetpass", &password];
        self.server.run_command(&change).await;
        write_url(self.credentials.path(), "cache", &self.url(new));
        let end = ["CLIENT", "KILL", "USER", "worker"];
        self.server.run_command(&end).await;
        true
    }

    async fn touch(&self, person: &Identifiers) -> bool {
        let key = format!("profile:{}", person.values("customerId")[0]);
        let change = ["SET", &key, "changed", "XX"];
        self.server.run_command(&change).await;
        true
    }
}
