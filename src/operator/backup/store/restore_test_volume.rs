//! Ensures that the volume of a restore test (an automated restore of a backup into a temporary
//! pod) is deleted with that pod, regardless of the StorageClass.
//!
//! With the reclaim policy `Retain`, the PersistentVolume would outlive its PVC. It holds an
//! unencrypted copy of the whole database, which no data subject's erasure request would reach.
//! This module changes only the reclaim policy of that one volume.

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use crate::common::context::call_api;
use crate::common::owned_objects::OwnedObjects;

/// Sets the reclaim policy of the pod's ephemeral volume to `Delete`. Does nothing if no volume is
/// bound yet.
pub async fn ensure_deleted_with_pod(owned: &OwnedObjects<'_>, pod: &Pod) -> anyhow::Result<()> {
    let client = &owned.ctx.client;
    let pvcs: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), owned.namespace());
    // Kubernetes names the PVC of an ephemeral volume `POD-VOLUME`.
    let name = format!("{}-data", pod.name_any());
    let pvc = call_api("get the restore test PVC", pvcs.get_opt(&name)).await?;
    let volume = pvc.as_ref().and_then(|pvc| bound_volume_name(pvc, pod));
    let Some((pvc, name)) = pvc.as_ref().zip(volume) else {
        return Ok(());
    };
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    let volume = call_api(
        "get the restore test PersistentVolume",
        volumes.get_opt(name),
    )
    .await?;
    let Some(patch) = volume.and_then(|volume| reclaim_policy_patch(&volume, pvc)) else {
        return Ok(());
    };
    let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
    let request = volumes.patch(name, &params, &patch);
    call_api(
        "set the reclaim policy of the restore test PersistentVolume to Delete",
        request,
    )
    .await
    .with_context(|| {
        format!(
            "cannot ensure that PersistentVolume {name} and its unencrypted copy of the database are deleted after the restore test"
        )
    })?;
    Ok(())
}

/// Returns the name of the PVC's volume, if the PVC is bound and owned by the pod.
fn bound_volume_name<'c>(pvc: &'c PersistentVolumeClaim, pod: &Pod) -> Option<&'c str> {
    let uid = pod.uid()?;
    let is_owned = pvc.owner_references().iter().any(|owner| owner.uid == uid);
    let volume = pvc.spec.as_ref()?.volume_name.as_deref()?;
    (is_owned && !volume.is_empty()).then_some(volume)
}

/// Returns the patch that sets the reclaim policy, if the volume is bound to this PVC and would be
/// retained.
fn reclaim_policy_patch(volume: &PersistentVolume, pvc: &PersistentVolumeClaim) -> Option<Value> {
    const POLICY: &str = "Delete";
    let spec = volume.spec.as_ref()?;
    let pvc_uid = spec.claim_ref.as_ref()?.uid.as_ref()?;
    let is_retained = spec.persistent_volume_reclaim_policy.as_deref() != Some(POLICY);
    let version = volume.resource_version();
    (Some(pvc_uid) == pvc.uid().as_ref() && is_retained).then(|| {
        json!({ "metadata": { "resourceVersion": version }, "spec": { "persistentVolumeReclaimPolicy": POLICY } })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patches_only_the_restore_test_volume() {
        let pod: Pod =
            serde_json::from_value(json!({ "metadata": { "name": "s-drill", "uid": "p" } }))
                .unwrap();
        let pvc = |owner: &str| -> PersistentVolumeClaim {
            let owner =
                json!({ "apiVersion": "v1", "kind": "Pod", "name": "s-drill", "uid": owner });
            let pvc = json!({ "metadata": { "uid": "c", "ownerReferences": [owner] }, "spec": { "volumeName": "pv" } });
            serde_json::from_value(pvc).unwrap()
        };
        assert_eq!(bound_volume_name(&pvc("p"), &pod), Some("pv"));
        assert_eq!(bound_volume_name(&pvc("another"), &pod), None);
        let volume = |pvc_uid: &str, policy: &str| -> PersistentVolume {
            let spec =
                json!({ "claimRef": { "uid": pvc_uid }, "persistentVolumeReclaimPolicy": policy });
            serde_json::from_value(json!({ "metadata": { "resourceVersion": "7" }, "spec": spec }))
                .unwrap()
        };
        let patch = reclaim_policy_patch(&volume("c", "Retain"), &pvc("p")).unwrap();
        assert_eq!(patch["spec"]["persistentVolumeReclaimPolicy"], "Delete");
        assert_eq!(patch["metadata"]["resourceVersion"], "7");
        assert_eq!(
            reclaim_policy_patch(&volume("c", "Delete"), &pvc("p")),
            None
        );
        assert_eq!(
            reclaim_policy_patch(&volume("another", "Retain"), &pvc("p")),
            None
        );
    }
}
