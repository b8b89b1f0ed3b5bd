//! Defines the parameter and result types of the queries on the ledger (the database of privacy
//! requests). None of them holds a data subject's identifier in plaintext.
//!
//! A step is the work for one request at one target (a system that holds personal data). A worker
//! claims a step for a limited time (a lease), erases the data that the target's rules select, and
//! verifies the erasure by reading back (a probe). For some targets it probes again after a delay
//! (the settle period). An omission is data that no rule covers. The gateway is the HTTPS API, and
//! the desk is the web console.

use std::fmt;
use std::sync::Arc;

use jiff::Timestamp;
use jiff::civil::Date;
use serde::Deserialize;
use uuid::Uuid;

use crate::key_pins::KeyFingerprint;
use domicile_api::rights_workflow::Regime;
use domicile_requests::evidence::Evidence;
use domicile_requests::model::{
    Acceptance, Channel, FinalOutcome, Finding, PrivacyRequestKind, RequestState,
};
use domicile_requests::operations::Operation;
use domicile_requests::view::FailureSummary;

/// An HMAC-SHA256 under the workflow's hash key.
pub type KeyedHash = [u8; 32];

/// A submission as the ledger stores it, with computed deadlines and encrypted identifiers. Created
/// by [`Keyring::encrypt_submission`](crate::encryption::Keyring::encrypt_submission).
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptedSubmission {
    /// A UUIDv7.
    pub id: Uuid,
    pub kind: PrivacyRequestKind,
    /// The applicable laws.
    pub regimes: Vec<Regime>,
    pub channel: Channel,
    /// The time of receipt, from which the deadlines are computed.
    pub received_at: Timestamp,
    /// Whether a user must approve the request before it is executed.
    pub needs_approval: bool,
    /// The deadline for acknowledging receipt, if a law sets one.
    pub acknowledge_by: Option<Timestamp>,
    /// The legal response deadline.
    pub answer_by: Timestamp,
    /// Keyed hash of all identifiers together.
    pub subject_hash: KeyedHash,
    /// Keyed hash of the idempotency key.
    pub idempotency_hash: Option<KeyedHash>,
    /// Keyed hash of the request's content, which distinguishes a duplicate from a conflict.
    pub content_hash: KeyedHash,
    /// The fingerprints of the hash key and of the day's key.
    pub key_fingerprints: [KeyFingerprint; 2],
    /// The day whose key wraps the request key.
    pub key_epoch: Date,
    /// The wrapped request key.
    pub wrapped_key: Vec<u8>,
    /// The encrypted identifiers.
    pub ciphertext: Vec<u8>,
    /// The data subject's encrypted message.
    pub message: Option<Vec<u8>>,
    /// Whether the request goes to review if no target has a match.
    pub review_if_no_match: bool,
    /// The name and keyed hash of each identifier value.
    pub hashes: Vec<(String, KeyedHash)>,
    /// For each identifier value, the first 16 bytes of the keyed hash of its normalized form. The
    /// desk searches by these.
    pub search_hashes: Vec<[u8; 16]>,
    /// The same for any [folded](domicile_requests::identifier_variants::fold) forms, for legal holds.
    pub folded_hashes: Vec<[u8; 16]>,
    /// The serialized [options](domicile_requests::model::SubmissionOptions).
    pub options: serde_json::Map<String, serde_json::Value>,
}

impl fmt::Debug for EncryptedSubmission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncryptedSubmission({})", self.id)
    }
}

/// The result of one submission. In every case, the underlying data is replicated to the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubmitResult {
    /// The request was stored.
    Created,
    /// The request with this ID has the same idempotency key or ID, and the same content. A retry
    /// after a lost response gets this result with its own ID.
    Duplicate(Uuid),
    /// The request with this ID has the same idempotency key or ID, but different content. Nothing
    /// was stored.
    Conflict(Uuid),
}

/// The outcome of an action on a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActionOutcome {
    Applied,
    AlreadyApplied,
    /// The request's current state does not allow the action.
    TooLate,
    NotFound,
    /// The acting user submitted the request, so another user must approve it.
    SelfApprovalDenied,
}

/// The metadata that is needed to read a finished export.
#[derive(Clone, PartialEq, Eq)]
pub struct ExportArchive {
    /// With `wrapped_key`, the input for
    /// [`Keyring::chunk_key`](crate::encryption::Keyring::chunk_key).
    pub key_epoch: Date,
    pub wrapped_key: Vec<u8>,
    /// When the export became ready for download.
    pub ready_at: Timestamp,
    /// The exported data, ordered by target name.
    pub parts: Vec<ArchivePart>,
}

impl fmt::Debug for ExportArchive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ExportArchive({} parts)", self.parts.len())
    }
}

/// The part of an export that came from one target.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ArchivePart {
    pub target: String,
    /// Identifies the part within its export, as the `part_id` for reading and decrypting chunks.
    /// It is the [queue](StepId::queue) of the step that exported the part.
    #[serde(rename = "lane")]
    pub queue: i32,
    #[serde(rename = "pieces")]
    pub chunk_count: i32,
    pub exported_at: Timestamp,
    /// The evidence that the connector reported for the export.
    pub evidence: Evidence,
}

/// The result of storing an export chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreChunkResult {
    Stored,
    /// Another worker has claimed the step, or a failover lost earlier chunks. The export must
    /// restart.
    LeaseLost,
    /// The request's export has reached the limit of 1 GiB.
    TooLarge,
}

