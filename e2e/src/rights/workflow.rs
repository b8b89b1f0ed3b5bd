//! Helpers for a workflow on the test bed: waits for its conditions, queries its ledger and sets
//! its number of workers.

use anyhow::{Context, Result};
use k8s_openapi::api::apps::v1::Deployment;
use kube::Api;
use kube::api::{DynamicObject, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};

use serde_json::json;

use crate::harness::{PATIENCE, Scope, condition, wait_for};

/// Returns the API for a namespace's workflows.
#[must_use]
pub fn workflows(scope: &Scope) -> Api<DynamicObject> {
    let kind = GroupVersionKind::gvk("domicile.dev", "v1alpha1", "RightsWorkflow");
    let resource = ApiResource::from_gvk_with_plural(&kind, "rightsworkflows");
    Api::namespaced_with(scope.harness().client(), &scope.namespace, &resource)
}

/// Waits until a workflow's condition has the given status for the current generation. On timeout,
/// the error includes the last status.
pub async fn wait_workflow(
    scope: &Scope,
    name: &str,
    kind: &str,
    status: &str,
) -> Result<DynamicObject> {
    let mut last = None;
    let found = tokio::time::timeout(
        PATIENCE,
        wait_for(workflows(scope), name, |workflow: &DynamicObject| {
            last = Some(workflow.data["status"].to_string());
            workflow.data["status"]["observedGeneration"].as_i64() == workflow.metadata.generation
                && condition(workflow, kind).is_some_and(|(s, ..)| s == status)
        }),
    )
    .await;
    found.with_context(|| format!("workflow {name}: no {kind}={status}: {last:?}"))?
}

/// Runs SQL as the superuser in the ledger of a workflow whose store has the same name.
pub async fn ledger(scope: &Scope, name: &str, sql: &str) -> Result<String> {
    ledger_of(scope, name, name, sql).await
}

/// Runs SQL as the superuser in a workflow's ledger, on the primary of `store`.
pub async fn ledger_of(scope: &Scope, store: &str, workflow: &str, sql: &str) -> Result<String> {
    let primary = scope.primary(store).await?;
    scope
        .sql(&primary, &format!("rights-{workflow}"), sql)
        .await
}

/// Sets a fixed number of workers for a region. `workers.scaling` must be `Recommend`, or the
/// operator may change the number.
pub async fn pin_workers(scope: &Scope, workflow: &str, region: &str, count: usize) -> Result<()> {
    let deployments: Api<Deployment> = scope.api();
    let name = format!("{workflow}-rights-worker-{region}");
    let patch = Patch::Merge(json!({ "spec": { "replicas": count } }));
    let params = PatchParams::default();
    deployments.patch_scale(&name, &params, &patch).await?;
    Ok(())
}
