//! Defines the object names under which the backups of a store are kept in a bucket. A store is one
//! replicated PostgreSQL cluster.
//!
//! ```text
//! PREFIX/NAMESPACE/STORE/
//!   README.txt, restore-by-hand.sh
//!   keys/2026-11-22.k3x9f0qe.age    the day's private key, encrypted to
//!                                   spec.backup.recoveryRecipient
//!   workflow-keys/WORKFLOW/3f9a01c2/epoch-2026-11-22.age
//!                                   likewise, a key of a workflow with its ledger in the store
//!   annotations/SECRET.json         a merge patch that restores a key Secret's annotations
//!   LINEAGE/
//!     line.json                     lineage metadata
//!     workflows.json                exists if the store has held workflow ledgers
//!     wal/00000004/000000020000000000000005.zst.age           complete WAL segment
//!     wal/00000004/000000020000000000000006.001A3F20.zst.age  partial segment, with its length
//!     wal/00000004/00000002.history.zst.age                   timeline history file
//!     base/20261122T020000Z/000000.age    chunks of one encrypted tar archive
//!     base/20261122T020000Z/done.json     written last; marks the backup as complete
//!     erased/00000004/0000000042.json     erasure journal object
//!     interrupted.json                    when the journal's upload stopped, if it has
//!     sequences.age                       the last values of the sequences
//!     written.json                        number of the last erasure journal object
//! ```
//!
//! A lineage is one unforked WAL history. Its directory is named after the store's UID and the term
//! (the number of a primary election, as in Raft) in which the lineage started. Within a lineage,
//! each term writes to its own directories, so that two primaries never write the same object.
//!
//! The erasure journal lists the erasures that a restore must replay. The private keys in the
//! bucket are called escrowed keys. They are encrypted to the user's recovery key.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::restore_request::RestoreOrigin;

/// Describes the directory's contents to a human reader.
pub const README_FILE: &str = "README.txt";
/// A script that restores a backup without Domicile.
pub const MANUAL_RESTORE_SCRIPT: &str = "restore-by-hand.sh";
/// Holds the [`LineageMetadata`].
pub const LINEAGE_FILE: &str = "line.json";
/// Marks a store that has held workflow ledgers, which a restore must not omit.
pub const WORKFLOWS_MARKER_FILE: &str = "workflows.json";
/// Holds an [`Interruption`](crate::source_history::Interruption).
pub const INTERRUPTION_FILE: &str = "interrupted.json";
/// Holds the encrypted [`IssuedValues`](crate::source_history::IssuedValues).
pub const SEQUENCES_FILE: &str = "sequences.age";
/// Holds a base backup's metadata, and marks the backup as complete.
pub const BACKUP_METADATA_FILE: &str = "done.json";
/// Suffix of a compressed and encrypted object.
const PACKED_SUFFIX: &str = ".zst.age";

/// Returns the key prefix of a store's backups.
#[must_use]
pub fn store_dir(prefix: Option<&str>, namespace: &str, store: &str) -> String {
    let prefix = prefix.map(|p| format!("{p}/")).unwrap_or_default();
    format!("{prefix}{namespace}/{store}/")
}

/// Returns a lineage's directory, relative to the store's directory.
#[must_use]
pub fn lineage_dir(store_uid: &str, term: u64) -> String {
    format!("{store_uid}_{term:08}/")
}

/// Returns the term in which the lineage in `dir` started. Returns `None` if `dir` is not a lineage
/// directory or, given `store_uid`, belongs to another store.
#[must_use]
pub fn parse_lineage_term(dir: &str, store_uid: Option<&str>) -> Option<u64> {
    let (uid, term) = dir.strip_suffix('/')?.rsplit_once('_')?;
    let expected = store_uid.is_none_or(|expected| expected == uid);
    (expected && term.len() >= 8).then(|| term.parse().ok())?
}

/// Returns the last eight characters of a public key, which identify the key.
#[must_use]
pub fn key_suffix(public_key: &str) -> &str {
    let suffix_start = public_key
        .char_indices()
        .rev()
        .nth(7)
        .map_or(0, |(index, _)| index);
    public_key.get(suffix_start..).unwrap_or_default()
}

