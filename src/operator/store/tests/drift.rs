//! Tests residency enforcement when a compliant store drifts into a violation: relabeled nodes,
//! narrowed policies and misplaced volumes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use proptest::prelude::*;

use super::super::lost_volumes::VolumeInfo;
use super::super::primary;
use super::super::report::{is_urgent, owned_fields, status_after_revocation};
use super::super::residency_violations::QUORUM_EXIT_TIMEOUT;
use super::super::step::{ObjectKind, Step};
use super::world::{World, node, policy, region, sample_world, volume_on_node};
use crate::topology::affected::{self, Topology};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::residency_policy::OnViolation;
use domicile_rules::residency::{NodeFacts, locate_node};

/// Returns a ready store with two instances in us-west and one in us-east, each on its own node
/// with a local volume. Any of them may be the primary.
pub(super) fn spread_world() -> World {
    let mut world = sample_world();
    world.local_volumes = true;
    world.observed.residency.policy =
        Some(policy(&["us-west", "us-east"], &["us-west", "us-east"]));
    world.settle();
    for (name, node_name) in [
        ("consumers-1", "w1"),
        ("consumers-2", "w2"),
        ("consumers-3", "e1"),
    ] {
        world
            .observed
            .workload
            .volumes
            .insert(name.into(), volume_on_node(node_name));
        let pods = world.observed.workload.pods.iter_mut();
        for pod in pods.filter(|p| p.name_any() == name) {
            pod.spec.as_mut().unwrap().node_name = Some(node_name.to_owned());
        }
    }
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
    world
}

/// Changes a node's topology label and updates the verified region labels.
pub(super) fn relabel(world: &mut World, name: &str, region_name: &str) {
    set_topology_label(world, name, region_name);
    sync_region_labels(world);
}

fn set_topology_label(world: &mut World, name: &str, region_name: &str) {
    let node = world
        .observed
        .topology
        .nodes
        .iter_mut()
        .find(|n| n.name == name);
    let labels = &mut node.unwrap().labels;
    labels.insert(labels::NODE_TOPOLOGY_REGION.into(), region_name.into());
}

/// Updates the nodes' verified region labels, as the topology controller does.
pub(super) fn sync_region_labels(world: &mut World) {
    for node in world.observed.topology.nodes.iter_mut() {
        let location = locate_node(
            node,
            world.observed.topology.regions.iter().map(AsRef::as_ref),
        );
        match location.region() {
            Some(region) => {
                let region = region.to_owned();
                node.labels.insert(labels::NODE_REGION.into(), region);
            }
            None => {
                node.labels.remove(labels::NODE_REGION);
            }
        }
    }
}

/// Runs one reconciliation, lets the instances react, and returns the descriptions of the steps.
pub(super) fn reconcile(world: &mut World) -> Vec<String> {
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
    }
    world.write_status(&plan);
    world.run_pods();
    plan.steps.iter().map(ToString::to_string).collect()
}

pub(super) fn advance_time(world: &mut World, duration: SignedDuration) {
    world.now += duration;
}

pub(super) fn node_of(world: &World, name: &str) -> Option<String> {
    let pod = world
        .observed
        .workload
        .pods
        .iter()
        .find(|p| p.name_any() == name)?;
    pod.spec.as_ref()?.node_name.clone()
}

pub(super) fn primary_name(world: &World) -> String {
    let status = world.observed.store.status.as_ref().unwrap();
    status.primary.clone().unwrap()
}

pub(super) fn pod_names(world: &World) -> BTreeSet<String> {
    world
        .observed
        .workload
        .pods
        .iter()
        .map(ResourceExt::name_any)
        .collect()
}

pub(super) fn name_set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|&n| n.to_owned()).collect()
}

pub(super) fn event_notes(world: &World, reason: &str) -> Vec<String> {
    let events = world.events.iter().filter(|(r, _)| r == reason);
    events.map(|(_, note)| note.clone()).collect()
}

