//! Tests of the creation, rotation and destruction of keys and certificates.

use super::*;

fn days(world: &World) -> Vec<String> {
    let keys = world.seen.keys.as_ref().unwrap();
    keys.epochs.iter().map(ToString::to_string).collect()
}

#[test]
fn nothing_serves_before_the_ledger_answers_and_keys_are_made_for_an_empty_one_only() {
    let mut world = sample();
    world.answers = false;
    world.settle();
    assert!(world.seen.keys.is_none() && world.seen.pods.is_empty());
    let (status, reason, message) = world.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::STARTING)
    );
    assert!(
        message.contains("waiting for the ledger in store main"),
        "{message}"
    );
    world.answers = true;
    world.ledger.empty = false;
    world.run();
    world.settle();
    assert!(world.seen.keys.is_none(), "existing requests were encrypted with other keys");
    assert_eq!(world.condition(conditions::STALLED).1, reasons::KEYS_LOST);
    world.ledger.empty = true;
    world.run();
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn a_key_is_added_every_day_and_destroyed_when_nobody_needs_it() {
    let mut world = with_requests(1);
    let day = |d: &str| d.parse().unwrap();
    assert_eq!(days(&world), ["2026-12-04", "2026-12-05"]);
    for _ in 0..6 {
        world.now += SignedDuration::from_hours(24);
        world.settle();
    }
    // An open request still needs the first key. Of the others, only the most recent are kept.
    assert_eq!(
        days(&world),
        ["2026-12-04", "2026-12-09", "2026-12-10", "2026-12-11"]
    );
    // A stale ledger read is not enough to destroy a key.
    world.ledger.epochs.clear();
    world.ledger.open = 0;
    world.answers = false;
    world.run();
    world.settle();
    assert!(
        world
            .seen
            .keys
            .as_ref()
            .unwrap()
            .epochs
            .contains(&day("2026-12-04"))
    );
    world.answers = true;
    world.run();
    world.settle();
    assert_eq!(days(&world), ["2026-12-09", "2026-12-10", "2026-12-11"]);
}

#[test]
fn keys_are_known_by_their_names_and_lengths() {
    let mut secret = k8s_openapi::api::core::v1::Secret::default();
    let key = |n: usize| k8s_openapi::ByteString(vec![7; n]);
    secret.data = Some(
        [
            ("hash", 32),
            ("epoch-2026-12-04", 32),
            ("epoch-2026-12-05", 31),
            ("epoch-2026-12-4", 32),
            ("note", 32),
        ]
        .map(|(name, n)| (name.to_owned(), key(n)))
        .into(),
    );
    let seen = keys::KeysSeen::of(&secret);
    assert!(seen.hash);
    assert_eq!(seen.epochs.len(), 1);
    assert_eq!(seen.damaged.len(), 3);
}

#[test]
fn a_missing_policy_takes_nothing_down_and_keys_go_on() {
    let mut world = settled();
    let before = world.digest();
    world.seen.policy = None;
    world.settle();
    assert_eq!(world.digest(), before);
    assert_eq!(
        world.condition(conditions::STALLED).1,
        reasons::POLICY_NOT_FOUND
    );
    world.now += SignedDuration::from_hours(24);
    world.settle();
    let keys = world.seen.keys.as_ref().unwrap();
    assert!(keys.epochs.contains(&"2026-12-06".parse().unwrap()));
}

/// Gateways reject requests if they have no key for the current day.
#[test]
fn a_paused_workflow_gets_new_keys_and_certificates_and_loses_none() {
    let mut world = settled();
    world.workflow(|w| {
        w.annotations_mut()
            .insert(labels::PAUSE.into(), "true".into());
    });
    for _ in 0..4 {
        world.now += SignedDuration::from_hours(24);
        world.settle();
    }
    assert_eq!(
        days(&world),
        [
            "2026-12-04",
            "2026-12-05",
            "2026-12-06",
            "2026-12-07",
            "2026-12-08",
            "2026-12-09"
        ]
    );
    assert_eq!(world.condition(conditions::READY).1, reasons::PAUSED);
    world.seen.authorities.get_mut("main").unwrap().known.bundle = "b-2".into();
    let steps = world.steps();
    assert!(
        !steps.is_empty() && steps.iter().all(|s| s.starts_with("update the CA bundle")),
        "{steps:?}"
    );
    world.settle();
    // The postponed destruction happens once the workflow is resumed.
    world.workflow(|w| {
        w.annotations_mut().remove(labels::PAUSE);
    });
    world.settle();
    assert_eq!(days(&world), ["2026-12-07", "2026-12-08", "2026-12-09"]);
}

#[test]
fn a_new_authority_is_handed_out_and_then_signs() {
    let mut world = settled();
    let authorities = world.seen.authorities.get_mut("main").unwrap();
    authorities.known.bundle = "b-2".into();
    let steps = world.steps();
    assert!(
        steps.iter().all(|s| s.starts_with("update the CA bundle")),
        "{steps:?}"
    );
    world.settle();
    let authorities = world.seen.authorities.get_mut("main").unwrap();
    authorities.known.active.id = "ca-2".into();
    // Nothing is reissued until every instance trusts the new CA.
    assert_eq!(world.steps(), [""; 0]);
    let mut store = (*world.seen.stores["main"]).clone();
    for instance in &mut store.status.as_mut().unwrap().instances {
        instance.trusts = vec!["ca-1".into(), "ca-2".into()];
    }
    world.seen.stores.insert("main".into(), Arc::new(store));
    let steps = world.steps();
    assert_eq!(steps.len(), 3);
    assert!(
        steps.iter().all(|s| s.starts_with("issue a certificate")),
        "{steps:?}"
    );
}
