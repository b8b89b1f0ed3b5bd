//! Reconciles the PVCs of a store with `spec.storage`, and computes the `Provisioned` condition:
//! whether every instance has a volume of the requested size and StorageClass.
//!
//! A volume is never shrunk, and a volume that holds data is only ever expanded. A new volume is
//! always large enough for the existing data.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use serde_json::{Value, json};

use super::instances::Instance;
use super::observed_state::StorageClasses;
use super::pvc::{
    is_bound, is_managed_pvc, is_pvc_terminating, parse_quantity, requested_size, storage_quantity,
};
use super::recorded_status::is_initialized;
use super::step::Step;
use super::volume_size::{desired_size, growth_limit_message};
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::quantity;
use domicile_api::{PrivacyDataStore, labels};

const PROVISIONER_ANNOTATION: &str = "volume.kubernetes.io/storage-provisioner";

/// Returns the capacity of a PVC, capped at its request.
///
/// The capacity is below the request during an expansion. Some drivers provide more than requested,
/// which does not indicate how much data the volume holds.
fn current_size(pvc: &PersistentVolumeClaim) -> &str {
    let requested = requested_size(pvc);
    let capacity = pvc.status.as_ref().and_then(|s| s.capacity.as_ref());
    storage_quantity(capacity)
        .filter(|capacity| parse_quantity(capacity) < parse_quantity(requested))
        .unwrap_or(requested)
}

/// Returns the name of a PVC's StorageClass, or an empty string.
fn storage_class(pvc: &PersistentVolumeClaim) -> &str {
    let spec = pvc.spec.as_ref();
    spec.and_then(|s| s.storage_class_name.as_deref())
        .unwrap_or_default()
}

/// Returns the size of the store's largest bound PVC, including manually expanded ones.
#[must_use]
pub fn largest_size<'a>(
    store: &PrivacyDataStore,
    pvcs: &'a [PersistentVolumeClaim],
) -> Option<&'a str> {
    pvcs.iter()
        .filter(|c| is_managed_pvc(store, c) && is_bound(c) && !is_pvc_terminating(c))
        .map(current_size)
        .max_by_key(|text| parse_quantity(text))
}

/// Returns the size for a new PVC, which must fit the data that is cloned into it.
fn new_pvc_size<'a>(store: &'a PrivacyDataStore, pvcs: &'a [PersistentVolumeClaim]) -> &'a str {
    let desired = desired_size(store, pvcs);
    let remote = store
        .status
        .iter()
        .flat_map(|s| &s.elsewhere)
        .filter_map(|e| e.volume_wanted.as_deref());
    largest_size(store, pvcs)
        .into_iter()
        .chain(remote)
        // `max_by_key` returns the last of equal values, so the notation in the spec wins.
        .chain([desired])
        .max_by_key(|text| parse_quantity(text))
        .unwrap_or(desired)
}

/// Sets the storage request of a new PVC manifest. With `temporary`, also annotates the PVC
/// (`domicile.dev/spare`) as that of a standby that exists only during a node drain.
#[must_use]
pub fn prepare_new_pvc(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    mut pvc: Value,
    temporary: bool,
) -> Value {
    pvc["spec"]["resources"]["requests"]["storage"] = json!(new_pvc_size(store, pvcs));
    if temporary {
        pvc["metadata"]["annotations"][labels::SPARE] = json!("true");
    }
    pvc
}

/// Returns the StorageClasses of the PVCs that request less than `size`.
pub fn classes_needing_expansion<'a>(
    pvcs: &'a [PersistentVolumeClaim],
    size: &str,
) -> BTreeSet<&'a str> {
    let smaller = pvcs
        .iter()
        .filter(|c| parse_quantity(requested_size(c)) < parse_quantity(size));
    smaller
        .map(storage_class)
        .filter(|name| !name.is_empty())
        .collect()
}

