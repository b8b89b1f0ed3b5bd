//! Scripted tests of a voter: which requests it grants, and which instance it follows.

use std::collections::BTreeSet;

use super::fixtures::{configuration, era, first_heartbeat, set, standby};
use crate::{Configuration, DesiredConfiguration, Effect, Event, Message, Node, SyncQuorum};

/// The bar takes effect immediately and is not part of the configuration. If the voters committed
/// that all instances are out of policy, none could be elected afterward. Committing also takes
/// time, during which an out-of-policy instance could be elected.
#[test]
fn barred_instance_is_not_elected_until_bar_is_lifted() {
    let spec_barring = |barred: &[&'static str]| {
        let all = set(&["a", "b", "c"]);
        let barred: BTreeSet<_> = barred.iter().copied().collect();
        Event::SpecChanged(DesiredConfiguration {
            voters: all.clone(),
            may_be_primary: all.difference(&barred).copied().collect(),
            barred,
            ..DesiredConfiguration::default()
        })
    };
    let requests_votes = |effects: &[Effect<&'static str>]| {
        let mut all = effects.iter();
        all.any(|e| matches!(e, Effect::Send(_, Message::RequestVote { .. })))
    };
    // Whether the node runs for election within 500 ms if its pre-vote is granted.
    let runs_for_election = |node: &mut Node<&'static str>, from: u64| {
        (from..from + 500).step_by(5).any(|now| {
            let effects = node.step(now, Event::Tick);
            let term = effects.iter().find_map(|e| match e {
                Effect::Send(_, Message::PreVote { term }) => Some(*term),
                _ => None,
            });
            let Some(term) = term else {
                return requests_votes(&effects);
            };
            let message = Message::PreVoteResponse {
                term,
                granted: true,
                promised: 1,
                configuration: Some(configuration()),
            };
            let response_effects = node.step(now, Event::Message { from: "c", message });
            requests_votes(&effects) || requests_votes(&response_effects)
        })
    };
    let grants_pre_vote = |node: &mut Node<&'static str>, now| {
        let message = Message::PreVote { term: 2 };
        let effects = node.step(now, Event::Message { from: "c", message });
        effects.iter().any(|e| {
            matches!(
                e,
                Effect::Send(_, Message::PreVoteResponse { granted: true, .. })
            )
        })
    };
    // A voter denies a barred candidate.
    let mut b = standby("b");
    let _ = b.step(1, spec_barring(&["c"]));
    let _ = b.step(10_000, Event::PeerDown("a"));
    assert!(!grants_pre_vote(&mut b, 10_000));
    let _ = b.step(10_001, spec_barring(&[]));
    assert!(grants_pre_vote(&mut b, 10_002));
    // A barred instance does not run for election, even if it would win.
    let mut b = standby("b");
    let _ = b.step(1, spec_barring(&["b"]));
    let _ = b.step(10_000, Event::PeerDown("a"));
    assert!(!runs_for_election(&mut b, 10_000));
    let _ = b.step(11_000, spec_barring(&[]));
    assert!(runs_for_election(&mut b, 11_000) || runs_for_election(&mut b, 11_500));
}

/// Regression test for simulation seed 47607. A candidate without a majority followed another
/// instance, and a standby that was already following the candidate recorded that WAL under the
/// candidate's era, which never began.
#[test]
fn does_not_follow_candidate_before_promotion() {
    let mut c = standby("c");
    let effects = c.step(10_000, Event::PeerDown("a"));
    assert!(!effects.contains(&Effect::Detach), "{effects:?}");
    let proposal = Configuration {
        term: 2,
        primary: "b",
        sync: SyncQuorum {
            members: set(&["c"]),
            acks: 1,
        },
        ..configuration()
    };
    let from = |message| Event::Message { from: "b", message };
    let follows = |effects: &[Effect<_>]| effects.contains(&Effect::Follow("b"));
    let request = Message::RequestVote {
        term: 2,
        renewal: None,
        stopped_term: None,
        stopping_term: None,
    };
    let effects = c.step(10_001, from(request));
    assert!(effects.contains(&Effect::Detach), "{effects:?}");
    let _ = c.step(10_002, Event::Detached { end: Some(100) });
    let accept = Message::Accept {
        configuration: proposal.clone(),
        history: vec![era(1, 1, 0), era(2, 0, 100)],
    };
    let effects = c.step(10_003, from(accept));
    let accepted = |e: &Effect<_>| matches!(e, Effect::Send("b", Message::Accepted { .. }));
    assert!(effects.iter().any(accepted), "{effects:?}");
    assert!(!follows(&effects), "{effects:?}");
    // During the promotion, voters acknowledge heartbeats to renew the lease, but still do not
    // follow.
    let promoting = Message::Heartbeat {
        configuration: proposal.clone(),
        seq: 1,
        history: vec![era(1, 1, 0), era(2, 0, 100)],
        position: 0,
    };
    let effects = c.step(10_050, from(promoting));
    let is_ack = |e: &Effect<_>| matches!(e, Effect::Send("b", Message::HeartbeatAck { .. }));
    assert!(effects.iter().any(is_ack), "{effects:?}");
    assert!(!follows(&effects), "{effects:?}");
    assert_eq!(c.primary(10_050), None);
    let effects = c.step(10_100, from(first_heartbeat(proposal)));
    assert!(follows(&effects), "{effects:?}");
    assert_eq!(c.persistent_state().history.last(), Some(&era(2, 2, 100)));
}

