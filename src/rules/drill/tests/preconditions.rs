//! Tests the preconditions for starting a drill.

use domicile_api::failover_drill::{DayRange, DrillFault, FaultKind};

use super::*;
use crate::drill::{StartContext, start_blockers};

const IDLE_CONTEXT: StartContext<'_> = StartContext {
    workflows: &[],
    except: &[],
    fault: &DrillFault {
        kind: FaultKind::PodKilled,
        seconds: None,
        zone: None,
        region: None,
    },
    run: None,
    leftover_runs: &[],
    restore_test_running: false,
};

fn blockers(store: &PrivacyDataStore) -> Vec<String> {
    start_blockers(store, &IDLE_CONTEXT, at(NOW))
}

#[test]
fn healthy_store_has_no_blockers() {
    let idle = workflow("consumers", "consumers", &json!({ "open": 0 }));
    let busy = json!({ "open": 7, "nearestDeadline": "2026-12-03T03:04:00Z" });
    let busy = workflow("people", "consumers", &busy);
    let context = StartContext {
        workflows: &[idle, busy],
        ..IDLE_CONTEXT
    };
    assert_eq!(start_blockers(&store(), &context, at(NOW)), [""; 0]);
    assert_eq!(blockers(&two_instance_store("Preferred")), [""; 0]);
    assert_eq!(blockers(&store_after_failover()), [""; 0]);
}

#[test]
fn reports_each_unmet_precondition() {
    let false_condition = |kind: &str, message: &str| condition(kind, "False", "Degraded", message);
    let annotated = |name: &str, value: &str| json!({ "name": "consumers", "generation": 3, "annotations": { name: value } });
    let backup_status =
        json!({ "wanted": { "id": "20261201T020000Z", "instance": "consumers-3" } });
    for (pointer, value, message) in [
        (
            "/status/conditions/0",
            false_condition(
                "Ready",
                "2/3 instances ready; consumers-3: its pod is to be replaced by one as described now",
            ),
            "condition Ready of store consumers is not True: 2/3 instances ready; consumers-3: its pod is to be replaced by one as \
             described now",
        ),
        (
            "/status/conditions/4",
            condition(
                "Resident",
                "Unknown",
                "Unknown",
                "node-3 has no verified region label",
            ),
            "condition Resident of store consumers is not True: node-3 has no verified region label",
        ),
        (
            "/status/conditions/5",
            false_condition("Durable", "too few standbys stream from the primary"),
            "condition Durable of store consumers is not True: too few standbys stream from the primary",
        ),
        (
            "/status/conditions",
            json!([]),
            "store consumers has no Ready condition yet",
        ),
        (
            "/status/conditions/6",
            condition(
                "Certified",
                "True",
                "Rotating",
                "CA 77aa is active; consumers-3 still trusts the previous CA",
            ),
            "a CA rotation is in progress: CA 77aa is active; consumers-3 still trusts the previous CA",
        ),
        (
            "/metadata/generation",
            json!(4),
            "the operator has not yet reconciled the latest change to store consumers",
        ),
        ("/status", Value::Null, "store consumers has no status yet"),
        (
            "/status/instances/2/ready",
            json!(false),
            "instance consumers-3 is not ready",
        ),
        // The instance's last status is from an earlier term.
        (
            "/status/instances/2/term",
            json!(3),
            "instance consumers-3 is not ready",
        ),
        (
            "/status/configuration/syncMembers",
            json!(["consumers-2/v2"]),
            "instance consumers-3 is not a synchronous standby yet",
        ),
        (
            "/metadata",
            annotated("domicile.dev/pause", "true"),
            "reconciliation of store consumers is paused: remove the annotation domicile.dev/pause to allow the drill",
        ),
        (
            "/metadata",
            annotated("domicile.dev/promote", "consumers-2"),
            "the operation requested by annotation domicile.dev/promote=consumers-2 has not finished",
        ),
        (
            "/metadata",
            json!({ "name": "consumers", "deletionTimestamp": "2026-12-01T03:00:00Z" }),
            "store consumers is being deleted",
        ),
        ("/status/rights", json!([]), ""),
    ] {
        let expected: Vec<&str> = [message].into_iter().filter(|s| !s.is_empty()).collect();
        assert_eq!(
            blockers(&store_with(&[(pointer, value)])),
            expected,
            "{pointer}"
        );
    }
    let mut busy = store();
    let status = busy.status.as_mut().unwrap();
    status.backup = serde_json::from_value(backup_status).unwrap();
    status.instances[1].leaving = Some(true);
    assert_eq!(
        blockers(&busy),
        [
            "instance consumers-2 is being removed from the store",
            "instance consumers-3 is taking a base backup"
        ]
    );
}

