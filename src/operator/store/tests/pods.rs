//! Tests the pods, NetworkPolicies, PodDisruptionBudget and application Secret of a store.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;

use super::super::app_secret::{AppSecret, UnusablePassword};
use super::super::build;
use super::super::child_kinds::ChildKind;
use super::super::node_affinity::NodeRequirements;
use super::super::placement::sites;
use super::world::{World, sample_world, store};
use crate::common::settings::Settings;
use domicile_api::conditions::{self, reasons};
use domicile_api::privacy_data_store::{Durability, InstanceRole};
use domicile_api::secrets::SecretRef;
use domicile_api::{PrivacyDataStore, labels};

#[test]
fn app_secret_lists_primary_eligible_hosts_first() {
    let world = World::new(&[("us-east", 1), ("us-west", 1)]);
    let placed = domicile_rules::placement::assign_slots(
        &[("us-east", 1), ("us-west", 1)].map(|(r, n)| domicile_rules::placement::RegionRequest {
            region: r.into(),
            instances: n,
            zones: Vec::new(),
        }),
        &sites(&world.observed.topology),
        &[],
        None,
    )
    .assignments;
    let secret = AppSecret::new(&world.observed.store, &placed, |r| r == "us-west");
    assert_eq!(secret.hosts, ["consumers-2.ns.svc", "consumers-1.ns.svc"]);
}

#[test]
fn missing_password_secret_stalls_new_store_and_degrades_running_one() {
    let mut world = sample_world();
    let missing = |has_fallback| {
        Some(UnusablePassword {
            message: "Secret mine does not exist".into(),
            has_fallback,
        })
    };
    world.observed.secrets.unusable_password = missing(false);
    world.settle();
    assert!(world.observed.workload.pods.is_empty());
    let stalled = world.condition(conditions::STALLED);
    assert_eq!(
        (stalled.0.as_str(), stalled.1.as_str()),
        ("True", reasons::PASSWORD_UNUSABLE)
    );

    world.observed.secrets.unusable_password = None;
    world.settle();
    world.observed.secrets.unusable_password = missing(true);
    world.observed.workload.pods.pop();
    world.settle();
    assert_eq!(world.observed.workload.pods.len(), 3);
    let ready = world.condition(conditions::READY);
    assert_eq!(
        (ready.0.as_str(), ready.1.as_str()),
        ("False", reasons::DEGRADED)
    );
    assert!(ready.2.contains("the store keeps its current password"));
}

#[test]
fn pod_spec_follows_store_spec_and_operator_settings() {
    let mut store = store(&[("us-west", 1)]);
    let placement = domicile_rules::placement::SlotAssignment {
        slot: 1,
        region: "us-west".into(),
        zone: String::new(),
    };
    let secret_ref = |name: &str| SecretRef { name: name.into() };
    let pod = |store: &_, assigned_users| {
        let settings = Settings {
            assigned_users,
            pull_secrets: vec![secret_ref("common")],
            ..Settings::default()
        };
        build::pod(
            store,
            &placement,
            &settings,
            false,
            &NodeRequirements::default(),
        )["spec"]
            .clone()
    };
    assert_eq!(
        pod(&store, false)["imagePullSecrets"],
        json!([{ "name": "common" }])
    );
    store.spec.postgres.image_pull_secrets = vec![secret_ref("own")];
    let default = &pod(&store, false)["containers"][0]["resources"];
    assert_eq!(*default, json!({ "requests": { "cpu": "250m" } }));
    // A ResourceQuota on a resource requires every container to specify it.
    let resources =
        json!({ "requests": { "memory": "1Gi" }, "limits": { "cpu": "2", "memory": "1Gi" } });
    store.spec.resources = serde_json::from_value(resources.clone()).unwrap();
    let fixed = pod(&store, false);
    assert_eq!(fixed["imagePullSecrets"], json!([{ "name": "own" }]));
    for containers in ["containers", "initContainers"] {
        assert_eq!(fixed[containers][0]["resources"], resources, "{containers}");
    }
    let security = json!({
        "runAsNonRoot": true, "runAsUser": 10001, "runAsGroup": 10001, "fsGroup": 10001,
        "fsGroupChangePolicy": "OnRootMismatch", "seccompProfile": { "type": "RuntimeDefault" },
    });
    assert_eq!(fixed["securityContext"], security);
    assert_eq!(
        (&fixed["tolerations"], &fixed["priorityClassName"]),
        (&json!(null), &json!(null))
    );
    let tolerations = json!([{ "key": "dedicated", "operator": "Equal", "value": "database" }]);
    store.spec.tolerations = serde_json::from_value(tolerations.clone()).unwrap();
    store.spec.priority_class_name = Some("databases".into());
    let assigned = pod(&store, true);
    assert_eq!(assigned["tolerations"], tolerations);
    assert_eq!(assigned["priorityClassName"], "databases");
    for field in ["runAsUser", "runAsGroup", "fsGroup"] {
        assert_eq!(assigned["securityContext"][field], json!(null));
    }
}

