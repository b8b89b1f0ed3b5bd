//! Tests when a running drill is aborted, and when its failover is complete.

use domicile_api::FailoverDrillSpec;
use domicile_api::drill_progress::{ClientPhase, Progress, Second};
use domicile_api::failover_drill::FaultKind;
use jiff::SignedDuration;

use super::*;
use crate::drill::{InjectedFault, RunEnd, RunSnapshot, abort_reason, is_failover_complete};

fn drill() -> FailoverDrillSpec {
    serde_json::from_value(json!({ "storeRef": { "name": "consumers" } })).unwrap()
}

/// Returns the progress of a client that has committed at the requested rate for the last `seconds`
/// seconds.
fn steady_progress(seconds: usize) -> Progress {
    let seconds = vec![
        Second {
            acknowledged: 20,
            slowest_millis: 9,
            failed: 0
        };
        seconds
    ];
    Progress {
        phase: ClientPhase::Steady,
        silent_millis: Some(40),
        seconds,
        ..Progress::default()
    }
}

/// Returns a run whose primary was killed `seconds_ago` seconds ago.
fn run_after_kill<'a>(
    drill: &'a FailoverDrillSpec,
    store: &'a PrivacyDataStore,
    progress: &'a Progress,
    seconds_ago: i64,
) -> RunSnapshot<'a> {
    let now = at(NOW);
    RunSnapshot {
        drill,
        store,
        workflows: &[],
        client_started_at: now - SignedDuration::from_secs(seconds_ago + 30),
        injected: Some(InjectedFault {
            primary: "consumers-1",
            at: now - SignedDuration::from_secs(seconds_ago),
        }),
        progress,
        progress_age: SignedDuration::from_millis(250),
        now,
    }
}

fn with_instance_status(
    mut store: PrivacyDataStore,
    instance: usize,
    ready: bool,
    message: &str,
) -> PrivacyDataStore {
    let entry = &mut store.status.as_mut().unwrap().instances[instance];
    entry.ready = Some(ready);
    entry.message = Some(message.to_owned());
    store
}

#[test]
fn failover_completes_when_all_ready_and_commits_flow() {
    let (drill, progress, after) = (drill(), steady_progress(10), store_after_failover());
    assert!(is_failover_complete(&run_after_kill(
        &drill, &after, &progress, 11
    )));
    assert!(
        !is_failover_complete(&run_after_kill(&drill, &after, &progress, 10)),
        "too soon"
    );
    let before = store();
    assert!(
        !is_failover_complete(&run_after_kill(&drill, &before, &progress, 60)),
        "the same primary"
    );
    let not_yet = with_instance_status(
        store_after_failover(),
        0,
        false,
        "waits to stream from consumers-2",
    );
    assert!(!is_failover_complete(&run_after_kill(
        &drill, &not_yet, &progress, 60
    )));
    // The killed primary's last status is still present.
    let mut stale = store_after_failover();
    stale.status.as_mut().unwrap().instances[0] = store().status.unwrap().instances[0].clone();
    assert!(!is_failover_complete(&run_after_kill(
        &drill, &stale, &progress, 60
    )));
    let short = steady_progress(9);
    assert!(!is_failover_complete(&run_after_kill(
        &drill, &after, &short, 60
    )));
    let mut failing = steady_progress(10);
    failing.seconds[4].failed = 1;
    assert!(!is_failover_complete(&run_after_kill(
        &drill, &after, &failing, 60
    )));
    let mut slow = steady_progress(10);
    for second in &mut slow.seconds {
        second.acknowledged = 9;
    }
    assert!(!is_failover_complete(&run_after_kill(
        &drill, &after, &slow, 60
    )));
    let before_fault = RunSnapshot {
        injected: None,
        ..run_after_kill(&drill, &after, &progress, 60)
    };
    assert!(
        !is_failover_complete(&before_fault),
        "no fault was injected"
    );
}

#[test]
fn normal_failover_symptoms_do_not_abort() {
    let drill = drill();
    let mut progress = steady_progress(3);
    progress.silent_millis = Some(29_999);
    // The standbys are connecting to the new primary, and the old primary is starting.
    let mut recovering = with_instance_status(
        store_after_failover(),
        2,
        false,
        "waits to stream from consumers-2",
    );
    recovering = with_instance_status(recovering, 0, false, "PostgreSQL recovers");
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &recovering, &progress, 59)),
        None
    );
    let slow = with_instance_status(
        store_after_failover(),
        0,
        false,
        "fetches the primary's data",
    );
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &slow, &steady_progress(10), 599)),
        None
    );
}

