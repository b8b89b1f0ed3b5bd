//! Tests the validation of `FailoverDrill` objects, including the immutability of one-off drills.

use serde_json::json;

use super::{assert_accepted, assert_rejected, parse_yaml, validation_errors, with_field};

pub const FAILOVER_DRILL: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: FailoverDrill
metadata: {name: monthly, namespace: records}
spec:
  storeRef: {name: consumers}
  purpose: "Continuity plan 4.2, approved as CHG-1207"
  schedule: "0 3 1 * *"
  except: [{from: "2026-12-15", to: "2027-01-06"}]
  fault: {type: HandOver}
  load: {commitsPerSecond: 200}
  expect: {writesAgainSeconds: 5}
  startWithinMinutes: 180
  keepReports: 12
  suspend: false
status:
  conditions:
  - {type: Ended, status: "True", reason: Passed, message: "", lastTransitionTime: "2026-12-01T03:05:00Z", observedGeneration: 1}
  observedGeneration: 1
  phase: Ended
  verdict: Passed
  run: drill-3f9a1c2e
  broken: consumers-1
  brokenAt: "2026-12-01T03:04:05.000000Z"
  measured: {gapMillis: 412, acknowledged: 12940, lost: 0, doubled: 0, unanswered: 3, late: 1, medianMicros: 900, primary: consumers-2}
"#;

/// A minimal drill that omits every field with a default.
pub const MINIMAL_FAILOVER_DRILL: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: FailoverDrill
metadata: {name: first, namespace: records}
spec: {storeRef: {name: consumers}}
"#;

#[test]
fn rejects_invalid_drill_specs() {
    for (pointer, value, expected) in [
        ("/metadata/name", json!("a.b"), "a FailoverDrill's name"),
        (
            "/spec/schedule",
            json!("every month"),
            "invalid cron schedule",
        ),
        ("/spec/schedule", json!("0 3 31 2 *"), "would never run"),
        (
            "/spec/except/0/to",
            json!("2026-12-01"),
            "the date range ends before it starts",
        ),
        ("/spec/except/0/from", json!("2026-13-01"), "doesn't match"),
        ("/spec/load/commitsPerSecond", json!(0), "commitsPerSecond"),
        ("/spec/fault/type", json!("Earthquake"), "is none of"),
    ] {
        assert_rejected(FAILOVER_DRILL, pointer, &value, expected);
    }
    assert_accepted(FAILOVER_DRILL, "/spec/schedule", &json!("@monthly"));
}

#[test]
fn unscheduled_drill_is_immutable_except_for_suspend() {
    let change_fault = |sample: &str| {
        let old = with_field(sample, "/spec/fault", &json!({"type": "PodKilled"}));
        let new = with_field(sample, "/spec/fault", &json!({"type": "HandOver"}));
        validation_errors(&new, Some(&old))
    };
    assert_eq!(change_fault(FAILOVER_DRILL), Vec::<String>::new());
    let errors = change_fault(MINIMAL_FAILOVER_DRILL);
    assert!(
        errors.len() == 1 && errors[0].contains("a drill without a schedule runs only once"),
        "{errors:#?}"
    );
    let [old, new] = ["HandOver", "Switchover"].map(|name| {
        with_field(
            MINIMAL_FAILOVER_DRILL,
            "/spec/fault",
            &json!({"type": name}),
        )
    });
    assert_eq!(validation_errors(&new, Some(&old)), Vec::<String>::new());
    // The drill can still be suspended.
    let old = with_field(MINIMAL_FAILOVER_DRILL, "/spec/suspend", &json!(false));
    let new = with_field(MINIMAL_FAILOVER_DRILL, "/spec/suspend", &json!(true));
    assert_eq!(validation_errors(&new, Some(&old)), Vec::<String>::new());
    let retargeted = with_field(FAILOVER_DRILL, "/spec/storeRef/name", &json!("other"));
    let errors = validation_errors(&retargeted, Some(&parse_yaml(FAILOVER_DRILL)));
    assert!(
        errors.len() == 1 && errors[0].contains("spec.storeRef cannot be changed"),
        "{errors:#?}"
    );
}
