//! Defines the JSON request and response bodies of the gateway's HTTPS API for privacy requests,
//! and their conversions from the types of the ledger (the database of privacy requests).
//!
//! A request has one step (unit of work) per target (a system that holds personal data). A target's
//! rules select the data subject's data in it, and an omission is data that no rule covers. The doc
//! comments of `ToSchema` types are published in the OpenAPI document.
//!
//! Field names are a stable public interface, independent of the ledger's types. These responses never
//! contain a data subject's identifier or a hash of one.
//!
//! The child module `counts` defines the statistics of `GET /v1/counts`.

mod counts;
pub mod legal_holds;
mod notices;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use super::problem::ProblemDocument;
use super::validate::{NewRequest, wire_name};
pub use counts::{
    FinishedCounts, KindCounts, RequestCounts, RuleFindingSummary, StateCounts, TargetCounts,
};
use domicile_ledger::model::{self, Evidence, FinalOutcome, RequestState, Submission};
use domicile_ledger::operations::{TargetCapabilities, WaitingFor};
use domicile_ledger::workflow_file::Target;
use domicile_ledger::{self, RequestSummary, RequestView, StepState, StepView};
use domicile_rules::deadlines::RequestDeadlines;
pub use notices::Notice;

/// A privacy request, with its deadlines and its progress in each target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Request)]
pub struct Request {
    /// The request ID.
    pub id: Uuid,
    /// The request kind: `deletion`, `access`, `correction` or `opt-out`.
    #[schema(example = "deletion")]
    pub kind: String,
    /// The request state. An unfinished request is in one of these states:
    ///
    /// - `awaiting-approval`: processing starts once a user approves the request.
    /// - `open`: workers are processing the request.
    /// - `in-review`: a user must act. If no target had data on the data subject, close or retry the request. If the request is a
    ///   correction or an opt-out, carry it out and then close it. If `heldUp` is set, the workflow's rules do not cover some data.
    /// - `ready`: the export archive can be downloaded.
    ///
    /// A finished request is in one of these states:
    ///
    /// - `closed`: the data was erased, the export was delivered, or a user carried out the request manually.
    /// - `nobody-found`: no target had data on the data subject.
    /// - `withdrawn`: the request was withdrawn or refused. For a refusal, see `decision`.
    /// - `unreadable`: the request's encryption keys were lost, so the data subject must submit a new request.
    /// - `expired`: the export archive was not downloaded in time.
    #[schema(example = "open")]
    pub state: String,
    /// Why steps have not started: `resolution` (the data subject's account is being looked up), `approval` or `hold` (a legal hold
    /// covers an erasure). The deadline keeps running. The response to a new submission does not report a hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub waiting_for: Option<String>,
    /// The purposes of an opt-out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub purposes: Vec<String>,
    /// `gpc` if an opt-out came from a Global Privacy Control signal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub source: Option<String>,
    /// The privacy laws (regimes) that apply to the request.
    pub regimes: Vec<String>,
    /// The channel through which the request was received: `api`, `operator`, `agent` or `registry`.
    #[schema(example = "api")]
    pub channel: String,
    /// When the request was received. Legal deadlines are calculated from this time.
    #[schema(value_type = String, format = DateTime)]
    pub received_at: Timestamp,
    /// The deadline for acknowledging receipt to the data subject. Omitted if no applicable law requires an acknowledgment.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub acknowledge_by: Option<Timestamp>,
    /// The legal deadline for responding to the data subject, before any extension.
    #[schema(value_type = String, format = DateTime)]
    pub answer_by: Timestamp,
    /// The extended legal deadline. Present only if the deadline was extended.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub extended_to: Option<Timestamp>,
    /// The reason for the deadline extension.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub extension_reason: Option<String>,
    /// When the export archive expires. Present only in state `ready`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub fetch_by: Option<Timestamp>,
    /// When the request finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub closed_at: Option<Timestamp>,
    /// The decision that finished the request. Present only if a user finished it manually.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub decision: Option<Decision>,
    /// The letters that Domicile sends by email. Omitted in the response to a new submission, and if you send the letters yourself.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub notices: Vec<Notice>,
    /// If this request is an appeal, the ID of the original request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub appeal_of: Option<Uuid>,
    /// The ID of the appeal against the decision on this request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub appealed_in: Option<Uuid>,
    /// The staff member to whom the unfinished request is assigned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub assignee: Option<String>,
    /// The number of staff notes. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub note_count: Option<u32>,
    /// Present if the request is complete in every target but cannot finish because the workflow's rules do not cover some data. The
    /// `detail` field identifies the uncovered data and explains what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub held_up: Option<HeldUp>,
    /// Any identity resolution, and then one step for each target that can carry out the request. Omitted in the response to a new
    /// submission.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub steps: Vec<Step>,
}

