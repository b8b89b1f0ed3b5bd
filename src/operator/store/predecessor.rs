//! Detects the objects that a new store (PostgreSQL cluster) finds left over from its predecessor,
//! a deleted store of the same name. Kubernetes garbage-collects them only after the predecessor is
//! gone.
//!
//! A new store must not start on PVCs that are being deleted, or next to old pods that act as its
//! instances.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;

use super::observed_state::Workload;
use super::primary;
use super::pvc::is_pvc_terminating;
use super::step::Step;
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::InstanceStatus;

/// The maximum number of objects listed in the status message.
const MAX_LISTED_OBJECTS: usize = 5;

/// Returns whether an object is controlled by a store with a different UID, which means an earlier
/// store of the same name.
#[must_use]
pub fn is_owned_by_predecessor(object: &ObjectMeta, store: &PrivacyDataStore) -> bool {
    let mut owners = object.owner_references.iter().flatten();
    owners.any(|o| {
        o.controller == Some(true)
            && o.kind == "PrivacyDataStore"
            && Some(&o.uid) != store.metadata.uid.as_ref()
    })
}

/// The leftovers that must disappear before a new store chooses its first primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PredecessorLeftovers {
    /// The objects that have yet to be deleted.
    objects: Vec<String>,
    /// The names of old instances that no longer run, but wrote to the new store's status.
    stale_instances: Vec<String>,
}

impl PredecessorLeftovers {
    /// Returns the leftovers, or `None` if there are none or the store already has a primary.
    /// `owned_objects` describes the objects that the deleted store still owns.
    #[must_use]
    pub fn detect(
        store: &PrivacyDataStore,
        workload: &Workload,
        owned_objects: &[String],
    ) -> Option<Self> {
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
        let leftovers = Self {
            objects: pvcs.chain(owned_objects.iter().cloned()).collect(),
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
    /// store appear to hold data.
    #[must_use]
    pub fn cleanup_steps(&self) -> Vec<Step> {
        let names = self.stale_instances.iter().cloned();
        names
            .map(|name| Step::RemoveInstanceStatus { name })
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn detects_predecessor_by_owner_uid_and_ignores_orphans() {
        let store: PrivacyDataStore = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s", "uid": "new" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
        }))
        .unwrap();
        let is_leftover = |owners: serde_json::Value| {
            let object = serde_json::from_value(json!({ "ownerReferences": owners })).unwrap();
            is_owned_by_predecessor(&object, &store)
        };
        let owner = |kind: &str, uid: &str| json!([{ "apiVersion": "domicile.dev/v1alpha1", "kind": kind, "name": "s", "uid": uid, "controller": true }]);
        assert!(is_leftover(owner("PrivacyDataStore", "old")));
        assert!(!is_leftover(owner("PrivacyDataStore", "new")));
        assert!(!is_leftover(owner("RightsWorkflow", "old")));
        assert!(!is_leftover(json!([])));
    }
}
