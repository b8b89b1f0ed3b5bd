//! Names the data that a deletion retains. The text never depends on a legal hold.

use domicile_ledger::StepView;
use domicile_ledger::exceptions::explain_exception;
use domicile_ledger::manual_tasks::TaskResult;
use domicile_ledger::model::{Evidence, FinalOutcome};

use crate::REASON_PLACEHOLDER;

/// Describes each exception and retained table of a step, with its legal ground.
pub(crate) fn describe_grounds(step: &StepView) -> Vec<String> {
    let system = &step.target;
    if let Some(FinalOutcome::Excepted { section }) = &step.outcome {
        let purpose = step
            .exception_reason()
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
        _ if evidence.and_then(Evidence::found) == Some(false) => false,
        Some(FinalOutcome::Absent | FinalOutcome::Bounded { .. }) => true,
        Some(FinalOutcome::Attested) => step.task_result() == Some(TaskResult::Done),
        _ => evidence.is_some_and(|evidence| evidence.0.contains_key("erased")),
    }
}
