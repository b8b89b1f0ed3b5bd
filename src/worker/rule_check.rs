//! Periodically checks the rules of a target system, and reports the findings to the ledger. Rules
//! are the configured entries that select a data subject's data.
//!
//! The check finds unusable rules early, before they make a request miss its deadline. It also
//! finds omissions (data that no rule covers), which keep requests open until the user covers or
//! accepts them. Once a problem is fixed, the target's failed steps (one per request) are retried
//! immediately.
//!
//! The checker runs alongside the target's loops, which wait only for the first check. A check
//! never queries a data subject's data. The checker also reports how long the target keeps erased
//! data, which the ledger compares with the dates that it has given.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::bisection::FailureScope;
use super::breaker::MAX_LOGIN_RETRY_INTERVAL;
use super::clock::BootInstant;
use super::guards::check_url;
use super::maintenance;
use super::metrics::Metrics;
use super::step_outcome::failure_scope;
use domicile_connectors::accounts::ambiguity::AccountRules;
use domicile_connectors::guards::TargetVersion;
use domicile_connectors::late_rules::RuleDependencies;
use domicile_connectors::target_check::{TargetChecker, TargetContext, is_transient};
use domicile_connectors::{Connector, FailureReason, TargetError};
use domicile_ledger::{Ledger, LedgerError, UPDATE_BATCH_SIZE};
use domicile_requests::model::{Finding, Severity, UNCHECKED_DATA_MAP};
use domicile_requests::residue::{ResidueBound, ResiduePlace};
use domicile_requests::workflow_file::{System, Target, Workflow};

/// Approximate interval between checks. Unchanged findings are reported to the ledger again after
/// this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Interval while there is a problem, so that a fix is noticed quickly. Also the minimum interval
/// for requested checks.
const MIN_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval to which checks back off when a problem persists, because each check puts load on
/// the target.
const MAX_FAILING_INTERVAL: Duration = Duration::from_secs(30);
/// The interval grows by [`MIN_CHECK_INTERVAL`] after each run of this many failing checks.
const CHECKS_PER_INTERVAL_INCREASE: u32 = 60;
/// Minimum interval between two readings of the target's residue bounds.
const RESIDUE_READ_INTERVAL: Duration = Duration::from_secs(600);
/// How often the credential files are checked for changes.
const CREDENTIALS_POLL_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the loops wait for the first check. A target that cannot be checked must not block
/// requests forever.
const FIRST_CHECK_WAIT: Duration = Duration::from_secs(60);
/// How long a loop waits for the scan of a changed target.
const RESCAN_WAIT: Duration = Duration::from_secs(60);
/// Delay before reporting again if the ledger does not know this version of the rules yet.
const REPORT_RETRY_DELAY: Duration = Duration::from_millis(100);
const FIRST_REPORT_ATTEMPTS: u32 = 50;
/// Maximum number of transactions for rescheduling failed steps, which covers a million steps. Any
/// others are retried at their scheduled time.
const MAX_RESCHEDULE_CALLS: u32 = 500;
/// The number of successful checks after startup that always reschedule failed steps. The rules may
/// be new, and other workers can keep failing steps with the old rules for up to a minute.
const STARTUP_CHECKS: u32 = 2;
/// Minimum interval between immediate retries of failed steps after target-wide failures. It limits
/// the retries for a flapping target.
const TARGET_FAILURE_COOLDOWN: Duration = Duration::from_secs(5);
/// Minimum interval between immediate retries after failures that one data subject may have caused.
/// A subject that always fails must not be retried each time another subject succeeds.
const SUBJECT_FAILURE_COOLDOWN: Duration = Duration::from_secs(300);

/// Notifications between a target's loops and its rule checker.
#[derive(Debug, Default)]
pub struct CheckerSignals {
    /// From the loop: the target is failing, so check the rules now.
    pub check_rules: Notify,
    /// From the loop: the target has recovered, so retry its failed steps now.
    pub retry_failed: Notify,
    /// From the checker: a problem may have been fixed, so the loop can stop waiting.
    pub maybe_fixed: Notify,
    /// From the checker: the state of a SQL target whose findings the ledger has. A part that the
    /// ledger does not know yet is empty.
    pub scanned: watch::Sender<TargetVersion>,
    /// From the checker, before `scanned`.
    pub dependencies: watch::Sender<Arc<RuleDependencies>>,
    /// From the checker, before `scanned`.
    pub accounts: watch::Sender<Arc<AccountRules>>,
}

