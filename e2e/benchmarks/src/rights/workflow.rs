//! Helpers for a workflow on the test bed: waits for its conditions, queries its ledger and sets
//! its number of workers.

use anyhow::{Context, Result};
use domicile_test_support::harness::{DEFAULT_TIMEOUT, TestNamespace, condition, wait_for};
use k8s_openapi::api::apps::v1::Deployment;
use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};

use serde_json::json;

/// Returns the API for a namespace's workflows.
#[must_use]
pub fn workflows(scope: &TestNamespace) -> Api<DynamicObject> {
    let kind = GroupVersionKind::gvk("domicile.dev", "v1alpha1", "RightsWorkflow");
    let resource = ApiResource::from_gvk_with_plural(&kind, "rightsworkflows");
    Api::namespaced_with(scope.harness().client(), &scope.namespace, &resource)
}

/// Waits until a workflow's condition has the given status for the current generation. On timeout,
/// the error includes the last status.
pub async fn wait_for_workflow_condition(
    scope: &TestNamespace,
    name: &str,
    condition_type: &str,
    status: &str,
) -> Result<DynamicObject> {
    let mut last_status = None;
    let result = tokio::time::timeout(
        DEFAULT_TIMEOUT,
        wait_for(workflows(scope), name, |workflow: &DynamicObject| {
            last_status = Some(workflow.data["status"].to_string());
            workflow.data["status"]["observedGeneration"].as_i64() == workflow.metadata.generation
                && condition(workflow, condition_type).is_some_and(|(s, ..)| s == status)
        }),
    )
    .await;
    result.with_context(|| {
        format!("workflow {name}: no {condition_type}={status}: {last_status:?}")
    })?
}

/// Runs SQL as the superuser in the ledger of a workflow whose store has the same name.
pub async fn query_ledger(scope: &TestNamespace, name: &str, sql: &str) -> Result<String> {
    query_ledger_in_store(scope, name, name, sql).await
}

/// Runs SQL as the superuser in a workflow's ledger, on the primary of `store`.
pub async fn query_ledger_in_store(
    scope: &TestNamespace,
    store: &str,
    workflow: &str,
    sql: &str,
) -> Result<String> {
    let primary = scope.primary(store).await?;
    scope
        .sql(&primary, &format!("rights-{workflow}"), sql)
        .await
}

/// Sets a fixed number of workers for a region. `workers.scaling` must be `Recommend`, or the
/// operator may change the number.
pub async fn pin_workers(
    scope: &TestNamespace,
    workflow: &str,
    region: &str,
    count: usize,
) -> Result<()> {
    let deployments: Api<Deployment> = scope.api();
    let name = format!("{workflow}-rights-worker-{region}");
    let patch = Patch::Merge(json!({ "spec": { "replicas": count } }));
    let params = PatchParams::default();
    deployments.patch_scale(&name, &params, &patch).await?;
    Ok(())
}
