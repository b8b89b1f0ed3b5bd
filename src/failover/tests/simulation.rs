//! Runs seeded schedules, each of which injects faults, repairs them, and requires the store to
//! become healthy again.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::events::WorldEvent;
use super::plan::Plan;
use super::postgres::V;
use super::rng::Rng;
use super::world::World;
use crate::planted::Mistake;
use crate::{Durability, Timing, WantedConfiguration};

/// The virtual time, in milliseconds, within which the store must be healthy after the repair.
const REPAIR: u64 = 40_000;

#[derive(Debug)]
struct Report {
    failure: Option<String>,
    steps: u64,
    terms: usize,
    commits: usize,
    repair: u64,
    trace: Vec<String>,
}

fn run(seed: u64, trace: bool, mistake: Option<Mistake>) -> Report {
    run_at(seed, trace, mistake, 0)
}

/// Like [`run_schedule`], but adds `extra_latency` milliseconds to every message. With extra
/// latency, the default detection timeout is used, because shorter timeouts are meant for nearby
/// regions.
fn run_at(seed: u64, trace: bool, mistake: Option<Mistake>, far: u64) -> Report {
    let mut rng = Rng::new(seed ^ 0xABCD);
    let (instances, witness) = rng
        .pick(&[(3, false), (3, false), (2, true), (5, false), (4, true)])
        .unwrap_or((3, false));
    let detection = rng.pick(&[600, 1_000, 3_000]).unwrap_or(1_000);
    let detection = if far > 0 { 3_000 } else { detection };
    let timing = Timing {
        steady: 1_000,
        ..Timing::new(detection)
    };
    let durability = if rng.one_in(3) {
        Durability::Preferred
    } else {
        Durability::Required
    };
    let wish = wish_for(instances, witness, durability);
    let witness = wish.witness;
    let mut plan = Plan::random(&mut rng);
    if let Some(mistake) = mistake {
        plan.provoking(mistake);
    }
    let mut world = World::new(seed, instances, timing, plan.clone(), wish, mistake);
    world.far = far;
    if trace {
        world.trace = Some(vec![format!(
            "seed {seed}: {instances} instances, {witness:?}, {durability:?}, {detection} ms, {plan:?}"
        )]);
    }
    let (failure, repair) = live_through(&mut world, rng.range(2_000, 20_000));
    Report {
        failure: failure.map(|f| {
            format!(
                "{f}; {instances} instances, witness {witness:?}, {durability:?}, {:?}",
                plan.kinds
            )
        }),
        steps: world.steps,
        terms: world.oracle.promoted.len(),
        commits: world.oracle.acknowledged.len(),
        repair,
        trace: world.trace.take().unwrap_or_default(),
    }
}

/// Returns a desired configuration in which all `instances` may be primary.
pub fn wish_for(instances: usize, witness: bool, durability: Durability) -> WantedConfiguration<V> {
    let copies: BTreeSet<V> = (0..instances as V).collect();
    let witness = witness.then_some(99);
    WantedConfiguration {
        voters: copies.iter().copied().chain(witness).collect(),
        witness,
        may_be_primary: copies,
        barred: BTreeSet::new(),
        durability,
    }
}

/// Bootstraps the store, injects faults for `fault_duration` milliseconds, and repairs them.
/// Returns the failure, if any, and the recovery time.
pub fn live_through(world: &mut World, chaos: u64) -> (Option<String>, u64) {
    let mut failure = settle(world, "bootstrap");
    if failure.is_none() {
        world.keep_disks();
        world.quiet = false;
        world.at(1, WorldEvent::Chaos);
        let end = world.now + chaos;
        while world.next(end) {}
        failure = world.oracle.failure.clone();
    }
    if failure.is_some() {
        return (failure, 0);
    }
    world.repair();
    let since = world.now;
    (settle(world, "repair"), world.now - since)
}

/// Runs until the store is healthy and has acknowledged a new commit. Returns the failure, if any.
pub fn settle(world: &mut World, what: &str) -> Option<String> {
    let (begin, commits) = (world.now, world.oracle.acknowledged.len());
    let mut short = None;
    let limit = if world.far > 0 { 4 * REPAIR } else { REPAIR };
    while world.now < begin + limit {
        let until = world.now + 100;
        while world.next(until) {}
        if world.oracle.failure.is_some() {
            return world.oracle.failure.clone();
        }
        short = world.short_of();
        if short.is_none() && world.oracle.acknowledged.len() > commits {
            return None;
        }
    }
    if world.down_by_right() {
        return None;
    }
    for i in 0..world.slots.len() {
        let slot = &world.slots[i];
        let pg = &slot.pg;
        let line = format!(
            "{i} is {}: up {} {:?} has_data {} end {} upstream {:?} connection {:?} senders {:?}\n   {:?}",
            slot.id,
            slot.up,
            pg.state,
            pg.copy,
            pg.wal.end(),
            pg.upstream,
            pg.connection,
            pg.senders,
            slot.node
        );
        world.log(|| line);
    }
    Some(format!("{what}: not healthy after {REPAIR} ms: {short:?}"))
}

