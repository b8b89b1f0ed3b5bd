//! What the runs of one or more seeds have covered and measured.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::oracle::Expectation;
use crate::plan::Fault;

#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub faults: BTreeMap<Fault, usize>,
    /// The faults that were injected while another one lasted, or an instance was not ready.
    pub overlapping: usize,
    pub verified: BTreeMap<Expectation, usize>,
    pub commits: usize,
    pub rewinds: usize,
    pub clones: usize,
    pub slowest_recovery: Duration,
    /// The longest time for which a primary served on a mislabeled node.
    pub slowest_fencing: Duration,
}

impl Summary {
    pub fn fault_count(&self) -> usize {
        self.faults.values().sum()
    }

    pub fn add(&mut self, other: &Self) {
        for (fault, count) in &other.faults {
            *self.faults.entry(*fault).or_default() += count;
        }
        for (expectation, count) in &other.verified {
            *self.verified.entry(*expectation).or_default() += count;
        }
        self.overlapping += other.overlapping;
        self.commits += other.commits;
        self.rewinds += other.rewinds;
        self.clones += other.clones;
        self.slowest_recovery = self.slowest_recovery.max(other.slowest_recovery);
        self.slowest_fencing = self.slowest_fencing.max(other.slowest_fencing);
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} faults {:?}, {} overlapping; verified {:?}; {} commits, {} rewinds, {} clones; \
             slowest recovery {:.1?}, slowest fencing {:.1?}",
            self.fault_count(),
            self.faults,
            self.overlapping,
            self.verified,
            self.commits,
            self.rewinds,
            self.clones,
            self.slowest_recovery,
            self.slowest_fencing,
        )
    }
}
