//! Tracks the coverage scan that an erasure batch must match. This module performs no I/O.

use domicile_connectors::guards::TargetVersion;

/// A migration explains this many rollbacks in a row. Further ones count as failures, so that users see
/// why the erasures wait.
const MAX_EXCUSED_ROLLBACKS: u32 = 3;

#[derive(Default)]
pub struct ScanGate {
    /// The scan that preceded the claim. A later one may have made the ledger withhold its steps.
    pub scanned: TargetVersion,
    /// How many batches in a row were rolled back because the target differed from `scanned`.
    rollbacks: u32,
}

impl ScanGate {
    pub fn record_batch(&mut self, is_rolled_back: bool) {
        self.rollbacks = if is_rolled_back {
            self.rollbacks.saturating_add(1)
        } else {
            0
        };
    }

    pub fn needs_scan(&self) -> bool {
        self.rollbacks > 0
    }

    /// Returns whether the last batch was rolled back, but does not count as a failure yet.
    pub fn excuses_batch(&self) -> bool {
        (1..=MAX_EXCUSED_ROLLBACKS).contains(&self.rollbacks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fourth_rollback_in_a_row_is_a_failure() {
        let mut gate = ScanGate::default();
        for is_excused in [true, true, true, false] {
            gate.record_batch(true);
            assert!(gate.needs_scan());
            assert_eq!(gate.excuses_batch(), is_excused);
        }
        gate.record_batch(false);
        assert!(!gate.needs_scan() && !gate.excuses_batch());
    }
}
