//! Tests that a change applied to all clusters simultaneously, as with GitOps, replaces only one
//! instance at a time.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use domicile_benchmarks::multi_cluster::{
    STORE, create_store, create_store_with_witness, wait_for_ready,
};
use domicile_test_support::harness::TestNamespace;
use domicile_testbed::topology::REGIONS;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use serde_json::json;

/// Each cluster gets a rollout slot every three minutes, and may have just missed one.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(12 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The rollout state of one cluster's instance pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RolloutState {
    Old,
    Unavailable,
    Replaced,
}

async fn instance_pod(scope: &TestNamespace, cluster: usize) -> Result<Option<Pod>> {
    let name = format!("{STORE}-{}", cluster * 100 + 1);
    Ok(scope.api::<Pod>().get_opt(&name).await?)
}

fn rollout_state(pod: Option<Pod>, old_uid: Option<&str>) -> RolloutState {
    let Some(pod) = pod.filter(|pod| pod.metadata.deletion_timestamp.is_none()) else {
        return RolloutState::Unavailable;
    };
    if pod.uid().as_deref() == old_uid {
        return RolloutState::Old;
    }
    let conditions = pod.status.and_then(|s| s.conditions).unwrap_or_default();
    let mut all = conditions.iter();
    match all.any(|c| c.type_ == "Ready" && c.status == "True") {
        true => RolloutState::Replaced,
        false => RolloutState::Unavailable,
    }
}

/// Changes the pod spec in all clusters, and checks that at most one pod is unavailable until all
/// are replaced.
async fn replace_one_at_a_time(scopes: &[TestNamespace]) -> Result<()> {
    let (first, [region, ..]) = (&scopes[0], REGIONS);
    first.start_client("client", region.label, STORE).await?;
    let write = "create table marker as select 'before' as phase";
    first.client_sql("client", write).await?;
    let mut old_uids = Vec::new();
    for (cluster, scope) in scopes.iter().enumerate() {
        old_uids.push(
            instance_pod(scope, cluster)
                .await?
                .and_then(|pod| pod.uid()),
        );
        let patch = json!({ "spec": { "resources": { "requests": { "memory": "96Mi" } } } });
        scope.patch(STORE, patch).await?;
    }
    let (started_at, mut ticker) = (Instant::now(), tokio::time::interval(POLL_INTERVAL));
    loop {
        ticker.tick().await;
        let mut states = Vec::new();
        for (cluster, (scope, old_uid)) in scopes.iter().zip(&old_uids).enumerate() {
            states.push(rollout_state(
                instance_pod(scope, cluster).await?,
                old_uid.as_deref(),
            ));
        }
        let unavailable = states
            .iter()
            .filter(|pod| **pod == RolloutState::Unavailable)
            .count();
        ensure!(
            unavailable <= 1 && started_at.elapsed() < ROLLOUT_TIMEOUT,
            "{states:?}"
        );
        if states.iter().all(|pod| *pod == RolloutState::Replaced) {
            break;
        }
    }
    println!("all pods were replaced after {:.0?}", started_at.elapsed());
    wait_for_ready(scopes).await?;
    let write = "insert into marker values ('after'); select count(*) from marker";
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
    replace_one_at_a_time(&create_store("e2e-change-three").await?).await
}

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn two_clusters_with_a_witness_replace_one_instance_at_a_time() -> Result<()> {
    let (scopes, third) = create_store_with_witness("e2e-change-two").await?;
    replace_one_at_a_time(&scopes).await?;
    third.remove().await
}
