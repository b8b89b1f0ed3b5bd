//! Simulation of a store that spans several Kubernetes clusters.
//!
//! Each cluster's operator specifies only its own instances. An instance knows another cluster's
//! desired voters only if it has received them since it started, and otherwise keeps that cluster's
//! current voters. Whole clusters are partitioned, taken down, and restored from older disk
//! snapshots.

use std::collections::BTreeSet;

use super::events::SimEvent;
use super::fault_plan::{FaultKind, FaultPlan};
use super::postgres::{SimId, Wal};
use super::rng::Rng;
use super::run_limit::env_number;
use super::simulation::{desired_configuration, run_faults_and_recover};
use super::world::{WITNESS_SLOT, World};
use crate::mutations::Mutation;
use crate::{
    Configuration, DesiredConfiguration, Durability, Event, PersistentState, Role, Timing,
};

/// The multi-cluster state of the simulation.
#[derive(Default)]
pub struct MultiClusterState {
    /// The cluster of each slot.
    cluster_of: Vec<usize>,
    /// For each slot, the desired voters that it has received from each cluster since it started.
    received: Vec<Vec<Option<BTreeSet<SimId>>>>,
    /// The disk snapshots from which a cluster is restored.
    snapshots: Vec<(PersistentState<SimId>, Wal)>,
    /// The voters that their own cluster no longer wants.
    removed: BTreeSet<SimId>,
    /// The latest configuration of a serving primary.
    latest: Option<Configuration<SimId>>,
}

impl MultiClusterState {
    fn new(sizes: &[usize]) -> Self {
        let indexed_sizes = sizes.iter().enumerate();
        let cluster_of: Vec<usize> = indexed_sizes
            .flat_map(|(cluster, size)| std::iter::repeat_n(cluster, *size))
            .collect();
        Self {
            received: vec![vec![None; sizes.len()]; cluster_of.len()],
            cluster_of,
            ..Self::default()
        }
    }

    /// Returns the voters in `all` that belong to `cluster`.
    fn voters_in(&self, cluster: usize, all: &BTreeSet<SimId>) -> BTreeSet<SimId> {
        let is_in_cluster =
            |id: &&SimId| self.cluster_of.get((**id % 100) as usize) == Some(&cluster);
        all.iter().filter(is_in_cluster).copied().collect()
    }
}

impl World {
    /// Returns the desired configuration of all clusters, as far as instance `i` knows it.
    pub fn desired_known_to(&self, i: usize) -> DesiredConfiguration<SimId> {
        let mut desired = self.desired.clone();
        let Some(clusters) = &self.clusters else {
            return desired;
        };
        let slot = &self.slots[i];
        let current = match slot.node.as_ref().map(crate::Node::role) {
            Some(Role::Primary(primary)) => Some(&primary.committed),
            _ => slot.disk.configuration.as_ref(),
        };
        let mut instances = BTreeSet::new();
        for (cluster, received) in clusters.received[i].iter().enumerate() {
            let cluster_voters = match received {
                _ if clusters.cluster_of[i] == cluster => {
                    clusters.voters_in(cluster, &self.desired.voters)
                }
                Some(cluster_voters) => cluster_voters.clone(),
                None if self.mutation == Some(Mutation::UnseenClusterRemoved) => BTreeSet::new(),
                // Without an update from that cluster, keep its current voters.
                None => {
                    current.map_or_else(BTreeSet::new, |c| clusters.voters_in(cluster, &c.voters))
                }
            };
            instances.extend(cluster_voters);
        }
        desired.may_be_primary.clone_from(&instances);
        desired.voters = instances;
        desired.voters.extend(desired.witness);
        desired
    }

    /// Clears what a starting instance knows about other clusters.
    pub fn reset_cluster_view(&mut self, i: usize) {
        let delay = self.rng.range(20, 1_500);
        let boot = self.slots[i].boot;
        if let Some(clusters) = &mut self.clusters {
            clusters.received[i].fill(None);
            self.schedule(delay, SimEvent::PollClusters { slot: i, boot });
        }
    }

