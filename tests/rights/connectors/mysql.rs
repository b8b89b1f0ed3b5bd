//! The MariaDB and MySQL fixtures for the conformance suite. The worker connects over TLS, and has
//! only the privileges that docs/targets/mysql.md lists.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, OnceLock};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{System, Target};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, Value};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::sync::{MappedMutexGuard, Mutex as AsyncMutex, MutexGuard};

use super::postgres::rule;
use super::redis::write_url;
use super::suite::{
    CANARY, LIMITS, Piece, SECRET, Trouble, World, identifiers, secret_document, with_withhold,
};
use crate::servers::{Authority, folder, until};
use crate::subnet::Subnet;

const PORT: u16 = 13306;
const PASSWORD: &str = "worker-pass-word";

const SCHEMA: &str = "
CREATE TABLE customers (id bigint PRIMARY KEY, email varchar(200));
CREATE TABLE orders (id bigint AUTO_INCREMENT PRIMARY KEY, customer_id bigint, FOREIGN KEY (customer_id) REFERENCES customers (id));
CREATE TABLE items (id bigint AUTO_INCREMENT PRIMARY KEY, order_id bigint, FOREIGN KEY (order_id) REFERENCES orders (id));
CREATE TABLE invoices (id bigint AUTO_INCREMENT PRIMARY KEY, customer_id bigint, name varchar(200), address text,
  FOREIGN KEY (customer_id) REFERENCES customers (id));
CREATE TABLE messages (id bigint AUTO_INCREMENT PRIMARY KEY, sender varchar(200), recipient varchar(200), KEY (sender), KEY (recipient));
CREATE TABLE Profiles (Account UUID, Bio text, n bigint AUTO_INCREMENT PRIMARY KEY, KEY (Account));
CREATE TABLE devices (owner binary(16), n bigint AUTO_INCREMENT PRIMARY KEY);
CREATE TABLE newsletters (id bigint AUTO_INCREMENT PRIMARY KEY, email varchar(200), KEY (email));
CREATE TABLE disputes (id bigint AUTO_INCREMENT PRIMARY KEY, customer_id bigint, FOREIGN KEY (customer_id) REFERENCES customers (id));
GRANT REFERENCES ON shop.* TO worker;
GRANT SELECT, DELETE ON shop.customers TO worker;
GRANT SELECT, DELETE ON shop.orders TO worker;
GRANT SELECT, DELETE ON shop.items TO worker;
GRANT SELECT, DELETE ON shop.messages TO worker;
GRANT SELECT, DELETE ON shop.Profiles TO worker;
GRANT SELECT, DELETE ON shop.devices TO worker;
GRANT SELECT, DELETE ON shop.newsletters TO worker;
GRANT SELECT, UPDATE (customer_id, name, address) ON shop.invoices TO worker";

/// Returns the schema for the server type. Only MariaDB has a UUID type.
fn schema(is_original: bool) -> String {
    let uuid = if is_original { "char(36)" } else { "uuid" };
    SCHEMA.replace("UUID", uuid)
}

/// Returns the rules for [`SCHEMA`]. Parent tables come first, because the connector must determine
/// the deletion order itself.
fn rules() -> Vec<TableErasure> {
    vec![
        rule("customers", "id", "customerId", &[]),
        rule("shop.orders", "customer_id", "customerId", &[]),
        TableErasure {
            table: "items".into(),
            follow: [("order_id".to_owned(), "orders".to_owned())].into(),
            ..TableErasure::default()
        },
        rule(
            "invoices",
            "customer_id",
            "customerId",
            &["customer_id", "name", "address"],
        ),
        rule("messages", "sender", "email", &[]),
        rule("messages", "recipient", "email", &[]),
        rule("Profiles", "Account", "account", &[]),
        rule("devices", "owner", "account", &[]),
        rule("newsletters", "email", "email", &[]),
    ]
}

pub fn target(name: &str, erase: Vec<TableErasure>) -> Target {
    Target {
        name: name.into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        system: System::MySql { erase },
    }
}

/// The environment variable that names the installation directory of Oracle MySQL, which Debian
/// does not package.
const ORIGINAL_FOLDER: &str = "DOMICILE_TEST_MYSQL";

/// Returns a command that runs the `mysqld` of Oracle MySQL.
fn original() -> Command {
    let folder = std::env::var_os(ORIGINAL_FOLDER);
    let folder = PathBuf::from(folder.expect("DOMICILE_TEST_MYSQL: a folder with bin/mysqld"));
    let mut command = Command::new(folder.join("bin/mysqld"));
    let base = format!("--basedir={}", folder.display());
    command.args(["--no-defaults", &base, "--innodb-redo-log-capacity=8M"]);
    command
}

