//! Scripted tests of a candidate, from the pre-vote to the promotion.

use std::collections::BTreeSet;

use super::instances::{configuration, elected, era, farewell, level_vote, serving, set, standby};
use crate::{
    Configuration, Copy, Durable, Effect, Era, Event, Message, Node, Timing, WantedConfiguration,
};

/// Every voter sends pre-votes while there is no primary. It must still handle a catch-up request
/// from the candidate that holds its promise, without waiting for its own pre-vote to time out.
#[test]
fn who_asks_for_itself_is_levelled_by_whom_it_has_promised() {
    let mut c = standby("c");
    let _ = c.step(10_000, Event::Dead("a"));
    let from = |message| Event::Message { from: "b", message };
    let request = Message::RequestVote {
        term: 2,
        renewal: None,
        farewell: None,
        ending: None,
    };
    let _ = c.step(10_001, from(request));
    let _ = c.step(10_002, Event::Cut { end: Some(100) });
    let asks = (10_002..14_000).find(|now| {
        let effects = c.step(*now, Event::Tick);
        let asks = |e: &Effect<_>| matches!(e, Effect::Send(_, Message::PreVote { .. }));
        effects.iter().any(asks)
    });
    let level = Message::Level {
        term: 2,
        history: vec![era(1, 1, 0)],
        end: 120,
    };
    let effects = c.step(asks.expect("a pre-vote is sent") + 1, from(level));
    assert!(effects.contains(&Effect::Follow("b")), "{effects:?}");
}

/// Recounting the votes during the detach would make the candidate fetch WAL that it already has,
/// from an upstream that the detach disconnects. The round would then time out while writes are
/// blocked.
#[test]
fn a_coordinator_that_has_caught_up_fetches_nothing_while_it_is_cut_off() {
    let mut b = standby("b");
    let _ = b.step(10_000, Event::Dead("a"));
    let mut now = 10_000;
    let mut asked = None;
    for _ in 0..200 {
        now += 5;
        for effect in b.step(now, Event::Tick) {
            if let Effect::Send("c", Message::PreVote { term }) = effect {
                asked = Some(term);
            }
        }
    }
    let term = asked.expect("a pre-vote is sent");
    let granted = Message::PreVoted {
        term,
        granted: true,
        promised: 1,
        configuration: Some(configuration()),
    };
    let from = |message| Event::Message { from: "c", message };
    let effects = b.step(now, from(granted));
    assert!(effects.contains(&Effect::Cut), "{effects:?}");
    let requested = |e: &Effect<_>| matches!(e, Effect::Send("c", Message::RequestVote { .. }));
    assert!(effects.iter().any(requested), "{effects:?}");
    let effects = b.step(now, Event::Cut { end: Some(100) });
    assert!(
        effects.iter().any(|e| matches!(e, Effect::Persist(_))),
        "{effects:?}"
    );

    // `c` has more WAL.
    let vote = Message::Vote {
        term,
        copy: Some(Copy {
            end: 200,
            history: vec![era(1, 1, 0)],
        }),
        configuration: Some(configuration()),
    };
    let effects = b.step(now, from(vote.clone()));
    assert!(effects.contains(&Effect::Follow("c")), "{effects:?}");
    let effects = b.step(
        now + 5,
        Event::Received {
            from: "c",
            end: 200,
        },
    );
    assert!(effects.contains(&Effect::Cut), "{effects:?}");

    // Ticks and a duplicate vote arrive before the detach completes.
    for event in [Event::Tick, from(vote), Event::Tick] {
        let effects = b.step(now + 10, event);
        assert!(!effects.contains(&Effect::Follow("c")), "{effects:?}");
    }
    let effects = b.step(now + 15, Event::Cut { end: Some(200) });
    let accept = |e: &Effect<_>| matches!(e, Effect::Send("c", Message::Accept { .. }));
    assert!(effects.iter().any(accept), "{effects:?}");
}

