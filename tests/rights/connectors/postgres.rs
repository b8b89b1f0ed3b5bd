//! The PostgreSQL fixture for the conformance suite.
//!
//! The server is set up like a store's instance: the worker authenticates with a client
//! certificate, and has only the privileges that docs/targets/postgresql.md lists.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;

use domicile::api::rights_targets::TableErasure;
use domicile::connectors::{Connector, ConnectorLimits, build_connector};
use domicile::requests::evidence::Evidence;
use domicile::requests::model::Identifiers;
use domicile::requests::workflow_file::{System, Target};
use domicile::shared::postgres::{PgConnector, StoreDatabase};
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::{MappedMutexGuard, Mutex as AsyncMutex, MutexGuard};
use tokio_postgres::Client;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};

use super::suite::{
    CANARY, ExportItem, InjectedFault, SECRET, TEST_LIMITS, TargetFixture, identifiers,
    secret_document, with_withhold,
};
use crate::TEST_PROCESS;
use crate::clusters;
use crate::postgres_server::{self, PORT, connect};
use crate::servers::{TestCa, postgres_bin_dir, temp_dir, wait_until};
use crate::volume::TmpfsVolume;

pub const WORKER_ROLE: &str = "rights-w-worker";

pub const SCHEMA: &str = r#"
CREATE SCHEMA shop;
CREATE TABLE shop.customers (id bigint PRIMARY KEY, email text, row serial);
CREATE TABLE shop.orders (id bigserial PRIMARY KEY, customer_id bigint REFERENCES shop.customers);
CREATE TABLE shop.items (id bigserial PRIMARY KEY, order_id bigint REFERENCES shop.orders, customer_id bigint);
CREATE TABLE shop.invoices (id bigserial PRIMARY KEY, customer_id bigint REFERENCES shop.customers, name text, address text);
CREATE TABLE shop.messages (row serial, at date NOT NULL, customer_id bigint REFERENCES shop.customers,
  sender text, recipient text) PARTITION BY RANGE (at);
CREATE TABLE shop.messages_old PARTITION OF shop.messages FOR VALUES FROM ('2000-01-01') TO ('2020-01-01');
CREATE TABLE shop.messages_new PARTITION OF shop.messages FOR VALUES FROM ('2020-01-01') TO ('2040-01-01');
CREATE TABLE public."Profiles" (row serial, "Account" uuid, "Bio" text);
CREATE TABLE shop.newsletters (row serial, email varchar(200));
CREATE TABLE shop.disputes (customer_id bigint REFERENCES shop.customers);
GRANT USAGE ON SCHEMA shop TO "rights-w-worker";
GRANT SELECT, DELETE ON shop.customers, shop.orders, shop.items, shop.messages, shop.newsletters, public."Profiles"
  TO "rights-w-worker";
GRANT SELECT, UPDATE (customer_id, name, address) ON shop.invoices TO "rights-w-worker";
"#;

/// Creates `domicile.replayed` as the instance manager does.
const CREATE_REPLAYED_FUNCTION_SQL: &str = "CREATE SCHEMA domicile; \
    CREATE FUNCTION domicile.replayed(\"position\" pg_lsn) RETURNS TABLE (standbys integer, replayed integer) \
    LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS \
    'SELECT count(*)::integer, (count(*) FILTER (WHERE r.replay_lsn >= $1))::integer \
     FROM pg_catalog.pg_stat_replication r WHERE r.state = ''streaming'''; \
    REVOKE ALL ON FUNCTION domicile.replayed(pg_lsn) FROM PUBLIC; \
    GRANT USAGE ON SCHEMA domicile TO \"rights-w-worker\"; \
    GRANT EXECUTE ON FUNCTION domicile.replayed TO \"rights-w-worker\"";

/// Builds a rule that matches `column` against `identifier`. The rule clears `clear_columns`, or
/// deletes the row if there are none.
pub fn rule(table: &str, column: &str, identifier: &str, clear_columns: &[&str]) -> TableErasure {
    TableErasure {
        table: table.into(),
        columns: [(column.to_owned(), identifier.to_owned())].into(),
        clear_columns: clear_columns
            .iter()
            .map(|name| (*name).to_owned())
            .collect(),
        ..TableErasure::default()
    }
}

