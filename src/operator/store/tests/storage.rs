//! Tests how PVCs follow changes to `spec.storage`.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;

use super::super::step::Step;
use super::world::{World, sample, set_size};
use domicile_api::conditions::{PROVISIONED, READY, reasons};
use domicile_api::labels;

fn size(claim: &PersistentVolumeClaim) -> String {
    let spec = claim.spec.clone().unwrap();
    spec.resources.unwrap().requests.unwrap()["storage"]
        .0
        .clone()
}

fn sizes(world: &World) -> Vec<String> {
    world.seen.claims.iter().map(size).collect()
}

/// Returns three instances with 1Gi volumes of the StorageClass `fast`.
fn settled() -> World {
    let mut world = sample();
    world.store(|s| s.spec.storage.storage_class_name = Some("fast".into()));
    world.settle();
    world
}

fn ask(world: &mut World, size: &str) {
    world.store(|s| s.spec.storage.size = size.into());
}

fn provisioned(world: &mut World) -> (String, String, String) {
    let plan = world.plan();
    world.say(&plan);
    world.condition(PROVISIONED)
}

#[test]
fn volumes_grow_one_after_another_and_the_primarys_first() {
    let mut world = settled();
    assert_eq!(provisioned(&mut world).0, "True");
    ask(&mut world, "2Gi");
    world.seen.growable = [("fast".to_owned(), true)].into();
    let steps = world.plan().steps;
    let [Step::EnlargeVolume { name, size, .. }] = steps.as_slice() else {
        panic!("{steps:?}");
    };
    assert_eq!((name.as_str(), size.as_str()), ("consumers-1", "2Gi"));
    assert_eq!(provisioned(&mut world).1, reasons::RESIZING);
    world.settle();
    assert_eq!(sizes(&world), ["2Gi"; 3]);
    assert_eq!(provisioned(&mut world).0, "True");
}

fn need(world: &mut World, size: Option<&str>) {
    world.store(|s| {
        let status = s.status.as_mut().unwrap();
        status.instances[0].volume_wanted = size.map(Into::into);
    });
}

#[test]
fn volumes_grow_by_themselves_as_far_as_they_may_and_stay_so() {
    let mut world = settled();
    world.seen.growable = [("fast".to_owned(), true)].into();
    need(&mut world, Some("2Gi"));
    assert!(world.plan().steps.is_empty(), "growTo is not set");
    world.store(|s| s.spec.storage.grow_to = Some("3Gi".into()));
    world.settle();
    assert_eq!(sizes(&world), ["2Gi"; 3]);
    assert_eq!(provisioned(&mut world).0, "True");
    // The spec is not modified, so reapplying the manifest changes nothing.
    assert_eq!(world.seen.store.spec.storage.size, "1Gi");
    // Even if the next primary requests no more space, all PVCs follow the largest one.
    need(&mut world, None);
    set_size(&mut world.seen.claims[2], "2560Mi");
    world.settle();
    assert_eq!(sizes(&world), ["2560Mi"; 3]);
    need(&mut world, Some("4Gi"));
    world.settle();
    assert_eq!(sizes(&world), ["3Gi"; 3]);
    let (status, reason, message) = provisioned(&mut world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::VOLUME_CANNOT_GROW)
    );
    assert!(
        message.contains("need to grow to 4Gi, but spec.storage.growTo limits them to 3Gi"),
        "{message}"
    );
    assert_eq!(world.condition(READY).0, "True");
}

#[test]
fn where_volumes_cannot_grow_by_themselves_the_remedy_is_another() {
    let mut world = settled();
    world.store(|s| s.spec.storage.grow_to = Some("3Gi".into()));
    world.seen.growable = [("fast".to_owned(), false)].into();
    need(&mut world, Some("2Gi"));
    let message = provisioned(&mut world).2;
    assert!(
        message.contains("if its driver supports expansion, or free disk space"),
        "{message}"
    );
}

#[test]
fn a_class_whose_volumes_cannot_grow_is_named_and_nothing_is_touched() {
    let mut world = settled();
    ask(&mut world, "2Gi");
    world.seen.growable = [("fast".to_owned(), false)].into();
    assert!(world.plan().steps.is_empty());
    let (status, reason, message) = provisioned(&mut world);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::VOLUME_CANNOT_GROW)
    );
    assert!(
        message.starts_with("the volume of consumers-1 remains at 1Gi because StorageClass fast does not allow volume expansion: set \
             allowVolumeExpansion"),
        "{message}"
    );
    // The store stays ready and reports its actual size, so that the spec can be reverted.
    assert_eq!(world.condition(READY).0, "True");
    let status = world.seen.store.status.clone().unwrap();
    assert_eq!(status.volume_size.as_deref(), Some("1Gi"));
}