/// A user's decision that finished a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Decision)]
pub struct Decision {
    /// The user who made the decision: a Kubernetes user name, or the common name of a client certificate.
    pub by: String,
    /// When the decision was made.
    #[schema(value_type = String, format = DateTime)]
    pub at: Timestamp,
    /// The outcome that the user recorded. For a correction or an opt-out, it is `done`, `refused` or `nobody-found`. For other kinds of
    /// request, the only value is `refused`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "done")]
    pub outcome: Option<String>,
    /// The reason for a refusal: `not-verifiable`, `not-the-person`, `exempt` or `other`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "not-verifiable")]
    pub reason: Option<String>,
    /// The section of the law that permits the refusal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "Civ. Code 1798.105(d)(8)")]
    pub section: Option<String>,
}

/// The processing of a request in one target.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Step)]
pub struct Step {
    /// The target name.
    #[schema(example = "accounts")]
    pub target: String,
    /// The regions whose workers may process this step.
    pub regions: Vec<String>,
    /// `resolve` (identity resolution), `opt-out` or `correct`. Omitted for erasures and exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub operation: Option<String>,
    /// True for a manual target, whose steps are completed by staff.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub manual: bool,
    /// The step state:
    ///
    /// - `parked`: the step cannot start yet. See the request's `waitingFor`. A correction also waits for its values.
    /// - `ready`: the step is waiting for a worker, or for staff at a manual target.
    /// - `leased`: a worker is processing the step.
    /// - `waiting`: the step failed and will be retried.
    /// - `settling`: the data was erased and verified as absent, and a second verification is pending.
    /// - `done`: the step is complete.
    #[schema(example = "done")]
    pub state: String,
    /// The number of times a worker has started the step.
    pub attempts: u32,
    /// The number of failed attempts.
    pub failures: u32,
    /// The reason code of the most recent failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub last_failure: Option<String>,
    /// A description of the most recent failure, with the affected object and the remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub detail: Option<String>,
    /// When the step is next retried or verified again. Omitted if the step runs as soon as a worker is free, or will not run again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub next_try: Option<Timestamp>,
    /// Present if all steps of this target are blocked, because the target is failing or was removed from the workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub held_up: Option<HeldUp>,
    /// True if the target was removed from the workflow, so no worker processes the step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schema(required = false)]
    pub retired: bool,
    /// The result of a completed step:
    ///
    /// - `absent`: the data is gone from every replica and snapshot that the connector knows of.
    /// - `bounded`: queries no longer return the data. Residual copies in files, replicas or backups are gone by the time in `until`.
    /// - `excepted`: the data is retained under the legal exemption in `section`.
    /// - `retired`: a user canceled the step, because the target was removed from the workflow or a new request superseded the step.
    ///   Domicile also retires a step if identity resolution found no identifier for the target, or if the opt-out rule was removed.
    /// - `exported`: the data was exported for the data subject. Nothing was erased.
    /// - `applied`: the target carried out the opt-out, correction or identity resolution.
    /// - `attested`: a staff member reported the step as complete. Domicile did not verify that.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, example = "absent")]
    pub outcome: Option<String>,
    /// For outcome `bounded`, the time by which residual copies of the erased data in files, replicas or backups are gone.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub until: Option<Timestamp>,
    /// For outcome `excepted`, the law and section under which the data is retained.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub section: Option<String>,
    /// Whether the target had any data on the data subject. Omitted if this is not known, or not known yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub found: Option<bool>,
    /// The evidence that the connector recorded, such as counts, timestamps and object names.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>, required = false)]
    pub evidence: Option<serde_json::Map<String, Value>>,
    /// Exported columns and fields whose names suggest a secret, such as a password hash. Review them before you deliver the
    /// archive, and add them to the target's `withhold` list to exclude them from future exports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub possible_secrets: Vec<String>,
    /// Data in the target that the rules do not cover. The outcome and the evidence do not apply to this data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub omissions: Vec<Omission>,
    /// When the step was completed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub finished_at: Option<Timestamp>,
}

