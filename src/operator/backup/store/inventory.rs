//! Computes what can be restored from a store's backups, and which objects have expired. The input
//! is a listing of its directory in the backup bucket. Performs no I/O.
//!
//! The directory has one subdirectory for each *lineage*: one unforked WAL history, with its base
//! backups (uploaded in chunks) and its erasure journal (the erasures that a restore re-applies).
//! The store writes to its current lineage. A restore, an upgrade, a new store with the same name or an
//! accepted data loss ends that lineage and starts another. Another Kubernetes cluster may also
//! write to the directory by mistake. A lineage that another writer still uses never expires.

use std::collections::{BTreeMap, BTreeSet};

use domicile_backup::base_backup::BaseBackup;
use domicile_backup::bucket::BucketObject;
use domicile_backup::layout::{self, BACKUP_METADATA_FILE};
use domicile_backup::retention::{self, ChunkSummary, PrunePlan, days_before, format_day};
use domicile_backup::wal_summary::WalSummary;
use domicile_failover::Lsn;
use jiff::{SignedDuration, Timestamp};

use super::spans::{RestorableSpan, restorable_spans};

/// How long after a store's creation the pods of a deleted store with the same name may still
/// write, including clock skew.
const PREDECESSOR_GRACE_PERIOD: SignedDuration = SignedDuration::from_hours(1);

/// The kind of an object in a store's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind<'a> {
    /// An encrypted copy of a key, kept in the bucket for disaster recovery.
    EscrowedKey,
    /// An object of a lineage: the lineage directory, and the name relative to it.
    Lineage(&'a str, &'a str),
    /// Any other object, such as a file that a user added.
    Other,
}

/// Classifies an object by its name.
#[must_use]
pub fn object_kind(name: &str) -> ObjectKind<'_> {
    if layout::day_from_key_path(name).is_some() || layout::parse_workflow_key_path(name).is_some()
    {
        return ObjectKind::EscrowedKey;
    }
    let end = name.find('/').map_or(0, |at| at + 1);
    let (folder, rest) = name.split_at(end);
    match layout::parse_lineage_term(folder, None) {
        Some(_) => ObjectKind::Lineage(folder, rest),
        None => ObjectKind::Other,
    }
}

/// A summary of one lineage's listing. Its size does not grow with the number of WAL segments or
/// chunks.
#[derive(Clone, Debug, Default)]
pub struct LineageSummary {
    /// The lineage directory, with a trailing slash.
    pub dir: String,
    /// WAL segment size in bytes.
    pub segment_bytes: u64,
    /// The major version of PostgreSQL that wrote the lineage.
    pub major: u32,
    /// The archived WAL.
    pub wal: WalSummary,
    /// The name of the last WAL object.
    pub last_wal_object: String,
    /// The chunks of each base backup, by backup ID.
    pub chunks: BTreeMap<String, ChunkSummary>,
    /// The manifests of the completed base backups.
    pub backups: Vec<BaseBackup>,
    /// The first and last upload time of the objects that expire by age (erasure journal and
    /// timeline history).
    journal_upload_range: Option<(Timestamp, Timestamp)>,
    /// The last upload time of any object.
    last_upload: Option<Timestamp>,
}

impl LineageSummary {
    #[must_use]
    pub fn new(dir: &str, segment_bytes: u64) -> Self {
        Self {
            dir: dir.to_owned(),
            segment_bytes,
            wal: WalSummary::new(segment_bytes),
            ..Self::default()
        }
    }

