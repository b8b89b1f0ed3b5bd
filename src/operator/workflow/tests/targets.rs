//! Tests that the workflow's conditions report the target issues that keep requests from
//! completing.

use std::sync::Arc;

use super::super::ledger_summary::TargetFailure;
use super::fake_cluster::FakeCluster;
use super::settled_cluster;
use domicile_api::conditions::{READY, STALLED, TARGETS_READY, reasons};
use domicile_api::privacy_data_store::{InstanceRole, RightsTrouble};
use domicile_requests::model::PENDING_GRANT;

fn set_secret_keys(cluster: &mut FakeCluster, keys: Option<&[&str]>) {
    let keys = keys.map(|names| names.iter().map(|k| (*k).to_owned()).collect());
    cluster
        .observed
        .referenced_secrets
        .insert("sessions".into(), keys);
}

fn settled_condition(cluster: &mut FakeCluster, kind: &str) -> (String, String, String) {
    cluster.settle();
    cluster.condition(kind)
}

#[test]
fn reports_missing_secret_key_with_available_keys() {
    let mut cluster = settled_cluster();
    assert_eq!(settled_condition(&mut cluster, TARGETS_READY).0, "True");
    let pods = cluster.pod_placements();
    for (available_keys, expected) in [
        (
            Some(&["uri", "user"][..]),
            "target sessions is missing credentials: Secret sessions has no key address (available keys: uri, user)",
        ),
        (
            Some(&[]),
            "target sessions is missing credentials: Secret sessions has no key address (the Secret is empty)",
        ),
        (
            None,
            "target sessions is missing credentials: Secret sessions does not exist",
        ),
    ] {
        set_secret_keys(&mut cluster, available_keys);
        for kind in [READY, TARGETS_READY] {
            let (status, reason, message) = settled_condition(&mut cluster, kind);
            assert_eq!(
                (status.as_str(), reason.as_str(), message.as_str()),
                ("False", reasons::CREDENTIALS_MISSING, expected)
            );
        }
        assert_eq!(
            cluster.condition(STALLED).0,
            "False",
            "another tool may still create the Secret"
        );
    }
    assert_eq!(
        cluster.pod_placements(),
        pods,
        "the other targets are still processed"
    );
    set_secret_keys(&mut cluster, Some(&["address"]));
    assert_eq!(settled_condition(&mut cluster, READY).0, "True");
    // A Secret that the operator may not read is not reported as missing.
    cluster.observed.referenced_secrets.clear();
    assert_eq!(settled_condition(&mut cluster, READY).0, "True");
}

#[test]
fn reports_retained_volumes_and_passes_them_to_workers() {
    let mut cluster = settled_cluster();
    let mut store = (*cluster.observed.stores["main"]).clone();
    store.status.as_mut().unwrap().kept_volumes = vec!["main-3".into()];
    cluster
        .observed
        .stores
        .insert("main".into(), Arc::new(store));
    let (status, reason, message) = settled_condition(&mut cluster, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::STORE_HINDERS,
            "store main: the retained volumes of removed instances (main-3) still hold personal data that erasures cannot reach. \
             Delete their PVCs, as described in the store's Provisioned condition"
        )
    );
    assert_eq!(
        settled_condition(&mut cluster, READY).0,
        "True",
        "erasures still run"
    );
    let mut files = cluster.observed.children.values();
    let file = files.find_map(|o| o.data["data"]["workflow.json"].as_str());
    let file: serde_json::Value = serde_json::from_str(file.unwrap()).unwrap();
    let store = &file["v3"]["targets"][0]["system"]["store"];
    assert_eq!(store["keptVolumes"], serde_json::json!(["main-3"]));
}

#[test]
fn reports_residue_that_is_past_its_date() {
    let mut cluster = settled_cluster();
    cluster.ledger.overdue_residue = [("db".to_owned(), "set spec.backup".to_owned())].into();
    cluster.tick();
    let (_, reason, message) = settled_condition(&mut cluster, TARGETS_READY);
    assert_eq!(reason, reasons::STORE_HINDERS);
    assert!(message.contains("target db are past their removal date: set spec.backup"));
    assert_eq!(settled_condition(&mut cluster, READY).0, "True");
}

/// Makes the store's first instance the primary and has it report an error for this workflow.
fn set_store_error(cluster: &mut FakeCluster, blocks: bool, message: &str) {
    let mut store = (*cluster.observed.stores["main"]).clone();
    let status = store.status.as_mut().unwrap();
    status.primary = Some("main-1".into());
    status.term = Some(1);
    let error_for = |workflow: &str| RightsTrouble {
        workflow: workflow.into(),
        message: message.into(),
        blocks,
    };
    status.instances[0].role = Some(InstanceRole::Primary);
    status.instances[0].rights_troubles = vec![error_for("consumers"), error_for("another")];
    // A stale report from a former primary.
    status.instances[1].rights_troubles = vec![error_for("consumers")];
    cluster
        .observed
        .stores
        .insert("main".into(), Arc::new(store));
}

#[test]
fn reports_errors_from_store_primary() {
    let mut cluster = settled_cluster();
    set_store_error(
        &mut cluster,
        false,
        "cannot erase from all listed tables of database app",
    );
    assert_eq!(
        settled_condition(&mut cluster, READY).0,
        "True",
        "the table may still be created"
    );
    let (status, _, message) = cluster.condition(TARGETS_READY);
    assert_eq!(
        (status.as_str(), message.as_str()),
        (
            "False",
            "store main: cannot erase from all listed tables of database app"
        )
    );
    set_store_error(
        &mut cluster,
        true,
        "erasures in database app cannot be verified",
    );
    let (status, reason, message) = settled_condition(&mut cluster, READY);
    assert_eq!(
        (status.as_str(), reason.as_str(), message.as_str()),
        (
            "False",
            reasons::STORE_HINDERS,
            "store main: erasures in database app cannot be verified"
        )
    );
}

#[test]
fn does_not_report_pending_grant_as_failure() {
    let mut cluster = settled_cluster();
    let detail = format!("the worker's role cannot delete from customer: {PENDING_GRANT}");
    cluster.ledger.failing = vec![TargetFailure {
        target: "sessions".into(),
        reason: "refused".into(),
        detail: detail.clone(),
    }];
    cluster.tick();
    let (status, reason, message) = settled_condition(&mut cluster, TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::TARGET_NOT_READY)
    );
    assert_eq!(message, format!("target sessions: {detail}"));
}

#[test]
fn reports_target_that_fails_for_all_requests() {
    let mut cluster = settled_cluster();
    cluster.ledger.failing = vec![TargetFailure {
        target: "sessions".into(),
        reason: "unreachable".into(),
        detail: "connection refused".into(),
    }];
    cluster.tick();
    assert_eq!(
        settled_condition(&mut cluster, READY).0,
        "True",
        "the outage may be transient"
    );
    let (status, reason, message) = cluster.condition(TARGETS_READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::TARGET_FAILS)
    );
    assert_eq!(
        message,
        "target sessions is failing for all privacy requests: connection refused (error category: unreachable)"
    );
    // If credentials are missing, the workers' report adds nothing and is omitted.
    set_secret_keys(&mut cluster, None);
    let (_, _, message) = settled_condition(&mut cluster, TARGETS_READY);
    assert!(
        !message.contains("is failing for all privacy requests"),
        "{message}"
    );
}