/// Data in a target that the target's rules do not cover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Omission)]
pub struct Omission {
    /// The name of the omission, as used in the workflow's `spec.acceptedOmissions`.
    #[schema(example = "audit.orders_history")]
    pub about: String,
    /// How to resolve the omission. Present only until the omission is accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub detail: Option<String>,
    /// The justification, if the omission was accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub accepted: Option<Acceptance>,
}

/// The justification for an omission, from the workflow's `spec.acceptedOmissions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Acceptance)]
pub struct Acceptance {
    /// Why the omission was accepted: `NobodyInIt` (the omitted object holds no data on the workflow's data subjects), `ErasedOtherwise`
    /// (the data is erased by other means) or `KeptKnowingly` (the data is retained deliberately). `PendingReview` means that a Domicile
    /// upgrade revealed the omission, and an administrator has not yet added a rule for it or accepted it.
    #[schema(example = "NobodyInIt")]
    pub reason: String,
    /// The explanation given by the user who accepted the omission.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub because: Option<String>,
}

impl From<model::Omission> for Omission {
    fn from(omission: model::Omission) -> Self {
        Self {
            about: omission.about,
            detail: omission.detail,
            accepted: omission.accepted.map(Acceptance::from),
        }
    }
}

impl From<model::Acceptance> for Acceptance {
    fn from(acceptance: model::Acceptance) -> Self {
        Self {
            reason: acceptance.reason,
            because: acceptance.because,
        }
    }
}

/// The reason why a target is blocked or a request cannot finish.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = HeldUp)]
pub struct HeldUp {
    /// A reason code. For a target, examples are `unreachable`, `credentials`, `missing` and `refused`. For a request, the code is
    /// `rules-leave-out`.
    #[schema(example = "credentials")]
    pub reason: String,
    /// A description of the problem, with the affected object and the remedy.
    pub detail: String,
}

impl HeldUp {
    /// Returns the explanation of why no worker processes a target that was removed from the
    /// workflow.
    fn retired(target: &str) -> Self {
        Self {
            reason: "retired".to_owned(),
            detail: format!(
                "target {target} was removed from the workflow, so no worker processes its pending steps: add the target back, or end \
                 the steps with POST /v1/targets/{target}/retire"
            ),
        }
    }
}

/// Explains which omissions keep a request from finishing, or returns `None` if none does.
///
/// An omission blocks the request until a rule covers it or an administrator accepts it. A blocked
/// request does not finish automatically, and users cannot close it.
#[must_use]
pub fn omission_blocker(view: &RequestView) -> Option<HeldUp> {
    let unaccepted = view.steps.iter().flat_map(|step| {
        let unaccepted = step.omissions.iter().filter(|o| o.accepted.is_none());
        unaccepted.map(|o| format!("{} in target {}", o.about, step.target))
    });
    let unaccepted: Vec<String> = unaccepted.collect();
    let detail = match (unaccepted.is_empty(), view.held) {
        (true, false) => return None,
        (true, true) => "the omissions that held this request are now covered by the rules or accepted; processing resumes within a \
             minute".to_owned(),
        (false, _) => format!(
            "the workflow's rules do not cover {}: add rules for this data, or justify the omission in spec.acceptedOmissions. Held \
             requests then resume automatically",
            unaccepted.join(", ")
        ),
    };
    let reason = "rules-leave-out".to_owned();
    Some(HeldUp { reason, detail })
}

impl From<domicile_ledger::FailureSummary> for HeldUp {
    fn from(failure: domicile_ledger::FailureSummary) -> Self {
        Self {
            reason: failure.reason,
            detail: failure.detail,
        }
    }
}

