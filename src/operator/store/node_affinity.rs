//! Builds the scheduling affinity that keeps each PostgreSQL pod of a `PrivacyDataStore` in its
//! assigned `Region`.
//!
//! A node must have the labels that the Region requires. It must also have the *verified region
//! label*, which the operator sets once it has determined the node's Region. If the required labels
//! alone identify the Region, the verified label may be absent. It may never name another Region.
//!
//! With `--without-node-labels`, the affinity never names the verified label. A Region that its
//! required labels do not identify then gets an affinity that matches no node.

use kube::ResourceExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::common::manifests::hash;
use crate::common::settings::Settings;
use domicile_api::{PrivacyDataStore, Region, labels};
use domicile_rules::placement::SlotAssignment;
use domicile_rules::residency::is_identified_by_labels;

/// The labels that a Region requires of its nodes, in addition to the verified region label.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeRequirements {
    /// The required labels. They are part of the affinity so that a stale verified region label
    /// cannot attract pods.
    pub labels: BTreeMap<String, String>,
    /// The label values that exclude a node from the Region.
    pub excluded_labels: BTreeMap<String, Vec<String>>,
    /// Whether the labels alone identify the Region, so that nodes without a verified region label
    /// also qualify. Autoscalers add nodes only for labels that they know, and some clusters do not
    /// allow labeling nodes.
    pub labels_suffice: bool,
    /// Whether the affinity must not name the verified region label.
    pub omit_verified_label: bool,
}

impl NodeRequirements {
    /// Returns the requirements of the named Region, or empty requirements if it does not exist.
    #[must_use]
    pub fn for_region(regions: &[Arc<Region>], region: &str, settings: &Settings) -> Self {
        let all_regions = || regions.iter().map(AsRef::as_ref);
        let found = all_regions().find(|r: &&Region| r.name_any() == region);
        let empty = Self {
            omit_verified_label: settings.without_node_labels,
            ..Self::default()
        };
        found.map_or(empty, |found| Self {
            labels: found.spec.nodes.labels.clone(),
            excluded_labels: found.spec.nodes.except_labels.clone(),
            labels_suffice: is_identified_by_labels(found, all_regions()),
            omit_verified_label: settings.without_node_labels,
        })
    }

    /// Returns a hash of the node selector terms for the region.
    #[must_use]
    pub fn hash(&self, region: &str) -> String {
        hash(&json!(self.selector_terms(region, &[])))
    }

    /// Returns the alternative node selector terms. Each term also includes the `extra`
    /// expressions.
    #[must_use]
    pub fn selector_terms(&self, region: &str, extra: &[Value]) -> Vec<Value> {
        let required = self
            .labels
            .iter()
            .map(|(key, value)| label_equals(key, value));
        let excluded = self.excluded_labels.iter();
        let excluded = excluded
            .map(|(key, values)| json!({ "key": key, "operator": "NotIn", "values": values }));
        let required: Vec<Value> = required
            .chain(excluded)
            .chain(extra.iter().cloned())
            .collect();
        if self.omit_verified_label {
            if self.labels_suffice {
                return vec![json!({ "matchExpressions": required })];
            }
            // The labels alone could select a node outside the Region. A contradiction is used
            // instead of an empty term, which Karpenter treats as matching every node.
            let contradiction = ["Exists", "DoesNotExist"].map(
                |operator| json!({ "key": labels::NODE_TOPOLOGY_REGION, "operator": operator }),
            );
            return vec![json!({ "matchExpressions": contradiction })];
        }
        let term_with = |first: Value| {
            let expressions: Vec<Value> = std::iter::once(first).chain(required.clone()).collect();
            json!({ "matchExpressions": expressions })
        };
        let mut terms = vec![term_with(label_equals(labels::NODE_REGION, region))];
        if self.labels_suffice {
            let unlabeled = json!({ "key": labels::NODE_REGION, "operator": "DoesNotExist" });
            terms.push(term_with(unlabeled));
        }
        terms
    }
}

fn label_equals(key: &str, value: &str) -> Value {
    json!({ "key": key, "operator": "In", "values": [value] })
}

/// Builds the affinity of an instance's pod.
///
/// The region is always required. The zone is required only until the PVC is bound, because the
/// volume then determines the location and zone names can change.
pub(super) fn pod_affinity(
    store: &PrivacyDataStore,
    placement: &SlotAssignment,
    pvc_bound: bool,
    requirements: &NodeRequirements,
) -> Value {
    let zone = Some(&placement.zone).filter(|z| !z.is_empty());
    let zone = zone.map(|z| label_equals(labels::NODE_ZONE, z));
    let extra = zone.as_slice();
    let terms = requirements.selector_terms(&placement.region, if pvc_bound { &[] } else { extra });
    let mut node_affinity = json!({
        "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms },
    });
    if let Some(zone) = zone.filter(|_| pvc_bound) {
        node_affinity["preferredDuringSchedulingIgnoredDuringExecution"] =
            json!([{ "weight": 100, "preference": { "matchExpressions": [zone] } }]);
    }
    json!({
        "nodeAffinity": node_affinity,
        "podAntiAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [{
            "weight": 100,
            "podAffinityTerm": {
                "topologyKey": labels::NODE_HOSTNAME,
                "labelSelector": { "matchLabels": { labels::STORE: store.name_any() } },
            },
        }] },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Some clouds rename a machine's zone after a restart.
    #[test]
    fn zone_is_required_until_pvc_is_bound_then_preferred() {
        let store: PrivacyDataStore = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
        }))
        .unwrap();
        let placement = SlotAssignment {
            slot: 1,
            region: "west".into(),
            zone: "a".into(),
        };
        let constrains_zone = |pvc_bound: bool, field: &str| {
            let built = pod_affinity(&store, &placement, pvc_bound, &NodeRequirements::default());
            built["nodeAffinity"][field]
                .to_string()
                .contains(labels::NODE_ZONE)
        };
        let (required, preferred) = (
            "requiredDuringSchedulingIgnoredDuringExecution",
            "preferredDuringSchedulingIgnoredDuringExecution",
        );
        assert!(constrains_zone(false, required) && !constrains_zone(false, preferred));
        assert!(!constrains_zone(true, required) && constrains_zone(true, preferred));
    }
}
