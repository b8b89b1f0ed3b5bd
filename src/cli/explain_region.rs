//! `kubectl domicile explain region NAME`: shows which nodes belong to a `Region`, and which stores
//! (PostgreSQL clusters) have instances on them. A Region is a named location for data residency.
//!
//! This module also renders the `--if FILE` dry run for both `explain region` and `explain policy`.
//! The dry run shows the effect of applying the Regions and residency policies in the file, and
//! modifies nothing in the cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context as _;
use kube::{Client, ResourceExt};
use serde_json::{Value, json};

use super::output::{OutputFormat, condition_json};
use super::text_table::format_table;
use super::topology::TopologySnapshot;
use domicile_api::{Region, conditions};
use domicile_rules::residency::{NodeFacts, RegionMatch, check_signals, locate_node};

/// Explains a Region. If `manifests` (YAML) is given, shows the effect of applying them instead.
pub async fn run(
    client: Client,
    name: &str,
    manifests: Option<&str>,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let topology = TopologySnapshot::load(&client, None).await?;
    if let Some(manifests) = manifests {
        // The Region does not have to exist yet.
        let proposed = topology.with_manifests(manifests)?;
        return Ok(format.render(
            || render_dry_run(&topology, &proposed),
            || dry_run_json(&topology, &proposed),
        ));
    }
    let region = topology.regions.iter().find(|r| r.name_any() == name);
    let region = region.with_context(|| {
        format!("Region {name} not found; run `kubectl get regions` to list all Regions")
    })?;
    Ok(format.render(|| render(&topology, region), || to_json(&topology, region)))
}

/// Renders the explanation as text.
#[must_use]
pub fn render(topology: &TopologySnapshot, region: &Region) -> String {
    let name = region.name_any();
    let mut out = format!("Region {name}");
    if !region.spec.jurisdictions.is_empty() {
        let _ = write!(out, " ({})", region.spec.jurisdictions.join(", "));
    }
    out.push('\n');
    let region_conditions = region.status.iter().flat_map(|s| &s.conditions);
    for c in region_conditions.filter(|c| c.type_ == conditions::READY) {
        let _ = writeln!(out, "  {:<10} {:<7} {}", c.type_, c.status, c.message);
    }
    out.push('\n');
    let Some(nodes) = matching_nodes(topology, region) else {
        out.push_str("  cannot show the Region's nodes: you are not allowed to list nodes\n");
        return out;
    };
    let mut rows = vec![["NODE", "IN REGION", "STORES"].map(str::to_owned)];
    for node in nodes {
        let membership = node
            .exclusion_reason
            .map_or_else(|| "yes".to_owned(), |reason| format!("no: {reason}"));
        rows.push([node.name.to_owned(), membership, node.stores.join(", ")]);
    }
    out.push_str(&format_table(&rows));
    if topology.stores.is_none() {
        out.push_str("\n  cannot show the stores on these nodes: you are not allowed to list PrivacyDataStores\n");
    }
    out
}

/// Returns the explanation as JSON. `nodes`, and each node's `stores`, are null if the user may not
/// list them.
#[must_use]
pub fn to_json(topology: &TopologySnapshot, region: &Region) -> Value {
    let region_conditions = region.status.iter().flat_map(|s| &s.conditions);
    let ready: Vec<Value> = region_conditions
        .filter(|c| c.type_ == conditions::READY)
        .map(condition_json)
        .collect();
    let nodes = matching_nodes(topology, region).map(|nodes| {
        let nodes = nodes.iter().map(|node| {
            let stores = topology.stores.is_some().then_some(&node.stores);
            json!({ "name": node.name, "inRegion": node.exclusion_reason.is_none(), "message": node.exclusion_reason, "stores": stores })
        });
        nodes.collect::<Vec<_>>()
    });
    json!({ "name": region.name_any(), "jurisdictions": region.spec.jurisdictions, "conditions": ready, "nodes": nodes })
}

/// A node that matches at least one of a Region's location signals, such as a node label or the
/// provider ID prefix that the Region requires.
struct MatchingNode<'a> {
    name: &'a str,
    /// Why the node is nevertheless not in the Region, or `None` if it is.
    exclusion_reason: Option<String>,
    /// The stores with an instance on the node, as `namespace/name`.
    stores: Vec<String>,
}

