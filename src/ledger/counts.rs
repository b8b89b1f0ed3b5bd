//! Counts the open requests and their steps, for the operator.

use std::collections::BTreeMap;

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::Date;
use serde::Deserialize;

use super::Ledger;
use super::error::LedgerError;
use super::json::{decode_error, decode_json};
use super::pool::Query;
use domicile_requests::content_scan::ScanStatus;
use domicile_requests::model::{Acceptance, Finding, PrivacyRequestKind, RequestState};
use domicile_requests::operations::Operation;
use domicile_requests::view::FailureSummary;

const COUNTS_QUERY: Query = Query {
    sql: "SELECT observer.census() || observer.omissions()",
    types: &[],
    timeout: Duration::from_secs(20),
};

impl Ledger {
    /// Returns counts of the open requests and their steps. Requires the observer's privileges.
    pub async fn counts(&self) -> Result<LedgerCounts, LedgerError> {
        let rows = self.pool.query(&COUNTS_QUERY, &[]).await?;
        let row = rows.first().ok_or_else(decode_error)?;
        decode_json(row.try_get(0)?)
    }
}

/// Counts of the open requests in one state.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RequestCount {
    pub state: RequestState,
    pub count: u64,
    #[serde(default)]
    pub nearest_deadline: Option<Timestamp>,
    /// The number of requests that are past their deadline.
    pub overdue: u64,
    /// The number of requests that are due within a day, including overdue ones.
    pub within_day: u64,
    /// The number of requests that are due within 7 days, including overdue ones.
    pub within_week: u64,
    /// The number of requests that are due within 30 days, including overdue ones.
    pub within_month: u64,
}

/// Counts of the open requests of one kind and state.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct KindCount {
    pub kind: PrivacyRequestKind,
    pub state: RequestState,
    pub count: u64,
    /// The number of requests that are past their deadline.
    pub overdue: u64,
}

/// Counts of the open requests' steps at one target.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct StepCount {
    pub target: String,
    /// The regions whose workers may access the target. After these change, older steps are counted
    /// separately.
    pub regions: Vec<String>,
    /// Whether these are export steps rather than erasure steps.
    #[serde(default)]
    pub exports: bool,
    /// Unset for erasures and exports.
    #[serde(default)]
    pub operation: Option<Operation>,
    /// Whether staff complete the steps.
    #[serde(default)]
    pub manual: bool,
    /// Steps that may not start yet.
    pub parked: u64,
    /// Steps that can be claimed.
    pub ready: u64,
    /// Steps that a worker holds.
    pub leased: u64,
    /// Failed steps that wait for a retry.
    pub waiting: u64,
    /// Steps that wait for their second probe.
    pub settling: u64,
    /// Finished steps of requests that are still open.
    pub done: u64,
    /// Unfinished steps that have failed. If the whole target fails, all steps that wait for it.
    pub failing: u64,
    /// Failing steps with less than a fifth of their time to the deadline left. These need
    /// attention.
    #[serde(rename = "raised")]
    pub at_risk: u64,
    /// Unfinished steps that are past their deadline.
    pub overdue: u64,
    /// The earliest deadline of an unfinished step.
    #[serde(default)]
    pub nearest_deadline: Option<Timestamp>,
    /// The earliest time of receipt of an unfinished step.
    #[serde(default)]
    pub oldest_received: Option<Timestamp>,
    /// Set if a failure of the whole target blocks the steps.
    #[serde(default)]
    #[serde(rename = "held_up")]
    pub target_failure: Option<FailureSummary>,
    /// An example of an individual step's failure.
    #[serde(default)]
    pub last_failure: Option<FailureSummary>,
    /// Whether the target was removed from the workflow while requests still wait for it.
    #[serde(default)]
    pub retired: bool,
}

/// The number of closed requests in one terminal state.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ClosedCount {
    pub state: RequestState,
    pub count: u64,
}

/// A finding that a worker reported about a target's rules.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RuleFinding {
    pub target: String,
    /// The worker's region.
    pub region: String,
    #[serde(flatten)]
    pub finding: Finding,
    /// Set if the finding is an accepted omission.
    #[serde(default)]
    pub accepted: Option<Acceptance>,
}

/// A snapshot of the ledger's open requests, steps and findings.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct LedgerCounts {
    /// The time of the snapshot, by the ledger's clock.
    pub at: Timestamp,
    /// Open requests by state. States without requests are omitted.
    pub requests: Vec<RequestCount>,
    /// Open requests other than erasures, by kind and state.
    #[serde(default)]
    #[serde(rename = "others")]
    pub non_erasures: Vec<KindCount>,
    /// Requests that closed within the last day, by state.
    #[serde(default)]
    #[serde(rename = "ended")]
    pub recently_closed: Vec<ClosedCount>,
    /// Steps by target.
    pub steps: Vec<StepCount>,
    /// The findings that workers reported about the targets' rules.
    #[serde(default)]
    pub findings: Vec<RuleFinding>,
    /// The digest of the rules that the findings are about, for each target that has been checked.
    #[serde(default)]
    pub checked: BTreeMap<String, String>,
    /// The hashes of what workers passed to [`Ledger::report_server`], by target name.
    #[serde(default)]
    pub servers: BTreeMap<String, String>,
    #[serde(default)]
    pub scans: Vec<ScanStatus>,
    /// The targets whose residual copies are past their date, each with the cause and the remedy.
    #[serde(default)]
    pub overdue_residue: BTreeMap<String, String>,
    /// The number of requests that are done at every target, but held in review because of an
    /// unaccepted omission.
    #[serde(default)]
    pub held: u64,
    /// The days whose encryption keys are still needed, and must not be destroyed.
    pub epochs: Vec<Date>,
    /// Whether the ledger has no open requests, no closed requests and no hashes of erased data
    /// subjects.
    #[serde(default)]
    pub empty: bool,
    /// Whether the ledger has no opt-out and no record of an erased data subject.
    #[serde(default)]
    pub suppresses_nobody: bool,
    /// When the latest hold was placed, even if it has been released.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_hold_at: Option<Timestamp>,
    /// When the latest active hold was placed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_active_hold_at: Option<Timestamp>,
}

impl LedgerCounts {
    /// Returns the number of open requests.
    #[must_use]
    pub fn open(&self) -> u64 {
        self.requests.iter().map(|r| r.count).sum()
    }

    /// Returns the number of requests that are in review because no target had a match. Excludes
    /// manually executed and held requests.
    #[must_use]
    pub fn nobody_found(&self) -> u64 {
        let in_review = self
            .requests
            .iter()
            .filter(|r| r.state == RequestState::InReview)
            .map(|r| r.count);
        let manual = self
            .non_erasures
            .iter()
            .filter(|o| o.state == RequestState::InReview && o.kind.is_manual())
            .map(|o| o.count);
        let other_causes = manual.sum::<u64>().saturating_add(self.held);
        in_review.sum::<u64>().saturating_sub(other_causes)
    }

    /// Returns the earliest legal deadline of an open request.
    #[must_use]
    pub fn nearest_deadline(&self) -> Option<Timestamp> {
        self.requests
            .iter()
            .filter_map(|r| r.nearest_deadline)
            .min()
    }
}
