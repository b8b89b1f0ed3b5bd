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
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{System, Target};
use mysql_async::prelude::Queryable as _;
use mysql_async::{Conn, OptsBuilder, Value};
use nix::sys::signal::Signal;
use tempfile::TempDir;
use tokio::sync::{MappedMutexGuard, Mutex as AsyncMutex, MutexGuard};

use super::postgres::rule;
use super::redis::write_url;
use super::signals::send_signal;
use super::suite::{
    CANARY, ExportItem, InjectedFault, SECRET, TEST_LIMITS, TargetFixture, identifiers,
    secret_document, with_withhold,
};
use crate::servers::{TestCa, temp_dir, wait_until};
use crate::subnet::Subnet;

pub const PORT: u16 = 13306;
const PASSWORD: &str = "worker-pass-word";
const ER_NO_SUCH_THREAD: u16 = 1094;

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
fn schema(is_mysql: bool) -> String {
    let uuid = if is_mysql { "char(36)" } else { "uuid" };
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
        disclose: Vec::new(),
        login: Default::default(),
        system: System::MySql {
            erase,
            opt_out: Vec::new(),
            retain: Vec::new(),
            data_map: None,
            content_scan: None,
        },
    }
}

/// The environment variable that names the installation directory of Oracle MySQL, which Debian
/// does not package.
const MYSQL_DIR_ENV: &str = "DOMICILE_TEST_MYSQL";

/// Returns a command that runs the `mysqld` of Oracle MySQL.
fn mysqld_command() -> Command {
    let install_dir = std::env::var_os(MYSQL_DIR_ENV);
    let install_dir =
        PathBuf::from(install_dir.expect("DOMICILE_TEST_MYSQL: a folder with bin/mysqld"));
    let mut command = Command::new(install_dir.join("bin/mysqld"));
    let base = format!("--basedir={}", install_dir.display());
    command.args(["--no-defaults", &base, "--innodb-redo-log-capacity=8M"]);
    command
}

/// Returns a directory with an initialized data directory, which is created once and copied for
/// each server.
fn template_dir(is_mysql: bool) -> &'static Path {
    static TEMPLATES: [OnceLock<TempDir>; 2] = [OnceLock::new(), OnceLock::new()];
    let template = TEMPLATES[usize::from(is_mysql)].get_or_init(|| {
        let dir = temp_dir();
        let mut command = if is_mysql {
            let mut command = mysqld_command();
            command.arg("--initialize-insecure");
            command
        } else {
            let mut command = Command::new("mariadb-install-db");
            command
                .args(["--no-defaults", "--skip-test-db", "--skip-name-resolve"])
                .args([
                    "--auth-root-authentication-method=normal",
                    MARIADB_REDO_LOG_ARG,
                ]);
            command
        };
        let output = command
            .arg(format!("--datadir={}", dir.path().join("data").display()))
            .stdin(Stdio::null())
            .output()
            .expect("mariadb-install-db: install the package mariadb-server");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        dir
    });
    template.path()
}

const MARIADB_REDO_LOG_ARG: &str = "--innodb-log-file-size=4M";

/// A MariaDB or MySQL server that hosts the application database `shop`.
pub struct MySqlServer {
    pub address: String,
    dir: TempDir,
    settings: Vec<String>,
    is_mysql: bool,
    process: Mutex<Option<Child>>,
    /// The connection with which tests insert and inspect data.
    admin_conn: AsyncMutex<Option<Conn>>,
}

