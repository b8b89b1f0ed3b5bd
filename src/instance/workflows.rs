//! Provisions the databases, roles and privileges that each workflow needs in this store. This
//! module runs in the primary's instance manager. A store is a replicated PostgreSQL cluster. A
//! workflow is a `RightsWorkflow`, which processes erasure and access requests.
//!
//! A workflow keeps its requests in its ledger, and its workers erase rows from the application's
//! tables. This module reads the access that each workflow needs from the store's `status.rights`,
//! and reports failures in this instance's `rightsTroubles`.
//!
//! The SQL for the ledger databases and roles comes from `domicile_ledger`. The child modules
//! handle the workers' privileges on the application's tables:
//!
//! - [`grants`]: applies the privileges in one transaction
//! - `privileges`: computes the `GRANT` and `REVOKE` statements
//! - `related_tables`: adds read access to tables that foreign keys link to the listed ones
//! - `tenants`: expands wildcards that match one schema per tenant
//!
//! Reconciliation is a background task, which the manager's loop only starts and collects. The task
//! runs when the desired state changes, and periodically because tables can be created later. If
//! nothing has changed, it costs a few queries.
//!
//! Provisioning transactions do not wait for a standby. A ledger is never dropped, and
//! messages never contain row content.

pub mod grants;
mod privileges;
mod related_tables;
pub mod tenants;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use futures::FutureExt as _;
use jiff::Timestamp;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::Client;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::journal_schema::{additional, adoption};
use super::postgres::session::{LocalConnection, PostgresSocket, execute, redact_error};
use domicile_api::PrivacyDataStore;
use domicile_api::names::rights::{GROUP_ROLE, database, scanner};
use domicile_api::privacy_data_store::{
    Durability, LastFailover, RightsAccess, RightsTrouble, failover_reasons,
};
use domicile_ledger::suppression::mark_incomplete;
use domicile_ledger::{MigrationOutcome, migrate, roles};
use domicile_shared::backoff::Backoff;

/// Interval between reconciliations if nothing has changed. A table that was dropped and recreated
/// has lost its grants.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// The interval while there are warnings, such as a missing table that may be created at any time.
const INCOMPLETE_RESYNC_INTERVAL: Duration = Duration::from_secs(30);
/// The interval while a workflow has a schema pattern (a wildcard that matches one schema per
/// tenant). Its erasures fail until a new tenant's tables are granted.
const TENANT_POLL_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(60));
/// Number of consecutive failures after which the error is reported to the workflows. A single
/// failure may be due to a failover.
const REPORT_AFTER_FAILURES: u32 = 3;
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(180);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The CRD schema's limit for a status message.
const MAX_MESSAGE_CHARS: usize = 512;
/// Server-side timeouts, so that a statement that the client has abandoned ends too.
const SESSION_OPTIONS: &str = "-c statement_timeout=60s -c idle_in_transaction_session_timeout=60s";

/// The access that workflows need in this store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredAccess {
    /// The application's database.
    pub database: String,
    /// What each workflow needs.
    pub workflows: Vec<RightsAccess>,
    /// When a failover may last have lost commits, and with them opt-outs.
    pub commits_lost_at: Option<Timestamp>,
    /// Whether the application's database is closed for an import.
    pub is_importing: bool,
}

impl DesiredAccess {
    /// Until the cutover, workers erase only at the source, whose next update would undo an erasure here.
    #[must_use]
    pub fn during_import(mut self, is_importing: bool) -> Self {
        for workflow in self.workflows.iter_mut().filter(|_| is_importing) {
            workflow.tables.clear();
        }
        Self {
            is_importing,
            ..self
        }
    }

    fn scanners(&self) -> impl Iterator<Item = String> {
        self.workflows
            .iter()
            .filter(|w| w.content_scan)
            .map(|w| scanner(&w.workflow))
    }

