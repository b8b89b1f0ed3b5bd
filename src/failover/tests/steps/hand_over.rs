//! Scripted tests of the election that follows a primary's step-down notice.

use std::collections::{BTreeMap, BTreeSet};

use super::instances::{
    alone, configuration, elected, era, farewell, level_vote, set, standby, standby_of, vote_by,
};
use crate::{Configuration, Copy, Effect, Event, Message, Rule, Streaming, Timing, Wanted};

/// With 40 ms between regions, the old primary's vote arrives immediately. The normal grace period
/// would end just before the vote of the only standby that can confirm commits within the next
/// second.
#[test]
fn a_rule_names_somebody_who_can_acknowledge_before_the_old_primary_is_back() {
    for late in [true, false] {
        let mut b = standby_of("b", alone());
        let from = |from, message| Event::Message { from, message };
        let effects = b.step(10_000, from("a", farewell()));
        let term = effects.iter().find_map(|e| match e {
            Effect::Send("c", Message::RequestVote { term, .. }) => Some(*term),
            _ => None,
        });
        let term = term.expect("votes are requested immediately");
        let _ = b.step(10_010, Event::Cut { end: Some(100) });
        let vote = || vote_by(term, alone());
        let proposes = |effects: &[Effect<&'static str>]| {
            effects.iter().find_map(|e| match e {
                Effect::Enforce(rule) => Some(rule.members.clone()),
                _ => None,
            })
        };
        let effects = b.step(10_010, from("a", vote()));
        assert_eq!(proposes(&effects), None, "only the old primary has voted");
        let mut ticks = (10_015..11_000).step_by(5);
        let found = if late {
            ticks.find_map(|now| Some((now, proposes(&b.step(now, Event::Tick))?)))
        } else {
            for now in ticks.take_while(|now| *now < 10_210) {
                assert_eq!(proposes(&b.step(now, Event::Tick)), None, "{now}");
            }
            let effects = b.step(10_210, from("c", vote()));
            proposes(&effects).map(|members| (10_210, members))
        };
        let (now, members) = found.expect("a configuration is proposed");
        if late {
            // The wait is limited if no other voter responds.
            assert!((10_400..10_700).contains(&now), "{now}");
            assert_eq!(members, set(&["a"]));
        } else {
            assert_eq!(members, set(&["a", "c"]));
        }
    }
}

/// The member's vote would cost a round trip and add no information: the member has all WAL, or
/// will have it before it confirms a commit.
#[test]
fn after_a_hand_over_nobody_waits_for_who_was_a_member_already() {
    let proposes = |copy: Option<Copy>, acks: usize| {
        let configuration = Configuration {
            voters: set(&["a", "b", "c", "d", "e"][..=acks * 2]),
            sync: Rule {
                members: set(&["b", "c", "d", "e"][..acks * 2]),
                acks,
            },
            ..configuration()
        };
        let mut b = standby_of("b", configuration.clone());
        let from = |from, message| Event::Message { from, message };
        let _ = b.step(10_000, from("a", farewell()));
        let _ = b.step(10_010, Event::Cut { end: Some(100) });
        let mut rule = None;
        for voter in &["a", "c"][..acks] {
            let vote = Message::Vote {
                term: 2,
                copy: copy.clone(),
                configuration: Some(configuration.clone()),
            };
            assert_eq!(rule, None, "too few voters have caught up");
            let effects = b.step(10_010, from(voter, vote));
            rule = effects.into_iter().find_map(|e| match e {
                Effect::Enforce(rule) => Some(rule.members),
                _ => None,
            });
        }
        rule
    };
    let level = Copy {
        end: 100,
        history: vec![era(1, 1, 0)],
    };
    assert_eq!(proposes(Some(level.clone()), 1), Some(set(&["a", "c"])));
    let five = proposes(Some(level), 2);
    assert_eq!(five, Some(set(&["a", "c", "d", "e"])));
    // After a crash, the old primary votes without a WAL position.
    assert_eq!(proposes(None, 1), None);
}

