//! Decides up to which time the primary confirms that erased data has left the store's files.
//!
//! Under a steady stream of erasures, some cleanup is always pending. The confirmation therefore
//! rests on a period without problems that is long enough for any blocked stage to be reported. A
//! new primary starts that period again, because it does not know its predecessor's problems.

use std::time::Duration;

use jiff::Timestamp;

/// Confirmations are whole hours, so that the status rarely changes.
const STEP_SECONDS: i64 = 3600;

#[derive(Debug, Default)]
pub struct CleanupConfirmation {
    healthy_since: Option<Timestamp>,
    pub cleaned_before: Option<Timestamp>,
}

impl CleanupConfirmation {
    /// `period` is how long after an erasure a blocked cleanup is a problem at the latest.
    pub fn observe(&mut self, is_healthy: bool, period: Duration, now: Timestamp) {
        self.healthy_since = is_healthy.then(|| self.healthy_since.unwrap_or(now));
        self.cleaned_before = self.healthy_since.and_then(|since| {
            let second = now.checked_sub(period).ok()?.as_second();
            let hour = Timestamp::from_second(second - second % STEP_SECONDS).ok()?;
            (hour >= since).then_some(hour)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn confirms_only_after_a_whole_period_without_problems() {
        let at = |time: &str| -> Timestamp { format!("2027-01-01T{time}:00Z").parse().unwrap() };
        let mut confirmation = CleanupConfirmation::default();
        for (time, is_healthy, expected) in [
            ("00:30", true, None),
            ("06:59", true, None),
            ("07:00", true, Some("01:00")),
            ("08:59", true, Some("02:00")),
            ("09:00", false, None),
            ("10:00", true, None),
            ("15:59", true, None),
            ("16:00", true, Some("10:00")),
        ] {
            confirmation.observe(is_healthy, Duration::from_secs(6 * 3600), at(time));
            assert_eq!(confirmation.cleaned_before, expected.map(at), "{time}");
        }
    }
}
