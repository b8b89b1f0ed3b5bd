//! `kubectl domicile explain policy NAME`: shows the regions in which a `ResidencyPolicy` permits
//! each kind of data (such as primary, standby or backup), which kinds each node may hold, and any
//! data that is currently in a forbidden location.
//!
//! The result is computed from the live objects and shown next to the conditions that the operator
//! has published. Resources that the user may not list are reported as not checked.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context as _;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Client, ResourceExt};
use serde_json::{Value, json};

use super::explain_region::{dry_run_json, render_dry_run};
use super::output::{OutputFormat, condition_json};
use super::text_table::format_table;
use super::topology::TopologySnapshot;
use domicile_api::{ResidencyPolicy, conditions, labels};
use domicile_rules::residency::{
    NodeFacts, RegionMatch, ResidencyPermissions, binding, locate_node,
};

/// Explains a policy. If `manifests` (YAML) is given, shows the effect of applying them instead.
pub async fn run(
    client: Client,
    name: &str,
    manifests: Option<&str>,
    format: OutputFormat,
) -> anyhow::Result<String> {
    let topology = TopologySnapshot::load(&client, Some(name)).await?;
    let policy = topology.policies.iter().find(|p| p.name_any() == name);
    let policy = policy.with_context(|| {
        format!("ResidencyPolicy {name} not found; run `kubectl get residencypolicies` to list all policies")
    })?;
    match manifests {
        Some(manifests) => {
            let proposed = topology.with_manifests(manifests)?;
            Ok(format.render(
                || render_dry_run(&topology, &proposed),
                || dry_run_json(&topology, &proposed),
            ))
        }
        None => Ok(format.render(|| render(&topology, policy), || to_json(&topology, policy))),
    }
}

/// Renders the explanation as text.
#[must_use]
pub fn render(topology: &TopologySnapshot, policy: &ResidencyPolicy) -> String {
    let permissions = ResidencyPermissions::resolve(policy, &topology.regions);
    let mut out = format!(
        "ResidencyPolicy {} ({})\n",
        policy.name_any(),
        binding::format_basis(policy)
    );
    for line in status_lines(topology, policy) {
        let _ = writeln!(out, "  {line}");
    }
    out.push('\n');
    out.push_str(&render_permits(topology, policy, &permissions));
    out.push('\n');
    out.push_str(&render_nodes(topology, &permissions));
    out.push_str("\nRESIDENCY VIOLATIONS\n");
    let (violations, unchecked) = (topology.violations(policy), topology.unchecked_resources());
    if violations.is_empty() && unchecked.is_empty() {
        out.push_str("  none\n");
    }
    for line in &violations {
        let _ = writeln!(out, "  {line}");
    }
    if !unchecked.is_empty() {
        let _ = writeln!(
            out,
            "  not checked, because you are not allowed to list them: {}",
            unchecked.join(", ")
        );
    }
    out
}

/// Returns the explanation as JSON. `nodes` and each `nodeCount` are null if the user may not list
/// nodes.
#[must_use]
pub fn to_json(topology: &TopologySnapshot, policy: &ResidencyPolicy) -> Value {
    let permissions = ResidencyPermissions::resolve(policy, &topology.regions);
    let conditions: Vec<Value> = reported_conditions(policy)
        .into_iter()
        .map(condition_json)
        .collect();
    let selector: BTreeMap<_, _> = policy
        .spec
        .namespaces
        .iter()
        .flat_map(|n| &n.match_labels)
        .collect();
    let permits = policy.spec.permits.iter().map(|permit| {
        let regions: Vec<&str> = permissions.regions(permit.data).collect();
        json!({ "data": permit.data, "nodeCount": node_count(topology, &regions), "regions": regions })
    });
    let permits: Vec<Value> = permits.collect();
    let nodes = topology.nodes.as_ref().map(|nodes| {
        let mut sorted: Vec<&NodeFacts> = nodes.iter().collect();
        sorted.sort();
        let nodes = sorted.into_iter().map(|node| {
            let (region, eligible) = node_eligibility(topology, &permissions, node);
            let (kinds, message) = match eligible {
                Ok(kinds) => (kinds, None),
                Err(error) => (Vec::new(), Some(error.to_string())),
            };
            json!({ "name": node.name, "region": region, "eligibleFor": kinds, "message": message })
        });
        nodes.collect::<Vec<_>>()
    });
    json!({
        "name": policy.name_any(),
        "basis": policy.spec.basis,
        "citation": policy.spec.citation,
        "reconciled": is_reconciled(policy),
        "conditions": conditions,
        "namespaceSelector": selector,
        "limitedNamespaces": limited_namespaces(topology, policy),
        "permits": permits,
        "nodes": nodes,
        "violations": topology.violations(policy),
        "notChecked": topology.unchecked_resources(),
    })
}

