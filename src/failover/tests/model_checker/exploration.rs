//! The model checker's tests: exhaustive search within a budget, and random walks beyond it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stateright::{Checker, HasDiscoveries, Model};

use super::recovery::{RECOVERS, RecoveredStates};
use super::scenario::Scenario;
use super::state::{Action, Budget, LATER_PRIMARY_COMMITS, Violation};
use crate::mutations::Mutation;
use crate::tests::rng::Rng;
use crate::tests::run_limit::{RunLimit, env_number};
use crate::{DesiredConfiguration, Durability};

/// The scenarios that are small enough to be searched exhaustively on any machine.
const EXHAUSTIVE_SCENARIOS: [&str; 2] =
    ["3 voters, an election", "2 + witness, an election, a crash"];
/// The number of states, including revisited ones, after which the search of any other scenario
/// stops by default.
const DEFAULT_STATES: u64 = 20_000;
/// The time limit for each scenario with `DOMICILE_MODEL_LARGE`.
const LARGE_MODEL_TIME: Duration = Duration::from_secs(600);
/// The number of random walks per scenario.
const DEFAULT_WALKS: u64 = 300;
/// The number of walks that search for a mutation. Only the first is needed while the known seed
/// exposes the mutation.
const MAX_MUTATION_WALKS: u64 = 200_000;

fn scenarios(large: bool) -> Vec<(&'static str, Scenario)> {
    let budget = Budget {
        elections: 1,
        writes: 1,
        crashes: 0,
        wipes: 0,
        polls: 0,
        spec_changes: 0,
        duplicates: 0,
    };
    let three = Scenario {
        instance_count: 3,
        witness: false,
        durability: Durability::Required,
        members: vec![1, 2],
        standby_only: Vec::new(),
        after_failover: false,
        recovered: RecoveredStates::default(),
        budget,
        desired: None,
        mutation: None,
    };
    let two = Scenario {
        instance_count: 2,
        witness: true,
        members: vec![1],
        ..three.clone()
    };
    let scale_budget = |budget: Budget| {
        if large {
            Budget {
                crashes: 1,
                duplicates: 1,
                ..budget
            }
        } else {
            budget
        }
    };
    vec![
        (
            "3 voters, an election",
            Scenario {
                budget: scale_budget(budget),
                ..three.clone()
            },
        ),
        (
            "3 voters, an election, two writes",
            Scenario {
                budget: scale_budget(Budget {
                    writes: 2,
                    ..budget
                }),
                ..three.clone()
            },
        ),
        (
            "3 voters, two elections",
            Scenario {
                budget: scale_budget(Budget {
                    elections: 2,
                    ..budget
                }),
                ..three.clone()
            },
        ),
        (
            "2 + witness, an election, a crash",
            Scenario {
                budget: scale_budget(Budget {
                    crashes: 1,
                    ..budget
                }),
                ..two.clone()
            },
        ),
        (
            "2 + witness, two elections",
            Scenario {
                budget: scale_budget(Budget {
                    elections: 2,
                    ..budget
                }),
                ..two
            },
        ),
        (
            "3 voters, Preferred, the quorum shrinks in flight",
            Scenario {
                durability: Durability::Preferred,
                budget: scale_budget(Budget { polls: 1, ..budget }),
                ..three.clone()
            },
        ),
        (
            "3 voters, one leaves",
            Scenario {
                budget: scale_budget(Budget {
                    polls: 1,
                    spec_changes: 1,
                    ..budget
                }),
                desired: Some(DesiredConfiguration {
                    voters: BTreeSet::from([0, 1]),
                    witness: None,
                    may_be_primary: BTreeSet::from([0, 1]),
                    barred: BTreeSet::new(),
                    durability: Durability::Required,
                }),
                ..three.clone()
            },
        ),
        (
            "3 voters, one standby-only, a diverged former primary",
            Scenario {
                standby_only: vec![2],
                after_failover: true,
                budget: scale_budget(Budget {
                    elections: 2,
                    crashes: 1,
                    ..budget
                }),
                ..three.clone()
            },
        ),
        (
            "3 voters, one standby-only, the successor's permission is withdrawn",
            Scenario {
                standby_only: vec![2],
                after_failover: true,
                budget: scale_budget(Budget {
                    writes: 0,
                    spec_changes: 1,
                    ..budget
                }),
                desired: Some(DesiredConfiguration {
                    voters: BTreeSet::from([0, 1, 2]),
                    witness: None,
                    may_be_primary: BTreeSet::from([0]),
                    barred: BTreeSet::from([1, 2]),
                    durability: Durability::Required,
                }),
                ..three
            },
        ),
    ]
}

