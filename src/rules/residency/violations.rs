//! Detects residency violations: running pods and existing volumes in a region that their
//! `ResidencyPolicy` does not permit. A node's location is the Region (a custom resource) that it
//! matches.
//!
//! These are the checks that the API server makes at admission, applied to data that is already
//! placed. Only a location that is certainly in a forbidden region is a violation. A node that is
//! missing, in no Region or in several is [`Compliance::Unknown`]. So is a volume that no node can
//! reach or whose affinity is unsupported. The operator stops no pod for an unknown location.

use super::{NodeFacts, RegionMatch, ResidencyPermissions, locate_node};
use domicile_api::residency_policy::Data;
use domicile_api::{Region, labels};

/// A node selector requirement.
///
/// The operator hashes the `Debug` output of this type to identify local volumes, so the type and
/// field names must not change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The label key, or an empty string for the node's name.
    pub key: String,
    /// The Kubernetes operator, such as `In` or `Exists`.
    pub operator: String,
    pub values: Vec<String>,
}

/// Node selector terms. A node matches if it meets all requirements of any one term.
pub type NodeAffinityTerms = Vec<Vec<Requirement>>;

impl Requirement {
    /// Returns whether `node` meets the requirement, or `None` if the operator is unsupported.
    #[must_use]
    pub fn matches_node(&self, node: &NodeFacts) -> Option<bool> {
        let value = if self.key.is_empty() {
            Some(&node.name)
        } else {
            node.labels.get(&self.key)
        };
        let listed = value.is_some_and(|v| self.values.contains(v));
        match self.operator.as_str() {
            "In" => Some(listed),
            "NotIn" => Some(!listed),
            "Exists" => Some(value.is_some()),
            "DoesNotExist" => Some(value.is_none()),
            _ => None,
        }
    }

    /// Formats the requirement as key, operator and values.
    #[must_use]
    pub fn describe(&self) -> String {
        let key = if self.key.is_empty() {
            "metadata.name"
        } else {
            &self.key
        };
        if self.values.is_empty() {
            format!("{key} {}", self.operator)
        } else {
            format!("{key} {} {}", self.operator, self.values.join(", "))
        }
    }
}

/// Returns the nodes that match `affinity`, or `None` if it uses an unsupported operator.
#[must_use]
pub fn matching_nodes<'a>(
    affinity: &NodeAffinityTerms,
    nodes: &'a [NodeFacts],
) -> Option<Vec<&'a NodeFacts>> {
    let mut matching = Vec::new();
    for node in nodes {
        let mut is_match = false;
        for term in affinity {
            let mut results = term.iter().map(|r| r.matches_node(node));
            // As in the scheduler, an empty term matches no node.
            is_match |= results.try_fold(!term.is_empty(), |all, result| Some(result? && all))?;
        }
        if is_match {
            matching.push(node);
        }
    }
    Some(matching)
}

/// Returns whether `node` still matches the node affinity of a pod that was scheduled onto it.
///
/// This identifies the cause of a violation. If the node still matches, the policy or a Region has
/// changed, and not the node.
///
/// The verified region label is ignored, because the operator derives that label from the Regions.
/// An affinity that requires only that label therefore always matches. This is correct: its Region
/// is defined by provider ID, and a node's provider ID never changes.
#[must_use]
pub fn still_matches_affinity(node: &NodeFacts, pod_affinity: &NodeAffinityTerms) -> bool {
    pod_affinity.iter().any(|term| {
        let mut requirements = term.iter().filter(|r| r.key != labels::NODE_REGION);
        requirements.all(|r| r.matches_node(node) == Some(true))
    })
}

/// Whether a pod or volume is in a permitted location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Compliance {
    /// The policy permits the location.
    Within,
    /// A violation. The message names the location and the denying policy.
    Outside(String),
    /// The location is uncertain. The message gives the reason.
    Unknown(String),
}

impl Compliance {
    /// Returns the message of a confirmed violation.
    #[must_use]
    pub fn into_violation(self) -> Option<String> {
        match self {
            Self::Outside(message) => Some(message),
            Self::Within | Self::Unknown(_) => None,
        }
    }
}

/// Checks pods and volumes against a policy, given all Regions and nodes of the cluster.
#[derive(Clone, Debug)]
pub struct ViolationFinder<'a> {
    pub permissions: &'a ResidencyPermissions,
    pub regions: Vec<&'a Region>,
    pub nodes: &'a [NodeFacts],
}

