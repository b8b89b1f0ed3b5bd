//! Tests PVCs that are lost, manually deleted, retained, or adopted by a recreated store.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde_json::json;

use super::super::step::Step;
use super::world::{NOW, World, policy, sample_world, store};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};

#[test]
fn reports_manually_deleted_pvc_and_keeps_its_pod() {
    let mut world = sample_world();
    world.settle();
    for pvc in &mut world.observed.workload.pvcs {
        pvc.metadata.deletion_timestamp = Some(Time(NOW));
    }
    world.update_store(|s| s.spec.postgres.image = "postgres:17.9".into());
    let plan = world.plan();
    assert!(plan.steps.is_empty(), "{:?}", plan.steps);
    world.write_status(&plan);
    let (_, _, message) = world.condition(conditions::READY);
    assert!(
        message.contains("PVC consumers-1 is being deleted"),
        "{message}"
    );
}

#[test]
fn never_replaces_last_lost_volume_with_empty_one() {
    let mut world = World::new(&[("us-west", 1), ("us-east", 1)]);
    world.settle();
    world.observed.workload.pvcs.clear();
    world.observed.workload.pods.clear();
    world.update_store(|s| {
        s.status.as_mut().unwrap().instances[1].system_identifier = None;
    });
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
    }
    world.write_status(&plan);
    assert!(
        world
            .observed
            .workload
            .pvcs
            .iter()
            .all(|c| c.name_any() != "consumers-1")
    );
    assert_eq!(world.condition(conditions::STALLED).1, reasons::VOLUME_LOST);
    assert_eq!(world.condition(conditions::STALLED).0, "True");
    // A recreated store does not start from an arbitrary remaining volume.
    let mut recreated = sample_world();
    recreated.observed.workload.pvcs = world.observed.workload.pvcs.clone();
    assert!(recreated.plan().steps.is_empty());
}

#[test]
fn annotates_primary_term_only_once_pvc_holds_data() {
    let mut world = sample_world();
    for step in world.plan().steps {
        world.execute(&step);
    }
    let primary_term = |world: &World| {
        world.observed.workload.pvcs[0]
            .annotations()
            .get(labels::PRIMARY_TERM)
            .cloned()
    };
    assert_eq!(primary_term(&world).as_deref(), Some("0"));
    world.settle();
    // Term 2 is the first term that an instance starts itself.
    assert_eq!(primary_term(&world).as_deref(), Some("2"));
}

#[test]
fn unbound_pvc_follows_its_instance_to_another_zone() {
    let mut world = sample_world();
    for step in world.plan().steps {
        world.execute(&step);
    }
    // The first zone becomes unschedulable before any volume is bound.
    for node in world
        .observed
        .topology
        .nodes
        .iter_mut()
        .filter(|n| n.name == "w1")
    {
        node.usable = false;
    }
    world.settle();
    for pvc in &world.observed.workload.pvcs {
        assert_ne!(
            (
                pvc.labels()[labels::REGION].as_str(),
                pvc.labels()[labels::ZONE].as_str()
            ),
            ("us-west", "a")
        );
    }
}

#[test]
fn store_deletion_keeps_user_created_pvc() {
    let mut world = sample_world();
    world.update_store(|s| {
        s.spec.deletion_policy = serde_json::from_value(json!("Delete")).unwrap();
    });
    world.settle();
    let mut user_pvc = world.observed.workload.pvcs[0].clone();
    user_pvc.metadata.name = Some("restored".into());
    world.observed.workload.pvcs.push(user_pvc);
    world.update_store(|s| s.metadata.deletion_timestamp = Some(Time(NOW)));
    for step in world.plan().steps {
        world.execute(&step);
    }
    let remaining: Vec<String> = world
        .observed
        .workload
        .pvcs
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    assert_eq!(remaining, ["restored"]);
}

#[test]
fn store_deletion_follows_deletion_policy() {
    for (policy, remaining) in [("Retain", 3), ("Delete", 0)] {
        let mut world = sample_world();
        world.update_store(|s| {
            s.spec.deletion_policy = serde_json::from_value(json!(policy)).unwrap();
        });
        world.settle();
        world.update_store(|s| s.metadata.deletion_timestamp = Some(Time(NOW)));
        for step in world.plan().steps {
            world.execute(&step);
        }
        assert_eq!(world.observed.workload.pvcs.len(), remaining, "{policy}");
        assert!(world.observed.store.finalizers().is_empty());
        assert!(world.plan().steps.is_empty());
    }
}

