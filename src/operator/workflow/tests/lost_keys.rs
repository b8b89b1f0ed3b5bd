//! Tests that lost keys are reported, and are replaced only after an administrator accepts the
//! loss.

use jiff::SignedDuration;
use kube::ResourceExt;

use super::super::lost_keys::word_of;
use super::world::World;
use super::{config_of, with_requests};
use domicile_api::conditions::{KEYS_PRESENT, READY, RECONCILING, STALLED, reasons};
use domicile_api::labels;

/// Returns a cluster with three open requests whose keys Secret was deleted.
fn without_keys() -> World {
    let mut world = with_requests(3);
    world.seen.keys = None;
    world.settle();
    world
}

fn accept(world: &mut World, word: &str) {
    let word = word.to_owned();
    world.workflow(|w| {
        w.annotations_mut()
            .insert(labels::ACCEPT_LOST_KEYS.into(), word);
    });
}

fn is_answered(world: &World) -> bool {
    let annotations = world.seen.workflow.annotations();
    !annotations.contains_key(labels::ACCEPT_LOST_KEYS)
}

/// Simulates the workers closing the unreadable requests.
fn give_up(world: &mut World) {
    world.ledger.open = 0;
    world.ledger.epochs.clear();
    world.run();
    world.settle();
}

#[test]
fn lost_keys_are_told_and_never_replaced() {
    let mut world = with_requests(3);
    world.seen.keys = None;
    let before = world.digest();
    world.settle();
    assert_eq!(world.digest(), before);
    for kind in [STALLED, KEYS_PRESENT] {
        let (_, reason, message) = world.condition(kind);
        assert_eq!(reason, reasons::KEYS_LOST);
        assert!(
            message.contains("Secret consumers-rights-keys is missing"),
            "{message}"
        );
        assert!(message.contains("accept-lost-keys consumers"), "{message}");
    }
    // The keys are not replaced while the ledger is unreachable either.
    world.answers = false;
    world.run();
    world.settle();
    assert_eq!(world.digest(), before);
}

#[test]
fn a_person_decides_to_go_on_without() {
    let mut world = without_keys();
    world.now += SignedDuration::from_hours(1);
    let word = word_of(&world.seen.workflow).unwrap();
    assert_eq!(word, "KeysLost@2026-12-04T12:00:00Z");
    accept(&mut world, &word);
    // The gateways still encrypt with the old keys, so they must stop first.
    let plan = world.plan();
    assert!(world.seen.keys.is_none() && world.has_gateways());
    world.say(&plan);
    let (status, _, message) = world.condition(RECONCILING);
    assert_eq!(status, "True");
    assert!(
        message.contains("waiting for the gateways to stop"),
        "{message}"
    );
    assert_eq!(world.condition(STALLED).0, "False");
    world.settle();
    assert!(is_answered(&world));
    assert!(world.has_gateways(), "gateways accept requests again");
    assert_eq!(config_of(&world).keys_lost_at, Some(world.now));
    assert_eq!(world.condition(READY).0, "True");
    let (status, _, message) = world.condition(KEYS_PRESENT);
    assert_eq!(status, "True");
    assert!(
        message.contains("before 2026-12-04T13:00:00Z were lost"),
        "{message}"
    );
    assert!(
        world.told.iter().any(|t| t.contains(
            "open requests submitted before 2026-12-04T13:00:00Z end in the unreadable state"
        )),
        "{:?}",
        world.told
    );
    give_up(&mut world);
    assert_eq!(world.steps(), [""; 0]);

    // The same confirmation code does not apply to a later loss.
    world.now += SignedDuration::from_hours(1);
    world.ledger.open = 1;
    world.seen.keys = None;
    world.run();
    world.settle();
    accept(&mut world, &word);
    world.settle();
    assert!(is_answered(&world) && world.seen.keys.is_none());
    assert_eq!(world.condition(STALLED).1, reasons::KEYS_LOST);
    assert!(
        world
            .told
            .last()
            .unwrap()
            .contains("does not match the current key loss"),
        "{:?}",
        world.told
    );
}

#[test]
fn a_decision_waits_for_a_ledger_that_is_away_and_survives_the_operator() {
    let mut world = without_keys();
    let word = word_of(&world.seen.workflow).unwrap();
    accept(&mut world, &word);
    world.answers = false;
    world.run();
    world.settle();
    assert!(!is_answered(&world) && world.seen.keys.is_none());
    world.answers = true;
    world.run();
    // If the operator crashes after any step, the restarted operator reaches the same state.
    let mut passes = vec![world.clone()];
    for _ in 0..4 {
        let mut next = passes.last().unwrap().clone();
        for step in next.plan().steps {
            next.execute(&step);
        }
        next.run();
        passes.push(next);
    }
    for begun in passes {
        for k in 0..=begun.plan().steps.len() {
            let mut world = begun.clone();
            for step in world.plan().steps.iter().take(k) {
                world.execute(step);
            }
            world.run();
            world.settle();
            assert!(is_answered(&world), "{k}");
            assert!(world.seen.keys.as_ref().unwrap().lost_at.is_some());
            let refused = world
                .told
                .iter()
                .any(|t| t.contains("ignored the annotation"));
            assert!(!refused, "{:?}", world.told);
        }
    }
}