impl Request {
    /// Builds the response for a submission that has just been committed.
    #[must_use]
    pub fn from_submission(
        submission: &Submission,
        deadlines: &RequestDeadlines,
        targets: &[Target],
    ) -> Self {
        let has_opt_out_step = |target| {
            TargetCapabilities::new(target, None).carries_out(&submission.options.purposes)
        };
        let waiting_for = if submission.options.resolve_at.is_some() {
            Some(WaitingFor::Resolution)
        } else {
            submission.needs_approval.then_some(WaitingFor::Approval)
        };
        let needs_staff = match submission.kind {
            model::PrivacyRequestKind::OptOut => !targets.iter().any(has_opt_out_step),
            kind => kind.is_manual(),
        };
        Self {
            waiting_for: waiting_for.map(wire_name),
            purposes: submission.options.purposes.iter().map(wire_name).collect(),
            source: submission.options.source.map(wire_name),
            id: submission.id,
            kind: wire_name(submission.kind),
            state: wire_name(if submission.needs_approval {
                RequestState::AwaitingApproval
            } else if needs_staff {
                RequestState::InReview
            } else {
                RequestState::Open
            }),
            regimes: submission.regimes.iter().map(wire_name).collect(),
            channel: wire_name(submission.channel),
            received_at: submission.received_at,
            acknowledge_by: deadlines.acknowledge_by,
            answer_by: deadlines.answer_by,
            extended_to: None,
            extension_reason: None,
            fetch_by: None,
            closed_at: None,
            decision: None,
            notices: Vec::new(),
            appeal_of: submission.options.appeal_of,
            appealed_in: None,
            assignee: None,
            note_count: None,
            held_up: None,
            steps: Vec::new(),
        }
    }
}

impl From<RequestView> for Request {
    fn from(view: RequestView) -> Self {
        let held_up = omission_blocker(&view).filter(|_| view.state == RequestState::InReview);
        Self {
            held_up,
            id: view.id,
            kind: wire_name(view.kind),
            state: wire_name(view.state),
            waiting_for: view.waiting_for.map(wire_name),
            purposes: view.purposes.iter().map(wire_name).collect(),
            source: view.source.map(wire_name),
            regimes: view.regimes,
            channel: wire_name(view.channel),
            received_at: view.received_at,
            acknowledge_by: view.acknowledge_by,
            answer_by: view.answer_by,
            extended_to: view.extended_to,
            extension_reason: view.extension_reason,
            fetch_by: view.fetch_by,
            closed_at: view.closed_at,
            appeal_of: view.appeal.original,
            appealed_in: view.appeal.appealed_in,
            notices: view.notices.into_iter().map(Notice::from).collect(),
            assignee: view.assignee,
            note_count: Some(view.note_count).filter(|count| *count > 0),
            decision: view.decision.map(|d| Decision {
                by: d.by,
                at: d.at,
                outcome: d.outcome,
                reason: d.reason,
                section: d.section,
            }),
            steps: view.steps.into_iter().map(Step::from).collect(),
        }
    }
}

impl From<StepView> for Step {
    fn from(step: StepView) -> Self {
        let possible_secrets = step.possible_secrets().map(str::to_owned).collect();
        let state = match step.state {
            StepState::Parked => "parked",
            StepState::Ready => "ready",
            StepState::Leased => "leased",
            StepState::Waiting if step.settling => "settling",
            StepState::Waiting => "waiting",
            StepState::Done => "done",
        };
        let (outcome, until, section) = match step.outcome {
            None => (None, None, None),
            Some(FinalOutcome::Absent) => (Some("absent"), None, None),
            Some(FinalOutcome::Bounded { until }) => (Some("bounded"), Some(until), None),
            Some(FinalOutcome::Excepted { section }) => (Some("excepted"), None, Some(section)),
            Some(FinalOutcome::Retired) => (Some("retired"), None, None),
            Some(FinalOutcome::Exported) => (Some("exported"), None, None),
            Some(FinalOutcome::Applied) => (Some("applied"), None, None),
            Some(FinalOutcome::Attested) => (Some("attested"), None, None),
        };
        // A leased step also has a due time, but that is the expiry of its lease, not a retry.
        let is_waiting = step.state == StepState::Waiting && !step.retired;
        let held_up = if step.retired {
            Some(HeldUp::retired(&step.target))
        } else {
            step.target_failure.map(HeldUp::from)
        };
        Self {
            target: step.target,
            regions: step.regions,
            operation: step.operation.map(wire_name),
            manual: step.manual,
            state: state.to_owned(),
            attempts: step.attempts,
            failures: step.failures,
            last_failure: step.last_failure,
            detail: step.detail,
            next_try: step.due_at.filter(|_| is_waiting),
            held_up,
            retired: step.retired,
            outcome: outcome.map(str::to_owned),
            until,
            section,
            found: step.evidence.as_ref().and_then(Evidence::found),
            possible_secrets,
            evidence: step.evidence.map(|e| e.0),
            omissions: step.omissions.into_iter().map(Omission::from).collect(),
            finished_at: step.finished_at,
        }
    }
}

