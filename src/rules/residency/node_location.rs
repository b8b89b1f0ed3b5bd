//! Resolves which Region a Kubernetes node is in, for data residency checks. A Region is the custom
//! resource that defines a named location by the labels and provider ID prefix of its nodes (its
//! location signals).
//!
//! A node is in a Region only if all of that Region's location signals match, and no other Region
//! matches too. A conflict between Regions is never resolved by order or by name.

use std::collections::BTreeMap;

use domicile_api::Region;
use domicile_api::region::RegionSpec;

/// The properties of a node that determine its location and whether it accepts pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeFacts {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// The node's `spec.providerID`.
    pub provider_id: Option<String>,
    /// Whether the node is ready, not cordoned, and has no taint that repels the pods.
    pub usable: bool,
}

/// The result of matching a node against all Regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegionMatch {
    /// Exactly one Region matches.
    Unique(String),
    /// No Region matches.
    Unmatched,
    /// Several Regions match, so none can be trusted. The names are sorted.
    Ambiguous(Vec<String>),
}

impl RegionMatch {
    /// Returns the Region's name if exactly one matches.
    #[must_use]
    pub fn region(&self) -> Option<&str> {
        match self {
            Self::Unique(region) => Some(region),
            Self::Unmatched | Self::Ambiguous(_) => None,
        }
    }
}

/// Matches `node` against all Regions. A Region that is being deleted still counts and can make the
/// result ambiguous. The caller decides whether to place new data there.
#[must_use]
pub fn locate_node<'a>(
    node: &NodeFacts,
    regions: impl IntoIterator<Item = &'a Region>,
) -> RegionMatch {
    let mut matching: Vec<String> = regions
        .into_iter()
        .filter(|region| matches_region(&region.spec, node))
        .filter_map(|region| region.metadata.name.clone())
        .collect();
    matching.sort();
    matching.dedup();
    match matching.len() {
        0 => RegionMatch::Unmatched,
        1 => RegionMatch::Unique(matching.remove(0)),
        _ => RegionMatch::Ambiguous(matching),
    }
}

/// The result of checking one of a Region's location signals against a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignalCheck {
    /// A label key, or `providerID`.
    pub signal: String,
    /// The value that the Region requires.
    pub expected: String,
    /// The node's value, if it has one.
    pub actual: Option<String>,
    pub matches: bool,
}

impl std::fmt::Display for SignalCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            signal,
            expected,
            actual,
            matches,
        } = self;
        match (actual, matches) {
            (_, true) => write!(f, "{signal} matches"),
            (None, _) => write!(f, "{signal} is not set (expected: {expected})"),
            (Some(actual), _) => write!(f, "{signal} is {actual} (expected: {expected})"),
        }
    }
}

/// Checks each location signal of `region` against `node`, and adds a failed check for each
/// matching `exceptLabels` entry.
#[must_use]
pub fn check_signals(region: &RegionSpec, node: &NodeFacts) -> Vec<SignalCheck> {
    let labels = region.nodes.labels.iter().map(|(key, value)| {
        let actual = node.labels.get(key).cloned();
        SignalCheck {
            signal: key.clone(),
            expected: value.clone(),
            matches: actual.as_ref() == Some(value),
            actual,
        }
    });
    let provider = region
        .nodes
        .provider_id_prefix
        .iter()
        .map(|prefix| SignalCheck {
            signal: "providerID".to_owned(),
            expected: format!("{prefix}…"),
            matches: node
                .provider_id
                .as_deref()
                .is_some_and(|id| has_provider_id_prefix(id, prefix)),
            actual: node.provider_id.clone(),
        });
    let excepted = region.nodes.except_labels.iter();
    let excepted = excepted.filter_map(|(key, values)| {
        let actual = node.labels.get(key).filter(|v| values.contains(v))?;
        Some(SignalCheck {
            signal: key.clone(),
            expected: "a value not listed in exceptLabels".to_owned(),
            matches: false,
            actual: Some(actual.clone()),
        })
    });
    labels.chain(provider).chain(excepted).collect()
}

/// Returns whether all location signals of `region` match `node`. A Region without signals matches
/// no node.
fn matches_region(region: &RegionSpec, node: &NodeFacts) -> bool {
    let checks = check_signals(region, node);
    !checks.is_empty() && checks.iter().all(|a| a.matches)
}

