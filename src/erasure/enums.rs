//! Validates the value with which a SQL connector anonymizes an enum column. An erasure rule sets
//! that value in `clearWith`.

use domicile_shared::target_error::{FailureReason, TargetError};

/// Requires `value` to be exactly one of `labels`. MySQL would also accept `DELETED` or `2` for the
/// second label `deleted`, but would store `deleted`. The read-back after the erasure would see a
/// different value than `value`, and report the column as not cleared.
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
