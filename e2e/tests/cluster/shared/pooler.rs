//! Tests a store's connection pooler.

use anyhow::{Context as _, Result, ensure};
use domicile_benchmarks::failover::inject::request_switchover;
use domicile_test_support::harness::{DEFAULT_TIMEOUT, Harness, wait_for_deletion};
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::json;

/// Inserts rows from four concurrent sessions for 15 seconds, and fails if any insert fails.
const LOAD_SCRIPT: &str = "echo 'insert into seen values (1);' | pgbench --no-vacuum --client=4 --time=15 --file=/dev/stdin \"$URI\" 2>&1";

/// Interrupts six statements and counts the canceled ones. The Service sends each cancel request to a random pooler. They run one
/// at a time, because PgBouncer cannot deliver a cancel request while its pool waits for a connection.
const CANCEL_SCRIPT: &str = "for i in 1 2 3 4 5 6; do timeout -s INT 5 psql \"$URI\" -c 'select pg_sleep(30)' 2>&1; done | grep -c 'canceling statement'";

/// Switches over while clients write through the pooler. No client may see an error.
#[tokio::test]
async fn switchover_is_transparent_to_pooled_clients() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-pooler").await?;
    scope
        .apply(&scope.store_manifest("books", &[("us-west", 2)], |store| {
            store["spec"]["pooler"] =
                json!({ "image": "pgbouncer:1", "instances": 2, "connections": 4 });
        }))
        .await?;
    let store = scope.wait_for_ready("books").await?;
    let primary = store.data["status"]["primary"]
        .as_str()
        .context("no primary")?;
    scope
        .start_client_with_secret("reader", "us-west-2", "books", "books-pooler")
        .await?;
    scope
        .client_sql("reader", "create table seen (id int)")
        .await?;

    let canceled = scope.exec("reader", &["sh", "-c", CANCEL_SCRIPT]).await?;
    ensure!(canceled.trim() == "6", "{canceled} of 6 were canceled");

    let load = scope.exec("reader", &["sh", "-c", LOAD_SCRIPT]);
    let switchover = async {
        let has_enough_rows = async || {
            scope
                .sql(primary, "app", "select count(*) > 100 from seen")
                .await
        };
        while has_enough_rows().await? != "t" {}
        let next = if primary == "books-1" {
            "books-2"
        } else {
            "books-1"
        };
        request_switchover(&scope, "books", next).await?;
        scope
            .wait_for_store("books", DEFAULT_TIMEOUT, |s| {
                s.data["status"]["primary"] == next
            })
            .await
    };
    let (output, switchover_result) = tokio::join!(load, switchover);
    switchover_result?;
    let output = output.context("a client saw an error")?;
    ensure!(!output.contains("aborted"), "{output}");
    println!("{output}");

    scope
        .patch("books", json!({ "spec": { "pooler": null } }))
        .await?;
    wait_for_deletion(scope.api::<Deployment>(), "books-pooler").await?;
    scope.remove_in_background().await
}
