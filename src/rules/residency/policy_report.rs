//! Lists the existing stores and workflows that are in a region that their `ResidencyPolicy` does
//! not permit. Such a violation can arise when the policy is narrowed, a Region is edited or a node
//! is relabeled. A store is a PostgreSQL cluster, and a workflow processes privacy requests.
//!
//! This module only produces messages. Enforcement is up to each store's reconciliation.

use kube::ResourceExt;

use super::{NodeFacts, RegionMatch, ResidencyPermissions, locate_node};
use domicile_api::conditions::{self, reasons};
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, Region, RightsWorkflow};

/// Returns a sorted message for each instance and `spec.placement` entry of `store` that
/// `permissions` do not permit.
#[must_use]
pub fn store_violations<'a>(
    store: &PrivacyDataStore,
    permissions: &ResidencyPermissions,
    regions: impl IntoIterator<Item = &'a Region>,
    nodes: &[NodeFacts],
) -> Vec<String> {
    let name = format!(
        "{}/{}",
        store.namespace().unwrap_or_default(),
        store.name_any()
    );
    let total: i32 = store.spec.instances_everywhere();
    let default_kind = if total > 1 {
        Data::Standby
    } else {
        Data::Primary
    };
    let status = store.status.as_ref();
    let primary = status.and_then(|s| s.primary.as_deref());
    let regions: Vec<&Region> = regions.into_iter().collect();
    let mut violations = Vec::new();
    // Prefer the `Resident` condition. It covers pods and volumes, whereas instance statuses have
    // less detail once an instance is being removed.
    let resident = status.and_then(|s| {
        s.conditions.iter().find(|c| {
            c.type_ == conditions::RESIDENT
                && [reasons::OUTSIDE, reasons::RULES_CHANGED, reasons::FENCED]
                    .contains(&c.reason.as_str())
        })
    });
    violations.extend(resident.map(|c| format!("{name}: {}", c.message)));
    let instances = status.iter().flat_map(|s| &s.instances);
    for instance in instances.filter(|_| resident.is_none()) {
        let data = if primary == Some(instance.name.as_str()) {
            Data::Primary
        } else {
            default_kind
        };
        let prefix = format!("{name}: instance {}", instance.name);
        let node = instance.node.as_deref();
        // If the node is unknown or gone, check the instance's assigned region instead.
        match node.and_then(|n| nodes.iter().find(|k| k.name == n)) {
            Some(node) => match locate_node(node, regions.iter().copied()) {
                RegionMatch::Unique(region) => {
                    if let Err(error) = permissions.check(data, &region) {
                        violations.push(format!("{prefix} is on node {}: {error}", node.name));
                    }
                }
                // The location is unknown, which the store's own condition reports.
                RegionMatch::Unmatched | RegionMatch::Ambiguous(_) => {}
            },
            None => {
                if let Some(Err(error)) = instance
                    .region
                    .as_deref()
                    .map(|r| permissions.check(data, r))
                {
                    violations.push(format!(
                        "{prefix} is assigned to a region that is not permitted: {error}"
                    ));
                }
            }
        }
    }
    for placement in store.spec.placement() {
        if let Err(error) = permissions.check(default_kind, &placement.region) {
            violations.push(format!(
                "{name}: spec.placement violates the policy: {error}"
            ));
        }
    }
    violations.sort();
    violations
}

/// Returns a sorted message for each worker pool of `workflow` that `permissions` do not permit.
#[must_use]
pub fn workflow_violations(
    workflow: &RightsWorkflow,
    permissions: &ResidencyPermissions,
) -> Vec<String> {
    let name = format!(
        "{}/{}",
        workflow.namespace().unwrap_or_default(),
        workflow.name_any()
    );
    let mut violations: Vec<String> = workflow
        .spec
        .workers
        .pools
        .iter()
        .filter_map(|pool| permissions.check(Data::Worker, &pool.region).err())
        .map(|error| format!("{name}: workers: {error}"))
        .collect();
    violations.sort();
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::labels;
    use serde_json::json;

    #[test]
    fn names_violating_instances_and_policy() {
        let regions: Vec<Region> = ["west", "eu"]
            .iter()
            .map(|name| {
                serde_json::from_value(json!({
                    "apiVersion": "domicile.dev/v1alpha1", "kind": "Region", "metadata": { "name": name },
                    "spec": { "nodes": { "labels": { labels::NODE_TOPOLOGY_REGION: name } } },
                }))
                .unwrap()
            })
            .collect();
        let policy = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "records" },
            "spec": { "permits": [{ "data": "Primary", "regions": ["west"] }, { "data": "Standby", "regions": ["west"] }] },
        }))
        .unwrap();
        let node = |name: &str, region: &str| NodeFacts {
            name: name.into(),
            labels: [(labels::NODE_TOPOLOGY_REGION.to_owned(), region.to_owned())].into(),
            ..NodeFacts::default()
        };
        let nodes = [node("w", "west"), node("c", "eu"), node("x", "?")];
        let mut store: PrivacyDataStore = serde_json::from_value(json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s", "namespace": "n" },
            "spec": { "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" },
                      "placement": [{ "region": "west", "instances": 2 }, { "region": "eu", "instances": 1 }] },
            "status": { "primary": "s-1", "instances": [
                { "name": "s-1", "region": "west", "node": "w" }, { "name": "s-2", "region": "west", "node": "x" },
                { "name": "s-3", "region": "eu", "node": "c" }, { "name": "s-4", "region": "eu" },
            ] },
        }))
        .unwrap();
        let permissions = ResidencyPermissions::resolve(&policy, &regions);
        let error = "region eu is not permitted for Standby by ResidencyPolicy records (basis Policy); permitted for Standby: west";
        assert_eq!(
            store_violations(&store, &permissions, &regions, &nodes),
            [
                format!("n/s: instance s-3 is on node c: {error}"),
                format!("n/s: instance s-4 is assigned to a region that is not permitted: {error}"),
                format!("n/s: spec.placement violates the policy: {error}"),
            ]
        );
        // Violations in the `Resident` condition are not repeated.
        let resident = json!([{ "type": "Resident", "status": "False", "reason": "Outside", "message": "s-3 is on node c",
                                "lastTransitionTime": "2026-01-01T00:00:00Z" }]);
        store.status.as_mut().unwrap().conditions = serde_json::from_value(resident).unwrap();
        assert_eq!(
            store_violations(&store, &permissions, &regions, &nodes),
            [
                "n/s: s-3 is on node c".to_owned(),
                format!("n/s: spec.placement violates the policy: {error}"),
            ]
        );
    }
}