/// There are five instances with `acks` = 2. The votes come from the old primary and from a voter
/// with the same WAL end but a different era. That voter is not in the new quorum, so no member may
/// be carried over: a later election could rely on such a member alone, even if it lacks WAL.
#[test]
fn who_is_as_long_but_not_of_the_same_eras_makes_up_for_nobody() {
    let configuration = Configuration {
        voters: set(&["a", "b", "c", "d", "e"]),
        sync: Rule {
            members: set(&["b", "d", "e"]),
            acks: 2,
        },
        ..configuration()
    };
    let mut b = standby_of("b", configuration.clone());
    let from = |from, message| Event::Message { from, message };
    let _ = b.step(10_000, from("a", farewell()));
    let _ = b.step(10_010, Event::Cut { end: Some(100) });
    let _ = b.step(10_010, from("a", vote_by(2, configuration.clone())));
    let other = Message::Vote {
        term: 2,
        copy: Some(Copy {
            end: 100,
            history: vec![era(1, 1, 0), era(2, 2, 50)],
        }),
        configuration: Some(configuration),
    };
    let effects = b.step(10_010, from("c", other));
    let enforced = |e: &Effect<_>| matches!(e, Effect::Enforce(_));
    assert!(!effects.iter().any(enforced), "{effects:?}");
}

/// The old primary waits only for its successor. If a lagging follower that votes first were left
/// out, no standby could confirm commits until the old primary has restarted.
#[test]
fn a_rule_also_names_whom_the_old_primary_has_not_waited_for() {
    let proposes = |level: bool| {
        let mut b = standby("b");
        let from = |from, message| Event::Message { from, message };
        let vote = |end| Message::Vote {
            term: 2,
            copy: Some(Copy {
                end,
                history: vec![era(1, 1, 0)],
            }),
            configuration: Some(configuration()),
        };
        let _ = b.step(10_000, from("a", farewell()));
        let _ = b.step(10_010, Event::Cut { end: Some(100) });
        let mut effects = b.step(10_010, from("c", vote(90)));
        effects.extend(b.step(10_011, from("a", vote(if level { 100 } else { 80 }))));
        effects.into_iter().find_map(|e| match e {
            Effect::Enforce(rule) => Some(rule.members),
            _ => None,
        })
    };
    assert_eq!(proposes(true), Some(set(&["a", "c"])));
    assert_eq!(proposes(false), None, "one voter must catch up first");
}

/// If PostgreSQL restarted immediately, the old primary would have to vote without a WAL position.
#[test]
fn a_primary_that_has_handed_over_votes_before_it_starts_again() {
    let handed_over = || {
        let mut b = elected();
        let (timeline, start) = (2, 100);
        let _ = b.step(10_100, Event::Promoted { timeline, start });
        let _ = b.step(11_000, Event::HandOver(None));
        let _ = b.step(11_100, Event::Stopped { end: Some(200) });
        assert_eq!(b.wanted(), Wanted::Primary);
        b
    };
    let mut b = handed_over();
    let question = Message::RequestVote {
        term: 3,
        renewal: None,
        farewell: Some(2),
        ending: None,
    };
    let asked = Event::Message {
        from: "c",
        message: question,
    };
    let _ = b.step(11_110, asked);
    assert_eq!(b.wanted(), Wanted::Primary);
    let _ = b.step(11_120, Event::Cut { end: Some(200) });
    assert_eq!(b.wanted(), Wanted::Standby);
    // The restart is not deferred forever if no candidate requests a vote.
    let mut b = handed_over();
    let _ = b.step(11_100 + Timing::new(3_000).round, Event::Tick);
    assert_eq!(b.wanted(), Wanted::Standby);
}

