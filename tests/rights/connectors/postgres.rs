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
use domicile::ledger::model::{Evidence, Identifiers};
use domicile::ledger::workflow_file::{System, Target};
use domicile::shared::postgres::{PgConnector, StoreDatabase};
use nix::sys::signal::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tokio::sync::{MappedMutexGuard, Mutex as AsyncMutex, MutexGuard};
use tokio_postgres::Client;
use tokio_postgres::types::{IsNull, ToSql, Type, to_sql_checked};

use super::suite::{
    CANARY, LIMITS, Piece, SECRET, Trouble, World, identifiers, secret_document, with_withhold,
};
use crate::clusters;
use crate::postgres_server::{self, PORT, connect};
use crate::servers::{Authority, bin, folder, until};
use crate::volume::Volume;

pub const ROLE: &str = "rights-w-worker";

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
const REPLAYED_FUNCTION: &str = "CREATE SCHEMA domicile; \
    CREATE FUNCTION domicile.replayed(\"position\" pg_lsn) RETURNS TABLE (standbys integer, replayed integer) \
    LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS \
    'SELECT count(*)::integer, (count(*) FILTER (WHERE r.replay_lsn >= $1))::integer \
     FROM pg_catalog.pg_stat_replication r WHERE r.state = ''streaming'''; \
    REVOKE ALL ON FUNCTION domicile.replayed(pg_lsn) FROM PUBLIC; \
    GRANT USAGE ON SCHEMA domicile TO \"rights-w-worker\"; \
    GRANT EXECUTE ON FUNCTION domicile.replayed TO \"rights-w-worker\"";

/// Builds a rule that matches `column` against `identifier`. The rule clears `clear_columns`, or
/// deletes the row if there are none.
pub fn rule(table: &str, column: &str, identifier: &str, clear: &[&str]) -> TableErasure {
    TableErasure {
        table: table.into(),
        columns: [(column.to_owned(), identifier.to_owned())].into(),
        clear_columns: clear.iter().map(|c| (*c).to_owned()).collect(),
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
        system: System::PostgreSql { store, erase },
    }
}

/// Starts a fixture with the given schema. The worker may read, update and delete rows in all
/// tables of `public`.
pub async fn world(schema: &str) -> Postgres {
    let world = Postgres::bare().await;
    world.server.sql(schema).await;
    let grant =
        format!("GRANT SELECT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO \"{ROLE}\"");
    world.server.sql(&grant).await;
    world
}

/// Returns `"table count"` for each table with a nonzero row count in the evidence.
pub fn taken(evidence: &Evidence) -> Vec<String> {
    let rows = evidence.0["rows"].as_object().unwrap();
    let some = rows.iter().filter(|(_, n)| n.as_u64() != Some(0));
    some.map(|(table, n)| format!("{table} {n}")).collect()
}

/// A query parameter whose `Debug` output omits the value. The driver logs parameters, and the
/// suite must be able to attribute any identifier in the logs to the connector.
pub struct Quiet(pub String);

impl std::fmt::Debug for Quiet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Quiet")
    }
}

impl ToSql for Quiet {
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
pub struct Server(postgres_server::Server);

impl Deref for Server {
    type Target = postgres_server::Server;
    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

const SETTINGS: &str = "fsync = off\nshared_buffers = 16MB\nmax_connections = 40\n";
const HBA: &str = "local all postgres trust\n\
                   hostnossl replication postgres 127.0.0.0/8 trust\n\
                   hostssl all +domicile_rights all cert\n\
                   hostssl all all all scram-sha-256\n\
                   hostnossl all plain all scram-sha-256\n";

impl Server {
    /// Starts a primary. With `fresh_initdb`, the server has its own system identifier instead of
    /// the one that the other test servers share.
    pub async fn primary(authority: &Authority, alien: bool) -> Self {
        if !alien {
            return Self(postgres_server::Server::start(authority, SETTINGS, HBA).await);
        }
        let server = postgres_server::Server::new(authority);
        clusters::initdb(&server.data());
        server.configure(SETTINGS, HBA);
        server.run().await;
        Self(server)
    }

    /// Starts a streaming standby of `primary`.
    pub async fn standby(primary: &Self, authority: &Authority) -> Self {
        let server = postgres_server::Server::new(authority);
        let conninfo = format!(
            "host={} port={PORT} user=postgres sslmode=disable",
            primary.address
        );
        let mut copy = Command::new(bin().join("pg_basebackup"));
        copy.args(["-R", "-X", "stream", "-c", "fast", "--no-sync", "-d"]);
        clusters::run(copy.arg(&conninfo).arg("-D").arg(server.data()));
        server.run().await;
        Self(server)
    }

