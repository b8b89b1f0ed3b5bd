//! Periodically checks a target's rules against the target, and reports the findings to the ledger.
//!
//! Rules that cannot be applied are therefore noticed before a request misses its deadline, and no
//! request finishes despite an unaccepted omission. Once a problem is fixed, the target's failed
//! steps are retried immediately.
//!
//! The checker runs alongside the target's loops, which wait only for the first check. A check
//! never queries a data subject's data.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use super::breaker::PROBE_CREDENTIALS;
use super::clock::Moment;
use super::find_culprit::Scope;
use super::metrics::Metrics;
use super::step_outcome::scope;
use super::upkeep;
use domicile_connectors::{Connector, TargetError, FailureReason};
use domicile_ledger::model::{Finding, Severity};
use domicile_ledger::workflow_file::Target;
use domicile_ledger::{UPDATE_BATCH_SIZE, Ledger, LedgerError};

/// Approximate interval between checks. Unchanged findings are reported to the ledger again after
/// this time.
const EVERY: Duration = Duration::from_secs(60);
/// Interval while there is a problem, so that a fix is noticed quickly. Also the minimum interval
/// for requested checks.
const SOON: Duration = Duration::from_secs(5);
/// The interval to which checks back off when a problem persists, because each check puts load on
/// the target.
const LATER: Duration = Duration::from_secs(30);
/// The interval grows by [`MIN_CHECK_INTERVAL`] after each run of this many failing checks.
const PATIENCE: u32 = 60;
/// How often the credential files are checked for changes.
const GLANCE: Duration = Duration::from_secs(1);
const LONGEST: Duration = Duration::from_secs(60);
/// How long the loops wait for the first check. A target that cannot be checked must not block
/// requests forever.
const FIRST_LOOK: Duration = Duration::from_secs(60);
/// Delay before reporting again if the ledger does not know this version of the rules yet.
const UNKNOWN_YET: Duration = Duration::from_millis(100);
const FIRST_TRIES: u32 = 50;
/// Maximum number of transactions for rescheduling failed steps, which covers a million steps. Any
/// others are retried at their scheduled time.
const MOST_CALLS: u32 = 500;
/// The first checks that succeed always reschedule failed steps. The rules may be new, and other
/// workers can keep failing steps with the old rules for up to a minute.
const NEW: u32 = 2;
/// Minimum intervals between immediate retries for a flapping target: the first for target-wide
/// failures, the second for failures that a subject may have caused. Poison items must not be
/// retried each time another subject succeeds.
const HURRIES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(300));

/// Notifications between a target's erasure loop and its rule checker.
#[derive(Debug, Default)]
pub struct Signals {
    /// From the loop: the target is failing, so check the rules now.
    pub check_rules: Notify,
    /// From the loop: the target has recovered, so retry its failed steps now.
    pub hurry: Notify,
    /// From the checker: a problem may have been fixed, so the loop can stop waiting.
    pub mended: Notify,
}

/// Becomes true once the ledger has the target's findings, or once a check has failed. Until then,
/// a request could finish despite an unreported omission.
pub type Looked = watch::Receiver<bool>;

/// Waits for the first rule check, for at most [`FIRST_CHECK_WAIT`].
pub async fn first_look(mut looked: Looked, stop: &CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        // If the sender has been dropped, there is nothing to wait for.
        _ = tokio::time::timeout(FIRST_LOOK, looked.wait_for(|looked| *looked)) => {}
    }
}

/// Returns whether to retry failed steps immediately after the target recovers from a failure with
/// `reason`. `since_last` is the time since this was last done.
#[must_use]
pub fn may_hurry(failed: FailureReason, last: Option<Duration>) -> bool {
    let pause = match scope(failed) {
        Scope::Target => HURRIES.0,
        Scope::Either => HURRIES.1,
    };
    last.is_none_or(|last| last >= pause)
}

/// Checks the rules of one target.
pub struct Watch {
    pub target: Target,
    /// The [digest](Target::rules_digest) of the target's rules. `None` if the workflow has no
    /// revision, in which case the ledger does not track digests.
    pub rules: Option<Arc<str>>,
    pub region: Arc<str>,
    /// Directory with the target's credentials, if it has any.
    pub credentials: PathBuf,
    pub ledger: Ledger,
    pub connector: Arc<dyn Connector>,
    pub metrics: Arc<Metrics>,
    pub signals: Arc<Signals>,
    /// The sending side of [`RulesChecked`].
    pub looked: watch::Sender<bool>,
}

