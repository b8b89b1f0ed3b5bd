//! Runs seeded schedules, each of which injects faults, repairs them, and requires the store to
//! become healthy again.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use super::events::SimEvent;
use super::fault_plan::FaultPlan;
use super::postgres::SimId;
use super::rng::Rng;
use super::run_limit::{RunLimit, env_number};
use super::world::World;
use crate::mutations::Mutation;
use crate::{DesiredConfiguration, Durability, Millis, Timing};

/// The virtual time, in milliseconds, within which the store must recover once the faults end.
const RECOVERY_TIMEOUT: u64 = 40_000;
const DEFAULT_SCHEDULES: u64 = 1_000;
/// A run stops early once more schedules than this have failed.
const MAX_FAILED_SCHEDULES: usize = 20;

#[derive(Debug)]
struct ScheduleReport {
    failure: Option<String>,
    steps: u64,
    terms: usize,
    commits: usize,
    recoveries: Vec<Millis>,
    rebuilds_without_primary: u64,
    trace: Vec<String>,
}

fn run_schedule(seed: u64, trace: bool, mutation: Option<Mutation>) -> ScheduleReport {
    run_schedule_with_latency(seed, trace, mutation, 0)
}

/// Like [`run_schedule`], but adds `extra_latency` milliseconds to every message. With extra
/// latency, the default detection timeout is used, because shorter timeouts are meant for nearby
/// regions.
fn run_schedule_with_latency(
    seed: u64,
    trace: bool,
    mutation: Option<Mutation>,
    extra_latency: u64,
) -> ScheduleReport {
    let mut rng = Rng::new(seed ^ 0xABCD);
    let (instances, witness) = rng
        .pick(&[(3, false), (3, false), (2, true), (5, false), (4, true)])
        .unwrap_or((3, false));
    let detection = rng.pick(&[600, 1_000, 3_000]).unwrap_or(1_000);
    let detection = if extra_latency > 0 { 3_000 } else { detection };
    let timing = Timing {
        min_streaming_time: 1_000,
        ..Timing::new(detection)
    };
    let durability = if rng.one_in(3) {
        Durability::Preferred
    } else {
        Durability::Required
    };
    let desired = desired_configuration(instances, witness, durability);
    let witness = desired.witness;
    let mut plan = FaultPlan::random(&mut rng);
    if let Some(mutation) = mutation {
        plan.tune_for(mutation);
    }
    let mut world = World::new(seed, instances, timing, plan.clone(), desired, mutation);
    world.extra_latency = extra_latency;
    if rng.one_in(2) {
        world.standby_only = (1..instances).filter(|_| rng.one_in(2)).collect();
        world.set_policy(&BTreeSet::new());
        world.broadcast_desired();
    }
    if trace {
        world.trace = Some(vec![format!(
            "seed {seed}: {instances} instances, {witness:?}, {durability:?}, {detection} ms, standby-only {:?}, {plan:?}",
            world.standby_only
        )]);
    }
    let failure = run_faults_and_recover(&mut world, rng.range(2_000, 20_000));
    ScheduleReport {
        failure: failure.map(|f| {
            format!(
                "{f}; {instances} instances, witness {witness:?}, {durability:?}, {:?}",
                plan.kinds
            )
        }),
        steps: world.steps,
        terms: world.oracle.promoted.len(),
        commits: world.oracle.acknowledged.len(),
        recoveries: std::mem::take(&mut world.oracle.recoveries),
        rebuilds_without_primary: world.oracle.rebuilds_without_primary,
        trace: world.trace.take().unwrap_or_default(),
    }
}

/// Returns a desired configuration in which all `instances` may be primary.
pub fn desired_configuration(
    instances: usize,
    witness: bool,
    durability: Durability,
) -> DesiredConfiguration<SimId> {
    let instance_ids: BTreeSet<SimId> = (0..instances as SimId).collect();
    let witness = witness.then_some(99);
    DesiredConfiguration {
        voters: instance_ids.iter().copied().chain(witness).collect(),
        witness,
        may_be_primary: instance_ids,
        barred: BTreeSet::new(),
        durability,
    }
}

