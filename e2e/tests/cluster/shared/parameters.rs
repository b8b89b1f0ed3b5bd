//! Tests changes to PostgreSQL parameters on a running store.

use anyhow::{Result, ensure};
use domicile_test_support::harness::{Harness, TestNamespace, instances};
use serde_json::{Value, json};

use crate::relax_failure_detection;

async fn create_store(namespace: &str) -> Result<TestNamespace> {
    let scope = Harness::attach().await?.fresh_namespace(namespace).await?;
    let manifest = scope.store_manifest("books", &[("us-west", 2)], relax_failure_detection);
    scope.apply(&manifest).await?;
    scope.wait_for_ready("books").await?;
    Ok(scope)
}

async fn set_parameters(scope: &TestNamespace, parameters: Value) -> Result<()> {
    let spec = json!({ "spec": { "postgres": { "parameters": parameters } } });
    scope.patch("books", spec).await
}

/// Mirrors a deployment pipeline, which changes a parameter and continues as soon as the store is
/// `Ready`.
#[tokio::test]
#[ignore = "make soak: a rolling restart, whose steps the instance tests also cover"]
async fn changed_parameter_is_applied_once_store_is_ready() -> Result<()> {
    let scope = create_store("e2e-parameters").await?;
    let primary = scope.primary("books").await?;
    set_parameters(&scope, json!({ "max_connections": "120" })).await?;
    let after = scope.wait_for_ready("books").await?;
    for instance in instances(&after)? {
        let value = scope
            .sql(&instance.name, "postgres", "show max_connections")
            .await?;
        ensure!(value == "120", "{}: {value}", instance.name);
    }
    ensure!(
        scope.primary("books").await? != primary,
        "the rolling restart should switch over exactly once"
    );
    scope.remove_in_background().await
}

/// The nodes have no huge pages. One standby fails to restart, and the primary keeps serving.
#[tokio::test]
#[ignore = "make soak: waits for a standby to fail to start, and then to recover"]
async fn unusable_parameter_never_restarts_primary() -> Result<()> {
    let scope = create_store("e2e-bad-parameter").await?;
    let primary = scope.primary("books").await?;
    set_parameters(&scope, json!({ "huge_pages": "on" })).await?;
    scope
        .wait_for_condition("books", "Ready", "False", "ParametersRefused")
        .await?;
    ensure!(
        scope.primary("books").await? == primary,
        "the primary was restarted, too"
    );
    set_parameters(&scope, json!({ "huge_pages": null })).await?;
    scope.wait_for_ready("books").await?;
    scope.remove_in_background().await
}
