//! Computes the `Available` and `Durable` conditions of a store. It is available if it accepts
//! writes, and durable if commits are replicated to enough synchronous standbys. The operator
//! reports both even while reconciliation is on hold.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use crate::common::full_volumes::{full_instances, full_volumes_message};
use crate::common::pods::{awaits_first_readiness, is_pod_ready};
use crate::store::build::{DRAIN_ADVICE, commits_need_all_instances, is_in_node_maintenance};
use crate::store::primary::instance_name;
use crate::store::recorded_status::instance_status;
use crate::store::remote_clusters;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::privacy_data_store::InstanceRole;
use domicile_api::{PrivacyDataStore, labels};
use domicile_rules::residency::NodeFacts;

/// The inputs that explain whether a store is available and durable.
#[derive(Clone, Copy)]
pub struct AvailabilityInput<'a> {
    pub store: &'a PrivacyDataStore,
    pub pods: &'a [Pod],
    pub nodes: &'a [NodeFacts],
    pub draining_nodes: &'a BTreeSet<String>,
    /// Whether the operator is adding a standby so that a node can be drained.
    pub adding_temporary_standby: bool,
}

impl AvailabilityInput<'_> {
    /// Returns whether the instance claims to be ready although its pod no longer is.
    pub(super) fn has_stale_report(&self, name: &str) -> bool {
        let pod = self.pods.iter().find(|pod| pod.name_any() == name);
        !is_pod_ready(pod)
            && !pod.is_some_and(|pod| self.awaits_first_probe(pod))
            && instance_status(self.store, name).is_some_and(|e| e.ready == Some(true))
    }

    /// Returns whether the kubelet may not have noticed yet that a new pod is ready.
    pub(super) fn awaits_first_probe(&self, pod: &Pod) -> bool {
        awaits_first_readiness(pod) && !self.is_on_lost_node(pod)
    }

    /// Returns whether the pod's node is unusable for another reason than a drain.
    pub(super) fn is_on_lost_node(&self, pod: &Pod) -> bool {
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_ref());
        self.nodes
            .iter()
            .any(|n| Some(&n.name) == node && !n.usable && !self.draining_nodes.contains(&n.name))
    }
}

/// Returns the `Available` condition: whether the store accepts writes.
pub(crate) fn available_condition(
    store: &PrivacyDataStore,
    pods: &[Pod],
    primary: Option<&str>,
) -> ConditionDraft {
    let condition = serving_condition(store, pods, primary);
    let (Some(primary), Some(full_volumes)) = (primary, full_volumes_message(store)) else {
        return condition;
    };
    let effect = match condition.reason {
        reasons::NO_PRIMARY => return condition,
        _ if full_instances(store).contains(&primary) => {
            format!("writes fail on primary {primary}")
        }
        reasons::STANDBYS_MISSING => condition.message,
        _ => return condition,
    };
    let message = format!("{effect}; {full_volumes}");
    ConditionDraft::new(conditions::AVAILABLE, false, reasons::VOLUME_FULL, message)
}

/// Returns the `Available` condition of a store whose volumes have free space.
fn serving_condition(
    store: &PrivacyDataStore,
    pods: &[Pod],
    primary: Option<&str>,
) -> ConditionDraft {
    let Some(primary) = primary else {
        return ConditionDraft::new(
            conditions::AVAILABLE,
            false,
            reasons::NO_PRIMARY,
            "the store has no primary yet",
        );
    };
    if remote_clusters::is_remote(store, primary) {
        return remote_primary_condition(store, primary);
    }
    let pod = pods.iter().find(|p| p.name_any() == primary);
    let mut entries = store.status.iter().flat_map(|s| &s.instances);
    let primary_status =
        entries.find(|e| e.name == primary && e.role == Some(InstanceRole::Primary));
    let is_serving = primary_status.is_some_and(|e| e.ready == Some(true));
    if is_serving && is_pod_ready(pod) && !primary_lacks_quorum(store) {
        if primary_status.is_some_and(|e| e.commits_wait == Some(true)) {
            return ConditionDraft::new(
                conditions::AVAILABLE,
                false,
                reasons::STANDBYS_MISSING,
                format!(
                    "commits are blocked on primary {primary}: too few standbys are streaming from it"
                ),
            );
        }
        ConditionDraft::new(
            conditions::AVAILABLE,
            true,
            reasons::AS_SPECIFIED,
            format!("primary {primary} accepts writes"),
        )
    } else {
        let mut message = format!("primary {primary} is not available");
        // The instances elect the next primary, and their messages explain what prevents that.
        let entries = store.status.iter().flat_map(|s| &s.instances);
        let mut instance_messages: Vec<String> = entries
            .filter(|e| e.ready != Some(true))
            .filter_map(|e| Some((e, e.message.as_deref().filter(|m| !m.is_empty())?)))
            .map(|(e, m)| format!("{}: {m}", e.name))
            .collect();
        instance_messages.sort();
        for instance_message in instance_messages {
            message.push_str("; ");
            message.push_str(&instance_message);
        }
        ConditionDraft::new(conditions::AVAILABLE, false, reasons::NO_PRIMARY, message)
    }
}