/// Returns the name of a day's backup encryption key, both in the Secret that holds the keys and in
/// the bucket.
///
/// The name includes the public key's suffix, which is a checksum. If the Secret is lost, a second
/// key is generated for the same day, and neither key may overwrite the other.
#[must_use]
pub fn key_name(day: &str, public_key: &str) -> String {
    format!("{day}.{}", key_suffix(public_key))
}

/// Returns the day in a key name. Older key names consist of the day alone.
#[must_use]
pub fn day_from_key_name(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

/// Directory of the escrowed backup keys, which are encrypted to the recovery recipient. Relative
/// to the store's directory.
pub const KEYS_DIR: &str = "keys/";
/// Directory of the escrowed keys of workflows whose ledger is in the store.
pub const WORKFLOW_KEYS_DIR: &str = "workflow-keys/";

/// Returns the object name of a day's escrowed private key.
#[must_use]
pub fn daily_key_path(day: &str, public_key: &str) -> String {
    format!("{KEYS_DIR}{}.age", key_name(day, public_key))
}

/// Returns the day in an object name built by [`daily_key_path`].
#[must_use]
pub fn day_from_key_path(name: &str) -> Option<&str> {
    let name = name.strip_prefix(KEYS_DIR)?.strip_suffix(".age")?;
    Some(day_from_key_name(name))
}

/// Returns the object name of an escrowed workflow key. `key` is its name in the workflow's Secret,
/// and `set` identifies that Secret. If a Secret is lost, its replacement has different keys under
/// the same names.
#[must_use]
pub fn workflow_key_path(workflow: &str, set: &str, key: &str) -> String {
    format!("{WORKFLOW_KEYS_DIR}{workflow}/{set}/{key}.age")
}

/// Returns the name of the object that holds the annotations of an escrowed Secret.
#[must_use]
pub fn annotations_path(secret: &str) -> String {
    format!("annotations/{secret}.json")
}

/// Splits an object name built by [`workflow_key_path`] into workflow, key set and key name.
#[must_use]
pub fn parse_workflow_key_path(name: &str) -> Option<(&str, &str, &str)> {
    let name = name.strip_prefix(WORKFLOW_KEYS_DIR)?.strip_suffix(".age")?;
    let (workflow, rest) = name.split_once('/')?;
    let (set, key) = rest.split_once('/')?;
    Some((workflow, set, key))
}

/// Properties shared by all backups and WAL of a lineage, stored in `line.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LineageMetadata {
    /// The system identifier that `initdb` assigned. A restore replays the erasures of all lineages
    /// that have the same one.
    pub system_identifier: String,
    /// The system identifier in the lineage's WAL and backups, if a major version upgrade has changed it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub upgraded_identifier: Option<String>,
    /// WAL segment size in bytes.
    pub segment_bytes: u64,
    /// PostgreSQL's major version.
    pub postgres: u32,
    /// Name of the application database.
    pub database: String,
    /// The role that owns the database. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// When the lineage started, by the clock of the instance that started it. Object timestamps
    /// are no substitute, because copying an object resets them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begun_at: Option<Timestamp>,
    /// The restore that created the store, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored: Option<RestoreOrigin>,
    /// Whether that restore advanced the sequences, so that the store and its source issue different IDs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub advanced_sequences: bool,
}

/// The parsed object name of a WAL segment or timeline history file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalObject {
    /// The term of the primary that archived the file.
    pub term: u64,
    /// PostgreSQL's name of the file.
    pub file: String,
    /// Length of a partial segment in bytes, or `None` if the file is complete.
    pub partial_len: Option<u64>,
}

impl WalObject {
    /// Returns the object name, relative to the lineage's directory.
    #[must_use]
    pub fn name(&self) -> String {
        let len_suffix = self
            .partial_len
            .map(|len| format!(".{len:08X}"))
            .unwrap_or_default();
        format!(
            "{}{}{len_suffix}{PACKED_SUFFIX}",
            wal_dir(self.term),
            self.file
        )
    }

    /// Parses an object name. Returns `None` if it is not a WAL object.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (term, rest) = name.strip_prefix("wal/")?.split_once('/')?;
        let file = rest.strip_suffix(PACKED_SUFFIX)?;
        let (file, partial_len) = match file.split_once('.') {
            Some((_, "history")) | None => (file, None),
            Some((file, partial_len)) => (file, Some(u64::from_str_radix(partial_len, 16).ok()?)),
        };
        Some(Self {
            term: term.parse().ok()?,
            file: file.to_owned(),
            partial_len,
        })
    }
}

