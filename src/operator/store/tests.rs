//! Tests the store planner by executing its plans against an in-memory cluster, including crashes
//! between steps.

mod attest;
mod cases;
mod clusters;
mod corpus;
mod declared;
mod drift;
mod external;
mod failover;
mod finalizer;
mod in_force;
mod pods;
mod pooler;
mod released;
mod residency;
mod rotation;
mod spare_copy;
mod storage;
mod tolerate;
mod volumes;
mod world;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use proptest::prelude::*;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::step::{Object, Step};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use world::{NOW, World, node, policy, sample, store};

#[test]
fn a_store_comes_up_as_specified_and_is_then_left_alone() {
    let mut world = sample();
    world.settle();
    let (status, reason, message) = world.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", reasons::AS_SPECIFIED),
        "{message}"
    );
    assert_eq!(
        message,
        "3/3 instances ready; the primary is consumers-1 in region us-west"
    );
    assert_eq!(world.condition(conditions::RESIDENT).0, "True");
    assert_eq!(world.condition(conditions::DURABLE).0, "True");
    assert!(world.plan().steps.is_empty());
    let zones: Vec<_> = world
        .seen
        .claims
        .iter()
        .map(|c| c.labels()[labels::ZONE].clone())
        .collect();
    assert_eq!(zones, ["a", "b", "a"]);
}

/// If the operator crashes after any step of the first plan, the next operator process converges to
/// the same state.
#[test]
fn a_crash_after_any_step_leaks_and_loses_nothing() {
    let mut reference = sample();
    reference.settle();
    let steps = sample().plan().steps.len();
    assert!(steps > 15, "{steps}");
    for k in 0..=steps {
        let mut world = sample();
        let plan = world.plan();
        for step in plan.steps.iter().take(k) {
            world.execute(step);
        }
        world.settle();
        assert_eq!(world.digest(), reference.digest(), "crashed after step {k}");
        assert_eq!(
            world.seen.store.status.as_ref().unwrap().primary.as_deref(),
            Some("consumers-1")
        );
    }
}

#[test]
fn a_forbidden_region_is_refused_in_words_and_nothing_is_made() {
    let mut world = World::new(&[("us-west", 1), ("eu-central", 1)]);
    let plan = world.plan();
    assert!(plan.steps.is_empty());
    world.say(&plan);
    let (status, reason, message) = world.condition(conditions::STALLED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", reasons::REGION_NOT_PERMITTED)
    );
    assert_eq!(
        message,
        "region eu-central is not permitted for Standby by ResidencyPolicy records (basis Policy: Records policy 12); permitted for Standby: us-east, us-west"
    );
}

#[test]
fn a_missing_policy_permits_nothing_but_takes_nothing_down() {
    let mut world = sample();
    world.seen.policy = None;
    assert!(world.plan().steps.is_empty());
    let mut world = sample();
    world.settle();
    world.seen.policy = None;
    let plan = world.plan();
    assert!(plan.steps.is_empty());
    world.say(&plan);
    assert_eq!(
        world.condition(conditions::STALLED).1,
        reasons::POLICY_NOT_FOUND
    );
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
}

#[test]
fn a_region_added_unlawfully_to_a_running_store_stops_nothing() {
    let mut world = sample();
    world.settle();
    let before = world.digest();
    let spec = store(&[("us-west", 2), ("us-east", 1), ("eu-central", 1)]).spec;
    world.store(|s| s.spec = spec);
    // The primary's pod is lost at the same time, and must be recreated despite the invalid spec.
    world.seen.pods.retain(|p| p.name_any() != "consumers-1");
    world.settle();
    assert_eq!(world.digest(), before);
    assert_eq!(
        world.condition(conditions::STALLED).1,
        reasons::REGION_NOT_PERMITTED
    );
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
}

