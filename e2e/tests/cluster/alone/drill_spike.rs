//! Tests a drill that submits erasure requests for synthetic data subjects while the primary is
//! killed. No request may be lost, and real data must not be affected.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use domicile_benchmarks::rights::workflow::{query_ledger, wait_for_workflow_condition, workflows};
use domicile_test_support::harness::{Harness, POLICY, TestNamespace, wait_for};
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::{DynamicObject, ListParams, LogParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use crate::DEFAULT_PLACEMENT;

/// Includes the 30 seconds that the store must be healthy before a drill starts.
const DRILL_TIMEOUT: Duration = Duration::from_secs(900);
const SPIKE_REQUESTS: i64 = 600;

#[tokio::test]
#[ignore = "make soak: a spike takes minutes"]
async fn synthetic_request_spike_completes_and_cleans_up() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-drill-spike").await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, |_| {}))
        .await?;
    scope.wait_for_ready("consumers").await?;
    scope.start_client("app", "us-east-1", "consumers").await?;
    let table =
        "CREATE TABLE customer (id text PRIMARY KEY); INSERT INTO customer VALUES ('1'), ('2')";
    scope.client_sql("app", table).await?;
    scope.apply(&workflow_manifest(&scope)).await?;
    wait_for_workflow_condition(&scope, "consumers", "Ready", "True").await?;

    let status = run_drill(&scope).await?;
    if status["verdict"] != "Passed" {
        print_failover_history(&scope).await?;
        bail!("{status}");
    }
    let requests = &status["requests"];
    assert_eq!(requests["accepted"], SPIKE_REQUESTS, "{requests}");
    for count in ["open", "lost", "doubled", "left"] {
        assert_eq!(requests[count], 0, "{count}: {requests}");
    }

    // No real data subject was erased, and the real ledger has no entries.
    assert_eq!(
        scope
            .client_sql("app", "SELECT count(*) FROM customer")
            .await?,
        "2"
    );
    let recorded = "SELECT (SELECT count(*) FROM ledger.request) + (SELECT count(*) FROM ledger.closed) + (SELECT count(*) FROM ledger.erased)";
    assert_eq!(query_ledger(&scope, "consumers", recorded).await?, "0");
    ensure_no_leftovers(&scope).await?;
    scope.remove_in_background().await
}

fn workflow_manifest(scope: &TestNamespace) -> Value {
    json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "RightsWorkflow",
        "metadata": { "name": "consumers", "namespace": scope.namespace },
        "spec": {
            "ledgerRef": { "name": "consumers" }, "residencyPolicyRef": { "name": POLICY },
            "regimes": ["us-va"], "identifiers": ["customerId"],
            "targets": [{ "name": "customers", "type": "PostgreSQL", "postgresql": {
                "storeRef": { "name": "consumers" }, "erase": [{ "table": "customer", "where": { "id": "customerId" } }],
            } }],
            "gateway": { "replicas": { "min": 2, "max": 2 } },
            "workers": { "pools": [{ "region": "us-west", "min": 1, "max": 3 }] },
        },
    })
}

async fn run_drill(scope: &TestNamespace) -> Result<Value> {
    let drill = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
        "metadata": { "name": "spike", "namespace": scope.namespace },
        "spec": {
            "storeRef": { "name": "consumers" }, "workflowRef": { "name": "consumers" },
            "spike": { "requests": SPIKE_REQUESTS, "withinSeconds": 60 }, "expect": { "requestsDoneMinutes": 8 },
        },
    });
    scope.apply(&drill).await?;
    let kind = GroupVersionKind::gvk("domicile.dev", "v1alpha1", "FailoverDrill");
    let client = scope.harness().client();
    let drills: Api<DynamicObject> =
        Api::namespaced_with(client, &scope.namespace, &ApiResource::from_gvk(&kind));
    let mut last_status = Value::Null;
    let ended = wait_for(drills, "spike", |drill: &DynamicObject| {
        last_status = drill.data["status"].clone();
        last_status["phase"] == "Ended"
    });
    let ended = tokio::time::timeout(DRILL_TIMEOUT, ended).await;
    let drill = ended.map_err(|_| anyhow::anyhow!("the drill did not end: {last_status}"))??;
    Ok(drill.data["status"].clone())
}

/// Shows in which phase of the failover the time was spent. The test bed is removed after the run.
async fn print_failover_history(scope: &TestNamespace) -> Result<()> {
    let store = scope.stores().get("consumers").await?;
    println!("{}", store.data["status"]["lastFailover"]);
    let parameters = LogParams {
        timestamps: true,
        ..LogParams::default()
    };
    for pod in ["consumers-1", "consumers-2", "consumers-3"] {
        let log = scope.api::<Pod>().logs(pod, &parameters).await;
        println!("{pod}:\n{}", log.unwrap_or_else(|error| error.to_string()));
    }
    Ok(())
}

async fn ensure_no_leftovers(scope: &TestNamespace) -> Result<()> {
    let list = workflows(scope).list(&ListParams::default()).await?;
    let names: Vec<String> = list.iter().map(ResourceExt::name_any).collect();
    assert_eq!(names, ["consumers"]);
    let shadow_selector =
        ListParams::default().labels("domicile.dev/workflow,domicile.dev/workflow!=consumers");
    let pods = scope.api::<Pod>().list(&shadow_selector).await?;
    let secrets = scope.api::<Secret>().list(&shadow_selector).await?;
    let objects = pods.iter().map(ResourceExt::name_any);
    let objects: Vec<String> = objects
        .chain(secrets.iter().map(ResourceExt::name_any))
        .collect();
    ensure!(objects.is_empty(), "objects are left: {objects:?}");
    let primary = scope.primary("consumers").await?;
    let leftovers_sql = "select string_agg(name, ',') from (select datname from pg_database union all select rolname from pg_roles) as all_names (name) where name like '%drill-%'";
    let leftovers = scope.sql(&primary, "postgres", leftovers_sql).await?;
    ensure!(
        leftovers.is_empty(),
        "databases or roles are left: {leftovers}"
    );
    let store = scope.stores().get("consumers").await?;
    let rights = store.data["status"]["rights"]
        .as_array()
        .context("no rights")?;
    assert_eq!(rights.len(), 1, "{rights:?}");
    Ok(())
}
