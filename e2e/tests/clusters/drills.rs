//! Tests failover drills of a store in three Kubernetes clusters.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use domicile_benchmarks::multi_cluster::STORE;
use domicile_benchmarks::multi_cluster::fixture::{Features, Fixture, phase};
use domicile_benchmarks::rights::workflow::workflows;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::api::{DynamicObject, ListParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

const DRILL_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SPIKE_REQUESTS: i64 = 60;

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn each_region_reports_the_same_run_of_a_drill() -> Result<()> {
    let features = Features {
        workflow: true,
        subjects: 2,
        ..Features::default()
    };
    let fixture = Box::pin(Fixture::create("e2e-drills", features)).await?;

    let spec = json!({
        "fault": { "type": "ClusterLost", "seconds": 20 },
        "workflowRef": { "name": STORE }, "spike": { "requests": SPIKE_REQUESTS, "withinSeconds": 60 },
    });
    let status = Box::pin(run_drill(&fixture, "cluster-lost", spec)).await?;
    ensure!(status["requests"]["accepted"] == SPIKE_REQUESTS, "{status}");

    // The coordinator's only instance is suspended for longer than a failover may take, so the
    // drill passes only if the other clusters report the new primary.
    let spec = json!({ "fault": { "type": "Frozen", "seconds": 65 } });
    Box::pin(run_drill(&fixture, "frozen", spec)).await?;
    Box::pin(fixture.remove()).await
}

/// Applies a drill in every cluster, checks that it passes in one run, and returns its status.
async fn run_drill(fixture: &Fixture, name: &str, mut spec: Value) -> Result<Value> {
    spec["storeRef"] = json!({ "name": STORE });
    spec["startWithinMinutes"] = json!(3);
    spec["load"] = json!({ "commitsPerSecond": 5 });
    spec["expect"] = json!({ "writesAgainSeconds": 30, "requestsDoneMinutes": 4 });
    let victim = fixture.primary(0).await?;
    for scope in &fixture.scopes {
        let drill = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "FailoverDrill",
            "metadata": { "name": name, "namespace": scope.namespace }, "spec": spec,
        });
        scope.apply(&drill).await?;
    }
    let statuses = wait_until_ended(fixture, name).await?;
    for (scope, status) in fixture.scopes.iter().zip(&statuses) {
        ensure!(status["verdict"] == "Passed", "{status}");
        for field in ["run", "broken", "measured", "requests"] {
            ensure!(
                status[field] == statuses[0][field],
                "{field} differs: {}",
                json!(statuses)
            );
        }
        scope
            .api::<ConfigMap>()
            .get(&format!("{name}-reports"))
            .await?;
    }
    ensure!(
        statuses[victim]["operator"].is_null() == (spec["fault"]["type"] == "ClusterLost"),
        "wrong coordinator for a primary in cluster {victim}: {}",
        json!(statuses)
    );
    ensure_no_leftovers(fixture).await?;
    Ok(statuses[0].clone())
}

/// Prints each change of the drill's status in any cluster, and returns the final statuses.
async fn wait_until_ended(fixture: &Fixture, name: &str) -> Result<Vec<Value>> {
    let kind = ApiResource::from_gvk(&GroupVersionKind::gvk(
        "domicile.dev",
        "v1alpha1",
        "FailoverDrill",
    ));
    let deadline = Instant::now() + DRILL_TIMEOUT;
    let mut statuses = vec![Value::Null; fixture.scopes.len()];
    while statuses.iter().any(|status| status["phase"] != "Ended") {
        ensure!(
            Instant::now() < deadline,
            "drill {name} did not end: {}",
            json!(statuses)
        );
        tokio::time::sleep(POLL_INTERVAL).await;
        for (cluster, scope) in fixture.scopes.iter().enumerate() {
            let drills: Api<DynamicObject> =
                Api::namespaced_with(scope.harness().client(), &scope.namespace, &kind);
            let status = drills.get(name).await?.data["status"].take();
            if status != statuses[cluster] {
                phase(&format!(
                    "{name} in cluster {cluster}: {} {}",
                    status["phase"], status["message"]
                ));
            }
            statuses[cluster] = status;
        }
    }
    Ok(statuses)
}

async fn list_names<K>(api: Api<K>) -> Result<Vec<String>>
where
    K: kube::Resource + Clone + std::fmt::Debug + k8s_openapi::serde::de::DeserializeOwned,
{
    let objects = api.list(&ListParams::default()).await?;
    Ok(objects.iter().map(ResourceExt::name_any).collect())
}

async fn ensure_no_leftovers(fixture: &Fixture) -> Result<()> {
    for (cluster, scope) in fixture.scopes.iter().enumerate() {
        let mut names = list_names(scope.api::<Pod>()).await?;
        names.extend(list_names(scope.api::<Secret>()).await?);
        names.extend(list_names(workflows(scope)).await?);
        names.extend(
            scope
                .stores()
                .get(STORE)
                .await?
                .annotations()
                .keys()
                .cloned(),
        );
        names.retain(|name| name.starts_with("drill-") || name.ends_with("stand-still"));
        ensure!(names.is_empty(), "left in cluster {cluster}: {names:?}");
    }
    let sql = "SELECT string_agg(rolname, ',') FROM pg_roles WHERE rolname LIKE '%drill-%'";
    let roles = fixture
        .sql(fixture.primary(0).await?, "postgres", sql)
        .await?;
    ensure!(
        roles.is_empty(),
        "roles or their databases are left: {roles}"
    );
    Ok(())
}
