//! Defines the aggregate statistics on privacy requests that the gateway's `GET /v1/counts` and
//! `kubectl domicile requests` report.
//!
//! A finding is a problem with the rules that select a data subject's data in a target, such as an
//! omission (data that no rule covers). Some JSON names are unusual: `weight` is a severity,
//! `raised` counts urgent failing steps, and `ended` counts finished requests.
//!
//! Other Domicile versions also deserialize these types, so every field that is added must be
//! optional or have a default.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Acceptance, HeldUp};
use crate::validate::wire_name;
use domicile_ledger::{ClosedCount, KindCount, LedgerCounts, RequestCount, RuleFinding, StepCount};
use domicile_requests::content_scan::ScanStatus;
use domicile_requests::model::Severity;

/// Statistics on the workflow's requests.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Counts)]
pub struct RequestCounts {
    /// When the statistics were collected, according to the ledger's clock.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The number of unfinished requests.
    pub open: u64,
    /// The earliest legal deadline of any unfinished request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub nearest_deadline: Option<Timestamp>,
    /// Unfinished requests, by state.
    pub requests: Vec<StateCounts>,
    /// Unfinished requests other than deletions, by kind and state.
    #[serde(default)]
    pub others: Vec<KindCounts>,
    /// Requests that finished in the last 24 hours, by final state.
    #[serde(default)]
    pub ended: Vec<FinishedCounts>,
    /// The steps of unfinished requests, by target.
    pub targets: Vec<TargetCounts>,
    /// The number of requests that are complete in every target but held in review, because the workflow's rules do not cover some data.
    #[serde(default)]
    pub held: u64,
    /// Problems that workers found when checking the rules against the targets.
    #[serde(default)]
    pub findings: Vec<RuleFindingSummary>,
    /// For metrics. `/v1/scans` serves them.
    #[serde(skip)]
    pub scans: Vec<ScanStatus>,
    /// For metrics: the targets whose residual copies are past their date.
    #[serde(skip)]
    pub overdue_residue: Vec<String>,
}

impl RequestCounts {
    /// Returns the number of corrections and opt-outs that are waiting for a user to carry them
    /// out.
    #[must_use]
    pub fn awaiting_manual_execution(&self) -> u64 {
        let matching = self.others.iter();
        let matching = matching.filter(|o| o.state == "in-review" && o.kind != "access");
        matching.map(|o| o.count).sum()
    }

    /// Returns the number of requests that are in review because no target had data on the data
    /// subject.
    #[must_use]
    pub fn awaiting_no_match_review(&self) -> u64 {
        self.count_in_state("in-review")
            .saturating_sub(self.awaiting_manual_execution() + self.held)
    }

    /// Returns the number of requests in the given non-terminal state.
    #[must_use]
    pub fn count_in_state(&self, state: &str) -> u64 {
        let matching = self.requests.iter().filter(|r| r.state == state);
        matching.map(|r| r.count).sum()
    }
}

/// The number of requests of one kind in one state.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = KindCounts)]
pub struct KindCounts {
    /// The request kind: `access`, `correction` or `opt-out`.
    #[schema(example = "access")]
    pub kind: String,
    /// The request state.
    #[schema(example = "ready")]
    pub state: String,
    /// The number of requests.
    pub count: u64,
    /// The number of requests that are past their deadline.
    pub overdue: u64,
}

/// The number of unfinished requests in one state.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = StateCounts)]
pub struct StateCounts {
    /// The request state.
    pub state: String,
    /// The number of requests.
    pub count: u64,
    /// The number of requests that are past their deadline.
    pub overdue: u64,
    /// The number of requests that are due within 24 hours, including overdue requests.
    pub within_day: u64,
    /// The number of requests that are due within 7 days, including overdue requests.
    pub within_week: u64,
    /// The number of requests that are due within 30 days, including overdue requests.
    pub within_month: u64,
}

/// The number of requests that finished in one final state.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = EndedCounts)]
pub struct FinishedCounts {
    /// The final state: `closed`, `nobody-found`, `withdrawn`, `unreadable` or `expired`.
    #[schema(example = "closed")]
    pub state: String,
    /// The number of requests.
    pub count: u64,
}

/// A problem with a target's rules.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Finding)]
pub struct RuleFindingSummary {
    /// The target name.
    pub target: String,
    /// The region of the worker that reported the finding.
    pub region: String,
    /// The severity: `fails` (requests cannot complete in this target), `leaves-out` (personal data may remain because no rule covers it)
    /// or `advice` (a recommendation).
    #[schema(example = "leaves-out")]
    pub weight: String,
    /// For severity `leaves-out`, the name of the omission, as used in the workflow's `spec.acceptedOmissions`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "audit.orders_history")]
    pub about: Option<String>,
    /// A description of the problem, with the affected object and the remedy.
    pub detail: String,
    /// The justification, if the omission was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub accepted: Option<Acceptance>,
}

