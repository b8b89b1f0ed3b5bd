//! Diagnoses problems with the backups of a store, such as failing WAL archiving, a missing base
//! backup, lost encryption keys or a failed restore test. The result appears in the store's
//! `BackedUp` condition. In API names, `LOG_*` refers to the WAL archive, and `drill` to the
//! restore test.
//!
//! If there are several problems, the one that the user must fix first is reported. Performs no
//! I/O.

use domicile_api::backup_location::BucketSeen;
use domicile_api::conditions::reasons;
use domicile_api::names;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_api::store_backup::{Backup, BackupStatus};
use domicile_backup::retention::residue_days;
use domicile_rules::schedule::{longest_interval_days, next_due};
use jiff::Timestamp;

use super::backup_status::ceil_to_second;
use super::inventory::{BackupInventory, UndecryptableBackups};
use super::scheduling::{STALL_TIMEOUT, failed_recently, is_overdue};
use crate::common::effective_policy::Problem;

/// The observed state from which backup health is derived.
pub struct HealthInputs<'a> {
    pub namespace: &'a str,
    /// The store's name.
    pub store: &'a str,
    pub spec: &'a Backup,
    /// The bucket's contents, or `None` if no listing has succeeded yet.
    pub inventory: Option<&'a BackupInventory>,
    /// The status that is about to be written.
    pub status: &'a BackupStatus,
    pub instances: &'a [InstanceStatus],
    /// Why the bucket cannot be used, or no backup can be taken. Precedes all other problems.
    pub bucket_problem: Option<Problem>,
    /// The observed bucket configuration, including its lifecycle rules.
    pub bucket_config: &'a BucketSeen,
    /// When the requested base backup last made progress, if it is late.
    pub last_chunk_at: Option<Timestamp>,
}

/// Returns the most urgent problem, if there is one.
#[must_use]
pub fn find_problem(inputs: &HealthInputs<'_>, now: Timestamp) -> Option<Problem> {
    let problem = |reason, message| Some(Problem { reason, message });
    if inputs.bucket_problem.is_some() {
        return inputs.bucket_problem.clone();
    }
    let primary = inputs
        .instances
        .iter()
        .find(|i| i.role == Some(InstanceRole::Primary));
    if let Some(cause) = primary.and_then(|p| p.archive_trouble.as_ref()) {
        let message = format!("WAL archiving is failing: {cause}");
        return problem(reasons::LOG_BEHIND, message);
    }
    let drill = inputs.spec.drill.as_ref().map(|drill| &drill.schedule);
    for schedule in [&inputs.spec.schedule].into_iter().chain(drill) {
        match next_due(schedule, now) {
            Ok(Some(_)) => {}
            Ok(None) => {
                let message = format!(
                    "the schedule {schedule} never runs, because it names a date that does not exist; for example, 0 2 * * * runs daily \
                     at 02:00 UTC"
                );
                return problem(reasons::INVALID, message);
            }
            Err(error) => return problem(reasons::INVALID, error.to_string()),
        }
    }
    if let Some(message) = lifecycle_rule_conflict(inputs.spec, inputs.bucket_config, now) {
        return problem(reasons::OBJECTS_EXPIRE, message);
    }
    let mut next_backup = match &inputs.status.wanted {
        Some(requested) => progress_message(inputs).unwrap_or_else(|| {
            format!(
                "instance {} is taking a new base backup",
                requested.instance
            )
        }),
        None => "no instance is ready to take a new base backup".to_owned(),
    };
    if let Some(message) = recent_failure_message(inputs, now) {
        next_backup = format!("{next_backup}; {message}");
    }
    let inventory = inputs.inventory?;
    let lost = inventory.undecryptable.as_ref();
    let lost = lost.map(|lost| keys_lost_message(inputs, inventory, lost));
    let Some(newest) = &inventory.newest else {
        if let Some(message) = lost {
            return problem(reasons::KEYS_LOST, message);
        }
        let scope = match inventory.backups.is_empty() {
            true => "",
            false => ", except for an earlier series of backups",
        };
        let message = format!("no base backup has completed yet{scope}; {next_backup}");
        return problem(reasons::FIRST_BACKUP, message);
    };
    if let Some(damaged) = &inventory.damaged_backup {
        let message = format!(
            "base backup {damaged} cannot be restored, because one of its chunks is missing from the bucket; {next_backup}"
        );
        return problem(reasons::BACKUP_DAMAGED, message);
    }
    if inventory.has_wal_gap {
        let message = format!(
            "the WAL archive has a gap, so recovery targets between the gap and the next base backup cannot be reached; {next_backup}"
        );
        return problem(reasons::LOG_GAP, message);
    }
    let is_progressing = inputs
        .last_chunk_at
        .is_some_and(|at| now.duration_since(at) < STALL_TIMEOUT);
    if !is_progressing && is_overdue(&inputs.spec.schedule, newest.begun_at, now) {
        let message = format!(
            "a scheduled base backup is overdue (the last one started at {}); {next_backup}",
            newest.begun_at.strftime("%Y-%m-%d %H:%M UTC")
        );
        return problem(reasons::BACKUP_OVERDUE, message);
    }
    if let Some(message) = lost {
        return problem(reasons::KEYS_LOST, message);
    }
    let last = inputs.status.last_drill.as_ref();
    let drill = last.filter(|drill| !drill.passed)?;
    let cause = drill.message.as_deref().unwrap_or("no reason was reported");
    problem(
        reasons::RESTORE_FAILS,
        format!("the last restore test failed: {cause}"),
    )
}