    /// Reads the desired access from the store's status.
    #[must_use]
    pub fn from_store(store: &PrivacyDataStore) -> Self {
        let status = store.status.as_ref();
        let mut workflows = status.map(|s| s.rights.clone()).unwrap_or_default();
        // A shadow workflow (the temporary copy that a failover drill tests with) has no tables in
        // the application's database and no ledger of its own. See `drills`.
        workflows.retain(|w| is_valid_workflow_name(&w.workflow) && !w.drill);
        // The API server keeps entries in insertion order. Sort them, so that the order does not
        // count as a change.
        workflows.sort_by(|a, b| a.workflow.cmp(&b.workflow));
        Self {
            database: store.spec.database.name.clone(),
            is_importing: false,
            workflows,
            commits_lost_at: status
                .and_then(|s| commits_lost_at(s.last_failover.as_ref()?, store.spec.durability)),
        }
    }
}

/// Returns the time of a failover after which acknowledged commits may be missing.
fn commits_lost_at(failover: &LastFailover, durability: Durability) -> Option<Timestamp> {
    let may_have_lost = match failover.reason.as_str() {
        failover_reasons::BY_HAND => true,
        failover_reasons::PRIMARY_SILENT | failover_reasons::PRIMARY_DEAD => {
            durability == Durability::Preferred
                && failover.previous_primary.as_ref() != Some(&failover.primary)
        }
        _ => false,
    };
    let at = failover
        .elected_at
        .as_ref()
        .or(failover.promoted_at.as_ref())?;
    may_have_lost.then_some(at.0)
}

/// Validates a workflow name, from which role names are derived. The CRD schema rejects invalid
/// names, but an object may predate the schema.
fn is_valid_workflow_name(workflow: &str) -> bool {
    let starts_with_letter = workflow
        .bytes()
        .next()
        .is_some_and(|b| b.is_ascii_lowercase());
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    starts_with_letter && workflow.len() <= 40 && workflow.bytes().all(is_allowed)
}

/// Reconciles [`DesiredAccess`] in the background. The state is discarded when PostgreSQL stops, so
/// a new primary reconciles everything again.
#[derive(Debug, Default)]
pub struct WorkflowProvisioner {
    /// The access that the last successful reconciliation applied, and when its result was
    /// collected.
    last_applied: Option<(DesiredAccess, Instant)>,
    /// The running task, and the access that it applies.
    task: Option<(
        DesiredAccess,
        AbortOnDropHandle<anyhow::Result<ReconcileReport>>,
    )>,
    failed_attempts: u32,
    retry_at: Option<Instant>,
    warnings: Vec<String>,
    problems: Vec<RightsTrouble>,
    security_findings: Option<Vec<String>>,
}

/// The warnings and problems that remain after a successful reconciliation.
#[derive(Debug, Default)]
struct ReconcileReport {
    /// Messages for the administrator, in addition to `problems`.
    warnings: Vec<String>,
    /// What is missing, by workflow.
    problems: Vec<RightsTrouble>,
    security_findings: Vec<String>,
}

/// Builds a problem entry for the status, and truncates `message` to the schema's limit. `blocks`
/// is whether the problem blocks all of the workflow's requests.
fn workflow_problem(workflow: &str, blocks: bool, message: &str) -> RightsTrouble {
    RightsTrouble {
        workflow: workflow.to_owned(),
        message: message.chars().take(MAX_MESSAGE_CHARS).collect(),
        blocks,
    }
}

impl WorkflowProvisioner {
    /// Returns the messages for the administrator.
    #[must_use]
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns the problems to report, by workflow.
    #[must_use]
    pub fn problems(&self) -> &[RightsTrouble] {
        &self.problems
    }

    /// Returns what weakens the erasure journal's protection, or `None` before the first check.
    #[must_use]
    pub fn security_findings(&self) -> Option<Vec<String>> {
        self.security_findings.clone()
    }