/// A filter for the gateway's request list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListFilter {
    /// The state to list. Defaults to all non-terminal states. Terminal states can be listed only
    /// one at a time.
    pub state: Option<RequestState>,
    /// If set, only requests whose deadline is before this time. Ignored for terminal states.
    pub due_before: Option<Timestamp>,
}

/// A keyset pagination cursor: the sort key of the last row of the previous page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The row's deadline, or its closing time in a list of closed requests.
    pub at: Timestamp,
    pub id: Uuid,
}

/// A request in the gateway's list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestSummary {
    pub id: Uuid,
    pub kind: PrivacyRequestKind,
    /// The applicable laws. Kept as strings, because a newer gateway may use a regime that this
    /// release does not know.
    pub regimes: Vec<String>,
    pub channel: Channel,
    pub state: RequestState,
    /// The time of receipt, from which the deadlines are computed.
    pub received_at: Timestamp,
    /// The deadline for acknowledging receipt, if a law sets one.
    pub acknowledge_by: Option<Timestamp>,
    /// The legal deadline, including any extension.
    pub deadline: Timestamp,
    /// Whether the deadline was extended.
    pub extended: bool,
    pub closed_at: Option<Timestamp>,
    /// The total number of steps.
    pub steps: u32,
    /// The number of finished steps. Always 0 for a withdrawn or unreadable request.
    pub steps_done: u32,
    /// The number of unfinished steps that have failed.
    pub steps_failing: u32,
}

impl RequestSummary {
    /// Returns the pagination cursor that continues after this row.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        Cursor {
            at: self.closed_at.unwrap_or(self.deadline),
            id: self.id,
        }
    }
}

/// The primary key of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StepId {
    pub request: Uuid,
    /// The ID of the work queue (`ledger.queue`) for the target and its regions. Positive only for
    /// erasures.
    pub queue: i32,
}

/// A worker's lease token for a step. Each claim gets a random token, so that two claims of one
/// step always differ, even if a failover lost the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease(pub Uuid);

/// A step that a worker has claimed.
#[derive(Clone, PartialEq, Eq)]
pub struct ClaimedStep {
    pub step: StepId,
    pub lease: Lease,
    /// When the lease expires, by the ledger's clock.
    pub leased_until: Timestamp,
    pub kind: PrivacyRequestKind,
    pub received_at: Timestamp,
    /// When the request was submitted, by the ledger's clock.
    pub submitted_at: Timestamp,
    /// The legal deadline.
    pub deadline: Timestamp,
    /// The number of claims, including this one.
    pub attempts: u32,
    /// The number of earlier failures, including expired leases.
    pub failures: u32,
    /// Whether the erasure was verified once, and this claim is for the second probe.
    pub settling: bool,
    /// The evidence of erasures under earlier claims, which are not yet finally verified.
    pub prior_evidence: Option<Evidence>,
    /// With `wrapped_key` and `ciphertext`, the input for
    /// [`Keyring::decrypt_identifiers`](crate::encryption::Keyring::decrypt_identifiers).
    pub key_epoch: Date,
    pub wrapped_key: Vec<u8>,
    /// The encrypted identifiers.
    pub ciphertext: Vec<u8>,
}

impl fmt::Debug for ClaimedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClaimedStep")
            .field("step", &self.step)
            .field("lease", &self.lease)
            .field("deadline", &self.deadline)
            .field("attempts", &self.attempts)
            .field("settling", &self.settling)
            .finish_non_exhaustive()
    }
}

/// A worker's report on a step that it claimed.
#[derive(Clone, Debug, PartialEq)]
pub struct FinishedStep {
    pub step: StepId,
    pub lease: Lease,
    pub result: AttemptResult,
    /// For a step that is not done, the evidence of unverified erasures, which the next claim
    /// receives. `None` keeps the stored evidence.
    pub unverified_evidence: Option<Evidence>,
    /// The [digest](domicile_requests::workflow_file::Target::rules_digest) of the rules that the worker
    /// applied.
    pub rules_digest: Option<Arc<str>>,
}

/// The result of one attempt at a step.
#[derive(Clone, Debug, PartialEq)]
pub enum AttemptResult {
    /// The step is complete. If the evidence is empty, the step is retried instead.
    Done(FinalOutcome, Evidence),
    /// The erasure was verified, and must be probed again after the settle period.
    Settle {
        /// The settle period.
        after: std::time::Duration,
        /// The evidence of the erasure, which the next claim receives.
        erasure: Evidence,
    },
    /// The attempt failed, and the step restarts after a delay.
    Retry {
        after: std::time::Duration,
        /// A reason code of at most 64 lowercase letters, digits and `-`.
        reason: &'static str,
        /// A description that may name objects, but never contains data values. Truncated to 500
        /// characters.
        detail: String,
    },
    /// The step is returned unprocessed, for example by a worker that is shutting down. Does not
    /// count as an attempt.
    Release,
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

/// Timing statistics for the autoscaler over a target's batches, where each batch processed `n`
/// steps in `t` seconds. `time / weight` is the least-squares estimate of the seconds per step.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct BatchStats {
    /// The sum of `t·n`.
    pub time: f64,
    /// The sum of `n·n`.
    pub weight: f64,
    /// The maximum of `t`.
    pub longest: f64,
    /// The number of steps that finished within a minute of their request's submission.
    pub fresh: f64,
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
