//! Diagnoses problems with a store's backups.
//!
//! If there are several problems, the one that the user must fix first is reported. Performs no
//! I/O.

use domicile_api::backup_location::BucketSeen;
use domicile_api::conditions::reasons;
use domicile_api::names;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_api::store_backup::{Backup, BackupStatus};
use domicile_backup::retention::gone_after_days;
use domicile_rules::schedule::{longest_pause, next_due};
use jiff::Timestamp;

use super::contents::{Contents, Unreadable};
use super::report::second;
use super::wanted::{is_overdue, mistrusted};
use crate::common::policy_use::Problem;

/// The observed state from which backup health is derived.
pub struct Seen<'a> {
    pub namespace: &'a str,
    /// The store's name.
    pub store: &'a str,
    pub spec: &'a Backup,
    /// The bucket's contents, or `None` if no listing has succeeded yet.
    pub contents: Option<&'a Contents>,
    /// The status that is about to be written.
    pub status: &'a BackupStatus,
    pub instances: &'a [InstanceStatus],
    pub bucket: Option<Problem>,
    /// The observed bucket configuration, including its lifecycle rules.
    pub rules: &'a BucketSeen,
}

/// Returns the most urgent problem, if there is one.
#[must_use]
pub fn trouble(of: &Seen<'_>, now: Timestamp) -> Option<Problem> {
    let problem = |reason, message| Some(Problem { reason, message });
    if of.bucket.is_some() {
        return of.bucket.clone();
    }
    let primary = of
        .instances
        .iter()
        .find(|i| i.role == Some(InstanceRole::Primary));
    if let Some(why) = primary.and_then(|p| p.archive_trouble.as_ref()) {
        let words = format!("WAL archiving is failing: {why}");
        return problem(reasons::LOG_BEHIND, words);
    }
    let drill = of.spec.drill.as_ref().map(|drill| &drill.schedule);
    for schedule in [&of.spec.schedule].into_iter().chain(drill) {
        match next_due(schedule, now) {
            Ok(Some(_)) => {}
            Ok(None) => {
                let words = format!(
                    "the schedule {schedule} never runs, because it names a date that does not exist; for example, 0 2 * * * runs daily \
                     at 02:00 UTC"
                );
                return problem(reasons::INVALID, words);
            }
            Err(words) => return problem(reasons::INVALID, words),
        }
    }
    if let Some(words) = expires(of.spec, of.rules, now) {
        return problem(reasons::OBJECTS_EXPIRE, words);
    }
    let mut maker = match &of.status.wanted {
        Some(wanted) => format!("instance {} is taking a new base backup", wanted.instance),
        None => "no instance is ready to take a new base backup".to_owned(),
    };
    if let Some(words) = failed_by(of.instances, now) {
        maker = format!("{maker}; {words}");
    }
    let contents = of.contents?;
    let lost = contents.unreadable.as_ref();
    let lost = lost.map(|lost| keys_lost(of, contents, lost));
    let Some(newest) = &contents.newest else {
        if let Some(words) = lost {
            return problem(reasons::KEYS_LOST, words);
        }
        let words = format!("no base backup has completed yet; {maker}");
        return problem(reasons::FIRST_BACKUP, words);
    };
    if let Some(broken) = &contents.broken {
        let words = format!(
            "base backup {broken} cannot be restored, because one of its chunks is missing from the bucket; {maker}"
        );
        return problem(reasons::BACKUP_DAMAGED, words);
    }
    if contents.gap {
        let words = format!(
            "the WAL archive has a gap, so recovery targets between the gap and the next base backup cannot be reached; {maker}"
        );
        return problem(reasons::LOG_GAP, words);
    }
    if is_overdue(&of.spec.schedule, newest.begun_at, now) {
        let words = format!(
            "a scheduled base backup is overdue (the last one started at {}); {maker}",
            newest.begun_at.strftime("%Y-%m-%d %H:%M UTC")
        );
        return problem(reasons::BACKUP_OVERDUE, words);
    }
    if let Some(words) = lost {
        return problem(reasons::KEYS_LOST, words);
    }
    let last = of.status.last_drill.as_ref();
    let drill = last.filter(|drill| !drill.passed)?;
    let why = drill.message.as_deref().unwrap_or("no reason was reported");
    problem(
        reasons::RESTORE_FAILS,
        format!("the last restore test failed: {why}"),
    )
}