#[test]
fn urgent_or_unknown_backlog_blocks_start() {
    let blockers_for = |name: &str, ledger: &str, backlog: Value| {
        let workflows = [workflow(name, ledger, &backlog)];
        let context = StartContext {
            workflows: &workflows,
            ..IDLE_CONTEXT
        };
        start_blockers(&store(), &context, at(NOW)).join("; ")
    };
    let soon = || json!({ "open": 7, "nearestDeadline": "2026-12-03T03:03:59Z" });
    let due = "a request of RightsWorkflow people is due at 2026-12-03T03:03:59Z, and drills do not start within 48 hours of a deadline";
    assert_eq!(blockers_for("people", "consumers", soon()), due);
    assert_eq!(blockers_for("people", "other", soon()), "");
    // This workflow erases from the store, although its ledger is in another store.
    assert!(blockers_for("consumers", "other", soon()).starts_with("a request of"));
    let late = json!({ "open": 7, "projectedLate": 2, "nearestDeadline": "2026-12-30T00:00:00Z" });
    assert_eq!(
        blockers_for("people", "consumers", late),
        "2 open requests of RightsWorkflow people are overdue or projected to miss their deadline: see `kubectl domicile explain \
         workflow people`"
    );
    // A previously known backlog may be out of date.
    let mut backlog_unknown = (*workflow("people", "consumers", &json!({ "open": 0 }))).clone();
    backlog_unknown.status.as_mut().unwrap().conditions[0] = serde_json::from_value(condition(
        "BacklogKnown",
        "False",
        "LedgerUnreachable",
        "the ledger doesn't answer",
    ))
    .unwrap();
    let context = StartContext {
        workflows: &[Arc::new(backlog_unknown)],
        ..IDLE_CONTEXT
    };
    assert_eq!(
        start_blockers(&store(), &context, at(NOW)),
        ["the request backlog of RightsWorkflow people is unknown: the ledger doesn't answer"]
    );
}

#[test]
fn leftovers_of_other_runs_block_start() {
    let mut used = store();
    let status = used.status.as_mut().unwrap();
    status.drills = vec!["drill-00000001".into()];
    status.instances[0].drills = vec!["drill-00000001".into(), "drill-00000002".into()];
    // A former primary's list of drills is stale.
    status.instances[1].drills = vec!["drill-00000009".into()];
    let leftover_runs = ["drill-00000003".to_owned()];
    let context = StartContext {
        run: Some("drill-00000001"),
        leftover_runs: &leftover_runs,
        restore_test_running: true,
        ..IDLE_CONTEXT
    };
    assert_eq!(
        start_blockers(&used, &context, at(NOW)),
        [
            "a restore test is in progress",
            "resources of the earlier drill run drill-00000002 have not been removed yet",
            "resources of the earlier drill run drill-00000003 have not been removed yet",
        ]
    );
}

#[test]
fn excluded_days_block_start() {
    let sales = [DayRange {
        from: "2026-11-27".into(),
        to: "2026-12-01".into(),
    }];
    let context = StartContext {
        except: &sales,
        ..IDLE_CONTEXT
    };
    let message = "spec.except does not allow drills from 2026-11-27 to 2026-12-01";
    assert_eq!(
        start_blockers(&store(), &context, at("2026-12-01T23:59:59Z")),
        [message]
    );
    assert_eq!(
        start_blockers(&store(), &context, at("2026-12-02T00:00:00Z")),
        [""; 0]
    );
}

#[test]
fn zone_fault_requires_primary_in_that_zone() {
    let zone_fault = |zone: &str| DrillFault {
        kind: FaultKind::ZoneLost,
        zone: Some(zone.to_owned()),
        ..DrillFault::default()
    };
    let blockers_for = |fault: &DrillFault| {
        start_blockers(
            &store(),
            &StartContext {
                fault,
                ..IDLE_CONTEXT
            },
            at(NOW),
        )
    };
    assert_eq!(blockers_for(&zone_fault("us-west-1")), [""; 0]);
    assert_eq!(
        blockers_for(&zone_fault("us-west-2")),
        ["spec.fault targets us-west-2, but primary consumers-1 is in us-west-1"]
    );
}
