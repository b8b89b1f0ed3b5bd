//! The NATS JetStream fixture for the conformance suite.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use async_nats::{Client, ConnectOptions};
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{System, Target};
use futures::StreamExt as _;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::redis::write_url;
use super::signals::send_signal;
use super::suite::{
    AcceptingConnector, ExportItem, InjectedFault, TEST_LIMITS, TargetFixture, identifiers,
    secret_document, with_withhold,
};
use crate::servers::{temp_dir, wait_until};
use crate::subnet::Subnet;

pub const PORT: u16 = 14222;
const PASSWORD: &str = "worker-pass-word";
/// The timeout of the fixture's own client, long enough for a stalled machine.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(60);
pub const SUBJECT_TEMPLATES: [&str; 3] = [
    "orders.{customerId}.>",
    "profile.{customerId}",
    "seen.*.by-{account}",
];
/// The JetStream API permissions that docs/targets/nats.md requires for the worker's user.
pub const WORKER_PERMISSIONS: [&str; 5] = [
    "STREAM.LIST",
    "STREAM.INFO.*",
    "STREAM.PURGE.*",
    "STREAM.MSG.GET.*",
    "STREAM.MSG.DELETE.*",
];

/// A `nats-server` process, which is killed on drop.
pub struct NatsServer {
    pub address: String,
    pub dir: TempDir,
    process: Mutex<Option<Child>>,
}

impl Drop for NatsServer {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl NatsServer {
    /// Starts a server with JetStream, on which the worker's user may call only the given API
    /// subjects.
    pub async fn start(permissions: &[&str]) -> Self {
        let permissions: Vec<String> = permissions.iter().map(|r| format!("$JS.API.{r}")).collect();
        let permissions = json!({"publish": permissions, "subscribe": ["_INBOX.>"]});
        let server = Self::with_config(|dir| {
            format!(
                "jetstream {{ store_dir: \"{dir}\" }}\n\
                 accounts {{ APP {{ jetstream: enabled, users: [\n\
                   {{ user: admin, password: admin }}\n\
                   {{ user: worker, password: \"{PASSWORD}\", permissions: {permissions} }}\n\
                 ] }} }}\n"
            )
        });
        server.launch().await;
        server
    }

