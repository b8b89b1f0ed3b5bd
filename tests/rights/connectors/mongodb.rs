//! The MongoDB fixture for the conformance suite: a single-member replica set. The worker's user
//! has only the roles that docs/targets/mongodb.md requires.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use domicile::api::rights_targets::CollectionErasure;
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{System, Target};
use futures::TryStreamExt as _;
use mongodb::bson::{Binary, Bson, Document, Uuid, doc, oid::ObjectId};
use mongodb::{Client, Collection, Database};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::suite::{CANARY, LIMITS, Piece, SECRET, Trouble, World, identifiers, with_withhold};
use crate::servers::{folder, until};
use crate::subnet::Subnet;

pub const PORT: u16 = 27017;
pub const DATABASE: &str = "shop";

/// A MongoDB server process, which is killed on drop.
pub struct Member {
    pub address: String,
    dir: TempDir,
    program: &'static str,
    options: Vec<String>,
    process: Option<Child>,
}

impl Drop for Member {
    fn drop(&mut self) {
        self.end();
    }
}

impl Member {
    /// Starts `mongod` or `mongos` with the given options.
    pub fn start(program: &'static str, address: String, options: &[&str]) -> Self {
        let mut member = Self {
            address,
            dir: folder(),
            program,
            options: options.iter().map(|o| (*o).to_owned()).collect(),
            process: None,
        };
        member.run();
        member
    }

    pub fn run(&mut self) {
        let folder = std::env::var_os("DOMICILE_TEST_MONGODB").map(PathBuf::from);
        let program =
            folder.map_or_else(|| self.program.into(), |f| f.join("bin").join(self.program));
        let mut command = Command::new(program);
        if self.program == "mongod" {
            command.args(["--wiredTigerCacheSizeGB", "0.25", "--dbpath"]);
            command.arg(self.dir.path());
        }
        let child = command
            .args(["--bind_ip", &self.address, "--port", &PORT.to_string()])
            .args(&self.options)
            .env("HOME", self.dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("mongod and mongos: see docs/dev/worker.md");
        self.process = Some(child);
    }

    pub fn end(&mut self) {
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
    pub async fn admin(&self) -> Client {
        let url = format!("mongodb://root:root@{}/?directConnection=true", self.host());
        Client::with_uri_str(url).await.unwrap()
    }

    /// Returns an unauthenticated client.
    pub async fn client(&self) -> Client {
        let url = format!(
            "mongodb://{}/?directConnection=true&serverSelectionTimeoutMS=1000",
            self.host()
        );
        Client::with_uri_str(url).await.unwrap()
    }

    /// Initiates a replica set with this server as its only member, and waits until it is the
    /// primary.
    pub async fn initiate(&self, mut set: Document) {
        set.insert("members", vec![doc! {"_id": 0, "host": self.host()}]);
        let admin = self.client().await.database("admin");
        until("the replica set is initiated", async || {
            let begun = admin
                .run_command(doc! {"replSetInitiate": set.clone()})
                .await;
            begun.is_ok()
        })
        .await;
        until("the server is the primary", async || self.is_primary().await).await;
    }

    pub async fn is_primary(&self) -> bool {
        let admin = self.client().await.database("admin");
        let hello = admin.run_command(doc! {"hello": 1}).await;
        hello.is_ok_and(|hello| hello.get_bool("isWritablePrimary").unwrap())
    }
}

/// A replica set with the database `shop`.
pub struct MongoDb {
    subnet: Subnet,
    pub members: Mutex<Vec<Member>>,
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
        system: System::MongoDb { erase },
    }
}

pub fn write_url(credentials: &Path, url: &str) {
    let dir = credentials.join("documents");
    std::fs::create_dir_all(&dir).unwrap();
    // End the file with a newline, as editors do.
    std::fs::write(dir.join("url"), format!("{url}\n")).unwrap();
}

fn of<'p>(person: &'p Identifiers, name: &str) -> &'p str {
    &person.values(name)[0]
}

/// Converts an identifier to the BSON type in which the application stores it: integers as numbers,
/// UUIDs as binary.
fn kept(identifier: &str) -> Bson {
    if let Ok(number) = identifier.parse::<i32>() {
        return number.into();
    }
    if let Ok(number) = identifier.parse::<i64>() {
        return number.into();
    }
    let uuid = Uuid::parse_str(identifier).map(Binary::from_uuid);
    uuid.map_or_else(|_| identifier.into(), Bson::from)
}

impl MongoDb {
    pub fn primary(&self) -> String {
        self.members.lock().unwrap()[0].host()
    }

    pub fn url(&self, password: &str) -> String {
        format!("mongodb://eraser:{password}@{}/{DATABASE}", self.primary())
    }

    pub fn database(&self) -> Database {
        self.client.database(DATABASE)
    }

