//! Simulated switchovers in which the only eligible successor is slow or fails.

use std::collections::BTreeSet;

use super::plan::Plan;
use super::postgres::V;
use super::rng::Rng;
use super::simulation::settle;
use super::world::World;
use crate::planted::Mistake;
use crate::{Durability, Event, Millis, Term, Timing, WantedConfiguration};

/// The number of schedules per test.
const SEEDS: u64 = 200;

/// A store whose primary has stopped for a switchover, and whose only other eligible instance has
/// just begun to detach.
struct HandedOver {
    world: World,
    old: usize,
    successor: usize,
    /// The old primary's term.
    term: Term,
    /// When the successor began to detach.
    at: Millis,
}

impl HandedOver {
    /// `detach_delay` prolongs the successor's first detach.
    fn begin(seed: u64, slow: Millis, mistake: Option<Mistake>) -> Self {
        let mut rng = Rng::new(seed);
        let witness = rng.one_in(2).then_some(99);
        let instances = if witness.is_some() { 2 } else { 3 };
        let timing = Timing {
            steady: 1_000,
            ..Timing::new(rng.pick(&[600, 1_000, 3_000]).unwrap())
        };
        let copies: BTreeSet<V> = (0..instances as V).collect();
        let wish = WantedConfiguration {
            voters: copies.iter().copied().chain(witness).collect(),
            witness,
            may_be_primary: BTreeSet::from([0, 1]),
            barred: copies.into_iter().filter(|id| *id > 1).collect(),
            durability: Durability::Required,
        };
        let plan = Plan::random(&mut rng);
        let mut world = World::new(seed, instances, timing, plan, wish, mistake);
        assert_eq!(settle(&mut world, "bootstrap"), None, "seed {seed}");
        let old = world.slots.iter().position(|s| s.pg.leads()).unwrap();
        let successor = 1 - old;
        let term = world.slots[old].pg.term;
        world.slots[successor].pg.remains = slow;
        let to = Some(world.slots[successor].id);
        world.step(old, Event::HandOver(to));
        let cuts = |w: &World| w.slots[successor].node.as_ref().unwrap().cutting;
        assert!(until(&mut world, 5_000, cuts), "seed {seed}");
        world.slots[successor].pg.remains = 0;
        Self {
            at: world.now,
            world,
            old,
            successor,
            term,
        }
    }

    /// Returns the slot of the next primary, if one is promoted within `timeout`.
    fn next(&mut self, within: Millis) -> Option<usize> {
        let term = self.term;
        let next = |w: &World| w.oracle.promoted.range(term + 1..).next().map(|p| p.1.0);
        let found = until(&mut self.world, within, |w| next(w).is_some());
        assert_eq!(self.world.oracle.failure, None);
        let next = next(&self.world).filter(|_| found)?;
        self.world.by_id(next)
    }
}

/// Runs the simulation until `condition` holds. Returns false if it does not within `timeout`.
pub fn until(world: &mut World, within: Millis, is: impl Fn(&World) -> bool) -> bool {
    let end = world.now + within;
    while !is(world) {
        if !world.next(end) {
            return false;
        }
    }
    true
}

#[test]
fn a_slow_successor_is_elected_and_nobody_before_it() {
    for seed in 0..SEEDS {
        let slow = Rng::new(seed).range(0, 3_000);
        let mut store = HandedOver::begin(seed, slow, None);
        let successor = store.successor;
        assert_eq!(store.next(slow + 2_000), Some(successor), "seed {seed}");
        assert_eq!(settle(&mut store.world, "switchover"), None, "seed {seed}");
    }
}

#[test]
fn without_standing_back_the_old_primary_would_be_elected_again() {
    let again = (0..SEEDS).filter(|seed| {
        let mut store = HandedOver::begin(*seed, 3_000, Some(Mistake::StandsAgain));
        store.next(5_000) == Some(store.old)
    });
    assert_eq!(again.count() as u64, SEEDS);
}

/// The old primary waits for the detection timeout. If the successor is known to be down, it waits
/// only for higher-ranked candidates.
#[test]
fn if_the_successor_is_lost_the_old_primary_is_elected_in_time() {
    for seed in 0..SEEDS {
        for seen in [false, true] {
            let mut store = HandedOver::begin(seed, 0, None);
            let (old, successor) = (store.old, store.successor);
            let timing = store.world.timing;
            let within = if seen {
                let dead = Event::Dead(store.world.slots[successor].id);
                store.world.crash(successor);
                store.world.step(old, dead);
                timing.stagger * 7
            } else {
                store.world.slots[successor].frozen = true;
                timing.detection
            };
            let next = store.next(within + 1_500);
            let took = store.world.now - store.at;
            assert_eq!(next, Some(old), "seed {seed}, known down {seen}, {took} ms");
        }
    }
}
