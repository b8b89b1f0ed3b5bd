//! Records which restore created a data directory, and guards against repeating a restore.
//!
//! `spec.restore` stays in manifests and may be applied again months later. By then the volume may
//! hold data, or the store (the `PrivacyDataStore` that the restore created) may have written its
//! own backups. A restore must never silently discard that newer state.

use std::path::Path;

use anyhow::{Context as _, anyhow};
use domicile_api::store_backup::RestoreRecord;
use domicile_backup::base_backup::RecoveryTarget;
use domicile_backup::layout::{self, LINEAGE_FILE, LineageMetadata};
use domicile_backup::mounted_secret::BackupSecret;
use domicile_backup::restore_request::{RestoreOrigin, RestoreRequest};
use domicile_backup::wal_listing::WalListing;
use domicile_shared::files;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::{RECORD_FILE, download, open_lineage, selection};
use crate::postgres::data_directory::RESTORE_ID_FILE;
use crate::postgres::volume::Volume;

/// Records which restore created the data directory, and its result. The file is in PGDATA, so that
/// every standby has it too.
pub(crate) const PROVENANCE_FILE: &str = "domicile-restored.json";
/// Size limit for the metadata object of a lineage (one unforked WAL history in the bucket).
const MAX_METADATA_BYTES: usize = 64 << 10;

/// The content of [`PROVENANCE_FILE`].
#[derive(Serialize, Deserialize)]
struct Provenance {
    /// The source store and recovery target of the restore.
    by: RestoreOrigin,
    record: RestoreRecord,
    #[serde(default)]
    advanced_sequences: bool,
}

/// Writes [`PROVENANCE_FILE`] and a new [`RESTORE_ID_FILE`] to `pgdata`.
pub fn write_provenance(
    pgdata: &Path,
    request: &RestoreRequest,
    record: &RestoreRecord,
    advanced_sequences: bool,
) -> anyhow::Result<()> {
    let id = hex::encode(rand::random::<[u8; 8]>());
    files::replace(&pgdata.join(RESTORE_ID_FILE), id.as_bytes(), 0o600)
        .with_context(|| format!("failed to write {RESTORE_ID_FILE}"))?;
    let (source, record) = (request.origin(), record.clone());
    serde_json::to_vec(&Provenance {
        by: source,
        record,
        advanced_sequences,
    })
    .map_err(std::io::Error::other)
    .and_then(|json| files::replace(&pgdata.join(PROVENANCE_FILE), &json, 0o600))
    .with_context(|| format!("failed to write {PROVENANCE_FILE}"))
}

/// Returns the restore that created `pgdata`. Returns `None` if it was not restored, or was
/// restored by an earlier release.
#[must_use]
pub fn restore_source(pgdata: &Path) -> Option<RestoreOrigin> {
    Some(read_provenance(pgdata)?.by)
}

/// See [`LineageMetadata::advanced_sequences`].
#[must_use]
pub fn has_advanced_sequences(pgdata: &Path) -> bool {
    read_provenance(pgdata).is_some_and(|provenance| provenance.advanced_sequences)
}

fn read_provenance(pgdata: &Path) -> Option<Provenance> {
    let json = files::read_bounded(&pgdata.join(PROVENANCE_FILE), 64 << 10).ok()??;
    serde_json::from_slice(&json).ok()
}

/// Returns the record of the restore that created the data on the volume.
///
/// # Errors
/// Fails if the data comes from anything other than `request`. Such data is never overwritten, and
/// must not be mistaken for the result of the requested restore.
pub fn existing_record(volume: &Volume, request: &RestoreRequest) -> anyhow::Result<RestoreRecord> {
    let requested = request.origin();
    let (source, record) = match read_provenance(&volume.pgdata()) {
        Some(provenance) => (Some(provenance.by), Some(provenance.record)),
        None => (None, volume.read_state(RECORD_FILE)?),
    };
    if let Some(record) = record.filter(|record| is_same_restore(record, source, &requested)) {
        return Ok(record);
    }
    let name = request.into.as_deref().unwrap_or_default();
    let (namespace, name) = name.split_once('/').unwrap_or_default();
    Err(anyhow!(
        "the volume contains data from a previous store with the same name, and a restore never overwrites existing data. To keep that \
         data, remove spec.restore. To replace it with the backup, delete the store and its PVCs (kubectl -n {namespace} delete pds \
         {name}; kubectl -n {namespace} delete pvc -l domicile.dev/store={name}) and apply the store again"
    ))
}

