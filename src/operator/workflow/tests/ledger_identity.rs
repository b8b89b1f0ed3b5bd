//! Tests that legal holds are not lost together with a workflow or its ledger.

use kube::ResourceExt;
use serde_json::json;

use super::fake_cluster::FakeCluster;
use super::{cluster_with_requests, workflow_config};
use domicile_api::conditions::{READY, reasons};
use domicile_api::labels;

fn initialize_ledger_store(cluster: &mut FakeCluster, system_identifier: &str) {
    let name = cluster.observed.workflow.spec.ledger_ref.name.clone();
    cluster.update_store(&name, |store| {
        store.status.get_or_insert_default().system_identifier = Some(system_identifier.into());
    });
    cluster.settle();
}

#[test]
fn another_ledger_suspends_erasures_until_the_loss_is_accepted() {
    let is_accepted = |cluster: &FakeCluster| {
        workflow_config(cluster)
            .ledger_replacement
            .map(|r| r.accepted)
    };
    let mut cluster = cluster_with_requests(1);
    initialize_ledger_store(&mut cluster, "1");
    assert_eq!(is_accepted(&cluster), None);

    initialize_ledger_store(&mut cluster, "2");
    for (confirmation, expected) in [("true", false), ("1", true)] {
        cluster.update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::ACCEPT_LOST_LEDGER.into(), confirmation.into());
        });
        cluster.settle();
        assert_eq!(is_accepted(&cluster), Some(expected));
        assert_eq!(
            cluster.condition(READY).1 == reasons::LEDGER_REPLACED,
            !expected
        );
    }
}

#[test]
fn legal_hold_blocks_the_deletion_of_its_workflow() {
    let mut cluster = cluster_with_requests(0);
    cluster.ledger.last_active_hold_at = Some(jiff::Timestamp::UNIX_EPOCH);
    cluster.tick();
    cluster.settle();
    cluster.delete_workflow();
    assert_eq!(cluster.planned_steps(), [""; 0]);
}

#[test]
fn ledger_that_loses_a_hold_suspends_erasures_until_the_loss_is_accepted() {
    let mut cluster = cluster_with_requests(1);
    initialize_ledger_store(&mut cluster, "1");
    let is_suspended_with = |cluster: &mut FakeCluster, last, last_active| {
        let at = |second: Option<i64>| second.map(|s| jiff::Timestamp::from_second(s).unwrap());
        (
            cluster.ledger.last_hold_at,
            cluster.ledger.last_active_hold_at,
        ) = (at(last), at(last_active));
        cluster.tick();
        cluster.settle();
        let is_suspended = workflow_config(cluster)
            .ledger_replacement
            .is_some_and(|r| !r.accepted);
        assert_eq!(
            cluster.condition(READY).1 == reasons::LEDGER_REPLACED,
            is_suspended
        );
        is_suspended
    };
    // A hold is placed, is released and expires. The next one is lost, and another is placed.
    let states = [
        (Some(1), Some(1)),
        (Some(1), None),
        (None, None),
        (Some(2), Some(2)),
        (None, None),
        (Some(3), Some(3)),
    ];
    let suspended = states.map(|(last, active)| is_suspended_with(&mut cluster, last, active));
    assert_eq!(suspended, [false, false, false, false, true, true]);

    cluster.update_workflow(|w| {
        w.annotations_mut().insert(
            labels::ACCEPT_LOST_LEDGER.into(),
            "1970-01-01T00:00:02Z".into(),
        );
    });
    assert!(!is_suspended_with(&mut cluster, Some(3), Some(3)));
    assert!(is_suspended_with(&mut cluster, Some(2), Some(2)));
}

#[test]
fn returning_from_another_ledger_that_has_data_needs_a_confirmation_too() {
    let mut cluster = cluster_with_requests(1);
    for system_identifier in ["1", "2", "1"] {
        initialize_ledger_store(&mut cluster, system_identifier);
    }
    assert_eq!(cluster.condition(READY).1, reasons::LEDGER_REPLACED);
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::ACCEPT_LOST_LEDGER.into(), "2".into());
    });
    cluster.settle();
    assert!(
        workflow_config(&cluster)
            .ledger_replacement
            .unwrap()
            .accepted
    );
}

#[test]
fn renamed_workflow_suspends_erasures_until_each_loss_is_accepted() {
    let mut cluster = cluster_with_requests(1);
    let store = cluster.observed.workflow.spec.ledger_ref.name.clone();
    let delete = |cluster: &mut FakeCluster, name: &str, store: &str, predecessors| {
        let record = json!({"store": store, "systemIdentifier": "1", "predecessors": predecessors});
        let deleted = &mut cluster.observed.deleted_workflows;
        deleted.insert(name.into(), serde_json::from_value(record).unwrap());
    };
    let is_suspended_after = |cluster: &mut FakeCluster, confirmation: &str| {
        cluster.update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::ACCEPT_LOST_LEDGER.into(), confirmation.into());
        });
        cluster.settle();
        let is_suspended = !workflow_config(cluster)
            .ledger_replacement
            .unwrap()
            .accepted;
        assert_eq!(
            cluster.condition(READY).1 == reasons::LEDGER_REPLACED,
            is_suspended
        );
        is_suspended
    };
    delete(&mut cluster, "first", &store, json!({}));
    delete(&mut cluster, "second", &store, json!({}));
    delete(&mut cluster, "unrelated", "another-store", json!({}));
    initialize_ledger_store(&mut cluster, "1");
    let suspended = ["true", "first", "second"].map(|c| is_suspended_after(&mut cluster, c));
    assert_eq!(suspended, [true, true, false]);

    delete(&mut cluster, "neighbor", &store, json!({}));
    assert!(!is_suspended_after(&mut cluster, ""));
    delete(
        &mut cluster,
        "stand-in",
        &store,
        json!({"consumers": false}),
    );
    assert!(is_suspended_after(&mut cluster, ""));
    assert!(!is_suspended_after(&mut cluster, "stand-in"));
}
