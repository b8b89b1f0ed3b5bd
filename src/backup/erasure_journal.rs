//! Defines how the erasure journal is stored in the backup bucket, and detects missing journal
//! objects. The journal is the encrypted list of personal-data erasures in a PostgreSQL cluster. A
//! restore replays it, so that an old backup does not bring erased people back.
//!
//! Workers (the pods that erase data) append rows to the table `domicile.erased`, and the primary
//! uploads the rows as numbered objects.
//!
//! Each object holds unmodified rows of `domicile.erased`. A row that is in the bucket but not in
//! the restored table was written after the recovery target, so its erasure must be replayed.
//! Earlier erasures are not replayed, because the data subject may have become a customer again.
//! The decision uses no timestamps, LSNs or timelines.

use std::collections::{BTreeMap, BTreeSet};

use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use domicile_requests::erasure_journal::ErasureJournalEntry;

/// The journal table in the application database.
pub const JOURNAL_TABLE: &str = "domicile.erased";
/// Selects whether the journal exists and can be trusted: NULL if there is no such relation, and
/// false if a role other than a superuser owns it or its schema, and could therefore replace it.
pub const JOURNAL_TRUSTED_SQL: &str = "SELECT (SELECT c.relkind = 'r' AND NOT EXISTS (SELECT FROM pg_roles r \
      WHERE r.oid IN (c.relowner, n.nspowner) AND NOT r.rolsuper) \
    FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = 'domicile' AND c.relname = 'erased')";
/// The PostgreSQL setting that holds the public key to which workers encrypt ("seal") journal rows.
/// Empty or unset if the store has no backups.
pub const RECIPIENT_SETTING: &str = "domicile.sealed_for";

/// The object that holds the number of the last journal object ([`JournalWatermark`]). It lets a
/// restore detect that the last journal objects are lost.
///
/// Each lineage (one unforked WAL history) has this object in its directory. The name sorts last in
/// the directory, so a copy of a live directory never has a watermark that is older than its
/// journal.
pub const WATERMARK_FILE: &str = "written.json";
/// The file next to the restore parameters (`restore.json`) that holds the [`JournalBatch`] of rows
/// that the source store has not yet uploaded.
pub const UNARCHIVED_ROWS_FILE: &str = "unwritten.json";

/// How far a lineage's erasure journal has been uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JournalWatermark {
    /// Sequence number of the last journal object.
    pub erased: u64,
    /// When that object was written.
    pub at: Timestamp,
}

/// The content of one journal object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalBatch {
    /// The rows of the application database, in no particular order.
    pub rows: Vec<JournalRow>,
    /// The rows of additional databases, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub databases: BTreeMap<String, Vec<JournalRow>>,
    /// The OIDs of those databases, which a rename does not change.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub oids: BTreeMap<String, u32>,
}

impl JournalBatch {
    /// Returns the rows of the additional database that has this name, or had this OID.
    pub fn rows_of<'a>(
        &'a self,
        name: &'a str,
        oid: Option<u32>,
    ) -> impl Iterator<Item = &'a JournalRow> {
        let is_same = move |other: &str| {
            other == name || oid.is_some_and(|oid| self.oids.get(other) == Some(&oid))
        };
        self.databases
            .iter()
            .filter(move |(other, _)| is_same(other))
            .flat_map(|(_, rows)| rows)
    }
}

/// The erasures of one transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalRow {
    /// The row's ID in the journal table.
    pub id: Uuid,
    /// An encrypted [`ErasureJournalEntry`]. The name is part of the stored format.
    #[serde(with = "base64_text")]
    pub sealed: Vec<u8>,
}

/// Returns the first sequence number after `last_restored` that is missing from `numbers`, the
/// journal objects in the bucket. `last_restored` is the last number that the restored table knows
/// (0 if none).
///
/// The journal table assigns sequence numbers without gaps. Objects must exist up to the highest of
/// `numbers`, and up to `watermark`, the last number recorded as uploaded, if that is known.
#[must_use]
pub fn first_missing_object(
    numbers: &BTreeSet<u64>,
    last_restored: u64,
    watermark: Option<u64>,
) -> Option<u64> {
    let last = watermark.max(numbers.last().copied())?;
    let mut expected = last_restored.saturating_add(1)..=last;
    expected.find(|number| !numbers.contains(number))
}

/// Serializes bytes as a base64 string.
mod base64_text {
    use base64::Engine as _;
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    use super::STANDARD;

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD
            .decode(text)
            .map_err(|_| D::Error::custom("invalid base64"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_round_trips_as_plain_json() {
        let text = r#"{"rows":[{"id":"01938e5a-0000-7000-8000-000000000001","sealed":"AAEC"}]}"#;
        let rows: JournalBatch = serde_json::from_str(text).unwrap();
        assert_eq!(rows.rows[0].sealed, [0, 1, 2]);
        assert_eq!(serde_json::to_string(&rows).unwrap(), text);
    }

    #[test]
    fn finds_the_rows_of_a_database_under_its_former_name() {
        let text = r#"{"rows":[],"databases":{"payments":[{"id":"01938e5a-0000-7000-8000-000000000001","sealed":""}]},"oids":{"payments":7}}"#;
        let batch: JournalBatch = serde_json::from_str(text).unwrap();
        let databases = [
            ("billing", Some(7)),
            ("billing", Some(8)),
            ("billing", None),
            ("payments", Some(8)),
        ];
        assert_eq!(
            databases.map(|(name, oid)| batch.rows_of(name, oid).count()),
            [1, 0, 0, 1]
        );
    }

    #[test]
    fn detects_gap_in_sequence_numbers() {
        let missing = |numbers: &[u64], last_restored| {
            first_missing_object(&numbers.iter().copied().collect(), last_restored, None)
        };
        assert_eq!(missing(&[], 0), None);
        assert_eq!(missing(&[1, 2, 3], 0), None);
        assert_eq!(missing(&[2, 3], 0), Some(1));
        assert_eq!(missing(&[1, 3], 0), Some(2));
        // Objects that the restored table already covers may have been deleted from the bucket.
        assert_eq!(missing(&[5, 8, 9], 7), None);
        assert_eq!(missing(&[5, 9], 7), Some(8));
        assert_eq!(missing(&[5], 7), None);
    }

    #[test]
    fn detects_missing_objects_at_end_of_journal() {
        let missing = |numbers: &[u64], last_restored, last| {
            first_missing_object(
                &numbers.iter().copied().collect(),
                last_restored,
                Some(last),
            )
        };
        assert_eq!(missing(&[1, 2, 3], 0, 3), None);
        assert_eq!(missing(&[1, 2], 0, 3), Some(3));
        assert_eq!(missing(&[], 2, 3), Some(3));
        // One object was written after the watermark.
        assert_eq!(missing(&[1, 2, 3, 4], 0, 3), None);
        assert_eq!(missing(&[], 3, 3), None);
    }
}
