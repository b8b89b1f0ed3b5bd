//! `kubectl domicile explain region NAME`: shows which nodes belong to a Region, and which stores
//! have instances on them.
//!
//! This module also renders the `--if FILE` dry run for both `explain region` and `explain policy`.
//! It modifies nothing in the cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context as _;
use kube::{Client, ResourceExt};
use serde_json::{Value, json};

use super::geography::Geography;
use super::output::{OutputFormat, condition_json};
use super::status::columns;
use domicile_api::{Region, conditions};
use domicile_rules::residency::{NodeFacts, RegionMatch, check_signals, locate_node};

/// Explains a Region. If `manifests` (YAML) is given, shows the effect of applying them instead.
pub async fn run(
    client: Client,
    name: &str,
    change: Option<&str>,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let world = Geography::read(&client, None).await?;
    if let Some(change) = change {
        // The Region does not have to exist yet.
        let changed = world.with(change)?;
        return Ok(format.render(
            || what_if(&world, &changed),
            || what_if_json(&world, &changed),
        ));
    }
    let region = world.regions.iter().find(|r| r.name_any() == name);
    let region = region.with_context(|| {
        format!("Region {name} not found; run `kubectl get regions` to list all Regions")
    })?;
    Ok(format.render(|| render(&world, region), || to_json(&world, region)))
}

/// Renders the explanation as text.
#[must_use]
pub fn render(world: &Geography, region: &Region) -> String {
    let name = region.name_any();
    let mut out = format!("Region {name}");
    if !region.spec.jurisdictions.is_empty() {
        let _ = write!(out, " ({})", region.spec.jurisdictions.join(", "));
    }
    out.push('\n');
    let ready = region.status.iter().flat_map(|s| &s.conditions);
    for c in ready.filter(|c| c.type_ == conditions::READY) {
        let _ = writeln!(out, "  {:<10} {:<7} {}", c.type_, c.status, c.message);
    }
    out.push('\n');
    let Some(nodes) = matching_nodes(world, region) else {
        out.push_str("  cannot show the Region's nodes: you are not allowed to list nodes\n");
        return out;
    };
    let mut rows = vec![["NODE", "IN REGION", "STORES"].map(str::to_owned)];
    for node in nodes {
        let member = node
            .excluded_because
            .map_or_else(|| "yes".to_owned(), |why| format!("no: {why}"));
        rows.push([node.name.to_owned(), member, node.stores.join(", ")]);
    }
    out.push_str(&columns(&rows));
    if world.stores.is_none() {
        out.push_str("\n  cannot show the stores on these nodes: you are not allowed to list PrivacyDataStores\n");
    }
    out
}

/// Returns the explanation as JSON. `nodes`, and each node's `stores`, are null if the user may not
/// list them.
#[must_use]
pub fn to_json(world: &Geography, region: &Region) -> Value {
    let all = region.status.iter().flat_map(|s| &s.conditions);
    let ready: Vec<Value> = all
        .filter(|c| c.type_ == conditions::READY)
        .map(condition_json)
        .collect();
    let nodes = matching_nodes(world, region).map(|nodes| {
        let nodes = nodes.iter().map(|node| {
            let stores = world.stores.is_some().then_some(&node.stores);
            json!({ "name": node.name, "inRegion": node.excluded_because.is_none(), "message": node.excluded_because, "stores": stores })
        });
        nodes.collect::<Vec<_>>()
    });
    json!({ "name": region.name_any(), "jurisdictions": region.spec.jurisdictions, "conditions": ready, "nodes": nodes })
}

/// A node that matches at least one of a Region's location signals.
struct MatchingNode<'a> {
    name: &'a str,
    excluded_because: Option<String>,
    stores: Vec<String>,
}

