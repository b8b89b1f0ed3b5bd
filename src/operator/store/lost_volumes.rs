//! Detects the volumes of a store whose node or PersistentVolume no longer exists, and plans to
//! re-clone their instances from the primary.
//!
//! An unreachable volume may still be the last good copy. The primary's volume is therefore never
//! deleted. A standby's volume is deleted only if the remaining instances hold every commit.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use serde_json::json;

use super::instances::Instance;
use super::pod::is_unscheduled;
use super::primary::Leader;
use super::pvc::{is_bound, is_pvc_terminating};
use super::recorded_status::instance_status;
use super::step::{ObjectKind, Step};
use crate::common::manifests::hash;
use crate::common::pods::is_pod_ready;
use crate::common::selectors;
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::reasons;
use domicile_api::privacy_data_store::{InstanceElsewhere, InstanceRole};
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::violations::NodeAffinityTerms;

/// How long a pod must be unscheduled before its volume counts as lost. The wait keeps a PVC from
/// being deleted when its node only re-registers or its volume appears late.
const LOST_VOLUME_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// The location and identity of a PersistentVolume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeInfo {
    /// Whether the PersistentVolume no longer exists.
    pub missing: bool,
    /// A hash that identifies the underlying disk in its storage system.
    pub disk_id: Option<String>,
    /// The nodes that the volume is tied to, as (label, value). An empty label stands for the node
    /// name. The list is empty if the volume is not tied to individual nodes.
    pub nodes: Vec<(String, String)>,
    /// The volume's required node affinity, if it has one.
    pub affinity: Option<NodeAffinityTerms>,
    /// Whether the StorageClass is annotated as keeping volumes in the region of the node that they
    /// were provisioned for.
    pub stays_in_region: bool,
}

impl VolumeInfo {
    #[must_use]
    pub fn from_volume(volume: &PersistentVolume) -> Self {
        Self {
            affinity: node_affinity(volume),
            nodes: Self::pinned_nodes(volume),
            disk_id: disk_id(volume),
            ..Self::default()
        }
    }

    fn pinned_nodes(volume: &PersistentVolume) -> Vec<(String, String)> {
        let terms = volume
            .spec
            .as_ref()
            .and_then(|s| s.node_affinity.as_ref())
            .and_then(|a| a.required.as_ref())
            .map(|r| r.node_selector_terms.as_slice())
            .unwrap_or_default();
        let mut nodes = Vec::new();
        for term in terms {
            let names = term.match_fields.iter().flatten();
            let labels = term.match_expressions.iter().flatten();
            let node_requirement = names
                .filter(|f| f.key == "metadata.name")
                .map(|f| (String::new(), f))
                .chain(
                    labels
                        .filter(|e| is_node_identity_label(&e.key))
                        .map(|e| (e.key.clone(), e)),
                )
                .find(|(_, e)| e.operator == "In");
            let Some((key, expression)) = node_requirement else {
                // This term is not tied to a node, so other nodes may be able to reach the volume.
                return Vec::new();
            };
            let values = expression.values.iter().flatten();
            nodes.extend(values.map(|value| (key.clone(), value.clone())));
        }
        nodes
    }

    /// Returns whether the volume is missing or none of the nodes that it is tied to exists.
    fn is_lost(&self, nodes: &[NodeFacts]) -> bool {
        let node_exists = |(label, value): &(String, String)| {
            nodes.iter().any(|n| {
                if label.is_empty() {
                    n.name == *value
                } else {
                    n.labels.get(label) == Some(value)
                }
            })
        };
        // An empty node list means that the nodes are unknown, not that they are gone.
        self.missing
            || (!nodes.is_empty() && !self.nodes.is_empty() && !self.nodes.iter().any(node_exists))
    }
}

/// Returns a hash that distinguishes a disk from one that was restored from its snapshot.
fn disk_id(volume: &PersistentVolume) -> Option<String> {
    let spec = volume.spec.as_ref()?;
    let csi = spec
        .csi
        .as_ref()
        .map(|csi| json!([csi.driver, csi.volume_handle]));
    // For local and hostPath volumes, the directory name is unique to each volume.
    let dir = spec.local.as_ref().map(|local| &local.path);
    let dir = dir.or(spec.host_path.as_ref().map(|host| &host.path));
    let dir = dir.map(|path| json!([path, node_affinity(volume).map(|a| format!("{a:?}"))]));
    Some(hash(&csi.or(dir)?))
}

/// Returns the required node affinity of a volume.
fn node_affinity(volume: &PersistentVolume) -> Option<NodeAffinityTerms> {
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    affinity.required.as_ref().map(selectors::to_affinity)
}

/// Returns whether a label identifies a single node, as used by local volume provisioners. Zone
/// labels do not count: all nodes of a zone can disappear for a while and return with its volumes.
fn is_node_identity_label(label: &str) -> bool {
    ["/hostname", "/node", "/nodename"]
        .iter()
        .any(|suffix| label.ends_with(suffix))
}

fn is_unscheduled_too_long(pod: &Pod, now: Timestamp) -> bool {
    let since = pod.metadata.creation_timestamp.as_ref().map(|t| t.0);
    is_unscheduled(pod)
        && since.is_some_and(|since| now.duration_since(since) >= LOST_VOLUME_TIMEOUT)
}

