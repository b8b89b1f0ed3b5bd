//! Imports one store into another, as the manual describes for a major upgrade.

use anyhow::{Result, ensure};
use domicile_test_support::harness::Harness;
use serde_json::json;

use crate::relax_failure_detection;

#[tokio::test]
#[ignore = "make soak: starts three stores"]
async fn import_is_canceled_by_deletion_and_completed_by_cutover() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-import").await?;
    let namespace = scope.namespace.as_str();
    scope
        .apply(&scope.store_manifest("old", &[("us-west", 2)], relax_failure_detection))
        .await?;
    scope.wait_for_ready("old").await?;
    let source = scope.primary("old").await?;
    scope.sql(&source, "app", "CREATE ROLE importer LOGIN REPLICATION BYPASSRLS PASSWORD 'secret' IN ROLE app, pg_signal_backend; \
         SET ROLE app; CREATE TABLE customer (id serial PRIMARY KEY); INSERT INTO customer DEFAULT VALUES").await?;
    let uri =
        format!("--from-literal=uri=postgresql://importer:secret@old-rw.{namespace}.svc:5432/app");
    harness
        .testbed
        .kubectl(&[
            "-n", namespace, "create", "secret", "generic", "source", &uri,
        ])
        .await?;
    let start_import = async |name: &str| {
        scope.apply(&scope.store_manifest(name, &[("us-west", 2)], |store| {
            relax_failure_detection(store);
            store["spec"]["import"] = json!({"until": "Synchronized", "uriFrom": {"secretKeyRef": {"name": "source", "key": "uri"}},
                "caFrom": {"secretKeyRef": {"name": "old-app", "key": "ca.crt"}}});
        })).await?;
        scope
            .wait_for_condition(name, "Imported", "False", "Synchronized")
            .await
            .map(drop)
    };
    let slots_sql = "SELECT count(*) FROM pg_replication_slots WHERE slot_type = 'logical'";
    start_import("trial").await?;
    scope.delete_store("trial").await?;
    assert_eq!(scope.sql(&source, "app", slots_sql).await?, "0");

    start_import("new").await?;
    scope
        .wait_for_condition("new", "Ready", "False", "Importing")
        .await?;
    let status = harness
        .testbed
        .domicile(&["status", "new", "-n", namespace])
        .await
        .unwrap_or_else(|error| format!("{error:#}"));
    ensure!(status.contains("Synchronized"), "{status}");
    let removal = json!({"spec": {"import": null}});
    ensure!(scope.patch("new", removal.clone()).await.is_err());
    scope
        .sql(&source, "app", "INSERT INTO customer DEFAULT VALUES")
        .await?;
    scope
        .patch("new", json!({"spec": {"import": {"until": "CutOver"}}}))
        .await?;
    scope
        .wait_for_condition("new", "Imported", "True", "Completed")
        .await?;
    scope.patch("new", removal).await?;
    let store = scope.wait_for_ready("new").await?;
    ensure!(store.data["status"]["importedAt"].is_string());
    scope.start_client("client", "us-west-2", "new").await?;
    assert_eq!(
        scope
            .client_sql(
                "client",
                "SELECT count(*), nextval('customer_id_seq') FROM customer"
            )
            .await?,
        "2|3"
    );
    assert_eq!(scope.sql(&source, "app", slots_sql).await?, "0");
    assert_eq!(
        scope
            .sql(
                &source,
                "app",
                "SELECT has_database_privilege('app', 'app', 'CONNECT')"
            )
            .await?,
        "f"
    );
    scope.remove_in_background().await
}