/// With 40 ms between regions, retries arrive faster than a detach completes. A voter that detached
/// again for each retry would never respond.
#[test]
fn repeated_vote_requests_cause_one_detach() {
    let mut c = standby("c");
    let vote_request = || Event::Message {
        from: "b",
        message: Message::RequestVote {
            term: 2,
            renewal: None,
            stopped_term: Some(1),
            stopping_term: None,
        },
    };
    assert!(c.step(10_000, vote_request()).contains(&Effect::Detach));
    for now in [10_060, 10_120] {
        let effects = c.step(now, vote_request());
        assert!(!effects.contains(&Effect::Detach), "{effects:?}");
    }
    let is_vote = |e: &Effect<_>| {
        matches!(
            e,
            Effect::Send(
                "b",
                Message::Vote {
                    term: 2,
                    wal: Some(_),
                    ..
                }
            )
        )
    };
    let effects = c.step(10_150, Event::Detached { end: Some(100) });
    assert!(effects.iter().any(is_vote), "{effects:?}");
    let effects = c.step(10_180, vote_request());
    assert!(
        effects.iter().any(is_vote) && !effects.contains(&Effect::Detach),
        "{effects:?}"
    );

    // Once the candidate is elected, a late request must not detach the voter.
    let elected = Configuration {
        term: 2,
        primary: "b",
        ..configuration()
    };
    let accept = Message::Accept {
        configuration: elected.clone(),
        history: vec![era(1, 1, 0), era(2, 0, 100)],
    };
    let from = |message| Event::Message { from: "b", message };
    let effects = c.step(10_200, from(accept));
    let accepted = |e: &Effect<_>| matches!(e, Effect::Send("b", Message::Accepted { .. }));
    assert!(effects.iter().any(accepted), "{effects:?}");
    assert!(!c.step(10_240, vote_request()).contains(&Effect::Detach));
    let effects = c.step(10_300, from(first_heartbeat(elected)));
    assert!(effects.contains(&Effect::Follow("b")), "{effects:?}");
    assert!(!c.step(10_340, vote_request()).contains(&Effect::Detach));
}

/// Across regions, a candidate's request can reach a voter before the news of the primary's failure
/// does.
#[test]
fn grants_deferred_request_once_primary_is_down() {
    let from = |message| Event::Message { from: "b", message };
    let assert_pre_vote_denied = |c: &mut Node<&'static str>| {
        let effects = c.step(1_000, from(Message::PreVote { term: 2 }));
        let is_denial = |e: &Effect<_>| {
            matches!(
                e,
                Effect::Send("b", Message::PreVoteResponse { granted: false, .. })
            )
        };
        assert!(effects.iter().any(is_denial), "{effects:?}");
    };
    let is_grant = |e: &Effect<_>| {
        matches!(
            e,
            Effect::Send("b", Message::PreVoteResponse { granted: true, .. })
        )
    };
    let mut c = standby("c");
    assert_pre_vote_denied(&mut c);
    let effects = c.step(1_080, Event::PeerDown("a"));
    assert!(effects.iter().any(is_grant), "{effects:?}");
    let effects = c.step(1_085, Event::Tick);
    assert!(!effects.iter().any(is_grant), "once: {effects:?}");

    // A heartbeat from the primary discards the deferred request.
    let mut c = standby("c");
    assert_pre_vote_denied(&mut c);
    let _ = c.step(
        1_050,
        Event::Message {
            from: "a",
            message: first_heartbeat(configuration()),
        },
    );
    let effects = c.step(1_080, Event::PeerDown("a"));
    assert!(!effects.iter().any(is_grant), "{effects:?}");

    // An expired request is not granted, so it cannot obstruct a later candidate.
    let mut c = standby("c");
    assert_pre_vote_denied(&mut c);
    let effects = c.step(2_500, Event::PeerDown("a"));
    assert!(!effects.iter().any(is_grant), "{effects:?}");

    let mut c = standby("c");
    let request = Message::RequestVote {
        term: 2,
        renewal: None,
        stopped_term: None,
        stopping_term: None,
    };
    let effects = c.step(2_990, from(request));
    assert!(!effects.contains(&Effect::Detach), "{effects:?}");
    let effects = c.step(3_000, Event::Tick);
    assert!(effects.contains(&Effect::Detach), "{effects:?}");
}

#[test]
fn reports_time_until_next_action() {
    let mut b = standby("b");
    assert_eq!(b.time_until_next_action(1_000), Some(1_750), "pre-vote");
    assert_eq!(b.time_until_next_action(2_750), Some(250), "election");
    assert_eq!(b.time_until_next_action(3_000), None);
    let _ = b.step(1_000, Event::PeerDown("a"));
    assert_eq!(b.time_until_next_action(1_000), None);
    assert_eq!(
        standby("a").time_until_next_action(1_000),
        None,
        "it is the primary"
    );
}