#[test]
fn aborts_if_store_does_not_recover() {
    let mut drill = drill();
    let mut progress = steady_progress(3);
    progress.silent_millis = Some(30_000);
    let after = store_after_failover();
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &after, &progress, 31)),
        Some(RunEnd::WriteOutage)
    );
    drill.expect.writes_again_seconds = 60;
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &after, &progress, 31)),
        None
    );
    let progress = steady_progress(10);
    let not_survived = |message: &str| Some(RunEnd::NotSurvived(message.to_owned()));
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &store(), &progress, 60)),
        not_survived("no standby replaced consumers-1 as primary within 1 minute of the fault")
    );
    let unrecovered = with_instance_status(
        store_after_failover(),
        0,
        false,
        "fetches the primary's data",
    );
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &unrecovered, &progress, 600)),
        not_survived(
            "instance consumers-1 has not recovered 10 minutes after the fault: fetches the primary's data"
        )
    );
}

#[test]
fn aborts_on_unintended_impact() {
    let (drill, progress) = (drill(), steady_progress(10));
    let crossed = |message: &str| Some(RunEnd::SafetyLimit(message.to_owned()));
    let other = with_instance_status(store_after_failover(), 2, false, "no space left");
    let message =
        "instance consumers-3 is not ready, although the fault did not target it: no space left";
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &other, &progress, 59)),
        None
    );
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &other, &progress, 60)),
        crossed(message)
    );
    let mut failed = other;
    failed.status.as_mut().unwrap().instances[2].role =
        Some(domicile_api::privacy_data_store::InstanceRole::Failed);
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &failed, &progress, 1)),
        crossed(message)
    );
    let moved = condition(
        "Resident",
        "False",
        "Outside",
        "consumers-3 runs in eu-central",
    );
    let moved = store_with(&[("/status/conditions/4", moved)]);
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &moved, &progress, 1)),
        crossed("residency violation: consumers-3 runs in eu-central")
    );
    let workflows = [workflow(
        "people",
        "consumers",
        &json!({ "open": 7, "projectedLate": 1 }),
    )];
    let after = store_after_failover();
    let late = RunSnapshot {
        workflows: &workflows,
        ..run_after_kill(&drill, &after, &progress, 1)
    };
    assert_eq!(
        abort_reason(&late),
        crossed("requests of RightsWorkflow people are projected to miss their deadline")
    );
    let unready = with_instance_status(store(), 1, false, "is stopping");
    let before = RunSnapshot {
        injected: None,
        ..run_after_kill(&drill, &unready, &progress, 0)
    };
    assert_eq!(
        abort_reason(&before),
        crossed("instance consumers-2 became unready before the fault was injected: is stopping")
    );
}

#[test]
fn aborts_if_client_cannot_measure() {
    let (drill, store) = (drill(), store());
    let failed = |message: &str| Some(RunEnd::MeasurementFailed(message.to_owned()));
    let mut progress = steady_progress(10);
    let silent = RunSnapshot {
        progress_age: SignedDuration::from_secs(10),
        ..run_after_kill(&drill, &store, &progress, 1)
    };
    assert_eq!(
        abort_reason(&silent),
        failed("the drill client has not responded for 10 s")
    );
    progress.phase = ClientPhase::Rising;
    let ramping_up = RunSnapshot {
        injected: None,
        ..run_after_kill(&drill, &store, &progress, 209)
    };
    assert_eq!(abort_reason(&ramping_up), None);
    let ramping_up = RunSnapshot {
        injected: None,
        ..run_after_kill(&drill, &store, &progress, 210)
    };
    assert_eq!(
        abort_reason(&ramping_up),
        failed("the drill client did not reach 20 commits per second within 4 minutes")
    );
    for stopped in [ClientPhase::Checking, ClientPhase::Done] {
        progress.phase = stopped;
        assert_eq!(
            abort_reason(&run_after_kill(&drill, &store, &progress, 1)),
            failed(
                "the drill client stopped its load, because it received no heartbeat from the \
                 operator for 5 s; check the CPU load of their nodes, and the network between them"
            )
        );
    }
    progress.phase = ClientPhase::Failed;
    progress.trouble = Some("the store has no connection left".to_owned());
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &store, &progress, 1)),
        failed("the drill client failed: the store has no connection left")
    );
}

#[test]
fn waits_for_duration_of_freeze() {
    let mut drill = drill();
    drill.fault.kind = FaultKind::RegionLost;
    drill.fault.seconds = Some(120);
    let progress = steady_progress(10);
    assert!(!is_failover_complete(&run_after_kill(
        &drill,
        &store_after_failover(),
        &progress,
        119
    )));
    assert!(is_failover_complete(&run_after_kill(
        &drill,
        &store_after_failover(),
        &progress,
        120
    )));
    // The fault also targets the other instance in the region.
    let mut lost = with_instance_status(store_after_failover(), 0, false, "suspended");
    lost.status.as_mut().unwrap().instances[2].region = Some("us-west".to_owned());
    let lost = with_instance_status(lost, 2, false, "suspended");
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &lost, &progress, 719)),
        None
    );
    assert_eq!(
        abort_reason(&run_after_kill(&drill, &lost, &progress, 720)),
        Some(RunEnd::NotSurvived(
            "instance consumers-1 has not recovered 12 minutes after the fault: suspended"
                .to_owned()
        ))
    );
}