/// Returns `None` if the user may not list nodes.
fn matching_nodes<'a>(world: &'a Geography, region: &Region) -> Option<Vec<MatchingNode<'a>>> {
    let name = region.name_any();
    let there = stores_by_node(world);
    let mut sorted: Vec<&NodeFacts> = world.nodes.as_ref()?.iter().collect();
    sorted.sort();
    let mut matching = Vec::new();
    for node in sorted {
        let accounts = check_signals(&region.spec, node);
        // Skip nodes that match none of the Region's location signals.
        if !accounts.iter().any(|a| a.matches) {
            continue;
        }
        let excluded_because = match locate_node(node, &world.regions) {
            RegionMatch::Unique(found) if found == name => None,
            RegionMatch::Ambiguous(regions) if regions.contains(&name) => Some(format!(
                "the node matches more than one Region ({})",
                regions.join(", ")
            )),
            _ => {
                let against = accounts.iter().filter(|a| !a.matches);
                let against: Vec<String> = against.map(ToString::to_string).collect();
                Some(against.join(", "))
            }
        };
        matching.push(MatchingNode {
            name: &node.name,
            excluded_because,
            stores: there.get(node.name.as_str()).cloned().unwrap_or_default(),
        });
    }
    Some(matching)
}

fn stores_by_node(world: &Geography) -> BTreeMap<&str, Vec<String>> {
    let mut all: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for store in world.stores.iter().flatten() {
        let instances = store.status.iter().flat_map(|s| &s.instances);
        for node in instances.filter_map(|i| i.node.as_deref()) {
            let namespace = store.namespace().unwrap_or_default();
            let on = all.entry(node).or_default();
            on.push(format!("{namespace}/{}", store.name_any()));
        }
    }
    all.values_mut().for_each(|stores| stores.sort());
    all
}

/// Renders the differences between two topologies: nodes that change Region, and new and resolved
/// violations.
#[must_use]
pub fn what_if(now: &Geography, then: &Geography) -> String {
    let mut out = "EFFECT OF APPLYING THE FILE (DRY RUN)\n".to_owned();
    let mut quiet = true;
    let mut say = |line: String| {
        quiet = false;
        let _ = writeln!(out, "  {line}");
    };
    let there = stores_by_node(now);
    for (node, before, after) in moved_nodes(now, then) {
        let why = match &after {
            RegionMatch::Unmatched => format!(": {}", then.why_nowhere(node)),
            _ => String::new(),
        };
        let whose = there.get(node.name.as_str());
        let whose = whose.map_or_else(String::new, |all| {
            format!("; stores on the node: {}", all.join(", "))
        });
        let (name, before, after) = (&node.name, place(&before), place(&after));
        say(format!(
            "node {name} would change from {before} to {after}{why}{whose}"
        ));
    }
    let (before, after) = (now.all_outside(), then.all_outside());
    for line in after.difference(&before) {
        say(format!("new violation: {line}"));
    }
    for line in before.difference(&after) {
        say(format!("resolved violation: {line}"));
    }
    if quiet {
        out.push_str(
            "  no node would change its Region, and there would be no new residency violation\n",
        );
    }
    let unread = now.unread();
    if !unread.is_empty() {
        let _ = writeln!(
            out,
            "  not checked, because you are not allowed to list them: {}",
            unread.join(", ")
        );
    }
    out
}

/// Returns the result of [`render_dry_run`] as JSON.
#[must_use]
pub fn what_if_json(now: &Geography, then: &Geography) -> Value {
    let there = stores_by_node(now);
    let nodes = moved_nodes(now, then).into_iter().map(|(node, before, after)| {
        let message = match &after {
            RegionMatch::Unique(_) => None,
            RegionMatch::Unmatched => Some(then.why_nowhere(node)),
            RegionMatch::Ambiguous(regions) => Some(format!("the node matches more than one Region ({})", regions.join(", "))),
        };
        let stores = there.get(node.name.as_str()).cloned().unwrap_or_default();
        json!({ "name": node.name, "fromRegion": before.region(), "toRegion": after.region(), "message": message, "stores": stores })
    });
    let nodes: Vec<Value> = nodes.collect();
    let (before, after) = (now.all_outside(), then.all_outside());
    json!({ "nodeChanges": nodes, "newViolations": &after - &before, "resolvedViolations": &before - &after, "notChecked": now.unread() })
}

