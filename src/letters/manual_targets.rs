//! The sentences of a final response about manual targets. Nothing verifies the work in those
//! systems, so a letter must not present it like a verified result.

use domicile_ledger::manual_tasks::TaskResult;
use domicile_ledger::{RequestView, StepView};

/// Returns the paragraph that qualifies the result, if staff have completed a task.
pub(crate) fn unverified_paragraph(view: &RequestView) -> Option<String> {
    let results = || view.steps.iter().filter_map(StepView::task_result);
    let mut sentences = Vec::new();
    if results().any(|result| result != TaskResult::Notified) {
        sentences.push(
            "For some systems, we rely on the confirmation of our staff or service providers, which we have not verified.",
        );
    }
    if results().any(|result| result == TaskResult::Notified) {
        sentences.push(
            "We have instructed other parties that may hold your personal data to carry out your request. They have not confirmed \
             that they have done so.",
        );
    }
    (!sentences.is_empty()).then(|| sentences.join(" "))
}