/// Bootstraps the store and injects faults for `fault_duration` milliseconds. The store must then
/// recover twice: without some of its instances, and with all of them. Returns the failure, if any.
pub fn run_faults_and_recover(world: &mut World, fault_duration: u64) -> Option<String> {
    if let Some(failure) = run_until_healthy(world, "bootstrap") {
        return Some(failure);
    }
    world.snapshot_disks();
    world.faults_disabled = false;
    world.schedule(1, SimEvent::InjectFault);
    let (end, wipes) = (world.now + fault_duration, world.plan.wipes_left);
    while world.run_next_event(end) {}
    world.stabilize();
    let (commits, lost_at) = (world.oracle.acknowledged.len(), world.now);
    let outage = |w: &World| {
        w.outage_reason(commits)
            .filter(|_| !w.is_majority_removed(lost_at))
    };
    if world.election_obstacle().is_none()
        && let Some(failure) = run_until_recovered(world, "liveness", outage)
    {
        return Some(failure);
    }
    world.repair();
    let failure = run_until_healthy(world, "repair");
    // Only lost data excuses a store that has all of its instances back.
    let is_excused = world.plan.wipes_left < wipes && world.election_obstacle().is_some();
    world
        .oracle
        .failure
        .clone()
        .or(failure.filter(|_| !is_excused))
}

/// Runs until the store is healthy and has acknowledged a new commit. Returns the failure, if any.
pub fn run_until_healthy(world: &mut World, phase: &str) -> Option<String> {
    let commits = world.oracle.acknowledged.len();
    run_until_recovered(world, phase, |world| {
        let has_committed = world.oracle.acknowledged.len() > commits;
        let no_commit = (!has_committed).then(|| "no commit".to_owned());
        world.unhealthy_reason().or(no_commit)
    })
}

/// Runs until `problem` finds none. Returns the failure, if any.
fn run_until_recovered(
    world: &mut World,
    phase: &str,
    problem: impl Fn(&World) -> Option<String>,
) -> Option<String> {
    let started_at = world.now;
    let limit = if world.extra_latency > 0 {
        4 * RECOVERY_TIMEOUT
    } else {
        RECOVERY_TIMEOUT
    };
    while world.now < started_at + limit {
        let until = world.now + 100;
        while world.run_next_event(until) {}
        if world.oracle.failure.is_some() {
            return world.oracle.failure.clone();
        }
        if problem(world).is_none() {
            world.oracle.recoveries.push(world.now - started_at);
            return None;
        }
    }
    for i in 0..world.slots.len() {
        let slot = &world.slots[i];
        let pg = &slot.pg;
        let line = format!(
            "{i} is {}: up {} {:?} has_data {} end {} upstream {:?} connection {:?} senders {:?}\n   {:?}",
            slot.id,
            slot.up,
            pg.state,
            pg.has_data,
            pg.wal.end(),
            pg.upstream,
            pg.connection,
            pg.senders,
            slot.node
        );
        world.log(|| line);
    }
    Some(format!(
        "{phase}: not recovered after {limit} ms: {}",
        problem(world)?
    ))
}

/// The combined results of a series of schedules.
#[derive(Default)]
struct ScheduleTotals {
    schedules: u64,
    steps: u64,
    terms: usize,
    commits: usize,
    longest_recovery: u64,
    rebuilds_without_primary: u64,
    failed_seeds: Vec<u64>,
}

impl ScheduleTotals {
    fn add(&mut self, seed: u64, report: &ScheduleReport) {
        self.schedules += 1;
        self.steps += report.steps;
        self.terms += report.terms;
        self.commits += report.commits;
        let recoveries = report.recoveries.iter().copied();
        self.longest_recovery = recoveries.fold(self.longest_recovery, Millis::max);
        self.rebuilds_without_primary += report.rebuilds_without_primary;
        if let Some(failure) = &report.failure {
            println!("seed {seed}: {failure}");
            self.failed_seeds.push(seed);
        }
    }
}

/// `DOMICILE_SEED=n` runs one schedule and prints its trace. `DOMICILE_SCHEDULES=n` runs `n`
/// schedules and `DOMICILE_SECONDS=n` runs for `n` seconds, starting at the seed `DOMICILE_FROM`.
#[test]
fn random_schedules_preserve_invariants() {
    if let Some(seed) = env_number("DOMICILE_SEED") {
        let report = run_schedule(seed, true, None);
        for line in &report.trace {
            println!("{line}");
        }
        println!(
            "{:?} {} steps, {} terms, {} commits",
            report.failure, report.steps, report.terms, report.commits
        );
        assert!(
            report.failure.is_none(),
            "seed {seed}: {:?}",
            report.failure
        );
        return;
    }
    let from = env_number("DOMICILE_FROM").unwrap_or(0);
    let limit = env_number("DOMICILE_SCHEDULES").map_or_else(
        || RunLimit::from_env("DOMICILE_SECONDS", RunLimit::Count(DEFAULT_SCHEDULES)),
        RunLimit::Count,
    );
    let started_at = Instant::now();
    let next_index = AtomicU64::new(0);
    let totals = Mutex::new(ScheduleTotals::default());
    std::thread::scope(|scope| {
        for _ in 0..env_number("DOMICILE_THREADS").unwrap_or(2) {
            scope.spawn(|| {
                loop {
                    let index = next_index.fetch_add(1, Ordering::Relaxed);
                    let failures = totals.lock().unwrap().failed_seeds.len();
                    if limit.is_reached(index, started_at) || failures > MAX_FAILED_SCHEDULES {
                        return;
                    }
                    let seed = from + index;
                    let report = run_schedule(seed, false, None);
                    totals.lock().unwrap().add(seed, &report);
                }
            });
        }
    });
    let totals = totals.into_inner().unwrap();
    println!(
        "{} schedules, {} steps, {} terms, {} commits, longest recovery {} ms, {} rebuilds without a primary, {:.1} s; failed: {:?}",
        totals.schedules,
        totals.steps,
        totals.terms,
        totals.commits,
        totals.longest_recovery,
        totals.rebuilds_without_primary,
        started_at.elapsed().as_secs_f64(),
        totals.failed_seeds
    );
    assert!(
        totals.failed_seeds.is_empty(),
        "replay with DOMICILE_SEED={}",
        totals.failed_seeds[0]
    );
}

