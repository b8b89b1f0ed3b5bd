//! Tests for the live status and the final result of a drill.

use serde_json::{Value, json};

use super::*;

fn drill_state(status: &Value) -> DrillState {
    let drill = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
        "metadata": { "name": "first", "namespace": "records" },
        "spec": { "storeRef": { "name": "consumers" } },
        "status": status,
    });
    DrillState {
        drill: serde_json::from_value(drill).unwrap(),
        primary: Some("consumers-1".into()),
        progress: None,
        progress_error: None,
        stopping: false,
        reconcile_overdue: false,
    }
}

fn rendered_lines(state: &DrillState) -> Vec<String> {
    progress_lines(state)
        .iter()
        .map(StatusLine::render)
        .collect()
}

/// Returns five seconds at a target rate of 20 commits per second, with an outage in the middle.
fn sample_progress() -> Progress {
    let second = |acknowledged, slowest_millis| Second {
        acknowledged,
        slowest_millis,
        failed: 0,
    };
    Progress {
        measured: DrillMeasured {
            gap_millis: 412,
            ..DrillMeasured::default()
        },
        silent_millis: Some(30),
        seconds: vec![
            second(20, 3),
            second(10, 3),
            second(0, 0),
            second(1, 3),
            second(21, 4),
        ],
        ..Progress::default()
    }
}

#[test]
fn shows_why_drill_has_not_started() {
    let mut created = drill_state(&Value::Null);
    assert_eq!(
        rendered_lines(&created),
        ["  status    FailoverDrill created; waiting for the operator"]
    );
    created.reconcile_overdue = true;
    assert_eq!(
        rendered_lines(&created),
        [
            "  status    the operator has not picked up the drill: check that it is running and has the same version as this CLI"
        ]
    );
    let waiting =
        drill_state(&json!({ "phase": "Waiting", "message": "consumers-3 is not ready" }));
    assert_eq!(
        rendered_lines(&waiting),
        ["  waiting   consumers-3 is not ready"]
    );
    assert!(!has_started(&created.drill) && !has_started(&waiting.drill));
}

#[test]
fn shows_fault_new_primary_downtime_and_commits() {
    let mut state = drill_state(&json!({
        "phase": "Broken", "expected": "consumers-2 takes over",
        "broken": "consumers-1", "brokenAt": "2026-12-01T03:04:05.120000Z",
    }));
    state.progress = Some(sample_progress());
    assert!(has_started(&state.drill));
    assert_eq!(
        rendered_lines(&state),
        [
            "  status    fault injected; waiting for the store to recover",
            "  expected  consumers-2 takes over",
            "  fault     pod consumers-1 was killed at 03:04:05 UTC",
            "  primary   no standby has been promoted yet",
            "  commits   21 in the last second, maximum latency 4 ms",
            "            █▄_▁█",
            "  downtime  0.41 s without an acknowledged commit",
        ]
    );
    state.primary = Some("consumers-2".into());
    state.stopping = true;
    state.progress = None;
    state.progress_error = Some("you may not".into());
    let lines = rendered_lines(&state);
    assert_eq!(
        lines[1],
        "            stopping the drill and cleaning up; press Ctrl-C again to exit without waiting"
    );
    assert_eq!(lines[4], "  primary   consumers-2 was promoted");
    assert_eq!(
        lines[5],
        "  commits   live data is unavailable: you may not"
    );
    // The downtime keeps growing while no commit is acknowledged.
    let stalled = Progress {
        silent_millis: Some(2050),
        ..sample_progress()
    };
    assert_eq!(
        load_lines(&stalled, 20)[2].text,
        "2.05 s without an acknowledged commit"
    );
}

#[test]
fn result_starts_with_verdict_and_reason() {
    let mut finished = drill_state(&json!({
        "phase": "Ended", "verdict": "Failed", "message": "2 acknowledged commits are lost",
        "expected": "consumers-2 takes over", "broken": "consumers-1", "brokenAt": "2026-12-01T03:04:05.120000Z",
        "measured": { "gapMillis": 1412, "acknowledged": 1294, "lost": 2, "doubled": 0, "unanswered": 3, "late": 0, "medianMicros": 900,
                      "primary": "consumers-2" },
    }));
    finished.progress = Some(sample_progress());
    let result = result_json(&finished.drill);
    assert_eq!(result["name"], "first");
    assert_eq!(result["status"]["measured"]["lost"], 2);
    let verdict = final_verdict(&finished.drill).unwrap();
    assert_eq!(
        render_result(&finished, verdict),
        "\
Failed: 2 acknowledged commits are lost
  expected  consumers-2 takes over
  fault     pod consumers-1 was killed at 03:04:05 UTC
  primary   consumers-2 was promoted
  downtime  1.41 s without an acknowledged commit (RTO: 10 s)
  commits   1294 acknowledged, 2 lost, 0 duplicated; 3 unacknowledged
            █▄_▁█
HTML report: kubectl domicile drill-report first -n records --out report.html
"
    );
}

#[test]
fn skipped_drill_shows_only_verdict() {
    let skipped = drill_state(
        &json!({ "phase": "Ended", "verdict": "Skipped", "message": "consumers-3 is not ready" }),
    );
    let verdict = final_verdict(&skipped.drill).unwrap();
    assert_eq!(
        render_result(&skipped, verdict),
        "\
Skipped: consumers-3 is not ready
HTML report: kubectl domicile drill-report first -n records --out report.html
"
    );
    // A drill has not ended until its resources are removed.
    let removing = drill_state(&json!({ "phase": "Removing", "verdict": "Passed" }));
    assert_eq!(final_verdict(&removing.drill), None);
}
