//! Tests the preconditions for starting a drill.

use domicile_api::failover_drill::{DayRange, DrillFault, FaultKind};

use super::*;
use crate::drill::{Surroundings, to_begin};

const QUIET: Surroundings<'_> = Surroundings {
    workflows: &[],
    except: &[],
    fault: &DrillFault {
        kind: FaultKind::PodKilled,
        seconds: None,
        zone: None,
        region: None,
    },
    run: None,
    left_over: &[],
    test_restore: false,
};

fn missing(store: &PrivacyDataStore) -> Vec<String> {
    to_begin(store, &QUIET, at(NOW))
}

#[test]
fn a_store_that_is_whole_may_be_broken() {
    let idle = workflow("consumers", "consumers", &json!({ "open": 0 }));
    let busy = json!({ "open": 7, "nearestDeadline": "2026-12-03T03:04:00Z" });
    let busy = workflow("people", "consumers", &busy);
    let around = Surroundings {
        workflows: &[idle, busy],
        ..QUIET
    };
    assert_eq!(to_begin(&store(), &around, at(NOW)), [""; 0]);
    assert_eq!(missing(&of_two("Preferred")), [""; 0]);
    assert_eq!(missing(&taken_over()), [""; 0]);
}

#[test]
fn each_thing_that_is_missing_is_said() {
    let not = |kind: &str, message: &str| condition(kind, "False", "Degraded", message);
    let annotated = |name: &str, value: &str| json!({ "name": "consumers", "generation": 3, "annotations": { name: value } });
    let wanted = json!({ "wanted": { "id": "20261201T020000Z", "instance": "consumers-3" } });
    for (pointer, value, said) in [
        (
            "/status/conditions/0",
            not(
                "Ready",
                "2/3 instances ready; consumers-3: its pod is to be replaced by one as described now",
            ),
            "condition Ready of store consumers is not True: 2/3 instances ready; consumers-3: its pod is to be replaced by one as \
             described now",
        ),
        (
            "/status/conditions/4",
            condition("Resident", "Unknown", "Unknown", "node-3 carries no stamp"),
            "condition Resident of store consumers is not True: node-3 carries no stamp",
        ),
        (
            "/status/conditions/5",
            not("Durable", "too few standbys stream from the primary"),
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
                "authority 77aa signs; a former one is still trusted by consumers-3",
            ),
            "a CA rotation is in progress: authority 77aa signs; a former one is still trusted by consumers-3",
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
        let expected: Vec<&str> = [said].into_iter().filter(|s| !s.is_empty()).collect();
        assert_eq!(missing(&with(&[(pointer, value)])), expected, "{pointer}");
    }
    let mut busy = store();
    let status = busy.status.as_mut().unwrap();
    status.backup = serde_json::from_value(wanted).unwrap();
    status.instances[1].leaving = Some(true);
    assert_eq!(
        missing(&busy),
        [
            "instance consumers-2 is being removed from the store",
            "instance consumers-3 is taking a base backup"
        ]
    );
}

#[test]
fn people_who_must_be_answered_come_first() {
    let said = |name: &str, ledger: &str, backlog: Value| {
        let all = [workflow(name, ledger, &backlog)];
        let around = Surroundings {
            workflows: &all,
            ..QUIET
        };
        to_begin(&store(), &around, at(NOW)).join("; ")
    };
    let soon = || json!({ "open": 7, "nearestDeadline": "2026-12-03T03:03:59Z" });
    let due = "a request of RightsWorkflow people is due at 2026-12-03T03:03:59Z, and drills do not start within 48 hours of a deadline";
    assert_eq!(said("people", "consumers", soon()), due);
    assert_eq!(said("people", "other", soon()), "");
    // This workflow erases from the store, although its ledger is in another store.
    assert!(said("consumers", "other", soon()).starts_with("a request of"));
    let late = json!({ "open": 7, "projectedLate": 2, "nearestDeadline": "2026-12-30T00:00:00Z" });
    assert_eq!(
        said("people", "consumers", late),
        "2 open requests of RightsWorkflow people are overdue or projected to miss their deadline: see `kubectl domicile explain \
         workflow people`"
    );
    // A previously known backlog may be out of date.
    let mut silent = (*workflow("people", "consumers", &json!({ "open": 0 }))).clone();
    silent.status.as_mut().unwrap().conditions[0] = serde_json::from_value(condition(
        "BacklogKnown",
        "False",
        "LedgerUnreachable",
        "the ledger doesn't answer",
    ))
    .unwrap();
    let around = Surroundings {
        workflows: &[Arc::new(silent)],
        ..QUIET
    };
    assert_eq!(
        to_begin(&store(), &around, at(NOW)),
        ["the request backlog of RightsWorkflow people is unknown: the ledger doesn't answer"]
    );
}

#[test]
fn nothing_may_be_left_of_another_drill_but_of_ones_own() {
    let mut used = store();
    let status = used.status.as_mut().unwrap();
    status.drills = vec!["drill-00000001".into()];
    status.instances[0].drills = vec!["drill-00000001".into(), "drill-00000002".into()];
    // A former primary's list of drills is stale.
    status.instances[1].drills = vec!["drill-00000009".into()];
    let left_over = ["drill-00000003".to_owned()];
    let around = Surroundings {
        run: Some("drill-00000001"),
        left_over: &left_over,
        test_restore: true,
        ..QUIET
    };
    assert_eq!(
        to_begin(&used, &around, at(NOW)),
        [
            "a restore test is in progress",
            "resources of the earlier drill run drill-00000002 have not been removed yet",
            "resources of the earlier drill run drill-00000003 have not been removed yet",
        ]
    );
}

#[test]
fn none_begins_on_days_that_are_excepted() {
    let sales = [DayRange {
        from: "2026-11-27".into(),
        to: "2026-12-01".into(),
    }];
    let around = Surroundings {
        except: &sales,
        ..QUIET
    };
    let words = "spec.except does not allow drills from 2026-11-27 to 2026-12-01";
    assert_eq!(
        to_begin(&store(), &around, at("2026-12-01T23:59:59Z")),
        [words]
    );
    assert_eq!(
        to_begin(&store(), &around, at("2026-12-02T00:00:00Z")),
        [""; 0]
    );
}

#[test]
fn a_place_is_lost_only_while_the_primary_is_there() {
    let lost = |zone: &str| DrillFault {
        kind: FaultKind::ZoneLost,
        zone: Some(zone.to_owned()),
        ..DrillFault::default()
    };
    let of = |fault: &DrillFault| to_begin(&store(), &Surroundings { fault, ..QUIET }, at(NOW));
    assert_eq!(of(&lost("us-west-1")), [""; 0]);
    assert_eq!(
        of(&lost("us-west-2")),
        ["spec.fault targets us-west-2, but primary consumers-1 is in us-west-1"]
    );
}
