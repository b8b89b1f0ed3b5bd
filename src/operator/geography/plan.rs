//! Plans the writes to cluster-scoped objects: node labels, the status of Regions and policies, and
//! admission bindings.
//!
//! Planning is pure. A node has the verified region label only while its location is certain. The
//! label is removed as soon as one location signal disagrees, so that no new pods are scheduled
//! there.

use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicyBinding;
use kube::{Resource, ResourceExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::admission_bindings::{self, Gate};
use super::copies::Copies;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::region::RegionStatus;
use domicile_api::residency_policy::{Data, ResidencyPolicyStatus};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels};
use domicile_rules::residency::binding::{self, Published};
use domicile_rules::residency::{NodeFacts, Permissions, forbidden, locate};

/// One write to the API server.
#[derive(Clone, Debug, PartialEq)]
pub enum Write {
    /// Sets or removes the verified region label of a node.
    Stamp {
        node: String,
        /// The name of the Region, or `None` to remove the label.
        region: Option<String>,
    },
    /// Updates the status of the named Region.
    Region(String, RegionStatus),
    /// Updates the status of the named ResidencyPolicy.
    Policy(String, Box<ResidencyPolicyStatus>),
    /// Creates or updates an admission policy binding.
    Bind(Box<ValidatingAdmissionPolicyBinding>),
    /// Deletes an obsolete admission policy binding.
    Unbind {
        name: String,
        /// A precondition that protects a recreated binding of the same name.
        uid: String,
    },
}

/// The cached cluster state that planning is based on.
#[derive(Clone, Debug, Default)]
pub struct ClusterSeen {
    pub regions: Vec<Arc<Region>>,
    pub policies: Vec<Arc<ResidencyPolicy>>,
    pub nodes: Vec<NodeFacts>,
    pub stores: Vec<Arc<PrivacyDataStore>>,
    pub workflows: Vec<Arc<RightsWorkflow>>,
    /// The name of each namespace's policy, by namespace.
    pub ceilings: BTreeMap<String, String>,
    /// `None` if unknown, in which case the bindings are left unchanged.
    pub gate: Option<Gate>,
    /// The bindings of Domicile's admission policies.
    pub bindings: Vec<Arc<ValidatingAdmissionPolicyBinding>>,
}

impl ClusterSeen {
    fn regions(&self) -> impl Iterator<Item = &Region> + Clone {
        self.regions.iter().map(AsRef::as_ref)
    }

    fn permissions(&self, policy: &ResidencyPolicy) -> Permissions {
        Permissions::resolve(policy, self.regions())
    }

    /// Returns what `policy` permits in a namespace, restricted by the namespace's policy.
    fn permissions_in(&self, policy: &ResidencyPolicy, namespace: &str) -> Permissions {
        let own = self.permissions(policy);
        let above = self.ceilings.get(namespace);
        let above = above.and_then(|name| self.policies.iter().find(|p| p.name_any() == *name));
        match above {
            Some(above) => own.under(self.permissions(above)),
            None => own,
        }
    }
}

/// Returns the writes that bring the cluster to the desired state.
///
/// Stale node labels are removed first. New labels come last, so that nothing else waits for them
/// in clusters where nodes cannot be labeled.
#[must_use]
pub fn plan(seen: &ClusterSeen, now: Timestamp) -> Vec<Write> {
    let stamps = seen.nodes.iter().filter_map(|node| {
        let region = locate(node, seen.regions()).region().map(str::to_owned);
        let differs = node.labels.get(labels::NODE_REGION) != region.as_ref();
        differs.then(|| Write::Stamp {
            node: node.name.clone(),
            region,
        })
    });
    let (mut writes, new): (Vec<Write>, Vec<Write>) =
        stamps.partition(|w| matches!(w, Write::Stamp { region: None, .. }));
    let copies = Copies::of(seen);
    for region in &seen.regions {
        let new = region_status(region, seen, &copies, now);
        if region.status.as_ref() != Some(&new) {
            writes.push(Write::Region(region.name_any(), new));
        }
    }
    let (mut enforced, mut waived) = (BTreeSet::new(), BTreeSet::new());
    for policy in &seen.policies {
        let new = policy_status(policy, seen, &copies, now);
        if let Some(gate) = &seen.gate {
            let enforces = gate.enforces(new.nodes.as_deref());
            let set = if enforces { &mut enforced } else { &mut waived };
            set.insert(policy.name_any());
        }
        if policy.status.as_ref() != Some(&new) {
            writes.push(Write::Policy(policy.name_any(), Box::new(new)));
        }
    }
    if let Some(gate) = &seen.gate {
        writes.extend(admission_bindings::plan(
            gate,
            &enforced,
            &waived,
            &seen.bindings,
        ));
    }
    writes.extend(new);
    writes
}

