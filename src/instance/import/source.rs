//! Connects to the source of an import, and makes the only changes to it: the objects of `source.sql`,
//! a publication, a replication slot, and the fence that locks out applications.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Child;
use tokio_postgres::Client;
use tokio_postgres::config::SslMode;
use tokio_postgres::types::FromSqlOwned;

use super::{ImportContext, MONEY_OPTION, query_value, wait_until};
use crate::postgres::binaries;
use crate::postgres::jobs::JobContext;
use crate::postgres::session::execute;
use domicile_rules::import::{CA_FILE, CANCEL_SQL, CLEARANCE_FILE, ImportClearance, URI_FILE};
use domicile_shared::postgres::{PgConnector, Session, pinned};
use domicile_shared::{files, tls};

/// `source.sql` recognizes the import's sessions by this name.
const APPLICATION_NAME: &str = "domicile-import";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(120);
const SYSTEM_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";
pub const BEGIN_SNAPSHOT_SQL: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY";

/// The sessions of other clients. Those of managed services only monitor.
const OTHER_SESSIONS_SQL: &str = "FROM pg_stat_activity a JOIN pg_roles r ON r.oid = a.usesysid WHERE datname = current_database() \
    AND (rolname <> current_user OR application_name <> 'domicile-import') AND rolname NOT IN ('rdsadmin', 'cloudsqladmin', 'azuresu')";
/// A session that has passed the check of `CONNECT` holds this lock until `pg_stat_activity` shows it.
const LOGINS_SQL: &str = "ARRAY(SELECT virtualtransaction FROM pg_locks WHERE classid = 'pg_database'::regclass AND mode = 'RowExclusiveLock' \
    AND objid = (SELECT oid FROM pg_database WHERE datname = current_database()))";

fn read_file(dir: &Path, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    files::read_bounded(&dir.join(name), 1 << 20).context("failed to read the import's Secret")
}

pub fn read_clearance(context: &ImportContext) -> anyhow::Result<Option<ImportClearance>> {
    Ok(read_file(&context.secret_dir, CLEARANCE_FILE)?
        .map(|json| serde_json::from_slice(&json))
        .transpose()?)
}

/// Entitles a primary to change the source. A later attempt revokes the claims of earlier ones.
#[derive(Clone)]
pub struct SourceClaim {
    pub slot: String,
    pub attempt: i64,
}

pub struct Source {
    uri: String,
    ca: Option<Vec<u8>>,
    session: Session,
    pub claim: SourceClaim,
    /// For PostgreSQL's tools and the subscription. It has no password.
    pub conninfo: String,
}

/// Settings under which both sides write the same text for a value, and no policy hides a row.
pub fn session_sql() -> String {
    format!(
        "SET search_path = pg_catalog; {}; SET role = none; SET TimeZone = 'UTC'; SET lc_monetary = 'C'; SET row_security = off; \
         SET statement_timeout = 0; SET lock_timeout = '30s'; SET idle_in_transaction_session_timeout = 0; SET synchronous_commit = on; \
         SET default_transaction_isolation = 'read committed'; SET application_name = '{APPLICATION_NAME}'; \
         SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('idle_session_timeout', 'transaction_timeout')",
        pinned::TRANSACTION_SQL.replace("SET LOCAL", "SET")
    )
}

async fn connect(connector: &PgConnector, setup_sql: &str) -> anyhow::Result<Session> {
    let session = Box::pin(connector.connect_primary(CONNECT_TIMEOUT))
        .await
        .context("failed to connect to the source")?;
    execute(&session.client, setup_sql).await?;
    Ok(session)
}

async fn limited<T>(statement: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let result = tokio::time::timeout(STATEMENT_TIMEOUT, Box::pin(statement)).await;
    result
        .unwrap_or_else(|_| Err(anyhow!("timed out after {STATEMENT_TIMEOUT:?}")))
        .context("a statement failed at the source")
}

