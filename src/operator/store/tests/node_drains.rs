//! Tests how the operator detects drains by node autoscalers, which do not cordon nodes, and how a
//! user opens the PodDisruptionBudget for maintenance.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::super::build::SAFE_TO_EVICT_ANNOTATION;
use super::super::node_drains::find_draining_nodes;
use super::attest::{FakeApiServer, new_operator};
use super::temporary_standby::{evict, node_of, pvc_names, two_instance_world};
use super::world::{World, node, set_size};
use crate::common::context::node_facts;
use crate::common::reader::Reader;
use domicile_api::conditions::{DURABLE, READY};

const NODE_CLAIM_PATH: &str = "/apis/karpenter.sh/v1/nodeclaims/claim-w2";

/// Returns a ready node in us-west.
fn ready_node(name: &str, zone: &str) -> Value {
    json!({
        "metadata": { "name": name, "labels": node(name, "us-west", zone).labels },
        "status": { "conditions": [{ "type": "Ready", "status": "True" }] },
    })
}

fn karpenter_node(name: &str, zone: &str) -> Value {
    let mut node = ready_node(name, zone);
    node["metadata"]["labels"]["karpenter.sh/nodepool"] = json!("default");
    node["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "karpenter.sh/v1", "kind": "NodeClaim", "name": format!("claim-{name}"), "uid": name,
    }]);
    node
}

fn node_claim(condition: &str, status: &str) -> Value {
    json!({
        "apiVersion": "karpenter.sh/v1", "kind": "NodeClaim", "metadata": { "name": "claim-w2" },
        "status": { "conditions": [{ "type": condition, "status": status }] },
    })
}

fn taint(key: &str) -> Value {
    json!({ "spec": { "taints": [{ "key": key, "effect": "NoSchedule" }] } })
}

/// Replaces the cluster's nodes, observes them as the operator does, and reconciles.
async fn reconcile(world: &mut World, server: &FakeApiServer, nodes: &[Value]) {
    let parse = |node: &Value| Arc::new(serde_json::from_value::<Node>(node.clone()).unwrap());
    let nodes: Vec<Arc<Node>> = nodes.iter().map(parse).collect();
    let (operator, state) = (new_operator(server), &mut world.observed);
    *state.topology.nodes = nodes.iter().map(|node| node_facts(node)).collect();
    state.topology.draining_nodes = find_draining_nodes(
        Reader::live(&operator.ctx),
        &state.store,
        &state.workload,
        &nodes,
    )
    .await;
    world.settle();
}

fn pod<'a>(world: &'a World, name: &str) -> &'a Pod {
    let mut pods = world.observed.workload.pods.iter();
    pods.find(|pod| pod.name_any() == name).unwrap()
}

#[tokio::test]
async fn adds_temporary_standby_for_drain_without_cordon() {
    let deletion = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } });
    for (change, pvc_count) in [
        (taint("karpenter.sh/disrupted"), 3),
        (taint("ToBeDeletedByClusterAutoscaler"), 3),
        (deletion, 3),
        (json!({ "spec": { "unschedulable": true } }), 3),
        (taint("dedicated"), 2),
    ] {
        let mut world = two_instance_world();
        assert_eq!(node_of(&world, "consumers-2"), "w2");
        let mut nodes = [("w1", "a"), ("w2", "b"), ("w3", "c")].map(|(n, z)| ready_node(n, z));
        json_patch::merge(&mut nodes[1], &change);
        reconcile(&mut world, &FakeApiServer::default(), &nodes).await;
        assert_eq!(pvc_names(&world).len(), pvc_count, "{change}");
        assert_eq!(world.min_available(), 2, "{change}");
    }
}

/// Karpenter taints a drifted node only once the PDB allows an eviction, and adds a node only for a
/// pod that fits on no existing one.
#[tokio::test]
async fn drifted_node_is_replaced_in_cluster_without_free_node() {
    let (mut world, server) = (two_instance_world(), FakeApiServer::default());
    let mut nodes = [karpenter_node("w1", "a"), karpenter_node("w2", "b")];
    server.insert(NODE_CLAIM_PATH, node_claim("Drifted", "True"));
    reconcile(&mut world, &server, &nodes).await;
    let standby = pod(&world, "consumers-3").spec.as_ref().unwrap();
    let spread = &standby.topology_spread_constraints.as_ref().unwrap()[0];
    assert_eq!(
        (spread.min_domains, spread.when_unsatisfiable.as_str()),
        (Some(3), "DoNotSchedule")
    );

    // The standby survives a failure to read the NodeClaim.
    server.insert(NODE_CLAIM_PATH, json!("not an object"));
    reconcile(&mut world, &server, &nodes).await;
    assert!(world.observed.topology.draining_nodes.contains("w2"));

    // The instance's network volume moves to the replacement node.
    evict(&mut world, "consumers-2");
    world.observed.workload.volumes.remove("consumers-2");
    nodes[1] = karpenter_node("w4", "b");
    for _ in 0..4 {
        reconcile(&mut world, &server, &nodes).await;
    }
    assert_eq!(pvc_names(&world), ["consumers-1", "consumers-2"]);
    assert_eq!(world.condition(READY).0, "True");
}

