//! What is done at each target, for the page of a request.

use domicile_ledger::desk::STUBBORN;
use domicile_ledger::model::{Acceptance, Omission, Outcome};
use domicile_ledger::{StepState, StepView};
use jiff::Timestamp;

use super::request::Moment;
use crate::evidence::Seen;
use crate::words;

/// What is done at one target.
pub(super) struct Step {
    pub(super) target: String,
    /// In the page's style.
    pub(super) class: &'static str,
    pub(super) standing: String,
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
        let (class, standing, until) = match &step.outcome {
            None if request_ended && !step.settling => ("open", "not carried out".to_owned(), None),
            None => open(&step),
            Some(Outcome::Absent) => ("done", "gone".to_owned(), None),
            Some(Outcome::Bounded { until }) => (
                "done",
                "gone; from its last copies by".to_owned(),
                Some(*until),
            ),
            Some(Outcome::Excepted { section }) => (
                "kept",
                format!("kept, since the law asks for it: {section}"),
                None,
            ),
            Some(Outcome::Retired) => ("kept", "ended by hand".to_owned(), None),
            Some(Outcome::Exported) => ("done", "copied for the person".to_owned(), None),
        };
        let reason = match (&step.held_up, step.last_failure.as_deref()) {
            _ if step.outcome.is_some() || step.settling || request_ended => None,
            _ if step.retired => Some("retired"),
            (Some(held_up), _) => Some(&*held_up.reason),
            (None, Some("identifier")) => Some("identifier"),
            (None, last) => last.filter(|_| step.failures >= STUBBORN),
        };
        let obstacle = reason.map(|reason| words::obstacle(Some(&step.target), reason));
        let held_up = step.held_up.as_ref().map(|h| h.detail.clone());
        Self {
            class: if obstacle.is_some() { "stuck" } else { class },
            standing: if obstacle.is_some() {
                "stuck".to_owned()
            } else {
                standing
            },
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

fn open(step: &StepView) -> (&'static str, String, Option<Timestamp>) {
    let standing = words::standing(step.state, step.settling, step.failures);
    ("open", standing.to_owned(), None)
}

/// What the rules leave out, and why that may be.
fn left_out(omission: &Omission) -> String {
    let why = match &omission.accepted {
        None => "nobody has accepted that".to_owned(),
        Some(Acceptance {
            because: Some(because),
            ..
        }) => because.clone(),
        Some(Acceptance { reason, .. }) => match &**reason {
            "NobodyInIt" => "nobody is in it".to_owned(),
            "ErasedOtherwise" => "it is erased otherwise".to_owned(),
            "KeptKnowingly" => "it is kept knowingly".to_owned(),
            other => other.to_owned(),
        },
    };
    format!("{}: {why}", omission.about)
}