/// Describes the base backups that cannot be decrypted, and the remedies.
fn keys_lost(of: &Seen<'_>, contents: &Contents, lost: &Unreadable) -> String {
    let secret = names::backup_keys(of.store);
    let show = |at: Timestamp| second(at).0.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let (from, to) = (show(lost.from), show(lost.to));
    let which = match lost.count {
        1 => format!("the base backup from {from}"),
        count => format!("{count} base backups from {from} to {to}"),
    };
    let since = match (&contents.newest, &of.status.wanted) {
        (Some(newest), _) => format!("Recovery to a time before {} is not possible", show(newest.finished_at)),
        (None, Some(wanted)) => {
            format!("Nothing can be restored until instance {} completes a new base backup", wanted.instance)
        }
        (None, None) => {
            "Nothing can be restored until a new base backup completes (one is requested immediately)".to_owned()
        }
    };
    let safe = match of.spec.recovery_recipient {
        Some(_) => ", or decrypt the recovery keys in the bucket",
        None => "",
    };
    let (namespace, name) = (of.namespace, of.store);
    format!(
        "cannot decrypt {which}, because Secret {secret} was deleted or replaced. {since}. To recover the keys, apply a saved copy of \
         the original Secret (the operator merges the old and new keys){safe}; see docs/disaster-recovery.md. To continue without \
         these backups, run: kubectl -n {namespace} annotate pds {name} domicile.dev/backup=forget"
    )
}

/// Describes a lifecycle rule that deletes or archives objects while they may still be needed.
fn expires(spec: &Backup, rules: &BucketSeen, now: Timestamp) -> Option<String> {
    let keep = u32::try_from(spec.keep_days).unwrap_or(u32::MAX);
    let needed = gone_after_days(keep, longest_pause(&spec.schedule, now).unwrap_or(1));
    let early = |days: Option<i32>| days.filter(|days| i64::from(*days) < i64::from(needed));
    let deleted = early(rules.expires_after_days).map(|days| (days, "deletes objects"));
    let archived = early(rules.archived_after_days);
    let archived = archived.map(|days| (days, "archives objects (which makes them unreadable)"));
    let (days, does) = deleted.or(archived)?;
    Some(format!(
        "a lifecycle rule of the bucket {does} after {days} days, but backups must remain readable for {needed} days to satisfy \
         keepDays: {keep}; change the rule, or exclude the backups from it. The operator deletes expired backups itself"
    ))
}

/// Describes a recent base backup failure of an instance.
fn failed_by(instances: &[InstanceStatus], now: Timestamp) -> Option<String> {
    let failed = instances.iter().find(|i| mistrusted(i, now))?;
    let why = failed.failed_backup.as_ref()?;
    Some(format!(
        "instance {} failed to take base backup {}: {}",
        failed.name, why.id, why.message
    ))
}

