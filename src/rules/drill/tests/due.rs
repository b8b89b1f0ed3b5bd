//! Tests when a scheduled drill is due.

use domicile_api::failover_drill::DayRange;
use jiff::SignedDuration;

use super::at;
use crate::drill::next_due;

fn due(schedule: &str, except: &[(&str, &str)], last: &str, now: &str) -> Result<String, String> {
    let except: Vec<DayRange> = except
        .iter()
        .map(|(from, to)| DayRange {
            from: (*from).to_owned(),
            to: (*to).to_owned(),
        })
        .collect();
    let start_window = SignedDuration::from_mins(15);
    next_due(schedule, &except, at(last), start_window, at(now))
        .map(|at| at.to_string())
        .map_err(|error| error.to_string())
}

const MONTHLY: &str = "0 3 1 * *";

#[test]
fn follows_cron_schedule() {
    let created = "2026-11-10T12:00:00Z";
    let first = Ok("2026-12-01T03:00:00Z".to_owned());
    assert_eq!(due(MONTHLY, &[], created, created), first);
    assert_eq!(due(MONTHLY, &[], created, "2026-12-01T02:59:59Z"), first);
    // The run stays due throughout its start window.
    assert_eq!(due(MONTHLY, &[], created, "2026-12-01T03:00:00Z"), first);
    assert_eq!(due(MONTHLY, &[], created, "2026-12-01T03:14:59Z"), first);
    let second = Ok("2027-01-01T03:00:00Z".to_owned());
    // The run has already taken place.
    let last = "2026-12-01T03:00:00Z";
    assert_eq!(due(MONTHLY, &[], last, "2026-12-01T03:05:00Z"), second);
    // A clock that was set back does not repeat the run.
    assert_eq!(due(MONTHLY, &[], last, "2026-12-01T02:58:00Z"), second);
    // The operator was down for longer than the start window.
    assert_eq!(due(MONTHLY, &[], created, "2026-12-01T03:15:00Z"), second);
}

#[test]
fn skips_excluded_days() {
    let created = "2026-11-10T12:00:00Z";
    let holidays = ("2026-12-15", "2027-01-06");
    let sales = ("2026-11-27", "2026-12-01");
    assert_eq!(
        due(MONTHLY, &[holidays, sales], created, created),
        Ok("2027-02-01T03:00:00Z".to_owned())
    );
    assert_eq!(
        due("0 0 * * *", &[sales], created, "2026-11-26T00:30:00Z"),
        Ok("2026-12-02T00:00:00Z".to_owned())
    );
    // The run was missed minutes ago, but today is excluded.
    assert_eq!(
        due("55 23 * * *", &[sales], created, "2026-11-27T00:01:00Z"),
        Ok("2026-12-02T23:55:00Z".to_owned())
    );
}

#[test]
fn rejects_invalid_schedule_with_advice() {
    let now = "2026-11-10T12:00:00Z";
    for (schedule, except, expected) in [
        (
            "0 25 * * *",
            vec![],
            "25 is not a valid hour (0 to 23). For example, \"0 2 * * *\" runs daily at 02:00 UTC",
        ),
        (
            "0 3 31 2 *",
            vec![],
            "0 3 31 2 * never runs: it matches no existing date",
        ),
        (
            "0 3 * * *",
            vec![("2026-01-01", "9999-12-31")],
            "outside spec.except",
        ),
        (
            MONTHLY,
            vec![("2026-02-31", "2026-03-01")],
            "spec.except contains the invalid date 2026-02-31",
        ),
    ] {
        let error = due(schedule, &except, now, now).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
