//! Tests PVCs that are lost, manually deleted, retained, or adopted by a recreated store.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde_json::json;

use super::super::step::Step;
use super::world::{NOW, World, policy, sample, store};
use domicile_api::conditions::{self, reasons};
use domicile_api::labels;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};

#[test]
fn a_volume_claim_deleted_by_hand_is_said_and_its_pod_is_left_alone() {
    let mut world = sample();
    world.settle();
    for claim in &mut world.seen.claims {
        claim.metadata.deletion_timestamp = Some(Time(NOW));
    }
    world.store(|s| s.spec.postgres.image = "postgres:17.9".into());
    let plan = world.plan();
    assert!(plan.steps.is_empty(), "{:?}", plan.steps);
    world.say(&plan);
    let (_, _, message) = world.condition(conditions::READY);
    assert!(
        message.contains("PVC consumers-1 is being deleted"),
        "{message}"
    );
}

#[test]
fn the_last_copys_lost_volume_is_never_replaced_by_an_empty_one() {
    let mut world = World::new(&[("us-west", 1), ("us-east", 1)]);
    world.settle();
    world.seen.claims.clear();
    world.seen.pods.clear();
    world.store(|s| {
        s.status.as_mut().unwrap().instances[1].system_identifier = None;
    });
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
    }
    world.say(&plan);
    assert!(
        world
            .seen
            .claims
            .iter()
            .all(|c| c.name_any() != "consumers-1")
    );
    assert_eq!(world.condition(conditions::STALLED).1, reasons::VOLUME_LOST);
    assert_eq!(world.condition(conditions::STALLED).0, "True");
    // A recreated store does not start from an arbitrary remaining volume.
    let mut again = sample();
    again.seen.claims = world.seen.claims.clone();
    assert!(again.plan().steps.is_empty());
}

#[test]
fn a_volume_is_marked_only_once_it_holds_the_data() {
    let mut world = sample();
    for step in world.plan().steps {
        world.execute(&step);
    }
    let mark = |world: &World| {
        world.seen.claims[0]
            .annotations()
            .get(labels::PRIMARY_TERM)
            .cloned()
    };
    assert_eq!(mark(&world).as_deref(), Some("0"));
    world.settle();
    // Term 2 is the first term that an instance starts itself.
    assert_eq!(mark(&world).as_deref(), Some("2"));
}

#[test]
fn an_unbound_claim_follows_its_instance_to_another_zone() {
    let mut world = sample();
    for step in world.plan().steps {
        world.execute(&step);
    }
    // The first zone becomes unschedulable before any volume is bound.
    for node in world.seen.nodes.iter_mut().filter(|n| n.name == "w1") {
        node.usable = false;
    }
    world.settle();
    for claim in &world.seen.claims {
        assert_ne!(
            (
                claim.labels()[labels::REGION].as_str(),
                claim.labels()[labels::ZONE].as_str()
            ),
            ("us-west", "a")
        );
    }
}

#[test]
fn deleting_a_store_leaves_a_persons_own_claim() {
    let mut world = sample();
    world.store(|s| s.spec.deletion_policy = serde_json::from_value(json!("Delete")).unwrap());
    world.settle();
    let mut own = world.seen.claims[0].clone();
    own.metadata.name = Some("restored".into());
    world.seen.claims.push(own);
    world.store(|s| s.metadata.deletion_timestamp = Some(Time(NOW)));
    for step in world.plan().steps {
        world.execute(&step);
    }
    let left: Vec<String> = world
        .seen
        .claims
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    assert_eq!(left, ["restored"]);
}

#[test]
fn deletion_keeps_or_removes_the_volumes_as_asked() {
    for (policy, left) in [("Retain", 3), ("Delete", 0)] {
        let mut world = sample();
        world.store(|s| s.spec.deletion_policy = serde_json::from_value(json!(policy)).unwrap());
        world.settle();
        world.store(|s| s.metadata.deletion_timestamp = Some(Time(NOW)));
        for step in world.plan().steps {
            world.execute(&step);
        }
        assert_eq!(world.seen.claims.len(), left, "{policy}");
        assert!(world.seen.store.finalizers().is_empty());
        assert!(world.plan().steps.is_empty());
    }
}

#[test]
fn retained_volumes_are_taken_up_beginning_with_the_last_primary() {
    let mut world = sample();
    world.settle();
    let mut again = sample();
    again.seen.claims = world.seen.claims.clone();
    // The last primary is not the instance with the lowest slot.
    for claim in &mut again.seen.claims {
        claim.annotations_mut().remove(labels::PRIMARY_TERM);
    }
    again.seen.claims[1]
        .annotations_mut()
        .insert(labels::PRIMARY_TERM.into(), "4".into());
    again.settle();
    let status = again.seen.store.status.clone().unwrap();
    assert_eq!(
        (status.primary.as_deref(), status.term),
        (Some("consumers-2"), Some(5))
    );

    let mut unknown = sample();
    unknown.seen.claims = world.seen.claims.clone();
    for claim in &mut unknown.seen.claims {
        claim.annotations_mut().remove(labels::PRIMARY_TERM);
    }
    let plan = unknown.plan();
    assert!(
        plan.steps.is_empty(),
        "the operator must not guess which PVC is the most recent"
    );
    unknown.say(&plan);
    assert_eq!(unknown.condition(conditions::STALLED).0, "True");
}