impl CheckerSignals {
    /// Requests a check and waits for it, unless one has already replaced the `outdated` version.
    pub async fn rescan(&self, outdated: &TargetVersion, stop: &CancellationToken) {
        let mut scans = self.scanned.subscribe();
        if *scans.borrow_and_update() == *outdated {
            self.check_rules.notify_one();
            let scan = tokio::time::timeout(RESCAN_WAIT, scans.changed());
            stop.run_until_cancelled(scan).await;
        }
    }

    /// Publishes a `version` whose system the ledger knows. Its schema counts only if `is_scanned`.
    fn publish_version(&self, mut version: TargetVersion, is_scanned: bool) {
        if !is_scanned {
            if self.scanned.borrow().system == version.system {
                return;
            }
            version.schema.clear();
        }
        self.scanned.send_replace(version);
    }
}

/// Becomes true once the ledger has the target's findings, or once a check has failed. Until then,
/// a request could finish despite an unreported omission.
pub type RulesChecked = watch::Receiver<bool>;

/// Waits for the first rule check, for at most `FIRST_CHECK_WAIT`.
pub async fn wait_for_first_check(mut checked: RulesChecked, stop: &CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        // If the sender has been dropped, there is nothing to wait for.
        _ = tokio::time::timeout(FIRST_CHECK_WAIT, checked.wait_for(|checked| *checked)) => {}
    }
}

/// Returns whether to retry failed steps immediately after the target recovers from a failure with
/// `reason`. `since_last` is the time since this was last done.
#[must_use]
pub fn should_reschedule(reason: FailureReason, since_last: Option<Duration>) -> bool {
    let cooldown = match failure_scope(reason) {
        FailureScope::Target => TARGET_FAILURE_COOLDOWN,
        FailureScope::TargetOrSubject => SUBJECT_FAILURE_COOLDOWN,
    };
    since_last.is_none_or(|since_last| since_last >= cooldown)
}

/// Checks the rules of one target.
pub struct RuleChecker {
    pub target: Target,
    /// `spec.resolve` can change while the target stays the same.
    pub workflow: watch::Receiver<Workflow>,
    /// The [digest](Target::rules_digest) of the target's rules.
    pub rules_digest: Arc<str>,
    pub region: Arc<str>,
    /// Directory with the target's credentials, if it has any.
    pub credentials_dir: PathBuf,
    pub ledger: Ledger,
    pub connector: Arc<dyn Connector>,
    pub metrics: Arc<Metrics>,
    pub signals: Arc<CheckerSignals>,
    /// The sending side of [`RulesChecked`].
    pub rules_checked: watch::Sender<bool>,
}