/// Returns the nodes that match the Region fully or partly, or `None` if the user may not list
/// nodes.
fn matching_nodes<'a>(
    topology: &'a TopologySnapshot,
    region: &Region,
) -> Option<Vec<MatchingNode<'a>>> {
    let name = region.name_any();
    let node_stores = stores_by_node(topology);
    let mut sorted: Vec<&NodeFacts> = topology.nodes.as_ref()?.iter().collect();
    sorted.sort();
    let mut matching = Vec::new();
    for node in sorted {
        let signals = check_signals(&region.spec, node);
        // Skip nodes that match none of the Region's location signals.
        if !signals.iter().any(|a| a.matches) {
            continue;
        }
        let exclusion_reason = match locate_node(node, &topology.regions) {
            RegionMatch::Unique(located) if located == name => None,
            RegionMatch::Ambiguous(regions) if regions.contains(&name) => Some(format!(
                "the node matches more than one Region ({})",
                regions.join(", ")
            )),
            _ => {
                let mismatches = signals.iter().filter(|a| !a.matches);
                let mismatches: Vec<String> = mismatches.map(ToString::to_string).collect();
                Some(mismatches.join(", "))
            }
        };
        matching.push(MatchingNode {
            name: &node.name,
            exclusion_reason,
            stores: node_stores
                .get(node.name.as_str())
                .cloned()
                .unwrap_or_default(),
        });
    }
    Some(matching)
}

fn stores_by_node(topology: &TopologySnapshot) -> BTreeMap<&str, Vec<String>> {
    let mut by_node: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for store in topology.stores.iter().flatten() {
        let instances = store.status.iter().flat_map(|s| &s.instances);
        for node in instances.filter_map(|i| i.node.as_deref()) {
            let namespace = store.namespace().unwrap_or_default();
            let stores_on_node = by_node.entry(node).or_default();
            stores_on_node.push(format!("{namespace}/{}", store.name_any()));
        }
    }
    by_node.values_mut().for_each(|stores| stores.sort());
    by_node
}

/// Renders the differences between two topologies: nodes that change Region, and new and resolved
/// violations.
#[must_use]
pub fn render_dry_run(current: &TopologySnapshot, proposed: &TopologySnapshot) -> String {
    let mut out = "EFFECT OF APPLYING THE FILE (DRY RUN)\n".to_owned();
    let mut unchanged = true;
    let mut report_change = |line: String| {
        unchanged = false;
        let _ = writeln!(out, "  {line}");
    };
    let node_stores = stores_by_node(current);
    for (node, before, after) in moved_nodes(current, proposed) {
        let reason = match &after {
            RegionMatch::Unmatched => format!(": {}", proposed.explain_no_region(node)),
            _ => String::new(),
        };
        let stores_note = node_stores.get(node.name.as_str());
        let stores_note = stores_note.map_or_else(String::new, |stores| {
            format!("; stores on the node: {}", stores.join(", "))
        });
        let (name, before, after) = (
            &node.name,
            format_location(&before),
            format_location(&after),
        );
        report_change(format!(
            "node {name} would change from {before} to {after}{reason}{stores_note}"
        ));
    }
    let (before, after) = (current.all_violations(), proposed.all_violations());
    for line in after.difference(&before) {
        report_change(format!("new violation: {line}"));
    }
    for line in before.difference(&after) {
        report_change(format!("resolved violation: {line}"));
    }
    if unchanged {
        out.push_str(
            "  no node would change its Region, and there would be no new residency violation\n",
        );
    }
    let unchecked = current.unchecked_resources();
    if !unchecked.is_empty() {
        let _ = writeln!(
            out,
            "  not checked, because you are not allowed to list them: {}",
            unchecked.join(", ")
        );
    }
    out
}

/// Returns the result of [`render_dry_run`] as JSON.
#[must_use]
pub fn dry_run_json(current: &TopologySnapshot, proposed: &TopologySnapshot) -> Value {
    let node_stores = stores_by_node(current);
    let nodes = moved_nodes(current, proposed).into_iter().map(|(node, before, after)| {
        let message = match &after {
            RegionMatch::Unique(_) => None,
            RegionMatch::Unmatched => Some(proposed.explain_no_region(node)),
            RegionMatch::Ambiguous(regions) => Some(format!("the node matches more than one Region ({})", regions.join(", "))),
        };
        let stores = node_stores.get(node.name.as_str()).cloned().unwrap_or_default();
        json!({ "name": node.name, "fromRegion": before.region(), "toRegion": after.region(), "message": message, "stores": stores })
    });
    let nodes: Vec<Value> = nodes.collect();
    let (before, after) = (current.all_violations(), proposed.all_violations());
    json!({ "nodeChanges": nodes, "newViolations": &after - &before, "resolvedViolations": &before - &after, "notChecked": current.unchecked_resources() })
}

/// Returns the nodes whose location differs under the proposed Regions, each with its old and new
/// location.
fn moved_nodes<'a>(
    current: &'a TopologySnapshot,
    proposed: &TopologySnapshot,
) -> Vec<(&'a NodeFacts, RegionMatch, RegionMatch)> {
    let nodes = current.nodes.iter().flatten();
    let located = nodes.map(|node| {
        (
            node,
            locate_node(node, &current.regions),
            locate_node(node, &proposed.regions),
        )
    });
    located
        .filter(|(_, before, after)| before != after)
        .collect()
}

