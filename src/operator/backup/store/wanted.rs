//! Decides when to request a base backup, and from which instance. Performs no I/O.

use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus};
use domicile_api::store_backup::WantedBackup;
use domicile_rules::schedule::last_due;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

/// A base backup that has not completed after this time is reassigned, unless it uploaded a chunk
/// within [`STALL_TIMEOUT`].
pub const PATIENCE: SignedDuration = SignedDuration::from_hours(2);
/// A running base backup uploads a chunk every few seconds, so one without an upload for this long
/// is stalled.
pub const SILENT: SignedDuration = SignedDuration::from_mins(20);
/// How long an instance is the last choice after its base backup failed. The cause, such as a
/// corrupt page, may persist.
const MISTRUSTED: SignedDuration = SignedDuration::from_hours(7 * 24);
/// A base backup is overdue if it is still missing this long after its scheduled time.
const LATE: SignedDuration = SignedDuration::from_hours(4);

const ID: &str = "%Y%m%dT%H%M%SZ";

/// The inputs that determine the next base backup.
pub struct BackupSituation<'a> {
    /// The cron schedule.
    pub schedule: &'a str,
    pub instances: &'a [InstanceStatus],
    /// The bucket's Region.
    pub region: &'a str,
    /// The outstanding request.
    pub current: Option<&'a WantedBackup>,
    /// When the outstanding backup uploaded its last chunk. `None` if it has uploaded none, or if
    /// it is not late and was therefore not checked.
    pub last_piece: Option<Timestamp>,
    /// When the newest usable base backup started.
    pub newest: Option<Timestamp>,
    /// Whether the WAL after the newest usable backup has a gap, or a newer backup is damaged.
    pub gap: bool,
    /// Whether a user has requested a base backup.
    pub asked: bool,
}

/// Parses the request time from a backup ID.
#[must_use]
pub fn asked_at(id: &str) -> Option<Timestamp> {
    let at = DateTime::strptime(ID, id).ok()?;
    Some(at.to_zoned(TimeZone::UTC).ok()?.timestamp())
}

/// Returns whether a request is old enough that its progress must be checked.
#[must_use]
pub fn is_late(wanted: &WantedBackup, now: Timestamp) -> bool {
    asked_at(&wanted.id).is_none_or(|at| now.duration_since(at) >= PATIENCE)
}

/// Returns the base backup to request. Returns `None` if none is due or no instance can take it.
#[must_use]
pub fn wanted(of: &BackupSituation<'_>, now: Timestamp) -> Option<WantedBackup> {
    if let Some(current) = of.current {
        let there = of.instances.iter().any(|i| i.name == current.instance);
        let moves = of
            .last_piece
            .is_some_and(|at| now.duration_since(at) < SILENT);
        let goes_on = !is_late(current, now) || moves;
        let failed =
            |i: &InstanceStatus| i.failed_backup.as_ref().is_some_and(|f| f.id == current.id);
        let gave_up = of.instances.iter().any(failed) && able(of).any(|i| !mistrusted(i, now));
        if there && goes_on && !gave_up {
            return Some(current.clone());
        }
    }
    // The health check reports an invalid schedule. The other triggers still apply.
    let due = last_due(of.schedule, now).ok().flatten();
    let needed = match of.newest {
        None => true,
        Some(newest) => of.gap || of.asked || due.is_some_and(|due| due > newest),
    };
    if !needed && of.current.is_none() {
        return None;
    }
    let instance = choose(of, now)?;
    Some(WantedBackup {
        id: now.strftime(ID).to_string(),
        instance: instance.to_owned(),
    })
}

/// Returns the instances that can take a base backup.
fn able<'a>(of: &BackupSituation<'a>) -> impl Iterator<Item = &'a InstanceStatus> + use<'a> {
    of.instances.iter().filter(|i| {
        let serves = matches!(i.role, Some(InstanceRole::Primary | InstanceRole::Standby));
        i.ready == Some(true) && serves && i.leaving != Some(true)
    })
}

/// Returns whether the instance failed a base backup within [`FAILURE_PENALTY_PERIOD`].
#[must_use]
pub fn mistrusted(instance: &InstanceStatus, now: Timestamp) -> bool {
    let failed = instance.failed_backup.as_ref();
    let at = failed.and_then(|failed| asked_at(&failed.id));
    at.is_some_and(|at| now.duration_since(at) < MISTRUSTED)
}

/// Prefers a ready standby in the bucket's Region, then any standby, then the primary. Instances
/// that failed recently or did not complete the outstanding request come last.
fn choose<'a>(of: &BackupSituation<'a>, now: Timestamp) -> Option<&'a str> {
    let rank = |i: &&InstanceStatus| {
        let in_vain = of.current.is_some_and(|current| current.instance == i.name);
        let leads = i.role == Some(InstanceRole::Primary);
        let away = i.region.as_deref() != Some(of.region);
        (mistrusted(i, now), in_vain, leads, away, i.name.clone())
    };
    Some(able(of).min_by_key(rank)?.name.as_str())
}