/// Returns the rules for [`SCHEMA`]. Parent tables come first, because the connector must determine
/// the deletion order itself.
pub fn rules() -> Vec<TableErasure> {
    vec![
        rule("shop.customers", "id", "customerId", &[]),
        rule("shop.orders", "customer_id", "customerId", &[]),
        rule("shop.items", "customer_id", "customerId", &[]),
        rule(
            "shop.invoices",
            "customer_id",
            "customerId",
            &["customer_id", "name", "address"],
        ),
        rule("shop.messages", "sender", "email", &[]),
        rule("shop.messages", "recipient", "email", &[]),
        rule("Profiles", "Account", "account", &[]),
        rule("shop.newsletters", "email", "email", &[]),
    ]
}

pub fn target(name: &str, store: Option<StoreDatabase>, erase: Vec<TableErasure>) -> Target {
    Target {
        name: name.into(),
        regions: vec!["here".into()],
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::PostgreSql {
            store,
            erase,
            opt_out: Vec::new(),
            retain: Vec::new(),
            data_map: None,
            content_scan: None,
        },
    }
}

/// Starts a fixture with the given schema. The worker may read, update and delete rows in all
/// tables of `public`.
pub async fn postgres_with_schema(schema: &str) -> PostgresFixture {
    let fixture = PostgresFixture::empty().await;
    fixture.server.execute(schema).await;
    let grant =
        format!("GRANT SELECT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO \"{WORKER_ROLE}\"");
    fixture.server.execute(&grant).await;
    fixture
}

/// Returns `"table count"` for each table with a nonzero row count in the evidence.
pub fn row_counts(evidence: &Evidence) -> Vec<String> {
    let rows = evidence["rows"].as_object().unwrap();
    let nonzero = rows.iter().filter(|(_, n)| n.as_u64() != Some(0));
    nonzero.map(|(table, n)| format!("{table} {n}")).collect()
}

/// A query parameter whose `Debug` output omits the value. The driver logs parameters, and the
/// suite must be able to attribute any identifier in the logs to the connector.
pub struct RedactedParam(pub String);

impl std::fmt::Debug for RedactedParam {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<redacted>")
    }
}

impl ToSql for RedactedParam {
    fn to_sql(
        &self,
        ty: &Type,
        out: &mut bytes::BytesMut,
    ) -> Result<IsNull, Box<dyn std::error::Error + Sync + Send>> {
        self.0.to_sql(ty, out)
    }

    fn accepts(ty: &Type) -> bool {
        <String as ToSql>::accepts(ty)
    }

    to_sql_checked!();
}

/// A PostgreSQL server that hosts the application database `app`.
pub struct AppServer(postgres_server::PostgresServer);

impl Deref for AppServer {
    type Target = postgres_server::PostgresServer;
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

const SETTINGS: &str = "fsync = off\nshared_buffers = 16MB\nmax_connections = 40\n";
const PG_HBA: &str = "local all postgres trust\n\
                   hostnossl replication postgres 127.0.0.0/8 trust\n\
                   hostssl all +domicile_rights all cert\n\
                   hostssl all all all scram-sha-256\n\
                   hostnossl all plain all scram-sha-256\n";

impl AppServer {
    /// Starts a primary. With `fresh_initdb`, the server has its own system identifier instead of
    /// the one that the other test servers share.
    pub async fn start_primary(ca: &TestCa, fresh_initdb: bool) -> Self {
        if !fresh_initdb {
            return Self(
                postgres_server::PostgresServer::start(&TEST_PROCESS, ca, SETTINGS, PG_HBA).await,
            );
        }
        let server = postgres_server::PostgresServer::new(&TEST_PROCESS, ca);
        clusters::initdb(&server.data_dir());
        server.configure(SETTINGS, PG_HBA);
        server.start_process().await;
        Self(server)
    }