impl Source {
    pub async fn open(context: &ImportContext, claim: SourceClaim) -> anyhow::Result<Self> {
        let Some(uri) = read_file(&context.secret_dir, URI_FILE)? else {
            bail!(
                read_clearance(context)?
                    .unwrap_or_default()
                    .blockers
                    .join("; ")
            )
        };
        let (uri, ca) = (
            String::from_utf8_lossy(&uri).into_owned(),
            read_file(&context.secret_dir, CA_FILE)?,
        );
        let connector = Box::new(PgConnector::from_url(
            &uri,
            ca.as_deref(),
            APPLICATION_NAME,
        )?);
        let session = connect(&connector, &session_sql()).await?;
        let conninfo = write_conninfo(context, &connector, ca.is_some())?;
        Ok(Self {
            uri,
            ca,
            session,
            claim,
            conninfo,
        })
    }

    pub fn has_new_credentials(&self, context: &ImportContext) -> bool {
        read_file(&context.secret_dir, URI_FILE)
            .is_ok_and(|uri| uri.is_some_and(|uri| uri != self.uri.as_bytes()))
    }

    pub fn client(&self) -> &Client {
        &self.session.client
    }

    /// Opens another session.
    pub async fn connect_with(&self, setup_sql: &str) -> anyhow::Result<Session> {
        connect(
            &Box::new(PgConnector::from_url(
                &self.uri,
                self.ca.as_deref(),
                APPLICATION_NAME,
            )?),
            setup_sql,
        )
        .await
    }

    pub async fn query<T: FromSqlOwned>(&self, sql: &str) -> anyhow::Result<T> {
        limited(query_value(self.client(), sql)).await
    }

    /// Runs `sql` in a transaction that fails unless the claim is valid.
    pub async fn change(&self, sql: &str) -> anyhow::Result<()> {
        let SourceClaim { slot, attempt } = &self.claim;
        let sql = format!(
            "WITH claim AS (UPDATE domicile_import.state SET attempt = {attempt} WHERE slot = '{slot}' AND attempt <= {attempt} RETURNING 1) \
             SELECT 1 / count(*) FROM claim; {sql}"
        );
        limited(execute(self.client(), &sql)).await
    }

    /// Returns whether the source has this import's objects. Fails if it has another import's, or if
    /// it has been replaced although this store is not open.
    pub async fn is_claimed(&self, is_open: bool) -> anyhow::Result<bool> {
        let is_own: Option<bool> = self.query("SELECT (SELECT pg_get_userbyid(nspowner) = current_user FROM pg_namespace WHERE nspname = 'domicile_import')").await?;
        let Some(is_own) = is_own else {
            return Ok(false);
        };
        let is_outdated = is_own
            && self
                .query("SELECT completed_at IS NOT NULL FROM domicile_import.state")
                .await?;
        ensure!(
            is_open || !is_outdated,
            "the source has already been cut over to a store, so it lacks later commits and may hold erased data: restore that \
             store's backup instead. To reopen the source anyway, run CALL domicile_import.cancel(force => true) there"
        );
        let is_own = is_own
            && self
                .query::<String>("SELECT slot::text FROM domicile_import.state")
                .await?
                == self.claim.slot;
        ensure!(
            is_own || is_open,
            "another import uses the source: cancel that import or, if its store is gone, run {CANCEL_SQL} at the source"
        );
        Ok(is_own)
    }

    pub async fn claim(&self) -> anyhow::Result<()> {
        let SourceClaim { slot, attempt } = &self.claim;
        let sql = format!(
            "{} INSERT INTO domicile_import.state VALUES ('{slot}', {attempt})",
            include_str!("source.sql")
        );
        limited(execute(self.client(), &sql)).await
    }

