//! The model checker's tests: exhaustive search within a budget, and random walks beyond it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use stateright::{Checker, Model};

use super::scenario::Scenario;
use super::state::{ANOTHER, Action, Failure, Left};
use crate::planted::Mistake;
use crate::tests::rng::Rng;
use crate::{Durability, WantedConfiguration};

/// The scenarios that are small enough to be searched exhaustively on any machine.
const TO_THE_END: [&str; 2] = ["3 voters, an election", "2 + witness, an election, a crash"];

fn scenarios(large: bool) -> Vec<(&'static str, Scenario)> {
    let left = Left {
        elections: 1,
        writes: 1,
        crashes: 0,
        wipes: 0,
        polls: 0,
        wishes: 0,
        repeats: 0,
    };
    let three = Scenario {
        copies: 3,
        witness: false,
        durability: Durability::Required,
        members: vec![1, 2],
        left,
        wish: None,
        mistake: None,
    };
    let two = Scenario {
        copies: 2,
        witness: true,
        members: vec![1],
        ..three.clone()
    };
    let more = |left: Left| {
        if large {
            Left {
                crashes: 1,
                repeats: 1,
                ..left
            }
        } else {
            left
        }
    };
    vec![
        (
            "3 voters, an election",
            Scenario {
                left: more(left),
                ..three.clone()
            },
        ),
        (
            "3 voters, an election, two writes",
            Scenario {
                left: more(Left { writes: 2, ..left }),
                ..three.clone()
            },
        ),
        (
            "3 voters, two elections",
            Scenario {
                left: more(Left {
                    elections: 2,
                    ..left
                }),
                ..three.clone()
            },
        ),
        (
            "2 + witness, an election, a crash",
            Scenario {
                left: more(Left { crashes: 1, ..left }),
                ..two.clone()
            },
        ),
        (
            "2 + witness, two elections",
            Scenario {
                left: more(Left {
                    elections: 2,
                    ..left
                }),
                ..two
            },
        ),
        (
            "3 voters, Preferred, the quorum shrinks in flight",
            Scenario {
                durability: Durability::Preferred,
                left: more(Left { polls: 1, ..left }),
                ..three.clone()
            },
        ),
        (
            "3 voters, one leaves",
            Scenario {
                left: more(Left {
                    polls: 1,
                    wishes: 1,
                    ..left
                }),
                wish: Some(WantedConfiguration {
                    voters: BTreeSet::from([0, 1]),
                    witness: None,
                    may_be_primary: BTreeSet::from([0, 1]),
                    barred: BTreeSet::new(),
                    durability: Durability::Required,
                }),
                ..three
            },
        ),
    ]
}

fn seconds(name: &str, otherwise: u64) -> u64 {
    std::env::var(name)
        .ok()
        .and_then(|s| s.parse().ok())
        .unwrap_or(otherwise)
}

#[test]
fn every_order_of_events() {
    let large = std::env::var("DOMICILE_MODEL_LARGE").is_ok();
    let limit = Duration::from_secs(seconds(
        "DOMICILE_MODEL_SECONDS",
        if large { 600 } else { 5 },
    ));
    for (name, scenario) in scenarios(large) {
        let limit = if !large && TO_THE_END.contains(&name) {
            Duration::from_secs(3600)
        } else {
            limit
        };
        let begin = Instant::now();
        let checker = scenario
            .checker()
            .threads(2)
            .timeout(limit)
            .spawn_bfs()
            .join();
        let again = checker.discovery(ANOTHER).is_some();
        let all = begin.elapsed() < limit;
        println!(
            "{name}: {} states, {} unique, depth {}, {:.1} s{}{}",
            checker.state_count(),
            checker.unique_state_count(),
            checker.max_depth(),
            begin.elapsed().as_secs_f64(),
            if all { "" } else { ", stopped" },
            if again {
                ""
            } else {
                ", no later primary acknowledges a commit"
            }
        );
        // If only the first primary acknowledges commits, the search proves nothing about the
        // commits of later primaries.
        assert!(again || !all, "{name}: {ANOTHER}: never");
        for (property, path) in checker.discoveries() {
            if property != ANOTHER {
                let actions = path.into_actions();
                panic!("{name}: {property}: {actions:#?}");
            }
        }
    }
}