    /// Starts a streaming standby of `primary`.
    pub async fn start_standby(primary: &Self, ca: &TestCa) -> Self {
        let server = postgres_server::PostgresServer::new(&TEST_PROCESS, ca);
        let conninfo = format!(
            "host={} port={PORT} user=postgres sslmode=disable",
            primary.address
        );
        let mut base_backup = Command::new(postgres_bin_dir().join("pg_basebackup"));
        base_backup.args(["-R", "-X", "stream", "-c", "fast", "--no-sync", "-d"]);
        clusters::run_checked(base_backup.arg(&conninfo).arg("-D").arg(server.data_dir()));
        server.start_process().await;
        Self(server)
    }

    /// Connects to the application database as the superuser.
    pub async fn connect_as_superuser(&self) -> Client {
        connect(&self.superuser_config("app")).await.unwrap()
    }

    pub async fn execute(&self, sql: &str) {
        self.connect_as_superuser()
            .await
            .batch_execute(sql)
            .await
            .unwrap();
    }

    /// Returns the first column of the first row, or an empty string if it is NULL or there is no
    /// row.
    pub async fn query_value(&self, sql: &str) -> String {
        let rows = self
            .connect_as_superuser()
            .await
            .simple_query(sql)
            .await
            .unwrap();
        rows.iter()
            .find_map(|message| match message {
                tokio_postgres::SimpleQueryMessage::Row(row) => {
                    Some(row.get(0).unwrap_or("").to_owned())
                }
                _ => None,
            })
            .unwrap_or_default()
    }
}

/// A single-instance store with an application database.
pub struct PostgresFixture {
    /// The small volume that holds one table in the disk-full test. Declared first, so that it is
    /// unmounted before the server's directory is removed.
    volume: Mutex<Option<TmpfsVolume>>,
    pub server: AppServer,
    pub ca: TestCa,
    standby: Mutex<Option<AppServer>>,
    /// The fixture's connection for inserting and inspecting data. It is reused because connecting
    /// each time would dominate the run time.
    admin_client: AsyncMutex<Option<Client>>,
    pub tls_dir: TempDir,
}

impl PostgresFixture {
    /// Starts a fixture without tables: only the database, the roles and `domicile.replayed`.
    pub async fn empty() -> Self {
        Self::start(false).await
    }

    /// Like [`PostgresFixture::new`], but the server has a different system identifier.
    pub async fn with_distinct_system_id() -> Self {
        let fixture = Self::start(true).await;
        fixture.server.execute(SCHEMA).await;
        fixture
    }

    async fn start(fresh_initdb: bool) -> Self {
        let ca = TestCa::new();
        let server = AppServer::start_primary(&ca, fresh_initdb).await;
        let admin = connect(&server.superuser_config("postgres")).await.unwrap();
        for sql in [
            "CREATE ROLE domicile_rights NOLOGIN",
            "CREATE ROLE \"rights-w-worker\" LOGIN IN ROLE domicile_rights",
            "CREATE DATABASE app",
        ] {
            admin.batch_execute(sql).await.unwrap();
        }
        server.execute(CREATE_REPLAYED_FUNCTION_SQL).await;
        let fixture = Self {
            volume: Mutex::new(None),
            server,
            ca,
            standby: Mutex::new(None),
            admin_client: AsyncMutex::new(None),
            tls_dir: temp_dir(),
        };
        fixture.restore_credentials();
        fixture
    }

    async fn lock_admin_client(&self) -> MappedMutexGuard<'_, Client> {
        let mut client = self.admin_client.lock().await;
        if client.as_ref().is_none_or(Client::is_closed) {
            *client = Some(self.server.connect_as_superuser().await);
        }
        MutexGuard::map(client, |client| client.as_mut().unwrap())
    }

    pub fn database(&self, hosts: &[&str]) -> StoreDatabase {
        StoreDatabase {
            hosts: hosts.iter().map(|h| (*h).to_owned()).collect(),
            port: PORT,
            name: "app".into(),
            kept_volumes: Vec::new(),
        }
    }

    /// Sets a server parameter, or resets it if `value` is `None`, and waits until `SHOW` returns
    /// `expected`.
    pub async fn set_parameter(&self, name: &str, value: Option<&str>, expected: &str) {
        let sql = match value {
            Some(value) => format!("ALTER SYSTEM SET {name} = {value}"),
            None => format!("ALTER SYSTEM RESET {name}"),
        };
        self.server.execute(&sql).await;
        self.server.query_value("SELECT pg_reload_conf()").await;
        wait_until("the parameter is applied", async || {
            self.server.query_value(&format!("SHOW {name}")).await == expected
        })
        .await;
    }

