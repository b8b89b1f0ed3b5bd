//! Builds the table of steps on the request page of the desk.

use domicile_ledger::desk::PERSISTENT_FAILURE_THRESHOLD;
use domicile_requests::evidence::{RetainedTable, RetirementReason, TaskResult};
use domicile_requests::model::{Acceptance, FinalOutcome, Omission, is_pending_grant};
use domicile_requests::operations::{Operation, WaitingFor};
use domicile_requests::outcome::{Residue, StepOutcome, StepResult};
use domicile_requests::view::{StepState, StepView};
use jiff::Timestamp;

use crate::dates::DisplayTime;
use crate::evidence::EvidenceSummary;
use crate::ui_text;

/// The status of a request at one target.
pub(super) struct StepRow {
    pub(super) target: String,
    pub(super) status: ui_text::Badge,
    /// The legal provision under which the target retains data.
    pub(super) exemption: Option<String>,
    pub(super) retained: Vec<RetainedTable>,
    /// When the erased data that remains in the target's files, logs or backups will be gone.
    pub(super) residue_expires: Option<DisplayTime>,
    /// The places in which it can remain without a time limit.
    pub(super) unbounded_residue: Vec<String>,
    pub(super) evidence: EvidenceSummary,
    /// When the target was read, to verify an erasure or to build an export.
    pub(super) read_at: Option<DisplayTime>,
    /// The problem that keeps the step from completing, with its remedy.
    pub(super) blocker: Option<ui_text::BlockerText>,
    /// The error message behind `blocker`.
    pub(super) detail: Option<String>,
    pub(super) next_retry: Option<DisplayTime>,
    /// The parts of the target that may hold personal data but that its rules do not cover.
    pub(super) omissions: Vec<String>,
    /// The target's `withhold` entries (data to keep out of exports) that matched.
    pub(super) withheld: Vec<String>,
    /// The exported columns and fields whose names suggest a secret.
    pub(super) possible_secrets: Vec<String>,
}

