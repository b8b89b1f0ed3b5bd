//! Detects, when the instance manager starts, that the PostgreSQL data volume is backed by a
//! different disk than before, for example after a restore from a snapshot.
//!
//! A restored instance has lost the election votes and commits that it made after the snapshot. If
//! it voted under its old identity, it could elect a primary that lacks those commits. On a
//! different disk it therefore becomes a new voter, whose data does not count until it has caught
//! up with a primary.
//!
//! The check compares the disk ID that the operator passes with the one recorded on the volume. It
//! resets the voter at most once per pod, and is skipped if the operator passes no disk ID.

use tracing::{info, warn};

use crate::agent::reset_votes;
use crate::postgres::volume::Volume;
use domicile_api::names::env;

/// The file on the volume that records the disk ID.
const DISK_ID_FILE: &str = "disk.json";
/// The file that records the PVC for which the disk was provisioned, if the pod was created before
/// the disk.
const PVC_ID_FILE: &str = "claim.json";

/// Resets the voter's identity and votes if `disk`, which the operator provides, differs from the
/// recorded disk ID.
pub fn reset_voter_if_changed(volume: &Volume, disk: Option<&str>) -> anyhow::Result<()> {
    let Some(disk) = disk else {
        return Ok(());
    };
    let recorded: Option<String> = volume.read_state(DISK_ID_FILE)?;
    if let Some(pvc) = disk.strip_prefix(env::NEW_DISK) {
        // The same pod has restarted. Its first start already handled the new disk.
        if volume.read_state::<String>(PVC_ID_FILE)?.as_deref() == Some(pvc) {
            return Ok(());
        }
        if recorded.is_some() {
            reset_voter(volume)?;
            // Placeholder until the `PrivacyDataStore` status has the disk ID.
            volume.write_state(DISK_ID_FILE, &disk)?;
        }
        return volume.write_state(PVC_ID_FILE, &pvc);
    }
    let is_placeholder = |id: &str| id.starts_with(env::NEW_DISK);
    if recorded.is_some_and(|recorded| recorded != disk && !is_placeholder(&recorded)) {
        reset_voter(volume)?;
    }
    record_disk_id(volume, disk)
}

fn reset_voter(volume: &Volume) -> anyhow::Result<()> {
    warn!(
        "the volume's underlying disk has changed, possibly because the volume was restored from a snapshot; this instance does not \
         count toward the quorum until it has caught up with the primary"
    );
    volume.remove_identity()?;
    reset_votes(&volume.root().join("state"))
}

/// Records the disk ID from the store's status. A volume has no disk ID before its first pod
/// exists.
pub fn record_disk_id(volume: &Volume, disk: &str) -> anyhow::Result<()> {
    if volume.read_state::<String>(DISK_ID_FILE)?.as_deref() != Some(disk) {
        info!(
            "recording the ID of the underlying disk on the data volume, to detect a later restore from a snapshot"
        );
        volume.write_state(DISK_ID_FILE, &disk)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voter_identity_changes_only_with_disk() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let first = volume.ensure_identity().unwrap();
        for disk in [None, Some("a"), Some("a"), None] {
            reset_voter_if_changed(&volume, disk).unwrap();
            assert_eq!(volume.ensure_identity().unwrap(), first);
        }
        reset_voter_if_changed(&volume, Some("b")).unwrap();
        assert_ne!(volume.ensure_identity().unwrap(), first);
    }

    #[test]
    fn newly_provisioned_disk_is_new_voter_regardless_of_content() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let first = volume.ensure_identity().unwrap();
        // A new disk. Its ID becomes known later, and is passed to the next pod.
        for disk in ["claim:1", "claim:1"] {
            reset_voter_if_changed(&volume, Some(disk)).unwrap();
            record_disk_id(&volume, "a").unwrap();
        }
        reset_voter_if_changed(&volume, Some("a")).unwrap();
        assert_eq!(volume.ensure_identity().unwrap(), first);
        // A disk that was restored from a snapshot of the first one.
        reset_voter_if_changed(&volume, Some("claim:2")).unwrap();
        let second = volume.ensure_identity().unwrap();
        assert_ne!(second, first);
        for disk in ["claim:2", "b"] {
            reset_voter_if_changed(&volume, Some(disk)).unwrap();
            assert_eq!(volume.ensure_identity().unwrap(), second);
        }
    }
}