/// Votes are requested while the candidate is still detaching. Early votes are stored, and count
/// once the candidate has persisted its own promise.
#[test]
fn a_vote_that_comes_before_the_own_one_waits_for_it() {
    let mut b = standby("b");
    let now = 10_000;
    let effects = b.step(
        now,
        Event::Message {
            from: "a",
            message: farewell(),
        },
    );
    assert!(effects.contains(&Effect::Cut), "{effects:?}");
    let term = effects
        .iter()
        .find_map(|e| match e {
            Effect::Send("c", Message::RequestVote { term, .. }) => Some(*term),
            _ => None,
        })
        .expect("votes are requested immediately");
    let vote = level_vote(term);
    let effects = b.step(
        now + 5,
        Event::Message {
            from: "c",
            message: vote,
        },
    );
    assert_eq!(effects, [], "the candidate has not voted yet");
    let effects = b.step(now + 10, Event::Cut { end: Some(100) });
    let at = |found: fn(&Effect<&'static str>) -> bool| effects.iter().position(found);
    let promised = at(|e| matches!(e, Effect::Persist(d) if d.coordinator == Some("b")));
    let proposed = at(|e| matches!(e, Effect::Send("c", Message::Accept { .. })));
    assert!(
        promised.is_some() && promised < proposed,
        "{promised:?} {proposed:?} {effects:?}"
    );
}

/// On a busy machine, a promotion can outlast a lease. If that aborted it, every following
/// candidate would fail in the same way.
#[test]
fn a_promotion_may_take_longer_than_a_lease_while_a_majority_answers() {
    // Returns when the candidate aborts, given when the promotion completes and whether a voter
    // responds.
    let lasts = |promoted: u64, answers: bool| {
        let mut b = elected();
        let from = |from, message| Event::Message { from, message };
        let given_up = (10_015..20_000).step_by(5).find(|now| {
            let (timeline, start) = (2, 100);
            let mut effects = if *now == promoted {
                b.step(*now, Event::Promoted { timeline, start })
            } else {
                b.step(*now, Event::Tick)
            };
            let asked = effects.iter().find_map(|e| match e {
                Effect::Send("c", Message::Heartbeat { seq, history, .. }) => {
                    let known = history.last().is_some_and(|era| era.timeline == timeline);
                    assert_eq!(known, *now >= promoted, "{now}");
                    Some(*seq)
                }
                _ => None,
            });
            if let Some(seq) = asked.filter(|_| answers) {
                let heard = Message::Heard {
                    seq,
                    term: 2,
                    promised: 2,
                    coordinator: Some("b"),
                };
                effects.extend(b.step(*now, from("c", heard)));
            }
            effects.contains(&Effect::Cut)
        });
        if let Some(now) = given_up {
            // The candidate notifies the voters, so that they do not keep waiting for it.
            let effects = b.step(now + 50, Event::Cut { end: None });
            let farewell = Message::Farewell {
                term: 2,
                successor: None,
                followers: BTreeSet::new(),
            };
            assert!(
                effects.contains(&Effect::Send("c", farewell)),
                "{effects:?}"
            );
        }
        given_up
    };
    assert_eq!(lasts(14_000, true), None);
    assert_eq!(lasts(14_000, false), Some(12_010), "the lease expires");
    let hangs = lasts(30_000, true);
    assert_eq!(hangs, Some(16_010), "the promotion times out");
}

#[test]
fn whoever_goes_first_has_its_answers_when_the_primary_counts_as_dead() {
    let sends = |effects: &[Effect<&'static str>]| {
        let asks = |e: &Effect<_>| matches!(e, Effect::Send("c", Message::PreVote { .. }));
        let stands = |e: &Effect<_>| matches!(e, Effect::Send("c", Message::RequestVote { .. }));
        (effects.iter().any(asks), effects.iter().any(stands))
    };
    let (mut b, mut c) = (standby("b"), standby("c"));
    let find = |node: &mut Node<&'static str>| {
        (2_000..3_000).find(|now| sends(&node.step(*now, Event::Tick)).0)
    };
    assert_eq!(find(&mut c), None, "only the first candidate sends an early pre-vote");
    assert_eq!(find(&mut b), Some(2_750));
    // The distant voter receives both the heartbeat and the pre-vote 40 ms later.
    let mut c = standby("c");
    let _ = c.step(
        40,
        Event::Message {
            from: "a",
            message: serving(configuration()),
        },
    );
    let effects = c.step(
        2_790,
        Event::Message {
            from: "b",
            message: Message::PreVote { term: 2 },
        },
    );
    let answer = effects.into_iter().find_map(|e| match e {
        Effect::Send("b", message @ Message::PreVoted { granted: true, .. }) => Some(message),
        _ => None,
    });
    let message = answer.expect("the pre-vote is granted");
    let effects = b.step(2_999, Event::Message { from: "c", message });
    assert_eq!(
        sends(&effects),
        (false, false),
        "the detection timeout has not expired yet"
    );
    assert_eq!(sends(&b.step(3_000, Event::Tick)), (false, true));
}

