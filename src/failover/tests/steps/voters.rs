//! Scripted tests of a voter: which requests it grants, and which instance it follows.

use std::collections::BTreeSet;

use super::instances::{configuration, era, serving, set, standby};
use crate::{Configuration, Effect, Event, Message, Node, Rule, WantedConfiguration};

/// The bar takes effect immediately and is not part of the configuration. If the voters committed
/// that all instances are out of policy, none could be elected afterward. Committing also takes
/// time, during which an out-of-policy instance could be elected.
#[test]
fn whoever_is_barred_is_not_elected_until_the_operator_says_otherwise() {
    let wish = |barred: &[&'static str]| {
        let all = set(&["a", "b", "c"]);
        let barred: BTreeSet<_> = barred.iter().copied().collect();
        Event::Wish(WantedConfiguration {
            voters: all.clone(),
            may_be_primary: all.difference(&barred).copied().collect(),
            barred,
            ..WantedConfiguration::default()
        })
    };
    let stands = |effects: &[Effect<&'static str>]| {
        let mut all = effects.iter();
        all.any(|e| matches!(e, Effect::Send(_, Message::RequestVote { .. })))
    };
    // Whether the node runs for election within 500 ms if its pre-vote is granted.
    let elected = |node: &mut Node<&'static str>, from: u64| {
        (from..from + 500).step_by(5).any(|now| {
            let effects = node.step(now, Event::Tick);
            let term = effects.iter().find_map(|e| match e {
                Effect::Send(_, Message::PreVote { term }) => Some(*term),
                _ => None,
            });
            let Some(term) = term else {
                return stands(&effects);
            };
            let message = Message::PreVoted {
                term,
                granted: true,
                promised: 1,
                configuration: Some(configuration()),
            };
            let answered = node.step(now, Event::Message { from: "c", message });
            stands(&effects) || stands(&answered)
        })
    };
    let granted = |node: &mut Node<&'static str>, now| {
        let message = Message::PreVote { term: 2 };
        let effects = node.step(now, Event::Message { from: "c", message });
        effects
            .iter()
            .any(|e| matches!(e, Effect::Send(_, Message::PreVoted { granted: true, .. })))
    };
    // A voter denies a barred candidate.
    let mut b = standby("b");
    let _ = b.step(1, wish(&["c"]));
    let _ = b.step(10_000, Event::Dead("a"));
    assert!(!granted(&mut b, 10_000));
    let _ = b.step(10_001, wish(&[]));
    assert!(granted(&mut b, 10_002));
    // A barred instance does not run for election, even if it would win.
    let mut b = standby("b");
    let _ = b.step(1, wish(&["b"]));
    let _ = b.step(10_000, Event::Dead("a"));
    assert!(!elected(&mut b, 10_000));
    let _ = b.step(11_000, wish(&[]));
    assert!(elected(&mut b, 11_000) || elected(&mut b, 11_500));
}

