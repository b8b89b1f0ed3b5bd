//! Decides what a request has achieved. The API, the CLI, the desk, the letters, the register and the
//! compliance metrics only render the resulting [`Outcome`].

mod grounds;
mod step;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::evidence::{Evidence, RetirementReason, TaskResult};
use crate::export_omissions::{ExportOmission, list_export_omissions};
use crate::model::{PrivacyRequestKind, RequestState};
use crate::view::{Decision, RequestView, StepView};
pub use grounds::{Retention, RetentionScope};
pub use step::{Residue, StepOutcome, StepResult};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub conclusion: Conclusion,
    pub limitations: BTreeSet<Limitation>,
    /// The data that a deletion has kept.
    pub retained: BTreeSet<Retention>,
    /// The data that an export lacks.
    pub omitted: Vec<ExportOmission>,
    /// The copies of deleted data that remain at all targets together.
    pub residue: Residue,
    kind: PrivacyRequestKind,
}

/// How a request has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conclusion {
    Pending,
    /// Carried out, in whole or [in part](Outcome::is_partial).
    Fulfilled,
    NoMatch,
    /// Denied by staff.
    Denied {
        reason: String,
        section: Option<String>,
    },
    /// A deletion kept all data that it found.
    AllRetained,
    /// Accounts matched, but staff attributed none to the requester.
    NotAttributable,
    /// Every target was removed before its step ran.
    NotSearched,
    Withdrawn,
    Unreadable,
    Expired,
    /// Another request replaces this one.
    Resubmitted,
}

/// Work that was skipped, or that nothing has verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limitation {
    SharedIdentifier,
    SharedRecords,
    MissingIdentifier,
    RemovedSystem,
    NotCovered,
    ErasedSeparately,
    /// The target may have an archive, which Domicile can neither detect nor search.
    PossibleArchive,
    Unverified,
    Unconfirmed,
    /// An erasure may have run, although the request was withdrawn or denied.
    PossiblyErased,
}

/// The outcome of a request, as yearly reports count it. The aliases are stored for purged requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disposition {
    #[serde(alias = "whole")]
    Complied,
    #[serde(alias = "part")]
    PartlyComplied,
    #[serde(alias = "nothing")]
    NoMatch,
    #[serde(rename = "denied", alias = "refused")]
    Refused,
    Withdrawn,
    /// The request's key was lost, or its export was not downloaded.
    Lapsed,
    #[serde(alias = "again")]
    Resubmitted,
    /// The request is open, or its final response is pending.
    Open,
}

/// What decides an outcome. For reports, `ledger.outcome_inputs` reduces a closed request to this
/// form, without the times and counts that would make each request a group of its own.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct OutcomeInputs {
    kind: PrivacyRequestKind,
    regimes: Vec<String>,
    state: RequestState,
    decision: Option<Decision>,
    steps: Vec<StepView>,
}

impl RequestView {
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        let inputs = OutcomeInputs {
            kind: self.kind,
            regimes: self.regimes.clone(),
            state: self.state,
            decision: self.decision.clone(),
            steps: self.steps.clone(),
        };
        inputs.outcome()
    }
}

