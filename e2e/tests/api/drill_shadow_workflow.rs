//! Tests that a drill's shadow workflow is deleted with the drill, even though no ledger is
//! reachable.

use anyhow::{Context, Result, ensure};
use domicile::api::{FailoverDrill, RightsWorkflow};
use domicile::operator::drills::objects::metadata;
use domicile::operator::drills::shadow_workflow::build_shadow_workflow;
use domicile_test_support::harness::{wait_for, wait_for_deletion};
use kube::Api;
use kube::api::{DeleteParams, DynamicObject};
use serde_json::json;

use super::fixture::{TestNamespace, WAIT_TIMEOUT, domicile_resource};

/// Creates a shadow workflow as the operator would, for a drill in the `Preparing` phase. Checks
/// that the store lists the workflow as a drill's, and that deleting the drill removes both the
/// workflow and that entry.
pub(super) async fn is_deleted_with_drill(
    namespace: &TestNamespace<'_>,
    drill: &DynamicObject,
) -> Result<()> {
    let run = drill.data["status"]["run"].as_str().context("no run")?;
    let drill: FailoverDrill = serde_json::from_value(json!(drill))?;
    let original: RightsWorkflow = serde_json::from_value(json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow", "metadata": { "name": "consumers" },
        "spec": {
            "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": "requests" },
            "regimes": ["us-va"], "identifiers": ["id"],
            "targets": [{ "name": "accounts", "type": "PostgreSQL", "postgresql": {
                "storeRef": { "name": "consumers" }, "erase": [{ "table": "customer", "where": { "id": "id" } }],
            } }],
            "workers": { "pools": [{ "region": "us-west", "max": 2 }] },
        },
    }))?;
    namespace
        .fixture
        .apply(&json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "requests" },
            "spec": { "basis": "Contract", "citation": "Annex 3", "permits": [
                { "data": "Gateway", "regions": ["us-west"] }, { "data": "Worker", "regions": ["us-west"] },
            ] },
        }))
        .await?;
    let shadow = build_shadow_workflow(&original, &metadata(&drill, run))?;
    namespace.fixture.apply(&shadow).await?;
    let expected_rights = json!([{
        "workflow": run, "ledger": true, "drill": true, "tables": [{ "table": "people", "delete": true }],
    }]);
    let lists_shadow = |store: &DynamicObject| store.data["status"]["rights"] == expected_rights;
    let listed = wait_for(namespace.stores(), "consumers", lists_shadow);
    tokio::time::timeout(WAIT_TIMEOUT, listed)
        .await
        .context("the store's status does not list the shadow workflow")??;

    let client = namespace.fixture.client();
    let drills: Api<DynamicObject> = Api::namespaced_with(
        client.clone(),
        &namespace.name,
        &domicile_resource("FailoverDrill"),
    );
    let name = drill.metadata.name.as_deref().unwrap_or_default();
    drills.delete(name, &DeleteParams::default()).await?;
    tokio::time::timeout(WAIT_TIMEOUT, wait_for_deletion(drills, name))
        .await
        .context("the drill was not deleted")??;
    let workflows: Api<DynamicObject> = Api::namespaced_with(
        client,
        &namespace.name,
        &domicile_resource("RightsWorkflow"),
    );
    ensure!(
        workflows.get_opt(run).await?.is_none(),
        "the shadow workflow was not deleted"
    );
    let store = namespace.stores().get("consumers").await?;
    let rights = &store.data["status"]["rights"];
    ensure!(rights.as_array().is_none_or(Vec::is_empty), "{rights}");
    Ok(())
}
