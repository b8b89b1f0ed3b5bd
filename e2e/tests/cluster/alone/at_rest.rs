//! Tests idle stores. The only API writes are leader Lease renewals and hourly attestations, and an
//! operator restart does not affect the pods.

use std::time::Duration;

use anyhow::{Result, ensure};
use domicile_test_support::harness::{AuditedWrite, Harness, wait_for};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, ResourceExt};
use serde_json::json;

use crate::{DEFAULT_PLACEMENT, relax_failure_detection, shared_store};

#[tokio::test]
#[ignore = "make soak: observes two idle stores for five minutes"]
async fn api_server_sees_no_writes_in_five_quiet_minutes() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-quiet").await?;
    for store in ["one", "two"] {
        scope
            .apply(&scope.store_manifest(store, &DEFAULT_PLACEMENT, relax_failure_detection))
            .await?;
    }
    for store in ["one", "two"] {
        scope.wait_for_ready(store).await?;
    }
    harness.wait_for_terminating_namespaces().await?;
    ensure_no_idle_writes(&harness, 2, Duration::from_secs(300)).await?;
    scope.remove().await
}

async fn ensure_no_idle_writes(harness: &Harness, stores: usize, duration: Duration) -> Result<()> {
    let is_attestation =
        |w: &AuditedWrite| w.resource == "configmaps" && w.object.ends_with("-attestations");
    // Allow up to a minute for in-flight work to finish. The API server's audit log is the only way
    // to observe it.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    let idle_since = loop {
        let idle_since = jiff::Timestamp::now();
        tokio::time::sleep(Duration::from_secs(10)).await;
        let writes = harness.writes_since(idle_since)?;
        if writes
            .iter()
            .all(|w| w.resource == "leases" || is_attestation(w))
        {
            break idle_since;
        }
        ensure!(
            tokio::time::Instant::now() < deadline,
            "still writing after a minute: {writes:#?}"
        );
    };
    // The ten idle seconds above count toward the duration.
    tokio::time::sleep(duration.saturating_sub(Duration::from_secs(10))).await;
    let writes = harness.writes_since(idle_since)?;
    let (leases, rest): (Vec<_>, Vec<_>) = writes.into_iter().partition(|w| w.resource == "leases");
    // Each store may be attested once for the hourly schedule, and once for its most recent change.
    let (attested, others): (Vec<_>, Vec<_>) = rest.into_iter().partition(is_attestation);
    ensure!(
        attested.len() <= 2 * stores,
        "too many attestation writes: {attested:#?}"
    );
    ensure!(
        others.is_empty(),
        "unexpected writes during {duration:?} of idle time: {others:#?}"
    );
    ensure!(
        !leases.is_empty(),
        "the audit log has no Lease renewals, so it is not recording writes"
    );
    ensure!(
        leases.len() as u64 <= duration.as_secs(),
        "{} lease writes in {duration:?}",
        leases.len()
    );
    println!(
        "{} lease writes in {duration:?}, and no other",
        leases.len()
    );
    Ok(())
}

#[tokio::test]
async fn stores_keep_serving_during_operator_restart() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = shared_store(&harness).await?;
    let pods = async || -> Result<Vec<_>> {
        let selector = ListParams::default().labels("domicile.dev/store=consumers");
        let list = scope.api::<Pod>().list(&selector).await?;
        Ok(list.iter().map(ResourceExt::uid).collect())
    };
    let before = pods().await?;
    assert_eq!(before.len(), 3);
    let primary = scope.primary("consumers").await?;
    let deployments: Api<Deployment> = Api::namespaced(harness.client(), "domicile-system");
    for replicas in [0, 2] {
        let patch = Patch::Merge(json!({ "spec": { "replicas": replicas } }));
        deployments
            .patch("domicile-operator", &PatchParams::default(), &patch)
            .await?;
        wait_for(
            deployments.clone(),
            "domicile-operator",
            |d: &Deployment| {
                d.status.as_ref().is_some_and(|s| {
                    s.ready_replicas.unwrap_or(0) == replicas && s.replicas.unwrap_or(0) == replicas
                })
            },
        )
        .await?;
        // The store accepts writes with or without an operator.
        scope
            .sql(
                &primary,
                "app",
                "create table if not exists writes (id int); insert into writes values (1)",
            )
            .await?;
    }
    scope.wait_for_ready("consumers").await?;
    ensure!(before == pods().await?, "a pod was replaced");
    // Delete the shared store, because the following tests disrupt its nodes.
    scope.remove_in_background().await
}