/// Returns a directory with an initialized data directory, which is created once and copied for
/// each server.
fn template(is_original: bool) -> &'static Path {
    static TEMPLATES: [OnceLock<TempDir>; 2] = [OnceLock::new(), OnceLock::new()];
    let template = TEMPLATES[usize::from(is_original)].get_or_init(|| {
        let dir = folder();
        let mut command = if is_original {
            let mut command = original();
            command.arg("--initialize-insecure");
            command
        } else {
            let mut command = Command::new("mariadb-install-db");
            command
                .args(["--no-defaults", "--skip-test-db", "--skip-name-resolve"])
                .args(["--auth-root-authentication-method=normal", MARIADB_LOG]);
            command
        };
        let made = command
            .arg(format!("--datadir={}", dir.path().join("data").display()))
            .stdin(Stdio::null())
            .output()
            .expect("mariadb-install-db: install the package mariadb-server");
        assert!(
            made.status.success(),
            "{}",
            String::from_utf8_lossy(&made.stderr)
        );
        dir
    });
    template.path()
}

const MARIADB_LOG: &str = "--innodb-log-file-size=4M";

/// A MariaDB or MySQL server that hosts the application database `shop`.
pub struct Server {
    pub address: String,
    dir: TempDir,
    settings: Vec<String>,
    is_original: bool,
    process: Mutex<Option<Child>>,
    /// The connection with which tests insert and inspect data.
    own: AsyncMutex<Option<Conn>>,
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
    async fn start(authority: &Authority, settings: &[&str], is_original: bool) -> Self {
        let server = Self {
            address: Subnet::new().at(1).to_string(),
            dir: folder(),
            settings: settings.iter().map(|s| format!("--{s}")).collect(),
            is_original,
            process: Mutex::new(None),
            own: AsyncMutex::new(None),
        };
        let copied = Command::new("cp")
            .arg("-r")
            .args([template(is_original).join("data"), server.path("data")])
            .status();
        assert!(copied.unwrap().success());
        let (certificate, key) = authority.pair(&[&server.address]);
        std::fs::write(server.path("tls.crt"), certificate).unwrap();
        std::fs::write(server.path("tls.key"), key).unwrap();
        let users = format!(
            "CREATE DATABASE shop CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci;\n\
             CREATE USER admin IDENTIFIED BY '{PASSWORD}';\nGRANT ALL ON *.* TO admin WITH GRANT OPTION;\n\
             CREATE USER worker IDENTIFIED BY '{PASSWORD}' REQUIRE SSL;\n"
        );
        std::fs::write(server.path("users.sql"), users).unwrap();
        server.run(true).await;
        std::fs::remove_file(server.path("users.sql")).unwrap();
        server
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    async fn run(&self, first: bool) {
        let option = |name: &str, file: &str| format!("--{name}={}", self.path(file).display());
        let mut command = if self.is_original {
            let mut command = original();
            command.arg("--mysqlx=OFF");
            command
        } else {
            let mut command = Command::new("mariadbd");
            command.args(["--no-defaults", MARIADB_LOG]);
            command
        };
        command
            .args(["--skip-name-resolve", "--performance-schema=OFF"])
            .args(["--innodb-buffer-pool-size=8M", "--max-connections=50"])
            .arg(format!("--port={PORT}"))
            .arg(format!("--bind-address={}", self.address))
            .args([
                option("datadir", "data"),
                option("socket", "s"),
                option("pid-file", "pid"),
                // A starting server deletes temporary files in `tmpdir`, including those of other
                // servers.
                option("tmpdir", ""),
            ])
            .args([
                option("ssl-cert", "tls.crt"),
                option("ssl-key", "tls.key"),
                option("log-error", "log"),
            ])
            .args(&self.settings);
        if first {
            command.arg(option("init-file", "users.sql"));
        }
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        *self.process.lock().unwrap() =
            Some(child.expect("mariadbd: install the package mariadb-server"));
        *self.own.lock().await = None;
        until("the server accepts connections", async || self.connect().await.is_ok()).await;
    }

    /// Returns a command that runs the `mariadb` client as `root`.
    pub fn client(&self) -> Command {
        let mut client = Command::new("mariadb");
        client
            .args(["--no-defaults", "--user=root", "--database=shop"])
            .arg(format!("--socket={}", self.path("s").display()));
        client
    }

    async fn connect(&self) -> mysql_async::Result<Conn> {
        let options = OptsBuilder::default()
            .ip_or_hostname(self.address.as_str())
            .tcp_port(PORT)
            .user(Some("admin"))
            .pass(Some(PASSWORD))
            .db_name(Some("shop"))
            .prefer_socket(false);
        Conn::new(options).await
    }

    async fn own(&self) -> MappedMutexGuard<'_, Conn> {
        let mut own = self.own.lock().await;
        if own.is_none() {
            *own = Some(self.connect().await.unwrap());
        }
        MutexGuard::map(own, |own| own.as_mut().unwrap())
    }

