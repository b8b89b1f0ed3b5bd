//! Tests of the creation, rotation and destruction of keys and certificates.

use super::*;

fn key_days(cluster: &FakeCluster) -> Vec<String> {
    let keys = cluster.observed.keys.as_ref().unwrap();
    keys.epochs.iter().map(ToString::to_string).collect()
}

#[test]
fn creates_keys_and_pods_only_for_reachable_empty_ledger() {
    let mut cluster = sample_cluster();
    cluster.ledger_reachable = false;
    cluster.settle();
    assert!(cluster.observed.keys.is_none() && cluster.observed.pods.is_empty());
    let (status, reason, message) = cluster.condition(conditions::READY);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("False", reasons::STARTING)
    );
    assert!(
        message.contains("waiting for the ledger in store main"),
        "{message}"
    );
    cluster.ledger_reachable = true;
    cluster.ledger.empty = false;
    cluster.tick();
    cluster.settle();
    assert!(
        cluster.observed.keys.is_none(),
        "existing requests were encrypted with other keys"
    );
    assert_eq!(cluster.condition(conditions::STALLED).1, reasons::KEYS_LOST);
    cluster.ledger.empty = true;
    cluster.tick();
    cluster.settle();
    assert_eq!(cluster.condition(conditions::READY).0, "True");
}

#[test]
fn adds_daily_keys_and_destroys_unused_ones() {
    let mut cluster = cluster_with_requests(1);
    let day = |d: &str| d.parse().unwrap();
    assert_eq!(key_days(&cluster), ["2026-12-04", "2026-12-05"]);
    for _ in 0..6 {
        cluster.now += SignedDuration::from_hours(24);
        cluster.settle();
    }
    // An open request still needs the first key. Of the others, only the most recent are kept.
    assert_eq!(
        key_days(&cluster),
        ["2026-12-04", "2026-12-09", "2026-12-10", "2026-12-11"]
    );
    // A stale ledger read is not enough to destroy a key.
    cluster.ledger.epochs.clear();
    cluster.ledger.open = 0;
    cluster.ledger_reachable = false;
    cluster.tick();
    cluster.settle();
    assert!(
        cluster
            .observed
            .keys
            .as_ref()
            .unwrap()
            .epochs
            .contains(&day("2026-12-04"))
    );
    cluster.ledger_reachable = true;
    cluster.tick();
    cluster.settle();
    assert_eq!(
        key_days(&cluster),
        ["2026-12-09", "2026-12-10", "2026-12-11"]
    );
}

#[test]
fn classifies_keys_by_name_and_length() {
    let mut secret = k8s_openapi::api::core::v1::Secret::default();
    let key = |n: usize| k8s_openapi::ByteString(vec![7; n]);
    secret.data = Some(
        [
            ("hash", 32),
            ("epoch-2026-12-04", 32),
            ("epoch-2026-12-05", 31),
            ("epoch-2026-12-4", 32),
            ("note", 32),
        ]
        .map(|(name, n)| (name.to_owned(), key(n)))
        .into(),
    );
    let inventory = keys::KeyInventory::from_secret(&secret);
    assert!(inventory.has_hash_key);
    assert_eq!(inventory.epochs.len(), 1);
    assert_eq!(inventory.damaged.len(), 3);
}

#[test]
fn missing_policy_keeps_pods_running_and_keys_rotating() {
    let mut cluster = settled_cluster();
    let before = cluster.snapshot();
    cluster.observed.policy = None;
    cluster.settle();
    assert_eq!(cluster.snapshot(), before);
    assert_eq!(
        cluster.condition(conditions::STALLED).1,
        reasons::POLICY_NOT_FOUND
    );
    cluster.now += SignedDuration::from_hours(24);
    cluster.settle();
    let keys = cluster.observed.keys.as_ref().unwrap();
    assert!(keys.epochs.contains(&"2026-12-06".parse().unwrap()));
}

/// Gateways reject requests if they have no key for the current day.
#[test]
fn paused_workflow_renews_keys_and_certificates_but_destroys_none() {
    let mut cluster = settled_cluster();
    cluster.update_workflow(|w| {
        w.annotations_mut()
            .insert(labels::PAUSE_RECONCILIATION.into(), "true".into());
    });
    for _ in 0..4 {
        cluster.now += SignedDuration::from_hours(24);
        cluster.settle();
    }
    assert_eq!(
        key_days(&cluster),
        [
            "2026-12-04",
            "2026-12-05",
            "2026-12-06",
            "2026-12-07",
            "2026-12-08",
            "2026-12-09"
        ]
    );
    assert_eq!(cluster.condition(conditions::READY).1, reasons::PAUSED);
    cluster
        .observed
        .store_cas
        .get_mut("main")
        .unwrap()
        .info
        .bundle_fingerprint = "b-2".into();
    let steps = cluster.planned_steps();
    assert!(
        !steps.is_empty() && steps.iter().all(|s| s.starts_with("update the CA bundle")),
        "{steps:?}"
    );
    cluster.settle();
    // The postponed destruction happens once the workflow is resumed.
    cluster.update_workflow(|w| {
        w.annotations_mut().remove(labels::PAUSE_RECONCILIATION);
    });
    cluster.settle();
    assert_eq!(
        key_days(&cluster),
        ["2026-12-07", "2026-12-08", "2026-12-09"]
    );
}

#[test]
fn distributes_new_ca_before_reissuing_certificates() {
    let mut cluster = settled_cluster();
    let ca = cluster.observed.store_cas.get_mut("main").unwrap();
    ca.info.bundle_fingerprint = "b-2".into();
    let steps = cluster.planned_steps();
    assert!(
        steps.iter().all(|s| s.starts_with("update the CA bundle")),
        "{steps:?}"
    );
    cluster.settle();
    let ca = cluster.observed.store_cas.get_mut("main").unwrap();
    ca.info.active.id = "ca-2".into();
    // Nothing is reissued until every instance trusts the new CA.
    assert_eq!(cluster.planned_steps(), [""; 0]);
    let mut store = (*cluster.observed.stores["main"]).clone();
    for instance in &mut store.status.as_mut().unwrap().instances {
        instance.trusts = vec!["ca-1".into(), "ca-2".into()];
    }
    cluster
        .observed
        .stores
        .insert("main".into(), Arc::new(store));
    let steps = cluster.planned_steps();
    assert_eq!(steps.len(), 3);
    assert!(
        steps.iter().all(|s| s.starts_with("issue a certificate")),
        "{steps:?}"
    );
}

#[test]
fn adds_daily_keys_while_the_store_is_missing() {
    let mut cluster = cluster_with_requests(1);
    cluster.observed.stores.clear();
    cluster.now += SignedDuration::from_hours(24);
    let steps = cluster.plan().steps;
    assert!(steps.iter().any(|s| matches!(s, Step::AddDailyKeys { .. })));
}