/// Nodes that were created together also expire together.
#[tokio::test]
async fn standby_is_pending_if_karpenter_has_tainted_every_node() {
    let mut world = two_instance_world();
    let mut nodes = [karpenter_node("w1", "a"), karpenter_node("w2", "b")];
    for node in &mut nodes {
        json_patch::merge(node, &taint("karpenter.sh/disrupted"));
    }
    reconcile(&mut world, &FakeApiServer::default(), &nodes).await;
    let standby = pod(&world, "consumers-3").spec.as_ref().unwrap();
    assert_eq!(standby.node_name, None);
    assert_eq!(world.min_available(), 2);
}

#[tokio::test]
async fn adds_no_standby_for_node_that_karpenter_does_not_replace() {
    let exempt =
        json!({ "metadata": { "annotations": { "karpenter.sh/do-not-disrupt": "true" } } });
    for (claim, change) in [
        (None, json!({})),
        (Some(json!("not an object")), json!({})),
        (Some(node_claim("Drifted", "False")), json!({})),
        // Nearly every node has this condition, whether or not Karpenter would remove it.
        (Some(node_claim("Consolidatable", "True")), json!({})),
        (Some(node_claim("Drifted", "True")), exempt),
    ] {
        let (mut world, server) = (two_instance_world(), FakeApiServer::default());
        if let Some(claim) = &claim {
            server.insert(NODE_CLAIM_PATH, claim.clone());
        }
        let mut nodes = [karpenter_node("w1", "a"), karpenter_node("w2", "b")];
        json_patch::merge(&mut nodes[1], &change);
        reconcile(&mut world, &server, &nodes).await;
        assert_eq!(pvc_names(&world).len(), 2, "{claim:?} {change}");
    }
}

#[tokio::test]
async fn node_maintenance_unblocks_store_that_is_too_large_for_a_standby() {
    let (mut world, server) = (two_instance_world(), FakeApiServer::default());
    for pvc in &mut world.observed.workload.pvcs {
        set_size(pvc, "200Gi");
    }
    let nodes = [karpenter_node("w1", "a"), karpenter_node("w2", "b")];
    server.insert(NODE_CLAIM_PATH, node_claim("Drifted", "True"));
    reconcile(&mut world, &server, &nodes).await;
    let message = world.condition(DURABLE).2;
    assert!(
        message.contains("consumers-2 cannot be evicted from node w2")
            && message.contains("domicile.dev/node-maintenance=true"),
        "{message}"
    );
    world.set_node_maintenance("true");
    world.settle();
    evict(&mut world, "consumers-2");
}

/// AKS refuses to start an upgrade while `minAvailable` covers all pods of a budget.
#[test]
fn node_maintenance_opens_budget_without_standby_and_reports_consequence() {
    let mut world = two_instance_world();
    world.set_node_maintenance("true");
    let draining = &mut world.observed.topology.draining_nodes;
    draining.insert("w2".to_owned());
    world.settle();
    assert_eq!((world.min_available(), pvc_names(&world).len()), (1, 2));
    let message = world.condition(DURABLE).2;
    assert!(message.contains("which blocks commits until"), "{message}");
    world.observed.topology.draining_nodes.clear();
    world.set_node_maintenance("false");
    world.settle();
    assert_eq!(world.min_available(), 2);
}

fn count_safe_to_evict(world: &World) -> usize {
    let pods = world.observed.workload.pods.iter();
    pods.filter(|pod| pod.annotations().contains_key(SAFE_TO_EVICT_ANNOTATION))
        .count()
}

#[test]
fn scaling_down_to_one_instance_revokes_safe_to_evict() {
    let mut world = World::new(&[("us-west", 3)]);
    world.settle();
    assert_eq!(count_safe_to_evict(&world), 3);
    world.update_store(|s| s.spec.placement_mut()[0].instances = 1);
    world.settle();
    assert!(!world.observed.workload.pods.is_empty());
    assert_eq!(count_safe_to_evict(&world), 0);
}

/// The policy permits a primary only in us-west.
#[test]
fn cluster_autoscaler_may_not_evict_primary_without_successor() {
    let mut world = World::new(&[("us-west", 1), ("us-east", 2)]);
    world.settle();
    assert_eq!(world.observed.workload.pods.len(), 3);
    assert_eq!(count_safe_to_evict(&world), 0);
}

#[test]
fn cluster_autoscaler_may_evict_instance_only_if_store_keeps_serving() {
    let annotation = |pod: &Pod, name: &str| {
        let key = format!("cluster-autoscaler.kubernetes.io/{name}");
        pod.annotations().get(&key).cloned()
    };
    for (instances, safe_to_evict) in [(1, None), (2, None), (3, Some("true"))] {
        let mut world = World::new(&[("us-west", instances)]);
        world.settle();
        let pod = pod(&world, "consumers-1");
        assert_eq!(annotation(pod, "safe-to-evict").as_deref(), safe_to_evict);
        let volumes = pod.spec.iter().flat_map(|s| s.volumes.iter().flatten());
        let on_disk: Vec<&str> = volumes
            .filter(|v| v.empty_dir.as_ref().is_some_and(|d| d.medium.is_none()))
            .map(|v| v.name.as_str())
            .collect();
        assert_eq!(
            annotation(pod, "safe-to-evict-local-volumes"),
            Some(on_disk.join(","))
        );
    }
}