    async fn terminate_worker_sessions(&self) {
        let sql = format!(
            "SELECT count(pg_terminate_backend(pid, 10000)) FROM pg_stat_activity WHERE usename = '{WORKER_ROLE}'"
        );
        self.server.query_value(&sql).await;
    }

    /// Moves a table to a small volume and fills that volume.
    async fn fill_disk(&self) {
        let dir = self.server.path("small");
        let volume = TmpfsVolume::mount(&dir, 1);
        let create_tablespace = format!("CREATE TABLESPACE small LOCATION '{}'", dir.display());
        self.server.execute(&create_tablespace).await;
        let move_table = "ALTER TABLE shop.invoices SET TABLESPACE small";
        self.server.execute(move_table).await;
        volume.fill();
        let admin = self.server.connect_as_superuser().await;
        for length in [1000, 100, 1] {
            let insert = format!("INSERT INTO shop.invoices (name) VALUES (repeat('x', {length}))");
            let error = loop {
                if let Err(e) = admin.batch_execute(&insert).await {
                    break e;
                }
            };
            assert_eq!(error.code().unwrap().code(), "53100", "{error}");
        }
        *self.volume.lock().unwrap() = Some(volume);
    }

    /// Returns a connector to this server with the given rules.
    pub fn connector_for_rules(&self, rules: Vec<TableErasure>) -> Box<dyn Connector> {
        self.connector_for_target(
            &target("app", Some(self.database(&[&self.server.address])), rules),
            TEST_LIMITS,
        )
    }

    pub fn connector_for_target(
        &self,
        target: &Target,
        limits: ConnectorLimits,
    ) -> Box<dyn Connector> {
        build_connector(
            target,
            self.tls_dir.path(),
            Path::new("/nonexistent"),
            WORKER_ROLE,
            limits,
        )
        .unwrap()
    }
}

impl TargetFixture for PostgresFixture {
    const SUPPORTS_EXPORT: bool = true;

    async fn new() -> Self {
        let fixture = Self::empty().await;
        fixture.server.execute(SCHEMA).await;
        fixture
    }

    fn connector_with(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let store = self.database(&[&self.server.address]);
        self.connector_for_target(
            &with_withhold(target("app", Some(store), rules()), entries),
            limits,
        )
    }

