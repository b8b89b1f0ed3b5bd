//! Decides when the operator requests a base backup of a store, and which instance takes it. The
//! request is a `WantedBackup` in the store's status, and its ID is the time of the request.
//! Performs no I/O.

use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_api::store_backup::WantedBackup;
use domicile_rules::schedule::last_due;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// A base backup that has not completed after this time is reassigned, unless it uploaded a chunk
/// within [`STALL_TIMEOUT`].
pub const LATE_AFTER: SignedDuration = SignedDuration::from_hours(2);
/// A running base backup uploads a chunk every few seconds, so one without an upload for this long
/// is stalled.
pub const STALL_TIMEOUT: SignedDuration = SignedDuration::from_mins(20);
/// How long an instance is the last choice after its base backup failed. The cause, such as a
/// corrupt page, may persist.
const FAILURE_PENALTY_PERIOD: SignedDuration = SignedDuration::from_hours(7 * 24);
/// A base backup is overdue if it is still missing this long after its scheduled time.
const OVERDUE_AFTER: SignedDuration = SignedDuration::from_hours(4);

const BACKUP_ID_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// The inputs that determine the next base backup.
pub struct SchedulingInputs<'a> {
    /// The cron schedule.
    pub schedule: &'a str,
    pub instances: &'a [InstanceStatus],
    /// The bucket's Region.
    pub region: &'a str,
    /// The outstanding request.
    pub current: Option<&'a WantedBackup>,
    /// When the outstanding backup uploaded its last chunk. `None` if it has uploaded none, or if
    /// it is not late and was therefore not checked.
    pub last_chunk_at: Option<Timestamp>,
    /// When the newest usable base backup started.
    pub newest: Option<Timestamp>,
    /// Whether the WAL after the newest usable backup has a gap, or a newer backup is damaged.
    pub has_gap_or_damaged_backup: bool,
    /// Whether a user has requested a base backup.
    pub requested: bool,
}

/// Parses the request time from a backup ID.
#[must_use]
pub fn requested_at(id: &str) -> Option<Timestamp> {
    let at = DateTime::strptime(BACKUP_ID_FORMAT, id).ok()?;
    Some(at.to_zoned(TimeZone::UTC).ok()?.timestamp())
}

/// Returns whether a request is old enough that its progress must be checked.
#[must_use]
pub fn is_late(request: &WantedBackup, now: Timestamp) -> bool {
    requested_at(&request.id).is_none_or(|at| now.duration_since(at) >= LATE_AFTER)
}

/// Returns the base backup to request. Returns `None` if none is due or no instance can take it.
#[must_use]
pub fn desired_backup(inputs: &SchedulingInputs<'_>, now: Timestamp) -> Option<WantedBackup> {
    if let Some(current) = inputs.current {
        let instance_exists = inputs.instances.iter().any(|i| i.name == current.instance);
        let is_progressing = inputs
            .last_chunk_at
            .is_some_and(|at| now.duration_since(at) < STALL_TIMEOUT);
        let is_active = !is_late(current, now) || is_progressing;
        let failed =
            |i: &InstanceStatus| i.failed_backup.as_ref().is_some_and(|f| f.id == current.id);
        let should_reassign = inputs.instances.iter().any(failed)
            && eligible_instances(inputs).any(|i| !failed_recently(i, now));
        if instance_exists && is_active && !should_reassign {
            return Some(current.clone());
        }
    }
    // The health check reports an invalid schedule. The other triggers still apply.
    let due = last_due(inputs.schedule, now).ok().flatten();
    let needed = match inputs.newest {
        None => true,
        Some(newest) => {
            inputs.has_gap_or_damaged_backup
                || inputs.requested
                || due.is_some_and(|due| due > newest)
        }
    };
    if !needed && inputs.current.is_none() {
        return None;
    }
    let instance = choose_instance(inputs, now)?;
    Some(WantedBackup {
        id: now.strftime(BACKUP_ID_FORMAT).to_string(),
        instance: instance.to_owned(),
    })
}

/// Returns the instances that can take a base backup.
fn eligible_instances<'a>(
    inputs: &SchedulingInputs<'a>,
) -> impl Iterator<Item = &'a InstanceStatus> + use<'a> {
    inputs.instances.iter().filter(|i| {
        let serves = matches!(i.role, Some(InstanceRole::Primary | InstanceRole::Standby));
        i.ready == Some(true) && serves && i.leaving != Some(true)
    })
}

/// Returns whether the instance failed a base backup within `FAILURE_PENALTY_PERIOD`.
#[must_use]
pub fn failed_recently(instance: &InstanceStatus, now: Timestamp) -> bool {
    let failed = instance.failed_backup.as_ref();
    let at = failed.and_then(|failed| requested_at(&failed.id));
    at.is_some_and(|at| now.duration_since(at) < FAILURE_PENALTY_PERIOD)
}

/// Prefers a ready standby in the bucket's Region, then any standby, then the primary. Instances
/// that failed recently or did not complete the outstanding request come last.
fn choose_instance<'a>(inputs: &SchedulingInputs<'a>, now: Timestamp) -> Option<&'a str> {
    let rank = |i: &&InstanceStatus| {
        let already_tried = inputs
            .current
            .is_some_and(|current| current.instance == i.name);
        let is_primary = i.role == Some(InstanceRole::Primary);
        let is_remote = i.region.as_deref() != Some(inputs.region);
        (
            failed_recently(i, now),
            already_tried,
            is_primary,
            is_remote,
            i.name.clone(),
        )
    };
    Some(eligible_instances(inputs).min_by_key(rank)?.name.as_str())
}

