//! Tests the ServiceAccount annotations and the environment of a store's pods.

use kube::ResourceExt;
use serde_json::{Value, json};

use super::super::child_kinds::ChildKind;
use super::super::step::{ObjectKind, Step};
use super::world::{World, sample_world};
use crate::common::network_env::NetworkEnv;
use crate::common::service_accounts::AZURE_POD_LABEL;

const CLIENT_ID: &str = "azure.workload.identity/client-id";

fn annotate(world: &mut World, annotations: &Value) {
    let settings = json!({ "annotations": annotations });
    world.update_store(|s| {
        s.spec.service_account = serde_json::from_value(settings.clone()).unwrap();
    });
}

fn account_key() -> (ChildKind, String) {
    (ChildKind::ServiceAccount, "consumers-instance".to_owned())
}

/// Reconciles, and returns each new pod with the client ID that a webhook would have injected.
fn created_pods(world: &mut World) -> Vec<(Value, Option<String>)> {
    let mut pods = Vec::new();
    for _ in 0..10 {
        for step in world.plan().steps {
            if let Step::Create(ObjectKind::Pod, pod) = &step {
                let annotations = world.observed.children[&account_key()].annotations();
                pods.push((Value::clone(pod), annotations.get(CLIENT_ID).cloned()));
            }
            world.execute(&step);
        }
        world.run_pods();
    }
    pods
}

#[test]
fn every_change_reaches_the_service_account_and_then_replaces_all_pods() {
    let mut world = sample_world();
    for client in [Some("first"), Some("second"), None] {
        annotate(
            &mut world,
            &client.map_or(json!({}), |id| json!({ CLIENT_ID: id })),
        );
        let pods = created_pods(&mut world);
        assert_eq!(pods.len(), 3);
        for (pod, injected) in pods {
            assert_eq!(injected.as_deref(), client);
            assert_eq!(
                pod["metadata"]["labels"][AZURE_POD_LABEL],
                json!(client.map(|_| "true"))
            );
        }
    }
}

#[test]
fn injected_identity_is_not_drift_but_an_edited_annotation_is() {
    let mut world = sample_world();
    annotate(&mut world, &json!({ CLIENT_ID: "id" }));
    world.settle();
    for pod in &mut world.observed.workload.pods {
        let (spec, named) = (pod.spec.as_mut().unwrap(), json!({ "name": "injected" }));
        spec.volumes
            .get_or_insert_default()
            .push(serde_json::from_value(named.clone()).unwrap());
        spec.containers[0]
            .env
            .get_or_insert_default()
            .push(serde_json::from_value(named).unwrap());
    }
    assert!(world.plan().steps.is_empty());
    let account = world.observed.children.get_mut(&account_key()).unwrap();
    account.annotations_mut().remove(CLIENT_ID);
    assert!(matches!(
        world.plan().steps[..],
        [Step::Update(ChildKind::ServiceAccount, _)]
    ));
}

#[test]
fn instance_and_restore_containers_get_proxy_and_account_name() {
    let mut world = sample_world();
    let read = |name: &str| (name == "HTTPS_PROXY").then(|| "u:hunter2@proxy.example".to_owned());
    world.settings.network_env = NetworkEnv::parse(read).unwrap();
    annotate(&mut world, &json!({ CLIENT_ID: "id" }));
    let restore = json!({ "locationRef": { "name": "west" }, "store": "old" });
    world.update_store(|s| s.spec.restore = serde_json::from_value(restore.clone()).unwrap());
    let (pod, _) = &created_pods(&mut world)[0];
    assert!(!pod.to_string().contains("hunter2"));
    assert!(world.observed.secrets.proxy.is_some());
    for container in [
        &pod["spec"]["containers"][0],
        &pod["spec"]["initContainers"][1],
    ] {
        let env = container["env"].to_string();
        assert!(
            env.contains("consumers-instance-proxy") && env.contains("/consumers-instance"),
            "{env}"
        );
    }
}
