//! The NATS JetStream fixture for the conformance suite.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use async_nats::{Client, ConnectOptions};
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{System, Target};
use futures::StreamExt as _;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::redis::write_url;
use super::suite::{LIMITS, Piece, Trouble, World, identifiers, secret_document, with_withhold};
use crate::servers::{folder, until};
use crate::subnet::Subnet;

pub const PORT: u16 = 14222;
const PASSWORD: &str = "worker-pass-word";
pub const SUBJECTS: [&str; 3] = [
    "orders.{customerId}.>",
    "profile.{customerId}",
    "seen.*.by-{account}",
];
/// The JetStream API permissions that docs/targets/nats.md requires for the worker's user.
pub const RIGHTS: [&str; 5] = [
    "STREAM.LIST",
    "STREAM.INFO.*",
    "STREAM.PURGE.*",
    "STREAM.MSG.GET.*",
    "STREAM.MSG.DELETE.*",
];

/// A `nats-server` process, which is killed on drop.
pub struct Server {
    pub address: String,
    pub dir: TempDir,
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
    /// Starts a server with JetStream, on which the worker's user may call only the given API
    /// subjects.
    pub async fn start(rights: &[&str]) -> Self {
        let rights: Vec<String> = rights.iter().map(|r| format!("$JS.API.{r}")).collect();
        let rights = json!({"publish": rights, "subscribe": ["_INBOX.>"]});
        let server = Self::with(|dir| {
            format!(
                "jetstream {{ store_dir: \"{dir}\" }}\n\
                 accounts {{ APP {{ jetstream: enabled, users: [\n\
                   {{ user: admin, password: admin }}\n\
                   {{ user: worker, password: \"{PASSWORD}\", permissions: {rights} }}\n\
                 ] }} }}\n"
            )
        });
        server.run().await;
        server
    }

    /// Configures a server without starting it. `settings` receives the server's directory and
    /// returns the configuration.
    pub fn with(settings: impl FnOnce(&str) -> String) -> Self {
        let (address, dir) = (Subnet::new().at(1).to_string(), folder());
        let settings = settings(dir.path().to_str().unwrap());
        let settings = format!("listen: \"{address}:{PORT}\"\n{settings}");
        std::fs::write(dir.path().join("conf"), settings).unwrap();
        Self {
            address,
            dir,
            process: Mutex::new(None),
        }
    }

