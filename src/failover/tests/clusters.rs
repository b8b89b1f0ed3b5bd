//! Simulation of a store that spans several Kubernetes clusters.
//!
//! Each cluster's operator specifies only its own instances. An instance knows another cluster's
//! desired voters only if it has received them since it started, and otherwise keeps that cluster's
//! current voters. Whole clusters are partitioned, taken down, and restored from older disk
//! snapshots.

use std::collections::BTreeSet;

use super::events::WorldEvent;
use super::plan::{FaultKind, Plan};
use super::postgres::{V, Wal};
use super::rng::Rng;
use super::simulation::{live_through, number, wish_for};
use super::world::{WITNESS, World};
use crate::planted::Mistake;
use crate::{Configuration, Durability, Durable, Event, Role, Timing, WantedConfiguration};

/// The multi-cluster state of the simulation.
#[derive(Default)]
pub struct Clusters {
    /// The cluster of each slot.
    of: Vec<usize>,
    /// For each slot, the desired voters that it has received from each cluster since it started.
    heard: Vec<Vec<Option<BTreeSet<V>>>>,
    /// The disk snapshots from which a cluster is restored.
    kept: Vec<(Durable<V>, Wal)>,
    /// The voters that their own cluster no longer wants.
    dismissed: BTreeSet<V>,
    /// The latest configuration of a serving primary.
    latest: Option<Configuration<V>>,
}

impl Clusters {
    fn new(sizes: &[usize]) -> Self {
        let each = sizes.iter().enumerate();
        let of: Vec<usize> = each
            .flat_map(|(cluster, size)| std::iter::repeat_n(cluster, *size))
            .collect();
        Self {
            heard: vec![vec![None; sizes.len()]; of.len()],
            of,
            ..Self::default()
        }
    }

    /// Returns the voters in `all` that belong to `cluster`.
    fn part(&self, cluster: usize, all: &BTreeSet<V>) -> BTreeSet<V> {
        let ours = |id: &&V| self.of.get((**id % 100) as usize) == Some(&cluster);
        all.iter().filter(ours).copied().collect()
    }
}

impl World {
    /// Returns the desired configuration of all clusters, as far as instance `i` knows it.
    pub fn wish_known_to(&self, i: usize) -> WantedConfiguration<V> {
        let mut wish = self.wish.clone();
        let Some(clusters) = &self.clusters else {
            return wish;
        };
        let slot = &self.slots[i];
        let present = match slot.node.as_ref().map(crate::Node::role) {
            Some(Role::Primary(primary)) => Some(&primary.committed),
            _ => slot.disk.configuration.as_ref(),
        };
        let mut copies = BTreeSet::new();
        for (cluster, heard) in clusters.heard[i].iter().enumerate() {
            let part = match heard {
                _ if clusters.of[i] == cluster => clusters.part(cluster, &self.wish.voters),
                Some(part) => part.clone(),
                None if self.mistake == Some(Mistake::SilenceRemoves) => BTreeSet::new(),
                // Without an update from that cluster, keep its current voters.
                None => present.map_or_else(BTreeSet::new, |c| clusters.part(cluster, &c.voters)),
            };
            copies.extend(part);
        }
        wish.may_be_primary.clone_from(&copies);
        wish.voters = copies;
        wish.voters.extend(wish.witness);
        wish
    }

    /// Clears what a starting instance knows about other clusters.
    pub fn forget_clusters(&mut self, i: usize) {
        let delay = self.rng.range(20, 1_500);
        let boot = self.slots[i].boot;
        if let Some(clusters) = &mut self.clusters {
            clusters.heard[i].fill(None);
            self.at(delay, WorldEvent::Hear { slot: i, boot });
        }
    }

    /// Receives the desired voters of every cluster that has a reachable instance.
    pub fn hear(&mut self, i: usize, boot: u64) {
        if self.slots[i].boot != boot || !self.slots[i].up {
            return;
        }
        let Some(mut clusters) = self.clusters.take() else {
            return;
        };
        for j in 0..self.slots.len() {
            let other = &self.slots[j];
            if j != i && other.up && !other.frozen && self.connected(i, j) {
                let cluster = clusters.of[j];
                clusters.heard[i][cluster] = Some(clusters.part(cluster, &self.wish.voters));
            }
        }
        self.clusters = Some(clusters);
        let wish = self.wish_known_to(i);
        self.step(i, Event::Wish(wish));
        self.nobody_is_forgotten();
        let next = self.rng.range(100, 1_500);
        self.at(next, WorldEvent::Hear { slot: i, boot });
    }

    /// Checks that a voter is removed only if its own cluster no longer wants it.
    fn nobody_is_forgotten(&mut self) {
        let serving = self.slots.iter().filter_map(|s| s.node.as_ref());
        let committed = serving.filter_map(|node| match node.role() {
            Role::Primary(primary) if node.serving().is_some() => Some(&primary.committed),
            _ => None,
        });
        let newest = committed.max_by_key(|c| c.at()).cloned();
        let Some((clusters, newest)) = self.clusters.as_mut().zip(newest) else {
            return;
        };
        if clusters
            .latest
            .as_ref()
            .is_some_and(|c| c.at() >= newest.at())
        {
            return;
        }
        let before = clusters.latest.replace(newest.clone());
        let gone = before.and_then(|before| {
            let mut gone = before.voters.difference(&newest.voters);
            gone.find(|id| !clusters.dismissed.contains(*id)).copied()
        });
        if let Some(gone) = gone {
            let why = format!("{gone} was removed although its cluster still wants it");
            self.oracle.fail(why);
        }
    }