impl Watch {
    /// Checks the rules periodically until the future is dropped.
    pub async fn run(self) {
        let mut looks = Looks::default();
        let mut reported: Option<(Vec<Finding>, Moment)> = None;
        let mut owed = false;
        loop {
            let checked = tokio::time::timeout(LONGEST, self.connector.check()).await;
            let unheard = |_| {
                let seconds = LONGEST.as_secs();
                let message =
                    format!("timed out after {seconds}s checking the rules against the target");
                Err(TargetError::new(FailureReason::Timeout, message))
            };
            let checked = checked.unwrap_or_else(unheard);
            if checked.is_err() {
                // Unblock the loops: no request can finish at a failing target, and the waiting
                // steps should report the error immediately.
                self.looked.send_replace(true);
            }
            let news = looks.take(checked);
            let now = Moment::now();
            let current = |(findings, at): &(Vec<Finding>, Moment)| {
                *findings == looks.findings && now.since(*at) < EVERY
            };
            if looks.any && !reported.as_ref().is_some_and(current) {
                let news = reported
                    .as_ref()
                    .is_none_or(|(old, _)| *old != looks.findings);
                if news {
                    self.log(&looks.findings);
                }
                let heard = self.report(&looks.findings).await;
                reported = heard.then(|| (looks.findings.clone(), now));
                if heard && news {
                    upkeep::resume(&self.ledger).await;
                }
            }
            owed |= news.mended;
            if owed {
                owed = !self.hurry().await;
            }
            let done = !owed && (reported.is_some() || !looks.any);
            let pause = if done { news.pause } else { SOON };
            self.wait(pause.mul_f64(0.75 + rand::random::<f64>() / 4.0))
                .await;
        }
    }

    /// Reports the findings to the ledger, and returns whether the ledger accepted them.
    async fn report(&self, findings: &[Finding]) -> bool {
        let known = *self.looked.borrow();
        for _ in 0..if known { 1 } else { FIRST_TRIES } {
            let (target, rules) = (&self.target.name, self.rules.as_deref());
            let answer = self.ledger.report_findings(target, &self.region, rules, findings);
            match answer.await {
                Ok(true) => {
                    self.looked.send_replace(true);
                    return true;
                }
                // The ledger has a different version of the rules. At startup, another task is
                // about to publish this version. Later, it means that there is a newer version,
                // which this worker will load.
                Ok(false) => tokio::time::sleep(UNKNOWN_YET).await,
                Err(error) => return self.heard("report", &Err(error)),
            }
        }
        false
    }

    /// Waits until `delay` has passed, a check is requested, or the credentials change.
    async fn wait(&self, pause: Duration) {
        let credentials = self.fingerprint();
        let began = Moment::now();
        loop {
            let left = pause.saturating_sub(Moment::now().since(began));
            if left.is_zero() {
                return;
            }
            tokio::select! {
                () = self.signals.check_rules.notified() => {
                    tokio::time::sleep(SOON.saturating_sub(Moment::now().since(began))).await;
                    return;
                }
                () = self.signals.hurry.notified() => {
                    self.hurry().await;
                }
                () = tokio::time::sleep(left.min(GLANCE)) => {}
            }
            if self.fingerprint() != credentials {
                self.signals.mended.notify_one();
                return;
            }
        }
    }

    /// Returns the inode and change time of each credential file, without reading its contents.
    fn fingerprint(&self) -> [Option<(u64, i64, i64)>; 2] {
        ["url", "ca.crt"].map(|name| {
            let file = std::fs::metadata(self.credentials.join(name)).ok()?;
            Some((file.ino(), file.ctime(), file.ctime_nsec()))
        })
    }

    fn log(&self, findings: &[Finding]) {
        for Finding { detail, .. } in findings.iter().filter(|f| f.severity == Severity::Blocking) {
            warn!(%detail, "the target's rules cannot be applied");
        }
    }

    /// Reschedules the target's failed steps for an immediate retry, and returns whether the ledger
    /// calls succeeded.
    async fn hurry(&self) -> bool {
        let mut all = 0;
        for _ in 0..MOST_CALLS {
            match self.ledger.retry_failed_steps(&self.target.name).await {
                Ok(hurried) => {
                    all += hurried;
                    if hurried < UPDATE_BATCH_SIZE {
                        break;
                    }
                }
                Err(error) => return self.heard("hurry", &Err(error)),
            }
        }
        if all > 0 {
            info!(
                steps = all,
                "rescheduled the target's failed steps for an immediate retry"
            );
        }
        self.signals.mended.notify_one();
        true
    }

    /// Logs and counts a failed ledger call, and returns whether the call succeeded.
    fn heard(&self, call: &'static str, answer: &Result<(), LedgerError>) -> bool {
        if let Err(error) = answer {
            self.metrics
                .of(&self.target, &self.region)
                .ledger_error(call);
            debug!(%error, call, "ledger call failed");
        }
        answer.is_ok()
    }
}

/// The state accumulated over all checks so far.
#[derive(Debug, Default)]
struct Looks {
    findings: Vec<Finding>,
    /// Whether any check has produced a result to report.
    any: bool,
    /// The number of checks that completed without an error.
    read: u32,
    /// The number of consecutive checks that found a problem.
    wrong: u32,
    /// A transient failure has been ignored since the last completed check.
    missed: bool,
}

/// The consequences of one check.
#[derive(Debug, PartialEq, Eq)]
struct News {
    /// Whether failed steps may succeed now.
    mended: bool,
    /// The delay until the next check.
    pause: Duration,
}

