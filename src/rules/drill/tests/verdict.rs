//! Tests the verdict of a drill and its reasons.

use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::failover_drill::{DrillExpectation, DrillMeasured, DrillVerdict};

use super::*;
use crate::drill::{DrillOutcome, RunEnd, verdict};

/// Returns the progress of a client that has finished its check after a failover to consumers-2.
fn finished_progress() -> Progress {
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

fn verdict_for(
    end: &RunEnd,
    store: &PrivacyDataStore,
    progress: Option<&Progress>,
) -> (DrillVerdict, Vec<String>) {
    verdict(&DrillOutcome {
        end,
        expect: &DrillExpectation::default(),
        faulted_primary: Some("consumers-1"),
        store,
        progress,
        leftover_resources: &[],
    })
}

#[test]
fn passes_when_expectations_are_met() {
    let message = "consumers-2 became primary, writes were interrupted for at most 1.24 s, and none of the 1980 acknowledged commits was \
     lost";
    assert_eq!(
        verdict_for(
            &RunEnd::Completed,
            &store_after_failover(),
            Some(&finished_progress())
        ),
        (DrillVerdict::Passed, vec![message.to_owned()])
    );
}

#[test]
fn orders_reasons_by_severity() {
    let mut progress = finished_progress();
    progress.measured.lost = 3;
    progress.measured.doubled = 1;
    progress.measured.gap_millis = 10_001;
    let mut after = store_after_failover();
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
        end: &RunEnd::Completed,
        expect: &DrillExpectation::default(),
        faulted_primary: Some("consumers-1"),
        store: &after,
        progress: Some(&progress),
        leftover_resources: &left_behind,
    };
    let expected = [
        "3 of 1980 acknowledged commits were lost",
        "1 of 1980 acknowledged commits were duplicated",
        "residency violation: consumers-3 runs in eu-central",
        "no commit was acknowledged for 10.001 s; the RTO (spec.expect.writesAgainSeconds) is 10 s",
        "instance consumers-1 has not recovered",
        "failed to clean up after the drill: Pod drill-3f9a1c2e",
    ];
    assert_eq!(
        verdict(&outcome),
        (DrillVerdict::Failed, expected.map(str::to_owned).to_vec())
    );
    // A canceled run has the same reasons, except for instances that had no time to recover.
    let ended = RunEnd::Canceled("somebody suspended it".to_owned());
    let (verdict, reasons) = verdict(&DrillOutcome {
        end: &ended,
        ..outcome
    });
    assert_eq!(verdict, DrillVerdict::Failed);
    assert_eq!(reasons[..4], expected[..4]);
    assert_eq!(reasons[4..], [expected[5], "somebody suspended it"]);
}

#[test]
fn aborted_run_reports_its_cause() {
    let unchecked = "the check for lost commits did not complete";
    let progress = Progress {
        phase: ClientPhase::Steady,
        silent_millis: Some(900),
        ..finished_progress()
    };
    let reason = || "requests would be late".to_owned();
    for (end, expected) in [
        (RunEnd::Canceled(reason()), DrillVerdict::Stopped),
        (RunEnd::SafetyLimit(reason()), DrillVerdict::Stopped),
        (RunEnd::MeasurementFailed(reason()), DrillVerdict::Unclear),
        (RunEnd::NotSurvived(reason()), DrillVerdict::Failed),
    ] {
        let actual = verdict_for(&end, &store_after_failover(), Some(&progress));
        assert_eq!(
            actual,
            (expected, vec![reason(), unchecked.to_owned()]),
            "{end:?}"
        );
    }
    let silent = Progress {
        silent_millis: Some(30_100),
        ..progress
    };
    let message =
        "no commit was acknowledged for 30.1 s; the RTO (spec.expect.writesAgainSeconds) is 10 s";
    assert_eq!(
        verdict_for(&RunEnd::WriteOutage, &store_after_failover(), Some(&silent)),
        (
            DrillVerdict::Failed,
            vec![message.to_owned(), unchecked.to_owned()]
        )
    );
}

#[test]
fn run_without_fault_reports_only_its_cause() {
    let blockers = vec![
        "consumers isn't Ready".to_owned(),
        "consumers-3 makes a base backup".to_owned(),
    ];
    let no_candidate = "no standby outside us-west may be promoted".to_owned();
    for (end, expected) in [
        (
            RunEnd::NeverStarted(blockers.clone()),
            (DrillVerdict::Skipped, blockers),
        ),
        (
            RunEnd::NotSurvived(no_candidate.clone()),
            (DrillVerdict::Failed, vec![no_candidate]),
        ),
        (
            RunEnd::Canceled("it was deleted".into()),
            (DrillVerdict::Stopped, vec!["it was deleted".into()]),
        ),
    ] {
        let mut degraded = store();
        degraded.status.as_mut().unwrap().instances[2].ready = Some(false);
        let outcome = DrillOutcome {
            end: &end,
            expect: &DrillExpectation::default(),
            faulted_primary: None,
            store: &degraded,
            progress: None,
            leftover_resources: &[],
        };
        assert_eq!(verdict(&outcome), expected);
    }
}

#[test]
fn unreliable_measurement_is_unclear() {
    let (verdict, reasons) = verdict_for(&RunEnd::Completed, &store_after_failover(), None);
    assert_eq!(verdict, DrillVerdict::Unclear);
    assert_eq!(reasons, ["the check for lost commits did not complete"]);
    let mut late = finished_progress();
    late.measured.late = 21;
    // The client's own delay may have caused the gap.
    late.measured.gap_millis = 12_000;
    let (verdict, reasons) = verdict_for(&RunEnd::Completed, &store_after_failover(), Some(&late));
    assert_eq!(verdict, DrillVerdict::Unclear);
    assert!(
        reasons[0].starts_with("the drill client started 21 commits late"),
        "{reasons:?}"
    );
    // A lost commit fails the drill even if the client was late.
    late.measured.lost = 1;
    let (verdict, _) = verdict_for(&RunEnd::Completed, &store_after_failover(), Some(&late));
    assert_eq!(verdict, DrillVerdict::Failed);
}
