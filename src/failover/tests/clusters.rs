//! One store over several Kubernetes clusters.
//!
//! Each cluster's operator wishes for its own instances alone. Instances know the wishes of others as far as they have heard them since
//! their start, and keep whom they haven't heard of. Whole clusters are cut off, lost, and brought back from last night's disks.

use std::collections::BTreeSet;

use super::events::WorldEvent;
use super::plan::{FaultKind, Plan};
use super::postgres::{V, Wal};
use super::rng::Rng;
use super::simulation::{live_through, number, wish_for};
use super::world::{WITNESS, World};
use crate::planted::Mistake;
use crate::{Configuration, Durability, Durable, Event, Role, Timing, WantedConfiguration};

/// What the simulation knows of clusters.
#[derive(Default)]
pub struct Clusters {
    /// The cluster of each slot.
    of: Vec<usize>,
    /// What each slot has heard of each cluster's wish since it was started.
    heard: Vec<Vec<Option<BTreeSet<V>>>>,
    /// Disks as they were, from which a cluster is brought back.
    kept: Vec<(Durable<V>, Wal)>,
    /// Whom their own cluster doesn't wish for any more.
    dismissed: BTreeSet<V>,
    /// The latest configuration of a primary that serves.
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

    /// Those of a cluster.
    fn part(&self, cluster: usize, all: &BTreeSet<V>) -> BTreeSet<V> {
        let ours = |id: &&V| self.of.get((**id % 100) as usize) == Some(&cluster);
        all.iter().filter(ours).copied().collect()
    }
}

impl World {
    /// What an instance takes for the wish of all clusters.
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
                // Silence changes nothing.
                None => present.map_or_else(BTreeSet::new, |c| clusters.part(cluster, &c.voters)),
            };
            copies.extend(part);
        }
        wish.may_be_primary.clone_from(&copies);
        wish.voters = copies;
        wish.voters.extend(wish.witness);
        wish
    }

    /// An instance that starts has heard nobody yet.
    pub fn forget_clusters(&mut self, i: usize) {
        let delay = self.rng.range(20, 1_500);
        let boot = self.slots[i].boot;
        if let Some(clusters) = &mut self.clusters {
            clusters.heard[i].fill(None);
            self.at(delay, WorldEvent::Hear { slot: i, boot });
        }
    }

    /// Hears of other clusters' wishes, from whoever lives there.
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

    /// Only their own cluster takes instances out.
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
            let why = format!("{gone} was taken out, though its cluster wishes for it");
            self.oracle.fail(why);
        }
    }

    /// What happens to the whole cluster of an instance.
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

    /// The cluster is lost, and brought back with disks of earlier. They are other disks, so that their instances are other voters,
    /// whose copies count for nothing. Only while the others hold everything.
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

    /// As they are now, for a cluster that is brought back.
    pub fn keep_disks(&mut self) {
        if let Some(clusters) = &mut self.clusters {
            let disks = self.slots.iter();
            clusters.kept = disks.map(|s| (s.disk.clone(), s.pg.wal.clone())).collect();
        }
    }
}

/// How many copies are in each cluster, and whether a witness votes.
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

/// What went wrong, if anything did.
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

/// `DOMICILE_CLUSTERS=n` runs so many schedules, from `DOMICILE_FROM` on.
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

/// A new primary that hasn't heard a cluster yet would take it out, and one from last night's disks would elect without what was
/// committed since.
#[test]
fn clusters_that_are_forgotten_or_vote_from_snapshots_are_noticed() {
    for (mistake, says) in [
        (Mistake::SilenceRemoves, "though its cluster wishes for it"),
        (Mistake::SnapshotVotes, "lost"),
    ] {
        let noticed = (0..number("DOMICILE_PLANTED").unwrap_or(4_000)).find_map(|seed| {
            let why = run(seed, Some(mistake))?;
            why.contains(says).then_some((seed, why))
        });
        println!("{mistake:?}: {noticed:?}");
        assert!(noticed.is_some(), "{mistake:?} is missed");
    }
}