impl OutcomeInputs {
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        let steps = Vec::from_iter(self.steps.iter().map(|step| (step, StepOutcome::of(step))));
        let mut outcome = Outcome {
            conclusion: self.conclude(&steps),
            limitations: BTreeSet::new(),
            retained: BTreeSet::new(),
            omitted: Vec::new(),
            residue: Residue::None,
            kind: self.kind,
        };
        if self.steps.iter().any(StepView::is_possibly_erased) {
            outcome.limitations.insert(Limitation::PossiblyErased);
        }
        match outcome.conclusion {
            Conclusion::Fulfilled
            | Conclusion::NoMatch
            | Conclusion::AllRetained
            | Conclusion::NotAttributable
            | Conclusion::NotSearched => {}
            Conclusion::Pending
            | Conclusion::Denied { .. }
            | Conclusion::Withdrawn
            | Conclusion::Unreadable
            | Conclusion::Expired
            | Conclusion::Resubmitted => return outcome,
        }
        // The request has a shared identifier, although its steps did not receive it.
        let evidence = self.steps.iter().filter_map(|step| step.evidence.as_ref());
        let shared = evidence
            .filter_map(Evidence::shared_identifiers)
            .flatten()
            .collect();
        for (_, step) in steps
            .into_iter()
            .filter(|(step, _)| !self.is_replaced(step))
        {
            outcome.limitations.extend(step.limitations);
            if !step.unsearched.is_subset(&shared) {
                outcome.limitations.insert(Limitation::MissingIdentifier);
            }
            if self.kind == PrivacyRequestKind::Deletion {
                outcome.retained.extend(
                    step.retained
                        .into_iter()
                        .map(|kept| kept.under(&self.regimes)),
                );
            }
            if outcome.conclusion == Conclusion::Fulfilled {
                outcome.residue.extend(step.residue);
            }
        }
        if self.kind == PrivacyRequestKind::Access {
            // This list names the other gaps one by one.
            outcome.omitted = list_export_omissions(&self.steps);
            outcome
                .limitations
                .retain(|l| matches!(l, Limitation::Unverified | Limitation::Unconfirmed));
        }
        outcome
    }

    fn conclude(&self, steps: &[(&StepView, StepOutcome)]) -> Conclusion {
        if let Some(denial) = self
            .decision
            .as_ref()
            .filter(|d| d.outcome.as_deref() == Some("refused"))
        {
            return Conclusion::Denied {
                reason: denial.reason.as_deref().unwrap_or("other").to_owned(),
                section: denial.section.clone(),
            };
        }
        let work = Vec::from_iter(
            steps
                .iter()
                .filter(|(step, _)| !step.is_resolution())
                .map(|(_, outcome)| outcome),
        );
        let any = |result| work.iter().any(|step| step.result == result);
        let has_effect = work.iter().any(|step| match self.kind {
            PrivacyRequestKind::Deletion => step.may_have_deleted,
            PrivacyRequestKind::Access
            | PrivacyRequestKind::Correction
            | PrivacyRequestKind::OptOut => {
                matches!(
                    step.result,
                    StepResult::Done | StepResult::Attested(TaskResult::Done)
                )
            }
        });
        let is_all_skipped = !work.is_empty()
            && work
                .iter()
                .all(|step| matches!(step.result, StepResult::Skipped(_)));
        let has_unselected_match = self.steps.iter().any(StepView::has_unselected_match);
        match self.state {
            RequestState::AwaitingApproval
            | RequestState::Open
            | RequestState::InReview
            | RequestState::Ready => Conclusion::Pending,
            RequestState::Withdrawn => Conclusion::Withdrawn,
            RequestState::Unreadable => Conclusion::Unreadable,
            _ if any(StepResult::Skipped(Some(RetirementReason::Resubmitted))) => {
                Conclusion::Resubmitted
            }
            RequestState::Expired => Conclusion::Expired,

            RequestState::NobodyFound if has_unselected_match => Conclusion::NotAttributable,
            RequestState::NobodyFound => Conclusion::NoMatch,
            RequestState::Closed
                if has_unselected_match
                    && self.kind.is_manual()
                    && !has_effect
                    && self.decision.is_none() =>
            {
                Conclusion::NotAttributable
            }
            // Staff have carried out the rest, and an opt-out takes effect without a match.
            RequestState::Closed if self.kind.is_manual() || has_effect => Conclusion::Fulfilled,
            RequestState::Closed if any(StepResult::Retained) => Conclusion::AllRetained,
            RequestState::Closed if is_all_skipped => Conclusion::NotSearched,
            // Schema version 5 has no state for a request without a match.
            RequestState::Closed if any(StepResult::NoMatch) => Conclusion::NoMatch,
            RequestState::Closed => Conclusion::Fulfilled,
        }
    }

    /// Returns whether another step has done the work of a retired one, for example after its target
    /// moved to another region.
    fn is_replaced(&self, step: &StepView) -> bool {
        let is_replacement = |other: &StepView| {
            (&other.target, other.operation) == (&step.target, step.operation)
                && !other.is_skipped()
        };
        step.is_skipped() && self.steps.iter().any(is_replacement)
    }
}

