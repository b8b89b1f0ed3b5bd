//! Provisions the databases, roles and privileges that privacy workflows need in this store. Runs
//! on the primary.
//!
//! The SQL for the ledger databases and roles comes from `domicile_ledger`, and [`grants`] manages
//! the workers' privileges on the application's tables. Reconciliation runs in a background task,
//! so a tick only starts it or collects its result. It runs when the desired state changes, and
//! periodically because tables can be created later. If nothing has changed, it costs a few
//! queries.
//!
//! The sessions commit locally and never wait for a standby. A ledger is never dropped, and
//! messages never contain row content.

pub mod access;
mod privileges;
mod related_tables;
pub mod tenants;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::FutureExt as _;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::Client;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::postgres::session::{Link, without_words};
use domicile_api::PrivacyDataStore;
use domicile_api::names::rights::{GROUP_ROLE, Role, database, role};
use domicile_api::privacy_data_store::{RightsAccess, RightsTrouble};
use domicile_ledger::{Migrated, migrate, roles};

/// Interval between reconciliations if nothing has changed. A table that was dropped and recreated
/// has lost its grants.
const AGAIN: Duration = Duration::from_secs(60);
/// The interval while there are warnings, such as a missing table that may be created at any time.
const AGAIN_INCOMPLETE: Duration = Duration::from_secs(30);
/// The interval while a workflow has a schema pattern. Its erasures fail until a new tenant's
/// tables are granted.
const TENANT_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The delay after the first failure. It doubles with each further failure.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Number of consecutive failures after which the error is reported to the workflows. A single
/// failure may be due to a failover.
const TOLD_AFTER: u32 = 3;
const LIMIT: Duration = Duration::from_secs(180);
const CONNECT: Duration = Duration::from_secs(5);
/// The CRD schema's limit for a status message.
const MESSAGE_MAX: usize = 512;
/// Server-side timeouts, so that a statement that the client has abandoned ends too.
const OPTIONS: &str = "-c statement_timeout=60s -c idle_in_transaction_session_timeout=60s";

/// The access that workflows need in this store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedRights {
    /// The application's database.
    pub database: String,
    /// What each workflow needs.
    pub workflows: Vec<RightsAccess>,
}

impl WantedRights {
    /// Reads the desired access from the store's status.
    #[must_use]
    pub fn of(store: &PrivacyDataStore) -> Self {
        let status = store.status.as_ref();
        let mut workflows = status.map(|s| s.rights.clone()).unwrap_or_default();
        // A drill's shadow workflow has no tables in the application's database and no ledger of
        // its own. See `drills`.
        workflows.retain(|w| well_formed(&w.workflow) && !w.drill);
        // The API server keeps entries in insertion order. Sort them, so that the order does not
        // count as a change.
        workflows.sort_by(|a, b| a.workflow.cmp(&b.workflow));
        Self {
            database: store.spec.database.name.clone(),
            workflows,
        }
    }
}

/// Validates a workflow name, from which role names are derived. The CRD schema rejects invalid
/// names, but an object may predate the schema.
fn well_formed(workflow: &str) -> bool {
    let first = workflow
        .bytes()
        .next()
        .is_some_and(|b| b.is_ascii_lowercase());
    let rest = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    first && workflow.len() <= 40 && workflow.bytes().all(rest)
}

/// The address of the local PostgreSQL server's Unix socket.
#[derive(Clone, Debug)]
pub struct PostgresSocket {
    /// The directory that contains the socket.
    pub run: PathBuf,
    pub port: u16,
}

/// Reconciles [`DesiredAccess`] in the background. The state is discarded when PostgreSQL stops, so
/// a new primary reconciles everything again.
#[derive(Debug, Default)]
pub struct RightsKeeper {
    done: Option<(WantedRights, Instant)>,
    work: Option<(
        WantedRights,
        AbortOnDropHandle<anyhow::Result<Shortcomings>>,
    )>,
    failures: u32,
    not_before: Option<Instant>,
    words: Vec<String>,
    troubles: Vec<RightsTrouble>,
}

/// The warnings and problems that remain after a successful reconciliation.
#[derive(Debug, Default)]
struct Shortcomings {
    /// Messages for the administrator, in addition to `problems`.
    words: Vec<String>,
    /// What is missing, by workflow.
    troubles: Vec<RightsTrouble>,
}

