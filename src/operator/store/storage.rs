//! Reconciles a store's PVCs with `spec.storage` and computes the `Provisioned` condition.
//!
//! A volume is never shrunk, and a volume that holds data is only ever expanded. A new volume is
//! always large enough for the existing data.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Text;
use kube::ResourceExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;

use super::first_primary::initialised;
use super::instances::{Instance, bound};
use super::lifecycle::ending;
use super::observe::Observed;
use super::retirement::ours;
use super::room::{lacks_room, wanted_size};
use super::step::Step;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::labels;
use domicile_api::quantity::{self, Quantity};

const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

/// Parses a Kubernetes quantity. An invalid quantity counts as zero.
pub(super) fn amount(text: &str) -> Quantity {
    text.parse().unwrap_or(Quantity::ZERO)
}

fn storage(amounts: Option<&BTreeMap<String, Text>>) -> Option<&str> {
    amounts?.get("storage").map(|t| t.0.as_str())
}

/// Returns the storage request of a PVC.
pub(super) fn asked(claim: &PersistentVolumeClaim) -> &str {
    let resources = claim.spec.as_ref().and_then(|s| s.resources.as_ref());
    storage(resources.and_then(|r| r.requests.as_ref())).unwrap_or_default()
}

/// Returns the capacity of a PVC, capped at its request.
///
/// The capacity is below the request during an expansion. Some drivers provide more than requested,
/// which does not indicate how much data the volume holds.
fn has(claim: &PersistentVolumeClaim) -> &str {
    let asked = asked(claim);
    let given = claim.status.as_ref().and_then(|s| s.capacity.as_ref());
    storage(given)
        .filter(|given| amount(given) < amount(asked))
        .unwrap_or(asked)
}

/// Returns the name of a PVC's StorageClass, or an empty string.
fn class(claim: &PersistentVolumeClaim) -> &str {
    let spec = claim.spec.as_ref();
    spec.and_then(|s| s.storage_class_name.as_deref())
        .unwrap_or_default()
}

/// Returns the size of the store's largest bound PVC, including manually expanded ones.
#[must_use]
pub fn largest(observed: &Observed) -> Option<&str> {
    let claims = observed.claims.iter();
    claims
        .filter(|c| ours(observed, c) && bound(c) && !ending(c))
        .map(has)
        .max_by_key(|text| amount(text))
}

/// Returns the size for a new PVC, which must fit the data that is cloned into it.
fn size_of_new(observed: &Observed) -> &str {
    let wanted = wanted_size(&observed.store, &observed.claims);
    let elsewhere = observed.store.status.iter().flat_map(|s| &s.elsewhere);
    let elsewhere = elsewhere.filter_map(|e| e.volume_wanted.as_deref());
    largest(observed)
        .into_iter()
        .chain(elsewhere)
        // `max_by_key` returns the last of equal values, so the notation in the spec wins.
        .chain([wanted])
        .max_by_key(|text| amount(text))
        .unwrap_or(wanted)
}

/// Sets the storage request of a new PVC manifest, and annotates the PVC if it is for a temporary
/// standby.
#[must_use]
pub fn sized(observed: &Observed, mut claim: Value) -> Value {
    claim["spec"]["resources"]["requests"]["storage"] = json!(size_of_new(observed));
    if observed.makes_spare {
        claim["metadata"]["annotations"][labels::SPARE] = json!("true");
    }
    claim
}

/// Returns the StorageClasses of the PVCs that request less than `size`.
pub fn classes_to_grow<'a>(claims: &'a [PersistentVolumeClaim], size: &str) -> BTreeSet<&'a str> {
    let smaller = claims.iter().filter(|c| amount(asked(c)) < amount(size));
    smaller.map(class).filter(|name| !name.is_empty()).collect()
}