/// Regions are 40 to 80 ms apart, and a detach spans several retry intervals.
#[test]
fn recovers_with_distant_regions() {
    let seed_count = env_number("DOMICILE_FAR").unwrap_or(100);
    let failed: Vec<(u64, String)> = (0..seed_count)
        .filter_map(|seed| {
            Some((
                seed,
                run_schedule_with_latency(seed, false, None, 40 + seed % 41).failure?,
            ))
        })
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn detects_store_that_never_recovers() {
    use Mutation::*;
    for mutation in [
        MissedElectionIsIgnored,
        NoRebuildWithoutPrimary,
        PermissionNeverReturns,
    ] {
        let failure = (0..1_000)
            .find_map(|seed| Some((seed, run_schedule(seed, false, Some(mutation)).failure?)));
        println!("{mutation:?}: {failure:?}");
        assert!(
            failure.is_some_and(|(_, f)| f.contains("not recovered")),
            "{mutation:?}"
        );
    }
}

/// Three mutations are not listed, because other rules mask them. No seed below 8,000 exposes
/// `UninformedMembers` or `FollowsBeforeRenewed`, because candidates send their pre-votes early. No
/// seed below 80,000 exposes `EveryPromiseIsRenewal`, because standbys follow a candidate only
/// after its promotion.
#[test]
fn simulation_detects_mutations() {
    use Mutation::*;
    // Each mutation has a seed that is known to expose it. If a protocol change invalidates that
    // seed, the search restarts from 0.
    let mutations = [
        (RebuildingIsData, 0),
        (LaggardsAreMembers, 3),
        (ResumedTerm, 0),
        (NewestTimelineWins, 121),
        (RenewalWithoutJointQuorum, 2415),
        (OlderVersionAccepted, 349),
        (ChangeWithdrawn, 93),
        (NoMemberVoteRequired, 739),
        (VoteBeforeDetach, 1),
        (PromiseForgotten, 404),
        (NewQuorumEnforcedEarly, 53),
        (NotFlushed, 116),
        (LeaseTooLong, 10),
        (HalfIsEnough, 1436),
        (PolicyIgnored, 2),
        (PromotedBeforeQuorumEnforced, 256),
        (PromotedBeforeOldPrimaryExits, 202),
        (AbsentVotersAreMembers, 4),
        (WitnessNotWatched, 397),
        (IdentityKept, 1165),
    ];
    let seed_count = env_number("DOMICILE_PLANTED").unwrap_or(8_000);
    let mut missed = Vec::new();
    let filter = std::env::var("DOMICILE_MISTAKE").ok();
    for (mutation, known_seed) in mutations {
        if filter
            .as_ref()
            .is_some_and(|o| !o.contains(&format!("{mutation:?}")))
        {
            continue;
        }
        let started_at = Instant::now();
        let found = std::iter::once(known_seed)
            .chain(0..seed_count)
            .find_map(|seed| {
                let failure = run_schedule(seed, false, Some(mutation)).failure?;
                (!failure.contains("not recovered")).then_some((seed, failure))
            });
        match found {
            Some((seed, failure)) => println!(
                "{mutation:?}: seed {seed}, {:.1} s: {failure}",
                started_at.elapsed().as_secs_f64()
            ),
            None => {
                println!(
                    "{mutation:?}: missed in {seed_count}, {:.1} s",
                    started_at.elapsed().as_secs_f64()
                );
                missed.push(mutation);
            }
        }
    }
    assert!(missed.is_empty(), "{missed:?}");
}