    /// Executes statements that are separated by semicolons.
    pub async fn sql(&self, statements: &str) {
        let mut own = self.own().await;
        for statement in statements.split(';').filter(|s| !s.trim().is_empty()) {
            own.query_drop(statement).await.unwrap();
        }
    }

    pub async fn run_with(&self, statement: &str, values: &[&str]) {
        let values: Vec<Value> = values.iter().map(|v| Value::from(*v)).collect();
        let mut own = self.own().await;
        // Some statements cannot be prepared.
        match values.is_empty() {
            true => own.query_drop(statement).await.unwrap(),
            false => own.exec_drop(statement, values).await.unwrap(),
        }
    }

    /// Returns the first column of every row.
    pub async fn column(&self, query: &str) -> Vec<String> {
        let rows: Vec<Option<String>> = self.own().await.query(query).await.unwrap();
        rows.into_iter().map(Option::unwrap_or_default).collect()
    }

    fn signal(&self, signal: Signal) {
        let process = self.process.lock().unwrap();
        let pid = i32::try_from(process.as_ref().unwrap().id()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }
}

/// A database server and the credentials of a target that connects to it.
pub struct Database<const IS_ORIGINAL: bool> {
    pub server: Server,
    pub authority: Authority,
    replica: Mutex<Option<Server>>,
    pub credentials: TempDir,
}

/// The fixture on Debian's MariaDB.
pub type MariaDb = Database<false>;
/// The fixture on Oracle MySQL.
pub type Original = Database<true>;

impl<const IS_ORIGINAL: bool> Database<IS_ORIGINAL> {
    /// Starts a server with the given options and schema. The worker may read, update and delete
    /// rows in all tables.
    pub async fn with(settings: &[&str], schema: &str) -> Self {
        let world = Self::bare(settings).await;
        world.server.sql(schema).await;
        world
            .server
            .sql("GRANT SELECT, UPDATE, DELETE ON shop.* TO worker")
            .await;
        world
    }

    async fn bare(settings: &[&str]) -> Self {
        let authority = Authority::new();
        let world = Self {
            server: Server::start(&authority, settings, IS_ORIGINAL).await,
            authority,
            replica: Mutex::new(None),
            credentials: folder(),
        };
        world.mend();
        world
    }

    fn write(&self, target: &str, server: &Server, password: &str) {
        let url = format!("mysql://worker:{password}@{}:{PORT}/shop", server.address);
        write_url(self.credentials.path(), target, &url);
        let ca = self.credentials.path().join(target).join("ca.crt");
        std::fs::write(ca, &self.authority.pem).unwrap();
    }

    /// Returns a connector to this server with the given rules.
    pub fn by(&self, rules: Vec<TableErasure>) -> Box<dyn Connector> {
        self.of(&target("shop", rules))
    }

    pub fn of(&self, target: &Target) -> Box<dyn Connector> {
        let none = Path::new("/nonexistent");
        build_connector(target, none, self.credentials.path(), "x", LIMITS).unwrap()
    }
}

fn of(person: &Identifiers, name: &str) -> String {
    person.values(name).first().cloned().unwrap_or_default()
}

impl<const IS_ORIGINAL: bool> World for Database<IS_ORIGINAL> {
    const EXPORTS: bool = true;

    async fn new() -> Self {
        let world = Self::bare(&[]).await;
        world.server.sql(&schema(IS_ORIGINAL)).await;
        world
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = with_withhold(target("shop", rules()), entries);
        let none = Path::new("/nonexistent");
        build_connector(&target, none, self.credentials.path(), "x", limits).unwrap()
    }

