//! Creates and drops the databases of failover drills: one per run in the store's status, owned by
//! a role of the same name.
//!
//! A drill database that is no longer listed is dropped, even if an earlier primary created it or
//! it came from a restored backup. The work runs in a background task, which the manager's loop
//! only starts and collects. The existing databases are read with each poll of PostgreSQL, so there
//! is no state that another primary would lack.
//!
//! This module touches only roles in the drill group and the same-named databases that they own. It
//! never waits for a standby, and does nothing in a store without drills.
//!
//! # Cost of dropping a database
//! `DROP DATABASE` forces an immediate checkpoint: all dirty pages in `shared_buffers` are written
//! at once, and the next change to each page causes a full-page write. With the usual 128 MB, this
//! takes well under a second. With tens of gigabytes under heavy writes, commits slow down for
//! several seconds. It happens once per run, after the drill has finished measuring. Creating a
//! database needs no checkpoint, because the few files of `template0` are copied through the WAL.

pub mod twin;

use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::FutureExt as _;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::Client;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::postgres::session::{Link, Session, without_words};
use crate::postgres::settings::SEALED_FOR;
use crate::workflows::PostgresSocket;
use domicile_api::PrivacyDataStore;
use domicile_api::names::drills::{CONNECTIONS, GROUP_ROLE, is_run};
use domicile_api::names::rights::{Role, role};
use domicile_api::privacy_data_store::RightsAccess;

const PAUSE: Duration = Duration::from_secs(5);
const CONNECT: Duration = Duration::from_secs(5);
/// The timeout is long because a checkpoint is slow on a large, busy server. It is set on the
/// server so that an abandoned statement ends there too.
const OPTIONS: &str = "-c statement_timeout=300s";

/// A drill's role, and the state of its database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrillDatabase {
    /// Name of the run, of the role and of the database.
    pub run: String,
    /// Whether the database exists and `PUBLIC` has no access to it.
    pub complete: bool,
    /// Whether the database is ready for a shadow workflow.
    pub twin: bool,
}

/// Lists drills by their role, which is created first and dropped last. Revoking access from
/// `PUBLIC` is the last step of creation.
const THERE: &str = "SELECT DISTINCT m.rolname::text, EXISTS (SELECT FROM pg_database d \
      WHERE d.datname = m.rolname AND d.datdba = m.oid AND d.datacl IS NOT NULL), \
      ARRAY(SELECT x.grantee::regrole::text FROM pg_database d, aclexplode(d.datacl) x \
        WHERE d.datname = m.rolname AND d.datdba = m.oid AND x.privilege_type = 'CONNECT' AND x.grantee <> 0) \
    FROM pg_auth_members a JOIN pg_roles m ON m.oid = a.member \
    WHERE a.roleid = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name) ORDER BY 1";

/// Returns the drills that have a role or a database in PostgreSQL.
pub async fn read(session: &Session) -> anyhow::Result<Vec<DrillDatabase>> {
    let mut all = Vec::new();
    for row in session.ask(THERE, &[GROUP_ROLE]).await? {
        let run: String = row.try_get(0)?;
        if is_run(&run) {
            let complete = row.try_get(1)?;
            let enter: Vec<String> = row.try_get(2)?;
            let gateway = format!("\"{}\"", role(&run, Role::Gateway));
            let twin = enter.contains(&gateway);
            all.push(DrillDatabase {
                run,
                complete,
                twin,
            });
        }
    }
    Ok(all)
}

/// Returns the runs that the store's status lists.
#[must_use]
pub fn wanted(store: &PrivacyDataStore) -> Vec<String> {
    let mut runs = store.status.as_ref().map_or(vec![], |s| s.drills.clone());
    // The CRD schema rejects other names, but an object can predate the schema.
    runs.retain(|run| is_run(run));
    runs
}

/// Returns the runs to report as present. A database that is still being created is excluded, and
/// one that is being dropped is included.
#[must_use]
pub fn reported(there: &[DrillDatabase], wanted: &[String]) -> Vec<String> {
    there
        .iter()
        .filter(|d| d.complete || !wanted.contains(&d.run))
        .map(|d| d.run.clone())
        .collect()
}