    /// Adds a listed object. Its name must be relative to the lineage directory.
    pub fn add(&mut self, object: &BucketObject) {
        let at = object.last_modified;
        self.last_upload = self.last_upload.max(Some(at));
        if object.name.starts_with("wal/") && object.name > self.last_wal_object {
            self.last_wal_object.clone_from(&object.name);
        }
        self.wal.add(object);
        if retention::is_pruned_by_age(&object.name) {
            let (first, last) = self.journal_upload_range.unwrap_or((at, at));
            self.journal_upload_range = Some((first.min(at), last.max(at)));
        }
        if let Some((id, name)) = retention::parse_base_backup_path(&object.name) {
            let empty = ChunkSummary {
                count: 0,
                first_written: at,
                last_written: at,
            };
            let chunks = self.chunks.entry(id.to_owned()).or_insert(empty);
            chunks.count += u64::from(name != BACKUP_METADATA_FILE);
            chunks.first_written = chunks.first_written.min(at);
            chunks.last_written = chunks.last_written.max(at);
        }
    }

    /// Returns whether all chunks of a base backup are present.
    fn is_intact(&self, backup: &BaseBackup) -> bool {
        let chunks = self.chunks.get(&backup.id);
        chunks.is_some_and(|chunks| chunks.count >= backup.pieces)
    }

    /// Returns whether a base backup lacks a chunk while a later backup is intact.
    fn is_damaged_and_superseded(&self, backup: &BaseBackup) -> bool {
        let mut others = self.backups.iter();
        !self.is_intact(backup)
            && others.any(|other| other.end > backup.end && self.is_intact(other))
    }

    /// Returns the base backups that count for retention: the intact ones, or all of them if none
    /// is intact.
    fn retention_candidates(&self) -> Vec<BaseBackup> {
        let intact = self.backups.iter().filter(|backup| self.is_intact(backup));
        let intact: Vec<BaseBackup> = intact.cloned().collect();
        if intact.is_empty() {
            return self.backups.clone();
        }
        intact
    }

    /// Returns the upload time of the oldest retained object. Metadata outside the subdirectories
    /// is ignored: it is not encrypted, and can be as old as the lineage.
    fn oldest_retained(&self, cutoff: &PrunePlan) -> Option<Timestamp> {
        let bases = self
            .chunks
            .iter()
            .filter(|(id, _)| !cutoff.base_backups.contains(*id));
        let bases = bases.map(|(_, chunks)| chunks.first_written).min();
        let journal = self
            .journal_upload_range
            .filter(|(_, last)| *last >= cutoff.age_cutoff);
        let journal = journal.map(|(first, _)| first.max(cutoff.age_cutoff));
        let candidates = [
            bases,
            journal,
            self.wal.oldest_write_time(cutoff.wal_cutoff),
        ];
        candidates.into_iter().flatten().min()
    }
}

/// Identifies the backup keys that are available, without any key material.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AvailableKeys {
    /// The days that have a key, as `YYYY-MM-DD`.
    pub days: BTreeSet<String>,
    /// The last characters of each public key, which identify it.
    pub suffixes: BTreeSet<String>,
    /// When the key Secret was created. If an earlier Secret was lost, the generated keys cannot
    /// decrypt anything older.
    pub secret_created_at: Timestamp,
}

impl AvailableKeys {
    /// Returns whether the key of a base backup is available.
    fn can_decrypt(&self, backup: &BaseBackup) -> bool {
        if let Some(key) = &backup.key {
            return self.suffixes.contains(key);
        }
        // The manifest does not name its key, so infer from the dates. A Secret that a user
        // restored has keys from before its own creation.
        let (backup_day, secret_day) = (
            format_day(backup.begun_at),
            format_day(self.secret_created_at),
        );
        backup.begun_at >= self.secret_created_at
            || self
                .days
                .iter()
                .any(|day| *day <= backup_day && *day < secret_day)
    }
}

/// The last observed end of the current lineage's WAL archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalArchiveEnd {
    /// The lineage directory.
    pub dir: String,
    /// WAL segment size in bytes.
    pub segment_bytes: u64,
    /// The name of the last WAL object.
    pub last_object: String,
    /// The LSN at which the WAL archive ends.
    pub end_lsn: Lsn,
    /// When the WAL up to `end_lsn` was uploaded.
    pub uploaded_at: Timestamp,
}

