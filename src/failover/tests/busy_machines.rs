//! Elections on machines that are so busy that the first round always times out.

use std::collections::BTreeSet;

use super::fault_plan::FaultPlan;
use super::rng::Rng;
use super::simulation::run_until_healthy;
use super::switchover::run_until;
use super::world::World;
use crate::{DesiredConfiguration, Durability, Timing};

const SEED_COUNT: u64 = 100;

/// The primary of three instances crashes, and every detach takes longer than the first round.
#[test]
fn elects_primary_when_detach_outlasts_first_round() {
    for seed in 0..SEED_COUNT {
        let mut rng = Rng::new(seed);
        let timing = Timing {
            min_streaming_time: 1_000,
            ..Timing::new(3_000)
        };
        let instances = BTreeSet::from([0, 1, 2]);
        let desired = DesiredConfiguration {
            voters: instances.clone(),
            witness: None,
            may_be_primary: instances,
            barred: BTreeSet::new(),
            durability: Durability::Required,
        };
        let plan = FaultPlan::random(&mut rng);
        let mut world = World::new(seed, 3, timing, plan, desired, None);
        assert_eq!(
            run_until_healthy(&mut world, "bootstrap"),
            None,
            "seed {seed}"
        );
        let old_primary = world.slots.iter().position(|s| s.pg.is_primary()).unwrap();
        let term = world.slots[old_primary].pg.term;
        for slot in &mut world.slots {
            slot.pg.linger_time = timing.round_timeout + rng.range(0, 1_000);
        }
        world.crash(old_primary);
        let (started_at, limit) = (world.now, 30_000);
        let elected = |w: &World| w.oracle.promoted.range(term + 1..).next().is_some();
        assert!(
            run_until(&mut world, limit, elected),
            "seed {seed}: {limit} ms"
        );
        println!("seed {seed}: {} ms", world.now - started_at);
        assert_eq!(world.oracle.failure, None);
    }
}
