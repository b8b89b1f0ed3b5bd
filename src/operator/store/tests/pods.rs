//! Tests the pods, NetworkPolicies, PodDisruptionBudget and application Secret of a store.

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::json;

use super::super::app_secret::{AppSecret, Unusable};
use super::super::build;
use super::super::child_kinds::ChildKind;
use super::super::instances::sites;
use super::super::nodes::Witnesses;
use super::world::{World, sample, store};
use crate::common::settings::Settings;
use domicile_api::conditions::{self, reasons};
use domicile_api::privacy_data_store::{Durability, InstanceRole};
use domicile_api::secrets::SecretRef;
use domicile_api::{PrivacyDataStore, labels};

#[test]
fn the_secret_reaches_hosts_that_may_be_primary_first() {
    let world = World::new(&[("us-east", 1), ("us-west", 1)]);
    let placed = domicile_rules::placement::place(
        &[("us-east", 1), ("us-west", 1)].map(|(r, n)| domicile_rules::placement::Want {
            region: r.into(),
            instances: n,
        }),
        &sites(&world.seen),
        &[],
        None,
    )
    .placed;
    let secret = AppSecret::new(&world.seen.store, &placed, |r| r == "us-west");
    assert_eq!(secret.hosts, ["consumers-2.ns.svc", "consumers-1.ns.svc"]);
}

#[test]
fn a_store_waits_for_the_password_that_it_names_and_then_goes_on_without() {
    let mut world = sample();
    let missing = |goes_on| {
        Some(Unusable {
            words: "Secret mine does not exist".into(),
            goes_on,
        })
    };
    world.seen.unusable_password = missing(false);
    world.settle();
    assert!(world.seen.pods.is_empty());
    let stalled = world.condition(conditions::STALLED);
    assert_eq!(
        (stalled.0.as_str(), stalled.1.as_str()),
        ("True", reasons::PASSWORD_UNUSABLE)
    );

    world.seen.unusable_password = None;
    world.settle();
    world.seen.unusable_password = missing(true);
    world.seen.pods.pop();
    world.settle();
    assert_eq!(world.seen.pods.len(), 3);
    let ready = world.condition(conditions::READY);
    assert_eq!(
        (ready.0.as_str(), ready.1.as_str()),
        ("False", reasons::DEGRADED)
    );
    assert!(ready.2.contains("the store keeps its current password"));
}

