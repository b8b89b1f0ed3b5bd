//! Tests the verdict of a drill and its reasons.

use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::failover_drill::{DrillExpectation, DrillMeasured, DrillVerdict};

use super::*;
use crate::drill::{DrillOutcome, RunEnd, verdict};

/// Returns the progress of a client that has finished its check after a failover to consumers-2.
fn compared() -> Progress {
    Progress {
        phase: ClientPhase::Done,
        // The client has stopped committing.
        silent_millis: Some(14_000),
        measured: DrillMeasured {
            gap_millis: 1_240,
            acknowledged: 1_980,
            unanswered: 20,
            late: 20,
            median_micros: 2_100,
            primary: Some("consumers-2".into()),
            ..DrillMeasured::default()
        },
        ..Progress::default()
    }
}

fn judged(
    end: &RunEnd,
    store: &PrivacyDataStore,
    client: Option<&Progress>,
) -> (DrillVerdict, Vec<String>) {
    verdict(&DrillOutcome {
        end,
        expect: &DrillExpectation::default(),
        broken: Some("consumers-1"),
        store,
        client,
        left_behind: &[],
    })
}

#[test]
fn what_went_as_expected_has_passed() {
    let words = "consumers-2 became primary, writes were interrupted for at most 1.24 s, and none of the 1980 acknowledged commits was \
     lost";
    assert_eq!(
        judged(&RunEnd::Whole, &taken_over(), Some(&compared())),
        (DrillVerdict::Passed, vec![words.to_owned()])
    );
}

#[test]
fn the_heaviest_reason_comes_first() {
    let mut client = compared();
    client.measured.lost = 3;
    client.measured.doubled = 1;
    client.measured.gap_millis = 10_001;
    let mut after = taken_over();
    let status = after.status.as_mut().unwrap();
    status.conditions[4] = serde_json::from_value(condition(
        "Resident",
        "False",
        "Outside",
        "consumers-3 runs in eu-central",
    ))
    .unwrap();
    status.instances[0].ready = Some(false);
    let left_behind = ["Pod drill-3f9a1c2e".to_owned()];
    let outcome = DrillOutcome {
        end: &RunEnd::Whole,
        expect: &DrillExpectation::default(),
        broken: Some("consumers-1"),
        store: &after,
        client: Some(&client),
        left_behind: &left_behind,
    };
    let all = [
        "3 of 1980 acknowledged commits were lost",
        "1 of 1980 acknowledged commits were duplicated",
        "residency violation: consumers-3 runs in eu-central",
        "no commit was acknowledged for 10.001 s; the RTO (spec.expect.writesAgainSeconds) is 10 s",
        "instance consumers-1 has not recovered",
        "failed to clean up after the drill: Pod drill-3f9a1c2e",
    ];
    assert_eq!(
        verdict(&outcome),
        (DrillVerdict::Failed, all.map(str::to_owned).to_vec())
    );
    // A canceled run has the same reasons, except for instances that had no time to recover.
    let ended = RunEnd::ByPerson("somebody suspended it".to_owned());
    let (verdict, reasons) = verdict(&DrillOutcome {
        end: &ended,
        ..outcome
    });
    assert_eq!(verdict, DrillVerdict::Failed);
    assert_eq!(reasons[..4], all[..4]);
    assert_eq!(reasons[4..], [all[5], "somebody suspended it"]);
}

#[test]
fn what_ended_early_says_why() {
    let unchecked = "the check for lost commits did not complete";
    let client = Progress {
        phase: ClientPhase::Steady,
        silent_millis: Some(900),
        ..compared()
    };
    let why = || "requests would be late".to_owned();
    for (end, expected) in [
        (RunEnd::ByPerson(why()), DrillVerdict::Stopped),
        (RunEnd::LimitCrossed(why()), DrillVerdict::Stopped),
        (RunEnd::NotMeasured(why()), DrillVerdict::Unclear),
        (RunEnd::NotSurvived(why()), DrillVerdict::Failed),
    ] {
        let said = judged(&end, &taken_over(), Some(&client));
        assert_eq!(
            said,
            (expected, vec![why(), unchecked.to_owned()]),
            "{end:?}"
        );
    }
    let silent = Progress {
        silent_millis: Some(30_100),
        ..client
    };
    let words =
        "no commit was acknowledged for 30.1 s; the RTO (spec.expect.writesAgainSeconds) is 10 s";
    assert_eq!(
        judged(&RunEnd::NoWrites, &taken_over(), Some(&silent)),
        (
            DrillVerdict::Failed,
            vec![words.to_owned(), unchecked.to_owned()]
        )
    );
}

#[test]
fn a_drill_that_broke_nothing_says_only_why() {
    let missing = vec![
        "consumers isn't Ready".to_owned(),
        "consumers-3 makes a base backup".to_owned(),
    ];
    let hopeless = "nobody may be primary outside us-west".to_owned();
    for (end, expected) in [
        (
            RunEnd::NoGoodMoment(missing.clone()),
            (DrillVerdict::Skipped, missing),
        ),
        (
            RunEnd::NotSurvived(hopeless.clone()),
            (DrillVerdict::Failed, vec![hopeless]),
        ),
        (
            RunEnd::ByPerson("it was deleted".into()),
            (DrillVerdict::Stopped, vec!["it was deleted".into()]),
        ),
    ] {
        let mut away = store();
        away.status.as_mut().unwrap().instances[2].ready = Some(false);
        let outcome = DrillOutcome {
            end: &end,
            expect: &DrillExpectation::default(),
            broken: None,
            store: &away,
            client: None,
            left_behind: &[],
        };
        assert_eq!(verdict(&outcome), expected);
    }
}

#[test]
fn what_wasnt_measured_is_unclear() {
    let (verdict, reasons) = judged(&RunEnd::Whole, &taken_over(), None);
    assert_eq!(verdict, DrillVerdict::Unclear);
    assert_eq!(reasons, ["the check for lost commits did not complete"]);
    let mut late = compared();
    late.measured.late = 21;
    // The client's own delay may have caused the gap.
    late.measured.gap_millis = 12_000;
    let (verdict, reasons) = judged(&RunEnd::Whole, &taken_over(), Some(&late));
    assert_eq!(verdict, DrillVerdict::Unclear);
    assert!(
        reasons[0].starts_with("the drill client started 21 commits late"),
        "{reasons:?}"
    );
    // A lost commit fails the drill even if the client was late.
    late.measured.lost = 1;
    let (verdict, _) = judged(&RunEnd::Whole, &taken_over(), Some(&late));
    assert_eq!(verdict, DrillVerdict::Failed);
}
