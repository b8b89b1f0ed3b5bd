//! Detects the objects that a new store finds left over from its predecessor, a deleted store of
//! the same name. Kubernetes garbage-collects them only after the predecessor is gone.
//!
//! A new store must not start on PVCs that are being deleted, or next to old pods that act as its
//! instances.

use kube::ResourceExt;

use super::child_kinds::ChildKind;
use super::child_names::is_child;
use super::observed_state::ObservedState;
use super::primary;
use super::pvc::is_pvc_terminating;
use super::step::Step;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{labels, names};

/// The maximum number of objects listed in the status message.
const MAX_LISTED_OBJECTS: usize = 5;

/// The leftovers that must disappear before a new store chooses its first primary.
#[derive(Clone, Debug)]
pub struct PredecessorLeftovers {
    /// The objects that have yet to be deleted.
    objects: Vec<String>,
    /// The names of old instances that no longer run, but wrote to the new store's status.
    stale_instances: Vec<String>,
    /// The steps that delete the objects with the election state of data that no longer exists.
    stale_state: Vec<Step>,
}

impl PredecessorLeftovers {
    /// Returns the leftovers, or `None` if there are none or the store already has a primary.
    #[must_use]
    pub fn detect(observed: &ObservedState) -> Option<Self> {
        let (store, workload) = (&*observed.store, &observed.workload);
        if primary::current(store).is_some() {
            return None;
        }
        let pvcs = workload
            .pvcs
            .iter()
            .filter(|c| is_pvc_terminating(c))
            .map(|c| format!("PVC {}", c.name_any()));
        let has_pod = |name: &str| workload.pods.iter().any(|p| p.name_any() == name);
        let statuses = store.status.iter().flat_map(|s| &s.instances);
        let has_reported = |e: &&InstanceStatus| e.role.is_some() || e.system_identifier.is_some();
        // Without volumes the terms start over, and a primary never overwrites a later term's state.
        let stale_state = observed.children.iter().filter(|((kind, name), object)| {
            let has_state = match kind {
                ChildKind::EndpointSlice => object.annotations().contains_key(labels::TERM),
                ChildKind::ConfigMap => !object.data["data"][names::WITNESS_KEY].is_null(),
                _ => false,
            };
            let manager = object.labels().get(labels::MANAGED_BY);
            has_state
                && workload.pvcs.is_empty()
                && manager.is_some_and(|m| m == labels::MANAGED_BY_VALUE)
                && is_child(store, &kind.resource().kind, name)
        });
        let mut objects: Vec<String> = pvcs.chain(observed.ownership.leftovers.clone()).collect();
        let mut deletions = Vec::new();
        for ((kind, name), object) in stale_state {
            let description = format!("{kind:?} {name}");
            if !objects.contains(&description) {
                objects.push(description);
                deletions.push(Step::delete_child(*kind, object));
            }
        }
        let leftovers = Self {
            objects,
            stale_state: deletions,
            stale_instances: statuses
                .filter(has_reported)
                .filter(|e| !has_pod(&e.name))
                .map(|e| e.name.clone())
                .collect(),
        };
        (!leftovers.objects.is_empty() || !leftovers.stale_instances.is_empty())
            .then_some(leftovers)
    }

    /// Returns the steps that remove the old instances' status entries, which would make the new
    /// store appear to hold data, and their election state.
    #[must_use]
    pub fn cleanup_steps(&self) -> Vec<Step> {
        let names = self.stale_instances.iter().cloned();
        names
            .map(|name| Step::RemoveInstanceStatus { name })
            .chain(self.stale_state.clone())
            .collect()
    }

    /// Returns a status message that lists the leftovers.
    #[must_use]
    pub fn message(&self) -> String {
        let mut listed: Vec<&str> = self.objects.iter().map(String::as_str).collect();
        if listed.len() > MAX_LISTED_OBJECTS {
            listed.truncate(MAX_LISTED_OBJECTS);
            listed.push("…");
        }
        let summary = if listed.is_empty() {
            "the status entries of its instances".to_owned()
        } else {
            listed.join(", ")
        };
        format!(
            "waiting for the cleanup of a deleted store with the same name: {summary} (a PVC is not removed while a pod uses it)"
        )
    }
}
