//! A PostgreSQL server that hosts ledgers. Clients connect as they do from a pod: over TLS, with
//! their role's client certificate.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use domicile::api::names::rights::{Role, database, owner, role};
use domicile::api::rights_targets::TableErasure;
use domicile::api::rights_workflow::Regime;
use domicile::ledger::encryption::Keyring;
use domicile::ledger::standby_reads::LedgerReader;
use domicile::ledger::{EncryptedSubmission, Ledger, MigrationOutcome, migrate, roles};
use domicile::requests::model::{Channel, Identifiers, PrivacyRequestKind, Submission};
use domicile::requests::workflow_file::{System, Target};
use domicile::rules::scaling::BacklogError;
use domicile::shared::postgres::StoreDatabase;
use domicile::shared::postgres::{self, PgConnector};
use jiff::Timestamp;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_postgres::{Client, NoTls};
use tokio_postgres_rustls::MakeRustlsConnect;
use uuid::Uuid;

use super::template::start_with_ledger;
use crate::TEST_PROCESS;
use crate::clusters;
use crate::postgres_server::{PORT, PostgresServer, connect};
use crate::servers::{TestCa, postgres_bin_dir, temp_dir, wait_until};

/// The released schema versions (commits 1344a96, 79ec0e4, 19dc5ed, 62968f6f and ed2431e3). Each file
/// holds the changes since the previous one.
pub const RELEASED_SCHEMAS: [(usize, &str); 5] = [
    (5, include_str!("released/5.sql")),
    (11, include_str!("released/11.sql")),
    (22, include_str!("released/22.sql")),
    (36, include_str!("released/36.sql")),
    (56, include_str!("released/56.sql")),
];
/// The schema version of the only earlier release whose clients can use the current schema.
pub const PREVIOUS_SCHEMA: usize = RELEASED_SCHEMAS[RELEASED_SCHEMAS.len() - 1].0;

/// A PostgreSQL server and CA that belong to one test.
pub struct PostgresFixture {
    server: PostgresServer,
    pub ca: TestCa,
}

impl std::ops::Deref for PostgresFixture {
    type Target = PostgresServer;
    fn deref(&self) -> &PostgresServer {
        &self.server
    }
}

/// A PostgreSQL client whose connection is closed on drop.
pub struct Session {
    pub client: Client,
    driver: tokio::task::JoinHandle<()>,
}

