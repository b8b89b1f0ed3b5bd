//! Tests the evaluation of a drill's synthetic erasure requests.

use domicile_api::FailoverDrillSpec;
use domicile_api::drill_progress::{ClientPhase, Progress};
use domicile_api::failover_drill::{DrillExpectation, RequestsMeasured};
use jiff::SignedDuration;

use super::*;
use crate::drill::spike::{is_over, miscounted, success, too_late};

fn client(change: impl FnOnce(&mut RequestsMeasured)) -> Progress {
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
fn a_drill_waits_until_everybody_is_erased_but_not_for_ever() {
    let drill = |workflow: Value| -> FailoverDrillSpec {
        let expect = json!({ "requestsDoneMinutes": 2 });
        let spec =
            json!({ "storeRef": { "name": "s" }, "workflowRef": workflow, "expect": expect });
        serde_json::from_value(spec).unwrap()
    };
    let with = drill(json!({ "name": "consumers" }));
    let begin = at(NOW);
    let after = |seconds| begin + SignedDuration::from_secs(seconds);
    let open = client(|r| r.done_seconds = None);
    assert!(!is_over(&with, &open, begin, after(119)));
    assert!(is_over(&with, &open, begin, after(120)));
    assert!(is_over(&with, &client(|_| {}), begin, after(100)));
    assert!(!is_over(&with, &Progress::default(), begin, after(100)));
    assert!(is_over(
        &drill(Value::Null),
        &Progress::default(),
        begin,
        begin
    ));
}

#[test]
fn whatever_went_wrong_is_named() {
    assert!(miscounted(&client(|_| {})).is_empty());
    let wrong = client(|r| (r.lost, r.doubled, r.left) = (1, 2, 3));
    assert_eq!(
        miscounted(&wrong),
        [
            "1 of 1000 accepted requests were lost",
            "2 of 1000 accepted requests were duplicated",
            "3 synthetic data subjects were not erased, although their requests were closed",
        ]
    );
    let still = Progress {
        phase: ClientPhase::Checking,
        ..wrong
    };
    assert!(miscounted(&still).is_empty(), "the check has not finished");
    let expect = DrillExpectation {
        requests_done_minutes: 2,
        ..DrillExpectation::default()
    };
    assert_eq!(too_late(&expect, &Progress::default()), None);
    assert_eq!(too_late(&expect, &client(|_| {})), None);
    assert!(too_late(&expect, &client(|r| r.done_seconds = Some(121))).is_some());
    let open = client(|r| (r.open, r.done_seconds) = (40, None));
    let why = too_late(&expect, &open).unwrap();
    assert!(
        why.contains("40 of 1000 accepted requests are still open"),
        "{why}"
    );
    assert_eq!(success(&open), None);
    assert!(success(&client(|_| {})).unwrap().contains("within 90 s"));
}
