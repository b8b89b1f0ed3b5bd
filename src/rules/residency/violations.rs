//! Detects residency violations of running pods and existing volumes.
//!
//! These are the checks of admission, applied to data that is already placed. Only a location that
//! is certainly in a forbidden region is a violation. A node that is missing, in no Region or in
//! several is [`Compliance::Unknown`]. So is a volume that no node can reach or whose affinity is
//! unsupported. Nothing is stopped for an unknown location.

use super::{NodeFacts, Permissions, Whereabouts, locate};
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
pub type Affinity = Vec<Vec<Requirement>>;

impl Requirement {
    /// Returns whether `node` meets the requirement, or `None` if the operator is unsupported.
    #[must_use]
    pub fn met(&self, node: &NodeFacts) -> Option<bool> {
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
    pub fn words(&self) -> String {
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
pub fn reaching<'a>(affinity: &Affinity, nodes: &'a [NodeFacts]) -> Option<Vec<&'a NodeFacts>> {
    let mut all = Vec::new();
    for node in nodes {
        let mut meets = false;
        for term in affinity {
            let met = term.iter().map(|r| r.met(node));
            let met = met.collect::<Option<Vec<bool>>>()?;
            // As in the scheduler, an empty term matches no node.
            meets |= !met.is_empty() && met.iter().all(|m| *m);
        }
        if meets {
            all.push(node);
        }
    }
    Some(all)
}

/// Returns whether a node still matches the affinity with which a pod was scheduled onto it. If it
/// does, a violation was caused by a change of the rules rather than of the node.
///
/// The verified region label is ignored, because the operator derives it from the rules. If the
/// affinity requires only that label, the Region is defined by provider ID, which never changes.
#[must_use]
pub fn unchanged(node: &NodeFacts, placed_by: &Affinity) -> bool {
    placed_by.iter().any(|term| {
        let mut shown = term.iter().filter(|r| r.key != labels::NODE_REGION);
        shown.all(|r| r.met(node) == Some(true))
    })
}

/// Whether a pod or volume is in a permitted location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    Within,
    /// A violation. The message names the location and the denying policy.
    Outside(String),
    /// The location is uncertain. The message gives the reason.
    Unknown(String),
}

impl Standing {
    /// Returns the message of a confirmed violation.
    #[must_use]
    pub fn outside(self) -> Option<String> {
        match self {
            Self::Outside(words) => Some(words),
            Self::Within | Self::Unknown(_) => None,
        }
    }
}

/// Checks pods and volumes against a policy, given all Regions and nodes of the cluster.
#[derive(Clone, Debug)]
pub struct Finder<'a> {
    pub permissions: &'a Permissions,
    pub regions: Vec<&'a Region>,
    pub nodes: &'a [NodeFacts],
}

