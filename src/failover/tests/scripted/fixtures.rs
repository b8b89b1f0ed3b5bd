//! Nodes and peer messages for the scripted tests.

use std::collections::BTreeSet;

use crate::{
    Configuration, Durability, Effect, Era, Event, Message, Node, PersistentState, SyncQuorum,
    Timing, WalState,
};

pub(super) fn set(ids: &[&'static str]) -> BTreeSet<&'static str> {
    ids.iter().copied().collect()
}

pub(super) fn configuration() -> Configuration<&'static str> {
    Configuration {
        term: 1,
        version: 1,
        primary: "a",
        voters: set(&["a", "b", "c"]),
        witness: None,
        sync: SyncQuorum {
            members: set(&["b", "c"]),
            acks: 1,
        },
        durability: Durability::Required,
        may_be_primary: set(&["a", "b", "c"]),
    }
}

pub(super) fn era(term: u64, timeline: u32, start: u64) -> Era {
    Era {
        term,
        timeline,
        start,
    }
}

/// Returns the first heartbeat of the primary of term 2, whose era starts at position 100.
pub(super) fn first_heartbeat(configuration: Configuration<&'static str>) -> Message<&'static str> {
    Message::Heartbeat {
        configuration,
        seq: 1,
        history: vec![era(1, 1, 0), era(2, 2, 100)],
        position: 108,
    }
}

/// Returns the notice with which `a` switches over to `b`.
pub(super) fn step_down_notice() -> Message<&'static str> {
    Message::SteppedDown {
        term: 1,
        successor: Some("b"),
        followers: set(&["b", "c", "d", "e"]),
    }
}

/// Returns the vote of a standby that has also followed `a` up to position 100.
pub(super) fn caught_up_vote(term: u64) -> Message<&'static str> {
    vote_with_configuration(term, configuration())
}

pub(super) fn vote_with_configuration(
    term: u64,
    configuration: Configuration<&'static str>,
) -> Message<&'static str> {
    Message::Vote {
        term,
        wal: Some(WalState {
            end: 100,
            history: vec![era(1, 1, 0)],
        }),
        configuration: Some(configuration),
    }
}

/// Returns a configuration in which `b` is the only member, so that the WAL of `c` is unknown until
/// it votes.
pub(super) fn single_member_configuration() -> Configuration<&'static str> {
    Configuration {
        sync: SyncQuorum {
            members: set(&["b"]),
            acks: 1,
        },
        ..configuration()
    }
}

/// Returns a standby that has followed `a` up to position 100.
pub(super) fn standby(me: &'static str) -> Node<&'static str> {
    standby_with_configuration(me, configuration())
}

pub(super) fn standby_with_configuration(
    me: &'static str,
    configuration: Configuration<&'static str>,
) -> Node<&'static str> {
    let persistent = PersistentState {
        promised: 1,
        coordinator: Some("a"),
        configuration: Some(configuration),
        history: vec![era(1, 1, 0)],
        ..PersistentState::default()
    };
    let mut node = Node::new(me, persistent, Timing::new(3_000), 0, 7);
    let _ = node.step(0, Event::StandbyStarted { end: 100 });
    node
}

/// Returns `b` at time 10,010, elected as the successor of `a` and about to be promoted.
pub(super) fn elected_candidate() -> Node<&'static str> {
    let mut b = standby("b");
    let from = |from, message| Event::Message { from, message };
    let _ = b.step(10_000, from("a", step_down_notice()));
    let _ = b.step(10_010, Event::Detached { end: Some(100) });
    let _ = b.step(10_010, from("a", caught_up_vote(2)));
    let _ = b.step(10_010, from("c", caught_up_vote(2)));
    let (quorum, position) = (
        b.persistent_state().configuration.clone().unwrap().sync,
        100,
    );
    assert_eq!(
        b.sync_quorum(),
        Some(&quorum),
        "the quorum must stay available for a retry if PostgreSQL is down"
    );
    let _ = b.step(10_010, Event::QuorumEnforced { quorum, position });
    let accepted = Message::Accepted {
        term: 2,
        version: 1,
    };
    let effects = b.step(10_010, from("c", accepted));
    assert!(effects.contains(&Effect::Promote), "{effects:?}");
    b
}
