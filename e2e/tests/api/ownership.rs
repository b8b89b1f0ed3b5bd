//! Tests deletions and restores with the real garbage collector, by making the API calls of Argo CD,
//! Flux and Velero. No admission policy is installed.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use domicile::api::labels;
use domicile::operator::{store, workflow};
use domicile_test_support::harness::condition;
use domicile_test_support::instance_simulator;
use domicile_testbed::run::{step, wait_until};
use futures::FutureExt;
use k8s_openapi::api::core::v1::{Namespace, Pod, Secret, Service};
use kube::api::{DeleteParams, DynamicObject, ListParams, Patch, PatchParams, PostParams};
use kube::core::{ApiResource, TypeMeta};
use kube::{Api, ResourceExt};
use serde_json::{Value, json};

use super::fixture::{ApiFixture, POLL_INTERVAL, TestNamespace, WAIT_TIMEOUT, domicile_resource};
use super::workflows::create_workflow;

/// The name of both the store and the workflow.
const NAME: &str = "consumers";
const OWNER_KINDS: [&str; 2] = ["PrivacyDataStore", "RightsWorkflow"];
/// The objects that outlive their store or workflow, other than PVCs.
const RETAINED: [&str; 2] = [
    "ConfigMap/consumers-attestations",
    "Secret/consumers-rights-keys",
];

/// Objects by `KIND/NAME`.
type Objects = BTreeMap<String, DynamicObject>;

#[tokio::test]
#[ignore = "make soak: waits for the garbage collector to discover the CRDs, with eight stores"]
async fn objects_follow_their_owner_through_deletions_and_restores() -> Result<()> {
    let fixture = ApiFixture::new().await?;
    fixture.apply_regions().await?;
    fixture.apply_policy().await?;
    fixture.start_operator("one")?;
    tokio::spawn(instance_simulator::run(fixture.client()));
    let f = &fixture;
    let cases = [
        (
            "foreground",
            blocked_deletion_changes_nothing(f, "foreground").boxed_local(),
        ),
        (
            "background",
            blocked_deletion_changes_nothing(f, "background").boxed_local(),
        ),
        ("orphan", orphans_remain_and_are_adopted(f).boxed_local()),
        ("restore", restored_objects_are_adopted(f).boxed_local()),
        (
            "unblocked",
            foreground_deletion_waits_for_the_pods(f).boxed_local(),
        ),
        (
            "forced store",
            removing_a_finalizer_leaves_nothing_running(f, OWNER_KINDS[0]).boxed_local(),
        ),
        (
            "forced workflow",
            removing_a_finalizer_leaves_nothing_running(f, OWNER_KINDS[1]).boxed_local(),
        ),
        ("namespace", namespace_deletion_finishes(f).boxed_local()),
    ];
    let mut failures = Vec::new();
    for (name, case) in cases {
        if let Err(error) = step(name, case).await {
            failures.push(format!("{name}: {error:#}"));
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    fixture.shut_down()
}

async fn blocked_deletion_changes_nothing(fixture: &ApiFixture, cascade: &str) -> Result<()> {
    let (namespace, before) = install(fixture, cascade).await?;
    delete_owners(&namespace, cascade).await?;
    namespace
        .wait_for_store(NAME, |s| {
            condition(s, "Ready").is_some_and(|c| c.1 == "RequestsOpen")
        })
        .await?;
    ensure_same(&before, &wait_until_owned(&namespace).await?)?;
    abandon_requests(&namespace).await?;
    wait_until_only(&namespace, &RETAINED).await
}

/// The operator is down while the garbage collector acts, so it never sees the `orphan` finalizer.
async fn orphans_remain_and_are_adopted(fixture: &ApiFixture) -> Result<()> {
    let (namespace, before) = install(fixture, "orphan").await?;
    let owners = get_owners(&namespace).await?;
    fixture.stop_operator("one").await?;
    delete_owners(&namespace, "orphan").await?;
    fixture.start_operator("one")?;
    let before = recreate_service(&namespace, before).await?;
    abandon_requests(&namespace).await?;
    let orphans = wait_until("the orphans", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        ensure!(get_owners(&namespace).await?.is_empty(), "an owner exists");
        let objects = list_objects(&namespace).await?;
        for (name, object) in &objects {
            ensure!(object.owner_references().is_empty(), "{name} has an owner");
        }
        Ok(objects)
    });
    ensure_same(&before, &orphans.await?)?;

    for owner in &owners {
        restore(&namespace, owner).await?;
    }
    ensure_same(&before, &wait_until_owned(&namespace).await?)?;
    abandon_requests(&namespace).await?;
    delete_owners(&namespace, "background").await?;
    wait_until_only(&namespace, &RETAINED).await
}

/// Deletes a Service, and replaces it in `objects` with the one that the operator creates.
async fn recreate_service(namespace: &TestNamespace<'_>, mut objects: Objects) -> Result<Objects> {
    const KEY: &str = "Service/consumers-ro";
    let services = namespace.api::<Service>();
    let params = DeleteParams::default();
    services.delete("consumers-ro", &params).await?;
    let service = wait_until("the Service", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        let service = list_objects(namespace).await?.remove(KEY);
        let is_new = |service: &DynamicObject| service.uid() != objects[KEY].uid();
        service.filter(is_new).context("it was not recreated")
    })
    .await?;
    objects.insert(KEY.to_owned(), service);
    Ok(objects)
}