impl RuleChecker {
    /// Checks the rules periodically until the future is dropped.
    pub async fn run(self) {
        let has_data_map = self.target.system.sql_rules().is_some();
        let mut history = CheckHistory {
            has_data_map,
            ignored_failure: has_data_map,
            ..CheckHistory::default()
        };
        let mut reported: Option<(Vec<Finding>, BootInstant)> = None;
        let mut reschedule_pending = false;
        let mut residue_read_at = None;
        let mut checker = TargetChecker::default();
        // These need no schema, and erasures at such a target can start before a check has finished.
        if let System::MongoDb { erase } = &self.target.system {
            checker.dependencies = Arc::new(RuleDependencies::of_collections(erase));
            self.signals
                .dependencies
                .send_replace(checker.dependencies.clone());
        }
        loop {
            let mut version = None;
            let result =
                tokio::time::timeout(CHECK_TIMEOUT, self.check(&mut checker, &mut version)).await;
            let timed_out = |_| {
                let seconds = CHECK_TIMEOUT.as_secs();
                let message =
                    format!("timed out after {seconds}s checking the rules against the target");
                Err(TargetError::new(FailureReason::Timeout, message))
            };
            let result = result.unwrap_or_else(timed_out);
            let is_scanned = result.is_ok();
            self.signals
                .dependencies
                .send_replace(checker.dependencies.clone());
            self.signals.accounts.send_replace(checker.accounts.clone());
            let is_identified =
                (is_scanned || version.is_some()) && self.report_system(version.as_ref()).await;
            if let Some(id) = &checker.server_id {
                let result = self.ledger.report_server(&self.target.name, id).await;
                self.record_call_result("report", &result);
            }
            if !is_scanned && !has_data_map {
                // Unblock the loops, so that the waiting steps report the error immediately.
                self.rules_checked.send_replace(true);
            }
            let update = history.record(result);
            let now = BootInstant::now();
            let is_current = |(findings, at): &(Vec<Finding>, BootInstant)| {
                *findings == history.findings && now.duration_since(*at) < CHECK_INTERVAL
            };
            let mut has_new_findings = false;
            if history.has_result && !reported.as_ref().is_some_and(is_current) {
                has_new_findings = reported
                    .as_ref()
                    .is_none_or(|(old, _)| *old != history.findings);
                if has_new_findings {
                    self.log_blocking_findings(&history.findings);
                }
                let accepted = self.report(&history.findings).await;
                if accepted && !checker.tables.is_empty() {
                    let result = self
                        .ledger
                        .publish_data_map(&self.target.name, &checker.tables)
                        .await;
                    self.record_call_result("report", &result);
                }
                reported = accepted.then(|| (history.findings.clone(), now));
            }
            if reported.is_some() {
                if let Some(version) = version.filter(|_| is_identified) {
                    self.signals.publish_version(version, is_scanned);
                }
                self.rules_checked.send_replace(true);
                if has_new_findings {
                    maintenance::resume_held_requests(&self.ledger).await;
                }
            }
            reschedule_pending |= update.maybe_fixed;
            if reschedule_pending {
                reschedule_pending = !self.reschedule_failed_steps().await;
            }
            if is_scanned {
                self.report_residue(&mut residue_read_at).await;
            }
            let up_to_date = !reschedule_pending && (reported.is_some() || !history.has_result);
            let delay = if up_to_date {
                update.delay
            } else {
                MIN_CHECK_INTERVAL
            };
            self.wait_for_next_check(delay.mul_f64(0.75 + rand::random::<f64>() / 4.0))
                .await;
        }
    }

    /// Reads `version` first, so that a migration during the check makes it outdated.
    async fn check(
        &self,
        checker: &mut TargetChecker,
        version: &mut Option<TargetVersion>,
    ) -> Result<Vec<Finding>, TargetError> {
        *version = self.connector.read_version().await?;
        let workflow = self.workflow.borrow().clone();
        checker.neighbor_tables = self.neighbor_tables();
        let context = TargetContext {
            target: &self.target,
            resolution: workflow.resolve.as_ref(),
            all_targets: &workflow.targets,
        };
        let findings = checker
            .check(&*self.connector, context, version.as_ref())
            .await?;
        // The scan of a new database counts only with the tables that other workflows erase there.
        check_url(&workflow, &self.target.name, &self.credentials_dir)?;
        Ok(findings)
    }

    fn neighbor_tables(&self) -> BTreeSet<String> {
        let workflow = self.workflow.borrow();
        let tables = workflow.sharing.neighbor_tables.get(&self.target.name);
        tables.cloned().unwrap_or_default()
    }

    /// Reports which system the target leads to, and returns whether the call succeeded. A target
    /// without a `version` is identified by the address in its URL, if it has one.
    async fn report_system(&self, version: Option<&TargetVersion>) -> bool {
        let address = || {
            let url = std::fs::read_to_string(self.credentials_dir.join("url")).ok()?;
            let (_, rest) = url.trim().split_once("://")?;
            Some(rest.rsplit('@').next()?.split('?').next()?.to_owned())
        };
        let Some(identity) = version
            .map(|version| version.system.clone())
            .or_else(address)
        else {
            return true;
        };
        // Workers with different Secrets may reach one system at different addresses.
        let source = {
            let (workflow, mount) = (
                self.workflow.borrow(),
                self.credentials_dir
                    .parent()
                    .unwrap_or(&self.credentials_dir),
            );
            format!(
                "{} {} {}",
                workflow.cluster.as_deref().unwrap_or_default(),
                self.region,
                mount.display()
            )
        };
        let name = &self.target.name;
        let resolves = self.workflow.borrow().resolve_target() == Some(name);
        let result = self
            .ledger
            .report_system(name, &source, &identity, resolves)
            .await;
        self.record_call_result("report", &result)
    }