impl Outcome {
    /// Returns whether a limitation leaves part of the request undone.
    #[must_use]
    pub fn has_gap(&self) -> bool {
        self.limitations.iter().any(|limitation| match limitation {
            Limitation::PossibleArchive | Limitation::PossiblyErased | Limitation::Unverified => {
                false
            }
            Limitation::SharedIdentifier => true,
            // An opt-out is about purposes, and does not close before a target or staff have handled each.
            Limitation::SharedRecords
            | Limitation::MissingIdentifier
            | Limitation::RemovedSystem
            | Limitation::NotCovered
            | Limitation::ErasedSeparately
            | Limitation::Unconfirmed => self.kind != PrivacyRequestKind::OptOut,
        })
    }

    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.has_gap() || !self.retained.is_empty() || !self.omitted.is_empty()
    }

    #[must_use]
    pub fn disposition(&self) -> Disposition {
        match self.conclusion {
            Conclusion::Pending => Disposition::Open,
            Conclusion::Fulfilled if self.is_partial() => Disposition::PartlyComplied,
            Conclusion::Fulfilled => Disposition::Complied,
            Conclusion::NoMatch => Disposition::NoMatch,
            Conclusion::Denied { .. }
            | Conclusion::AllRetained
            | Conclusion::NotAttributable
            | Conclusion::NotSearched => Disposition::Refused,
            Conclusion::Withdrawn => Disposition::Withdrawn,
            Conclusion::Unreadable | Conclusion::Expired => Disposition::Lapsed,
            Conclusion::Resubmitted => Disposition::Resubmitted,
        }
    }

    /// Returns the serialized [`RefusalReason`](crate::actions::RefusalReason) of a denial.
    #[must_use]
    pub fn denial_reason(&self) -> Option<String> {
        let reason = match &self.conclusion {
            Conclusion::Denied { reason, .. } => reason,
            Conclusion::AllRetained => "exempt",
            Conclusion::NotAttributable => "not-verifiable",
            _ => "other",
        };
        (self.disposition() == Disposition::Refused).then(|| reason.to_owned())
    }

    /// Returns the legal grounds of a denial, or of retaining data.
    #[must_use]
    pub fn grounds(&self) -> Vec<String> {
        match &self.conclusion {
            Conclusion::Denied { section, .. } => Vec::from_iter(section.clone()),
            _ => Vec::from_iter(BTreeSet::from_iter(
                self.retained.iter().flat_map(Retention::list_grounds),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn outcome_of(evidence: &Value) -> Outcome {
        let step = json!({"state": "done", "outcome": {"outcome": "absent"}, "evidence": evidence});
        let inputs =
            json!({"kind": "deletion", "regimes": ["eu-gdpr"], "state": "closed", "steps": [step]});
        from_value::<OutcomeInputs>(inputs).unwrap().outcome()
    }

    #[test]
    fn shared_identifier_is_not_missing() {
        for (name, is_missing) in [("email", false), ("phone", true)] {
            let outcome = outcome_of(
                &json!({"sharedIdentifiers": ["email"], "notSearchedBy": {"t": [name]}}),
            );
            assert_eq!(
                outcome.limitations.contains(&Limitation::MissingIdentifier),
                is_missing
            );
        }
    }

    #[test]
    fn lists_each_ground_once_and_reports_a_missing_one() {
        let retained = ["AO 147; HGB 257", "AO 147", "us-va: 59.1-582"]
            .map(|basis| json!({"table": "t", "rows": 1, "basis": basis}));
        assert_eq!(
            outcome_of(&json!({"retained": retained})).grounds(),
            ["AO 147", "HGB 257", "no ground configured"]
        );
    }
}
