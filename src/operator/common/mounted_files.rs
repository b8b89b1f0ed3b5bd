//! Makes the kubelet refresh the Secrets and ConfigMaps that running pods mount.
//!
//! The kubelet syncs mounted files every minute or two, and whenever the pod changes. Changing an
//! annotation therefore triggers an immediate sync.

use domicile_api::labels;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;
use tracing::debug;

use super::context::{call_api, format_error};

/// Annotates the pods so that their mounted files are refreshed immediately. `version` is any value
/// that changes with the files. A pod that cannot be patched gets the files at its next sync.
pub async fn refresh_mounted_files(api: &Api<Pod>, pods: &[Pod], version: &str) {
    let patch = json!({ "metadata": { "annotations": { labels::FILES_CHANGED: version } } });
    let (patch, params) = (Patch::Merge(patch), PatchParams::default());
    let is_current = |pod: &&Pod| {
        pod.annotations()
            .get(labels::FILES_CHANGED)
            .is_some_and(|v| v == version)
    };
    for pod in pods.iter().filter(|pod| !is_current(pod)) {
        let name = pod.name_any();
        let patched = api.patch_metadata(&name, &params, &patch);
        if let Err(error) = call_api("annotate the pod", patched).await {
            debug!(
                pod = name,
                error = format_error(&error),
                "failed to trigger a refresh of mounted files; the kubelet refreshes them at its next sync"
            );
        }
    }
}