/// This store's base backups that no available key decrypts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UndecryptableBackups {
    pub count: usize,
    /// When the first of them completed.
    pub from: Timestamp,
    /// When the last of them completed.
    pub to: Timestamp,
}

/// The objects of a lineage that can be deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExpiredObjects {
    /// The whole lineage. Holds the IDs of its completed base backups.
    All(BTreeSet<String>),
    /// The objects before a retention cutoff. Also holds the lineage's WAL archive.
    BeforeCutoff(PrunePlan, WalSummary),
}

/// The store's identity, retention settings and keys, by which a listing is evaluated.
#[derive(Clone, Copy, Debug)]
pub struct InventoryParams<'a> {
    /// The archive ID, which is the store's UID in the cluster that started the archive.
    pub uid: &'a str,
    /// When the store was created, if known.
    pub store_created_at: Option<Timestamp>,
    /// The retention window for point-in-time recovery, in days.
    pub keep_days: i64,
    pub keys: &'a AvailableKeys,
    /// The major version that the store runs, if known. Only a lineage of that version is current.
    pub major: Option<u32>,
    /// Whether a user has asked to discard the backups that cannot be decrypted.
    pub forget: bool,
}

/// What can be restored from a store's directory, and what can be deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupInventory {
    /// The retained base backups that are intact and decryptable, newest first.
    pub backups: Vec<BaseBackup>,
    /// The newest usable base backup of the current lineage.
    pub newest: Option<BaseBackup>,
    /// The major version of the current lineage.
    pub major: Option<u32>,
    /// The start of the current lineage's uninterrupted recovery window.
    pub earliest: Option<Timestamp>,
    /// The restorable ranges of all lineages, earliest first.
    pub spans: Vec<RestorableSpan>,
    pub wal_end: Option<WalArchiveEnd>,
    /// Whether the WAL archive has a gap after the start of `newest`.
    pub has_wal_gap: bool,
    /// The ID of a base backup that is more recent than `newest` but lacks a chunk.
    pub damaged_backup: Option<String>,
    pub undecryptable: Option<UndecryptableBackups>,
    /// The directories of lineages that another cluster writes.
    pub foreign_lineages: Vec<String>,
    /// Whether it is certain that no other cluster writes to the store's directory.
    pub is_sole_writer: bool,
    /// The objects that can be deleted, by lineage directory.
    pub expired: BTreeMap<String, ExpiredObjects>,
    /// When the oldest retained base backup started.
    pub oldest_backup: Option<Timestamp>,
    /// The upload time of the oldest retained object. `None` until a base backup has completed,
    /// because until then every key may be needed.
    pub oldest_object: Option<Timestamp>,
}

