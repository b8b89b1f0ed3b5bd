//! Tests the sizes of worker pools and how they change.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const CREW: Crew = Crew {
    ready: 1,
    starting: 0,
    soon: 0.0,
    lag: 10.0,
    most: 1_000,
};

fn workers(lane: &Lane) -> u32 {
    workers_needed(lane, NOW, CREW, 0.0, 50.0).workers
}

#[test]
fn a_long_queue_with_time_needs_few_and_a_short_one_without_many() {
    assert!((2..=3).contains(&workers(&lane(100_000, 25.0 * DAY, 30.0))));
    assert!((15..=40).contains(&workers(&lane(40, 3_600.0, 1_200.0))));
    assert_eq!(workers(&lane(20_000, 45.0 * DAY, 0.001)), 1);
    assert_eq!(workers(&lane(0, DAY, 1.0)), 0);
}

#[test]
fn a_burst_brings_workers_however_far_its_deadline_is() {
    let fresh = |steps, step| {
        let mut lane = lane(steps, 45.0 * DAY, step);
        lane.fresh = steps;
        workers(&lane)
    };
    assert_eq!(fresh(600, 0.2), 2);
    assert_eq!(fresh(20_000, 0.001), 1);
    assert_eq!(fresh(20_000, 0.1), 6);
    assert_eq!(fresh(1, 10_000.0), 1);
}

#[test]
fn a_pool_is_lowered_only_once_a_whole_window_agrees() {
    let mut memory = ScalingMemory::default();
    let mut workers = 8;
    let mut lowered = None;
    for n in 0..20 {
        let now = f64::from(n) * 5.0;
        let decision = memory.decide(now, Ok(reading(now, vec![])), &[pool(workers)], SETTINGS);
        let wish = decision.wishes[0].workers;
        if wish < workers {
            lowered = lowered.or(Some(now));
            workers = wish;
        }
    }
    assert_eq!((workers, lowered), (0, Some(30.0)));
}

#[test]
fn who_has_something_to_do_for_a_while_stays() {
    // One worker would meet the deadline in a month, but all twenty existing workers have work.
    let mut memory = ScalingMemory::default();
    for n in 0..20 {
        let now = f64::from(n) * 5.0;
        let work = reading(now, vec![lane(10_000, 30.0 * DAY, 1.0)]);
        let decision = memory.decide(now, Ok(work), &[pool(20)], SETTINGS);
        assert_eq!(decision.wishes[0].workers, 20);
    }
}

#[test]
fn where_a_first_step_takes_long_more_are_needed() {
    let mut memory = ScalingMemory::default();
    let wish = |memory: &mut ScalingMemory, now: f64| {
        let mut work = lane(100, DAY / 4.0, 1.0);
        work.pace = None;
        work.leased = 1;
        let mut said = reading(now, vec![work]);
        said.busy.insert("one".into());
        memory.decide(now, Ok(said), &[pool(1)], SETTINGS).wishes[0].workers
    };
    assert_eq!(wish(&mut memory, 0.0), 1);
    let later: Vec<u32> = (1..=300)
        .map(|n| wish(&mut memory, f64::from(n) * 4.0))
        .collect();
    assert!(later.last().is_some_and(|n| *n > 10), "{later:?}");
}

#[test]
fn who_starts_is_reckoned_with() {
    // No worker is ready for a minute while the deadline approaches, but the requested workers
    // still suffice.
    let settings = ScalingSettings {
        lag: 60.0,
        ..SETTINGS
    };
    let mut memory = ScalingMemory::default();
    let mut pool = pool(0);
    let mut wishes = BTreeSet::new();
    for n in 0..15 {
        let now = f64::from(n) * 4.0;
        let work = reading(now, vec![lane(500, 900.0, 2.0)]);
        pool.workers = memory
            .decide(now, Ok(work), &[pool.clone()], settings)
            .wishes[0]
            .workers;
        wishes.insert(pool.workers);
    }
    assert!(wishes.len() <= 2, "{wishes:?}");
}

#[test]
fn a_pool_grows_no_further_than_there_are_connections_and_that_is_reckoned_with() {
    let wish = |room: u32, there: u32| {
        let mut said = reading(0.0, vec![lane(10_000, DAY / 4.0, 100.0)]);
        said.room = Some(room);
        ScalingMemory::default().decide(0.0, Ok(said), &[pool(there)], SETTINGS)
    };
    let enough = wish(1_000, 2);
    assert!(enough.wishes[0].workers > 90);
    assert_eq!(enough.outlook.unwrap().late.steps, 0);
    let few = wish(59, 2);
    assert_eq!(few.wishes[0].workers, 5);
    assert!(matches!(few.wishes[0].reason, Reason::Connections(_)));
    assert!(few.outlook.unwrap().late.steps > 0);
    // One worker is always allowed, and existing workers are not stopped.
    assert_eq!(wish(0, 0).wishes[0].workers, 1);
    assert_eq!(wish(0, 2).wishes[0].workers, 2);
}

