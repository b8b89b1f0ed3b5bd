//! Tests the store planner by executing its plans against an in-memory cluster, including crashes
//! between steps.

pub(crate) mod attest;
mod ca_rotation;
mod cached_check;
mod clusters;
mod corpus;
mod declared;
mod drift;
mod external;
mod failover;
mod finalizer;
mod node_drains;
mod outages;
mod ownership;
mod pending_changes;
mod pods;
mod pooler;
mod production_settings;
mod randomized;
mod released;
mod removed_clusters;
mod residency;
mod rolling_update;
mod storage;
mod temporary_standby;
mod tolerated_violations;
mod upgrade;
mod volumes;
mod without_node_labels;
mod workload_identity;
mod world;
mod zones;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use proptest::prelude::*;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::step::{ObjectKind, Step};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use world::{NOW, World, node, policy, sample_world, store};

#[test]
fn new_store_becomes_ready_and_needs_no_further_steps() {
    let mut world = sample_world();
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
        .observed
        .workload
        .pvcs
        .iter()
        .map(|c| c.labels()[labels::ZONE].clone())
        .collect();
    assert_eq!(zones, ["a", "b", "a"]);
}

/// If the operator crashes after any step of the first plan, the next operator process converges to
/// the same state.
#[test]
fn converges_after_crash_at_any_step() {
    let mut reference = sample_world();
    reference.settle();
    let steps = sample_world().plan().steps.len();
    assert!(steps > 15, "{steps}");
    for k in 0..=steps {
        let mut world = sample_world();
        let plan = world.plan();
        for step in plan.steps.iter().take(k) {
            world.execute(step);
        }
        world.settle();
        assert_eq!(
            world.snapshot(),
            reference.snapshot(),
            "crashed after step {k}"
        );
        assert_eq!(
            world
                .observed
                .store
                .status
                .as_ref()
                .unwrap()
                .primary
                .as_deref(),
            Some("consumers-1")
        );
    }
}

#[test]
fn rejects_forbidden_region_and_creates_nothing() {
    let mut world = World::new(&[("us-west", 1), ("eu-central", 1)]);
    let plan = world.plan();
    assert!(plan.steps.is_empty());
    world.write_status(&plan);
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
fn missing_policy_stalls_store_without_stopping_it() {
    let mut world = sample_world();
    world.observed.residency.policy = None;
    assert!(world.plan().steps.is_empty());
    let mut world = sample_world();
    world.settle();
    world.observed.residency.policy = None;
    let plan = world.plan();
    assert!(plan.steps.is_empty());
    world.write_status(&plan);
    assert_eq!(
        world.condition(conditions::STALLED).1,
        reasons::POLICY_NOT_FOUND
    );
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
}

#[test]
fn adding_forbidden_region_keeps_store_running() {
    let mut world = sample_world();
    world.settle();
    let before = world.snapshot();
    let spec = store(&[("us-west", 2), ("us-east", 1), ("eu-central", 1)]).spec;
    world.update_store(|s| s.spec = spec);
    // The primary's pod is lost at the same time, and must be recreated despite the invalid spec.
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != "consumers-1");
    world.settle();
    assert_eq!(world.snapshot(), before);
    assert_eq!(
        world.condition(conditions::STALLED).1,
        reasons::REGION_NOT_PERMITTED
    );
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
}