    /// Publishes `tables`, and returns a session that sees the data at the start of the new slot.
    pub async fn publish(&self, tools: &JobContext, tables: Vec<&str>) -> anyhow::Result<Session> {
        let tables = String::from_iter(tables.iter().flat_map(|name| [", ONLY ", name]));
        self.change(&format!(
            "CREATE PUBLICATION domicile_import FOR TABLE domicile_import.marker{tables}"
        ))
        .await?;
        let command = format!(
            "CREATE_REPLICATION_SLOT {} LOGICAL pgoutput EXPORT_SNAPSHOT",
            self.claim.slot
        );
        // The snapshot can be imported for as long as this process keeps its connection.
        let (row, _psql) = self
            .replication_command(tools, &command)
            .await
            .context("failed to create the replication slot")?;
        let snapshot = row
            .split('|')
            .nth(2)
            .context("the source exported no snapshot")?;
        self.write_marker().await?;
        let session = self.connect_with(&session_sql()).await?;
        execute(
            &session.client,
            &format!(
                "{BEGIN_SNAPSHOT_SQL}; SET TRANSACTION SNAPSHOT {}",
                escape_literal(snapshot)
            ),
        )
        .await?;
        Ok(session)
    }

    /// Runs a command of the replication protocol, which the driver lacks, and returns its row.
    pub async fn replication_command(
        &self,
        tools: &JobContext,
        text: &str,
    ) -> anyhow::Result<(String, Child)> {
        let mut command = binaries::command(&tools.binaries.dir, "psql");
        command
            .args(["-XAtw", "--set=ON_ERROR_STOP=1"])
            .arg(format!("--dbname={} replication=database", self.conninfo))
            .stdin(Stdio::piped())
            .kill_on_drop(true);
        let mut psql = tools
            .children
            .spawn(command)
            .context("failed to start psql")?;
        let _guard = tools.children.guard(&psql);
        let (Some(stdin), Some(stdout), Some(stderr)) =
            (&mut psql.stdin, &mut psql.stdout, &mut psql.stderr)
        else {
            bail!("failed to capture the output of psql")
        };
        // If psql has exited, its stderr has the cause.
        let _ = stdin.write_all(format!("{text};\n").as_bytes()).await;
        let Some(row) = BufReader::new(stdout).lines().next_line().await? else {
            bail!(
                BufReader::new(stderr)
                    .lines()
                    .next_line()
                    .await?
                    .unwrap_or_default()
            )
        };
        Ok((row, psql))
    }

    /// Commits a marker, which reaches the store after all earlier commits. Markers increase, and are
    /// about the source's time in microseconds.
    pub async fn write_marker(&self) -> anyhow::Result<i64> {
        self.query("INSERT INTO domicile_import.marker AS m VALUES (true, extract(epoch FROM now()) * 1e6) \
             ON CONFLICT (id) DO UPDATE SET value = greatest(m.value + 1, excluded.value) RETURNING value").await
    }

    pub async fn timeline(&self) -> anyhow::Result<String> {
        self.query("SELECT left(pg_walfile_name(pg_current_wal_lsn()), 8)")
            .await
    }

    /// Returns the WAL that the slot retains, or `None` if the slot is lost.
    pub async fn retained_wal_bytes(&self) -> anyhow::Result<Option<i64>> {
        self.query(&format!("SELECT (SELECT greatest(pg_current_wal_lsn() - restart_lsn, 0)::bigint FROM pg_replication_slots \
             WHERE slot_name = '{}' AND wal_status <> 'lost')", self.claim.slot)).await
    }

    /// Describes the clients that could write despite the fence.
    pub async fn find_unfenced(&self) -> anyhow::Result<Vec<String>> {
        self.query(&format!("SELECT ARRAY(SELECT format('the cutover cannot lock out superusers and the import''s own role: disconnect their sessions from \
             the source (PID %s)', string_agg(pid::text, ', ')) {OTHER_SESSIONS_SQL} AND (rolsuper OR rolname = current_user) HAVING count(*) > 0 \
             UNION SELECT 'the source has prepared transactions: commit them or roll them back' FROM pg_prepared_xacts WHERE database = current_database())")).await
    }

    /// Returns once no application can commit at the source.
    pub async fn fence(&self) -> anyhow::Result<()> {
        self.change("CALL domicile_import.fence()").await?;
        let logins: String = self.query(&format!("SELECT {LOGINS_SQL}::text")).await?;
        wait_until(
            self.client(),
            &format!("SELECT NOT {LOGINS_SQL} && {}", escape_literal(&logins)),
        )
        .await?;
        wait_until(self.client(), &format!("SELECT count(pg_terminate_backend(pid)) = 0 {OTHER_SESSIONS_SQL} AND NOT rolsuper AND rolname <> current_user")).await?;
        self.check_fence().await
    }