/// A bulk submission of privacy requests.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Bulk)]
pub struct Bulk {
    /// The requests to submit, from 1 to 1,000.
    #[schema(min_items = 1, max_items = 1000)]
    pub requests: Vec<BulkItem>,
}

/// One request in a bulk submission.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = BulkItem)]
pub struct BulkItem {
    /// The request, in the same format as the body of `POST /v1/requests`.
    pub request: NewRequest,
    /// The idempotency key of this request. Equivalent to the `Idempotency-Key` header of a single submission.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false, max_length = 255)]
    pub idempotency_key: Option<String>,
}

/// The JSON field names of [`BulkItem`].
pub const BULK_ITEM_FIELDS: &[&str] = &["request", "idempotencyKey"];

/// The result of a bulk submission.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = BulkResult)]
pub struct BulkResult {
    /// The number of new requests that were durably stored.
    pub accepted: usize,
    /// The number of requests that had already been submitted.
    pub repeated: usize,
    /// The number of requests that were rejected.
    pub refused: usize,
    /// One result per request, in the order of submission.
    pub results: Vec<ItemResult>,
}

/// The result for one request of a bulk submission.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ItemResult)]
pub struct ItemResult {
    /// The HTTP status that a single submission would return: 201 (created), 200 (already submitted), 409 or 422.
    #[schema(example = 201)]
    pub status: u16,
    /// The request ID. For a request that had already been submitted, the ID of the original request.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub id: Option<Uuid>,
    /// The legal deadline for responding to the data subject. Present only for a new request.
    #[serde(rename = "answerBy", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub answer_by: Option<Timestamp>,
    /// Present, and true, if the request is new and awaits approval.
    #[serde(
        rename = "awaitingApproval",
        skip_serializing_if = "std::ops::Not::not"
    )]
    #[schema(required = false)]
    pub awaiting_approval: bool,
    /// The reason why the request was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub problem: Option<ProblemDocument>,
}

/// The reason for a deadline extension, and when the data subject was notified.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Extension)]
pub struct Extension {
    /// When the data subject was notified of the extension and its reason. Omit it to have Domicile email the notice, which requires a
    /// request with `notices` and a reason other than `other`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub notice_sent_at: Option<Timestamp>,
    /// The reason for the extension: `complexity`, `number-of-requests` or `other`.
    #[schema(example = "complexity")]
    pub reason: String,
}

/// The JSON field names of [`Extension`].
pub const EXTENSION_FIELDS: &[&str] = &["noticeSentAt", "reason"];
/// Valid extension reasons. Free text is not accepted, because it could contain the data subject's
/// name.
pub const EXTENSION_REASONS: &[&str] = &["complexity", "number-of-requests", "other"];

/// The outcome of a correction or an opt-out, which is carried out manually.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Conclusion)]
pub struct Conclusion {
    /// The outcome: `done` (you carried out the request), `refused` (a law permits the refusal, and the data subject was told why) or
    /// `nobody-found` (you hold no data on the data subject).
    #[schema(example = "done")]
    pub outcome: String,
}