#[test]
fn network_policies_exist_only_while_enabled() {
    let mut world = sample_world();
    let policies = |world: &World| {
        let children = world.observed.children.iter();
        let policies = children.filter(|((kind, _), _)| *kind == ChildKind::NetworkPolicy);
        policies
            .map(|(_, p)| p.data["spec"].clone())
            .collect::<Vec<_>>()
    };
    world.settle();
    assert_eq!(policies(&world).len(), 0);
    world.settings.create_network_policies = true;
    world.settle();
    let [policy] = &policies(&world)[..] else {
        panic!("one policy")
    };
    let store_selector = json!({ "matchLabels": {
        labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::STORE: "consumers",
    } });
    assert_eq!(policy["podSelector"], store_selector);
    assert_eq!(
        policy["ingress"][1]["from"],
        json!([{ "podSelector": store_selector }])
    );
    let ports = |rule: usize| {
        let ports = policy["ingress"][rule]["ports"].as_array().unwrap();
        ports
            .iter()
            .map(|p| p["port"].as_u64().unwrap())
            .collect::<Vec<_>>()
    };
    assert_eq!((ports(0), ports(1)), (vec![5432, 8008], vec![8009]));
    assert!(policy["ingress"][0].get("from").is_none());
    let backup = json!({ "locationRef": { "name": "west" } });
    let store = std::sync::Arc::make_mut(&mut world.observed.store);
    store.spec.backup = Some(serde_json::from_value(backup).unwrap());
    world.settle();
    let restore_test_selector = json!({ "matchLabels": {
        labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::DRILL_OF: "consumers",
    } });
    let restore_test_policy = policies(&world)
        .into_iter()
        .find(|policy| policy["podSelector"] == restore_test_selector);
    assert!(restore_test_policy.unwrap().get("ingress").is_none());
    world.settings.create_network_policies = false;
    world.settle();
    assert_eq!(policies(&world).len(), 0);
}

#[test]
fn only_first_primary_restores_and_only_once() {
    let mut world = sample_world();
    let restore = json!({ "locationRef": { "name": "west" }, "store": "old" });
    let store = std::sync::Arc::make_mut(&mut world.observed.store);
    store.spec.restore = Some(serde_json::from_value(restore).unwrap());
    world.settle();
    let mounted_keys = |world: &World| {
        let specs = world
            .observed
            .workload
            .pods
            .iter()
            .filter_map(|pod| pod.spec.clone());
        let mut keys = Vec::new();
        for spec in specs {
            let init_containers = spec.init_containers.unwrap_or_default();
            if init_containers.iter().any(|c| c.name == "restore") {
                let secrets = spec.volumes.unwrap_or_default().into_iter();
                let secrets = secrets.filter_map(|volume| volume.secret?.secret_name);
                keys.extend(secrets.filter(|name| name.ends_with("-keys")));
            }
        }
        keys
    };
    assert_eq!(mounted_keys(&world), ["old-backup-keys"]);
    world.observed.workload.pods.clear();
    world.settle();
    assert_eq!(world.observed.workload.pods.len(), 3);
    assert_eq!(mounted_keys(&world), Vec::<String>::new());
    // Losing the status does not restart the restore.
    world.update_store(|s| s.status = None);
    for _ in 0..4 {
        let plan = world.plan();
        plan.steps.iter().for_each(|step| world.execute(step));
        world.write_status(&plan);
    }
    assert_eq!(mounted_keys(&world), Vec::<String>::new());
}