fn is_reconciled(policy: &ResidencyPolicy) -> bool {
    policy
        .status
        .as_ref()
        .and_then(|status| status.observed_generation)
        == policy.metadata.generation
}

fn reported_conditions(policy: &ResidencyPolicy) -> Vec<&Condition> {
    let find = |kind: &str| {
        policy
            .status
            .as_ref()?
            .conditions
            .iter()
            .find(|c| c.type_ == kind)
    };
    [
        conditions::READY,
        conditions::ENFORCED,
        conditions::RESPECTED,
    ]
    .into_iter()
    .filter_map(find)
    .chain(find(conditions::ENFORCEABLE).filter(|c| c.status != "True"))
    .collect()
}

/// Returns the namespaces whose residency label names this policy. In those namespaces, the policy
/// limits what other policies may permit.
fn limited_namespaces<'a>(
    topology: &'a TopologySnapshot,
    policy: &ResidencyPolicy,
) -> Vec<&'a str> {
    let name = policy.name_any();
    let limited = topology
        .namespace_policies
        .iter()
        .flatten()
        .filter(|(_, p)| **p == name);
    limited.map(|(namespace, _)| namespace.as_str()).collect()
}

/// Counts the nodes in `regions`. Returns `None` if the user may not list nodes.
fn node_count(topology: &TopologySnapshot, regions: &[&str]) -> Option<usize> {
    let is_inside = |node: &&NodeFacts| {
        locate_node(node, &topology.regions)
            .region()
            .is_some_and(|r| regions.contains(&r))
    };
    Some(topology.nodes.as_ref()?.iter().filter(is_inside).count())
}

/// The reason why a node may hold no data.
#[derive(Debug, thiserror::Error)]
enum IneligibleNodeError {
    #[error("the policy permits no data in this Region")]
    NoDataPermitted,
    /// Holds the names of the Regions, separated by commas.
    #[error("the node matches more than one Region ({0})")]
    SeveralRegions(String),
    /// Holds the result of [`TopologySnapshot::explain_no_region`].
    #[error("{0}")]
    NoRegion(String),
}

/// Returns a node's Region, and either the kinds of data that it may hold or the reason why it may
/// hold none.
fn node_eligibility(
    topology: &TopologySnapshot,
    permissions: &ResidencyPermissions,
    node: &NodeFacts,
) -> (Option<String>, Result<Vec<String>, IneligibleNodeError>) {
    match locate_node(node, &topology.regions) {
        RegionMatch::Unique(region) => {
            let kinds: Vec<String> = permissions
                .kinds()
                .filter(|data| permissions.permits(*data, &region))
                .map(|data| data.to_string())
                .collect();
            if kinds.is_empty() {
                return (Some(region), Err(IneligibleNodeError::NoDataPermitted));
            }
            (Some(region), Ok(kinds))
        }
        RegionMatch::Ambiguous(regions) => (
            None,
            Err(IneligibleNodeError::SeveralRegions(regions.join(", "))),
        ),
        RegionMatch::Unmatched => (
            None,
            Err(IneligibleNodeError::NoRegion(
                topology.explain_no_region(node),
            )),
        ),
    }
}

/// Returns lines for the policy's conditions and the namespaces that it applies to.
fn status_lines(topology: &TopologySnapshot, policy: &ResidencyPolicy) -> Vec<String> {
    let mut lines = Vec::new();
    if !is_reconciled(policy) {
        lines.push(
            "the operator has not reconciled the current generation; pods that are subject to this policy cannot be scheduled until it does"
                .to_owned(),
        );
    }
    for c in reported_conditions(policy) {
        lines.push(format!("{:<10} {:<7} {}", c.type_, c.status, c.message));
    }
    let selector = policy.spec.namespaces.iter().flat_map(|n| &n.match_labels);
    let selector: Vec<String> = selector.map(|(k, v)| format!("{k}={v}")).collect();
    lines.push(if selector.is_empty() {
        "available to all namespaces".to_owned()
    } else {
        format!("available to namespaces labeled {}", selector.join(", "))
    });
    let limited = limited_namespaces(topology, policy);
    if !limited.is_empty() {
        lines.push(format!(
            "limits what other policies may permit in namespaces {} (label {})",
            limited.join(", "),
            labels::RESIDENCY
        ));
    }
    lines
}