    pub fn spawn(&self) {
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let child = Command::new("nats-server")
            .arg("-c")
            .arg(self.dir.path().join("conf"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("nats-server: install the package nats-server");
        *self.process.lock().unwrap() = Some(child);
    }

    /// Starts the server and waits until it accepts connections.
    pub async fn run(&self) {
        self.spawn();
        until("NATS accepts connections", async || self.answers().await).await;
    }

    /// Replaces `from` with `to` in the configuration, and waits until the server has reloaded it.
    pub async fn change(&self, from: &str, to: &str) {
        let (conf, log) = (self.dir.path().join("conf"), self.dir.path().join("log"));
        let settings = std::fs::read_to_string(&conf).unwrap();
        assert!(settings.contains(from), "{settings}");
        std::fs::write(conf, settings.replace(from, to)).unwrap();
        let reloads = || {
            let log = std::fs::read_to_string(&log).unwrap();
            log.matches("Reloaded server configuration").count()
        };
        let before = reloads();
        self.signal(Signal::SIGHUP);
        until("the configuration is reloaded", async || reloads() > before).await;
    }

    pub async fn answers(&self) -> bool {
        self.try_admin().await.is_ok()
    }

    async fn try_admin(&self) -> Result<Client, async_nats::ConnectError> {
        let options = ConnectOptions::new().user_and_password("admin".into(), "admin".into());
        options.connect(format!("{}:{PORT}", self.address)).await
    }

    pub async fn admin(&self) -> Client {
        self.try_admin().await.unwrap()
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

    pub fn url(&self, password: &str) -> String {
        format!("nats://worker:{password}@{}:{PORT}", self.address)
    }

    /// Sends a JetStream API request as the admin user.
    pub async fn ask(&self, question: &str, of: Value) -> Value {
        ask(&self.admin().await, question, of).await
    }

    pub async fn make_stream(&self, config: Value) {
        let question = format!("STREAM.CREATE.{}", config["name"].as_str().unwrap());
        let answer = self.ask(&question, config).await;
        assert!(answer["error"].is_null(), "{answer}");
    }

    /// Returns the NATS subjects that have messages in a stream, or an empty set if the stream does
    /// not exist.
    pub async fn subjects(&self, stream: &str) -> BTreeSet<String> {
        let of = json!({"subjects_filter": ">"});
        let answer = self.ask(&format!("STREAM.INFO.{stream}"), of).await;
        let subjects = answer["state"]["subjects"].as_object();
        subjects
            .into_iter()
            .flatten()
            .map(|(s, _)| s.clone())
            .collect()
    }

    /// Returns whether any JetStream file contains `text`.
    pub fn has_on_disk(&self, text: &str) -> bool {
        let mut grep = Command::new("grep");
        grep.args(["-rqaF", text])
            .arg(self.dir.path().join("jetstream"));
        grep.status().unwrap().success()
    }
}

/// Sends a JetStream API request. A transport error is returned as a JSON `error` field.
pub async fn ask(client: &Client, question: &str, of: Value) -> Value {
    let subject = format!("$JS.API.{question}");
    match client.request(subject, of.to_string().into()).await {
        Ok(answer) => serde_json::from_slice(&answer.payload).unwrap(),
        Err(e) => json!({"error": e.to_string()}),
    }
}

/// Publishes a message and waits for the stream's acknowledgment.
pub async fn publish(client: &Client, subject: &str, text: &str) {
    let answer = client.request(subject.to_owned(), text.to_owned().into());
    let answer: Value = serde_json::from_slice(&answer.await.unwrap().payload).unwrap();
    assert!(answer["seq"].is_u64(), "{answer}");
}

pub fn target(name: &str, stream: &str, subjects: &[&str]) -> Target {
    Target {
        name: name.into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        system: System::Nats {
            stream: stream.into(),
            subjects: subjects.iter().map(|s| (*s).to_owned()).collect(),
            listed: vec![stream.into()],
        },
    }
}

pub struct Nats {
    pub server: Server,
    /// The proxy server that rejects the erasure of the poisoned data subject.
    gate: Mutex<Option<Server>>,
    pub credentials: TempDir,
}

impl Nats {
    /// Starts a server and creates a stream with the given configuration.
    pub async fn with(config: Value) -> Self {
        Self::at(Server::start(&RIGHTS).await, config).await
    }

    /// Creates a stream with the given configuration on a running server.
    pub async fn at(server: Server, config: Value) -> Self {
        server.make_stream(config).await;
        let world = Self {
            server,
            gate: Mutex::new(None),
            credentials: folder(),
        };
        world.mend();
        world
    }

    /// Writes the worker's URL for `target` and returns a connector.
    pub fn connector_to(&self, target: &Target) -> Box<dyn Connector> {
        write_url(
            self.credentials.path(),
            &target.name,
            &self.server.url(PASSWORD),
        );
        self.connect(target)
    }

    /// Returns a connector that uses the URL that is already in the credentials directory.
    pub fn connect(&self, target: &Target) -> Box<dyn Connector> {
        self.connect_with(target, LIMITS)
    }

    /// Returns a connector with a long response timeout, for responses of several megabytes on a
    /// loaded machine.
    pub fn patient_connector(&self) -> Box<dyn Connector> {
        let limits = ConnectorLimits {
            response: LIMITS.operation,
            ..LIMITS
        };
        self.connect_with(&target("orders", "ORDERS", &SUBJECTS), limits)
    }

    fn connect_with(&self, target: &Target, limits: ConnectorLimits) -> Box<dyn Connector> {
        let none = Path::new("/nonexistent");
        build_connector(target, none, self.credentials.path(), "x", limits).unwrap()
    }
}

/// Returns the configuration of the suite's stream. It uses memory storage, because an erasure from
/// file storage cannot be verified immediately.
pub fn orders() -> Value {
    json!({"name": "ORDERS", "subjects": ["orders.>", "profile.>", "seen.>"], "storage": "memory"})
}

impl Nats {
    /// Limits the stream to `max_messages`, or removes the limit if `None`.
    async fn limit(&self, messages: Option<u64>) {
        let mut config = orders();
        if let Some(messages) = messages {
            config["max_msgs"] = json!(messages);
            config["discard"] = json!("new");
        }
        let answer = self.server.ask("STREAM.UPDATE.ORDERS", config).await;
        assert!(answer["error"].is_null(), "{answer}");
    }
}

fn is_of(subject: &str, person: &Identifiers) -> bool {
    let of = |name: &str| person.values(name).first().cloned().unwrap_or_default();
    let (id, account) = (of("customerId"), of("account"));
    subject == format!("profile.{id}")
        || subject.starts_with(&format!("orders.{id}."))
        || subject.starts_with("seen.") && subject.ends_with(&format!(".by-{account}"))
}

impl World for Nats {
    const EXPORTS: bool = true;
    const LONG_VALUE: usize = 300_000;

    async fn new() -> Self {
        Self::with(orders()).await
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        self.connect_with(
            &with_withhold(target("orders", "ORDERS", &SUBJECTS), entries),
            limits,
        )
    }

    async fn plant_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let profile = format!("profile.{}", subject.values("customerId")[0]);
        publish(
            &self.server.admin().await,
            &profile,
            &secret_document(repeats),
        )
        .await;
        &["ORDERS.json.pin"]
    }

    async fn plant(&self, person: &Identifiers) {
        let client = self.server.admin().await;
        let of = |name: &str| person.values(name).first().cloned().unwrap_or_default();
        let (id, account) = (of("customerId"), of("account"));
        for order in ["1", "1", "2.paid", "x.y.z"] {
            publish(&client, &format!("orders.{id}.{order}"), "x").await;
        }
        publish(&client, &format!("profile.{id}"), "x").await;
        publish(&client, &format!("seen.today.by-{account}"), "x").await;
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let all = self.everything().await;
        all.iter().filter(|subject| is_of(subject, person)).count()
    }

    async fn everything(&self) -> BTreeSet<String> {
        self.server.subjects("ORDERS").await
    }

    fn removed(evidence: &Evidence) -> u64 {
        let messages = evidence.0["messages"].as_object().unwrap();
        assert_eq!(messages.len(), SUBJECTS.len());
        messages.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile() -> Vec<Identifiers> {
        // Identifiers that contain '.', '*', '>' or whitespace are rejected, and are tested in
        // `nats_streams`.
        [
            "?",
            "??",
            "[7-9]",
            "[^a]",
            "\\",
            "\\\\",
            "7301994?",
            "é😀",
            "{x}",
            "^",
            "]",
            "\"",
            "\",\"seq\":1",
            "'--",
            "$JS",
            "%s",
            "730",
            "<",
            "=",
            "&",
            "_INBOX",
        ]
        .iter()
        .map(|id| identifiers(&[("customerId", id), ("account", &format!("a{id}"))]))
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
        // The in-memory stream did not survive the restart.
        self.server.make_stream(orders()).await;
    }

    fn forge(&self) {
        write_url(self.credentials.path(), "orders", &self.server.url("wrong"));
    }

    fn mend(&self) {
        write_url(
            self.credentials.path(),
            "orders",
            &self.server.url(PASSWORD),
        );
    }

    async fn poison(&self, poisoned: &Identifiers) {
        // JetStream permissions apply to streams, not to data subjects. The worker therefore
        // connects to a second server, from which this task forwards every request except a purge
        // for this data subject.
        let gate = Server::with(|_| "authorization { user: admin, password: admin }\n".to_owned());
        gate.run().await;
        let door = gate.admin().await;
        let mut questions = door.subscribe("$JS.API.>").await.unwrap();
        door.flush().await.unwrap();
        let url = format!("nats://admin:admin@{}:{PORT}", gate.address);
        write_url(self.credentials.path(), "orders", &url);
        *self.gate.lock().unwrap() = Some(gate);
        let (server, id) = (
            self.server.admin().await,
            poisoned.values("customerId")[0].clone(),
        );
        tokio::spawn(async move {
            while let Some(question) = questions.next().await {
                let text = String::from_utf8_lossy(&question.payload).into_owned();
                let answer = if question.subject.contains("PURGE") && text.contains(&id) {
                    let error = json!({"error": {"code": 500, "err_code": 10110}});
                    error.to_string().into()
                } else {
                    let answer = server.request(question.subject, question.payload);
                    answer.await.unwrap().payload
                };
                let _ = door.publish(question.reply.unwrap(), answer).await;
            }
        });
    }

    async fn cure(&self, _: &Identifiers) {
        self.mend();
    }

    async fn lose(&self) -> Option<String> {
        self.server.ask("STREAM.DELETE.ORDERS", json!({})).await;
        Some("ORDERS".to_owned())
    }

    async fn stale(&self) -> Box<dyn Connector> {
        // The mirror's origin is an API prefix that no server responds to.
        let nowhere = json!({"api": "$JS.nowhere.API", "deliver": "nowhere"});
        let mirror = json!({"name": "ORDERS", "external": nowhere});
        let config = json!({"name": "COPY", "mirror": mirror, "storage": "memory"});
        self.server.make_stream(config).await;
        self.connector_to(&target("copy", "COPY", &SUBJECTS))
    }

    fn shows(piece: &Piece, line: &str) -> bool {
        matches!(piece, Piece::Record(_, record) if record["subject"] == line)
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        match trouble {
            // Revoke the worker's permission instead of sealing the stream, because `deny_purge`
            // and sealing cannot be undone.
            Trouble::ReadOnly => self.server.change(".PURGE.", ".NOTHING.").await,
            Trouble::LimitReached => {
                let info = self.server.ask("STREAM.INFO.ORDERS", json!({})).await;
                self.limit(info["state"]["messages"].as_u64()).await;
            }
            Trouble::DiskFull | Trouble::Busy => return false,
        }
        true
    }

    async fn relieve(&self, trouble: Trouble) {
        match trouble {
            Trouble::ReadOnly => self.server.change(".NOTHING.", ".PURGE.").await,
            Trouble::LimitReached => self.limit(None).await,
            Trouble::DiskFull | Trouble::Busy => {}
        }
    }

    async fn lasting() -> Option<Self> {
        let mut config = orders();
        config["storage"] = json!("file");
        Some(Self::with(config).await)
    }

    fn kill(&self) {
        self.server.stop();
    }

    async fn revive(&self) {
        self.server.run().await;
        until("the stream is recovered", async || {
            let info = self.server.ask("STREAM.INFO.ORDERS", json!({})).await;
            info["state"].is_object()
        })
        .await;
    }

    async fn rotate(&self) -> bool {
        let new = "another-pass-word";
        write_url(self.credentials.path(), "orders", &self.server.url(new));
        self.server.change(PASSWORD, new).await;
        true
    }
}