    /// Connects to the application database as the superuser.
    pub async fn admin(&self) -> Client {
        connect(&self.as_superuser("app")).await.unwrap()
    }

    pub async fn sql(&self, sql: &str) {
        self.admin().await.batch_execute(sql).await.unwrap();
    }

    /// Returns the first column of the first row, or an empty string if it is NULL or there is no
    /// row.
    pub async fn value(&self, sql: &str) -> String {
        let rows = self.admin().await.simple_query(sql).await.unwrap();
        rows.iter()
            .find_map(|m| match m {
                tokio_postgres::SimpleQueryMessage::Row(row) => {
                    Some(row.get(0).unwrap_or("").to_owned())
                }
                _ => None,
            })
            .unwrap_or_default()
    }
}

/// A single-instance store with an application database.
pub struct Postgres {
    /// The small volume that holds one table in the disk-full test. Declared first, so that it is
    /// unmounted before the server's directory is removed.
    volume: Mutex<Option<Volume>>,
    pub server: Server,
    pub authority: Authority,
    standby: Mutex<Option<Server>>,
    /// The fixture's connection for inserting and inspecting data. It is reused because connecting
    /// each time would dominate the run time.
    own: AsyncMutex<Option<Client>>,
    pub tls: TempDir,
}

impl Postgres {
    /// Starts a fixture without tables: only the database, the roles and `domicile.replayed`.
    pub async fn bare() -> Self {
        Self::on(false).await
    }

    /// Like [`PostgresFixture::new`], but the server has a different system identifier.
    pub async fn alien() -> Self {
        let world = Self::on(true).await;
        world.server.sql(SCHEMA).await;
        world
    }

    async fn on(alien: bool) -> Self {
        let authority = Authority::new();
        let server = Server::primary(&authority, alien).await;
        let admin = connect(&server.as_superuser("postgres")).await.unwrap();
        for sql in [
            "CREATE ROLE domicile_rights NOLOGIN",
            "CREATE ROLE \"rights-w-worker\" LOGIN IN ROLE domicile_rights",
            "CREATE DATABASE app",
        ] {
            admin.batch_execute(sql).await.unwrap();
        }
        server.sql(REPLAYED_FUNCTION).await;
        let world = Self {
            volume: Mutex::new(None),
            server,
            authority,
            standby: Mutex::new(None),
            own: AsyncMutex::new(None),
            tls: folder(),
        };
        world.mend();
        world
    }

    async fn own(&self) -> MappedMutexGuard<'_, Client> {
        let mut own = self.own.lock().await;
        if own.as_ref().is_none_or(Client::is_closed) {
            *own = Some(self.server.admin().await);
        }
        MutexGuard::map(own, |own| own.as_mut().unwrap())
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
    async fn set(&self, name: &str, value: Option<&str>, shown: &str) {
        let change = match value {
            Some(value) => format!("ALTER SYSTEM SET {name} = {value}"),
            None => format!("ALTER SYSTEM RESET {name}"),
        };
        self.server.sql(&change).await;
        self.server.value("SELECT pg_reload_conf()").await;
        until("the parameter is applied", async || {
            self.server.value(&format!("SHOW {name}")).await == shown
        })
        .await;
    }

    async fn end_sessions(&self) {
        let end = format!(
            "SELECT count(pg_terminate_backend(pid, 10000)) FROM pg_stat_activity WHERE usename = '{ROLE}'"
        );
        self.server.value(&end).await;
    }

    /// Moves a table to a small volume and fills that volume. Returns false if mounting is not
    /// permitted in this environment.
    async fn fill(&self) -> bool {
        let dir = self.server.path("small");
        let Some(volume) = Volume::over(&dir, 1) else {
            return false;
        };
        let make = format!("CREATE TABLESPACE small LOCATION '{}'", dir.display());
        self.server.sql(&make).await;
        let moved = "ALTER TABLE shop.invoices SET TABLESPACE small";
        self.server.sql(moved).await;
        volume.fill();
        let admin = self.server.admin().await;
        for length in [1000, 100, 1] {
            let row = format!("INSERT INTO shop.invoices (name) VALUES (repeat('x', {length}))");
            let full = loop {
                if let Err(e) = admin.batch_execute(&row).await {
                    break e;
                }
            };
            assert_eq!(full.code().unwrap().code(), "53100", "{full}");
        }
        *self.volume.lock().unwrap() = Some(volume);
        true
    }

