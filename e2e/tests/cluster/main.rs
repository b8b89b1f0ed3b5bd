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
use domicile_test_support::harness::{Harness, TestNamespace};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use serde_json::{Value, json};

/// The region and instance count of most test stores.
const DEFAULT_PLACEMENT: [(&str, i32); 2] = [("us-west", 2), ("us-east", 1)];

/// Raises the failure detection time for tests that are not about failover, so that a brief stall
/// of the machine does not cause one.
fn relax_failure_detection(store: &mut Value) {
    store["spec"]["failover"] = json!({ "detectionSeconds": 10 });
}

/// Returns the namespace of the `consumers` store that several tests share, some concurrently,
/// creating the store if necessary.
///
/// Tests must not delete its pods or change its spec. `alone::at_rest` deletes the namespace.
async fn shared_store(harness: &Harness) -> Result<TestNamespace> {
    let scope = harness.ensure_namespace("e2e-standing").await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, relax_failure_detection))
        .await?;
    scope.wait_for_ready("consumers").await?;
    Ok(scope)
}

/// Polls until `sql` returns `expected` on `instance`, for up to 60 seconds. WAL replay on a
/// standby is asynchronous, and PostgreSQL does not signal it.
async fn wait_for_sql_result(
    scope: &TestNamespace,
    instance: &str,
    sql: &str,
    expected: &str,
) -> Result<()> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    loop {
        let result = scope.sql(instance, "app", sql).await;
        match result {
            Ok(ref result) if result == expected => return Ok(()),
            _ if tokio::time::Instant::now() > deadline => {
                anyhow::bail!(
                    "{instance}: {sql} returned {result:?} instead of {expected} after 60 s"
                )
            }
            _ => tokio::time::sleep(Duration::from_millis(200)).await,
        }
    }
}

/// Waits until all objects of a deleted store are gone, including its PVCs.
async fn wait_for_store_cleanup(scope: &TestNamespace, store: &str) -> Result<()> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(90);
    loop {
        let mut remaining = Vec::new();
        remaining.extend(scope.owned_names::<Pod>(store).await?);
        remaining.extend(scope.owned_names::<PersistentVolumeClaim>(store).await?);
        remaining.extend(scope.owned_names::<Service>(store).await?);
        remaining.extend(scope.owned_names::<Secret>(store).await?);
        remaining.extend(scope.owned_names::<EndpointSlice>(store).await?);
        remaining.extend(scope.owned_names::<Role>(store).await?);
        remaining.extend(scope.owned_names::<RoleBinding>(store).await?);
        remaining.extend(scope.owned_names::<ServiceAccount>(store).await?);
        remaining.extend(scope.owned_names::<PodDisruptionBudget>(store).await?);
        if remaining.is_empty() {
            return Ok(());
        }
        // The garbage collector does not signal completion, so poll.
        ensure!(
            tokio::time::Instant::now() < deadline,
            "objects of {store} remain after 90 s: {remaining:?}"
        );
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}
