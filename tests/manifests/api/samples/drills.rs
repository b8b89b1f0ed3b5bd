//! Tests the validation of `FailoverDrill` objects, including the immutability of one-off drills.

use serde_json::json;

use super::{accepted, changed, parsed, refusals, refused};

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
pub const SMALL_FAILOVER_DRILL: &str = r#"
apiVersion: domicile.dev/v1alpha1
kind: FailoverDrill
metadata: {name: first, namespace: records}
spec: {storeRef: {name: consumers}}
"#;

#[test]
fn what_can_not_be_meant_is_refused() {
    for (at, value, says) in [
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
        refused(FAILOVER_DRILL, at, &value, says);
    }
    accepted(FAILOVER_DRILL, "/spec/schedule", &json!("@monthly"));
}

#[test]
fn one_without_a_schedule_stays_as_it_was_asked_for() {
    let faults = |sample: &str| {
        let old = changed(sample, "/spec/fault", &json!({"type": "PodKilled"}));
        let new = changed(sample, "/spec/fault", &json!({"type": "HandOver"}));
        refusals(&new, Some(&old))
    };
    assert_eq!(faults(FAILOVER_DRILL), Vec::<String>::new());
    let found = faults(SMALL_FAILOVER_DRILL);
    assert!(
        found.len() == 1 && found[0].contains("a drill without a schedule runs only once"),
        "{found:#?}"
    );
    // The drill can still be suspended.
    let old = changed(SMALL_FAILOVER_DRILL, "/spec/suspend", &json!(false));
    let new = changed(SMALL_FAILOVER_DRILL, "/spec/suspend", &json!(true));
    assert_eq!(refusals(&new, Some(&old)), Vec::<String>::new());
    let other = changed(FAILOVER_DRILL, "/spec/storeRef/name", &json!("other"));
    let found = refusals(&other, Some(&parsed(FAILOVER_DRILL)));
    assert!(
        found.len() == 1 && found[0].contains("spec.storeRef cannot be changed"),
        "{found:#?}"
    );
}
