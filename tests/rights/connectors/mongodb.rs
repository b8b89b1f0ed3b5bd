//! The MongoDB fixture for the conformance suite: a single-member replica set. The worker's user
//! has only the roles that docs/targets/mongodb.md requires.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use domicile::api::rights_targets::CollectionErasure;
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{System, Target};
use futures::TryStreamExt as _;
use mongodb::bson::{Binary, Bson, Document, Uuid, doc, oid::ObjectId};
use mongodb::{Client, Collection, Database};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::suite::{
    AcceptingConnector, CANARY, ExportItem, InjectedFault, SECRET, TEST_LIMITS, TargetFixture,
    identifiers, with_withhold,
};
use crate::servers::{temp_dir, wait_until};
use crate::subnet::Subnet;

pub const PORT: u16 = 27017;
pub const DATABASE: &str = "shop";

/// A MongoDB server process, which is killed on drop.
pub struct MongoServer {
    pub address: String,
    dir: TempDir,
    binary: &'static str,
    options: Vec<String>,
    process: Option<Child>,
}

impl Drop for MongoServer {
    fn drop(&mut self) {
        self.stop();
    }
}

impl MongoServer {
    /// Starts `mongod` or `mongos` with the given options.
    pub fn start(binary: &'static str, address: String, options: &[&str]) -> Self {
        let mut server = Self {
            address,
            dir: temp_dir(),
            binary,
            options: options.iter().map(|o| (*o).to_owned()).collect(),
            process: None,
        };
        server.spawn();
        server
    }

