//! The sentences of a final response about the work that was skipped, or that nothing has verified.

use std::collections::BTreeSet;

use domicile_requests::evidence::{FactKind, RetirementReason, TaskResult};
use domicile_requests::model::{FinalOutcome, PrivacyRequestKind, RequestState};
use domicile_requests::view::{RequestView, StepView};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Caveat {
    SharedIdentifier,
    MissingIdentifier,
    RemovedSystem,
    ErasedSeparately,
    Unverified,
    Unconfirmed,
}

impl Caveat {
    /// Returns whether the request may have been fulfilled only in part.
    pub(crate) fn is_gap(self) -> bool {
        self != Self::Unverified
    }

    pub(crate) fn sentence(self) -> &'static str {
        match self {
            Self::SharedIdentifier => {
                "This does not cover data that is stored only under contact details that another account also uses, because we cannot \
                 attribute that data to you."
            }
            Self::MissingIdentifier => {
                "This does not cover any data that is stored only under other details, such as an account number. If you send us those \
                 details, we will search again."
            }
            Self::RemovedSystem => {
                "Our systems changed while your request was open, and we could not check those that were removed."
            }
            Self::ErasedSeparately => {
                "Some kinds of records are deleted by a separate process or when they expire, which may not have happened yet."
            }
            Self::Unverified => {
                "For some systems, we rely on the confirmation of our staff or service providers, which we have not verified."
            }
            Self::Unconfirmed => {
                "We have instructed other parties that may hold your personal data to carry out your request. They have not confirmed \
                 that they have done so."
            }
        }
    }
}

pub(crate) fn collect_caveats(view: &RequestView) -> BTreeSet<Caveat> {
    let results = view.steps.iter().filter_map(StepView::task_result);
    let mut caveats: BTreeSet<Caveat> = results
        .map(|result| match result {
            TaskResult::Notified => Caveat::Unconfirmed,
            TaskResult::Done | TaskResult::NothingHeld => Caveat::Unverified,
        })
        .collect();
    // An access response lists the other gaps as omissions.
    if view.kind == PrivacyRequestKind::Access {
        return caveats;
    }
    caveats.extend(
        view.steps
            .iter()
            .filter_map(|step| skipped_work(step, view)),
    );
    let omissions = view.steps.iter().flat_map(|step| &step.omissions);
    let mut accepted = omissions.filter_map(|omission| omission.accepted.as_ref());
    if view.kind == PrivacyRequestKind::Deletion && accepted.any(|a| a.reason == "ErasedOtherwise")
    {
        caveats.insert(Caveat::ErasedSeparately);
    }
    if !view.resolution().shared_identifiers.is_empty() {
        caveats.insert(Caveat::SharedIdentifier);
    }
    // That response already asks for other identifiers.
    if view.state == RequestState::NobodyFound {
        caveats.remove(&Caveat::MissingIdentifier);
    }
    caveats
}

fn skipped_work(step: &StepView, view: &RequestView) -> Option<Caveat> {
    if !is_retired(step) {
        let is_partial = step.evidence.as_ref()?.has(FactKind::MissingIdentifiers);
        return is_partial.then_some(Caveat::MissingIdentifier);
    }
    // A target can have several steps, for example after it moved to another region.
    let is_replacement = |other: &StepView| {
        (&other.target, other.operation) == (&step.target, step.operation) && !is_retired(other)
    };
    match step.retirement_reason() {
        _ if view.steps.iter().any(is_replacement) => None,
        // The step under the new name covers the system.
        Some(RetirementReason::Renamed) => None,
        Some(RetirementReason::Unresolved) => Some(Caveat::MissingIdentifier),
        Some(RetirementReason::ErasedManually) => Some(Caveat::Unverified),
        _ => Some(Caveat::RemovedSystem),
    }
}

pub(crate) fn is_retired(step: &StepView) -> bool {
    step.outcome == Some(FinalOutcome::Retired)
}
