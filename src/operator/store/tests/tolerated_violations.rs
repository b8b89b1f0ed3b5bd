//! Tests violations that are caused by a rule change rather than a move: which instances keep
//! running, for how long, and how a user confirms their stop.

use std::sync::Arc;

use kube::ResourceExt;

use super::super::residency_violations::QUORUM_EXIT_TIMEOUT;
use super::super::stop_limiter::StopMode;
use super::drift::{
    advance_time, event_notes, name_set, node_of, pod_names, primary_name, reconcile, relabel,
    spread_world, sync_region_labels,
};
use super::world::{World, policy, store};
use crate::common::settings::EnforcementLimits;
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;

#[test]
fn narrowed_policy_stops_forbidden_instance_after_grace_period() {
    let mut world = spread_world();
    let before = world.snapshot();
    let wide = world.observed.residency.policy.clone();
    world.observed.residency.policy = Some(policy(&["us-west"], &["us-west"]));
    reconcile(&mut world);
    advance_time(
        &mut world,
        EnforcementLimits::default().grace - QUORUM_EXIT_TIMEOUT,
    );
    world.settle();
    assert_eq!(pod_names(&world).len(), 3);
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
         running until 1970-01-01T00:10:00Z. Correct that policy, its Regions or the store's placement. To stop the \
         instances now, run: kubectl annotate pds consumers -n ns domicile.dev/stop-outside=WORD"
            .replace("WORD", message.rsplit('=').next().unwrap())
    );
    // Reverting the policy in time leaves the store unchanged.
    let narrow = std::mem::replace(&mut world.observed.residency.policy, wide);
    world.settle();
    assert_eq!(world.snapshot(), before);
    assert_eq!(world.condition(conditions::READY).0, "True");
    // The next violation gets the full grace period again.
    world.observed.residency.policy = narrow;
    reconcile(&mut world);
    advance_time(&mut world, QUORUM_EXIT_TIMEOUT + QUORUM_EXIT_TIMEOUT);
    world.settle();
    assert_eq!(pod_names(&world).len(), 3);
    advance_time(&mut world, EnforcementLimits::default().grace);
    reconcile(&mut world);
    advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
    world.settle();
    assert_eq!(pod_names(&world), name_set(&["consumers-1", "consumers-2"]));
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    assert_eq!(
        world.condition(conditions::STALLED).1,
        reasons::REGION_NOT_PERMITTED
    );
    // Once the spec matches the policy, only the retained PVC is still reported.
    let spec = store(&[("us-west", 2)]).spec;
    world.update_store(|s| s.spec = spec);
    world.settle();
    assert_eq!(world.condition(conditions::RESIDENT).1, reasons::FENCED);
    assert_eq!(
        world
            .observed
            .store
            .status
            .as_ref()
            .unwrap()
            .summary
            .as_deref(),
        Some("2/2")
    );
}

/// A primary that the new policy forbids switches over at once, which is harmless. Instances that
/// the store needs for writes keep running until a user confirms, and then all of them are stopped.
#[test]
fn stops_instances_needed_for_writes_only_after_confirmation() {
    let mut world = spread_world();
    world.observed.residency.policy = Some(policy(&["us-east"], &["us-east"]));
    world.settle();
    assert_eq!(primary_name(&world), "consumers-3");
    for _ in 0..3 {
        advance_time(&mut world, EnforcementLimits::default().grace);
        world.settle();
    }
    assert_eq!(pod_names(&world).len(), 3);
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    let (_, _, message) = world.condition(conditions::RESIDENT);
    assert!(
        message.contains("the store could not accept writes without them"),
        "{message}"
    );

    let confirm = |world: &mut World, token: &str| {
        let (key, token) = (labels::STOP_OUTSIDE.to_owned(), token.to_owned());
        world.update_store(|s| drop(s.annotations_mut().insert(key, token)));
    };
    confirm(&mut world, "yes");
    world.settle();
    assert_eq!(pod_names(&world).len(), 3, "a wrong token stops nothing");
    assert_eq!(event_notes(&world, reasons::NOT_CONFIRMED).len(), 1);
    confirm(&mut world, message.rsplit('=').next().unwrap());
    reconcile(&mut world);
    advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
    world.settle();
    assert_eq!(pod_names(&world), name_set(&["consumers-3"]));
    assert!(world.observed.store.annotations().is_empty());
}

