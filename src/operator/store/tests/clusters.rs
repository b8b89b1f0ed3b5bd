//! Tests a store that spans several Kubernetes clusters, from the perspective of one cluster's
//! operator.

mod ca_rotation;
mod client_access;
mod drills;
mod reporting;
mod restore;

use jiff::SignedDuration;
use kube::ResourceExt;
use serde_json::json;

use super::super::build;
use super::super::child_kinds::ChildKind;
use super::super::pvc::requested_size;
use super::super::remote_clusters::allows_disruption;
use super::super::shared_secret::{self, SharedSecretInfo};
use super::world::World;
use crate::coordination::local_cluster::select_local_cluster;
use domicile_api::conditions::{AVAILABLE, DECLARED, DURABLE, READY, STALLED};
use domicile_api::privacy_data_store::{
    AgreedConfiguration, InstanceElsewhere, InstanceRole, declared_fingerprint,
};
use domicile_rules::placement::SlotAssignment;

fn shared_secret_info(ca: &str, next: Option<&str>) -> SharedSecretInfo {
    SharedSecretInfo {
        ca_id: ca.into(),
        next_ca_id: next.map(str::to_owned),
        grace_period: SignedDuration::ZERO,
        fingerprint: "ours".into(),
    }
}

/// Returns a store in us-west (the bootstrap cluster), us-east and eu-central, as the operator of
/// `local_cluster` observes it.
fn world_in_cluster(local_cluster: &str) -> World {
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
    world.observed.residency.policy = Some(super::world::policy(
        &["us-west", "us-east"],
        &["us-west", "us-east", "eu-central"],
    ));
    world.observed.secrets.shared = Some(Ok(shared_secret_info("ca-1", None)));
    let mut mismatch = None;
    world.update_store(|s| {
        s.spec.clusters = serde_json::from_value(clusters).unwrap();
        mismatch = select_local_cluster(&mut s.spec, local_cluster).err();
    });
    world.observed.blockers.cluster_mismatch = mismatch.map(|error| error.to_string());
    world
}

/// Writes the remote instances and the agreed configuration to the status, as a local instance
/// does.
fn report_remote_instances(world: &mut World, primary: &str, ready: bool) {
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
    let remote = ["consumers-1", "consumers-201"].map(entry);
    let voters = ["consumers-1", "consumers-101", "consumers-201"].map(|name| format!("{name}/v"));
    world.update_store(|s| {
        let status = s.status.get_or_insert_default();
        status.elsewhere = remote.into();
        status.configuration = Some(AgreedConfiguration {
            term: 2,
            primary: Some(format!("{primary}/v")),
            voters: voters.into(),
            ..AgreedConfiguration::default()
        });
    });
}

/// Assigns addresses to the external Services, as a cloud provider does.
fn provision_load_balancers(world: &mut World) {
    for ((kind, name), service) in &mut world.observed.children {
        if *kind == ChildKind::Service && name.ends_with("-external") {
            service.data["status"] =
                json!({ "loadBalancer": { "ingress": [{ "ip": "192.0.2.7" }] } });
        }
    }
}

#[test]
fn creates_only_local_instances_and_follows_remote_primary() {
    let mut east = world_in_cluster("us-east");
    east.settle();
    let pods: Vec<String> = east
        .observed
        .workload
        .pods
        .iter()
        .map(ResourceExt::name_any)
        .collect();
    assert_eq!(pods, ["consumers-101"]);
    let status = east.observed.store.status.clone().unwrap();
    assert_eq!(status.primary.as_deref(), Some("consumers-1"));
    assert_eq!(east.condition(AVAILABLE).0, "False");

    provision_load_balancers(&mut east);
    report_remote_instances(&mut east, "consumers-1", true);
    east.settle();
    // Reconcile again to pick up what the local instance has reported since.
    east.settle();
    let status = east.observed.store.status.clone().unwrap();
    // The system identifier is permanent, so no other database can be mistaken for this store.
    assert_eq!(
        (status.system_identifier.as_deref(), status.term),
        (Some("7"), Some(2))
    );
    for kind in [AVAILABLE, READY] {
        assert_eq!(east.condition(kind).0, "True", "{:?}", east.condition(kind));
    }
    let key = (ChildKind::Service, "consumers-101-external".to_owned());
    let spec = &east.observed.children[&key].data["spec"];
    let ports = spec["ports"].as_array().unwrap().iter();
    assert_eq!(
        Vec::from_iter(ports.map(|port| port["port"].as_u64().unwrap())),
        [8009, 5432],
        "a health check of the first port must pass while PostgreSQL is down"
    );

    let mut west = world_in_cluster("us-west");
    west.settle();
    assert_eq!(
        west.observed
            .store
            .status
            .as_ref()
            .unwrap()
            .primary
            .as_deref(),
        Some("consumers-1")
    );
}

