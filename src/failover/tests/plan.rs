//! The fault types and fault rates of a schedule.

use super::rng::Rng;
use crate::planted::Mistake;

/// The faults of one schedule. Each schedule enables only some types, so that frequent faults do
/// not always mask rare ones.
#[derive(Clone, Debug)]
pub struct Plan {
    pub kinds: Vec<FaultKind>,
    /// The maximum time between two faults, in milliseconds.
    pub pause: u64,
    /// One in this many messages is lost. The next two fields do the same for duplicated and
    /// delayed messages.
    pub loss: u64,
    pub repeat: u64,
    pub late: u64,
    /// One in this many steps is interrupted by a crash. 0 disables such crashes.
    pub torn: u64,
    /// The number of disks that may still be lost.
    pub wipes: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    Crash,
    PostgresCrash,
    Freeze,
    CutOneWay,
    Isolate,
    Wipe,
    LoseCopy,
    Join,
    Policy,
    Durability,
    HandOver,
    FalseDeath,
    TrueDeath,
    Slow,
    Witness,
    Fence,
    /// One cluster of a multi-cluster store is partitioned from the others.
    ClusterCut,
    /// All instances in one cluster are down.
    ClusterLost,
    /// One cluster is restored from older disk snapshots.
    ClusterSetBack,
}

/// The fault types for a single-cluster store.
const KINDS: [FaultKind; 16] = [
    FaultKind::Crash,
    FaultKind::PostgresCrash,
    FaultKind::Freeze,
    FaultKind::CutOneWay,
    FaultKind::Isolate,
    FaultKind::Wipe,
    FaultKind::LoseCopy,
    FaultKind::Join,
    FaultKind::Policy,
    FaultKind::Durability,
    FaultKind::HandOver,
    FaultKind::FalseDeath,
    FaultKind::TrueDeath,
    FaultKind::Slow,
    FaultKind::Witness,
    FaultKind::Fence,
];

impl Plan {
    /// Selects the faults that are most likely to expose `mutation`.
    pub fn provoking(&mut self, mistake: Mistake) {
        use Mistake as M;
        let (kinds, late, torn): (&[FaultKind], u64, u64) = match mistake {
            M::RenewalWithoutJointRule => (
                &[
                    FaultKind::FalseDeath,
                    FaultKind::CutOneWay,
                    FaultKind::Crash,
                ],
                5,
                0,
            ),
            M::PromotedAfterHigherVote => (&[FaultKind::FalseDeath, FaultKind::TrueDeath], 3, 0),
            M::PromiseForgotten => (&[FaultKind::FalseDeath, FaultKind::CutOneWay], 5, 40),
            M::LeaseTooLong => (&[FaultKind::Isolate, FaultKind::CutOneWay], 100, 0),
            M::EveryPromiseIsRenewal => (&[FaultKind::HandOver, FaultKind::PostgresCrash], 5, 0),
            M::UninformedMembers => (
                &[
                    FaultKind::PostgresCrash,
                    FaultKind::Freeze,
                    FaultKind::CutOneWay,
                ],
                4,
                0,
            ),
            M::RebuildingIsData => (
                &[FaultKind::LoseCopy, FaultKind::Crash, FaultKind::TrueDeath],
                40,
                200,
            ),
            M::IdentityKept => (
                &[FaultKind::Wipe, FaultKind::Isolate, FaultKind::Durability],
                20,
                0,
            ),
            M::NoneNeedsToBeHeard => (
                &[FaultKind::Crash, FaultKind::Isolate, FaultKind::TrueDeath],
                40,
                0,
            ),
            _ => return,
        };
        self.kinds = kinds.to_vec();
        self.late = late;
        self.torn = torn;
        if mistake == M::IdentityKept {
            self.wipes = 20;
        }
    }

    pub fn random(rng: &mut Rng) -> Self {
        let mut kinds: Vec<FaultKind> = KINDS.into_iter().filter(|_| rng.one_in(3)).collect();
        if kinds.is_empty() {
            kinds = vec![FaultKind::Crash, FaultKind::Isolate];
        }
        Self {
            kinds,
            pause: rng.pick(&[150, 600, 2_000]).unwrap_or(600),
            loss: rng.pick(&[8, 50, 1_000]).unwrap_or(50),
            repeat: rng.pick(&[10, 100]).unwrap_or(100),
            late: rng.pick(&[5, 40, 500]).unwrap_or(100),
            torn: rng.pick(&[0, 0, 300, 1_500]).unwrap_or(0),
            wipes: 2,
        }
    }
}
