//! Tests violations that are caused by a rule change rather than a move: which instances keep
//! running, for how long, and how a user confirms their stop.

use std::sync::Arc;

use kube::ResourceExt;

use super::super::outside_copies::GRACE;
use super::super::plan::StopOrder;
use super::drift::{names, notes, on, pass, primary, relabel, set, spread, stamp, wait};
use super::world::{World, policy, store};
use crate::common::settings::Forbearance;
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;

#[test]
fn a_policy_narrowed_while_in_use_stops_what_it_forbids_after_a_while_and_nothing_else() {
    let mut world = spread();
    let before = world.digest();
    let wide = world.seen.policy.clone();
    world.seen.policy = Some(policy(&["us-west"], &["us-west"]));
    pass(&mut world);
    wait(&mut world, Forbearance::default().grace - GRACE);
    world.settle();
    assert_eq!(names(&world).len(), 3);
    let (status, reason, message) = world.condition(conditions::RESIDENT);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::RULES_CHANGED)
    );
    assert_eq!(
        message,
        "consumers-3 is on node e1: region us-east is not permitted for Standby by ResidencyPolicy records (basis Policy: Records \
         policy 12); permitted for Standby: us-west; these instances have not moved, but violate the residency policy because the \
         policy or a Region has changed; they keep \
         running until 1970-01-01T00:10:00Z. Correct ResidencyPolicy records, its Regions or the store's placement. To stop the \
         instances now, run: kubectl annotate pds consumers -n ns domicile.dev/stop-outside=WORD"
            .replace("WORD", message.rsplit('=').next().unwrap())
    );
    // Reverting the policy in time leaves the store unchanged.
    let narrow = std::mem::replace(&mut world.seen.policy, wide);
    world.settle();
    assert_eq!(world.digest(), before);
    assert_eq!(world.condition(conditions::READY).0, "True");
    // The next violation gets the full grace period again.
    world.seen.policy = narrow;
    pass(&mut world);
    wait(&mut world, GRACE + GRACE);
    world.settle();
    assert_eq!(names(&world).len(), 3);
    wait(&mut world, Forbearance::default().grace);
    pass(&mut world);
    wait(&mut world, GRACE);
    world.settle();
    assert_eq!(names(&world), set(&["consumers-1", "consumers-2"]));
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    assert_eq!(
        world.condition(conditions::STALLED).1,
        reasons::REGION_NOT_PERMITTED
    );
    // Once the spec matches the policy, only the retained PVC is still reported.
    let spec = store(&[("us-west", 2)]).spec;
    world.store(|s| s.spec = spec);
    world.settle();
    assert_eq!(world.condition(conditions::RESIDENT).1, reasons::FENCED);
    assert_eq!(
        world.seen.store.status.as_ref().unwrap().summary.as_deref(),
        Some("2/2")
    );
}

/// A primary that the new policy forbids switches over at once, which is harmless. Instances that
/// the store needs for writes keep running until a user confirms, and then all of them are stopped.
#[test]
fn what_the_store_cannot_do_without_is_stopped_by_a_persons_word_only() {
    let mut world = spread();
    world.seen.policy = Some(policy(&["us-east"], &["us-east"]));
    world.settle();
    assert_eq!(primary(&world), "consumers-3");
    for _ in 0..3 {
        wait(&mut world, Forbearance::default().grace);
        world.settle();
    }
    assert_eq!(names(&world).len(), 3);
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    let (_, _, message) = world.condition(conditions::RESIDENT);
    assert!(
        message.contains("the store could not accept writes without them"),
        "{message}"
    );

    let say = |world: &mut World, word: &str| {
        let (key, word) = (labels::STOP_OUTSIDE.to_owned(), word.to_owned());
        world.store(|s| drop(s.annotations_mut().insert(key, word)));
    };
    say(&mut world, "yes");
    world.settle();
    assert_eq!(names(&world).len(), 3, "a wrong token stops nothing");
    assert_eq!(notes(&world, reasons::NOT_CONFIRMED).len(), 1);
    say(&mut world, message.rsplit('=').next().unwrap());
    pass(&mut world);
    wait(&mut world, GRACE);
    world.settle();
    assert_eq!(names(&world), set(&["consumers-3"]));
    assert!(world.seen.store.annotations().is_empty());
}