#[test]
fn rolling_update_waits_for_cluster_slot_and_ready_remote_instances() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    east.settle();
    provision_load_balancers(&mut east);
    let uid = |world: &World| {
        world
            .observed
            .workload
            .pods
            .first()
            .and_then(ResourceExt::uid)
    };
    let before = uid(&east);
    east.update_store(|s| s.spec.postgres.image = "postgres:17.9".into());
    let uid_at_second = |world: &mut World, secs: i64| {
        world.now = jiff::Timestamp::UNIX_EPOCH + SignedDuration::from_secs(secs);
        world.settle();
        uid(world)
    };
    // The first minute is the slot of us-west and the third that of eu-central. No update starts
    // late in the local slot.
    for secs in [0, 59, 85, 120, 179] {
        assert_eq!(uid_at_second(&mut east, secs), before, "{secs}");
    }
    report_remote_instances(&mut east, "consumers-1", false);
    assert_eq!(
        uid_at_second(&mut east, 240),
        before,
        "remote instances are not ready"
    );
    report_remote_instances(&mut east, "consumers-1", true);
    assert_ne!(uid_at_second(&mut east, 241), before);
}

/// The bucket witness belongs to no cluster, and its vote decides the majority while an instance is
/// replaced.
#[test]
fn bucket_witness_blocks_rolling_update_only_while_unreachable() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    let witness = "witness/bucket-1".to_owned();
    east.update_store(|s| {
        let configuration = s.status.as_mut().unwrap().configuration.as_mut().unwrap();
        configuration.voters.truncate(2);
        configuration.voters.push(witness.clone());
        configuration.witness = Some(witness);
    });
    let key = |key: &str| json!({ "secretKeyRef": { "name": "witness", "key": key } });
    let s3 = json!({ "bucket": "votes", "accessKeyIdFrom": key("id"), "secretAccessKeyFrom": key("secret") });
    east.update_store(|s| s.spec.witness = serde_json::from_value(json!({ "s3": s3 })).unwrap());
    let uid = |world: &World| {
        world
            .observed
            .workload
            .pods
            .first()
            .and_then(ResourceExt::uid)
    };
    let set_unreachable = |world: &mut World, set_unreachable: bool| {
        world.update_store(|s| {
            s.status.as_mut().unwrap().elsewhere[0].witness_silent =
                set_unreachable.then_some(true);
        });
    };
    east.settle();
    provision_load_balancers(&mut east);
    let before = uid(&east);
    set_unreachable(&mut east, true);
    east.update_store(|s| s.spec.postgres.image = "postgres:17.9".into());
    east.now = jiff::Timestamp::UNIX_EPOCH + SignedDuration::from_secs(61);
    east.settle();
    assert_eq!(uid(&east), before);
    let ready = east.condition(READY);
    assert!(
        ready.2.contains("bucket witness is not voting"),
        "{ready:?}"
    );
    set_unreachable(&mut east, false);
    east.settle();
    assert_ne!(uid(&east), before);

    // A newly added witness has no vote until the pods have been replaced with ones that can reach
    // it.
    set_unreachable(&mut east, true);
    let local_slot = east.now;
    assert!(!allows_disruption(&east.observed.store, local_slot));
    east.update_store(|s| {
        let configuration = s.status.as_mut().unwrap().configuration.as_mut().unwrap();
        configuration.voters.pop();
        configuration.witness = None;
    });
    assert!(allows_disruption(&east.observed.store, local_slot));
}

/// Without access to the witness, the remaining instances could not even agree to remove it, so
/// replacing the first pod would take the store down.
#[test]
fn pods_keep_witness_bucket_access_while_it_has_a_vote() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    let mut hash = |witness: Option<&str>| {
        east.update_store(|s| {
            let status = s.status.as_mut().unwrap();
            status.configuration.as_mut().unwrap().witness = witness.map(str::to_owned);
        });
        let placement = SlotAssignment {
            slot: 101,
            region: "us-east".into(),
            zone: String::new(),
        };
        let store = &east.observed.store;
        assert_eq!(
            build::needs_witness_bucket(store),
            witness == Some("witness/bucket-1")
        );
        build::pod_hash(store, &placement, &east.settings)
    };
    let [bucket, api, none] = [Some("witness/bucket-1"), Some("witness/1"), None].map(&mut hash);
    assert_ne!(bucket, none);
    assert_eq!(api, none);
}