/// Describes the base backups that cannot be decrypted, and the remedies.
fn keys_lost_message(
    inputs: &HealthInputs<'_>,
    inventory: &BackupInventory,
    lost: &UndecryptableBackups,
) -> String {
    let secret = names::backup_keys(inputs.store);
    let format_time = |at: Timestamp| {
        ceil_to_second(at)
            .0
            .strftime("%Y-%m-%dT%H:%M:%SZ")
            .to_string()
    };
    let (from, to) = (format_time(lost.from), format_time(lost.to));
    let affected = match lost.count {
        1 => format!("the base backup from {from}"),
        count => format!("{count} base backups from {from} to {to}"),
    };
    let impact = match (&inventory.newest, &inputs.status.wanted) {
        (Some(newest), _) => format!("Recovery to a time before {} is not possible", format_time(newest.finished_at)),
        (None, Some(requested)) => {
            format!("Nothing can be restored until instance {} completes a new base backup", requested.instance)
        }
        (None, None) => {
            "Nothing can be restored until a new base backup completes (one is requested immediately)".to_owned()
        }
    };
    let escrow_hint = match inputs.spec.recovery_recipient {
        Some(_) => ", or decrypt the recovery keys in the bucket",
        None => "",
    };
    let (namespace, name) = (inputs.namespace, inputs.store);
    format!(
        "cannot decrypt {affected}, because Secret {secret} was deleted or replaced. {impact}. To recover the keys, apply a saved copy of \
         the original Secret (the operator merges the old and new keys){escrow_hint}; see docs/backups/disaster-recovery.md. To continue without \
         these backups, run: kubectl -n {namespace} annotate pds {name} domicile.dev/backup=forget"
    )
}

/// Describes a lifecycle rule that deletes or archives objects while they may still be needed.
fn lifecycle_rule_conflict(spec: &Backup, rules: &BucketSeen, now: Timestamp) -> Option<String> {
    let keep_days = u32::try_from(spec.keep_days).unwrap_or(u32::MAX);
    let needed = residue_days(
        keep_days,
        longest_interval_days(&spec.schedule, now).unwrap_or(1),
    );
    let early = |days: Option<i32>| days.filter(|days| i64::from(*days) < i64::from(needed));
    let deleted = early(rules.expires_after_days).map(|days| (days, "deletes objects"));
    let archived = early(rules.archived_after_days);
    let archived = archived.map(|days| (days, "archives objects (which makes them unreadable)"));
    let (days, effect) = deleted.or(archived)?;
    Some(format!(
        "a lifecycle rule of the bucket {effect} after {days} days, but backups must remain readable for {needed} days to satisfy \
         keepDays: {keep_days}; change the rule, or exclude the backups from it. The operator deletes expired backups itself"
    ))
}

fn progress_message(inputs: &HealthInputs<'_>) -> Option<String> {
    let name = &inputs.status.wanted.as_ref()?.instance;
    let progress = inputs
        .instances
        .iter()
        .find(|i| i.name == *name)?
        .backup_progress
        .as_ref()?;
    Some(format!(
        "instance {name} is taking a new base backup: {progress}"
    ))
}

/// Describes a recent base backup failure of an instance, unless a later backup has completed.
fn recent_failure_message(inputs: &HealthInputs<'_>, now: Timestamp) -> Option<String> {
    let newest = inputs.status.backups.iter().map(|backup| &backup.id).max();
    let mut failed = inputs.instances.iter().filter(|i| failed_recently(i, now));
    let failed = failed.find(|i| i.failed_backup.as_ref().map(|failure| &failure.id) > newest)?;
    let failure = failed.failed_backup.as_ref()?;
    Some(format!(
        "instance {} failed to take base backup {}: {}",
        failed.name, failure.id, failure.message
    ))
}

