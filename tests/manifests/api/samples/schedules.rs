//! Tests that backup and restore test schedules are rejected exactly if they are malformed or would
//! never run.

use domicile::rules::schedule::next_due;
use serde_json::json;

use super::{PRIVACY_DATA_STORE, assert_accepted, assert_rejected};

const SCHEDULE_POINTERS: [&str; 2] = ["/spec/backup/schedule", "/spec/backup/drill/schedule"];

/// Combines days that some months lack with every notation for months.
#[test]
fn rejects_day_that_no_selected_month_has() {
    let days = "29 30 31 30-31 1,31 L";
    let months = "2 02 4 5 feb FEB,APR 4,6,9,11 apr-may *";
    let now = "2026-11-22T09:41:00Z".parse().expect("a time");
    let combinations = days.split(' ').flat_map(|day| {
        months
            .split(' ')
            .map(move |month| format!("{day} {month} *"))
    });
    // With a day of the week as well, the schedule runs on that day.
    for date_fields in combinations.chain(["31 2 1".to_owned(), "30 2 SUN#L".to_owned()]) {
        let schedule = format!("0 2 {date_fields}");
        let due = next_due(&schedule, now).unwrap_or_else(|error| panic!("{error}"));
        let [pointer, _] = SCHEDULE_POINTERS;
        match due {
            Some(_) => assert_accepted(PRIVACY_DATA_STORE, pointer, &json!(schedule)),
            None => assert_rejected_as_never_due(pointer, &schedule),
        }
    }
    for pointer in SCHEDULE_POINTERS {
        assert_rejected_as_never_due(pointer, "0 2 31 2 *");
    }
}

fn assert_rejected_as_never_due(pointer: &str, schedule: &str) {
    let expected = "use L for the last day of the month";
    assert_rejected(PRIVACY_DATA_STORE, pointer, &json!(schedule), expected);
}

#[test]
fn accepts_common_schedules() {
    for pointer in SCHEDULE_POINTERS {
        for schedule in ["@daily", "@weekly", "*/30 * * * *", "0 5 * * MON-FRI"] {
            assert_accepted(PRIVACY_DATA_STORE, pointer, &json!(schedule));
        }
        assert_rejected(
            PRIVACY_DATA_STORE,
            pointer,
            &json!("every night"),
            "invalid cron schedule",
        );
    }
}