#[test]
fn applies_remote_primary_report_in_every_cluster() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    east.update_store(|s| s.spec.storage.storage_class_name = Some("fast".into()));
    east.settle();
    provision_load_balancers(&mut east);
    east.observed.storage_classes.expandable = [("fast".to_owned(), true)].into();
    let report = |world: &mut World, report: &dyn Fn(&mut InstanceElsewhere)| {
        world.update_store(|s| report(&mut s.status.as_mut().unwrap().elsewhere[0]));
        world.settle();
    };
    east.update_store(|s| {
        s.spec.storage.grow_to = Some("9Gi".into());
        s.spec.databases = serde_json::from_value(json!([{ "name": "crm" }])).unwrap();
    });
    report(&mut east, &|e| e.volume_wanted = Some("2Gi".into()));
    let size = |world: &World| requested_size(&world.observed.workload.pvcs[0]).to_owned();
    assert_eq!(size(&east), "2Gi");
    // The primary's volume was expanded manually, by less than an automatic step.
    report(&mut east, &|e| e.volume_wanted = Some("2100Mi".into()));
    assert_eq!(size(&east), "2100Mi");

    assert_eq!(east.condition(DECLARED).0, "False");
    let declared = declared_fingerprint(&east.observed.store.spec);
    report(&mut east, &|e| e.declared.clone_from(&declared));
    assert_eq!(east.condition(DECLARED).0, "True");

    assert_eq!(east.condition(READY).0, "True");
    report(&mut east, &|e| e.shared_secret = Some("theirs".into()));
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
fn new_pvc_is_large_enough_for_remote_primary() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    east.update_store(|s| {
        s.status.as_mut().unwrap().elsewhere[0].volume_wanted = Some("7Gi".into());
    });
    east.settle();
    assert_eq!(requested_size(&east.observed.workload.pvcs[0]), "7Gi");
}

#[test]
fn adding_clusters_keeps_existing_pods() {
    let mut east = world_in_cluster("us-east");
    let clusters = east.observed.store.spec.clusters.clone();
    east.update_store(|s| s.spec.clusters.truncate(1));
    east.settle();
    provision_load_balancers(&mut east);
    east.settle();
    let uid = |world: &World| {
        world
            .observed
            .workload
            .pods
            .first()
            .and_then(ResourceExt::uid)
    };
    let before = uid(&east);
    assert!(before.is_some());

    east.update_store(|s| s.spec.clusters = clusters);
    report_remote_instances(&mut east, "consumers-101", true);
    // Move into the local cluster's slot.
    east.now = jiff::Timestamp::UNIX_EPOCH + SignedDuration::from_secs(61);
    east.settle();
    assert_eq!(uid(&east), before);
}

/// If nodes are drained in two clusters at once, the instances are evicted one at a time.
#[test]
fn allows_eviction_from_cordoned_node_only_in_cluster_slot() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    let min_available_at = |world: &mut World, secs: i64| {
        world.now = jiff::Timestamp::UNIX_EPOCH + SignedDuration::from_secs(secs);
        world.settle();
        let key = (ChildKind::PodDisruptionBudget, "consumers".to_owned());
        world.observed.children[&key].data["spec"]["minAvailable"].as_i64()
    };
    assert_eq!(min_available_at(&mut east, 60), Some(1));
    east.observed
        .topology
        .draining_nodes
        .insert("e1".to_owned());
    assert_eq!(min_available_at(&mut east, 0), Some(1));
    assert_eq!(min_available_at(&mut east, 61), Some(0));
    assert_eq!(min_available_at(&mut east, 90), Some(1));
}

/// AKS refuses to start an upgrade while `minAvailable` covers all pods of a budget.
#[test]
fn node_maintenance_allows_eviction_while_other_clusters_are_ready() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    east.settle();
    assert_eq!(east.min_available(), 1);
    east.set_node_maintenance("true");
    east.settle();
    assert_eq!(east.min_available(), 0);
    report_remote_instances(&mut east, "consumers-1", false);
    east.settle();
    assert_eq!(east.min_available(), 1);
}

#[test]
fn warns_of_quorum_loss_while_node_maintenance_is_set() {
    let mut east = world_in_cluster("us-east");
    report_remote_instances(&mut east, "consumers-1", true);
    east.settle();
    provision_load_balancers(&mut east);
    for (value, warns) in [("true", true), ("false", false)] {
        east.set_node_maintenance(value);
        east.settle();
        let message = east.condition(DURABLE).2;
        assert_eq!(
            message.contains("one cluster at a time"),
            warns,
            "{message}"
        );
    }
}

#[test]
fn stalls_on_cluster_mismatch_or_missing_shared_secret() {
    for (local_cluster, expected) in [
        ("", "set the Helm value cluster"),
        ("ap-south", "but not this cluster (ap-south)"),
    ] {
        let mut world = world_in_cluster(local_cluster);
        world.settle();
        assert!(world.observed.workload.pods.is_empty());
        let stalled = world.condition(STALLED);
        assert!(
            stalled.0 == "True" && stalled.2.contains(expected),
            "{stalled:?}"
        );
    }
    let mut world = world_in_cluster("us-east");
    world.observed.secrets.shared = Some(shared_secret::inspect("shared", None, world.now));
    world.settle();
    assert!(
        world.observed.workload.pods.is_empty()
            && world.condition(STALLED).2.contains("Secret shared")
    );
}
