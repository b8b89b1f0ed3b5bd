//! The fault types and fault rates of a schedule.

use super::rng::Rng;
use crate::mutations::Mutation;

/// The faults of one schedule. Each schedule enables only some types, so that frequent faults do
/// not always mask rare ones.
#[derive(Clone, Debug)]
pub struct FaultPlan {
    pub kinds: Vec<FaultKind>,
    /// The maximum time between two faults, in milliseconds.
    pub max_fault_interval: u64,
    /// One in this many messages is lost. The next two fields do the same for duplicated and
    /// delayed messages.
    pub loss_one_in: u64,
    pub duplicate_one_in: u64,
    pub delay_one_in: u64,
    /// One in this many steps is interrupted by a crash. 0 disables such crashes.
    pub step_crash_one_in: u64,
    /// The number of disks that may still be lost.
    pub wipes_left: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    Crash,
    PostgresCrash,
    Freeze,
    OneWayPartition,
    Isolate,
    WipeVolume,
    LoseDataDirectory,
    ToggleVoter,
    ChangePolicy,
    ToggleDurability,
    Switchover,
    FalseDownReport,
    ReportedCrash,
    ToggleSlow,
    WitnessUnreachable,
    Fence,
    /// An instance removes WAL that a lagging one may need.
    RemoveWal,
    /// A major version upgrade is requested.
    Upgrade,
    /// One cluster of a multi-cluster store is partitioned from the others.
    ClusterPartition,
    /// All instances in one cluster are down.
    ClusterOutage,
    /// One cluster is restored from older disk snapshots.
    ClusterRollback,
}

/// The fault types for a single-cluster store.
const SINGLE_CLUSTER_FAULTS: [FaultKind; 17] = [
    FaultKind::Crash,
    FaultKind::PostgresCrash,
    FaultKind::Freeze,
    FaultKind::OneWayPartition,
    FaultKind::Isolate,
    FaultKind::WipeVolume,
    FaultKind::LoseDataDirectory,
    FaultKind::ToggleVoter,
    FaultKind::ChangePolicy,
    FaultKind::ToggleDurability,
    FaultKind::Switchover,
    FaultKind::FalseDownReport,
    FaultKind::ReportedCrash,
    FaultKind::ToggleSlow,
    FaultKind::WitnessUnreachable,
    FaultKind::Fence,
    FaultKind::RemoveWal,
];

impl FaultPlan {
    /// Selects the faults that are most likely to expose `mutation`.
    pub fn tune_for(&mut self, mutation: Mutation) {
        use Mutation as M;
        let (kinds, delay_one_in, step_crash_one_in): (&[FaultKind], u64, u64) = match mutation {
            M::RenewalWithoutJointQuorum => (
                &[
                    FaultKind::FalseDownReport,
                    FaultKind::OneWayPartition,
                    FaultKind::Crash,
                ],
                5,
                0,
            ),
            M::PromotedAfterHigherVote => (
                &[FaultKind::FalseDownReport, FaultKind::ReportedCrash],
                3,
                0,
            ),
            M::PromiseForgotten => (
                &[FaultKind::FalseDownReport, FaultKind::OneWayPartition],
                5,
                40,
            ),
            M::LeaseTooLong => (&[FaultKind::Isolate, FaultKind::OneWayPartition], 100, 0),
            M::EveryPromiseIsRenewal => (&[FaultKind::Switchover, FaultKind::PostgresCrash], 5, 0),
            M::UninformedMembers => (
                &[
                    FaultKind::PostgresCrash,
                    FaultKind::Freeze,
                    FaultKind::OneWayPartition,
                ],
                4,
                0,
            ),
            M::RebuildingIsData => (
                &[
                    FaultKind::LoseDataDirectory,
                    FaultKind::Crash,
                    FaultKind::ReportedCrash,
                ],
                40,
                200,
            ),
            M::IdentityKept => (
                &[
                    FaultKind::WipeVolume,
                    FaultKind::Isolate,
                    FaultKind::ToggleDurability,
                ],
                20,
                0,
            ),
            M::NoMemberVoteRequired => (
                &[
                    FaultKind::Crash,
                    FaultKind::Isolate,
                    FaultKind::ReportedCrash,
                ],
                40,
                0,
            ),
            _ => return,
        };
        self.kinds = kinds.to_vec();
        self.delay_one_in = delay_one_in;
        self.step_crash_one_in = step_crash_one_in;
        if mutation == M::IdentityKept {
            self.wipes_left = 20;
        }
    }

    pub fn random(rng: &mut Rng) -> Self {
        let mut kinds: Vec<FaultKind> = SINGLE_CLUSTER_FAULTS
            .into_iter()
            .filter(|_| rng.one_in(3))
            .collect();
        if kinds.is_empty() {
            kinds = vec![FaultKind::Crash, FaultKind::Isolate];
        }
        Self {
            kinds,
            max_fault_interval: rng.pick(&[150, 600, 2_000]).unwrap_or(600),
            loss_one_in: rng.pick(&[8, 50, 1_000]).unwrap_or(50),
            duplicate_one_in: rng.pick(&[10, 100]).unwrap_or(100),
            delay_one_in: rng.pick(&[5, 40, 500]).unwrap_or(100),
            step_crash_one_in: rng.pick(&[0, 0, 300, 1_500]).unwrap_or(0),
            wipes_left: 2,
        }
    }
}