fn render_permits(
    topology: &TopologySnapshot,
    policy: &ResidencyPolicy,
    permissions: &ResidencyPermissions,
) -> String {
    let mut rows = vec![["DATA", "PERMITTED REGIONS", "NODES"].map(str::to_owned)];
    for permit in &policy.spec.permits {
        let regions: Vec<&str> = permissions.regions(permit.data).collect();
        rows.push([
            permit.data.to_string(),
            if regions.is_empty() {
                "no matching Region".to_owned()
            } else {
                regions.join(", ")
            },
            node_count(topology, &regions)
                .map_or_else(|| "?".to_owned(), |count| count.to_string()),
        ]);
    }
    format_table(&rows)
}

fn render_nodes(topology: &TopologySnapshot, permissions: &ResidencyPermissions) -> String {
    let Some(nodes) = &topology.nodes else {
        return "  cannot show the eligible nodes: you are not allowed to list nodes\n".to_owned();
    };
    let mut rows = vec![["NODE", "REGION", "ELIGIBLE FOR"].map(str::to_owned)];
    let mut sorted: Vec<&NodeFacts> = nodes.iter().collect();
    sorted.sort();
    for node in sorted {
        let (region, eligible) = node_eligibility(topology, permissions, node);
        rows.push([
            node.name.clone(),
            region.unwrap_or_else(|| "-".to_owned()),
            eligible.map_or_else(|reason| format!("none: {reason}"), |kinds| kinds.join(", ")),
        ]);
    }
    format_table(&rows)
}

#[cfg(test)]
mod tests {
    use super::super::topology::ScheduledPod;
    use super::*;