    /// Collects a finished reconciliation, and starts a new one if it is due.
    pub fn tick(&mut self, desired: &DesiredAccess, socket: &PostgresSocket, now: Instant) {
        self.collect_finished(now);
        if self.task.is_none() && self.is_due(desired, now) {
            let (desired, socket) = (desired.clone(), socket.clone());
            let task = Box::pin(reconcile(desired.clone(), socket));
            let task = async move {
                let timed = tokio::time::timeout(RECONCILE_TIMEOUT, task).await;
                timed
                    .with_context(|| format!("timed out after {RECONCILE_TIMEOUT:?}"))
                    .and_then(|result| result)
            };
            self.task = Some((desired, AbortOnDropHandle::new(tokio::spawn(task))));
        }
    }

    fn is_due(&self, desired: &DesiredAccess, now: Instant) -> bool {
        if self.retry_at.is_some_and(|at| now < at) {
            return false;
        }
        match &self.last_applied {
            None => true,
            Some((applied, _)) if applied != desired => true,
            Some((_, at)) => {
                let mut tables = desired.workflows.iter().flat_map(|w| &w.tables);
                let interval = if tables.any(tenants::has_pattern) {
                    TENANT_POLL_INTERVAL
                } else if self.warnings.is_empty() {
                    RESYNC_INTERVAL
                } else {
                    INCOMPLETE_RESYNC_INTERVAL
                };
                now.saturating_duration_since(*at) >= interval
            }
        }
    }

    fn collect_finished(&mut self, now: Instant) {
        let Some((desired, task)) = self.task.take_if(|(_, task)| task.is_finished()) else {
            return;
        };
        let outcome = match task.now_or_never() {
            Some(Ok(outcome)) => outcome,
            _ => Err(anyhow::anyhow!("the background task exited unexpectedly")),
        };
        match outcome {
            Ok(report) => {
                let describe =
                    |t: &RightsTrouble| format!("workflow {}: {}", t.workflow, t.message);
                let mut messages = report.warnings;
                messages.extend(report.problems.iter().map(describe));
                self.problems = report.problems;
                self.security_findings = Some(report.security_findings);
                if messages != self.warnings {
                    messages.iter().for_each(|w| warn!("{w}"));
                }
                self.warnings = messages;
                self.last_applied = Some((desired, now));
                (self.failed_attempts, self.retry_at) = (0, None);
            }
            Err(e) => {
                let messages = format!("failed to prepare the store for privacy requests: {e:#}");
                if self.warnings.first() != Some(&messages) {
                    warn!("{messages}");
                }
                if self.failed_attempts.saturating_add(1) >= REPORT_AFTER_FAILURES {
                    let message =
                        format!("failed to prepare the store for privacy requests: {e:#}");
                    let workflows = desired.workflows.iter();
                    self.problems = workflows
                        .map(|w| workflow_problem(&w.workflow, true, &message))
                        .collect();
                }
                self.warnings = vec![messages];
                self.failed_attempts = self.failed_attempts.saturating_add(1);
                self.retry_at = Some(now + RETRY_BACKOFF.delay_after(self.failed_attempts));
            }
        }
    }
}

async fn connect(socket: &PostgresSocket, database: &str) -> anyhow::Result<LocalConnection> {
    LocalConnection::connect(
        &socket.run_dir,
        socket.port,
        database,
        SESSION_OPTIONS,
        CONNECT_TIMEOUT,
    )
    .await
    .with_context(|| format!("failed to connect to database {database}"))
}