/// Returns whether a PVC has a data source or previously belonged to a primary.
fn has_existing_data(pvc: &PersistentVolumeClaim) -> bool {
    let term = pvc.annotations().get(labels::PRIMARY_TERM);
    pvc.spec
        .as_ref()
        .is_some_and(|s| s.data_source.is_some() || s.data_source_ref.is_some())
        || term
            .and_then(|t| t.parse::<i64>().ok())
            .is_some_and(|t| t > 0)
}

/// Plans the expansion of one PVC and the recreation of outdated unbound PVCs. Each expansion
/// triggers the reconciliation that expands the next PVC.
///
/// An unbound PVC cannot be modified and may stay pending forever, so it is recreated if its size
/// or StorageClass is outdated. A PVC with existing data is never recreated: a restored PVC is also
/// unbound until its pod exists.
pub fn reconcile_pvcs(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    storage_classes: &StorageClasses,
    instances: &[Instance<'_>],
    primary: &str,
    steps: &mut Vec<Step>,
) {
    let storage_spec = &store.spec.storage;
    let size = desired_size(store, pvcs);
    let placed = || instances.iter().filter_map(|i| Some((i, i.pvc?)));
    let is_adopting = !is_initialized(store) && pvcs.iter().any(has_existing_data);
    for (instance, pvc) in placed().filter(|(_, c)| !is_bound(c) && !is_pvc_terminating(c)) {
        let class_changed = match storage_spec.storage_class_name.as_deref() {
            Some(name) => name != storage_class(pvc),
            // The spec has reverted to the cluster's default StorageClass.
            None => pvc.annotations().contains_key(labels::STORAGE_CLASS),
        };
        let outdated =
            class_changed || !quantity::same(requested_size(pvc), new_pvc_size(store, pvcs));
        let data_lost = instance.name == primary && is_initialized(store);
        if outdated && !data_lost && !is_adopting && !has_existing_data(pvc) {
            steps.push(Step::DeleteUnboundPvc {
                name: instance.name.clone(),
                uid: pvc.uid().unwrap_or_default(),
                resource_version: pvc.resource_version().unwrap_or_default(),
            });
        }
    }
    let can_expand = |pvc: &PersistentVolumeClaim| {
        is_bound(pvc)
            && !is_pvc_terminating(pvc)
            && parse_quantity(requested_size(pvc)) < parse_quantity(size)
            && storage_classes.expandable.get(storage_class(pvc)) == Some(&true)
    };
    if let Some((instance, pvc)) = placed().find(|(_, c)| can_expand(c)) {
        steps.push(Step::ExpandPvc {
            name: instance.name.clone(),
            uid: pvc.uid().unwrap_or_default(),
            size: size.to_owned(),
        });
    }
}

/// Returns the `Provisioned` condition: whether every instance has a volume of the requested size
/// and StorageClass.
#[must_use]
pub fn provisioned_condition(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    storage_classes: &StorageClasses,
    instances: &[Instance<'_>],
) -> ConditionDraft {
    let size = desired_size(store, pvcs);
    let mut findings: Vec<VolumeFinding> = instances
        .iter()
        .map(|i| check_volume(store, storage_classes, size, i))
        .collect();
    findings.retain(|f| f.reason != reasons::AS_SPECIFIED);
    findings.extend(growth_limit_message(store).map(|message| VolumeFinding {
        reason: reasons::VOLUME_CANNOT_GROW,
        message,
    }));
    // Problems that a user can fix come first and determine the reason.
    findings.sort_by_key(|f| {
        REASON_PRIORITY
            .iter()
            .position(|reason| *reason == f.reason)
    });
    let kind = conditions::PROVISIONED;
    match findings.first() {
        None => {
            let message = format!("every instance has a volume of at least {size}");
            ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message)
        }
        Some(first) => {
            let message: Vec<&str> = findings.iter().map(|f| f.message.as_str()).collect();
            ConditionDraft::new(kind, false, first.reason, message.join("; "))
        }
    }
}

/// The reason and message that one volume contributes to the condition.
struct VolumeFinding {
    reason: &'static str,
    message: String,
}

const REASON_PRIORITY: [&str; 4] = [
    reasons::VOLUME_CANNOT_GROW,
    reasons::STORAGE_CLASS_KEPT,
    reasons::RESIZING,
    reasons::STARTING,
];

/// Compares an instance's volume with the desired `size` and StorageClass.
fn check_volume(
    store: &PrivacyDataStore,
    storage_classes: &StorageClasses,
    size: &str,
    instance: &Instance<'_>,
) -> VolumeFinding {
    let name = &instance.name;
    let storage_spec = &store.spec.storage;
    let finding = |reason, message| VolumeFinding { reason, message };
    let Some(pvc) = instance.pvc else {
        return finding(reasons::STARTING, format!("{name} has no volume yet"));
    };
    if !is_bound(pvc) {
        return finding(
            reasons::STARTING,
            format!("{name} is {}", pending_reason(pvc)),
        );
    }
    let (current, requested, class) = (current_size(pvc), requested_size(pvc), storage_class(pvc));
    if parse_quantity(requested) < parse_quantity(size) {
        // The size comes from automatic growth, not from `spec.storage.size`.
        let is_auto_growth = parse_quantity(&storage_spec.size) < parse_quantity(size);
        let alternative = if is_auto_growth {
            "free disk space"
        } else {
            "revert spec.storage.size"
        };
        let cause = match storage_classes.expandable.get(class) {
            Some(true) => {
                let message =
                    format!("the volume of {name} will be expanded from {current} to {size}");
                return finding(reasons::RESIZING, message);
            }
            Some(false) => format!(
                "StorageClass {class} does not allow volume expansion: set allowVolumeExpansion to true if its driver supports \
                 expansion, or {alternative}"
            ),
            None if class.is_empty() => {
                format!("it has no StorageClass, which volume expansion requires: {alternative}")
            }
            None => format!(
                "its StorageClass {class} no longer exists: recreate the StorageClass with allowVolumeExpansion, or {alternative}"
            ),
        };
        let message = format!("the volume of {name} remains at {current} because {cause}");
        return finding(reasons::VOLUME_CANNOT_GROW, message);
    }
    if parse_quantity(current) < parse_quantity(requested) {
        let mut message =
            format!("the volume of {name} is being expanded from {current} to {requested}");
        if let Some(error) = expansion_error(pvc) {
            message.push_str(": ");
            message.push_str(error);
        }
        return finding(reasons::RESIZING, message);
    }
    match storage_spec.storage_class_name.as_deref() {
        Some(other) if other != class => finding(
            reasons::STORAGE_CLASS_KEPT,
            format!(
                "the volume of {name} keeps StorageClass {class}: spec.storage.storageClassName ({other}) applies only to new volumes"
            ),
        ),
        _ => finding(reasons::AS_SPECIFIED, String::new()),
    }
}

/// Describes what an unbound PVC is waiting for, as a phrase that follows the instance name.
#[must_use]
pub fn pending_reason(pvc: &PersistentVolumeClaim) -> String {
    // Kubernetes records the responsible provisioner in this annotation.
    let driver = pvc.annotations().get(PROVISIONER_ANNOTATION);
    match (storage_class(pvc), driver) {
        ("", _) => "waiting for a volume without a StorageClass".to_owned(),
        (class, None) => format!("waiting for a volume of StorageClass {class}"),
        (class, Some(driver)) => {
            format!("waiting for {driver} to provision a volume of StorageClass {class}")
        }
    }
}

/// Returns the message of a PVC condition that explains why an expansion has not completed.
fn expansion_error(pvc: &PersistentVolumeClaim) -> Option<&str> {
    let pvc_conditions = pvc.status.as_ref()?.conditions.as_ref()?;
    pvc_conditions
        .iter()
        .filter(|c| c.status == "True" && c.type_ != "Resizing")
        .find_map(|c| c.message.as_deref())
        .filter(|message| !message.is_empty())
}
