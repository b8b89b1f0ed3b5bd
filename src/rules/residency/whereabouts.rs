//! Resolves the Region of a node.
//!
//! A node is in a Region only if all of that Region's location signals (labels and provider ID)
//! match, and no other Region matches too. A conflict between Regions is never resolved by order or
//! by name.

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
pub enum Whereabouts {
    /// Exactly one Region matches.
    In(String),
    /// No Region matches.
    Unclaimed,
    /// Several Regions match, so none can be trusted. The names are sorted.
    Disputed(Vec<String>),
}

impl Whereabouts {
    /// Returns the Region's name if exactly one matches.
    #[must_use]
    pub fn region(&self) -> Option<&str> {
        match self {
            Self::In(region) => Some(region),
            Self::Unclaimed | Self::Disputed(_) => None,
        }
    }
}

/// Matches `node` against all Regions. A Region that is being deleted still counts and can make the
/// result ambiguous. The caller decides whether to place new data there.
#[must_use]
pub fn locate<'a>(node: &NodeFacts, regions: impl IntoIterator<Item = &'a Region>) -> Whereabouts {
    let mut claims: Vec<String> = regions
        .into_iter()
        .filter(|region| claims_node(&region.spec, node))
        .filter_map(|region| region.metadata.name.clone())
        .collect();
    claims.sort();
    claims.dedup();
    match claims.len() {
        0 => Whereabouts::Unclaimed,
        1 => Whereabouts::In(claims.remove(0)),
        _ => Whereabouts::Disputed(claims),
    }
}

/// The result of checking one of a Region's location signals against a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// A label key, or `providerID`.
    pub witness: String,
    /// The value that the Region requires.
    pub wanted: String,
    /// The node's value, if it has one.
    pub found: Option<String>,
    pub agrees: bool,
}

impl std::fmt::Display for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            witness,
            wanted,
            found,
            agrees,
        } = self;
        match (found, agrees) {
            (_, true) => write!(f, "{witness} matches"),
            (None, _) => write!(f, "{witness} is not set (expected: {wanted})"),
            (Some(found), _) => write!(f, "{witness} is {found} (expected: {wanted})"),
        }
    }
}

/// Checks each location signal of `region` against `node`, and adds a failed check for each
/// matching `exceptLabels` entry.
#[must_use]
pub fn accounts(region: &RegionSpec, node: &NodeFacts) -> Vec<Account> {
    let labels = region.nodes.labels.iter().map(|(key, value)| {
        let found = node.labels.get(key).cloned();
        Account {
            witness: key.clone(),
            wanted: value.clone(),
            agrees: found.as_ref() == Some(value),
            found,
        }
    });
    let provider = region
        .nodes
        .provider_id_prefix
        .iter()
        .map(|prefix| Account {
            witness: "providerID".to_owned(),
            wanted: format!("{prefix}…"),
            agrees: node
                .provider_id
                .as_deref()
                .is_some_and(|id| has_prefix(id, prefix)),
            found: node.provider_id.clone(),
        });
    let excepted = region.nodes.except_labels.iter();
    let excepted = excepted.filter_map(|(key, values)| {
        let found = node.labels.get(key).filter(|v| values.contains(v))?;
        Some(Account {
            witness: key.clone(),
            wanted: "a value not listed in exceptLabels".to_owned(),
            agrees: false,
            found: Some(found.clone()),
        })
    });
    labels.chain(provider).chain(excepted).collect()
}

/// Returns whether all location signals of `region` match `node`. A Region without signals matches
/// no node.
fn claims_node(region: &RegionSpec, node: &NodeFacts) -> bool {
    let accounts = accounts(region, node);
    !accounts.is_empty() && accounts.iter().all(|a| a.agrees)
}

/// Returns whether labels alone identify the nodes of `region`: it has no other signals, and no
/// other Region can match a node with these labels. A Region defined only by provider ID could
/// match any node.
#[must_use]
pub fn told_by_labels<'a>(region: &Region, all: impl IntoIterator<Item = &'a Region>) -> bool {
    let mine = &region.spec.nodes;
    let excludes = |other: &Region| {
        let mut theirs = other.spec.nodes.labels.iter();
        theirs.any(|(key, value)| mine.labels.get(key).is_some_and(|m| m != value))
    };
    mine.provider_id_prefix.is_none()
        && mine.except_labels.is_empty()
        && !mine.labels.is_empty()
        && all
            .into_iter()
            .all(|other| other.metadata.name == region.metadata.name || excludes(other))
}