/// Returns warnings that do not affect the recovery window.
#[must_use]
pub fn warning_message(
    inputs: &HealthInputs<'_>,
    cluster_warnings: Vec<String>,
    now: Timestamp,
) -> Option<String> {
    let inventory = inputs.inventory?;
    let foreign_writer = inventory.foreign_lineages.first().map(|folder| {
        format!(
            "another store with the same name, possibly in another cluster, writes to the same bucket prefix ({folder}); give each \
             cluster its own prefix in its BackupLocation. This operator does not delete the other store's backups"
        )
    });
    let failed = recent_failure_message(inputs, now);
    let notes: Vec<String> = [progress_message(inputs), failed, foreign_writer]
        .into_iter()
        .flatten()
        .chain(cluster_warnings)
        .collect();
    (!notes.is_empty()).then(|| notes.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::store_backup::RestoreTestResult;
    use domicile_backup::base_backup::BaseBackup;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
    use serde_json::json;

    #[test]
    fn reports_most_urgent_problem() {
        let now: Timestamp = "2026-11-22T12:00:00Z".parse().unwrap();
        let spec = |schedule: &str| -> Backup {
            serde_json::from_value(json!({ "locationRef": { "name": "w" }, "schedule": schedule }))
                .unwrap()
        };
        let with_backup_at = |started_at: &str| {
            let at = started_at.parse().unwrap();
            let newest = BaseBackup {
                id: "i".into(),
                begun_at: at,
                finished_at: at,
                start: 0,
                end: 0,
                pieces: 1,
                bytes: 1,
                unpacked_bytes: 1,
                behind_seconds: None,
                key: None,
            };
            BackupInventory {
                newest: Some(newest),
                ..BackupInventory::default()
            }
        };
        let healthy = with_backup_at("2026-11-22T02:00:05Z");
        let last_chunk_at = std::cell::Cell::new(None);
        let reason_for = |spec: &Backup,
                          inventory: &BackupInventory,
                          status: &BackupStatus,
                          instances: &[InstanceStatus]| {
            let inputs = HealthInputs {
                last_chunk_at: last_chunk_at.get(),
                namespace: "n",
                store: "s",
                spec,
                inventory: Some(inventory),
                status,
                instances,
                bucket_problem: None,
                bucket_config: &BucketSeen::default(),
            };
            find_problem(&inputs, now).map(|p| p.reason)
        };
        let (daily, none) = (spec("0 2 * * *"), BackupStatus::default());
        assert_eq!(reason_for(&daily, &healthy, &none, &[]), None);
        assert_eq!(
            reason_for(&spec("0 99 * * *"), &healthy, &none, &[]),
            Some(reasons::INVALID)
        );
        assert_eq!(
            reason_for(&spec("0 2 31 2 *"), &healthy, &none, &[]),
            Some(reasons::INVALID),
            "it is never due"
        );
        let first = BackupInventory::default();
        assert_eq!(
            reason_for(&daily, &first, &none, &[]),
            Some(reasons::FIRST_BACKUP)
        );
        let gap = BackupInventory {
            has_wal_gap: true,
            ..healthy.clone()
        };
        assert_eq!(reason_for(&daily, &gap, &none, &[]), Some(reasons::LOG_GAP));
        let old = with_backup_at("2026-11-21T02:00:05Z");
        assert_eq!(
            reason_for(&daily, &old, &none, &[]),
            Some(reasons::BACKUP_OVERDUE)
        );
        for (at, reason) in [
            (now, None),
            (now - STALL_TIMEOUT, Some(reasons::BACKUP_OVERDUE)),
        ] {
            last_chunk_at.set(Some(at));
            assert_eq!(reason_for(&daily, &old, &none, &[]), reason);
        }
        // Lost keys are reported until they are recovered or the backups are discarded or expire,
        // even if a newer backup exists.
        let lost = |inventory: &BackupInventory| BackupInventory {
            undecryptable: Some(UndecryptableBackups {
                count: 2,
                from: now,
                to: now,
            }),
            ..inventory.clone()
        };
        for inventory in [lost(&first), lost(&healthy)] {
            let reason = reason_for(&daily, &inventory, &none, &[]);
            assert_eq!(reason, Some(reasons::KEYS_LOST));
        }
        let damaged = BackupInventory {
            damaged_backup: Some("i".into()),
            ..healthy.clone()
        };
        assert_eq!(
            reason_for(&daily, &damaged, &none, &[]),
            Some(reasons::BACKUP_DAMAGED)
        );
        let failed = BackupStatus {
            last_drill: Some(RestoreTestResult {
                finished_at: MicroTime(now),
                passed: false,
                record: None,
                lost_seconds: None,
                message: None,
            }),
            ..none.clone()
        };
        assert_eq!(
            reason_for(&daily, &healthy, &failed, &[]),
            Some(reasons::RESTORE_FAILS)
        );
        let behind = InstanceStatus {
            role: Some(InstanceRole::Primary),
            archive_trouble: Some("w".into()),
            ..InstanceStatus::default()
        };
        assert_eq!(
            reason_for(&daily, &old, &none, &[behind]),
            Some(reasons::LOG_BEHIND)
        );
    }

    #[test]
    fn detects_conflicting_lifecycle_rules() {
        let now = "2026-11-22T12:00:00Z".parse().unwrap();
        let spec = json!({ "locationRef": { "name": "w" }, "keepDays": 14 });
        let spec: Backup = serde_json::from_value(spec).unwrap();
        let conflict = |deleted, archived| {
            let rules = BucketSeen {
                expires_after_days: deleted,
                archived_after_days: archived,
                ..BucketSeen::default()
            };
            lifecycle_rule_conflict(&spec, &rules, now)
        };
        assert_eq!(conflict(Some(90), Some(90)), None);
        assert!(
            conflict(Some(14), None)
                .unwrap()
                .contains("deletes objects")
        );
        assert!(conflict(Some(90), Some(1)).unwrap().contains("archives"));
    }
}
