//! Scripted tests of a candidate that needs a rebuild, or a permission that the configuration lacks.

use super::fixtures::{
    configuration, era, set, standby, standby_with_configuration, step_down_notice,
};
use crate::{
    Configuration, DesiredConfiguration, Effect, Event, Message, Millis, Node, Role, Timing,
    WalState,
};

type Id = &'static str;

/// Lets `node` run until it requests votes, with the pre-vote of `c`. Returns the time and the term.
fn run_for_election(node: &mut Node<Id>, start: Millis) -> Option<(Millis, u64)> {
    (start..start + 10_000).step_by(10).find_map(|now| {
        let _ = node.step(now, Event::Tick);
        match *node.role() {
            Role::PreVoting { term, .. } => {
                let message = Message::PreVoteResponse {
                    term,
                    granted: true,
                    promised: 1,
                    configuration: None,
                };
                let _ = node.step(now, Event::Message { from: "c", message });
                None
            }
            Role::Electing(ref election) => Some((now, election.term)),
            _ => None,
        }
    })
}

/// Completes an election's voting phase, in which `c` has WAL up to 500 under `configuration`.
fn collect_votes(
    node: &mut Node<Id>,
    start: Millis,
    end: Option<u64>,
    configuration: Configuration<Id>,
) -> Vec<Effect<Id>> {
    let (now, term) = run_for_election(node, start).unwrap();
    let _ = node.step(now, Event::Detached { end });
    let message = Message::Vote {
        term,
        wal: Some(WalState {
            end: 500,
            history: vec![era(1, 1, 0)],
        }),
        configuration: Some(configuration),
    };
    let mut effects = node.step(now, Event::Message { from: "c", message });
    effects.extend(node.step(now + 200, Event::Tick));
    effects
}

fn rebuilds_from_c(effects: &[Effect<Id>]) -> bool {
    effects
        .iter()
        .any(|effect| matches!(effect, Effect::Rebuild { from: "c", .. }))
}

/// Returns a configuration in which `b` and `c` are members, and `c` may not be the primary.
fn with_standby_only_member() -> Configuration<Id> {
    Configuration {
        may_be_primary: set(&["a", "b"]),
        ..configuration()
    }
}

/// Returns `b`, restarted in the middle of a clone from `c`.
fn interrupted_clone() -> Node<Id> {
    let config = with_standby_only_member();
    let mut b = standby_with_configuration("b", config.clone());
    assert!(
        collect_votes(&mut b, 10_000, Some(100), config.clone()).contains(&Effect::Follow("c"))
    );
    let _ = b.step(11_000, Event::StreamingRejected);
    assert!(
        !b.persistent_state().rebuilding,
        "the next election needs this position"
    );
    assert!(rebuilds_from_c(&collect_votes(
        &mut b,
        11_000,
        Some(100),
        config
    )));
    Node::new(
        "b",
        b.persistent_state().clone(),
        Timing::new(3_000),
        20_000,
        7,
    )
}

/// Without the primary, an election needs both members, and the clone has cost one its position.
#[test]
fn member_resumes_an_interrupted_clone_without_its_own_position() {
    let effects = collect_votes(
        &mut interrupted_clone(),
        20_000,
        None,
        with_standby_only_member(),
    );
    assert!(rebuilds_from_c(&effects), "{effects:?}");
}

#[test]
fn earlier_election_proves_nothing_about_a_later_term() {
    let mut b = interrupted_clone();
    b.observe_term(9);
    let later = Configuration {
        term: 9,
        ..with_standby_only_member()
    };
    let effects = collect_votes(&mut b, 20_000, None, later);
    assert!(!rebuilds_from_c(&effects), "{effects:?}");
}

#[test]
fn candidate_leaves_the_election_to_one_that_needs_no_rebuild() {
    let mut b = standby("b");
    let _ = b.step(
        10_000,
        Event::Message {
            from: "a",
            message: step_down_notice(),
        },
    );
    collect_votes(&mut b, 10_000, Some(100), configuration());
    let _ = b.step(10_300, Event::StreamingRejected);
    let effects = collect_votes(&mut b, 10_300, Some(100), configuration());
    assert!(!rebuilds_from_c(&effects), "{effects:?}");
}

/// The instance's copy of the store may predate the bar that removed it from the configuration.
#[test]
fn unlisted_instance_runs_only_with_a_permission_read_for_that_configuration() {
    let config = Configuration {
        version: 2,
        may_be_primary: set(&["a"]),
        ..configuration()
    };
    let mut b = standby_with_configuration("b", config);
    let desired = DesiredConfiguration {
        voters: set(&["a", "b", "c"]),
        may_be_primary: set(&["a", "b"]),
        ..DesiredConfiguration::default()
    };
    let _ = b.step(0, Event::SpecChanged(desired));
    assert_eq!(run_for_election(&mut b, 10_000), None);
    let request = Effect::ConfirmPermission((1, 2));
    let now = (20_000..30_000)
        .find(|now| b.step(*now, Event::Tick).contains(&request))
        .unwrap();
    let mut outdated = b.clone();
    let _ = outdated.step(now, Event::PermissionConfirmed((1, 1)));
    assert_eq!(run_for_election(&mut outdated, now), None);
    let _ = b.step(now, Event::PermissionConfirmed((1, 2)));
    assert!(run_for_election(&mut b, now).is_some());
}

/// The WAL of a manually promoted standby looks like a prefix of the primary's, and can be longer.
#[test]
fn unusable_data_is_not_followed_after_a_failed_rebuild_and_a_restart() {
    let mut b = standby("b");
    let _ = b.step(1, Event::DataUnusable);
    let mut b = Node::new("b", b.persistent_state().clone(), Timing::new(3_000), 2, 7);
    let _ = b.step(3, Event::StandbyStarted { end: 900 });
    let message = Message::Heartbeat {
        configuration: configuration(),
        seq: 1,
        history: vec![era(1, 1, 0)],
        position: 200,
    };
    let effects = b.step(4, Event::Message { from: "a", message });
    assert!(
        effects
            .iter()
            .any(|e| matches!(e, Effect::Rebuild { from: "a", .. })),
        "{effects:?}"
    );
    assert!(!effects.contains(&Effect::Follow("a")), "{effects:?}");
}
