//! Tests that a workflow is deleted only when no request is open or an administrator abandons the
//! open ones.

use kube::ResourceExt;

use super::super::build::GATEWAY;
use super::super::step::Step;
use super::world::World;
use super::{sample, with_requests};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;

/// Returns whether gateways are running and all of them reject new requests.
fn gateways_only_end_requests(world: &World) -> bool {
    let gateways = world.seen.pods.iter().filter(|p| {
        let component = p.labels().get(labels::COMPONENT);
        component.is_some_and(|c| c == GATEWAY)
    });
    let commands = gateways.map(|p| p.spec.as_ref().unwrap().containers[0].command.clone());
    let commands: Vec<Vec<String>> = commands.map(Option::unwrap_or_default).collect();
    let refuses = |c: &Vec<String>| c.iter().any(|word| word == "--no-new-requests");
    !commands.is_empty() && commands.iter().all(refuses)
}

#[test]
fn a_deletion_waits_for_open_requests_and_takes_no_others_in() {
    let mut world = with_requests(2);
    assert!(world.has_gateways() && !gateways_only_end_requests(&world));
    world.deleted();
    world.settle();
    // Simulate the Deployment's rollout.
    world.seen.pods.clear();
    world.run();
    world.settle();
    assert!(
        gateways_only_end_requests(&world),
        "gateways reject new requests but accept manual decisions"
    );
    assert!(
        world
            .seen
            .pods
            .iter()
            .any(|p| p.name_any().contains("worker"))
    );
    assert!(!world.seen.workflow.finalizers().is_empty());
    let (status, reason, message) = world.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::REQUESTS_OPEN)
    );
    assert!(
        message.contains(labels::ABANDON_REQUESTS) && message.contains("apply the workflow again"),
        "{message}"
    );
    // An unreachable ledger must not be treated as empty.
    world.ledger.open = 0;
    world.answers = false;
    world.run();
    world.settle();
    assert!(!world.seen.workflow.finalizers().is_empty());
    world.answers = true;
    world.run();
    world.settle();
    assert!(!world.has_gateways(), "gateways stop before the finalizer is removed");
    world.run();
    world.settle();
    assert!(world.seen.workflow.finalizers().is_empty());
    assert!(world.seen.binding.is_none());
    assert!(
        world.seen.stores["main"]
            .status
            .as_ref()
            .unwrap()
            .rights
            .is_empty()
    );
    assert!(world.seen.keys.is_some(), "the keys stay with the ledger");
}

#[test]
fn a_persons_word_lets_a_workflow_go_with_open_requests() {
    let mut world = with_requests(2);
    world.deleted();
    world.workflow(|w| {
        w.annotations_mut()
            .insert(labels::ABANDON_REQUESTS.into(), "true".into());
    });
    let last = world.plan().steps;
    assert!(matches!(last.last(), Some(Step::RemoveFinalizer)));
    assert!(
        last.iter()
            .any(|s| matches!(s, Step::WithdrawAccess { .. }))
    );
}

#[test]
fn a_workflow_that_never_served_and_one_whose_store_is_gone_can_go() {
    let mut world = sample();
    world.answers = false;
    world.settle();
    world.deleted();
    world.settle();
    assert!(world.seen.workflow.finalizers().is_empty());
    let mut world = with_requests(2);
    world.deleted();
    world.seen.stores.clear();
    world.settle();
    assert!(world.seen.workflow.finalizers().is_empty());
}

#[test]
fn a_namespace_goes_if_the_last_word_was_that_nothing_is_open() {
    for (open, goes) in [(0, true), (2, false)] {
        let mut world = with_requests(open);
        world.settle();
        world.deleted();
        world.seen.namespace_ending = true;
        world.answers = false;
        world.run();
        world.settle();
        assert_eq!(world.seen.workflow.finalizers().is_empty(), goes, "{open}");
        if !goes {
            let (status, reason, _) = world.condition(conditions::STALLED);
            assert_eq!(
                (status.as_str(), reason.as_str()),
                ("True", reasons::REQUESTS_OPEN)
            );
        }
    }
}