#[test]
fn who_is_late_already_is_told_apart_from_who_will_be() {
    let outlook = |lanes| {
        let decision =
            ScalingMemory::default().decide(0.0, Ok(reading(0.0, lanes)), &[pool(1)], SETTINGS);
        decision.outlook.unwrap()
    };
    let mut stuck = lane(3, -DAY, 1.0);
    stuck.due.push(Due {
        by: NOW + 30.0 * DAY,
        steps: 100,
    });
    let found = outlook(vec![stuck.clone()]);
    assert_eq!((found.late.overdue, found.late.steps), (3, 0));
    assert_eq!(found.target, None);
    // `target` and `scale_up_by` refer to the same target.
    let mut other = lane(100_000, 3_600.0, 100.0);
    other.target = "orders".into();
    let found = outlook(vec![stuck, other]);
    assert_eq!(
        (found.late.overdue, found.target.as_deref()),
        (3, Some("orders"))
    );
    assert!(found.late.steps > 90_000 && found.late.more_until.is_some());
}

#[test]
fn a_pool_of_none_gets_one_when_nothing_is_known_for_long() {
    let mut memory = ScalingMemory::default();
    let doubt = || Err(Doubt::Unread("it is away"));
    let wishes: Vec<u32> = (0..20)
        .map(|n| {
            let now = f64::from(n) * 5.0;
            memory.decide(now, doubt(), &[pool(0)], SETTINGS).wishes[0].workers
        })
        .collect();
    assert_eq!((&wishes[..12], wishes[12]), (&[0; 12][..], 1));
}

#[test]
fn one_long_start_says_little_of_the_next() {
    let mut lag = StartLag::default();
    for seconds in [4.0, 5.0, 600.0, 6.0] {
        lag.saw(seconds);
    }
    assert!(lag.seconds() < 10.0);
}

#[test]
fn a_limit_is_kept_whoever_is_busy() {
    let mut memory = ScalingMemory::default();
    let mut pool = pool(20);
    (pool.busy, pool.max) = (20, 5);
    let work = reading(0.0, vec![lane(10_000, DAY, 600.0)]);
    let decision = memory.decide(0.0, Ok(work), &[pool], SETTINGS);
    assert_eq!(decision.wishes[0].workers, 5);
    assert!(matches!(decision.wishes[0].reason, Reason::Limits(_)));
}

prop_compose! {
    fn some_lane()(
        target in 0u8..3,
        regions in prop::collection::btree_set(0u8..3, 1..3),
        mut due in prop::collection::vec((-DAY..30.0 * DAY, 0u64..5_000), 0..6),
        soon in prop::option::of((-100.0..4_000.0f64, 0u64..2_000)),
        pace in prop::option::of((0.001..100.0f64, 1.0..10.0f64)),
        fresh in 0u64..3_000,
        held_up in prop::bool::weighted(0.1),
    ) -> Lane {
        due.extend(soon);
        due.sort_by(|a, b| a.0.total_cmp(&b.0));
        Lane {
            target: format!("t{target}"),
            regions: regions.into_iter().map(|r| format!("r{r}")).collect(),
            due: due.into_iter().map(|(by, steps)| Due { by: NOW + by, steps }).collect(),
            leased: 0,
            fresh,
            pace: pace.map(|(step, longest)| Pace { step, longest: step * longest }),
            held_up,
        }
    }
}

prop_compose! {
    fn some_pools()(
        pools in prop::collection::vec((0u32..5, 0u32..200, 0u32..220, 0.0..1.0f64, 0.0..1.0f64), 3..=3),
    ) -> Vec<Pool> {
        let part = |of: u32, part: f64| (f64::from(of) * part) as u32;
        pools.into_iter().enumerate().map(|(n, (min, more, workers, ready, busy))| Pool {
            region: format!("r{n}"),
            min,
            max: min + more.max(1),
            workers,
            ready: part(workers, ready),
            busy: part(part(workers, ready), busy),
        }).collect()
    }
}

