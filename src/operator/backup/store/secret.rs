//! Writes the Secrets that give a store's pods the configuration and credentials of the backup
//! bucket. To suspend uploads, this module removes the configuration and credentials from the
//! Secret.
//!
//! Each Secret is owned by its store and is garbage-collected with it.

use domicile_api::{PrivacyDataStore, names};
use domicile_backup::mounted_secret::{
    BackupDestination, DESTINATION_FILE, RECIPIENTS_FILE, SUSPENDED_FILE, SuspendedBackups,
    parse_recipients,
};
use domicile_backup::retention::format_day;
use domicile_coordination::backup::InstanceSettings;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::ApiResource;

use crate::common::bucket_credentials::SecretFiles;
use crate::common::context::call_api;
use crate::common::metadata::store_metadata;
use crate::common::owned_objects::{OwnedObjects, SecretWriteResult};

/// Reads the instances' backup Secret. A missing Secret has no files.
pub async fn read_backup_files(owned: &OwnedObjects<'_>) -> anyhow::Result<SecretFiles> {
    let name = names::backup_secret(owned.name());
    let secret = call_api("get the backup Secret", owned.secrets().get_opt(&name)).await?;
    let files = secret.and_then(|secret| secret.data).into_iter().flatten();
    Ok(files.map(|(name, bytes)| (name, bytes.0)).collect())
}

/// Returns the bucket to which the instances upload, unless uploads are suspended.
#[must_use]
pub fn parse_destination(files: &SecretFiles) -> Option<BackupDestination> {
    serde_json::from_slice(files.get(DESTINATION_FILE)?).ok()
}

/// Returns the settings that the instances have, or `None` if they never had backups.
#[must_use]
pub fn parse_settings(files: &SecretFiles, now: Timestamp) -> Option<InstanceSettings> {
    let Some(destination) = parse_destination(files) else {
        let suspended = SuspendedBackups::from_secret_files(files, None)?;
        return Some(InstanceSettings {
            recipients: [(format_day(now), suspended.recipient)].into(),
            tail_seconds: 1,
            gone_after_days: suspended.gone_after_days,
            oldest_day: None,
        });
    };
    Some(InstanceSettings {
        recipients: parse_recipients(&String::from_utf8_lossy(files.get(RECIPIENTS_FILE)?)),
        tail_seconds: destination.tail_seconds,
        gone_after_days: destination.gone_after_days,
        oldest_day: destination.oldest_day,
    })
}

/// Creates or replaces a Secret of the store. Fails if the Secret belongs to another owner.
pub async fn put(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    name: &str,
    files: SecretFiles,
) -> anyhow::Result<SecretWriteResult> {
    let metadata = store_metadata(store, name, &[]);
    owned.put_secret(metadata, files).await
}

/// Stops uploads by removing the bucket configuration and credentials from the Secret.
///
/// Existing backups can still be restored, so the Secret keeps what is needed to continue the
/// erasure journal (the erasures that a restore re-applies). Instances retain WAL until
/// `hold_wal_until`, in case the bucket is permitted again.
/// `files` is the current content, whose key the `agreed` settings replace.
pub async fn suspend_uploads(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    files: &SecretFiles,
    agreed: Option<&InstanceSettings>,
    hold_wal_until: Option<Timestamp>,
) -> anyhow::Result<()> {
    let name = &names::backup_secret(owned.name());
    let existing = SuspendedBackups::from_secret_files(files, hold_wal_until);
    let updated = agreed.and_then(|agreed| {
        Some(SuspendedBackups {
            recipient: agreed.recipients.values().next_back()?.clone(),
            gone_after_days: agreed.gone_after_days,
            retain_wal_until: existing
                .as_ref()
                .map_or(hold_wal_until, |s| s.retain_wal_until),
        })
    });
    let suspended = match updated.or(existing) {
        Some(suspended) => suspended,
        None if files.is_empty() => return Ok(()),
        None => return remove(owned, name).await,
    };
    let files = SecretFiles::from([(SUSPENDED_FILE.to_owned(), serde_json::to_vec(&suspended)?)]);
    put(owned, store, name, files).await?;
    Ok(())
}

/// Deletes a Secret if it exists and belongs to this store.
pub async fn remove(owned: &OwnedObjects<'_>, name: &str) -> anyhow::Result<()> {
    let existing = call_api(
        "get the Secret to delete",
        owned.secrets().get_metadata_opt(name),
    )
    .await?;
    let Some(existing) = existing else {
        return Ok(());
    };
    if owned
        .check_ownership(
            "Secret",
            name,
            existing.labels(),
            existing.owner_references(),
        )
        .is_err()
    {
        return Ok(());
    }
    let uid = existing.uid().unwrap_or_default();
    owned
        .delete(&ApiResource::erase::<Secret>(&()), name, &uid)
        .await
}
