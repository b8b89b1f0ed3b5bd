//! Defines the files of the mounted Secret that gives instances and restores their backup bucket,
//! credentials and public keys.
//!
//! The files are read at the start of each operation, so that rotated credentials take effect.

use std::collections::BTreeMap;
use std::path::Path;

use domicile_api::rights_targets::files;
use domicile_ledger::workflow_file::ObjectStore;
use domicile_shared::files::read_bounded;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The file that holds the [`BackupDestination`].
pub const PLACE: &str = "place.json";
/// The file that holds the public keys, with a day and a key on each line.
pub const RECIPIENTS: &str = "recipients";

/// The file that holds a [`SuspendedBackups`]. It replaces the [`BackupDestination`] while writing
/// to a bucket is not allowed.
pub const RESTING: &str = "resting.json";

/// The settings of a store that has backups but must not make new ones. Workers still record
/// erasures in the journal, which is uploaded as soon as that is allowed again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Resting {
    /// The public key to which workers encrypt journal rows.
    pub recipient: String,
    /// See [`BackupDestination::gone_after_days`].
    pub gone_after_days: Option<u32>,
    /// Unarchived WAL is retained until this time. If `None`, it is not retained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_log: Option<Timestamp>,
}

impl Resting {
    /// Returns whether unarchived WAL must still be retained.
    #[must_use]
    pub fn holds_log(&self, now: Timestamp) -> bool {
        self.hold_log.is_some_and(|until| now < until)
    }

    /// Reads the file from the mounted Secret. Returns `None` if the file does not exist.
    pub fn read(folder: &Path) -> Result<Option<Self>, String> {
        let bytes = read_bounded(&folder.join(RESTING), 1 << 16);
        let bytes = bytes.map_err(|e| format!("failed to read {RESTING}: {e}"))?;
        let read = bytes.map(|bytes| serde_json::from_slice(&bytes));
        read.transpose()
            .map_err(|e| format!("failed to parse {RESTING}: {e}"))
    }

    /// Derives the settings from the Secret's current files when backups are suspended. Returns
    /// `None` if the store had no backups.
    ///
    /// If backups are already suspended, the existing WAL retention deadline can be cleared but is
    /// never extended.
    #[must_use]
    pub fn of(files: &BTreeMap<String, Vec<u8>>, hold_log: Option<Timestamp>) -> Option<Self> {
        if let Some(resting) = files.get(RESTING) {
            let known: Self = serde_json::from_slice(resting).ok()?;
            let hold_log = known.hold_log.filter(|_| hold_log.is_some());
            return Some(Self { hold_log, ..known });
        }
        let place: BackupFolder = serde_json::from_slice(files.get(PLACE)?).ok()?;
        let recipients = String::from_utf8_lossy(files.get(RECIPIENTS)?);
        let (_, recipient) = parse_recipients(&recipients).pop_last()?;
        Some(Self {
            recipient,
            gone_after_days: place.gone_after_days,
            hold_log,
        })
    }
}

/// The bucket and prefix of a store's backups, with the settings for archiving.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupFolder {
    pub bucket: ObjectStore,
    /// The store's key prefix in the bucket, with a trailing slash.
    pub folder: String,
    /// The store's UID, which is part of the names of its lineage directories.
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

/// Credentials and trust settings for the bucket.
#[derive(Clone, PartialEq, Eq)]
pub struct BucketAccess {
    /// Access key ID.
    pub key_id: String,
    /// Secret access key.
    pub secret: String,
    /// CA bundle (PEM) for verifying the object store's certificate. If `None`, the system roots
    /// are used.
    pub ca: Option<Vec<u8>>,
}

impl std::fmt::Debug for BucketAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("BucketAccess(..)")
    }
}

/// The parsed contents of the mounted backup Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mounted {
    pub place: BackupFolder,
    pub access: BucketAccess,
    /// Public keys by day.
    pub recipients: BTreeMap<String, String>,
}