/// The pod would be deleted for the new image and could not be scheduled again.
#[test]
fn rolling_update_skips_pods_that_could_not_be_recreated() {
    type Mistake = fn(&mut World);
    let mistakes: [Mistake; 2] = [
        |world| world.observed.residency.policy = Some(policy(&["eu-central"], &["eu-central"])),
        |world| world.observed.topology.regions.clear(),
    ];
    for mistake in mistakes {
        let mut world = spread_world();
        let uids = |world: &World| -> Vec<Option<String>> {
            world
                .observed
                .workload
                .pods
                .iter()
                .map(ResourceExt::uid)
                .collect()
        };
        let before = uids(&world);
        let (policy, regions) = (
            world.observed.residency.policy.clone(),
            world.observed.topology.regions.clone(),
        );
        mistake(&mut world);
        sync_region_labels(&mut world);
        world.update_store(|s| s.spec.postgres.image = "postgres:18".into());
        world.settle();
        assert_eq!(uids(&world), before);
        (
            world.observed.residency.policy,
            world.observed.topology.regions,
        ) = (policy, regions);
        sync_region_labels(&mut world);
        world.settle();
        assert!(uids(&world).iter().all(|uid| !before.contains(uid)));
        assert_eq!(world.condition(conditions::READY).0, "True");
    }
}

/// A Region has one wrong character, but no node has moved.
#[test]
fn typo_in_region_stops_nothing_and_store_recovers_after_fix() {
    let mut world = spread_world();
    let before = (pod_names(&world), 3);
    let correct_regions = world.observed.topology.regions.clone();
    for region in &mut world.observed.topology.regions {
        let mut mistyped = (**region).clone();
        for value in mistyped.spec.nodes.labels.values_mut() {
            *value = value.replace("us-west", "uswest");
        }
        *region = Arc::new(mistyped);
    }
    sync_region_labels(&mut world);
    reconcile(&mut world);
    advance_time(&mut world, EnforcementLimits::default().grace * 3);
    world.settle();
    assert_eq!(pod_names(&world).len(), 3);
    let (status, _, message) = world.condition(conditions::RESIDENT);
    assert_eq!(status, "Unknown");
    assert_eq!(
        message,
        "consumers-1 is bound to node w1, which matches no Region; consumers-2 is bound to node w2, which matches no Region; running \
         instances are not stopped, and no new instances are placed in an unverified location"
    );
    // The primary dies in the meantime. A standby takes over, and the old primary's pod matches no
    // node.
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != "consumers-1");
    world.settle();
    assert_eq!(primary_name(&world), "consumers-2");
    assert_eq!(node_of(&world, "consumers-1"), None);
    world.observed.topology.regions = correct_regions;
    sync_region_labels(&mut world);
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
    assert_eq!(node_of(&world, "consumers-1").as_deref(), Some("w1"));
    assert_eq!(
        (pod_names(&world), world.observed.workload.pvcs.len()),
        before
    );
}

/// The operator has just reached its rate limit for stopping stores.
#[test]
fn rate_limited_store_keeps_running_until_stop_is_confirmed() {
    let mut world = World::new(&[("us-west", 1)]);
    world.local_volumes = true;
    world.settle();
    relabel(&mut world, "w1", "eu-central");
    assert_eq!(world.plan().stop_mode, Some(StopMode::RateLimited));
    world.observed.residency.stop_deferred = true;
    for _ in 0..3 {
        reconcile(&mut world);
        advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
    }
    assert_eq!(pod_names(&world).len(), 1);
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    let (_, reason, message) = world.condition(conditions::RESIDENT);
    assert_eq!(reason, reasons::OUTSIDE);
    // The pod fails a probe in the meantime.
    let ready = world.observed.workload.pods[0].status.take();
    assert_eq!(world.plan().stop_mode, Some(StopMode::RateLimited));
    assert!(event_notes(&world, reasons::FENCED).is_empty());
    world.observed.workload.pods[0].status = ready;
    let token = message.rsplit('=').next().unwrap().to_owned();
    world.update_store(|s| {
        drop(
            s.annotations_mut()
                .insert(labels::STOP_OUTSIDE.into(), token),
        );
    });
    assert_eq!(world.plan().stop_mode, Some(StopMode::Immediate));
    // The confirmation is consumed once. After that, the store holds a permit from the rate
    // limiter.
    reconcile(&mut world);
    world.observed.residency.stop_deferred = false;
    advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
    reconcile(&mut world);
    assert_eq!(node_of(&world, "consumers-1"), None);
}