/// Returns whether labels alone identify the nodes of `region`. Both of these must hold:
///
/// - The Region has labels, and neither a provider ID prefix nor `exceptLabels`.
/// - Every other Region requires a different value for one of these labels. A Region that is
///   defined only by provider ID fails this test, because it could match any node.
#[must_use]
pub fn is_identified_by_labels<'a>(
    region: &Region,
    regions: impl IntoIterator<Item = &'a Region>,
) -> bool {
    let signals = &region.spec.nodes;
    let excludes = |other: &Region| {
        let mut other_labels = other.spec.nodes.labels.iter();
        other_labels.any(|(key, value)| signals.labels.get(key).is_some_and(|m| m != value))
    };
    signals.provider_id_prefix.is_none()
        && signals.except_labels.is_empty()
        && !signals.labels.is_empty()
        && regions
            .into_iter()
            .all(|other| other.metadata.name == region.metadata.name || excludes(other))
}

/// Returns whether `id` starts with `prefix`, without splitting a number. "aws:///us-west-2"
/// matches "aws:///us-west-2a/i-1", but not "aws:///us-west-20/i-1", which is another region.
#[must_use]
pub fn has_provider_id_prefix(id: &str, prefix: &str) -> bool {
    let ends_in_digit = prefix.ends_with(|c: char| c.is_ascii_digit());
    !prefix.is_empty()
        && id
            .strip_prefix(prefix)
            .is_some_and(|rest| !(ends_in_digit && rest.starts_with(|c: char| c.is_ascii_digit())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::region::NodeCriteria;
    use proptest::prelude::*;

    fn region(name: &str, label: Option<&str>, prefix: Option<&str>) -> Region {
        let labels = label
            .map(|v| ("region".to_owned(), v.to_owned()))
            .into_iter()
            .collect();
        let nodes = NodeCriteria {
            labels,
            provider_id_prefix: prefix.map(str::to_owned),
            ..NodeCriteria::default()
        };
        Region::new(
            name,
            RegionSpec {
                buckets: None,
                jurisdictions: vec![],
                nodes,
            },
        )
    }

    fn node(label: Option<&str>, id: Option<&str>) -> NodeFacts {
        NodeFacts {
            name: "n".into(),
            labels: label
                .map(|v| ("region".to_owned(), v.to_owned()))
                .into_iter()
                .collect(),
            provider_id: id.map(str::to_owned),
            usable: true,
        }
    }

    #[test]
    fn all_location_signals_must_match() {
        let regions = [region("west", Some("w"), Some("aws:///us-west-2"))];
        let at = |label, id| locate_node(&node(label, id), &regions);
        assert_eq!(
            at(Some("w"), Some("aws:///us-west-2a/i-1")),
            RegionMatch::Unique("west".into())
        );
        assert_eq!(
            at(Some("w"), Some("aws:///us-west-20/i-1")),
            RegionMatch::Unmatched
        );
        assert_eq!(at(Some("w"), None), RegionMatch::Unmatched);
        assert_eq!(
            at(None, Some("aws:///us-west-2a/i-1")),
            RegionMatch::Unmatched
        );
        assert_eq!(
            at(Some("e"), Some("aws:///us-west-2a/i-1")),
            RegionMatch::Unmatched
        );
    }

    #[test]
    fn node_matching_two_regions_has_no_region() {
        let regions = [
            region("b", Some("w"), None),
            region("a", None, Some("aws:///")),
        ];
        let location = locate_node(&node(Some("w"), Some("aws:///x")), &regions);
        assert_eq!(
            location,
            RegionMatch::Ambiguous(vec!["a".into(), "b".into()])
        );
        assert_eq!(location.region(), None);
    }

    #[test]
    fn except_labels_override_matching_signals() {
        let mut parent = region("us", Some("us-east-1"), Some("aws:///us-east-1"));
        let zones = vec!["us-east-1-qro-1a".to_owned()];
        parent.spec.nodes.except_labels = [("zone".to_owned(), zones)].into();
        let at = |zone: &str| {
            let mut node = node(Some("us-east-1"), Some(&format!("aws:///{zone}/i-1")));
            node.labels.insert("zone".into(), zone.into());
            node
        };
        let regions = [parent];
        assert_eq!(
            locate_node(&at("us-east-1a"), &regions),
            RegionMatch::Unique("us".into())
        );
        let local_zone_node = at("us-east-1-qro-1a");
        assert_eq!(
            locate_node(&local_zone_node, &regions),
            RegionMatch::Unmatched
        );
        let mismatches: Vec<String> = check_signals(&regions[0].spec, &local_zone_node)
            .iter()
            .filter(|a| !a.matches)
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            mismatches,
            ["zone is us-east-1-qro-1a (expected: a value not listed in exceptLabels)"]
        );
        let mut mexico = region("mexico", Some("us-east-1"), None);
        let zone = "us-east-1-qro-1a".to_owned();
        mexico.spec.nodes.labels.insert("zone".into(), zone);
        let [parent] = regions;
        assert_eq!(
            locate_node(&local_zone_node, &[parent, mexico]),
            RegionMatch::Unique("mexico".into())
        );
    }

    #[test]
    fn region_without_signals_matches_no_node() {
        assert_eq!(
            locate_node(&node(Some("w"), Some("x")), &[region("a", None, None)]),
            RegionMatch::Unmatched
        );
    }

    #[test]
    fn labels_identify_region_only_without_overlap() {
        let (w, e) = (region("w", Some("w"), None), region("e", Some("e"), None));
        let by_provider = region("known", None, Some("aws:///"));
        let both = region("both", Some("w"), Some("aws:///"));
        assert!(is_identified_by_labels(&w, [&w, &e]));
        assert!(
            !is_identified_by_labels(&w, [&w, &by_provider]),
            "the other Region may match the same node"
        );
        assert!(!is_identified_by_labels(&both, [&both]));
        let mut parent = w;
        parent.spec.nodes.except_labels = [("zone".to_owned(), vec!["abroad".to_owned()])].into();
        assert!(
            !is_identified_by_labels(&parent, [&parent]),
            "some labeled nodes are excluded"
        );
        assert!(!is_identified_by_labels(&by_provider, [&by_provider]));
    }

    fn any_label() -> impl Strategy<Value = Option<String>> {
        proptest::option::of(prop_oneof![Just("w".to_owned()), Just("e".to_owned())])
    }

    fn any_prefix() -> impl Strategy<Value = Option<String>> {
        proptest::option::of(prop_oneof![
            Just("p:1".to_owned()),
            Just("p:12".to_owned()),
            Just("p:".to_owned())
        ])
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        #[test]
        fn node_with_identifying_labels_is_in_region(
            specs in proptest::collection::vec((any_label(), any_prefix()), 1..5),
            id in proptest::option::of("p:[0-9]{0,3}"),
        ) {
            let regions: Vec<Region> = specs.iter().enumerate()
                .map(|(i, (l, p))| region(&format!("r{i}"), l.as_deref(), p.as_deref())).collect();
            for region in regions.iter().filter(|r| is_identified_by_labels(r, &regions)) {
                let node = NodeFacts { labels: region.spec.nodes.labels.clone(), ..node(None, id.as_deref()) };
                prop_assert_eq!(locate_node(&node, &regions), RegionMatch::Unique(region.metadata.name.clone().unwrap()));
            }
        }

        /// The order of Regions has no effect. An additional Region can match an unmatched node or
        /// make a node ambiguous, but never moves a node to another Region.
        #[test]
        fn order_and_additions_never_move_a_node(
            specs in proptest::collection::vec((any_label(), any_prefix()), 0..5),
            extra in (any_label(), any_prefix()),
            node_label in any_label(),
            id in proptest::option::of("p:[0-9]{0,3}"),
        ) {
            let regions: Vec<Region> = specs.iter().enumerate()
                .map(|(i, (l, p))| region(&format!("r{i}"), l.as_deref(), p.as_deref())).collect();
            let node = node(node_label.as_deref(), id.as_deref());
            let before = locate_node(&node, &regions);
            let reversed: Vec<Region> = regions.iter().rev().cloned().collect();
            prop_assert_eq!(&before, &locate_node(&node, &reversed));
            let mut more = regions;
            more.push(region("extra", extra.0.as_deref(), extra.1.as_deref()));
            match (before.region(), locate_node(&node, &more).region()) {
                (Some(old), Some(new)) => prop_assert_eq!(old, new),
                (None, Some(new)) => prop_assert_eq!(new, "extra"),
                (_, None) => {}
            }
        }
    }
}