#[test]
fn without_a_lawful_node_the_store_waits_and_says_so() {
    let mut world = sample();
    world.seen.nodes.retain(|n| n.name != "e1");
    world.settle();
    let (_, reason, message) = world.condition(conditions::READY);
    assert_eq!(reason, reasons::NO_LAWFUL_NODE);
    assert_eq!(
        message,
        "2/3 instances ready; 1 instance(s) waiting for a node in region us-east: no node is verified to be in that region; the \
         operator does not fall back to another region"
    );
    world.seen.nodes.push(node("e2", "us-east", "a"));
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

/// Makes the Regions also match on the node's provider ID, which a pod's node affinity cannot
/// express.
fn by_provider(world: &mut World) {
    for region in &mut world.seen.regions {
        let mut new = (**region).clone();
        new.spec.nodes.provider_id_prefix = Some("cloud://".into());
        *region = Arc::new(new);
    }
    for node in &mut world.seen.nodes {
        node.provider_id = Some(format!("cloud://{}", node.name));
    }
}

/// Covers clusters where the operator cannot label nodes, or where an autoscaler adds no node for
/// an unknown label.
#[test]
fn where_labels_say_it_all_no_stamp_is_needed() {
    let mut world = sample();
    for node in &mut world.seen.nodes {
        node.labels.remove(labels::NODE_REGION);
    }
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn a_node_without_the_stamp_takes_nothing_where_labels_do_not_say_it_all() {
    let mut world = sample();
    by_provider(&mut world);
    for node in &mut world.seen.nodes {
        node.labels.remove(labels::NODE_REGION);
    }
    let plan = world.plan();
    assert!(plan.steps.is_empty());
    world.say(&plan);
    assert_eq!(
        world.condition(conditions::READY).1,
        reasons::NO_LAWFUL_NODE
    );
}

/// Otherwise all instances of a region could land permanently on the first node that gets the
/// verified region label.
#[test]
fn nothing_is_placed_while_a_regions_nodes_are_being_stamped() {
    let mut world = sample();
    by_provider(&mut world);
    world.seen.nodes[1].labels.remove(labels::NODE_REGION);
    let plan = world.plan();
    assert!(plan.steps.is_empty(), "{:?}", plan.steps);
    world.say(&plan);
    let (_, reason, message) = world.condition(conditions::READY);
    assert_eq!(reason, reasons::NO_LAWFUL_NODE);
    assert!(
        message.contains("do not have the verified region label yet"),
        "{message}"
    );

    // An unschedulable node does not block placement on the others.
    world.seen.nodes[1].usable = false;
    assert!(!world.plan().steps.is_empty());

    world.seen.nodes[1].usable = true;
    let stamp = (labels::NODE_REGION.to_owned(), "us-west".to_owned());
    world.seen.nodes[1].labels.extend([stamp]);
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn a_lost_pod_comes_back_on_its_volume_and_an_evicted_one_is_replaced() {
    let mut world = sample();
    world.settle();
    let before = world.digest();
    let claims: Vec<_> = world.seen.claims.iter().map(ResourceExt::uid).collect();
    world.seen.pods.retain(|p| p.name_any() != "consumers-2");
    let evicted = world.seen.pods.last_mut().unwrap();
    assert_eq!(evicted.name_any(), "consumers-3");
    evicted.status.as_mut().unwrap().phase = Some("Failed".into());
    world.settle();
    assert_eq!(world.digest(), before);
    assert_eq!(
        claims,
        world
            .seen
            .claims
            .iter()
            .map(ResourceExt::uid)
            .collect::<Vec<_>>()
    );
}

#[test]
fn a_pod_that_was_killed_does_not_wait_for_the_kubelets_pauses() {
    // Columns: waiting reason, pod age in seconds, run time in seconds, exit code, and whether the
    // pod is replaced.
    let cases = [
        ("CrashLoopBackOff", 60, 5, 137, true),
        ("CrashLoopBackOff", 59, 5, 137, false),
        ("CrashLoopBackOff", 60, 4, 137, false),
        ("CrashLoopBackOff", 500, 400, 1, false),
        ("ContainerCreating", 500, 400, 137, false),
    ];
    for (reason, age, ran, code, due) in cases {
        let mut world = sample();
        world.settle();
        let at = |s: i64| json!(jiff::Timestamp::from_second(1_800_000_000 + s).unwrap());
        let status = json!({
            "phase": "Running",
            "containerStatuses": [{
                "name": "postgres", "image": "i", "imageID": "i", "ready": false, "restartCount": 2,
                "state": {"waiting": {"reason": reason}},
                "lastState": {"terminated": {"exitCode": code, "startedAt": at(age - ran), "finishedAt": at(age)}},
            }],
        });
        let pod = world.seen.pods.last_mut().unwrap();
        pod.status = Some(serde_json::from_value(status).unwrap());
        pod.metadata.creation_timestamp = Some(serde_json::from_value(at(0)).unwrap());
        let uid = pod.uid().unwrap();
        let deleted =
            world.plan().steps.iter().any(
                |s| matches!(s, Step::Delete { object: Object::Pod, uid: u, .. } if *u == uid),
            );
        assert_eq!(deleted, due, "{reason}, {age} s, {ran} s, {code}");
    }
}

#[test]
fn a_new_image_is_rolled_out_one_at_a_time_with_the_primary_last() {
    let mut world = sample();
    world.settle();
    world.store(|s| s.spec.postgres.image = "postgres:17.9".into());
    let mut order = Vec::new();
    for _ in 0..10 {
        let plan = world.plan();
        for step in &plan.steps {
            if let Step::Delete { name, .. } = step {
                order.push(name.clone());
            }
            world.execute(step);
        }
        world.run_pods();
    }
    assert_eq!(order, ["consumers-2", "consumers-3", "consumers-1"]);
}

#[test]
fn a_bad_image_costs_one_standby() {
    let mut world = sample();
    world.settle();
    world.store(|s| s.spec.postgres.image = "no:such".into());
    for step in world.plan().steps {
        world.execute(&step);
    }
    // The replacement never becomes ready.
    for step in world.plan().steps {
        world.execute(&step);
    }
    assert!(world.plan().steps.is_empty(), "{:?}", world.plan().steps);
    world.store(|s| s.spec.postgres.image = "postgres:17".into());
    assert_eq!(
        world.plan().steps.len(),
        1,
        "the bad pod is replaced though it isn't ready"
    );
}

#[test]
fn shrinking_removes_the_instance_and_keeps_its_volume() {
    let mut world = sample();
    world.settle();
    let spec = store(&[("us-west", 2)]).spec;
    world.store(|s| s.spec = spec);
    world.settle();
    assert_eq!(world.seen.pods.len(), 2);
    assert_eq!(world.seen.claims.len(), 3);
    assert!(
        world
            .digest()
            .iter()
            .all(|d| !d.contains("consumers-3") || d.starts_with("claim")),
        "{:?}",
        world.digest()
    );
    let spec = store(&[("us-west", 2), ("us-east", 1)]).spec;
    world.store(|s| s.spec = spec);
    world.settle();
    assert_eq!(world.seen.pods.len(), 3, "scaling up reuses the retained PVC");
    assert_eq!(world.seen.claims.len(), 3);
}

#[test]
fn nobody_is_retired_before_the_successor_is_there() {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    // Move the second instance to us-east, which has no node.
    world.seen.nodes.retain(|n| n.name != "e1");
    let spec = store(&[("us-west", 1), ("us-east", 1)]).spec;
    world.store(|s| s.spec = spec);
    world.settle();
    assert_eq!(world.seen.pods.len(), 2, "the standby stays until its replacement is ready");
    world.seen.nodes.push(node("e2", "us-east", "a"));
    world.settle();
    let names: Vec<String> = world.seen.pods.iter().map(ResourceExt::name_any).collect();
    assert_eq!(names, ["consumers-1", "consumers-3"]);
}

#[test]
fn a_primary_whose_region_is_not_asked_for_stays_in_its_store() {
    let mut world = World::new(&[("us-west", 2), ("us-east", 1)]);
    world.seen.policy = Some(policy(&["us-west", "us-east"], &["us-west", "us-east"]));
    world.settle();
    // No instance in us-east may become the primary.
    world.seen.policy = Some(policy(&["us-west"], &["us-west", "us-east"]));
    let spec = store(&[("us-east", 2)]).spec;
    world.store(|s| s.spec = spec);
    world.seen.pods.retain(|p| p.name_any() != "consumers-1");
    world.settle();
    assert!(
        world
            .seen
            .pods
            .iter()
            .any(|p| p.name_any() == "consumers-1"),
        "the primary's pod is recreated"
    );
    assert!(world.seen.secrets.contains_key("consumers-1-tls"));
    let (status, _, message) = world.condition(conditions::READY);
    assert_eq!(status, "False");
    assert!(
        message.contains(
            "primary consumers-1 is in region us-west, which is not in the store's placement"
        ),
        "{message}"
    );
}

#[test]
fn a_primary_in_a_region_no_longer_permitted_for_one_is_said_and_not_made_again() {
    let mut world = World::new(&[("us-west", 1), ("us-east", 1)]);
    world.settle();
    // No instance is in a region that permits a primary any longer.
    world.seen.policy = Some(policy(&["eu-central"], &["us-west", "us-east"]));
    world.settle();
    assert_eq!(world.condition(conditions::RESIDENT).0, "False");
    let instances = world.seen.store.status.as_ref().unwrap().instances.clone();
    let may: Vec<_> = instances.iter().map(|i| i.may_be_primary).collect();
    assert_eq!(
        may,
        [Some(true), Some(false)],
        "failover eligibility follows the previous policy"
    );
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    world.seen.pods.retain(|p| p.name_any() != "consumers-1");
    world.settle();
    assert!(
        world
            .seen
            .pods
            .iter()
            .all(|p| p.name_any() != "consumers-1")
    );
}

/// The reconciliation is interrupted right after the primary is recorded, and then its region loses
/// all nodes.
#[test]
fn a_primary_on_record_that_was_never_made_is_not_made_where_none_may_be() {
    let mut world = World::new(&[("us-west", 1), ("us-east", 1)]);
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
        if matches!(step, Step::RecordPrimary { .. }) {
            break;
        }
    }
    world.seen.nodes.retain(|n| !n.name.starts_with('w'));
    for _ in 0..5 {
        let plan = world.plan();
        for step in &plan.steps {
            world.execute(step);
        }
        world.run_pods();
    }
    assert!(
        world.seen.claims.is_empty() && world.seen.pods.is_empty(),
        "{:?}",
        world.digest()
    );
    world.seen.nodes.push(node("w9", "us-west", "a"));
    world.settle();
    let status = world.seen.store.status.clone().unwrap();
    let primary = status.primary.unwrap();
    let claim = world
        .seen
        .claims
        .iter()
        .find(|c| c.name_any() == primary)
        .unwrap();
    assert_eq!(claim.labels()[labels::REGION], "us-west");
}

#[test]
fn a_bad_image_is_mended_though_another_pod_hangs_on_a_dead_node() {
    let mut world = sample();
    world.settle();
    world.store(|s| s.spec.postgres.image = "no:such".into());
    for _ in 0..2 {
        for step in world.plan().steps {
            world.execute(&step);
        }
    }
    let stuck = world
        .seen
        .pods
        .iter_mut()
        .find(|p| p.name_any() == "consumers-3")
        .unwrap();
    stuck.metadata.deletion_timestamp = Some(Time(NOW));
    world.store(|s| s.spec.postgres.image = "postgres:17".into());
    let steps = world.plan().steps;
    assert!(
        matches!(&steps[..], [Step::Delete { name, .. }] if name == "consumers-2"),
        "{steps:?}"
    );
}

#[test]
fn in_a_namespace_that_is_being_deleted_nothing_is_made_again() {
    let mut world = sample();
    world.settle();
    world.seen.namespace_ending = true;
    world.seen.pods.clear();
    assert!(world.plan().steps.is_empty());
}

#[test]
fn a_pause_leaves_everything_alone() {
    let mut world = sample();
    world.store(|s| {
        s.annotations_mut()
            .insert(labels::PAUSE.into(), "true".into());
    });
    assert!(world.plan().steps.is_empty());
}

#[test]
fn a_service_changed_by_hand_is_mended_and_endpoints_are_not_touched() {
    let mut world = sample();
    world.settle();
    for ((kind, _), object) in &mut world.seen.children {
        match kind {
            super::child_kinds::ChildKind::Service => {
                object.data["spec"]["ports"][0]["port"] = json!(1);
            }
            super::child_kinds::ChildKind::EndpointSlice => {
                object.data["endpoints"] = json!([{ "addresses": ["198.18.0.1"] }]);
            }
            _ => {}
        }
    }
    let plan = world.plan();
    assert_eq!(
        plan.steps.len(),
        5,
        "{:?}",
        plan.steps
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
    );
    assert!(
        plan.steps
            .iter()
            .all(|s| matches!(s, Step::Update(super::child_kinds::ChildKind::Service, _)))
    );
}

#[test]
fn several_have_a_witness_and_what_it_holds_is_left_alone() {
    let witness = (
        super::child_kinds::ChildKind::ConfigMap,
        "consumers-witness".to_owned(),
    );
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    let object = world.seen.children.get_mut(&witness).unwrap();
    assert_eq!(object.data.get("data"), None, "created without data");
    object.data["data"] = json!({ "register": "{}" });
    object.labels_mut().clear();
    let plan = world.plan();
    let [Step::Update(_, update)] = plan.steps.as_slice() else {
        panic!("expected only an update that restores the labels");
    };
    assert_eq!(update.data.get("data"), None);
    // With a third instance the witness stays, because it may vote until the instances remove it
    // from the configuration.
    world.store(|s| s.spec.placement = store(&[("us-west", 2), ("us-east", 1)]).spec.placement);
    world.settle();
    assert!(world.seen.children.contains_key(&witness));
    // Three instances also get a witness: after a scale-down to two, neither could continue without
    // the other.
    for (shape, has) in [(vec![("us-west", 3)], true), (vec![("us-west", 1)], false)] {
        let mut world = World::new(&shape);
        world.settle();
        assert_eq!(world.seen.children.contains_key(&witness), has);
    }
}

#[test]
fn pods_are_restricted_and_placed_by_the_stamp() {
    let mut world = sample();
    world.settle();
    for pod in &world.seen.pods {
        let spec = pod.spec.as_ref().unwrap();
        let security = spec.security_context.as_ref().unwrap();
        assert_eq!(security.run_as_non_root, Some(true));
        assert_eq!(
            security.seccomp_profile.as_ref().unwrap().type_,
            "RuntimeDefault"
        );
        for container in spec
            .containers
            .iter()
            .chain(spec.init_containers.iter().flatten())
        {
            let security = container.security_context.as_ref().unwrap();
            assert_eq!(security.read_only_root_filesystem, Some(true));
            assert_eq!(security.allow_privilege_escalation, Some(false));
            assert_eq!(
                security.capabilities.as_ref().unwrap().drop.as_deref(),
                Some(&["ALL".to_owned()][..])
            );
        }
        let affinity =
            serde_json::to_string(&spec.affinity.as_ref().unwrap().node_affinity).unwrap();
        assert!(
            affinity.contains("requiredDuringScheduling") && affinity.contains(labels::NODE_REGION),
            "{affinity}"
        );
    }
}

const REGIONS: [&str; 3] = ["eu-central", "us-east", "us-west"];

fn subset() -> impl Strategy<Value = Vec<&'static str>> {
    proptest::sample::subsequence(&REGIONS, 0..=3)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    /// For any sequence of edits, no pod or PVC is created in a region that the current policy
    /// forbids, and the reconciliation converges.
    #[test]
    fn nothing_is_ever_made_outside(
        edits in proptest::collection::vec((subset(), subset(), proptest::collection::vec((0..3usize, 1..3i32), 1..3), subset()), 1..4),
    ) {
        let mut world = sample();
        for (primary, standby, placement, usable) in edits {
            world.seen.policy = Some(policy(&primary, &standby));
            let placement: BTreeMap<&str, i32> = placement.into_iter().map(|(r, n)| (REGIONS[r], n)).collect();
            let placement: Vec<(&str, i32)> = placement.into_iter().collect();
            let spec = store(&placement).spec;
            world.store(|s| s.spec = spec);
            for node in &mut world.seen.nodes {
                node.usable = usable.iter().any(|r| node.labels[labels::NODE_REGION] == *r);
            }
            let total: i32 = placement.iter().map(|(_, n)| n).sum();
            for _ in 0..30 {
                let plan = world.plan();
                for step in &plan.steps {
                    if let Step::Create(Object::Pod | Object::Claim, value) = step {
                        let region = value["metadata"]["labels"][labels::REGION].as_str().unwrap();
                        let permitted = if total > 1 { &standby } else { &primary };
                        prop_assert!(permitted.contains(&region), "{} in {}", step, region);
                        let affinity = value["spec"]["affinity"].to_string();
                        let elsewhere = REGIONS.iter().filter(|r| **r != region).any(|r| affinity.contains(&format!("\"{r}\"")));
                        prop_assert!(!elsewhere);
                    }
                    world.execute(step);
                }
                world.say(&plan);
                world.run_pods();
            }
            let left = world.plan().steps;
            prop_assert!(left.is_empty(), "{:?}", left.iter().map(ToString::to_string).collect::<Vec<_>>());
        }
    }
}

/// The workflow's requests must be closed first. Until then, the store is reconciled as if it were
/// not deleted.
#[test]
fn a_store_that_keeps_requests_serves_until_their_workflow_is_gone() {
    let mut world = sample();
    world.settle();
    let before = world.digest();
    world.store(|s| s.metadata.deletion_timestamp = Some(Time(NOW)));
    world.seen.keeps = vec!["consumers".into()];
    world.seen.pods.retain(|p| p.name_any() != "consumers-2");
    world.settle();
    assert_eq!(world.digest(), before);
    let (status, reason, message) = world.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::REQUESTS_OPEN)
    );
    assert!(message.ends_with("delete RightsWorkflow consumers first"));
    world.seen.keeps.clear();
    let steps = world.plan().steps;
    assert!(matches!(steps.last(), Some(Step::RemoveFinalizer)));
}
