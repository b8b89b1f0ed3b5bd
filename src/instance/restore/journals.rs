//! Reads erasure journals from the bucket, and determines which entries each restored database lacks.
//!
//! A journal is the table `domicile.erased` of each database, uploaded as numbered objects. Each lineage
//! (one unforked WAL history in the bucket) has its own.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context as _, anyhow, bail};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio_postgres::Client;
use uuid::Uuid;

use super::download::{fetch, fetch_optional};
use super::open_lineage;
use super::recovery::RecoveredPostgres;
use super::selection::{MAX_CLOCK_SKEW, SelectedBackup};
use crate::journal_schema::adoption::adopt_once;
use crate::postgres::session::redact_error;
use domicile_backup::erasure_journal::{
    ErasureJournalEntry, JOURNAL_TRUSTED_SQL, JournalBatch, JournalWatermark, UNARCHIVED_ROWS_FILE,
    WATERMARK_FILE, first_missing_object,
};
use domicile_backup::layout::parse_journal_number;
use domicile_backup::mounted_secret::BackupSecret;
use domicile_shared::encryption::Keyring;
use domicile_shared::files::read_bounded;

const MAX_JOURNAL_OBJECT_BYTES: usize = 256 << 20;
/// Size limit for the object that holds the journal's highest object number.
const MAX_WATERMARK_BYTES: usize = 1 << 10;
const FETCH_CONCURRENCY: usize = 8;

/// Encrypted entries by their IDs.
pub type PendingEntries = BTreeMap<Uuid, Vec<u8>>;

/// The erasure journal of one backup lineage.
#[derive(Default)]
pub struct ErasureJournal {
    /// Whether this is the lineage that was restored.
    is_restored_lineage: bool,
    /// Whether the source store wrote it. A descendant may have given the same OIDs to other databases.
    is_from_source: bool,
    object_numbers: BTreeSet<u64>,
    /// The number up to which all objects must exist, if known.
    last_number: Option<u64>,
    batches: Vec<JournalBatch>,
}

impl ErasureJournal {
    /// Drops the entries that `keys` do not decrypt, and returns whether there were any.
    pub fn drop_unreadable(&mut self, keys: &Keyring) -> bool {
        let mut dropped = false;
        for batch in &mut self.batches {
            for rows in batch.databases.values_mut().chain([&mut batch.rows]) {
                let count = rows.len();
                rows.retain(|row| ErasureJournalEntry::decrypt(keys, &row.sealed).is_ok());
                dropped |= rows.len() < count;
            }
        }
        dropped
    }

    /// `last_applied` is the highest object number in the restored databases.
    fn first_missing_object(&self, last_applied: u64) -> Option<u64> {
        let first = self.object_numbers.first().copied().or(self.last_number);
        let applied = match self.is_restored_lineage {
            true => last_applied,
            false => first.map_or(0, |first| first.saturating_sub(1)),
        };
        first_missing_object(&self.object_numbers, applied, self.last_number)
    }
}

/// Reads the journal entries that the source store has not uploaded, for example because its
/// backups were disabled. The operator obtains them from the source store.
pub fn read_unarchived_entries(dir: &Path) -> anyhow::Result<Option<ErasureJournal>> {
    let content = read_bounded(&dir.join(UNARCHIVED_ROWS_FILE), 1 << 20);
    let Some(rows) = content.with_context(|| format!("failed to read {UNARCHIVED_ROWS_FILE}"))?
    else {
        return Ok(None);
    };
    let batch = serde_json::from_slice(&rows)
        .map_err(|_| anyhow!("failed to parse {UNARCHIVED_ROWS_FILE}"))?;
    Ok(Some(ErasureJournal {
        batches: vec![batch],
        ..ErasureJournal::default()
    }))
}

/// Reads the journals of all lineages of the restored database cluster in the source's folder.
pub async fn read_journals(
    mounted: &BackupSecret,
    selected: &SelectedBackup,
) -> anyhow::Result<Vec<ErasureJournal>> {
    let restored = read_journal(mounted, &selected.lineage_dir, selected).await?;
    let mut journals = vec![ErasureJournal {
        is_restored_lineage: true,
        is_from_source: true,
        ..restored
    }];
    for dir in &selected.related_dirs {
        journals.push(ErasureJournal {
            is_from_source: true,
            ..read_journal(mounted, dir, selected).await?
        });
    }
    Ok(journals)
}