/// Builds a problem entry for the status, and truncates `message` to the schema's limit.
fn trouble(workflow: &str, blocks: bool, message: &str) -> RightsTrouble {
    RightsTrouble {
        workflow: workflow.to_owned(),
        message: message.chars().take(MESSAGE_MAX).collect(),
        blocks,
    }
}

impl RightsKeeper {
    /// Returns the messages for the administrator.
    #[must_use]
    pub fn words(&self) -> &[String] {
        &self.words
    }

    /// Returns the problems to report, by workflow.
    #[must_use]
    pub fn troubles(&self) -> &[RightsTrouble] {
        &self.troubles
    }

    /// Collects a finished reconciliation, and starts a new one if it is due.
    pub fn turn(&mut self, wanted: &WantedRights, socket: &PostgresSocket, now: Instant) {
        self.collect(now);
        if self.work.is_none() && self.due(wanted, now) {
            let (wanted, socket) = (wanted.clone(), socket.clone());
            let work = make(wanted.clone(), socket);
            let work = async move {
                let limited = tokio::time::timeout(LIMIT, work).await;
                limited
                    .with_context(|| format!("timed out after {LIMIT:?}"))
                    .and_then(|done| done)
            };
            self.work = Some((wanted, AbortOnDropHandle::new(tokio::spawn(work))));
        }
    }

    fn due(&self, wanted: &WantedRights, now: Instant) -> bool {
        if self.not_before.is_some_and(|at| now < at) {
            return false;
        }
        match &self.done {
            None => true,
            Some((done, _)) if done != wanted => true,
            // No workflow needs access, and the earlier access has been revoked.
            Some(_) if wanted.workflows.is_empty() => false,
            Some((_, at)) => {
                let mut tables = wanted.workflows.iter().flat_map(|w| &w.tables);
                let pause = if tables.any(tenants::has_pattern) {
                    TENANT_POLL_INTERVAL
                } else if self.words.is_empty() {
                    AGAIN
                } else {
                    AGAIN_INCOMPLETE
                };
                now.saturating_duration_since(*at) >= pause
            }
        }
    }

    fn collect(&mut self, now: Instant) {
        let Some((wanted, work)) = self.work.take_if(|(_, work)| work.is_finished()) else {
            return;
        };
        let outcome = match work.now_or_never() {
            Some(Ok(outcome)) => outcome,
            _ => Err(anyhow::anyhow!("the background task exited unexpectedly")),
        };
        match outcome {
            Ok(found) => {
                let of = |t: &RightsTrouble| format!("workflow {}: {}", t.workflow, t.message);
                let mut words = found.words;
                words.extend(found.troubles.iter().map(of));
                self.troubles = found.troubles;
                if words != self.words {
                    words.iter().for_each(|w| warn!("{w}"));
                }
                self.words = words;
                self.done = Some((wanted, now));
                (self.failures, self.not_before) = (0, None);
            }
            Err(e) => {
                let words = format!("failed to prepare the store for privacy requests: {e:#}");
                if self.words.first() != Some(&words) {
                    warn!("{words}");
                }
                if self.failures.saturating_add(1) >= TOLD_AFTER {
                    let why = format!("failed to prepare the store for privacy requests: {e:#}");
                    let all = wanted.workflows.iter();
                    self.troubles = all.map(|w| trouble(&w.workflow, true, &why)).collect();
                }
                self.words = vec![words];
                let pause = PAUSE
                    .saturating_mul(1 << self.failures.min(8))
                    .min(PAUSE_MAX);
                self.failures = self.failures.saturating_add(1);
                self.not_before = Some(now + pause);
            }
        }
    }
}

async fn connect(socket: &PostgresSocket, database: &str) -> anyhow::Result<Link> {
    Link::connect(&socket.run, socket.port, database, OPTIONS, CONNECT)
        .await
        .with_context(|| format!("failed to connect to database {database}"))
}

