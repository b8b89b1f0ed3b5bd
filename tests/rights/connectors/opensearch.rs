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
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{System, Target};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::redis::write_url;
use super::suite::{CANARY, LIMITS, Piece, SECRET, Trouble, World, identifiers, with_withhold};
use crate::servers::{folder, until};
use crate::subnet::Subnet;

const PORT: u16 = 19200;
const PASSWORD: &str = "worker-pass-word";
/// The `Authorization` header for `worker:worker-pass-word`.
const BASIC: &str = "Basic d29ya2VyOndvcmtlci1wYXNzLXdvcmQ=";
/// The indices that hold the fixture's data.
const EVERYTHING: &str = "orders-*,mails,visits";

pub fn rule(index: &str, fields: &[(&str, &str)]) -> IndexErasure {
    let fields = fields.iter();
    IndexErasure {
        index: index.into(),
        fields: fields
            .map(|(field, of)| ((*field).to_owned(), (*of).to_owned()))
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
        system: System::OpenSearch { erase },
    }
}

/// Returns the OpenSearch home directory and the path of its `java` binary.
fn program() -> (PathBuf, PathBuf) {
    let missing = "DOMICILE_TEST_OPENSEARCH names no folder with OpenSearch 3: `make soak` fetches one by micromamba; or \
                   unpack the archive of opensearch.org, and name its folder";
    let dir: PathBuf = std::env::var_os("DOMICILE_TEST_OPENSEARCH")
        .expect(missing)
        .into();
    let of_conda = dir.join("libexec/opensearch");
    let (home, java) = if of_conda.exists() {
        (of_conda, dir.join("bin/java"))
    } else {
        (dir.clone(), dir.join("jdk/bin/java"))
    };
    assert!(home.join("lib").exists() && java.exists(), "{missing}");
    (home, java)
}