    /// Reports the findings to the ledger, and returns whether the ledger accepted them.
    async fn report(&self, findings: &[Finding]) -> bool {
        let already_checked = *self.rules_checked.borrow();
        for _ in 0..if already_checked {
            1
        } else {
            FIRST_REPORT_ATTEMPTS
        } {
            let (target, rules) = (&self.target.name, &self.rules_digest);
            let call = self
                .ledger
                .report_findings(target, &self.region, rules, findings);
            match call.await {
                Ok(true) => return true,
                // The ledger has a different version of the rules. At startup, another task is
                // about to publish this version. Later, it means that there is a newer version,
                // which this worker will load.
                Ok(false) => tokio::time::sleep(REPORT_RETRY_DELAY).await,
                Err(error) => return self.record_call_result("report", &Err(error)),
            }
        }
        false
    }

    /// Reads and reports the target's residue bounds, unless the last reading is recent. A report
    /// that the ledger does not accept is repeated with the next check.
    async fn report_residue(&self, read_at: &mut Option<BootInstant>) {
        let now = BootInstant::now();
        if read_at.is_some_and(|at| now.duration_since(at) < RESIDUE_READ_INTERVAL) {
            return;
        }
        *read_at = Some(now);
        let read = tokio::time::timeout(CHECK_TIMEOUT, self.connector.read_residue_bounds()).await;
        let mut bounds = match read {
            Ok(Ok(bounds)) => bounds,
            Ok(Err(error)) => {
                warn!(detail = %error.detail, "failed to read the target's retention settings");
                return;
            }
            Err(_) => {
                warn!("timed out reading the target's retention settings");
                return;
            }
        };
        bounds.extend(self.connector.residue().map(|residue| {
            let cause = format!(
                "residueDays is now {}, more than when the date was given; wait, or make the copies expire sooner and lower residueDays",
                residue.days
            );
            ResidueBound::in_days(ResiduePlace::Declared, Some(residue.days), cause)
        }));
        let result = self
            .ledger
            .report_residue_bounds(&self.target, &bounds)
            .await;
        *read_at = (result == Ok(true)).then_some(now);
        self.record_call_result("report", &result.map(drop));
    }

    /// Waits until `delay` has passed, a check is requested, or the credentials change.
    async fn wait_for_next_check(&self, delay: Duration) {
        let credentials = self.credentials_fingerprint();
        let neighbor_tables = self.neighbor_tables();
        let started_at = BootInstant::now();
        loop {
            let remaining = delay.saturating_sub(BootInstant::now().duration_since(started_at));
            if remaining.is_zero() {
                return;
            }
            tokio::select! {
                () = self.signals.check_rules.notified() => {
                    tokio::time::sleep(MIN_CHECK_INTERVAL.saturating_sub(BootInstant::now().duration_since(started_at))).await;
                    return;
                }
                () = self.signals.retry_failed.notified() => {
                    self.reschedule_failed_steps().await;
                }
                () = tokio::time::sleep(remaining.min(CREDENTIALS_POLL_INTERVAL)) => {}
            }
            if self.neighbor_tables() != neighbor_tables {
                return;
            }
            if self.credentials_fingerprint() != credentials {
                self.signals.maybe_fixed.notify_one();
                return;
            }
        }
    }

    /// Returns `(inode, ctime seconds, ctime nanoseconds)` of each credential file, without reading
    /// its contents.
    fn credentials_fingerprint(&self) -> [Option<(u64, i64, i64)>; 2] {
        ["url", "ca.crt"].map(|name| {
            let file = std::fs::metadata(self.credentials_dir.join(name)).ok()?;
            Some((file.ino(), file.ctime(), file.ctime_nsec()))
        })
    }