    pub fn spawn(&mut self) {
        let install_dir = std::env::var_os("DOMICILE_TEST_MONGODB").map(PathBuf::from);
        let binary_path =
            install_dir.map_or_else(|| self.binary.into(), |f| f.join("bin").join(self.binary));
        let mut command = Command::new(binary_path);
        if self.binary == "mongod" {
            command.args(["--wiredTigerCacheSizeGB", "0.25", "--dbpath"]);
            command.arg(self.dir.path());
        }
        let child = command
            .args(["--bind_ip", &self.address, "--port", &PORT.to_string()])
            // The socket's path depends only on the port, so concurrent servers would race for it.
            .arg("--nounixsocket")
            .args(&self.options)
            .env("HOME", self.dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("mongod and mongos: see docs/dev/worker.md");
        self.process = Some(child);
    }

    pub fn stop(&mut self) {
        if let Some(mut child) = self.process.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub fn signal(&self, signal: Signal) {
        let pid = i32::try_from(self.process.as_ref().unwrap().id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    pub fn host(&self) -> String {
        format!("{}:{PORT}", self.address)
    }

    /// Returns a client that authenticates as `root`.
    pub async fn root_client(&self) -> Client {
        let url = format!("mongodb://root:root@{}/?directConnection=true", self.host());
        Client::with_uri_str(url).await.unwrap()
    }

    /// Returns an unauthenticated client.
    pub async fn anonymous_client(&self) -> Client {
        let url = format!(
            "mongodb://{}/?directConnection=true&serverSelectionTimeoutMS=1000",
            self.host()
        );
        Client::with_uri_str(url).await.unwrap()
    }

    /// Initiates a replica set with this server as its only member, and waits until it is the
    /// primary.
    pub async fn initiate_replica_set(&self, mut config: Document) {
        config.insert("members", vec![doc! {"_id": 0, "host": self.host()}]);
        let admin = self.anonymous_client().await.database("admin");
        wait_until("the replica set is initiated", async || {
            let result = admin
                .run_command(doc! {"replSetInitiate": config.clone()})
                .await;
            result.is_ok()
        })
        .await;
        wait_until("the server is the primary", async || {
            self.is_primary().await
        })
        .await;
    }

    pub async fn is_primary(&self) -> bool {
        let admin = self.anonymous_client().await.database("admin");
        let hello = admin.run_command(doc! {"hello": 1}).await;
        hello.is_ok_and(|hello| hello.get_bool("isWritablePrimary").unwrap())
    }
}

/// A replica set with the database `shop`.
pub struct MongoDbFixture {
    subnet: Subnet,
    pub members: Mutex<Vec<MongoServer>>,
    pub credentials: TempDir,
    client: Client,
}

fn rule(collection: &str, field: &str, identifier: &str) -> CollectionErasure {
    CollectionErasure {
        collection: collection.into(),
        fields: [(field.to_owned(), identifier.to_owned())].into(),
        ..CollectionErasure::default()
    }
}

pub fn rules() -> Vec<CollectionErasure> {
    let mut invoices = rule("invoices", "customer.id", "customerId");
    invoices.clear_fields = ["customer", "lines.note"].map(str::to_owned).into();
    vec![
        rule("orders", "customerId", "customerId"),
        rule("mails", "to.address", "email"),
        invoices,
        rule("accounts", "_id", "account"),
    ]
}

pub fn target(erase: Vec<CollectionErasure>) -> Target {
    Target {
        name: "documents".into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::MongoDb { erase },
    }
}

pub fn write_url(credentials: &Path, url: &str) {
    let dir = credentials.join("documents");
    std::fs::create_dir_all(&dir).unwrap();
    // End the file with a newline, as editors do.
    std::fs::write(dir.join("url"), format!("{url}\n")).unwrap();
}

fn first_value<'p>(subject: &'p Identifiers, name: &str) -> &'p str {
    &subject.values(name)[0]
}

/// Converts an identifier to the BSON type in which the application stores it: integers as numbers,
/// UUIDs as binary.
fn stored_bson(identifier: &str) -> Bson {
    if let Ok(number) = identifier.parse::<i32>() {
        return number.into();
    }
    if let Ok(number) = identifier.parse::<i64>() {
        return number.into();
    }
    let uuid = Uuid::parse_str(identifier).map(Binary::from_uuid);
    uuid.map_or_else(|_| identifier.into(), Bson::from)
}

impl MongoDbFixture {
    pub fn primary_host(&self) -> String {
        self.members.lock().unwrap()[0].host()
    }

    pub fn url(&self, password: &str) -> String {
        format!(
            "mongodb://eraser:{password}@{}/{DATABASE}",
            self.primary_host()
        )
    }

    pub fn database(&self) -> Database {
        self.client.database(DATABASE)
    }

    pub fn collection(&self, name: &str) -> Collection<Document> {
        self.database().collection(name)
    }

    pub fn admin_database(&self) -> Database {
        self.client.database("admin")
    }

    pub fn connector_for_target(&self, target: &Target) -> Box<dyn Connector> {
        new_connector(target, self.credentials.path())
    }

    /// Replaces the roles of the worker's user with `role`.
    async fn set_worker_role(&self, role: &str) {
        let command = doc! {"updateUser": "eraser", "roles": [role]};
        self.database().run_command(command).await.unwrap();
    }

    async fn wait_for_primary(&self) {
        let member = self.members.lock().unwrap().remove(0);
        wait_until("the server is the primary", async || {
            member.is_primary().await
        })
        .await;
        self.members.lock().unwrap().insert(0, member);
    }

    /// Adds a member to the replica set and returns its host. The member does not vote unless
    /// `settings` overrides that.
    pub async fn add_member(&self, settings: Document) -> String {
        let index = self.members.lock().unwrap().len();
        let address = self.subnet.address(u8::try_from(index + 1).unwrap());
        let member = start_member(address.to_string(), self.credentials.path());
        let host = member.host();
        let config = self
            .admin_database()
            .run_command(doc! {"replSetGetConfig": 1})
            .await;
        let mut config = config.unwrap().get_document("config").unwrap().clone();
        let version = config.get_i32("version").unwrap();
        config.insert("version", version + 1);
        let mut member_config = doc! {
            "_id": i32::try_from(index).unwrap(), "host": &host, "priority": 0, "votes": 0,
        };
        member_config.extend(settings);
        config
            .get_array_mut("members")
            .unwrap()
            .push(member_config.into());
        let command = doc! {"replSetReconfig": config};
        self.admin_database().run_command(command).await.unwrap();
        self.members.lock().unwrap().push(member);
        wait_until("the member has joined", async || {
            let status = self
                .admin_database()
                .run_command(doc! {"replSetGetStatus": 1})
                .await;
            let status = status.unwrap();
            let members = status.get_array("members").unwrap();
            members.iter().all(|member| {
                let state = member.as_document().unwrap().get_i32("state");
                matches!(state, Ok(1 | 2))
            })
        })
        .await;
        host
    }
}

/// Starts a replica set member that authenticates to its peers with the key file in `key_dir`.
fn start_member(address: String, key_dir: &Path) -> MongoServer {
    let key = key_dir.join("key");
    let options = ["--replSet", "shop", "--keyFile", key.to_str().unwrap()];
    MongoServer::start("mongod", address, &options)
}

/// Shorter than the suite's timeouts. The driver waits out the connect timeout whenever it finds no
/// primary, and a write must time out before a primary without a majority steps down (10 seconds).
const MONGODB_LIMITS: ConnectorLimits = ConnectorLimits {
    connect: Duration::from_secs(5),
    response: Duration::from_secs(6),
    replication: Duration::from_millis(1_500),
    ..TEST_LIMITS
};

pub fn new_connector(target: &Target, credentials: &Path) -> Box<dyn Connector> {
    connector_within(target, credentials, MONGODB_LIMITS)
}

fn connector_within(
    target: &Target,
    credentials: &Path,
    limits: ConnectorLimits,
) -> Box<dyn Connector> {
    let no_tls_dir = Path::new("/nonexistent");
    Box::new(AcceptingConnector {
        inner: build_connector(target, no_tls_dir, credentials, "x", limits).unwrap(),
        // The tests store identifiers in these arrays, next to other values.
        accepted: &["mails.to", "orders.customerId", "any.c"],
    })
}

impl TargetFixture for MongoDbFixture {
    const SUPPORTS_EXPORT: bool = true;

    async fn new() -> Self {
        let (subnet, credentials) = (Subnet::new(), temp_dir());
        let key = credentials.path().join("key");
        std::fs::write(&key, "domicile".repeat(8)).unwrap();
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
        let member = start_member(subnet.address(1).to_string(), credentials.path());
        member.initiate_replica_set(doc! {"_id": "shop"}).await;
        let admin = member.anonymous_client().await.database("admin");
        let root = doc! {"createUser": "root", "pwd": "root", "roles": ["root"]};
        admin.run_command(root).await.unwrap();
        let client = member.root_client().await;
        let members = Mutex::new(vec![member]);
        let fixture = Self {
            subnet,
            members,
            credentials,
            client,
        };
        let eraser = doc! {"createUser": "eraser", "pwd": "secret", "roles": ["readWrite"]};
        fixture.database().run_command(eraser).await.unwrap();
        for name in ["orders", "mails", "accounts"] {
            fixture.database().create_collection(name).await.unwrap();
        }
        // The validator forbids removing the customer from a locked invoice.
        let validator = doc! {"$or": [{"locked": {"$ne": true}}, {"customer": {"$exists": true}}]};
        let shop = fixture.database();
        let invoices = shop.create_collection("invoices").validator(validator);
        invoices.await.unwrap();
        fixture.restore_credentials();
        fixture
    }

    fn connector(&self) -> Box<dyn Connector> {
        self.connector_with(&[], MONGODB_LIMITS)
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = with_withhold(target(rules()), entries);
        connector_within(&target, self.credentials.path(), limits)
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let order = doc! {"customerId": stored_bson(first_value(subject, "customerId")), "cards": [{"pin": SECRET.repeat(repeats)}]};
        self.collection("orders").insert_one(order).await.unwrap();
        &["orders.cards.pin"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let id = stored_bson(first_value(subject, "customerId"));
        let orders = [
            doc! {"customerId": &id, "item": 1},
            doc! {"customerId": [&id, 0], "item": 2},
        ];
        self.collection("orders").insert_many(orders).await.unwrap();
        let to = [
            doc! {"address": "all@example.org"},
            doc! {"address": first_value(subject, "email")},
        ];
        let mail = doc! {"subject": "Hello", "to": &to[..]};
        self.collection("mails").insert_one(mail).await.unwrap();
        let invoice = doc! {
            "customer": {"id": id, "name": "somebody"}, "total": 12.5, "lines": [{"n": 1, "note": "for somebody"}, {"n": 2}],
        };
        self.collection("invoices")
            .insert_one(invoice)
            .await
            .unwrap();
        if let Some(account) = subject.values("account").first() {
            let account = doc! {"_id": stored_bson(account), "since": 2020};
            let (accounts, filter) = (self.collection("accounts"), doc! {"_id": &account["_id"]});
            accounts
                .replace_one(filter, account)
                .upsert(true)
                .await
                .unwrap();
        }
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let id = stored_bson(first_value(subject, "customerId"));
        let mut count = 0;
        for (collection, filter) in [
            ("orders", doc! {"customerId": {"$eq": &id}}),
            (
                "mails",
                doc! {"to.address": {"$eq": first_value(subject, "email")}},
            ),
            ("invoices", doc! {"customer.id": {"$eq": &id}}),
            (
                "accounts",
                doc! {"_id": {"$eq": stored_bson(first_value(subject, "account"))}},
            ),
        ] {
            count += self
                .collection(collection)
                .count_documents(filter)
                .await
                .unwrap();
        }
        usize::try_from(count).unwrap()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        for rule in rules() {
            let documents = self
                .collection(&rule.collection)
                .find(doc! {})
                .await
                .unwrap();
            let documents: Vec<Document> = documents.try_collect().await.unwrap();
            lines.extend(documents.iter().map(|d| format!("{} {d}", rule.collection)));
        }
        lines
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        let documents = evidence["documents"].as_object().unwrap();
        assert_eq!(documents.len(), rules().len());
        documents.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile_subjects() -> Vec<Identifiers> {
        let id = ObjectId::from_bytes([7; 12]).to_hex();
        let values = [
            "{\"$gt\": \"\"}",
            "{ $ne: null }",
            "$where",
            "/.*/",
            ".*",
            "*",
            "null",
            "true",
            "73019",
            "-1",
            "1e9",
            "a.b",
            "a b",
            "\u{0}",
            "é😀",
            "'; return true; //",
            id.as_str(),
            "99999999999999999999999",
        ];
        let subjects = values.iter().map(|id| {
            let email = format!("{CANARY}{id}*");
            identifiers(&[("customerId", id), ("email", &email), ("account", id)])
        });
        subjects.collect()
    }

    fn freeze(&self) {
        self.members.lock().unwrap()[0].signal(Signal::SIGSTOP);
    }

    fn thaw(&self) {
        self.members.lock().unwrap()[0].signal(Signal::SIGCONT);
    }

    async fn stop_server(&mut self) {
        self.members.lock().unwrap()[0].stop();
    }

    async fn start_server(&mut self) {
        self.members.lock().unwrap()[0].spawn();
        self.wait_for_primary().await;
    }

    fn break_credentials(&self) {
        write_url(self.credentials.path(), &self.url("wrong"));
    }

    fn restore_credentials(&self) {
        write_url(self.credentials.path(), &self.url("secret"));
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        let (customer_id, lock) = (
            stored_bson(first_value(subject, "customerId")),
            doc! {"$set": {"locked": true}},
        );
        let invoices = self.collection("invoices");
        invoices
            .update_many(doc! {"customer.id": customer_id}, lock)
            .await
            .unwrap();
    }

    async fn unblock_erasure(&self, subject: &Identifiers) {
        let (customer_id, unlock) = (
            stored_bson(first_value(subject, "customerId")),
            doc! {"$unset": {"locked": ""}},
        );
        let invoices = self.collection("invoices");
        invoices
            .update_many(doc! {"customer.id": customer_id}, unlock)
            .await
            .unwrap();
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        self.collection("mails").drop().await.unwrap();
        Some("mails".into())
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        let host = self.add_member(doc! {"secondaryDelaySecs": 3600}).await;
        let credentials = self.credentials.path().join("stale");
        let url = format!("mongodb://eraser:secret@{host}/{DATABASE}?directConnection=true");
        write_url(&credentials, &url);
        new_connector(&target(rules()), &credentials)
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        if fault == InjectedFault::ReadOnly {
            self.set_worker_role("read").await;
        }
        fault == InjectedFault::ReadOnly
    }

    async fn clear_fault(&self, _: InjectedFault) {
        self.set_worker_role("readWrite").await;
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.members.lock().unwrap()[0].stop();
    }

    async fn restart_after_kill(&self) {
        self.members.lock().unwrap()[0].spawn();
        self.wait_for_primary().await;
    }

    async fn rotate_credentials(&self) -> bool {
        let shop = self.database();
        shop.run_command(doc! {"dropUser": "eraser"}).await.unwrap();
        let eraser = doc! {"createUser": "eraser", "pwd": "another", "roles": ["readWrite"]};
        shop.run_command(eraser).await.unwrap();
        write_url(self.credentials.path(), &self.url("another"));
        true
    }

    async fn modify_subject(&self, subject: &Identifiers) -> bool {
        let (customer_id, increment) = (
            stored_bson(first_value(subject, "customerId")),
            doc! {"$inc": {"item": 1}},
        );
        let orders = self.collection("orders");
        orders
            .update_many(doc! {"customerId": customer_id}, increment)
            .await
            .unwrap();
        true
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        let ExportItem::Record(collection, record) = item else {
            return false;
        };
        // Every document has a unique `_id`.
        let id = match &record["_id"] {
            serde_json::Value::String(id) => id.clone(),
            id => id.to_string(),
        };
        let id = Uuid::parse_str(&id).map_or_else(|_| id.clone(), |_| stored_bson(&id).to_string());
        line.starts_with(collection) && line.contains(&id)
    }
}