#[test]
fn canceling_pending_restore_replaces_waiting_pod() {
    let request_restore = |store: &mut PrivacyDataStore| {
        let restore = json!({ "locationRef": { "name": "west" }, "store": "old" });
        store.spec.restore = Some(serde_json::from_value(restore).unwrap());
    };
    let mut world = sample_world();
    world.update_store(request_restore);
    let restoring_pods = |world: &World| -> Vec<String> {
        let has_restore_container = |pod: &&Pod| {
            let init_containers = pod.spec.iter().flat_map(|spec| &spec.init_containers);
            init_containers.flatten().any(|c| c.name == "restore")
        };
        let pods = world
            .observed
            .workload
            .pods
            .iter()
            .filter(has_restore_container);
        pods.map(ResourceExt::name_any).collect()
    };
    // The first pod is created and waits for its restore request.
    while restoring_pods(&world).is_empty() {
        let plan = world.plan();
        assert!(
            !plan.steps.is_empty(),
            "no pod with a restore container was planned"
        );
        for step in &plan.steps {
            world.execute(step);
        }
    }
    world.update_store(|s| s.spec.restore = None);
    world.settle();
    assert_eq!(restoring_pods(&world), Vec::<String>::new());
    assert_eq!(world.condition(conditions::READY).0, "True");
    // A pod that has completed the restore is kept, even if `spec.restore` is removed.
    let mut restored = sample_world();
    restored.update_store(request_restore);
    restored.settle();
    let before = restoring_pods(&restored);
    assert_eq!(before.len(), 1);
    restored.update_store(|s| s.spec.restore = None);
    restored.settle();
    assert_eq!(restoring_pods(&restored), before);
}

