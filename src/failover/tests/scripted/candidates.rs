//! Scripted tests of a candidate, from the pre-vote to the promotion.

use std::collections::BTreeSet;

use super::fixtures::{
    caught_up_vote, configuration, elected_candidate, era, first_heartbeat, set, standby,
    step_down_notice,
};
use crate::{
    Configuration, DesiredConfiguration, Effect, Era, Event, FailoverMilestone, Message, Node,
    PersistentState, Timing, WalState,
};

/// Every voter sends pre-votes while there is no primary. It must still handle a catch-up request
/// from the candidate that holds its promise, without waiting for its own pre-vote to time out.
#[test]
fn pre_voting_voter_catches_up_with_promised_candidate() {
    let mut c = standby("c");
    let _ = c.step(10_000, Event::PeerDown("a"));
    let from = |message| Event::Message { from: "b", message };
    let request = Message::RequestVote {
        term: 2,
        renewal: None,
        stopped_term: None,
        stopping_term: None,
    };
    let _ = c.step(10_001, from(request));
    let _ = c.step(10_002, Event::Detached { end: Some(100) });
    let pre_vote = (10_002..14_000).find(|now| {
        let effects = c.step(*now, Event::Tick);
        let pre_vote = |e: &Effect<_>| matches!(e, Effect::Send(_, Message::PreVote { .. }));
        effects.iter().any(pre_vote)
    });
    let catch_up = Message::CatchUp {
        term: 2,
        history: vec![era(1, 1, 0)],
        end: 120,
    };
    let effects = c.step(pre_vote.expect("a pre-vote is sent") + 1, from(catch_up));
    assert!(effects.contains(&Effect::Follow("b")), "{effects:?}");
}

/// The first candidate sends its pre-vote before the detection timeout, so the response can arrive
/// between the timeout and the next tick.
#[test]
fn early_pre_vote_reports_the_failure_once() {
    let detected = Effect::Report(FailoverMilestone::FailureDetected {
        primary: Some("a"),
        direct: false,
    });
    for last_tick in [2_999, 3_000] {
        let mut b = standby("b");
        let mut effects = b.step(2_900, Event::Tick);
        effects.extend(b.step(last_tick, Event::Tick));
        let message = Message::PreVoteResponse {
            term: 2,
            granted: true,
            promised: 1,
            configuration: None,
        };
        effects.extend(b.step(3_001, Event::Message { from: "c", message }));
        assert!(effects.contains(&Effect::Detach), "{effects:?}");
        assert_eq!(effects.iter().filter(|e| **e == detected).count(), 1);
    }
}

/// Recounting the votes during the detach would make the candidate fetch WAL that it already has,
/// from an upstream that the detach disconnects. The round would then time out while writes are
/// blocked.
#[test]
fn caught_up_candidate_does_not_refetch_while_detaching() {
    let mut b = standby("b");
    let _ = b.step(10_000, Event::PeerDown("a"));
    let mut now = 10_000;
    let mut pre_vote_term = None;
    for _ in 0..200 {
        now += 5;
        for effect in b.step(now, Event::Tick) {
            if let Effect::Send("c", Message::PreVote { term }) = effect {
                pre_vote_term = Some(term);
            }
        }
    }
    let term = pre_vote_term.expect("a pre-vote is sent");
    let granted = Message::PreVoteResponse {
        term,
        granted: true,
        promised: 1,
        configuration: Some(configuration()),
    };
    let from = |message| Event::Message { from: "c", message };
    let effects = b.step(now, from(granted));
    assert!(effects.contains(&Effect::Detach), "{effects:?}");
    let requested = |e: &Effect<_>| matches!(e, Effect::Send("c", Message::RequestVote { .. }));
    assert!(effects.iter().any(requested), "{effects:?}");
    let effects = b.step(now, Event::Detached { end: Some(100) });
    assert!(
        effects.iter().any(|e| matches!(e, Effect::Persist(_))),
        "{effects:?}"
    );

    // `c` has more WAL.
    let vote = Message::Vote {
        term,
        wal: Some(WalState {
            end: 200,
            history: vec![era(1, 1, 0)],
        }),
        configuration: Some(configuration()),
    };
    let effects = b.step(now, from(vote.clone()));
    assert!(effects.contains(&Effect::Follow("c")), "{effects:?}");
    let effects = b.step(
        now + 5,
        Event::WalReceived {
            from: "c",
            end: 200,
        },
    );
    assert!(effects.contains(&Effect::Detach), "{effects:?}");

    // Ticks and a duplicate vote arrive before the detach completes.
    for event in [Event::Tick, from(vote), Event::Tick] {
        let effects = b.step(now + 10, event);
        assert!(!effects.contains(&Effect::Follow("c")), "{effects:?}");
    }
    let effects = b.step(now + 15, Event::Detached { end: Some(200) });
    let accept = |e: &Effect<_>| matches!(e, Effect::Send("c", Message::Accept { .. }));
    assert!(effects.iter().any(accept), "{effects:?}");
}