#[test]
fn violation_is_urgent_until_the_instance_is_told_to_leave() {
    let urgent = |world: &World| is_urgent(&world.observed.store, &world.plan().draft.instances);
    let mut world = spread_world();
    assert!(!urgent(&world));
    relabel(&mut world, "w2", "eu-central");
    assert!(urgent(&world));
    let status = Arc::make_mut(&mut world.observed.store).status.as_mut();
    status.unwrap().instances[1].may_be_primary = Some(false);
    assert!(urgent(&world));
    reconcile(&mut world);
    assert!(!urgent(&world));
}

#[test]
fn stale_pod_does_not_revoke_eligibility_of_its_replacement() {
    let mut world = spread_world();
    relabel(&mut world, "w2", "eu-central");
    let mut current = (*world.observed.store).clone();
    current.status.as_mut().unwrap().instances[1].node = Some("w3".to_owned());
    let revoked = status_after_revocation(&current, &world.plan().draft, world.now);
    assert_eq!(revoked, None);
}

#[test]
fn revocation_changes_only_eligibility_and_its_reason() {
    let revoke = |w: &World| status_after_revocation(&w.observed.store, &w.plan().draft, w.now);
    let mut world = spread_world();
    assert_eq!(revoke(&world), None);
    relabel(&mut world, "w2", "eu-central");

    let mut revoked = revoke(&world).unwrap();
    let mut expected = owned_fields(world.observed.store.status.as_ref().unwrap());
    assert_eq!(expected.instances[1].name, "consumers-2");
    expected.instances[1].may_be_primary = Some(false);
    for kind in [conditions::READY, conditions::RESIDENT] {
        let condition = revoked.conditions.iter().find(|c| c.type_ == kind).unwrap();
        assert_eq!(condition.status, "False", "{kind}");
        assert_eq!(condition.reason, reasons::OUTSIDE, "{kind}");
        revoked.conditions.retain(|c| c.type_ != kind);
        expected.conditions.retain(|c| c.type_ != kind);
    }
    assert_eq!(revoked, expected);

    reconcile(&mut world);
    assert_eq!(revoke(&world), None);
}

#[test]
fn fences_standby_on_relabeled_node_and_replaces_it_in_region() {
    let mut world = spread_world();
    relabel(&mut world, "w2", "eu-central");
    // The violation is reported, and the instance is marked as leaving.
    let plan = world.plan();
    assert!(
        plan.requeue_after
            .is_some_and(|a| a <= QUORUM_EXIT_TIMEOUT.unsigned_abs())
    );
    reconcile(&mut world);
    let (status, reason, message) = world.condition(conditions::RESIDENT);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::OUTSIDE)
    );
    assert_eq!(
        message,
        "consumers-2 is on node w2: region eu-central is not permitted for Standby by ResidencyPolicy records (basis Policy: Records policy 12); permitted for Standby: us-east, us-west"
    );
    assert!(pod_names(&world).contains("consumers-2"));
    // The instance has left the quorum, so it is fenced before the grace period ends. A new
    // instance is then added.
    reconcile(&mut world);
    assert!(!pod_names(&world).contains("consumers-2"));
    assert_eq!(event_notes(&world, reasons::FENCED).len(), 1);
    world.settle();
    assert_eq!(
        pod_names(&world),
        name_set(&["consumers-1", "consumers-3", "consumers-4"])
    );
    assert_eq!(node_of(&world, "consumers-4").as_deref(), Some("w1"));
    let (_, reason, message) = world.condition(conditions::RESIDENT);
    assert_eq!(reason, reasons::FENCED);
    assert!(
        message.starts_with("PVC consumers-2 is retained on node w2: region eu-central"),
        "{message}"
    );
    assert!(
        world
            .observed
            .store
            .status
            .as_ref()
            .unwrap()
            .summary
            .as_deref()
            == Some("3/3"),
        "all instances are ready again"
    );
    // A user deletes the retained PVC.
    world
        .observed
        .workload
        .pvcs
        .retain(|c| c.name_any() != "consumers-2");
    world.observed.workload.volumes.remove("consumers-2");
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn single_instance_survives_label_reverted_within_grace_period() {
    let mut world = World::new(&[("us-west", 1)]);
    world.local_volumes = true;
    world.settle();
    let before = world.snapshot();
    relabel(&mut world, "w1", "eu-central");
    reconcile(&mut world);
    advance_time(&mut world, SignedDuration::from_millis(1900));
    reconcile(&mut world);
    assert_eq!(world.condition(conditions::RESIDENT).0, "False");
    relabel(&mut world, "w1", "us-west");
    advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
    world.settle();
    assert_eq!(world.snapshot(), before);
    assert_eq!(world.condition(conditions::RESIDENT).0, "True");
}