/// The JSON field names of [`Conclusion`].
pub const CONCLUSION_FIELDS: &[&str] = &["outcome"];
/// Valid values of a conclusion's `outcome`.
pub const CONCLUSION_OUTCOMES: &[&str] = &["done", "refused", "nobody-found"];

/// The grounds for refusing a request.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Refusal)]
pub struct Refusal {
    /// The reason for the refusal: `not-verifiable` (the requester's identity cannot be verified), `not-the-person` (the requester is not
    /// the data subject), `exempt` (a legal exemption applies) or `other`.
    #[schema(example = "not-verifiable")]
    pub reason: String,
    /// The section of the law that grants the exemption. Required if `reason` is `exempt`, and not allowed otherwise.
    #[schema(
        required = false,
        example = "Civ. Code 1798.105(d)(8)",
        max_length = 40
    )]
    pub section: Option<String>,
}

/// The JSON field names of [`Refusal`].
pub const REFUSAL_FIELDS: &[&str] = &["reason", "section"];
/// Valid refusal reasons.
pub const REFUSAL_REASONS: &[&str] = &["not-verifiable", "not-the-person", "exempt", "other"];

/// The reason for retiring a target that was removed from the workflow.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Retirement)]
pub struct Retirement {
    /// Why the target was removed: `switched-off` (the system was decommissioned, with all its data), `renamed` (the workflow lists the
    /// system under another name) or `erased-by-hand` (the data was erased manually).
    #[schema(example = "switched-off")]
    pub reason: String,
}

/// The JSON field names of [`Retirement`].
pub const RETIREMENT_FIELDS: &[&str] = &["reason"];
/// Valid reasons for retiring a target.
pub const RETIREMENT_REASONS: &[&str] = &["switched-off", "renamed", "erased-by-hand"];

/// The result of retiring a target.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Retired)]
pub struct Retired {
    /// The number of requests in which this call canceled the step for the retired target.
    pub requests: u64,
    /// True if no request is waiting for the target any longer. If false, the call reached its time limit: repeat it to process the
    /// remaining requests.
    pub complete: bool,
}

/// One page of a list of requests.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Page)]
pub struct Page {
    /// The requests. Unfinished requests are sorted by deadline, and finished requests by the time they finished.
    pub items: Vec<Entry>,
    /// The cursor to pass as `after` to get the next page. Omitted on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub next: Option<String>,
}

/// The summary of a request in a list.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Entry)]
pub struct Entry {
    /// The request ID.
    pub id: Uuid,
    /// The request kind: `deletion`, `access`, `correction` or `opt-out`.
    pub kind: String,
    /// The request state. See `state` in the `Request` schema.
    pub state: String,
    /// The privacy laws (regimes) that apply to the request.
    pub regimes: Vec<String>,
    /// The channel through which the request was received: `api`, `operator`, `agent` or `registry`.
    pub channel: String,
    /// When the request was received. Legal deadlines are calculated from this time.
    #[schema(value_type = String, format = DateTime)]
    pub received_at: Timestamp,
    /// The deadline for acknowledging receipt to the data subject. Omitted if no applicable law requires an acknowledgment.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub acknowledge_by: Option<Timestamp>,
    /// The current legal deadline, including any extension.
    #[schema(value_type = String, format = DateTime)]
    pub deadline: Timestamp,
    /// Whether the deadline was extended.
    pub extended: bool,
    /// When the request finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub closed_at: Option<Timestamp>,
    /// The total number of steps (one per target).
    pub steps: u32,
    /// The number of completed steps.
    pub steps_done: u32,
    /// The number of steps that have failed and are not yet complete.
    pub steps_failing: u32,
}

impl From<RequestSummary> for Entry {
    fn from(summary: RequestSummary) -> Self {
        Self {
            id: summary.id,
            kind: wire_name(summary.kind),
            state: wire_name(summary.state),
            regimes: summary.regimes,
            channel: wire_name(summary.channel),
            received_at: summary.received_at,
            acknowledge_by: summary.acknowledge_by,
            deadline: summary.deadline,
            extended: summary.extended,
            closed_at: summary.closed_at,
            steps: summary.steps,
            steps_done: summary.steps_done,
            steps_failing: summary.steps_failing,
        }
    }
}
