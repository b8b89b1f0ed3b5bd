//! Tests how the operator reacts to failovers and switchovers, which the instances decide on their
//! own, and how it replaces and removes instances safely.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use kube::ResourceExt;
use proptest::prelude::*;
use serde_json::json;

use super::super::lost_volumes::VolumeInfo;
use super::super::plan::{Plan, plan};
use super::super::step::{ObjectKind, Step};
use super::world::{NOW, World, policy, sample_world, settings, store};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::{Durability, LastFailover};

fn primary_and_term(world: &World) -> (String, i64) {
    let status = world.observed.store.status.clone().unwrap();
    (status.primary.unwrap(), status.term.unwrap())
}

fn world_with_two_primary_regions() -> World {
    let mut world = sample_world();
    world.observed.residency.policy =
        Some(policy(&["us-west", "us-east"], &["us-west", "us-east"]));
    world
}

fn plan_at(world: &World, now: Timestamp) -> Plan {
    plan(&world.observed, &settings(), now)
}

pub(super) fn deleted_objects(plan: &Plan) -> Vec<String> {
    let name = |s: &Step| match s {
        Step::Delete { object, name, .. } => Some(format!("{object:?} {name}")),
        Step::Fence { name, .. } => Some(format!("{:?} {name}", ObjectKind::Pod)),
        _ => None,
    };
    plan.steps.iter().filter_map(name).collect()
}

#[test]
fn records_failover_and_recreates_old_primary_as_standby() {
    let mut world = sample_world();
    world.settle();
    assert_eq!(primary_and_term(&world), ("consumers-1".into(), 2));
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != "consumers-1");
    world.run_pods();
    world.settle();
    assert_eq!(primary_and_term(&world), ("consumers-2".into(), 3));
    assert_eq!(world.observed.workload.pods.len(), 3);
    let (status, _, message) = world.condition(conditions::READY);
    assert_eq!(status, "True", "{message}");
    let primary_term = |name: &str| {
        let pvc = world
            .observed
            .workload
            .pvcs
            .iter()
            .find(|c| c.name_any() == name);
        pvc.unwrap().annotations()[labels::PRIMARY_TERM].clone()
    };
    assert_eq!(
        (primary_term("consumers-1"), primary_term("consumers-2")),
        ("2".into(), "3".into())
    );
}

#[test]
fn keeps_last_primary_and_reports_instance_messages_during_outage() {
    let mut world = sample_world();
    world.settle();
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() == "consumers-2");
    world.update_store(|s| {
        for entry in &mut s.status.as_mut().unwrap().instances {
            entry.role = Some(domicile_api::privacy_data_store::InstanceRole::Starting);
            entry.ready = Some(false);
            entry.message = Some("hears no majority".into());
        }
    });
    let plan = world.plan();
    world.write_status(&plan);
    assert_eq!(primary_and_term(&world), ("consumers-1".into(), 2));
    let (status, _, message) = world.condition(conditions::AVAILABLE);
    assert_eq!(status, "False");
    assert!(
        message.contains("consumers-2: hears no majority"),
        "{message}"
    );
}

#[test]
fn primary_without_quorum_is_not_available() {
    let mut world = sample_world();
    world.settle();
    // The primary's node is partitioned, also from the API server, so its last report remains in
    // the status.
    world.update_store(|s| {
        for entry in &mut s.status.as_mut().unwrap().instances {
            if entry.name != "consumers-1" {
                entry.ready = Some(false);
                entry.no_primary = Some(true);
                entry.message = Some("no heartbeat from consumers-1".into());
            }
        }
    });
    let plan = world.plan();
    world.write_status(&plan);
    let (status, reason, message) = world.condition(conditions::AVAILABLE);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::NO_PRIMARY)
    );
    assert_eq!(
        message,
        "primary consumers-1 is not available; consumers-2: no heartbeat from consumers-1; consumers-3: no heartbeat from consumers-1"
    );
    // With one standby, the primary has a majority.
    world.update_store(|s| s.status.as_mut().unwrap().instances[1].no_primary = None);
    let plan = world.plan();
    world.write_status(&plan);
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
}

