//! The lease of a primary that is the only voter.

use std::collections::{BTreeMap, BTreeSet};

use super::fixtures::{set, standby};
use crate::{
    DesiredConfiguration, Durability, Effect, Event, Message, Millis, Node, StandbyProgress, Timing,
};

type Id = &'static str;

const START: Millis = 10_000;
const YEAR: Millis = 365 * 24 * 3_600_000;

/// Returns the expiry time that `effects` leave with the watchdog.
fn lease_expiry(effects: &[Effect<Id>]) -> Option<Millis> {
    effects.iter().rev().find_map(|effect| match effect {
        Effect::ExtendLease { until } => Some(*until),
        _ => None,
    })
}

/// Delivers `event`, and completes the operations on PostgreSQL that it causes. Returns all effects.
fn step(node: &mut Node<Id>, now: Millis, event: Event<Id>) -> Vec<Effect<Id>> {
    let mut effects = node.step(now, event);
    for effect in effects.clone() {
        let completion = match effect {
            Effect::Detach => Event::Detached { end: Some(100) },
            Effect::EnforceQuorum(quorum) => Event::QuorumEnforced {
                quorum,
                position: 100,
            },
            Effect::Promote => Event::Promoted {
                timeline: 2,
                start: 100,
            },
            _ => continue,
        };
        effects.extend(step(node, now, completion));
    }
    effects
}

/// Returns `b` after a forced promotion, and the expiry time of its lease.
fn sole_voter() -> (Node<Id>, Millis) {
    let mut b = standby("b");
    let effects = step(&mut b, START, Event::AcceptDataLoss);
    assert_eq!(b.serving_configuration().unwrap().voters, set(&["b"]));
    (b, lease_expiry(&effects).unwrap())
}

#[test]
fn sole_voter_serves_through_any_pause_until_it_is_fenced() {
    let (mut b, expiry) = sole_voter();
    assert!(expiry > START + YEAR);
    step(&mut b, START + YEAR, Event::Tick);
    assert!(b.serving_configuration().is_some());
    let effects = step(&mut b, START + YEAR, Event::Fence(true));
    assert!(effects.contains(&Effect::StopCleanly), "{effects:?}");
}

#[test]
fn lease_is_limited_as_soon_as_a_second_voter_is_proposed() {
    let (mut b, _) = sole_voter();
    let term = b.serving_configuration().unwrap().term;
    let desired = DesiredConfiguration {
        voters: set(&["b", "c"]),
        witness: None,
        may_be_primary: set(&["b"]),
        barred: BTreeSet::new(),
        durability: Durability::Required,
    };
    step(&mut b, START, Event::SpecChanged(desired));
    let message = Message::HeartbeatAck {
        seq: 1,
        term,
        promised: term,
        coordinator: Some("b"),
    };
    step(&mut b, START, Event::Message { from: "c", message });
    let progress = StandbyProgress {
        flush_lsn: 100,
        streaming_for: 0,
    };
    let status = Event::ReplicationStatus {
        position: 100,
        streaming: BTreeMap::from([("c", progress)]),
    };
    let effects = step(&mut b, START, status);
    let is_proposal = |e: &Effect<Id>| matches!(e, Effect::Send("c", Message::Accept { .. }));
    assert!(effects.iter().any(is_proposal), "{effects:?}");
    let expiry = START + Timing::new(3_000).lease_duration;
    assert_eq!(lease_expiry(&effects), Some(expiry));
    step(&mut b, expiry, Event::Tick);
    assert!(b.serving_configuration().is_none());
}