/// Sets up the roles and ledgers, disables unused roles, and reconciles the privileges.
async fn reconcile(
    desired: DesiredAccess,
    socket: PostgresSocket,
) -> anyhow::Result<ReconcileReport> {
    let mut report = ReconcileReport::default();
    let connection = connect(&socket, "postgres").await?;
    for workflow in &desired.workflows {
        let name = &workflow.workflow;
        if workflow.ledger {
            roles::ensure_roles_and_database(&connection.client, name, !workflow.ledger_login)
                .await
                .with_context(|| format!("failed to set up the roles of workflow {name}"))?;
        } else {
            execute(&connection.client, &roles::ensure_roles_sql(name))
                .await
                .with_context(|| format!("failed to set up the roles of workflow {name}"))?;
        }
    }
    for workflow in desired.workflows.iter().filter(|w| w.content_scan) {
        execute(
            &connection.client,
            &roles::ensure_scanner_sql(&workflow.workflow),
        )
        .await?;
    }
    let members = disable_unused_roles(&connection.client, &desired).await?;
    let candidates = additional::list_candidates(&connection.client).await?;
    drop(connection);
    for workflow in desired.workflows.iter().filter(|w| w.ledger) {
        let name = &workflow.workflow;
        let mut connection = connect(&socket, &database(name)).await?;
        let migrated = migrate(&mut connection.client, name).await;
        match migrated.with_context(|| format!("failed to migrate the ledger of workflow {name}"))? {
            MigrationOutcome::UpToDate => {}
            MigrationOutcome::UpgradedFrom(version) => {
                info!(workflow = %name, from = version, "migrated the ledger schema");
            }
            MigrationOutcome::Newer(version) => report.warnings.push(format!(
                "the ledger of workflow {name} has schema version {version}, which comes from a newer Domicile release but is \
                 compatible with this one"
            )),
        }
        if let Some(at) = desired.commits_lost_at {
            mark_incomplete(&connection.client, at).await?;
        }
    }
    if desired.is_importing {
        reconcile_additional_journals(&desired, &socket, candidates, &mut report).await;
        return Ok(report);
    }
    // This also runs if no workflow needs access, to revoke earlier grants and to check the journal.
    let mut connection = connect(&socket, &desired.database).await?;
    adoption::adopt_once(&mut connection.client, &socket, &desired.database).await?;
    let granted = grants::reconcile(&mut connection.client, &desired, &members).await;
    let granted = granted.context("failed to grant privileges on the application's tables")?;
    (report.problems, report.security_findings) = (granted.problems, granted.security_findings);
    for unused in members.iter().filter(|name| {
        name.ends_with("-scanner") && desired.scanners().all(|other| other != **name)
    }) {
        // If a user has granted it something else, the role stays, without a login.
        let _ = execute(
            &connection.client,
            &format!("DROP ROLE {}", escape_identifier(unused)),
        )
        .await;
    }
    drop(connection);
    reconcile_additional_journals(&desired, &socket, candidates, &mut report).await;
    Ok(report)
}

/// Sets up the erasure journals of additional databases, and revokes the access to those among `names`
/// from which no workflow erases any more.
async fn reconcile_additional_journals(
    desired: &DesiredAccess,
    socket: &PostgresSocket,
    mut names: BTreeSet<String>,
    report: &mut ReconcileReport,
) {
    let all = || {
        desired
            .workflows
            .iter()
            .flat_map(|w| w.databases.iter().map(move |access| (w, access)))
    };
    names.extend(all().map(|(_, access)| access.name.clone()));

    names.retain(|name| {
        *name != desired.database && !domicile_api::names::is_internal(name)
            || all().any(|(_, access)| access.name == *name)
    });
    // The status has room for only a few findings, so one database stands for all.
    let mut exposed = None;
    for name in names {
        let users = || all().filter(|(_, access)| access.name == name);
        let writers = BTreeSet::from_iter(users().map(|(_, access)| &access.role));
        let reconciled = async {
            additional::reconcile(&mut connect(socket, &name).await?.client, &writers).await
        };
        let message = match Box::pin(reconciled).await {
            Err(error) => {
                format!("failed to set up the erasure journal of database {name}: {error:#}")
            }
            Ok(restricted) => {
                if restricted.any_granted {
                    exposed.get_or_insert_with(|| name.clone());
                }
                if !restricted.any_blocked {
                    continue;
                }
                format!(
                    "erasures in database {name} fail, because the role in the target's URL cannot add erasure journal entries: use the \
                     owner's URL, or run GRANT USAGE ON SCHEMA domicile TO ROLE; GRANT INSERT (id, sealed), SELECT (id, object) ON \
                     domicile.erased TO ROLE"
                )
            }
        };
        report
            .problems
            .extend(users().map(|(w, _)| workflow_problem(&w.workflow, false, &message)));
    }
    report.security_findings.extend(exposed.map(|name| {
        format!(
            "a role without the owner's privileges can add erasure journal entries in database {name}, and so make a restore change \
             any table there: use the owner's URL in the target"
        )
    }));
}