impl std::ops::Deref for Session {
    type Target = Client;
    fn deref(&self) -> &Client {
        &self.client
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

const HBA: &str = "local all,replication postgres trust\nhostnossl all all all reject\n\
                   hostssl all +domicile_rights all cert\nhostssl all all all scram-sha-256\n";

/// Returns the fixture's default configuration, followed by `settings`.
fn configuration(settings: &[(&str, &str)]) -> String {
    let mut conf =
        "shared_buffers = '64MB'\nmax_wal_size = '1GB'\nlog_min_messages = warning\n".to_owned();
    // Tests kill processes but not the kernel, so no write is lost without fsync.
    if !domicile_test_support::bench_run::is_benchmark_run() {
        conf.push_str("fsync = off\n");
    }
    for (name, value) in settings {
        conf.push_str(&format!("{name} = '{value}'\n"));
    }
    conf
}

impl PostgresFixture {
    /// Starts a server without a ledger. `settings` override the default configuration.
    pub async fn start(settings: &[(&str, &str)]) -> Self {
        let ca = TestCa::new();
        let server = PostgresServer::start(&TEST_PROCESS, &ca, &configuration(settings), HBA).await;
        Self { server, ca }
    }

    /// A faster [`Self::start`] and [`Self::create_ledger`].
    pub async fn with_ledger(workflow: &str, settings: &[(&str, &str)]) -> Self {
        let ca = TestCa::new();
        let server = start_with_ledger(workflow, &ca, &configuration(settings), HBA).await;
        let fixture = Self { server, ca };
        fixture.issue_certificates(workflow);
        fixture
    }

    /// Connects to a workflow's ledger as the superuser.
    pub async fn ledger_superuser(&self, workflow: &str) -> Session {
        self.superuser(&database(workflow)).await
    }

    /// Connects as the superuser, with the instance manager's session settings but a longer lock
    /// timeout.
    pub async fn superuser(&self, database: &str) -> Session {
        let mut config = self.superuser_config(database);
        config.options("-c search_path=pg_catalog -c synchronous_commit=local -c lock_timeout=60s");
        let (client, connection) = config.connect(NoTls).await.unwrap();
        let driver = tokio::spawn(async move {
            let _ = connection.await;
        });
        Session { client, driver }
    }

    /// Creates a workflow's roles, database and schema as the instance manager does. Returns a
    /// superuser session in that database.
    pub async fn create_ledger(&self, workflow: &str) -> Session {
        let mut session = self.create_roles(workflow).await;
        migrate(&mut session.client, workflow).await.unwrap();
        session
    }

    /// Like [`Self::create_ledger`], but with the schema version of an earlier release, one of
    /// [`RELEASED_SCHEMAS`].
    pub async fn create_ledger_at_version(&self, workflow: &str, version: usize) -> Session {
        assert!(
            RELEASED_SCHEMAS
                .iter()
                .any(|(released, _)| *released == version)
        );
        let session = self.create_roles(workflow).await;
        let mut sql = format!(
            "BEGIN; SET LOCAL ROLE \"{}\"; SET LOCAL search_path = pg_catalog; SET LOCAL check_function_bodies = off; \
             CREATE SCHEMA ledger; CREATE TABLE ledger.schema_version (version integer PRIMARY KEY, name text NOT NULL, \
                 compatible_since integer NOT NULL, applied_at timestamptz NOT NULL DEFAULT now(), \
                 CHECK (compatible_since <= version)); \
             INSERT INTO ledger.schema_version SELECT n, 'x', least(n, 4) FROM generate_series(1, {version}) n;",
            owner(workflow)
        );
        for (_, part) in RELEASED_SCHEMAS.iter().filter(|(part, _)| *part <= version) {
            sql.push_str(part);
        }
        // In the order of `migrate::grants_sql`, because pg_dump lists privileges in the order in which they were granted.
        let grants = [
            ("gateway", Role::Gateway, 5),
            ("observer", Role::Gateway, 5),
            ("staff", Role::Gateway, 36),
            ("shared", Role::Gateway, 5),
            ("worker", Role::Worker, 5),
            ("shared", Role::Worker, 5),
            ("observer", Role::Observer, 5),
            ("shared", Role::Observer, 5),
            ("desk", Role::Desk, 22),
            ("staff", Role::Desk, 36),
            ("shared", Role::Desk, 22),
        ];
        for (schema, grantee, _) in grants.into_iter().filter(|(.., since)| *since <= version) {
            let grantee = role(workflow, grantee);
            sql.push_str(&format!(
                "GRANT USAGE ON SCHEMA {schema} TO \"{grantee}\"; \
                 GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema} TO \"{grantee}\";"
            ));
        }
        session.batch_execute(&(sql + "COMMIT")).await.unwrap();
        session
    }

    /// Migrates a ledger to the current schema, and asserts that it was at version `from`.
    pub async fn upgrade(&self, session: &mut Session, workflow: &str, from: i32) {
        let upgraded = migrate(&mut session.client, workflow).await.unwrap();
        let expected = match from {
            migrate::SCHEMA_VERSION => MigrationOutcome::UpToDate,
            _ => MigrationOutcome::UpgradedFrom(from),
        };
        assert_eq!(upgraded, expected);
    }

    /// Returns the output of `pg_dump` with these options.
    pub async fn dump(&self, database: &str, options: &[&str]) -> String {
        let dump = tokio::process::Command::new(postgres_bin_dir().join("pg_dump"))
            .args(options)
            .args(["--username=postgres", "--host"])
            .arg(self.dir.path())
            .arg(format!("--port={PORT}"))
            .arg(database)
            .output()
            .await
            .unwrap();
        let stderr = String::from_utf8_lossy(&dump.stderr);
        assert!(dump.status.success(), "{stderr}");
        String::from_utf8(dump.stdout).unwrap()
    }

    async fn create_roles(&self, workflow: &str) -> Session {
        let postgres = self.superuser("postgres").await;
        roles::ensure_roles_and_database(&postgres, workflow, true)
            .await
            .unwrap();
        self.issue_certificates(workflow);
        self.ledger_superuser(workflow).await
    }

    fn issue_certificates(&self, workflow: &str) {
        for name in roles::login_roles(workflow) {
            self.ca.write_tls_secret(&self.path(&name), &name);
        }
    }

    /// Returns the connection settings of a workflow's ledger.
    pub fn database(&self, workflow: &str) -> StoreDatabase {
        StoreDatabase {
            hosts: vec![self.address.clone()],
            port: PORT,
            name: database(workflow),
            kept_volumes: Vec::new(),
        }
    }

    /// Returns a client for a workflow's ledger that connects as `ledger_role`.
    pub fn ledger(&self, workflow: &str, ledger_role: Role) -> Ledger {
        let name = role(workflow, ledger_role);
        Ledger::new(
            &self.database(workflow),
            &name,
            &self.path(&name),
            8,
            "test",
        )
        .unwrap()
    }

    /// Returns the client of a pod of the workflow `w` in one cluster of a multi-cluster store.
    pub fn ledger_in(&self, cluster: &str, ledger_role: Role) -> Ledger {
        let workflow = serde_json::from_value(serde_json::json!({
            "name": "w", "namespace": "records", "cluster": cluster, "ledger": self.database("w"),
            "regimes": [], "identifiers": [], "targets": [], "promptnessSeconds": 10, "closedRequestsMonths": 24,
        }));
        let tls_dir = self.path(&role("w", ledger_role));
        Ledger::for_workflow(&workflow.unwrap(), ledger_role, &tls_dir, 2, "test").unwrap()
    }

    /// Returns the desk's reader for a workflow's ledger on `hosts`.
    pub fn reader(&self, workflow: &str, hosts: &[&str]) -> LedgerReader {
        let name = role(workflow, Role::Desk);
        let database = StoreDatabase {
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            ..self.database(workflow)
        };
        LedgerReader::new(&database, &name, &self.path(&name), 4, "test").unwrap()
    }

    /// Starts a streaming standby of this server.
    pub async fn start_standby(&self) -> PostgresServer {
        let server = PostgresServer::new(&TEST_PROCESS, &self.ca);
        Self::clone_standby(self, &server).await;
        server
    }

    /// Clones `primary` into the empty data directory of `standby` and starts the standby.
    pub async fn clone_standby(primary: &PostgresServer, standby: &PostgresServer) {
        let mut basebackup = Command::new(postgres_bin_dir().join("pg_basebackup"));
        basebackup.args(["-R", "-X", "stream", "-c", "fast", "--no-sync"]);
        basebackup.args(["-U", "postgres", "-p", &PORT.to_string(), "-h"]);
        clusters::run_checked(
            basebackup
                .arg(primary.dir.path())
                .arg("-D")
                .arg(standby.data_dir()),
        );
        standby.start_process().await;
    }

    /// Connects to the primary as `ledger_role` in the way that the operator does, but with
    /// timeouts that only guard against a hang.
    pub async fn connect_primary(
        &self,
        workflow: &str,
        ledger_role: Role,
    ) -> Result<postgres::Session, BacklogError> {
        let name = role(workflow, ledger_role);
        let address = PgConnector::for_store(
            &self.database(workflow),
            &name,
            &self.path(&name),
            "operator",
        );
        let address = address.map_err(|_| BacklogError::Unavailable("no certificate"))?;
        let address = address.with_options("-c search_path=pg_catalog -c statement_timeout=60s");
        let session = address.connect_primary(Duration::from_secs(60)).await;
        session.map_err(|_| BacklogError::Unavailable("no primary was found"))
    }

    /// Requires a synchronous standby that does not exist (`ghost`), and returns once commits block
    /// on it.
    pub async fn require_missing_standby(&self) {
        Self::require_missing_standby_on(self).await;
    }

    /// Like [`Self::require_missing_standby`], for any server.
    pub async fn require_missing_standby_on(server: &PostgresServer) {
        let config = server.superuser_config("postgres");
        let superuser = connect(&config).await.unwrap();
        for sql in [
            "ALTER SYSTEM SET synchronous_standby_names = 'ghost'",
            "SELECT pg_reload_conf()",
        ] {
            superuser.batch_execute(sql).await.unwrap();
        }
        // A new session inherits the setting only after the postmaster has signaled its children.
        wait_until("the configuration is reloaded", async || {
            let session = connect(&config).await.unwrap();
            let row = session
                .query_one("SHOW synchronous_standby_names", &[])
                .await;
            row.unwrap().get::<_, &str>(0) == "ghost"
        })
        .await;
        // Commits block only after the checkpointer has applied the setting too, which it does
        // between two checkpoints at the latest.
        superuser
            .batch_execute("CHECKPOINT; CHECKPOINT")
            .await
            .unwrap();
    }

    /// Opens a connection as `user`, with the client certificate in `dir` and no session settings.
    pub async fn connect(
        &self,
        database: &str,
        user: &str,
        dir: &str,
    ) -> Result<Session, tokio_postgres::Error> {
        let read = |name: &str| std::fs::read(self.path(dir).join(name)).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        let ca = self.ca.pem.as_bytes();
        roots
            .add(CertificateDer::from_pem_slice(ca).unwrap())
            .unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let tls = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_client_auth_cert(
                vec![CertificateDer::from_pem_slice(&read("tls.crt")).unwrap()],
                PrivateKeyDer::from_pem_slice(&read("tls.key")).unwrap(),
            )
            .unwrap();
        let mut config = tokio_postgres::Config::new();
        config
            .host(&self.address)
            .port(PORT)
            .user(user)
            .dbname(database)
            .ssl_mode(tokio_postgres::config::SslMode::Require);
        let (client, connection) = config.connect(MakeRustlsConnect::new(tls)).await?;
        let driver = tokio::spawn(async move {
            let _ = connection.await;
        });
        Ok(Session { client, driver })
    }
}

/// Creates a keyring with the hash key and the epoch keys for yesterday, today and tomorrow.
pub fn test_keyring() -> (tempfile::TempDir, Keyring) {
    let dir = temp_dir();
    let today = Timestamp::now().to_zoned(jiff::tz::TimeZone::UTC).date();
    for (i, name) in [
        "hash".to_owned(),
        format!("epoch-{}", today.yesterday().unwrap()),
        format!("epoch-{today}"),
        format!("epoch-{}", today.tomorrow().unwrap()),
    ]
    .iter()
    .enumerate()
    {
        std::fs::write(dir.path().join(name), [u8::try_from(i).unwrap() + 1; 32]).unwrap();
    }
    let keyring = Keyring::load(dir.path()).unwrap();
    (dir, keyring)
}

/// Returns the current time rounded to milliseconds, so that it survives a round trip through
/// PostgreSQL.
pub fn now() -> Timestamp {
    Timestamp::now().round(jiff::Unit::Millisecond).unwrap()
}

/// Returns the database server's time in seconds since the Unix epoch.
pub async fn database_time(client: &Client) -> f64 {
    let sql = "SELECT extract(epoch FROM now())::float8";
    client.query_one(sql, &[]).await.unwrap().get(0)
}

/// Returns a deletion request for the data subject with this email address.
pub fn new_deletion(email: &str) -> Submission {
    Submission {
        id: Uuid::now_v7(),
        kind: PrivacyRequestKind::Deletion,
        regimes: vec![Regime::EuGdpr],
        identifiers: Identifiers::from_iter([("email", email), ("customerId", "4711")]),
        channel: Channel::Api,
        received_at: now(),
        needs_approval: false,
        idempotency_key: None,
        review_if_no_match: true,
        options: Default::default(),
        message: None,
    }
}

/// Encrypts `submission` as a gateway does, with a deadline `days` after its receipt.
pub fn encrypt_submission(
    keyring: &Keyring,
    submission: &Submission,
    days: i64,
) -> EncryptedSubmission {
    let due = submission.received_at + Duration::from_secs(86_400 * u64::try_from(days).unwrap());
    keyring.encrypt_submission(submission, None, due).unwrap()
}

/// Returns a manual target that takes every kind of request, and needs an email address.
pub fn manual_target(name: &str) -> Target {
    let system = serde_json::json!({
        "type": "Manual", "kinds": ["deletion", "access", "correction", "opt-out"], "identifiers": ["email"],
        "owner": "support-ops@example.com", "instructions": "Admin > Users",
    });
    Target {
        system: serde_json::from_value(system).unwrap(),
        ..target(name, &[])
    }
}

/// Returns the manual target `vendor` and a SQL target, which both select accounts by `shop` and `customerId`.
pub fn targets_with_composite_key() -> Vec<Target> {
    let systems = serde_json::json!([
        {"type": "Manual", "kinds": ["deletion"], "identifiers": ["shop", "customerId"]},
        {"type": "PostgreSQL", "erase": [{"table": "customer", "where": {"shop_id": "shop", "id": "customerId"}}]},
    ]);
    let mut targets = vec![target("vendor", &[]), target("crm", &["here"])];
    for (target, system) in targets.iter_mut().zip(systems.as_array().unwrap()) {
        target.system = serde_json::from_value(system.clone()).unwrap();
    }
    targets
}

/// Returns a PostgreSQL target without rules whose workers run in `regions`.
pub fn target(name: &str, regions: &[&str]) -> Target {
    Target {
        name: name.to_owned(),
        regions: regions.iter().map(|r| (*r).to_owned()).collect(),
        settle_seconds: 0,
        residue_days: None,
        withhold: Vec::new(),
        disclose: Vec::new(),
        login: Default::default(),
        system: System::PostgreSql {
            store: None,
            erase: Vec::<TableErasure>::new(),
            opt_out: Vec::new(),
            retain: Vec::new(),
            data_map: None,
            content_scan: None,
        },
    }
}