pub fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// `DOMICILE_SEED=n` runs one schedule and prints its trace. `DOMICILE_SCHEDULES=n` runs `n`
/// schedules, starting at the seed `DOMICILE_FROM`. By default, schedules run until the time budget
/// is spent.
#[test]
fn schedules() {
    if let Some(seed) = number("DOMICILE_SEED") {
        let report = run(seed, true, None);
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
    let from = number("DOMICILE_FROM").unwrap_or(0);
    let count = number("DOMICILE_SCHEDULES");
    let budget = Duration::from_secs(number("DOMICILE_SECONDS").unwrap_or(60));
    let begin = Instant::now();
    let next = std::sync::atomic::AtomicU64::new(from);
    let totals = std::sync::Mutex::new((0u64, 0u64, 0usize, 0usize, 0u64, Vec::new(), 0u64));
    std::thread::scope(|scope| {
        for _ in 0..number("DOMICILE_THREADS").unwrap_or(2) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
                    let over = count.map_or(begin.elapsed() > budget, |c| seed >= from + c);
                    if over || totals.lock().unwrap().5.len() > 20 {
                        return;
                    }
                    let report = run(seed, false, None);
                    let mut t = totals.lock().unwrap();
                    t.0 += 1;
                    t.1 += report.steps;
                    t.2 += report.terms;
                    t.3 += report.commits;
                    if report.repair < REPAIR {
                        t.4 = t.4.max(report.repair);
                    } else if report.failure.is_none() {
                        t.6 += 1;
                    }
                    if let Some(failure) = report.failure {
                        println!("seed {seed}: {failure}");
                        t.5.push(seed);
                    }
                }
            });
        }
    });
    let t = totals.into_inner().unwrap();
    println!(
        "{} schedules, {} steps, {} terms, {} commits, longest repair {} ms, {} expected outages, {:.1} s; failed: {:?}",
        t.0,
        t.1,
        t.2,
        t.3,
        t.4,
        t.6,
        begin.elapsed().as_secs_f64(),
        t.5
    );
    assert!(t.5.is_empty(), "replay with DOMICILE_SEED={}", t.5[0]);
}

/// Regions are 40 to 80 ms apart, and a detach spans several retry intervals.
#[test]
fn far_regions_settle() {
    let most = number("DOMICILE_FAR").unwrap_or(100);
    let failed: Vec<(u64, String)> = (0..most)
        .filter_map(|seed| Some((seed, run_at(seed, false, None, 40 + seed % 41).failure?)))
        .collect();
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn a_store_that_never_settles_is_noticed() {
    let mistake = Some(Mistake::MissedElectionIsIgnored);
    let failure = (0..200).find_map(|seed| Some((seed, run(seed, false, mistake).failure?)));
    println!("{failure:?}");
    assert!(failure.is_some_and(|(_, f)| f.starts_with("repair: not healthy")));
}

/// Three mutations are not listed, because other rules mask them. No seed below 8,000 exposes
/// `UninformedMembers` or `FollowsBeforeRenewed`, because candidates send their pre-votes early. No
/// seed below 80,000 exposes `EveryPromiseIsRenewal`, because standbys follow a candidate only
/// after its promotion.
#[test]
fn planted_mistakes_are_noticed() {
    use Mistake::*;
    // Each mutation has a seed that is known to expose it. If a protocol change invalidates that
    // seed, the search restarts from 0.
    let all = [
        (RebuildingIsData, 1),
        (LaggardsAreMembers, 3),
        (ResumedTerm, 0),
        (NewestTimelineWins, 302),
        (RenewalWithoutJointRule, 1198),
        (OlderVersionAccepted, 6299),
        (ChangeWithdrawn, 187),
        (NoneNeedsToBeHeard, 1773),
        (VoteBeforeCut, 1),
        (PromiseForgotten, 1746),
        (NewRuleEarly, 1),
        (NotFlushed, 174),
        (LeaseTooLong, 2),
        (HalfIsEnough, 1625),
        (PolicyIgnored, 40),
        (PromotedUnruled, 325),
        (PromotedBesideRemains, 38),
        (AnybodyIsVouchedFor, 4),
        (WitnessNotWatched, 259),
        (IdentityKept, 1975),
    ];
    let most = number("DOMICILE_PLANTED").unwrap_or(8_000);
    let mut missed = Vec::new();
    let only = std::env::var("DOMICILE_MISTAKE").ok();
    for (mistake, last) in all {
        if only
            .as_ref()
            .is_some_and(|o| !o.contains(&format!("{mistake:?}")))
        {
            continue;
        }
        let begin = Instant::now();
        let found = std::iter::once(last).chain(0..most).find_map(|seed| {
            let failure = run(seed, false, Some(mistake)).failure?;
            (!failure.starts_with("repair") && !failure.starts_with("bootstrap"))
                .then_some((seed, failure))
        });
        match found {
            Some((seed, failure)) => println!(
                "{mistake:?}: seed {seed}, {:.1} s: {failure}",
                begin.elapsed().as_secs_f64()
            ),
            None => {
                println!(
                    "{mistake:?}: missed in {most}, {:.1} s",
                    begin.elapsed().as_secs_f64()
                );
                missed.push(mistake);
            }
        }
    }
    assert!(missed.is_empty(), "{missed:?}");
}
