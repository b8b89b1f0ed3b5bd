//! Creates and drops, on the primary, the scratch databases of failover drills. The status of the
//! store (the `PrivacyDataStore`) lists the runs, or executions, of drills. Each listed run gets a
//! database, owned by a role of the same name.
//!
//! A drill database that is no longer listed is dropped, even if an earlier primary created it or
//! it came from a restored backup. The work runs in a background task, which the instance manager's
//! loop only starts and collects. Each poll of PostgreSQL lists the existing drill databases, so a
//! new primary needs no state from the old one.
//!
//! This module touches only the drills' roles, which it recognizes as members of one group role
//! (the drill group), and the same-named databases that they own. It never waits for a standby, and
//! does nothing in a store without drills.
//!
//! `shadow_workflow` adds the tables and roles for drills that also test erasure requests.
//!
//! # Cost of dropping a database
//! `DROP DATABASE` forces an immediate checkpoint: all dirty pages in `shared_buffers` are written
//! at once, and the next change to each page causes a full-page write. With the usual 128 MB, this
//! takes well under a second. With tens of gigabytes under heavy writes, commits slow down for
//! several seconds. It happens once per run, after the drill has finished measuring. Creating a
//! database needs no checkpoint, because the few files of `template0` are copied through the WAL.

pub mod shadow_workflow;

use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::FutureExt as _;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::Client;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::postgres::session::{LocalConnection, PostgresSocket, Session, redact_error};
use crate::postgres::settings::JOURNAL_RECIPIENT_SETTING;
use domicile_api::PrivacyDataStore;
use domicile_api::names::drills::{CONNECTIONS, GROUP_ROLE, is_run};
use domicile_api::names::rights::{Role, role};
use domicile_api::privacy_data_store::RightsAccess;

const RETRY_DELAY: Duration = Duration::from_secs(5);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout is long because a checkpoint is slow on a large, busy server. It is set on the
/// server so that an abandoned statement ends there too.
const SESSION_OPTIONS: &str = "-c statement_timeout=300s";

/// A drill's role, and the state of its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrillDatabase {
    /// Name of the run, of the role and of the database.
    pub run: String,
    /// Whether the database exists and `PUBLIC` has no access to it.
    pub complete: bool,
    /// Whether the database is ready for a shadow workflow (a temporary copy of a privacy request
    /// workflow that erases only synthetic data subjects).
    pub shadow_ready: bool,
}

/// Lists drills by their role, which is created first and dropped last. Revoking access from
/// `PUBLIC` is the last step of creation.
const LIST_DRILL_DATABASES_SQL: &str = "SELECT DISTINCT m.rolname::text, EXISTS (SELECT FROM pg_database d \
      WHERE d.datname = m.rolname AND d.datdba = m.oid AND d.datacl IS NOT NULL), \
      ARRAY(SELECT x.grantee::regrole::text FROM pg_database d, aclexplode(d.datacl) x \
        WHERE d.datname = m.rolname AND d.datdba = m.oid AND x.privilege_type = 'CONNECT' AND x.grantee <> 0) \
    FROM pg_auth_members a JOIN pg_roles m ON m.oid = a.member \
    WHERE a.roleid = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name) ORDER BY 1";

/// Returns the drills that have a role or a database in PostgreSQL.
pub async fn list_databases(session: &Session) -> anyhow::Result<Vec<DrillDatabase>> {
    let mut databases = Vec::new();
    for row in session
        .query(LIST_DRILL_DATABASES_SQL, &[GROUP_ROLE])
        .await?
    {
        let run: String = row.try_get(0)?;
        if is_run(&run) {
            let complete = row.try_get(1)?;
            let grantees: Vec<String> = row.try_get(2)?;
            let gateway = format!("\"{}\"", role(&run, Role::Gateway));
            let shadow_ready = grantees.contains(&gateway);
            databases.push(DrillDatabase {
                run,
                complete,
                shadow_ready,
            });
        }
    }
    Ok(databases)
}

/// Returns the runs that the store's status lists.
#[must_use]
pub fn desired_runs(store: &PrivacyDataStore) -> Vec<String> {
    let mut runs = store.status.as_ref().map_or(vec![], |s| s.drills.clone());
    // The CRD schema rejects other names, but an object can predate the schema.
    runs.retain(|run| is_run(run));
    runs
}

/// Returns the runs whose database the instance reports as present in its status. A database that
/// is still being created is excluded, and one that is being dropped is included.
#[must_use]
pub fn reported_runs(existing: &[DrillDatabase], desired: &[String]) -> Vec<String> {
    existing
        .iter()
        .filter(|d| d.complete || !desired.contains(&d.run))
        .map(|d| d.run.clone())
        .collect()
}

