//! Selects the backup lineage and the base backup that a restore starts from. A lineage is a bucket
//! directory with WAL and base backups.
//!
//! A store (a replicated PostgreSQL cluster) can have several lineages. A new one starts when the
//! store is bootstrapped or restored, and when an administrator accepts data loss. Each lineage is
//! one unforked WAL history, so recovery cannot follow the wrong branch.
//!
//! A base backup is selected only if the bucket has the WAL that it needs, and one of the keys
//! decrypts it. Any other backup may belong to another cluster that writes to the same location by
//! mistake.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, anyhow, bail};
use futures::{StreamExt as _, TryStreamExt as _};
use jiff::{SignedDuration, Timestamp};

use super::open_lineage;
use domicile_backup::base_backup::{self, BaseBackup, RecoveryTarget};
use domicile_backup::bucket::BackupBucket;
use domicile_backup::layout::{self, LINEAGE_FILE, LineageMetadata, key_suffix};
use domicile_backup::mounted_secret::BackupSecret;
use domicile_backup::wal_listing::WalListing;
use domicile_backup::wal_summary::WalSummary;
use domicile_failover::Lsn;
use domicile_shared::encryption::Keyring;

const MAX_METADATA_BYTES: usize = 64 << 10;
/// The tolerated difference between the bucket's clock and the instances' clocks.
pub const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_hours(1);
/// Number of metadata objects fetched concurrently.
const FETCH_CONCURRENCY: usize = 8;
const READ_FAILED: &str = "failed to read the backups";

/// The lineage and base backup that a restore starts from.
pub struct SelectedBackup {
    /// The lineage's directory in the bucket.
    pub lineage_dir: String,
    /// The lineage's metadata.
    pub lineage: LineageMetadata,
    /// The lineage's archived WAL.
    pub wal: WalSummary,
    /// The start and end LSN of the first gap in the WAL after the start of the base backup.
    pub gap: Option<(Lsn, Lsn)>,
    pub base_backup: BaseBackup,
    /// The directories of the other lineages of the same database cluster.
    pub related_dirs: Vec<String>,
    /// When a later lineage of the same database cluster replaced this one. Set only if that
    /// happened at or before the recovery target.
    pub superseded_at: Option<Timestamp>,
}

/// A lineage with its archived WAL and base backups.
struct LineageContents {
    dir: String,
    metadata: LineageMetadata,
    wal: WalSummary,
    /// The usable base backups.
    backups: Vec<BaseBackup>,
}

impl LineageContents {
    /// Returns when the lineage started. Earlier releases did not record this, so the object
    /// timestamps are the fallback. They are ignored if the bucket is a copy (`copied`), because
    /// copying resets them.
    fn started_at(&self, copied: bool) -> Option<Timestamp> {
        let first_wal_time = || self.wal.oldest_write_time(0).filter(|_| !copied);
        self.metadata.begun_at.or_else(first_wal_time)
    }

    /// Returns whether the object timestamps come from copying the bucket. In the original bucket,
    /// the first WAL object is older than the end of the first base backup. In a copy, it is newer.
    fn is_copied(&self) -> bool {
        let first_backup = self.backups.iter().map(|backup| backup.finished_at).min();
        let first_wal = self.wal.oldest_write_time(0);
        first_backup
            .zip(first_wal)
            .is_some_and(|(first_backup, first_wal)| {
                first_backup
                    .checked_add(MAX_CLOCK_SKEW)
                    .is_ok_and(|latest| first_wal > latest)
            })
    }
}