/// The changes that are needed to reach the desired state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Due {
    make: Vec<String>,
    twins: Vec<RightsAccess>,
    remove: Vec<String>,
}

fn due(there: &[DrillDatabase], wanted: &[String], twins: &[RightsAccess]) -> Due {
    let has_twin = |run: &String| there.iter().any(|d| d.twin && d.run == *run);
    let complete = |run: &String| there.iter().any(|d| d.complete && d.run == *run);
    Due {
        make: wanted.iter().filter(|r| !complete(r)).cloned().collect(),
        twins: twins
            .iter()
            .filter(|t| !has_twin(&t.workflow))
            .cloned()
            .collect(),
        remove: there
            .iter()
            .filter(|d| !wanted.contains(&d.run))
            .map(|d| d.run.clone())
            .collect(),
    }
}

/// Creates and drops drill databases in a background task.
#[derive(Debug, Default)]
pub struct DrillKeeper {
    work: Option<AbortOnDropHandle<anyhow::Result<()>>>,
    not_before: Option<Instant>,
    trouble: Option<String>,
}

impl DrillKeeper {
    /// Returns why a database could not be created or dropped.
    #[must_use]
    pub fn trouble(&self) -> Option<&str> {
        self.trouble.as_deref()
    }

    /// Collects the result of a finished task, or starts a task if changes are pending.
    pub fn turn(
        &mut self,
        (wanted, twins): (&[String], &[RightsAccess]),
        there: &[DrillDatabase],
        socket: &PostgresSocket,
        now: Instant,
    ) {
        if let Some(work) = self.work.take_if(|work| work.is_finished()) {
            let done = match work.now_or_never() {
                Some(Ok(done)) => done,
                _ => Err(anyhow::anyhow!(
                    "the task that manages failover drill databases exited unexpectedly"
                )),
            };
            self.note(done, now);
            // `existing` may have been read before the task finished.
            return;
        }
        let due = due(there, wanted, twins);
        if due == Due::default() {
            self.trouble = None;
        } else if self.work.is_none() && self.not_before.is_none_or(|at| now >= at) {
            let work = carry_out(due, socket.clone());
            self.work = Some(AbortOnDropHandle::new(tokio::spawn(work)));
        }
    }

    fn note(&mut self, done: anyhow::Result<()>, now: Instant) {
        let trouble = done.err().map(|e| format!("{e:#}"));
        if let Some(words) = &trouble
            && self.trouble != trouble
        {
            warn!("{words}");
        }
        self.not_before = trouble.is_some().then(|| now + PAUSE);
        self.trouble = trouble;
    }
}

/// Applies all changes and returns the first error. One failure does not block the other changes.
async fn carry_out(due: Due, socket: PostgresSocket) -> anyhow::Result<()> {
    let link = Link::connect(&socket.run, socket.port, "postgres", OPTIONS, CONNECT);
    let link = link
        .await
        .context("failed to connect to PostgreSQL to manage failover drill databases")?;
    let mut done = Ok(());
    for run in &due.make {
        let made = make(&link.client, run).await;
        done = done
            .and(made.with_context(|| format!("failed to create failover drill database {run}")));
    }
    for twin in &due.twins {
        let made = twin::make(&link.client, &socket, twin).await;
        done = done.and(made.with_context(|| {
            let run = &twin.workflow;
            format!("failed to prepare failover drill database {run} for privacy requests")
        }));
    }
    for run in &due.remove {
        let dropped = remove(&link.client, run).await;
        done = done.and(dropped.with_context(|| {
            format!("failed to drop database or role {run} of a finished failover drill")
        }));
    }
    done
}

/// Selects whether the role is in the drill group, whether it exists at all, and whether it owns a
/// database of the same name.
const STATE: &str = "SELECT EXISTS (SELECT FROM pg_auth_members a JOIN pg_roles g ON g.oid = a.roleid \
        WHERE a.member = r.oid AND g.rolname = $2::text::name), r.oid IS NOT NULL, \
      EXISTS (SELECT FROM pg_database d WHERE d.datname = $1::text::name AND d.datdba = r.oid) \
    FROM (SELECT $1::text::name AS name) run LEFT JOIN pg_roles r ON r.rolname = run.name";

