//! The OpenSearch fixture for the conformance suite.
//!
//! `make soak` downloads OpenSearch and sets `DOMICILE_TEST_OPENSEARCH` to its directory. The
//! server runs without its security plugin, so a proxy in front of it enforces basic
//! authentication.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use domicile::api::rights_targets::IndexErasure;
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{System, Target};
use futures::future::BoxFuture;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::redis::write_url;
use super::suite::{
    CANARY, ExportItem, InjectedFault, SECRET, TEST_LIMITS, TargetFixture, identifiers,
    with_withhold,
};
use crate::servers::{temp_dir, wait_until};
use crate::subnet::Subnet;

const PORT: u16 = 19200;
const PASSWORD: &str = "worker-pass-word";
/// The `Authorization` header for `worker:worker-pass-word`.
const BASIC_AUTH_HEADER: &str = "Basic d29ya2VyOndvcmtlci1wYXNzLXdvcmQ=";
/// The indices that hold the fixture's data.
const FIXTURE_INDICES: &str = "orders-*,mails,visits";

pub fn rule(index: &str, fields: &[(&str, &str)]) -> IndexErasure {
    let fields = fields.iter();
    IndexErasure {
        index: index.into(),
        fields: fields
            .map(|(field, identifier)| ((*field).to_owned(), (*identifier).to_owned()))
            .collect(),
        ..IndexErasure::default()
    }
}

pub fn target(name: &str, rules: &[IndexErasure]) -> Target {
    let erase = rules.to_vec();
    Target {
        name: name.into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::OpenSearch { erase },
    }
}

/// Returns the OpenSearch home directory and the path of its `java` binary.
fn installation_paths() -> (PathBuf, PathBuf) {
    let hint = "DOMICILE_TEST_OPENSEARCH names no folder with OpenSearch 3: `make soak` fetches one by micromamba; or \
                   unpack the archive of opensearch.org, and name its folder";
    let dir: PathBuf = std::env::var_os("DOMICILE_TEST_OPENSEARCH")
        .expect(hint)
        .into();
    let conda_home = dir.join("libexec/opensearch");
    let (home, java) = if conda_home.exists() {
        (conda_home, dir.join("bin/java"))
    } else {
        (dir.clone(), dir.join("jdk/bin/java"))
    };
    assert!(home.join("lib").exists() && java.exists(), "{hint}");
    (home, java)
}

/// A single-node OpenSearch process, which is killed on drop.
pub struct OpenSearchServer {
    address: String,
    dir: TempDir,
    process: Mutex<Option<Child>>,
}

impl Drop for OpenSearchServer {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl OpenSearchServer {
    async fn start(address: String) -> Self {
        let (dir, (home, _)) = (temp_dir(), installation_paths());
        // Build a private home directory, because the installation may be read-only or contain
        // plugins.
        for subdir in ["lib", "modules", "agent"] {
            symlink(home.join(subdir), dir.path().join(subdir)).unwrap();
        }
        for subdir in ["config", "plugins", "tmp"] {
            std::fs::create_dir(dir.path().join(subdir)).unwrap();
        }
        let settings = format!(
            "discovery.type: single-node\nnetwork.host: {address}\nhttp.port: {PORT}\ntransport.port: 19300\n\
             cluster.routing.allocation.disk.threshold_enabled: false\n"
        );
        let logging = "rootLogger.level = error\nrootLogger.appenderRef.console.ref = console\n\
                       appender.console.type = Console\nappender.console.name = console\n\
                       appender.console.layout.type = PatternLayout\n";
        for (file, content) in [
            ("opensearch.yml", settings.as_str()),
            ("log4j2.properties", logging),
            ("jvm.options", ""),
        ] {
            std::fs::write(dir.path().join("config").join(file), content).unwrap();
        }
        let server = Self {
            address,
            dir,
            process: Mutex::new(None),
        };
        server.launch().await;
        server
    }