/// Lists the lineages in the bucket, and selects the base backup for `target`. If
/// `system_identifier` is set, only lineages of that database cluster are considered.
///
/// # Errors
/// Fails if the bucket cannot be read, if no backup reaches the target, or if the backups belong to
/// several stores and the choice is ambiguous.
pub async fn select_backup(
    mounted: &BackupSecret,
    keys: &Keyring,
    target: RecoveryTarget,
    system_identifier: Option<&str>,
) -> anyhow::Result<SelectedBackup> {
    let key_ids: BTreeSet<String> = keys
        .public_keys()
        .map(|key| key_suffix(&key).to_owned())
        .collect();
    // Earlier releases did not record the key.
    let is_decryptable =
        |backup: &BaseBackup| backup.key.as_ref().is_none_or(|key| key_ids.contains(key));
    let mut undecryptable = 0;
    let store_bucket = open_lineage(mounted, "")?;
    let mut lineages = Vec::new();
    for dir in store_bucket.list_dirs("").await.context(READ_FAILED)? {
        if layout::parse_lineage_term(&dir, None).is_none() {
            continue;
        }
        let bucket = open_lineage(mounted, &dir)?;
        let Some(metadata) = bucket
            .get(LINEAGE_FILE, MAX_METADATA_BYTES)
            .await
            .context(READ_FAILED)?
        else {
            continue;
        };
        let metadata: LineageMetadata = serde_json::from_slice(&metadata)
            .with_context(|| format!("failed to parse {dir}{LINEAGE_FILE}"))?;
        if system_identifier.is_some_and(|identifier| identifier != metadata.system_identifier) {
            continue;
        }
        let mut backups = list_completed_backups(&bucket).await?;
        let usable_count = backups.len();
        backups.retain(is_decryptable);
        undecryptable += usable_count - backups.len();
        let wal = list_needed_wal(&bucket, metadata.segment_bytes, &mut backups, target).await?;
        lineages.push(LineageContents {
            dir,
            metadata,
            wal,
            backups,
        });
    }
    if target == RecoveryTarget::Latest
        && let Some(message) = describe_ambiguity(&lineages)
    {
        bail!(message);
    }
    let Some((index, backup)) = choose_lineage(&lineages, target) else {
        let earliest = lineages
            .iter()
            .flat_map(|lineage| &lineage.backups)
            .map(|backup| backup.finished_at)
            .min();
        let reason = match earliest {
            None if undecryptable > 0 => "no base backup can be decrypted".to_owned(),
            None => format!(
                "no completed base backup was found in {}; check spec.restore.store and spec.restore.locationRef",
                mounted.destination.folder
            ),
            Some(earliest) => format!(
                "no base backup completed before the recovery target; the earliest restorable time is {earliest}"
            ),
        };
        return Err(match undecryptable {
            0 => anyhow!(reason),
            _ => anyhow!(
                "{reason}. {undecryptable} base backup(s) in {} are encrypted with keys that were not provided; restore with all backup keys of the \
                 source store, or correct spec.restore.keysSecretRef",
                mounted.destination.folder
            ),
        });
    };
    let backup = backup.clone();
    let lineage = lineages.swap_remove(index);
    let same_cluster = |other: &LineageContents| {
        other.metadata.system_identifier == lineage.metadata.system_identifier
    };
    lineages.retain(same_cluster);
    let superseded_at = next_lineage_start(&lineage, &lineages, target);
    Ok(SelectedBackup {
        related_dirs: lineages.into_iter().map(|other| other.dir).collect(),
        superseded_at,
        lineage_dir: lineage.dir,
        gap: lineage.wal.first_gap(backup.start),
        lineage: lineage.metadata,
        wal: lineage.wal,
        base_backup: backup,
    })
}

/// Lists the WAL from the base backup for `target` on, and removes backups that turn out to lack WAL.
async fn list_needed_wal(
    bucket: &BackupBucket,
    segment_bytes: u64,
    backups: &mut Vec<BaseBackup>,
    target: RecoveryTarget,
) -> anyhow::Result<WalSummary> {
    loop {
        let start =
            base_backup::select_base_backup(backups, target).map_or(0, |backup| backup.start);
        let wal = WalListing::read_from(bucket, segment_bytes, start)
            .await
            .context(READ_FAILED)?
            .summary;
        backups.retain(|backup| backup.start < start || has_required_wal(backup, &wal));
        if base_backup::select_base_backup(backups, target)
            .is_none_or(|backup| backup.start >= start)
        {
            return Ok(wal);
        }
    }
}

/// Returns an error message if the bucket holds backups of several stores that used the same name
/// in succession. The most recent store is often empty, so it is not a safe default. A store that
/// was restored from another is the same database cluster, and does not count.
fn describe_ambiguity(lineages: &[LineageContents]) -> Option<String> {
    // For each store: when its first base backup started, and when its last WAL was archived.
    let mut stores: BTreeMap<&str, (Timestamp, Timestamp)> = BTreeMap::new();
    for lineage in lineages {
        let started = lineage.backups.iter().map(|backup| backup.begun_at).min();
        if let Some((started, (_, last_archived))) = started.zip(lineage.wal.end()) {
            let store = stores
                .entry(&lineage.metadata.system_identifier)
                .or_insert((started, last_archived));
            *store = (started.min(store.0), last_archived.max(store.1));
        }
    }
    if stores.len() < 2 {
        return None;
    }
    let mut stores: Vec<(Timestamp, Timestamp)> = stores.into_values().collect();
    stores.sort_unstable();
    // In a copied bucket, the timestamps are those of the copy. Assume that each store ended when
    // the next one started.
    let copied = lineages.iter().any(LineageContents::is_copied);
    let next_start = stores.iter().skip(1).map(|(started, _)| Some(*started));
    let next_start = next_start.chain([None]);
    let end_times = stores.iter().zip(next_start);
    let end_times = end_times.map(|((_, last_archived), next_start)| {
        next_start.filter(|_| copied).unwrap_or(*last_archived)
    });
    let mut end_times: Vec<Timestamp> = end_times.collect();
    end_times.sort_unstable();
    let end_times = end_times
        .iter()
        .map(|end| end.strftime("%Y-%m-%dT%H:%M:%SZ"));
    let end_times: Vec<String> = end_times.map(|end| end.to_string()).collect();
    Some(format!(
        "the bucket contains backups of {} different stores that used this name, with last commits at {}; to select one of these \
         stores, set spec.restore.to.time to a time at which it was running",
        end_times.len(),
        end_times.join(" and ")
    ))
}

