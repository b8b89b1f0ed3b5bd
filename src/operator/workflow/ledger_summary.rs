//! Defines `LedgerSummary`, what the `RightsWorkflow` controller knows of a ledger, and
//! `LedgerState`, which tracks whether that summary is still current after failed reads.
//!
//! A summary holds counts, the names of targets and messages about them, and never personal data.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use jiff::civil::Date;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use domicile_api::rights_workflow::Backlog;
use domicile_ledger::{LedgerCounts, StepCount};
use domicile_requests::content_scan::ScanStatus;
use domicile_requests::model::{Finding, Severity};
use domicile_requests::view::FailureSummary;

/// The number of consecutive failed reads after which the previous result is stale. Fewer are
/// tolerated because a failover takes about a second.
pub const FAILURE_THRESHOLD: u32 = 3;

/// The result of one read of a ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LedgerSummary {
    /// The content scans, without their progress.
    pub scans: Vec<ScanStatus>,
    /// The number of open requests.
    pub open: i64,
    /// The number of open requests that are past their legal deadline.
    pub overdue: i64,
    /// The earliest legal deadline, in whole seconds.
    pub nearest_deadline: Option<Timestamp>,
    /// The days whose daily encryption keys open requests still need.
    pub epochs: BTreeSet<Date>,
    /// Whether the ledger has no requests, open or closed, and no record of erased data subjects.
    pub empty: bool,
    /// Whether the ledger has no opt-out and no record of an erased data subject.
    pub suppresses_nobody: bool,
    /// When the latest legal hold was placed, even if it has been released.
    pub last_hold_at: Option<Timestamp>,
    /// When the latest active hold was placed.
    pub last_active_hold_at: Option<Timestamp>,
    /// The time of the read, by the ledger's clock.
    pub read_at: Timestamp,
    /// Whether any request matched no data and needs a manual review.
    pub in_review: bool,
    /// The targets that are failing for all requests, as reported by the workers.
    pub failing: Vec<TargetFailure>,
    /// The targets that are failing for some requests.
    pub partially_failing: Vec<TargetFailure>,
    /// The targets that have unfinished steps.
    pub pending_targets: BTreeSet<String>,
    /// The steps that wait for a target or a worker, for each of the ledger's queues that has any.
    pub pending_steps: Vec<PendingSteps>,
    /// The revision of the merged targets in a ledger that several Kubernetes clusters share.
    pub revision: Option<i64>,
    /// The rules digest of each target in such a ledger, by target name.
    pub rules_digests: Option<BTreeMap<String, String>>,
    /// Why the operator failed to update the targets or key fingerprints in such a ledger.
    pub sync_error: Option<String>,
    /// The targets that were removed from the spec while requests still wait for them.
    pub retired: BTreeSet<String>,
    /// The targets whose residual copies are past their date, each with the cause and the remedy.
    pub overdue_residue: BTreeMap<String, String>,
    /// What the workers found when they checked the erasure rules against each target, as (target
    /// name, finding).
    pub findings: BTreeSet<(String, Finding)>,
    /// The digest of the rules that workers have checked, by target name.
    pub checked_rules: BTreeMap<String, String>,
    /// The hash of the identifier of each SQL target's server, by target name.
    pub servers: BTreeMap<String, String>,
    /// The regions whose workers found omissions (personal data that no erasure rule covers).
    /// `None` if no request is blocked by an omission.
    pub omission_regions: Option<BTreeSet<String>>,
}

/// The failure of a target that requests are waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetFailure {
    pub target: String,
    /// The error category.
    pub reason: String,
    /// A message that describes the error and the remedy.
    pub detail: String,
}

/// The unfinished steps of one queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingSteps {
    pub target: String,
    pub nearest_deadline: Option<Timestamp>,
    /// The error category, if the target is blocked for all requests.
    pub target_failure: Option<String>,
    /// Whether some steps have failed, or the check of the rules predicts that they will.
    pub is_failing: bool,
    /// Whether the target was removed from the spec.
    pub is_retired: bool,
}

fn list_pending_steps(counts: &LedgerCounts) -> Vec<PendingSteps> {
    let fails_check = |target: &str| {
        let mut findings = counts.findings.iter();
        findings.any(|f| f.target == target && f.finding.severity == Severity::Blocking)
    };
    let queues = counts.steps.iter();
    queues
        .filter(|s| s.retired || s.ready + s.leased + s.waiting + s.settling > 0)
        .map(|s| PendingSteps {
            target: s.target.clone(),
            nearest_deadline: s.nearest_deadline,
            target_failure: s.target_failure.as_ref().map(|f| f.reason.clone()),
            is_failing: s.failing > 0 || fails_check(&s.target),
            is_retired: s.retired,
        })
        .collect()
}