#[test]
fn violating_primary_switches_over_before_it_is_fenced() {
    let mut world = spread_world();
    let old = primary_name(&world);
    relabel(&mut world, "w1", "eu-central");
    reconcile(&mut world);
    assert!(
        pod_names(&world).contains(&old),
        "the primary gets time for a switchover"
    );
    world.settle();
    assert_ne!(primary_name(&world), old);
    assert!(!pod_names(&world).contains(&old));
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    let (_, _, message) = world.condition(conditions::RESIDENT);
    assert!(
        message.starts_with(
            "PVC consumers-1 is retained on node w1: region eu-central is not permitted"
        ) && message.ends_with(
            "(delete the PVC once it is no longer needed, or correct the policy or the node's region)"
        ),
        "{message}"
    );
}

#[test]
fn stops_store_without_permitted_node_but_keeps_last_pvc() {
    let mut world = World::new(&[("us-west", 1)]);
    world.local_volumes = true;
    let mut erasing = (*policy(&["us-west"], &["us-west"])).clone();
    erasing.spec.on_violation = OnViolation::FenceAndErase;
    world.observed.residency.policy = Some(Arc::new(erasing));
    world.settle();
    for name in ["w1", "w2"] {
        relabel(&mut world, name, "eu-central");
    }
    reconcile(&mut world);
    advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
    world.settle();
    assert_eq!(node_of(&world, "consumers-1"), None, "stopped");
    assert_eq!(world.condition(conditions::AVAILABLE).0, "False");
    assert_eq!(world.condition(conditions::RESIDENT).1, reasons::FENCED);
    assert_eq!(
        world.observed.workload.pvcs.len(),
        1,
        "the last copy is kept"
    );
    relabel(&mut world, "w1", "us-west");
    world.run_pods();
    world.settle();
    assert_eq!(node_of(&world, "consumers-1").as_deref(), Some("w1"));
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn fence_and_erase_deletes_pvc_once_another_copy_is_durable() {
    let mut world = spread_world();
    let mut erasing = (**world.observed.residency.policy.as_ref().unwrap()).clone();
    erasing.spec.on_violation = OnViolation::FenceAndErase;
    world.observed.residency.policy = Some(Arc::new(erasing));
    relabel(&mut world, "w2", "eu-central");
    reconcile(&mut world);
    // Nothing is erased while the primary lacks the standbys for durable commits.
    let set_durable = |world: &mut World, value: bool| {
        world.update_store(|s| {
            for entry in &mut s.status.as_mut().unwrap().instances {
                entry.durable = entry.durable.map(|_| value);
            }
        });
    };
    set_durable(&mut world, false);
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
    }
    assert!(!pod_names(&world).contains("consumers-2"));
    assert!(event_notes(&world, reasons::ERASED).is_empty());
    assert!(world.plan().steps.iter().all(|s| !matches!(
        s,
        Step::Delete {
            object: ObjectKind::Pvc,
            ..
        }
    )));
    set_durable(&mut world, true);
    world.settle();
    assert_eq!(event_notes(&world, reasons::ERASED).len(), 1);
    let pvcs = world
        .observed
        .workload
        .pvcs
        .iter()
        .map(ResourceExt::name_any);
    // The slot is free again, and the compliant replacement reuses it.
    let pvcs: BTreeSet<String> = pvcs.collect();
    assert_eq!(pvcs.len(), 3, "{pvcs:?}");
    assert_eq!(world.condition(conditions::READY).0, "True");
}