async fn restored_objects_are_adopted(fixture: &ApiFixture) -> Result<()> {
    let (namespace, backup) = install(fixture, "restored").await?;
    let owners = get_owners(&namespace).await?;
    abandon_requests(&namespace).await?;
    delete_owners(&namespace, "background").await?;
    wait_until_only(&namespace, &RETAINED).await?;

    let is_restored = |(name, object): &(&String, &DynamicObject)| {
        !RETAINED.contains(&name.as_str())
            && !object
                .labels()
                .contains_key("velero.io/exclude-from-backup")
    };
    // Pods need their ServiceAccount.
    let (pods, others): (Vec<_>, Vec<_>) = backup
        .iter()
        .filter(is_restored)
        .partition(|(name, _)| name.starts_with("Pod/"));
    for (_, object) in others.into_iter().chain(pods) {
        restore(&namespace, object).await?;
    }
    let restored = list_objects(&namespace).await?;
    for owner in &owners {
        restore(&namespace, owner).await?;
    }
    ensure_same(&restored, &wait_until_owned(&namespace).await?)?;

    let mut copy = backup["Secret/consumers-app"].clone();
    copy.metadata.name = Some("consumers-app-copy".to_owned());
    restore(&namespace, &copy).await?;
    delete_owners(&namespace, "foreground").await?;
    abandon_requests(&namespace).await?;
    let remaining = [RETAINED[0], "Secret/consumers-app-copy", RETAINED[1]];
    wait_until_only(&namespace, &remaining).await
}

async fn foreground_deletion_waits_for_the_pods(fixture: &ApiFixture) -> Result<()> {
    let namespace = fixture.create_namespace("unblocked").await?;
    namespace.apply_store(NAME, &[("us-west", 2)]).await?;
    namespace.wait_for_placement(NAME, 2).await?;
    let pods = namespace.api::<Pod>();
    let set_finalizers = async |finalizers: Value| {
        let patch = Patch::Merge(json!({ "metadata": { "finalizers": finalizers } }));
        pods.patch("consumers-1", &PatchParams::default(), &patch)
            .await
    };
    set_finalizers(json!(["example.com/slow"])).await?;
    // Otherwise the operator could finalize the store before the garbage collector has acted.
    fixture.stop_operator("one").await?;
    delete_owners(&namespace, "foreground").await?;
    fixture.start_operator("one")?;
    namespace
        .wait_for_store(NAME, |s| {
            condition(s, "Ready").is_some_and(|c| c.1 == "Deleting")
        })
        .await?;
    set_finalizers(Value::Null).await?;
    wait_until_only(&namespace, &RETAINED[..1]).await
}

/// Once either owner is gone, the operator finalizes the other.
async fn removing_a_finalizer_leaves_nothing_running(
    fixture: &ApiFixture,
    kind: &str,
) -> Result<()> {
    let (namespace, _) = install(fixture, &kind.to_lowercase()).await?;
    delete_owners(&namespace, "background").await?;
    let patch = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
    let api = api(&namespace, &domicile_resource(kind));
    api.patch(NAME, &PatchParams::default(), &patch).await?;
    wait_until_only(&namespace, &RETAINED).await
}