#[test]
fn primary_with_blocked_commits_is_not_available() {
    let mut world = sample_world();
    world.settle();
    let mut availability = |blocked: Option<bool>| {
        world.update_store(|s| {
            let entry = &mut s.status.as_mut().unwrap().instances[0];
            (entry.durable, entry.commits_wait) = (Some(false), blocked);
        });
        let plan = world.plan();
        world.write_status(&plan);
        let (status, reason, _) = world.condition(conditions::AVAILABLE);
        (status, reason)
    };
    // With `Preferred` durability, commits succeed although they are not durable.
    assert_eq!(availability(None).0, "True");
    let blocked = ("False".to_owned(), reasons::STANDBYS_MISSING.to_owned());
    assert_eq!(availability(Some(true)), blocked);
    assert_eq!(availability(None).0, "True");
}

#[test]
fn store_is_not_ready_until_required_durability_is_met() {
    let mut world = sample_world();
    world.settle();
    let mut ready = |durability: Durability, durable: bool| {
        world.update_store(|s| {
            s.spec.durability = durability;
            s.status.as_mut().unwrap().instances[0].durable = Some(durable);
        });
        let plan = world.plan();
        world.write_status(&plan);
        world.condition(conditions::READY)
    };
    assert_eq!(ready(Durability::Preferred, false).0, "True");
    let (status, reason, message) = ready(Durability::Required, false);
    assert_eq!((&*status, &*reason), ("False", reasons::DEGRADED));
    assert!(
        message.contains("too few standbys are streaming from consumers-1"),
        "{message}"
    );
    assert_eq!(ready(Durability::Required, true).0, "True");
}

#[test]
fn primary_eligibility_changes_only_on_known_violation() {
    let mut world = sample_world();
    world.settle();
    let eligibility = |world: &World| -> Vec<Option<bool>> {
        let status = world.observed.store.status.as_ref().unwrap();
        status.instances.iter().map(|i| i.may_be_primary).collect()
    };
    assert_eq!(eligibility(&world), [Some(true), Some(true), Some(false)]);
    // A second Region also matches the first node, which makes its location ambiguous.
    let mut other = (*super::world::region("us-gulf")).clone();
    other.spec.nodes.labels = world.observed.topology.regions[2].spec.nodes.labels.clone();
    world.observed.topology.regions.push(other.into());
    let plan = world.plan();
    world.write_status(&plan);
    assert_eq!(
        eligibility(&world),
        [Some(true), Some(true), Some(false)],
        "eligibility is unchanged"
    );
    // Only the first node is relabeled into a forbidden region.
    world.observed.topology.regions.pop();
    let forbidden_label = (
        labels::NODE_TOPOLOGY_REGION.to_owned(),
        "eu-central".to_owned(),
    );
    world.observed.topology.nodes[0]
        .labels
        .extend([forbidden_label]);
    let plan = world.plan();
    world.write_status(&plan);
    assert!(eligibility(&world).contains(&Some(true)) && eligibility(&world)[0] == Some(false));
    // A briefly missing policy does not change eligibility.
    let mut world = sample_world();
    world.settle();
    world.observed.residency.policy = None;
    let plan = world.plan();
    world.write_status(&plan);
    assert_eq!(eligibility(&world), [Some(true), Some(true), Some(false)]);
}

#[test]
fn rolling_update_waits_while_commits_are_not_durable() {
    let mut world = sample_world();
    world.settle();
    world.update_store(|s| {
        s.spec.postgres.image = "postgres:17.9".into();
        for entry in &mut s.status.as_mut().unwrap().instances {
            entry.durable = entry.durable.map(|_| false);
        }
    });
    assert!(deleted_objects(&world.plan()).is_empty());
}

