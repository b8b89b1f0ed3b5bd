//! Elections on machines that are so busy that the first round always times out.

use std::collections::BTreeSet;

use super::hand_overs::until;
use super::plan::Plan;
use super::rng::Rng;
use super::simulation::settle;
use super::world::World;
use crate::{Durability, Timing, WantedConfiguration};

const SEEDS: u64 = 100;

/// The primary of three instances crashes, and every detach takes longer than the first round.
#[test]
fn a_primary_is_elected_however_slow_all_are() {
    for seed in 0..SEEDS {
        let mut rng = Rng::new(seed);
        let timing = Timing {
            steady: 1_000,
            ..Timing::new(3_000)
        };
        let copies = BTreeSet::from([0, 1, 2]);
        let wish = WantedConfiguration {
            voters: copies.clone(),
            witness: None,
            may_be_primary: copies,
            barred: BTreeSet::new(),
            durability: Durability::Required,
        };
        let plan = Plan::random(&mut rng);
        let mut world = World::new(seed, 3, timing, plan, wish, None);
        assert_eq!(settle(&mut world, "bootstrap"), None, "seed {seed}");
        let old = world.slots.iter().position(|s| s.pg.leads()).unwrap();
        let term = world.slots[old].pg.term;
        for slot in &mut world.slots {
            slot.pg.remains = timing.round + rng.range(0, 1_000);
        }
        world.crash(old);
        let (begin, limit) = (world.now, 30_000);
        let elected = |w: &World| w.oracle.promoted.range(term + 1..).next().is_some();
        assert!(until(&mut world, limit, elected), "seed {seed}: {limit} ms");
        println!("seed {seed}: {} ms", world.now - begin);
        assert_eq!(world.oracle.failure, None);
    }
}
