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
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, TestNamespace};
use domicile_testbed::run::wait_until;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use serde_json::{Value, json};

/// The region and instance count of most test stores.
const DEFAULT_PLACEMENT: [(&str, i32); 2] = [("us-west", 2), ("us-east", 1)];
/// The interval for polling state that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Raises the failure detection time for tests that are not about failover, so that a brief stall
/// of the machine does not cause one.
fn relax_failure_detection(store: &mut Value) {
    store["spec"]["failover"] = json!({ "detectionSeconds": 10 });
}

/// Returns the data map for a target in the [`shared_store`], in which other tests create tables.
fn shared_data_map() -> Value {
    json!([{ "table": "*.*", "subjectData": "ErasedSeparately", "because": "the test bed is deleted" }])
}

/// Returns the namespace of the `consumers` store that several tests share, some concurrently,
/// creating the store if necessary.
///
/// Tests must not delete its pods or change its spec. `alone::at_rest` deletes the namespace.
async fn shared_store(harness: &Harness) -> Result<TestNamespace> {
    let scope = harness.ensure_namespace("e2e-shared").await?;
    scope
        .apply(&scope.store_manifest("consumers", &DEFAULT_PLACEMENT, relax_failure_detection))
        .await?;
    scope.wait_for_ready("consumers").await?;
    Ok(scope)
}

/// Polls until `sql` returns `expected` on `instance`. PostgreSQL signals neither WAL replay on a
/// standby nor the state of other sessions.
async fn wait_for_sql_result(
    scope: &TestNamespace,
    instance: &str,
    sql: &str,
    expected: &str,
) -> Result<()> {
    let description = format!("{sql} on {instance}");
    wait_until(&description, DEFAULT_TIMEOUT, POLL_INTERVAL, || async {
        let result = scope.sql(instance, "app", sql).await?;
        ensure!(result == expected, "{result:?} instead of {expected:?}");
        Ok(())
    })
    .await
}

/// Waits until the store's status names an instance that accepts writes, and returns that instance.
/// The status lags behind a switchover or failover.
async fn wait_for_primary(scope: &TestNamespace, store: &str) -> Result<String> {
    wait_until("the primary", DEFAULT_TIMEOUT, POLL_INTERVAL, || async {
        let primary = scope.primary(store).await?;
        let in_recovery = scope
            .sql(&primary, "postgres", "select pg_is_in_recovery()")
            .await?;
        ensure!(in_recovery == "f", "{primary} is a standby");
        Ok(primary)
    })
    .await
}

/// Waits until all objects of a deleted store are gone, including its PVCs.
async fn wait_for_store_cleanup(scope: &TestNamespace, store: &str) -> Result<()> {
    // The garbage collector does not signal completion, so poll.
    let interval = Duration::from_millis(500);
    wait_until("garbage collection", DEFAULT_TIMEOUT, interval, || async {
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
        ensure!(
            remaining.is_empty(),
            "objects of {store} remain: {remaining:?}"
        );
        Ok(())
    })
    .await
}