#[test]
fn deletes_surplus_instance_only_after_it_leaves_quorum() {
    let mut world = sample_world();
    world.settle();
    let spec = store(&[("us-west", 2)]).spec;
    world.update_store(|s| s.spec = spec);
    let leaving = |world: &World| {
        let status = world.observed.store.status.as_ref().unwrap();
        status
            .instances
            .iter()
            .find(|i| i.name == "consumers-3")
            .and_then(|i| i.leaving)
    };
    let plan = world.plan();
    assert!(
        deleted_objects(&plan).is_empty(),
        "{:?}",
        deleted_objects(&plan)
    );
    world.write_status(&plan);
    assert_eq!(leaving(&world), Some(true));
    let plan = world.plan();
    assert!(
        deleted_objects(&plan).is_empty(),
        "the instance is still a voter"
    );
    // A configuration without the instance does not count if it is from an earlier term.
    world.run_pods();
    let configuration = world
        .observed
        .store
        .status
        .as_ref()
        .unwrap()
        .configuration
        .clone()
        .unwrap();
    assert!(
        configuration
            .voters
            .iter()
            .all(|v| !v.starts_with("consumers-3/"))
    );
    world.update_store(|s| {
        s.status
            .as_mut()
            .unwrap()
            .configuration
            .as_mut()
            .unwrap()
            .term -= 1;
    });
    assert!(deleted_objects(&world.plan()).is_empty());
    // The old primary has withdrawn its configuration, and the new one has not reported any yet.
    let saved_status = world.observed.store.status.clone();
    world.update_store(|s| {
        let status = s.status.as_mut().unwrap();
        status.configuration = None;
        status.term = status.term.map(|t| t + 1);
    });
    assert!(deleted_objects(&world.plan()).is_empty());
    world.update_store(|s| s.status = saved_status);
    world.update_store(|s| s.status.as_mut().unwrap().configuration = Some(configuration));
    assert!(deleted_objects(&world.plan()).contains(&"Pod consumers-3".to_owned()));
    world.settle();
    assert_eq!(
        (world.observed.workload.pods.len(), leaving(&world)),
        (2, None)
    );
}

#[test]
fn primary_in_unlisted_region_switches_over_and_is_removed() {
    let mut world = world_with_two_primary_regions();
    world.settle();
    let spec = store(&[("us-east", 2)]).spec;
    world.update_store(|s| s.spec = spec);
    world.settle();
    assert_eq!(primary_and_term(&world).0, "consumers-3");
    let mut names: Vec<String> = world
        .observed
        .workload
        .pods
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    names.sort();
    assert_eq!(names.len(), 2, "{names:?}");
    assert!(
        !names.contains(&"consumers-1".to_owned()) && !names.contains(&"consumers-2".to_owned())
    );
    assert_eq!(world.condition(conditions::READY).0, "True");
}

/// Simulates the permanent loss of an instance's node and its local volume.
fn lose_node(world: &mut World, name: &str) {
    world.observed.topology.nodes.retain(|n| n.name != "w9");
    // The recreated pod stays unscheduled.
    world
        .observed
        .workload
        .pods
        .retain(|p| p.name_any() != name);
    for step in world.plan().steps {
        if matches!(step, Step::Create(ObjectKind::Pod, _)) {
            world.execute(&step);
        }
    }
    let pods = world.observed.workload.pods.iter_mut();
    for pod in pods.filter(|p| p.name_any() == name) {
        pod.metadata.creation_timestamp = Some(Time(NOW));
    }
    let lost_node = ("kubernetes.io/hostname".to_owned(), "w9".to_owned());
    world.observed.workload.volumes.insert(
        name.to_owned(),
        VolumeInfo {
            disk_id: None,
            missing: false,
            nodes: vec![lost_node],
            affinity: None,
            stays_in_region: false,
        },
    );
}

#[test]
fn recreates_pvc_lost_with_its_node() {
    let after_timeout = NOW + SignedDuration::from_secs(60);
    let mut world = sample_world();
    world.settle();
    lose_node(&mut world, "consumers-2");
    assert!(
        deleted_objects(&world.plan()).is_empty(),
        "the node may still come back"
    );
    let plan = plan_at(&world, after_timeout);
    assert_eq!(
        deleted_objects(&plan),
        ["Pvc consumers-2", "Pod consumers-2"]
    );
    let before: Vec<_> = world
        .observed
        .workload
        .pvcs
        .iter()
        .map(ResourceExt::uid)
        .collect();
    for step in &plan.steps {
        world.execute(step);
    }
    world.observed.workload.volumes.clear();
    world.settle();
    assert_eq!(world.events[0].0, reasons::VOLUME_LOST);
    assert_eq!(world.condition(conditions::READY).0, "True");
    let after: Vec<_> = world
        .observed
        .workload
        .pvcs
        .iter()
        .map(ResourceExt::uid)
        .collect();
    assert_ne!(before, after);
    assert_eq!(after.len(), 3);
}