impl Looks {
    fn take(&mut self, checked: Result<Vec<Finding>, TargetError>) -> News {
        let (findings, mended, pause) = match checked {
            Ok(findings) => {
                let fails = |finding: &&Finding| finding.severity == Severity::Blocking;
                let gone = |old: &Finding| !findings.contains(old);
                let mended = self.read < NEW || self.findings.iter().filter(fails).any(gone);
                let wrong = findings.iter().any(|finding| fails(&finding));
                self.read = self.read.saturating_add(1);
                self.missed = false;
                if !wrong {
                    self.wrong = 0;
                }
                (findings, mended, if wrong { self.soon() } else { EVERY })
            }
            // Ignore a single transient failure, such as a server restart.
            Err(failure) if !self.missed && passes(failure.reason) => {
                self.missed = true;
                let (mended, pause) = (false, SOON);
                return News { mended, pause };
            }
            Err(failure) => {
                let pause = match failure.reason {
                    FailureReason::Credentials => PROBE_CREDENTIALS,
                    _ => self.soon(),
                };
                let finding = Finding::new(Severity::Blocking, failure.detail);
                (vec![finding], false, pause)
            }
        };
        self.any = true;
        self.findings = findings;
        News { mended, pause }
    }

    fn soon(&mut self) -> Duration {
        let pause = SOON.saturating_mul(1 + self.wrong / PATIENCE).min(LATER);
        self.wrong = self.wrong.saturating_add(1);
        pause
    }
}

/// Returns whether a failure may resolve without intervention.
fn passes(reason: FailureReason) -> bool {
    match reason {
        FailureReason::Unreachable
        | FailureReason::Timeout
        | FailureReason::Locked
        | FailureReason::StillThere
        | FailureReason::Protocol => true,
        FailureReason::Credentials | FailureReason::Missing | FailureReason::Identifier | FailureReason::Refused => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finding(weight: Severity, detail: &str) -> Finding {
        Finding::new(weight, detail)
    }

    fn details(looks: &Looks) -> Vec<&str> {
        looks.findings.iter().map(|f| f.detail.as_str()).collect()
    }

    fn news(mended: bool, pause: Duration) -> News {
        News { mended, pause }
    }

    #[test]
    fn what_is_mended_is_tried_again_at_once() {
        let mut looks = Looks::default();
        let missing = || finding(Severity::Blocking, "table a isn't there");
        let advice = || finding(Severity::Advice, "an index would help");
        for _ in 0..NEW {
            assert_eq!(looks.take(Ok(vec![missing()])), news(true, SOON));
        }
        assert_eq!(looks.take(Ok(vec![missing()])), news(false, SOON));
        let another = finding(Severity::Blocking, "table a lacks column b");
        assert_eq!(looks.take(Ok(vec![another])), news(true, SOON));
        assert_eq!(looks.take(Ok(vec![advice()])), news(true, EVERY));
        assert_eq!(looks.take(Ok(Vec::new())), news(false, EVERY));
        // The problem persists for hours.
        for _ in 0..1_000 {
            looks.take(Ok(vec![missing()]));
        }
        assert_eq!(looks.take(Ok(vec![missing()])), news(false, LATER));
        assert_eq!(looks.take(Ok(Vec::new())), news(true, EVERY));
        assert_eq!(looks.take(Ok(vec![missing()])), news(false, SOON));
    }

    #[test]
    fn a_target_that_cant_be_looked_at_is_a_finding_if_it_lasts() {
        let mut looks = Looks::default();
        let away = || Err(TargetError::new(FailureReason::Unreachable, "nobody answers"));
        for _ in 0..NEW {
            looks.take(Ok(Vec::new()));
        }
        assert_eq!(looks.take(away()), news(false, SOON));
        assert_eq!(details(&looks), [""; 0]);
        assert_eq!(looks.take(away()), news(false, SOON));
        assert_eq!(details(&looks), ["nobody answers"]);
        assert_eq!(looks.take(Ok(Vec::new())), news(true, EVERY));

        // Rejected credentials need an administrator, so they are reported immediately. Retries are
        // slow enough to avoid an account lockout.
        let refused = Err(TargetError::new(FailureReason::Credentials, "no password"));
        assert_eq!(looks.take(refused), news(false, PROBE_CREDENTIALS));
        assert_eq!(details(&looks), ["no password"]);
    }

    #[test]
    fn who_may_be_to_blame_isnt_tried_whenever_somebody_else_succeeds() {
        let ago = |seconds| Some(Duration::from_secs(seconds));
        assert!(may_hurry(FailureReason::Unreachable, None) && may_hurry(FailureReason::Refused, None));
        assert!(may_hurry(FailureReason::Unreachable, ago(6)));
        assert!(!may_hurry(FailureReason::Refused, ago(6)));
        assert!(!may_hurry(FailureReason::Unreachable, ago(1)));
    }
}