impl Drop for MySqlServer {
    fn drop(&mut self) {
        if let Some(mut child) = self.process.lock().unwrap().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl MySqlServer {
    async fn start(ca: &TestCa, settings: &[&str], is_mysql: bool) -> Self {
        let server = Self {
            address: Subnet::new().address(1).to_string(),
            dir: temp_dir(),
            settings: settings.iter().map(|s| format!("--{s}")).collect(),
            is_mysql,
            process: Mutex::new(None),
            admin_conn: AsyncMutex::new(None),
        };
        let copy_status = Command::new("cp")
            .arg("-r")
            .args([template_dir(is_mysql).join("data"), server.path("data")])
            .status();
        assert!(copy_status.unwrap().success());
        let (certificate, key) = ca.issue_pem(&[&server.address]);
        std::fs::write(server.path("tls.crt"), certificate).unwrap();
        std::fs::write(server.path("tls.key"), key).unwrap();
        let users = format!(
            "CREATE DATABASE shop CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci;\n\
             CREATE USER admin IDENTIFIED BY '{PASSWORD}';\nGRANT ALL ON *.* TO admin WITH GRANT OPTION;\n\
             CREATE USER worker IDENTIFIED BY '{PASSWORD}' REQUIRE SSL;\n"
        );
        std::fs::write(server.path("users.sql"), users).unwrap();
        server.launch(true).await;
        std::fs::remove_file(server.path("users.sql")).unwrap();
        server
    }

    fn path(&self, file: &str) -> PathBuf {
        self.dir.path().join(file)
    }

    async fn launch(&self, first_start: bool) {
        let option = |name: &str, file: &str| format!("--{name}={}", self.path(file).display());
        let mut command = if self.is_mysql {
            let mut command = mysqld_command();
            command.arg("--mysqlx=OFF");
            command
        } else {
            let mut command = Command::new("mariadbd");
            command.args(["--no-defaults", MARIADB_REDO_LOG_ARG]);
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
        if first_start {
            command.arg(option("init-file", "users.sql"));
        }
        let child = command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        *self.process.lock().unwrap() =
            Some(child.expect("mariadbd: install the package mariadb-server"));
        *self.admin_conn.lock().await = None;
        wait_until("the server accepts connections", async || {
            self.connect().await.is_ok()
        })
        .await;
    }

    /// Returns a command that runs the `mariadb` client as `root`.
    pub fn client_command(&self) -> Command {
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

    async fn lock_admin_conn(&self) -> MappedMutexGuard<'_, Conn> {
        let mut conn = self.admin_conn.lock().await;
        if conn.is_none() {
            *conn = Some(self.connect().await.unwrap());
        }
        MutexGuard::map(conn, |conn| conn.as_mut().unwrap())
    }

    /// Executes statements that are separated by semicolons.
    pub async fn execute(&self, statements: &str) {
        let mut conn = self.lock_admin_conn().await;
        for statement in statements.split(';').filter(|s| !s.trim().is_empty()) {
            conn.query_drop(statement).await.unwrap();
        }
    }

    pub async fn execute_with_params(&self, statement: &str, values: &[&str]) {
        let values: Vec<Value> = values.iter().map(|v| Value::from(*v)).collect();
        let mut conn = self.lock_admin_conn().await;
        // Some statements cannot be prepared.
        match values.is_empty() {
            true => conn.query_drop(statement).await.unwrap(),
            false => conn.exec_drop(statement, values).await.unwrap(),
        }
    }

    /// Returns the first column of every row.
    pub async fn query_column(&self, query: &str) -> Vec<String> {
        let rows: Vec<Option<String>> = self.lock_admin_conn().await.query(query).await.unwrap();
        rows.into_iter().map(Option::unwrap_or_default).collect()
    }

    fn signal(&self, signal: Signal) {
        send_signal(self.process.lock().unwrap().as_ref().unwrap(), signal);
    }
}

/// A database server and the credentials of a target that connects to it.
pub struct MySqlFamilyFixture<const IS_MYSQL: bool> {
    pub server: MySqlServer,
    pub ca: TestCa,
    replica: Mutex<Option<MySqlServer>>,
    pub credentials: TempDir,
}

/// The fixture on Debian's MariaDB.
pub type MariaDbFixture = MySqlFamilyFixture<false>;
/// The fixture on Oracle MySQL.
pub type MySqlFixture = MySqlFamilyFixture<true>;

impl<const IS_MYSQL: bool> MySqlFamilyFixture<IS_MYSQL> {
    /// Starts a server with the given options and schema. The worker may read, update and delete
    /// rows in all tables.
    pub async fn with_schema(settings: &[&str], schema: &str) -> Self {
        let fixture = Self::empty(settings).await;
        fixture.server.execute(schema).await;
        fixture
            .server
            .execute("GRANT SELECT, UPDATE, DELETE ON shop.* TO worker")
            .await;
        fixture
    }

    async fn empty(settings: &[&str]) -> Self {
        let ca = TestCa::new();
        let is_mysql = IS_MYSQL || std::env::var_os("DOMICILE_TEST_REPLACE_MARIADB").is_some();
        let fixture = Self {
            server: MySqlServer::start(&ca, settings, is_mysql).await,
            ca,
            replica: Mutex::new(None),
            credentials: temp_dir(),
        };
        fixture.restore_credentials();
        fixture
    }

    fn write_credentials(&self, target: &str, server: &MySqlServer, password: &str) {
        let url = format!("mysql://worker:{password}@{}:{PORT}/shop", server.address);
        write_url(self.credentials.path(), target, &url);
        let ca_file = self.credentials.path().join(target).join("ca.crt");
        std::fs::write(ca_file, &self.ca.pem).unwrap();
    }

    /// Returns a connector to this server with the given rules.
    pub fn connector_for_rules(&self, rules: Vec<TableErasure>) -> Box<dyn Connector> {
        self.connector_for_target(&target("shop", rules))
    }

    pub fn connector_for_target(&self, target: &Target) -> Box<dyn Connector> {
        let no_tls_dir = Path::new("/nonexistent");
        build_connector(
            target,
            no_tls_dir,
            self.credentials.path(),
            "x",
            TEST_LIMITS,
        )
        .unwrap()
    }
}

fn first_value(subject: &Identifiers, name: &str) -> String {
    subject.values(name).first().cloned().unwrap_or_default()
}

impl<const IS_MYSQL: bool> TargetFixture for MySqlFamilyFixture<IS_MYSQL> {
    const SUPPORTS_EXPORT: bool = true;

    async fn new() -> Self {
        let fixture = Self::empty(&[]).await;
        fixture.server.execute(&schema(IS_MYSQL)).await;
        fixture
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let target = with_withhold(target("shop", rules()), entries);
        let no_tls_dir = Path::new("/nonexistent");
        build_connector(&target, no_tls_dir, self.credentials.path(), "x", limits).unwrap()
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let widen = "ALTER TABLE Profiles MODIFY Bio longtext; ALTER TABLE invoices MODIFY address longtext";
        self.server.execute(widen).await;
        let set_column = "UPDATE Profiles SET Bio = ? WHERE Account = ?";
        self.server
            .execute_with_params(
                set_column,
                &[&SECRET.repeat(repeats), &first_value(subject, "account")],
            )
            .await;
        let set_nested_field = "UPDATE invoices SET address = ? WHERE customer_id = ?";
        self.server
            .execute_with_params(
                set_nested_field,
                &[
                    &secret_document(repeats),
                    &first_value(subject, "customerId"),
                ],
            )
            .await;
        &["Profiles.Bio", "shop.invoices.address.pin"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let (id, email, account) = (
            first_value(subject, "customerId"),
            first_value(subject, "email"),
            first_value(subject, "account"),
        );
        let (id, email, account) = (id.as_str(), email.as_str(), account.as_str());
        for (sql, values) in [
            ("START TRANSACTION", vec![]),
            ("INSERT INTO customers VALUES (?, ?)", vec![id, email]),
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
                vec![id, email],
            ),
            (
                "INSERT INTO messages (sender, recipient) VALUES (?, 'nobody'), ('nobody', ?)",
                vec![email, email],
            ),
            (
                "INSERT INTO Profiles (Account, Bio) VALUES (?, 'x')",
                vec![account],
            ),
            (
                "INSERT INTO devices (owner) VALUES (UNHEX(REPLACE(?, '-', '')))",
                vec![account],
            ),
            ("INSERT INTO newsletters (email) VALUES (?)", vec![email]),
            ("COMMIT", vec![]),
        ] {
            self.server.execute_with_params(sql, &values).await;
        }
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let (id, email, account) = (
            first_value(subject, "customerId"),
            first_value(subject, "email"),
            first_value(subject, "account"),
        );
        let email = format!("CAST(UNHEX('{}') AS BINARY)", hex::encode(&email));
        let count = self
            .server
            .query_column(&format!(
                "SELECT CAST((SELECT count(*) FROM customers WHERE id = {id} OR CAST(email AS BINARY) = {email}) \
                 + (SELECT count(*) FROM orders WHERE customer_id = {id}) \
                 + (SELECT count(*) FROM items JOIN orders ON orders.id = order_id WHERE customer_id = {id}) \
                 + (SELECT count(*) FROM invoices WHERE customer_id = {id} OR CAST(name AS BINARY) = {email}) \
                 + (SELECT count(*) FROM messages WHERE {email} IN (CAST(sender AS BINARY), CAST(recipient AS BINARY))) \
                 + (SELECT count(*) FROM Profiles WHERE Account = '{account}') \
                 + (SELECT count(*) FROM devices WHERE owner = UNHEX(REPLACE('{account}', '-', ''))) \
                 + (SELECT count(*) FROM newsletters WHERE CAST(email AS BINARY) = {email}) AS CHAR)"
            ))
            .await;
        count[0].parse().unwrap()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let mut lines = BTreeSet::new();
        let tables = self.server.query_column("SHOW TABLES").await;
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
            if !tables.iter().any(|existing| existing == table) {
                continue;
            }
            let query = format!("SELECT CONCAT_WS('|', '{table}', {columns}) FROM {table}");
            lines.extend(self.server.query_column(&query).await);
        }
        lines
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        let rows = evidence["rows"].as_object().unwrap();
        rows.values().map(|n| n.as_u64().unwrap()).sum()
    }

    fn hostile_subjects() -> Vec<Identifiers> {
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
        .map(|(n, email)| {
            let uuid = uuid::Uuid::from_u128(0x7301_9940_0000_4000_8000_0000_0001_0000 + n as u128);
            let email = if n % 2 == 0 {
                (*email).to_owned()
            } else {
                format!("{CANARY}{email}")
            };
            identifiers(&[
                ("customerId", &format!("{}", 7_301_994_900 + n)),
                ("email", &email),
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

    async fn stop_server(&mut self) {
        self.kill();
    }

    async fn start_server(&mut self) {
        self.server.launch(false).await;
        for table in ["items", "orders", "invoices", "customers"] {
            self.server.execute(&format!("DELETE FROM {table}")).await;
        }
    }

    fn break_credentials(&self) {
        self.write_credentials("shop", &self.server, "wrong");
    }

    fn restore_credentials(&self) {
        self.write_credentials("shop", &self.server, PASSWORD);
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        let id = first_value(subject, "customerId");
        let sql = "INSERT INTO disputes (customer_id) VALUES (?)";
        self.server.execute_with_params(sql, &[&id]).await;
    }

    async fn unblock_erasure(&self, _: &Identifiers) {
        self.server.execute("DELETE FROM disputes").await;
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        self.server
            .execute("RENAME TABLE messages TO letters")
            .await;
        Some("messages".into())
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        // Simulate a stale replica: a read-only server with the tables but none of the later
        // writes.
        let replica = MySqlServer::start(&self.ca, &["read-only"], IS_MYSQL).await;
        replica.execute(&schema(IS_MYSQL)).await;
        self.write_credentials("stale", &replica, PASSWORD);
        *self.replica.lock().unwrap() = Some(replica);
        self.connector_for_target(&target("stale", rules()))
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        if fault == InjectedFault::ReadOnly {
            self.server.execute("SET GLOBAL read_only = 1").await;
        }
        fault == InjectedFault::ReadOnly
    }

    async fn clear_fault(&self, _: InjectedFault) {
        self.server.execute("SET GLOBAL read_only = 0").await;
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        let mut child = self.server.process.lock().unwrap().take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    async fn restart_after_kill(&self) {
        self.server.launch(false).await;
    }

    async fn rotate_credentials(&self) -> bool {
        let new_password = "another-pass-word";
        let sql = format!("ALTER USER worker IDENTIFIED BY '{new_password}'");
        self.server.execute(&sql).await;
        self.write_credentials("shop", &self.server, new_password);
        let sessions_sql = "SELECT id FROM information_schema.PROCESSLIST WHERE user = 'worker'";
        for session in self.server.query_column(sessions_sql).await {
            let mut conn = self.server.lock_admin_conn().await;
            // The session may have ended since it was listed.
            match conn.query_drop(format!("KILL {session}")).await {
                Err(mysql_async::Error::Server(error)) if error.code == ER_NO_SUCH_THREAD => {}
                result => result.unwrap(),
            }
        }
        true
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        let ExportItem::Record(table, record) = item else {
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
        let hex = |name: &str| hex::encode_upper(bytes(name));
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
