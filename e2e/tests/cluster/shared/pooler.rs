//! Tests a store's connection pooler.

use anyhow::{Context as _, Result, ensure};
use e2e::failover::inject::promote;
use e2e::harness::{Harness, PATIENCE, gone};
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::json;

/// Inserts rows from four concurrent sessions for 15 seconds, and fails if any insert fails.
const LOAD: &str = "echo 'insert into seen values (1);' | pgbench --no-vacuum --client=4 --time=15 --file=/dev/stdin \"$URI\" 2>&1";

/// Interrupts six statements and counts the canceled ones. The Service sends each cancel request to a random pooler. They run one
/// at a time, because PgBouncer cannot deliver a cancel request while its pool waits for a connection.
const CANCEL: &str = "for i in 1 2 3 4 5 6; do timeout -s INT 5 psql \"$URI\" -c 'select pg_sleep(30)' 2>&1; done | grep -c 'canceling statement'";

/// Switches over while clients write through the pooler. No client may see an error.
#[tokio::test]
async fn applications_behind_a_pooler_notice_no_hand_over() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-pooler").await?;
    scope
        .apply(&scope.manifest("books", &[("us-west", 2)], |store| {
            store["spec"]["pooler"] =
                json!({ "image": "pgbouncer:1", "instances": 2, "connections": 4 });
        }))
        .await?;
    let store = scope.wait_ready("books").await?;
    let primary = store.data["status"]["primary"]
        .as_str()
        .context("no primary")?;
    scope
        .client_with("reader", "us-west-2", "books", "books-pooler")
        .await?;
    scope
        .client_sql("reader", "create table seen (id int)")
        .await?;

    let canceled = scope.exec("reader", &["sh", "-c", CANCEL]).await?;
    ensure!(canceled.trim() == "6", "{canceled} of 6 were canceled");

    let load = scope.exec("reader", &["sh", "-c", LOAD]);
    let hand_over = async {
        let rows = async || {
            scope
                .sql(primary, "app", "select count(*) > 100 from seen")
                .await
        };
        while rows().await? != "t" {}
        let next = if primary == "books-1" {
            "books-2"
        } else {
            "books-1"
        };
        promote(&scope, "books", next).await?;
        scope
            .wait("books", PATIENCE, |s| s.data["status"]["primary"] == next)
            .await
    };
    let (said, handed_over) = tokio::join!(load, hand_over);
    handed_over?;
    let said = said.context("a client saw an error")?;
    ensure!(!said.contains("aborted"), "{said}");
    println!("{said}");

    scope
        .patch("books", json!({ "spec": { "pooler": null } }))
        .await?;
    gone(scope.api::<Deployment>(), "books-pooler").await?;
    scope.leave().await
}