/// Kubernetes allows the grace period of a terminating pod to be shortened. The kubelet kills the
/// remaining processes when it expires.
#[test]
fn shortens_grace_period_of_terminating_violating_pod_once() {
    let mut world = spread_world();
    let mut terminating = world.observed.workload.pods.remove(0);
    let name = terminating.name_any();
    terminating.metadata.deletion_timestamp =
        Some(serde_json::from_value("2026-01-01T00:00:00Z".into()).unwrap());
    terminating.metadata.deletion_grace_period_seconds = Some(75);
    let node = terminating
        .spec
        .as_ref()
        .unwrap()
        .node_name
        .clone()
        .unwrap();
    world.observed.workload.pods.insert(0, terminating);
    let fenced = |world: &World| {
        let steps = world.plan().steps;
        steps
            .iter()
            .any(|s| matches!(s, Step::Fence { name: n, .. } if *n == name))
    };
    assert!(
        !fenced(&world),
        "a compliant pod keeps its full grace period"
    );
    relabel(&mut world, &node, "eu-central");
    reconcile(&mut world);
    advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
    assert!(fenced(&world));
    let pod = world
        .observed
        .workload
        .pods
        .iter_mut()
        .find(|p| p.name_any() == name)
        .unwrap();
    pod.metadata.deletion_grace_period_seconds = Some(2);
    assert!(!fenced(&world), "the pod is fenced only once");
}

/// Some storage systems keep blocks on nodes other than the one that uses the volume.
#[test]
fn volume_without_affinity_is_unverified_unless_class_is_annotated() {
    let mut world = spread_world();
    let without_affinity = |stays_in_region| VolumeInfo {
        stays_in_region,
        ..VolumeInfo::default()
    };
    world
        .observed
        .workload
        .volumes
        .insert("consumers-2".into(), without_affinity(false));
    world.settle();
    let (status, _, message) = world.condition(conditions::RESIDENT);
    assert_eq!(status, "Unknown");
    assert!(
        message.starts_with("the location of the volume of consumers-2 is unknown"),
        "{message}"
    );
    assert_eq!(world.condition(conditions::READY).0, "True");
    world
        .observed
        .workload
        .volumes
        .insert("consumers-2".into(), without_affinity(true));
    world.settle();
    assert_eq!(world.condition(conditions::RESIDENT).0, "True");
}

#[test]
fn abandons_volume_reachable_only_from_forbidden_nodes() {
    let mut world = spread_world();
    // The PVC was manually bound to a volume in a forbidden region, so its pod cannot be scheduled
    // in a permitted one.
    world
        .observed
        .workload
        .volumes
        .insert("consumers-2".into(), volume_on_node("c1"));
    let pods = world.observed.workload.pods.iter_mut();
    for pod in pods.filter(|p| p.name_any() == "consumers-2") {
        pod.spec.as_mut().unwrap().node_name = None;
        pod.status = None;
    }
    world.settle();
    assert_eq!(world.condition(conditions::RESIDENT).1, reasons::FENCED);
    assert_eq!(
        pod_names(&world),
        name_set(&["consumers-1", "consumers-3", "consumers-4"])
    );
}

#[test]
fn creates_no_pod_that_a_stale_region_label_would_attract() {
    let mut world = spread_world();
    let mut overlapping = (*region("us-west")).clone();
    overlapping.metadata.name = Some("twin".into());
    world.observed.topology.regions.push(Arc::new(overlapping));
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() == "consumers-1");
    let plan = world.plan();
    let steps: Vec<String> = plan.steps.iter().map(ToString::to_string).collect();
    assert!(
        !steps.iter().any(|s| s.contains("consumers-2"))
            && steps.iter().any(|s| s.contains("consumers-3")),
        "{steps:?}"
    );
    world.observed.topology.regions.pop();
    world.settle();
    assert_eq!(world.condition(conditions::READY).0, "True");
}

#[test]
fn unknown_location_stops_no_instance() {
    let mut world = spread_world();
    world.observed.topology.nodes.retain(|n| n.name != "w2");
    world
        .observed
        .workload
        .volumes
        .insert("consumers-3".into(), volume_on_node("gone"));
    let before = pod_names(&world);
    reconcile(&mut world);
    advance_time(&mut world, QUORUM_EXIT_TIMEOUT + QUORUM_EXIT_TIMEOUT);
    reconcile(&mut world);
    assert_eq!(pod_names(&world), before);
    let (status, _, message) = world.condition(conditions::RESIDENT);
    assert_eq!(status, "Unknown");
    assert_eq!(
        message,
        "consumers-2 is bound to node w2, which was not found; running instances are not stopped, and no new instances are placed in \
         an unverified location"
    );
}