struct State {
    ours: bool,
    /// Whether a role of this name exists, even if it is not a drill's.
    role: bool,
    /// Whether the database exists and the role owns it.
    database: bool,
}

async fn state(client: &Client, run: &str) -> anyhow::Result<State> {
    let row = client.query_one(STATE, &[&run, &GROUP_ROLE]).await;
    let row = row.map_err(|e| without_words(&e))?;
    Ok(State {
        ours: row.try_get(0)?,
        role: row.try_get(1)?,
        database: row.try_get(2)?,
    })
}

/// Creates a run's role and database if they are missing. The role owns the database, which
/// identifies both as a drill's.
async fn make(client: &Client, run: &str) -> anyhow::Result<()> {
    let state = state(client, run).await?;
    anyhow::ensure!(
        state.ours || !state.role,
        "a role with this name already exists and does not belong to a drill"
    );
    let (name, group) = (escape_identifier(run), escape_identifier(GROUP_ROLE));
    if !state.role {
        let missing = format!(
            "BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = {}) THEN CREATE ROLE {group} NOLOGIN; END IF; END",
            escape_literal(GROUP_ROLE)
        );
        // A simple query runs as one transaction, so the role never exists outside the group.
        let sql = format!(
            "DO {}; CREATE ROLE {name} LOGIN PASSWORD NULL CONNECTION LIMIT {CONNECTIONS} IN ROLE {group}",
            escape_literal(&missing)
        );
        execute(client, &sql).await?;
    }
    if !state.database {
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
        "ALTER DATABASE {name} SET {SEALED_FOR} = ''; REVOKE ALL ON DATABASE {name} FROM PUBLIC"
    );
    execute(client, &sql).await
}

/// Drops the database, terminating its sessions, and then the role. A database of that name with
/// another owner is kept.
async fn remove(client: &Client, run: &str) -> anyhow::Result<()> {
    let state = state(client, run).await?;
    if !state.ours {
        return Ok(());
    }
    let name = escape_identifier(run);
    if state.database {
        info!(run, "dropping the database of a finished failover drill");
        execute(client, &format!("DROP DATABASE {name} WITH (FORCE)")).await?;
    }
    twin::remove(client, run).await?;
    execute(client, &format!("DROP ROLE {name}")).await
}

async fn execute(client: &Client, sql: &str) -> anyhow::Result<()> {
    let done = client.batch_execute(sql).await;
    done.map_err(|e| without_words(&e))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn there(run: &str, complete: bool) -> DrillDatabase {
        DrillDatabase {
            run: run.into(),
            complete,
            twin: false,
        }
    }

    #[test]
    fn what_is_named_is_made_and_what_is_not_is_dropped() {
        let wanted = ["drill-0000000a", "drill-0000000b", "drill-0000000c"].map(str::to_owned);
        let seen = [
            there("drill-0000000a", true),
            there("drill-0000000b", false),
            there("drill-0000000d", true),
            there("drill-0000000e", false),
        ];
        let todo = due(&seen, &wanted, &[]);
        assert_eq!(todo.make, ["drill-0000000b", "drill-0000000c"]);
        assert_eq!(todo.remove, ["drill-0000000d", "drill-0000000e"]);
        // A database is reported only once it is complete, and until it is fully dropped.
        assert_eq!(
            reported(&seen, &wanted),
            ["drill-0000000a", "drill-0000000d", "drill-0000000e"]
        );
        assert_eq!(due(&seen[..1], &wanted[..1], &[]), Due::default());
    }

    #[test]
    fn only_names_of_runs_are_wanted() {
        let store = |drills: &[&str]| -> PrivacyDataStore {
            serde_json::from_value(serde_json::json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": {"name": "s"},
                "spec": {"residencyPolicyRef": {"name": "p"}, "placement": [], "storage": {"size": "1Gi"}},
                "status": {"drills": drills},
            }))
            .unwrap()
        };
        let named = wanted(&store(&["app", "drill-0badf00d", "drill-x", "postgres"]));
        assert_eq!(named, ["drill-0badf00d"]);
    }
}
