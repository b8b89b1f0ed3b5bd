//! Deletes a store's expired backups, and destroys their keys and the escrowed copies.
//!
//! Two clusters of a store may prune at once while leadership changes. That is harmless, because
//! both apply the agreed retention, and an expired object never becomes needed again.

use anyhow::anyhow;
use jiff::Timestamp;

use super::BUCKET_TIMEOUT;
use super::catalog::BackupCatalog;
use super::key_escrow::WorkflowKeys;
use super::keys::BackupKeys;
use super::target::BackupTarget;
use crate::common::context::format_error;
use crate::common::owned_objects::OwnedObjects;
use domicile_backup::bucket::BackupBucket;

/// Deletes expired backups and destroys their keys. Keys that are needed since `window_start` are
/// always kept. Returns the error message on failure.
pub(super) async fn prune_expired(
    owned: &OwnedObjects<'_>,
    catalog: &mut BackupCatalog,
    target: &BackupTarget,
    keys: &mut BackupKeys,
    workflows: &WorkflowKeys,
    window_start: Timestamp,
) -> Option<String> {
    let inventory = catalog.inventory.as_ref();
    let is_sole_writer = inventory.is_some_and(|c| c.is_sole_writer);
    let oldest = inventory
        .and_then(|c| c.oldest_object)
        .map(|oldest| oldest.min(window_start));
    let work = async {
        let bucket = BackupBucket::open(&target.folder, &target.credentials.access)
            .map_err(|e| anyhow!(e.detail))?;
        let deleted =
            with_timeout("deleting expired backups", catalog.delete_expired(&bucket)).await;
        // Destroy the keys even if the deletion failed. Without the keys, the objects and any
        // copies of them are unreadable.
        if let Some(oldest) = oldest {
            let days = keys.expire(owned, oldest).await?;
            if !days.is_empty() {
                tracing::info!(store = owned.name(), ?days, "deleted expired backup keys");
            }
        }
        // Another cluster's escrowed keys have the same names. If that cluster is lost, they are
        // the only way to decrypt its backups.
        if is_sole_writer {
            let expired = catalog
                .key_escrow
                .expire(&bucket, &target.observed, workflows, oldest);
            with_timeout("deleting expired recovery keys", expired).await??;
        }
        let deleted =
            deleted?.map_err(|e| anyhow!("failed to delete expired backups: {}", e.detail))?;
        if deleted > 0 {
            tracing::info!(
                store = owned.name(),
                objects = deleted,
                "deleted expired backups"
            );
        }
        anyhow::Ok(())
    };
    work.await.err().map(|error| format_error(&error))
}

/// Limits one step of pruning, so that a slow deletion cannot prevent the destruction of keys.
async fn with_timeout<T>(action: &str, step: impl Future<Output = T>) -> anyhow::Result<T> {
    let seconds = BUCKET_TIMEOUT.as_secs();
    let result = tokio::time::timeout(BUCKET_TIMEOUT, Box::pin(step)).await;
    result.map_err(|_| anyhow!("timed out after {seconds}s {action}; the operator will try again"))
}
