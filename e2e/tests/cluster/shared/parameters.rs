//! Tests changes to PostgreSQL parameters on a running store.

use anyhow::{Result, ensure};
use e2e::harness::{Harness, instances};
use serde_json::{Value, json};

use crate::patient;

/// Mirrors a deployment pipeline, which changes a parameter and continues as soon as the store is
/// `Ready`.
#[tokio::test]
async fn a_changed_parameter_is_in_force_once_the_store_is_ready() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-parameters").await?;
    let manifest = scope.manifest("books", &[("us-west", 2)], patient);
    scope.apply(&manifest).await?;
    scope.wait_ready("books").await?;
    let primary = scope.primary("books").await?;
    let ask = |parameters: Value| {
        let spec = json!({ "spec": { "postgres": { "parameters": parameters } } });
        scope.patch("books", spec)
    };
    ask(json!({ "max_connections": "120" })).await?;
    let after = scope.wait_ready("books").await?;
    for instance in instances(&after)? {
        let shown = scope.sql(&instance.name, "postgres", "show max_connections");
        let shown = shown.await?;
        ensure!(shown == "120", "{}: {shown}", instance.name);
    }
    let handed_over = scope.primary("books").await?;
    ensure!(
        handed_over != primary,
        "the rolling restart should switch over exactly once"
    );

    // The nodes have no huge pages. One standby fails to restart, and the primary keeps serving.
    ask(json!({ "huge_pages": "on" })).await?;
    scope
        .wait_condition("books", "Ready", "False", "ParametersRefused")
        .await?;
    let still = scope.primary("books").await?;
    ensure!(still == handed_over, "the primary was restarted, too");
    ask(json!({ "huge_pages": null })).await?;
    scope.wait_ready("books").await?;
    scope.leave().await
}
