//! Limits how long a deletion waits for its evidence: the `Erased` event of a PVC, or the final
//! attestation of a store.
//!
//! Nothing writes the evidence after the deletion, so a failed write postpones the deletion. A
//! cluster that keeps refusing the write must not block it forever.

use std::collections::HashMap;
use std::sync::Mutex;

use crate::common::lock;
use jiff::{SignedDuration, Timestamp};

const RETRY_PERIOD: SignedDuration = SignedDuration::from_mins(1);
/// Much longer than the interval between two reconciliations of a store.
const RETENTION: SignedDuration = SignedDuration::from_hours(1);

/// The time of the first failed write of each piece of evidence.
#[derive(Default)]
pub struct EvidenceRetries(Mutex<HashMap<String, Timestamp>>);

impl EvidenceRetries {
    /// Records a failed write, and returns whether the deletion waits for another attempt.
    pub fn should_retry(&self, key: &str, now: Timestamp) -> bool {
        let mut failures = lock(&self.0);
        failures.retain(|_, first| now.duration_since(*first) < RETENTION);
        now.duration_since(*failures.entry(key.to_owned()).or_insert(now)) < RETRY_PERIOD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_write_is_retried_for_a_limited_time() {
        let retries = EvidenceRetries::default();
        let at = |seconds| Timestamp::UNIX_EPOCH + SignedDuration::from_secs(seconds);
        assert!(retries.should_retry("a", at(0)));
        assert!(retries.should_retry("a", at(59)));
        assert!(!retries.should_retry("a", at(60)));
        assert!(retries.should_retry("b", at(60)));
    }
}
