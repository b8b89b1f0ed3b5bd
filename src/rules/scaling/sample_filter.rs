//! Protects the worker autoscaler from implausible backlog samples. A sample is one poll of the
//! open work in the ledger.
//!
//! The filter rejects a sample that contradicts the last accepted one, for example because it is
//! stale or comes from a former primary.
//!
//! If such samples agree with each other for five minutes, the ledger itself must have changed. The
//! filter then accepts the latest one. A sample that contradicts itself is always rejected.

use crate::scaling::backlog::{BacklogError, BacklogSample};

/// How long conflicting samples must agree with each other before they are accepted. The database
/// may have been recreated or restored, or its clock may have been set.
const ACCEPT_CONFLICT_AFTER_SECS: f64 = 300.0;

/// A sample and the time of its receipt, by the operator's monotonic clock.
#[derive(Clone, Debug)]
struct ReceivedSample {
    at: f64,
    sample: BacklogSample,
}

/// Tracks the last accepted sample and any run of conflicting samples.
#[derive(Clone, Debug, Default)]
pub struct SampleFilter {
    accepted: Option<ReceivedSample>,
    /// The start time and the latest sample of a run of conflicting samples that agree with each
    /// other.
    conflicting: Option<(f64, ReceivedSample)>,
}

impl SampleFilter {
    /// Accepts a sample, or returns why it was rejected. `Ok(true)` means that the ledger failed
    /// over or was replaced since the last accepted sample.
    pub fn accept(&mut self, now: f64, sample: &BacklogSample) -> Result<bool, BacklogError> {
        sample.validate()?;
        let received = ReceivedSample {
            at: now,
            sample: sample.clone(),
        };
        let check_after =
            |previous: &ReceivedSample| sample.validate_after(&previous.sample, now - previous.at);
        let failed_over = match self.accepted.as_ref().map(|last| (last, check_after(last))) {
            None => false,
            Some((last, Ok(()))) => sample.timeline > last.sample.timeline,
            Some((_, Err(error))) => {
                let conflicting = self.conflicting.take();
                let consistent =
                    conflicting.filter(|(_, conflicting)| check_after(conflicting).is_ok());
                let since = consistent.map_or(now, |(since, _)| since);
                if now - since < ACCEPT_CONFLICT_AFTER_SECS {
                    self.conflicting = Some((since, received));
                    return Err(error);
                }
                true
            }
        };
        self.conflicting = None;
        self.accepted = Some(received);
        Ok(failed_over)
    }
}