/// Sets up the roles and ledgers, disables unused roles, and reconciles the privileges.
async fn make(wanted: WantedRights, socket: PostgresSocket) -> anyhow::Result<Shortcomings> {
    let mut found = Shortcomings::default();
    let link = connect(&socket, "postgres").await?;
    for workflow in &wanted.workflows {
        let name = &workflow.workflow;
        if workflow.ledger {
            roles::prepare(&link.client, name)
                .await
                .with_context(|| format!("failed to set up the roles of workflow {name}"))?;
        } else {
            execute(&link.client, &roles::roles(name))
                .await
                .with_context(|| format!("failed to set up the roles of workflow {name}"))?;
        }
    }
    let members = retire(&link.client, &wanted).await?;
    drop(link);
    for workflow in wanted.workflows.iter().filter(|w| w.ledger) {
        let name = &workflow.workflow;
        let mut link = connect(&socket, &database(name)).await?;
        let migrated = migrate(&mut link.client, name).await;
        match migrated.with_context(|| format!("failed to migrate the ledger of workflow {name}"))? {
            Migrated::Current => {}
            Migrated::From(version) => {
                info!(workflow = %name, from = version, "migrated the ledger schema");
            }
            Migrated::Newer(version) => found.words.push(format!(
                "the ledger of workflow {name} has schema version {version}, which comes from a newer Domicile release but is \
                 compatible with this one"
            )),
        }
    }
    // This also runs if no workflow needs access, to revoke earlier grants.
    if !members.is_empty() {
        let mut link = connect(&socket, &wanted.database).await?;
        let missing = access::apply(&mut link.client, &wanted, &members).await;
        found.troubles =
            missing.context("failed to grant privileges on the application's tables")?;
    }
    Ok(found)
}

/// Disables login for the workflow roles that are no longer needed, and terminates their sessions.
/// Returns all existing workflow roles.
async fn retire(client: &Client, wanted: &WantedRights) -> anyhow::Result<BTreeSet<String>> {
    let all = client
        .query(
            "SELECT m.rolname::text, m.rolcanlogin FROM pg_auth_members a \
             JOIN pg_roles g ON g.oid = a.roleid JOIN pg_roles m ON m.oid = a.member WHERE g.rolname = $1::text::name",
            &[&GROUP_ROLE],
        )
        .await
        .map_err(|e| without_words(&e))?;
    let needed: BTreeSet<String> = wanted
        .workflows
        .iter()
        .flat_map(|w| Role::ALL.map(|who| role(&w.workflow, who)))
        .collect();
    let mut members = BTreeSet::new();
    for row in all {
        let name: String = row.try_get(0).map_err(|e| without_words(&e))?;
        let can_log_in: bool = row.try_get(1).map_err(|e| without_words(&e))?;
        if can_log_in && !needed.contains(&name) {
            info!(role = %name, "disabling login for a role that no workflow needs");
            let (quoted, literal) = (escape_identifier(&name), escape_literal(&name));
            let sql = format!(
                "ALTER ROLE {quoted} NOLOGIN; \
                 SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = {literal}::name"
            );
            execute(client, &sql).await?;
        }
        members.insert(name);
    }
    Ok(members)
}

/// Runs statements that return nothing.
async fn execute(client: &Client, sql: &str) -> anyhow::Result<()> {
    client
        .batch_execute(sql)
        .await
        .map_err(|e| without_words(&e))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(workflows: &[&str]) -> WantedRights {
        WantedRights {
            database: "app".into(),
            workflows: workflows
                .iter()
                .map(|w| RightsAccess {
                    workflow: (*w).into(),
                    ..RightsAccess::default()
                })
                .collect(),
        }
    }

    #[test]
    fn names_that_no_role_can_be_made_of_are_left_out() {
        for good in ["a", "consumers", "a-1"] {
            assert!(well_formed(good), "{good}");
        }
        for bad in ["", "A", "1a", "a\"b", "a'b", "a.b", &"a".repeat(41)] {
            assert!(!well_formed(bad), "{bad}");
        }
    }

    #[test]
    fn it_is_looked_at_again_when_something_changes_is_missing_or_time_has_passed() {
        let begin = Instant::now();
        let one = wanted(&["a"]);
        let mut keeper = RightsKeeper::default();
        assert!(keeper.due(&one, begin) && keeper.due(&wanted(&[]), begin));
        keeper.done = Some((one.clone(), begin));
        assert!(!keeper.due(&one, begin + AGAIN / 2));
        assert!(keeper.due(&one, begin + AGAIN));
        assert!(keeper.due(&wanted(&["a", "b"]), begin));
        keeper.words = vec!["a table is missing".into()];
        assert!(keeper.due(&one, begin + AGAIN_INCOMPLETE));
        keeper.not_before = Some(begin + AGAIN_INCOMPLETE * 2);
        assert!(!keeper.due(&one, begin + AGAIN_INCOMPLETE));
        let nothing = wanted(&[]);
        let keeper = RightsKeeper {
            done: Some((nothing.clone(), begin)),
            ..RightsKeeper::default()
        };
        assert!(!keeper.due(&nothing, begin + AGAIN * 2), "no resync without workflows");
    }
}