#[test]
fn adopts_retained_pvcs_starting_with_last_primary() {
    let mut world = sample_world();
    world.settle();
    let mut recreated = sample_world();
    recreated.observed.workload.pvcs = world.observed.workload.pvcs.clone();
    // The last primary is not the instance with the lowest slot.
    for pvc in &mut recreated.observed.workload.pvcs {
        pvc.annotations_mut().remove(labels::PRIMARY_TERM);
    }
    recreated.observed.workload.pvcs[1]
        .annotations_mut()
        .insert(labels::PRIMARY_TERM.into(), "4".into());
    recreated.settle();
    let status = recreated.observed.store.status.clone().unwrap();
    assert_eq!(
        (status.primary.as_deref(), status.term),
        (Some("consumers-2"), Some(5))
    );

    let mut unannotated = sample_world();
    unannotated.observed.workload.pvcs = world.observed.workload.pvcs.clone();
    for pvc in &mut unannotated.observed.workload.pvcs {
        pvc.annotations_mut().remove(labels::PRIMARY_TERM);
    }
    let plan = unannotated.plan();
    assert!(
        plan.steps.is_empty(),
        "the operator must not guess which PVC is the most recent"
    );
    unannotated.write_status(&plan);
    assert_eq!(unannotated.condition(conditions::STALLED).0, "True");
}

/// Returns a recreated store with this placement and the PVCs of `before`, among which
/// `last_primary` has the highest term.
fn recreate_store(before: &World, placement: &[(&str, i32)], last_primary: &str) -> World {
    let mut recreated = World::new(placement);
    recreated
        .observed
        .workload
        .pvcs
        .clone_from(&before.observed.workload.pvcs);
    for pvc in &mut recreated.observed.workload.pvcs {
        let term = if pvc.name_any() == last_primary {
            "4"
        } else {
            "1"
        };
        let annotation = (labels::PRIMARY_TERM.to_owned(), term.to_owned());
        pvc.annotations_mut().extend([annotation]);
    }
    recreated
}

#[test]
fn smaller_recreated_store_starts_from_last_primary_in_any_slot() {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    let mut recreated = recreate_store(&world, &[("us-west", 1)], "consumers-2");
    recreated.settle();
    let pods: Vec<String> = recreated
        .observed
        .workload
        .pods
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    assert_eq!(pods, ["consumers-2"]);
    assert_eq!(recreated.condition(conditions::READY).0, "True");
    assert_eq!(
        recreated.observed.workload.pvcs.len(),
        2,
        "no PVC is deleted"
    );
}

/// The result is the same as if the placement of the original store had been changed.
#[test]
fn recreated_store_starts_in_last_primary_region_and_then_moves() {
    let both = policy(&["us-west", "us-east"], &["us-west", "us-east"]);
    let mut world = World::new(&[("us-west", 1)]);
    world.observed.residency.policy = Some(both.clone());
    world.settle();
    let mut recreated = recreate_store(&world, &[("us-east", 1)], "consumers-1");
    recreated.observed.residency.policy = Some(both);
    for step in recreated.plan().steps {
        if let Step::RecordPrimary { name, term, .. } = &step {
            assert_eq!((name.as_str(), *term), ("consumers-1", 5));
        }
        recreated.execute(&step);
    }
    recreated.settle();
    let status = recreated.observed.store.status.clone().unwrap();
    assert_eq!(status.primary.as_deref(), Some("consumers-2"));
    assert_eq!(recreated.condition(conditions::READY).0, "True");
}

/// A recreated store must start from the right PVC, even if the old store was deleted before the
/// failover was recorded on it.
#[test]
fn annotates_last_primary_pvc_before_removing_finalizer() {
    let mut world = sample_world();
    world.settle();
    world.update_store(|s| {
        let status = s.status.as_mut().unwrap();
        status.instances[1].role = Some(InstanceRole::Primary);
        status.instances[1].term = Some(9);
        s.metadata.deletion_timestamp = Some(Time(NOW));
    });
    for step in world.plan().steps {
        world.execute(&step);
    }
    let terms = world.observed.workload.pvcs.iter();
    let terms = terms.map(|c| c.annotations().get(labels::PRIMARY_TERM).cloned());
    let last = terms.max_by_key(|m| m.as_ref().and_then(|t| t.parse::<i64>().ok()));
    assert_eq!(last.flatten().as_deref(), Some("9"));
    let second = &world.observed.workload.pvcs[1];
    assert_eq!(second.annotations()[labels::PRIMARY_TERM], "9");
}

