//! Writes the Secrets that give a store's pods the bucket configuration and credentials.
//!
//! Each Secret is owned by its store and is garbage-collected with it.

use std::collections::BTreeMap;

use domicile_api::PrivacyDataStore;
use domicile_api::rights_targets::files;
use domicile_backup::place::{BackupFolder, PLACE, RESTING, Resting};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use kube::api::ApiResource;

use crate::backup::credentials::Credentials;
use crate::common::context::bounded;
use crate::common::owned_objects::{OwnedObjects, WrittenSecret};
use crate::store::build;

/// The contents of a Secret, by file name.
pub type Files = BTreeMap<String, Vec<u8>>;

/// Returns the files with the bucket configuration and credentials.
pub fn files(place: &BackupFolder, credentials: &Credentials) -> anyhow::Result<Files> {
    let access = &credentials.access;
    let mut files = Files::from([
        (PLACE.to_owned(), serde_json::to_vec(place)?),
        (
            files::ACCESS_KEY_ID.to_owned(),
            access.key_id.clone().into(),
        ),
        (
            files::SECRET_ACCESS_KEY.to_owned(),
            access.secret.clone().into(),
        ),
    ]);
    files.extend(access.ca.clone().map(|ca| (files::CA.to_owned(), ca)));
    Ok(files)
}

/// Creates or replaces a Secret of the store. Fails if the Secret belongs to another owner.
pub async fn put(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    name: &str,
    files: Files,
) -> anyhow::Result<WrittenSecret> {
    let metadata = build::metadata(store, name, &[]);
    owned.put_secret(metadata, files).await
}

/// Stops uploads by removing the bucket configuration and credentials from the Secret.
///
/// Existing backups can still be restored, so the Secret keeps what is needed to continue the
/// erasure journal. Instances retain WAL until `hold_wal_until`, in case the bucket is permitted
/// again.
pub async fn rest(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    name: &str,
    hold_log: Option<Timestamp>,
) -> anyhow::Result<()> {
    let found = bounded("get the backup Secret", owned.secrets().get_opt(name)).await?;
    let Some(found) = found else {
        return Ok(());
    };
    let files = found.data.unwrap_or_default();
    let files = files.into_iter().map(|(name, bytes)| (name, bytes.0));
    let Some(resting) = Resting::of(&files.collect(), hold_log) else {
        return remove(owned, name).await;
    };
    let files = Files::from([(RESTING.to_owned(), serde_json::to_vec(&resting)?)]);
    put(owned, store, name, files).await?;
    Ok(())
}

/// Deletes a Secret if it exists and belongs to this store.
pub async fn remove(owned: &OwnedObjects<'_>, name: &str) -> anyhow::Result<()> {
    let found = bounded(
        "get the Secret to delete",
        owned.secrets().get_metadata_opt(name),
    )
    .await?;
    let Some(found) = found else {
        return Ok(());
    };
    if owned
        .must_own("Secret", name, found.labels(), found.owner_references())
        .is_err()
    {
        return Ok(());
    }
    let uid = found.uid().unwrap_or_default();
    owned
        .delete(&ApiResource::erase::<Secret>(&()), name, &uid)
        .await
}
