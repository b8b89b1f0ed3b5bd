//! Tests stores in a cluster where the operator may neither set nor name the verified region label.

use std::sync::Arc;

use kube::ResourceExt;
use serde_json::json;

use super::super::child_kinds::ChildKind;
use super::super::node_affinity::NodeRequirements;
use super::world::{World, sample_world};
use crate::common::selectors;
use domicile_api::conditions::{READY, RESIDENT, STALLED};
use domicile_api::labels;
use domicile_rules::residency::violations::matching_nodes;

fn stop_labeling_nodes(world: &mut World) {
    world.settings.without_node_labels = true;
    world.observed.residency.without_node_labels = true;
    for node in world.observed.topology.nodes.iter_mut() {
        node.labels.remove(labels::NODE_REGION);
    }
}

#[test]
fn pods_stay_in_their_region_without_naming_the_verified_label() {
    let mut world = sample_world();
    stop_labeling_nodes(&mut world);
    world.settle();
    assert_eq!(world.condition(READY).0, "True");
    assert_eq!(world.condition(RESIDENT).0, "True");
    for pod in &world.observed.workload.pods {
        assert!(!json!(pod).to_string().contains(labels::NODE_REGION));
        let affinity = selectors::required_node_affinity(pod);
        for node in matching_nodes(&affinity, &world.observed.topology.nodes).unwrap() {
            assert_eq!(
                node.labels[labels::NODE_TOPOLOGY_REGION],
                pod.labels()[labels::REGION]
            );
        }
    }
    world.update_store(|s| {
        s.spec.pooler = serde_json::from_value(json!({ "image": "pgbouncer:1" })).ok();
    });
    world.settle();
    let key = (ChildKind::Deployment, "consumers-pooler".to_owned());
    let template = world.observed.children[&key].data["spec"]["template"].to_string();
    assert!(template.contains("us-west") && !template.contains(labels::NODE_REGION));
}

#[test]
fn changing_the_setting_replaces_no_instance() {
    let mut world = sample_world();
    world.settle();
    stop_labeling_nodes(&mut world);
    assert!(world.plan().steps.is_empty());
}

/// The scheduler cannot check a provider ID, so the Region's labels could select a node outside it.
#[test]
fn region_with_provider_id_stalls_store_and_matches_no_node() {
    let mut world = sample_world();
    stop_labeling_nodes(&mut world);
    for region in &mut world.observed.topology.regions {
        Arc::make_mut(region).spec.nodes.provider_id_prefix = Some("cloud://".into());
    }
    world.settle();
    assert!(world.observed.workload.pods.is_empty());
    let (status, _, message) = world.condition(STALLED);
    assert!(
        status == "True" && message.contains("remove its providerIDPrefix"),
        "{message}"
    );
    let topology = &world.observed.topology;
    for region in ["us-west", "missing"] {
        let terms = NodeRequirements::for_region(&topology.regions, region, &world.settings)
            .selector_terms(region, &[]);
        let selector = json!({ "nodeSelectorTerms": terms });
        assert!(!selector.to_string().contains(labels::NODE_REGION));
        let affinity = selectors::to_affinity(&serde_json::from_value(selector).unwrap());
        assert_eq!(matching_nodes(&affinity, &topology.nodes), Some(vec![]));
    }
}