/// Until they terminate, the old pods mistake the new store for their own and report in its status
/// that it has data.
#[test]
fn recreated_store_waits_for_predecessor_cleanup_and_starts_fresh() {
    let mut old = sample_world();
    old.settle();
    let mut new = sample_world();
    new.observed
        .workload
        .pods
        .clone_from(&old.observed.workload.pods);
    new.observed
        .workload
        .pvcs
        .clone_from(&old.observed.workload.pvcs);
    for pvc in &mut new.observed.workload.pvcs {
        pvc.metadata.deletion_timestamp = Some(Time(NOW));
    }
    new.observed.ownership.leftovers = vec!["pod consumers-1".into()];
    let reports = old.observed.store.status.clone().unwrap().instances;
    new.update_store(|s| {
        let status = s.status.get_or_insert_default();
        status.instances = reports
            .into_iter()
            .map(|reported| InstanceStatus {
                region: None,
                ..reported
            })
            .collect();
    });
    let plan = new.plan();
    assert!(plan.steps.is_empty(), "{:?}", plan.steps);
    new.write_status(&plan);
    let (status, reason, message) = new.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::STARTING)
    );
    assert!(
        message.starts_with(
            "waiting for the cleanup of a deleted store with the same name: PVC consumers-1,"
        ),
        "{message}"
    );
    // The pods are deleted first, then the PVCs that they used.
    new.observed.workload.pods.clear();
    new.observed.ownership.leftovers.clear();
    new.observed.workload.pvcs.clear();
    let steps = new.plan().steps;
    let removes_status = |s: &Step| matches!(s, Step::RemoveInstanceStatus { .. });
    assert!(
        steps.len() == 3 && steps.iter().all(removes_status),
        "{steps:?}"
    );
    new.settle();
    assert_eq!(new.condition(conditions::READY).0, "True");
    let term = new.observed.store.status.clone().unwrap().term;
    assert_eq!(term, Some(2), "the term starts over for the new store");
}

#[test]
fn reports_retained_pvcs_with_deletion_advice() {
    let mut world = World::new(&[("us-west", 2), ("us-east", 1)]);
    world.settle();
    let retained = |world: &World| world.observed.store.status.clone().unwrap().kept_volumes;
    assert_eq!(retained(&world), [""; 0]);
    world.update_store(|s| s.spec.placement = store(&[("us-west", 1)]).spec.placement);
    world.settle();
    assert_eq!(retained(&world), ["consumers-2", "consumers-3"]);
    let (status, _, message) = world.condition(conditions::PROVISIONED);
    assert_eq!(status, "True");
    assert!(
        message.ends_with(
            "PVCs consumers-2, consumers-3 are retained after instance removal. Erasures do not reach retained volumes, so they can \
             still hold data of erased data subjects; \
             if the data is no longer needed, run: kubectl delete pvc -n ns consumers-2 consumers-3"
        ),
        "{message}"
    );
    // An invalid spec must not add PVCs to the deletion advice.
    world.update_store(|s| s.spec.placement = store(&[("eu-central", 1)]).spec.placement);
    world.settle();
    assert_eq!(retained(&world), ["consumers-2", "consumers-3"]);
    // While the primary is unavailable, the retained PVCs may be the ones that hold the data.
    world.update_store(|s| s.spec.placement = store(&[("us-west", 1)]).spec.placement);
    world.observed.workload.pods.clear();
    let plan = world.plan();
    world.write_status(&plan);
    let message = world.condition(conditions::PROVISIONED).2;
    assert!(!message.contains("kubectl"), "{message}");
    assert!(message.contains("do not delete"), "{message}");
    // A PVC that is in use again is no longer listed.
    world.update_store(|s| s.spec.placement = store(&[("us-west", 2)]).spec.placement);
    world.settle();
    assert_eq!(retained(&world), ["consumers-3"]);
}