fn format_location(location: &RegionMatch) -> String {
    match location {
        RegionMatch::Unique(region) => format!("Region {region}"),
        RegionMatch::Unmatched => "no Region".to_owned(),
        RegionMatch::Ambiguous(regions) => {
            format!("no Region (conflict between {})", regions.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::labels;

    const REGION: &str = "
apiVersion: domicile.dev/v1alpha1
kind: Region
metadata: {name: us-west}
spec:
  jurisdictions: [US]
  nodes: {labels: {topology.kubernetes.io/region: us-west-2}}
";
    const POLICY: &str = "
apiVersion: domicile.dev/v1alpha1
kind: ResidencyPolicy
metadata: {name: records}
spec:
  permits: [{data: Primary, regions: [us-west]}, {data: Standby, jurisdictions: [US]}]
";

    fn sample_topology() -> TopologySnapshot {
        let node = |name: &str, region: &str| NodeFacts {
            name: name.into(),
            labels: [(labels::NODE_TOPOLOGY_REGION.to_owned(), region.to_owned())].into(),
            ..NodeFacts::default()
        };
        let store: Value = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "consumers", "namespace": "r" },
            "spec": { "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" },
                      "placement": [{ "region": "us-west", "instances": 2 }] },
            "status": { "primary": "consumers-1", "instances": [
                { "name": "consumers-1", "region": "us-west", "node": "w1" }, { "name": "consumers-2", "region": "us-west", "node": "w2" },
            ] },
        });
        let empty = TopologySnapshot {
            nodes: Some(vec![
                node("w1", "us-west-2"),
                node("w2", "us-west-2"),
                node("c1", "eu"),
            ]),
            stores: Some(vec![serde_json::from_value(store).unwrap()]),
            workflows: Some(vec![]),
            namespace_policies: Some(BTreeMap::new()),
            pods: Some(vec![]),
            ..TopologySnapshot::default()
        };
        empty
            .with_manifests(&format!("{REGION}---{POLICY}"))
            .unwrap()
    }

    #[test]
    fn lists_member_nodes_and_their_stores() {
        let topology = sample_topology();
        let text = render(&topology, &topology.regions[0]);
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|l| l.split_whitespace().collect())
            .collect();
        assert_eq!(lines[0], ["Region", "us-west", "(US)"]);
        assert_eq!(
            lines[3..],
            [["w1", "yes", "r/consumers"], ["w2", "yes", "r/consumers"]]
        );
    }

    #[test]
    fn dry_run_reports_moved_nodes_and_new_violations() {
        let topology = sample_topology();
        let dry_run = |manifests: &str| {
            render_dry_run(&topology, &topology.with_manifests(manifests).unwrap())
        };
        let typo = dry_run(&REGION.replace("us-west-2", "us-west2"));
        assert!(
            typo.contains(
                "node w1 would change from Region us-west to no Region: the node matches no Region"
            ),
            "{typo}"
        );
        assert!(
            typo.contains("; stores on the node: r/consumers\n"),
            "{typo}"
        );
        let no_change =
            "  no node would change its Region, and there would be no new residency violation\n";
        assert!(dry_run(REGION).ends_with(no_change));
        let narrowed = dry_run(&POLICY.replace("[US]", "[DE]"));
        assert!(
            narrowed.contains("new violation: r/consumers: instance consumers-2 is on node w2"),
            "{narrowed}"
        );
        let overlapping = dry_run(&REGION.replace("us-west}", "twin}"));
        assert!(
            overlapping.contains(
                "node w2 would change from Region us-west to no Region (conflict between twin, us-west)"
            ),
            "{overlapping}"
        );
    }

    #[test]
    fn dry_run_rejects_invalid_or_irrelevant_manifests() {
        let apply_error =
            |text: &str| format!("{:#}", sample_topology().with_manifests(text).unwrap_err());
        assert_eq!(
            apply_error("kind: Pod"),
            "the --if file contains no Region or ResidencyPolicy"
        );
        assert!(
            apply_error("{kind: Region, metadata: {name: x}, spec: {}}")
                .starts_with("invalid Region x in the --if file")
        );
        assert!(apply_error("a: [").contains("failed to parse the --if file as YAML"));
    }

    #[test]
    fn json_lists_the_nodes_and_the_effect_of_a_change() {
        let topology = sample_topology();
        assert_eq!(
            to_json(&topology, &topology.regions[0])["nodes"][0],
            json!({ "name": "w1", "inRegion": true, "message": null, "stores": ["r/consumers"] })
        );
        let dry_run =
            |manifests: &str| dry_run_json(&topology, &topology.with_manifests(manifests).unwrap());
        assert_eq!(
            dry_run(REGION),
            json!({ "nodeChanges": [], "newViolations": [], "resolvedViolations": [], "notChecked": [] })
        );
        let typo = dry_run(&REGION.replace("us-west-2", "us-west2"));
        assert_eq!(typo["nodeChanges"][0]["fromRegion"], "us-west");
        assert!(typo["nodeChanges"][0]["toRegion"].is_null(), "{typo}");
        assert!(dry_run(&POLICY.replace("[US]", "[DE]"))["newViolations"][0].is_string());
    }
}