    async fn plant_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let widen = "ALTER TABLE Profiles MODIFY Bio longtext; ALTER TABLE invoices MODIFY address longtext";
        self.server.sql(widen).await;
        let column = "UPDATE Profiles SET Bio = ? WHERE Account = ?";
        self.server
            .run_with(column, &[&SECRET.repeat(repeats), &of(subject, "account")])
            .await;
        let nested = "UPDATE invoices SET address = ? WHERE customer_id = ?";
        self.server
            .run_with(
                nested,
                &[&secret_document(repeats), &of(subject, "customerId")],
            )
            .await;
        &["Profiles.Bio", "shop.invoices.address.pin"]
    }

    async fn plant(&self, person: &Identifiers) {
        let (id, mail, account) = (
            of(person, "customerId"),
            of(person, "email"),
            of(person, "account"),
        );
        let (id, mail, account) = (id.as_str(), mail.as_str(), account.as_str());
        for (sql, values) in [
            ("START TRANSACTION", vec![]),
            ("INSERT INTO customers VALUES (?, ?)", vec![id, mail]),
            (
                "INSERT INTO orders (customer_id) VALUES (?), (?)",
                vec![id, id],
            ),
            (
                "INSERT INTO items (order_id) SELECT id FROM orders WHERE customer_id = CAST(? AS SIGNED)",
                vec![id],
            ),
            (
                "INSERT INTO invoices (customer_id, name, address) VALUES (?, ?, 'somewhere')",
                vec![id, mail],
            ),
            (
                "INSERT INTO messages (sender, recipient) VALUES (?, 'nobody'), ('nobody', ?)",
                vec![mail, mail],
            ),
            (
                "INSERT INTO Profiles (Account, Bio) VALUES (?, 'x')",
                vec![account],
            ),
            (
                "INSERT INTO devices (owner) VALUES (UNHEX(REPLACE(?, '-', '')))",
                vec![account],
            ),
            ("INSERT INTO newsletters (email) VALUES (?)", vec![mail]),
            ("COMMIT", vec![]),
        ] {
            self.server.run_with(sql, &values).await;
        }
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let (id, mail, account) = (
            of(person, "customerId"),
            of(person, "email"),
            of(person, "account"),
        );
        let mail = format!("CAST(UNHEX('{}') AS BINARY)", hex(&mail));
        let count = self
            .server
            .column(&format!(
                "SELECT CAST((SELECT count(*) FROM customers WHERE id = {id} OR CAST(email AS BINARY) = {mail}) \
                 + (SELECT count(*) FROM orders WHERE customer_id = {id}) \
                 + (SELECT count(*) FROM items JOIN orders ON orders.id = order_id WHERE customer_id = {id}) \
                 + (SELECT count(*) FROM invoices WHERE customer_id = {id} OR CAST(name AS BINARY) = {mail}) \
                 + (SELECT count(*) FROM messages WHERE {mail} IN (CAST(sender AS BINARY), CAST(recipient AS BINARY))) \
                 + (SELECT count(*) FROM Profiles WHERE Account = '{account}') \
                 + (SELECT count(*) FROM devices WHERE owner = UNHEX(REPLACE('{account}', '-', ''))) \
                 + (SELECT count(*) FROM newsletters WHERE CAST(email AS BINARY) = {mail}) AS CHAR)"
            ))
            .await;
        count[0].parse().unwrap()
    }

    async fn everything(&self) -> BTreeSet<String> {
        let mut all = BTreeSet::new();
        let tables = self.server.column("SHOW TABLES").await;
        for (table, columns) in [
            ("customers", "id, HEX(email)"),
            ("orders", "id, customer_id"),
            ("items", "id, order_id"),
            ("invoices", "id, customer_id, HEX(name), address"),
            ("messages", "id, HEX(sender), HEX(recipient)"),
            ("Profiles", "n, Account, Bio"),
            ("devices", "n, HEX(owner)"),
            ("newsletters", "id, HEX(email)"),
        ] {
            if !tables.iter().any(|there| there == table) {
                continue;
            }
            let query = format!("SELECT CONCAT_WS('|', '{table}', {columns}) FROM {table}");
            all.extend(self.server.column(&query).await);
        }
        all
    }

