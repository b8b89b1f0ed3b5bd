//! Tests that backup and restore test schedules are rejected exactly if they are malformed or would
//! never run.

use domicile::rules::schedule::next_due;
use serde_json::json;

use super::{PRIVACY_DATA_STORE, accepted, refused};

const PLACES: [&str; 2] = ["/spec/backup/schedule", "/spec/backup/drill/schedule"];

/// Combines days that some months lack with every notation for months.
#[test]
fn a_day_that_none_of_its_months_has_is_refused() {
    let days = "29 30 31 30-31 1,31 L";
    let months = "2 02 4 5 feb FEB,APR 4,6,9,11 apr-may *";
    let now = "2026-11-22T09:41:00Z".parse().expect("a time");
    let both = days.split(' ').flat_map(|day| {
        months
            .split(' ')
            .map(move |month| format!("{day} {month} *"))
    });
    // With a day of the week as well, the schedule runs on that day.
    for rest in both.chain(["31 2 1".to_owned(), "30 2 SUN#L".to_owned()]) {
        let schedule = format!("0 2 {rest}");
        let due = next_due(&schedule, now).unwrap_or_else(|why| panic!("{why}"));
        let [at, _] = PLACES;
        match due {
            Some(_) => accepted(PRIVACY_DATA_STORE, at, &json!(schedule)),
            None => never_due(at, &schedule),
        }
    }
    for at in PLACES {
        never_due(at, "0 2 31 2 *");
    }
}

fn never_due(at: &str, schedule: &str) {
    let says = "use L for the last day of the month";
    refused(PRIVACY_DATA_STORE, at, &json!(schedule), says);
}

#[test]
fn the_usual_schedules_are_accepted() {
    for at in PLACES {
        for schedule in ["@daily", "@weekly", "*/30 * * * *", "0 5 * * MON-FRI"] {
            accepted(PRIVACY_DATA_STORE, at, &json!(schedule));
        }
        refused(
            PRIVACY_DATA_STORE,
            at,
            &json!("every night"),
            "invalid cron schedule",
        );
    }
}