    /// Applies a fault to the whole cluster that contains instance `i`.
    pub fn cluster_fault(&mut self, kind: FaultKind, i: usize) {
        let Some(clusters) = &self.clusters else {
            return;
        };
        let of = clusters.of.clone();
        let (inside, outside): (Vec<usize>, Vec<usize>) =
            (0..of.len()).partition(|j| of[*j] == of[i]);
        match kind {
            FaultKind::ClusterCut => {
                for (a, b) in inside
                    .iter()
                    .flat_map(|a| outside.iter().map(move |b| (*a, *b)))
                {
                    self.block(a, b);
                    self.block(b, a);
                }
                if self.rng.one_in(2) {
                    inside.iter().for_each(|a| self.block(*a, WITNESS));
                }
            }
            FaultKind::ClusterSetBack => self.set_back(&inside),
            _ => inside.iter().for_each(|a| self.lose(*a)),
        }
    }

    fn lose(&mut self, i: usize) {
        if self.slots[i].up {
            self.crash(i);
            let delay = self.rng.range(500, 6_000);
            self.at(delay, WorldEvent::Restart { slot: i });
        }
    }

    /// Takes the cluster down and restores it from snapshots. The restored instances have new
    /// volumes, so they are new voters whose WAL does not count. Happens only while the other
    /// clusters hold all data.
    fn set_back(&mut self, inside: &[usize]) {
        if self.short_of().is_some() || self.plan.wipes == 0 {
            self.keep_disks();
            return;
        }
        self.plan.wipes -= 1;
        for i in inside.iter().copied() {
            self.lose(i);
            let kept = self.clusters.as_ref().and_then(|c| c.kept.get(i)).cloned();
            let slot = &mut self.slots[i];
            (slot.disk, slot.pg.wal) = kept.unwrap_or_default();
            slot.pg.copy = !slot.pg.wal.recs.is_empty();
            if self.mistake == Some(Mistake::SnapshotVotes) {
                continue;
            }
            let old = slot.id;
            slot.id = old + 100;
            slot.disk = slot.disk.clone().on_another_disk();
            for set in [&mut self.wish.voters, &mut self.wish.may_be_primary] {
                set.remove(&old);
                set.insert(old + 100);
            }
            if let Some(clusters) = &mut self.clusters {
                clusters.dismissed.insert(old);
            }
        }
    }

    /// Snapshots all disks for a later rollback.
    pub fn keep_disks(&mut self) {
        if let Some(clusters) = &mut self.clusters {
            let disks = self.slots.iter();
            clusters.kept = disks.map(|s| (s.disk.clone(), s.pg.wal.clone())).collect();
        }
    }
}

/// The number of instances in each cluster, and whether there is a witness.
const SHAPES: [(&[usize], bool); 6] = [
    (&[1, 1, 1], false),
    (&[1, 1, 1], false),
    (&[2, 2, 1], false),
    (&[2, 2, 2], false),
    (&[1, 1], true),
    (&[2, 2], true),
];
const FAULTS: [FaultKind; 10] = [
    FaultKind::ClusterCut,
    FaultKind::ClusterLost,
    FaultKind::ClusterSetBack,
    FaultKind::Crash,
    FaultKind::PostgresCrash,
    FaultKind::Freeze,
    FaultKind::CutOneWay,
    FaultKind::Isolate,
    FaultKind::HandOver,
    FaultKind::Witness,
];

/// Runs one schedule and returns its failure, if any.
fn run(seed: u64, mistake: Option<Mistake>) -> Option<String> {
    let mut rng = Rng::new(seed ^ 0xC105);
    let (sizes, witness) = rng.pick(&SHAPES)?;
    let instances: usize = sizes.iter().sum();
    let wish = wish_for(instances, witness, Durability::Required);
    let witness = wish.witness;
    let mut plan = Plan::random(&mut rng);
    plan.kinds = FAULTS.into_iter().filter(|_| rng.one_in(2)).collect();
    plan.kinds.push(FAULTS[(seed % 3) as usize]);
    let timing = Timing {
        steady: 1_000,
        ..Timing::new(1_000)
    };
    let mut world = World::new(seed, instances, timing, plan.clone(), wish, mistake);
    world.clusters = Some(Clusters::new(sizes));
    (0..instances).for_each(|i| world.forget_clusters(i));
    let (failure, _) = live_through(&mut world, rng.range(2_000, 20_000));
    failure.map(|why| format!("{why}; {sizes:?}, witness {witness:?}, {:?}", plan.kinds))
}

/// `DOMICILE_CLUSTERS=n` runs `n` schedules, starting at the seed `DOMICILE_FROM`.
#[test]
fn clusters_are_cut_lost_and_set_back() {
    let from = number("DOMICILE_FROM").unwrap_or(0);
    let seeds = from..from + number("DOMICILE_CLUSTERS").unwrap_or(500);
    let failed: Vec<(u64, String)> = seeds
        .filter_map(|seed| Some((seed, run(seed, None)?)))
        .take(5)
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

/// With these mutations, a new primary removes the voters of a cluster that has not reported yet,
/// and a restored instance votes without the commits made since its snapshot.
#[test]
fn clusters_that_are_forgotten_or_vote_from_snapshots_are_noticed() {
    for (mistake, says) in [
        (Mistake::SilenceRemoves, "although its cluster still wants it"),
        (Mistake::SnapshotVotes, "lost"),
    ] {
        let noticed = (0..number("DOMICILE_PLANTED").unwrap_or(4_000)).find_map(|seed| {
            let why = run(seed, Some(mistake))?;
            why.contains(says).then_some((seed, why))
        });
        println!("{mistake:?}: {noticed:?}");
        assert!(noticed.is_some(), "{mistake:?} was not detected");
    }
}
