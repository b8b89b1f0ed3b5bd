//! Tests the sizes of worker pools and how they change.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const CAPACITY: WorkerCapacity = WorkerCapacity {
    ready: 1,
    starting: 0,
    ready_in: 0.0,
    startup_time: 10.0,
    max: 1_000,
};

fn workers_for(queue: &TargetQueue) -> u32 {
    workers_needed(queue, NOW, CAPACITY, 0.0, 50.0).workers
}

#[test]
fn need_depends_on_deadline_not_queue_length() {
    assert!((2..=3).contains(&workers_for(&queue(100_000, 25.0 * DAY, 30.0))));
    assert!((15..=40).contains(&workers_for(&queue(40, 3_600.0, 1_200.0))));
    assert_eq!(workers_for(&queue(20_000, 45.0 * DAY, 0.001)), 1);
    assert_eq!(workers_for(&queue(0, DAY, 1.0)), 0);
}

#[test]
fn burst_adds_workers_despite_distant_deadline() {
    let workers_for_burst = |steps, step| {
        let mut queue = queue(steps, 45.0 * DAY, step);
        queue.recent_arrivals = steps;
        workers_for(&queue)
    };
    assert_eq!(workers_for_burst(600, 0.2), 2);
    assert_eq!(workers_for_burst(20_000, 0.001), 1);
    assert_eq!(workers_for_burst(20_000, 0.1), 6);
    assert_eq!(workers_for_burst(1, 10_000.0), 1);
}

#[test]
fn shrinks_only_after_stabilization_window() {
    let mut autoscaler = Autoscaler::default();
    let mut workers = 8;
    let mut shrunk_at = None;
    for n in 0..20 {
        let now = f64::from(n) * 5.0;
        let decision = autoscaler.decide(now, Ok(sample(now, vec![])), &[pool(workers)], SETTINGS);
        let desired = decision.desired[0].workers;
        if desired < workers {
            shrunk_at = shrunk_at.or(Some(now));
            workers = desired;
        }
    }
    assert_eq!((workers, shrunk_at), (0, Some(30.0)));
}

#[test]
fn keeps_occupied_workers() {
    // One worker would meet the deadline in a month, but all twenty existing workers have work.
    let mut autoscaler = Autoscaler::default();
    for n in 0..20 {
        let now = f64::from(n) * 5.0;
        let work = sample(now, vec![queue(10_000, 30.0 * DAY, 1.0)]);
        let decision = autoscaler.decide(now, Ok(work), &[pool(20)], SETTINGS);
        assert_eq!(decision.desired[0].workers, 20);
    }
}

#[test]
fn slow_first_step_increases_need() {
    let mut autoscaler = Autoscaler::default();
    let desired_at = |autoscaler: &mut Autoscaler, now: f64| {
        let mut work = queue(100, DAY / 4.0, 1.0);
        work.step_duration = None;
        work.leased = 1;
        let mut backlog = sample(now, vec![work]);
        backlog.busy_workers.insert("one".into());
        autoscaler
            .decide(now, Ok(backlog), &[pool(1)], SETTINGS)
            .desired[0]
            .workers
    };
    assert_eq!(desired_at(&mut autoscaler, 0.0), 1);
    let later: Vec<u32> = (1..=300)
        .map(|n| desired_at(&mut autoscaler, f64::from(n) * 4.0))
        .collect();
    assert!(later.last().is_some_and(|n| *n > 10), "{later:?}");
}

#[test]
fn accounts_for_starting_workers() {
    // No worker is ready for a minute while the deadline approaches, but the requested workers
    // still suffice.
    let settings = ScalingSettings {
        startup_time: 60.0,
        ..SETTINGS
    };
    let mut autoscaler = Autoscaler::default();
    let mut pool = pool(0);
    let mut sizes = BTreeSet::new();
    for n in 0..15 {
        let now = f64::from(n) * 4.0;
        let work = sample(now, vec![queue(500, 900.0, 2.0)]);
        pool.workers = autoscaler
            .decide(now, Ok(work), &[pool.clone()], settings)
            .desired[0]
            .workers;
        sizes.insert(pool.workers);
    }
    assert!(sizes.len() <= 2, "{sizes:?}");
}

#[test]
fn connection_capacity_limits_growth_and_forecast() {
    let decide = |connections: u32, workers: u32| {
        let mut backlog = sample(0.0, vec![queue(10_000, DAY / 4.0, 100.0)]);
        backlog.connection_capacity = Some(connections);
        Autoscaler::default().decide(0.0, Ok(backlog), &[pool(workers)], SETTINGS)
    };
    let enough = decide(1_000, 2);
    assert!(enough.desired[0].workers > 90);
    assert_eq!(enough.forecast.unwrap().late.projected, 0);
    let few = decide(59, 2);
    assert_eq!(few.desired[0].workers, 5);
    assert!(matches!(
        few.desired[0].reason,
        ScalingReason::ConnectionLimit(_)
    ));
    assert!(few.forecast.unwrap().late.projected > 0);
    // One worker is always allowed, and existing workers are not stopped.
    assert_eq!(decide(0, 0).desired[0].workers, 1);
    assert_eq!(decide(0, 2).desired[0].workers, 2);
}

