//! Tests a store that spans several Kubernetes clusters, from the perspective of one cluster's
//! operator.

mod reporting;

use jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::json;

use super::super::build;
use super::super::child_kinds::ChildKind;
use super::super::elsewhere::{lets_one_go, look_from_here};
use super::super::shared_secret::SharedFacts;
use super::world::World;
use domicile_api::conditions::{AVAILABLE, DECLARED, READY, STALLED};
use domicile_api::privacy_data_store::{
    AgreedConfiguration, InstanceElsewhere, InstanceRole, declared_fingerprint,
};
use domicile_rules::placement::Placed;

/// Returns a store in us-west (the bootstrap cluster), us-east and eu-central, as the operator of
/// `local_cluster` observes it.
fn seen_from(here: &str) -> World {
    let mut world = World::new(&[]);
    let cluster = |name: &str, first: i32| {
        json!({ "name": name, "firstInstance": first, "address": format!("{{instance}}.{name}.example.com"),
                "service": { "type": "LoadBalancer" }, "placement": [{ "region": name, "instances": 1 }] })
    };
    let clusters = json!([
        cluster("us-west", 1),
        cluster("us-east", 101),
        cluster("eu-central", 201)
    ]);
    world.seen.policy = Some(super::world::policy(
        &["us-west", "us-east"],
        &["us-west", "us-east", "eu-central"],
    ));
    world.seen.shared = Some(Ok(SharedFacts {
        authority: "ca-1".into(),
        fingerprint: "ours".into(),
    }));
    let mut wrong = None;
    world.store(|s| {
        s.spec.clusters = serde_json::from_value(clusters).unwrap();
        wrong = look_from_here(&mut s.spec, here).err();
    });
    world.seen.not_here = wrong;
    world
}

/// Writes the remote instances and the agreed configuration to the status, as a local instance
/// does.
fn hear(world: &mut World, primary: &str, ready: bool) {
    let entry = |name: &str| InstanceElsewhere {
        name: name.to_owned(),
        region: Some("us-west".into()),
        role: Some(if name == primary {
            InstanceRole::Primary
        } else {
            InstanceRole::Standby
        }),
        ready: Some(ready),
        durable: (name == primary).then_some(true),
        term: Some(2),
        system_identifier: Some("7".into()),
        ..InstanceElsewhere::default()
    };
    let all = ["consumers-1", "consumers-201"].map(entry);
    let voters = ["consumers-1", "consumers-101", "consumers-201"].map(|name| format!("{name}/v"));
    world.store(|s| {
        let status = s.status.get_or_insert_default();
        status.elsewhere = all.into();
        status.configuration = Some(AgreedConfiguration {
            term: 2,
            primary: Some(format!("{primary}/v")),
            voters: voters.into(),
            ..AgreedConfiguration::default()
        });
    });
}

/// Assigns addresses to the external Services, as a cloud provider does.
fn balance(world: &mut World) {
    for ((kind, name), service) in &mut world.seen.children {
        if *kind == ChildKind::Service && name.ends_with("-external") {
            service.data["status"] =
                json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.7" }] } });
        }
    }
}

#[test]
fn each_operator_makes_its_own_instances_and_follows_the_primary_elsewhere() {
    let mut east = seen_from("us-east");
    east.settle();
    let pods: Vec<String> = east.seen.pods.iter().map(ResourceExt::name_any).collect();
    assert_eq!(pods, ["consumers-101"]);
    let status = east.seen.store.status.clone().unwrap();
    assert_eq!(status.primary.as_deref(), Some("consumers-1"));
    assert_eq!(east.condition(AVAILABLE).0, "False");

    balance(&mut east);
    hear(&mut east, "consumers-1", true);
    east.settle();
    // Reconcile again to pick up what the local instance has reported since.
    east.settle();
    let status = east.seen.store.status.clone().unwrap();
    // The system identifier is permanent, so no other database can be mistaken for this store.
    assert_eq!(
        (status.system_identifier.as_deref(), status.term),
        (Some("7"), Some(2))
    );
    for kind in [AVAILABLE, READY] {
        assert_eq!(east.condition(kind).0, "True", "{:?}", east.condition(kind));
    }
    let key = (ChildKind::Service, "consumers-101-external".to_owned());
    let ports = east.seen.children[&key].data["spec"]["ports"]
        .as_array()
        .unwrap()
        .len();
    assert_eq!(ports, 2, "the load balancer also exposes the peer port");

    let mut west = seen_from("us-west");
    west.settle();
    assert_eq!(
        west.seen.store.status.as_ref().unwrap().primary.as_deref(),
        Some("consumers-1")
    );
}