/// An eviction would make hours of restore work start over on another node.
#[test]
fn only_restoring_pod_is_protected_from_autoscalers() {
    let mut world = sample_world();
    let protected_pods = |world: &World| -> Vec<String> {
        let is_protected = |pod: &&Pod| {
            let has_annotation =
                |name, value| pod.annotations().get(name).is_some_and(|v| v == value);
            // These are the annotations that Cluster Autoscaler and Karpenter document.
            let both = [
                has_annotation("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
                has_annotation("karpenter.sh/do-not-disrupt", "true"),
            ];
            assert_eq!(both[0], both[1], "{}", pod.name_any());
            both[0]
        };
        let pods = world.observed.workload.pods.iter().filter(is_protected);
        pods.map(ResourceExt::name_any).collect()
    };
    let restore = json!({ "locationRef": { "name": "west" }, "store": "old" });
    world.update_store(|s| s.spec.restore = Some(serde_json::from_value(restore).unwrap()));
    world.settle();
    assert_eq!(world.observed.workload.pods.len(), 3);
    let status = world.observed.store.status.as_ref().unwrap();
    assert_eq!(protected_pods(&world), [status.primary.clone().unwrap()]);
    // Pods created after the restore are not protected.
    world.observed.workload.pods.clear();
    world.settle();
    assert_eq!(world.observed.workload.pods.len(), 3);
    assert_eq!(protected_pods(&world), Vec::<String>::new());
    let mut never_restored = sample_world();
    never_restored.settle();
    assert_eq!(protected_pods(&never_restored), Vec::<String>::new());
}

/// With two instances, losing either blocks commits. The PodDisruptionBudget blocks the drain
/// instead, and explains the remedy.
#[test]
fn pdb_blocks_eviction_that_would_block_commits() {
    let budget = |world: &World| {
        let key = (ChildKind::PodDisruptionBudget, "consumers".to_owned());
        let pdb = &world.observed.children[&key];
        let explanation = pdb.annotations()[labels::EXPLANATION].clone();
        (
            pdb.data["spec"]["minAvailable"].as_i64().unwrap(),
            explanation,
        )
    };
    for (instances, min_available) in [(1, 0), (2, 2), (3, 2), (5, 4)] {
        let mut world = World::new(&[("us-west", instances)]);
        world.settle();
        assert_eq!(
            budget(&world).0,
            min_available,
            "with {instances} instances"
        );
    }
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    assert!(budget(&world).1.contains("add an instance"));
    let durable_message = |world: &mut World| {
        let plan = world.plan();
        world.write_status(&plan);
        world.condition(conditions::DURABLE).2
    };
    assert!(!durable_message(&mut world).contains("evicted"));
    // A user cordons the standby's node.
    let node = world.observed.workload.pods[1]
        .spec
        .clone()
        .unwrap()
        .node_name
        .unwrap();
    let cordoned = world
        .observed
        .topology
        .nodes
        .iter_mut()
        .find(|n| n.name == node);
    cordoned.unwrap().usable = false;
    let message = durable_message(&mut world);
    assert!(
        message.contains("cannot be evicted from node")
            && message.contains("set its spec.durability"),
        "{message}"
    );
    world.update_store(|s| s.spec.durability = Durability::Preferred);
    world.settle();
    assert_eq!(budget(&world).0, 1);
    assert!(!durable_message(&mut world).contains("evicted"));
}

/// A dependency bot may bump the tag to a major version with which no instance can start.
#[test]
fn image_of_other_major_version_restarts_no_pod() {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    world.report_version("17.6");
    let uids = |world: &World| -> Vec<_> {
        world
            .observed
            .workload
            .pods
            .iter()
            .map(ResourceExt::uid)
            .collect()
    };
    let before = uids(&world);
    world.update_store(|s| s.spec.postgres.image = "postgres:18".into());
    world.settle();
    assert_eq!(uids(&world), before);
    let (status, reason, message) = world.condition(conditions::STALLED);
    assert_eq!(
        (status.as_str(), reason.as_str()),
        ("True", reasons::INVALID)
    );
    assert!(message.contains("keep running postgres:17"), "{message}");
    assert_eq!(world.condition(conditions::AVAILABLE).0, "True");
    // A pod that is lost in the meantime is recreated with the working image.
    world.observed.workload.pods.clear();
    world.settle();
    let images = world.images();
    assert_eq!(images, ["postgres:17", "postgres:17"]);
    world.update_store(|s| s.spec.postgres.image = "postgres:17.7".into());
    world.settle();
    assert_eq!(world.images(), ["postgres:17.7", "postgres:17.7"]);
    assert_eq!(world.condition(conditions::READY).0, "True");
}

/// The tag does not reveal the version, so the standby tries the image, but the primary never does.
#[test]
fn rolls_back_image_that_fails_on_standby() {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    world.report_version("17.6");
    world.update_store(|s| s.spec.postgres.image = "postgres:latest".into());
    for _ in 0..2 {
        for step in world.plan().steps {
            world.execute(&step);
        }
    }
    assert_eq!(world.images(), ["postgres:17", "postgres:latest"]);
    world.update_store(|s| {
        let standby = &mut s.status.as_mut().unwrap().instances[1];
        standby.role = Some(InstanceRole::Failed);
        standby.ready = Some(false);
        standby.postgres_version = Some("18.1".into());
    });
    world.settle();
    assert_eq!(world.images(), ["postgres:17", "postgres:17"]);
    let refused = world.observed.store.status.clone().unwrap().refused_image;
    assert_eq!(refused.unwrap().version, "18");
}
