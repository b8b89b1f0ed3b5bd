//! Simulated switchovers in which the only eligible successor is slow or fails.

use std::collections::BTreeSet;

use super::fault_plan::FaultPlan;
use super::postgres::SimId;
use super::rng::Rng;
use super::simulation::run_until_healthy;
use super::world::World;
use crate::mutations::Mutation;
use crate::{DesiredConfiguration, Durability, Event, Millis, Term, Timing};

/// The number of schedules per test.
const SEED_COUNT: u64 = 200;

/// A store whose primary has stopped for a switchover, and whose only other eligible instance has
/// just begun to detach.
struct SwitchoverFixture {
    world: World,
    old_primary: usize,
    successor: usize,
    /// The old primary's term.
    term: Term,
    /// When the successor began to detach.
    started_at: Millis,
}

impl SwitchoverFixture {
    /// `detach_delay` prolongs the successor's first detach.
    fn new(seed: u64, detach_delay: Millis, mutation: Option<Mutation>) -> Self {
        let mut rng = Rng::new(seed);
        let witness = rng.one_in(2).then_some(99);
        let instances = if witness.is_some() { 2 } else { 3 };
        let timing = Timing {
            min_streaming_time: 1_000,
            ..Timing::new(rng.pick(&[600, 1_000, 3_000]).unwrap())
        };
        let instance_ids: BTreeSet<SimId> = (0..instances as SimId).collect();
        let desired = DesiredConfiguration {
            voters: instance_ids.iter().copied().chain(witness).collect(),
            witness,
            may_be_primary: BTreeSet::from([0, 1]),
            barred: instance_ids.into_iter().filter(|id| *id > 1).collect(),
            durability: Durability::Required,
        };
        let plan = FaultPlan::random(&mut rng);
        let mut world = World::new(seed, instances, timing, plan, desired, mutation);
        assert_eq!(
            run_until_healthy(&mut world, "bootstrap"),
            None,
            "seed {seed}"
        );
        let old_primary = world.slots.iter().position(|s| s.pg.is_primary()).unwrap();
        let successor = 1 - old_primary;
        let term = world.slots[old_primary].pg.term;
        world.slots[successor].pg.linger_time = detach_delay;
        let target = Some(world.slots[successor].id);
        world.step(old_primary, Event::Switchover(target));
        let is_detaching = |w: &World| w.slots[successor].node.as_ref().unwrap().detaching;
        assert!(run_until(&mut world, 5_000, is_detaching), "seed {seed}");
        world.slots[successor].pg.linger_time = 0;
        Self {
            started_at: world.now,
            world,
            old_primary,
            successor,
            term,
        }
    }

    /// Returns the slot of the next primary, if one is promoted within `timeout`.
    fn wait_for_next_primary(&mut self, timeout: Millis) -> Option<usize> {
        let term = self.term;
        let next_primary = |w: &World| w.oracle.promoted.range(term + 1..).next().map(|p| p.1.0);
        let found = run_until(&mut self.world, timeout, |w| next_primary(w).is_some());
        assert_eq!(self.world.oracle.failure, None);
        let next_primary = next_primary(&self.world).filter(|_| found)?;
        self.world.slot_of(next_primary)
    }
}

/// Runs the simulation until `condition` holds. Returns false if it does not within `timeout`.
pub fn run_until(world: &mut World, timeout: Millis, condition: impl Fn(&World) -> bool) -> bool {
    let end = world.now + timeout;
    while !condition(world) {
        if !world.run_next_event(end) {
            return false;
        }
    }
    true
}

#[test]
fn slow_successor_wins_next_election() {
    for seed in 0..SEED_COUNT {
        let detach_delay = Rng::new(seed).range(0, 3_000);
        let mut fixture = SwitchoverFixture::new(seed, detach_delay, None);
        let successor = fixture.successor;
        assert_eq!(
            fixture.wait_for_next_primary(detach_delay + 2_000),
            Some(successor),
            "seed {seed}"
        );
        assert_eq!(
            run_until_healthy(&mut fixture.world, "switchover"),
            None,
            "seed {seed}"
        );
    }
}

#[test]
fn old_primary_is_reelected_without_holdoff() {
    let reelected = (0..SEED_COUNT).filter(|seed| {
        let mut fixture = SwitchoverFixture::new(*seed, 3_000, Some(Mutation::NoCandidacyHoldoff));
        fixture.wait_for_next_primary(5_000) == Some(fixture.old_primary)
    });
    assert_eq!(reelected.count() as u64, SEED_COUNT);
}

/// The old primary waits for the detection timeout. If the successor is known to be down, it waits
/// only for higher-ranked candidates.
#[test]
fn old_primary_is_reelected_promptly_if_successor_fails() {
    for seed in 0..SEED_COUNT {
        for known_down in [false, true] {
            let mut fixture = SwitchoverFixture::new(seed, 0, None);
            let (old_primary, successor) = (fixture.old_primary, fixture.successor);
            let timing = fixture.world.timing;
            let timeout = if known_down {
                let dead = Event::PeerDown(fixture.world.slots[successor].id);
                fixture.world.crash(successor);
                fixture.world.step(old_primary, dead);
                timing.candidate_stagger * 7
            } else {
                fixture.world.slots[successor].frozen = true;
                timing.detection_timeout
            };
            let next_primary = fixture.wait_for_next_primary(timeout + 1_500);
            let elapsed = fixture.world.now - fixture.started_at;
            assert_eq!(
                next_primary,
                Some(old_primary),
                "seed {seed}, known down {known_down}, {elapsed} ms"
            );
        }
    }
}
