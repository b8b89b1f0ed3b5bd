//! Ensures that the volume of a restore test is deleted with its pod, regardless of the
//! StorageClass.
//!
//! With the reclaim policy `Retain`, the PersistentVolume would outlive its PVC. It holds an
//! unencrypted copy of the whole database, which no erasure would reach. This module changes only
//! the reclaim policy of that one volume.

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use crate::common::context::bounded;
use crate::common::owned_objects::OwnedObjects;

/// Sets the reclaim policy of the pod's ephemeral volume to `Delete`. Does nothing if no volume is
/// bound yet.
pub async fn goes_with(owned: &OwnedObjects<'_>, pod: &Pod) -> anyhow::Result<()> {
    let client = &owned.ctx.client;
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), owned.namespace());
    // Kubernetes names the PVC of an ephemeral volume `POD-VOLUME`.
    let name = format!("{}-data", pod.name_any());
    let claim = bounded("get the restore test PVC", claims.get_opt(&name)).await?;
    let volume = claim.as_ref().and_then(|claim| bound(claim, pod));
    let Some((claim, name)) = claim.as_ref().zip(volume) else {
        return Ok(());
    };
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    let volume = bounded(
        "get the restore test PersistentVolume",
        volumes.get_opt(name),
    )
    .await?;
    let Some(patch) = volume.and_then(|volume| change(&volume, claim)) else {
        return Ok(());
    };
    let (params, patch) = (PatchParams::default(), Patch::Merge(patch));
    let changed = volumes.patch(name, &params, &patch);
    bounded(
        "set the reclaim policy of the restore test PersistentVolume to Delete",
        changed,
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
fn bound<'c>(claim: &'c PersistentVolumeClaim, pod: &Pod) -> Option<&'c str> {
    let uid = pod.uid()?;
    let ours = claim
        .owner_references()
        .iter()
        .any(|owner| owner.uid == uid);
    let volume = claim.spec.as_ref()?.volume_name.as_deref()?;
    (ours && !volume.is_empty()).then_some(volume)
}

/// Returns the patch that sets the reclaim policy, if the volume is bound to this PVC and would be
/// retained.
fn change(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Value> {
    const POLICY: &str = "Delete";
    let spec = volume.spec.as_ref()?;
    let of = spec.claim_ref.as_ref()?.uid.as_ref()?;
    let stays = spec.persistent_volume_reclaim_policy.as_deref() != Some(POLICY);
    let version = volume.resource_version();
    (Some(of) == claim.uid().as_ref() && stays).then(|| {
        json!({ "metadata": { "resourceVersion": version }, "spec": { "persistentVolumeReclaimPolicy": POLICY } })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_test_restore_s_own_volume_is_changed() {
        let pod: Pod =
            serde_json::from_value(json!({ "metadata": { "name": "s-drill", "uid": "p" } }))
                .unwrap();
        let claim = |owner: &str| -> PersistentVolumeClaim {
            let owner =
                json!({ "apiVersion": "v1", "kind": "Pod", "name": "s-drill", "uid": owner });
            let claim = json!({ "metadata": { "uid": "c", "ownerReferences": [owner] }, "spec": { "volumeName": "pv" } });
            serde_json::from_value(claim).unwrap()
        };
        assert_eq!(bound(&claim("p"), &pod), Some("pv"));
        assert_eq!(bound(&claim("another"), &pod), None);
        let volume = |of: &str, policy: &str| -> PersistentVolume {
            let spec =
                json!({ "claimRef": { "uid": of }, "persistentVolumeReclaimPolicy": policy });
            serde_json::from_value(json!({ "metadata": { "resourceVersion": "7" }, "spec": spec }))
                .unwrap()
        };
        let changed = change(&volume("c", "Retain"), &claim("p")).unwrap();
        assert_eq!(changed["spec"]["persistentVolumeReclaimPolicy"], "Delete");
        assert_eq!(changed["metadata"]["resourceVersion"], "7");
        assert_eq!(change(&volume("c", "Delete"), &claim("p")), None);
        assert_eq!(change(&volume("another", "Retain"), &claim("p")), None);
    }
}
