//! Finds and reports the retained PVCs of removed instances.
//!
//! These volumes hold old data, including that of data subjects who are erased later. The message
//! advises deleting them only while the store itself has all committed data.

use kube::ResourceExt;

use super::assess::available::{available, durable};
use super::assess::desired;
use super::instances::{Instance, bound};
use super::lifecycle::ending;
use super::observe::Observed;
use super::primary::Leader;
use super::retirement::ours;
use super::validate::Lawful;
use domicile_api::conditions::ConditionDraft;
use domicile_api::privacy_data_store::DeletionPolicy;

/// Returns the sorted names of the retained PVCs.
#[must_use]
pub fn kept_volumes(
    observed: &Observed,
    lawful: &Lawful,
    instances: &[Instance<'_>],
    leader: Leader<'_>,
) -> Vec<String> {
    if observed.store.spec.deletion_policy == DeletionPolicy::Delete {
        // The operator deletes these PVCs.
        return Vec::new();
    }
    let said = |name: &String| {
        let mut status = observed.store.status.iter();
        status.any(|s| s.kept_volumes.contains(name))
    };
    let claims = observed.claims.iter();
    let left = claims.filter(|c| ours(observed, c) && bound(c) && !ending(c));
    let mut all: Vec<String> = left.map(ResourceExt::name_any).collect();
    all.retain(|name| {
        name != leader.name
            // With validation problems in the spec, it is unclear which instances are desired, so
            // report no new PVCs.
            && (lawful.problems.is_empty() || said(name))
            && instances.iter().all(|i| i.name != *name)
            && observed.pods.iter().all(|p| p.name_any() != *name)
    });
    all.sort();
    all
}

/// Returns the user-facing message about the retained PVCs, or `None` if there are none.
#[must_use]
pub fn words(observed: &Observed, kept: &[String], leader: Leader<'_>) -> Option<String> {
    if kept.is_empty() {
        return None;
    }
    let namespace = observed.store.namespace().unwrap_or_default();
    let holds = |of: fn(&Observed, Option<&str>) -> ConditionDraft| {
        of(observed, Some(leader.name)).status == Some(true)
    };
    let whole = holds(available) && (desired(observed) < 2 || holds(durable));
    let how = if whole {
        format!(
            "if the data is no longer needed, run: kubectl delete pvc -n {namespace} {}",
            kept.join(" ")
        )
    } else {
        "do not delete the retained data until the store is available with all its instances"
            .to_owned()
    };
    Some(format!(
        "{} retained after instance removal. Erasures do not reach retained volumes, so they can still hold data of erased data \
         subjects; {how}",
        match kept {
            [one] => format!("PVC {one} is"),
            all => format!("PVCs {} are", all.join(", ")),
        }
    ))
}