async fn namespace_deletion_finishes(fixture: &ApiFixture) -> Result<()> {
    let (namespace, _) = install(fixture, "terminating").await?;
    abandon_requests(&namespace).await?;
    let namespaces: Api<Namespace> = Api::all(fixture.client());
    namespaces
        .delete(&namespace.name, &DeleteParams::foreground())
        .await?;
    wait_until("the deletion", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        let found = namespaces.get_opt(&namespace.name).await?;
        ensure!(found.is_none(), "the namespace still exists");
        Ok(())
    })
    .await
}

fn api(namespace: &TestNamespace<'_>, resource: &ApiResource) -> Api<DynamicObject> {
    Api::namespaced_with(namespace.fixture.client(), &namespace.name, resource)
}

/// Creates a store and a workflow with an open request in a new namespace, and returns their objects.
async fn install<'a>(fixture: &'a ApiFixture, name: &str) -> Result<(TestNamespace<'a>, Objects)> {
    let namespace = fixture.create_namespace(name).await?;
    let mut store = namespace.store_manifest(NAME, &[("us-west", 2)]);
    store["spec"]["pooler"] = json!({ "image": "pgbouncer" });
    store["spec"]["roles"] = json!([{ "name": "read_only" }]);
    fixture.apply(&store).await?;
    create_workflow(&namespace).await?;
    let objects = wait_until("the objects", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        let objects = list_objects(&namespace).await?;
        let last = [
            "Pod/consumers-2",
            "HorizontalPodAutoscaler/consumers-rights-gateway",
            "Deployment/consumers-rights-desk",
            RETAINED[0],
        ];
        let missing = last.iter().find(|name| !objects.contains_key(**name));
        ensure!(missing.is_none(), "{missing:?} does not exist");
        Ok(objects)
    })
    .await?;
    // No ledger is reachable, so the operator relies on the last reported backlog.
    let backlog = Patch::Merge(json!({ "status": { "backlog": { "open": 1 } } }));
    api(&namespace, &domicile_resource("RightsWorkflow"))
        .patch_status(NAME, &PatchParams::default(), &backlog)
        .await?;
    Ok((namespace, objects))
}

/// Lists the objects that the operator has created, except PVCs.
async fn list_objects(namespace: &TestNamespace<'_>) -> Result<Objects> {
    let mut kinds = vec![
        ApiResource::erase::<Pod>(&()),
        ApiResource::erase::<Secret>(&()),
    ];
    kinds.extend(store::child_kinds::ChildKind::ALL.map(|kind| kind.resource()));
    kinds.push(workflow::child_kinds::ChildKind::HorizontalPodAutoscaler.resource());
    let selector = format!("{}={}", labels::MANAGED_BY, labels::MANAGED_BY_VALUE);
    let mut objects = Objects::new();
    for kind in kinds {
        let params = ListParams::default().labels(&selector);
        for mut object in api(namespace, &kind).list(&params).await? {
            // Kubernetes generates the names of the pods and EndpointSlices that it creates.
            if object.metadata.generate_name.is_none() {
                object.types = Some(TypeMeta {
                    api_version: kind.api_version.clone(),
                    kind: kind.kind.clone(),
                });
                objects.insert(format!("{}/{}", kind.kind, object.name_any()), object);
            }
        }
    }
    Ok(objects)
}

async fn get_owners(namespace: &TestNamespace<'_>) -> Result<Vec<DynamicObject>> {
    let mut owners = Vec::new();
    for kind in OWNER_KINDS {
        let api = api(namespace, &domicile_resource(kind));
        owners.extend(api.get_opt(NAME).await?);
    }
    Ok(owners)
}

