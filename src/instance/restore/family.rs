//! Collects what has happened since the backup in the source store and in its descendants, the stores
//! that were restored from it directly or indirectly. Stops the restore if erasures may be missing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read as _;

use anyhow::{Context as _, bail};
use futures::StreamExt as _;
use jiff::{SignedDuration, Timestamp};
use serde::de::{DeserializeOwned, IgnoredAny};
use tracing::warn;

use super::download::fetch_optional;
use super::journals::{ErasureJournal, read_journal};
use super::open_lineage;
use super::selection::{SelectedBackup, list_completed_backups, select_backup};
use domicile_backup::base_backup::RecoveryTarget;
use domicile_backup::erasure_journal::WATERMARK_FILE;
use domicile_backup::layout::{
    self, INTERRUPTION_FILE, LINEAGE_FILE, LineageMetadata, SEQUENCES_FILE, WORKFLOWS_MARKER_FILE,
};
use domicile_backup::mounted_secret::BackupSecret;
use domicile_backup::restore_request::RestoreRequest;
use domicile_backup::source_history::{
    Interruption, IssuedValues, JournalGap, LedgerUse, SourceHistory, describe_unaccepted,
};
use domicile_shared::encryption::Keyring;

const MAX_METADATA_BYTES: usize = 64 << 10;
const MAX_SEQUENCES_BYTES: usize = 64 << 20;
const LIST_CONCURRENCY: usize = 8;
/// A lineage whose oldest base backup began this long after it has expired its first journal objects.
const MAX_FIRST_BACKUP_DELAY: SignedDuration = SignedDuration::from_hours(24);
/// How long a workflow may stay connected to the source's ledger after a descendant has started.
const MAX_LEDGER_OVERLAP: SignedDuration = SignedDuration::from_mins(2);

/// What a restore needs besides the source's own journals.
#[derive(Default)]
pub struct FamilyHistory {
    /// The journals of the descendants.
    pub journals: Vec<ErasureJournal>,
    pub issued: IssuedValues,
    /// The number of descendants, each of which has its own range of IDs.
    pub size: usize,
    /// The descendant to which the source's ledgers have moved.
    pub ledger_folder: Option<BackupSecret>,
}

/// A store's folder, and its lineages of the restored database cluster.
struct Member {
    folder: BackupSecret,
    lineages: BTreeMap<String, LineageMetadata>,
}

/// Returns `mounted` for the folder `path`, which is relative to the location's prefix.
fn other_folder(mounted: &BackupSecret, source: &str, path: &str) -> Option<BackupSecret> {
    let prefix = mounted
        .destination
        .folder
        .strip_suffix(&format!("{source}/"))?;
    let mut other = mounted.clone();
    other.destination.folder = format!("{prefix}{path}/");
    Some(other)
}

impl Member {
    async fn read(folder: BackupSecret, system_identifier: &str) -> anyhow::Result<Self> {
        let mut member = Self {
            folder,
            lineages: BTreeMap::new(),
        };
        let dirs = open_lineage(&member.folder, "")?.list_dirs("").await?;
        for dir in dirs
            .into_iter()
            .filter(|dir| layout::parse_lineage_term(dir, None).is_some())
        {
            let metadata: Option<LineageMetadata> = member.read_json(&dir, LINEAGE_FILE).await?;
            member.lineages.extend(
                metadata
                    .filter(|m| m.system_identifier == system_identifier)
                    .map(|m| (dir, m)),
            );
        }
        Ok(member)
    }

    async fn read_json<T: DeserializeOwned>(
        &self,
        dir: &str,
        name: &str,
    ) -> anyhow::Result<Option<T>> {
        let bytes =
            fetch_optional(&open_lineage(&self.folder, dir)?, name, MAX_METADATA_BYTES).await?;
        let value = bytes
            .map(|bytes| serde_json::from_slice(&bytes))
            .transpose();
        value.with_context(|| {
            format!(
                "failed to parse {}{dir}{name}",
                self.folder.destination.folder
            )
        })
    }