/// The changes that are needed to reach the desired state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct PendingChanges {
    /// The runs whose database must be created.
    create: Vec<String>,
    /// The shadow workflows to set up.
    shadows: Vec<RightsAccess>,
    /// The runs whose database and roles must be dropped.
    remove: Vec<String>,
}

fn pending_changes(
    existing: &[DrillDatabase],
    desired: &[String],
    shadows: &[RightsAccess],
) -> PendingChanges {
    let has_shadow = |run: &String| existing.iter().any(|d| d.shadow_ready && d.run == *run);
    let complete = |run: &String| existing.iter().any(|d| d.complete && d.run == *run);
    PendingChanges {
        create: desired.iter().filter(|r| !complete(r)).cloned().collect(),
        shadows: shadows
            .iter()
            .filter(|t| !has_shadow(&t.workflow))
            .cloned()
            .collect(),
        remove: existing
            .iter()
            .filter(|d| !desired.contains(&d.run))
            .map(|d| d.run.clone())
            .collect(),
    }
}

/// Creates and drops drill databases in a background task.
#[derive(Debug, Default)]
pub struct DrillReconciler {
    task: Option<AbortOnDropHandle<anyhow::Result<()>>>,
    retry_at: Option<Instant>,
    error: Option<String>,
}

impl DrillReconciler {
    /// Returns why a database could not be created or dropped.
    #[must_use]
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Collects the result of a finished task, or starts a task if changes are pending.
    pub fn tick(
        &mut self,
        desired: &[String],
        shadows: &[RightsAccess],
        existing: &[DrillDatabase],
        socket: &PostgresSocket,
        now: Instant,
    ) {
        if let Some(task) = self.task.take_if(|task| task.is_finished()) {
            let result = match task.now_or_never() {
                Some(Ok(result)) => result,
                _ => Err(anyhow::anyhow!(
                    "the task that manages failover drill databases exited unexpectedly"
                )),
            };
            self.record_result(result, now);
            // `existing` may have been read before the task finished.
            return;
        }
        let changes = pending_changes(existing, desired, shadows);
        if changes == PendingChanges::default() {
            self.error = None;
        } else if self.task.is_none() && self.retry_at.is_none_or(|at| now >= at) {
            let task = apply_changes(changes, socket.clone());
            self.task = Some(AbortOnDropHandle::new(tokio::spawn(task)));
        }
    }

    fn record_result(&mut self, result: anyhow::Result<()>, now: Instant) {
        let error = result.err().map(|e| format!("{e:#}"));
        if let Some(message) = &error
            && self.error != error
        {
            warn!("{message}");
        }
        self.retry_at = error.is_some().then(|| now + RETRY_DELAY);
        self.error = error;
    }
}

/// Applies all changes and returns the first error. One failure does not block the other changes.
async fn apply_changes(changes: PendingChanges, socket: PostgresSocket) -> anyhow::Result<()> {
    let connection = LocalConnection::connect(
        &socket.run_dir,
        socket.port,
        "postgres",
        SESSION_OPTIONS,
        CONNECT_TIMEOUT,
    );
    let connection = connection
        .await
        .context("failed to connect to PostgreSQL to manage failover drill databases")?;
    let mut result = Ok(());
    for run in &changes.create {
        let created = ensure_database(&connection.client, run).await;
        result = result.and(
            created.with_context(|| format!("failed to create failover drill database {run}")),
        );
    }
    for shadow in &changes.shadows {
        let created = shadow_workflow::ensure(&connection.client, &socket, shadow).await;
        result = result.and(created.with_context(|| {
            let run = &shadow.workflow;
            format!("failed to prepare failover drill database {run} for privacy requests")
        }));
    }
    for run in &changes.remove {
        let dropped = drop_database(&connection.client, run).await;
        result = result.and(dropped.with_context(|| {
            format!("failed to drop database or role {run} of a finished failover drill")
        }));
    }
    result
}

/// Selects whether the role is in the drill group, whether it exists at all, and whether it owns a
/// database of the same name.
const RUN_STATE_SQL: &str = "SELECT EXISTS (SELECT FROM pg_auth_members a JOIN pg_roles g ON g.oid = a.roleid \
        WHERE a.member = r.oid AND g.rolname = $2::text::name), r.oid IS NOT NULL, \
      EXISTS (SELECT FROM pg_database d WHERE d.datname = $1::text::name AND d.datdba = r.oid) \
    FROM (SELECT $1::text::name AS name) run LEFT JOIN pg_roles r ON r.rolname = run.name";