/// A single-node OpenSearch process, which is killed on drop.
pub struct Server {
    address: String,
    dir: TempDir,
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
    async fn start(address: String) -> Self {
        let (dir, (home, _)) = (folder(), program());
        // Build a private home directory, because the installation may be read-only or contain
        // plugins.
        for part in ["lib", "modules", "agent"] {
            symlink(home.join(part), dir.path().join(part)).unwrap();
        }
        for part in ["config", "plugins", "tmp"] {
            std::fs::create_dir(dir.path().join(part)).unwrap();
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
        server.run().await;
        server
    }

    async fn run(&self) {
        let home = self.dir.path().display();
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let child = Command::new(program().1)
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
        until("OpenSearch is ready", async || {
            let ended = self.process.lock().unwrap().as_mut().unwrap().try_wait();
            let log = || std::fs::read_to_string(self.dir.path().join("log"));
            assert!(ended.unwrap().is_none(), "OpenSearch exited:{}", log().unwrap());
            let health = "/_cluster/health?wait_for_status=yellow&timeout=1s";
            let health = self.try_ask("GET", health, "").await;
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
    async fn try_ask(&self, method: &str, path: &str, body: &str) -> Option<Value> {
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
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).await.ok()?;
        let answer = String::from_utf8(answer).unwrap();
        let (_, body) = answer.split_once("\r\n\r\n")?;
        serde_json::from_str(body).ok()
    }

    /// Sends a request and asserts that it succeeds.
    pub async fn ask(&self, method: &str, path: &str, body: &Value) -> Value {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let answer = self.try_ask(method, path, &body).await.unwrap();
        assert!(answer.get("error").is_none(), "{method} {path}: {answer}");
        answer
    }

    /// Indexes `(index, document)` pairs with one bulk request.
    pub async fn put(&self, documents: &[(&str, Value)]) {
        let lines = documents.iter().map(|(index, document)| {
            let action = json!({"index": {"_index": index}});
            format!("{action}\n{document}\n")
        });
        let lines: String = lines.collect();
        let answer = self.try_ask("POST", "/_bulk", &lines).await.unwrap();
        assert_eq!(answer["errors"], false, "{answer}");
    }

    /// Refreshes `indices` and returns their documents, up to 10,000.
    pub async fn documents(&self, indices: &str) -> Vec<Value> {
        let options = "ignore_unavailable=true&expand_wildcards=open,hidden";
        let refresh = format!("/{indices}/_refresh?{options}");
        self.ask("POST", &refresh, &Value::Null).await;
        let search = format!("/{indices}/_search?size=10000&{options}");
        let answer = self.ask("GET", &search, &Value::Null).await;
        answer["hits"]["hits"].as_array().unwrap().clone()
    }
}

/// The state of the proxy that enforces basic authentication.
struct Guard {
    /// The `Authorization` value that the first request of a connection must contain.
    password: String,
    /// Whether to reject requests with status 429.
    busy: bool,
    /// One task for each client connection.
    passing: JoinSet<()>,
}

async fn guard(address: String, server: String, guard: Arc<Mutex<Guard>>) {
    let listener = TcpListener::bind((address, PORT)).await.unwrap();
    loop {
        let (client, _) = listener.accept().await.unwrap();
        let passing = pass(client, server.clone(), guard.clone());
        guard.lock().unwrap().passing.spawn(passing);
    }
}

async fn pass(mut client: TcpStream, server: String, guard: Arc<Mutex<Guard>>) {
    let mut head = Vec::new();
    while !head.windows(4).any(|w| w == b"\r\n\r\n") {
        if client.read_buf(&mut head).await.unwrap_or(0) == 0 {
            return;
        }
    }
    let refusal = {
        let guard = guard.lock().unwrap();
        if !String::from_utf8_lossy(&head).contains(&guard.password) {
            Some("401 Unauthorized")
        } else if guard.busy {
            Some("429 Too Many Requests")
        } else {
            None
        }
    };
    if let Some(status) = refusal {
        let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        let _ = client.write_all(answer.as_bytes()).await;
    } else if let Ok(mut stream) = TcpStream::connect((server, PORT)).await
        && stream.write_all(&head).await.is_ok()
    {
        let _ = copy_bidirectional(&mut client, &mut stream).await;
    }
}

pub struct OpenSearch {
    pub server: Arc<Server>,
    door: String,
    guard: Arc<Mutex<Guard>>,
    pub credentials: TempDir,
}

impl OpenSearch {
    /// Changes the proxy's state and closes all existing connections.
    fn guard(&self, change: impl FnOnce(&mut Guard)) {
        let mut guard = self.guard.lock().unwrap();
        change(&mut guard);
        guard.passing.abort_all();
    }

    /// Sets the index block `setting` on all of the fixture's indices, or removes it if `blocked`
    /// is `None`.
    async fn block(&self, how: &str, blocked: Option<bool>) {
        let settings = json!({ how: blocked });
        let path = format!("/{EVERYTHING}/_settings");
        self.server.ask("PUT", &path, &settings).await;
    }

    fn write(&self, target: &str, password: &str) {
        let url = format!("http://worker:{password}@{}:{PORT}", self.door);
        write_url(self.credentials.path(), target, &url);
    }

    pub fn connector_with(&self, name: &str, rules: &[IndexErasure]) -> Box<dyn Connector> {
        self.write(name, PASSWORD);
        let (none, folder) = (Path::new("/nonexistent"), self.credentials.path());
        build_connector(&target(name, rules), none, folder, "x", LIMITS).unwrap()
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

fn is_of(document: &Value, person: &Identifiers) -> bool {
    let of = |name: &str| person.values(name).first().cloned().unwrap_or_default();
    let (id, email) = (of("customerId"), of("email"));
    let source = &document["_source"];
    source["customer"]["id"] == id.as_str()
        || source["to"] == email.as_str()
        || source["guests"][0]["id"] == id.as_str()
}

impl World for OpenSearch {
    const EXPORTS: bool = true;
    const LONG_VALUE: usize = 300_000;

    async fn new() -> Self {
        let subnet = Subnet::new();
        let (address, guarded) = (subnet.at(1).to_string(), subnet.at(2).to_string());
        let server = Server::start(address.clone()).await;
        let guarding = Arc::new(Mutex::new(Guard {
            password: BASIC.into(),
            busy: false,
            passing: JoinSet::new(),
        }));
        tokio::spawn(guard(guarded.clone(), address, guarding.clone()));
        let keyword = json!({"type": "keyword"});
        let person = json!({"properties": {"id": keyword}});
        let guests = json!({"type": "nested", "properties": {"id": keyword, "email": keyword}});
        let text = json!({"type": "text", "fields": {"raw": keyword}});
        for (index, field, mapping) in [
            ("orders-1", "customer", &person),
            ("orders-2", "customer", &person),
            ("mails", "to", &text),
            ("visits", "guests", &guests),
        ] {
            let mappings = json!({"mappings": {"properties": {field: mapping}}});
            server.ask("PUT", &format!("/{index}"), &mappings).await;
        }
        let world = Self {
            server: Arc::new(server),
            door: guarded,
            guard: guarding,
            credentials: folder(),
        };
        world.mend();
        world
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let (none, folder) = (Path::new("/nonexistent"), self.credentials.path());
        let target = with_withhold(target("search", &Self::rules()), entries);
        build_connector(&target, none, folder, "x", limits).unwrap()
    }

    async fn plant_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let customer = json!({"id": subject.values("customerId")[0], "pin": format!("{SECRET} ").repeat(repeats)});
        self.server
            .put(&[("orders-1", json!({"customer": customer}))])
            .await;
        &["*.customer.pin"]
    }

    async fn plant(&self, person: &Identifiers) {
        let of = |name: &str| person.values(name).first().cloned().unwrap_or_default();
        let order = json!({"customer": {"id": of("customerId")}, "total": 7});
        // The visit also has a second guest, who is not the subject.
        let guests =
            json!([{"id": of("customerId"), "email": of("email")}, {"id": "0", "email": "x"}]);
        let documents = [
            ("orders-1", order.clone()),
            ("orders-1", order.clone()),
            ("orders-2", order),
            ("mails", json!({"to": of("email")})),
            ("visits", json!({"guests": guests})),
        ];
        self.server.put(&documents).await;
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let documents = self.server.documents(EVERYTHING).await;
        documents.iter().filter(|d| is_of(d, person)).count()
    }

    async fn everything(&self) -> BTreeSet<String> {
        let documents = self.server.documents(EVERYTHING).await;
        let line = |d: &Value| format!("{}/{} {}", d["_index"], d["_id"], d["_source"]);
        documents.iter().map(line).collect()
    }

    fn removed(evidence: &Evidence) -> u64 {
        let documents = evidence.0["documents"].as_object().unwrap();
        assert_eq!(documents.len(), Self::rules().len());
        documents.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile() -> Vec<Identifiers> {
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

    async fn down(&mut self) {
        self.server.stop();
    }

    async fn up(&mut self) {
        self.server.run().await;
    }

    fn forge(&self) {
        self.write("search", "wrong");
    }

    fn mend(&self) {
        self.write("search", PASSWORD);
    }

    async fn poison(&self, poisoned: &Identifiers) {
        // Put one of the subject's orders in a write-blocked index.
        let id = &poisoned.values("customerId")[0];
        let mappings =
            json!({"properties": {"customer": {"properties": {"id": {"type": "keyword"}}}}});
        let index = json!({"mappings": mappings});
        self.server.ask("PUT", "/orders-kept", &index).await;
        let order = json!({"customer": {"id": id}});
        self.server.put(&[("orders-kept", order)]).await;
        let block = json!({"index.blocks.write": true});
        self.server
            .ask("PUT", "/orders-kept/_settings", &block)
            .await;
    }

    async fn cure(&self, _: &Identifiers) {
        let free = json!({"index.blocks.write": null});
        self.server
            .ask("PUT", "/orders-kept/_settings", &free)
            .await;
    }

    async fn lose(&self) -> Option<String> {
        self.server.ask("DELETE", "/mails", &Value::Null).await;
        Some("mails".into())
    }

    async fn stale(&self) -> Box<dyn Connector> {
        // OpenSearch updates every searchable replica before it acknowledges a write. The closest
        // equivalent of a stale copy is a closed clone, which searches by pattern skip silently.
        let block = json!({"index.blocks.write": true});
        self.server.ask("PUT", "/orders-1/_settings", &block).await;
        let clone = json!({"settings": {"index.number_of_replicas": 0}});
        self.server
            .ask(
                "POST",
                "/orders-1/_clone/old-orders-1?wait_for_active_shards=1",
                &clone,
            )
            .await;
        let free = json!({"index.blocks.write": null});
        self.server.ask("PUT", "/orders-1/_settings", &free).await;
        self.server
            .ask("POST", "/old-orders-1/_close", &Value::Null)
            .await;
        self.server.ask("PUT", "/old-orders-2", &Value::Null).await;
        self.connector_with(
            "stale",
            &[rule("old-orders-*", &[("customer.id", "customerId")])],
        )
    }

    fn shows(piece: &Piece, line: &str) -> bool {
        let Piece::Record(index, record) = piece else {
            return false;
        };
        let mut source = record.clone();
        let id = source.as_object_mut().unwrap().remove("_id").unwrap();
        line == format!("\"{index}\"/{id} {source}")
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        match trouble {
            Trouble::ReadOnly => self.block("index.blocks.write", Some(true)).await,
            // OpenSearch sets this block when the disk is full.
            Trouble::DiskFull => {
                let how = "index.blocks.read_only_allow_delete";
                self.block(how, Some(true)).await;
            }
            Trouble::Busy => self.guard(|guard| guard.busy = true),
            Trouble::LimitReached => return false,
        }
        true
    }

    async fn relieve(&self, trouble: Trouble) {
        match trouble {
            Trouble::ReadOnly => self.block("index.blocks.write", None).await,
            Trouble::DiskFull => {
                self.block("index.blocks.read_only_allow_delete", None)
                    .await;
            }
            Trouble::Busy => self.guard(|guard| guard.busy = false),
            Trouble::LimitReached => {}
        }
    }

    async fn lasting() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.server.stop();
    }

    async fn revive(&self) {
        self.server.run().await;
    }

    async fn rotate(&self) -> bool {
        self.write("search", "another");
        // The header for `worker:another`.
        self.guard(|guard| guard.password = "Basic d29ya2VyOmFub3RoZXI=".into());
        true
    }

    async fn touch(&self, person: &Identifiers) -> bool {
        let id = &person.values("customerId")[0];
        let query = json!({"query": {"term": {"customer.id": id}}});
        let path = "/orders-*/_update_by_query?conflicts=proceed&refresh=true";
        self.server.ask("POST", path, &query).await;
        true
    }
}