/// Votes are requested while the candidate is still detaching. Early votes are stored, and count
/// once the candidate has persisted its own promise.
#[test]
fn early_vote_counts_only_after_own_vote() {
    let mut b = standby("b");
    let now = 10_000;
    let effects = b.step(
        now,
        Event::Message {
            from: "a",
            message: step_down_notice(),
        },
    );
    assert!(effects.contains(&Effect::Detach), "{effects:?}");
    let term = effects
        .iter()
        .find_map(|e| match e {
            Effect::Send("c", Message::RequestVote { term, .. }) => Some(*term),
            _ => None,
        })
        .expect("votes are requested immediately");
    let vote = caught_up_vote(term);
    let effects = b.step(
        now + 5,
        Event::Message {
            from: "c",
            message: vote,
        },
    );
    assert_eq!(effects, [], "the candidate has not voted yet");
    let effects = b.step(now + 10, Event::Detached { end: Some(100) });
    let index_of =
        |predicate: fn(&Effect<&'static str>) -> bool| effects.iter().position(predicate);
    let promised = index_of(|e| matches!(e, Effect::Persist(d) if d.coordinator == Some("b")));
    let proposed = index_of(|e| matches!(e, Effect::Send("c", Message::Accept { .. })));
    assert!(
        promised.is_some() && promised < proposed,
        "{promised:?} {proposed:?} {effects:?}"
    );
}

/// On a busy machine, a promotion can outlast a lease. If that aborted it, every following
/// candidate would fail in the same way.
#[test]
fn promotion_may_outlast_lease_while_majority_responds() {
    // Returns when the candidate aborts, given when the promotion completes and whether a voter
    // responds.
    let abort_time = |promoted_at: u64, voter_responds: bool| {
        let mut b = elected_candidate();
        let from = |from, message| Event::Message { from, message };
        let aborted_at = (10_015..20_000).step_by(5).find(|now| {
            let (timeline, start) = (2, 100);
            let mut effects = if *now == promoted_at {
                b.step(*now, Event::Promoted { timeline, start })
            } else {
                b.step(*now, Event::Tick)
            };
            let heartbeat_seq = effects.iter().find_map(|e| match e {
                Effect::Send("c", Message::Heartbeat { seq, history, .. }) => {
                    let has_timeline = history.last().is_some_and(|era| era.timeline == timeline);
                    assert_eq!(has_timeline, *now >= promoted_at, "{now}");
                    Some(*seq)
                }
                _ => None,
            });
            if let Some(seq) = heartbeat_seq.filter(|_| voter_responds) {
                let ack = Message::HeartbeatAck {
                    seq,
                    term: 2,
                    promised: 2,
                    coordinator: Some("b"),
                };
                effects.extend(b.step(*now, from("c", ack)));
            }
            effects.contains(&Effect::Detach)
        });
        if let Some(now) = aborted_at {
            // The candidate notifies the voters, so that they do not keep waiting for it.
            let effects = b.step(now + 50, Event::Detached { end: None });
            let notice = Message::SteppedDown {
                term: 2,
                successor: None,
                followers: BTreeSet::new(),
            };
            assert!(effects.contains(&Effect::Send("c", notice)), "{effects:?}");
        }
        aborted_at
    };
    assert_eq!(abort_time(14_000, true), None);
    assert_eq!(abort_time(14_000, false), Some(12_010), "the lease expires");
    let hung_promotion = abort_time(30_000, true);
    assert_eq!(hung_promotion, Some(16_010), "the promotion times out");
}

#[test]
fn first_candidate_completes_pre_vote_before_timeout() {
    let sent_requests = |effects: &[Effect<&'static str>]| {
        let is_pre_vote = |e: &Effect<_>| matches!(e, Effect::Send("c", Message::PreVote { .. }));
        let is_vote_request =
            |e: &Effect<_>| matches!(e, Effect::Send("c", Message::RequestVote { .. }));
        (
            effects.iter().any(is_pre_vote),
            effects.iter().any(is_vote_request),
        )
    };
    let (mut b, mut c) = (standby("b"), standby("c"));
    let pre_vote_time = |node: &mut Node<&'static str>| {
        (2_000..3_000).find(|now| sent_requests(&node.step(*now, Event::Tick)).0)
    };
    assert_eq!(
        pre_vote_time(&mut c),
        None,
        "only the first candidate sends an early pre-vote"
    );
    assert_eq!(pre_vote_time(&mut b), Some(2_750));
    // The distant voter receives both the heartbeat and the pre-vote 40 ms later.
    let mut c = standby("c");
    let _ = c.step(
        40,
        Event::Message {
            from: "a",
            message: first_heartbeat(configuration()),
        },
    );
    let effects = c.step(
        2_790,
        Event::Message {
            from: "b",
            message: Message::PreVote { term: 2 },
        },
    );
    let response = effects.into_iter().find_map(|e| match e {
        Effect::Send("b", message @ Message::PreVoteResponse { granted: true, .. }) => {
            Some(message)
        }
        _ => None,
    });
    let message = response.expect("the pre-vote is granted");
    let effects = b.step(2_999, Event::Message { from: "c", message });
    assert_eq!(
        sent_requests(&effects),
        (false, false),
        "the detection timeout has not expired yet"
    );
    assert_eq!(sent_requests(&b.step(3_000, Event::Tick)), (false, true));
}