    /// Returns a connector to this server with the given rules.
    pub fn by(&self, rules: Vec<TableErasure>) -> Box<dyn Connector> {
        self.of(
            &target("app", Some(self.database(&[&self.server.address])), rules),
            LIMITS,
        )
    }

    pub fn of(&self, target: &Target, limits: ConnectorLimits) -> Box<dyn Connector> {
        build_connector(
            target,
            self.tls.path(),
            Path::new("/nonexistent"),
            ROLE,
            limits,
        )
        .unwrap()
    }
}

impl World for Postgres {
    const EXPORTS: bool = true;

    async fn new() -> Self {
        let world = Self::bare().await;
        world.server.sql(SCHEMA).await;
        world
    }

    fn withholding(&self, entries: &[&str], limits: ConnectorLimits) -> Box<dyn Connector> {
        let store = self.database(&[&self.server.address]);
        self.of(
            &with_withhold(target("app", Some(store), rules()), entries),
            limits,
        )
    }

    async fn plant_secret(&self, subject: &Identifiers, repeats: usize) -> &'static [&'static str] {
        let (id, account) = (
            &subject.values("customerId")[0],
            &subject.values("account")[0],
        );
        let admin = self.own().await;
        let column = "UPDATE \"Profiles\" SET \"Bio\" = $2 WHERE \"Account\"::text = $1";
        let nested = "UPDATE shop.invoices SET address = $2 WHERE customer_id::text = $1";
        for (sql, key, value) in [
            (column, account, SECRET.repeat(repeats)),
            (nested, id, secret_document(repeats)),
        ] {
            admin
                .execute(sql, &[&Quiet(key.clone()), &Quiet(value)])
                .await
                .unwrap();
        }
        &["Profiles.Bio", "shop.invoices.address.pin"]
    }

    async fn plant(&self, person: &Identifiers) {
        let of = |name: &str| Quiet(person.values(name).first().cloned().unwrap_or_default());
        let (id, mail, account) = (of("customerId"), of("email"), of("account"));
        let mut admin = self.own().await;
        let plant = admin.transaction().await.unwrap();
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
            plant.execute(sql, &[&id, &mail]).await.unwrap();
        }
        let sql = "INSERT INTO \"Profiles\" (\"Account\", \"Bio\") VALUES ($1::text::uuid, 'x')";
        plant.execute(sql, &[&account]).await.unwrap();
        plant.commit().await.unwrap();
    }

    async fn left(&self, person: &Identifiers) -> usize {
        let of = |name: &str| Quiet(person.values(name).first().cloned().unwrap_or_default());
        let sql = "SELECT (SELECT count(*) FROM shop.customers WHERE id::text = $1 OR email = $2) \
             + (SELECT count(*) FROM shop.orders WHERE customer_id::text = $1) \
             + (SELECT count(*) FROM shop.items WHERE customer_id::text = $1) \
             + (SELECT count(*) FROM shop.invoices WHERE customer_id::text = $1 OR name = $2) \
             + (SELECT count(*) FROM shop.messages WHERE customer_id::text = $1 OR sender = $2 OR recipient = $2) \
             + (SELECT count(*) FROM \"Profiles\" WHERE \"Account\"::text = $3) \
             + (SELECT count(*) FROM shop.newsletters WHERE email = $2)";
        let admin = self.own().await;
        let row = admin
            .query_one(sql, &[&of("customerId"), &of("email"), &of("account")])
            .await
            .unwrap();
        usize::try_from(row.get::<_, i64>(0)).unwrap()
    }