/// Without the hold-off, a busy machine would reelect the old primary while its successor is still
/// detaching, and each further switchover attempt would cause another outage.
#[test]
fn who_has_handed_over_stands_back_while_its_successor_answers() {
    let timing = Timing::new(3_000);
    // Returns when the old primary runs for election. It stops at 11,100, its successor requests
    // its vote immediately, and `next_event` follows.
    let stands = |answers: bool, then: Option<Event<&'static str>>| {
        let mut b = elected();
        let said = |message| Event::Message { from: "c", message };
        let (timeline, start) = (2, 100);
        let _ = b.step(10_100, Event::Promoted { timeline, start });
        let streaming = Streaming {
            flushed: 200,
            since: 1_000,
        };
        let standbys = Event::Standbys {
            position: 200,
            streaming: BTreeMap::from([("c", streaming)]),
        };
        let _ = b.step(11_000, standbys);
        let _ = b.step(11_000, Event::HandOver(Some("c")));
        let _ = b.step(11_100, Event::Stopped { end: Some(200) });
        let question = Message::RequestVote {
            term: 3,
            renewal: None,
            farewell: Some(2),
            ending: None,
        };
        let _ = b.step(11_110, said(question));
        let _ = b.step(11_120, Event::Cut { end: Some(200) });
        let _ = b.step(11_130, Event::Standby { end: 200 });
        if let Some(event) = then {
            let _ = b.step(11_200, event);
        }
        (11_205..30_000).step_by(5).find(|now| {
            let mut effects = b.step(*now, Event::Tick);
            let asked = effects.iter().find_map(|e| match e {
                Effect::Send("c", Message::PreVote { term }) => Some(*term),
                _ => None,
            });
            if let Some(term) = asked.filter(|_| answers) {
                let answer = Message::PreVoted {
                    term,
                    granted: true,
                    promised: 3,
                    configuration: None,
                };
                effects.extend(b.step(*now, said(answer)));
            }
            let stands = |e: &Effect<_>| matches!(e, Effect::Send(_, Message::RequestVote { .. }));
            effects.iter().any(stands)
        })
    };
    let its_time = 11_100 + timing.promotion;
    assert_eq!(stands(true, None), Some(its_time), "the successor is not elected in time");
    let silent = 11_110 + timing.detection;
    assert_eq!(stands(false, None), Some(silent), "the successor is silent");
    // If the successor is down, the old primary waits only for higher-ranked candidates.
    let dead = stands(true, Some(Event::Dead("c")));
    let last = 11_100 + timing.stagger * 7;
    assert!(dead.is_some_and(|at| at < last), "{dead:?}");
}

/// On a busy machine, the backends of a dead postmaster take several hundred milliseconds to exit.
#[test]
fn while_the_old_primary_ends_another_is_elected_but_not_promoted() {
    let from = |from, message| Event::Message { from, message };
    let promoted = |said: Option<u64>| {
        let mut b = standby("b");
        let effects = b.step(10_000, from("a", Message::Ending { term: 1 }));
        let stands = effects.iter().any(|e| {
            let Effect::Send(
                "c",
                Message::RequestVote {
                    farewell, ending, ..
                },
            ) = e
            else {
                return false;
            };
            farewell.is_none() && *ending == Some(1)
        });
        assert!(stands, "{effects:?}");
        let _ = b.step(10_010, Event::Cut { end: Some(100) });
        let _ = b.step(10_010, from("c", level_vote(2)));
        let _ = b.step(10_400, Event::Tick);
        let (rule, position) = (b.durable().configuration.clone().unwrap().sync, 100);
        let _ = b.step(10_400, Event::Enforced { rule, position });
        let accepted = Message::Accepted {
            term: 2,
            version: 1,
        };
        let effects = b.step(10_410, from("c", accepted));
        assert!(!effects.contains(&Effect::Promote), "{effects:?}");
        (10_415..13_000).step_by(5).find(|now| {
            let farewell = Message::Farewell {
                term: 1,
                successor: None,
                followers: BTreeSet::new(),
            };
            let event = if said == Some(*now) {
                from("a", farewell)
            } else {
                Event::Tick
            };
            b.step(*now, event).contains(&Effect::Promote)
        })
    };
    assert_eq!(promoted(Some(10_500)), Some(10_500));
    assert_eq!(promoted(None), None, "the old lease may still be valid");
}

#[test]
fn an_election_that_waits_for_more_than_it_needs_is_not_given_up_for_that() {
    let mut b = standby_of("b", alone());
    let from = |from, message| Event::Message { from, message };
    let _ = b.step(10_000, from("a", farewell()));
    // A slow disk uses up most of the round.
    let _ = b.step(11_300, Event::Cut { end: Some(100) });
    let vote = vote_by(2, alone());
    let _ = b.step(11_310, from("a", vote));
    let found = (11_315..12_000).step_by(5).find(|now| {
        let effects = b.step(*now, Event::Tick);
        effects.iter().any(|e| matches!(e, Effect::Enforce(_)))
    });
    assert_eq!(found, Some(11_500), "at the round timeout");
}