/// The results of a series of random walks.
#[derive(Default)]
struct Walked {
    walks: u64,
    steps: u64,
    /// The number of walks in which a later primary acknowledged a commit.
    again: u64,
    /// The seed of the walk that violated an invariant, and the violation.
    failure: Option<(u64, Failure)>,
}

/// Runs random walks until `deadline`. They reach deeper states than the exhaustive search can.
fn walk(scenario: &Scenario, from: u64, until: Instant) -> Walked {
    let mut all = Walked::default();
    while Instant::now() < until {
        let seed = from + all.walks;
        all.walks += 1;
        let mut rng = Rng::new(seed);
        let mut state = scenario.first();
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
                all.steps += 1;
            }
            if let Some(failure) = state.failure {
                all.failure = Some((seed, failure));
                return all;
            }
        }
        all.again += u64::from(state.acknowledged.iter().any(|(term, _, _)| *term > 1));
    }
    all
}

fn deep(scenario: Scenario, mistake: Option<Mistake>) -> Scenario {
    let left = Left {
        elections: 3,
        writes: 3,
        crashes: 2,
        wipes: u8::from(mistake.is_none()),
        repeats: 2,
        // Without polls, the quorum never grows again, and a primary that was elected without
        // members acknowledges nothing.
        polls: 3,
        ..scenario.left
    };
    Scenario {
        mistake,
        left,
        ..scenario
    }
}

#[test]
fn random_walks() {
    let limit = Duration::from_secs(seconds("DOMICILE_WALK_SECONDS", 3));
    // A later primary rarely commits with two instances: no time passes, so a candidate that is not
    // elected never retries.
    let mut later = 0;
    for (name, scenario) in scenarios(false) {
        let all = walk(&deep(scenario, None), 0, Instant::now() + limit);
        println!(
            "{name}: {} walks, {} steps, {} with commits of a later primary",
            all.walks, all.steps, all.again
        );
        assert!(all.failure.is_none(), "{name}: {:?}", all.failure);
        later += all.again;
    }
    assert!(later > 0, "{ANOTHER}: never");
}

/// Random walks find the mutations that the simulation is unlikely to expose.
#[test]
fn planted_mistakes_are_found_by_walks() {
    let limit = Duration::from_secs(seconds("DOMICILE_WALK_SECONDS", 240));
    let mut missed = Vec::new();
    // Each mutation has the scenario that exposes it fastest, and a seed that is known to do so. If
    // a protocol change invalidates that seed, the search continues with the following ones.
    let only = std::env::var("DOMICILE_MISTAKE").ok();
    for (mistake, at, last) in [
        (Mistake::PromotedAfterHigherVote, 0, 2_348),
        (Mistake::VoteBeforeCut, 0, 312),
        (Mistake::NotFlushed, 5, 1_019_133),
        (Mistake::NewRuleEarly, 5, 7),
    ] {
        if only
            .as_ref()
            .is_some_and(|o| !o.contains(&format!("{mistake:?}")))
        {
            continue;
        }
        let from = seconds("DOMICILE_FROM", last);
        let begin = Instant::now();
        let found = scenarios(false)
            .into_iter()
            .nth(at)
            .and_then(|(name, scenario)| {
                let scenario = deep(scenario, Some(mistake));
                let all = walk(&scenario, from, Instant::now() + limit);
                all.failure.map(|(seed, failure)| {
                    format!("{name}: {failure:?}, walk {seed}, step {}", all.steps)
                })
            });
        let took = begin.elapsed().as_secs_f64();
        println!("{mistake:?}: {found:?}, {took:.1} s");
        if found.is_none() {
            missed.push(mistake);
        }
    }
    assert!(missed.is_empty(), "{missed:?}");
}