fn is_same_restore(
    record: &RestoreRecord,
    source: Option<RestoreOrigin>,
    requested: &RestoreOrigin,
) -> bool {
    if let Some(source) = source {
        return source == *requested;
    }
    // Earlier releases stored only the record, not the recovery target.
    let past_target = match requested.recovery_target {
        RecoveryTarget::Time(target_time) => record
            .last_commit
            .as_ref()
            .is_some_and(|last| last.0 > target_time),
        RecoveryTarget::Latest | RecoveryTarget::Position(_) => false,
    };
    record.store == requested.store && !past_target
}

/// Fails if the same restore has created this store before, and the store has since written backups
/// that repeating the restore would discard.
pub async fn ensure_no_newer_backups(
    mounted: &BackupSecret,
    request: &RestoreRequest,
) -> anyhow::Result<()> {
    let Some(target_store) = &request.into else {
        return Ok(());
    };
    let same_store = *target_store == request.store;
    // Restoring the store's own latest commit includes everything that it has written since.
    if same_store && request.recovery_target == RecoveryTarget::Latest {
        return Ok(());
    }
    let source_suffix = format!("{}/", request.store);
    let Some(prefix) = mounted.destination.folder.strip_suffix(&source_suffix) else {
        return Ok(());
    };
    let mut own_location = mounted.clone();
    own_location.destination.folder = format!("{prefix}{target_store}/");
    let Some(last_archived) = last_archive_time(&own_location, &request.origin()).await? else {
        return Ok(());
    };
    let name = target_store.rsplit('/').next().unwrap_or_default();
    let remedy = match same_store {
        true => "omit spec.restore.to".to_owned(),
        false => format!("set spec.restore.store to {name} and omit spec.restore.to"),
    };
    Err(anyhow!(
        "store {target_store} was restored with the same spec.restore before, and then wrote its own backups until {}. To restore \
         those newer backups, {remedy}. To restore the backup of {} again, give the new store a different name",
        last_archived.strftime("%Y-%m-%d %H:%M UTC"),
        request.store
    ))
}

/// Finds the store that the restore `requested` created, and returns when that store last archived
/// WAL. Returns `None` if the store has no completed backups.
async fn last_archive_time(
    own_location: &BackupSecret,
    requested: &RestoreOrigin,
) -> anyhow::Result<Option<Timestamp>> {
    const READ_FAILED: &str = "failed to read this store's own backups";
    let mut last_archived = None;
    for lineage_dir in open_lineage(own_location, "")?
        .list_dirs("")
        .await
        .context(READ_FAILED)?
    {
        if layout::parse_lineage_term(&lineage_dir, None).is_none() {
            continue;
        }
        let bucket = open_lineage(own_location, &lineage_dir)?;
        let lineage = download::fetch_optional(&bucket, LINEAGE_FILE, MAX_METADATA_BYTES).await?;
        let lineage =
            lineage.and_then(|lineage| serde_json::from_slice::<LineageMetadata>(&lineage).ok());
        let Some(lineage) = lineage.filter(|lineage| lineage.restored.as_ref() == Some(requested))
        else {
            continue;
        };
        let backups = selection::list_completed_backups(&bucket).await?;
        if backups.is_empty() {
            continue;
        }
        let tail = WalListing::read_tail(&bucket, lineage.segment_bytes)
            .await
            .context(READ_FAILED)?;
        last_archived = tail.summary.end().map(|(_, at)| at).max(last_archived);
    }
    Ok(last_archived)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifies_data_by_restore_source_and_target() {
        let record: RestoreRecord = serde_json::from_str(
            r#"{"store": "n/old", "backup": "b", "lsn": "1/28", "lastCommit": "2026-11-22T09:41:00Z", "listed": 0, "erased": 0, "left": 0,
                "fetchSeconds": 1, "replaySeconds": 1, "eraseSeconds": 1, "finishedAt": "2026-11-23T00:00:00Z"}"#,
        )
        .unwrap();
        let source = |store: &str, target| RestoreOrigin {
            store: store.into(),
            recovery_target: target,
        };
        let at = |text: &str| RecoveryTarget::Time(text.parse().unwrap());
        let latest = source("n/old", RecoveryTarget::Latest);
        assert!(is_same_restore(&record, Some(latest.clone()), &latest));
        let earlier = source("n/old", at("2026-11-22T08:00:00Z"));
        assert!(!is_same_restore(&record, Some(latest.clone()), &earlier));
        // A record from an earlier release.
        assert!(is_same_restore(&record, None, &latest));
        assert!(is_same_restore(
            &record,
            None,
            &source("n/old", at("2026-11-22T10:00:00Z"))
        ));
        assert!(!is_same_restore(&record, None, &earlier));
        assert!(!is_same_restore(
            &record,
            None,
            &source("n/other", RecoveryTarget::Latest)
        ));
    }
}