    async fn launch(&self) {
        let home = self.dir.path().display();
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let child = Command::new(installation_paths().1)
            .current_dir(self.dir.path())
            .env("HOME", self.dir.path())
            .args([
                "-Xms512m",
                "-Xmx512m",
                "-XX:+UseSerialGC",
                "-XX:TieredStopAtLevel=1",
            ])
            .args([
                "--add-modules=jdk.incubator.vector",
                "-javaagent:agent/opensearch-agent.jar",
            ])
            .arg(format!("-Djava.io.tmpdir={home}/tmp"))
            .arg(format!("-Dopensearch.path.home={home}"))
            .arg(format!("-Dopensearch.path.conf={home}/config"))
            .args(["-Dopensearch.distribution.type=tar", "-cp", "lib/*"])
            .arg("org.opensearch.bootstrap.OpenSearch")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        *self.process.lock().unwrap() = Some(child);
        wait_until("OpenSearch is ready", async || {
            let exit_status = self.process.lock().unwrap().as_mut().unwrap().try_wait();
            let log = || std::fs::read_to_string(self.dir.path().join("log"));
            assert!(
                exit_status.unwrap().is_none(),
                "OpenSearch exited:{}",
                log().unwrap()
            );
            let health = "/_cluster/health?wait_for_status=yellow&timeout=1s";
            let health = self.try_request("GET", health, "").await;
            health.is_some_and(|h| h["timed_out"] == false)
        })
        .await;
    }

