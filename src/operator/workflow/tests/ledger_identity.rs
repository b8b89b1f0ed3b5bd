//! Tests that legal holds are not lost together with a workflow or its ledger.

use std::sync::Arc;

use kube::ResourceExt;

use super::fake_cluster::FakeCluster;
use super::overlap::reconcile;
use super::{cluster_with_requests, sample_cluster, workflow_config};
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

/// Returns a workflow, and a later one for the same data that has a closed request.
fn original_and_duplicate() -> [FakeCluster; 2] {
    let (mut original, mut duplicate) = (cluster_with_requests(0), sample_cluster());
    original.ledger.suppresses_nobody = true;
    initialize_ledger_store(&mut original, "1");
    reconcile([&mut original, &mut duplicate]);
    duplicate.ledger = original.ledger.clone();
    duplicate.tick();
    initialize_ledger_store(&mut duplicate, "1");
    [original, duplicate]
}

/// Deletes `deleted`, and returns whether `kept` then suspends erasures and has incomplete lookups.
fn delete(deleted: &mut FakeCluster, kept: &mut FakeCluster) -> (bool, bool) {
    deleted.tick();
    deleted.delete_workflow();
    deleted.settle();
    assert!(deleted.observed.workflow.finalizers().is_empty());
    let record = deleted.observed.keys.clone().unwrap().ledger.unwrap();
    kept.observed.other_ledgers.insert("gone".into(), record);
    kept.observed.neighbors.clear();
    kept.settle();
    let config = workflow_config(kept);
    (
        config.suspends_erasures(),
        config.ledger_replacement.is_some(),
    )
}

#[test]
fn deleting_a_duplicate_without_opt_outs_changes_nothing() {
    let [mut original, mut duplicate] = original_and_duplicate();
    assert_eq!(delete(&mut duplicate, &mut original), (false, false));
    assert_eq!(original.condition(READY).0, "True");
}

#[test]
fn deleting_a_duplicate_that_may_have_opt_outs_affects_only_lookups() {
    for is_abandoned in [false, true] {
        let [mut original, mut duplicate] = original_and_duplicate();
        // The gateways of an abandoned workflow outlive the last read of its ledger.
        duplicate.ledger.suppresses_nobody = is_abandoned;
        duplicate.update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::ABANDON_REQUESTS.into(), is_abandoned.to_string());
        });
        let last_opt_out_at = duplicate.now;
        assert_eq!(delete(&mut duplicate, &mut original), (false, true));
        let replacement = workflow_config(&original).ledger_replacement;
        assert!(replacement.unwrap().at >= last_opt_out_at);
        let (_, reason, message) = original.condition(READY);
        assert_eq!(reason, reasons::LEDGER_REPLACED);
        assert!(
            message.contains("a duplicate of this workflow may have accepted opt-outs"),
            "{message}"
        );

        let deleted_at = duplicate
            .observed
            .workflow
            .metadata
            .deletion_timestamp
            .clone();
        original.update_workflow(|w| {
            let id = format!("gone@{}", deleted_at.unwrap().0);
            w.annotations_mut()
                .insert(labels::ACCEPT_LOST_LEDGER.into(), id);
        });
        original.settle();
        assert_eq!(original.condition(READY).0, "True");
        assert_eq!(workflow_config(&original).ledger_replacement, replacement);
    }
}

#[test]
fn deleting_an_overlapping_workflow_that_could_have_holds_suspends_erasures() {
    let [mut original, mut renamed] = original_and_duplicate();
    assert_eq!(delete(&mut original, &mut renamed), (true, true));

    let [mut original, mut duplicate] = original_and_duplicate();
    duplicate.ledger.last_hold_at = Some(jiff::Timestamp::UNIX_EPOCH);
    assert_eq!(delete(&mut duplicate, &mut original), (true, true));

    let [mut original, mut duplicate] = original_and_duplicate();
    duplicate.observed.neighbors.clear();
    duplicate.settle();
    assert!(!workflow_config(&duplicate).refuses_holds());
    assert_eq!(delete(&mut duplicate, &mut original), (true, true));
}
