//! Detects volumes whose node or PersistentVolume no longer exists, and plans to re-clone their
//! instances from the primary.
//!
//! An unreachable volume may still be the last good copy. The primary's volume is therefore never
//! deleted, and another volume only if the remaining instances hold every commit.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use serde_json::json;

use super::instances::{Instance, bound};
use super::lifecycle::{delete_pod, ending};
use super::observe::Observed;
use super::primary::Leader;
use super::step::{Object, Step};
use crate::common::object_parts::hash;
use crate::common::pods::pod_ready;
use crate::common::selectors;
use domicile_api::conditions::reasons;
use domicile_api::privacy_data_store::{InstanceElsewhere, InstanceRole, InstanceStatus};
use domicile_rules::residency::NodeFacts;
use domicile_rules::residency::violations::Affinity;

/// How long a pod must be unscheduled before its volume counts as lost. A node that re-registers,
/// or a late volume, must not cost a copy of the data.
const PATIENCE: SignedDuration = SignedDuration::from_secs(60);

/// The location and identity of a PersistentVolume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeReach {
    /// Whether the PersistentVolume no longer exists.
    pub gone: bool,
    /// A hash that identifies the underlying disk in its storage system.
    pub disk: Option<String>,
    /// The nodes that the volume is tied to, as (label, value). An empty label stands for the node
    /// name. The list is empty if the volume is not tied to individual nodes.
    pub nodes: Vec<(String, String)>,
    /// The volume's required node affinity, if it has one.
    pub affinity: Option<Affinity>,
    /// Whether the StorageClass is annotated as keeping volumes in the region of the node that they
    /// were provisioned for.
    pub vouched: bool,
}

impl VolumeReach {
    #[must_use]
    pub fn of(volume: &PersistentVolume) -> Self {
        Self {
            affinity: affinity(volume),
            nodes: Self::nodes(volume),
            disk: disk(volume),
            ..Self::default()
        }
    }

    fn nodes(volume: &PersistentVolume) -> Vec<(String, String)> {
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
            let single = names
                .filter(|f| f.key == "metadata.name")
                .map(|f| (String::new(), f))
                .chain(
                    labels
                        .filter(|e| names_a_node(&e.key))
                        .map(|e| (e.key.clone(), e)),
                )
                .find(|(_, e)| e.operator == "In");
            let Some((key, expression)) = single else {
                // This term is not tied to a node, so other nodes may be able to reach the volume.
                return Vec::new();
            };
            let values = expression.values.iter().flatten();
            nodes.extend(values.map(|value| (key.clone(), value.clone())));
        }
        nodes
    }

    /// Returns whether the volume is missing or none of the nodes that it is tied to exists.
    fn lost(&self, nodes: &[NodeFacts]) -> bool {
        let there = |(label, value): &(String, String)| {
            nodes.iter().any(|n| {
                if label.is_empty() {
                    n.name == *value
                } else {
                    n.labels.get(label) == Some(value)
                }
            })
        };
        // An empty node list means that the nodes are unknown, not that they are gone.
        self.gone || (!nodes.is_empty() && !self.nodes.is_empty() && !self.nodes.iter().any(there))
    }
}

/// Returns a hash that distinguishes a disk from one that was restored from its snapshot.
fn disk(volume: &PersistentVolume) -> Option<String> {
    let spec = volume.spec.as_ref()?;
    let csi = spec
        .csi
        .as_ref()
        .map(|csi| json!([csi.driver, csi.volume_handle]));
    // For local and hostPath volumes, the directory name is unique to each volume.
    let folder = spec.local.as_ref().map(|local| &local.path);
    let folder = folder.or(spec.host_path.as_ref().map(|host| &host.path));
    let folder = folder.map(|path| json!([path, affinity(volume).map(|a| format!("{a:?}"))]));
    Some(hash(&csi.or(folder)?))
}

/// Returns the required node affinity of a volume.
fn affinity(volume: &PersistentVolume) -> Option<Affinity> {
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    affinity.required.as_ref().map(selectors::affinity)
}

/// Returns whether a label identifies a single node, as used by local volume provisioners. Zone
/// labels do not count: all nodes of a zone can disappear for a while and return with its volumes.
fn names_a_node(label: &str) -> bool {
    ["/hostname", "/node", "/nodename"]
        .iter()
        .any(|end| label.ends_with(end))
}

/// Returns whether a pod is waiting to be scheduled.
pub(super) fn unplaced(pod: &Pod) -> bool {
    let node = pod.spec.as_ref().and_then(|s| s.node_name.as_deref());
    pod.metadata.deletion_timestamp.is_none() && node.is_none_or(str::is_empty)
}

fn waits_for_long(pod: &Pod, now: Timestamp) -> bool {
    let since = pod.metadata.creation_timestamp.as_ref().map(|t| t.0);
    unplaced(pod) && since.is_some_and(|since| now.duration_since(since) >= PATIENCE)
}