/// All other instances, including those that accepted the latest policy change, are permanently
/// lost.
#[test]
fn a_person_goes_on_with_a_copy_that_the_policy_permits_only_since() {
    let goes_on = |permitted: &[&'static str], barred: &[&'static str]| {
        let mut durable = standby("b").durable().clone();
        if let Some(configuration) = &mut durable.configuration {
            configuration.may_be_primary = set(&["a"]);
        }
        let mut b = Node::new("b", durable, Timing::new(3_000), 0, 7);
        let _ = b.step(0, Event::Standby { end: 100 });
        let wish = WantedConfiguration {
            voters: set(&["b"]),
            may_be_primary: set(permitted),
            barred: set(barred),
            ..WantedConfiguration::default()
        };
        let _ = b.step(1, Event::Wish(wish));
        let cut = b.step(10_000, Event::AcceptLoss);
        assert!(cut.contains(&Effect::Cut));
        let effects = b.step(10_010, Event::Cut { end: Some(100) });
        effects.iter().any(|e| matches!(e, Effect::Enforce(_)))
    };
    assert!(goes_on(&["b"], &[]));
    assert!(!goes_on(&["a"], &[]));
    assert!(!goes_on(&["b"], &["b"]));
}

/// After a restart, the candidate no longer knows whether the old primary has stopped or its lease
/// has expired. Leftover PostgreSQL processes can still serve reads for a moment, and no instance
/// may be promoted while they do.
#[test]
fn a_candidate_that_is_restarted_waits_as_if_it_had_just_heard_the_primary() {
    let restarted = |version: u64, began: Era, detection: u64| {
        let durable = Durable {
            promised: 2,
            coordinator: Some("b"),
            configuration: Some(Configuration {
                term: 2,
                version,
                primary: "b",
                ..configuration()
            }),
            history: vec![era(1, 1, 0), began],
            ..Durable::default()
        };
        let mut b = Node::new("b", durable, Timing::new(3_000), 10_000, 7);
        // The timing is known only after the store resource has been read.
        b.set_timing(Timing::new(detection));
        let _ = b.step(10_000, Event::Standby { end: 100 });
        let asks = |e: &Effect<_>| matches!(e, Effect::Send(_, Message::PreVote { .. }));
        let mut times = (10_000..30_000).step_by(50);
        times.find(|now| b.step(*now, Event::Tick).iter().any(asks))
    };
    let after = |version, began, detection| restarted(version, began, detection).unwrap() - 10_000;
    // The candidate either had all WAL or had to fetch some first.
    assert!(after(1, era(1, 1, 0), 3_000) >= 2_500);
    assert!(after(1, era(2, 0, 100), 3_000) >= 2_500);
    assert!(after(1, era(2, 0, 100), 9_000) >= 8_000);
    // The instance was the primary, either in this term or in one that it had only renewed.
    assert!(after(1, era(2, 2, 100), 3_000) < 2_000);
    assert!(after(2, era(1, 1, 0), 3_000) < 2_000);
}