    /// Returns when a store that was running at or after `since` stopped uploading its journal.
    async fn interrupted_at(&self, since: Option<Timestamp>) -> anyhow::Result<Option<Timestamp>> {
        // A store's newest lineage sorts last, and has received the entries of its earlier ones.
        let newest = self
            .lineages
            .iter()
            .filter_map(|(dir, metadata)| Some((dir.rsplit_once('_')?.0, (dir, metadata))));
        for (dir, _) in BTreeMap::from_iter(newest)
            .into_values()
            .filter(|(_, metadata)| metadata.begun_at >= since)
        {
            if let Some(Interruption { since: Some(at) }) =
                self.read_json(dir, INTERRUPTION_FILE).await?
            {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    async fn ledgers_used_at(&self) -> anyhow::Result<Option<Timestamp>> {
        let mut latest = None;
        for dir in self.lineages.keys() {
            latest = latest.max(
                self.read_json(dir, WORKFLOWS_MARKER_FILE)
                    .await?
                    .and_then(|used: LedgerUse| used.used_at),
            );
        }
        Ok(latest)
    }

    /// Skips a lineage whose key has expired, because it ended before the restored backup.
    async fn add_issued_values(
        &self,
        keys: &Keyring,
        issued: &mut IssuedValues,
    ) -> anyhow::Result<()> {
        for dir in self.lineages.keys() {
            let bytes = fetch_optional(
                &open_lineage(&self.folder, dir)?,
                SEQUENCES_FILE,
                MAX_SEQUENCES_BYTES,
            )
            .await?;
            let values = bytes.and_then(|bytes| {
                let mut json = Vec::new();
                keys.decrypt(&bytes[..]).ok()?.read_to_end(&mut json).ok()?;
                serde_json::from_slice::<IssuedValues>(&json).ok()
            });
            for (database, values) in values.unwrap_or_default() {
                issued.entry(database).or_default().extend(values);
            }
        }
        Ok(())
    }

    /// Adds the journals of a descendant, and returns why they may be incomplete.
    async fn follow(
        &self,
        selected: &SelectedBackup,
        keys: &Keyring,
        journals: &mut Vec<ErasureJournal>,
    ) -> anyhow::Result<Option<String>> {
        if self.lineages.is_empty() {
            return Ok(Some(
                "was restored from the source, and has no backups in this location".to_owned(),
            ));
        }
        let mut cause = self.interrupted_at(None).await?.map(describe_interruption);
        let mut is_used = cause.is_some();
        for dir in self.lineages.keys() {
            for file in [WATERMARK_FILE, WORKFLOWS_MARKER_FILE] {
                is_used |= self.read_json::<IgnoredAny>(dir, file).await?.is_some();
            }
        }
        if !is_used {
            return Ok(None);
        }
        if !self
            .lineages
            .values()
            .all(|metadata| metadata.advanced_sequences)
        {
            return Ok(Some("was restored from the source and may have issued the same IDs to other people, so its erasures cannot be \
                 replayed: restore from that store instead".to_owned()));
        }
        for (dir, metadata) in &self.lineages {
            let backups = list_completed_backups(&open_lineage(&self.folder, dir)?).await?;
            let oldest = backups.iter().map(|backup| backup.begun_at).min();
            if oldest
                .zip(metadata.begun_at)
                .is_some_and(|(oldest, begun)| {
                    oldest.duration_since(begun) > MAX_FIRST_BACKUP_DELAY
                })
            {
                cause = Some("was restored from the source, and the first part of its erasure journal has expired".to_owned());
            }
            let mut journal = read_journal(&self.folder, dir, selected).await?;
            if journal.drop_unreadable(keys) {
                cause = Some("was restored from the source, and its backup keys are missing: add them to the Secret with the source's".to_owned());
            }
            journals.push(journal);
        }
        Ok(cause)
    }
}

fn describe_interruption(at: Timestamp) -> String {
    format!(
        "has not uploaded its erasures here since {at:.0}, because its backups were disabled or moved (if it still runs, enable them here again)"
    )
}

/// Returns the descendants that the operator knows of, and those in the folders of the source's and the new store's namespaces.
async fn find_descendants(
    mounted: &BackupSecret,
    request: &RestoreRequest,
    system_identifier: &str,
    history: &SourceHistory,
) -> anyhow::Result<BTreeMap<String, Member>> {
    let source = &request.store;
    let stores = request.into.iter().chain([source]);
    let mut names = history.descendants.clone();
    for namespace in BTreeSet::from_iter(stores.filter_map(|store| store.split('/').next())) {
        let Some(folder) = other_folder(mounted, source, namespace) else {
            continue;
        };
        match open_lineage(&folder, "")?.list_dirs("").await {
            Ok(dirs) => names.extend(
                dirs.iter()
                    .map(|dir| format!("{namespace}/{}", dir.trim_end_matches('/'))),
            ),
            // The credentials may be limited to the source's folder.
            Err(error) => {
                warn!(%error, "failed to search the bucket for stores that were restored from the source");
            }
        }
    }
    names.retain(|name| name != source && !history.covered.contains(name));
    let members = futures::stream::iter(names).map(|name| async move {
        let folder = other_folder(mounted, source, &name)?;
        let unreadable = Member {
            folder: folder.clone(),
            lineages: BTreeMap::new(),
        };
        Some((
            name,
            Member::read(folder, system_identifier)
                .await
                .unwrap_or(unreadable),
        ))
    });
    let members: Vec<_> = members.buffered(LIST_CONCURRENCY).collect().await;
    let (mut others, mut descendants) = (
        BTreeMap::from_iter(members.into_iter().flatten()),
        BTreeMap::new(),
    );
    loop {
        let is_family = |store: &String| {
            store == source || descendants.contains_key(store) || history.covered.contains(store)
        };
        let descends = |(name, member): &(&String, &Member)| {
            let mut origins = member
                .lineages
                .values()
                .filter_map(|metadata| metadata.restored.as_ref());
            history.descendants.contains(name) || origins.any(|origin| is_family(&origin.store))
        };
        let next = others.iter().find(descends).map(|(name, _)| name.clone());
        match next.and_then(|name| others.remove_entry(&name)) {
            Some((name, member)) => descendants.insert(name, member),
            None => return Ok(descendants),
        };
    }
}

pub async fn read_family(
    mounted: &BackupSecret,
    selected: &SelectedBackup,
    keys: &Keyring,
    request: &RestoreRequest,
    history: &SourceHistory,
) -> anyhow::Result<FamilyHistory> {
    let (mut family, mut gaps) = (FamilyHistory::default(), history.gaps.clone());
    family.size = history.covered.len();
    let system_identifier = &selected.lineage.system_identifier;
    let source = Member::read(mounted.clone(), system_identifier).await?;
    source.add_issued_values(keys, &mut family.issued).await?;
    if !history.has_read_source
        && let Some(at) = source.interrupted_at(selected.lineage.begun_at).await?
    {
        gaps.push(JournalGap::new(&request.store, describe_interruption(at)));
    }
    let source_used_at = source.ledgers_used_at().await?;
    let mut latest_use = source_used_at;
    for (name, member) in find_descendants(mounted, request, system_identifier, history).await? {
        family.size += 1;
        member.add_issued_values(keys, &mut family.issued).await?;
        let mut cause = member.follow(selected, keys, &mut family.journals).await?;
        if let Some(used_at) = member.ledgers_used_at().await?.filter(|_| cause.is_none()) {
            let started = member
                .lineages
                .values()
                .filter_map(|metadata| metadata.begun_at)
                .min();
            if source_used_at
                .zip(started)
                .is_some_and(|(used, started)| used.duration_since(started) > MAX_LEDGER_OVERLAP)
            {
                cause = Some("has a ledger of its own, whose requests and legal holds the restore would not have".to_owned());
            } else if Some(used_at) > latest_use {
                let latest = select_backup(
                    &member.folder,
                    keys,
                    RecoveryTarget::Latest,
                    Some(system_identifier),
                );
                match Box::pin(latest).await {
                    Ok(_) => {
                        (latest_use, family.ledger_folder) = (Some(used_at), Some(member.folder));
                    }
                    Err(error) => {
                        cause = Some(format!(
                            "has the latest requests and legal holds, which cannot be restored: {error:#}"
                        ));
                    }
                }
            }
        }
        gaps.extend(cause.map(|cause| JournalGap::new(&name, cause)));
    }
    if let Some(message) = describe_unaccepted(&gaps, &request.accept_missing_erasures) {
        bail!(message);
    }
    Ok(family)
}
