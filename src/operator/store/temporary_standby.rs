//! Adds a temporary standby to a store so that a node can be drained.
//!
//! In a two-instance store with `Required` durability, each commit needs both instances, so neither
//! can be evicted. The operator therefore creates a third instance and marks its PVC with
//! `domicile.dev/spare`. The PodDisruptionBudget then allows the eviction. The surplus PVC is
//! deleted afterward.
//!
//! A large volume would take hours to clone, so the user must add the instance in that case.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;

use super::build::{commits_need_all_instances, is_in_node_maintenance};
use super::instances::Instance;
use super::node_drains::is_karpenter_node;
use super::observed_state::{NodeTopology, Workload};
use super::pod::instance_pods;
use super::pvc::parse_quantity;
use super::recorded_status::{instance_status, is_initialized};
use super::step::Step;
use super::storage::largest_size;
use crate::common::pods::is_pod_ready;
use domicile_api::{PrivacyDataStore, labels};
use domicile_rules::residency::NodeFacts;

/// The largest volume for which a temporary standby is created automatically.
const MAX_VOLUME_SIZE: &str = "100Gi";

/// Returns the store with one more instance in its spec, if a node drain calls for a temporary
/// standby.
#[must_use]
pub fn with_temporary_standby(
    store: &PrivacyDataStore,
    workload: &Workload,
    topology: &NodeTopology,
) -> Option<PrivacyDataStore> {
    let region = region_needing_standby(store, workload, topology)?;
    let mut extended = store.clone();
    let mut placement = extended.spec.placement_mut().iter_mut();
    placement.find(|p| p.region == region)?.instances += 1;
    Some(extended)
}

/// Returns the region that needs a temporary standby: that of a ready instance on a draining node.
/// The region must have a free node for the standby, unless the standby already exists or Karpenter
/// can add a node.
fn region_needing_standby(
    store: &PrivacyDataStore,
    workload: &Workload,
    topology: &NodeTopology,
) -> Option<String> {
    let is_small_enough = || {
        largest_size(store, &workload.pvcs)
            .is_some_and(|size| parse_quantity(size) <= parse_quantity(MAX_VOLUME_SIZE))
    };
    if topology.draining_nodes.is_empty()
        || is_in_node_maintenance(store)
        || !commits_need_all_instances(store)
        || !is_initialized(store)
        || !is_small_enough()
    {
        return None;
    }
    let is_on_draining_node = |pod: &&Pod| {
        let node = pod.spec.as_ref().and_then(|s| s.node_name.as_ref());
        is_pod_ready(Some(pod)) && node.is_some_and(|node| topology.draining_nodes.contains(node))
    };
    // A temporary standby on a draining node is no reason to keep that standby, unless it has
    // become the primary.
    let primary = store.status.as_ref().and_then(|s| s.primary.as_ref());
    let mut draining_pods = workload.pods.iter().filter(is_on_draining_node);
    let pvc = draining_pods.find_map(|pod| {
        let name = pod.name_any();
        let pvc = workload.pvcs.iter().find(|c| c.name_any() == name)?;
        (!pvc.annotations().contains_key(labels::SPARE) || primary == Some(&name)).then_some(pvc)
    })?;
    let region = pvc.labels().get(labels::REGION)?;
    let is_candidate = |node: &NodeFacts| {
        node.usable
            && !workload.runs_on(&node.name)
            && topology.locate(node).region() == Some(region)
    };
    let desired = usize::try_from(store.spec.instances()).unwrap_or(usize::MAX);
    let standby_exists = instance_pods(store, &workload.pods).count() > desired;
    let has_node = can_add_node(topology) || topology.nodes.iter().any(is_candidate);
    (standby_exists || has_node).then(|| region.clone())
}

/// Returns whether Karpenter manages a draining node. Karpenter keeps no free nodes, and adds one
/// only for a pod that is pending.
pub(super) fn can_add_node(topology: &NodeTopology) -> bool {
    let mut nodes = topology.nodes.iter();
    nodes.any(|node| topology.draining_nodes.contains(&node.name) && is_karpenter_node(node))
}

/// Returns whether a removed instance's PVC is deleted even under the `Retain` policy. This applies
/// to the PVC of a temporary standby, and to that of an instance that is removed in the standby's
/// place.
pub(super) fn is_pvc_disposable(
    store: &PrivacyDataStore,
    pvcs: &[PersistentVolumeClaim],
    name: &str,
) -> bool {
    let is_temporary = |name: Option<&str>| {
        pvcs.iter().any(|c| {
            c.annotations().contains_key(labels::SPARE)
                && name.is_none_or(|name| c.name_any() == name)
        })
    };
    // Either the temporary standby itself or, if that has become the primary, the instance that is
    // removed in its place. PVCs retained earlier have no status entry and are kept.
    is_temporary(Some(name)) || (is_temporary(None) && instance_status(store, name).is_some())
}

/// Plans the removal of the annotation `domicile.dev/spare` from the PVC of a temporary standby
/// that has become a regular instance. Must not be called while a temporary standby is needed.
pub(super) fn make_pvcs_permanent(
    store: &PrivacyDataStore,
    pods: &[Pod],
    instances: &[Instance<'_>],
    steps: &mut Vec<Step>,
) {
    let is_placed = |name: &str| instances.iter().any(|i| i.name == name);
    if !instance_pods(store, pods).all(|p| is_placed(&p.name_any())) {
        return;
    }
    let temporary = instances
        .iter()
        .filter_map(|i| i.pvc)
        .filter(|c| c.annotations().contains_key(labels::SPARE));
    steps.extend(temporary.map(|c| Step::MakePvcPermanent {
        name: c.name_any(),
        uid: c.uid().unwrap_or_default(),
    }));
}
