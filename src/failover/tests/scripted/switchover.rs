//! Scripted tests of the election that follows a primary's step-down notice.

use std::collections::{BTreeMap, BTreeSet};

use super::fixtures::{
    caught_up_vote, configuration, elected_candidate, era, set, single_member_configuration,
    standby, standby_with_configuration, step_down_notice, vote_with_configuration,
};
use crate::{
    Configuration, DesiredMode, Effect, Event, Message, StandbyProgress, SyncQuorum, Timing,
    WalState,
};

/// With 40 ms between regions, the old primary's vote arrives immediately. The normal grace period
/// would end just before the vote of the only standby that can confirm commits within the next
/// second.
#[test]
fn waits_for_standby_that_can_confirm_commits() {
    for vote_missing in [true, false] {
        let mut b = standby_with_configuration("b", single_member_configuration());
        let from = |from, message| Event::Message { from, message };
        let effects = b.step(10_000, from("a", step_down_notice()));
        let term = effects.iter().find_map(|e| match e {
            Effect::Send("c", Message::RequestVote { term, .. }) => Some(*term),
            _ => None,
        });
        let term = term.expect("votes are requested immediately");
        let _ = b.step(10_010, Event::Detached { end: Some(100) });
        let vote = || vote_with_configuration(term, single_member_configuration());
        let proposed_members = |effects: &[Effect<&'static str>]| {
            effects.iter().find_map(|e| match e {
                Effect::EnforceQuorum(quorum) => Some(quorum.members.clone()),
                _ => None,
            })
        };
        let effects = b.step(10_010, from("a", vote()));
        assert_eq!(
            proposed_members(&effects),
            None,
            "only the old primary has voted"
        );
        let mut ticks = (10_015..11_000).step_by(5);
        let found = if vote_missing {
            ticks.find_map(|now| Some((now, proposed_members(&b.step(now, Event::Tick))?)))
        } else {
            for now in ticks.take_while(|now| *now < 10_210) {
                assert_eq!(proposed_members(&b.step(now, Event::Tick)), None, "{now}");
            }
            let effects = b.step(10_210, from("c", vote()));
            proposed_members(&effects).map(|members| (10_210, members))
        };
        let (now, members) = found.expect("a configuration is proposed");
        if vote_missing {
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
fn switchover_keeps_members_without_waiting_for_votes() {
    let proposed_members = |wal: Option<WalState>, acks: usize| {
        let configuration = Configuration {
            voters: set(&["a", "b", "c", "d", "e"][..=acks * 2]),
            sync: SyncQuorum {
                members: set(&["b", "c", "d", "e"][..acks * 2]),
                acks,
            },
            ..configuration()
        };
        let mut b = standby_with_configuration("b", configuration.clone());
        let from = |from, message| Event::Message { from, message };
        let _ = b.step(10_000, from("a", step_down_notice()));
        let _ = b.step(10_010, Event::Detached { end: Some(100) });
        let mut quorum = None;
        for voter in &["a", "c"][..acks] {
            let vote = Message::Vote {
                term: 2,
                wal: wal.clone(),
                configuration: Some(configuration.clone()),
            };
            assert_eq!(quorum, None, "too few voters have caught up");
            let effects = b.step(10_010, from(voter, vote));
            quorum = effects.into_iter().find_map(|e| match e {
                Effect::EnforceQuorum(quorum) => Some(quorum.members),
                _ => None,
            });
        }
        quorum
    };
    let caught_up = WalState {
        end: 100,
        history: vec![era(1, 1, 0)],
    };
    assert_eq!(
        proposed_members(Some(caught_up.clone()), 1),
        Some(set(&["a", "c"]))
    );
    let five = proposed_members(Some(caught_up), 2);
    assert_eq!(five, Some(set(&["a", "c", "d", "e"])));
    // After a crash, the old primary votes without a WAL position.
    assert_eq!(proposed_members(None, 1), None);
}

/// There are five instances with `acks` = 2. The votes come from the old primary and from a voter
/// with the same WAL end but a different era. That voter is not in the new quorum, so no member may
/// be carried over: a later election could rely on such a member alone, even if it lacks WAL.
#[test]
fn voter_with_different_eras_does_not_count_as_caught_up() {
    let configuration = Configuration {
        voters: set(&["a", "b", "c", "d", "e"]),
        sync: SyncQuorum {
            members: set(&["b", "d", "e"]),
            acks: 2,
        },
        ..configuration()
    };
    let mut b = standby_with_configuration("b", configuration.clone());
    let from = |from, message| Event::Message { from, message };
    let _ = b.step(10_000, from("a", step_down_notice()));
    let _ = b.step(10_010, Event::Detached { end: Some(100) });
    let _ = b.step(
        10_010,
        from("a", vote_with_configuration(2, configuration.clone())),
    );
    let diverged_vote = Message::Vote {
        term: 2,
        wal: Some(WalState {
            end: 100,
            history: vec![era(1, 1, 0), era(2, 2, 50)],
        }),
        configuration: Some(configuration),
    };
    let effects = b.step(10_010, from("c", diverged_vote));
    let enforced = |e: &Effect<_>| matches!(e, Effect::EnforceQuorum(_));
    assert!(!effects.iter().any(enforced), "{effects:?}");
}

/// The old primary waits only for its successor. If a lagging follower that votes first were left
/// out, no standby could confirm commits until the old primary has restarted.
#[test]
fn new_quorum_includes_lagging_follower() {
    let proposed_members = |caught_up: bool| {
        let mut b = standby("b");
        let from = |from, message| Event::Message { from, message };
        let vote = |end| Message::Vote {
            term: 2,
            wal: Some(WalState {
                end,
                history: vec![era(1, 1, 0)],
            }),
            configuration: Some(configuration()),
        };
        let _ = b.step(10_000, from("a", step_down_notice()));
        let _ = b.step(10_010, Event::Detached { end: Some(100) });
        let mut effects = b.step(10_010, from("c", vote(90)));
        effects.extend(b.step(10_011, from("a", vote(if caught_up { 100 } else { 80 }))));
        effects.into_iter().find_map(|e| match e {
            Effect::EnforceQuorum(quorum) => Some(quorum.members),
            _ => None,
        })
    };
    assert_eq!(proposed_members(true), Some(set(&["a", "c"])));
    assert_eq!(
        proposed_members(false),
        None,
        "one voter must catch up first"
    );
}

/// If PostgreSQL restarted immediately, the old primary would have to vote without a WAL position.
#[test]
fn old_primary_votes_before_restarting_postgres() {
    let after_switchover = || {
        let mut b = elected_candidate();
        let (timeline, start) = (2, 100);
        let _ = b.step(10_100, Event::Promoted { timeline, start });
        let _ = b.step(11_000, Event::Switchover(None));
        let _ = b.step(11_100, Event::StoppedCleanly { end: Some(200) });
        assert_eq!(b.desired_mode(), DesiredMode::Primary);
        b
    };
    let mut b = after_switchover();
    let request = Message::RequestVote {
        term: 3,
        renewal: None,
        stopped_term: Some(2),
        stopping_term: None,
    };
    let event = Event::Message {
        from: "c",
        message: request,
    };
    let _ = b.step(11_110, event);
    assert_eq!(b.desired_mode(), DesiredMode::Primary);
    let _ = b.step(11_120, Event::Detached { end: Some(200) });
    assert_eq!(b.desired_mode(), DesiredMode::Standby);
    // The restart is not deferred forever if no candidate requests a vote.
    let mut b = after_switchover();
    let _ = b.step(11_100 + Timing::new(3_000).round_timeout, Event::Tick);
    assert_eq!(b.desired_mode(), DesiredMode::Standby);
}

/// Without the hold-off, a busy machine would reelect the old primary while its successor is still
/// detaching, and each further switchover attempt would cause another outage.
#[test]
fn old_primary_holds_off_while_successor_responds() {
    let timing = Timing::new(3_000);
    // Returns when the old primary runs for election. It stops at 11,100, its successor requests
    // its vote immediately, and `next_event` follows.
    let candidacy = |successor_responds: bool, next_event: Option<Event<&'static str>>| {
        let mut b = elected_candidate();
        let from_successor = |message| Event::Message { from: "c", message };
        let (timeline, start) = (2, 100);
        let _ = b.step(10_100, Event::Promoted { timeline, start });
        let streaming = StandbyProgress {
            flush_lsn: 200,
            streaming_for: 1_000,
        };
        let standbys = Event::ReplicationStatus {
            position: 200,
            streaming: BTreeMap::from([("c", streaming)]),
        };
        let _ = b.step(11_000, standbys);
        let _ = b.step(11_000, Event::Switchover(Some("c")));
        let _ = b.step(11_100, Event::StoppedCleanly { end: Some(200) });
        let request = Message::RequestVote {
            term: 3,
            renewal: None,
            stopped_term: Some(2),
            stopping_term: None,
        };
        let _ = b.step(11_110, from_successor(request));
        let _ = b.step(11_120, Event::Detached { end: Some(200) });
        let _ = b.step(11_130, Event::StandbyStarted { end: 200 });
        if let Some(event) = next_event {
            let _ = b.step(11_200, event);
        }
        (11_205..30_000).step_by(5).find(|now| {
            let mut effects = b.step(*now, Event::Tick);
            let probe_term = effects.iter().find_map(|e| match e {
                Effect::Send("c", Message::PreVote { term }) => Some(*term),
                _ => None,
            });
            if let Some(term) = probe_term.filter(|_| successor_responds) {
                let response = Message::PreVoteResponse {
                    term,
                    granted: true,
                    promised: 3,
                    configuration: None,
                };
                effects.extend(b.step(*now, from_successor(response)));
            }
            let candidacy =
                |e: &Effect<_>| matches!(e, Effect::Send(_, Message::RequestVote { .. }));
            effects.iter().any(candidacy)
        })
    };
    let holdoff_deadline = 11_100 + timing.promotion_timeout;
    assert_eq!(
        candidacy(true, None),
        Some(holdoff_deadline),
        "the successor is not elected in time"
    );
    let silence_deadline = 11_110 + timing.detection_timeout;
    assert_eq!(
        candidacy(false, None),
        Some(silence_deadline),
        "the successor is silent"
    );
    // If the successor is down, the old primary waits only for higher-ranked candidates.
    let after_peer_down = candidacy(true, Some(Event::PeerDown("c")));
    let rank_deadline = 11_100 + timing.candidate_stagger * 7;
    assert!(
        after_peer_down.is_some_and(|at| at < rank_deadline),
        "{after_peer_down:?}"
    );
}

/// On a busy machine, the backends of a dead postmaster take several hundred milliseconds to exit.
#[test]
fn promotion_waits_until_old_primary_has_stopped() {
    let from = |from, message| Event::Message { from, message };
    let promotion_time = |notice_at: Option<u64>| {
        let mut b = standby("b");
        let effects = b.step(10_000, from("a", Message::Stopping { term: 1 }));
        let requests_votes = effects.iter().any(|e| {
            let Effect::Send(
                "c",
                Message::RequestVote {
                    stopped_term,
                    stopping_term,
                    ..
                },
            ) = e
            else {
                return false;
            };
            stopped_term.is_none() && *stopping_term == Some(1)
        });
        assert!(requests_votes, "{effects:?}");
        let _ = b.step(10_010, Event::Detached { end: Some(100) });
        let _ = b.step(10_010, from("c", caught_up_vote(2)));
        let _ = b.step(10_400, Event::Tick);
        let (quorum, position) = (
            b.persistent_state().configuration.clone().unwrap().sync,
            100,
        );
        let _ = b.step(10_400, Event::QuorumEnforced { quorum, position });
        let accepted = Message::Accepted {
            term: 2,
            version: 1,
        };
        let effects = b.step(10_410, from("c", accepted));
        assert!(!effects.contains(&Effect::Promote), "{effects:?}");
        (10_415..13_000).step_by(5).find(|now| {
            let stopped_term = Message::SteppedDown {
                term: 1,
                successor: None,
                followers: BTreeSet::new(),
            };
            let event = if notice_at == Some(*now) {
                from("a", stopped_term)
            } else {
                Event::Tick
            };
            b.step(*now, event).contains(&Effect::Promote)
        })
    };
    assert_eq!(promotion_time(Some(10_500)), Some(10_500));
    assert_eq!(
        promotion_time(None),
        None,
        "the old lease may still be valid"
    );
}

#[test]
fn proposes_at_round_timeout_with_enough_votes() {
    let mut b = standby_with_configuration("b", single_member_configuration());
    let from = |from, message| Event::Message { from, message };
    let _ = b.step(10_000, from("a", step_down_notice()));
    // A slow disk uses up most of the round.
    let _ = b.step(11_300, Event::Detached { end: Some(100) });
    let vote = vote_with_configuration(2, single_member_configuration());
    let _ = b.step(11_310, from("a", vote));
    let found = (11_315..12_000).step_by(5).find(|now| {
        let effects = b.step(*now, Event::Tick);
        effects
            .iter()
            .any(|e| matches!(e, Effect::EnforceQuorum(_)))
    });
    assert_eq!(found, Some(11_500), "at the round timeout");
}
