//! Reads the state, owner and size of a PostgreSQL instance's PersistentVolumeClaim (PVC).

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource;
use kube::ResourceExt;

use domicile_api::quantity::Quantity;
use domicile_api::{PrivacyDataStore, labels, names};

/// Returns whether the PVC is bound to a volume.
#[must_use]
pub fn is_bound(pvc: &PersistentVolumeClaim) -> bool {
    pvc.spec
        .as_ref()
        .and_then(|s| s.volume_name.as_deref())
        .is_some_and(|v| !v.is_empty())
}

#[must_use]
pub fn is_pvc_terminating(pvc: &PersistentVolumeClaim) -> bool {
    pvc.metadata.deletion_timestamp.is_some()
}

/// Returns whether the operator created a PVC. A user's own PVC may also carry the store label.
pub fn is_managed_pvc(store: &PrivacyDataStore, pvc: &PersistentVolumeClaim) -> bool {
    names::slot(&store.name_any(), &pvc.name_any()).is_some()
        && pvc
            .labels()
            .get(labels::MANAGED_BY)
            .is_some_and(|v| v == labels::MANAGED_BY_VALUE)
}

/// Parses a Kubernetes quantity. An invalid quantity counts as zero.
pub fn parse_quantity(text: &str) -> Quantity {
    text.parse().unwrap_or(Quantity::ZERO)
}

/// Returns the `storage` entry of a resource list, such as the requests or the capacity of a PVC.
pub fn storage_quantity(resources: Option<&BTreeMap<String, resource::Quantity>>) -> Option<&str> {
    resources?.get("storage").map(|t| t.0.as_str())
}

/// Returns the storage request of a PVC.
pub fn requested_size(pvc: &PersistentVolumeClaim) -> &str {
    let resources = pvc.spec.as_ref().and_then(|s| s.resources.as_ref());
    storage_quantity(resources.and_then(|r| r.requests.as_ref())).unwrap_or_default()
}
