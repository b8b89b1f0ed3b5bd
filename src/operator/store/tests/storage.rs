//! Tests how PVCs follow changes to `spec.storage`.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;

use super::super::step::Step;
use super::super::switchover_target::switchover_blocker;
use super::world::{World, sample_world, set_size};
use domicile_api::conditions::{AVAILABLE, PROVISIONED, READY, STALLED, reasons};
use domicile_api::labels;

fn size(pvc: &PersistentVolumeClaim) -> String {
    let spec = pvc.spec.clone().unwrap();
    spec.resources.unwrap().requests.unwrap()["storage"]
        .0
        .clone()
}

fn sizes(world: &World) -> Vec<String> {
    world.observed.workload.pvcs.iter().map(size).collect()
}

/// Returns three instances with 1Gi volumes of the StorageClass `fast`.
fn settled_world() -> World {
    let mut world = sample_world();
    world.update_store(|s| s.spec.storage.storage_class_name = Some("fast".into()));
    world.settle();
    world
}

fn set_spec_size(world: &mut World, size: &str) {
    world.update_store(|s| s.spec.storage.size = size.into());
}

fn provisioned(world: &mut World) -> (String, String, String) {
    let plan = world.plan();
    world.write_status(&plan);
    world.condition(PROVISIONED)
}

#[test]
fn expands_pvcs_one_at_a_time_starting_with_primary() {
    let mut world = settled_world();
    assert_eq!(provisioned(&mut world).0, "True");
    set_spec_size(&mut world, "2Gi");
    world.observed.storage_classes.expandable = [("fast".to_owned(), true)].into();
    let steps = world.plan().steps;
    let [Step::ExpandPvc { name, size, .. }] = steps.as_slice() else {
        panic!("{steps:?}");
    };
    assert_eq!((name.as_str(), size.as_str()), ("consumers-1", "2Gi"));
    assert_eq!(provisioned(&mut world).1, reasons::RESIZING);
    world.settle();
    assert_eq!(sizes(&world), ["2Gi"; 3]);
    assert_eq!(provisioned(&mut world).0, "True");
}

fn report_required_size(world: &mut World, size: Option<&str>) {
    world.update_store(|s| {
        let status = s.status.as_mut().unwrap();
        status.instances[0].volume_wanted = size.map(Into::into);
    });
}