    /// Receives the desired voters of every cluster that has a reachable instance.
    pub fn poll_clusters(&mut self, i: usize, boot: u64) {
        if self.slots[i].boot != boot || !self.slots[i].up {
            return;
        }
        let Some(mut clusters) = self.clusters.take() else {
            return;
        };
        for j in 0..self.slots.len() {
            let other = &self.slots[j];
            if j != i && other.up && !other.frozen && self.is_connected(i, j) {
                let cluster = clusters.cluster_of[j];
                clusters.received[i][cluster] =
                    Some(clusters.voters_in(cluster, &self.desired.voters));
            }
        }
        self.clusters = Some(clusters);
        let desired = self.desired_known_to(i);
        self.step(i, Event::SpecChanged(desired));
        self.check_voter_removals();
        let interval = self.rng.range(100, 1_500);
        self.schedule(interval, SimEvent::PollClusters { slot: i, boot });
    }

    /// Checks that a voter is removed only if its own cluster no longer wants it.
    fn check_voter_removals(&mut self) {
        let serving = self.slots.iter().filter_map(|s| s.node.as_ref());
        let committed = serving.filter_map(|node| match node.role() {
            Role::Primary(primary) if node.serving_configuration().is_some() => {
                Some(&primary.committed)
            }
            _ => None,
        });
        let newest = committed.max_by_key(|c| c.term_version()).cloned();
        let Some((clusters, newest)) = self.clusters.as_mut().zip(newest) else {
            return;
        };
        if clusters
            .latest
            .as_ref()
            .is_some_and(|c| c.term_version() >= newest.term_version())
        {
            return;
        }
        let previous = clusters.latest.replace(newest.clone());
        // The primary's last report from a cluster can name a volume that was replaced since. The
        // replacement then leaves, and joins again after the next report.
        let reported = &clusters.received[(newest.primary % 100) as usize];
        let is_misreported = |id: SimId| {
            let mut reported = reported.iter().flatten().flatten();
            reported.any(|old| *old < id && old % 100 == id % 100)
        };
        let dropped = previous.and_then(|previous| {
            let mut dropped = previous.voters.difference(&newest.voters).copied();
            dropped.find(|id| !clusters.removed.contains(id) && !is_misreported(*id))
        });
        if let Some(dropped) = dropped {
            let reason = format!("{dropped} was removed although its cluster still wants it");
            self.oracle.fail(reason);
        }
    }

    /// Applies a fault to the whole cluster that contains instance `i`.
    pub fn inject_cluster_fault(&mut self, kind: FaultKind, i: usize) {
        let Some(clusters) = &self.clusters else {
            return;
        };
        let cluster_of = clusters.cluster_of.clone();
        let (inside, outside): (Vec<usize>, Vec<usize>) =
            (0..cluster_of.len()).partition(|j| cluster_of[*j] == cluster_of[i]);
        match kind {
            FaultKind::ClusterPartition => {
                for (a, b) in inside
                    .iter()
                    .flat_map(|a| outside.iter().map(move |b| (*a, *b)))
                {
                    self.block_link(a, b);
                    self.block_link(b, a);
                }
                if self.rng.one_in(2) {
                    inside
                        .iter()
                        .for_each(|a| self.block_link(*a, WITNESS_SLOT));
                }
            }
            FaultKind::ClusterRollback => self.roll_back_cluster(&inside),
            _ => inside.iter().for_each(|a| self.take_down(*a)),
        }
    }

    fn take_down(&mut self, i: usize) {
        if self.slots[i].up {
            self.crash(i);
            let delay = self.rng.range(500, 6_000);
            self.schedule(delay, SimEvent::Restart { slot: i });
        }
    }

    /// Takes the cluster down and restores it from snapshots. The restored instances have new
    /// volumes, so they are new voters whose WAL does not count. Happens only while the other
    /// clusters hold all data.
    fn roll_back_cluster(&mut self, inside: &[usize]) {
        if self.unhealthy_reason().is_some() || self.plan.wipes_left == 0 {
            self.snapshot_disks();
            return;
        }
        self.plan.wipes_left -= 1;
        for i in inside.iter().copied() {
            self.take_down(i);
            let snapshot = self
                .clusters
                .as_ref()
                .and_then(|c| c.snapshots.get(i))
                .cloned();
            let slot = &mut self.slots[i];
            (slot.disk, slot.pg.wal) = snapshot.unwrap_or_default();
            slot.pg.has_data = !slot.pg.wal.records.is_empty();
            if self.mutation == Some(Mutation::SnapshotKeepsIdentity) {
                continue;
            }
            let old = slot.id;
            slot.id = old + 100;
            slot.disk = slot.disk.clone().for_new_volume();
            for set in [&mut self.desired.voters, &mut self.desired.may_be_primary] {
                set.remove(&old);
                set.insert(old + 100);
            }
            if let Some(clusters) = &mut self.clusters {
                clusters.removed.insert(old);
            }
        }
    }

