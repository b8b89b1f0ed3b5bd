//! Tests that legal holds are not lost together with a workflow or its ledger.

use std::sync::Arc;

use kube::ResourceExt;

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
fn workflow_suspends_erasures_once_another_gives_up_held_data_or_is_deleted() {
    let [mut old, mut renamed] = [1, 1].map(cluster_with_requests);
    initialize_ledger_store(&mut old, "1");
    initialize_ledger_store(&mut renamed, "1");
    let is_suspended = |renamed: &mut FakeCluster, old: &mut FakeCluster, confirmation: &str| {
        old.tick();
        old.settle();
        let record = old.observed.keys.clone().unwrap().ledger.unwrap();
        renamed.observed.other_ledgers.insert("old".into(), record);
        renamed.update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::ACCEPT_LOST_LEDGER.into(), confirmation.into());
        });
        renamed.settle();
        let is_suspended = workflow_config(renamed).suspends_erasures();
        assert_eq!(
            renamed.condition(READY).1 == reasons::LEDGER_REPLACED,
            is_suspended
        );
        is_suspended
    };
    assert!(!is_suspended(&mut renamed, &mut old, ""));

    let placed_at = Some(jiff::Timestamp::UNIX_EPOCH);
    (old.ledger.last_hold_at, old.ledger.last_active_hold_at) = (placed_at, placed_at);
    assert!(!is_suspended(&mut renamed, &mut old, ""));
    let targets = old.observed.workflow.spec.targets.clone();
    old.update_workflow(|w| drop(w.spec.targets.remove(0)));
    let suspended = ["true", "old", ""].map(|c| is_suspended(&mut renamed, &mut old, c));
    assert_eq!(suspended, [true, false, false]);
    assert_eq!(workflow_config(&renamed).ledger_replacement, None);

    old.update_workflow(|w| w.spec.targets = targets);
    old.delete_workflow();
    let deleted_at = old
        .observed
        .workflow
        .metadata
        .deletion_timestamp
        .clone()
        .unwrap()
        .0;
    let key = ("ns".to_owned(), "old".to_owned());
    renamed.observed.neighbors.insert(key, Arc::default());
    assert!(!is_suspended(&mut renamed, &mut old, ""));
    renamed.observed.neighbors.clear();
    let suspended =
        ["old", &format!("old@{deleted_at}")].map(|c| is_suspended(&mut renamed, &mut old, c));
    assert_eq!(suspended, [true, false]);
    assert_eq!(
        workflow_config(&renamed).ledger_replacement.unwrap().at,
        deleted_at
    );

    old.now += jiff::SignedDuration::from_hours(1);
    old.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::ABANDON_REQUESTS.into(), "true".into());
    });
    assert!(!is_suspended(&mut renamed, &mut old, ""));
    assert!(workflow_config(&renamed).ledger_replacement.unwrap().at > deleted_at);

    let mut unrelated = cluster_with_requests(1);
    unrelated.update_workflow(|w| {
        let targets = w
            .spec
            .targets
            .iter_mut()
            .filter_map(|t| t.postgresql.as_mut());
        targets
            .flat_map(|t| &mut t.erase)
            .for_each(|rule| rule.table.insert_str(0, "staff_"));
    });
    initialize_ledger_store(&mut unrelated, "1");
    assert!(!is_suspended(&mut unrelated, &mut old, ""));
}
