//! Detects objects left over from a deleted store of the same name, which are garbage-collected
//! only after that store is gone.
//!
//! A new store must not start on PVCs that are being deleted, or next to old pods that act as its
//! instances.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;

use super::lifecycle::ending;
use super::observe::Observed;
use super::primary;
use super::step::Step;
use domicile_api::PrivacyDataStore;
use domicile_api::privacy_data_store::InstanceStatus;

/// The maximum number of objects listed in the status message.
const NAMED: usize = 5;

/// Returns whether an object is controlled by a store with a different UID, which means an earlier
/// store of the same name.
#[must_use]
pub fn inherited(object: &ObjectMeta, store: &PrivacyDataStore) -> bool {
    let mut owners = object.owner_references.iter().flatten();
    owners.any(|o| {
        o.controller == Some(true)
            && o.kind == "PrivacyDataStore"
            && Some(&o.uid) != store.metadata.uid.as_ref()
    })
}

/// The leftovers that must disappear before a new store chooses its first primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remains {
    /// The objects that have yet to be deleted.
    objects: Vec<String>,
    /// The names of old instances that no longer run, but wrote to the new store's status.
    reports: Vec<String>,
}

impl Remains {
    /// Returns the leftovers, or `None` if there are none or the store already has a primary.
    #[must_use]
    pub fn of(observed: &Observed) -> Option<Self> {
        if primary::of(&observed.store).is_some() {
            return None;
        }
        let claims = observed.claims.iter().filter(|c| ending(c));
        let claims = claims.map(|c| format!("PVC {}", c.name_any()));
        let runs = |name: &str| observed.pods.iter().any(|p| p.name_any() == name);
        let said = observed.store.status.iter().flat_map(|s| &s.instances);
        let speaks = |e: &&InstanceStatus| e.role.is_some() || e.system_identifier.is_some();
        let remains = Self {
            objects: claims.chain(observed.inherited.iter().cloned()).collect(),
            reports: said
                .filter(speaks)
                .filter(|e| !runs(&e.name))
                .map(|e| e.name.clone())
                .collect(),
        };
        (!remains.objects.is_empty() || !remains.reports.is_empty()).then_some(remains)
    }

    /// Returns the steps that remove the old instances' status entries, which would make the new
    /// store appear to hold data.
    #[must_use]
    pub fn forget(&self) -> Vec<Step> {
        let all = self.reports.iter().cloned();
        all.map(|name| Step::ForgetInstance { name }).collect()
    }

    /// Returns a status message that lists the leftovers.
    #[must_use]
    pub fn words(&self) -> String {
        let mut named: Vec<&str> = self.objects.iter().map(String::as_str).collect();
        if named.len() > NAMED {
            named.truncate(NAMED);
            named.push("…");
        }
        let what = if named.is_empty() {
            "the status entries of its instances".to_owned()
        } else {
            named.join(", ")
        };
        format!(
            "waiting for the cleanup of a deleted store with the same name: {what} (a PVC is not removed while a pod uses it)"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_object_of_a_store_with_another_uid_is_inherited_and_an_orphan_is_not() {
        let store: PrivacyDataStore = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s", "uid": "new" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
        }))
        .unwrap();
        let of = |owners: serde_json::Value| {
            let object = serde_json::from_value(json!({ "ownerReferences": owners })).unwrap();
            inherited(&object, &store)
        };
        let owner = |kind: &str, uid: &str| json!([{ "apiVersion": "domicile.dev/v1alpha1", "kind": kind, "name": "s", "uid": uid, "controller": true }]);
        assert!(of(owner("PrivacyDataStore", "old")));
        assert!(!of(owner("PrivacyDataStore", "new")));
        assert!(!of(owner("RightsWorkflow", "old")));
        assert!(!of(json!([])));
    }
}
