//! Defines the files of the backup Secret, which the operator writes and which PostgreSQL instance
//! pods and restore pods mount. The files hold the backup bucket's location, its credentials, and
//! the daily public keys (age "recipients") to which backups are encrypted.
//!
//! The files are read at the start of each operation, so that rotated credentials take effect.

use std::collections::BTreeMap;
use std::path::Path;

use domicile_api::object_storage::{ObjectStore, Provider};
pub use domicile_buckets::BucketCredentials;
use domicile_shared::files::read_bounded;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The file that holds the [`BackupDestination`].
pub const DESTINATION_FILE: &str = "place.json";
/// The file that holds the public keys, with a day and a key on each line.
pub const RECIPIENTS_FILE: &str = "recipients";

/// The file that holds a [`SuspendedBackups`]. It replaces the [`BackupDestination`] while writing
/// to a bucket is not allowed.
pub const SUSPENDED_FILE: &str = "resting.json";

/// A file of the mounted Secret that is missing, unreadable or invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecretReadError {
    #[error("failed to read {file} from the mounted backup Secret: {cause}")]
    Read { file: &'static str, cause: String },
    #[error("failed to parse {file} in the mounted backup Secret: {cause}")]
    Parse { file: &'static str, cause: String },
    #[error("{0} is missing from the mounted backup Secret")]
    Missing(&'static str),
    #[error("{0} in the mounted backup Secret is not valid UTF-8")]
    NotUtf8(&'static str),
    #[error("failed to read {file}: {cause}", file = SUSPENDED_FILE)]
    ReadSuspended { cause: String },
    #[error("failed to parse {file}: {cause}", file = SUSPENDED_FILE)]
    ParseSuspended { cause: String },
}

/// The settings of a PostgreSQL cluster whose backups are suspended. The existing backups remain,
/// but nothing is written to the bucket.
///
/// Workers (the pods that erase personal data) still record erasures in the erasure journal, which
/// a restore replays. The journal is uploaded when the suspension ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SuspendedBackups {
    /// The public key to which workers encrypt journal rows.
    pub recipient: String,
    /// See [`BackupDestination::gone_after_days`].
    pub gone_after_days: Option<u32>,
    /// The time until which the instances keep WAL that awaits archiving. With `None`, they release
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "holdLog")]
    pub retain_wal_until: Option<Timestamp>,
}

impl SuspendedBackups {
    /// Returns whether unarchived WAL must still be retained.
    #[must_use]
    pub fn retains_wal(&self, now: Timestamp) -> bool {
        self.retain_wal_until.is_some_and(|until| now < until)
    }

    /// Reads the file from the mounted Secret. Returns `None` if the file does not exist.
    pub fn read(dir: &Path) -> Result<Option<Self>, SecretReadError> {
        read_bounded(&dir.join(SUSPENDED_FILE), 1 << 16)
            .map_err(|e| SecretReadError::ReadSuspended {
                cause: e.to_string(),
            })?
            .map(|bytes| serde_json::from_slice::<Self>(&bytes))
            .transpose()
            .map_err(|e| SecretReadError::ParseSuspended {
                cause: e.to_string(),
            })
    }

    /// Derives the settings from the Secret's current files when backups are suspended. Returns
    /// `None` if the store had no backups.
    ///
    /// If backups are already suspended, the existing WAL retention deadline can be cleared but is
    /// never extended.
    #[must_use]
    pub fn from_secret_files(
        files: &BTreeMap<String, Vec<u8>>,
        retain_wal_until: Option<Timestamp>,
    ) -> Option<Self> {
        if let Some(json) = files.get(SUSPENDED_FILE) {
            let existing: Self = serde_json::from_slice(json).ok()?;
            let retain_wal_until = existing
                .retain_wal_until
                .filter(|_| retain_wal_until.is_some());
            return Some(Self {
                retain_wal_until,
                ..existing
            });
        }
        let destination: BackupDestination =
            serde_json::from_slice(files.get(DESTINATION_FILE)?).ok()?;
        let recipients = String::from_utf8_lossy(files.get(RECIPIENTS_FILE)?);
        let (_, recipient) = parse_recipients(&recipients).pop_last()?;
        Some(Self {
            recipient,
            gone_after_days: destination.gone_after_days,
            retain_wal_until,
        })
    }
}

/// The bucket and prefix of a store's backups, with the settings for archiving.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupDestination {
    pub bucket: ObjectStore,
    /// The store's key prefix in the bucket, with a trailing slash.
    pub folder: String,
    /// The archive ID, which is part of the directory name of each lineage (unforked WAL history).
    pub store_uid: String,
    /// Interval at which the partial WAL segment is uploaded (the RPO), in seconds.
    pub tail_seconds: u64,
    /// Days after an erasure until no backup exposes the erased data any more.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gone_after_days: Option<u32>,
    /// Day of the oldest retained backup. Journal rows of earlier erasures are no longer needed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_day: Option<String>,
}

impl BackupDestination {
    /// Identifies the folder regardless of the credentials, which may differ between the Kubernetes
    /// clusters of a store. Different releases compare the result, so its format must not change.
    #[must_use]
    pub fn folder_id(&self) -> String {
        let service = match &self.bucket.provider {
            Provider::S3 => "s3://".to_owned(),
            Provider::Gcs => "gs://".to_owned(),
            Provider::AzureBlob(account) => format!("azure://{}/", account.name),
        };
        let folder = format!("{service}{}/{}", self.bucket.bucket, self.folder);
        match &self.bucket.endpoint {
            Some(endpoint) => format!("{folder} at {}", endpoint.trim_end_matches('/')),
            None => folder,
        }
    }
}

