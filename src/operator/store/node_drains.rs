//! Detects which nodes of a store are being drained, or are waiting to be.
//!
//! The PodDisruptionBudget (PDB) of some stores allows no eviction until the operator has detected
//! a drain. `kubectl drain` and managed node upgrades cordon the node, whereas node autoscalers
//! taint or delete it. Karpenter does not even taint a drifted (outdated) node while a PDB blocks
//! an eviction from it, so the operator also reads the node's NodeClaim.
//!
//! NodeClaims are watched only once a node names one as its owner. A cluster without Karpenter
//! therefore gets no requests for this kind.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind};

use super::build::needs_drain_notice;
use super::observed_state::Workload;
use crate::common::context::format_error;
use crate::common::owned_objects::is_forbidden;
use crate::common::reader::Reader;
use domicile_api::{PrivacyDataStore, labels};
use domicile_rules::residency::NodeFacts;

/// The taints that Karpenter and Cluster Autoscaler set on a node before they drain it.
const DRAIN_TAINTS: [&str; 2] = ["karpenter.sh/disrupted", "ToBeDeletedByClusterAutoscaler"];
const KARPENTER_GROUP: &str = "karpenter.sh";
const NODE_CLAIM_KIND: &str = "NodeClaim";
const NODE_POOL_LABEL: &str = "karpenter.sh/nodepool";
/// On a node, `"true"` stops Karpenter from replacing it because of drift.
const DO_NOT_DISRUPT_ANNOTATION: &str = "karpenter.sh/do-not-disrupt";

/// Returns the names of those `nodes` that run a pod of the store and are being drained, or are
/// waiting for the store's PDB to allow that.
pub async fn find_draining_nodes(
    reader: Reader<'_>,
    store: &PrivacyDataStore,
    workload: &Workload,
    nodes: &[Arc<Node>],
) -> BTreeSet<String> {
    let mut draining = BTreeSet::new();
    for node in nodes {
        let name = node.name_any();
        if !workload.runs_on(&name) {
            continue;
        }
        if is_being_drained(node)
            || (needs_drain_notice(store) && is_drifted(reader, node, workload).await)
        {
            draining.insert(name);
        }
    }
    draining
}

/// Returns whether Karpenter manages the node, and can therefore add another one for a pending pod.
#[must_use]
pub fn is_karpenter_node(node: &NodeFacts) -> bool {
    node.labels.contains_key(NODE_POOL_LABEL)
}

fn is_being_drained(node: &Node) -> bool {
    let spec = node.spec.as_ref();
    let mut taints = spec.into_iter().flat_map(|s| s.taints.iter().flatten());
    node.metadata.deletion_timestamp.is_some()
        || spec.is_some_and(|s| s.unschedulable == Some(true))
        || taints.any(|taint| DRAIN_TAINTS.contains(&taint.key.as_str()))
}

/// Returns whether Karpenter is waiting to replace the node because it has drifted.
///
/// A failure to read the NodeClaim does not fail the reconciliation, which also enforces residency.
async fn is_drifted(reader: Reader<'_>, node: &Node, workload: &Workload) -> bool {
    let Some(name) = replaceable_node_claim(node) else {
        return false;
    };
    let kind = GroupVersionKind::gvk(KARPENTER_GROUP, "v1", NODE_CLAIM_KIND);
    let resource = ApiResource::from_gvk(&kind);
    if !reader.is_live() {
        reader
            .ctx
            .caches
            .objects
            .watch_all(&reader.ctx.client, &resource);
    }
    match reader
        .get("get the Karpenter NodeClaim", &resource, name)
        .await
    {
        Ok(claim) => claim.as_ref().is_some_and(has_drifted_condition),
        Err(error) => {
            tracing::warn!(
                node = node.name_any(),
                error = format_error(&error),
                "failed to check whether Karpenter is waiting to replace a node"
            );
            // A transient failure must not discard a temporary standby that has been cloned.
            let mut pvcs = workload.pvcs.iter();
            !is_forbidden(&error) && pvcs.any(|pvc| pvc.annotations().contains_key(labels::SPARE))
        }
    }
}

/// Returns the name of the node's NodeClaim, unless the node is exempt from replacement.
fn replaceable_node_claim(node: &Node) -> Option<&str> {
    let exemption = node.annotations().get(DO_NOT_DISRUPT_ANNOTATION);
    if exemption.is_some_and(|value| value == "true") {
        return None;
    }
    let claim = node.owner_references().iter().find(|owner| {
        owner.kind == NODE_CLAIM_KIND
            && owner.api_version.split('/').next() == Some(KARPENTER_GROUP)
    })?;
    Some(&claim.name)
}

fn has_drifted_condition(claim: &DynamicObject) -> bool {
    let conditions = claim.data["status"]["conditions"].as_array();
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|c| c["type"] == "Drifted" && c["status"] == "True")
}