#[test]
fn a_word_about_keys_that_are_there_is_taken_off() {
    let mut world = with_requests(3);
    accept(&mut world, "KeysLost@2026-12-04T12:00:00Z");
    let before = world.seen.keys.clone();
    world.settle();
    assert!(is_answered(&world));
    assert_eq!(world.seen.keys, before);
    assert!(world.told.last().unwrap().contains("no key is missing"));
}

/// An older backup of the Secret was restored, which lacks some daily keys.
#[test]
fn keys_of_some_days_are_missed_while_the_rest_goes_on() {
    let mut world = with_requests(3);
    let day = |d: &str| d.parse().unwrap();
    world.ledger.epochs = [day("2026-11-20"), day("2026-12-04")].into();
    let keys = world.seen.keys.as_mut().unwrap();
    keys.epochs = [day("2026-11-20")].into();
    world.run();
    world.settle();
    let today = day("2026-12-04");
    let epochs = |world: &World| world.seen.keys.clone().unwrap().epochs;
    assert!(
        !epochs(&world).contains(&today),
        "requests were encrypted with the lost key"
    );
    assert!(
        epochs(&world).contains(&day("2026-12-05")),
        "new requests can be encrypted"
    );
    assert_eq!(world.condition(READY).0, "True");
    let (status, reason, message) = world.condition(KEYS_PRESENT);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::KEYS_DAMAGED)
    );
    assert!(message.contains("encrypted with (2026-12-04)"), "{message}");
    // A restarted operator that has not read the ledger yet keeps the condition's transition time.
    let word = word_of(&world.seen.workflow).unwrap();
    let reading = std::mem::take(&mut world.seen.reading);
    world.now += SignedDuration::from_mins(5);
    let plan = world.plan();
    world.say(&plan);
    assert_eq!(word_of(&world.seen.workflow), Some(word.clone()));
    world.seen.reading = reading;

    accept(&mut world, &word);
    world.settle();
    assert!(is_answered(&world) && epochs(&world).contains(&today));
    assert!(
        epochs(&world).contains(&day("2026-11-20")),
        "valid keys are kept"
    );
    let config = config_of(&world);
    assert_eq!(config.keys_lost_at, None);
    assert_eq!(config.lost_days, [(today, world.now)].into());
    assert_eq!(world.condition(KEYS_PRESENT).0, "True");

    // Losing the replacement key of the same day is a new loss.
    let keys = world.seen.keys.as_mut().unwrap();
    keys.epochs.remove(&today);
    world.run();
    world.settle();
    assert_eq!(world.condition(KEYS_PRESENT).1, reasons::KEYS_DAMAGED);
}

/// Losing the key of an earlier day does not affect requests encrypted with other keys.
#[test]
fn requests_of_other_days_are_not_given_up() {
    let mut world = with_requests(3);
    let day = |d: &str| d.parse().unwrap();
    world.ledger.epochs = [day("2026-11-20"), day("2026-12-04")].into();
    world.run();
    world.settle();
    let word = word_of(&world.seen.workflow).unwrap();
    accept(&mut world, &word);
    world.settle();
    let config = config_of(&world);
    assert_eq!(config.keys_lost_at, None);
    assert_eq!(config.lost_days, [(day("2026-11-20"), world.now)].into());
    let (status, _, message) = world.condition(KEYS_PRESENT);
    assert_eq!(status, "True");
    assert!(
        message.contains("the daily keys for 2026-11-20 were lost"),
        "{message}"
    );
}

#[test]
fn damaged_keys_stop_everything_and_are_mended_by_a_persons_word() {
    let mut world = with_requests(0);
    let keys = world.seen.keys.as_mut().unwrap();
    keys.hash = false;
    keys.damaged = ["hash".to_owned(), "epoch-2026-12-1".to_owned()].into();
    world.settle();
    let (_, reason, message) = world.condition(STALLED);
    assert_eq!(reason, reasons::KEYS_LOST);
    assert!(
        message.contains("has no valid \"hash\" key and has corrupt keys (epoch-2026-12-1)"),
        "{message}"
    );
    let word = word_of(&world.seen.workflow).unwrap();
    accept(&mut world, &word);
    world.settle();
    assert_eq!(world.condition(READY).0, "True");
    // All open requests remain readable.
    assert_eq!(config_of(&world).keys_lost_at, None);
}

#[test]
fn a_workflow_without_its_keys_is_not_deleted_over_open_requests() {
    let mut world = without_keys();
    world.deleted();
    world.settle();
    assert!(!world.seen.workflow.finalizers().is_empty());
    let word = word_of(&world.seen.workflow).unwrap();
    accept(&mut world, &word);
    world.settle();
    assert!(!world.seen.workflow.finalizers().is_empty());
    give_up(&mut world);
    // The gateways stop first.
    world.run();
    world.settle();
    assert!(world.seen.workflow.finalizers().is_empty());
}

/// This happens if the Secret was restored with `kubectl create secret`, for example.
#[test]
fn a_secret_without_its_labels_is_no_loss() {
    let mut world = without_keys();
    world.seen.keys_unlabelled = true;
    world.settle();
    for kind in [STALLED, KEYS_PRESENT] {
        let (_, reason, message) = world.condition(kind);
        assert_eq!(reason, reasons::NAME_TAKEN);
        assert!(
            message.contains("domicile.dev/workflow=consumers"),
            "{message}"
        );
    }
    assert_eq!(word_of(&world.seen.workflow), None);
}