impl ViolationFinder<'_> {
    /// Checks whether `data` is permitted on the named node.
    #[must_use]
    pub fn check_node(&self, node: &str, data: Data) -> Compliance {
        match self.nodes.iter().find(|n| n.name == node) {
            Some(node) => self.evaluate_node(node, data),
            None => Compliance::Unknown(format!("node {node}, which was not found")),
        }
    }

    /// Applies [`still_matches_affinity`] to the named node. Returns `false` if the node is
    /// missing.
    #[must_use]
    pub fn is_node_unchanged(&self, node: &str, pod_affinity: &NodeAffinityTerms) -> bool {
        let node = self.nodes.iter().find(|n| n.name == node);
        node.is_some_and(|n| still_matches_affinity(n, pod_affinity))
    }

    /// Checks a volume by its node affinity. It is a violation only if every matching node is in a
    /// forbidden region, because a volume that is reachable from a permitted node can be used
    /// there.
    #[must_use]
    pub fn check_volume(&self, affinity: &NodeAffinityTerms, data: Data) -> Compliance {
        let Some(nodes) = matching_nodes(affinity, self.nodes) else {
            let message = "the volume's node affinity uses an unsupported operator";
            return Compliance::Unknown(message.to_owned());
        };
        let mut verdicts: Vec<Compliance> =
            nodes.iter().map(|n| self.evaluate_node(n, data)).collect();
        // The most lenient verdict applies.
        verdicts.sort_by_key(|v| match v {
            Compliance::Within => 0,
            Compliance::Unknown(_) => 1,
            Compliance::Outside(_) => 2,
        });
        let no_nodes =
            Compliance::Unknown("no node currently matches the volume's node affinity".to_owned());
        verdicts.into_iter().next().unwrap_or(no_nodes)
    }

    fn evaluate_node(&self, node: &NodeFacts, data: Data) -> Compliance {
        let name = &node.name;
        match locate_node(node, self.regions.iter().copied()) {
            RegionMatch::Unique(region) => match self.permissions.check(data, &region) {
                Ok(()) => Compliance::Within,
                Err(error) => Compliance::Outside(format!("node {name}: {error}")),
            },
            RegionMatch::Unmatched => {
                Compliance::Unknown(format!("node {name}, which matches no Region"))
            }
            RegionMatch::Ambiguous(regions) => Compliance::Unknown(format!(
                "node {name}, which matches more than one Region ({})",
                regions.join(", ")
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::ResidencyPolicy;
    use proptest::prelude::*;
    use serde_json::json;

    const REGIONS: [&str; 3] = ["west", "east", "eu"];

    fn region(name: &str) -> Region {
        let spec = json!({ "nodes": { "labels": { "region": name } } });
        Region::new(name, serde_json::from_value(spec).unwrap())
    }

    fn policy(permitted: &[&str]) -> ResidencyPolicy {
        let spec = json!({ "permits": [{ "data": "Standby", "regions": permitted }] });
        ResidencyPolicy::new("records", serde_json::from_value(spec).unwrap())
    }

    fn node(name: &str, region: &str) -> NodeFacts {
        let labels = [("region", region), ("zone", "a"), ("host", name)];
        NodeFacts {
            name: name.into(),
            labels: labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            ..NodeFacts::default()
        }
    }

    fn affinity_in(key: &str, values: &[&str]) -> NodeAffinityTerms {
        vec![vec![Requirement {
            key: key.into(),
            operator: "In".into(),
            values: values.iter().map(|&v| v.to_owned()).collect(),
        }]]
    }

    fn with_finder<T>(
        permitted: &[&str],
        regions: &[Region],
        nodes: &[NodeFacts],
        find: impl FnOnce(ViolationFinder<'_>) -> T,
    ) -> T {
        find(ViolationFinder {
            permissions: &ResidencyPermissions::resolve(&policy(permitted), regions),
            regions: regions.iter().collect(),
            nodes,
        })
    }

    #[test]
    fn reports_violations_and_treats_uncertainty_as_unknown() {
        let regions = REGIONS.map(region);
        let nodes = [node("w", "west"), node("c", "eu"), node("x", "?")];
        with_finder(&["west"], &regions, &nodes, |finder| {
            let on_node = |name| finder.check_node(name, Data::Standby);
            assert_eq!(on_node("w"), Compliance::Within);
            assert_eq!(
                on_node("c").into_violation().unwrap(),
                "node c: region eu is not permitted for Standby by ResidencyPolicy records (basis Policy); permitted for Standby: west"
            );
            let unknown = |message: &str| Compliance::Unknown(message.to_owned());
            assert_eq!(on_node("x"), unknown("node x, which matches no Region"));
            assert!(matches!(on_node("gone"), Compliance::Unknown(_)));

            let volume =
                |affinity: &NodeAffinityTerms| finder.check_volume(affinity, Data::Standby);
            assert_eq!(volume(&affinity_in("host", &["w"])), Compliance::Within);
            assert!(
                volume(&affinity_in("host", &["c"]))
                    .into_violation()
                    .is_some()
            );
            assert_eq!(
                volume(&affinity_in("host", &["c", "x"])),
                unknown("node x, which matches no Region"),
                "node x may be in a permitted region"
            );
            assert_eq!(volume(&affinity_in("zone", &["a"])), Compliance::Within);
            assert!(matches!(
                volume(&affinity_in("host", &["gone"])),
                Compliance::Unknown(_)
            ));
            assert!(matches!(volume(&vec![vec![]]), Compliance::Unknown(_)));
            let mut unsupported = affinity_in("host", &["c"]);
            unsupported[0][0].operator = "Gt".into();
            assert!(matches!(volume(&unsupported), Compliance::Unknown(_)));
        });
        let both = [region("west"), {
            let mut other = region("west");
            other.metadata.name = Some("twin".into());
            other
        }];
        with_finder(&["west"], &both, &nodes, |finder| {
            let message = "node w, which matches more than one Region (twin, west)";
            assert_eq!(
                finder.check_node("w", Data::Standby),
                Compliance::Unknown(message.to_owned())
            );
        });
    }

    #[test]
    fn node_is_unchanged_while_it_matches_pod_affinity() {
        let requirement = |key: &str, value: &str| Requirement {
            key: key.into(),
            operator: "In".into(),
            values: vec![value.into()],
        };
        let verified_label = requirement(labels::NODE_REGION, "west");
        let pod_affinity =
            |region: &str| vec![vec![verified_label.clone(), requirement("region", region)]];
        let w = node("w", "west");
        assert!(still_matches_affinity(&w, &pod_affinity("west")));
        assert!(!still_matches_affinity(&w, &pod_affinity("east")));
        assert!(
            still_matches_affinity(&w, &vec![vec![verified_label]]),
            "by its providerID"
        );
        assert!(!still_matches_affinity(&w, &Vec::new()), "placed by hand");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        /// A pod is `Within` exactly if its node is in one permitted Region, and `Outside` exactly
        /// if it is in one forbidden Region. A volume is `Outside` only if all nodes that reach it
        /// are. Adding a permit never creates a violation.
        #[test]
        fn violation_requires_certain_forbidden_region(
            permitted in proptest::sample::subsequence(&REGIONS[..], 0..=3),
            more in proptest::sample::subsequence(&REGIONS[..], 0..=3),
            node_regions in proptest::collection::vec(prop_oneof![Just("west"), Just("east"), Just("eu"), Just("mars")], 1..5),
            hosts in proptest::collection::vec(0..6usize, 0..4),
        ) {
            let regions = REGIONS.map(region);
            let nodes: Vec<NodeFacts> = node_regions.iter().enumerate().map(|(i, r)| node(&format!("n{i}"), r)).collect();
            let names: Vec<String> = hosts.iter().map(|h| format!("n{h}")).collect();
            let affinity = affinity_in("host", &names.iter().map(String::as_str).collect::<Vec<_>>());
            let (running, volume_verdict) = with_finder(&permitted, &regions, &nodes, |f| {
                let running: Vec<Compliance> = nodes.iter().map(|n| f.check_node(&n.name, Data::Standby)).collect();
                (running, f.check_volume(&affinity, Data::Standby))
            });
            for (verdict, region) in running.iter().zip(&node_regions) {
                prop_assert_eq!(*verdict == Compliance::Within, permitted.contains(region));
                prop_assert_eq!(matches!(verdict, Compliance::Unknown(_)), *region == "mars");
            }
            let reached: Vec<&&str> = hosts.iter().filter_map(|h| node_regions.get(*h)).collect();
            let inside = reached.iter().any(|r| permitted.contains(*r));
            let uncertain = reached.is_empty() || reached.iter().any(|r| **r == "mars");
            match &volume_verdict {
                Compliance::Within => prop_assert!(inside),
                Compliance::Outside(_) => prop_assert!(!inside && !uncertain),
                Compliance::Unknown(_) => prop_assert!(!inside && uncertain),
            }
            let wider: Vec<&str> = REGIONS.into_iter().filter(|r| permitted.contains(r) || more.contains(r)).collect();
            with_finder(&wider, &regions, &nodes, |f| {
                for (before, n) in running.iter().zip(&nodes) {
                    let now = f.check_node(&n.name, Data::Standby);
                    prop_assert!(now == Compliance::Within || *before != Compliance::Within);
                }
                let now = f.check_volume(&affinity, Data::Standby);
                prop_assert!(now.into_violation().is_none() || volume_verdict.clone().into_violation().is_some());
                Ok(())
            })?;
        }
    }
}