/// Evaluates all lineages in a store's directory: applies the retention window, and finds the
/// usable base backups, the restorable time ranges and the objects to delete.
#[must_use]
pub fn build_inventory(
    lineages: &[LineageSummary],
    params: &InventoryParams<'_>,
    now: Timestamp,
) -> BackupInventory {
    let is_ours = |lineage: &LineageSummary| {
        layout::parse_lineage_term(&lineage.dir, Some(params.uid)).is_some()
    };
    // A previous store with the same name stopped before this one was created, so a later writer
    // belongs to another cluster.
    let is_foreign = |lineage: &LineageSummary| {
        let since = params
            .store_created_at
            .and_then(|created_at| created_at.checked_add(PREDECESSOR_GRACE_PERIOD).ok());
        !is_ours(lineage) && since.is_some_and(|since| lineage.last_upload > Some(since))
    };
    // A foreign writer can only be detected after the grace period.
    let in_grace_period = params
        .store_created_at
        .and_then(|created_at| created_at.checked_add(PREDECESSOR_GRACE_PERIOD).ok())
        .is_some_and(|since| now < since);
    let may_be_foreign = |lineage: &LineageSummary| in_grace_period && !is_ours(lineage);
    let (foreign, lineages): (Vec<&LineageSummary>, Vec<&LineageSummary>) =
        lineages.iter().partition(|lineage| is_foreign(lineage));
    let own_lineages = lineages.iter().copied().filter(|lineage| is_ours(lineage));
    let current = own_lineages.max_by_key(|lineage| layout::parse_lineage_term(&lineage.dir, None));
    let current = current.filter(|lineage| params.major.is_none_or(|major| lineage.major == major));
    let since = days_before(now, params.keep_days);
    // Earlier lineages expire only once the current one has a base backup.
    let replaced = current.is_some_and(|lineage| !lineage.backups.is_empty());
    let is_expired = |lineage: &LineageSummary| {
        let is_current = current.is_some_and(|current| current.dir == lineage.dir);
        replaced && !is_current && lineage.last_upload.is_none_or(|last| last < since)
    };
    let retained_lineages = || {
        lineages
            .iter()
            .copied()
            .filter(|lineage| !is_expired(lineage))
    };
    // Undecryptable backups can be discarded only once a decryptable one exists.
    let can_decrypt = |backup: &BaseBackup| params.keys.can_decrypt(backup);
    let forget =
        params.forget && current.is_some_and(|lineage| lineage.backups.iter().any(can_decrypt));
    let candidates = |lineage: &LineageSummary| {
        let mut all = lineage.retention_candidates();
        all.retain(|backup| !forget || can_decrypt(backup));
        all
    };
    let retained_backups = |lineage: &LineageSummary| -> Vec<BaseBackup> {
        let all = candidates(lineage);
        let retained_backups = retention::retained_backups(&all, params.keep_days, now);
        retained_backups.into_iter().cloned().collect()
    };
    let start_times = retained_lineages()
        .flat_map(retained_backups)
        .map(|backup| backup.begun_at);
    let oldest_backup = start_times.min();

    let mut inventory = BackupInventory {
        oldest_backup,
        major: current.map(|lineage| lineage.major),
        foreign_lineages: foreign.iter().map(|lineage| lineage.dir.clone()).collect(),
        is_sole_writer: foreign.is_empty()
            && !lineages.iter().any(|lineage| may_be_foreign(lineage)),
        ..BackupInventory::default()
    };
    for lineage in lineages.iter().copied() {
        let ids = |all: &[BaseBackup]| all.iter().map(|backup| backup.id.clone()).collect();
        if is_expired(lineage) {
            let all = ExpiredObjects::All(ids(&lineage.backups));
            if !may_be_foreign(lineage) {
                inventory.expired.insert(lineage.dir.clone(), all);
            }
            continue;
        }
        let oldest = oldest_backup.unwrap_or(Timestamp::MIN);
        let mut cutoff = PrunePlan::new(
            &lineage.chunks,
            &candidates(lineage),
            params.keep_days,
            oldest,
            now,
        );
        if forget {
            let lost = lineage.backups.iter().filter(|backup| !can_decrypt(backup));
            cutoff
                .base_backups
                .extend(lost.map(|backup| backup.id.clone()));
        }
        // A restore would pick the damaged backup and fail, although an earlier backup reaches the
        // same recovery targets.
        let damaged = lineage
            .backups
            .iter()
            .filter(|backup| lineage.is_damaged_and_superseded(backup));
        cutoff
            .base_backups
            .extend(damaged.map(|backup| backup.id.clone()));
        inventory.oldest_object = [inventory.oldest_object, lineage.oldest_retained(&cutoff)]
            .into_iter()
            .flatten()
            .min();
        let has_expired_journal = lineage
            .journal_upload_range
            .is_some_and(|(first, _)| first < cutoff.age_cutoff);
        let has_expired = !cutoff.base_backups.is_empty()
            || has_expired_journal
            || cutoff.wal_cutoff > 0 && lineage.wal.has_obsolete(cutoff.wal_cutoff);
        if has_expired && !may_be_foreign(lineage) {
            let expired = ExpiredObjects::BeforeCutoff(cutoff, lineage.wal.clone());
            inventory.expired.insert(lineage.dir.clone(), expired);
        }
    }
    inventory.oldest_object = match oldest_backup {
        Some(start_times) => inventory
            .oldest_object
            .map(|oldest| oldest.min(start_times)),
        None => None,
    };
    for lineage in retained_lineages() {
        let (readable, lost): (Vec<BaseBackup>, Vec<BaseBackup>) =
            retained_backups(lineage).into_iter().partition(can_decrypt);
        if is_ours(lineage) {
            inventory.add_undecryptable(&lost);
        }
        let intact: Vec<&BaseBackup> = readable
            .iter()
            .filter(|backup| lineage.is_intact(backup))
            .collect();
        inventory
            .spans
            .extend(restorable_spans(&lineage.wal, &intact));
        inventory.backups.extend(intact.into_iter().cloned());
    }
    inventory.spans.sort_unstable();
    inventory
        .backups
        .sort_by_key(|backup| std::cmp::Reverse(backup.finished_at));
    if let Some(lineage) = current {
        inventory.summarize_current_lineage(lineage, &can_decrypt);
    }
    inventory
}