impl RuleFindingSummary {
    /// Returns whether the finding needs action. A finding needs action until a user accepts it.
    /// Findings of severity `advice` need no action.
    #[must_use]
    pub fn needs_action(&self) -> bool {
        self.weight != "advice" && self.accepted.is_none()
    }
}

/// Step counts for one target, over all unfinished requests.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = TargetCounts)]
pub struct TargetCounts {
    /// The target name.
    pub target: String,
    /// The regions whose workers may process these steps.
    pub regions: Vec<String>,
    /// True if the steps are exports for access requests rather than erasures.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub exports: bool,
    /// `resolve` (identity resolution), `opt-out` or `correct`. Omitted for erasures and exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub operation: Option<String>,
    /// True for a manual target, whose steps are completed by staff.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub manual: bool,
    /// The number of steps that cannot start yet, for example because their request awaits approval.
    pub parked: u64,
    /// The number of steps that are waiting for a worker.
    pub ready: u64,
    /// The number of steps that a worker is processing.
    pub leased: u64,
    /// The number of steps that failed and will be retried.
    pub waiting: u64,
    /// The number of steps whose data was erased and that await a second verification.
    pub settling: u64,
    /// The number of completed steps whose request is not yet finished.
    pub done: u64,
    /// The number of steps that have failed and are not yet complete. If the target itself is failing, all its pending steps count.
    pub failing: u64,
    /// The number of failing steps that are urgent, because less than 20% of the time allowed for their request remains.
    pub raised: u64,
    /// The number of incomplete steps that are past their deadline.
    pub overdue: u64,
    /// Present if all steps are blocked, because the target is failing or was removed from the workflow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub held_up: Option<HeldUp>,
    /// A sample error from one failed step. Errors that block the whole target are reported in `heldUp` instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub last_failure: Option<HeldUp>,
    /// When the next retry of a failed step is scheduled. Only the requests with the nearest deadlines are considered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub next_try: Option<Timestamp>,
    /// True if the target was removed from the workflow and requests are still waiting for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub retired: bool,
}

impl TargetCounts {
    /// Returns the number of steps that are not complete.
    #[must_use]
    pub fn pending_steps(&self) -> u64 {
        self.parked + self.ready + self.leased + self.waiting + self.settling
    }
}

impl From<LedgerCounts> for RequestCounts {
    fn from(counts: LedgerCounts) -> Self {
        Self {
            at: counts.at,
            open: counts.open(),
            nearest_deadline: counts.nearest_deadline(),
            requests: counts.requests.into_iter().map(StateCounts::from).collect(),
            others: counts
                .non_erasures
                .into_iter()
                .map(KindCounts::from)
                .collect(),
            ended: counts
                .recently_closed
                .into_iter()
                .map(FinishedCounts::from)
                .collect(),
            targets: counts.steps.into_iter().map(TargetCounts::from).collect(),
            held: counts.held,
            scans: counts.scans,
            overdue_residue: counts.overdue_residue.into_keys().collect(),
            findings: counts
                .findings
                .into_iter()
                .map(RuleFindingSummary::from)
                .collect(),
        }
    }
}

impl From<RequestCount> for StateCounts {
    fn from(count: RequestCount) -> Self {
        Self {
            state: wire_name(count.state),
            count: count.count,
            overdue: count.overdue,
            within_day: count.within_day,
            within_week: count.within_week,
            within_month: count.within_month,
        }
    }
}

impl From<KindCount> for KindCounts {
    fn from(count: KindCount) -> Self {
        Self {
            kind: wire_name(count.kind),
            state: wire_name(count.state),
            count: count.count,
            overdue: count.overdue,
        }
    }
}

impl From<ClosedCount> for FinishedCounts {
    fn from(count: ClosedCount) -> Self {
        Self {
            state: wire_name(count.state),
            count: count.count,
        }
    }
}

impl From<RuleFinding> for RuleFindingSummary {
    fn from(rule_finding: RuleFinding) -> Self {
        Self {
            target: rule_finding.target,
            region: rule_finding.region,
            weight: wire_name(rule_finding.finding.severity),
            about: (rule_finding.finding.severity == Severity::Omission)
                .then(|| rule_finding.finding.name().to_owned()),
            detail: rule_finding.finding.detail,
            accepted: rule_finding.accepted.map(Acceptance::from),
        }
    }
}

impl From<StepCount> for TargetCounts {
    fn from(count: StepCount) -> Self {
        let held_up = if count.retired {
            Some(HeldUp::retired(&count.target))
        } else {
            count.target_failure.map(HeldUp::from)
        };
        Self {
            target: count.target,
            regions: count.regions,
            exports: count.exports,
            operation: count
                .operation
                .map(|operation| operation.as_str().to_owned()),
            manual: count.manual,
            parked: count.parked,
            ready: count.ready,
            leased: count.leased,
            waiting: count.waiting,
            settling: count.settling,
            done: count.done,
            failing: count.failing,
            raised: count.at_risk,
            overdue: count.overdue,
            held_up,
            last_failure: count.last_failure.map(HeldUp::from),
            next_try: None,
            retired: count.retired,
        }
    }
}
