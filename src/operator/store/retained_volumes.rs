//! Finds and reports the retained PVCs of removed instances.
//!
//! These volumes hold old data, including that of data subjects who are erased later. The message
//! advises deleting them only while the store itself has all committed data.

use kube::ResourceExt;

use super::assess::available::{available_condition, durable_condition};
use super::assess::desired_instances;
use super::instances::{Instance, is_bound};
use super::lifecycle::is_pvc_terminating;
use super::observe::ObservedState;
use super::primary::Leader;
use super::removal::is_managed_pvc;
use super::validate::ValidatedSpec;
use domicile_api::conditions::ConditionDraft;
use domicile_api::privacy_data_store::DeletionPolicy;

/// Returns the sorted names of the retained PVCs.
#[must_use]
pub fn retained_volumes(
    observed: &ObservedState,
    validated: &ValidatedSpec,
    instances: &[Instance<'_>],
    leader: Leader<'_>,
) -> Vec<String> {
    if observed.store.spec.deletion_policy == DeletionPolicy::Delete {
        // The operator deletes these PVCs.
        return Vec::new();
    }
    let already_reported = |name: &String| {
        let mut status = observed.store.status.iter();
        status.any(|s| s.kept_volumes.contains(name))
    };
    let pvcs = observed.pvcs.iter();
    let candidates =
        pvcs.filter(|c| is_managed_pvc(observed, c) && is_bound(c) && !is_pvc_terminating(c));
    let mut names: Vec<String> = candidates.map(ResourceExt::name_any).collect();
    names.retain(|name| {
        name != leader.name
            // With validation problems in the spec, it is unclear which instances are desired, so
            // report no new PVCs.
            && (validated.problems.is_empty() || already_reported(name))
            && instances.iter().all(|i| i.name != *name)
            && observed.pods.iter().all(|p| p.name_any() != *name)
    });
    names.sort();
    names
}

/// Returns the user-facing message about the retained PVCs, or `None` if there are none.
#[must_use]
pub fn retained_volumes_message(
    observed: &ObservedState,
    retained: &[String],
    leader: Leader<'_>,
) -> Option<String> {
    if retained.is_empty() {
        return None;
    }
    let namespace = observed.store.namespace().unwrap_or_default();
    let is_true = |condition: fn(&ObservedState, Option<&str>) -> ConditionDraft| {
        condition(observed, Some(leader.name)).status == Some(true)
    };
    let healthy = is_true(available_condition)
        && (desired_instances(observed) < 2 || is_true(durable_condition));
    let advice = if healthy {
        format!(
            "if the data is no longer needed, run: kubectl delete pvc -n {namespace} {}",
            retained.join(" ")
        )
    } else {
        "do not delete the retained data until the store is available with all its instances"
            .to_owned()
    };
    Some(format!(
        "{} retained after instance removal. Erasures do not reach retained volumes, so they can still hold data of erased data \
         subjects; {advice}",
        match retained {
            [name] => format!("PVC {name} is"),
            names => format!("PVCs {} are", names.join(", ")),
        }
    ))
}