struct RunState {
    is_drill_role: bool,
    /// Whether a role of this name exists, even if it is not a drill's.
    role_exists: bool,
    /// Whether the database exists and the role owns it.
    database_exists: bool,
}

async fn query_run_state(client: &Client, run: &str) -> anyhow::Result<RunState> {
    let row = client.query_one(RUN_STATE_SQL, &[&run, &GROUP_ROLE]).await;
    let row = row.map_err(|e| redact_error(&e))?;
    Ok(RunState {
        is_drill_role: row.try_get(0)?,
        role_exists: row.try_get(1)?,
        database_exists: row.try_get(2)?,
    })
}

/// Creates a run's role and database if they are missing. The role owns the database, which
/// identifies both as a drill's.
async fn ensure_database(client: &Client, run: &str) -> anyhow::Result<()> {
    let state = query_run_state(client, run).await?;
    anyhow::ensure!(
        state.is_drill_role || !state.role_exists,
        "a role with this name already exists and does not belong to a drill"
    );
    let (name, group) = (escape_identifier(run), escape_identifier(GROUP_ROLE));
    if !state.role_exists {
        let create_group = format!(
            "BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = {}) THEN CREATE ROLE {group} NOLOGIN; END IF; END",
            escape_literal(GROUP_ROLE)
        );
        // A simple query runs as one transaction, so the role never exists outside the group.
        let sql = format!(
            "DO {}; CREATE ROLE {name} LOGIN PASSWORD NULL CONNECTION LIMIT {CONNECTIONS} IN ROLE {group}",
            escape_literal(&create_group)
        );
        execute(client, &sql).await?;
    }
    if !state.database_exists {
        info!(run, "creating the database of a failover drill");
        execute(
            client,
            &format!("CREATE DATABASE {name} OWNER {name} TEMPLATE template0"),
        )
        .await?;
    }
    // The data subjects in this database are synthetic, so their erasures must not reach the
    // erasure journal in the bucket.
    let sql = format!(
        "ALTER DATABASE {name} SET {JOURNAL_RECIPIENT_SETTING} = ''; REVOKE ALL ON DATABASE {name} FROM PUBLIC"
    );
    execute(client, &sql).await
}

/// Drops the database, terminating its sessions, and then the role. A database of that name with
/// another owner is kept.
async fn drop_database(client: &Client, run: &str) -> anyhow::Result<()> {
    let state = query_run_state(client, run).await?;
    if !state.is_drill_role {
        return Ok(());
    }
    let name = escape_identifier(run);
    if state.database_exists {
        info!(run, "dropping the database of a finished failover drill");
        execute(client, &format!("DROP DATABASE {name} WITH (FORCE)")).await?;
    }
    shadow_workflow::drop_roles(client, run).await?;
    execute(client, &format!("DROP ROLE {name}")).await
}

async fn execute(client: &Client, sql: &str) -> anyhow::Result<()> {
    let result = client.batch_execute(sql).await;
    result.map_err(|e| redact_error(&e))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drill_database(run: &str, complete: bool) -> DrillDatabase {
        DrillDatabase {
            run: run.into(),
            complete,
            shadow_ready: false,
        }
    }

    #[test]
    fn creates_listed_and_drops_unlisted_databases() {
        let desired = ["drill-0000000a", "drill-0000000b", "drill-0000000c"].map(str::to_owned);
        let existing = [
            drill_database("drill-0000000a", true),
            drill_database("drill-0000000b", false),
            drill_database("drill-0000000d", true),
            drill_database("drill-0000000e", false),
        ];
        let changes = pending_changes(&existing, &desired, &[]);
        assert_eq!(changes.create, ["drill-0000000b", "drill-0000000c"]);
        assert_eq!(changes.remove, ["drill-0000000d", "drill-0000000e"]);
        // A database is reported only once it is complete, and until it is fully dropped.
        assert_eq!(
            reported_runs(&existing, &desired),
            ["drill-0000000a", "drill-0000000d", "drill-0000000e"]
        );
        assert_eq!(
            pending_changes(&existing[..1], &desired[..1], &[]),
            PendingChanges::default()
        );
    }

    #[test]
    fn ignores_names_that_are_not_drill_runs() {
        let store = |drills: &[&str]| -> PrivacyDataStore {
            serde_json::from_value(serde_json::json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": {"name": "s"},
                "spec": {"residencyPolicyRef": {"name": "p"}, "placement": [], "storage": {"size": "1Gi"}},
                "status": {"drills": drills},
            }))
            .unwrap()
        };
        let runs = desired_runs(&store(&["app", "drill-0badf00d", "drill-x", "postgres"]));
        assert_eq!(runs, ["drill-0badf00d"]);
    }
}