#[test]
fn separates_overdue_from_projected_late_steps() {
    let forecast_for = |queues| {
        let decision =
            Autoscaler::default().decide(0.0, Ok(sample(0.0, queues)), &[pool(1)], SETTINGS);
        decision.forecast.unwrap()
    };
    let mut stuck = queue(3, -DAY, 1.0);
    stuck.due.push(DueSteps {
        deadline: NOW + 30.0 * DAY,
        steps: 100,
    });
    let forecast = forecast_for(vec![stuck.clone()]);
    assert_eq!((forecast.late.overdue, forecast.late.projected), (3, 0));
    assert_eq!(forecast.target, None);
    // `target` and `scale_up_by` refer to the same target.
    let mut other = queue(100_000, 3_600.0, 100.0);
    other.target = "orders".into();
    let forecast = forecast_for(vec![stuck, other]);
    assert_eq!(
        (forecast.late.overdue, forecast.target.as_deref()),
        (3, Some("orders"))
    );
    assert!(forecast.late.projected > 90_000 && forecast.late.scale_up_by.is_some());
}

#[test]
fn empty_pool_gets_one_worker_while_backlog_is_unknown() {
    let mut autoscaler = Autoscaler::default();
    let unavailable = || Err(BacklogError::Unavailable("no primary is reachable"));
    let sizes: Vec<u32> = (0..20)
        .map(|n| {
            let now = f64::from(n) * 5.0;
            autoscaler
                .decide(now, unavailable(), &[pool(0)], SETTINGS)
                .desired[0]
                .workers
        })
        .collect();
    assert_eq!((&sizes[..12], sizes[12]), (&[0; 12][..], 1));
}

#[test]
fn startup_estimate_ignores_single_outlier() {
    let mut estimator = StartupTimeEstimator::default();
    for seconds in [4.0, 5.0, 600.0, 6.0] {
        estimator.record(seconds);
    }
    assert!(estimator.estimate_secs() < 10.0);
}

#[test]
fn max_applies_even_if_workers_are_busy() {
    let mut autoscaler = Autoscaler::default();
    let mut pool = pool(20);
    (pool.busy, pool.max) = (20, 5);
    let work = sample(0.0, vec![queue(10_000, DAY, 600.0)]);
    let decision = autoscaler.decide(0.0, Ok(work), &[pool], SETTINGS);
    assert_eq!(decision.desired[0].workers, 5);
    assert!(matches!(
        decision.desired[0].reason,
        ScalingReason::PoolLimit(_)
    ));
}

prop_compose! {
    fn any_queue()(
        target in 0u8..3,
        regions in prop::collection::btree_set(0u8..3, 1..3),
        mut due in prop::collection::vec((-DAY..30.0 * DAY, 0u64..5_000), 0..6),
        soon in prop::option::of((-100.0..4_000.0f64, 0u64..2_000)),
        pace in prop::option::of((0.001..100.0f64, 1.0..10.0f64)),
        fresh in 0u64..3_000,
        held_up in prop::bool::weighted(0.1),
    ) -> TargetQueue {
        due.extend(soon);
        due.sort_by(|a, b| a.0.total_cmp(&b.0));
        TargetQueue {
            target: format!("t{target}"),
            regions: regions.into_iter().map(|r| format!("r{r}")).collect(),
            due: due.into_iter().map(|(by, steps)| DueSteps { deadline: NOW + by, steps }).collect(),
            leased: 0,
            recent_arrivals: fresh,
            step_duration: pace.map(|(step, longest)| StepDuration { mean: step, longest: step * longest }),
            target_failing: held_up,
        }
    }
}