/// Counts the policies, stores and workflows that use a Region.
///
/// An unused policy does not count, so that it and the Region can be deleted in either order. A
/// policy that permits the Region only by jurisdiction counts only if a backup bucket may be there,
/// because buckets are not counted otherwise.
fn users_of_region(region: &Region, seen: &ClusterSeen) -> usize {
    let name = &region.name_any();
    let policies = seen.policies.iter().filter(|p| {
        let mut permits = p.spec.permits.iter();
        users_of_policy(&p.name_any(), seen) > 0
            && (permits.any(|permit| permit.regions.contains(name))
                || (region.spec.buckets.is_some()
                    && seen.permissions(p).permits(Data::Backup, name)))
    });
    let stores = seen.stores.iter().filter(|s| {
        let placed = s.status.iter().flat_map(|s| &s.instances);
        s.spec.placement().iter().any(|p| p.region == *name)
            || placed.into_iter().any(|i| i.region.as_ref() == Some(name))
    });
    let workflows = seen
        .workflows
        .iter()
        .filter(|w| w.spec.workers.pools.iter().any(|p| p.region == *name));
    policies.count() + stores.count() + workflows.count()
}

fn region_status(
    region: &Region,
    seen: &ClusterSeen,
    copies: &Copies<'_>,
    now: Timestamp,
) -> RegionStatus {
    let name = region.name_any();
    let here: Vec<&NodeFacts> = seen
        .nodes
        .iter()
        .filter(|n| locate(n, seen.regions()).region() == Some(name.as_str()))
        .collect();
    let zones: BTreeSet<String> = here
        .iter()
        .filter_map(|n| n.labels.get(labels::NODE_ZONE).cloned())
        .collect();
    let verdict = if here.is_empty() {
        ConditionDraft::new(
            conditions::READY,
            false,
            reasons::NO_NODES,
            "no node matches all criteria in spec.nodes, or the matching nodes also match another Region: compare spec.nodes with the \
             labels and providerIDs of the nodes",
        )
    } else {
        ConditionDraft::new(
            conditions::READY,
            true,
            reasons::AS_SPECIFIED,
            format!("{} node(s) in {} zone(s)", here.len(), zones.len().max(1)),
        )
    };
    let old = region.status.clone().unwrap_or_default();
    RegionStatus {
        conditions: conditions::merge(&old.conditions, &[verdict], region.meta().generation, now),
        observed_generation: region.meta().generation,
        nodes: i32::try_from(here.len()).ok(),
        used_by: i32::try_from(users_of_region(region, seen)).ok(),
        zones: zones.into_iter().take(64).collect(),
        copies: copies.in_region(region, seen),
    }
}

fn policy_status(
    policy: &ResidencyPolicy,
    seen: &ClusterSeen,
    copies: &Copies<'_>,
    now: Timestamp,
) -> ResidencyPolicyStatus {
    let name = policy.name_any();
    let permissions = seen.permissions(policy);
    let unknown: Vec<&str> = permissions.unknown().collect();
    let verdict = if unknown.is_empty() {
        ConditionDraft::new(
            conditions::READY,
            true,
            reasons::AS_SPECIFIED,
            "all regions and jurisdictions that the policy names are defined",
        )
    } else {
        ConditionDraft::new(
            conditions::READY,
            false,
            reasons::REGION_NOT_FOUND,
            format!(
                "the policy names {}, which no Region object defines: nothing can be placed there until you create a matching Region",
                unknown.join(", ")
            ),
        )
    };
    let Published { permits, nodes } = binding::publish(&permissions, seen.regions(), &seen.nodes);
    let mut verdicts = vec![verdict];
    verdicts.extend(
        seen.gate
            .as_ref()
            .map(|gate| admission_bindings::verdict(gate, &name, nodes.as_deref())),
    );
    verdicts.push(respected(policy, seen));
    let mut within: Vec<String> = seen
        .policies
        .iter()
        .filter(|other| other.name_any() != name)
        .filter(|other| permissions.lies_within(&seen.permissions(other)))
        .map(|other| other.name_any())
        .collect();
    within.sort();
    within.truncate(256);
    let old = policy.status.clone().unwrap_or_default();
    ResidencyPolicyStatus {
        conditions: conditions::merge(&old.conditions, &verdicts, policy.meta().generation, now),
        observed_generation: policy.meta().generation,
        used_by: i32::try_from(users_of_policy(&name, seen)).ok(),
        permits,
        nodes,
        within,
        copies: copies.under_policy(&name, seen),
    }
}