/// Returns whether a bound PVC has lost its volume and its pod has been unscheduled for
/// `LOST_VOLUME_TIMEOUT`.
#[must_use]
pub fn is_volume_lost(
    volumes: &BTreeMap<String, VolumeInfo>,
    nodes: &[NodeFacts],
    pvc: &PersistentVolumeClaim,
    pod: Option<&Pod>,
    now: Timestamp,
) -> bool {
    let phase = pvc.status.as_ref().and_then(|s| s.phase.as_deref());
    let volume = volumes.get(&pvc.name_any());
    is_bound(pvc)
        && !is_pvc_terminating(pvc)
        && pod.is_some_and(|p| is_unscheduled_too_long(p, now))
        && (phase == Some("Lost") || volume.is_some_and(|v| v.is_lost(nodes)))
}

/// Plans the deletion of the PVC and pod of one standby with a lost volume, if the other instances
/// hold every commit.
pub fn replace_lost_volume(
    store: &PrivacyDataStore,
    volumes: &BTreeMap<String, VolumeInfo>,
    nodes: &[NodeFacts],
    instances: &[Instance<'_>],
    leader: Leader<'_>,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    let ready = |i: &&Instance<'_>| {
        is_pod_ready(i.pod)
            && instance_status(store, &i.name).is_some_and(|e| e.ready == Some(true))
    };
    let Some((instance, pvc, pod)) = instances.iter().find_map(|i| {
        let (pvc, pod) = (i.pvc?, i.pod?);
        (i.name != leader.name && is_volume_lost(volumes, nodes, pvc, i.pod, now))
            .then_some((i, pvc, pod))
    }) else {
        return;
    };
    let local_primary = instances
        .iter()
        .filter(ready)
        .find(|i| i.name == leader.name)
        .and_then(|i| instance_status(store, &i.name))
        .map(|e| (e.role, e.durable));
    let remote = || store.status.iter().flat_map(|s| &s.elsewhere);
    let ready_remote = || remote().filter(|e| e.ready == Some(true));
    let remote_primary = ready_remote()
        .find(|e| e.name == leader.name)
        .map(|e| (e.role, e.durable));
    let Some((Some(InstanceRole::Primary), durable)) = local_primary.or(remote_primary) else {
        return;
    };
    let others = || {
        instances
            .iter()
            .filter(|i| i.name != leader.name && i.name != instance.name)
    };
    // A commit waits for half of the instances. With two instances, the primary's copy must
    // suffice.
    let total = store.spec.instances_everywhere();
    let acks = usize::try_from(total / 2).unwrap_or(0).max(1);
    let is_standby = |e: &&InstanceElsewhere| e.name != leader.name;
    let needed = acks.min(others().count() + remote().filter(is_standby).count());
    let remaining = others().filter(ready).count() + ready_remote().filter(is_standby).count();
    let is_safe = remaining >= needed && (needed == 0 || durable == Some(true));
    if !is_safe {
        return;
    }
    steps.push(Step::EmitEvent {
        reason: reasons::VOLUME_LOST,
        warning: true,
        note: format!(
            "the volume of {} is lost because its node or PersistentVolume no longer exists: the operator deletes the PVC and \
             re-clones the instance from primary {}",
            instance.name, leader.name
        ),
    });
    steps.push(Step::Delete {
        object: ObjectKind::Pvc,
        name: pvc.name_any(),
        uid: pvc.uid().unwrap_or_default(),
    });
    steps.push(Step::delete_pod(pod));
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn volume(terms: &serde_json::Value) -> VolumeInfo {
        let volume =
            json!({ "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": terms } } } });
        VolumeInfo::from_volume(&serde_json::from_value(volume).unwrap())
    }

    fn node(name: &str) -> NodeFacts {
        NodeFacts {
            name: name.into(),
            labels: [("kubernetes.io/hostname".to_owned(), name.to_owned())].into(),
            ..NodeFacts::default()
        }
    }

    #[test]
    fn volume_is_lost_only_if_all_its_nodes_are_gone() {
        let pinned_by = |key: &str| json!([{ "matchExpressions": [{ "key": key, "operator": "In", "values": ["w1"] }] }]);
        let local = volume(&pinned_by("kubernetes.io/hostname"));
        assert!(local.is_lost(&[node("w2")]));
        assert!(!local.is_lost(&[node("w2"), node("w1")]));
        assert!(
            !local.is_lost(&[]),
            "an empty node list means that the nodes are unknown"
        );
        assert!(volume(&pinned_by("topology.topolvm.io/node")).is_lost(&[node("w1")]));
        assert!(!volume(&pinned_by("topology.kubernetes.io/zone")).is_lost(&[node("w2")]));
        assert!(!volume(&json!([])).is_lost(&[node("w2")]));
        let named = json!([{ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["w1"] }] }]);
        assert!(volume(&named).is_lost(&[node("w2")]));
        assert!(!volume(&named).is_lost(&[node("w1")]));
        let either = json!([
            { "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["w1"] }] },
            { "matchExpressions": [{ "key": "topology.kubernetes.io/zone", "operator": "In", "values": ["a"] }] },
        ]);
        assert!(!volume(&either).is_lost(&[node("w2")]));
    }
}
