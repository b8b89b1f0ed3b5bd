//! Rejects backlog samples that contradict the last accepted sample.
//!
//! If mutually consistent samples keep contradicting it for minutes, the ledger itself has changed,
//! and they are accepted.

use crate::scaling::reading::{Doubt, Reading};

/// How long conflicting samples must agree with each other before they are accepted. The database
/// may have been recreated or restored, or its clock may have been set.
const CONVINCED: f64 = 300.0;

/// A sample and the time of its receipt, by the operator's monotonic clock.
#[derive(Clone, Debug)]
struct Heard {
    at: f64,
    reading: Reading,
}

/// Tracks the last accepted sample and any run of conflicting samples.
#[derive(Clone, Debug, Default)]
pub struct BelievedReadings {
    last: Option<Heard>,
    /// The start time and the latest sample of a run of conflicting samples that agree with each
    /// other.
    other: Option<(f64, Heard)>,
}

impl BelievedReadings {
    /// Accepts a sample, or returns why it was rejected. `Ok(true)` means that the ledger failed
    /// over or was replaced since the last accepted sample.
    pub fn hear(&mut self, now: f64, reading: &Reading) -> Result<bool, Doubt> {
        reading.check()?;
        let heard = Heard {
            at: now,
            reading: reading.clone(),
        };
        let follows = |before: &Heard| reading.follows(&before.reading, now - before.at);
        let failed_over = match self.last.as_ref().map(|last| (last, follows(last))) {
            None => false,
            Some((last, Ok(()))) => reading.timeline > last.reading.timeline,
            Some((_, Err(doubt))) => {
                let other = self.other.take();
                let agrees = other.filter(|(_, other)| follows(other).is_ok());
                let since = agrees.map_or(now, |(since, _)| since);
                if now - since < CONVINCED {
                    self.other = Some((since, heard));
                    return Err(doubt);
                }
                true
            }
        };
        self.other = None;
        self.last = Some(heard);
        Ok(failed_over)
    }
}
