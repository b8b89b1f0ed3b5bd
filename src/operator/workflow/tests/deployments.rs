//! Tests of the pod settings of gateways and workers, and of how pod creation failures are
//! reported.

use serde_json::{Value, json};
use std::sync::Arc;

use super::super::child_kinds::ChildKind;
use super::fake_cluster::FakeCluster;
use super::{sample_cluster, settled_cluster};
use domicile_api::conditions::{self, reasons};
use domicile_api::names::rights as names;

#[test]
fn pull_secrets_default_to_those_of_ledger_store() {
    let mut cluster = sample_cluster();
    let pull_secrets = |cluster: &mut FakeCluster| {
        cluster.settle();
        let deployments = cluster.observed.children.iter();
        let secrets: Vec<Value> = deployments
            .filter(|((kind, _), _)| *kind == ChildKind::Deployment)
            .map(|(_, d)| d.data["spec"]["template"]["spec"]["imagePullSecrets"].clone())
            .collect();
        assert_eq!(secrets.len(), 3);
        assert!(secrets.iter().all(|s| *s == secrets[0]), "{secrets:?}");
        secrets[0].clone()
    };
    let refs = |name: &str| serde_json::from_value(json!([{ "name": name }])).unwrap();
    assert_eq!(pull_secrets(&mut cluster), Value::Null);
    let main = Arc::make_mut(cluster.observed.stores.get_mut("main").unwrap());
    main.spec.postgres.image_pull_secrets = refs("registry.example.com");
    assert_eq!(
        pull_secrets(&mut cluster),
        json!([{ "name": "registry.example.com" }])
    );
    Arc::make_mut(&mut cluster.observed.workflow)
        .spec
        .image_pull_secrets = refs("own");
    assert_eq!(pull_secrets(&mut cluster), json!([{ "name": "own" }]));
}

#[test]
fn applies_tolerations_and_priority_class() {
    let mut cluster = sample_cluster();
    let spec = &mut Arc::make_mut(&mut cluster.observed.workflow).spec;
    let tolerations = |key: &str| json!([{ "key": key, "operator": "Exists" }]);
    spec.gateway.tolerations = serde_json::from_value(tolerations("front")).unwrap();
    spec.workers.tolerations = serde_json::from_value(tolerations("batch")).unwrap();
    spec.workers.priority_class_name = Some("low".into());
    cluster.settle();
    for ((kind, name), object) in &cluster.observed.children {
        if *kind == ChildKind::Deployment {
            let gateway = *name == names::gateway("consumers");
            let pod = &object.data["spec"]["template"]["spec"];
            let (key, class) = if gateway {
                ("front", Value::Null)
            } else {
                ("batch", json!("low"))
            };
            let (specified, added) = pod["tolerations"].as_array().unwrap().split_at(1);
            assert_eq!(json!(specified), tolerations(key), "{name}");
            let seconds = Vec::from_iter(added.iter().map(|t| &t["tolerationSeconds"]));
            let expected = if gateway { json!([]) } else { json!([15, 15]) };
            assert_eq!(json!(seconds), expected, "{name}");
            assert_eq!(pod["priorityClassName"], class, "{name}");
        }
    }
}

#[test]
fn reports_replica_failure_message_when_pods_are_missing() {
    let mut cluster = settled_cluster();
    let deployment = (ChildKind::Deployment, names::worker("consumers", "us-east"));
    let message = "pods \"x\" is forbidden: exceeded quota: all";
    let object = cluster.observed.children.get_mut(&deployment).unwrap();
    object.data["status"]["conditions"] =
        json!([{ "type": "ReplicaFailure", "status": "True", "message": message }]);
    let draft = cluster.plan().draft;
    assert_eq!(
        draft.conditions[0].reason,
        reasons::AS_SPECIFIED,
        "no pod is missing"
    );
    cluster.observed.pods.clear();
    let ready = &cluster.plan().draft.conditions[0];
    assert_eq!(
        (ready.kind, ready.reason),
        (conditions::READY, reasons::REFUSED)
    );
    assert!(ready.message.ends_with(message), "{}", ready.message);
}

#[test]
fn service_account_annotations_roll_only_the_workers() {
    const CLIENT_ID: &str = "azure.workload.identity/client-id";
    let mut cluster = settled_cluster();
    let [original, first, second, removed] = [None, Some("a"), Some("b"), None].map(|client| {
        let account = json!(client.map(|id| json!({ "annotations": { CLIENT_ID: id } })));
        cluster.update_workflow(|w| {
            w.spec.workers.service_account = serde_json::from_value(account.clone()).unwrap();
        });
        cluster.settle();
        let child = |kind, name| json!(cluster.observed.children[&(kind, name)]);
        let account = child(ChildKind::ServiceAccount, names::workers("consumers"));
        assert_eq!(account["metadata"]["annotations"][CLIENT_ID], json!(client));
        [
            names::worker("consumers", "us-east"),
            names::gateway("consumers"),
        ]
        .map(|name| child(ChildKind::Deployment, name)["spec"].take())
    });
    assert_ne!(first[0]["template"], second[0]["template"]);
    let labels = &first[0]["template"]["metadata"]["labels"];
    assert_eq!(labels["azure.workload.identity/use"], "true");
    // The selector of a Deployment is immutable.
    assert_eq!(first[0]["selector"], original[0]["selector"]);
    assert_eq!(first[1], original[1]);
    assert_eq!(removed, original);
}
