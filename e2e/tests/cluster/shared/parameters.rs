//! Tests changes to PostgreSQL parameters on a running store.

use anyhow::{Result, ensure};
use domicile_test_support::harness::{Harness, instances};
use serde_json::{Value, json};

use crate::relax_failure_detection;

/// Mirrors a deployment pipeline, which changes a parameter and continues as soon as the store is
/// `Ready`.
#[tokio::test]
async fn changed_parameter_is_applied_once_store_is_ready() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-parameters").await?;
    let manifest = scope.store_manifest("books", &[("us-west", 2)], relax_failure_detection);
    scope.apply(&manifest).await?;
    scope.wait_for_ready("books").await?;
    let primary = scope.primary("books").await?;
    let set_parameters = |parameters: Value| {
        let spec = json!({ "spec": { "postgres": { "parameters": parameters } } });
        scope.patch("books", spec)
    };
    set_parameters(json!({ "max_connections": "120" })).await?;
    let after = scope.wait_for_ready("books").await?;
    for instance in instances(&after)? {
        let value = scope.sql(&instance.name, "postgres", "show max_connections");
        let value = value.await?;
        ensure!(value == "120", "{}: {value}", instance.name);
    }
    let new_primary = scope.primary("books").await?;
    ensure!(
        new_primary != primary,
        "the rolling restart should switch over exactly once"
    );

    // The nodes have no huge pages. One standby fails to restart, and the primary keeps serving.
    set_parameters(json!({ "huge_pages": "on" })).await?;
    scope
        .wait_for_condition("books", "Ready", "False", "ParametersRefused")
        .await?;
    let current_primary = scope.primary("books").await?;
    ensure!(
        current_primary == new_primary,
        "the primary was restarted, too"
    );
    set_parameters(json!({ "huge_pages": null })).await?;
    scope.wait_for_ready("books").await?;
    scope.remove_in_background().await
}
