//! Detects that a volume is backed by a different disk than before, for example after a restore
//! from a snapshot.
//!
//! A restored instance has lost the promises and commits that it made after the snapshot. If it
//! voted under its old identity, it could elect a primary that lacks them. On a different disk it
//! therefore becomes a new voter, whose data does not count until it has caught up with a primary.
//! The check runs once per pod, and is skipped if the operator passes no disk ID.

use tracing::{info, warn};

use crate::agent::forget_votes;
use crate::postgres::volume::Volume;
use domicile_api::names::env;

/// The file on the volume that records the disk ID.
const FACT: &str = "disk.json";
/// The file that records the PVC for which the disk was provisioned, if the pod was created before
/// the disk.
const CLAIM: &str = "claim.json";

/// Resets the voter's identity and votes if `disk`, which the operator provides, differs from the
/// recorded disk ID.
pub fn compare(volume: &Volume, disk: Option<&str>) -> anyhow::Result<()> {
    let Some(disk) = disk else {
        return Ok(());
    };
    let before: Option<String> = volume.recall(FACT)?;
    if let Some(claim) = disk.strip_prefix(env::NEW_DISK) {
        // The same pod has restarted. Its first start already handled the new disk.
        if volume.recall::<String>(CLAIM)?.as_deref() == Some(claim) {
            return Ok(());
        }
        if before.is_some() {
            begin_anew(volume)?;
            // Placeholder until the store's status has the disk ID.
            volume.remember(FACT, &disk)?;
        }
        return volume.remember(CLAIM, &claim);
    }
    let made_for = |mark: &str| mark.starts_with(env::NEW_DISK);
    if before.is_some_and(|before| before != disk && !made_for(&before)) {
        begin_anew(volume)?;
    }
    keep(volume, disk)
}

fn begin_anew(volume: &Volume) -> anyhow::Result<()> {
    warn!(
        "the volume's underlying disk has changed, possibly because the volume was restored from a snapshot; this instance does not \
         count toward the quorum until it has caught up with the primary"
    );
    volume.forget_identity()?;
    forget_votes(&volume.root().join("state"))
}

/// Records the disk ID from the store's status. A volume has no disk ID before its first pod
/// exists.
pub fn keep(volume: &Volume, disk: &str) -> anyhow::Result<()> {
    if volume.recall::<String>(FACT)?.as_deref() != Some(disk) {
        info!(
            "recording the ID of the underlying disk on the data volume, to detect a later restore from a snapshot"
        );
        volume.remember(FACT, &disk)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_disk_is_another_voter_and_the_same_one_isnt() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let first = volume.identity().unwrap();
        for disk in [None, Some("a"), Some("a"), None] {
            compare(&volume, disk).unwrap();
            assert_eq!(volume.identity().unwrap(), first);
        }
        compare(&volume, Some("b")).unwrap();
        assert_ne!(volume.identity().unwrap(), first);
    }

    #[test]
    fn a_disk_that_was_made_for_its_pod_is_another_one_whatever_is_on_it() {
        let dir = tempfile::tempdir().unwrap();
        let volume = Volume::open(dir.path()).unwrap();
        let first = volume.identity().unwrap();
        // A new disk. Its ID becomes known later, and is passed to the next pod.
        for disk in ["claim:1", "claim:1"] {
            compare(&volume, Some(disk)).unwrap();
            keep(&volume, "a").unwrap();
        }
        compare(&volume, Some("a")).unwrap();
        assert_eq!(volume.identity().unwrap(), first);
        // A disk that was restored from a snapshot of the first one.
        compare(&volume, Some("claim:2")).unwrap();
        let second = volume.identity().unwrap();
        assert_ne!(second, first);
        for disk in ["claim:2", "b"] {
            compare(&volume, Some(disk)).unwrap();
            assert_eq!(volume.identity().unwrap(), second);
        }
    }
}
