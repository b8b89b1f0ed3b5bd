//! Implements the StorageClass `elastic`: tmpfs volumes that enforce the size requested by their
//! PVC and support online expansion.
//!
//! Volumes can fill up, and are never shrunk.

use std::path::Path;

use anyhow::{Context, Result};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::api::{Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use serde_json::json;

/// The name of the StorageClass.
pub const CLASS: &str = "elastic";

/// Converts a Kubernetes quantity to a tmpfs size. Returns `None` unless it is a whole number of
/// `Mi` or `Gi`.
fn tmpfs_size(size: &str) -> Option<String> {
    let (number, unit) = size
        .strip_suffix("Gi")
        .map(|number| (number, 'g'))
        .or_else(|| size.strip_suffix("Mi").map(|number| (number, 'm')))?;
    number.parse::<u32>().ok().map(|n| format!("{n}{unit}"))
}

fn mount_tmpfs(path: &Path, size: &str, flags: MsFlags) -> Result<()> {
    let size = tmpfs_size(size).with_context(|| {
        format!("invalid size {size}: use a whole number of Mi or Gi, such as 512Mi")
    })?;
    let options = format!("size={size},mode=0755");
    mount(Some("elastic"), path, Some("tmpfs"), flags, Some(&*options)).with_context(|| {
        format!(
            "failed to mount a file system of {size} at {}",
            path.display()
        )
    })
}

/// Mounts a tmpfs of the given size on an empty directory, unless one is already mounted.
pub fn ensure_mounted(path: &Path, size: &str) -> Result<()> {
    let mountinfo =
        std::fs::read_to_string("/proc/self/mountinfo").context("failed to read the mounts")?;
    let mount_point = format!(" {} ", path.display());
    if mountinfo.contains(&mount_point) {
        return Ok(());
    }
    mount_tmpfs(path, size, MsFlags::empty())
}

/// Unmounts the volume's tmpfs, if there is one, which discards its data.
pub fn unmount(path: &Path) -> Result<()> {
    match umount2(path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
        // EINVAL and ENOENT mean that nothing was mounted.
        Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => Ok(()),
        Err(e) => Err(e).with_context(|| format!("failed to unmount {}", path.display())),
    }
}

/// Returns the volume name and the requested size if a PVC requests more than its current capacity.
fn pending_expansion(pvc: &PersistentVolumeClaim) -> Option<(&str, &str)> {
    let spec = pvc.spec.as_ref()?;
    let requested = &spec
        .resources
        .as_ref()?
        .requests
        .as_ref()?
        .get("storage")?
        .0;
    let capacity = &pvc.status.as_ref()?.capacity.as_ref()?.get("storage")?.0;
    // The API server rejects requests below the current capacity.
    (spec.storage_class_name.as_deref() == Some(CLASS) && capacity != requested)
        .then_some((spec.volume_name.as_deref()?, requested))
}

/// Expands the volume of a PVC that requests more space, as a CSI resizer would. Returns the new
/// size, or `None` if no expansion was needed.
pub async fn expand(client: &Client, pvc: &PersistentVolumeClaim) -> Result<Option<String>> {
    let Some((name, size)) = pending_expansion(pvc) else {
        return Ok(None);
    };
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    let volume = volumes
        .get(name)
        .await
        .context("failed to read the volume")?;
    let local = volume.spec.and_then(|s| s.local);
    let path = local.context("the volume has no local path")?.path;
    mount_tmpfs(Path::new(&path), size, MsFlags::MS_REMOUNT)?;
    let capacity = json!({ "storage": size });
    let (params, patch) = (
        PatchParams::default(),
        json!({ "spec": { "capacity": capacity } }),
    );
    volumes.patch(name, &params, &Patch::Merge(patch)).await?;
    let pvcs = Api::<PersistentVolumeClaim>::namespaced(
        client.clone(),
        &pvc.namespace().unwrap_or_default(),
    );
    let patch = Patch::Merge(json!({ "status": { "capacity": capacity } }));
    pvcs.patch_status(&pvc.name_any(), &params, &patch).await?;
    Ok(Some(size.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_quantities_to_tmpfs_sizes() {
        assert_eq!(tmpfs_size("1280Mi").as_deref(), Some("1280m"));
        assert_eq!(tmpfs_size("2Gi").as_deref(), Some("2g"));
        assert_eq!(
            ["2G", "-1Gi", "Gi", "1,mode=0"].map(tmpfs_size),
            [const { None }; 4]
        );
    }

    #[test]
    fn expands_only_elastic_pvcs_that_request_more() {
        let pvc = |class: &str, capacity: &str| {
            serde_json::from_value::<PersistentVolumeClaim>(json!({
                "metadata": {},
                "spec": {"storageClassName": class, "volumeName": "v", "resources": {"requests": {"storage": "2Gi"}}},
                "status": {"capacity": {"storage": capacity}},
            }))
            .unwrap()
        };
        assert_eq!(pending_expansion(&pvc(CLASS, "1Gi")), Some(("v", "2Gi")));
        assert_eq!(pending_expansion(&pvc(CLASS, "2Gi")), None);
        assert_eq!(pending_expansion(&pvc("local", "1Gi")), None);
    }
}