/// `DOMICILE_MODEL_SECONDS=n` searches each scenario for up to `n` seconds.
#[test]
fn every_order_of_events_preserves_invariants() {
    let large = std::env::var("DOMICILE_MODEL_LARGE").is_ok();
    let default_limit = if large {
        RunLimit::Time(LARGE_MODEL_TIME)
    } else {
        RunLimit::Count(DEFAULT_STATES)
    };
    let limit = RunLimit::from_env("DOMICILE_MODEL_SECONDS", default_limit);
    for (name, scenario) in scenarios(large) {
        let limit = (large || !EXHAUSTIVE_SCENARIOS.contains(&name)).then_some(limit);
        let started_at = Instant::now();
        let builder = match limit {
            None => scenario.checker().threads(2),
            // A single thread visits the same states in every run.
            Some(RunLimit::Count(states)) => scenario.checker().target_state_count(states as usize),
            Some(RunLimit::Time(timeout)) => scenario.checker().threads(2).timeout(timeout),
        };
        let checker = builder
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_bfs()
            .join();
        let later_primary_committed = checker.discovery(LATER_PRIMARY_COMMITS).is_some();
        let states = checker.state_count() as u64;
        let exhaustive = limit.is_none_or(|limit| !limit.is_reached(states, started_at));
        println!(
            "{name}: {states} states, {} unique, depth {}, {:.1} s{}{}",
            checker.unique_state_count(),
            checker.max_depth(),
            started_at.elapsed().as_secs_f64(),
            if exhaustive { "" } else { ", stopped" },
            if later_primary_committed {
                ""
            } else {
                ", no later primary acknowledges a commit"
            }
        );
        // If only the first primary acknowledges commits, the search proves nothing about the
        // commits of later primaries.
        assert!(
            later_primary_committed || !exhaustive,
            "{name}: {LATER_PRIMARY_COMMITS}: never"
        );
        for (property, path) in checker.discoveries() {
            if property != LATER_PRIMARY_COMMITS {
                let stuck = checker.model().stuck_majority(path.last_state());
                let actions = path.into_actions();
                panic!("{name}: {property}: {actions:?}, stuck majority: {stuck:?}");
            }
        }
    }
}

#[test]
fn search_detects_store_that_never_recovers() {
    for (mutation, index) in [
        (Mutation::NoRebuildWithoutPrimary, 7),
        (Mutation::PermissionNeverReturns, 8),
    ] {
        let scenario = Scenario {
            mutation: Some(mutation),
            ..scenarios(false).swap_remove(index).1
        };
        let checker = scenario.checker().finish_when(HasDiscoveries::AnyFailures);
        let checker = checker
            .target_state_count(DEFAULT_STATES as usize)
            .spawn_bfs()
            .join();
        assert!(checker.discovery(RECOVERS).is_some(), "{mutation:?}");
    }
}

/// The results of a series of random walks.
#[derive(Default)]
struct WalkStats {
    walks: u64,
    steps: u64,
    /// The number of walks in which a later primary acknowledged a commit.
    later_primary_commits: u64,
    /// The seed of the walk that violated an invariant, and the violation.
    failure: Option<(u64, Violation)>,
}

