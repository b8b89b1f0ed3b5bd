//! The JSON form of a privacy request.

use domicile_requests::model;
use domicile_requests::model::{RequestState, Submission};
use domicile_requests::operations::{TargetCapabilities, WaitingFor};
use domicile_requests::view::RequestView;
use domicile_requests::workflow_file::Target;
use domicile_rules::deadlines::RequestDeadlines;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::{HeldUp, ManualWork, Notice, Outcome, Step, omission_blocker};
use crate::validate::wire_name;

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
    /// - `closed`: processing is complete. `outcome` states what it achieved.
    /// - `nobody-found`: no target had data on the data subject.
    /// - `withdrawn`: the request was withdrawn or refused. For a refusal, see `decision`.
    /// - `unreadable`: the request's encryption keys were lost, so the data subject must submit a new request.
    /// - `expired`: the export archive was not downloaded in time.
    #[schema(example = "open")]
    pub state: String,
    /// Why steps have not started: `resolution` (the data subject's account is being looked up), `approval`, `hold` (a legal hold
    /// covers an erasure), `exception` (a target was added or renamed after an exception) or `export` (see `awaitedAccess`). The deadline
    /// keeps running. The response to a new submission reports neither a hold nor an export.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub waiting_for: Option<String>,
    /// The access request that must export the data, or be denied or withdrawn, before this deletion erases it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub awaited_access: Option<Uuid>,
    /// The purposes of an opt-out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(required = false)]
    pub purposes: Vec<String>,
    /// `gpc` if an opt-out came from a Global Privacy Control signal, or `portal` if an unverified visitor submitted it.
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
    /// When the relay accepted the letter that links to the export. The deadline no longer runs from then on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub released_at: Option<Timestamp>,
    /// When the request finished.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = DateTime, required = false)]
    pub closed_at: Option<Timestamp>,
    /// What the request has achieved. Present once it has finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub outcome: Option<Outcome>,
    /// What staff must carry out in state `in-review`, or carried out before they closed the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(required = false)]
    pub manual_work: Option<ManualWork>,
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
            awaited_access: None,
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
            released_at: None,
            closed_at: None,
            outcome: None,
            manual_work: None,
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
            outcome: view.state.is_terminal().then(|| view.outcome().into()),
            source: view.source().map(wire_name),
            released_at: view.released_at(),
            waiting_for: view.cause_of_wait().map(wire_name),
            awaited_access: view.awaited_access,
            manual_work: view.manual_work.map(ManualWork::from),
            id: view.id,
            kind: wire_name(view.kind),
            state: wire_name(view.state),
            purposes: view.purposes.iter().map(wire_name).collect(),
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