/// Returns whether a PVC has a data source or previously belonged to a primary.
fn brings_data(claim: &PersistentVolumeClaim) -> bool {
    let term = claim.annotations().get(labels::PRIMARY_TERM);
    claim
        .spec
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
pub fn tend(observed: &Observed, instances: &[Instance<'_>], primary: &str, steps: &mut Vec<Step>) {
    let wanted = &observed.store.spec.storage;
    let size = wanted_size(&observed.store, &observed.claims);
    let claims = || instances.iter().filter_map(|i| Some((i, i.claim?)));
    let taken_up = !initialised(observed) && observed.claims.iter().any(brings_data);
    for (instance, claim) in claims().filter(|(_, c)| !bound(c) && !ending(c)) {
        let other_class = match wanted.storage_class_name.as_deref() {
            Some(name) => name != class(claim),
            // The spec has reverted to the cluster's default StorageClass.
            None => claim.annotations().contains_key(labels::STORAGE_CLASS),
        };
        let outdated = other_class || !quantity::same(asked(claim), size_of_new(observed));
        let data_lost = instance.name == primary && initialised(observed);
        if outdated && !data_lost && !taken_up && !brings_data(claim) {
            steps.push(Step::DiscardClaim {
                name: instance.name.clone(),
                uid: claim.uid().unwrap_or_default(),
                version: claim.resource_version().unwrap_or_default(),
            });
        }
    }
    let grows = |claim: &PersistentVolumeClaim| {
        bound(claim)
            && !ending(claim)
            && amount(asked(claim)) < amount(size)
            && observed.growable.get(class(claim)) == Some(&true)
    };
    if let Some((instance, claim)) = claims().find(|(_, c)| grows(c)) {
        steps.push(Step::EnlargeVolume {
            name: instance.name.clone(),
            uid: claim.uid().unwrap_or_default(),
            size: size.to_owned(),
        });
    }
}

/// Returns the `Provisioned` condition: whether every instance has a volume of the requested size
/// and StorageClass.
#[must_use]
pub fn verdict(observed: &Observed, instances: &[Instance<'_>]) -> ConditionDraft {
    let size = wanted_size(&observed.store, &observed.claims);
    let mut findings: Vec<Finding> = instances.iter().map(|i| find(observed, size, i)).collect();
    findings.retain(|f| f.reason != reasons::AS_SPECIFIED);
    findings.extend(lacks_room(&observed.store).map(|words| Finding {
        reason: reasons::VOLUME_CANNOT_GROW,
        words,
    }));
    // Problems that a user can fix come first and determine the reason.
    findings.sort_by_key(|f| ORDER.iter().position(|reason| *reason == f.reason));
    let kind = conditions::PROVISIONED;
    match findings.first() {
        None => {
            let words = format!("every instance has a volume of at least {size}");
            ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, words)
        }
        Some(first) => {
            let words: Vec<&str> = findings.iter().map(|f| f.words.as_str()).collect();
            ConditionDraft::new(kind, false, first.reason, words.join("; "))
        }
    }
}

/// The reason and message that one volume contributes to the condition.
struct Finding {
    reason: &'static str,
    words: String,
}

const ORDER: [&str; 4] = [
    reasons::VOLUME_CANNOT_GROW,
    reasons::STORAGE_CLASS_KEPT,
    reasons::RESIZING,
    reasons::STARTING,
];

fn find(observed: &Observed, size: &str, instance: &Instance<'_>) -> Finding {
    let name = &instance.name;
    let wanted = &observed.store.spec.storage;
    let finding = |reason, words| Finding { reason, words };
    let Some(claim) = instance.claim else {
        return finding(reasons::STARTING, format!("{name} has no volume yet"));
    };
    if !bound(claim) {
        return finding(reasons::STARTING, format!("{name} is {}", awaited(claim)));
    }
    let (present, asked, class) = (has(claim), asked(claim), class(claim));
    if amount(asked) < amount(size) {
        // The size comes from automatic growth, not from `spec.storage.size`.
        let by_itself = amount(&wanted.size) < amount(size);
        let otherwise = if by_itself {
            "free disk space"
        } else {
            "revert spec.storage.size"
        };
        let why = match observed.growable.get(class) {
            Some(true) => {
                let words =
                    format!("the volume of {name} will be expanded from {present} to {size}");
                return finding(reasons::RESIZING, words);
            }
            Some(false) => format!(
                "StorageClass {class} does not allow volume expansion: set allowVolumeExpansion to true if its driver supports \
                 expansion, or {otherwise}"
            ),
            None if class.is_empty() => {
                format!("it has no StorageClass, which volume expansion requires: {otherwise}")
            }
            None => format!(
                "its StorageClass {class} no longer exists: recreate the StorageClass with allowVolumeExpansion, or {otherwise}"
            ),
        };
        let words = format!("the volume of {name} remains at {present} because {why}");
        return finding(reasons::VOLUME_CANNOT_GROW, words);
    }
    if amount(present) < amount(asked) {
        let mut words = format!("the volume of {name} is being expanded from {present} to {asked}");
        if let Some(trouble) = trouble(claim) {
            words.push_str(": ");
            words.push_str(trouble);
        }
        return finding(reasons::RESIZING, words);
    }
    match wanted.storage_class_name.as_deref() {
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
pub fn awaited(claim: &PersistentVolumeClaim) -> String {
    // Kubernetes records the responsible provisioner in this annotation.
    let driver = claim.annotations().get(PROVISIONER);
    match (class(claim), driver) {
        ("", _) => "waiting for a volume without a StorageClass".to_owned(),
        (class, None) => format!("waiting for a volume of StorageClass {class}"),
        (class, Some(driver)) => {
            format!("waiting for {driver} to provision a volume of StorageClass {class}")
        }
    }
}

/// Returns the message of a PVC condition that explains why an expansion has not completed.
fn trouble(claim: &PersistentVolumeClaim) -> Option<&str> {
    let all = claim.status.as_ref()?.conditions.as_ref()?;
    all.iter()
        .filter(|c| c.status == "True" && c.type_ != "Resizing")
        .find_map(|c| c.message.as_deref())
        .filter(|message| !message.is_empty())
}