#[test]
fn expands_pvcs_automatically_up_to_limit() {
    let mut world = settled_world();
    world.observed.storage_classes.expandable = [("fast".to_owned(), true)].into();
    report_required_size(&mut world, Some("2Gi"));
    assert!(world.plan().steps.is_empty(), "growTo is not set");
    world.update_store(|s| s.spec.storage.grow_to = Some("3Gi".into()));
    world.settle();
    assert_eq!(sizes(&world), ["2Gi"; 3]);
    assert_eq!(provisioned(&mut world).0, "True");
    // The spec is not modified, so reapplying the manifest changes nothing.
    assert_eq!(world.observed.store.spec.storage.size, "1Gi");
    // Even if the next primary requests no more space, all PVCs follow the largest one.
    report_required_size(&mut world, None);
    set_size(&mut world.observed.workload.pvcs[2], "2560Mi");
    world.settle();
    assert_eq!(sizes(&world), ["2560Mi"; 3]);
    report_required_size(&mut world, Some("4Gi"));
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

/// After a restart or failover during an expansion, the primary computes a slightly different size.
#[test]
fn does_not_spend_another_expansion_on_slightly_larger_size() {
    let mut world = settled_world();
    world.observed.storage_classes.expandable = [("fast".to_owned(), true)].into();
    world.update_store(|s| s.spec.storage.grow_to = Some("1Ti".into()));
    for (reported, expected) in [("300Gi", "300Gi"), ("305Gi", "300Gi"), ("368Gi", "368Gi")] {
        report_required_size(&mut world, Some(reported));
        world.settle();
        assert_eq!(sizes(&world), [expected; 3]);
    }
}

#[test]
fn advises_freeing_space_if_automatic_expansion_is_impossible() {
    let mut world = settled_world();
    world.update_store(|s| s.spec.storage.grow_to = Some("3Gi".into()));
    world.observed.storage_classes.expandable = [("fast".to_owned(), false)].into();
    report_required_size(&mut world, Some("2Gi"));
    let message = provisioned(&mut world).2;
    assert!(
        message.contains("if its driver supports expansion, or free disk space"),
        "{message}"
    );
}

#[test]
fn reports_storage_class_that_does_not_allow_expansion() {
    let mut world = settled_world();
    set_spec_size(&mut world, "2Gi");
    world.observed.storage_classes.expandable = [("fast".to_owned(), false)].into();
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
    let status = world.observed.store.status.clone().unwrap();
    assert_eq!(status.volume_size.as_deref(), Some("1Gi"));
}

#[test]
fn reports_driver_error_during_expansion() {
    let mut world = settled_world();
    set_spec_size(&mut world, "2Gi");
    for pvc in &mut world.observed.workload.pvcs {
        set_size(pvc, "2Gi");
        pvc.status = serde_json::from_value(serde_json::json!({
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

fn set_volume_full(world: &mut World, index: usize, is_full: bool) {
    world.update_store(|s| {
        s.status.as_mut().unwrap().instances[index].volume_full = is_full.then_some(true);
    });
    let plan = world.plan();
    world.write_status(&plan);
}

#[test]
fn store_whose_primary_has_a_full_volume_is_neither_ready_nor_available() {
    let mut world = settled_world();
    set_volume_full(&mut world, 0, true);
    for (kind, expected) in [(READY, "False"), (AVAILABLE, "False"), (STALLED, "True")] {
        let (status, reason, message) = world.condition(kind);
        assert_eq!((&*status, &*reason), (expected, reasons::VOLUME_FULL));
        let remedy = "the volume of consumers-1 is full: increase spec.storage.size (now 1Gi)";
        assert!(message.contains(remedy), "{message}");
    }
    set_volume_full(&mut world, 0, false);
    assert_eq!(world.condition(READY).0, "True");
    assert_eq!(world.condition(AVAILABLE).0, "True");
}

#[test]
fn full_standby_affects_availability_only_if_commits_wait() {
    let mut world = settled_world();
    set_volume_full(&mut world, 1, true);
    assert_eq!(world.condition(READY).1, reasons::VOLUME_FULL);
    assert_eq!(world.condition(AVAILABLE).0, "True");
    assert!(switchover_blocker(&world.observed.store, "consumers-2").is_some());
    world.update_store(|s| s.status.as_mut().unwrap().instances[0].commits_wait = Some(true));
    set_volume_full(&mut world, 2, true);
    let (_, reason, message) = world.condition(AVAILABLE);
    assert_eq!(reason, reasons::VOLUME_FULL);
    let cause = "the volumes of consumers-2, consumers-3 are full";
    assert!(message.contains(cause), "{message}");
}

#[test]
fn full_volume_that_is_being_expanded_does_not_stall_the_store() {
    let mut world = settled_world();
    set_spec_size(&mut world, "2Gi");
    for pvc in &mut world.observed.workload.pvcs {
        set_size(pvc, "2Gi");
        let status = serde_json::json!({ "capacity": { "storage": "1Gi" } });
        pvc.status = serde_json::from_value(status).unwrap();
    }
    set_volume_full(&mut world, 0, true);
    assert_eq!(world.condition(READY).1, reasons::VOLUME_FULL);
    assert_eq!(world.condition(STALLED).0, "False");
}

#[test]
fn storage_class_change_leaves_bound_pvcs_unchanged() {
    let mut world = settled_world();
    world.update_store(|s| s.spec.storage.storage_class_name = Some("faster".into()));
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
fn recreates_unbound_pvc_from_current_spec() {
    let mut world = sample_world();
    world.update_store(|s| s.spec.storage.storage_class_name = Some("typo".into()));
    for step in world.plan().steps {
        world.execute(&step);
    }
    assert_eq!(sizes(&world), ["1Gi"; 3]);
    world.update_store(|s| s.spec.storage.storage_class_name = Some("fast".into()));
    set_spec_size(&mut world, "512Mi");
    world.settle();
    assert_eq!(sizes(&world), ["512Mi"; 3]);
    assert_eq!(provisioned(&mut world).0, "True");
}

/// The driver never provisions a volume, so the user removes the class name to get the cluster's
/// default.
#[test]
fn recreates_unbound_pvc_when_storage_class_is_unset() {
    let mut world = World::new(&[("us-west", 1)]);
    world.update_store(|s| s.spec.storage.storage_class_name = Some("no-driver".into()));
    let plan = world.plan();
    for step in &plan.steps {
        world.execute(step);
    }
    let driver = (
        "volume.kubernetes.io/storage-provisioner".to_owned(),
        "driver.example".to_owned(),
    );
    world.observed.workload.pvcs[0]
        .annotations_mut()
        .extend([driver]);
    let plan = world.plan();
    world.write_status(&plan);
    let expected =
        "consumers-1 is waiting for driver.example to provision a volume of StorageClass no-driver";
    assert_eq!(world.condition(PROVISIONED).2, expected);
    let ready = world.condition(READY).2;
    assert!(
        ready.contains("consumers-1: waiting for driver.example to provision a volume"),
        "{ready}"
    );
    world.update_store(|s| s.spec.storage.storage_class_name = None);
    world.settle();
    let spec = world.observed.workload.pvcs[0].spec.clone().unwrap();
    assert_eq!(spec.storage_class_name, None);
    assert_eq!(world.condition(READY).0, "True");
}

#[test]
fn new_pvc_is_as_large_as_largest_existing_one() {
    let mut world = settled_world();
    // The first PVC was expanded manually.
    set_size(&mut world.observed.workload.pvcs[0], "5Gi");
    // The driver rounded up the second PVC's capacity, which does not indicate more data.
    world.observed.workload.pvcs[1].status = serde_json::from_value(
        serde_json::json!({ "capacity": { "storage": Quantity("9Gi".into()) } }),
    )
    .unwrap();
    world
        .observed
        .workload
        .pods
        .retain(|p| p.metadata.name.as_deref() != Some("consumers-3"));
    world.observed.workload.pvcs.remove(2);
    world.settle();
    assert_eq!(sizes(&world), ["5Gi", "1Gi", "5Gi"]);
    assert_eq!(provisioned(&mut world).0, "True");
}

/// A PVC that was restored from a snapshot or by a backup tool stays unbound until its pod exists.
#[test]
fn never_deletes_restored_unbound_pvc() {
    for origin in ["from a snapshot", "a primary's"] {
        let mut world = settled_world();
        world.observed.workload.pods.clear();
        for pvc in &mut world.observed.workload.pvcs {
            set_size(pvc, "20Gi");
            pvc.annotations_mut().clear();
            pvc.spec.as_mut().unwrap().volume_name = None;
        }
        let first = &mut world.observed.workload.pvcs[0];
        if origin == "a primary's" {
            let term = (labels::PRIMARY_TERM.to_owned(), "4".to_owned());
            first.annotations_mut().extend([term]);
        } else {
            let source = serde_json::json!({ "kind": "VolumeSnapshot", "name": "s" });
            first.spec.as_mut().unwrap().data_source = serde_json::from_value(source).unwrap();
        }
        // The store was restored without its status.
        world.update_store(|s| s.status = None);
        let steps = world.plan().steps;
        let deletes_pvc = |s: &Step| matches!(s, Step::DeleteUnboundPvc { .. });
        assert!(!steps.iter().any(deletes_pvc), "{origin}: {steps:?}");
    }
}
