//! Decides which coverage scan an erasure batch must match. This module performs no I/O.

use domicile_connectors::guards::TargetVersion;

/// After this many, a batch ignores the schema, so that neither constant migrations nor a scan that
/// always times out can stop erasures. No batch ignores the system.
const MAX_ROLLBACKS: u32 = 3;

#[derive(Default)]
pub struct ScanGate {
    /// The scan that preceded the claim. A later one may have made the ledger withhold its steps.
    pub scanned: TargetVersion,
    /// How many batches in a row were rolled back because the target differed from `scanned`.
    rollbacks: u32,
    /// A system without any successful scan, for which batches have stopped waiting.
    unscannable: Option<TargetVersion>,
}

impl ScanGate {
    pub fn ignores_schema(&self) -> bool {
        self.rollbacks >= MAX_ROLLBACKS || self.unscannable.as_ref() == Some(&self.scanned)
    }

    pub fn record_batch(&mut self, is_rolled_back: bool) {
        let is_unscannable = self.ignores_schema() && self.scanned.schema.is_empty();
        self.unscannable = is_unscannable.then(|| self.scanned.clone());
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
        (1..=MAX_ROLLBACKS).contains(&self.rollbacks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gate_after_three_rollbacks(schema: &str) -> ScanGate {
        let mut gate = ScanGate::default();
        (gate.scanned.system, gate.scanned.schema) = ("a".into(), schema.into());
        for _ in 0..3 {
            assert!(!gate.ignores_schema());
            gate.record_batch(true);
            assert!(gate.needs_scan() && gate.excuses_batch());
        }
        assert!(gate.ignores_schema());
        gate
    }

    #[test]
    fn constant_migrations_exempt_one_batch() {
        let mut gate = gate_after_three_rollbacks("1");
        gate.record_batch(false);
        assert!(!gate.ignores_schema() && !gate.needs_scan());
    }

    #[test]
    fn failing_scan_exempts_batches_until_it_succeeds() {
        let mut gate = gate_after_three_rollbacks("");
        for _ in 0..2 {
            gate.record_batch(false);
            assert!(gate.ignores_schema());
        }
        gate.scanned.schema = "1".into();
        assert!(!gate.ignores_schema());
    }

    #[test]
    fn unknown_system_becomes_a_failure() {
        let mut gate = gate_after_three_rollbacks("1");
        gate.record_batch(true);
        assert!(gate.needs_scan() && !gate.excuses_batch());
    }
}