/// Regression test for simulation seed 47607. A candidate without a majority followed another
/// instance, and a standby that was already following the candidate recorded that WAL under the
/// candidate's era, which never began.
#[test]
fn nobody_follows_a_coordinator_before_it_is_primary() {
    let mut c = standby("c");
    let effects = c.step(10_000, Event::Dead("a"));
    assert!(!effects.contains(&Effect::Cut), "{effects:?}");
    let proposal = Configuration {
        term: 2,
        primary: "b",
        sync: Rule {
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
        farewell: None,
        ending: None,
    };
    let effects = c.step(10_001, from(request));
    assert!(effects.contains(&Effect::Cut), "{effects:?}");
    let _ = c.step(10_002, Event::Cut { end: Some(100) });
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
    let answered = |e: &Effect<_>| matches!(e, Effect::Send("b", Message::Heard { .. }));
    assert!(effects.iter().any(answered), "{effects:?}");
    assert!(!follows(&effects), "{effects:?}");
    assert_eq!(c.primary(10_050), None);
    let effects = c.step(10_100, from(serving(proposal)));
    assert!(follows(&effects), "{effects:?}");
    assert_eq!(c.durable().history.last(), Some(&era(2, 2, 100)));
}

/// With 40 ms between regions, retries arrive faster than a detach completes. A voter that detached
/// again for each retry would never respond.
#[test]
fn a_voter_that_is_asked_again_cuts_once_and_answers_each_time_after_that() {
    let mut c = standby("c");
    let ask = || Event::Message {
        from: "b",
        message: Message::RequestVote {
            term: 2,
            renewal: None,
            farewell: Some(1),
            ending: None,
        },
    };
    assert!(c.step(10_000, ask()).contains(&Effect::Cut));
    for now in [10_060, 10_120] {
        let effects = c.step(now, ask());
        assert!(!effects.contains(&Effect::Cut), "{effects:?}");
    }
    let vote = |e: &Effect<_>| {
        matches!(
            e,
            Effect::Send(
                "b",
                Message::Vote {
                    term: 2,
                    copy: Some(_),
                    ..
                }
            )
        )
    };
    let effects = c.step(10_150, Event::Cut { end: Some(100) });
    assert!(effects.iter().any(vote), "{effects:?}");
    let effects = c.step(10_180, ask());
    assert!(
        effects.iter().any(vote) && !effects.contains(&Effect::Cut),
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
    assert!(!c.step(10_240, ask()).contains(&Effect::Cut));
    let effects = c.step(10_300, from(serving(elected)));
    assert!(effects.contains(&Effect::Follow("b")), "{effects:?}");
    assert!(!c.step(10_340, ask()).contains(&Effect::Cut));
}

/// Across regions, a candidate's request can reach a voter before the news of the primary's failure
/// does.
#[test]
fn a_voter_that_still_heard_the_primary_answers_as_soon_as_it_does_not() {
    let from = |message| Event::Message { from: "b", message };
    let asked = |c: &mut Node<&'static str>| {
        let effects = c.step(1_000, from(Message::PreVote { term: 2 }));
        let no = |e: &Effect<_>| {
            matches!(
                e,
                Effect::Send("b", Message::PreVoted { granted: false, .. })
            )
        };
        assert!(effects.iter().any(no), "{effects:?}");
    };
    let yes = |e: &Effect<_>| {
        matches!(
            e,
            Effect::Send("b", Message::PreVoted { granted: true, .. })
        )
    };
    let mut c = standby("c");
    asked(&mut c);
    let effects = c.step(1_080, Event::Dead("a"));
    assert!(effects.iter().any(yes), "{effects:?}");
    let effects = c.step(1_085, Event::Tick);
    assert!(!effects.iter().any(yes), "once: {effects:?}");

    // A heartbeat from the primary discards the deferred request.
    let mut c = standby("c");
    asked(&mut c);
    let _ = c.step(
        1_050,
        Event::Message {
            from: "a",
            message: serving(configuration()),
        },
    );
    let effects = c.step(1_080, Event::Dead("a"));
    assert!(!effects.iter().any(yes), "{effects:?}");

    // An expired request is not granted, so it cannot obstruct a later candidate.
    let mut c = standby("c");
    asked(&mut c);
    let effects = c.step(2_500, Event::Dead("a"));
    assert!(!effects.iter().any(yes), "{effects:?}");

    let mut c = standby("c");
    let request = Message::RequestVote {
        term: 2,
        renewal: None,
        farewell: None,
        ending: None,
    };
    let effects = c.step(2_990, from(request));
    assert!(!effects.contains(&Effect::Cut), "{effects:?}");
    let effects = c.step(3_000, Event::Tick);
    assert!(effects.contains(&Effect::Cut), "{effects:?}");
}

#[test]
fn a_standby_knows_when_it_has_something_to_do() {
    let mut b = standby("b");
    assert_eq!(b.until_due(1_000), Some(1_750), "pre-vote");
    assert_eq!(b.until_due(2_750), Some(250), "election");
    assert_eq!(b.until_due(3_000), None);
    let _ = b.step(1_000, Event::Dead("a"));
    assert_eq!(b.until_due(1_000), None);
    assert_eq!(standby("a").until_due(1_000), None, "it is the primary");
}
