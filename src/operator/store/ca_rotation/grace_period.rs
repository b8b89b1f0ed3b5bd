//! The time that clients have to load a new CA bundle before the new CA signs certificates.

use jiff::SignedDuration;

use domicile_api::labels;

/// The default time that clients have to load the new CA bundle. The kubelet takes up to two
/// minutes to update a mounted Secret, and libpq and JDBC drivers read the file for every
/// connection.
pub const DEFAULT_CLIENT_GRACE_PERIOD: SignedDuration = SignedDuration::from_mins(10);
/// The longest grace period that a user may request.
pub(super) const MAX_CLIENT_GRACE_PERIOD: SignedDuration = SignedDuration::from_hours(24 * 30);

/// The value of the rotation annotation is not a duration, or is out of range.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid value {value:?} for the annotation {annotation}: {reason}. Specify how long clients \
     have to load the new CA bundle, for example \"10m\"",
    annotation = labels::ROTATE_AUTHORITY
)]
pub struct GracePeriodError {
    value: String,
    reason: &'static str,
}

/// Parses the client grace period from the value of the rotation annotation.
pub fn parse_grace_period(value: &str) -> Result<SignedDuration, GracePeriodError> {
    let invalid = |reason: &'static str| {
        Err(GracePeriodError {
            value: value.to_owned(),
            reason,
        })
    };
    match value.trim().parse::<SignedDuration>() {
        Ok(grace_period) if grace_period.is_negative() => {
            invalid("the duration must not be negative")
        }
        Ok(grace_period) if grace_period > MAX_CLIENT_GRACE_PERIOD => {
            invalid("the duration must not exceed 30 days (720h)")
        }
        Ok(grace_period) => Ok(grace_period),
        Err(_) => invalid("the value is not a duration"),
    }
}