prop_compose! {
    fn any_pools()(
        pools in prop::collection::vec((0u32..5, 0u32..200, 0u32..220, 0.0..1.0f64, 0.0..1.0f64), 3..=3),
    ) -> Vec<PoolState> {
        let part = |of: u32, part: f64| (f64::from(of) * part) as u32;
        pools.into_iter().enumerate().map(|(n, (min, more, workers, ready, busy))| PoolState {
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
fn any_queues() -> impl Strategy<Value = Vec<TargetQueue>> {
    prop::collection::vec(any_queue(), 0..4).prop_map(|mut queues| {
        queues.sort_by(|a, b| a.target.cmp(&b.target));
        queues.dedup_by(|a, b| a.target == b.target);
        queues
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
        polls in prop::collection::vec((0.3..10.0f64, any_queues()), 1..20),
        mut pools in any_pools(),
    ) {
        let mut autoscaler = Autoscaler::default();
        let mut now = 0.0;
        for (pause, queues) in polls {
            now += pause;
            let desired_sizes = autoscaler.decide(now, Ok(sample(now, queues)), &pools, SETTINGS).desired;
            for (pool, desired) in pools.iter_mut().zip(desired_sizes) {
                prop_assert!((pool.min..=pool.max).contains(&desired.workers), "{desired:?}");
                prop_assert!(desired.workers >= pool.busy.min(pool.max), "{desired:?} {pool:?}");
                pool.workers = desired.workers;
                pool.ready = pool.ready.min(desired.workers);
                pool.busy = pool.busy.min(desired.workers);
            }
        }
    }

    #[test]
    fn desired_size_is_stable_once_applied(queues in any_queues(), mut pools in any_pools(), failed_over in any::<bool>()) {
        let mut autoscaler = Autoscaler::default();
        let mut first = sample(0.0, queues.clone());
        first.timeline -= u32::from(failed_over);
        autoscaler.decide(0.0, Ok(first), &pools, SETTINGS);
        let backlog = sample(1.0, queues.clone());
        let desired_sizes = autoscaler.decide(1.0, Ok(backlog), &pools, SETTINGS).desired;
        for (pool, desired) in pools.iter_mut().zip(&desired_sizes) {
            pool.workers = desired.workers;
            pool.ready = pool.ready.min(desired.workers);
        }
        let backlog = sample(1.001, queues);
        let again = autoscaler.decide(1.001, Ok(backlog), &pools, SETTINGS).desired;
        let numbers = |desired_sizes: &[DesiredWorkers]| desired_sizes.iter().map(|w| w.workers).collect::<Vec<_>>();
        prop_assert_eq!(numbers(&desired_sizes), numbers(&again));
    }

    #[test]
    fn more_work_never_needs_fewer_workers(
        queue in any_queue(),
        ready in 0u32..50,
        starting in 0u32..50,
        ready_in in 0.0..100.0f64,
        load in 0.0..50.0f64,
        more in (0usize..7, 1u64..5_000),
    ) {
        let capacity = WorkerCapacity { ready, starting, ready_in, ..CAPACITY };
        let before = workers_needed(&queue, NOW, capacity, load, 50.0).workers;
        let mut larger = queue.clone();
        let index = more.0.min(queue.due.len().saturating_sub(1));
        if let Some(due) = larger.due.get_mut(index) {
            due.steps += more.1;
        }
        let after = workers_needed(&larger, NOW, capacity, load, 50.0).workers;
        prop_assert!(after >= before, "{before} to {after}");
    }

    #[test]
    fn after_a_failover_pools_grow_in_steps(start in 0u32..40, pauses in prop::collection::vec(0.3..4.0f64, 1..40)) {
        let urgent = || vec![queue(100_000, 600.0, 10.0)];
        let mut autoscaler = Autoscaler::default();
        let pool = |workers| PoolState { max: 1_000, ..pool(workers) };
        let mut before = sample(0.0, vec![]);
        before.timeline = 4;
        autoscaler.decide(0.0, Ok(before), &[pool(start)], SETTINGS);
        let (mut now, mut workers) = (1.0, start);
        let first = now;
        for pause in pauses {
            let desired = autoscaler.decide(now, Ok(sample(now, urgent())), &[pool(workers)], SETTINGS).desired[0].workers;
            let elapsed = now - first;
            if elapsed < 3.0 {
                prop_assert_eq!(desired, start, "at once");
            } else if elapsed < 60.0 {
                // The pool may grow by 50% or one worker in each started five-second interval.
                let steps = ((elapsed - 3.0) / 5.0) as u32 + 1;
                let limit = (0..steps).fold(start, |n, _| n + (n / 2).max(1));
                prop_assert!(desired <= limit, "{start} to {desired} after {elapsed} s");
            }
            workers = desired;
            now += pause;
        }
    }

    #[test]
    fn distribution_covers_every_need(
        needs in prop::collection::vec((prop::collection::btree_set(0u8..4, 1..4), 0u32..30), 0..6),
        max_workers in 1u32..40,
        workers in prop::collection::vec(0u32..40, 4..=4),
    ) {
        let needs: Vec<(BTreeSet<String>, u32)> = needs
            .into_iter()
            .map(|(regions, n)| (regions.into_iter().map(|r| format!("r{r}")).collect(), n))
            .collect();
        let pools: Vec<PoolState> = (0..4).zip(workers).map(|(r, workers)| PoolState {
            region: format!("r{r}"),
            max: max_workers,
            workers,
            ..PoolState::default()
        }).collect();
        let borrowed: Vec<_> = needs.iter().map(|(r, n)| (r, *n)).collect();
        let shared = workers_by_region(&borrowed, &pools);
        for (regions, workers) in &needs {
            let assigned: u32 = regions.iter().map(|r| shared[r]).sum();
            prop_assert!(assigned >= *workers);
        }
    }
}
