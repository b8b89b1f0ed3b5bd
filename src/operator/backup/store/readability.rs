//! Determines `status.backup.readableSince`: the day before which nothing that a store has uploaded
//! can be read anymore. Workflows check the dates in their evidence against it.
//!
//! It follows the keys, because a key also decrypts locked, soft-deleted and copied objects.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::backup_status::BackupStatusFields;
use crate::common::context::call_api;
use crate::common::owned_objects::OwnedObjects;
use domicile_api::{PrivacyDataStore, names};
use domicile_backup::layout::day_from_key_name;
use domicile_backup::retention::{days_before, format_day};

/// What a store has whose backups are running. Days have the form `YYYY-MM-DD`.
pub(super) struct RetainedKeys<'a> {
    pub oldest_day: Option<&'a str>,
    pub oldest_escrowed_day: Option<&'a str>,
    /// For how many days an expired key can still be recovered from the bucket.
    pub escrow_residue_days: u32,
    /// Counts even without its key, because a user can restore a lost Secret.
    pub oldest_backup: Option<Timestamp>,
}

impl RetainedKeys<'_> {
    pub fn readable_since(&self) -> Option<Time> {
        let oldest_key = start_of_day(self.oldest_day?)?;
        let times = [
            Some(days_before(oldest_key, self.escrow_residue_days.into())),
            self.oldest_escrowed_day.and_then(start_of_day),
            self.oldest_backup
                .and_then(|at| start_of_day(&format_day(at))),
        ];
        times.into_iter().flatten().min().map(Time)
    }
}

/// Updates the status of a store that does not access its bucket. Nothing expires then, until a
/// user deletes the keys. The other clusters of a multi-cluster store may still have them.
pub(super) async fn update_while_suspended(
    owned: &OwnedObjects<'_>,
    store: &PrivacyDataStore,
    status_update: &mut BackupStatusFields,
    now: Timestamp,
) -> anyhow::Result<()> {
    let status = status_update.backup.as_mut();
    let Some(status) = status.filter(|_| !store.spec.is_multi_cluster()) else {
        return Ok(());
    };
    let api = owned.secrets();
    let name = names::backup_keys(owned.name());
    let secret = call_api("get the backup keys Secret", api.get_opt(&name)).await?;
    let keys = secret.and_then(|secret| secret.data).unwrap_or_default();
    let previous = status.readable_since.as_ref().map(|since| since.0);
    let since = readable_while_suspended(keys.keys().map(String::as_str), previous, now);
    status.readable_since = since.map(Time);
    Ok(())
}

fn readable_while_suspended<'a>(
    key_names: impl Iterator<Item = &'a str>,
    previous: Option<Timestamp>,
    now: Timestamp,
) -> Option<Timestamp> {
    let days = key_names.filter_map(|name| start_of_day(day_from_key_name(name)));
    match days.min() {
        // The previous value accounts for escrowed keys.
        Some(oldest) => Some(previous.map_or(oldest, |previous| previous.min(oldest))),
        None => start_of_day(&format_day(now)),
    }
}

fn start_of_day(day: &str) -> Option<Timestamp> {
    format!("{day}T00:00:00Z").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_are_readable_as_long_as_any_copy_of_their_key_exists() {
        let noon: Timestamp = "2027-01-05T12:00:00Z".parse().unwrap();
        for (oldest_escrowed_day, escrow_residue_days, oldest_backup, expected) in [
            (None, 0, None, "2027-01-10"),
            (Some("2027-01-08"), 0, None, "2027-01-08"),
            (Some("2027-01-08"), 7, None, "2027-01-03"),
            (None, 0, Some(noon), "2027-01-05"),
        ] {
            let keys = RetainedKeys {
                oldest_day: Some("2027-01-10"),
                oldest_escrowed_day,
                escrow_residue_days,
                oldest_backup,
            };
            assert_eq!(keys.readable_since(), start_of_day(expected).map(Time));
        }
    }

    #[test]
    fn suspended_backups_stay_readable_until_their_keys_are_deleted() {
        let now: Timestamp = "2027-02-01T12:00:00Z".parse().unwrap();
        let keys = ["2027-01-10.abc", "2027-01-11.def"];
        let escrowed = start_of_day("2027-01-03");
        for (names, previous, expected) in [
            (&keys[..], None, "2027-01-10"),
            (&keys[..], escrowed, "2027-01-03"),
            (&keys[..0], escrowed, "2027-02-01"),
        ] {
            let since = readable_while_suspended(names.iter().copied(), previous, now);
            assert_eq!(since, start_of_day(expected));
        }
    }
}
