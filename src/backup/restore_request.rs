//! Defines `restore.json`, in which the operator passes the parameters of a point-in-time restore
//! to the restoring pod. A restore creates a new store (a PostgreSQL cluster) from the backups of a
//! source store, and then replays the erasures of personal data made after the recovery target.

use std::collections::BTreeMap;

use domicile_api::privacy_data_store::Database;
use domicile_api::store_backup::{Restore, RestorePoint, RestorePointType};
use domicile_shared::lsn::parse_lsn;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::base_backup::RecoveryTarget;

/// The file's key in the Secret `STORE-restore`.
pub const RESTORE_REQUEST_FILE: &str = "restore.json";

/// The file in the same Secret that lists the [`key_digest`] of each key that the restore may use.
/// Without it, the restore may use all keys.
pub const CHECKED_KEYS_FILE: &str = "checked-keys";

/// Identifies a private backup key without revealing it.
#[must_use]
pub fn key_digest(key: &str) -> String {
    hex::encode(Sha256::digest(key.trim()))
}

/// The parameters of a restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreRequest {
    /// The source store, as `NAMESPACE/NAME`.
    pub store: String,
    /// The point to recover to.
    #[serde(rename = "moment")]
    pub recovery_target: RecoveryTarget,
    /// The new store, as `NAMESPACE/NAME`. `None` for a restore test, which only checks that a
    /// backup is usable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub into: Option<String>,
    /// Name of the application database in the new store.
    pub database: String,
    /// The role that owns the database in the new store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Tables that a replayed erasure names, but that did not exist yet at the recovery target.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub absent_tables: Vec<String>,
    /// Former names of tables and columns, keyed by their current names. Needed to replay an
    /// erasure on the older schema.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub renamed: BTreeMap<String, String>,
    /// Tables and columns in the backup that could be mistaken for one of [`Self::absent_tables`]
    /// under a former name. The user confirms that they are unrelated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unrelated: Vec<String>,
    /// The journal entries that are not replayed, as in `spec.restore.skipJournalEntries`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skip_journal_entries: Vec<String>,
    /// The stores in `spec.restore.acceptMissingErasures`, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_missing_erasures: Vec<String>,
    /// For a restore test: queries on the application database that return true if the data is
    /// correct.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<String>,
}

/// Identifies a restore independently of its other parameters. The restored store and its backups
/// record it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreOrigin {
    /// The source store, as `NAMESPACE/NAME`.
    pub store: String,
    #[serde(rename = "moment")]
    pub recovery_target: RecoveryTarget,
}

/// An invalid `spec.restore.to`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryTargetError {
    #[error("spec.restore.to.time is required when spec.restore.to.type is Time")]
    MissingTime,
    #[error("spec.restore.to.lsn must be a valid LSN, such as 1/3000028")]
    InvalidLsn,
}

impl RestoreRequest {
    /// Builds the request from the restore spec, namespace, name and database of the new store.
    /// Fails if the recovery target is invalid.
    pub fn new(
        restore: &Restore,
        namespace: &str,
        name: &str,
        database: &Database,
    ) -> Result<Self, RecoveryTargetError> {
        let qualify = |store: &String| match store.contains('/') {
            true => store.clone(),
            false => format!("{namespace}/{store}"),
        };
        Ok(Self {
            store: qualify(&restore.store),
            recovery_target: parse_recovery_target(&restore.to)?,
            into: Some(format!("{namespace}/{name}")),
            database: database.name.clone(),
            owner: Some(database.owner.clone()),
            absent_tables: restore.absent_tables.clone(),
            renamed: restore.renamed.clone(),
            unrelated: restore.unrelated.clone(),
            skip_journal_entries: restore.skip_journal_entries.clone(),
            accept_missing_erasures: restore
                .accept_missing_erasures
                .iter()
                .map(qualify)
                .collect(),
            checks: Vec::new(),
        })
    }

    #[must_use]
    pub fn origin(&self) -> RestoreOrigin {
        RestoreOrigin {
            store: self.store.clone(),
            recovery_target: self.recovery_target,
        }
    }
}

/// Converts `spec.restore.to` to a recovery target. Fails if the field that its type requires is
/// missing or invalid.
pub fn parse_recovery_target(point: &RestorePoint) -> Result<RecoveryTarget, RecoveryTargetError> {
    match point.kind {
        RestorePointType::Latest => Ok(RecoveryTarget::Latest),
        RestorePointType::Time => {
            let time = point
                .time
                .as_ref()
                .ok_or(RecoveryTargetError::MissingTime)?;
            Ok(RecoveryTarget::Time(time.0))
        }
        RestorePointType::Lsn => {
            let lsn = point
                .lsn
                .as_deref()
                .and_then(parse_lsn)
                .ok_or(RecoveryTargetError::InvalidLsn)?;
            Ok(RecoveryTarget::Position(lsn))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_from_spec_round_trips_through_json() {
        for (to, expected) in [
            (r#"{}"#, RecoveryTarget::Latest),
            (
                r#"{"type":"Time","time":"1970-01-01T00:00:07Z"}"#,
                RecoveryTarget::Time("1970-01-01T00:00:07Z".parse().unwrap()),
            ),
            (
                r#"{"type":"LSN","lsn":"1/10"}"#,
                RecoveryTarget::Position(0x1_0000_0010),
            ),
        ] {
            let text = format!(r#"{{"locationRef":{{"name":"b"}},"store":"old","to":{to}}}"#);
            let restore = serde_json::from_str(&text).unwrap();
            let request = RestoreRequest::new(&restore, "ns", "new", &Database::default()).unwrap();
            assert_eq!(
                (request.store.as_str(), request.recovery_target),
                ("ns/old", expected)
            );
            let json = serde_json::to_vec(&request).unwrap();
            assert_eq!(
                serde_json::from_slice::<RestoreRequest>(&json).unwrap(),
                request
            );
        }
        let point = RestorePoint {
            kind: RestorePointType::Time,
            ..RestorePoint::default()
        };
        assert!(parse_recovery_target(&point).is_err());
    }
}
