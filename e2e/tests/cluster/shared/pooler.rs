//! Tests a store's connection pooler.

use anyhow::{Context as _, Result, bail, ensure};
use domicile_benchmarks::failover::inject::request_switchover;
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, TestNamespace, wait_for, wait_for_deletion,
};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Pod, Secret};
use kube::api::DeleteParams;
use serde_json::{Value, json};

use crate::{relax_failure_detection, wait_for_sql_result};

/// Inserts rows from four concurrent sessions, and exits as soon as an insert fails. Otherwise it
/// outlasts the test.
const LOAD_SCRIPT: &str = "echo 'insert into seen (client) values (:client_id);' | \
    pgbench --no-vacuum --client=4 --time=3600 --exit-on-abort --file=/dev/stdin \"$URI\"";

/// Interrupts six running statements and counts the canceled ones.
///
/// The Service sends each cancel request to a random pooler. The statements run one at a time and
/// the polling bypasses the pooler, because PgBouncer cannot deliver a cancel request while its
/// pool waits for a connection.
const CANCEL_SCRIPT: &str = r#"
    export PGPASSWORD="$(cat /etc/domicile/books/password)"
    direct='host=books-rw user=app dbname=app sslmode=require'
    is_running="select count(*) > 0 from pg_stat_activity where wait_event = 'PgSleep'"
    for i in 1 2 3 4 5 6; do
        psql "$URI" -c 'select pg_sleep(3600)' 2>&1 &
        until [ "$(psql "$direct" -XAtc "$is_running")" = t ]; do sleep 0.1; done
        kill -INT $!
        wait
    done | grep -c 'canceling statement'
"#;

/// Switches over while clients write through the pooler. No client may see an error.
#[tokio::test]
async fn switchover_is_transparent_to_pooled_clients() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-pooler").await?;
    scope
        .apply(&scope.store_manifest("books", &[("us-west", 2)], |store| {
            relax_failure_detection(store);
            store["spec"]["pooler"] =
                json!({ "image": "pgbouncer:1", "instances": 2, "connections": 4 });
            for field in ["podMetadata", "secretMetadata"] {
                store["spec"][field] = json!({"labels": {"team": "a"}});
            }
        }))
        .await?;
    let store = scope.wait_for_ready("books").await?;
    let primary = store.data["status"]["primary"]
        .as_str()
        .context("no primary")?;
    scope
        .start_client_with_secret("reader", "us-west-2", "books", "books-pooler")
        .await?;
    let table = "create table seen (id bigint generated always as identity, client int)";
    scope.client_sql("reader", table).await?;

    let cancel = scope.exec("reader", &["sh", "-c", CANCEL_SCRIPT]);
    let canceled = tokio::time::timeout(DEFAULT_TIMEOUT, cancel)
        .await
        .context("a statement did not start, or its cancel request was lost")??;
    ensure!(canceled.trim() == "6", "{canceled} of 6 were canceled");

    tokio::select! {
        output = scope.exec("reader", &["sh", "-c", LOAD_SCRIPT]) => bail!("a client saw an error: {output:?}"),
        result = switch_over_under_load(&scope, primary) => result?,
    }
    // Deleting the pod stops the load.
    let force_delete = DeleteParams::default().grace_period(0);
    scope.api::<Pod>().delete("reader", &force_delete).await?;

    assert_custom_labels_can_be_replaced(&scope).await?;
    scope
        .patch("books", json!({ "spec": { "pooler": null } }))
        .await?;
    wait_for_deletion(scope.api::<Deployment>(), "books-pooler").await?;
    scope.remove_in_background().await
}

async fn assert_custom_labels_can_be_replaced(scope: &TestNamespace) -> Result<()> {
    let metadata = json!({"labels": {"team": null, "tier": "b"}});
    scope
        .patch(
            "books",
            json!({"spec": {"podMetadata": metadata, "secretMetadata": metadata}}),
        )
        .await?;
    let is_replaced = |object: &Value| {
        ["team", "tier"]
            .iter()
            .all(|key| object["metadata"]["labels"][key] == metadata["labels"][key])
    };
    wait_for(scope.api::<Secret>(), "books-pooler", |secret| {
        is_replaced(&json!(secret))
    })
    .await?;
    wait_for(scope.api::<Deployment>(), "books-pooler", |pooler| {
        is_replaced(&json!(pooler.spec)["template"])
    })
    .await?;
    Ok(())
}

/// Switches over once every client is writing, and waits until each has written to the new primary.
async fn switch_over_under_load(scope: &TestNamespace, primary: &str) -> Result<()> {
    let is_loaded = "select count(*) > 100 and count(distinct client) = 4 from seen";
    wait_for_sql_result(scope, primary, is_loaded, "t").await?;
    let next = if primary == "books-1" {
        "books-2"
    } else {
        "books-1"
    };
    request_switchover(scope, "books", next).await?;
    scope
        .wait_for_store("books", DEFAULT_TIMEOUT, |s| {
            s.data["status"]["primary"] == next
        })
        .await?;
    wait_for_sql_result(scope, next, "select pg_is_in_recovery()", "f").await?;
    let last_id = scope.sql(next, "app", "select max(id) from seen").await?;
    let writers = format!("select count(distinct client) from seen where id > {last_id}");
    wait_for_sql_result(scope, next, &writers, "4").await
}