impl StepRow {
    /// Formats a step for display. `step.settling` means that the erasure was verified once and
    /// awaits its second verification.
    pub(super) fn new(
        step: StepView,
        request_closed: bool,
        waiting_for: Option<WaitingFor>,
        now: Timestamp,
    ) -> Self {
        let evidence = step
            .evidence
            .as_ref()
            .map(EvidenceSummary::new)
            .unwrap_or_default();
        let withheld = step.withheld().into_keys().collect();
        let possible_secrets = step.possible_secrets();
        let retained = step.retained_tables();
        let outcome = StepOutcome::of(&step);
        let (tone, label) = match outcome.result {
            StepResult::Pending if step.is_possibly_erased() => {
                ("warning", "Possibly erased before a failover")
            }
            StepResult::Pending if request_closed && !step.settling => ("neutral", "Not processed"),
            StepResult::Pending
                if step.state == StepState::Parked && waiting_for != Some(WaitingFor::Approval) =>
            {
                match waiting_for {
                    Some(WaitingFor::Hold) => ("warning", "On legal hold"),
                    Some(WaitingFor::Exception) => ("warning", "Waiting for staff"),
                    Some(WaitingFor::Export) => ("info", "Waiting for an access request"),
                    Some(_) => ("info", "Waiting for the account lookup"),
                    None => ("info", "Waiting for the corrected values"),
                }
            }
            StepResult::Pending
                if step.state == StepState::Waiting
                    && !step.settling
                    && step.last_failure.as_deref() == Some("legal-hold") =>
            {
                ("warning", "Shared data is on legal hold")
            }
            StepResult::Pending if step.is_open_task() => ("warning", "Waiting for staff"),
            StepResult::Pending => (
                "info",
                ui_text::step_status_label(step.state, step.settling, step.failures),
            ),
            StepResult::RetainedInPart => ("warning", "Retained in part"),
            StepResult::Retained => ("warning", "Retained"),
            StepResult::NoMatch => ("neutral", "No match"),
            StepResult::Skipped(Some(RetirementReason::Unresolved)) => {
                ("neutral", "No identifier to search by")
            }
            StepResult::Skipped(Some(RetirementReason::RuleRemoved)) => {
                ("neutral", "No longer applies")
            }
            StepResult::Skipped(_) => ("neutral", "Closed manually"),
            StepResult::Done => match step.operation {
                Some(Operation::Resolve) => ("success", "Account found"),
                Some(Operation::Correct) => ("success", "Corrected"),
                Some(Operation::OptOut) => ("success", "Opted out"),
                _ if step.outcome == Some(FinalOutcome::Exported) => ("success", "Exported"),
                _ => ("success", "Deleted"),
            },
            StepResult::Attested(TaskResult::Done) => ("success", "Done (not verified)"),
            StepResult::Attested(TaskResult::NothingHeld) => ("neutral", "No data (not verified)"),
            StepResult::Attested(TaskResult::Notified) => ("neutral", "Owner notified"),
        };
        let residue = match outcome.result {
            StepResult::NoMatch | StepResult::Retained => Residue::None,
            _ => outcome.residue,
        };
        let exemption = match &step.outcome {
            Some(FinalOutcome::Excepted { section }) => Some(section.clone()),
            _ => None,
        };
        let reason = match (&step.target_failure, step.last_failure.as_deref()) {
            _ if step.outcome.is_some() || step.settling || request_closed => None,
            _ if step.retired => Some("retired"),
            (Some(target_failure), _) => Some(&*target_failure.reason),
            (None, Some(reason @ ("identifier" | "legal-hold"))) => Some(reason),
            (None, last) => last.filter(|_| step.failures >= PERSISTENT_FAILURE_THRESHOLD),
        };
        let target_failure = step.target_failure.as_ref().map(|h| h.detail.clone());
        let detail = reason.and(target_failure.or(step.detail));
        let blocker = reason
            .map(|reason| ui_text::describe_blocker(Some(&step.target), reason, detail.as_deref()));
        Self {
            status: match blocker {
                Some(_) if detail.as_deref().is_some_and(is_pending_grant) => ui_text::Badge {
                    label: "Pending",
                    tone: "neutral",
                },
                Some(_) => ui_text::Badge {
                    label: "Blocked",
                    tone: "danger",
                },
                None => ui_text::Badge { label, tone },
            },
            exemption,
            retained,
            residue_expires: residue.until().map(DisplayTime::from),
            unbounded_residue: residue.unbounded_in(),
            read_at: evidence.read_at.map(DisplayTime::from),
            evidence,
            detail,
            next_retry: step
                .due_at
                .filter(|at| step.state == StepState::Waiting && !step.retired && *at > now)
                .map(DisplayTime::from),
            blocker,
            omissions: step.omissions.iter().map(describe_omission).collect(),
            withheld,
            possible_secrets,
            target: match step.operation {
                Some(Operation::Resolve) => format!("{} (account lookup)", step.target),
                _ => step.target,
            },
        }
    }
}

/// Describes data that the target's rules do not cover, with the reason why an administrator
/// accepted that.
fn describe_omission(omission: &Omission) -> String {
    let explanation = match &omission.accepted {
        None if let Some(remedy) = omission.late_rule_remedy() => remedy.to_owned(),
        None => "not yet accepted by an administrator".to_owned(),
        Some(Acceptance {
            because: Some(justification),
            ..
        }) => justification.clone(),
        Some(Acceptance { reason, .. }) => match &**reason {
            "NobodyInIt" => "contains no personal data".to_owned(),
            "ErasedOtherwise" => "deleted by another process".to_owned(),
            "KeptKnowingly" => "retained intentionally".to_owned(),
            Acceptance::POSSIBLE_DATA => {
                "may contain personal data that no rule can find".to_owned()
            }
            other => other.to_owned(),
        },
    };
    format!("{} ({explanation})", omission.about)
}
