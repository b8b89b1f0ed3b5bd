//! Tests what GitOps and backup tools do to a store that serves an application: they revert
//! changes, restore objects without their owners, and prune.

use anyhow::{Context as _, Result, ensure};
use domicile_benchmarks::rights::subjects;
use domicile_benchmarks::rights::workflow::workflows;
use domicile_test_support::harness::{
    DEFAULT_TIMEOUT, Harness, POLICY, TestNamespace, condition, instances, wait_for,
};
use domicile_testbed::run::{step, wait_until};
use kube::ResourceExt;
use serde_json::{Value, json};

use crate::{DEFAULT_PLACEMENT, POLL_INTERVAL, relax_failure_detection, wait_for_store_cleanup};

/// The name of both the store and the workflow.
const NAME: &str = "books";
const CLIENT_POD: &str = "app";
/// The objects that a running application depends on.
const OBJECTS: &str = "pod/books-1 pod/books-2 pod/books-3 deployment/books-pooler service/books-rw \
    secret/books-app secret/books-pooler secret/books-ca";

/// Commits rows until `STOP_SCRIPT` runs, and prints the ID of each acknowledged one.
const WRITE_SCRIPT: &str = r#"
    id=0
    until [ -e /dev/shm/stop ]; do
        id=$((id + 1))
        psql "$URI" -Xqc "insert into seen values ($id)" 2>/dev/null && echo $id
        sleep 0.5
    done
"#;
const STOP_SCRIPT: &str = ": >/dev/shm/stop";

#[tokio::test]
#[ignore = "make soak: restarts every instance twice"]
async fn store_keeps_serving_through_revert_adoption_and_blocked_deletion() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.fresh_namespace("e2e-gitops").await?;
    let manifest = scope.store_manifest(NAME, &DEFAULT_PLACEMENT, |store| {
        relax_failure_detection(store);
        store["spec"]["pooler"] = json!({ "image": "pgbouncer:1", "instances": 1 });
    });
    scope.apply(&manifest).await?;
    scope.wait_for_ready(NAME).await?;
    scope
        .start_client_with_secret(CLIENT_POD, "us-west-2", NAME, "books-pooler")
        .await?;
    scope
        .client_sql(CLIENT_POD, "create table seen (id int)")
        .await?;

    let writes = Box::pin(scope.exec(CLIENT_POD, &["sh", "-c", WRITE_SCRIPT]));
    let changes = Box::pin(async {
        step("revert", Box::pin(change_and_revert(&scope))).await?;
        step("adoption", Box::pin(remove_owners(&scope))).await?;
        step("blocked deletion", Box::pin(prune_store(&scope))).await?;
        scope.exec(CLIENT_POD, &["sh", "-c", STOP_SCRIPT]).await
    });
    let (acknowledged, _) = tokio::try_join!(writes, changes)?;
    ensure!(!acknowledged.is_empty(), "no commit was acknowledged");
    let ids = acknowledged.trim().replace('\n', ",");
    let sql = format!("select unnest(array[{ids}]) except select id from seen");
    let lost = scope.client_sql(CLIENT_POD, &sql).await?;
    ensure!(lost.is_empty(), "acknowledged rows were lost: {lost}");

    // The deletion proceeds, and includes the adopted objects.
    let abandon = format!("annotate rwf {NAME} domicile.dev/abandon-requests=true");
    kubectl(&scope, &abandon).await?;
    kubectl(&scope, &format!("delete rwf {NAME} --wait=false")).await?;
    wait_for_store_cleanup(&scope, NAME).await?;
    scope.remove_in_background().await
}

