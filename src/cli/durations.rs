//! Formats durations for terminal output.

use jiff::SignedDuration;

/// Formats a duration in a single unit, such as "3 days" or "90 s". Negative durations count as
/// zero.
pub(super) fn format_duration(duration: SignedDuration) -> String {
    let duration = duration.max(SignedDuration::ZERO);
    let (days, hours, minutes) = (
        duration.as_hours() / 24,
        duration.as_hours(),
        duration.as_mins(),
    );
    match (days, hours, minutes) {
        (2.., _, _) => format!("{days} days"),
        (_, 2.., _) => format!("{hours} h"),
        (_, _, 2..) => format!("{minutes} min"),
        _ => format!("{} s", duration.as_secs()),
    }
}