#[derive(Clone, Debug)]
enum Drift {
    Relabel(usize, usize),
    ChangePolicy(Vec<&'static str>, Vec<&'static str>),
    OverlappingRegion(bool),
    KillPod(usize),
    Wait(u8),
}

const REGIONS: [&str; 3] = ["us-west", "us-east", "eu-central"];

fn drift_strategy() -> impl Strategy<Value = Drift> {
    let subset = || proptest::sample::subsequence(&REGIONS[..], 1..=3);
    prop_oneof![
        4 => (0..4usize, 0..4usize).prop_map(|(n, r)| Drift::Relabel(n, r)),
        2 => (subset(), subset()).prop_map(|(p, s)| Drift::ChangePolicy(p, s)),
        1 => any::<bool>().prop_map(Drift::OverlappingRegion),
        1 => (0..4usize).prop_map(Drift::KillPod),
        3 => (0..4u8).prop_map(Drift::Wait),
    ]
}

fn apply_drift(world: &mut World, drift: &Drift) {
    match drift {
        Drift::Relabel(n, r) => {
            let region_name = ["us-west", "us-east", "eu-central", "nowhere"][*r];
            let name = world.observed.topology.nodes[*n].name.clone();
            relabel(world, &name, region_name);
        }
        Drift::ChangePolicy(primary, standby) => {
            let mut new = (*policy(primary, standby)).clone();
            new.spec.on_violation = OnViolation::FenceAndErase;
            let old = world
                .observed
                .residency
                .policy
                .as_ref()
                .and_then(|p| p.metadata.generation);
            new.metadata.generation = Some(old.unwrap_or_default() + 1);
            world.observed.residency.policy = Some(Arc::new(new));
        }
        Drift::OverlappingRegion(present) => {
            world
                .observed
                .topology
                .regions
                .retain(|r| r.name_any() != "twin");
            if *present {
                let mut overlapping = (*region("us-east")).clone();
                overlapping.metadata.name = Some("twin".into());
                world.observed.topology.regions.push(Arc::new(overlapping));
            }
            sync_region_labels(world);
        }
        Drift::KillPod(n) => {
            if !world.observed.workload.pods.is_empty() {
                let n = n % world.observed.workload.pods.len();
                world.observed.workload.pods.remove(n);
            }
        }
        Drift::Wait(half_seconds) => advance_time(
            world,
            SignedDuration::from_millis(500 * i64::from(*half_seconds)),
        ),
    }
}

/// Returns the instances whose nodes have moved to a region that the current policy forbids.
fn violating_instances(world: &World) -> Vec<String> {
    let Some(policy) = &world.observed.residency.policy else {
        return vec![];
    };
    let regions = || world.observed.topology.regions.iter().map(AsRef::as_ref);
    let permissions = domicile_rules::residency::ResidencyPermissions::resolve(policy, regions());
    let leader = primary_name(world);
    let region_of = |name: &str| {
        let node: &NodeFacts = world
            .observed
            .topology
            .nodes
            .iter()
            .find(|n| n.name == name)?;
        locate_node(node, regions()).region().map(str::to_owned)
    };
    let data = |name: &str| {
        if name == leader {
            domicile_api::residency_policy::Data::Primary
        } else {
            domicile_api::residency_policy::Data::Standby
        }
    };
    let instances = pod_names(world).into_iter();
    instances
        .filter(|name| {
            let pod = world
                .observed
                .workload
                .pods
                .iter()
                .find(|p| p.name_any() == *name);
            let placed = pod.unwrap().labels()[labels::REGION].clone();
            node_of(world, name)
                .and_then(|node_name| region_of(&node_name))
                .is_some_and(|r| r != placed && !permissions.permits(data(name), &r))
        })
        .collect()
}