/// All other instances, including those that accepted the latest policy change, are permanently
/// lost.
#[test]
fn forced_promotion_uses_current_residency_policy() {
    let is_promoted = |permitted: &[&'static str], barred: &[&'static str]| {
        let mut persistent = standby("b").persistent_state().clone();
        if let Some(configuration) = &mut persistent.configuration {
            configuration.may_be_primary = set(&["a"]);
        }
        let mut b = Node::new("b", persistent, Timing::new(3_000), 0, 7);
        let _ = b.step(0, Event::StandbyStarted { end: 100 });
        let desired = DesiredConfiguration {
            voters: set(&["b"]),
            may_be_primary: set(permitted),
            barred: set(barred),
            ..DesiredConfiguration::default()
        };
        let _ = b.step(1, Event::SpecChanged(desired));
        let detach_effects = b.step(10_000, Event::AcceptDataLoss);
        assert!(detach_effects.contains(&Effect::Detach));
        assert!(
            detach_effects.contains(&Effect::Report(FailoverMilestone::Forced { term: 1_001 }))
        );
        let effects = b.step(10_010, Event::Detached { end: Some(100) });
        effects
            .iter()
            .any(|e| matches!(e, Effect::EnforceQuorum(_)))
    };
    assert!(is_promoted(&["b"], &[]));
    assert!(!is_promoted(&["a"], &[]));
    assert!(!is_promoted(&["b"], &["b"]));
}

/// After a restart, the candidate no longer knows whether the old primary has stopped or its lease
/// has expired. Leftover PostgreSQL processes can still serve reads for a moment, and no instance
/// may be promoted while they do.
#[test]
fn restarted_candidate_waits_full_detection_timeout() {
    let first_pre_vote_time = |version: u64, last_era: Era, detection: u64| {
        let persistent = PersistentState {
            promised: 2,
            coordinator: Some("b"),
            configuration: Some(Configuration {
                term: 2,
                version,
                primary: "b",
                ..configuration()
            }),
            history: vec![era(1, 1, 0), last_era],
            ..PersistentState::default()
        };
        let mut b = Node::new("b", persistent, Timing::new(3_000), 10_000, 7);
        // The timing is known only after the store resource has been read.
        b.set_timing(Timing::new(detection));
        let _ = b.step(10_000, Event::StandbyStarted { end: 100 });
        let is_pre_vote = |e: &Effect<_>| matches!(e, Effect::Send(_, Message::PreVote { .. }));
        let mut times = (10_000..30_000).step_by(50);
        times.find(|now| b.step(*now, Event::Tick).iter().any(is_pre_vote))
    };
    let delay = |version, last_era, detection| {
        first_pre_vote_time(version, last_era, detection).unwrap() - 10_000
    };
    // The candidate either had all WAL or had to fetch some first.
    assert!(delay(1, era(1, 1, 0), 3_000) >= 2_500);
    assert!(delay(1, era(2, 0, 100), 3_000) >= 2_500);
    assert!(delay(1, era(2, 0, 100), 9_000) >= 8_000);
    // The instance was the primary, either in this term or in one that it had only renewed.
    assert!(delay(1, era(2, 2, 100), 3_000) < 2_000);
    assert!(delay(2, era(1, 1, 0), 3_000) < 2_000);
}

#[test]
fn instance_with_full_volume_runs_for_election_after_the_others() {
    let first_request_time = |name, is_full| {
        let mut node = standby(name);
        node.set_volume_full(is_full);
        let is_request = |e: &Effect<_>| matches!(e, Effect::Send(_, Message::PreVote { .. }));
        let mut times = (0..30_000).step_by(10);
        let time = times.find(|now| node.step(*now, Event::Tick).iter().any(is_request));
        time.unwrap()
    };
    assert!(first_request_time("b", false) < first_request_time("c", false));
    assert!(first_request_time("b", true) > first_request_time("c", false));
}