#[test]
fn waits_for_eligible_node_and_reports_it() {
    let mut world = sample_world();
    world.observed.topology.nodes.retain(|n| n.name != "e1");
    world.settle();
    let (_, reason, message) = world.condition(conditions::READY);
    assert_eq!(reason, reasons::NO_LAWFUL_NODE);
    assert_eq!(
        message,
        "2/3 instances ready; 1 instance(s) waiting for a node in region us-east: no node is verified to be in that region; the \
         operator does not fall back to another region"
    );
    world
        .observed
        .topology
        .nodes
        .push(node("e2", "us-east", "a"));
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

/// Makes the Regions also match on the node's provider ID, which a pod's node affinity cannot
/// express.
fn require_provider_id(world: &mut World) {
    for region in &mut world.observed.topology.regions {
        let mut new = (**region).clone();
        new.spec.nodes.provider_id_prefix = Some("cloud://".into());
        *region = Arc::new(new);
    }
    for node in world.observed.topology.nodes.iter_mut() {
        node.provider_id = Some(format!("cloud://{}", node.name));
    }
}

/// Covers clusters where the operator cannot label nodes, or where an autoscaler adds no node for
/// an unknown label.
#[test]
fn region_label_is_optional_if_region_matches_on_labels_only() {
    let mut world = sample_world();
    for node in world.observed.topology.nodes.iter_mut() {
        node.labels.remove(labels::NODE_REGION);
    }
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn region_label_is_required_if_region_matches_on_provider_id() {
    let mut world = sample_world();
    require_provider_id(&mut world);
    for node in world.observed.topology.nodes.iter_mut() {
        node.labels.remove(labels::NODE_REGION);
    }
    let plan = world.plan();
    assert!(plan.steps.is_empty());
    world.write_status(&plan);
    assert_eq!(
        world.condition(conditions::READY).1,
        reasons::NO_LAWFUL_NODE
    );
}

/// Otherwise all instances of a region could land permanently on the first node that gets the
/// verified region label.
#[test]
fn defers_placement_until_all_region_nodes_are_labeled() {
    let mut world = sample_world();
    require_provider_id(&mut world);
    world.observed.topology.nodes[1]
        .labels
        .remove(labels::NODE_REGION);
    let plan = world.plan();
    assert!(plan.steps.is_empty(), "{:?}", plan.steps);
    world.write_status(&plan);
    let (_, reason, message) = world.condition(conditions::READY);
    assert_eq!(reason, reasons::NO_LAWFUL_NODE);
    assert!(
        message.contains("do not have the verified region label yet"),
        "{message}"
    );

    // An unschedulable node does not block placement on the others.
    world.observed.topology.nodes[1].usable = false;
    assert!(!world.plan().steps.is_empty());

    world.observed.topology.nodes[1].usable = true;
    let region_label = (labels::NODE_REGION.to_owned(), "us-west".to_owned());
    world.observed.topology.nodes[1]
        .labels
        .extend([region_label]);
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn recreates_lost_and_evicted_pods_on_their_pvcs() {
    let mut world = sample_world();
    world.settle();
    let before = world.snapshot();
    let pvc_uids: Vec<_> = world
        .observed
        .workload
        .pvcs
        .iter()
        .map(ResourceExt::uid)
        .collect();
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != "consumers-2");
    let evicted = world.observed.workload.pods.last_mut().unwrap();
    assert_eq!(evicted.name_any(), "consumers-3");
    evicted.status.as_mut().unwrap().phase = Some("Failed".into());
    world.settle();
    assert_eq!(world.snapshot(), before);
    assert_eq!(
        pvc_uids,
        world
            .observed
            .workload
            .pvcs
            .iter()
            .map(ResourceExt::uid)
            .collect::<Vec<_>>()
    );
}

#[test]
fn replaces_killed_pod_instead_of_waiting_for_crash_loop_backoff() {
    // Columns: waiting reason, pod age in seconds, run time in seconds, exit code, and whether the
    // pod is replaced.
    let cases = [
        ("CrashLoopBackOff", 60, 5, 137, true),
        ("CrashLoopBackOff", 59, 5, 137, false),
        ("CrashLoopBackOff", 60, 4, 137, false),
        ("CrashLoopBackOff", 500, 400, 1, false),
        ("ContainerCreating", 500, 400, 137, false),
    ];
    for (reason, age, runtime, code, expect_replaced) in cases {
        let mut world = sample_world();
        world.settle();
        let at = |s: i64| json!(jiff::Timestamp::from_second(1_800_000_000 + s).unwrap());
        let status = json!({
            "phase": "Running",
            "containerStatuses": [{
                "name": "postgres", "image": "i", "imageID": "i", "ready": false, "restartCount": 2,
                "state": {"waiting": {"reason": reason}},
                "lastState": {"terminated": {"exitCode": code, "startedAt": at(age - runtime), "finishedAt": at(age)}},
            }],
        });
        let pod = world.observed.workload.pods.last_mut().unwrap();
        pod.status = Some(serde_json::from_value(status).unwrap());
        pod.metadata.creation_timestamp = Some(serde_json::from_value(at(0)).unwrap());
        let uid = pod.uid().unwrap();
        let deleted = world.plan().steps.iter().any(
            |s| matches!(s, Step::Delete { object: ObjectKind::Pod, uid: u, .. } if *u == uid),
        );
        assert_eq!(
            deleted, expect_replaced,
            "{reason}, {age} s, {runtime} s, {code}"
        );
    }
}

#[test]
fn scale_down_removes_instance_and_retains_its_pvc() {
    let mut world = sample_world();
    world.settle();
    let spec = store(&[("us-west", 2)]).spec;
    world.update_store(|s| s.spec = spec);
    world.settle();
    assert_eq!(world.observed.workload.pods.len(), 2);
    assert_eq!(world.observed.workload.pvcs.len(), 3);
    assert!(
        world
            .snapshot()
            .iter()
            .all(|d| !d.contains("consumers-3") || d.starts_with("pvc")),
        "{:?}",
        world.snapshot()
    );
    let spec = store(&[("us-west", 2), ("us-east", 1)]).spec;
    world.update_store(|s| s.spec = spec);
    world.settle();
    assert_eq!(
        world.observed.workload.pods.len(),
        3,
        "scaling up reuses the retained PVC"
    );
    assert_eq!(world.observed.workload.pvcs.len(), 3);
}

#[test]
fn keeps_surplus_instance_until_replacement_is_ready() {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    // Move the second instance to us-east, which has no node.
    world.observed.topology.nodes.retain(|n| n.name != "e1");
    let spec = store(&[("us-west", 1), ("us-east", 1)]).spec;
    world.update_store(|s| s.spec = spec);
    world.settle();
    assert_eq!(
        world.observed.workload.pods.len(),
        2,
        "the standby stays until its replacement is ready"
    );
    world
        .observed
        .topology
        .nodes
        .push(node("e2", "us-east", "a"));
    world.settle();
    let names: Vec<String> = world
        .observed
        .workload
        .pods
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    assert_eq!(names, ["consumers-1", "consumers-3"]);
}

#[test]
fn keeps_primary_in_unlisted_region_if_no_standby_can_take_over() {
    let mut world = World::new(&[("us-west", 2), ("us-east", 1)]);
    world.observed.residency.policy =
        Some(policy(&["us-west", "us-east"], &["us-west", "us-east"]));
    world.settle();
    // No instance in us-east may become the primary.
    world.observed.residency.policy = Some(policy(&["us-west"], &["us-west", "us-east"]));
    let spec = store(&[("us-east", 2)]).spec;
    world.update_store(|s| s.spec = spec);
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != "consumers-1");
    world.settle();
    assert!(
        world
            .observed
            .workload
            .pods
            .iter()
            .any(|p| p.name_any() == "consumers-1"),
        "the primary's pod is recreated"
    );
    assert!(world.observed.secrets.uids.contains_key("consumers-1-tls"));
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
fn reports_primary_in_forbidden_region_and_does_not_recreate_it() {
    let mut world = World::new(&[("us-west", 1), ("us-east", 1)]);
    world.settle();
    // No instance is in a region that permits a primary any longer.
    world.observed.residency.policy = Some(policy(&["eu-central"], &["us-west", "us-east"]));
    world.settle();
    assert_eq!(world.condition(conditions::RESIDENT).0, "False");
    let instances = world
        .observed
        .store
        .status
        .as_ref()
        .unwrap()
        .instances
        .clone();
    let eligibility: Vec<_> = instances.iter().map(|i| i.may_be_primary).collect();
    assert_eq!(
        eligibility,
        [Some(true), Some(false)],
        "failover eligibility follows the previous policy"
    );
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != "consumers-1");
    world.settle();
    assert!(
        world
            .observed
            .workload
            .pods
            .iter()
            .all(|p| p.name_any() != "consumers-1")
    );
}

/// The reconciliation is interrupted right after the primary is recorded, and then its region loses
/// all nodes.
#[test]
fn never_creates_recorded_primary_in_forbidden_region() {
    let mut world = World::new(&[("us-west", 1), ("us-east", 1)]);
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
        if matches!(step, Step::RecordPrimary { .. }) {
            break;
        }
    }
    world
        .observed
        .topology
        .nodes
        .retain(|n| !n.name.starts_with('w'));
    for _ in 0..5 {
        let plan = world.plan();
        for step in &plan.steps {
            world.execute(step);
        }
        world.run_pods();
    }
    assert!(
        world.observed.workload.pvcs.is_empty() && world.observed.workload.pods.is_empty(),
        "{:?}",
        world.snapshot()
    );
    world
        .observed
        .topology
        .nodes
        .push(node("w9", "us-west", "a"));
    world.settle();
    let status = world.observed.store.status.clone().unwrap();
    let primary = status.primary.unwrap();
    let pvc = world
        .observed
        .workload
        .pvcs
        .iter()
        .find(|c| c.name_any() == primary)
        .unwrap();
    assert_eq!(pvc.labels()[labels::REGION], "us-west");
}