/// Returns the fingerprint with which the operator detects topology changes that affect the store.
fn topology_fingerprint(world: &World) -> u64 {
    let policies: Vec<_> = world.observed.residency.policy.iter().cloned().collect();
    let topology = Topology {
        regions: &world.observed.topology.regions,
        policies: &policies,
        nodes: &world.observed.topology.nodes,
        namespaces: &BTreeMap::new(),
    };
    let fingerprints =
        affected::store_fingerprints(&topology, std::slice::from_ref(&world.observed.store));
    *fingerprints.values().next().unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// Any topology change that alters the plan must alter the fingerprint. Otherwise the store
    /// would not be reconciled until the next resync.
    #[test]
    fn fingerprint_changes_whenever_topology_changes_the_plan(
        drifts in proptest::collection::vec(proptest::option::of(drift_strategy()), 1..8)
    ) {
        let mut world = spread_world();
        for drift in drifts {
            let (steps, before) = (world.plan().steps, topology_fingerprint(&world));
            let other_inputs = (world.now, pod_names(&world));
            match &drift {
                // The verified region labels are updated later, or never.
                None => sync_region_labels(&mut world),
                Some(Drift::Relabel(n, r)) => {
                    let name = world.observed.topology.nodes[*n].name.clone();
                    set_topology_label(&mut world, &name, ["us-west", "us-east", "eu-central", "nowhere"][*r]);
                }
                Some(drift) => apply_drift(&mut world, drift),
            }
            if (world.now, pod_names(&world)) == other_inputs && format!("{:?}", world.plan().steps) != format!("{steps:?}") {
                prop_assert_ne!(topology_fingerprint(&world), before, "{:?}", drift);
            }
            reconcile(&mut world);
        }
    }

    /// For any sequence of drifts, no instance violates the policy for longer than the grace period
    /// plus two reconciliations, no compliant instance is fenced, the primary's PVC is never
    /// deleted, and the reconciliation converges.
    #[test]
    fn fences_all_violating_and_no_compliant_instances(drifts in proptest::collection::vec(drift_strategy(), 1..8)) {
        let mut world = spread_world();
        for drift in &drifts {
            apply_drift(&mut world, drift);
            let before: Timestamp = world.now;
            for round in 0..6 {
                let violating = violating_instances(&world);
                // Use the reported primary with the highest term. The recorded primary catches up
                // during the reconciliation.
                let leader = primary::current(&world.observed.store).map(|l| l.name.to_owned());
                let event_count = world.events.len();
                let plan = world.plan();
                for step in &plan.steps {
                    if let Step::Delete { object: ObjectKind::Pvc, name, .. } = step {
                        prop_assert!(Some(name) != leader.as_ref(), "deleted the primary's PVC");
                    }
                    world.execute(step);
                }
                let fenced: Vec<String> = world.events[event_count..].iter()
                    .filter(|(reason, _)| reason == reasons::FENCED)
                    .map(|(_, note)| note.split(' ').next().unwrap().to_owned()).collect();
                for name in &fenced {
                    let volume = world.events.iter().any(|(_, n)| n.starts_with(&format!("{name} is being fenced because of a residency \
                         violation: the volume of")));
                    prop_assert!(violating.contains(name) || volume, "{name} was compliant: {:?}", world.events);
                }
                world.write_status(&plan);
                world.run_pods();
                if round == 1 {
                    advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
                }
                if world.now >= before + QUORUM_EXIT_TIMEOUT && round >= 3 {
                    prop_assert_eq!(violating_instances(&world), Vec::<String>::new(), "round {}", round);
                }
            }
        }
        for node in world.observed.topology.nodes.iter_mut() {
            node.usable = true;
        }
        advance_time(&mut world, QUORUM_EXIT_TIMEOUT);
        for _ in 0..30 {
            reconcile(&mut world);
        }
        let remaining = world.plan().steps;
        prop_assert!(remaining.is_empty(), "{:?}", remaining.iter().map(ToString::to_string).collect::<Vec<_>>());
    }
}

#[test]
fn new_node_does_not_move_instances() {
    let mut world = spread_world();
    let before = world.snapshot();
    world
        .observed
        .topology
        .nodes
        .push(node("w3", "us-west", "c"));
    world.settle();
    assert_eq!(world.snapshot(), before);
}
