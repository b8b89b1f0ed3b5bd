//! The data that a deletion request lawfully retains: at a whole target by an exception that staff
//! record, or in a table by a `retain` rule.

use crate::evidence::{Evidence, RetainedTable};
use crate::view::StepView;

/// The reason codes of exceptions, each with its explanation for the data subject. Free text could
/// put personal data into the evidence. For `other`, staff write the explanation into the letter.
pub const EXCEPTION_REASONS: [(&str, Option<&str>); 7] = [
    (
        "legal-obligation",
        Some("to comply with a legal obligation"),
    ),
    (
        "legal-claims",
        Some("to establish, exercise or defend legal claims"),
    ),
    (
        "contract",
        Some("to complete a transaction or perform a contract"),
    ),
    ("security", Some("to help ensure security and integrity")),
    (
        "free-expression",
        Some("to protect freedom of expression and information"),
    ),
    (
        "research",
        Some("for research or archiving in the public interest"),
    ),
    ("other", None),
];

/// Returns the explanation for a reason code, if it has one.
#[must_use]
pub fn explain_exception(reason: &str) -> Option<&'static str> {
    EXCEPTION_REASONS
        .iter()
        .find(|(code, _)| *code == reason)?
        .1
}

impl StepView {
    #[must_use]
    pub fn retained_tables(&self) -> Vec<RetainedTable> {
        let retained = self.evidence.as_ref().and_then(Evidence::retained);
        retained.unwrap_or_default()
    }
}