    async fn everything(&self) -> BTreeSet<String> {
        let admin = self.own().await;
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

    fn removed(evidence: &Evidence) -> u64 {
        evidence.0["rows"]
            .as_object()
            .unwrap()
            .values()
            .map(|n| n.as_u64().unwrap())
            .sum()
    }

    fn hostile() -> Vec<Identifiers> {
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
        .map(|(n, mail)| {
            let uuid = uuid::Uuid::from_u128(0x7301_9940_0000_4000_8000_0000_0001_0000 + n as u128);
            identifiers(&[
                ("customerId", &format!("{}", 7_301_994_900 + n)),
                (
                    "email",
                    &if n % 2 == 0 {
                        (*mail).to_owned()
                    } else {
                        format!("{CANARY}{mail}")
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

    async fn down(&mut self) {
        self.server.stop();
    }

    async fn up(&mut self) {
        *self.own.get_mut() = None;
        self.server.run().await;
        self.server.sql("TRUNCATE shop.customers CASCADE").await;
    }

    fn forge(&self) {
        Authority::new().issue(self.tls.path(), ROLE);
    }

    fn mend(&self) {
        self.authority.issue(self.tls.path(), ROLE);
    }

    async fn poison(&self, person: &Identifiers) {
        let sql = "INSERT INTO shop.disputes VALUES ($1::text::bigint)";
        let id = Quiet(person.values("customerId")[0].clone());
        self.server
            .admin()
            .await
            .execute(sql, &[&id])
            .await
            .unwrap();
    }

    async fn cure(&self, _: &Identifiers) {
        self.server.sql("DELETE FROM shop.disputes").await;
    }

    async fn lose(&self) -> Option<String> {
        self.server
            .sql("ALTER TABLE shop.messages RENAME TO letters")
            .await;
        Some("messages".into())
    }

    async fn stale(&self) -> Box<dyn Connector> {
        let standby = Server::standby(&self.server, &self.authority).await;
        standby.value("SELECT pg_wal_replay_pause()").await;
        let database = self.database(&[&standby.address]);
        *self.standby.lock().unwrap() = Some(standby);
        self.of(&target("app", Some(database), rules()), LIMITS)
    }

    fn shows(piece: &Piece, line: &str) -> bool {
        // Ignore the table name: the line has the partition's name, and the export has the parent
        // table's.
        let row = line.split_once(' ').unwrap().1;
        matches!(piece, Piece::Record(_, record) if *record == serde_json::from_str::<Value>(row).unwrap())
    }

    async fn trouble(&self, trouble: Trouble) -> bool {
        match trouble {
            Trouble::ReadOnly => {
                let name = "default_transaction_read_only";
                self.set(name, Some("on"), "on").await;
            }
            Trouble::DiskFull => return self.fill().await,
            Trouble::LimitReached => return false,
            Trouble::Busy => {
                let no_more = format!("ALTER ROLE \"{ROLE}\" CONNECTION LIMIT 0");
                self.server.sql(&no_more).await;
                self.end_sessions().await;
            }
        }
        true
    }

    async fn relieve(&self, trouble: Trouble) {
        match trouble {
            Trouble::ReadOnly => {
                let name = "default_transaction_read_only";
                self.set(name, None, "off").await;
            }
            Trouble::DiskFull => self.volume.lock().unwrap().as_ref().unwrap().empty(),
            Trouble::LimitReached => {}
            Trouble::Busy => {
                let again = format!("ALTER ROLE \"{ROLE}\" CONNECTION LIMIT -1");
                self.server.sql(&again).await;
            }
        }
    }

    async fn lasting() -> Option<Self> {
        Some(Self::new().await)
    }

    fn kill(&self) {
        self.server.kill();
    }

    async fn revive(&self) {
        *self.own.lock().await = None;
        self.server.run().await;
    }

    async fn rotate(&self) -> bool {
        // The server trusts a different CA for clients from now on, but keeps its own certificate.
        let other = Authority::new();
        std::fs::write(self.server.path("tls").join("ca.crt"), &other.pem).unwrap();
        other.issue(self.tls.path(), ROLE);
        std::fs::write(self.tls.path().join("ca.crt"), &self.authority.pem).unwrap();
        self.server.value("SELECT pg_reload_conf()").await;
        let database = self.database(&[&self.server.address]);
        until("the server trusts the new CA", async || {
            let address = PgConnector::for_store(&database, ROLE, self.tls.path(), "world").unwrap();
            address.connect_primary(LIMITS.connect).await.is_ok()
        })
        .await;
        self.end_sessions().await;
        true
    }

    async fn touch(&self, person: &Identifiers) -> bool {
        let id = Quiet(person.values("customerId")[0].clone());
        let sql = "UPDATE shop.invoices SET address = 'elsewhere' WHERE customer_id::text = $1";
        self.own().await.execute(sql, &[&id]).await.unwrap();
        let sql = "UPDATE shop.messages SET recipient = recipient WHERE customer_id::text = $1";
        self.own().await.execute(sql, &[&id]).await.unwrap();
        true
    }
}