/// Returns when the lineage after `chosen` started, if that was at or before `target`. In that case
/// `chosen` cannot reach the target. The later lineage had no base backup yet.
fn next_lineage_start(
    chosen: &LineageContents,
    others: &[LineageContents],
    target: RecoveryTarget,
) -> Option<Timestamp> {
    let target = match target {
        RecoveryTarget::Latest => Timestamp::MAX,
        RecoveryTarget::Time(at) => at,
        RecoveryTarget::Position(_) => return None,
    };
    let copied = chosen.is_copied() || others.iter().any(LineageContents::is_copied);
    let chosen_start = chosen.started_at(copied)?;
    let start_times = others.iter().filter_map(|other| other.started_at(copied));
    start_times
        .filter(|at| *at > chosen_start && *at <= target)
        .min()
}

/// Returns the completed base backups of a lineage.
pub async fn list_completed_backups(bucket: &BackupBucket) -> anyhow::Result<Vec<BaseBackup>> {
    let dirs = bucket.list_dirs("base/").await.context(READ_FAILED)?;
    let fetches = futures::stream::iter(dirs).map(|dir| async move {
        let name = format!("base/{dir}{}", layout::BACKUP_METADATA_FILE);
        let bytes = super::download::fetch_optional(bucket, &name, MAX_METADATA_BYTES).await?;
        bytes
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose()
            .with_context(|| format!("failed to parse {name}"))
    });
    let backups: Vec<Option<BaseBackup>> =
        fetches.buffered(FETCH_CONCURRENCY).try_collect().await?;
    Ok(backups.into_iter().flatten().collect())
}

/// Returns whether the WAL archive has all WAL that `backup` needs to become consistent.
fn has_required_wal(backup: &BaseBackup, wal: &WalSummary) -> bool {
    let reached = wal.end().is_some_and(|(end, _)| end >= backup.end);
    reached
        && wal
            .first_gap(backup.start)
            .is_none_or(|(from, _)| from >= backup.end)
}

