//! Tests that legal holds are not lost together with a workflow or its ledger.

mod histories;

use std::sync::Arc;

use kube::ResourceExt;
use serde_json::{from_value, json};

use super::fake_cluster::FakeCluster;
use super::overlap::{pause, reconcile, workflow_for};
use super::{cluster_with_requests, sample_cluster, workflow_config};
use crate::workflow::ledger_identity::{gives_up_data, problem};
use domicile_api::conditions::{READY, reasons};
use domicile_api::labels;
use domicile_requests::workflow_file::Overlap;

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
fn another_ledger_suspends_a_paused_or_invalid_workflow_too() {
    let changes: [fn(&mut FakeCluster); 3] = [
        pause,
        |cluster| cluster.observed.policy = None,
        |cluster| cluster.update_workflow(|w| w.spec.targets[1].region = Some("eu-central".into())),
    ];
    for change in changes {
        let mut cluster = cluster_with_requests(1);
        initialize_ledger_store(&mut cluster, "1");
        change(&mut cluster);
        initialize_ledger_store(&mut cluster, "2");
        assert!(workflow_config(&cluster).suspends_erasures());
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
        let key = ("ns".to_owned(), "old".to_owned());
        renamed.observed.other_ledgers.insert(key, record);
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

    old.ledger.suppresses_nobody = true;
    let placed_at = Some(jiff::Timestamp::UNIX_EPOCH);
    (old.ledger.last_hold_at, old.ledger.last_active_hold_at) = (placed_at, placed_at);
    let targets = old.observed.workflow.spec.targets.clone();
    old.update_workflow(|w| drop(w.spec.targets.remove(0)));
    let suspended =
        ["old", "old#1970-01-01T00:00:00Z", ""].map(|c| is_suspended(&mut renamed, &mut old, c));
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

    let mut unrelated = workflow_for(("", "staff"));
    initialize_ledger_store(&mut unrelated, "1");
    assert!(!is_suspended(&mut unrelated, &mut old, ""));
}

/// Returns a workflow with a closed request. See [`workflow_for`].
fn used_workflow(namespace: &str, target: &str, data: (&str, &str)) -> FakeCluster {
    let mut cluster = workflow_for(data);
    cluster.update_workflow(|w| {
        w.metadata.namespace = Some(namespace.into());
        w.spec.targets[0].name = target.into();
    });
    let locations = &mut cluster.observed.url_locations;
    *locations = locations
        .values()
        .map(|l| (target.to_owned(), l.clone()))
        .collect();
    cluster.settle();
    cluster.ledger.empty = false;
    cluster.tick();
    initialize_ledger_store(&mut cluster, "1");
    cluster
}

#[test]
fn rename_is_detected_by_the_data_whatever_the_targets_are_called() {
    let [url, alias] = [
        "postgresql://a@db.example/shop",
        "postgresql://a@alias.example/shop",
    ];
    for (namespace, target, data, is_same) in [
        ("ns", "new", (url, "customer"), true),
        ("ns", "new", (url, "public.orders"), true),
        ("ns", "new", (url, "staff"), false),
        ("ns", "new", (alias, "customer"), false),
        ("ns", "old", (alias, "customer"), true),
        ("other", "new", (url, "customer"), true),
        ("other", "old", (alias, "customer"), false),
    ] {
        let mut old = used_workflow("ns", "old", (url, "customer"));
        old.update_workflow(|w| {
            let rule = from_value(json!({"table": "orders", "where": {"id": "id"}}));
            w.spec.targets[0]
                .postgresql
                .as_mut()
                .unwrap()
                .erase
                .push(rule.unwrap());
        });
        let mut renamed = used_workflow(namespace, target, data);
        let context = format!("{namespace} {target} {data:?}");
        assert_eq!(
            delete(&mut old, &mut renamed),
            (is_same, is_same),
            "{context}"
        );
    }
}

#[test]
fn deleting_another_namespaces_workflow_that_added_the_overlap_changes_nothing() {
    let url = "postgresql://a@db.example/shop";
    let mut original = used_workflow("ns", "b", (url, "customer"));
    let mut other = used_workflow("other", "b", (url, "staff"));
    other.update_workflow(|w| {
        w.spec
            .targets
            .clone_from(&original.observed.workflow.spec.targets);
    });
    reconcile([&mut original, &mut other]);
    assert_eq!(delete(&mut other, &mut original), (false, false));
}

#[test]
fn giving_up_a_tenant_with_holds_suspends_the_workflow_that_takes_it() {
    let mut old = used_workflow("ns", "a", ("", "customer"));
    let placed_at = Some(jiff::Timestamp::UNIX_EPOCH);
    (old.ledger.last_hold_at, old.ledger.last_active_hold_at) = (placed_at, placed_at);
    old.settle();
    let narrowed = workflow_for(("us", "customer")).observed.workflow;
    old.update_workflow(|w| w.spec.targets.clone_from(&narrowed.spec.targets));
    old.settle();
    let mut new = used_workflow("ns", "a", ("eu", "customer"));
    let record = old.observed.keys.unwrap().ledger.unwrap();
    new.observed
        .other_ledgers
        .insert(("ns".into(), "old".into()), record);
    new.settle();
    assert!(workflow_config(&new).suspends_erasures());
}

const SHOP_URL: &str = "postgresql://a@db.example/shop";

fn set_table(cluster: &mut FakeCluster, table: &str) {
    cluster.update_workflow(|w| {
        w.spec.targets[0].postgresql.as_mut().unwrap().erase[0].table = table.into();
    });
}

fn see_record(cluster: &mut FakeCluster, old: &FakeCluster) {
    let record = old.observed.keys.clone().unwrap().ledger.unwrap();
    let key = (old.observed.workflow.namespace().unwrap(), "old".into());
    cluster.observed.other_ledgers.insert(key, record);
    cluster.settle();
}

/// Returns a workflow of `namespace` that erases the customers, and sees the record of `old`.
fn successor_of(old: &FakeCluster, namespace: &str) -> FakeCluster {
    let mut new = used_workflow(namespace, "b", (SHOP_URL, "customer"));
    see_record(&mut new, old);
    new
}

fn place_hold(cluster: &mut FakeCluster) {
    let placed_at = Some(jiff::Timestamp::UNIX_EPOCH);
    (
        cluster.ledger.last_hold_at,
        cluster.ledger.last_active_hold_at,
    ) = (placed_at, placed_at);
    cluster.tick();
}

#[test]
fn data_is_given_up_only_once_it_is_undeployed_and_its_holds_are_known() {
    for (namespace, is_paused) in [("ns", false), ("other", false), ("ns", true)] {
        let mut old = used_workflow("ns", "a", (SHOP_URL, "customer"));
        let mut new = used_workflow(namespace, "b", (SHOP_URL, "orders"));
        assert!(!gives_up_data(&old.observed));
        if is_paused {
            pause(&mut old);
        }
        old.ledger_reachable = is_paused;
        old.tick();
        set_table(&mut old, "staff");
        old.settle();
        assert!(gives_up_data(&old.observed));
        set_table(&mut new, "customer");
        assert_eq!(reconcile([&mut old, &mut new])[1], Some(Overlap::Added));

        old.ledger_reachable = true;
        place_hold(&mut old);
        old.update_workflow(|w| w.annotations_mut().clear());
        assert_eq!(reconcile([&mut old, &mut new])[0], None);
        assert!(!gives_up_data(&old.observed));
        assert!(workflow_config(&successor_of(&old, namespace)).suspends_erasures());
        // The operator reads the record of another namespace's workflow only if that is a neighbor.
        assert_eq!(new.observed.neighbors.len(), 1);
    }
}

#[test]
fn workflows_with_holds_can_swap_their_tables() {
    let mut first = used_workflow("ns", "a", (SHOP_URL, "customer"));
    let mut second = used_workflow("ns", "b", (SHOP_URL, "staff"));
    for (cluster, table) in [(&mut first, "staff"), (&mut second, "customer")] {
        place_hold(cluster);
        cluster.settle();
        set_table(cluster, table);
    }
    reconcile([&mut first, &mut second]);
    let overlaps = reconcile([&mut first, &mut second]);
    assert!(!overlaps.contains(&Some(Overlap::Added)), "{overlaps:?}");
    assert!(workflow_config(&successor_of(&first, "ns")).suspends_erasures());
}

#[test]
fn target_that_leads_to_another_server_gives_up_the_old_one() {
    let mut old = used_workflow("ns", "b", (SHOP_URL, "customer"));
    place_hold(&mut old);
    old.settle();
    let moved = used_workflow("ns", "b", ("postgresql://a@new.example/shop", "customer"));
    old.observed.url_locations = moved.observed.url_locations;
    old.settle();
    assert!(workflow_config(&successor_of(&old, "other")).suspends_erasures());

    let mut namesake = used_workflow("ns", "b", ("postgresql://a@third.example/shop", "customer"));
    see_record(&mut namesake, &old);
    assert_eq!(problem(&namesake.observed).map(|p| p.message), None);
}

#[test]
fn giving_up_data_with_opt_outs_makes_the_successors_lookups_incomplete() {
    for (namespace, has_opt_outs) in [("ns", true), ("other", true), ("ns", false)] {
        let mut old = used_workflow("ns", "a", (SHOP_URL, "customer"));
        old.ledger.suppresses_nobody = !has_opt_outs;
        old.tick();
        set_table(&mut old, "staff");
        old.settle();
        let mut new = successor_of(&old, namespace);
        let config = workflow_config(&new);
        assert!(!config.suspends_erasures());
        assert_eq!(config.sharing.duplicate_until.is_some(), has_opt_outs);
        let Some(reported) = problem(&new.observed) else {
            assert!(!has_opt_outs);
            continue;
        };
        let (_, value) = reported.message.rsplit_once('=').unwrap();
        new.update_workflow(|w| {
            w.annotations_mut()
                .insert(labels::ACCEPT_LOST_LEDGER.into(), value.into());
        });
        new.settle();
        // The acceptance outlasts a later handover of other data.
        old.now += jiff::SignedDuration::from_hours(1);
        old.tick();
        set_table(&mut old, "orders");
        old.settle();
        see_record(&mut new, &old);
        assert_eq!(problem(&new.observed).map(|p| p.message), None);
        assert_eq!(workflow_config(&new).sharing, config.sharing);
    }
}

#[test]
fn withdrawing_an_overlap_that_another_namespace_added_changes_nothing() {
    let mut original = used_workflow("ns", "b", (SHOP_URL, "customer"));
    let mut other = used_workflow("other", "b", (SHOP_URL, "orders"));
    other.update_workflow(|w| {
        w.spec
            .targets
            .clone_from(&original.observed.workflow.spec.targets);
    });
    other.ledger.suppresses_nobody = true;
    other.tick();
    reconcile([&mut original, &mut other]);
    other.ledger.suppresses_nobody = false;
    other.tick();
    set_table(&mut other, "staff");
    reconcile([&mut original, &mut other]);
    let original = successor_of(&other, "ns");
    assert_eq!(problem(&original.observed).map(|p| p.message), None);
}

#[test]
fn record_of_an_earlier_release_still_identifies_a_predecessor() {
    for (erases, is_same) in [
        ("main/customer", true),
        ("sessions", true),
        ("main/staff", false),
    ] {
        let mut cluster = cluster_with_requests(1);
        let record = json!({"store": "main", "systemIdentifier": "1", "erases": [erases], "deletedAt": "2026-01-01T00:00:00Z"});
        let key = ("ns".to_owned(), "old".to_owned());
        cluster
            .observed
            .other_ledgers
            .insert(key, from_value(record).unwrap());
        initialize_ledger_store(&mut cluster, "1");
        assert_eq!(
            workflow_config(&cluster).suspends_erasures(),
            is_same,
            "{erases}"
        );
        let own = cluster.observed.keys.unwrap().ledger;
        assert_eq!(from_value(json!(own)).ok(), own);
    }
}

#[test]
fn upgrade_of_a_record_gives_up_no_data() {
    let mut cluster = cluster_with_requests(1);
    initialize_ledger_store(&mut cluster, "1");
    let record =
        json!({"store": "main", "systemIdentifier": "1", "erases": ["main/customer", "sessions"]});
    cluster.observed.keys.as_mut().unwrap().ledger = from_value(record).unwrap();
    assert!(!gives_up_data(&cluster.observed));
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
    let key = (
        deleted.observed.workflow.namespace().unwrap(),
        "gone".into(),
    );
    kept.observed.other_ledgers.insert(key, record);
    kept.observed.neighbors.clear();
    kept.settle();
    let config = workflow_config(kept);
    (
        config.suspends_erasures(),
        config.ledger_replacement.is_some() || config.sharing.duplicate_until.is_some(),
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
        let duplicate_until = workflow_config(&original).sharing.duplicate_until;
        assert!(duplicate_until >= Some(last_opt_out_at));
        let (_, reason, message) = original.condition(READY);
        assert_eq!(reason, reasons::LEDGER_REPLACED);
        assert!(
            message.contains("another workflow for the same data may have accepted opt-outs"),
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
        let config = workflow_config(&original);
        assert_eq!(config.sharing.duplicate_until, duplicate_until);
        assert_eq!(config.ledger_replacement, None, "no erasure is missing");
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