    /// Snapshots all disks for a later rollback.
    pub fn snapshot_disks(&mut self) {
        if let Some(clusters) = &mut self.clusters {
            let disks = self.slots.iter();
            clusters.snapshots = disks.map(|s| (s.disk.clone(), s.pg.wal.clone())).collect();
        }
    }
}

/// The number of instances in each cluster, and whether there is a witness.
const TOPOLOGIES: [(&[usize], bool); 6] = [
    (&[1, 1, 1], false),
    (&[1, 1, 1], false),
    (&[2, 2, 1], false),
    (&[2, 2, 2], false),
    (&[1, 1], true),
    (&[2, 2], true),
];
const MULTI_CLUSTER_FAULTS: [FaultKind; 10] = [
    FaultKind::ClusterPartition,
    FaultKind::ClusterOutage,
    FaultKind::ClusterRollback,
    FaultKind::Crash,
    FaultKind::PostgresCrash,
    FaultKind::Freeze,
    FaultKind::OneWayPartition,
    FaultKind::Isolate,
    FaultKind::Switchover,
    FaultKind::WitnessUnreachable,
];

/// Runs one schedule and returns its failure, if any.
fn run_schedule(seed: u64, mutation: Option<Mutation>) -> Option<String> {
    let mut rng = Rng::new(seed ^ 0xC105);
    let (sizes, witness) = rng.pick(&TOPOLOGIES)?;
    let instances: usize = sizes.iter().sum();
    let desired = desired_configuration(instances, witness, Durability::Required);
    let witness = desired.witness;
    let mut plan = FaultPlan::random(&mut rng);
    plan.kinds = MULTI_CLUSTER_FAULTS
        .into_iter()
        .filter(|_| rng.one_in(2))
        .collect();
    plan.kinds.push(MULTI_CLUSTER_FAULTS[(seed % 3) as usize]);
    let timing = Timing {
        min_streaming_time: 1_000,
        ..Timing::new(1_000)
    };
    let mut world = World::new(seed, instances, timing, plan.clone(), desired, mutation);
    world.clusters = Some(MultiClusterState::new(sizes));
    (0..instances).for_each(|i| world.reset_cluster_view(i));
    let failure = run_faults_and_recover(&mut world, rng.range(2_000, 20_000));
    failure.map(|reason| format!("{reason}; {sizes:?}, witness {witness:?}, {:?}", plan.kinds))
}

/// `DOMICILE_CLUSTERS=n` runs `n` schedules, starting at the seed `DOMICILE_FROM`.
#[test]
fn survives_cluster_partitions_outages_and_rollbacks() {
    let from = env_number("DOMICILE_FROM").unwrap_or(0);
    let seeds = from..from + env_number("DOMICILE_CLUSTERS").unwrap_or(500);
    let failed: Vec<(u64, String)> = seeds
        .filter_map(|seed| Some((seed, run_schedule(seed, None)?)))
        .take(5)
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// With these mutations, a new primary removes the voters of a cluster that has not reported yet,
/// and a restored instance votes without the commits made since its snapshot.
#[test]
fn detects_multi_cluster_mutations() {
    for (mutation, expected_message) in [
        (
            Mutation::UnseenClusterRemoved,
            "although its cluster still wants it",
        ),
        (Mutation::SnapshotKeepsIdentity, "lost"),
    ] {
        let detected = (0..env_number("DOMICILE_PLANTED").unwrap_or(4_000)).find_map(|seed| {
            let reason = run_schedule(seed, Some(mutation))?;
            reason.contains(expected_message).then_some((seed, reason))
        });
        println!("{mutation:?}: {detected:?}");
        assert!(detected.is_some(), "{mutation:?} was not detected");
    }
}