/// Returns the index of the lineage that reaches `target`, and the base backup to use in it.
fn choose_lineage(
    lineages: &[LineageContents],
    target: RecoveryTarget,
) -> Option<(usize, &BaseBackup)> {
    let candidates = lineages.iter().enumerate().filter_map(|(index, lineage)| {
        let backup = base_backup::select_base_backup(&lineage.backups, target)?;
        let (end, _) = lineage.wal.end()?;
        let reaches = match target {
            RecoveryTarget::Latest | RecoveryTarget::Time(_) => true,
            RecoveryTarget::Position(target_lsn) => end >= target_lsn,
        };
        // Lineages are consecutive, so prefer the latest that had started by then. Do not rank by
        // object timestamps, which change when the bucket is copied.
        let rank = (reaches, backup.finished_at);
        Some((rank, index, backup))
    });
    let best = candidates.max_by_key(|(rank, _, _)| *rank);
    best.map(|(_, index, backup)| (index, backup))
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_backup::bucket::BucketObject;
    use domicile_backup::layout::{WalObject, segment_name};

    const SEGMENT_BYTES: u64 = 1 << 20;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Builds a WAL archive of `segments`, with the timestamp that `written` returns for each
    /// segment number.
    fn wal_archive(
        segments: std::ops::Range<u64>,
        written: impl Fn(i64) -> Timestamp,
    ) -> WalSummary {
        let objects = segments.map(|number| BucketObject {
            name: WalObject {
                term: 1,
                file: segment_name(1, number, SEGMENT_BYTES),
                partial_len: None,
            }
            .name(),
            bytes: 1,
            last_modified: written(i64::try_from(number).unwrap()),
        });
        WalSummary::from_objects(&objects.collect::<Vec<_>>(), SEGMENT_BYTES)
    }

    /// Builds a lineage whose segments have their number as timestamp, with one base backup in the
    /// first segment.
    fn test_lineage(segments: std::ops::Range<u64>) -> LineageContents {
        let (start, end) = (
            segments.start * SEGMENT_BYTES,
            segments.start * SEGMENT_BYTES + 100,
        );
        let first = at(i64::try_from(segments.start).unwrap());
        LineageContents {
            dir: String::new(),
            metadata: LineageMetadata {
                system_identifier: "7".into(),
                segment_bytes: SEGMENT_BYTES,
                postgres: 17,
                database: "app".into(),
                ..LineageMetadata::default()
            },
            wal: wal_archive(segments, at),
            backups: vec![BaseBackup {
                id: first.to_string(),
                begun_at: first,
                finished_at: first,
                start,
                end,
                pieces: 1,
                bytes: 1,
                unpacked_bytes: 1,
                behind_seconds: None,
                key: None,
            }],
        }
    }

    #[test]
    fn selects_lineage_for_each_recovery_target() {
        // The second lineage starts at an earlier LSN, as after a point-in-time recovery.
        let mut second = test_lineage(5..40);
        second.backups[0].finished_at = at(30);
        let lineages = [test_lineage(1..20), second];
        let chosen = |target| choose_lineage(&lineages, target).map(|(index, _)| index);
        assert_eq!(chosen(RecoveryTarget::Latest), Some(1));
        assert_eq!(chosen(RecoveryTarget::Time(at(29))), Some(0));
        assert_eq!(chosen(RecoveryTarget::Time(at(31))), Some(1));
        assert_eq!(chosen(RecoveryTarget::Time(at(0))), None);
        assert_eq!(chosen(RecoveryTarget::Position(3 * SEGMENT_BYTES)), Some(0));
        assert_eq!(
            chosen(RecoveryTarget::Position(30 * SEGMENT_BYTES)),
            Some(1)
        );
    }

    #[test]
    fn reports_ambiguity_between_stores_with_same_name() {
        let (old, mut new) = (test_lineage(1..20), test_lineage(30..40));
        assert_eq!(
            describe_ambiguity(&[test_lineage(1..20), test_lineage(30..40)]),
            None
        );
        new.metadata.system_identifier = "8".into();
        let message = describe_ambiguity(&[old, new]).unwrap();
        assert!(
            message.contains("1970-01-01T00:00:19Z and 1970-01-01T00:00:39Z"),
            "{message}"
        );
    }

    #[test]
    fn selects_same_lineage_in_copied_bucket() {
        // The newer lineage was copied first.
        let copied = |segments: std::ops::Range<u64>, day: i64| {
            let mut lineage = test_lineage(segments.clone());
            lineage.wal = wal_archive(segments, |_| at(day * 86_400));
            lineage.metadata.begun_at = Some(lineage.backups[0].begun_at);
            lineage
        };
        let lineages = [copied(1..20, 9), copied(30..40, 8)];
        let chosen = choose_lineage(&lineages, RecoveryTarget::Latest).map(|(at, _)| at);
        assert_eq!(chosen, Some(1));
        let superseded = |second| {
            next_lineage_start(
                &lineages[0],
                &lineages[1..],
                RecoveryTarget::Time(at(second)),
            )
        };
        assert_eq!((superseded(25), superseded(35)), (None, Some(at(30))));
        let [old, mut new] = lineages;
        new.metadata.system_identifier = "8".into();
        let message = describe_ambiguity(&[old, new]).unwrap();
        assert!(message.contains("1970-01-01T00:00:30Z and "), "{message}");
    }

    #[test]
    fn detects_target_in_next_lineage() {
        let (old, next) = (test_lineage(1..20), [test_lineage(30..40)]);
        let superseded = |second| next_lineage_start(&old, &next, RecoveryTarget::Time(at(second)));
        assert_eq!(superseded(25), None, "nothing was committed since");
        assert_eq!(superseded(35), Some(at(30)));
        let latest = next_lineage_start(&old, &next, RecoveryTarget::Latest);
        assert_eq!(latest, Some(at(30)));
    }

    #[test]
    fn rejects_backup_without_required_wal() {
        let complete = test_lineage(1..9);
        assert!(has_required_wal(&complete.backups[0], &complete.wal));
        let later = test_lineage(3..9);
        assert!(!has_required_wal(&complete.backups[0], &later.wal));
        assert!(!has_required_wal(&later.backups[0], &WalSummary::default()));
    }
}