    fn log_blocking_findings(&self, findings: &[Finding]) {
        for Finding { detail, .. } in findings.iter().filter(|f| f.severity == Severity::Blocking) {
            warn!(%detail, "the target's rules cannot be applied");
        }
    }

    /// Reschedules the target's failed steps for an immediate retry, and returns whether the ledger
    /// calls succeeded.
    async fn reschedule_failed_steps(&self) -> bool {
        let mut total = 0;
        for _ in 0..MAX_RESCHEDULE_CALLS {
            match self.ledger.retry_failed_steps(&self.target.name).await {
                Ok(rescheduled) => {
                    total += rescheduled;
                    if rescheduled < UPDATE_BATCH_SIZE {
                        break;
                    }
                }
                Err(error) => return self.record_call_result("hurry", &Err(error)),
            }
        }
        if total > 0 {
            info!(
                steps = total,
                "rescheduled the target's failed steps for an immediate retry"
            );
        }
        self.signals.maybe_fixed.notify_one();
        true
    }

    /// Logs and counts a failed ledger call, and returns whether the call succeeded.
    fn record_call_result(&self, call: &'static str, result: &Result<(), LedgerError>) -> bool {
        if let Err(error) = result {
            self.metrics
                .for_target(&self.target, &self.region)
                .record_ledger_error(call);
            debug!(%error, call, "ledger call failed");
        }
        result.is_ok()
    }
}

/// The state accumulated over all checks so far.
#[derive(Debug, Default)]
struct CheckHistory {
    findings: Vec<Finding>,
    /// Whether any check has produced a result to report.
    has_result: bool,
    /// The number of checks that completed without an error.
    completed_checks: u32,
    /// The number of consecutive checks that found a problem.
    failing_streak: u32,
    /// A transient failure has been ignored since the last completed check.
    ignored_failure: bool,
    /// No request may close under a data map that was never compared with the database.
    has_data_map: bool,
}

/// The consequences of one check.
#[derive(Debug, PartialEq, Eq)]
struct CheckUpdate {
    /// Whether failed steps may succeed now.
    maybe_fixed: bool,
    /// The delay until the next check.
    delay: Duration,
}

impl CheckHistory {
    /// Stores the result of a check, and decides when to check next. An error counts as a blocking
    /// finding. Only the first transient error since the last completed check is ignored.
    fn record(&mut self, result: Result<Vec<Finding>, TargetError>) -> CheckUpdate {
        let (findings, maybe_fixed, delay) = match result {
            Ok(findings) => {
                let is_blocking = |finding: &&Finding| finding.severity == Severity::Blocking;
                let is_resolved = |old: &Finding| !findings.contains(old);
                let maybe_fixed = self.completed_checks < STARTUP_CHECKS
                    || self.findings.iter().filter(is_blocking).any(is_resolved);
                let has_blocking = findings.iter().any(|finding| is_blocking(&finding));
                self.completed_checks = self.completed_checks.saturating_add(1);
                self.ignored_failure = false;
                if !has_blocking {
                    self.failing_streak = 0;
                }
                (
                    findings,
                    maybe_fixed,
                    if has_blocking {
                        self.next_failing_interval()
                    } else {
                        CHECK_INTERVAL
                    },
                )
            }
            // Ignore a single transient failure, such as a server restart.
            Err(failure) if !self.ignored_failure && is_transient(failure.reason) => {
                self.ignored_failure = true;
                let (maybe_fixed, delay) = (false, MIN_CHECK_INTERVAL);
                return CheckUpdate { maybe_fixed, delay };
            }
            Err(failure) => {
                let delay = match failure.reason {
                    FailureReason::Credentials => MAX_LOGIN_RETRY_INTERVAL,
                    _ => self.next_failing_interval(),
                };
                let mut findings = vec![Finding::new(Severity::Blocking, failure.detail)];
                if self.has_data_map && self.completed_checks == 0 {
                    let detail = "the data map has not been compared with the database: see the workflow's TargetsReady condition";
                    // The scan gate stops erasures, whose steps then report the actual error.
                    let omission = Finding::new(Severity::Omission, detail);
                    findings.push(omission.with_object(UNCHECKED_DATA_MAP));
                }
                (findings, false, delay)
            }
        };
        self.has_result = true;
        self.findings = findings;
        CheckUpdate { maybe_fixed, delay }
    }