#[test]
fn a_pod_asks_for_what_its_platform_lets_it_ask() {
    let mut store = store(&[("us-west", 1)]);
    let place = domicile_rules::placement::Placed {
        slot: 1,
        region: "us-west".into(),
        zone: String::new(),
    };
    let named = |name: &str| SecretRef { name: name.into() };
    let pod = |store: &_, assigned_users| {
        let settings = Settings {
            assigned_users,
            pull_secrets: vec![named("common")],
            ..Settings::default()
        };
        build::pod(store, &place, &settings, false, &Witnesses::default())["spec"].clone()
    };
    assert_eq!(
        pod(&store, false)["imagePullSecrets"],
        json!([{ "name": "common" }])
    );
    store.spec.postgres.image_pull_secrets = vec![named("own")];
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
fn the_network_is_opened_where_that_is_asked_for_and_no_longer() {
    let mut world = sample();
    let policies = |world: &World| {
        let all = world.seen.children.iter();
        let policies = all.filter(|((kind, _), _)| *kind == ChildKind::NetworkPolicy);
        policies
            .map(|(_, p)| p.data["spec"].clone())
            .collect::<Vec<_>>()
    };
    world.settle();
    assert_eq!(policies(&world).len(), 0);
    world.settings.open_network = true;
    world.settle();
    let [policy] = &policies(&world)[..] else {
        panic!("one policy")
    };
    let own = json!({ "matchLabels": {
        labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::STORE: "consumers",
    } });
    assert_eq!(policy["podSelector"], own);
    assert_eq!(
        policy["ingress"][1]["from"],
        json!([{ "podSelector": own }])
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
    let store = std::sync::Arc::make_mut(&mut world.seen.store);
    store.spec.backup = Some(serde_json::from_value(backup).unwrap());
    world.settle();
    let drills = json!({ "matchLabels": {
        labels::MANAGED_BY: labels::MANAGED_BY_VALUE, labels::DRILL_OF: "consumers",
    } });
    let of_drills = policies(&world)
        .into_iter()
        .find(|policy| policy["podSelector"] == drills);
    assert!(of_drills.unwrap().get("ingress").is_none());
    world.settings.open_network = false;
    world.settle();
    assert_eq!(policies(&world).len(), 0);
}

#[test]
fn a_store_is_restored_once_and_by_its_first_primary_alone() {
    let mut world = sample();
    let restore = json!({ "locationRef": { "name": "west" }, "store": "old" });
    let store = std::sync::Arc::make_mut(&mut world.seen.store);
    store.spec.restore = Some(serde_json::from_value(restore).unwrap());
    world.settle();
    let restores = |world: &World| {
        let specs = world.seen.pods.iter().filter_map(|pod| pod.spec.clone());
        let mut keys = Vec::new();
        for spec in specs {
            let begins = spec.init_containers.unwrap_or_default();
            if begins.iter().any(|c| c.name == "restore") {
                let secrets = spec.volumes.unwrap_or_default().into_iter();
                let secrets = secrets.filter_map(|volume| volume.secret?.secret_name);
                keys.extend(secrets.filter(|name| name.ends_with("-keys")));
            }
        }
        keys
    };
    assert_eq!(restores(&world), ["old-backup-keys"]);
    world.seen.pods.clear();
    world.settle();
    assert_eq!(world.seen.pods.len(), 3);
    assert_eq!(restores(&world), Vec::<String>::new());
}

#[test]
fn a_restore_that_is_called_off_before_it_began_keeps_nobody_waiting() {
    let asks = |store: &mut PrivacyDataStore| {
        let restore = json!({ "locationRef": { "name": "west" }, "store": "old" });
        store.spec.restore = Some(serde_json::from_value(restore).unwrap());
    };
    let mut world = sample();
    world.store(asks);
    let restoring = |world: &World| -> Vec<String> {
        let restores = |pod: &&Pod| {
            let first = pod.spec.iter().flat_map(|spec| &spec.init_containers);
            first.flatten().any(|c| c.name == "restore")
        };
        let pods = world.seen.pods.iter().filter(restores);
        pods.map(ResourceExt::name_any).collect()
    };
    // The first pod is created and waits for its restore request.
    while restoring(&world).is_empty() {
        let plan = world.plan();
        assert!(!plan.steps.is_empty(), "no pod with a restore container was planned");
        for step in &plan.steps {
            world.execute(step);
        }
    }
    world.store(|s| s.spec.restore = None);
    world.settle();
    assert_eq!(restoring(&world), Vec::<String>::new());
    assert_eq!(world.condition(conditions::READY).0, "True");
    // A pod that has completed the restore is kept, even if `spec.restore` is removed.
    let mut restored = sample();
    restored.store(asks);
    restored.settle();
    let before = restoring(&restored);
    assert_eq!(before.len(), 1);
    restored.store(|s| s.spec.restore = None);
    restored.settle();
    assert_eq!(restoring(&restored), before);
}

/// An eviction would make hours of restore work start over on another node.
#[test]
fn only_a_pod_that_restores_is_kept_from_autoscalers() {
    let mut world = sample();
    let kept = |world: &World| -> Vec<String> {
        let keeps = |pod: &&Pod| {
            let says = |name, value| pod.annotations().get(name).is_some_and(|v| v == value);
            // These are the annotations that Cluster Autoscaler and Karpenter document.
            let both = [
                says("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
                says("karpenter.sh/do-not-disrupt", "true"),
            ];
            assert_eq!(both[0], both[1], "{}", pod.name_any());
            both[0]
        };
        let pods = world.seen.pods.iter().filter(keeps);
        pods.map(ResourceExt::name_any).collect()
    };
    let restore = json!({ "locationRef": { "name": "west" }, "store": "old" });
    world.store(|s| s.spec.restore = Some(serde_json::from_value(restore).unwrap()));
    world.settle();
    assert_eq!(world.seen.pods.len(), 3);
    let status = world.seen.store.status.as_ref().unwrap();
    assert_eq!(kept(&world), [status.primary.clone().unwrap()]);
    // Pods created after the restore are not protected.
    world.seen.pods.clear();
    world.settle();
    assert_eq!(world.seen.pods.len(), 3);
    assert_eq!(kept(&world), Vec::<String>::new());
    let mut never_restored = sample();
    never_restored.settle();
    assert_eq!(kept(&never_restored), Vec::<String>::new());
}

/// With two instances, losing either blocks commits. The PodDisruptionBudget blocks the drain
/// instead, and explains the remedy.
#[test]
fn an_eviction_waits_where_commits_would() {
    let budget = |world: &World| {
        let key = (ChildKind::PodDisruptionBudget, "consumers".to_owned());
        let found = &world.seen.children[&key];
        let why = found.annotations()[labels::EXPLANATION].clone();
        (found.data["spec"]["minAvailable"].as_i64().unwrap(), why)
    };
    for (instances, at_least) in [(1, 0), (2, 2), (3, 2), (5, 4)] {
        let mut world = World::new(&[("us-west", instances)]);
        world.settle();
        assert_eq!(budget(&world).0, at_least, "with {instances} instances");
    }
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    assert!(budget(&world).1.contains("add an instance"));
    let durable = |world: &mut World| {
        let plan = world.plan();
        world.say(&plan);
        world.condition(conditions::DURABLE).2
    };
    assert!(!durable(&mut world).contains("evicted"));
    // A user cordons the standby's node.
    let node = world.seen.pods[1].spec.clone().unwrap().node_name.unwrap();
    let closed = world.seen.nodes.iter_mut().find(|n| n.name == node);
    closed.unwrap().usable = false;
    let said = durable(&mut world);
    assert!(
        said.contains("cannot be evicted from node") && said.contains("set its spec.durability"),
        "{said}"
    );
    world.store(|s| s.spec.durability = Durability::Preferred);
    world.settle();
    assert_eq!(budget(&world).0, 1);
    assert!(!durable(&mut world).contains("evicted"));
}

/// A dependency bot may bump the tag to a major version with which no instance can start.
#[test]
fn an_image_of_another_major_version_ends_no_pod() {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    world.report_version("17.6");
    let uids = |world: &World| -> Vec<_> { world.seen.pods.iter().map(ResourceExt::uid).collect() };
    let before = uids(&world);
    world.store(|s| s.spec.postgres.image = "postgres:18".into());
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
    world.seen.pods.clear();
    world.settle();
    let images = world.images();
    assert_eq!(images, ["postgres:17", "postgres:17"]);
    world.store(|s| s.spec.postgres.image = "postgres:17.7".into());
    world.settle();
    assert_eq!(world.images(), ["postgres:17.7", "postgres:17.7"]);
    assert_eq!(world.condition(conditions::READY).0, "True");
}

/// The tag does not reveal the version, so the standby tries the image, but the primary never does.
#[test]
fn an_image_that_a_standby_cannot_start_with_is_taken_back() {
    let mut world = World::new(&[("us-west", 2)]);
    world.settle();
    world.report_version("17.6");
    world.store(|s| s.spec.postgres.image = "postgres:latest".into());
    for _ in 0..2 {
        for step in world.plan().steps {
            world.execute(&step);
        }
    }
    assert_eq!(world.images(), ["postgres:17", "postgres:latest"]);
    world.store(|s| {
        let standby = &mut s.status.as_mut().unwrap().instances[1];
        standby.role = Some(InstanceRole::Failed);
        standby.ready = Some(false);
        standby.postgres_version = Some("18.1".into());
    });
    world.settle();
    assert_eq!(world.images(), ["postgres:17", "postgres:17"]);
    let refused = world.seen.store.status.clone().unwrap().refused_image;
    assert_eq!(refused.unwrap().version, "18");
}
