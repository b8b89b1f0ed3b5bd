//! Tests idle stores. The only API writes are leader Lease renewals and hourly attestations, and an
//! operator restart does not affect the pods.

use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::harness::{Harness, Write, wait_for};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::{SAMPLE, patient, standing};

/// The window exceeds one minute, the longest interval of any periodic work for an idle store.
#[tokio::test]
#[ignore = "make soak: observes an idle store for more than a minute"]
async fn a_quiet_minute_costs_the_api_server_nothing() -> Result<()> {
    let harness = Harness::attach().await?;
    standing(&harness).await?;
    harness.until_namespaces_end().await?;
    quiet(&harness, 1, Duration::from_secs(75)).await
}

#[tokio::test]
#[ignore = "make soak: observes two idle stores for five minutes"]
async fn five_quiet_minutes_cost_the_api_server_nothing() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-quiet").await?;
    for store in ["one", "two"] {
        scope
            .apply(&scope.manifest(store, &SAMPLE, patient))
            .await?;
    }
    for store in ["one", "two"] {
        scope.wait_ready(store).await?;
    }
    harness.until_namespaces_end().await?;
    quiet(&harness, 2, Duration::from_secs(300)).await?;
    scope.remove().await
}

async fn quiet(harness: &Harness, stores: usize, lasts: Duration) -> Result<()> {
    let attests = |w: &Write| w.resource == "configmaps" && w.object.ends_with("-attestations");
    // Allow up to a minute for in-flight work to finish. The API server's audit log is the only way
    // to observe it.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    let begin = loop {
        let begin = jiff::Timestamp::now();
        tokio::time::sleep(Duration::from_secs(10)).await;
        let writes = harness.writes(begin)?;
        if writes.iter().all(|w| w.resource == "leases" || attests(w)) {
            break begin;
        }
        ensure!(
            tokio::time::Instant::now() < deadline,
            "still writing after a minute: {writes:#?}"
        );
    };
    // The ten idle seconds above count toward the duration.
    tokio::time::sleep(lasts.saturating_sub(Duration::from_secs(10))).await;
    let writes = harness.writes(begin)?;
    let (leases, rest): (Vec<_>, Vec<_>) = writes.into_iter().partition(|w| w.resource == "leases");
    // Each store may be attested once for the hourly schedule, and once for its most recent change.
    let (attested, others): (Vec<_>, Vec<_>) = rest.into_iter().partition(attests);
    ensure!(
        attested.len() <= 2 * stores,
        "too many attestation writes: {attested:#?}"
    );
    ensure!(
        others.is_empty(),
        "unexpected writes during {lasts:?} of idle time: {others:#?}"
    );
    ensure!(
        !leases.is_empty(),
        "the audit log has no Lease renewals, so it is not recording writes"
    );
    ensure!(
        leases.len() as u64 <= lasts.as_secs(),
        "{} lease writes in {lasts:?}",
        leases.len()
    );
    println!("{} lease writes in {lasts:?}, and no other", leases.len());
    Ok(())
}

#[tokio::test]
async fn the_operator_is_upgraded_while_stores_serve() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = standing(&harness).await?;
    let pods = async || -> Result<Vec<_>> {
        let ours = ListParams::default().labels("domicile.dev/store=consumers");
        let all = scope.api::<Pod>().list(&ours).await?;
        Ok(all.iter().map(ResourceExt::uid).collect())
    };
    let before = pods().await?;
    assert_eq!(before.len(), 3);
    let primary = scope.primary("consumers").await?;
    let deployments: Api<Deployment> = Api::namespaced(harness.client(), "domicile-system");
    for scale in [0, 2] {
        let patch = Patch::Merge(json!({ "spec": { "replicas": scale } }));
        deployments
            .patch("domicile-operator", &PatchParams::default(), &patch)
            .await?;
        wait_for(
            deployments.clone(),
            "domicile-operator",
            |d: &Deployment| {
                d.status.as_ref().is_some_and(|s| {
                    s.ready_replicas.unwrap_or(0) == scale && s.replicas.unwrap_or(0) == scale
                })
            },
        )
        .await?;
        // The store accepts writes with or without an operator.
        scope
            .sql(
                &primary,
                "app",
                "create table if not exists upgraded (id int); insert into upgraded values (1)",
            )
            .await?;
    }
    scope.wait_ready("consumers").await?;
    ensure!(before == pods().await?, "a pod was replaced");
    // Delete the shared store, because the following tests disrupt its nodes.
    scope.leave().await
}