#[test]
fn recreates_nothing_in_terminating_namespace() {
    let mut world = sample_world();
    world.settle();
    world.observed.blockers.namespace_terminating = true;
    world.observed.workload.pods.clear();
    assert!(world.plan().steps.is_empty());
}

#[test]
fn paused_store_plans_no_steps() {
    let mut world = sample_world();
    world.update_store(|s| {
        s.annotations_mut()
            .insert(labels::PAUSE_RECONCILIATION.into(), "true".into());
    });
    assert!(world.plan().steps.is_empty());
}

#[test]
fn reverts_manual_service_changes_but_leaves_endpoints() {
    let mut world = sample_world();
    world.settle();
    for ((kind, _), object) in &mut world.observed.children {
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
fn creates_witness_for_multiple_instances_and_preserves_its_data() {
    let witness = (
        super::child_kinds::ChildKind::ConfigMap,
        "consumers-witness".to_owned(),
    );
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    let object = world.observed.children.get_mut(&witness).unwrap();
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
    world.update_store(|s| {
        s.spec.placement = store(&[("us-west", 2), ("us-east", 1)]).spec.placement;
    });
    world.settle();
    assert!(world.observed.children.contains_key(&witness));
    // Three instances also get a witness: after a scale-down to two, neither could continue without
    // the other.
    for (placement, has_witness) in [(vec![("us-west", 3)], true), (vec![("us-west", 1)], false)] {
        let mut world = World::new(&placement);
        world.settle();
        assert_eq!(world.observed.children.contains_key(&witness), has_witness);
    }
}

#[test]
fn pods_are_restricted_and_select_verified_region_label() {
    let mut world = sample_world();
    world.settle();
    for pod in &world.observed.workload.pods {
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
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// For any sequence of edits, no pod or PVC is created in a region that the current policy
    /// forbids, and the reconciliation converges.
    #[test]
    fn never_creates_pod_or_pvc_in_forbidden_region(
        edits in proptest::collection::vec((subset(), subset(), proptest::collection::vec((0..3usize, 1..3i32), 1..3), subset()), 1..4),
    ) {
        let mut world = sample_world();
        for (primary, standby, placement, usable) in edits {
            world.observed.residency.policy = Some(policy(&primary, &standby));
            let placement: BTreeMap<&str, i32> = placement.into_iter().map(|(r, n)| (REGIONS[r], n)).collect();
            let placement: Vec<(&str, i32)> = placement.into_iter().collect();
            let spec = store(&placement).spec;
            world.update_store(|s| s.spec = spec);
            for node in world.observed.topology.nodes.iter_mut() {
                node.usable = usable.iter().any(|r| node.labels[labels::NODE_REGION] == *r);
            }
            let total: i32 = placement.iter().map(|(_, n)| n).sum();
            for _ in 0..30 {
                let plan = world.plan();
                for step in &plan.steps {
                    if let Step::Create(ObjectKind::Pod | ObjectKind::Pvc, value) = step {
                        let region = value["metadata"]["labels"][labels::REGION].as_str().unwrap();
                        let permitted = if total > 1 { &standby } else { &primary };
                        prop_assert!(permitted.contains(&region), "{} in {}", step, region);
                        let affinity = value["spec"]["affinity"].to_string();
                        let selects_other_region = REGIONS.iter().filter(|r| **r != region).any(|r| affinity.contains(&format!("\"{r}\"")));
                        prop_assert!(!selects_other_region);
                    }
                    world.execute(step);
                }
                world.write_status(&plan);
                world.run_pods();
            }
            let remaining = world.plan().steps;
            prop_assert!(remaining.is_empty(), "{:?}", remaining.iter().map(ToString::to_string).collect::<Vec<_>>());
        }
    }
}

/// The workflow's requests must be closed first. Until then, the store is reconciled as if it were
/// not deleted.
#[test]
fn deleted_store_keeps_serving_until_its_workflow_is_deleted() {
    let mut world = sample_world();
    world.settle();
    let before = world.snapshot();
    world.update_store(|s| s.metadata.deletion_timestamp = Some(Time(NOW)));
    world.observed.blockers.workflows = vec!["consumers".into()];
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != "consumers-2");
    world.settle();
    assert_eq!(world.snapshot(), before);
    let (status, reason, message) = world.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::REQUESTS_OPEN)
    );
    assert!(message.ends_with("when RightsWorkflow consumers has been deleted"));
    world.observed.blockers.workflows.clear();
    let steps = world.plan().steps;
    assert!(matches!(steps.last(), Some(Step::RemoveFinalizer)));
}
