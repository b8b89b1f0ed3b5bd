//! Short pauses of processes and of the network, with the shortest detection timeout of the API.

use super::fault_plan::FaultPlan;
use super::rng::Rng;
use super::simulation::{desired_configuration, run_until_healthy};
use super::world::{WITNESS_SLOT, World};
use crate::{Durability, Millis, Timing};

const SEED_COUNT: u64 = 12;
const PAUSES_PER_SEED: usize = 10;
const PAUSE_DURATION: Millis = 500;
/// How long a TCP connection can stay silent after the network has recovered.
const RETRANSMISSION_DELAY: Millis = 200;

fn run_for(world: &mut World, duration: Millis) {
    let end = world.now + duration;
    while world.run_next_event(end) {}
}

/// Freezes or isolates random instances, and returns the number of promotions that this caused.
fn count_promotions(seed: u64, timing: Timing) -> usize {
    let mut rng = Rng::new(seed);
    let instances = 2 + (seed % 4) as usize;
    let desired =
        desired_configuration(instances, instances.is_multiple_of(2), Durability::Required);
    let plan = FaultPlan::random(&mut rng);
    let mut world = World::new(seed, instances, timing, plan, desired, None);
    assert_eq!(run_until_healthy(&mut world, "bootstrap"), None);
    let initial = world.oracle.promoted.len();
    for _ in 0..PAUSES_PER_SEED {
        run_for(&mut world, rng.range(200, 500));
        let paused = rng.range(0, instances as u64) as usize;
        if rng.one_in(2) {
            world.slots[paused].frozen = true;
            run_for(&mut world, PAUSE_DURATION);
            world.thaw(paused);
        } else {
            for other in (0..instances).chain([WITNESS_SLOT]) {
                world.blocked.extend([(paused, other), (other, paused)]);
            }
            run_for(
                &mut world,
                PAUSE_DURATION + rng.range(0, RETRANSMISSION_DELAY),
            );
            world.blocked.clear();
        }
    }
    assert_eq!(run_until_healthy(&mut world, "pauses"), None, "seed {seed}");
    world.oracle.promoted.len() - initial
}

#[test]
fn primary_keeps_serving_through_half_second_pauses() {
    for seed in 0..SEED_COUNT {
        assert_eq!(count_promotions(seed, Timing::new(1_000)), 0, "seed {seed}");
    }
}

#[test]
fn half_second_pauses_expire_a_lease_of_two_thirds_of_a_second() {
    let timing = Timing {
        lease_duration: 666,
        ..Timing::new(1_000)
    };
    assert!((0..SEED_COUNT).any(|seed| count_promotions(seed, timing) > 0));
}