/// Generates at most one queue per target, as the ledger does.
fn lanes() -> impl Strategy<Value = Vec<Lane>> {
    prop::collection::vec(some_lane(), 0..4).prop_map(|mut lanes| {
        lanes.sort_by(|a, b| a.target.cmp(&b.target));
        lanes.dedup_by(|a, b| a.target == b.target);
        lanes
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 500,
        rng_seed: RngSeed::Fixed(31),
        ..ProptestConfig::default()
    })]

    #[test]
    fn pools_keep_their_limits_and_their_busy_workers(
        looks in prop::collection::vec((0.3..10.0f64, lanes()), 1..20),
        mut pools in some_pools(),
    ) {
        let mut memory = ScalingMemory::default();
        let mut now = 0.0;
        for (pause, lanes) in looks {
            now += pause;
            let wishes = memory.decide(now, Ok(reading(now, lanes)), &pools, SETTINGS).wishes;
            for (pool, wish) in pools.iter_mut().zip(wishes) {
                prop_assert!((pool.min..=pool.max).contains(&wish.workers), "{wish:?}");
                prop_assert!(wish.workers >= pool.busy.min(pool.max), "{wish:?} {pool:?}");
                pool.workers = wish.workers;
                pool.ready = pool.ready.min(wish.workers);
                pool.busy = pool.busy.min(wish.workers);
            }
        }
    }

    #[test]
    fn a_wish_that_is_fulfilled_stays(lanes in lanes(), mut pools in some_pools(), failed_over in any::<bool>()) {
        let mut memory = ScalingMemory::default();
        let mut first = reading(0.0, lanes.clone());
        first.timeline -= u32::from(failed_over);
        memory.decide(0.0, Ok(first), &pools, SETTINGS);
        let said = reading(1.0, lanes.clone());
        let wishes = memory.decide(1.0, Ok(said), &pools, SETTINGS).wishes;
        for (pool, wish) in pools.iter_mut().zip(&wishes) {
            pool.workers = wish.workers;
            pool.ready = pool.ready.min(wish.workers);
        }
        let said = reading(1.001, lanes);
        let again = memory.decide(1.001, Ok(said), &pools, SETTINGS).wishes;
        let numbers = |wishes: &[WantedWorkers]| wishes.iter().map(|w| w.workers).collect::<Vec<_>>();
        prop_assert_eq!(numbers(&wishes), numbers(&again));
    }

    #[test]
    fn more_work_never_needs_fewer(
        lane in some_lane(),
        ready in 0u32..50,
        starting in 0u32..50,
        soon in 0.0..100.0f64,
        load in 0.0..50.0f64,
        more in (0usize..7, 1u64..5_000),
    ) {
        let crew = Crew { ready, starting, soon, ..CREW };
        let before = workers_needed(&lane, NOW, crew, load, 50.0).workers;
        let mut fuller = lane.clone();
        let place = more.0.min(lane.due.len().saturating_sub(1));
        if let Some(due) = fuller.due.get_mut(place) {
            due.steps += more.1;
        }
        let after = workers_needed(&fuller, NOW, crew, load, 50.0).workers;
        prop_assert!(after >= before, "{before} to {after}");
    }

    #[test]
    fn after_a_failover_pools_grow_in_steps(start in 0u32..40, pauses in prop::collection::vec(0.3..4.0f64, 1..40)) {
        let urgent = || vec![lane(100_000, 600.0, 10.0)];
        let mut memory = ScalingMemory::default();
        let pool = |workers| Pool { max: 1_000, ..pool(workers) };
        let mut before = reading(0.0, vec![]);
        before.timeline = 4;
        memory.decide(0.0, Ok(before), &[pool(start)], SETTINGS);
        let (mut now, mut workers) = (1.0, start);
        let first = now;
        for pause in pauses {
            let wish = memory.decide(now, Ok(reading(now, urgent())), &[pool(workers)], SETTINGS).wishes[0].workers;
            let passed = now - first;
            if passed < 3.0 {
                prop_assert_eq!(wish, start, "at once");
            } else if passed < 60.0 {
                // The pool may grow by 50% or one worker in each started five-second interval.
                let steps = ((passed - 3.0) / 5.0) as u32 + 1;
                let most = (0..steps).fold(start, |n, _| n + (n / 2).max(1));
                prop_assert!(wish <= most, "{start} to {wish} after {passed} s");
            }
            workers = wish;
            now += pause;
        }
    }

    #[test]
    fn what_is_shared_comes_to_what_is_needed(
        needs in prop::collection::vec((prop::collection::btree_set(0u8..4, 1..4), 0u32..30), 0..6),
        most in 1u32..40,
        workers in prop::collection::vec(0u32..40, 4..=4),
    ) {
        let needs: Vec<(BTreeSet<String>, u32)> = needs
            .into_iter()
            .map(|(regions, n)| (regions.into_iter().map(|r| format!("r{r}")).collect(), n))
            .collect();
        let pools: Vec<Pool> = (0..4).zip(workers).map(|(r, workers)| Pool {
            region: format!("r{r}"),
            max: most,
            workers,
            ..Pool::default()
        }).collect();
        let asked: Vec<_> = needs.iter().map(|(r, n)| (r, *n)).collect();
        let shared = workers_by_region(&asked, &pools);
        for (regions, workers) in &needs {
            let there: u32 = regions.iter().map(|r| shared[r]).sum();
            prop_assert!(there >= *workers);
        }
    }
}