    pub async fn check_fence(&self) -> anyhow::Result<()> {
        let sql = "SELECT EXISTS (SELECT FROM pg_roles WHERE rolcanlogin AND NOT rolsuper AND rolname <> current_user \
                   AND has_database_privilege(oid, current_database(), 'CONNECT'))";
        ensure!(
            !self.query::<bool>(sql).await?,
            "a role can still connect to the source: stop any job that grants CONNECT there"
        );
        // Monitoring agents connect as superusers, but only briefly.
        let started_at = tokio::time::Instant::now();
        while let Some(blocker) = self.find_unfenced().await?.pop() {
            ensure!(started_at.elapsed() < Duration::from_secs(2), blocker);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Marks the source as outdated, lets workers back in, and drops the slot.
    pub async fn retire(&self, erasure_roles: &BTreeSet<String>) -> anyhow::Result<()> {
        let database: String = self.query("SELECT quote_ident(current_database())").await?;
        let roles: Vec<String> = self
            .query("SELECT ARRAY(SELECT rolname::text FROM pg_roles)")
            .await?;
        let grants = roles
            .iter()
            .filter(|role| erasure_roles.contains(*role))
            .map(|role| {
                format!(
                    "GRANT CONNECT ON DATABASE {database} TO {};",
                    escape_identifier(role)
                )
            });
        self.change(&format!(
            "UPDATE domicile_import.state SET completed_at = coalesce(completed_at, now()); {}",
            String::from_iter(grants)
        ))
        .await?;
        self.change("CALL domicile_import.unpublish()").await
    }
}

/// Writes the password to a file in memory, and returns the libpq connection string that refers to it.
fn write_conninfo(
    context: &ImportContext,
    connector: &PgConnector,
    has_ca: bool,
) -> anyhow::Result<String> {
    let (config, dir) = (connector.config(), context.tools.run_dir.join("import"));
    tls::create_private_dir(&dir)?;
    let password = String::from_utf8_lossy(config.get_password().unwrap_or_default())
        .replace('\\', "\\\\")
        .replace(':', "\\:");
    let (passfile, ca_file) = (
        dir.join("pgpass"),
        if has_ca {
            context.secret_dir.join(CA_FILE)
        } else {
            SYSTEM_CAS.into()
        },
    );
    files::replace(&passfile, format!("*:*:*:*:{password}\n").as_bytes(), 0o600)?;
    let endpoints = connector.endpoints();
    let (hosts, ports): (Vec<_>, Vec<_>) = endpoints
        .iter()
        .filter_map(|endpoint| endpoint.rsplit_once(':'))
        .unzip();
    let options = format!(
        "{} {MONEY_OPTION} -c role=none -c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0",
        config.get_options().unwrap_or_default()
    );
    let settings = [
        ("host", &*hosts.join(",")),
        ("port", &ports.join(",")),
        ("user", config.get_user().unwrap_or_default()),
        ("dbname", config.get_dbname().unwrap_or_default()),
        ("passfile", &passfile.to_string_lossy()),
        // Keeps libpq from looking for a client certificate in the home directory.
        ("sslcert", "/dev/null/none"),
        ("sslrootcert", &ca_file.to_string_lossy()),
        (
            "sslmode",
            if config.get_ssl_mode() == SslMode::Disable {
                "disable"
            } else {
                "verify-full"
            },
        ),
        ("options", &options),
        ("application_name", APPLICATION_NAME),
        ("target_session_attrs", "read-write"),
        ("connect_timeout", "10"),
        ("keepalives_idle", "30"),
        ("keepalives_interval", "10"),
    ];
    Ok(settings
        .map(|(name, value)| {
            format!(
                "{name}='{}'",
                value.replace('\\', "\\\\").replace('\'', "\\'")
            )
        })
        .join(" "))
}
