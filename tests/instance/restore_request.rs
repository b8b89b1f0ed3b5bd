//! Tests the restore request that the first pod receives when `spec.restore` changes before the
//! store has started.

use serde_json::{Value, json};

use crate::backup_controllers::fixture::{OperatorFixture, SECRETS_PATH, STORE_PATH};

const PODS_PATH: &str = "/api/v1/namespaces/n/pods";
const FIRST_TARGET: &str = "2026-11-22T09:41:00Z";
const SECOND_TARGET: &str = "2026-11-22T09:42:00Z";

fn set_pod_list(fixture: &OperatorFixture, pods: &[&Value]) {
    let list = json!({ "apiVersion": "v1", "kind": "PodList", "metadata": {}, "items": pods });
    fixture.server.update(PODS_PATH, |stored| *stored = list);
}

/// Creates the store's first pod, with its restore init container running.
fn create_restoring_pod(fixture: &OperatorFixture) {
    let container = json!({
        "name": "restore", "image": "i", "imageID": "i", "ready": false, "restartCount": 0, "state": { "running": {} },
    });
    let pod = json!({
        "metadata": { "name": "s-1", "namespace": "n", "uid": "pod" }, "status": { "initContainerStatuses": [container] },
    });
    set_pod_list(fixture, &[&pod]);
    fixture
        .server
        .update(&format!("{PODS_PATH}/s-1"), |stored| *stored = pod);
}

fn has_pod(fixture: &OperatorFixture) -> bool {
    !fixture.server.get(&format!("{PODS_PATH}/s-1")).is_null()
}

#[tokio::test]
async fn changing_restore_spec_aborts_running_restore() {
    Box::pin(crate::with_timeout(async {
        let fixture = OperatorFixture::new().await;
        let controller = fixture.backup_controller();
        let set_restore_spec = |location: &str, time: &str| {
            let to = json!({ "type": "Time", "time": time });
            let restore = json!({ "locationRef": { "name": location }, "store": "old", "to": to });
            fixture
                .server
                .update(STORE_PATH, |store| store["spec"]["restore"] = restore);
        };
        let request_has_target = |time: &str| {
            let request = fixture.secret("s-restore").remove("restore.json");
            String::from_utf8(request.unwrap()).unwrap().contains(time)
        };
        fixture
            .server
            .update(STORE_PATH, |store| store["status"] = json!({}));
        let keys = json!({ "metadata": { "name": "old-backup-keys" } });
        let path = format!("{SECRETS_PATH}/old-backup-keys");
        fixture.server.update(&path, |stored| *stored = keys);
        set_pod_list(&fixture, &[]);

        set_restore_spec("west", FIRST_TARGET);
        assert_eq!(
            fixture.reconcile_store(&controller).await["reason"],
            "Starting"
        );
        assert!(request_has_target(FIRST_TARGET));
        create_restoring_pod(&fixture);
        assert_eq!(
            fixture.reconcile_store(&controller).await["reason"],
            "Restoring"
        );
        assert!(has_pod(&fixture), "nothing has changed");

        set_restore_spec("west", SECOND_TARGET);
        assert_eq!(
            fixture.reconcile_store(&controller).await["reason"],
            "Starting"
        );
        assert!(
            !has_pod(&fixture),
            "the pod would keep restoring to the first target"
        );
        assert!(request_has_target(SECOND_TARGET));

        // The new request cannot start. The store must not start from the previous request in the
        // meantime.
        create_restoring_pod(&fixture);
        assert_eq!(
            fixture.reconcile_store(&controller).await["reason"],
            "Restoring"
        );
        set_restore_spec("nowhere", SECOND_TARGET);
        assert_eq!(
            fixture.reconcile_store(&controller).await["reason"],
            "LocationNotFound"
        );
        assert!(!has_pod(&fixture));
        assert!(
            fixture.secret("s-restore").is_empty(),
            "the next pod would use the stale request"
        );
    }))
    .await;
}

#[tokio::test]
async fn restore_waits_for_a_multi_cluster_ledger_even_without_local_workers() {
    let fixture = OperatorFixture::new().await;
    let mut ledger = fixture.server.get(STORE_PATH);
    ledger["metadata"] = json!({ "name": "old", "namespace": "n", "uid": "old" });
    fixture.server.update(STORE_PATH, |store| {
        store["spec"]["restore"] = json!({ "locationRef": { "name": "west" }, "store": "old" });
        store["status"] = json!({});
    });
    let keys = json!({ "metadata": { "name": "old-backup-keys" } });
    let path = format!("{SECRETS_PATH}/old-backup-keys");
    fixture.server.update(&path, |stored| *stored = keys);
    set_pod_list(&fixture, &[]);
    let workflow = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "w", "namespace": "n" },
        "spec": { "ledgerRef": { "name": "old" }, "residencyPolicyRef": { "name": "p" }, "regimes": ["eu-gdpr"],
                  "identifiers": ["id"], "workers": { "pools": [] },
                  "targets": [{ "name": "t", "type": "PostgreSQL", "postgresql": { "storeRef": { "name": "s" }, "erase": [] } }] },
    });
    // The ledger is unavailable throughout. The restore starts once the lost cluster is unlisted.
    let clusters = ["west", "east"].map(|name| json!({ "name": name, "placement": [] }));
    for (listed, reason) in [(2, "NotATarget"), (1, "Starting")] {
        ledger["spec"]["clusters"] = json!(clusters[..listed]);
        let controller = OperatorFixture::backup_controller_with(
            &fixture.ctx,
            serde_json::from_value(workflow.clone()).unwrap(),
            vec![serde_json::from_value(ledger.clone()).unwrap()],
        );
        let status = fixture.reconcile_store(&controller).await;
        assert_eq!(status["reason"], reason, "{status}");
        assert_eq!(fixture.secret("s-restore").is_empty(), listed > 1);
    }
}