#[test]
fn one_cluster_after_the_other_replaces_its_instance_and_only_while_all_serve() {
    let mut east = seen_from("us-east");
    hear(&mut east, "consumers-1", true);
    east.settle();
    balance(&mut east);
    let uid = |world: &World| world.seen.pods.first().and_then(ResourceExt::uid);
    let before = uid(&east);
    east.store(|s| s.spec.postgres.image = "postgres:17.9".into());
    let second = |world: &mut World, at: i64| {
        world.now = jiff::Timestamp::UNIX_EPOCH + SignedDuration::from_secs(at);
        world.settle();
        uid(world)
    };
    // The first minute is the slot of us-west and the third that of eu-central. No update starts
    // late in the local slot.
    for at in [0, 59, 85, 120, 179] {
        assert_eq!(second(&mut east, at), before, "{at}");
    }
    hear(&mut east, "consumers-1", false);
    assert_eq!(second(&mut east, 240), before, "remote instances are not ready");
    hear(&mut east, "consumers-1", true);
    assert_ne!(second(&mut east, 241), before);
}

/// The bucket witness belongs to no cluster, and its vote decides the majority while an instance is
/// replaced.
#[test]
fn a_witness_in_a_bucket_holds_up_nobody_unless_it_is_silent() {
    let mut east = seen_from("us-east");
    hear(&mut east, "consumers-1", true);
    let witness = "witness/bucket-1".to_owned();
    east.store(|s| {
        let agreed = s.status.as_mut().unwrap().configuration.as_mut().unwrap();
        agreed.voters.truncate(2);
        agreed.voters.push(witness.clone());
        agreed.witness = Some(witness);
    });
    let key = |key: &str| json!({ "secretKeyRef": { "name": "witness", "key": key } });
    let s3 = json!({ "bucket": "votes", "accessKeyIdFrom": key("id"), "secretAccessKeyFrom": key("secret") });
    east.store(|s| s.spec.witness = serde_json::from_value(json!({ "s3": s3 })).unwrap());
    let uid = |world: &World| world.seen.pods.first().and_then(ResourceExt::uid);
    let silent = |world: &mut World, silent: bool| {
        world.store(|s| {
            s.status.as_mut().unwrap().elsewhere[0].witness_silent = silent.then_some(true);
        });
    };
    east.settle();
    balance(&mut east);
    let before = uid(&east);
    silent(&mut east, true);
    east.store(|s| s.spec.postgres.image = "postgres:17.9".into());
    east.now = jiff::Timestamp::UNIX_EPOCH + SignedDuration::from_secs(61);
    east.settle();
    assert_eq!(uid(&east), before);
    let ready = east.condition(READY);
    assert!(
        ready.2.contains("bucket witness is not voting"),
        "{ready:?}"
    );
    silent(&mut east, false);
    east.settle();
    assert_ne!(uid(&east), before);

    // A newly added witness has no vote until the pods have been replaced with ones that can reach
    // it.
    silent(&mut east, true);
    let turn = east.now;
    assert!(!lets_one_go(&east.seen, turn));
    east.store(|s| {
        let agreed = s.status.as_mut().unwrap().configuration.as_mut().unwrap();
        agreed.voters.pop();
        agreed.witness = None;
    });
    assert!(lets_one_go(&east.seen, turn));
}

/// Without access to the witness, the remaining instances could not even agree to remove it, so
/// replacing the first pod would take the store down.
#[test]
fn instances_reach_a_witness_until_it_has_no_vote_any_more() {
    let mut east = seen_from("us-east");
    hear(&mut east, "consumers-1", true);
    let mut hash = |witness: Option<&str>| {
        east.store(|s| {
            let status = s.status.as_mut().unwrap();
            status.configuration.as_mut().unwrap().witness = witness.map(str::to_owned);
        });
        let place = Placed {
            slot: 101,
            region: "us-east".into(),
            zone: String::new(),
        };
        let store = &east.seen.store;
        assert_eq!(
            build::asks_bucket(store),
            witness == Some("witness/bucket-1")
        );
        build::pod_hash(store, &place, &east.settings)
    };
    let [bucket, api, none] = [Some("witness/bucket-1"), Some("witness/1"), None].map(&mut hash);
    assert_ne!(bucket, none);
    assert_eq!(api, none);
}

