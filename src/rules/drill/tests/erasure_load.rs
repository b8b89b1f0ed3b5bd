//! Tests the evaluation of a drill's synthetic erasure requests.

use domicile_api::FailoverDrillSpec;
use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::failover_drill::{DrillExpectation, RequestsMeasured};
use jiff::SignedDuration;

use super::*;
use crate::drill::erasure_load::{
    integrity_failures, is_finished, success_suffix, timeout_failure,
};

fn progress_with(change: impl FnOnce(&mut RequestsMeasured)) -> Progress {
    let mut requests = RequestsMeasured {
        accepted: 1000,
        done_seconds: Some(90),
        ..RequestsMeasured::default()
    };
    change(&mut requests);
    Progress {
        phase: ClientPhase::Done,
        requests: Some(requests),
        ..Progress::default()
    }
}

#[test]
fn waits_for_erasures_until_time_limit() {
    let drill = |workflow: Value| -> FailoverDrillSpec {
        let expect = json!({ "requestsDoneMinutes": 2 });
        let spec =
            json!({ "storeRef": { "name": "s" }, "workflowRef": workflow, "expect": expect });
        serde_json::from_value(spec).unwrap()
    };
    let with_workflow = drill(json!({ "name": "consumers" }));
    let start = at(NOW);
    let after = |seconds| start + SignedDuration::from_secs(seconds);
    let open = progress_with(|r| r.done_seconds = None);
    assert!(!is_finished(&with_workflow, &open, start, after(119)));
    assert!(is_finished(&with_workflow, &open, start, after(120)));
    assert!(is_finished(
        &with_workflow,
        &progress_with(|_| {}),
        start,
        after(100)
    ));
    assert!(!is_finished(
        &with_workflow,
        &Progress::default(),
        start,
        after(100)
    ));
    assert!(is_finished(
        &drill(Value::Null),
        &Progress::default(),
        start,
        start
    ));
}

#[test]
fn reports_lost_duplicated_and_late_requests() {
    assert!(integrity_failures(&progress_with(|_| {})).is_empty());
    let failed = progress_with(|r| (r.lost, r.doubled, r.left) = (1, 2, 3));
    assert_eq!(
        integrity_failures(&failed),
        [
            "1 of 1000 accepted requests were lost",
            "2 of 1000 accepted requests were duplicated",
            "3 synthetic data subjects were not erased, although their requests were closed",
        ]
    );
    let checking = Progress {
        phase: ClientPhase::Checking,
        ..failed
    };
    assert!(
        integrity_failures(&checking).is_empty(),
        "the check has not finished"
    );
    let expect = DrillExpectation {
        requests_done_minutes: 2,
        ..DrillExpectation::default()
    };
    assert_eq!(timeout_failure(&expect, &Progress::default()), None);
    assert_eq!(timeout_failure(&expect, &progress_with(|_| {})), None);
    assert!(timeout_failure(&expect, &progress_with(|r| r.done_seconds = Some(121))).is_some());
    let open = progress_with(|r| (r.open, r.done_seconds) = (40, None));
    let message = timeout_failure(&expect, &open).unwrap();
    assert!(
        message.contains("40 of 1000 accepted requests are still open"),
        "{message}"
    );
    assert_eq!(success_suffix(&open), None);
    assert!(
        success_suffix(&progress_with(|_| {}))
            .unwrap()
            .contains("within 90 s")
    );
}
