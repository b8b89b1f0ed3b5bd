//! Evaluates five-field cron schedules in UTC, for backups and failover drills (scheduled chaos
//! tests).

use croner::Cron;
use domicile_api::privacy_data_store::MaintenanceWindow;
use jiff::{SignedDuration, Timestamp};
// `croner` uses a different version of `jiff` than the rest of the workspace.
use jiff_1::civil::DateTime;

/// Why a schedule cannot be evaluated. The messages are meant for users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    #[error(
        "invalid cron schedule \"{schedule}\": {detail}. For example, \"0 2 * * *\" runs daily at 02:00 UTC"
    )]
    Invalid { schedule: String, detail: String },
    #[error("failed to evaluate the schedule: the time is out of range")]
    TimeOutOfRange,
}

/// Returns the latest occurrence at or before `now`, or `None` if there is none.
pub fn last_due(schedule: &str, now: Timestamp) -> Result<Option<Timestamp>, ScheduleError> {
    let cron = parse_schedule(schedule)?;
    let found = cron.find_previous_occurrence(&to_civil(now)?, true);
    Ok(found.ok().and_then(to_timestamp))
}

/// Returns the first occurrence after `now`.
pub fn next_due(schedule: &str, now: Timestamp) -> Result<Option<Timestamp>, ScheduleError> {
    let cron = parse_schedule(schedule)?;
    let found = cron.find_next_occurrence(&to_civil(now)?, false);
    Ok(found.ok().and_then(to_timestamp))
}

/// Returns the start and end of the current maintenance window, or else of the next one.
pub fn next_window(
    window: &MaintenanceWindow,
    now: Timestamp,
) -> Result<(Timestamp, Timestamp), ScheduleError> {
    let with_end = |start: Timestamp| {
        Some((
            start,
            start
                .checked_add(SignedDuration::from_mins(window.duration_minutes.into()))
                .ok()?,
        ))
    };
    let current = last_due(&window.schedule, now)?
        .and_then(with_end)
        .filter(|(_, end)| now < *end);
    let never = || ScheduleError::Invalid {
        schedule: window.schedule.clone(),
        detail: "it never runs".to_owned(),
    };
    current
        .or(next_due(&window.schedule, now)?.and_then(with_end))
        .ok_or_else(never)
}

/// Returns the longest interval between the next 40 occurrences, rounded up to whole days and at
/// least one.
pub fn longest_interval_days(schedule: &str, now: Timestamp) -> Result<u32, ScheduleError> {
    const OCCURRENCES_TO_CHECK: usize = 40;
    let (mut at, mut longest) = (now, SignedDuration::from_hours(24));
    for index in 0..OCCURRENCES_TO_CHECK {
        let Some(next) = next_due(schedule, at)? else {
            break;
        };
        // Skip the first interval, which started before `now`.
        if index > 0 {
            longest = longest.max(next.duration_since(at));
        }
        at = next;
    }
    let hours = u32::try_from(longest.as_hours()).unwrap_or(u32::MAX);
    Ok(hours.div_ceil(24))
}

/// The name and the allowed values of each cron field.
const FIELDS: [(&str, &str); 5] = [
    ("minute", "0 to 59"),
    ("hour", "0 to 23"),
    ("day of the month", "1 to 31, or L for the last day"),
    ("month", "1 to 12, or JAN to DEC"),
    ("day of the week", "0 to 7, or SUN to SAT"),
];

fn parse_schedule(schedule: &str) -> Result<Cron, ScheduleError> {
    schedule
        .parse::<Cron>()
        .map_err(|error| ScheduleError::Invalid {
            schedule: schedule.to_owned(),
            detail: describe_invalid_field(schedule).unwrap_or_else(|| error.to_string()),
        })
}

/// Describes the first invalid field, which it finds by parsing each field on its own.
fn describe_invalid_field(schedule: &str) -> Option<String> {
    let fields: Vec<&str> = schedule.split_whitespace().collect();
    if fields.len() != FIELDS.len() {
        return None;
    }
    let invalid = fields.iter().enumerate().find(|(index, field)| {
        let mut isolated = ["*"; FIELDS.len()];
        if let Some(slot) = isolated.get_mut(*index) {
            *slot = field;
        }
        isolated.join(" ").parse::<Cron>().is_err()
    });
    let (index, field) = invalid?;
    let (name, range) = FIELDS.get(index)?;
    Some(format!("{field} is not a valid {name} ({range})"))
}

fn to_civil(at: Timestamp) -> Result<DateTime, ScheduleError> {
    let text = at.strftime("%Y-%m-%dT%H:%M:%S").to_string();
    text.parse().map_err(|_| ScheduleError::TimeOutOfRange)
}

fn to_timestamp(at: DateTime) -> Option<Timestamp> {
    format!("{at}Z").parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evaluates_cron_schedules_in_utc() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let now = at("2026-11-22T09:41:10.5Z");
        for (schedule, last, next) in [
            ("0 2 * * *", "2026-11-22T02:00:00Z", "2026-11-23T02:00:00Z"),
            ("41 9 * * *", "2026-11-22T09:41:00Z", "2026-11-23T09:41:00Z"),
            ("0 5 * * 0", "2026-11-22T05:00:00Z", "2026-11-29T05:00:00Z"),
            (
                "*/30 * * * *",
                "2026-11-22T09:30:00Z",
                "2026-11-22T10:00:00Z",
            ),
            ("@weekly", "2026-11-22T00:00:00Z", "2026-11-29T00:00:00Z"),
        ] {
            assert_eq!(
                last_due(schedule, now).unwrap(),
                Some(at(last)),
                "{schedule}"
            );
            assert_eq!(
                next_due(schedule, now).unwrap(),
                Some(at(next)),
                "{schedule}"
            );
        }
        assert_eq!(next_due("0 0 30 2 *", now), Ok(None));
        for (schedule, days) in [
            ("*/30 * * * *", 1),
            ("0 2 * * *", 1),
            ("0 2 * * 1,4", 4),
            ("@weekly", 7),
        ] {
            assert_eq!(longest_interval_days(schedule, now), Ok(days), "{schedule}");
        }
        for (schedule, expected) in [
            ("99 * * * *", "99 is not a valid minute (0 to 59)"),
            ("0 25 * * *", "25 is not a valid hour (0 to 23)"),
            ("0 2 * 13 *", "13 is not a valid month"),
            ("0 2 * * 1-9", "1-9 is not a valid day of the week"),
            ("0 2 * *", "runs daily at 02:00 UTC"),
        ] {
            let error = last_due(schedule, now).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
