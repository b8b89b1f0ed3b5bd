//! Tests for the live status and the final result of a drill.

use serde_json::{Value, json};

use super::*;

fn scene(status: &Value) -> Scene {
    let drill = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
        "metadata": { "name": "first", "namespace": "records" },
        "spec": { "storeRef": { "name": "consumers" } },
        "status": status,
    });
    Scene {
        drill: serde_json::from_value(drill).unwrap(),
        primary: Some("consumers-1".into()),
        client: None,
        trouble: None,
        ending: false,
        overdue: false,
    }
}

fn shown(scene: &Scene) -> Vec<String> {
    facts(scene).iter().map(Fact::line).collect()
}

/// Returns five seconds at a target rate of 20 commits per second, with an outage in the middle.
fn progress() -> Progress {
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
fn one_sees_what_it_waits_for() {
    let mut new = scene(&Value::Null);
    assert_eq!(
        shown(&new),
        ["  status    FailoverDrill created; waiting for the operator"]
    );
    new.overdue = true;
    assert_eq!(
        shown(&new),
        [
            "  status    the operator has not picked up the drill: check that it is running and has the same version as this CLI"
        ]
    );
    let waits = scene(&json!({ "phase": "Waiting", "message": "consumers-3 is not ready" }));
    assert_eq!(shown(&waits), ["  waiting   consumers-3 is not ready"]);
    assert!(!has_begun(&new.drill) && !has_begun(&waits.drill));
}

#[test]
fn one_sees_fault_successor_gap_and_commits() {
    let mut broken = scene(&json!({
        "phase": "Broken", "expected": "consumers-2 takes over",
        "broken": "consumers-1", "brokenAt": "2026-12-01T03:04:05.120000Z",
    }));
    broken.client = Some(progress());
    assert!(has_begun(&broken.drill));
    assert_eq!(
        shown(&broken),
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
    broken.primary = Some("consumers-2".into());
    broken.ending = true;
    broken.client = None;
    broken.trouble = Some("you may not".into());
    let lines = shown(&broken);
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
    let silent = Progress {
        silent_millis: Some(2050),
        ..progress()
    };
    assert_eq!(
        load(&silent, 20)[2].text,
        "2.05 s without an acknowledged commit"
    );
}

#[test]
fn the_verdict_comes_first_with_its_reason() {
    let mut over = scene(&json!({
        "phase": "Ended", "verdict": "Failed", "message": "2 acknowledged commits are lost",
        "expected": "consumers-2 takes over", "broken": "consumers-1", "brokenAt": "2026-12-01T03:04:05.120000Z",
        "measured": { "gapMillis": 1412, "acknowledged": 1294, "lost": 2, "doubled": 0, "unanswered": 3, "late": 0, "medianMicros": 900,
                      "primary": "consumers-2" },
    }));
    over.client = Some(progress());
    let result = result_json(&over.drill);
    assert_eq!(result["name"], "first");
    assert_eq!(result["status"]["measured"]["lost"], 2);
    let verdict = ended(&over.drill).unwrap();
    assert_eq!(
        conclusion(&over, verdict),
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
fn where_nothing_was_broken_there_is_little_to_say() {
    let skipped = scene(
        &json!({ "phase": "Ended", "verdict": "Skipped", "message": "consumers-3 is not ready" }),
    );
    let verdict = ended(&skipped.drill).unwrap();
    assert_eq!(
        conclusion(&skipped, verdict),
        "\
Skipped: consumers-3 is not ready
HTML report: kubectl domicile drill-report first -n records --out report.html
"
    );
    // A drill has not ended until its resources are removed.
    let removing = scene(&json!({ "phase": "Removing", "verdict": "Passed" }));
    assert_eq!(ended(&removing.drill), None);
}