/// Returns a recreated store with this placement and the PVCs of `before`, among which
/// `last_primary` has the highest term.
fn taken_up(before: &World, placement: &[(&str, i32)], last: &str) -> World {
    let mut again = World::new(placement);
    again.seen.claims.clone_from(&before.seen.claims);
    for claim in &mut again.seen.claims {
        let term = if claim.name_any() == last { "4" } else { "1" };
        let mark = (labels::PRIMARY_TERM.to_owned(), term.to_owned());
        claim.annotations_mut().extend([mark]);
    }
    again
}

#[test]
fn a_store_that_was_made_smaller_is_taken_up_with_its_last_primary_whatever_its_number() {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    let mut again = taken_up(&world, &[("us-west", 1)], "consumers-2");
    again.settle();
    let pods: Vec<String> = again.seen.pods.iter().map(ResourceExt::name_any).collect();
    assert_eq!(pods, ["consumers-2"]);
    assert_eq!(again.condition(conditions::READY).0, "True");
    assert_eq!(again.seen.claims.len(), 2, "no PVC is deleted");
}

/// The result is the same as if the placement of the original store had been changed.
#[test]
fn a_store_is_taken_up_where_its_last_primary_was_and_moves_from_there() {
    let both = policy(&["us-west", "us-east"], &["us-west", "us-east"]);
    let mut world = World::new(&[("us-west", 1)]);
    world.seen.policy = Some(both.clone());
    world.settle();
    let mut again = taken_up(&world, &[("us-east", 1)], "consumers-1");
    again.seen.policy = Some(both);
    for step in again.plan().steps {
        if let Step::RecordPrimary { name, term, .. } = &step {
            assert_eq!((name.as_str(), *term), ("consumers-1", 5));
        }
        again.execute(&step);
    }
    again.settle();
    let status = again.seen.store.status.clone().unwrap();
    assert_eq!(status.primary.as_deref(), Some("consumers-2"));
    assert_eq!(again.condition(conditions::READY).0, "True");
}

/// A recreated store must start from the right PVC, even if the old store was deleted before the
/// failover was recorded on it.
#[test]
fn the_last_primarys_volume_is_marked_before_its_store_goes() {
    let mut world = sample();
    world.settle();
    world.store(|s| {
        let status = s.status.as_mut().unwrap();
        status.instances[1].role = Some(InstanceRole::Primary);
        status.instances[1].term = Some(9);
        s.metadata.deletion_timestamp = Some(Time(NOW));
    });
    for step in world.plan().steps {
        world.execute(&step);
    }
    let marks = world.seen.claims.iter();
    let marks = marks.map(|c| c.annotations().get(labels::PRIMARY_TERM).cloned());
    let last = marks.max_by_key(|m| m.as_ref().and_then(|t| t.parse::<i64>().ok()));
    assert_eq!(last.flatten().as_deref(), Some("9"));
    let second = &world.seen.claims[1];
    assert_eq!(second.annotations()[labels::PRIMARY_TERM], "9");
}

/// Until they terminate, the old pods mistake the new store for their own and report in its status
/// that it has data.
#[test]
fn a_store_applied_again_at_once_waits_for_the_old_one_to_go_and_begins_anew() {
    let mut old = sample();
    old.settle();
    let mut new = sample();
    new.seen.pods.clone_from(&old.seen.pods);
    new.seen.claims.clone_from(&old.seen.claims);
    for claim in &mut new.seen.claims {
        claim.metadata.deletion_timestamp = Some(Time(NOW));
    }
    new.seen.inherited = vec!["pod consumers-1".into()];
    let reports = old.seen.store.status.clone().unwrap().instances;
    new.store(|s| {
        let status = s.status.get_or_insert_default();
        status.instances = reports
            .into_iter()
            .map(|said| InstanceStatus {
                region: None,
                ..said
            })
            .collect();
    });
    let plan = new.plan();
    assert!(plan.steps.is_empty(), "{:?}", plan.steps);
    new.say(&plan);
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
    new.seen.pods.clear();
    new.seen.inherited.clear();
    new.seen.claims.clear();
    let steps = new.plan().steps;
    let forgets = |s: &Step| matches!(s, Step::ForgetInstance { .. });
    assert!(steps.len() == 3 && steps.iter().all(forgets), "{steps:?}");
    new.settle();
    assert_eq!(new.condition(conditions::READY).0, "True");
    let term = new.seen.store.status.clone().unwrap().term;
    assert_eq!(term, Some(2), "the term starts over for the new store");
}

#[test]
fn volumes_of_removed_instances_are_said_with_how_they_go() {
    let mut world = World::new(&[("us-west", 2), ("us-east", 1)]);
    world.settle();
    let kept = |world: &World| world.seen.store.status.clone().unwrap().kept_volumes;
    assert_eq!(kept(&world), [""; 0]);
    world.store(|s| s.spec.placement = store(&[("us-west", 1)]).spec.placement);
    world.settle();
    assert_eq!(kept(&world), ["consumers-2", "consumers-3"]);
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
    world.store(|s| s.spec.placement = store(&[("eu-central", 1)]).spec.placement);
    world.settle();
    assert_eq!(kept(&world), ["consumers-2", "consumers-3"]);
    // While the primary is unavailable, the retained PVCs may be the ones that hold the data.
    world.store(|s| s.spec.placement = store(&[("us-west", 1)]).spec.placement);
    world.seen.pods.clear();
    let plan = world.plan();
    world.say(&plan);
    let message = world.condition(conditions::PROVISIONED).2;
    assert!(!message.contains("kubectl"), "{message}");
    assert!(message.contains("do not delete"), "{message}");
    // A PVC that is in use again is no longer listed.
    world.store(|s| s.spec.placement = store(&[("us-west", 2)]).spec.placement);
    world.settle();
    assert_eq!(kept(&world), ["consumers-3"]);
}
