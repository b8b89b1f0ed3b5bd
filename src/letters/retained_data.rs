//! Names the data that a deletion retains. The text never depends on a legal hold.

use std::collections::BTreeSet;

use domicile_requests::evidence::{Evidence, FactKind, RetirementReason, TaskResult};
use domicile_requests::exceptions::explain_exception;
use domicile_requests::model::FinalOutcome;
use domicile_requests::view::{RequestView, StepView};

use crate::REASON_PLACEHOLDER;

/// Lists the grounds on which data was retained. A ground is a legal exemption, or an
/// administrator's reason for keeping data that the erasure rules do not cover (`KeptKnowingly`).
pub(crate) fn retention_grounds(view: &RequestView) -> Option<String> {
    let omissions = view.steps.iter().flat_map(|step| &step.omissions);
    let accepted = omissions.filter_map(|omission| omission.accepted.as_ref());
    let intentional = accepted.filter(|a| a.reason == "KeptKnowingly");
    let reasons = intentional.map(|a| {
        a.because
            .as_deref()
            .unwrap_or(REASON_PLACEHOLDER)
            .to_owned()
    });
    let grounds: BTreeSet<String> = view
        .steps
        .iter()
        .flat_map(describe_grounds)
        .chain(reasons)
        .collect();
    (!grounds.is_empty()).then(|| Vec::from_iter(grounds).join("; "))
}

/// Describes each exception and retained table of a step, with its legal ground.
fn describe_grounds(step: &StepView) -> Vec<String> {
    let system = &step.target;
    if let Some(FinalOutcome::Excepted { section }) = &step.outcome {
        let purpose = step
            .exception_reason()
            .as_deref()
            .map(|code| explain_exception(code).unwrap_or(REASON_PLACEHOLDER));
        let details = purpose.map(|purpose| {
            format!(", for any data in our system \"{system}\", which we need {purpose}")
        });
        return vec![format!("{section}{}", details.unwrap_or_default())];
    }
    let tables = step.retained_tables().into_iter();
    tables
        .map(|kept| {
            format!(
                "{}, for the \"{}\" records in our system \"{system}\"",
                kept.basis, kept.table
            )
        })
        .collect()
}

/// Returns whether a step may have deleted data.
pub(crate) fn may_have_deleted(step: &StepView) -> bool {
    let evidence = step.evidence.as_ref();
    match step.outcome {
        _ if step.retirement_reason() == Some(RetirementReason::ErasedManually) => true,
        _ if evidence.and_then(Evidence::found) == Some(false) => false,
        Some(FinalOutcome::Absent | FinalOutcome::Bounded { .. }) => true,
        Some(FinalOutcome::Attested) if step.task_result() == Some(TaskResult::Done) => true,
        _ => evidence.is_some_and(|evidence| evidence.has(FactKind::Erasures)),
    }
}