/// Runs random walks with consecutive seeds. They reach deeper states than the exhaustive search.
fn run_walks(scenario: &Scenario, first_seed: u64, limit: RunLimit) -> WalkStats {
    let started_at = Instant::now();
    let mut stats = WalkStats::default();
    while !limit.is_reached(stats.walks, started_at) {
        let seed = first_seed + stats.walks;
        stats.walks += 1;
        let mut rng = Rng::new(seed);
        let mut state = scenario.initial_state();
        // Writes and polls have a fixed budget. Some walks use them sparingly, so that later
        // primaries get a share.
        let sparing = rng.one_in(2);
        for _ in 0..200 {
            let mut actions = Vec::new();
            scenario.actions(&state, &mut actions);
            let Some(action) = rng.pick(&actions) else {
                break;
            };
            if sparing && matches!(action, Action::Write(_) | Action::Poll(_)) && !rng.one_in(4) {
                continue;
            }
            if let Some(next) = scenario.next_state(&state, action) {
                state = next;
                stats.steps += 1;
            }
            if let Some(failure) = state.failure {
                stats.failure = Some((seed, failure));
                return stats;
            }
        }
        if scenario.mutation.is_none() && scenario.stuck_majority(&state).is_some() {
            stats.failure = Some((seed, Violation::NoRecovery));
            return stats;
        }
        stats.later_primary_commits +=
            u64::from(state.acknowledged.iter().any(|(term, _, _)| *term > 1));
    }
    stats
}

fn with_walk_budget(scenario: Scenario, mutation: Option<Mutation>) -> Scenario {
    let budget = Budget {
        elections: 3,
        writes: 3,
        crashes: 2,
        wipes: u8::from(mutation.is_none()),
        duplicates: 2,
        // Without polls, the quorum never grows again, and a primary that was elected without
        // members acknowledges nothing.
        polls: 3,
        ..scenario.budget
    };
    Scenario {
        mutation,
        budget,
        ..scenario
    }
}

/// `DOMICILE_WALK_SECONDS=n` walks each scenario for `n` seconds.
#[test]
fn random_walks_preserve_invariants() {
    let limit = RunLimit::from_env("DOMICILE_WALK_SECONDS", RunLimit::Count(DEFAULT_WALKS));
    // A later primary rarely commits with two instances: no time passes, so a candidate that is not
    // elected never retries.
    let mut later_primary_commits = 0;
    for (name, scenario) in scenarios(false) {
        let stats = run_walks(&with_walk_budget(scenario, None), 0, limit);
        println!(
            "{name}: {} walks, {} steps, {} with commits of a later primary",
            stats.walks, stats.steps, stats.later_primary_commits
        );
        assert!(stats.failure.is_none(), "{name}: {:?}", stats.failure);
        later_primary_commits += stats.later_primary_commits;
    }
    assert!(later_primary_commits > 0, "{LATER_PRIMARY_COMMITS}: never");
}

/// Random walks find the mutations that the simulation is unlikely to expose.
#[test]
fn random_walks_detect_mutations() {
    let limit = RunLimit::from_env("DOMICILE_WALK_SECONDS", RunLimit::Count(MAX_MUTATION_WALKS));
    let mut missed = Vec::new();
    // Each mutation has the scenario that exposes it fastest, and a seed that is known to do so. If
    // a protocol change invalidates that seed, the search continues with the following ones.
    let filter = std::env::var("DOMICILE_MISTAKE").ok();
    for (mutation, scenario_index, known_seed) in [
        (Mutation::PromotedAfterHigherVote, 0, 2_348),
        (Mutation::VoteBeforeDetach, 0, 312),
        (Mutation::NotFlushed, 5, 1_019_133),
        (Mutation::NewQuorumEnforcedEarly, 5, 7),
    ] {
        if filter
            .as_ref()
            .is_some_and(|o| !o.contains(&format!("{mutation:?}")))
        {
            continue;
        }
        let first_seed = env_number("DOMICILE_FROM").unwrap_or(known_seed);
        let started_at = Instant::now();
        let found =
            scenarios(false)
                .into_iter()
                .nth(scenario_index)
                .and_then(|(name, scenario)| {
                    let scenario = with_walk_budget(scenario, Some(mutation));
                    let stats = run_walks(&scenario, first_seed, limit);
                    stats.failure.map(|(seed, failure)| {
                        format!("{name}: {failure:?}, walk {seed}, step {}", stats.steps)
                    })
                });
        let elapsed = started_at.elapsed().as_secs_f64();
        println!("{mutation:?}: {found:?}, {elapsed:.1} s");
        if found.is_none() {
            missed.push(mutation);
        }
    }
    assert!(missed.is_empty(), "{missed:?}");
}
