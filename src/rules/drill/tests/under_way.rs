//! Tests when a running drill is aborted, and when its failover is complete.

use domicile_api::FailoverDrillSpec;
use domicile_api::drill_progress::{ClientPhase, Progress, Second};
use domicile_api::failover_drill::FaultKind;
use jiff::SignedDuration;

use super::*;
use crate::drill::{Broken, During, RunEnd, is_over, must_end};

fn drill() -> FailoverDrillSpec {
    serde_json::from_value(json!({ "storeRef": { "name": "consumers" } })).unwrap()
}

/// Returns the progress of a client that has committed at the requested rate for the last `seconds`
/// seconds.
fn steady(seconds: usize) -> Progress {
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
fn killed<'a>(
    drill: &'a FailoverDrillSpec,
    store: &'a PrivacyDataStore,
    client: &'a Progress,
    seconds_ago: i64,
) -> During<'a> {
    let now = at(NOW);
    During {
        drill,
        store,
        workflows: &[],
        since: now - SignedDuration::from_secs(seconds_ago + 30),
        broken: Some(Broken {
            primary: "consumers-1",
            at: now - SignedDuration::from_secs(seconds_ago),
        }),
        client,
        unheard: SignedDuration::from_millis(250),
        now,
    }
}

fn edited(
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
fn a_failover_is_over_when_all_are_back_and_commits_flow() {
    let (drill, client, after) = (drill(), steady(10), taken_over());
    assert!(is_over(&killed(&drill, &after, &client, 11)));
    assert!(!is_over(&killed(&drill, &after, &client, 10)), "too soon");
    let before = store();
    assert!(
        !is_over(&killed(&drill, &before, &client, 60)),
        "the same primary"
    );
    let not_yet = edited(taken_over(), 0, false, "waits to stream from consumers-2");
    assert!(!is_over(&killed(&drill, &not_yet, &client, 60)));
    // The killed primary's last status is still present.
    let mut stale = taken_over();
    stale.status.as_mut().unwrap().instances[0] = store().status.unwrap().instances[0].clone();
    assert!(!is_over(&killed(&drill, &stale, &client, 60)));
    let short = steady(9);
    assert!(!is_over(&killed(&drill, &after, &short, 60)));
    let mut failing = steady(10);
    failing.seconds[4].failed = 1;
    assert!(!is_over(&killed(&drill, &after, &failing, 60)));
    let mut slow = steady(10);
    for second in &mut slow.seconds {
        second.acknowledged = 9;
    }
    assert!(!is_over(&killed(&drill, &after, &slow, 60)));
    let whole = During {
        broken: None,
        ..killed(&drill, &after, &client, 60)
    };
    assert!(!is_over(&whole), "no fault was injected");
}

#[test]
fn what_every_failover_brings_ends_no_drill() {
    let drill = drill();
    let mut client = steady(3);
    client.silent_millis = Some(29_999);
    // The standbys are connecting to the new primary, and the old primary is starting.
    let mut turmoil = edited(taken_over(), 2, false, "waits to stream from consumers-2");
    turmoil = edited(turmoil, 0, false, "PostgreSQL recovers");
    assert_eq!(must_end(&killed(&drill, &turmoil, &client, 59)), None);
    let slow = edited(taken_over(), 0, false, "fetches the primary's data");
    assert_eq!(must_end(&killed(&drill, &slow, &steady(10), 599)), None);
    // The client does not commit while it checks for lost commits.
    client.phase = ClientPhase::Checking;
    client.silent_millis = Some(300_000);
    assert_eq!(must_end(&killed(&drill, &taken_over(), &client, 400)), None);
}

#[test]
fn a_store_that_doesnt_come_back_ends_it() {
    let mut drill = drill();
    let mut client = steady(3);
    client.silent_millis = Some(30_000);
    let after = taken_over();
    assert_eq!(
        must_end(&killed(&drill, &after, &client, 31)),
        Some(RunEnd::NoWrites)
    );
    drill.expect.writes_again_seconds = 60;
    assert_eq!(must_end(&killed(&drill, &after, &client, 31)), None);
    let client = steady(10);
    let survived = |words: &str| Some(RunEnd::NotSurvived(words.to_owned()));
    assert_eq!(
        must_end(&killed(&drill, &store(), &client, 60)),
        survived("no standby replaced consumers-1 as primary within 1 minute of the fault")
    );
    let gone = edited(taken_over(), 0, false, "fetches the primary's data");
    assert_eq!(
        must_end(&killed(&drill, &gone, &client, 600)),
        survived(
            "instance consumers-1 has not recovered 10 minutes after the fault: fetches the primary's data"
        )
    );
}

#[test]
fn harm_that_the_drill_didnt_mean_ends_it() {
    let (drill, client) = (drill(), steady(10));
    let crossed = |words: &str| Some(RunEnd::LimitCrossed(words.to_owned()));
    let other = edited(taken_over(), 2, false, "no space left");
    let words =
        "instance consumers-3 is not ready, although the fault did not target it: no space left";
    assert_eq!(must_end(&killed(&drill, &other, &client, 59)), None);
    assert_eq!(
        must_end(&killed(&drill, &other, &client, 60)),
        crossed(words)
    );
    let mut failed = other;
    failed.status.as_mut().unwrap().instances[2].role =
        Some(domicile_api::privacy_data_store::InstanceRole::Failed);
    assert_eq!(
        must_end(&killed(&drill, &failed, &client, 1)),
        crossed(words)
    );
    let moved = condition(
        "Resident",
        "False",
        "Outside",
        "consumers-3 runs in eu-central",
    );
    let moved = with(&[("/status/conditions/4", moved)]);
    assert_eq!(
        must_end(&killed(&drill, &moved, &client, 1)),
        crossed("residency violation: consumers-3 runs in eu-central")
    );
    let all = [workflow(
        "people",
        "consumers",
        &json!({ "open": 7, "projectedLate": 1 }),
    )];
    let after = taken_over();
    let late = During {
        workflows: &all,
        ..killed(&drill, &after, &client, 1)
    };
    assert_eq!(
        must_end(&late),
        crossed("requests of RightsWorkflow people are projected to miss their deadline")
    );
    let away = edited(store(), 1, false, "is stopping");
    let before = During {
        broken: None,
        ..killed(&drill, &away, &client, 0)
    };
    assert_eq!(
        must_end(&before),
        crossed("instance consumers-2 became unready before the fault was injected: is stopping")
    );
}

#[test]
fn a_client_that_doesnt_measure_ends_it() {
    let (drill, store) = (drill(), store());
    let failed = |words: &str| Some(RunEnd::NotMeasured(words.to_owned()));
    let mut client = steady(10);
    let silent = During {
        unheard: SignedDuration::from_secs(10),
        ..killed(&drill, &store, &client, 1)
    };
    assert_eq!(
        must_end(&silent),
        failed("the drill client has not responded for 10 s")
    );
    client.phase = ClientPhase::Rising;
    let rises = During {
        broken: None,
        ..killed(&drill, &store, &client, 209)
    };
    assert_eq!(must_end(&rises), None);
    let rises = During {
        broken: None,
        ..killed(&drill, &store, &client, 210)
    };
    assert_eq!(
        must_end(&rises),
        failed("the drill client did not reach 20 commits per second within 4 minutes")
    );
    client.phase = ClientPhase::Failed;
    client.trouble = Some("the store has no connection left".to_owned());
    assert_eq!(
        must_end(&killed(&drill, &store, &client, 1)),
        failed("the drill client failed: the store has no connection left")
    );
}

#[test]
fn what_stands_still_is_waited_for_until_that_is_over() {
    let mut drill = drill();
    drill.fault.kind = FaultKind::RegionLost;
    drill.fault.seconds = Some(120);
    let client = steady(10);
    assert!(!is_over(&killed(&drill, &taken_over(), &client, 119)));
    assert!(is_over(&killed(&drill, &taken_over(), &client, 120)));
    // The fault also targets the other instance in the region.
    let mut lost = edited(taken_over(), 0, false, "stands still");
    lost.status.as_mut().unwrap().instances[2].region = Some("us-west".to_owned());
    let lost = edited(lost, 2, false, "stands still");
    assert_eq!(must_end(&killed(&drill, &lost, &client, 719)), None);
    assert_eq!(
        must_end(&killed(&drill, &lost, &client, 720)),
        Some(RunEnd::NotSurvived(
            "instance consumers-1 has not recovered 12 minutes after the fault: stands still"
                .to_owned()
        ))
    );
}
