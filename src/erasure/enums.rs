//! Validates, for the SQL connectors, the replacement value that an erasure rule's `clearWith`
//! setting writes into an enum column when it anonymizes a row.

use domicile_shared::target_error::{FailureReason, TargetError};

/// Requires `value` to be exactly one of `labels`. MySQL also accepts another letter case or a
/// label's position, but stores the label, which the read-back after the erasure would then report
/// as not cleared.
pub fn check_enum_label(
    table: &str,
    column: &str,
    value: &str,
    labels: &[String],
) -> Result<(), TargetError> {
    if labels.iter().any(|label| label == value) {
        return Ok(());
    }
    Err(TargetError::new(
        FailureReason::Refused,
        format!(
            "clearWith sets {table}.{column} to {value:?}, which is not a label of its enum: add the label, or use one of {labels:?}"
        ),
    ))
}
