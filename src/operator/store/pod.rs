//! Reads the identity, the scheduling state and the phase of the pod of a PostgreSQL instance.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use domicile_api::{PrivacyDataStore, names};

/// Returns the pods that are instances of the store. A user's own pod may also carry the store label.
pub fn instance_pods<'a>(
    store: &PrivacyDataStore,
    pods: &'a [Pod],
) -> impl Iterator<Item = &'a Pod> + use<'a> {
    let store = store.name_any();
    pods.iter()
        .filter(move |pod| names::slot(&store, &pod.name_any()).is_some())
}

/// Returns whether a pod is waiting to be scheduled.
pub fn is_unscheduled(pod: &Pod) -> bool {
    let node = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
    pod.metadata.deletion_timestamp.is_none() && node.is_none_or(str::is_empty)
}

/// Returns whether the pod is in a terminal phase, for example after an eviction.
pub fn is_pod_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
    matches!(phase, Some("Failed" | "Succeeded"))
}