    /// Configures a server without starting it. `settings` receives the server's directory and
    /// returns the configuration.
    pub fn with_config(settings: impl FnOnce(&str) -> String) -> Self {
        let (address, dir) = (Subnet::new().address(1).to_string(), temp_dir());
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
    pub async fn launch(&self) {
        self.spawn();
        wait_until("NATS accepts connections", async || self.is_ready().await).await;
    }

    /// Replaces `from` with `to` in the configuration, and waits until the server has reloaded it.
    pub async fn reload_with_change(&self, from: &str, to: &str) {
        let (conf, log) = (self.dir.path().join("conf"), self.dir.path().join("log"));
        let settings = std::fs::read_to_string(&conf).unwrap();
        assert!(settings.contains(from), "{settings}");
        std::fs::write(conf, settings.replace(from, to)).unwrap();
        let reload_count = || {
            let log = std::fs::read_to_string(&log).unwrap();
            log.matches("Reloaded server configuration").count()
        };
        let before = reload_count();
        self.signal(Signal::SIGHUP);
        wait_until("the configuration is reloaded", async || {
            reload_count() > before
        })
        .await;
    }

    pub async fn is_ready(&self) -> bool {
        self.try_connect_as_admin().await.is_ok()
    }

    async fn try_connect_as_admin(&self) -> Result<Client, async_nats::ConnectError> {
        let options = ConnectOptions::new()
            .user_and_password("admin".into(), "admin".into())
            .connection_timeout(ADMIN_TIMEOUT)
            .request_timeout(Some(ADMIN_TIMEOUT));
        options.connect(format!("{}:{PORT}", self.address)).await
    }

    pub async fn connect_as_admin(&self) -> Client {
        self.try_connect_as_admin().await.unwrap()
    }

    pub fn signal(&self, signal: Signal) {
        send_signal(self.process.lock().unwrap().as_ref().unwrap(), signal);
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
    pub async fn api_request(&self, endpoint: &str, body: Value) -> Value {
        jetstream_request(&self.connect_as_admin().await, endpoint, body).await
    }

    pub async fn create_stream(&self, config: Value) {
        let endpoint = format!("STREAM.CREATE.{}", config["name"].as_str().unwrap());
        let response = self.api_request(&endpoint, config).await;
        assert!(response["error"].is_null(), "{response}");
    }

    /// Returns the NATS subjects that have messages in a stream, or an empty set if the stream does
    /// not exist.
    pub async fn stream_subjects(&self, stream: &str) -> BTreeSet<String> {
        let body = json!({"subjects_filter": ">"});
        let response = self
            .api_request(&format!("STREAM.INFO.{stream}"), body)
            .await;
        let subjects = response["state"]["subjects"].as_object();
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
pub async fn jetstream_request(client: &Client, endpoint: &str, body: Value) -> Value {
    let subject = format!("$JS.API.{endpoint}");
    match client.request(subject, body.to_string().into()).await {
        Ok(response) => serde_json::from_slice(&response.payload).unwrap(),
        Err(e) => json!({"error": e.to_string()}),
    }
}

/// Publishes a message and waits for the stream's acknowledgment.
pub async fn publish(client: &Client, subject: &str, text: &str) {
    let ack = client.request(subject.to_owned(), text.to_owned().into());
    let ack: Value = serde_json::from_slice(&ack.await.unwrap().payload).unwrap();
    assert!(ack["seq"].is_u64(), "{ack}");
}

pub fn target(name: &str, stream: &str, subjects: &[&str]) -> Target {
    Target {
        name: name.into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::Nats {
            stream: stream.into(),
            subjects: subjects.iter().map(|s| (*s).to_owned()).collect(),
            listed: vec![stream.into()],
        },
    }
}

pub struct NatsFixture {
    pub server: NatsServer,
    /// The proxy server that rejects the erasure of the poisoned data subject.
    proxy: Mutex<Option<NatsServer>>,
    pub credentials: TempDir,
}

impl NatsFixture {
    /// Starts a server and creates a stream with the given configuration.
    pub async fn with_stream(config: Value) -> Self {
        Self::from_server(NatsServer::start(&WORKER_PERMISSIONS).await, config).await
    }

    /// Creates a stream with the given configuration on a running server.
    pub async fn from_server(server: NatsServer, config: Value) -> Self {
        server.create_stream(config).await;
        let fixture = Self {
            server,
            proxy: Mutex::new(None),
            credentials: temp_dir(),
        };
        fixture.restore_credentials();
        fixture
    }

    /// Writes the worker's URL for `target` and returns a connector.
    pub fn connector_for_target(&self, target: &Target) -> Box<dyn Connector> {
        write_url(
            self.credentials.path(),
            &target.name,
            &self.server.url(PASSWORD),
        );
        self.connect(target)
    }

    /// Returns a connector that uses the URL that is already in the credentials directory.
    pub fn connect(&self, target: &Target) -> Box<dyn Connector> {
        self.connect_with_limits(target, TEST_LIMITS)
    }

    fn connect_with_limits(&self, target: &Target, limits: ConnectorLimits) -> Box<dyn Connector> {
        let no_tls_dir = Path::new("/nonexistent");
        build_connector(target, no_tls_dir, self.credentials.path(), "x", limits).unwrap()
    }
}

/// Returns the configuration of the suite's stream. It uses memory storage, because an erasure from
/// file storage cannot be verified immediately.
pub fn orders_stream_config() -> Value {
    json!({"name": "ORDERS", "subjects": ["orders.>", "profile.>", "seen.>"], "storage": "memory"})
}

impl NatsFixture {
    /// Limits the stream to `max_messages`, or removes the limit if `None`.
    async fn set_message_limit(&self, max_messages: Option<u64>) {
        let mut config = orders_stream_config();
        if let Some(max_messages) = max_messages {
            config["max_msgs"] = json!(max_messages);
            config["discard"] = json!("new");
        }
        let response = self
            .server
            .api_request("STREAM.UPDATE.ORDERS", config)
            .await;
        assert!(response["error"].is_null(), "{response}");
    }
}

fn belongs_to(subject: &str, data_subject: &Identifiers) -> bool {
    let identifier = |name: &str| {
        data_subject
            .values(name)
            .first()
            .cloned()
            .unwrap_or_default()
    };
    let (id, account) = (identifier("customerId"), identifier("account"));
    subject == format!("profile.{id}")
        || subject.starts_with(&format!("orders.{id}."))
        || subject.starts_with("seen.") && subject.ends_with(&format!(".by-{account}"))
}

impl TargetFixture for NatsFixture {
    const SUPPORTS_EXPORT: bool = true;
    const LONG_VALUE_BYTES: usize = 300_000;

    async fn new() -> Self {
        Self::with_stream(orders_stream_config()).await
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        Box::new(AcceptingConnector {
            inner: self.connect_with_limits(
                &with_withhold(target("orders", "ORDERS", &SUBJECT_TEMPLATES), entries),
                limits,
            ),
            accepted: &SUBJECT_TEMPLATES,
        })
    }

    async fn seed_secret(
        &self,
        data_subject: &Identifiers,
        repeats: usize,
    ) -> &'static [&'static str] {
        let profile = format!("profile.{}", data_subject.values("customerId")[0]);
        publish(
            &self.server.connect_as_admin().await,
            &profile,
            &secret_document(repeats),
        )
        .await;
        &["ORDERS.json.pin"]
    }

    async fn seed(&self, data_subject: &Identifiers) {
        let client = self.server.connect_as_admin().await;
        let identifier = |name: &str| {
            data_subject
                .values(name)
                .first()
                .cloned()
                .unwrap_or_default()
        };
        let (id, account) = (identifier("customerId"), identifier("account"));
        for order in ["1", "1", "2.paid", "x.y.z"] {
            publish(&client, &format!("orders.{id}.{order}"), "x").await;
        }
        publish(&client, &format!("profile.{id}"), "x").await;
        publish(&client, &format!("seen.today.by-{account}"), "x").await;
    }

    async fn count_remaining(&self, data_subject: &Identifiers) -> usize {
        let subjects = self.dump_contents().await;
        subjects
            .iter()
            .filter(|subject| belongs_to(subject, data_subject))
            .count()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        self.server.stream_subjects("ORDERS").await
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        let messages = evidence["messages"].as_object().unwrap();
        assert_eq!(messages.len(), SUBJECT_TEMPLATES.len());
        messages.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile_subjects() -> Vec<Identifiers> {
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

    async fn stop_server(&mut self) {
        self.server.stop();
    }

    async fn start_server(&mut self) {
        self.server.launch().await;
        // The in-memory stream did not survive the restart.
        self.server.create_stream(orders_stream_config()).await;
    }

    fn break_credentials(&self) {
        write_url(self.credentials.path(), "orders", &self.server.url("wrong"));
    }

    fn restore_credentials(&self) {
        write_url(
            self.credentials.path(),
            "orders",
            &self.server.url(PASSWORD),
        );
    }

    async fn block_erasure(&self, data_subject: &Identifiers) {
        // JetStream permissions apply to streams, not to data subjects. The worker therefore
        // connects to a second server, from which this task forwards every request except a purge
        // for this data subject.
        let proxy = NatsServer::with_config(|_| {
            "authorization { user: admin, password: admin }\n".to_owned()
        });
        proxy.launch().await;
        let proxy_client = proxy.connect_as_admin().await;
        let mut requests = proxy_client.subscribe("$JS.API.>").await.unwrap();
        proxy_client.flush().await.unwrap();
        let url = format!("nats://admin:admin@{}:{PORT}", proxy.address);
        write_url(self.credentials.path(), "orders", &url);
        *self.proxy.lock().unwrap() = Some(proxy);
        let (server, id) = (
            self.server.connect_as_admin().await,
            data_subject.values("customerId")[0].clone(),
        );
        tokio::spawn(async move {
            while let Some(request) = requests.next().await {
                let text = String::from_utf8_lossy(&request.payload).into_owned();
                let response = if request.subject.contains("PURGE") && text.contains(&id) {
                    let error = json!({"error": {"code": 500, "err_code": 10110}});
                    error.to_string().into()
                } else {
                    let response = server.request(request.subject, request.payload);
                    response.await.unwrap().payload
                };
                let _ = proxy_client.publish(request.reply.unwrap(), response).await;
            }
        });
    }

    async fn unblock_erasure(&self, _: &Identifiers) {
        self.restore_credentials();
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        self.server
            .api_request("STREAM.DELETE.ORDERS", json!({}))
            .await;
        Some("ORDERS".to_owned())
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        // The mirror's origin is an API prefix that no server responds to.
        let unreachable_origin = json!({"api": "$JS.nowhere.API", "deliver": "nowhere"});
        let mirror = json!({"name": "ORDERS", "external": unreachable_origin});
        let config = json!({"name": "COPY", "mirror": mirror, "storage": "memory"});
        self.server.create_stream(config).await;
        self.connector_for_target(&target("copy", "COPY", &SUBJECT_TEMPLATES))
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        matches!(item, ExportItem::Record(_, record) if record["subject"] == line)
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        match fault {
            // Revoke the worker's permission instead of sealing the stream, because `deny_purge`
            // and sealing cannot be undone.
            InjectedFault::ReadOnly => self.server.reload_with_change(".PURGE.", ".NOTHING.").await,
            InjectedFault::LimitReached => {
                let info = self
                    .server
                    .api_request("STREAM.INFO.ORDERS", json!({}))
                    .await;
                self.set_message_limit(info["state"]["messages"].as_u64())
                    .await;
            }
            InjectedFault::DiskFull | InjectedFault::Busy => return false,
        }
        true
    }

    async fn clear_fault(&self, fault: InjectedFault) {
        match fault {
            InjectedFault::ReadOnly => self.server.reload_with_change(".NOTHING.", ".PURGE.").await,
            InjectedFault::LimitReached => self.set_message_limit(None).await,
            InjectedFault::DiskFull | InjectedFault::Busy => {}
        }
    }

    async fn new_durable() -> Option<Self> {
        let mut config = orders_stream_config();
        config["storage"] = json!("file");
        Some(Self::with_stream(config).await)
    }

    fn kill(&self) {
        self.server.stop();
    }

    async fn restart_after_kill(&self) {
        self.server.launch().await;
        wait_until("the stream is recovered", async || {
            let info = self
                .server
                .api_request("STREAM.INFO.ORDERS", json!({}))
                .await;
            info["state"].is_object()
        })
        .await;
    }

    async fn rotate_credentials(&self) -> bool {
        let new_password = "another-pass-word";
        write_url(
            self.credentials.path(),
            "orders",
            &self.server.url(new_password),
        );
        self.server.reload_with_change(PASSWORD, new_password).await;
        true
    }
}
