//! Tests backup and restore with an object store. A restored store has its earlier data, except for
//! data subjects who were erased since.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::harness::{Harness, POLICY, Scope, gone};
use e2e::object_store::{ObjectStore, SIGNING_REGION, endpoint, from_secret};
use e2e::rights::desk::Gateway;
use e2e::rights::workflow::{wait_workflow, workflows};
use e2e::rights::{people, sessions};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Secret};
use kube::Api;
use kube::api::{
    ApiResource, DeleteParams, DynamicObject, GroupVersionKind, ListParams, Patch, PatchParams,
};
use serde_json::{Value, json};

use super::rights::ended;

/// The namespaces of these tests, each with its own object store.
const NAMESPACES: [&str; 3] = ["e2e-backups", "e2e-backup-keys", "e2e-old-name"];

/// Starts an object store with an empty bucket in us-west, and creates a BackupLocation for it.
async fn location(scope: &Scope) -> Result<()> {
    // An administrator must declare in the Region where the endpoint is located.
    let kind = GroupVersionKind::gvk("domicile.dev", "v1alpha1", "Region");
    let kind = ApiResource::from_gvk(&kind);
    let regions: Api<DynamicObject> = Api::all_with(scope.harness().client(), &kind);
    // List the endpoints of all tests, because they run concurrently and the patch replaces the
    // whole list.
    let vouched = json!({ "spec": { "buckets": { "endpoints": NAMESPACES.map(endpoint) } } });
    regions
        .patch("us-west", &PatchParams::default(), &Patch::Merge(vouched))
        .await?;
    let objects = ObjectStore {
        region: "us-west-2",
        bucket: "backups",
        outside: None,
    };
    objects.start(scope).await?;
    let location = json!({
        "apiVersion": "domicile.dev/v1alpha1", "kind": "BackupLocation",
        "metadata": { "name": "west", "namespace": scope.namespace },
        "spec": { "region": "us-west", "type": "S3", "s3": {
            "bucket": objects.bucket, "endpoint": endpoint(&scope.namespace), "signingRegion": SIGNING_REGION,
            "accessKeyIdFrom": from_secret("id"), "secretAccessKeyFrom": from_secret("secret"),
        } },
    });
    scope.apply(&location).await
}

/// Waits until a store's status satisfies `predicate`, and returns the status.
async fn until(scope: &Scope, store: &str, holds: fn(&Value) -> bool) -> Result<Value> {
    let said = e2e::harness::wait_for(scope.stores(), store, |store: &DynamicObject| {
        holds(&store.data["status"])
    });
    let said = tokio::time::timeout(e2e::harness::PATIENCE, said).await;
    let mut store = said.with_context(|| format!("{store}'s status did not reach the expected state"))??;
    Ok(store.data["status"].take())
}

/// The number of data subjects in the store.
const PEOPLE: usize = 5;

/// A store with backups, from which one data subject has been erased.
struct Backed {
    store: Value,
    workflow: Value,
    /// A recovery target before the erasure.
    moment: jiff::Timestamp,
    /// The ID of the closed erasure request.
    id: String,
}

/// Creates the store and its workflow, waits for the first backup, and erases data subject 1.
async fn backed(scope: &Scope) -> Result<Backed> {
    location(scope).await?;
    let one = [("us-west", 1)];
    let backup = json!({ "locationRef": { "name": "west" }, "tailSeconds": 1 });
    let store = scope.manifest("consumers", &one, |store| {
        store["spec"]["durability"] = json!("Preferred");
        store["spec"]["backup"] = backup.clone();
    });
    scope.apply(&store).await?;
    sessions::start(scope, "us-west-2").await?;
    scope.wait_ready("consumers").await?;
    scope.client("app", "us-west-2", "consumers").await?;
    people::plant(scope, "app", PEOPLE).await?;
    let workflow = people::workflow(&scope.namespace, "consumers", POLICY, "us-west");
    scope.apply(&workflow).await?;
    wait_workflow(scope, "consumers", "Ready", "True").await?;
    scope
        .wait_condition("consumers", "BackedUp", "True", "")
        .await?;

    let before = scope.client_sql("app", "SELECT now()::timestamptz(0) + '1 s', pg_sleep(1.1)");
    let before = before.await?;
    let before = before.split('|').next().unwrap_or_default().to_owned();
    let moment: jiff::Timestamp = before.replacen(' ', "T", 1).parse().context(before)?;
    let gateway = Gateway::of(scope, "consumers").await?;
    let patience = Duration::from_secs(60);
    let request = people::deletion(1);
    let id = gateway.desk().file("one", &request, patience).await?;
    ended(&gateway, std::slice::from_ref(&id), "closed", patience).await?;
    Ok(Backed {
        store,
        workflow,
        moment,
        id,
    })
}