/// The pod would be deleted for the new image and could not be scheduled again.
#[test]
fn an_upgrade_replaces_no_copy_that_serves_and_could_not_come_back() {
    type Mistake = fn(&mut World);
    let mistakes: [Mistake; 2] = [
        |world| world.seen.policy = Some(policy(&["eu-central"], &["eu-central"])),
        |world| world.seen.regions.clear(),
    ];
    for mistake in mistakes {
        let mut world = spread();
        let uids = |world: &World| -> Vec<Option<String>> {
            world.seen.pods.iter().map(ResourceExt::uid).collect()
        };
        let before = uids(&world);
        let (policy, regions) = (world.seen.policy.clone(), world.seen.regions.clone());
        mistake(&mut world);
        stamp(&mut world);
        world.store(|s| s.spec.postgres.image = "postgres:18".into());
        world.settle();
        assert_eq!(uids(&world), before);
        (world.seen.policy, world.seen.regions) = (policy, regions);
        stamp(&mut world);
        world.settle();
        assert!(uids(&world).iter().all(|uid| !before.contains(uid)));
        assert_eq!(world.condition(conditions::READY).0, "True");
    }
}

/// A Region has one wrong character, but no node has moved.
#[test]
fn a_typo_in_a_region_stops_nothing_and_is_forgotten_once_it_is_mended() {
    let mut world = spread();
    let before = (names(&world), 3);
    let right = world.seen.regions.clone();
    for region in &mut world.seen.regions {
        let mut wrong = (**region).clone();
        for value in wrong.spec.nodes.labels.values_mut() {
            *value = value.replace("us-west", "uswest");
        }
        *region = Arc::new(wrong);
    }
    stamp(&mut world);
    pass(&mut world);
    wait(&mut world, Forbearance::default().grace * 3);
    world.settle();
    assert_eq!(names(&world).len(), 3);
    let (status, _, message) = world.condition(conditions::RESIDENT);
    assert_eq!(status, "Unknown");
    assert_eq!(
        message,
        "consumers-1 is bound to node w1, which matches no Region; consumers-2 is bound to node w2, which matches no Region; running \
         instances are not stopped, and no new instances are placed in an unverified location"
    );
    // The primary dies in the meantime. A standby takes over, and the old primary's pod matches no
    // node.
    world.seen.pods.retain(|p| p.name_any() != "consumers-1");
    world.settle();
    assert_eq!(primary(&world), "consumers-2");
    assert_eq!(on(&world, "consumers-1"), None);
    world.seen.regions = right;
    stamp(&mut world);
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
    assert_eq!(on(&world, "consumers-1").as_deref(), Some("w1"));
    assert_eq!((names(&world), world.seen.claims.len()), before);
}

/// The operator has just reached its rate limit for stopping stores.
#[test]
fn a_store_whose_turn_it_is_not_goes_on_unless_a_person_wants_it_stopped() {
    let mut world = World::new(&[("us-west", 1)]);
    world.local = true;
    world.settle();
    relabel(&mut world, "w1", "eu-central");
    assert_eq!(world.plan().stops_the_store, Some(StopOrder::InTurn));
    world.seen.held_back = true;
    for _ in 0..3 {
        pass(&mut world);
        wait(&mut world, GRACE);
    }
    assert_eq!(names(&world).len(), 1);
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    let (_, reason, message) = world.condition(conditions::RESIDENT);
    assert_eq!(reason, reasons::OUTSIDE);
    // The pod fails a probe in the meantime.
    let ready = world.seen.pods[0].status.take();
    assert_eq!(world.plan().stops_the_store, Some(StopOrder::InTurn));
    assert!(notes(&world, reasons::FENCED).is_empty());
    world.seen.pods[0].status = ready;
    let word = message.rsplit('=').next().unwrap().to_owned();
    world.store(|s| {
        drop(
            s.annotations_mut()
                .insert(labels::STOP_OUTSIDE.into(), word),
        );
    });
    assert_eq!(world.plan().stops_the_store, Some(StopOrder::Now));
    // The confirmation is consumed once. After that, the store holds a permit from the rate
    // limiter.
    pass(&mut world);
    world.seen.held_back = false;
    wait(&mut world, GRACE);
    pass(&mut world);
    assert_eq!(on(&world, "consumers-1"), None);
}