    fn next_failing_interval(&mut self) -> Duration {
        let delay = MIN_CHECK_INTERVAL
            .saturating_mul(1 + self.failing_streak / CHECKS_PER_INTERVAL_INCREASE)
            .min(MAX_FAILING_INTERVAL);
        self.failing_streak = self.failing_streak.saturating_add(1);
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(weight: Severity, detail: &str) -> Finding {
        Finding::new(weight, detail)
    }

    fn details(history: &CheckHistory) -> Vec<&str> {
        history.findings.iter().map(|f| f.detail.as_str()).collect()
    }

    fn update(maybe_fixed: bool, delay: Duration) -> CheckUpdate {
        CheckUpdate { maybe_fixed, delay }
    }

    #[test]
    fn resolved_finding_triggers_immediate_retry() {
        let mut history = CheckHistory::default();
        let missing = || finding(Severity::Blocking, "table a isn't there");
        let advice = || finding(Severity::Advice, "an index would help");
        for _ in 0..STARTUP_CHECKS {
            assert_eq!(
                history.record(Ok(vec![missing()])),
                update(true, MIN_CHECK_INTERVAL)
            );
        }
        assert_eq!(
            history.record(Ok(vec![missing()])),
            update(false, MIN_CHECK_INTERVAL)
        );
        let another = finding(Severity::Blocking, "table a lacks column b");
        assert_eq!(
            history.record(Ok(vec![another])),
            update(true, MIN_CHECK_INTERVAL)
        );
        assert_eq!(
            history.record(Ok(vec![advice()])),
            update(true, CHECK_INTERVAL)
        );
        assert_eq!(
            history.record(Ok(Vec::new())),
            update(false, CHECK_INTERVAL)
        );
        // The problem persists for hours.
        for _ in 0..1_000 {
            history.record(Ok(vec![missing()]));
        }
        assert_eq!(
            history.record(Ok(vec![missing()])),
            update(false, MAX_FAILING_INTERVAL)
        );
        assert_eq!(history.record(Ok(Vec::new())), update(true, CHECK_INTERVAL));
        assert_eq!(
            history.record(Ok(vec![missing()])),
            update(false, MIN_CHECK_INTERVAL)
        );
    }

    #[test]
    fn persistent_check_failure_becomes_finding() {
        let mut history = CheckHistory::default();
        let unreachable_target = || {
            Err(TargetError::new(
                FailureReason::Unreachable,
                "nobody answers",
            ))
        };
        for _ in 0..STARTUP_CHECKS {
            history.record(Ok(Vec::new()));
        }
        assert_eq!(
            history.record(unreachable_target()),
            update(false, MIN_CHECK_INTERVAL)
        );
        assert_eq!(details(&history), [""; 0]);
        assert_eq!(
            history.record(unreachable_target()),
            update(false, MIN_CHECK_INTERVAL)
        );
        assert_eq!(details(&history), ["nobody answers"]);
        assert_eq!(history.record(Ok(Vec::new())), update(true, CHECK_INTERVAL));

        // Rejected credentials need an administrator, so they are reported immediately. Retries are
        // slow enough to avoid an account lockout.
        let refused = Err(TargetError::new(FailureReason::Credentials, "no password"));
        assert_eq!(
            history.record(refused),
            update(false, MAX_LOGIN_RETRY_INTERVAL)
        );
        assert_eq!(details(&history), ["no password"]);
    }

    #[test]
    fn reschedule_cooldown_is_longer_if_subject_may_be_at_fault() {
        let ago = |seconds| Some(Duration::from_secs(seconds));
        assert!(
            should_reschedule(FailureReason::Unreachable, None)
                && should_reschedule(FailureReason::Refused, None)
        );
        assert!(should_reschedule(FailureReason::Unreachable, ago(6)));
        assert!(!should_reschedule(FailureReason::Refused, ago(6)));
        assert!(!should_reschedule(FailureReason::Unreachable, ago(1)));
    }
}