    async fn seed_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let (id, account) = (
            &subject.values("customerId")[0],
            &subject.values("account")[0],
        );
        let admin = self.lock_admin_client().await;
        let set_column = "UPDATE \"Profiles\" SET \"Bio\" = $2 WHERE \"Account\"::text = $1";
        let set_nested_field = "UPDATE shop.invoices SET address = $2 WHERE customer_id::text = $1";
        for (sql, key, value) in [
            (set_column, account, SECRET.repeat(repeats)),
            (set_nested_field, id, secret_document(repeats)),
        ] {
            admin
                .execute(sql, &[&RedactedParam(key.clone()), &RedactedParam(value)])
                .await
                .unwrap();
        }
        &["Profiles.Bio", "shop.invoices.address.pin"]
    }

    async fn seed(&self, subject: &Identifiers) {
        let param =
            |name: &str| RedactedParam(subject.values(name).first().cloned().unwrap_or_default());
        let (id, email, account) = (param("customerId"), param("email"), param("account"));
        let mut admin = self.lock_admin_client().await;
        let transaction = admin.transaction().await.unwrap();
        for sql in [
            "INSERT INTO shop.customers VALUES ($1::text::bigint, $2::text)",
            "INSERT INTO shop.orders (customer_id) SELECT $1::text::bigint FROM (SELECT $2::text) AS unused, generate_series(1, 3)",
            "INSERT INTO shop.items (order_id, customer_id) SELECT id, $1::text::bigint FROM shop.orders, (SELECT $2::text) AS unused \
             WHERE customer_id = $1::text::bigint",
            "INSERT INTO shop.invoices (customer_id, name, address) VALUES ($1::text::bigint, $2::text, 'somewhere')",
            "INSERT INTO shop.messages (at, customer_id, sender, recipient) VALUES \
             ('2010-01-01', $1::text::bigint, $2::text, 'nobody'), ('2030-01-01', $1::text::bigint, 'nobody', $2::text)",
            "INSERT INTO shop.newsletters (email) SELECT $2::text FROM (SELECT $1::text) AS unused",
        ] {
            transaction.execute(sql, &[&id, &email]).await.unwrap();
        }
        let sql = "INSERT INTO \"Profiles\" (\"Account\", \"Bio\") VALUES ($1::text::uuid, 'x')";
        transaction.execute(sql, &[&account]).await.unwrap();
        transaction.commit().await.unwrap();
    }

    async fn count_remaining(&self, subject: &Identifiers) -> usize {
        let param =
            |name: &str| RedactedParam(subject.values(name).first().cloned().unwrap_or_default());
        let sql = "SELECT (SELECT count(*) FROM shop.customers WHERE id::text = $1 OR email = $2) \
             + (SELECT count(*) FROM shop.orders WHERE customer_id::text = $1) \
             + (SELECT count(*) FROM shop.items WHERE customer_id::text = $1) \
             + (SELECT count(*) FROM shop.invoices WHERE customer_id::text = $1 OR name = $2) \
             + (SELECT count(*) FROM shop.messages WHERE customer_id::text = $1 OR sender = $2 OR recipient = $2) \
             + (SELECT count(*) FROM \"Profiles\" WHERE \"Account\"::text = $3) \
             + (SELECT count(*) FROM shop.newsletters WHERE email = $2)";
        let admin = self.lock_admin_client().await;
        let row = admin
            .query_one(
                sql,
                &[&param("customerId"), &param("email"), &param("account")],
            )
            .await
            .unwrap();
        usize::try_from(row.get::<_, i64>(0)).unwrap()
    }

    async fn dump_contents(&self) -> BTreeSet<String> {
        let admin = self.lock_admin_client().await;
        let sql = "SELECT format('SELECT %L || row_to_json(t)::text FROM %s AS t', c.oid::regclass || ' ', c.oid::regclass) \
             FROM pg_class AS c WHERE c.relkind = 'r' AND c.oid >= 16384";
        let mut lines = BTreeSet::new();
        for row in admin.query(sql, &[]).await.unwrap() {
            for row in admin.query(row.get::<_, &str>(0), &[]).await.unwrap() {
                lines.insert(row.get(0));
            }
        }
        lines
    }

    fn removed_count(evidence: &Evidence) -> u64 {
        evidence["rows"]
            .as_object()
            .unwrap()
            .values()
            .map(|n| n.as_u64().unwrap())
            .sum()
    }

    fn hostile_subjects() -> Vec<Identifiers> {
        [
            "'; DROP TABLE shop.customers; --",
            "' OR '1'='1",
            "%",
            "_",
            "%canary%",
            "*",
            "\\",
            "\\'",
            "\"",
            "a b",
            " y",
            "x ",
            "X",
            "$1",
            "$$",
            "{x}",
            "{\"x\",\"y\"}",
            "NULL",
            "é😀",
            "e\u{301}",
            "\u{1}",
            "\r\n",
            "[x]",
            "--",
            "x",
        ]
        .iter()
        .enumerate()
        .map(|(n, email)| {
            let uuid = uuid::Uuid::from_u128(0x7301_9940_0000_4000_8000_0000_0001_0000 + n as u128);
            identifiers(&[
                ("customerId", &format!("{}", 7_301_994_900 + n)),
                (
                    "email",
                    &if n % 2 == 0 {
                        (*email).to_owned()
                    } else {
                        format!("{CANARY}{email}")
                    },
                ),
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
        self.server.stop();
    }

    async fn start_server(&mut self) {
        *self.admin_client.get_mut() = None;
        self.server.start_process().await;
        self.server.execute("TRUNCATE shop.customers CASCADE").await;
    }

    fn break_credentials(&self) {
        TestCa::new().write_tls_secret(self.tls_dir.path(), WORKER_ROLE);
    }

    fn restore_credentials(&self) {
        self.ca.write_tls_secret(self.tls_dir.path(), WORKER_ROLE);
    }

    async fn block_erasure(&self, subject: &Identifiers) {
        let sql = "INSERT INTO shop.disputes VALUES ($1::text::bigint)";
        let id = RedactedParam(subject.values("customerId")[0].clone());
        self.server
            .connect_as_superuser()
            .await
            .execute(sql, &[&id])
            .await
            .unwrap();
    }

    async fn unblock_erasure(&self, _: &Identifiers) {
        self.server.execute("DELETE FROM shop.disputes").await;
    }

    async fn drop_referenced_object(&self) -> Option<String> {
        self.server
            .execute("ALTER TABLE shop.messages RENAME TO letters")
            .await;
        Some("messages".into())
    }

    async fn stale_replica_connector(&self) -> Box<dyn Connector> {
        let standby = AppServer::start_standby(&self.server, &self.ca).await;
        standby.query_value("SELECT pg_wal_replay_pause()").await;
        let database = self.database(&[&standby.address]);
        *self.standby.lock().unwrap() = Some(standby);
        self.connector_for_target(&target("app", Some(database), rules()), TEST_LIMITS)
    }

    fn item_matches_line(item: &ExportItem, line: &str) -> bool {
        // Ignore the table name: the line has the partition's name, and the export has the parent
        // table's.
        let row = line.split_once(' ').unwrap().1;
        matches!(item, ExportItem::Record(_, record) if *record == serde_json::from_str::<Value>(row).unwrap())
    }

    async fn inject_fault(&self, fault: InjectedFault) -> bool {
        match fault {
            InjectedFault::ReadOnly => {
                let name = "default_transaction_read_only";
                self.set_parameter(name, Some("on"), "on").await;
            }
            InjectedFault::DiskFull => self.fill_disk().await,
            InjectedFault::LimitReached => return false,
            InjectedFault::Busy => {
                let sql = format!("ALTER ROLE \"{WORKER_ROLE}\" CONNECTION LIMIT 0");
                self.server.execute(&sql).await;
                self.terminate_worker_sessions().await;
            }
        }
        true
    }

    async fn clear_fault(&self, fault: InjectedFault) {
        match fault {
            InjectedFault::ReadOnly => {
                let name = "default_transaction_read_only";
                self.set_parameter(name, None, "off").await;
            }
            InjectedFault::DiskFull => self.volume.lock().unwrap().as_ref().unwrap().free_space(),
            InjectedFault::LimitReached => {}
            InjectedFault::Busy => {
                let sql = format!("ALTER ROLE \"{WORKER_ROLE}\" CONNECTION LIMIT -1");
                self.server.execute(&sql).await;
            }
        }
    }

    async fn new_durable() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.server.kill();
    }

    async fn restart_after_kill(&self) {
        *self.admin_client.lock().await = None;
        self.server.start_process().await;
    }

    async fn rotate_credentials(&self) -> bool {
        // The server trusts a different CA for clients from now on, but keeps its own certificate.
        let new_ca = TestCa::new();
        std::fs::write(self.server.path("tls").join("ca.crt"), &new_ca.pem).unwrap();
        new_ca.write_tls_secret(self.tls_dir.path(), WORKER_ROLE);
        std::fs::write(self.tls_dir.path().join("ca.crt"), &self.ca.pem).unwrap();
        self.server.query_value("SELECT pg_reload_conf()").await;
        let database = self.database(&[&self.server.address]);
        wait_until("the server trusts the new CA", async || {
            let address =
                PgConnector::for_store(&database, WORKER_ROLE, self.tls_dir.path(), "fixture")
                    .unwrap();
            address.connect_primary(TEST_LIMITS.connect).await.is_ok()
        })
        .await;
        self.terminate_worker_sessions().await;
        true
    }

    async fn modify_subject(&self, subject: &Identifiers) -> bool {
        let id = RedactedParam(subject.values("customerId")[0].clone());
        let sql = "UPDATE shop.invoices SET address = 'elsewhere' WHERE customer_id::text = $1";
        self.lock_admin_client()
            .await
            .execute(sql, &[&id])
            .await
            .unwrap();
        let sql = "UPDATE shop.messages SET recipient = recipient WHERE customer_id::text = $1";
        self.lock_admin_client()
            .await
            .execute(sql, &[&id])
            .await
            .unwrap();
        true
    }
}
