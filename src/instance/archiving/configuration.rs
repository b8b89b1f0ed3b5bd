//! Decides whether an instance archives, retains WAL and records erasures. The inputs are the
//! mounted backup Secret and, in a multi-cluster store, the operators' agreement. Performs no I/O.
//!
//! The agreement takes precedence, because the Secret is missing in a Kubernetes cluster that cannot
//! use the bucket, and stale in one whose operator is down.

use jiff::Timestamp;

use crate::postgres::settings::BackupSettings;
use domicile_backup::mounted_secret::{BackupSecret, SuspendedBackups, select_recipient};
use domicile_backup::retention::format_day;
use domicile_coordination::backup::{BackupAgreement, InstanceSettings};

#[derive(Default)]
pub struct BackupConfiguration {
    pub secret: Option<BackupSecret>,
    /// Replaces `secret` while backups exist but this cluster does not write to the bucket.
    pub suspended: Option<SuspendedBackups>,
    pub agreement: Option<BackupAgreement>,
}

impl BackupConfiguration {
    /// Returns the Secret if the archiver may use it.
    #[must_use]
    pub fn usable_secret(&self) -> Option<&BackupSecret> {
        self.secret.as_ref().filter(|secret| {
            self.agreement.as_ref().is_none_or(|agreed| {
                agreed.spec.is_some()
                    && agreed.bucket == Some(secret.destination.folder_id())
                    && agreed.archive.id == secret.destination.store_uid
            })
        })
    }

    #[must_use]
    pub fn shared_settings(&self) -> Option<&InstanceSettings> {
        self.agreement.as_ref()?.instances.as_ref()
    }

    /// Returns whether the store archives its WAL although this instance cannot.
    #[must_use]
    pub fn lacks_bucket(&self) -> bool {
        let is_active = self.agreement.as_ref().is_some_and(|a| !a.suspended);
        is_active && self.usable_secret().is_none()
    }

    /// Returns whether an instance that does not archive must keep its unarchived WAL.
    #[must_use]
    pub fn retains_wal(&self, now: Timestamp) -> bool {
        self.lacks_bucket() || self.suspended.as_ref().is_some_and(|s| s.retains_wal(now))
    }

    /// Returns the settings that the workers (which erase personal data) need, or `None` if no
    /// backup could restore erased data.
    #[must_use]
    pub fn journal_settings(&self, now: Timestamp) -> Option<BackupSettings> {
        let (today, shared) = (format_day(now), self.shared_settings());
        let secret = self.secret.clone().map(|s| with_shared_settings(s, shared));
        let (recipient, expiry_days) = match (&secret, shared) {
            (Some(secret), _) => (
                secret.recipient(&today)?,
                secret.destination.gone_after_days,
            ),
            (None, Some(shared)) => (
                select_recipient(&shared.recipients, &today)?,
                shared.gone_after_days,
            ),
            (None, None) => {
                let suspended = self.suspended.as_ref()?;
                (suspended.recipient.as_str(), suspended.gone_after_days)
            }
        };
        Some(BackupSettings {
            journal_recipient: recipient.to_owned(),
            expiry_days,
            suspended: self.usable_secret().is_none() && !self.lacks_bucket(),
        })
    }
}

/// Updates the Secret's settings. Keys for later days stay, because the document can be the older of
/// the two, for example on a standby that is catching up.
#[must_use]
pub fn with_shared_settings(
    mut secret: BackupSecret,
    shared: Option<&InstanceSettings>,
) -> BackupSecret {
    if let Some(shared) = shared.cloned() {
        let last_day = shared.recipients.keys().next_back();
        secret.recipients.retain(|day, _| Some(day) > last_day);
        secret.recipients.extend(shared.recipients);
        secret.destination.tail_seconds = shared.tail_seconds;
        secret.destination.gone_after_days = shared.gone_after_days;
        secret.destination.oldest_day = shared.oldest_day;
    }
    secret
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn secret(bucket: &str, key_day: &str) -> BackupSecret {
        let destination = json!({ "bucket": { "bucket": bucket, "signingRegion": "r" }, "folder": "n/s/", "storeUid": "u", "tailSeconds": 1 });
        BackupSecret {
            destination: from_value(destination).unwrap(),
            credentials: Default::default(),
            recipients: [(key_day.to_owned(), "mounted".to_owned())].into(),
        }
    }

    fn configuration(mounted: Option<BackupSecret>) -> BackupConfiguration {
        let agreement = json!({
            "archive": { "id": "u" }, "spec": { "locationRef": { "name": "l" } },
            "bucket": secret("agreed", "").destination.folder_id(),
            "instances": { "recipients": { "2026-11-20": "shared" } },
        });
        BackupConfiguration {
            secret: mounted,
            suspended: None,
            agreement: from_value(agreement).unwrap(),
        }
    }

    fn now() -> Timestamp {
        "2026-11-22T00:00:00Z".parse().unwrap()
    }

    #[test]
    fn instance_without_the_agreed_bucket_records_erasures_and_retains_wal() {
        for mounted in [None, Some(secret("other", "2026-11-20"))] {
            let configuration = configuration(mounted);
            assert!(configuration.usable_secret().is_none() && configuration.retains_wal(now()));
            let journal = configuration.journal_settings(now()).unwrap();
            assert_eq!(
                (&*journal.journal_recipient, journal.suspended),
                ("shared", false)
            );
        }
    }

    #[test]
    fn newer_of_the_mounted_and_the_shared_key_is_used() {
        for (mounted_day, expected) in [("2026-10-01", "shared"), ("2026-11-21", "mounted")] {
            let configuration = configuration(Some(secret("agreed", mounted_day)));
            assert!(configuration.usable_secret().is_some());
            let journal = configuration.journal_settings(now()).unwrap();
            assert_eq!(journal.journal_recipient, expected);
        }
    }

    #[test]
    fn stale_secret_does_not_continue_disabled_backups() {
        let mut configuration = configuration(Some(secret("agreed", "2026-11-20")));
        let agreement = configuration.agreement.as_mut().unwrap();
        (agreement.spec, agreement.suspended) = (None, true);
        assert!(configuration.usable_secret().is_none() && !configuration.retains_wal(now()));
        assert!(configuration.journal_settings(now()).unwrap().suspended);
    }
}