/// Returns warnings that do not affect the recovery window.
#[must_use]
pub fn note(of: &Seen<'_>, now: Timestamp) -> Option<String> {
    let contents = of.contents?;
    let others = contents.others.first().map(|folder| {
        format!(
            "another store with the same name, possibly in another cluster, writes to the same bucket prefix ({folder}); give each \
             cluster its own spec.s3.prefix in its BackupLocation. This operator does not delete the other store's backups"
        )
    });
    let failed = failed_by(of.instances, now);
    let notes: Vec<String> = [failed, others].into_iter().flatten().collect();
    (!notes.is_empty()).then(|| notes.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::store_backup::DrillSeen;
    use domicile_backup::backups::Done;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
    use serde_json::json;

    #[test]
    fn what_must_be_mended_first_is_told() {
        let now: Timestamp = "2026-11-22T12:00:00Z".parse().unwrap();
        let spec = |schedule: &str| -> Backup {
            serde_json::from_value(json!({ "locationRef": { "name": "w" }, "schedule": schedule }))
                .unwrap()
        };
        let of = |begun: &str| {
            let at = begun.parse().unwrap();
            let newest = Done {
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
            Contents {
                newest: Some(newest),
                ..Contents::default()
            }
        };
        let good = of("2026-11-22T02:00:05Z");
        let said = |spec: &Backup,
                    contents: &Contents,
                    status: &BackupStatus,
                    instances: &[InstanceStatus]| {
            let seen = Seen {
                namespace: "n",
                store: "s",
                spec,
                contents: Some(contents),
                status,
                instances,
                bucket: None,
                rules: &BucketSeen::default(),
            };
            trouble(&seen, now).map(|p| p.reason)
        };
        let (daily, none) = (spec("0 2 * * *"), BackupStatus::default());
        assert_eq!(said(&daily, &good, &none, &[]), None);
        assert_eq!(
            said(&spec("0 99 * * *"), &good, &none, &[]),
            Some(reasons::INVALID)
        );
        assert_eq!(
            said(&spec("0 2 31 2 *"), &good, &none, &[]),
            Some(reasons::INVALID),
            "it is never due"
        );
        let first = Contents::default();
        assert_eq!(
            said(&daily, &first, &none, &[]),
            Some(reasons::FIRST_BACKUP)
        );
        let gap = Contents {
            gap: true,
            ..good.clone()
        };
        assert_eq!(said(&daily, &gap, &none, &[]), Some(reasons::LOG_GAP));
        let old = of("2026-11-21T02:00:05Z");
        assert_eq!(
            said(&daily, &old, &none, &[]),
            Some(reasons::BACKUP_OVERDUE)
        );
        // Lost keys are reported until they are recovered or the backups are discarded or expire,
        // even if a newer backup exists.
        let lost = |contents: &Contents| Contents {
            unreadable: Some(Unreadable {
                count: 2,
                from: now,
                to: now,
            }),
            ..contents.clone()
        };
        for contents in [lost(&first), lost(&good)] {
            let reason = said(&daily, &contents, &none, &[]);
            assert_eq!(reason, Some(reasons::KEYS_LOST));
        }
        let damaged = Contents {
            broken: Some("i".into()),
            ..good.clone()
        };
        assert_eq!(
            said(&daily, &damaged, &none, &[]),
            Some(reasons::BACKUP_DAMAGED)
        );
        let failed = BackupStatus {
            last_drill: Some(DrillSeen {
                finished_at: MicroTime(now),
                passed: false,
                record: None,
                lost_seconds: None,
                message: None,
            }),
            ..none.clone()
        };
        assert_eq!(
            said(&daily, &good, &failed, &[]),
            Some(reasons::RESTORE_FAILS)
        );
        let behind = InstanceStatus {
            role: Some(InstanceRole::Primary),
            archive_trouble: Some("w".into()),
            ..InstanceStatus::default()
        };
        assert_eq!(
            said(&daily, &old, &none, &[behind]),
            Some(reasons::LOG_BEHIND)
        );
    }

    #[test]
    fn a_rule_of_the_bucket_may_be_in_the_way() {
        let now = "2026-11-22T12:00:00Z".parse().unwrap();
        let spec = json!({ "locationRef": { "name": "w" }, "keepDays": 14 });
        let spec: Backup = serde_json::from_value(spec).unwrap();
        let said = |deleted, archived| {
            let rules = BucketSeen {
                expires_after_days: deleted,
                archived_after_days: archived,
                ..BucketSeen::default()
            };
            expires(&spec, &rules, now)
        };
        assert_eq!(said(Some(90), Some(90)), None);
        assert!(said(Some(14), None).unwrap().contains("deletes objects"));
        assert!(said(Some(90), Some(1)).unwrap().contains("archives"));
    }
}
