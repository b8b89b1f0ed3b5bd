//! A stored request with its steps, as the ledger returns it. Contains no identifiers.

use domicile_api::rights_targets::OptOutPurpose;
use jiff::Timestamp;
use serde::Deserialize;
use uuid::Uuid;

use crate::evidence::{Evidence, RetirementReason, TaskResult};
use crate::model::{
    Channel, FinalOutcome, Omission, OptOutSource, PrivacyRequestKind, RequestState,
};
use crate::notices::{NoticeState, NoticeView};
use crate::operations::{Operation, WaitingFor};

/// A request as the gateway and the desk show it. Contains no identifiers.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RequestView {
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
    #[serde(default)]
    pub acknowledge_by: Option<Timestamp>,
    /// The legal deadline, before any extension.
    pub answer_by: Timestamp,
    /// The legal deadline after the extension.
    #[serde(default)]
    pub extended_to: Option<Timestamp>,
    #[serde(default)]
    pub extension_reason: Option<String>,
    /// When the audit log recorded the open request's extension notice as sent.
    #[serde(default)]
    pub extension_notice_at: Option<Timestamp>,
    /// When the export expires.
    #[serde(default)]
    pub fetch_by: Option<Timestamp>,
    #[serde(default)]
    pub closed_at: Option<Timestamp>,
    /// The letters that are sent by email, oldest first. Empty if staff send the letters.
    #[serde(default)]
    pub notices: Vec<NoticeView>,
    #[serde(default)]
    pub appeal: AppealLinks,
    /// Set if a user closed or refused the request.
    #[serde(default)]
    pub decision: Option<Decision>,
    /// The staff member to whom the open request is assigned.
    #[serde(default)]
    pub assignee: Option<String>,
    /// The number of staff notes.
    #[serde(default)]
    pub note_count: u32,
    /// Whether the request is done at every target, but held in review because of an unaccepted
    /// omission.
    #[serde(default)]
    pub held: bool,
    #[serde(default)]
    pub waiting_for: Option<WaitingFor>,
    /// The access request whose exports a deletion waits for, possibly besides another cause.
    #[serde(default)]
    pub awaited_access: Option<Uuid>,
    /// The caller or user who submitted the request. Earlier releases did not record applications.
    #[serde(default)]
    pub submitter: Option<String>,
    /// For a deletion without a match, when a recent one with the same identifiers erased the data.
    #[serde(default)]
    pub already_erased_at: Option<Timestamp>,
    /// The purposes of an opt-out.
    #[serde(default)]
    pub purposes: Vec<OptOutPurpose>,
    #[serde(default)]
    source: Option<OptOutSource>,
    #[serde(default)]
    portal_opt_out: bool,
    /// What staff must carry out while the request is in review, or carried out before they closed it.
    #[serde(default)]
    pub manual_work: Option<ManualWork>,
    /// Any identity resolution, and then one step for each target that can carry out the request.
    pub steps: Vec<StepView>,
}

impl RequestView {
    /// Returns the legal deadline, including any extension.
    #[must_use]
    pub fn deadline(&self) -> Timestamp {
        self.extended_to.unwrap_or(self.answer_by)
    }

    /// Returns the foremost reason why steps do not start.
    #[must_use]
    pub fn cause_of_wait(&self) -> Option<WaitingFor> {
        let export = self.awaited_access.map(|_| WaitingFor::Export);
        self.waiting_for.or(export)
    }

    #[must_use]
    pub fn source(&self) -> Option<OptOutSource> {
        let portal = self.portal_opt_out.then_some(OptOutSource::Portal);
        portal.or(self.source)
    }

    /// Returns the letter that links to the export, unless it has failed or staff have revoked it.
    #[must_use]
    pub fn release(&self) -> Option<&NoticeView> {
        self.notices.iter().find(|notice| {
            notice.letter == "release"
                && !matches!(notice.state, NoticeState::Failed | NoticeState::Canceled)
        })
    }

    /// Returns when the relay accepted the letter that links to the export. This is the response.
    #[must_use]
    pub fn released_at(&self) -> Option<Timestamp> {
        self.release()?.accepted_at
    }

    #[must_use]
    pub fn is_appeal(&self) -> bool {
        self.appeal.original.is_some()
    }

    /// Returns whether the request has a result that the data subject can contest. A request under a
    /// legal hold is denied in part while it stays open.
    #[must_use]
    pub fn is_appealable(&self) -> bool {
        let has_result = matches!(self.state, RequestState::Closed | RequestState::NobodyFound)
            || self.decision.is_some()
            || self.waiting_for == Some(WaitingFor::Hold);
        has_result && !self.is_appeal()
    }
}

/// The part of an opt-out or a correction that no target has handled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct ManualWork {
    pub purposes: Vec<OptOutPurpose>,
    pub targets: Vec<String>,
}