    fn removed(evidence: &Evidence) -> u64 {
        let rows = evidence.0["rows"].as_object().unwrap();
        rows.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile() -> Vec<Identifiers> {
        [
            "'; DROP TABLE customers; --",
            "' OR '1'='1",
            "%",
            "_",
            "%canary%",
            "\\",
            "\\'",
            "\"",
            "`",
            "a b",
            " y",
            "x ",
            "X",
            "?",
            ":x",
            "{x}",
            "NULL",
            "é😀",
            "e\u{301}",
            "\u{1}",
            "\0",
            "\r\n",
            "--",
            "/*!*/",
            "x",
            "É",
            "0",
            "12abc",
            "ss",
            "ß",
        ]
        .iter()
        .enumerate()
        .map(|(n, mail)| {
            let uuid = uuid::Uuid::from_u128(0x7301_9940_0000_4000_8000_0000_0001_0000 + n as u128);
            let mail = if n % 2 == 0 {
                (*mail).to_owned()
            } else {
                format!("{CANARY}{mail}")
            };
            identifiers(&[
                ("customerId", &format!("{}", 7_301_994_900 + n)),
                ("email", &mail),
                ("account", &uuid.to_string()),
            ])
        })
        .collect()
    }

    fn freeze(&self) {
        self.server.signal(Signal::SIGSTOP);
    }

    fn thaw(&self) {
        self.server.signal(Signal::SIGCONT);
    }

    async fn down(&mut self) {
        self.kill();
    }

    async fn up(&mut self) {
        self.server.run(false).await;
        for table in ["items", "orders", "invoices", "customers"] {
            self.server.sql(&format!("DELETE FROM {table}")).await;
        }
    }

    fn forge(&self) {
        self.write("shop", &self.server, "wrong");
    }

    fn mend(&self) {
        self.write("shop", &self.server, PASSWORD);
    }

    async fn poison(&self, person: &Identifiers) {
        let id = of(person, "customerId");
        let sql = "INSERT INTO disputes (customer_id) VALUES (?)";
        self.server.run_with(sql, &[&id]).await;
    }

    async fn cure(&self, _: &Identifiers) {
        self.server.sql("DELETE FROM disputes").await;
    }

    async fn lose(&self) -> Option<String> {
        self.server.sql("RENAME TABLE messages TO letters").await;
        Some("messages".into())
    }

    async fn stale(&self) -> Box<dyn Connector> {
        // Simulate a stale replica: a read-only server with the tables but none of the later
        // writes.
        let replica = Server::start(&self.authority, &["read-only"], IS_ORIGINAL).await;
        replica.sql(&schema(IS_ORIGINAL)).await;
        self.write("stale", &replica, PASSWORD);
        *self.replica.lock().unwrap() = Some(replica);
        self.of(&target("stale", rules()))
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        if trouble == Trouble::ReadOnly {
            self.server.sql("SET GLOBAL read_only = 1").await;
        }
        trouble == Trouble::ReadOnly
    }

    async fn relieve(&self, _: Trouble) {
        self.server.sql("SET GLOBAL read_only = 0").await;
    }

    async fn lasting() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        let mut child = self.server.process.lock().unwrap().take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    async fn revive(&self) {
        self.server.run(false).await;
    }

    async fn rotate(&self) -> bool {
        let other = "another-pass-word";
        let change = format!("ALTER USER worker IDENTIFIED BY '{other}'");
        self.server.sql(&change).await;
        self.write("shop", &self.server, other);
        let sessions = "SELECT id FROM information_schema.PROCESSLIST WHERE user = 'worker'";
        for session in self.server.column(sessions).await {
            self.server.sql(&format!("KILL {session}")).await;
        }
        true
    }

    fn shows(piece: &Piece, line: &str) -> bool {
        let Piece::Record(table, record) = piece else {
            return false;
        };
        let plain = |name: &str| match &record[name] {
            serde_json::Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let bytes = |name: &str| match &record[name]["base64"] {
            serde_json::Value::String(text) => STANDARD.decode(text).unwrap(),
            _ => record[name].as_str().unwrap().as_bytes().to_vec(),
        };
        let hex = |name: &str| bytes(name).iter().map(|b| format!("{b:02X}")).collect();
        let table = table.strip_prefix("shop.").unwrap_or(table);
        let values: Vec<String> = match table {
            "customers" | "newsletters" => vec![plain("id"), hex("email")],
            "orders" => vec![plain("id"), plain("customer_id")],
            "items" => vec![plain("id"), plain("order_id")],
            "invoices" => vec![
                plain("id"),
                plain("customer_id"),
                hex("name"),
                plain("address"),
            ],
            "messages" => vec![plain("id"), hex("sender"), hex("recipient")],
            "Profiles" => vec![plain("n"), plain("Account"), plain("Bio")],
            "devices" => vec![plain("n"), hex("owner")],
            _ => Vec::new(),
        };
        line == format!("{table}|{}", values.join("|"))
    }
}

fn hex(text: &str) -> String {
    text.bytes().map(|b| format!("{b:02x}")).collect()
}