/// Returns whether a scheduled base backup is overdue, given the start time of the newest one.
#[must_use]
pub fn is_overdue(schedule: &str, newest: Timestamp, now: Timestamp) -> bool {
    let cutoff = now.checked_sub(OVERDUE_AFTER).unwrap_or(now);
    let due = last_due(schedule, cutoff).ok().flatten();
    due.is_some_and(|due| due > newest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::privacy_data_store::FailedBackup;

    fn instance(name: &str, role: InstanceRole, region: &str) -> InstanceStatus {
        InstanceStatus {
            name: name.into(),
            role: Some(role),
            region: Some(region.into()),
            ready: Some(true),
            ..InstanceStatus::default()
        }
    }

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn requests_due_backup_from_least_disruptive_instance() {
        let instances = [
            instance("s-1", InstanceRole::Primary, "west"),
            instance("s-2", InstanceRole::Standby, "east"),
            instance("s-3", InstanceRole::Standby, "west"),
        ];
        let now = at("2026-11-22T03:00:00Z");
        let up_to_date = SchedulingInputs {
            schedule: "0 2 * * *",
            instances: &instances,
            region: "west",
            current: None,
            last_chunk_at: None,
            newest: Some(at("2026-11-22T02:00:05Z")),
            has_gap_or_damaged_backup: false,
            requested: false,
        };
        assert_eq!(desired_backup(&up_to_date, now), None);
        let chosen_instance =
            |inputs: &SchedulingInputs<'_>| desired_backup(inputs, now).map(|w| w.instance);
        let first = SchedulingInputs {
            newest: None,
            ..up_to_date
        };
        let request = desired_backup(&first, now).unwrap();
        assert_eq!(
            (request.id.as_str(), request.instance.as_str()),
            ("20261122T030000Z", "s-3")
        );
        assert_eq!(requested_at(&request.id), Some(now));
        let yesterday = Some(at("2026-11-21T02:00:05Z"));
        for due in [
            SchedulingInputs {
                newest: yesterday,
                ..up_to_date
            },
            SchedulingInputs {
                has_gap_or_damaged_backup: true,
                ..up_to_date
            },
            SchedulingInputs {
                requested: true,
                ..up_to_date
            },
            SchedulingInputs {
                newest: None,
                schedule: "nonsense",
                ..up_to_date
            },
        ] {
            assert_eq!(chosen_instance(&due).as_deref(), Some("s-3"));
        }
        let primary_only = SchedulingInputs {
            instances: &instances[..1],
            newest: None,
            ..up_to_date
        };
        assert_eq!(chosen_instance(&primary_only).as_deref(), Some("s-1"));
    }

    #[test]
    fn reassigns_stalled_backup() {
        let instances = [
            instance("s-1", InstanceRole::Primary, "west"),
            instance("s-2", InstanceRole::Standby, "west"),
        ];
        let current = WantedBackup {
            id: "20261122T020000Z".into(),
            instance: "s-2".into(),
        };
        let inputs = SchedulingInputs {
            schedule: "0 2 * * *",
            instances: &instances,
            region: "west",
            current: Some(&current),
            last_chunk_at: None,
            newest: None,
            has_gap_or_damaged_backup: false,
            requested: false,
        };
        let (soon, late) = (at("2026-11-22T03:59:00Z"), at("2026-11-22T04:00:00Z"));
        assert_eq!(desired_backup(&inputs, soon).as_ref(), Some(&current));
        assert_eq!(desired_backup(&inputs, late).unwrap().instance, "s-1");
        let progressing = SchedulingInputs {
            last_chunk_at: Some(soon),
            ..inputs
        };
        assert_eq!(desired_backup(&progressing, late).as_ref(), Some(&current));
        let instance_removed = SchedulingInputs {
            instances: &instances[..1],
            ..progressing
        };
        assert_eq!(
            desired_backup(&instance_removed, soon).unwrap().instance,
            "s-1"
        );
    }

    #[test]
    fn avoids_instance_that_failed_recently() {
        let mut instances = [
            instance("s-1", InstanceRole::Primary, "west"),
            instance("s-2", InstanceRole::Standby, "west"),
        ];
        let current = |name: &str| WantedBackup {
            id: "20261122T020000Z".into(),
            instance: name.into(),
        };
        let next_request = |instances: &[InstanceStatus], current: &WantedBackup, at_time: &str| {
            let inputs = SchedulingInputs {
                schedule: "0 2 * * *",
                instances,
                region: "west",
                current: Some(current),
                last_chunk_at: Some(at(at_time)),
                newest: Some(at("2026-11-21T02:00:00Z")),
                has_gap_or_damaged_backup: false,
                requested: false,
            };
            desired_backup(&inputs, at(at_time)).unwrap()
        };
        let failure = || {
            Some(FailedBackup {
                id: "20261122T020000Z".into(),
                message: "a page is damaged".into(),
            })
        };
        instances[1].failed_backup = failure();
        // The backup is reassigned immediately, although it has just uploaded a chunk.
        let next = next_request(&instances, &current("s-2"), "2026-11-22T02:10:00Z");
        assert_eq!(next.instance, "s-1");
        // If all instances have failed, the current one keeps trying.
        instances[0].failed_backup = failure();
        let last = next_request(&instances, &current("s-1"), "2026-11-22T02:20:00Z");
        assert_eq!(last, current("s-1"));
    }

    #[test]
    fn backup_is_overdue_four_hours_after_its_schedule() {
        let newest = at("2026-11-21T02:00:05Z");
        assert!(!is_overdue("0 2 * * *", newest, at("2026-11-22T05:00:00Z")));
        assert!(is_overdue("0 2 * * *", newest, at("2026-11-22T06:01:00Z")));
    }
}