/// Returns the `Available` condition for a primary in another Kubernetes cluster, based on what the
/// local instances last received from it.
fn remote_primary_condition(store: &PrivacyDataStore, primary: &str) -> ConditionDraft {
    let primary_status = remote_clusters::remote_status(store, primary);
    let serving =
        primary_status.filter(|e| e.role == Some(InstanceRole::Primary) && e.ready == Some(true));
    let (is_available, reason, message) = match serving {
        Some(e) if e.commits_wait == Some(true) => (
            false,
            reasons::STANDBYS_MISSING,
            format!(
                "commits are blocked on primary {primary} in another Kubernetes cluster: too few standbys are streaming from it"
            ),
        ),
        Some(_) => (
            true,
            reasons::AS_SPECIFIED,
            format!("primary {primary} in another Kubernetes cluster accepts writes"),
        ),
        None => (
            false,
            reasons::NO_PRIMARY,
            format!(
                "primary {primary} in another Kubernetes cluster is not available, or is unreachable from this cluster"
            ),
        ),
    };
    ConditionDraft::new(conditions::AVAILABLE, is_available, reason, message)
}

/// Returns whether at least half of the voters report no primary, so that no primary can have a
/// quorum.
///
/// A partitioned primary cannot update its own status entry, which therefore still shows it as
/// ready.
fn primary_lacks_quorum(store: &PrivacyDataStore) -> bool {
    let status = store.status.as_ref();
    let Some(configuration) = status.and_then(|s| s.configuration.as_ref()) else {
        return false;
    };
    let entries = || status.into_iter().flat_map(|s| &s.instances);
    let reports_no_primary = |voter: &&String| {
        entries().any(|e| e.name == instance_name(voter) && e.no_primary == Some(true))
    };
    let without_primary = configuration
        .voters
        .iter()
        .filter(reports_no_primary)
        .count();
    without_primary > 0 && without_primary * 2 >= configuration.voters.len()
}

/// Returns the `Durable` condition: whether a commit survives the loss of an instance.
pub(crate) fn durable_condition(
    input: &AvailabilityInput<'_>,
    primary: Option<&str>,
) -> ConditionDraft {
    let AvailabilityInput { store, pods, .. } = *input;
    let primary_status = primary.and_then(|p| {
        store
            .status
            .iter()
            .flat_map(|s| &s.instances)
            .find(|e| e.name == p)
    });
    let primary_pod_ready =
        primary.is_some_and(|p| is_pod_ready(pods.iter().find(|pod| pod.name_any() == p)));
    let remote = primary
        .and_then(|p| remote_clusters::remote_status(store, p))
        .filter(|e| e.ready == Some(true))
        .and_then(|e| e.durable);
    match primary_status
        .and_then(|e| e.durable)
        .filter(|_| primary_pod_ready)
        .or(remote)
    {
        Some(true) => {
            let mut message =
                "commits are acknowledged only after enough synchronous standbys have flushed their WAL".to_owned();
            if let Some(note) = eviction_message(input) {
                message.push_str("; ");
                message.push_str(&note);
            }
            ConditionDraft::new(conditions::DURABLE, true, reasons::AS_SPECIFIED, message)
        }
        Some(false) => ConditionDraft::new(
            conditions::DURABLE,
            false,
            reasons::STANDBYS_MISSING,
            if store.spec.instances_everywhere() < 2 {
                "the store has only one instance, so commits are not replicated and do not survive the loss of its volume"
            } else {
                "too few standbys are streaming from the primary"
            },
        ),
        None => ConditionDraft::new(
            conditions::DURABLE,
            false,
            reasons::NO_PRIMARY,
            "no primary is available",
        ),
    }
}

/// Explains why an instance on a draining or unusable node cannot be evicted yet, or warns that an
/// eviction would block commits or endanger the quorum.
fn eviction_message(input: &AvailabilityInput<'_>) -> Option<String> {
    let AvailabilityInput {
        store, pods, nodes, ..
    } = *input;
    if input.adding_temporary_standby {
        return Some(
            "the operator is adding a temporary standby so that a node can be drained".to_owned(),
        );
    }
    if is_in_node_maintenance(store) {
        return node_maintenance_warning(store);
    }
    if !commits_need_all_instances(store) {
        return None;
    }
    let on_unusable_node = |pod: &Pod| {
        let node = pod.spec.as_ref()?.node_name.as_deref()?;
        let found = nodes.iter().find(|n| n.name == node)?;
        (!found.usable || input.draining_nodes.contains(node))
            .then(|| (pod.name_any(), node.to_owned()))
    };
    let (name, node) = pods.iter().find_map(on_unusable_node)?;
    Some(format!(
        "{name} cannot be evicted from node {node}, because that would block commits: to drain the node, {DRAIN_ADVICE}"
    ))
}

/// Describes the evictions that the node maintenance annotation allows, if it has an effect.
fn node_maintenance_warning(store: &PrivacyDataStore) -> Option<String> {
    let mut risks = Vec::new();
    if commits_need_all_instances(store) {
        risks.push(
            "evicting one of the two instances, which blocks commits until that instance is back",
        );
    }
    if store.spec.is_multi_cluster() {
        risks.push(
            "evictions outside this cluster's turn, which can cost the store its quorum: set it in only one cluster at a time",
        );
    }
    (!risks.is_empty()).then(|| {
        format!(
            "the annotation {} allows {}",
            labels::NODE_MAINTENANCE,
            risks.join(", and ")
        )
    })
}