impl Mounted {
    /// Reads the Secret's files. Returns `None` if backups are not configured, and fails if a
    /// required file is missing or invalid.
    pub fn read(folder: &Path) -> Result<Option<Self>, String> {
        let read = |name: &str| {
            let found = read_bounded(&folder.join(name), 1 << 20);
            found.map_err(|e| format!("failed to read {name} from the mounted backup Secret: {e}"))
        };
        let Some(place) = read(PLACE)? else {
            return Ok(None);
        };
        let place = serde_json::from_slice(&place)
            .map_err(|e| format!("failed to parse {PLACE} in the mounted backup Secret: {e}"))?;
        let text = |name: &str| {
            let bytes = read(name)?
                .ok_or_else(|| format!("{name} is missing from the mounted backup Secret"))?;
            String::from_utf8(bytes)
                .map_err(|_| format!("{name} in the mounted backup Secret is not valid UTF-8"))
        };
        Ok(Some(Self {
            place,
            access: BucketAccess {
                key_id: text(files::ACCESS_KEY_ID)?.trim().to_owned(),
                secret: text(files::SECRET_ACCESS_KEY)?.trim().to_owned(),
                ca: read(files::CA)?,
            },
            recipients: parse_recipients(&text(RECIPIENTS).unwrap_or_default()),
        }))
    }

    /// Returns the public key for data written on `day`: that day's key, or else the newest earlier
    /// key, or else the oldest key.
    #[must_use]
    pub fn recipient(&self, day: &str) -> Option<&str> {
        let upto = self.recipients.range(..=day.to_owned()).next_back();
        let any = upto.or_else(|| self.recipients.first_key_value());
        any.map(|(_, key)| key.as_str())
    }
}

/// Renders the content of [`RECIPIENTS_FILE`].
#[must_use]
pub fn show_recipients(recipients: &BTreeMap<String, String>) -> String {
    let lines = recipients.iter().map(|(day, key)| format!("{day} {key}\n"));
    lines.collect()
}

fn parse_recipients(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter_map(|line| line.trim().split_once(' '));
    lines
        .map(|(day, key)| (day.to_owned(), key.trim().to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_has_its_key_or_the_newest_before_it() {
        let keys = [("2026-11-21", "a"), ("2026-11-22", "b")];
        let keys: BTreeMap<_, _> = keys
            .map(|(day, key)| (day.to_owned(), key.to_owned()))
            .into();
        assert_eq!(parse_recipients(&show_recipients(&keys)), keys);
        let mounted = Mounted {
            place: BackupFolder {
                bucket: ObjectStore {
                    bucket: "b".into(),
                    endpoint: None,
                    signing_region: "r".into(),
                    prefixes: Vec::new(),
                    objects: Vec::new(),
                    listed: Vec::new(),
                },
                folder: "n/s/".into(),
                store_uid: "u".into(),
                tail_seconds: 10,
                gone_after_days: None,
                oldest_day: None,
            },
            access: BucketAccess {
                key_id: String::new(),
                secret: String::new(),
                ca: None,
            },
            recipients: keys,
        };
        let files = [
            (
                PLACE.to_owned(),
                serde_json::to_vec(&mounted.place).unwrap(),
            ),
            (
                RECIPIENTS.to_owned(),
                show_recipients(&mounted.recipients).into(),
            ),
        ];
        let until: Timestamp = "2026-11-23T00:00:00Z".parse().unwrap();
        let resting = Resting::of(&files.into(), Some(until)).unwrap();
        assert_eq!(resting.recipient, "b");
        assert!(resting.holds_log("2026-11-22T23:59:59Z".parse().unwrap()));
        assert!(!resting.holds_log(until));
        let rests = serde_json::to_vec(&resting).unwrap();
        let rests = [(RESTING.to_owned(), rests)].into();
        let later = until.checked_add(jiff::SignedDuration::from_hours(9));
        assert_eq!(Resting::of(&rests, later.ok()), Some(resting));
        assert_eq!(
            Resting::of(&rests, None).unwrap().hold_log,
            None,
            "backups were turned off"
        );
        assert_eq!(Resting::of(&BTreeMap::new(), None), None);
        assert_eq!(mounted.recipient("2026-11-21"), Some("a"));
        assert_eq!(mounted.recipient("2026-12-24"), Some("b"));
        assert_eq!(mounted.recipient("2026-01-01"), Some("a"));
    }
}
