//! Tests restores of a running multi-cluster store whose workflow runs in every cluster.

use anyhow::{Result, ensure};
use domicile_benchmarks::multi_cluster::fixture::{
    Features, Fixture, LOCATION, phase, poll, store_target, wait_for_object,
};
use domicile_benchmarks::multi_cluster::{POLICY_NAME, STORE, apply_shared_secret, manifest};
use domicile_test_support::harness::{TestNamespace, condition};
use domicile_testbed::topology::REGIONS;
use jiff::Timestamp;
use serde_json::{Value, json};

/// Waits until the store's `Ready` condition has this status or reason, and returns the status.
async fn wait_for_ready(scope: &TestNamespace, store: &str, expected: &str) -> Result<Value> {
    let description = format!("Ready={expected}");
    let reached = wait_for_object(scope.stores(), store, &description, |store| {
        condition(store, "Ready").is_some_and(|c| c.0 == expected || c.1 == expected)
    });
    Ok(reached.await?.data["status"].take())
}

async fn expect_customers(scope: &TestNamespace, instance: &str, expected: &str) -> Result<()> {
    let sql = "SELECT string_agg(id::text, ',' ORDER BY id) FROM customer";
    let customers = scope.sql(instance, "app", sql).await?;
    ensure!(
        customers == expected,
        "{instance} has the customers {customers}, not {expected}"
    );
    Ok(())
}

async fn restore_into_one_cluster(fixture: &Fixture, restore: &Value) -> Result<()> {
    let primary = fixture.primary(0).await?;
    let cluster = (primary + 1) % REGIONS.len();
    let (scope, region) = (&fixture.scopes[cluster], REGIONS[cluster].name);
    phase(&format!("restoring into {region} alone"));
    let store = scope.store_manifest("alone", &[(region, 1)], |store| {
        store["spec"]["residencyPolicyRef"]["name"] = json!(POLICY_NAME);
        store["spec"]["durability"] = json!("Preferred");
        store["spec"]["restore"] = restore.clone();
    });
    scope.apply(&store).await?;
    wait_for_ready(scope, "alone", "NotATarget").await?;
    let mut target = store_target("alone", "alone");
    target["cluster"] = json!(region);
    fixture.add_target(&[0, 1, 2], target).await?;
    wait_for_ready(scope, "alone", "True").await?;
    expect_customers(scope, "alone-1", "2,3,4").await?;

    phase("erasing from the restored store through another cluster");
    fixture.erase(primary, 2).await?;
    expect_customers(scope, "alone-1", "3,4").await
}

async fn restore_into_all_clusters(fixture: &Fixture, restore: &Value) -> Result<()> {
    phase("restoring into all clusters");
    let west = &fixture.scopes[0];
    let mut store = manifest(west, "again", &REGIONS);
    store["spec"]["restore"] = restore.clone();
    apply_shared_secret(&fixture.scopes, "again").await?;
    for scope in &fixture.scopes {
        scope.apply(&store).await?;
    }
    fixture
        .add_target(&[0, 1, 2], store_target("again", "again"))
        .await?;
    phase("erasing during the restore");
    fixture.erase(2, 3).await?;
    for (scope, instance) in fixture
        .scopes
        .iter()
        .zip(["again-1", "again-101", "again-201"])
    {
        phase(&format!("waiting for {instance}"));
        wait_for_ready(scope, "again", "True").await?;
        poll("the erasures to be replicated", || {
            expect_customers(scope, instance, "4")
        })
        .await?;
    }

    phase("rebuilding the bootstrap cluster with spec.restore still set");
    let before = wait_for_object(west.stores(), "again", "three voters", |store| {
        let voters = store.data["status"]["configuration"]["voters"].as_array();
        voters.is_some_and(|voters| voters.len() == 3)
    });
    let restore_id = before.await?.data["status"]["restoreId"].take();
    west.delete_store("again").await?;
    west.apply(&store).await?;
    let status = wait_for_ready(west, "again", "True").await?;
    ensure!(
        restore_id.is_string() && status["restoreId"] == restore_id && status["restored"].is_null(),
        "expected a clone of the restore {restore_id}: {status}"
    );
    expect_customers(west, "again-1", "4").await
}

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn restores_into_one_and_into_all_clusters_without_erased_subjects() -> Result<()> {
    let features = Features {
        pooler: false,
        backups: true,
        workflow: true,
        subjects: 4,
    };
    let fixture = Box::pin(Fixture::create("e2e-restore", features)).await?;
    let before_erasures = json!({ "type": "Time", "time": format!("{:.6}", Timestamp::now()) });
    let restore =
        json!({ "locationRef": { "name": LOCATION }, "store": STORE, "to": before_erasures });
    Box::pin(fixture.erase(0, 1)).await?;
    Box::pin(restore_into_one_cluster(&fixture, &restore)).await?;
    Box::pin(restore_into_all_clusters(&fixture, &restore)).await?;
    Box::pin(fixture.remove()).await
}