impl BackupInventory {
    fn add_undecryptable(&mut self, lost: &[BaseBackup]) {
        for backup in lost {
            let at = backup.finished_at;
            let summary = self.undecryptable.get_or_insert(UndecryptableBackups {
                count: 0,
                from: at,
                to: at,
            });
            summary.count += 1;
            summary.from = summary.from.min(at);
            summary.to = summary.to.max(at);
        }
    }

    /// Fills in the fields that describe the current lineage.
    fn summarize_current_lineage(
        &mut self,
        lineage: &LineageSummary,
        can_decrypt: &dyn Fn(&BaseBackup) -> bool,
    ) {
        let decryptable = lineage.backups.iter().filter(|backup| can_decrypt(backup));
        let (mut backups, damaged): (Vec<&BaseBackup>, Vec<&BaseBackup>) =
            decryptable.partition(|backup| lineage.is_intact(backup));
        backups.sort_by_key(|backup| backup.end);
        // If a later backup was encrypted with a lost key, the WAL since then cannot be decrypted
        // either.
        let last = backups.last().copied();
        let lost = |backup: &BaseBackup| {
            !can_decrypt(backup) && last.is_none_or(|last| backup.end > last.end)
        };
        let newest = last.filter(|_| !lineage.backups.iter().any(lost));
        self.newest = newest.cloned();
        let damaged = damaged.into_iter().max_by_key(|backup| backup.end);
        let damaged = damaged.filter(|backup| newest.is_none_or(|newest| newest.end < backup.end));
        self.damaged_backup = damaged.map(|backup| backup.id.clone());
        let is_retained = |backup: &&&BaseBackup| {
            self.backups
                .iter()
                .any(|is_retained| is_retained.id == backup.id)
        };
        let has_continuous_wal =
            |backup: &&&BaseBackup| lineage.wal.first_gap(backup.start).is_none();
        let first = backups.iter().filter(is_retained).find(has_continuous_wal);
        let first = first.filter(|_| newest.is_some());
        self.earliest = first.map(|backup| backup.finished_at);
        self.has_wal_gap =
            newest.is_some_and(|backup| lineage.wal.first_gap(backup.start).is_some());
        self.wal_end = lineage.wal.end().map(|(end, written)| WalArchiveEnd {
            dir: lineage.dir.clone(),
            segment_bytes: lineage.segment_bytes,
            last_object: lineage.last_wal_object.clone(),
            end_lsn: end,
            uploaded_at: written,
        });
    }
}

#[cfg(test)]
mod tests;
