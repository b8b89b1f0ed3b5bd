//! Tests that a change applied to all clusters simultaneously, as with GitOps, replaces only one
//! instance at a time.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use e2e::clusters::{STORE, found, found_with_witness, until_ready};
use e2e::harness::Scope;
use e2e::topology::REGIONS;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde_json::json;

/// Each cluster gets a rollout slot every three minutes, and may have just missed one.
const ALL_TURNS: Duration = Duration::from_secs(12 * 60);
const EVERY: Duration = Duration::from_millis(200);

/// The rollout state of one cluster's instance pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Old,
    Away,
    Replaced,
}

async fn pod(scope: &Scope, cluster: usize) -> Result<Option<Pod>> {
    let name = format!("{STORE}-{}", cluster * 100 + 1);
    Ok(scope.api::<Pod>().get_opt(&name).await?)
}

fn progress(pod: Option<Pod>, old: Option<&str>) -> Progress {
    let Some(pod) = pod.filter(|pod| pod.metadata.deletion_timestamp.is_none()) else {
        return Progress::Away;
    };
    if pod.uid().as_deref() == old {
        return Progress::Old;
    }
    let conditions = pod.status.and_then(|s| s.conditions).unwrap_or_default();
    let mut all = conditions.iter();
    match all.any(|c| c.type_ == "Ready" && c.status == "True") {
        true => Progress::Replaced,
        false => Progress::Away,
    }
}

/// Changes the pod spec in all clusters, and checks that at most one pod is unavailable until all
/// are replaced.
async fn replace_one_at_a_time(scopes: &[Scope]) -> Result<()> {
    let (first, [region, ..]) = (&scopes[0], REGIONS);
    first.client("client", region.label, STORE).await?;
    let write = "create table kept as select 'before' as word";
    first.client_sql("client", write).await?;
    let mut old = Vec::new();
    for (cluster, scope) in scopes.iter().enumerate() {
        old.push(pod(scope, cluster).await?.and_then(|pod| pod.uid()));
        let more = json!({ "spec": { "resources": { "requests": { "memory": "96Mi" } } } });
        scope.patch(STORE, more).await?;
    }
    let (begun, mut looks) = (Instant::now(), tokio::time::interval(EVERY));
    loop {
        looks.tick().await;
        let mut all = Vec::new();
        for (cluster, (scope, old)) in scopes.iter().zip(&old).enumerate() {
            all.push(progress(pod(scope, cluster).await?, old.as_deref()));
        }
        let away = all.iter().filter(|pod| **pod == Progress::Away).count();
        ensure!(away <= 1 && begun.elapsed() < ALL_TURNS, "{all:?}");
        if all.iter().all(|pod| *pod == Progress::Replaced) {
            break;
        }
    }
    println!("all pods were replaced after {:.0?}", begun.elapsed());
    until_ready(scopes).await?;
    let write = "insert into kept values ('after'); select count(*) from kept";
    let rows = first.client_sql("client", write).await?;
    ensure!(rows == "2", "{rows}");
    for scope in scopes {
        scope.remove().await?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn three_clusters_replace_one_instance_at_a_time() -> Result<()> {
    replace_one_at_a_time(&found("e2e-change-three").await?).await
}

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn two_clusters_with_a_witness_replace_one_instance_at_a_time() -> Result<()> {
    let (scopes, third) = found_with_witness("e2e-change-two").await?;
    replace_one_at_a_time(&scopes).await?;
    third.remove().await
}