#[test]
fn never_deletes_pvc_that_may_be_the_last_good_copy() {
    let after_timeout = NOW + SignedDuration::from_secs(3600);
    // The primary's PVC is kept.
    let mut world = sample_world();
    world.settle();
    lose_node(&mut world, "consumers-1");
    assert!(deleted_objects(&plan_at(&world, after_timeout)).is_empty());
    // After a failover, it is treated like any standby's PVC.
    world.run_pods();
    lose_node(&mut world, "consumers-1");
    world.update_store(|s| {
        let status = s.status.as_mut().unwrap();
        status.instances[0].role = None;
        status.instances[1].role = Some(domicile_api::privacy_data_store::InstanceRole::Primary);
        status.instances[1].term = Some(9);
        status.instances[1].durable = Some(true);
        status.instances[1].ready = Some(true);
    });
    assert_eq!(
        deleted_objects(&plan_at(&world, after_timeout)),
        ["Pvc consumers-1", "Pod consumers-1"]
    );
    // The PVC is kept if the other standby is missing, commits are not durable, or the primary is
    // not ready.
    for degrade in [
        (|w: &mut World| {
            w.observed
                .workload
                .pods
                .retain(|p| p.name_any() != "consumers-3");
        }) as fn(&mut World),
        |w| w.update_store(|s| s.status.as_mut().unwrap().instances[0].durable = Some(false)),
        |w| w.update_store(|s| s.status.as_mut().unwrap().instances[0].ready = Some(false)),
    ] {
        let mut world = sample_world();
        world.settle();
        lose_node(&mut world, "consumers-2");
        degrade(&mut world);
        assert!(deleted_objects(&plan_at(&world, after_timeout)).is_empty());
    }
    // With two instances, a ready primary has all the data.
    let mut world = World::new(&[("us-west", 1), ("us-east", 1)]);
    world.settle();
    lose_node(&mut world, "consumers-2");
    world.update_store(|s| s.status.as_mut().unwrap().instances[0].durable = Some(false));
    assert_eq!(
        deleted_objects(&plan_at(&world, after_timeout)),
        ["Pvc consumers-2", "Pod consumers-2"]
    );
}

fn annotate_store(world: &mut World, annotation: &str, value: &str) {
    world.update_store(|s| {
        s.annotations_mut().insert(annotation.into(), value.into());
        let field = json!({ "f:metadata": { "f:annotations": { format!("f:{annotation}"): {} } } });
        s.metadata.managed_fields = serde_json::from_value(json!([
            { "manager": "kubectl", "operation": "Update", "time": "1970-01-01T00:00:00Z", "fieldsV1": field },
        ]))
        .unwrap();
    });
}

/// Returns whether the plan removes an annotation, and the events that it emits.
fn annotation_outcome(world: &World, now: Timestamp) -> (bool, Vec<String>) {
    let steps = plan_at(world, now).steps;
    let events = steps.iter().filter_map(|s| match s {
        Step::EmitEvent { reason, note, .. } => Some(format!("{reason}: {note}")),
        _ => None,
    });
    let removed = steps
        .iter()
        .any(|s| matches!(s, Step::RemoveAnnotation { .. }));
    (removed, events.collect())
}

#[test]
fn waits_for_switchover_and_explains_rejections() {
    let mut world = sample_world();
    world.settle();
    annotate_store(&mut world, labels::PROMOTE, "consumers-2");
    assert_eq!(annotation_outcome(&world, NOW), (false, vec![]));
    let (removed, events) = annotation_outcome(&world, NOW + SignedDuration::from_mins(10));
    assert!(
        removed && events[0].contains("timed out after 10 minutes"),
        "{events:?}"
    );
    annotate_store(&mut world, labels::PROMOTE, "consumers-1");
    assert_eq!(
        annotation_outcome(&world, NOW),
        (true, vec![]),
        "the target is already the primary"
    );
    annotate_store(&mut world, labels::PROMOTE, "consumers-9");
    let (removed, events) = annotation_outcome(&world, NOW);
    assert!(
        removed
            && events[0].contains("no such instance; its instances are consumers-1, consumers-2"),
        "{events:?}"
    );
    annotate_store(&mut world, labels::PROMOTE, "consumers-3");
    let (removed, events) = annotation_outcome(&world, NOW);
    assert!(
        removed && events[0].contains("not permitted for Primary"),
        "{events:?}"
    );
    annotate_store(&mut world, labels::PROMOTE, "consumers-2");
    annotate_store(&mut world, labels::FENCE, "consumers-3, consumers-2");
    let (removed, events) = annotation_outcome(&world, NOW);
    assert!(removed && events[0].contains("fenced"), "{events:?}");
}