/// Deletes the store and then the workflow, and waits until the garbage collector has propagated
/// both deletions.
async fn delete_owners(namespace: &TestNamespace<'_>, cascade: &str) -> Result<()> {
    let command = format!(
        "delete pds,rwf {NAME} -n {} --cascade={cascade} --wait=false --ignore-not-found",
        namespace.name
    );
    let arguments: Vec<&str> = command.split(' ').collect();
    namespace.fixture.kubectl(&arguments).await?;
    wait_until("the propagation", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        for owner in get_owners(namespace).await? {
            let finalizers = owner.finalizers();
            let is_done = finalizers.iter().all(|f| f.starts_with("domicile.dev/"));
            ensure!(is_done, "the finalizers are {finalizers:?}");
        }
        Ok(())
    })
    .await
}

async fn abandon_requests(namespace: &TestNamespace<'_>) -> Result<()> {
    let annotations = json!({ labels::ABANDON_REQUESTS: "true" });
    let patch = Patch::Merge(json!({ "metadata": { "annotations": annotations } }));
    api(namespace, &domicile_resource("RightsWorkflow"))
        .patch(NAME, &PatchParams::default(), &patch)
        .await?;
    Ok(())
}

/// Creates an object as Velero does: with its finalizers, but without owners or a status.
async fn restore(namespace: &TestNamespace<'_>, saved: &DynamicObject) -> Result<()> {
    let kind = saved.types.as_ref().context("the object has no type")?;
    let resource = ApiResource::from_gvk(&kind.try_into()?);
    let mut object = DynamicObject::new(&saved.name_any(), &resource).data(saved.data.clone());
    object.metadata.labels = Some(saved.labels().clone());
    object.metadata.annotations = Some(saved.annotations().clone());
    object.metadata.finalizers = Some(saved.finalizers().to_vec());
    if let Some(fields) = object.data.as_object_mut() {
        fields.remove("status");
    }
    if let Some(spec) = object.data.get_mut("spec").and_then(Value::as_object_mut) {
        spec.retain(|field, value| match field.as_str() {
            "nodeName" | "clusterIPs" => false,
            "clusterIP" => value == "None",
            _ => true,
        });
    }
    let api = api(namespace, &resource);
    api.create(&PostParams::default(), &object).await?;
    Ok(())
}

fn is_bookkeeping(name: &str) -> bool {
    name.ends_with("-anchor") || name.ends_with("-marker")
}

/// Waits until each object that is not retained has the store or the workflow as its controller.
async fn wait_until_owned(namespace: &TestNamespace<'_>) -> Result<Objects> {
    let owners = get_owners(namespace).await?;
    let uids: Vec<String> = owners.iter().filter_map(ResourceExt::uid).collect();
    wait_until("the adoption", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        let objects = list_objects(namespace).await?;
        for (name, object) in objects.iter().filter(|(name, _)| !is_bookkeeping(name)) {
            let mut references = object.owner_references().iter();
            let is_owned = references.any(|r| r.controller == Some(true) && uids.contains(&r.uid));
            ensure!(
                is_owned != RETAINED.contains(&name.as_str()),
                "{name} has the owners {:?}",
                object.owner_references()
            );
        }
        Ok(objects)
    })
    .await
}

/// Checks that no object was deleted or replaced, and that the password and the CA are the same.
fn ensure_same(before: &Objects, after: &Objects) -> Result<()> {
    for (name, old) in before.iter().filter(|(name, _)| !is_bookkeeping(name)) {
        let new = after.get(name).filter(|new| new.uid() == old.uid());
        let new = new.filter(|new| new.metadata.deletion_timestamp.is_none());
        let new = new.with_context(|| format!("{name} was deleted"))?;
        if ["Secret/consumers-app", "Secret/consumers-ca"].contains(&name.as_str()) {
            ensure!(new.data["data"] == old.data["data"], "{name} has changed");
        }
    }
    Ok(())
}

/// Waits until the store and the workflow are gone, and only these objects remain.
async fn wait_until_only(namespace: &TestNamespace<'_>, expected: &[&str]) -> Result<()> {
    wait_until("the deletion", WAIT_TIMEOUT, POLL_INTERVAL, || async {
        ensure!(get_owners(namespace).await?.is_empty(), "an owner exists");
        let names: Vec<String> = list_objects(namespace).await?.into_keys().collect();
        ensure!(names == expected, "the remaining objects are {names:?}");
        Ok(())
    })
    .await
}