/// Changes both parameters at once, so that the instances restart and elect a primary under
/// `serializable`, in which a standby rejects all queries.
async fn change_and_revert(scope: &TestNamespace) -> Result<()> {
    const NAMES: [&str; 2] = ["default_transaction_isolation", "max_connections"];
    for (requested, expected) in [
        ([Some("serializable"), Some("200")], ["serializable", "200"]),
        ([None, None], ["read committed", "100"]),
    ] {
        let pairs = NAMES.into_iter().zip(requested);
        let parameters: Value = pairs.collect();
        let patch = json!({ "spec": { "postgres": { "parameters": parameters } } });
        scope.patch(NAME, patch).await?;
        let store = scope.wait_for_ready(NAME).await?;
        for instance in instances(&store)? {
            for (name, expected) in NAMES.into_iter().zip(expected) {
                let sql = format!("show {name}");
                let value = scope.sql(&instance.name, "postgres", &sql).await?;
                ensure!(value == expected, "{}: {name} is {value}", instance.name);
            }
        }
        commit_through_pooler(scope).await?;
    }
    Ok(())
}

async fn remove_owners(scope: &TestNamespace) -> Result<()> {
    let before = wait_for_owned_objects(scope).await?;
    let patch = json!({ "metadata": { "ownerReferences": null } });
    kubectl(scope, &format!("patch {OBJECTS} --type=merge -p {patch}")).await?;
    ensure_unchanged(scope, &before).await
}

/// Deletes the store as Argo CD does, while it holds a workflow's ledger. This cannot be undone.
async fn prune_store(scope: &TestNamespace) -> Result<()> {
    let before = wait_for_owned_objects(scope).await?;
    let mut workflow = subjects::workflow_manifest(&scope.namespace, NAME, POLICY, "us-west");
    workflow["spec"]["targets"] = json!([subjects::store_target("accounts", NAME)]);
    workflow["spec"]["gateway"]["replicas"] = json!({ "min": 1, "max": 1 });
    scope.apply(&workflow).await?;
    let protected = wait_for(workflows(scope), NAME, |w| !w.finalizers().is_empty());
    tokio::time::timeout(DEFAULT_TIMEOUT, protected)
        .await
        .context("the workflow has no finalizer")??;

    let delete = format!("delete pds {NAME} --cascade=foreground --wait=false");
    kubectl(scope, &delete).await?;
    scope
        .wait_for_store(NAME, DEFAULT_TIMEOUT, |store| {
            // The garbage collector removes its finalizer once it has processed all objects.
            !store.finalizers().iter().any(|f| f == "foregroundDeletion")
                && condition(store, "Ready").is_some_and(|c| c.1 == "RequestsOpen")
        })
        .await?;
    ensure_unchanged(scope, &before).await
}

/// Waits until the store and its anchor own all `OBJECTS`, and returns those.
async fn wait_for_owned_objects(scope: &TestNamespace) -> Result<Vec<Value>> {
    wait_until("the adoption", DEFAULT_TIMEOUT, POLL_INTERVAL, || async {
        let list = kubectl(scope, &format!("get {OBJECTS} -o json")).await?;
        let mut list: Value = serde_json::from_str(&list)?;
        let objects: Vec<Value> = serde_json::from_value(list["items"].take())?;
        for object in &objects {
            let metadata = &object["metadata"];
            let owners = metadata["ownerReferences"].as_array();
            ensure!(owners.is_some_and(|o| o.len() == 2), "{metadata}");
        }
        Ok(objects)
    })
    .await
}

/// Checks that no object was deleted or replaced, and that the application's credentials are the
/// same and still work.
async fn ensure_unchanged(scope: &TestNamespace, before: &[Value]) -> Result<()> {
    let after = wait_for_owned_objects(scope).await?;
    for (old, new) in before.iter().zip(&after) {
        for field in ["/metadata/uid", "/metadata/deletionTimestamp", "/data"] {
            let is_same = old.pointer(field) == new.pointer(field);
            ensure!(is_same, "{field} of {} changed", old["metadata"]["name"]);
        }
    }
    commit_through_pooler(scope).await
}

async fn commit_through_pooler(scope: &TestNamespace) -> Result<()> {
    let sql = "insert into seen values (0)";
    scope.client_sql(CLIENT_POD, sql).await.map(drop)
}

async fn kubectl(scope: &TestNamespace, command: &str) -> Result<String> {
    let mut arguments = vec!["-n", scope.namespace.as_str()];
    arguments.extend(command.split_whitespace());
    scope.harness().testbed.kubectl(&arguments).await
}