/// The parsed contents of the mounted backup Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSecret {
    pub destination: BackupDestination,
    pub credentials: BucketCredentials,
    /// Public keys by UTC day (`YYYY-MM-DD`).
    pub recipients: BTreeMap<String, String>,
}

impl BackupSecret {
    /// Reads the Secret's files. Returns `None` if backups are not configured, and fails if a
    /// required file is missing or invalid.
    pub fn read(dir: &Path) -> Result<Option<Self>, SecretReadError> {
        let read = |file: &'static str| {
            read_bounded(&dir.join(file), 1 << 20).map_err(|e| SecretReadError::Read {
                file,
                cause: e.to_string(),
            })
        };
        let Some(destination) = read(DESTINATION_FILE)? else {
            return Ok(None);
        };
        let destination: BackupDestination =
            serde_json::from_slice(&destination).map_err(|e| SecretReadError::Parse {
                file: DESTINATION_FILE,
                cause: e.to_string(),
            })?;
        let read_text = |file: &'static str| {
            let bytes = read(file)?.ok_or(SecretReadError::Missing(file))?;
            String::from_utf8(bytes).map_err(|_| SecretReadError::NotUtf8(file))
        };
        let mut credentials = BucketCredentials::default();
        for &file in BucketCredentials::required_files(&destination.bucket) {
            credentials
                .files
                .insert(file.to_owned(), read_text(file)?.into());
        }
        for file in BucketCredentials::OPTIONAL_FILES {
            credentials
                .files
                .extend(read(file)?.map(|bytes| (file.to_owned(), bytes)));
        }
        Ok(Some(Self {
            destination,
            credentials,
            recipients: parse_recipients(&read_text(RECIPIENTS_FILE).unwrap_or_default()),
        }))
    }

    #[must_use]
    pub fn recipient(&self, day: &str) -> Option<&str> {
        select_recipient(&self.recipients, day)
    }
}

/// Returns the public key for data written on `day`: that day's key, or else the newest earlier key,
/// or else the oldest key.
#[must_use]
pub fn select_recipient<'a>(
    recipients: &'a BTreeMap<String, String>,
    day: &str,
) -> Option<&'a str> {
    let latest_until_day = recipients.range(..=day.to_owned()).next_back();
    let entry = latest_until_day.or_else(|| recipients.first_key_value());
    entry.map(|(_, key)| key.as_str())
}

/// Renders the content of [`RECIPIENTS_FILE`].
#[must_use]
pub fn format_recipients(recipients: &BTreeMap<String, String>) -> String {
    let lines = recipients.iter().map(|(day, key)| format!("{day} {key}\n"));
    lines.collect()
}

/// Parses the content of `RECIPIENTS_FILE` into public keys by day.
#[must_use]
pub fn parse_recipients(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter_map(|line| line.trim().split_once(' '));
    lines
        .map(|(day, key)| (day.to_owned(), key.trim().to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selects_key_of_day_or_newest_earlier_key() {
        let keys = [("2026-11-21", "a"), ("2026-11-22", "b")];
        let keys: BTreeMap<_, _> = keys
            .map(|(day, key)| (day.to_owned(), key.to_owned()))
            .into();
        assert_eq!(parse_recipients(&format_recipients(&keys)), keys);
        let secret = BackupSecret {
            destination: BackupDestination {
                bucket: ObjectStore {
                    bucket: "b".into(),
                    endpoint: None,
                    signing_region: "r".into(),
                    ..ObjectStore::default()
                },
                folder: "n/s/".into(),
                store_uid: "u".into(),
                tail_seconds: 10,
                gone_after_days: None,
                oldest_day: None,
            },
            credentials: BucketCredentials::default(),
            recipients: keys,
        };
        let files = [
            (
                DESTINATION_FILE.to_owned(),
                serde_json::to_vec(&secret.destination).unwrap(),
            ),
            (
                RECIPIENTS_FILE.to_owned(),
                format_recipients(&secret.recipients).into(),
            ),
        ];
        let until: Timestamp = "2026-11-23T00:00:00Z".parse().unwrap();
        let suspended = SuspendedBackups::from_secret_files(&files.into(), Some(until)).unwrap();
        assert_eq!(suspended.recipient, "b");
        assert!(suspended.retains_wal("2026-11-22T23:59:59Z".parse().unwrap()));
        assert!(!suspended.retains_wal(until));
        let suspended_files = serde_json::to_vec(&suspended).unwrap();
        let suspended_files = [(SUSPENDED_FILE.to_owned(), suspended_files)].into();
        let later = until.checked_add(jiff::SignedDuration::from_hours(9));
        assert_eq!(
            SuspendedBackups::from_secret_files(&suspended_files, later.ok()),
            Some(suspended)
        );
        assert_eq!(
            SuspendedBackups::from_secret_files(&suspended_files, None)
                .unwrap()
                .retain_wal_until,
            None,
            "backups were turned off"
        );
        assert_eq!(
            SuspendedBackups::from_secret_files(&BTreeMap::new(), None),
            None
        );
        assert_eq!(secret.recipient("2026-11-21"), Some("a"));
        assert_eq!(secret.recipient("2026-12-24"), Some("b"));
        assert_eq!(secret.recipient("2026-01-01"), Some("a"));
    }
}
