//! Builds the per-target status rows of the request page.

use domicile_ledger::desk::PERSISTENT_FAILURE_THRESHOLD;
use domicile_ledger::model::{Acceptance, Evidence, Omission, FinalOutcome};
use domicile_ledger::{StepState, StepView};
use jiff::Timestamp;

use super::request::Moment;
use crate::evidence::Seen;
use crate::words;

/// The status of a request at one target.
pub(super) struct Step {
    pub(super) target: String,
    pub(super) status: words::Badge,
    /// The legal provision under which the target retains data.
    pub(super) exemption: Option<String>,
    pub(super) until: Option<Moment>,
    pub(super) seen: Seen,
    pub(super) read_at: Option<Moment>,
    pub(super) obstacle: Option<words::Obstacle>,
    pub(super) detail: Option<String>,
    pub(super) next_try: Option<Moment>,
    pub(super) omissions: Vec<String>,
    pub(super) withheld: Vec<String>,
    pub(super) possible_secrets: Vec<String>,
}

impl Step {
    pub(super) fn of(step: StepView, request_ended: bool, now: Timestamp) -> Self {
        let seen = step.evidence.as_ref().map(Seen::of).unwrap_or_default();
        let withheld = step.withheld().map(|(entry, _)| entry.to_owned()).collect();
        let possible_secrets = step.possible_secrets().map(str::to_owned).collect();
        let nothing_found = step.evidence.as_ref().and_then(Evidence::found) == Some(false);
        let (tone, standing) = match &step.outcome {
            None if request_ended && !step.settling => ("neutral", "Not processed"),
            None => (
                "info",
                words::standing(step.state, step.settling, step.failures),
            ),
            Some(FinalOutcome::Absent | FinalOutcome::Exported) if nothing_found => ("neutral", "No match"),
            Some(FinalOutcome::Absent | FinalOutcome::Bounded { .. }) => ("success", "Deleted"),
            Some(FinalOutcome::Excepted { .. }) => ("warning", "Retained"),
            Some(FinalOutcome::Retired) => ("neutral", "Closed manually"),
            Some(FinalOutcome::Exported) => ("success", "Exported"),
        };
        let (until, exemption) = match &step.outcome {
            Some(FinalOutcome::Bounded { until }) => (Some(*until), None),
            Some(FinalOutcome::Excepted { section }) => (None, Some(section.clone())),
            _ => (None, None),
        };
        let reason = match (&step.target_failure, step.last_failure.as_deref()) {
            _ if step.outcome.is_some() || step.settling || request_ended => None,
            _ if step.retired => Some("retired"),
            (Some(held_up), _) => Some(&*held_up.reason),
            (None, Some("identifier")) => Some("identifier"),
            (None, last) => last.filter(|_| step.failures >= PERSISTENT_FAILURE_THRESHOLD),
        };
        let obstacle = reason.map(|reason| words::obstacle(Some(&step.target), reason));
        let held_up = step.target_failure.as_ref().map(|h| h.detail.clone());
        Self {
            status: match obstacle {
                Some(_) => words::Badge {
                    label: "Blocked",
                    tone: "danger",
                },
                None => words::Badge {
                    label: standing,
                    tone,
                },
            },
            exemption,
            until: until.map(Moment::from),
            read_at: seen.read_at.map(Moment::from),
            seen,
            detail: obstacle.as_ref().and(held_up.or(step.detail)),
            next_try: step
                .due_at
                .filter(|at| step.state == StepState::Waiting && !step.retired && *at > now)
                .map(Moment::from),
            obstacle,
            omissions: step.omissions.iter().map(left_out).collect(),
            withheld,
            possible_secrets,
            target: step.target,
        }
    }
}

/// Describes data that the rules do not cover, with the reason why the omission was accepted.
fn left_out(omission: &Omission) -> String {
    let why = match &omission.accepted {
        None => "not yet accepted by an administrator".to_owned(),
        Some(Acceptance {
            because: Some(because),
            ..
        }) => because.clone(),
        Some(Acceptance { reason, .. }) => match &**reason {
            "NobodyInIt" => "contains no personal data".to_owned(),
            "ErasedOtherwise" => "deleted by another process".to_owned(),
            "KeptKnowingly" => "retained intentionally".to_owned(),
            other => other.to_owned(),
        },
    };
    format!("{} ({why})", omission.about)
}