#[test]
fn records_data_loss_acceptance_and_removes_annotation() {
    let mut world = sample_world();
    world.settle();
    annotate_store(&mut world, labels::ACCEPT_DATA_LOSS, "consumers-2");
    assert!(annotation_outcome(&world, NOW).1[0].contains("INSTANCE@TERM"));
    annotate_store(&mut world, labels::ACCEPT_DATA_LOSS, "consumers-2@1");
    assert!(
        annotation_outcome(&world, NOW).1[0]
            .contains("consumers-1 is already the primary in term 2, which is later than")
    );
    annotate_store(&mut world, labels::ACCEPT_DATA_LOSS, "consumers-2@2");
    assert_eq!(annotation_outcome(&world, NOW), (false, vec![]));
    assert!(annotation_outcome(&world, NOW + SignedDuration::from_mins(11)).0);
    world.update_store(|s| {
        let status = s.status.as_mut().unwrap();
        status.last_failover = Some(LastFailover {
            term: 3,
            primary: "consumers-2".into(),
            reason: "ByHand".into(),
            ..LastFailover::default()
        });
    });
    let (removed, events) = annotation_outcome(&world, NOW);
    assert!(
        removed && events[0].starts_with("DataLossAccepted: a user accepted data loss"),
        "{events:?}"
    );
}

#[test]
fn emits_failover_event_once() {
    let mut world = sample_world();
    world.settle();
    world.update_store(|s| {
        s.status.as_mut().unwrap().last_failover = Some(LastFailover {
            term: 3,
            primary: "consumers-2".into(),
            reason: "PrimaryDead".into(),
            routed_at: Some(MicroTime(NOW)),
            ..LastFailover::default()
        });
    });
    world.settle();
    world.settle();
    let events = world
        .events
        .iter()
        .filter(|(reason, _)| reason == "Failover");
    assert_eq!(events.count(), 1);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    /// For any sequence of pod, node and placement changes, only lost PVCs are deleted and never
    /// the primary's, at most one ready pod that is not leaving is deleted at a time, and the term
    /// never decreases.
    #[test]
    fn never_deletes_primary_pvc_or_several_ready_pods(
        events in proptest::collection::vec((0..6usize, 0..3usize), 1..8),
    ) {
        let mut world = world_with_two_primary_regions();
        world.settle();
        let placements: [&[(&str, i32)]; 3] =
            [&[("us-west", 2), ("us-east", 1)], &[("us-east", 2)], &[("us-west", 3)]];
        for (event, index) in events {
            let name = world.observed.workload.pods.get(index).map(ResourceExt::name_any);
            match (event, name) {
                (0, Some(name)) => world.observed.workload.pods.retain(|p| p.name_any() != name),
                (1, Some(name)) => lose_node(&mut world, &name),
                (2, _) => {
                    let spec = store(placements[index]).spec;
                    world.update_store(|s| s.spec = spec);
                }
                (3, _) => world.update_store(|s| s.spec.postgres.image = format!("postgres:17.{index}")),
                (4, Some(name)) => annotate_store(&mut world, labels::PROMOTE, &name),
                _ => world.run_pods(),
            }
            for round in 0..3 {
                let (old, term) = primary_and_term(&world);
                let plan = plan_at(&world, NOW + SignedDuration::from_secs(100));
                let ready = |name: &str| world.observed.workload.pods.iter().any(|p| p.name_any() == name && crate::common::pods::is_pod_ready(Some(p)));
                let leaving = |name: &str| {
                    let status = world.observed.store.status.as_ref().unwrap();
                    status.instances.iter().any(|i| i.name == name && i.leaving == Some(true))
                };
                let mut disrupted = 0;
                for step in &plan.steps {
                    if let Step::Fence { name, .. } = step {
                        disrupted += usize::from(ready(name) && !leaving(name));
                    }
                    if let Step::Delete { object, name, .. } = step {
                        if *object == ObjectKind::Pvc {
                            prop_assert!(*name != old, "deleted the primary's PVC");
                            prop_assert!(world.observed.workload.volumes.contains_key(name), "{} isn't lost", name);
                        }
                        disrupted += usize::from(*object == ObjectKind::Pod && ready(name) && !leaving(name));
                    }
                }
                prop_assert!(disrupted <= 1, "{:?}", deleted_objects(&plan));
                for step in &plan.steps {
                    world.execute(step);
                    if let Step::Delete { object: ObjectKind::Pvc, name, .. } = step {
                        world.observed.workload.volumes.remove(name);
                    }
                }
                world.write_status(&plan);
                prop_assert!(primary_and_term(&world).1 >= term);
                if round > 0 {
                    world.run_pods();
                }
            }
        }
    }
}
