//! End-to-end tests that run Domicile on the test bed, through its user-facing interfaces.
//!
//! They require the `cluster` feature and a running test bed with the chart installed, which
//! `scripts/test` sets up. Tests in `shared` run concurrently, tests in `alone` run one at a time,
//! and `last` runs after all others.

mod alone;
mod last;
mod shared;

use std::time::Duration;

use anyhow::{Result, ensure};
use e2e::harness::{Harness, Scope};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use serde_json::{Value, json};

/// The region and instance count of most test stores.
const SAMPLE: [(&str, i32); 2] = [("us-west", 2), ("us-east", 1)];

/// Raises the failure detection time for tests that are not about failover, so that a brief stall
/// of the machine does not cause one.
fn patient(store: &mut Value) {
    store["spec"]["failover"] = json!({ "detectionSeconds": 10 });
}

/// Returns the namespace of the `consumers` store that several tests share, some concurrently,
/// creating the store if necessary.
///
/// Tests must not delete its pods or change its spec. `alone::at_rest` deletes the namespace.
async fn standing(harness: &Harness) -> Result<Scope> {
    let scope = harness.keep_namespace("e2e-standing").await?;
    scope
        .apply(&scope.manifest("consumers", &SAMPLE, patient))
        .await?;
    scope.wait_ready("consumers").await?;
    Ok(scope)
}

/// Polls until `sql` returns `expected` on `instance`, for up to 60 seconds. WAL replay on a
/// standby is asynchronous, and PostgreSQL does not signal it.
async fn sql_until(scope: &Scope, instance: &str, sql: &str, wanted: &str) -> Result<()> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        let got = scope.sql(instance, "app", sql).await;
        match got {
            Ok(ref got) if got == wanted => return Ok(()),
            _ if tokio::time::Instant::now() > deadline => {
                anyhow::bail!("{instance}: {sql} returned {got:?} instead of {wanted} after 60 s")
            }
            _ => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Waits until all objects of a deleted store are gone, including its PVCs.
async fn nothing_left(scope: &Scope, store: &str) -> Result<()> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(90);
    loop {
        let mut left = Vec::new();
        left.extend(scope.owned::<Pod>(store).await?);
        left.extend(scope.owned::<PersistentVolumeClaim>(store).await?);
        left.extend(scope.owned::<Service>(store).await?);
        left.extend(scope.owned::<Secret>(store).await?);
        left.extend(scope.owned::<EndpointSlice>(store).await?);
        left.extend(scope.owned::<Role>(store).await?);
        left.extend(scope.owned::<RoleBinding>(store).await?);
        left.extend(scope.owned::<ServiceAccount>(store).await?);
        left.extend(scope.owned::<PodDisruptionBudget>(store).await?);
        if left.is_empty() {
            return Ok(());
        }
        // The garbage collector does not signal completion, so poll.
        ensure!(
            tokio::time::Instant::now() < deadline,
            "objects of {store} remain after 90 s: {left:?}"
        );
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