#[test]
fn what_the_primary_says_counts_in_every_cluster() {
    let mut east = seen_from("us-east");
    hear(&mut east, "consumers-1", true);
    east.store(|s| s.spec.storage.storage_class_name = Some("fast".into()));
    east.settle();
    balance(&mut east);
    east.seen.growable = [("fast".to_owned(), true)].into();
    let say = |world: &mut World, say: &dyn Fn(&mut InstanceElsewhere)| {
        world.store(|s| say(&mut s.status.as_mut().unwrap().elsewhere[0]));
        world.settle();
    };
    east.store(|s| {
        s.spec.storage.grow_to = Some("9Gi".into());
        s.spec.databases = serde_json::from_value(json!([{ "name": "crm" }])).unwrap();
    });
    say(&mut east, &|e| e.volume_wanted = Some("2Gi".into()));
    let size = |world: &World| super::super::storage::asked(&world.seen.claims[0]).to_owned();
    assert_eq!(size(&east), "2Gi");

    assert_eq!(east.condition(DECLARED).0, "False");
    let declared = declared_fingerprint(&east.seen.store.spec);
    say(&mut east, &|e| e.declared.clone_from(&declared));
    assert_eq!(east.condition(DECLARED).0, "True");

    assert_eq!(east.condition(READY).0, "True");
    say(&mut east, &|e| e.shared_secret = Some("theirs".into()));
    let ready = east.condition(READY);
    assert!(
        ready.0 == "False"
            && ready
                .2
                .contains("different passwords in this cluster and in us-west"),
        "{ready:?}"
    );
}

/// This also applies without `growTo`, because the primary's volume may have been expanded
/// manually.
#[test]
fn a_new_volume_has_room_for_the_primary_elsewhere() {
    let mut east = seen_from("us-east");
    hear(&mut east, "consumers-1", true);
    east.store(|s| s.status.as_mut().unwrap().elsewhere[0].volume_wanted = Some("7Gi".into()));
    east.settle();
    assert_eq!(super::super::storage::asked(&east.seen.claims[0]), "7Gi");
}

#[test]
fn a_store_that_gets_more_clusters_keeps_its_pods() {
    let mut east = seen_from("us-east");
    let clusters = east.seen.store.spec.clusters.clone();
    east.store(|s| s.spec.clusters.truncate(1));
    east.settle();
    balance(&mut east);
    east.settle();
    let uid = |world: &World| world.seen.pods.first().and_then(ResourceExt::uid);
    let before = uid(&east);
    assert!(before.is_some());

    east.store(|s| s.spec.clusters = clusters);
    hear(&mut east, "consumers-101", true);
    // Move into the local cluster's slot.
    east.now = jiff::Timestamp::UNIX_EPOCH + SignedDuration::from_secs(61);
    east.settle();
    assert_eq!(uid(&east), before);
}

/// If nodes are drained in two clusters at once, the instances are evicted one at a time.
#[test]
fn an_instance_is_evicted_from_a_cordoned_node_in_its_clusters_turn() {
    let mut east = seen_from("us-east");
    hear(&mut east, "consumers-1", true);
    let budget = |world: &mut World, at: i64| {
        world.now = jiff::Timestamp::UNIX_EPOCH + SignedDuration::from_secs(at);
        world.settle();
        let key = (ChildKind::PodDisruptionBudget, "consumers".to_owned());
        world.seen.children[&key].data["spec"]["minAvailable"].as_i64()
    };
    assert_eq!(budget(&mut east, 60), Some(1));
    east.seen.emptied.insert("e1".to_owned());
    assert_eq!(budget(&mut east, 0), Some(1));
    assert_eq!(budget(&mut east, 61), Some(0));
    assert_eq!(budget(&mut east, 90), Some(1));
}

#[test]
fn a_list_that_cannot_be_meant_is_answered_in_words() {
    for (here, words) in [
        ("", "set the Helm value cluster"),
        ("ap-south", "but not this cluster (ap-south)"),
    ] {
        let mut world = seen_from(here);
        world.settle();
        assert!(world.seen.pods.is_empty());
        let stalled = world.condition(STALLED);
        assert!(
            stalled.0 == "True" && stalled.2.contains(words),
            "{stalled:?}"
        );
    }
    let mut world = seen_from("us-east");
    world.seen.shared = Some(Err("Secret shared does not exist".into()));
    world.settle();
    assert!(world.seen.pods.is_empty() && world.condition(STALLED).2.contains("Secret shared"));
}