/// A data subject is erased after the recovery target. The restored store has all other data
/// subjects. It stalls until a workflow lists it as a target, so that future erasures also reach
/// it.
#[tokio::test]
async fn a_restored_store_has_everybody_but_who_was_erased_since() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-backups").await?;
    let Backed {
        workflow, moment, ..
    } = backed(&scope).await?;
    let one = [("us-west", 1)];
    let restored = scope.manifest("again", &one, |store| {
        store["spec"]["durability"] = json!("Preferred");
        store["spec"]["restore"] = json!({
            "locationRef": { "name": "west" }, "store": "consumers", "to": { "type": "Time", "time": moment.to_string() },
        });
    });
    let mut misspelt = restored.clone();
    misspelt["spec"]["restore"]["store"] = json!("consumer");
    scope.apply(&misspelt).await?;
    scope
        .wait_condition("again", "Stalled", "True", "CredentialsMissing")
        .await?;
    scope.apply(&restored).await?;
    scope
        .wait_condition("again", "Stalled", "True", "NotATarget")
        .await?;
    let mut targets = workflow["spec"]["targets"].clone();
    let mut another = targets[0].clone();
    another["name"] = json!("restored");
    another["postgresql"]["storeRef"]["name"] = json!("again");
    targets.as_array_mut().context("no targets")?.push(another);
    let patch = Patch::Merge(json!({ "spec": { "targets": targets } }));
    workflows(&scope)
        .patch("consumers", &PatchParams::default(), &patch)
        .await?;
    scope.wait_ready("again").await?;
    let again = until(&scope, "again", |status| status["restored"].is_object()).await?;
    let record = &again["restored"];
    ensure!(
        record["erased"] == 1 && record["left"] == 0,
        "unexpected restore record: {record}"
    );
    scope.client("restored", "us-west-2", "again").await?;
    assert_eq!(people::left(&scope, "restored", 1, 1).await?[..2], [0, 0]);
    assert_eq!(
        people::left(&scope, "restored", 2, PEOPLE).await?[..2],
        [PEOPLE - 1, (PEOPLE - 1) * 4]
    );

    // Run a restore test, which restores a random point in time onto a temporary volume.
    let ask = json!({ "metadata": { "annotations": { "domicile.dev/backup": "drill" } } });
    let ask = Patch::Merge(ask);
    let stores = scope.stores();
    stores
        .patch("consumers", &PatchParams::default(), &ask)
        .await?;
    let tried = until(&scope, "consumers", |status| {
        status["backup"]["lastDrill"].is_object()
    })
    .await?;
    let drill = &tried["backup"]["lastDrill"];
    ensure!(drill["passed"] == true, "the restore test failed: {drill}");
    scope.leave().await
}

/// A user deletes the backup keys Secret because no pod mounts it, and restores it after the store
/// reports the loss.
#[tokio::test]
#[ignore = "make soak: deletes and restores the backup keys Secret"]
async fn a_store_says_that_its_backups_keys_are_lost_until_they_are_back() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-backup-keys").await?;
    location(&scope).await?;
    let store = scope.manifest("consumers", &[("us-west", 1)], |store| {
        store["spec"]["durability"] = json!("Preferred");
        store["spec"]["backup"] = json!({ "locationRef": { "name": "west" }, "tailSeconds": 1 });
    });
    scope.apply(&store).await?;
    scope
        .wait_condition("consumers", "BackedUp", "True", "")
        .await?;
    let secrets = scope.api::<Secret>();
    let kept = secrets.get("consumers-backup-keys").await?;
    secrets
        .delete("consumers-backup-keys", &DeleteParams::default())
        .await?;
    scope
        .wait_condition("consumers", "BackedUp", "False", "KeysLost")
        .await?;
    let old = json!({
        "apiVersion": "v1", "kind": "Secret", "data": kept.data,
        "metadata": { "name": "consumers-backup-keys", "namespace": scope.namespace },
    });
    scope.apply(&old).await?;
    scope
        .wait_condition("consumers", "BackedUp", "True", "")
        .await?;
    scope.leave().await
}

/// Follows the manual: delete the workflow first, because its ledger cannot move to another store,
/// and recreate it last.
#[tokio::test]
#[ignore = "make soak: restores a ledger's store under its old name"]
async fn requests_come_back_with_the_store_that_keeps_them() -> Result<()> {
    let harness = Harness::attach().await?;
    let scope = harness.namespace("e2e-old-name").await?;
    let Backed {
        store,
        workflow,
        id,
        ..
    } = backed(&scope).await?;
    let annotated =
        json!({ "metadata": { "annotations": { "domicile.dev/abandon-requests": "true" } } });
    let all = workflows(&scope);
    all.patch(
        "consumers",
        &PatchParams::default(),
        &Patch::Merge(annotated),
    )
    .await?;
    all.delete("consumers", &DeleteParams::default()).await?;
    gone(workflows(&scope), "consumers").await?;
    scope.delete_store("consumers").await?;
    let volumes = scope.api::<PersistentVolumeClaim>();
    let its = ListParams::default().labels("domicile.dev/store=consumers");
    volumes
        .delete_collection(&DeleteParams::default(), &its)
        .await?;
    gone(volumes, "consumers-1").await?;
    let mut same = store.clone();
    same["spec"]["restore"] = json!({ "locationRef": { "name": "west" }, "store": "consumers" });
    scope.apply(&same).await?;
    scope.wait_ready("consumers").await?;
    scope.apply(&workflow).await?;
    wait_workflow(&scope, "consumers", "Ready", "True").await?;
    let gateway = Gateway::of(&scope, "consumers").await?;
    ended(&gateway, &[id], "closed", Duration::from_secs(60)).await?;
    scope.leave().await
}