    fn sample_topology() -> TopologySnapshot {
        let object = |kind: &str, name: &str, spec: Value| json!({ "apiVersion": "domicile.dev/v1alpha1", "kind": kind, "metadata": { "name": name, "generation": 1 }, "spec": spec });
        let region = |name: &str, label: &str, prefix: Option<&str>| {
            let nodes = json!({ "labels": { labels::NODE_TOPOLOGY_REGION: label }, "providerIDPrefix": prefix });
            serde_json::from_value(object("Region", name, json!({ "nodes": nodes }))).unwrap()
        };
        let mut policy = object(
            "ResidencyPolicy",
            "records",
            json!({
                "basis": "Contract", "citation": "Annex 2",
                "permits": [{ "data": "Primary", "regions": ["us-west"] }, { "data": "Standby", "regions": ["us-west"] }, { "data": "Worker", "jurisdictions": ["CA"] }],
            }),
        );
        policy["status"] = json!({ "observedGeneration": 1, "conditions": [
            { "type": "Enforced", "status": "True", "reason": "AsSpecified", "message": "pods on other nodes are refused", "lastTransitionTime": "2026-01-01T00:00:00Z" },
        ] });
        let policy: ResidencyPolicy = serde_json::from_value(policy).unwrap();
        let node = |name: &str, label: Option<&str>, id: &str| NodeFacts {
            name: name.into(),
            labels: label
                .map(|v| (labels::NODE_TOPOLOGY_REGION.to_owned(), v.to_owned()))
                .into_iter()
                .collect(),
            provider_id: Some(id.into()),
            usable: true,
        };
        let mut store = object(
            "PrivacyDataStore",
            "consumers",
            json!({
                "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" },
                "placement": [{ "region": "us-west", "instances": 2 }],
            }),
        );
        store["metadata"]["namespace"] = json!("r");
        store["status"] = json!({ "primary": "consumers-1", "instances": [
            { "name": "consumers-1", "region": "us-west", "node": "w1" }, { "name": "consumers-2", "region": "us-west", "node": "c1" },
        ] });
        let pod = |name: &str, node: &str| ScheduledPod {
            namespace: "r".into(),
            name: name.into(),
            node: node.into(),
            is_store_pod: false,
        };
        TopologySnapshot {
            policies: vec![policy],
            regions: vec![
                region("us-west", "us-west-2", Some("aws:///us-west-2")),
                region("eu-central", "eu-central-1", None),
                region("eu-other", "eu-shared", None),
                region("eu-another", "eu-shared", None),
            ],
            nodes: Some(vec![
                node("c1", Some("eu-central-1"), "aws:///eu-central-1a/i-1"),
                node("d1", Some("eu-shared"), "aws:///eu-west-1a/i-2"),
                node("w1", Some("us-west-2"), "aws:///us-west-2a/i-3"),
                node("x1", None, "aws:///us-west-2a/i-4"),
                node("y1", Some("us-west-2"), "gcp://us-west-2/i-5"),
                node("z1", Some("mars"), "aws:///mars/i-6"),
            ]),
            stores: Some(vec![serde_json::from_value(store).unwrap()]),
            workflows: Some(vec![]),
            namespace_policies: Some([("r".to_owned(), "records".to_owned())].into()),
            pods: Some(vec![pod("debug", "c1"), pod("fine", "w1")]),
        }
    }

    fn normalize_whitespace(text: &str) -> Vec<String> {
        text.lines()
            .map(|l| l.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect()
    }

    #[test]
    fn explains_permits_nodes_and_violations() {
        let expected = "\
ResidencyPolicy records (basis Contract: Annex 2)
  Enforced   True    pods on other nodes are refused
  available to all namespaces
  limits what other policies may permit in namespaces r (label domicile.dev/residency)

  DATA     PERMITTED REGIONS NODES
  Primary  us-west           1
  Standby  us-west           1
  Worker   no matching Region 0

  NODE  REGION      ELIGIBLE FOR
  c1    eu-central  none: the policy permits no data in this Region
  d1    -           none: the node matches more than one Region (eu-another, eu-other)
  w1    us-west     Primary, Standby
  x1    -           none: not in Region us-west: topology.kubernetes.io/region is not set (expected: us-west-2)
  y1    -           none: not in Region us-west: providerID is gcp://us-west-2/i-5 (expected: aws:///us-west-2…)
  z1    -           none: the node matches no Region (topology.kubernetes.io/region: mars, providerID: aws:///mars/i-6)

RESIDENCY VIOLATIONS
  pod r/debug: node c1 is in region eu-central-1, where ResidencyPolicy records (basis Contract: Annex 2) does not permit pods of namespace r; permitted regions: us-west-2
  r/consumers: instance consumers-2 is on node c1: region eu-central is not permitted for Standby by ResidencyPolicy records (basis Contract: Annex 2); permitted for Standby: us-west
";
        assert_eq!(
            normalize_whitespace(&render(&sample_topology(), &sample_topology().policies[0])),
            normalize_whitespace(expected)
        );
    }

    #[test]
    fn forbidden_resources_are_reported_as_not_checked() {
        let mut topology = sample_topology();
        topology.nodes = None;
        topology.pods = None;
        topology.stores = None;
        topology.policies[0].metadata.generation = Some(2);
        let text = render(&topology, &topology.policies[0]);
        assert!(text.contains("you are not allowed to list nodes"), "{text}");
        assert!(
            text.contains("not allowed to list them: nodes, stores, pods"),
            "{text}"
        );
        assert!(!text.contains("VIOLATIONS\n  none"), "{text}");
        assert!(
            text.contains("has not reconciled the current generation"),
            "{text}"
        );
    }

    #[test]
    fn json_lists_nodes_violations_and_unchecked_resources() {
        let mut topology = sample_topology();
        let document = to_json(&topology, &topology.policies[0]);
        assert_eq!(
            document["permits"][0],
            json!({ "data": "Primary", "regions": ["us-west"], "nodeCount": 1 })
        );
        assert_eq!(
            document["nodes"][2],
            json!({ "name": "w1", "region": "us-west", "eligibleFor": ["Primary", "Standby"], "message": null })
        );
        assert!(
            document["nodes"][1]["region"].is_null() && document["nodes"][1]["message"].is_string()
        );
        assert_eq!(document["violations"].as_array().unwrap().len(), 2);
        assert_eq!(document["limitedNamespaces"], json!(["r"]));
        topology.nodes = None;
        let document = to_json(&topology, &topology.policies[0]);
        assert!(document["nodes"].is_null() && document["permits"][0]["nodeCount"].is_null());
        assert_eq!(document["notChecked"], json!(["nodes"]));
    }
}
