//! Nodes and peer messages for the scripted tests.

use std::collections::BTreeSet;

use crate::{
    Configuration, Copy, Durability, Durable, Effect, Era, Event, Message, Node, Rule, Timing,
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
        sync: Rule {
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
pub(super) fn serving(configuration: Configuration<&'static str>) -> Message<&'static str> {
    Message::Heartbeat {
        configuration,
        seq: 1,
        history: vec![era(1, 1, 0), era(2, 2, 100)],
        position: 108,
    }
}

/// Returns the notice with which `a` switches over to `b`.
pub(super) fn farewell() -> Message<&'static str> {
    Message::Farewell {
        term: 1,
        successor: Some("b"),
        followers: set(&["b", "c", "d", "e"]),
    }
}

/// Returns the vote of a standby that has also followed `a` up to position 100.
pub(super) fn level_vote(term: u64) -> Message<&'static str> {
    vote_by(term, configuration())
}

pub(super) fn vote_by(
    term: u64,
    configuration: Configuration<&'static str>,
) -> Message<&'static str> {
    Message::Vote {
        term,
        copy: Some(Copy {
            end: 100,
            history: vec![era(1, 1, 0)],
        }),
        configuration: Some(configuration),
    }
}

/// Returns a configuration in which `b` is the only member, so that the WAL of `c` is unknown until
/// it votes.
pub(super) fn alone() -> Configuration<&'static str> {
    Configuration {
        sync: Rule {
            members: set(&["b"]),
            acks: 1,
        },
        ..configuration()
    }
}

/// Returns a standby that has followed `a` up to position 100.
pub(super) fn standby(me: &'static str) -> Node<&'static str> {
    standby_of(me, configuration())
}

pub(super) fn standby_of(
    me: &'static str,
    configuration: Configuration<&'static str>,
) -> Node<&'static str> {
    let durable = Durable {
        promised: 1,
        coordinator: Some("a"),
        configuration: Some(configuration),
        history: vec![era(1, 1, 0)],
        ..Durable::default()
    };
    let mut node = Node::new(me, durable, Timing::new(3_000), 0, 7);
    let _ = node.step(0, Event::Standby { end: 100 });
    node
}

/// Returns `b` at time 10,010, elected as the successor of `a` and about to be promoted.
pub(super) fn elected() -> Node<&'static str> {
    let mut b = standby("b");
    let from = |from, message| Event::Message { from, message };
    let _ = b.step(10_000, from("a", farewell()));
    let _ = b.step(10_010, Event::Cut { end: Some(100) });
    let _ = b.step(10_010, from("a", level_vote(2)));
    let _ = b.step(10_010, from("c", level_vote(2)));
    let (rule, position) = (b.durable().configuration.clone().unwrap().sync, 100);
    assert_eq!(
        b.rule(),
        Some(&rule),
        "the quorum must stay available for a retry if PostgreSQL is down"
    );
    let _ = b.step(10_010, Event::Enforced { rule, position });
    let accepted = Message::Accepted {
        term: 2,
        version: 1,
    };
    let effects = b.step(10_010, from("c", accepted));
    assert!(effects.contains(&Effect::Promote), "{effects:?}");
    b
}