/// Returns whether a bound PVC has lost its volume and its pod has been unscheduled for
/// [`LOST_VOLUME_TIMEOUT`].
#[must_use]
pub fn is_lost(
    observed: &Observed,
    claim: &PersistentVolumeClaim,
    pod: Option<&Pod>,
    now: Timestamp,
) -> bool {
    let phase = claim.status.as_ref().and_then(|s| s.phase.as_deref());
    let volume = observed.volumes.get(&claim.name_any());
    bound(claim)
        && !ending(claim)
        && pod.is_some_and(|p| waits_for_long(p, now))
        && (phase == Some("Lost") || volume.is_some_and(|v| v.lost(&observed.nodes)))
}

/// Plans the deletion of the PVC and pod of one standby with a lost volume, if the other instances
/// hold every commit.
pub fn replace(
    observed: &Observed,
    instances: &[Instance<'_>],
    leader: Leader<'_>,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    let entry = |name: &str| -> Option<&InstanceStatus> {
        let all = observed.store.status.as_ref()?;
        all.instances.iter().find(|e| e.name == name)
    };
    let ready = |i: &&Instance<'_>| {
        pod_ready(i.pod) && entry(&i.name).is_some_and(|e| e.ready == Some(true))
    };
    let Some((instance, claim, pod)) = instances.iter().find_map(|i| {
        let (claim, pod) = (i.claim?, i.pod?);
        (i.name != leader.name && is_lost(observed, claim, i.pod, now)).then_some((i, claim, pod))
    }) else {
        return;
    };
    let here = instances
        .iter()
        .filter(ready)
        .find(|i| i.name == leader.name);
    let here = here
        .and_then(|i| entry(&i.name))
        .map(|e| (e.role, e.durable));
    let elsewhere = || observed.store.status.iter().flat_map(|s| &s.elsewhere);
    let serving = || elsewhere().filter(|e| e.ready == Some(true));
    let there = serving()
        .find(|e| e.name == leader.name)
        .map(|e| (e.role, e.durable));
    let Some((Some(InstanceRole::Primary), durable)) = here.or(there) else {
        return;
    };
    let others = || {
        instances
            .iter()
            .filter(|i| i.name != leader.name && i.name != instance.name)
    };
    // A commit waits for half of the instances. With two instances, the primary's copy must
    // suffice.
    let all = observed.store.spec.instances_everywhere();
    let acks = usize::try_from(all / 2).unwrap_or(0).max(1);
    let is_other = |e: &&InstanceElsewhere| e.name != leader.name;
    let needed = acks.min(others().count() + elsewhere().filter(is_other).count());
    let left = others().filter(ready).count() + serving().filter(is_other).count();
    let carried = left >= needed && (needed == 0 || durable == Some(true));
    if !carried {
        return;
    }
    steps.push(Step::Tell {
        reason: reasons::VOLUME_LOST,
        warning: true,
        note: format!(
            "the volume of {} is lost because its node or PersistentVolume no longer exists: the operator deletes the PVC and \
             re-clones the instance from primary {}",
            instance.name, leader.name
        ),
    });
    steps.push(Step::Delete {
        object: Object::Claim,
        name: claim.name_any(),
        uid: claim.uid().unwrap_or_default(),
    });
    steps.push(delete_pod(pod));
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn volume(terms: &serde_json::Value) -> VolumeReach {
        let volume =
            json!({ "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": terms } } } });
        VolumeReach::of(&serde_json::from_value(volume).unwrap())
    }

    fn node(name: &str) -> NodeFacts {
        NodeFacts {
            name: name.into(),
            labels: [("kubernetes.io/hostname".to_owned(), name.to_owned())].into(),
            ..NodeFacts::default()
        }
    }

    #[test]
    fn only_a_volume_of_nodes_that_are_no_more_is_lost() {
        let on = |key: &str| json!([{ "matchExpressions": [{ "key": key, "operator": "In", "values": ["w1"] }] }]);
        let local = volume(&on("kubernetes.io/hostname"));
        assert!(local.lost(&[node("w2")]));
        assert!(!local.lost(&[node("w2"), node("w1")]));
        assert!(!local.lost(&[]), "an empty node list means that the nodes are unknown");
        assert!(volume(&on("topology.topolvm.io/node")).lost(&[node("w1")]));
        assert!(!volume(&on("topology.kubernetes.io/zone")).lost(&[node("w2")]));
        assert!(!volume(&json!([])).lost(&[node("w2")]));
        let named = json!([{ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["w1"] }] }]);
        assert!(volume(&named).lost(&[node("w2")]));
        assert!(!volume(&named).lost(&[node("w1")]));
        let either = json!([
            { "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["w1"] }] },
            { "matchExpressions": [{ "key": "topology.kubernetes.io/zone", "operator": "In", "values": ["a"] }] },
        ]);
        assert!(!volume(&either).lost(&[node("w2")]));
    }
}
