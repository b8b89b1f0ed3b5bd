//! Computes when a failover drill (a chaos test of one PostgreSQL cluster) is next due, from its
//! cron schedule and the excluded days in `spec.except`. The cron syntax is handled by
//! [`crate::schedule`].

use domicile_api::failover_drill::DayRange;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use crate::schedule::{self, ScheduleError};

/// Why a drill has no next run. The messages are meant for users.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DrillScheduleError {
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    #[error("spec.except contains the invalid date {0}: use a calendar date such as 2026-12-15")]
    InvalidDate(String),
    #[error(
        "schedule {0} never runs: it matches no existing date outside spec.except. For example, `0 3 1 * *` runs at 03:00 UTC on \
         the first day of each month, and `0 3 L * *` on the last day"
    )]
    NeverDue(String),
}

/// Returns the time at which the next run is due. If that time is not after `now`, the run is
/// already due.
///
/// `last` is the due time of the previous run, or the drill's creation time. A run that was missed
/// by more than `start_window` (`startWithinMinutes`) is skipped.
pub fn next_due(
    schedule: &str,
    except: &[DayRange],
    last: Timestamp,
    start_window: SignedDuration,
    now: Timestamp,
) -> Result<Timestamp, DrillScheduleError> {
    let except: Vec<(Date, Date)> = except
        .iter()
        .map(parse_day_range)
        .collect::<Result<_, _>>()?;
    let excluding_range = |at: Timestamp| {
        let day = at.to_zoned(TimeZone::UTC).date();
        let mut ranges = except.iter();
        ranges.find(|(from, to)| (*from..=*to).contains(&day))
    };
    if let Some(missed) = schedule::last_due(schedule, now)?
        && missed > last
        && now.duration_since(missed) < start_window
        && excluding_range(missed).is_none()
        && excluding_range(now).is_none()
    {
        return Ok(missed);
    }
    // Start no earlier than `last`, so that a clock that was set back does not repeat a run.
    let mut after = now.max(last);
    while let Some(next) = schedule::next_due(schedule, after)? {
        let Some((_, to)) = excluding_range(next) else {
            return Ok(next);
        };
        let Some(end) = end_of_day(*to) else { break };
        after = end;
    }
    Err(DrillScheduleError::NeverDue(schedule.to_owned()))
}

/// Returns the first and the last day of `range`.
fn parse_day_range(range: &DayRange) -> Result<(Date, Date), DrillScheduleError> {
    let parse_day = |text: &str| {
        text.parse::<Date>()
            .map_err(|_| DrillScheduleError::InvalidDate(text.to_owned()))
    };
    Ok((parse_day(&range.from)?, parse_day(&range.to)?))
}

/// Returns the last second of `day` in UTC.
fn end_of_day(day: Date) -> Option<Timestamp> {
    let end = day.at(23, 59, 59, 0).to_zoned(TimeZone::UTC).ok()?;
    Some(end.timestamp())
}