/// Returns the nodes whose location differs under the proposed Regions, each with its old and new
/// location.
fn moved_nodes<'a>(
    now: &'a Geography,
    then: &Geography,
) -> Vec<(&'a NodeFacts, RegionMatch, RegionMatch)> {
    let nodes = now.nodes.iter().flatten();
    let located = nodes.map(|node| {
        (
            node,
            locate_node(node, &now.regions),
            locate_node(node, &then.regions),
        )
    });
    located
        .filter(|(_, before, after)| before != after)
        .collect()
}

fn place(found: &RegionMatch) -> String {
    match found {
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

    fn world() -> Geography {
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
        let empty = Geography {
            nodes: Some(vec![
                node("w1", "us-west-2"),
                node("w2", "us-west-2"),
                node("c1", "eu"),
            ]),
            stores: Some(vec![serde_json::from_value(store).unwrap()]),
            workflows: Some(vec![]),
            ceilings: Some(BTreeMap::new()),
            pods: Some(vec![]),
            ..Geography::default()
        };
        empty.with(&format!("{REGION}---{POLICY}")).unwrap()
    }

    #[test]
    fn it_shows_which_nodes_are_in_it_and_who_is_there() {
        let world = world();
        let text = render(&world, &world.regions[0]);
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
    fn a_change_is_told_before_it_is_made() {
        let world = world();
        let of = |manifests: &str| what_if(&world, &world.with(manifests).unwrap());
        let typo = of(&REGION.replace("us-west-2", "us-west2"));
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
        let quiet =
            "  no node would change its Region, and there would be no new residency violation\n";
        assert!(of(REGION).ends_with(quiet));
        let narrowed = of(&POLICY.replace("[US]", "[DE]"));
        assert!(
            narrowed.contains("new violation: r/consumers: instance consumers-2 is on node w2"),
            "{narrowed}"
        );
        let twin = of(&REGION.replace("us-west}", "twin}"));
        assert!(
            twin.contains(
                "node w2 would change from Region us-west to no Region (conflict between twin, us-west)"
            ),
            "{twin}"
        );
    }

    #[test]
    fn a_file_that_says_nothing_of_the_rules_is_refused_in_words() {
        let of = |text: &str| format!("{:#}", world().with(text).unwrap_err());
        assert_eq!(
            of("kind: Pod"),
            "the --if file contains no Region or ResidencyPolicy"
        );
        assert!(
            of("{kind: Region, metadata: {name: x}, spec: {}}")
                .starts_with("invalid Region x in the --if file")
        );
        assert!(of("a: [").contains("failed to parse the --if file as YAML"));
    }

    #[test]
    fn json_lists_the_nodes_and_the_effect_of_a_change() {
        let world = world();
        assert_eq!(
            to_json(&world, &world.regions[0])["nodes"][0],
            json!({ "name": "w1", "inRegion": true, "message": null, "stores": ["r/consumers"] })
        );
        let of = |manifests: &str| what_if_json(&world, &world.with(manifests).unwrap());
        assert_eq!(
            of(REGION),
            json!({ "nodeChanges": [], "newViolations": [], "resolvedViolations": [], "notChecked": [] })
        );
        let typo = of(&REGION.replace("us-west-2", "us-west2"));
        assert_eq!(typo["nodeChanges"][0]["fromRegion"], "us-west");
        assert!(typo["nodeChanges"][0]["toRegion"].is_null(), "{typo}");
        assert!(of(&POLICY.replace("[US]", "[DE]"))["newViolations"][0].is_string());
    }
}
