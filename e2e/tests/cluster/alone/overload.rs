//! Overloads stores with busy sessions, which must cause neither a failover nor a restart.
//!
//! `DOMICILE_OVERLOAD_SECONDS` sets the duration of the load (default: 600).

use anyhow::{Context, Result, ensure};
use domicile_test_support::harness::{Harness, TestNamespace, instances};
use futures::future::join_all;
use serde_json::json;

const BUSY_QUERY: &str = "SELECT count(*) FROM (SELECT generate_series(1, 300000)) s;";

#[tokio::test]
#[ignore = "make soak: ten minutes of load"]
async fn busy_stores_keep_serving_with_100m() -> Result<()> {
    overload_stores(Some("100m")).await
}

#[tokio::test]
#[ignore = "make soak: ten minutes of load"]
async fn busy_stores_keep_serving_with_500m() -> Result<()> {
    overload_stores(Some("500m")).await
}

#[tokio::test]
#[ignore = "make soak: ten minutes of load"]
async fn busy_stores_keep_serving_without_limit() -> Result<()> {
    overload_stores(None).await
}

/// Overloads a store with one instance and a store with three at the same time.
async fn overload_stores(cpu_limit: Option<&str>) -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-overload").await?;
    let stores = [("single", 1), ("triple", 3)];
    let runs = stores.map(|(store, count)| overload_store(&scope, store, count, cpu_limit));
    for (result, (store, _)) in join_all(runs).await.into_iter().zip(stores) {
        result.context(store)?;
    }
    scope.remove().await
}

async fn overload_store(
    scope: &TestNamespace,
    store: &str,
    instance_count: i32,
    cpu_limit: Option<&str>,
) -> Result<()> {
    let manifest = scope.store_manifest(store, &[("us-west", instance_count)], |manifest| {
        let spec = &mut manifest["spec"];
        spec["resources"]["requests"]["cpu"] = json!("50m");
        if let Some(limit) = cpu_limit {
            spec["resources"]["limits"] = json!({ "cpu": limit });
        }
        if instance_count == 1 {
            spec["durability"] = json!("Preferred");
        }
    });
    scope.apply(&manifest).await?;
    scope.wait_for_ready(store).await?;
    let client = format!("{store}-client");
    scope.start_client(&client, "us-east-1", store).await?;
    scope.client_sql(&client, "CREATE TABLE t (v int)").await?;
    let before = describe_servers(scope, store).await?;

    let write = format!("{BUSY_QUERY}\nINSERT INTO t VALUES (1);");
    let mut loads = vec![run_sessions(scope, &client, store, "rw", &write)];
    if instance_count > 1 {
        loads.push(run_sessions(scope, &client, store, "ro", BUSY_QUERY));
    }
    let results = join_all(loads).await;

    let after = describe_servers(scope, store).await?;
    ensure!(before == after, "{before:#?} became {after:#?}");
    results.into_iter().collect()
}

/// Runs `script` in 40 sessions on the Service with the given suffix. Fails if a session is lost.
async fn run_sessions(
    scope: &TestNamespace,
    client: &str,
    store: &str,
    service: &str,
    script: &str,
) -> Result<()> {
    let seconds = std::env::var("DOMICILE_OVERLOAD_SECONDS").unwrap_or_else(|_| "600".to_owned());
    let host = format!("{store}-{service}");
    // All sessions log in at once, which takes longer than the `connect_timeout` in the URI.
    let pgbench = r#"cd "/etc/domicile/$1" && echo "$4" | PGPASSWORD=$(cat password) \
        pgbench -n -c 40 -j 40 -T "$3" -f - "host=$2 user=$(cat username) dbname=app sslmode=require""#;
    let command = ["sh", "-c", pgbench, "sh", store, &host, &seconds, script];
    let report = scope.exec(client, &command).await?;
    println!("{host}: {}", report.lines().last().unwrap_or_default());
    Ok(())
}

/// Waits until the store is ready. Returns its term, and the role and start time of each server.
async fn describe_servers(scope: &TestNamespace, store: &str) -> Result<Vec<String>> {
    let store = scope.wait_for_ready(store).await?;
    let mut lines = vec![format!("term {}", store.data["status"]["term"])];
    for instance in instances(&store)? {
        // Unlike the postmaster, the checkpointer is also replaced after a backend has crashed.
        let sql = "SELECT pg_is_in_recovery(), backend_start FROM pg_stat_activity \
            WHERE backend_type = 'checkpointer'";
        let state = scope.sql(&instance.name, "postgres", sql).await?;
        lines.push(format!("{}: {state}", instance.name));
    }
    Ok(lines)
}
