//! Builds the scheduling affinity of instance pods.
//!
//! A pod may run only on a node whose location signals all agree with the instance's region.

use kube::ResourceExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::common::object_parts::hash;
use domicile_api::{PrivacyDataStore, Region, labels};
use domicile_rules::placement::Placed;
use domicile_rules::residency::told_by_labels;

/// The labels that a Region requires of its nodes, in addition to the verified region label.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Witnesses {
    /// The required labels. They are part of the affinity so that a stale verified region label
    /// cannot attract pods.
    pub labels: BTreeMap<String, String>,
    /// The label values that exclude a node from the Region.
    pub except: BTreeMap<String, Vec<String>>,
    /// Whether the labels alone identify the Region, so that nodes without a verified region label
    /// also qualify. Autoscalers add nodes only for labels that they know, and some clusters do not
    /// allow labeling nodes.
    pub suffice: bool,
}

impl Witnesses {
    /// Returns the requirements of the named Region, or empty requirements if it does not exist.
    #[must_use]
    pub fn of(regions: &[Arc<Region>], region: &str) -> Self {
        let all = || regions.iter().map(AsRef::as_ref);
        let found = all().find(|r: &&Region| r.name_any() == region);
        found.map_or_else(Self::default, |found| Self {
            labels: found.spec.nodes.labels.clone(),
            except: found.spec.nodes.except_labels.clone(),
            suffice: told_by_labels(found, all()),
        })
    }

    /// Returns a hash of the node selector terms for the region.
    #[must_use]
    pub fn hash(&self, region: &str) -> String {
        hash(&json!(self.terms(region, &[])))
    }

    /// Returns the alternative node selector terms. Each term also includes the `extra`
    /// expressions.
    #[must_use]
    pub fn terms(&self, region: &str, beside: &[Value]) -> Vec<Value> {
        let shown = self.labels.iter().map(|(key, value)| one_of(key, value));
        let except = self.except.iter();
        let except = except
            .map(|(key, values)| json!({ "key": key, "operator": "NotIn", "values": values }));
        let shown: Vec<Value> = shown.chain(except).chain(beside.iter().cloned()).collect();
        let with = |first: Value| {
            let all: Vec<Value> = std::iter::once(first).chain(shown.clone()).collect();
            json!({ "matchExpressions": all })
        };
        let mut terms = vec![with(one_of(labels::NODE_REGION, region))];
        if self.suffice {
            let unstamped = json!({ "key": labels::NODE_REGION, "operator": "DoesNotExist" });
            terms.push(with(unstamped));
        }
        terms
    }
}

fn one_of(key: &str, value: &str) -> Value {
    json!({ "key": key, "operator": "In", "values": [value] })
}

/// Builds the affinity of an instance's pod.
///
/// The region is always required. The zone is required only until the PVC is bound, because the
/// volume then determines the location and zone names can change.
pub(super) fn affinity(
    store: &PrivacyDataStore,
    place: &Placed,
    bound: bool,
    witnesses: &Witnesses,
) -> Value {
    let zone = Some(&place.zone).filter(|z| !z.is_empty());
    let zone = zone.map(|z| one_of(labels::NODE_ZONE, z));
    let beside = zone.as_slice();
    let terms = witnesses.terms(&place.region, if bound { &[] } else { beside });
    let mut nodes = json!({
        "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms },
    });
    if let Some(zone) = zone.filter(|_| bound) {
        nodes["preferredDuringSchedulingIgnoredDuringExecution"] =
            json!([{ "weight": 100, "preference": { "matchExpressions": [zone] } }]);
    }
    json!({
        "nodeAffinity": nodes,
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
    fn a_zone_is_required_until_there_is_a_volume_and_preferred_from_then_on() {
        let store: PrivacyDataStore = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s" },
            "spec": { "residencyPolicyRef": { "name": "p" }, "placement": [], "storage": { "size": "1Gi" } },
        }))
        .unwrap();
        let place = Placed {
            slot: 1,
            region: "west".into(),
            zone: "a".into(),
        };
        let asked = |bound: bool, how: &str| {
            let all = affinity(&store, &place, bound, &Witnesses::default());
            all["nodeAffinity"][how]
                .to_string()
                .contains(labels::NODE_ZONE)
        };
        let (must, may) = (
            "requiredDuringSchedulingIgnoredDuringExecution",
            "preferredDuringSchedulingIgnoredDuringExecution",
        );
        assert!(asked(false, must) && !asked(false, may));
        assert!(!asked(true, must) && asked(true, may));
    }
}