#[test]
fn a_volume_that_still_grows_is_said_with_what_its_driver_says() {
    let mut world = settled();
    ask(&mut world, "2Gi");
    for claim in &mut world.seen.claims {
        set_size(claim, "2Gi");
        claim.status = serde_json::from_value(serde_json::json!({
            "capacity": { "storage": "1024Mi" },
            "conditions": [{ "type": "ControllerResizeError", "status": "True", "message": "no space left" }],
        }))
        .unwrap();
    }
    let (_, reason, message) = provisioned(&mut world);
    assert_eq!(reason, reasons::RESIZING);
    assert!(
        message.starts_with(
            "the volume of consumers-1 is being expanded from 1024Mi to 2Gi: no space left"
        ),
        "{message}"
    );
}

#[test]
fn a_class_changed_too_late_touches_no_volume_and_holds_for_new_ones() {
    let mut world = settled();
    world.store(|s| s.spec.storage.storage_class_name = Some("faster".into()));
    assert!(world.plan().steps.is_empty());
    let (_, reason, message) = provisioned(&mut world);
    assert_eq!(reason, reasons::STORAGE_CLASS_KEPT);
    assert!(
        message.starts_with("the volume of consumers-1 keeps StorageClass fast: spec.storage.storageClassName (faster) applies only \
             to new volumes"),
        "{message}"
    );
}

#[test]
fn a_claim_that_waits_for_a_volume_is_made_anew_with_what_is_asked_by_now() {
    let mut world = sample();
    world.store(|s| s.spec.storage.storage_class_name = Some("typo".into()));
    for step in world.plan().steps {
        world.execute(&step);
    }
    assert_eq!(sizes(&world), ["1Gi"; 3]);
    world.store(|s| s.spec.storage.storage_class_name = Some("fast".into()));
    ask(&mut world, "512Mi");
    world.settle();
    assert_eq!(sizes(&world), ["512Mi"; 3]);
    assert_eq!(provisioned(&mut world).0, "True");
}

/// The driver never provisions a volume, so the user removes the class name to get the cluster's
/// default.
#[test]
fn a_class_that_is_taken_back_leaves_no_claim_that_waits_for_ever() {
    let mut world = World::new(&[("us-west", 1)]);
    world.store(|s| s.spec.storage.storage_class_name = Some("no-driver".into()));
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
    }
    let driver = (
        "volume.kubernetes.io/storage-provisioner".to_owned(),
        "driver.example".to_owned(),
    );
    world.seen.claims[0].annotations_mut().extend([driver]);
    let plan = world.plan();
    world.say(&plan);
    let waits =
        "consumers-1 is waiting for driver.example to provision a volume of StorageClass no-driver";
    assert_eq!(world.condition(PROVISIONED).2, waits);
    let ready = world.condition(READY).2;
    assert!(
        ready.contains("consumers-1: waiting for driver.example to provision a volume"),
        "{ready}"
    );
    world.store(|s| s.spec.storage.storage_class_name = None);
    world.settle();
    let spec = world.seen.claims[0].spec.clone().unwrap();
    assert_eq!(spec.storage_class_name, None);
    assert_eq!(world.condition(READY).0, "True");
}

#[test]
fn a_new_volume_is_as_large_as_the_largest_living_one() {
    let mut world = settled();
    // The first PVC was expanded manually.
    set_size(&mut world.seen.claims[0], "5Gi");
    // The driver rounded up the second PVC's capacity, which does not indicate more data.
    world.seen.claims[1].status = serde_json::from_value(
        serde_json::json!({ "capacity": { "storage": Quantity("9Gi".into()) } }),
    )
    .unwrap();
    world
        .seen
        .pods
        .retain(|p| p.metadata.name.as_deref() != Some("consumers-3"));
    world.seen.claims.remove(2);
    world.settle();
    assert_eq!(sizes(&world), ["5Gi", "1Gi", "5Gi"]);
    assert_eq!(provisioned(&mut world).0, "True");
}

/// A PVC that was restored from a snapshot or by a backup tool stays unbound until its pod exists.
#[test]
fn a_restored_claim_that_waits_for_its_pod_is_never_discarded() {
    for restored in ["from a snapshot", "a primary's"] {
        let mut world = settled();
        world.seen.pods.clear();
        for claim in &mut world.seen.claims {
            set_size(claim, "20Gi");
            claim.annotations_mut().clear();
            claim.spec.as_mut().unwrap().volume_name = None;
        }
        let first = &mut world.seen.claims[0];
        if restored == "a primary's" {
            let term = (labels::PRIMARY_TERM.to_owned(), "4".to_owned());
            first.annotations_mut().extend([term]);
        } else {
            let source = serde_json::json!({ "kind": "VolumeSnapshot", "name": "s" });
            first.spec.as_mut().unwrap().data_source = serde_json::from_value(source).unwrap();
        }
        // The store was restored without its status.
        world.store(|s| s.status = None);
        let steps = world.plan().steps;
        let discards = |s: &Step| matches!(s, Step::DiscardClaim { .. });
        assert!(!steps.iter().any(discards), "{restored}: {steps:?}");
    }
}