/// Returns whether `id` starts with `prefix`, without splitting a number. "aws:///us-west-2"
/// matches "aws:///us-west-2a/i-1", but not "aws:///us-west-20/i-1", which is another region.
#[must_use]
pub fn has_prefix(id: &str, prefix: &str) -> bool {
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
    fn every_witness_must_agree() {
        let regions = [region("west", Some("w"), Some("aws:///us-west-2"))];
        let at = |label, id| locate(&node(label, id), &regions);
        assert_eq!(
            at(Some("w"), Some("aws:///us-west-2a/i-1")),
            Whereabouts::In("west".into())
        );
        assert_eq!(
            at(Some("w"), Some("aws:///us-west-20/i-1")),
            Whereabouts::Unclaimed
        );
        assert_eq!(at(Some("w"), None), Whereabouts::Unclaimed);
        assert_eq!(
            at(None, Some("aws:///us-west-2a/i-1")),
            Whereabouts::Unclaimed
        );
        assert_eq!(
            at(Some("e"), Some("aws:///us-west-2a/i-1")),
            Whereabouts::Unclaimed
        );
    }

    #[test]
    fn a_disputed_node_is_nowhere() {
        let regions = [
            region("b", Some("w"), None),
            region("a", None, Some("aws:///")),
        ];
        let found = locate(&node(Some("w"), Some("aws:///x")), &regions);
        assert_eq!(found, Whereabouts::Disputed(vec!["a".into(), "b".into()]));
        assert_eq!(found.region(), None);
    }

    #[test]
    fn a_node_that_is_excepted_is_elsewhere_whatever_the_witnesses_say() {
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
            locate(&at("us-east-1a"), &regions),
            Whereabouts::In("us".into())
        );
        let abroad = at("us-east-1-qro-1a");
        assert_eq!(locate(&abroad, &regions), Whereabouts::Unclaimed);
        let against: Vec<String> = accounts(&regions[0].spec, &abroad)
            .iter()
            .filter(|a| !a.agrees)
            .map(ToString::to_string)
            .collect();
        assert_eq!(
            against,
            ["zone is us-east-1-qro-1a (expected: a value not listed in exceptLabels)"]
        );
        let mut mexico = region("mexico", Some("us-east-1"), None);
        let zone = "us-east-1-qro-1a".to_owned();
        mexico.spec.nodes.labels.insert("zone".into(), zone);
        let [parent] = regions;
        assert_eq!(
            locate(&abroad, &[parent, mexico]),
            Whereabouts::In("mexico".into())
        );
    }

    #[test]
    fn a_region_without_witness_has_no_nodes() {
        assert_eq!(
            locate(&node(Some("w"), Some("x")), &[region("a", None, None)]),
            Whereabouts::Unclaimed
        );
    }

    #[test]
    fn labels_say_it_all_where_no_other_region_can_have_the_same_node() {
        let (w, e) = (region("w", Some("w"), None), region("e", Some("e"), None));
        let known = region("known", None, Some("aws:///"));
        let both = region("both", Some("w"), Some("aws:///"));
        assert!(told_by_labels(&w, [&w, &e]));
        assert!(!told_by_labels(&w, [&w, &known]), "the other Region may match the same node");
        assert!(!told_by_labels(&both, [&both]));
        let mut parent = w;
        parent.spec.nodes.except_labels = [("zone".to_owned(), vec!["abroad".to_owned()])].into();
        assert!(!told_by_labels(&parent, [&parent]), "some labeled nodes are excluded");
        assert!(!told_by_labels(&known, [&known]));
    }

    fn label() -> impl Strategy<Value = Option<String>> {
        proptest::option::of(prop_oneof![Just("w".to_owned()), Just("e".to_owned())])
    }

    fn prefix() -> impl Strategy<Value = Option<String>> {
        proptest::option::of(prop_oneof![
            Just("p:1".to_owned()),
            Just("p:12".to_owned()),
            Just("p:".to_owned())
        ])
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(20_000))]

        #[test]
        fn who_carries_such_labels_is_there(
            specs in proptest::collection::vec((label(), prefix()), 1..5),
            id in proptest::option::of("p:[0-9]{0,3}"),
        ) {
            let regions: Vec<Region> = specs.iter().enumerate()
                .map(|(i, (l, p))| region(&format!("r{i}"), l.as_deref(), p.as_deref())).collect();
            for region in regions.iter().filter(|r| told_by_labels(r, &regions)) {
                let node = NodeFacts { labels: region.spec.nodes.labels.clone(), ..node(None, id.as_deref()) };
                prop_assert_eq!(locate(&node, &regions), Whereabouts::In(region.metadata.name.clone().unwrap()));
            }
        }

        /// The order of Regions has no effect. An additional Region can match an unmatched node or
        /// make a node ambiguous, but never moves a node to another Region.
        #[test]
        fn order_and_additions_never_move_a_node(
            specs in proptest::collection::vec((label(), prefix()), 0..5),
            extra in (label(), prefix()),
            node_label in label(),
            id in proptest::option::of("p:[0-9]{0,3}"),
        ) {
            let regions: Vec<Region> = specs.iter().enumerate()
                .map(|(i, (l, p))| region(&format!("r{i}"), l.as_deref(), p.as_deref())).collect();
            let node = node(node_label.as_deref(), id.as_deref());
            let before = locate(&node, &regions);
            let reversed: Vec<Region> = regions.iter().rev().cloned().collect();
            prop_assert_eq!(&before, &locate(&node, &reversed));
            let mut more = regions;
            more.push(region("extra", extra.0.as_deref(), extra.1.as_deref()));
            match (before.region(), locate(&node, &more).region()) {
                (Some(old), Some(new)) => prop_assert_eq!(old, new),
                (None, Some(new)) => prop_assert_eq!(new, "extra"),
                (_, None) => {}
            }
        }
    }
}