/// Returns the directory of the WAL that was archived in `term`.
#[must_use]
pub fn wal_dir(term: u64) -> String {
    format!("wal/{term:08}/")
}

#[must_use]
pub fn base_backup_dir(id: &str) -> String {
    format!("base/{id}/")
}

/// Returns the object name of a base backup chunk.
#[must_use]
pub fn base_backup_chunk_path(id: &str, number: u64) -> String {
    format!("base/{id}/{number:06}.age")
}

/// Returns the name of an erasure journal object. Sequence numbers start at 1 and have no gaps,
/// even across terms.
#[must_use]
pub fn journal_object_path(term: u64, number: u64) -> String {
    format!("erased/{term:08}/{number:010}.json")
}

/// Returns the sequence number in a name built by [`journal_object_path`].
#[must_use]
pub fn parse_journal_number(name: &str) -> Option<u64> {
    let (_, number) = name.strip_prefix("erased/")?.split_once('/')?;
    number.strip_suffix(".json")?.parse().ok()
}

/// Returns PostgreSQL's file name for a WAL segment.
#[must_use]
pub fn segment_name(timeline: u32, number: u64, segment_bytes: u64) -> String {
    let segments_per_xlog_id = 0x1_0000_0000 / segment_bytes.max(1);
    let segments_per_xlog_id = segments_per_xlog_id.max(1);
    format!(
        "{timeline:08X}{:08X}{:08X}",
        number / segments_per_xlog_id,
        number % segments_per_xlog_id
    )
}

/// Parses a WAL segment's file name into its timeline and segment number.
#[must_use]
pub fn parse_segment_name(file: &str, segment_bytes: u64) -> Option<(u32, u64)> {
    let is_hex = file.len() == 24 && file.bytes().all(|b| b.is_ascii_hexdigit());
    let part = |offset: usize| u64::from_str_radix(file.get(offset..offset + 8)?, 16).ok();
    let (timeline, high, low) = (part(0)?, part(8)?, part(16)?);
    let segments_per_xlog_id = 0x1_0000_0000_u64.checked_div(segment_bytes)?;
    let number = high.checked_mul(segments_per_xlog_id)?.checked_add(low)?;
    is_hex.then_some((u32::try_from(timeline).ok()?, number))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn directory_and_key_names_identify_their_owner() {
        assert_eq!(store_dir(Some("prod"), "records", "a"), "prod/records/a/");
        let dir = lineage_dir("1-2", 7);
        assert_eq!(parse_lineage_term(&dir, Some("1-2")), Some(7));
        assert_eq!(parse_lineage_term(&dir, None), Some(7));
        assert_eq!(parse_lineage_term(&dir, Some("2")), None);
        for other in ["keys/", "README.txt", "a_b/"] {
            assert_eq!(parse_lineage_term(other, None), None, "{other}");
        }
        let key = daily_key_path("2026-11-22", "age1pq1abcdefghij");
        assert_eq!(key, "keys/2026-11-22.cdefghij.age");
        assert_eq!(day_from_key_path(&key), Some("2026-11-22"));
        let path = workflow_key_path("readers", "3f9a01c2", "hash");
        assert_eq!(
            parse_workflow_key_path(&path),
            Some(("readers", "3f9a01c2", "hash"))
        );
    }

    proptest! {
        #[test]
        fn object_names_round_trip(term in 0u64..1 << 40, timeline in 1u32.., number in 0u64..1 << 40, partial_len in proptest::option::of(0u64..1 << 30)) {
            let bytes = 4 << 20;
            let file = segment_name(timeline, number, bytes);
            prop_assert_eq!(parse_segment_name(&file, bytes), Some((timeline, number)));
            let object = WalObject { term, file, partial_len };
            prop_assert_eq!(WalObject::parse(&object.name()), Some(object));
            let history = WalObject { term, file: format!("{timeline:08X}.history"), partial_len: None };
            prop_assert_eq!(WalObject::parse(&history.name()), Some(history));
            prop_assert_eq!(parse_journal_number(&journal_object_path(term, number)), Some(number));
        }
    }
}
