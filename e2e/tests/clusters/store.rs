//! Tests that a store that spans three clusters, set up as the manual describes, survives the loss
//! of a whole cluster.

use std::time::Instant;

use anyhow::{Result, ensure};
use domicile_benchmarks::multi_cluster::{create_store, wait_for_ready};
use domicile_test_support::harness::DEFAULT_TIMEOUT;
use domicile_testbed::topology::REGIONS;

const NAMESPACE: &str = "e2e-clusters";

#[tokio::test]
#[ignore = "make soak: three clusters, each with a control plane"]
async fn store_survives_loss_of_one_of_three_clusters() -> Result<()> {
    let scopes = create_store(NAMESPACE).await?;
    for (scope, region) in scopes.iter().zip(REGIONS) {
        scope.start_client("client", region.label, "books").await?;
    }
    let [west, east, central] = &scopes[..] else {
        anyhow::bail!("expected three clusters");
    };
    west.client_sql("client", "create table seen (place text)")
        .await?;
    for (scope, region) in scopes.iter().zip(REGIONS) {
        let sql = format!("insert into seen values ('{}')", region.name);
        scope.client_sql("client", &sql).await?;
    }
    ensure!(west.primary("books").await? == "books-1");

    // The partition includes the cluster's API server and operator.
    east.harness().testbed.partition_region("us-west").await?;
    let partitioned_at = Instant::now();
    let write = "insert into seen values ('after') returning place";
    while east.client_sql("client", write).await.is_err() {
        ensure!(
            partitioned_at.elapsed() < DEFAULT_TIMEOUT,
            "no other cluster took over"
        );
    }
    println!(
        "after losing a whole cluster, writes resumed in {:?}",
        partitioned_at.elapsed()
    );
    let has_failed_over = |s: &kube::api::DynamicObject| s.data["status"]["primary"] != "books-1";
    central
        .wait_for_store("books", DEFAULT_TIMEOUT, has_failed_over)
        .await?;
    let count = central
        .client_sql("client", "select count(distinct place) from seen")
        .await?;
    ensure!(count.trim() == "4", "{count}");

    east.harness().testbed.heal_region("us-west").await?;
    wait_for_ready(&scopes).await?;
    let count = west
        .client_sql("client", "select count(distinct place) from seen")
        .await?;
    ensure!(count.trim() == "4", "{count}");
    for scope in &scopes {
        scope.remove().await?;
    }
    Ok(())
}