/// The links between an appeal and the original request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct AppealLinks {
    /// For an appeal, the request whose decision it contests.
    pub original: Option<Uuid>,
    /// For an appeal, the users who may not decide it.
    pub original_deciders: Vec<String>,
    /// For an original request, its pending or decided appeal.
    pub appealed_in: Option<Uuid>,
    /// For an original request, the number of appeals that were withdrawn or became unreadable.
    pub abandoned: u32,
}

/// A user's decision that closed a request.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Decision {
    /// The user's name, as authenticated by the gateway.
    #[serde(default)]
    pub by: String,
    /// The time of the decision, by the ledger's clock.
    #[serde(default)]
    pub at: Timestamp,
    /// The outcome code of a request that was executed manually or refused.
    #[serde(default)]
    pub outcome: Option<String>,
    /// The reason code of a refusal.
    #[serde(default)]
    pub reason: Option<String>,
    /// The section of the law that permits the refusal.
    #[serde(default)]
    pub section: Option<String>,
}

/// A step as the gateway and the desk show it.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct StepView {
    #[serde(default)]
    pub target: String,
    /// The regions whose workers may access the target.
    #[serde(default)]
    pub regions: Vec<String>,
    /// Unset for erasures and exports.
    #[serde(default)]
    pub operation: Option<Operation>,
    /// Whether staff complete the step.
    #[serde(default)]
    pub manual: bool,
    pub state: StepState,
    /// Whether the erasure was verified once, and awaits a second probe after the settle period.
    #[serde(default)]
    pub settling: bool,
    /// The number of times that the step was claimed.
    #[serde(default)]
    pub attempts: u32,
    /// The number of failed attempts.
    #[serde(default)]
    pub failures: u32,
    /// The reason code of the last failure.
    #[serde(default)]
    pub last_failure: Option<String>,
    /// The connector's description of the last failure and its remedy.
    #[serde(default)]
    pub detail: Option<String>,
    /// Whether the target was removed from the workflow, so that no worker processes the step.
    #[serde(default)]
    pub retired: bool,
    /// Set if a failure of the whole target blocks the step.
    #[serde(default)]
    #[serde(rename = "held_up")]
    pub target_failure: Option<FailureSummary>,
    /// When the lease expires or the wait ends.
    #[serde(default)]
    pub due_at: Option<Timestamp>,
    /// Set once the step is done.
    #[serde(default)]
    pub outcome: Option<FinalOutcome>,
    #[serde(default)]
    pub evidence: Option<Evidence>,
    /// The data that the target's rules omit, and that the outcome and evidence therefore do not
    /// cover. Set only for finished steps.
    #[serde(default)]
    pub omissions: Vec<Omission>,
    #[serde(default)]
    pub finished_at: Option<Timestamp>,
    /// Whether the date of a `Bounded` outcome in a store has passed, and no check has confirmed
    /// that the residual copies are gone.
    #[serde(default)]
    pub residue_overdue: bool,
}

impl StepView {
    /// Returns whether the step only looks up identifiers for the request's other steps.
    #[must_use]
    pub fn is_resolution(&self) -> bool {
        self.operation == Some(Operation::Resolve)
    }

    /// Returns whether a lookup found accounts, of which staff selected none.
    #[must_use]
    pub fn has_unselected_match(&self) -> bool {
        self.evidence
            .as_ref()
            .is_some_and(|e| e.accounts() > Some(0) && e.selected_accounts() == Some(0))
    }

    /// Returns whether the step found the data subject's data. A lookup does not count.
    #[must_use]
    pub fn has_found_data(&self) -> bool {
        !self.is_resolution() && self.evidence.as_ref().and_then(Evidence::found) == Some(true)
    }

    /// Returns whether the step ended without being executed.
    #[must_use]
    pub fn is_skipped(&self) -> bool {
        self.outcome == Some(FinalOutcome::Retired)
    }

    /// Returns whether a failover may have lost a claim before the request was withdrawn or denied.
    #[must_use]
    pub fn is_possibly_erased(&self) -> bool {
        self.last_failure.as_deref() == Some("failover")
    }

    /// Returns whether staff can complete the step now.
    #[must_use]
    pub fn is_open_task(&self) -> bool {
        self.manual
            && self.state == StepState::Ready
            && !self.retired
            && self.target_failure.is_none()
    }

    /// Returns the statement with which a user completed the step.
    #[must_use]
    pub fn task_result(&self) -> Option<TaskResult> {
        self.evidence.as_ref()?.attestation()
    }

    #[must_use]
    pub fn retirement_reason(&self) -> Option<RetirementReason> {
        self.evidence.as_ref()?.retirement_reason()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepState {
    /// The step waits for approval, identity resolution, corrected values or a legal hold.
    Parked,
    /// A worker can claim the step.
    Ready,
    /// A worker holds the step's lease.
    Leased,
    /// The step is waiting for a retry, or for its settle period to end.
    Waiting,
    /// The step finished with evidence.
    Done,
}

/// The reason why steps at a target fail or cannot run.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct FailureSummary {
    /// A reason code.
    pub reason: String,
    /// The problem, its location and its remedy. May name objects, but never contains data values.
    #[serde(default)]
    pub detail: String,
}