    pub fn collection(&self, name: &str) -> Collection<Document> {
        self.database().collection(name)
    }

    pub fn admin(&self) -> Database {
        self.client.database("admin")
    }

    pub fn connector_to(&self, target: &Target) -> Box<dyn Connector> {
        connector(target, self.credentials.path())
    }

    /// Replaces the roles of the worker's user with `role`.
    async fn may(&self, role: &str) {
        let change = doc! {"updateUser": "eraser", "roles": [role]};
        self.database().run_command(change).await.unwrap();
    }

    async fn await_primary(&self) {
        let member = self.members.lock().unwrap().remove(0);
        until("the server is the primary", async || member.is_primary().await).await;
        self.members.lock().unwrap().insert(0, member);
    }

    /// Adds a member to the replica set and returns its host. The member does not vote unless
    /// `settings` overrides that.
    pub async fn join(&self, settings: Document) -> String {
        let number = self.members.lock().unwrap().len();
        let address = self.subnet.at(u8::try_from(number + 1).unwrap());
        let member = member(address.to_string(), self.credentials.path());
        let host = member.host();
        let config = self.admin().run_command(doc! {"replSetGetConfig": 1}).await;
        let mut config = config.unwrap().get_document("config").unwrap().clone();
        let version = config.get_i32("version").unwrap();
        config.insert("version", version + 1);
        let mut joining = doc! {
            "_id": i32::try_from(number).unwrap(), "host": &host, "priority": 0, "votes": 0,
        };
        joining.extend(settings);
        config
            .get_array_mut("members")
            .unwrap()
            .push(joining.into());
        let change = doc! {"replSetReconfig": config};
        self.admin().run_command(change).await.unwrap();
        self.members.lock().unwrap().push(member);
        until("the member has joined", async || {
            let status = self.admin().run_command(doc! {"replSetGetStatus": 1}).await;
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
fn member(address: String, folder: &Path) -> Member {
    let key = folder.join("key");
    let options = ["--replSet", "shop", "--keyFile", key.to_str().unwrap()];
    Member::start("mongod", address, &options)
}

pub fn connector(target: &Target, credentials: &Path) -> Box<dyn Connector> {
    let none = Path::new("/nonexistent");
    build_connector(target, none, credentials, "x", LIMITS).unwrap()
}

impl World for MongoDb {
    const EXPORTS: bool = true;

    async fn new() -> Self {
        let (subnet, credentials) = (Subnet::new(), folder());
        let key = credentials.path().join("key");
        std::fs::write(&key, "domicile".repeat(8)).unwrap();
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
        let member = member(subnet.at(1).to_string(), credentials.path());
        member.initiate(doc! {"_id": "shop"}).await;
        let first = member.client().await.database("admin");
        let root = doc! {"createUser": "root", "pwd": "root", "roles": ["root"]};
        first.run_command(root).await.unwrap();
        let client = member.admin().await;
        let members = Mutex::new(vec![member]);
        let world = Self {
            subnet,
            members,
            credentials,
            client,
        };
        let eraser = doc! {"createUser": "eraser", "pwd": "secret", "roles": ["readWrite"]};
        world.database().run_command(eraser).await.unwrap();
        for name in ["orders", "mails", "accounts"] {
            world.database().create_collection(name).await.unwrap();
        }
        // The validator forbids removing the customer from a locked invoice.
        let valid = doc! {"$or": [{"locked": {"$ne": true}}, {"customer": {"$exists": true}}]};
        let shop = world.database();
        let invoices = shop.create_collection("invoices").validator(valid);
        invoices.await.unwrap();
        world.mend();
        world
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = with_withhold(target(rules()), entries);
        let none = Path::new("/nonexistent");
        build_connector(&target, none, self.credentials.path(), "x", limits).unwrap()
    }

    async fn plant_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let order = doc! {"customerId": kept(of(subject, "customerId")), "cards": [{"pin": SECRET.repeat(repeats)}]};
        self.collection("orders").insert_one(order).await.unwrap();
        &["orders.cards.pin"]
    }

    async fn plant(&self, person: &Identifiers) {
        let id = kept(of(person, "customerId"));
        let orders = [
            doc! {"customerId": &id, "item": 1},
            doc! {"customerId": [&id, 0], "item": 2},
        ];
        self.collection("orders").insert_many(orders).await.unwrap();
        let to = [
            doc! {"address": "all@example.org"},
            doc! {"address": of(person, "email")},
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
        if let Some(account) = person.values("account").first() {
            let account = doc! {"_id": kept(account), "since": 2020};
            let (accounts, this) = (self.collection("accounts"), doc! {"_id": &account["_id"]});
            accounts
                .replace_one(this, account)
                .upsert(true)
                .await
                .unwrap();
        }
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let id = kept(of(person, "customerId"));
        let mut left = 0;
        for (collection, filter) in [
            ("orders", doc! {"customerId": {"$eq": &id}}),
            ("mails", doc! {"to.address": {"$eq": of(person, "email")}}),
            ("invoices", doc! {"customer.id": {"$eq": &id}}),
            (
                "accounts",
                doc! {"_id": {"$eq": kept(of(person, "account"))}},
            ),
        ] {
            left += self
                .collection(collection)
                .count_documents(filter)
                .await
                .unwrap();
        }
        usize::try_from(left).unwrap()
    }

    async fn everything(&self) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        for rule in rules() {
            let documents = self
                .collection(&rule.collection)
                .find(doc! {})
                .await
                .unwrap();
            let documents: Vec<Document> = documents.try_collect().await.unwrap();
            all.extend(documents.iter().map(|d| format!("{} {d}", rule.collection)));
        }
        all
    }

    fn removed(evidence: &Evidence) -> u64 {
        let documents = evidence.0["documents"].as_object().unwrap();
        assert_eq!(documents.len(), rules().len());
        documents.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile() -> Vec<Identifiers> {
        let id = ObjectId::from_bytes([7; 12]).to_hex();
        let all = [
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
        let people = all.iter().map(|id| {
            let email = format!("{CANARY}{id}*");
            identifiers(&[("customerId", id), ("email", &email), ("account", id)])
        });
        people.collect()
    }

    fn freeze(&self) {
        self.members.lock().unwrap()[0].signal(Signal::SIGSTOP);
    }

    fn thaw(&self) {
        self.members.lock().unwrap()[0].signal(Signal::SIGCONT);
    }

    async fn down(&mut self) {
        self.members.lock().unwrap()[0].end();
    }

    async fn up(&mut self) {
        self.members.lock().unwrap()[0].run();
        self.await_primary().await;
    }

    fn forge(&self) {
        write_url(self.credentials.path(), &self.url("wrong"));
    }

    fn mend(&self) {
        write_url(self.credentials.path(), &self.url("secret"));
    }

    async fn poison(&self, person: &Identifiers) {
        let (this, lock) = (
            kept(of(person, "customerId")),
            doc! {"$set": {"locked": true}},
        );
        let invoices = self.collection("invoices");
        invoices
            .update_many(doc! {"customer.id": this}, lock)
            .await
            .unwrap();
    }

    async fn cure(&self, person: &Identifiers) {
        let (this, open) = (
            kept(of(person, "customerId")),
            doc! {"$unset": {"locked": ""}},
        );
        let invoices = self.collection("invoices");
        invoices
            .update_many(doc! {"customer.id": this}, open)
            .await
            .unwrap();
    }

    async fn lose(&self) -> Option<String> {
        self.collection("mails").drop().await.unwrap();
        Some("mails".into())
    }

    async fn stale(&self) -> Box<dyn Connector> {
        let host = self.join(doc! {"secondaryDelaySecs": 3600}).await;
        let credentials = self.credentials.path().join("stale");
        let url = format!("mongodb://eraser:secret@{host}/{DATABASE}?directConnection=true");
        write_url(&credentials, &url);
        connector(&target(rules()), &credentials)
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        if trouble == Trouble::ReadOnly {
            self.may("read").await;
        }
        trouble == Trouble::ReadOnly
    }

    async fn relieve(&self, _: Trouble) {
        self.may("readWrite").await;
    }

    async fn lasting() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.members.lock().unwrap()[0].end();
    }

    async fn revive(&self) {
        self.members.lock().unwrap()[0].run();
        self.await_primary().await;
    }

    async fn rotate(&self) -> bool {
        let shop = self.database();
        shop.run_command(doc! {"dropUser": "eraser"}).await.unwrap();
        let eraser = doc! {"createUser": "eraser", "pwd": "another", "roles": ["readWrite"]};
        shop.run_command(eraser).await.unwrap();
        write_url(self.credentials.path(), &self.url("another"));
        true
    }

    async fn touch(&self, person: &Identifiers) -> bool {
        let (this, more) = (kept(of(person, "customerId")), doc! {"$inc": {"item": 1}});
        let orders = self.collection("orders");
        orders
            .update_many(doc! {"customerId": this}, more)
            .await
            .unwrap();
        true
    }

    fn shows(piece: &Piece, line: &str) -> bool {
        let Piece::Record(collection, record) = piece else {
            return false;
        };
        // Every document has a unique `_id`.
        let id = match &record["_id"] {
            serde_json::Value::String(id) => id.clone(),
            id => id.to_string(),
        };
        let id = Uuid::parse_str(&id).map_or_else(|_| id.clone(), |_| kept(&id).to_string());
        line.starts_with(collection) && line.contains(&id)
    }
}