/// Counts the stores, workflows and namespaces that reference a policy.
fn users_of_policy(name: &str, seen: &ClusterSeen) -> usize {
    let stores = seen
        .stores
        .iter()
        .map(|s| &s.spec.residency_policy_ref.name);
    let workflows = seen
        .workflows
        .iter()
        .map(|w| &w.spec.residency_policy_ref.name);
    stores
        .chain(workflows)
        .chain(seen.ceilings.values())
        .filter(|n| *n == name)
        .count()
}

/// The maximum number of violations in the condition message. `kubectl domicile explain policy`
/// shows all of them.
const SHOWN: usize = 8;

/// Returns the policy's `Respected` condition, which lists the existing data copies that violate
/// it.
fn respected(policy: &ResidencyPolicy, seen: &ClusterSeen) -> ConditionDraft {
    let name = policy.name_any();
    let mut found: Vec<String> = Vec::new();
    for store in &seen.stores {
        if store.spec.residency_policy_ref.name == name {
            let namespace = store.namespace().unwrap_or_default();
            let permissions = seen.permissions_in(policy, &namespace);
            let outside = forbidden::of_store(store, &permissions, seen.regions(), &seen.nodes);
            found.extend(outside);
        }
    }
    for workflow in &seen.workflows {
        if workflow.spec.residency_policy_ref.name == name {
            let namespace = workflow.namespace().unwrap_or_default();
            let permissions = seen.permissions_in(policy, &namespace);
            found.extend(forbidden::of_workflow(workflow, &permissions));
        }
    }
    found.sort();
    if found.is_empty() {
        return ConditionDraft::new(
            conditions::RESPECTED,
            true,
            reasons::AS_SPECIFIED,
            "all data copies that this policy governs are in permitted regions",
        );
    }
    let more = found.len().saturating_sub(SHOWN);
    found.truncate(SHOWN);
    if more > 0 {
        found.push(format!(
            "and {more} more: run `kubectl domicile explain policy {name}` for the full list"
        ));
    }
    ConditionDraft::new(
        conditions::RESPECTED,
        false,
        reasons::OUTSIDE,
        found.join("; "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::region::{NodeWitnesses, RegionSpec};

    fn seen(stamp: Option<&str>) -> ClusterSeen {
        let witness = [(labels::NODE_TOPOLOGY_REGION.to_owned(), "w".to_owned())];
        let nodes = NodeWitnesses {
            labels: witness.clone().into(),
            provider_id_prefix: None,
            ..NodeWitnesses::default()
        };
        let mut node = NodeFacts {
            name: "n".into(),
            labels: witness.into(),
            provider_id: None,
            usable: true,
        };
        if let Some(stamp) = stamp {
            node.labels.insert(labels::NODE_REGION.into(), stamp.into());
        }
        ClusterSeen {
            regions: vec![Arc::new(Region::new(
                "west",
                RegionSpec {
                    buckets: None,
                    jurisdictions: vec![],
                    nodes,
                },
            ))],
            nodes: vec![node],
            ..ClusterSeen::default()
        }
    }

    fn stamps(seen: &ClusterSeen) -> Vec<Write> {
        plan(seen, Timestamp::UNIX_EPOCH)
            .into_iter()
            .filter(|w| matches!(w, Write::Stamp { .. }))
            .collect()
    }

    #[test]
    fn a_verified_node_is_stamped_once() {
        let stamp = Write::Stamp {
            node: "n".into(),
            region: Some("west".into()),
        };
        assert_eq!(stamps(&seen(None)), std::slice::from_ref(&stamp));
        assert_eq!(stamps(&seen(Some("elsewhere"))), [stamp]);
        assert_eq!(stamps(&seen(Some("west"))), []);
    }

    #[test]
    fn a_stamp_goes_when_a_witness_disagrees() {
        let mut world = seen(Some("west"));
        world.nodes[0]
            .labels
            .insert(labels::NODE_TOPOLOGY_REGION.into(), "e".into());
        assert_eq!(
            stamps(&world),
            [Write::Stamp {
                node: "n".into(),
                region: None
            }]
        );
    }

    #[test]
    fn a_narrowed_policy_says_what_it_forbids_and_what_is_in_use_is_counted() {
        let mut world = seen(Some("west"));
        let policy: ResidencyPolicy = serde_json::from_value(serde_json::json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "records", "generation": 1 },
            "spec": { "permits": [{ "data": "Primary", "regions": ["west"] }] },
        }))
        .unwrap();
        let store = serde_json::from_value(serde_json::json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore", "metadata": { "name": "s", "namespace": "n" },
            "spec": { "residencyPolicyRef": { "name": "records" }, "storage": { "size": "1Gi" },
                      "placement": [{ "region": "west", "instances": 2 }] },
            "status": { "primary": "s-1", "instances": [{ "name": "s-1", "region": "west", "node": "n" }, { "name": "s-2", "region": "west", "node": "n" }] },
        }))
        .unwrap();
        let mut ceiling = policy.clone();
        ceiling.metadata.name = Some("ceiling".into());
        world.policies = vec![Arc::new(policy), Arc::new(ceiling)];
        world.stores = vec![Arc::new(store)];
        world.ceilings = [("n".to_owned(), "ceiling".to_owned())].into();
        world.gate = Some(Gate {
            installed: true,
            version: (1, 37),
        });
        let mut statuses = BTreeMap::new();
        let writes = plan(&world, Timestamp::UNIX_EPOCH);
        for write in &writes {
            match write {
                Write::Policy(name, status) => {
                    statuses.insert(name.clone(), status.clone());
                }
                Write::Region(_, status) => assert_eq!(status.used_by, Some(3)),
                _ => {}
            }
        }
        let status = &statuses["records"];
        assert_eq!(
            (status.used_by, statuses["ceiling"].used_by),
            (Some(1), Some(1))
        );
        assert_eq!(status.within, ["ceiling"]);
        assert_eq!(status.nodes, Some(vec!["n".to_owned()]));
        let respected = status
            .conditions
            .iter()
            .find(|c| c.type_ == conditions::RESPECTED)
            .unwrap();
        assert_eq!(respected.status, "False");
        assert!(
            respected
                .message
                .starts_with("n/s: instance s-2 is on node n: region west is not permitted for Standby by ResidencyPolicy records"),
            "{}",
            respected.message
        );
        let binds = writes.iter().filter(|w| matches!(w, Write::Bind(_)));
        assert_eq!(binds.count(), 3, "two policy bindings and the catch-all binding");
        world.gate = None;
        let silent = plan(&world, Timestamp::UNIX_EPOCH);
        assert!(
            silent
                .iter()
                .all(|w| !matches!(w, Write::Bind(_) | Write::Unbind { .. }))
        );
    }

    #[test]
    fn a_region_that_nothing_uses_may_go_though_its_jurisdiction_is_permitted() {
        let used = |permit: serde_json::Value, buckets: bool| {
            let mut world = seen(None);
            let mut region = (*world.regions[0]).clone();
            region.spec.jurisdictions = vec!["US".into()];
            region.spec.buckets = buckets.then(Default::default);
            world.regions = vec![Arc::new(region)];
            let policy = serde_json::from_value(serde_json::json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "records" },
                "spec": { "permits": [permit] },
            }));
            world.policies = vec![Arc::new(policy.unwrap())];
            world.ceilings = [("n".to_owned(), "records".to_owned())].into();
            users_of_region(&world.regions[0], &world)
        };
        let jurisdiction =
            |data: &str| serde_json::json!({ "data": data, "jurisdictions": ["US"] });
        assert_eq!(used(jurisdiction("Standby"), false), 0);
        let named = serde_json::json!({ "data": "Standby", "regions": ["west"] });
        assert_eq!(used(named, false), 1);
        assert_eq!(used(jurisdiction("Backup"), true), 1);
    }

    #[test]
    fn an_unchanged_world_is_left_alone_whatever_the_time() {
        let mut world = seen(Some("west"));
        for write in plan(&world, Timestamp::UNIX_EPOCH) {
            if let Write::Region(_, status) = write {
                let mut region = (*world.regions[0]).clone();
                region.status = Some(status);
                world.regions = vec![Arc::new(region)];
            }
        }
        assert_eq!(plan(&world, Timestamp::from_second(99).unwrap()), []);
    }
}