/// Returns whether a scheduled base backup is overdue, given the start time of the newest one.
#[must_use]
pub fn is_overdue(schedule: &str, newest: Timestamp, now: Timestamp) -> bool {
    let then = now.checked_sub(LATE).unwrap_or(now);
    let due = last_due(schedule, then).ok().flatten();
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
    fn one_is_made_when_it_is_due_by_whom_it_disturbs_least() {
        let all = [
            instance("s-1", InstanceRole::Primary, "west"),
            instance("s-2", InstanceRole::Standby, "east"),
            instance("s-3", InstanceRole::Standby, "west"),
        ];
        let now = at("2026-11-22T03:00:00Z");
        let quiet = BackupSituation {
            schedule: "0 2 * * *",
            instances: &all,
            region: "west",
            current: None,
            last_piece: None,
            newest: Some(at("2026-11-22T02:00:05Z")),
            gap: false,
            asked: false,
        };
        assert_eq!(wanted(&quiet, now), None);
        let by = |of: &BackupSituation<'_>| wanted(of, now).map(|w| w.instance);
        let first = BackupSituation {
            newest: None,
            ..quiet
        };
        let made = wanted(&first, now).unwrap();
        assert_eq!(
            (made.id.as_str(), made.instance.as_str()),
            ("20261122T030000Z", "s-3")
        );
        assert_eq!(asked_at(&made.id), Some(now));
        let yesterday = Some(at("2026-11-21T02:00:05Z"));
        for due in [
            BackupSituation {
                newest: yesterday,
                ..quiet
            },
            BackupSituation { gap: true, ..quiet },
            BackupSituation {
                asked: true,
                ..quiet
            },
            BackupSituation {
                newest: None,
                schedule: "nonsense",
                ..quiet
            },
        ] {
            assert_eq!(by(&due).as_deref(), Some("s-3"));
        }
        let alone = BackupSituation {
            instances: &all[..1],
            newest: None,
            ..quiet
        };
        assert_eq!(by(&alone).as_deref(), Some("s-1"));
    }

    #[test]
    fn another_is_asked_when_nothing_comes() {
        let all = [
            instance("s-1", InstanceRole::Primary, "west"),
            instance("s-2", InstanceRole::Standby, "west"),
        ];
        let current = WantedBackup {
            id: "20261122T020000Z".into(),
            instance: "s-2".into(),
        };
        let of = BackupSituation {
            schedule: "0 2 * * *",
            instances: &all,
            region: "west",
            current: Some(&current),
            last_piece: None,
            newest: None,
            gap: false,
            asked: false,
        };
        let (soon, late) = (at("2026-11-22T03:59:00Z"), at("2026-11-22T04:00:00Z"));
        assert_eq!(wanted(&of, soon).as_ref(), Some(&current));
        assert_eq!(wanted(&of, late).unwrap().instance, "s-1");
        let moves = BackupSituation {
            last_piece: Some(soon),
            ..of
        };
        assert_eq!(wanted(&moves, late).as_ref(), Some(&current));
        let gone = BackupSituation {
            instances: &all[..1],
            ..moves
        };
        assert_eq!(wanted(&gone, soon).unwrap().instance, "s-1");
    }

    #[test]
    fn who_cant_make_one_isnt_asked_again_and_again() {
        let mut all = [
            instance("s-1", InstanceRole::Primary, "west"),
            instance("s-2", InstanceRole::Standby, "west"),
        ];
        let current = |name: &str| WantedBackup {
            id: "20261122T020000Z".into(),
            instance: name.into(),
        };
        let asked = |all: &[InstanceStatus], current: &WantedBackup, at_time: &str| {
            let of = BackupSituation {
                schedule: "0 2 * * *",
                instances: all,
                region: "west",
                current: Some(current),
                last_piece: Some(at(at_time)),
                newest: Some(at("2026-11-21T02:00:00Z")),
                gap: false,
                asked: false,
            };
            wanted(&of, at(at_time)).unwrap()
        };
        let fails = || {
            Some(FailedBackup {
                id: "20261122T020000Z".into(),
                message: "a page is damaged".into(),
            })
        };
        all[1].failed_backup = fails();
        // The backup is reassigned immediately, although it has just uploaded a chunk.
        let next = asked(&all, &current("s-2"), "2026-11-22T02:10:00Z");
        assert_eq!(next.instance, "s-1");
        // If all instances have failed, the current one keeps trying.
        all[0].failed_backup = fails();
        let last = asked(&all, &current("s-1"), "2026-11-22T02:20:00Z");
        assert_eq!(last, current("s-1"));
    }

    #[test]
    fn one_is_overdue_some_hours_after_it_was_due() {
        let newest = at("2026-11-21T02:00:05Z");
        assert!(!is_overdue("0 2 * * *", newest, at("2026-11-22T05:00:00Z")));
        assert!(is_overdue("0 2 * * *", newest, at("2026-11-22T06:01:00Z")));
    }
}