/// Reads the part of a lineage's journal that the `selected` base backup may lack.
pub async fn read_journal(
    mounted: &BackupSecret,
    dir: &str,
    selected: &SelectedBackup,
) -> anyhow::Result<ErasureJournal> {
    // The restored database already has the entries from before the backup started, or has expired
    // them. Allow for clock skew.
    let since = selected.base_backup.begun_at.checked_sub(MAX_CLOCK_SKEW);
    let since = since.unwrap_or(selected.base_backup.begun_at);
    let bucket = &open_lineage(mounted, dir)?;
    // Read the watermark first, because a running store uploads an object before it updates the
    // watermark.
    let watermark = fetch_optional(bucket, WATERMARK_FILE, MAX_WATERMARK_BYTES).await?;
    let watermark: Option<JournalWatermark> = watermark
        .map(|watermark| serde_json::from_slice(&watermark))
        .transpose()
        .with_context(|| format!("failed to parse {dir}{WATERMARK_FILE}"))?;
    // The objects up to an older watermark may have expired.
    let recent_watermark = watermark.filter(|watermark| watermark.at >= since);
    let objects = bucket
        .list("erased/", "")
        .await
        .context("failed to list the erasure journal in the bucket")?;
    let object_numbers = objects
        .iter()
        .filter_map(|o| parse_journal_number(&o.name))
        .collect();
    let names = objects
        .into_iter()
        .filter(|object| {
            object.last_modified >= since && parse_journal_number(&object.name).is_some()
        })
        .map(|object| object.name);
    let batches = futures::stream::iter(names).map(|name| async move {
        let bytes = fetch(bucket, &name, MAX_JOURNAL_OBJECT_BYTES).await?;
        serde_json::from_slice::<JournalBatch>(&bytes)
            .map_err(|_| anyhow!("failed to parse erasure journal object {name}"))
    });
    Ok(ErasureJournal {
        is_restored_lineage: false,
        is_from_source: false,
        object_numbers,
        last_number: recent_watermark.map(|watermark| watermark.erased),
        batches: batches.buffered(FETCH_CONCURRENCY).try_collect().await?,
    })
}

/// Returns the entries to replay in each restored database that has a journal or needs one. A database
/// that was created after the recovery target has no data to erase.
pub async fn find_pending(
    server: &RecoveredPostgres,
    application: &str,
    journals: Vec<ErasureJournal>,
) -> anyhow::Result<BTreeMap<String, PendingEntries>> {
    let mut connection = server.connect(application).await?;
    adopt_once(&mut connection.client, &server.socket(), application).await?;
    // A limit of -2 marks a database that was being dropped.
    let sql = "SELECT datname::text, datallowconn, oid FROM pg_database WHERE datconnlimit <> -2 AND datname NOT LIKE 'rights-%'";
    let databases = connection
        .client
        .query(sql, &[])
        .await
        .map_err(|e| redact_error(&e))?;
    let (mut pending, mut last_applied) = (BTreeMap::new(), 0);
    for row in databases {
        let (name, is_open): (String, bool) = (row.try_get(0)?, row.try_get(1)?);
        let oid: u32 = row.try_get(2)?;
        let mut entries = PendingEntries::new();
        for journal in &journals {
            for batch in &journal.batches {
                let rows = match name == application {
                    true => Vec::from_iter(&batch.rows),
                    false => batch
                        .rows_of(&name, journal.is_from_source.then_some(oid))
                        .collect(),
                };
                entries.extend(rows.into_iter().map(|row| (row.id, row.sealed.clone())));
            }
        }
        if !is_open && entries.is_empty() {
            continue;
        }
        if !is_open {
            super::replay_role::admit(server, &name).await?;
        }
        let (applied, last_number) = read_applied_erasures(&server.connect(&name).await?.client)
            .await
            .with_context(|| {
                format!("failed to read domicile.erased in the restored database {name}")
            })?;
        last_applied = last_applied.max(last_number);
        if applied.is_some() || !entries.is_empty() {
            entries.retain(|id, _| applied.as_ref().is_none_or(|applied| !applied.contains(id)));
            pending.insert(name, entries);
        }
    }
    if let Some(number) = journals
        .iter()
        .find_map(|journal| journal.first_missing_object(last_applied))
    {
        bail!(
            "erasure journal object {number} is missing from the bucket, so the list of data subjects to erase is incomplete; \
             restore it from an object version or a copy of the bucket"
        );
    }
    Ok(pending)
}

/// Returns the IDs of the erasures that a restored database has recorded if it has a journal, and the
/// highest object number among them.
async fn read_applied_erasures(client: &Client) -> anyhow::Result<(Option<BTreeSet<Uuid>>, u64)> {
    let trusted = client.query_one(JOURNAL_TRUSTED_SQL, &[]).await;
    if trusted
        .map_err(|e| redact_error(&e))?
        .try_get::<_, Option<bool>>(0)?
        != Some(true)
    {
        return Ok((None, 0));
    }
    let (mut ids, mut last_number) = (BTreeSet::new(), 0);
    let rows = client
        .query("SELECT id, object FROM domicile.erased", &[])
        .await;
    for row in rows.map_err(|e| redact_error(&e))? {
        ids.insert(row.try_get(0)?);
        last_number = last_number.max(row.try_get::<_, Option<i64>>(1)?.unwrap_or(0));
    }
    Ok((Some(ids), last_number.unsigned_abs()))
}