/// Disables login for the workflow roles that are no longer needed, and terminates their sessions.
/// Returns all existing workflow roles.
async fn disable_unused_roles(
    client: &Client,
    desired: &DesiredAccess,
) -> anyhow::Result<BTreeSet<String>> {
    let rows = client
        .query(
            "SELECT m.rolname::text, m.rolcanlogin FROM pg_auth_members a \
             JOIN pg_roles g ON g.oid = a.roleid JOIN pg_roles m ON m.oid = a.member WHERE g.rolname = $1::text::name",
            &[&GROUP_ROLE],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    let needed: BTreeSet<String> = desired
        .workflows
        .iter()
        .flat_map(|w| roles::login_roles(&w.workflow))
        .chain(desired.scanners())
        .collect();
    let mut members = BTreeSet::new();
    for row in rows {
        let name: String = row.try_get(0).map_err(|e| redact_error(&e))?;
        let can_log_in: bool = row.try_get(1).map_err(|e| redact_error(&e))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn desired_access(workflows: &[&str]) -> DesiredAccess {
        DesiredAccess {
            is_importing: false,
            database: "app".into(),
            workflows: workflows
                .iter()
                .map(|w| RightsAccess {
                    workflow: (*w).into(),
                    ..RightsAccess::default()
                })
                .collect(),
            commits_lost_at: None,
        }
    }

    #[test]
    fn only_some_failovers_can_lose_commits() {
        for (reason, previous, expected) in [
            ("ByHand", "s-1", [true, true]),
            ("PrimaryDead", "s-1", [false, true]),
            ("PrimaryDead", "s-2", [false, false]),
            ("HandOver", "s-1", [false, false]),
        ] {
            let failover = serde_json::json!({
                "term": 2, "primary": "s-2", "previousPrimary": previous, "reason": reason, "electedAt": "2026-12-01T00:00:00.000000Z",
            });
            let failover = serde_json::from_value(failover).unwrap();
            let lost = [Durability::Required, Durability::Preferred]
                .map(|d| commits_lost_at(&failover, d).is_some());
            assert_eq!(lost, expected, "{reason} of {previous}");
        }
    }

    #[test]
    fn rejects_names_that_are_invalid_in_role_names() {
        for good in ["a", "consumers", "a-1"] {
            assert!(is_valid_workflow_name(good), "{good}");
        }
        for bad in ["", "A", "1a", "a\"b", "a'b", "a.b", &"a".repeat(41)] {
            assert!(!is_valid_workflow_name(bad), "{bad}");
        }
    }

    #[test]
    fn reconciles_on_change_or_after_resync_interval() {
        let start = Instant::now();
        let single = desired_access(&["a"]);
        let mut provisioner = WorkflowProvisioner::default();
        assert!(
            provisioner.is_due(&single, start) && provisioner.is_due(&desired_access(&[]), start)
        );
        provisioner.last_applied = Some((single.clone(), start));
        assert!(!provisioner.is_due(&single, start + RESYNC_INTERVAL / 2));
        assert!(provisioner.is_due(&single, start + RESYNC_INTERVAL));
        assert!(provisioner.is_due(&desired_access(&["a", "b"]), start));
        provisioner.warnings = vec!["a table is missing".into()];
        assert!(provisioner.is_due(&single, start + INCOMPLETE_RESYNC_INTERVAL));
        provisioner.retry_at = Some(start + INCOMPLETE_RESYNC_INTERVAL * 2);
        assert!(!provisioner.is_due(&single, start + INCOMPLETE_RESYNC_INTERVAL));
    }
}