impl From<&LedgerCounts> for LedgerSummary {
    fn from(counts: &LedgerCounts) -> Self {
        let to_i64 = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        let nearest = counts.nearest_deadline();
        let to_failure = |target: &str, failure: &FailureSummary| TargetFailure {
            target: target.to_owned(),
            reason: failure.reason.clone(),
            detail: failure.detail.clone(),
        };
        // Only the name of a removed target is needed.
        let (retired, current): (Vec<&StepCount>, Vec<_>) =
            counts.steps.iter().partition(|s| s.retired);
        let collect_failures = |failure: fn(&StepCount) -> Option<&FailureSummary>| {
            let failures = current.iter();
            let failures = failures.filter_map(|s| Some(to_failure(&s.target, failure(s)?)));
            let mut failures: Vec<TargetFailure> = failures.collect();
            // A target whose regions changed has several entries.
            failures.dedup();
            failures
        };
        let pending = current
            .iter()
            .filter(|s| s.parked + s.ready + s.leased + s.waiting + s.settling > 0);
        let omissions = counts.findings.iter();
        let omissions = omissions.filter(|f| f.finding.severity == Severity::Omission);
        Self {
            omission_regions: (counts.held > 0)
                .then(|| omissions.map(|f| f.region.clone()).collect()),
            open: to_i64(counts.open()),
            overdue: to_i64(counts.requests.iter().map(|r| r.overdue).sum()),
            nearest_deadline: nearest.and_then(|t| Timestamp::from_second(t.as_second()).ok()),
            epochs: counts.epochs.iter().copied().collect(),
            empty: counts.empty,
            suppresses_nobody: counts.suppresses_nobody,
            last_hold_at: counts.last_hold_at,
            last_active_hold_at: counts.last_active_hold_at,
            read_at: counts.at,
            in_review: counts.nobody_found() > 0,
            failing: collect_failures(|s| s.target_failure.as_ref()),
            partially_failing: collect_failures(|s| {
                s.last_failure
                    .as_ref()
                    .filter(|_| s.target_failure.is_none())
            }),
            pending_targets: pending.map(|s| s.target.clone()).collect(),
            pending_steps: list_pending_steps(counts),
            checked_rules: counts.checked.clone(),
            servers: counts.servers.clone(),
            overdue_residue: counts.overdue_residue.clone(),
            revision: None,
            rules_digests: None,
            sync_error: None,
            scans: counts
                .scans
                .iter()
                .map(|scan| ScanStatus {
                    current: None,
                    ..scan.clone()
                })
                .collect(),
            retired: retired.iter().map(|s| s.target.clone()).collect(),
            // The set deduplicates identical findings from several regions.
            findings: counts
                .findings
                .iter()
                .map(|f| (f.target.clone(), f.finding.clone()))
                .collect(),
        }
    }
}

/// Converts a ledger summary to `status.backlog`.
#[must_use]
pub fn backlog_from_summary(summary: &LedgerSummary) -> Backlog {
    Backlog {
        open: summary.open,
        nearest_deadline: summary.nearest_deadline.map(Time),
        // Only requests that are already overdue. `assess` adds the forecast.
        projected_late: summary.overdue,
    }
}

/// Why a ledger could not be read. The message appears in the workflow's status, so it is a fixed
/// text that never quotes the database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LedgerReadError(pub &'static str);

/// The last known state of a ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LedgerState {
    /// The ledger has not been read yet.
    #[default]
    Unread,
    /// The ledger was read successfully within about the last 30 seconds.
    Known(LedgerSummary),
    /// The ledger cannot be read.
    Failed {
        cause: &'static str,
        /// The result of the last successful read.
        last: Option<LedgerSummary>,
    },
}

impl LedgerState {
    /// Returns the result of the last successful read, even if it is stale.
    #[must_use]
    pub fn summary(&self) -> Option<&LedgerSummary> {
        match self {
            Self::Unread => None,
            Self::Known(summary) => Some(summary),
            Self::Failed { last, .. } => last.as_ref(),
        }
    }

    /// Returns the state after a read attempt. `failures` is the number of consecutive failed
    /// attempts, including this one.
    #[must_use]
    pub fn after_attempt(
        self,
        attempt: Result<LedgerSummary, LedgerReadError>,
        failures: u32,
    ) -> Self {
        match (attempt, self) {
            (Ok(summary), _) => Self::Known(summary),
            (Err(_), Self::Known(summary)) if failures < FAILURE_THRESHOLD => Self::Known(summary),
            (Err(LedgerReadError(cause)), before) => Self::Failed {
                cause,
                last: before.summary().cloned(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn classifies_target_failures_from_ledger_counts() {
        let step = |target: &str, overrides: serde_json::Value| {
            let mut step = json!({
                "target": target, "regions": ["us-west"], "parked": 0, "ready": 1, "leased": 0, "waiting": 0, "settling": 0,
                "done": 0, "failing": 1, "raised": 0, "overdue": 0,
            });
            step.as_object_mut()
                .unwrap()
                .extend(overrides.as_object().unwrap().clone());
            step
        };
        let failure = json!({ "reason": "refused", "detail": "connection refused" });
        let finding = |region: &str| json!({ "target": "a", "region": region, "weight": "leaves-out", "detail": "view v" });
        let mut counts: LedgerCounts = serde_json::from_value(json!({
            "at": "2027-01-01T00:00:00Z", "epochs": [], "empty": false,
            "requests": [{ "state": "in-review", "count": 1, "overdue": 0, "within_day": 0, "within_week": 0, "within_month": 1 }],
            "steps": [
                step("a", json!({ "last_failure": failure })),
                step("b", json!({ "last_failure": failure, "held_up": failure })),
                step("old", json!({ "last_failure": failure, "retired": true })),
            ],
            "findings": [finding("us-west"), finding("us-east")],
        }))
        .unwrap();
        let summary = LedgerSummary::from(&counts);
        let names = |failures: &[TargetFailure]| {
            failures
                .iter()
                .map(|f| f.target.clone())
                .collect::<Vec<_>>()
        };
        assert!(summary.in_review && summary.open == 1);
        assert_eq!(names(&summary.partially_failing), ["a"]);
        assert_eq!(names(&summary.failing), ["b"]);
        assert!(summary.pending_targets.iter().eq(["a", "b"]));
        assert_eq!(summary.retired, ["old".to_owned()].into());
        assert_eq!(
            summary.findings.len(),
            1,
            "identical findings of two regions are deduplicated"
        );
        assert_eq!(summary.omission_regions, None);
        counts.held = 1;
        let both = ["us-east", "us-west"].map(str::to_owned);
        assert_eq!(
            LedgerSummary::from(&counts).omission_regions,
            Some(both.into())
        );
    }
}
