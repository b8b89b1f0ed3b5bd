//! Finds the PVCs that remain after instances were removed from a store, and describes them for its
//! status.
//!
//! These volumes hold old data, including that of data subjects who are erased later. The message
//! advises deleting them only while the store itself has all committed data.

use kube::ResourceExt;

use super::available::{AvailabilityInput, available_condition, durable_condition};
use crate::store::instances::Instance;
use crate::store::observed_state::Workload;
use crate::store::primary::Leader;
use crate::store::pvc::{is_bound, is_managed_pvc, is_pvc_terminating};
use crate::store::validate::ValidatedSpec;
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::DeletionPolicy;

/// Returns the sorted names of the retained PVCs.
pub(super) fn retained_volumes(
    store: &PrivacyDataStore,
    workload: &Workload,
    validated: &ValidatedSpec,
    instances: &[Instance<'_>],
    leader: Leader<'_>,
) -> Vec<String> {
    if store.spec.deletion_policy == DeletionPolicy::Delete {
        // The operator deletes these PVCs.
        return Vec::new();
    }
    let already_reported = |name: &String| {
        let mut status = store.status.iter();
        status.any(|s| s.kept_volumes.contains(name))
    };
    let candidates = workload
        .pvcs
        .iter()
        .filter(|c| is_managed_pvc(store, c) && is_bound(c) && !is_pvc_terminating(c));
    let mut names: Vec<String> = candidates.map(ResourceExt::name_any).collect();
    names.retain(|name| {
        name != leader.name
            // With validation problems in the spec, it is unclear which instances are desired, so
            // report no new PVCs.
            && (validated.problems.is_empty() || already_reported(name))
            && instances.iter().all(|i| i.name != *name)
            && workload.pods.iter().all(|p| p.name_any() != *name)
    });
    names.sort();
    names
}

/// Returns the user-facing message about the retained PVCs, or `None` if there are none.
pub(super) fn retained_volumes_message(
    input: &AvailabilityInput<'_>,
    retained: &[String],
    leader: Leader<'_>,
) -> Option<String> {
    if retained.is_empty() {
        return None;
    }
    let AvailabilityInput { store, pods, .. } = *input;
    let namespace = store.namespace().unwrap_or_default();
    let primary = Some(leader.name);
    let healthy = available_condition(store, pods, primary).status == Some(true)
        && (store.spec.instances() < 2 || durable_condition(input, primary).status == Some(true));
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