    fn signal(&self, signal: Signal) {
        let process = self.process.lock().unwrap();
        let pid = i32::try_from(process.as_ref().unwrap().id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    fn stop(&self) {
        let mut child = self.process.lock().unwrap().take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Sends a request directly to the server, bypassing the proxy. Returns `None` if there is no
    /// JSON response.
    async fn try_request(&self, method: &str, path: &str, body: &str) -> Option<Value> {
        let mut stream = TcpStream::connect((self.address.as_str(), PORT))
            .await
            .ok()?;
        // With HTTP/1.0, the server sends one unchunked response and closes the connection.
        let head = format!(
            "{method} {path} HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(head.as_bytes()).await.ok()?;
        stream.write_all(body.as_bytes()).await.ok()?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.ok()?;
        let response = String::from_utf8(response).unwrap();
        let (_, body) = response.split_once("\r\n\r\n")?;
        serde_json::from_str(body).ok()
    }

    /// Sends a request and asserts that it succeeds.
    pub async fn request(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = self.try_request(method, path, &body).await.unwrap();
        assert!(
            response.get("error").is_none(),
            "{method} {path}: {response}"
        );
        response
    }

    /// Indexes `(index, document)` pairs with one bulk request.
    pub async fn index_documents(&self, documents: &[(&str, Value)]) {
        let lines = documents.iter().map(|(index, document)| {
            let action = json!({"index": {"_index": index}});
            format!("{action}\n{document}\n")
        });
        let lines: String = lines.collect();
        let response = self.try_request("POST", "/_bulk", &lines).await.unwrap();
        assert_eq!(response["errors"], false, "{response}");
    }

    /// Refreshes `indices` and returns their documents, up to 10,000.
    pub async fn documents(&self, indices: &str) -> Vec<Value> {
        let options = "ignore_unavailable=true&expand_wildcards=open,hidden";
        let refresh = format!("/{indices}/_refresh?{options}");
        self.request("POST", &refresh, &Value::Null).await;
        let search = format!("/{indices}/_search?size=10000&{options}");
        let response = self.request("GET", &search, &Value::Null).await;
        response["hits"]["hits"].as_array().unwrap().clone()
    }
}

/// Runs while the proxy holds back a request.
type Interception = BoxFuture<'static, ()>;

/// The state of the proxy that enforces basic authentication.
struct AuthProxy {
    /// The `Authorization` value that the first request of a connection must contain.
    authorization: String,
    /// Whether to reject requests with status 429.
    busy: bool,
    before_write: Option<Interception>,
    /// One task for each client connection.
    connections: JoinSet<()>,
}

async fn run_proxy(listener: TcpListener, upstream: String, proxy: Arc<Mutex<AuthProxy>>) {
    loop {
        let (client, _) = listener.accept().await.unwrap();
        let connection = proxy_connection(client, upstream.clone(), proxy.clone());
        proxy.lock().unwrap().connections.spawn(connection);
    }
}

async fn proxy_connection(mut client: TcpStream, upstream: String, proxy: Arc<Mutex<AuthProxy>>) {
    let mut head = Vec::new();
    while !head.windows(4).any(|w| w == b"\r\n\r\n") {
        if client.read_buf(&mut head).await.unwrap_or(0) == 0 {
            return;
        }
    }
    let rejection = {
        let proxy = proxy.lock().unwrap();
        if !String::from_utf8_lossy(&head).contains(&proxy.authorization) {
            Some("401 Unauthorized")
        } else if proxy.busy {
            Some("429 Too Many Requests")
        } else {
            None
        }
    };
    if let Some(status) = rejection {
        let response =
            format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        let _ = client.write_all(response.as_bytes()).await;
    } else if let Ok(mut stream) = TcpStream::connect((upstream, PORT)).await {
        // The last part of a long message would otherwise wait 40 ms for a delayed acknowledgment.
        let _ = (client.set_nodelay(true), stream.set_nodelay(true));
        let (mut from_client, mut to_client) = client.split();
        let (mut from_server, mut to_server) = stream.split();
        let requests = async {
            let mut chunk = head;
            while !chunk.is_empty() {
                let line = String::from_utf8_lossy(&chunk[..chunk.len().min(100)]);
                let is_write = line.contains("/_bulk?") || line.contains("_by_query?");
                let interception = proxy.lock().unwrap().before_write.take_if(|_| is_write);
                if let Some(interception) = interception {
                    interception.await;
                }
                to_server.write_all(&chunk).await?;
                chunk.clear();
                chunk.reserve(1 << 16);
                from_client.read_buf(&mut chunk).await?;
            }
            std::io::Result::Ok(())
        };
        tokio::select! {
            _ = requests => {}
            _ = copy(&mut from_server, &mut to_client) => {}
        }
    }
}

pub struct OpenSearchFixture {
    pub server: Arc<OpenSearchServer>,
    proxy_address: String,
    proxy: Arc<Mutex<AuthProxy>>,
    pub credentials: TempDir,
}

impl OpenSearchFixture {
    /// Changes the proxy's state and closes all existing connections.
    fn reconfigure_proxy(&self, change: impl FnOnce(&mut AuthProxy)) {
        let mut proxy = self.proxy.lock().unwrap();
        change(&mut proxy);
        proxy.connections.abort_all();
    }

    /// Stores a document at `path` when a connector has sent its next write, before the server
    /// receives that write.
    pub fn put_before_next_write(&self, path: String, document: Value) {
        let server = self.server.clone();
        self.proxy.lock().unwrap().before_write = Some(Box::pin(async move {
            server.request("PUT", &path, &document).await;
        }));
    }

    /// Sets the index block `setting` on all of the fixture's indices, or removes it if `blocked`
    /// is `None`.
    async fn set_index_block(&self, setting: &str, blocked: Option<bool>) {
        let settings = json!({ setting: blocked });
        let path = format!("/{FIXTURE_INDICES}/_settings");
        self.server.request("PUT", &path, &settings).await;
    }

    fn write_credentials(&self, target: &str, password: &str) {
        let url = format!("http://worker:{password}@{}:{PORT}", self.proxy_address);
        write_url(self.credentials.path(), target, &url);
    }

    pub fn connector_for_rules(&self, name: &str, rules: &[IndexErasure]) -> Box<dyn Connector> {
        self.write_credentials(name, PASSWORD);
        let (no_tls_dir, credentials_dir) = (Path::new("/nonexistent"), self.credentials.path());
        build_connector(
            &target(name, rules),
            no_tls_dir,
            credentials_dir,
            "x",
            TEST_LIMITS,
        )
        .unwrap()
    }

    fn rules() -> [IndexErasure; 3] {
        [
            rule("orders-*", &[("customer.id", "customerId")]),
            rule("mails", &[("to.raw", "email")]),
            rule(
                "visits",
                &[("guests.id", "customerId"), ("guests.email", "email")],
            ),
        ]
    }
}

fn belongs_to(document: &Value, subject: &Identifiers) -> bool {
    let identifier = |name: &str| subject.values(name).first().cloned().unwrap_or_default();
    let (id, email) = (identifier("customerId"), identifier("email"));
    let source = &document["_source"];
    source["customer"]["id"] == id.as_str()
        || source["to"] == email.as_str()
        || source["guests"][0]["id"] == id.as_str()
}

impl TargetFixture for OpenSearchFixture {
    const SUPPORTS_EXPORT: bool = true;
    const LONG_VALUE_BYTES: usize = 300_000;

    async fn new() -> Self {
        let subnet = Subnet::new();
        let (address, proxy_address) =
            (subnet.address(1).to_string(), subnet.address(2).to_string());
        let server = OpenSearchServer::start(address.clone()).await;
        let proxy_state = Arc::new(Mutex::new(AuthProxy {
            authorization: BASIC_AUTH_HEADER.into(),
            busy: false,
            before_write: None,
            connections: JoinSet::new(),
        }));
        let listener = TcpListener::bind((proxy_address.as_str(), PORT))
            .await
            .unwrap();
        tokio::spawn(run_proxy(listener, address, proxy_state.clone()));
        let keyword = json!({"type": "keyword"});
        let customer = json!({"properties": {"id": keyword}});
        let guests = json!({"type": "nested", "properties": {"id": keyword, "email": keyword}});
        let text = json!({"type": "text", "fields": {"raw": keyword}});
        for (index, field, mapping) in [
            ("orders-1", "customer", &customer),
            ("orders-2", "customer", &customer),
            ("mails", "to", &text),
            ("visits", "guests", &guests),
        ] {
            let mappings = json!({"mappings": {"properties": {field: mapping}}});
            server.request("PUT", &format!("/{index}"), &mappings).await;
        }
        let fixture = Self {
            server: Arc::new(server),
            proxy_address,
            proxy: proxy_state,
            credentials: temp_dir(),
        };
        fixture.restore_credentials();
        fixture
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let (no_tls_dir, credentials_dir) = (Path::new("/nonexistent"), self.credentials.path());
        let target = with_withhold(target("search", &Self::rules()), entries);
        build_connector(&target, no_tls_dir, credentials_dir, "x", limits).unwrap()
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let customer = json!({"id": subject.values("customerId")[0], "pin": format!("{SECRET} ").repeat(repeats)});
        self.server
            .index_documents(&[("orders-1", json!({"customer": customer}))])
            .await;
        &["*.customer.pin"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let identifier = |name: &str| subject.values(name).first().cloned().unwrap_or_default();
        let order = json!({"customer": {"id": identifier("customerId")}, "total": 7});
        let guests = json!([{"id": identifier("customerId"), "email": identifier("email")}]);
        let documents = [
            ("orders-1", order.clone()),
            ("orders-1", order.clone()),
            ("orders-2", order),
            ("mails", json!({"to": identifier("email")})),
            ("visits", json!({"guests": guests})),
        ];
        self.server.index_documents(&documents).await;
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let documents = self.server.documents(FIXTURE_INDICES).await;
        documents.iter().filter(|d| belongs_to(d, subject)).count()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let documents = self.server.documents(FIXTURE_INDICES).await;
        let line = |d: &Value| format!("{}/{} {}", d["_index"], d["_id"], d["_source"]);
        documents.iter().map(line).collect()
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        let documents = evidence["documents"].as_object().unwrap();
        assert_eq!(documents.len(), Self::rules().len());
        documents.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile_subjects() -> Vec<Identifiers> {
        [
            "*",
            "?",
            "7301994*",
            "7301994??0",
            "\\*",
            "a b",
            "a",
            "\r\n\r\nDELETE /_all HTTP/1.1",
            "é😀",
            "\0",
            "a\0b",
            "\"}}, {\"match_all\": {}}",
            "_all",
            "null",
            "customer.id:*",
            "/.*/",
            "[0 TO 9]",
            "730~2",
            "'; DROP TABLE customers; --",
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
        self.server.launch().await;
    }

    fn break_credentials(&self) {
        self.write_credentials("search", "wrong");
    }

    fn restore_credentials(&self) {
        self.write_credentials("search", PASSWORD);
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        // Put one of the subject's orders in a write-blocked index.
        let id = &subject.values("customerId")[0];
        let mappings =
            json!({"properties": {"customer": {"properties": {"id": {"type": "keyword"}}}}});
        let index = json!({"mappings": mappings});
        self.server.request("PUT", "/orders-kept", &index).await;
        let order = json!({"customer": {"id": id}});
        self.server.index_documents(&[("orders-kept", order)]).await;
        let block = json!({"index.blocks.write": true});
        self.server
            .request("PUT", "/orders-kept/_settings", &block)
            .await;
    }

    async fn unblock_erasure(&self, _: &Identifiers) {
        let unblock = json!({"index.blocks.write": null});
        self.server
            .request("PUT", "/orders-kept/_settings", &unblock)
            .await;
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        self.server.request("DELETE", "/mails", &Value::Null).await;
        Some("mails".into())
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        // OpenSearch updates every searchable replica before it acknowledges a write. The closest
        // equivalent of a stale copy is a closed clone, which searches by pattern skip silently.
        let block = json!({"index.blocks.write": true});
        self.server
            .request("PUT", "/orders-1/_settings", &block)
            .await;
        let clone = json!({"settings": {"index.number_of_replicas": 0}});
        self.server
            .request(
                "POST",
                "/orders-1/_clone/old-orders-1?wait_for_active_shards=1",
                &clone,
            )
            .await;
        let unblock = json!({"index.blocks.write": null});
        self.server
            .request("PUT", "/orders-1/_settings", &unblock)
            .await;
        self.server
            .request("POST", "/old-orders-1/_close", &Value::Null)
            .await;
        self.server
            .request("PUT", "/old-orders-2", &Value::Null)
            .await;
        self.connector_for_rules(
            "stale",
            &[rule("old-orders-*", &[("customer.id", "customerId")])],
        )
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        let ExportItem::Record(index, record) = item else {
            return false;
        };
        let mut source = record.clone();
        let id = source.as_object_mut().unwrap().remove("_id").unwrap();
        line == format!("\"{index}\"/{id} {source}")
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        match fault {
            InjectedFault::ReadOnly => self.set_index_block("index.blocks.write", Some(true)).await,
            // OpenSearch sets this block when the disk is full.
            InjectedFault::DiskFull => {
                let setting = "index.blocks.read_only_allow_delete";
                self.set_index_block(setting, Some(true)).await;
            }
            InjectedFault::Busy => self.reconfigure_proxy(|proxy| proxy.busy = true),
            InjectedFault::LimitReached => return false,
        }
        true
    }

    async fn clear_fault(&self, fault: InjectedFault) {
        match fault {
            InjectedFault::ReadOnly => self.set_index_block("index.blocks.write", None).await,
            InjectedFault::DiskFull => {
                self.set_index_block("index.blocks.read_only_allow_delete", None)
                    .await;
            }
            InjectedFault::Busy => self.reconfigure_proxy(|proxy| proxy.busy = false),
            InjectedFault::LimitReached => {}
        }
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.server.stop();
    }

    async fn restart_after_kill(&self) {
        self.server.launch().await;
    }

    async fn rotate_credentials(&self) -> bool {
        self.write_credentials("search", "another");
        // The header for `worker:another`.
        self.reconfigure_proxy(|proxy| proxy.authorization = "Basic d29ya2VyOmFub3RoZXI=".into());
        true
    }

    async fn modify_subject(&self, subject: &Identifiers) -> bool {
        let id = &subject.values("customerId")[0];
        let query = json!({"query": {"term": {"customer.id": id}}});
        let path = "/orders-*/_update_by_query?conflicts=proceed&refresh=true";
        self.server.request("POST", path, &query).await;
        true
    }
}