impl Finder<'_> {
    /// Checks whether `data` is permitted on the named node.
    #[must_use]
    pub fn on(&self, node: &str, data: Data) -> Standing {
        match self.nodes.iter().find(|n| n.name == node) {
            Some(node) => self.judge(node, data),
            None => Standing::Unknown(format!("node {node}, which was not found")),
        }
    }

    /// Applies [`still_matches_affinity`] to the named node. Returns `false` if the node is
    /// missing.
    #[must_use]
    pub fn has_stayed(&self, node: &str, placed_by: &Affinity) -> bool {
        let node = self.nodes.iter().find(|n| n.name == node);
        node.is_some_and(|n| unchanged(n, placed_by))
    }

    /// Checks a volume by its node affinity. It is a violation only if all matching nodes are,
    /// because a volume that is reachable from a permitted node can be used there.
    #[must_use]
    pub fn reached_by(&self, affinity: &Affinity, data: Data) -> Standing {
        let Some(reaching) = reaching(affinity, self.nodes) else {
            let words = "the volume's node affinity uses an unsupported operator";
            return Standing::Unknown(words.to_owned());
        };
        let mut verdicts: Vec<Standing> = reaching.iter().map(|n| self.judge(n, data)).collect();
        // The most lenient verdict applies.
        verdicts.sort_by_key(|v| match v {
            Standing::Within => 0,
            Standing::Unknown(_) => 1,
            Standing::Outside(_) => 2,
        });
        let nobody =
            Standing::Unknown("no node currently matches the volume's node affinity".to_owned());
        verdicts.into_iter().next().unwrap_or(nobody)
    }

    fn judge(&self, node: &NodeFacts, data: Data) -> Standing {
        let name = &node.name;
        match locate(node, self.regions.iter().copied()) {
            Whereabouts::In(region) => match self.permissions.check(data, &region) {
                Ok(()) => Standing::Within,
                Err(refusal) => Standing::Outside(format!("node {name}: {refusal}")),
            },
            Whereabouts::Unclaimed => {
                Standing::Unknown(format!("node {name}, which matches no Region"))
            }
            Whereabouts::Disputed(regions) => Standing::Unknown(format!(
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

    fn on(key: &str, values: &[&str]) -> Affinity {
        vec![vec![Requirement {
            key: key.into(),
            operator: "In".into(),
            values: values.iter().map(|&v| v.to_owned()).collect(),
        }]]
    }

    fn with<T>(
        permitted: &[&str],
        regions: &[Region],
        nodes: &[NodeFacts],
        find: impl FnOnce(Finder<'_>) -> T,
    ) -> T {
        find(Finder {
            permissions: &Permissions::resolve(&policy(permitted), regions),
            regions: regions.iter().collect(),
            nodes,
        })
    }

    #[test]
    fn it_says_where_and_who_refuses_it_and_stays_out_of_what_it_cannot_know() {
        let regions = REGIONS.map(region);
        let nodes = [node("w", "west"), node("c", "eu"), node("x", "?")];
        with(&["west"], &regions, &nodes, |finder| {
            let on_node = |name| finder.on(name, Data::Standby);
            assert_eq!(on_node("w"), Standing::Within);
            assert_eq!(
                on_node("c").outside().unwrap(),
                "node c: region eu is not permitted for Standby by ResidencyPolicy records (basis Policy); permitted for Standby: west"
            );
            let unknown = |words: &str| Standing::Unknown(words.to_owned());
            assert_eq!(on_node("x"), unknown("node x, which matches no Region"));
            assert!(matches!(on_node("gone"), Standing::Unknown(_)));

            let volume = |affinity: &Affinity| finder.reached_by(affinity, Data::Standby);
            assert_eq!(volume(&on("host", &["w"])), Standing::Within);
            assert!(volume(&on("host", &["c"])).outside().is_some());
            assert_eq!(
                volume(&on("host", &["c", "x"])),
                unknown("node x, which matches no Region"),
                "node x may be in a permitted region"
            );
            assert_eq!(volume(&on("zone", &["a"])), Standing::Within);
            assert!(matches!(
                volume(&on("host", &["gone"])),
                Standing::Unknown(_)
            ));
            assert!(matches!(volume(&vec![vec![]]), Standing::Unknown(_)));
            let mut odd = on("host", &["c"]);
            odd[0][0].operator = "Gt".into();
            assert!(matches!(volume(&odd), Standing::Unknown(_)));
        });
        let both = [region("west"), {
            let mut other = region("west");
            other.metadata.name = Some("twin".into());
            other
        }];
        with(&["west"], &both, &nodes, |finder| {
            let words = "node w, which matches more than one Region (twin, west)";
            assert_eq!(
                finder.on("w", Data::Standby),
                Standing::Unknown(words.to_owned())
            );
        });
    }

    #[test]
    fn a_node_that_shows_what_it_showed_has_not_moved() {
        let requirement = |key: &str, value: &str| Requirement {
            key: key.into(),
            operator: "In".into(),
            values: vec![value.into()],
        };
        let stamp = requirement(labels::NODE_REGION, "west");
        let placed_by = |region: &str| vec![vec![stamp.clone(), requirement("region", region)]];
        let w = node("w", "west");
        assert!(unchanged(&w, &placed_by("west")));
        assert!(!unchanged(&w, &placed_by("east")));
        assert!(unchanged(&w, &vec![vec![stamp]]), "by its providerID");
        assert!(!unchanged(&w, &Vec::new()), "placed by hand");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        /// A pod is `Within` exactly if its node is in one permitted Region, and `Outside` exactly
        /// if it is in one forbidden Region. A volume is `Outside` only if all nodes that reach it
        /// are. Adding a permit never creates a violation.
        #[test]
        fn outside_is_where_another_region_is_certain(
            permitted in proptest::sample::subsequence(&REGIONS[..], 0..=3),
            more in proptest::sample::subsequence(&REGIONS[..], 0..=3),
            claimed in proptest::collection::vec(prop_oneof![Just("west"), Just("east"), Just("eu"), Just("mars")], 1..5),
            hosts in proptest::collection::vec(0..6usize, 0..4),
        ) {
            let regions = REGIONS.map(region);
            let nodes: Vec<NodeFacts> = claimed.iter().enumerate().map(|(i, r)| node(&format!("n{i}"), r)).collect();
            let names: Vec<String> = hosts.iter().map(|h| format!("n{h}")).collect();
            let affinity = on("host", &names.iter().map(String::as_str).collect::<Vec<_>>());
            let (running, lying) = with(&permitted, &regions, &nodes, |f| {
                let running: Vec<Standing> = nodes.iter().map(|n| f.on(&n.name, Data::Standby)).collect();
                (running, f.reached_by(&affinity, Data::Standby))
            });
            for (verdict, region) in running.iter().zip(&claimed) {
                prop_assert_eq!(*verdict == Standing::Within, permitted.contains(region));
                prop_assert_eq!(matches!(verdict, Standing::Unknown(_)), *region == "mars");
            }
            let reached: Vec<&&str> = hosts.iter().filter_map(|h| claimed.get(*h)).collect();
            let inside = reached.iter().any(|r| permitted.contains(*r));
            let doubtful = reached.is_empty() || reached.iter().any(|r| **r == "mars");
            match &lying {
                Standing::Within => prop_assert!(inside),
                Standing::Outside(_) => prop_assert!(!inside && !doubtful),
                Standing::Unknown(_) => prop_assert!(!inside && doubtful),
            }
            let wider: Vec<&str> = REGIONS.into_iter().filter(|r| permitted.contains(r) || more.contains(r)).collect();
            with(&wider, &regions, &nodes, |f| {
                for (before, n) in running.iter().zip(&nodes) {
                    let now = f.on(&n.name, Data::Standby);
                    prop_assert!(now == Standing::Within || *before != Standing::Within);
                }
                let now = f.reached_by(&affinity, Data::Standby);
                prop_assert!(now.outside().is_none() || lying.clone().outside().is_some());
                Ok(())
            })?;
        }
    }
}
