//! Plans the operator's writes to cluster-scoped objects: node labels, the status of each `Region`
//! and `ResidencyPolicy`, and admission policy bindings. The statuses count the stores and
//! workflows that use them.
//!
//! Planning is pure. The *verified region label*, on which pods are scheduled, names a node's
//! Region only while the node's location is certain. The label is removed as soon as one of the
//! node's labels or its provider ID disagrees, so that no new pods are scheduled there.
//!
//! - `admission_bindings`: plans the bindings with which the API server enforces the policies
//! - `copies`: summarizes where primaries and standbys run, for the statuses

pub mod admission_bindings;
pub mod copies;

use jiff::Timestamp;
use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicyBinding;
use kube::{Resource, ResourceExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use self::admission_bindings::AdmissionSupport;
use self::copies::DataCopies;
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::region::RegionStatus;
use domicile_api::residency_policy::{Data, ResidencyPolicyStatus};
use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels};
use domicile_rules::residency::binding::{self, AdmissionData};
use domicile_rules::residency::{
    NodeFacts, ResidencyPermissions, is_identified_by_labels, locate_node, policy_report,
};

/// One write to the API server.
#[derive(Clone, Debug, PartialEq)]
pub enum TopologyWrite {
    /// Sets or removes the verified region label of a node.
    LabelNode {
        node: String,
        /// The name of the Region, or `None` to remove the label.
        region: Option<String>,
    },
    /// Updates the status of the named Region.
    RegionStatus(String, RegionStatus),
    /// Updates the status of the named ResidencyPolicy.
    PolicyStatus(String, Box<ResidencyPolicyStatus>),
    /// Creates or updates an admission policy binding.
    ApplyBinding(Box<ValidatingAdmissionPolicyBinding>),
    /// Deletes an obsolete admission policy binding.
    DeleteBinding {
        name: String,
        /// A precondition that protects a recreated binding of the same name.
        uid: String,
    },
}

/// The cached cluster state that planning is based on.
#[derive(Clone, Debug, Default)]
pub struct ClusterSnapshot {
    pub regions: Vec<Arc<Region>>,
    pub policies: Vec<Arc<ResidencyPolicy>>,
    pub nodes: Vec<NodeFacts>,
    pub stores: Vec<Arc<PrivacyDataStore>>,
    pub workflows: Vec<Arc<RightsWorkflow>>,
    /// The name of each namespace's policy, by namespace.
    pub namespace_policies: BTreeMap<String, String>,
    /// `None` if unknown, in which case the bindings are left unchanged.
    pub admission_support: Option<AdmissionSupport>,
    /// The bindings of Domicile's admission policies.
    pub bindings: Vec<Arc<ValidatingAdmissionPolicyBinding>>,
    /// Whether no node gets the verified region label. Existing labels are then removed, because
    /// they would go stale.
    pub without_node_labels: bool,
    /// The name of this Kubernetes cluster, if it has one.
    pub cluster: Option<String>,
}

impl ClusterSnapshot {
    fn regions(&self) -> impl Iterator<Item = &Region> + Clone {
        self.regions.iter().map(AsRef::as_ref)
    }

    fn permissions(&self, policy: &ResidencyPolicy) -> ResidencyPermissions {
        ResidencyPermissions::resolve(policy, self.regions())
    }

    /// Returns what `policy` permits in a namespace, restricted by the namespace's policy.
    fn permissions_in(&self, policy: &ResidencyPolicy, namespace: &str) -> ResidencyPermissions {
        let own = self.permissions(policy);
        let namespace_policy = self.namespace_policies.get(namespace);
        let namespace_policy =
            namespace_policy.and_then(|name| self.policies.iter().find(|p| p.name_any() == *name));
        match namespace_policy {
            Some(namespace_policy) => own.limited_by(self.permissions(namespace_policy)),
            None => own,
        }
    }
}

/// Returns the writes that bring the cluster to the desired state.
///
/// Stale node labels are removed first. New labels come last, so that nothing else waits for them
/// in clusters where nodes cannot be labeled.
#[must_use]
pub fn plan(snapshot: &ClusterSnapshot, now: Timestamp) -> Vec<TopologyWrite> {
    let label_writes = snapshot.nodes.iter().filter_map(|node| {
        let region = locate_node(node, snapshot.regions())
            .region()
            .filter(|_| !snapshot.without_node_labels)
            .map(str::to_owned);
        let differs = node.labels.get(labels::NODE_REGION) != region.as_ref();
        differs.then(|| TopologyWrite::LabelNode {
            node: node.name.clone(),
            region,
        })
    });
    let (mut writes, new_labels): (Vec<TopologyWrite>, Vec<TopologyWrite>) =
        label_writes.partition(|w| matches!(w, TopologyWrite::LabelNode { region: None, .. }));
    let copies = DataCopies::from_snapshot(snapshot);
    for region in &snapshot.regions {
        let desired = region_status(region, snapshot, &copies, now);
        if region.status.as_ref() != Some(&desired) {
            writes.push(TopologyWrite::RegionStatus(region.name_any(), desired));
        }
    }
    let (mut enforced, mut unenforceable) = (BTreeSet::new(), BTreeSet::new());
    for policy in &snapshot.policies {
        let desired = policy_status(policy, snapshot, &copies, now);
        if let Some(support) = &snapshot.admission_support {
            let can_enforce = support.can_enforce(desired.nodes.as_deref());
            let set = if can_enforce {
                &mut enforced
            } else {
                &mut unenforceable
            };
            set.insert(policy.name_any());
        }
        if policy.status.as_ref() != Some(&desired) {
            writes.push(TopologyWrite::PolicyStatus(
                policy.name_any(),
                Box::new(desired),
            ));
        }
    }
    if let Some(support) = &snapshot.admission_support {
        writes.extend(admission_bindings::plan(
            support,
            &enforced,
            &unenforceable,
            &snapshot.bindings,
        ));
    }
    writes.extend(new_labels);
    writes
}

/// Counts the policies, stores and workflows that use a Region.
///
/// A policy counts if it is in use and names the Region. Unused policies are ignored, so that a
/// policy and its Region can be deleted in either order.
///
/// Backup buckets are counted through their policies. If the Region has `spec.buckets`, every
/// policy in use that permits backups there counts. That includes a policy that names only the
/// Region's jurisdiction.
fn count_region_users(region: &Region, snapshot: &ClusterSnapshot) -> usize {
    let name = &region.name_any();
    let policies = snapshot.policies.iter().filter(|p| {
        let mut permits = p.spec.permits.iter();
        count_policy_users(&p.name_any(), snapshot) > 0
            && (permits.any(|permit| permit.regions.contains(name))
                || (region.spec.buckets.is_some()
                    && snapshot.permissions(p).permits(Data::Backup, name)))
    });
    let stores = snapshot.stores.iter().filter(|s| {
        let placed = s.status.iter().flat_map(|s| &s.instances);
        s.spec.placement().iter().any(|p| p.region == *name)
            || placed.into_iter().any(|i| i.region.as_ref() == Some(name))
    });
    let workflows = snapshot
        .workflows
        .iter()
        .filter(|w| w.spec.workers.pools.iter().any(|p| p.region == *name));
    policies.count() + stores.count() + workflows.count()
}

fn region_status(
    region: &Region,
    snapshot: &ClusterSnapshot,
    copies: &DataCopies<'_>,
    now: Timestamp,
) -> RegionStatus {
    let name = region.name_any();
    let region_nodes: Vec<&NodeFacts> = snapshot
        .nodes
        .iter()
        .filter(|n| locate_node(n, snapshot.regions()).region() == Some(name.as_str()))
        .collect();
    let zones: BTreeSet<String> = region_nodes
        .iter()
        .filter_map(|n| n.labels.get(labels::NODE_ZONE).cloned())
        .collect();
    let ready = if snapshot.without_node_labels
        && !is_identified_by_labels(region, snapshot.regions())
    {
        let message = unidentified_region_message(&name);
        ConditionDraft::new(conditions::READY, false, reasons::INVALID, message)
    } else if region_nodes.is_empty() {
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
            format!(
                "{} node(s) in {} zone(s)",
                region_nodes.len(),
                zones.len().max(1)
            ),
        )
    };
    let previous = region.status.clone().unwrap_or_default();
    RegionStatus {
        conditions: conditions::merge(
            &previous.conditions,
            &[ready],
            region.meta().generation,
            now,
        ),
        observed_generation: region.meta().generation,
        nodes: i32::try_from(region_nodes.len()).ok(),
        used_by: i32::try_from(count_region_users(region, snapshot)).ok(),
        zones: zones.into_iter().take(64).collect(),
        copies: copies.in_region(region, snapshot),
    }
}

fn policy_status(
    policy: &ResidencyPolicy,
    snapshot: &ClusterSnapshot,
    copies: &DataCopies<'_>,
    now: Timestamp,
) -> ResidencyPolicyStatus {
    let name = policy.name_any();
    let permissions = snapshot.permissions(policy);
    let unknown: Vec<&str> = permissions.undefined_references().collect();
    let ready = if unknown.is_empty() {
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
    let AdmissionData { permits, nodes } =
        binding::admission_data(&permissions, snapshot.regions(), &snapshot.nodes);
    let mut drafts = vec![ready];
    drafts.extend(
        snapshot.admission_support.as_ref().map(|support| {
            admission_bindings::enforced_condition(support, &name, nodes.as_deref())
        }),
    );
    drafts.push(respected_condition(policy, snapshot));
    drafts.push(enforceable_condition(&permissions));
    let mut within: Vec<String> = snapshot
        .policies
        .iter()
        .filter(|other| other.name_any() != name)
        .filter(|other| permissions.is_subset_of(&snapshot.permissions(other)))
        .map(|other| other.name_any())
        .collect();
    within.sort();
    within.truncate(256);
    let previous = policy.status.clone().unwrap_or_default();
    ResidencyPolicyStatus {
        conditions: conditions::merge(&previous.conditions, &drafts, policy.meta().generation, now),
        observed_generation: policy.meta().generation,
        used_by: i32::try_from(count_policy_users(&name, snapshot)).ok(),
        permits,
        nodes,
        within,
        copies: copies.under_policy(&name, snapshot),
        cluster: snapshot.cluster.clone(),
    }
}

/// Returns the policy's `Enforceable` condition. The admission policy `domicile-unenforceable`
/// returns the same messages as warnings.
fn enforceable_condition(permissions: &ResidencyPermissions) -> ConditionDraft {
    let limits = permissions.kinds().filter_map(|data| match data {
        Data::Snapshot => Some(
            "the Snapshot permit is not enforced: Domicile creates no volume snapshots, and cannot locate those of other tools",
        ),
        Data::Export => Some(
            "the Export permit restricts only where gateways and the desk serve exports: a stored export follows the policy of the \
             ledger's store, and Domicile cannot check where a downloaded export goes",
        ),
        Data::Primary | Data::Standby | Data::Backup | Data::Worker | Data::Gateway => None,
    });
    let (kind, message) = (
        conditions::ENFORCEABLE,
        limits.collect::<Vec<_>>().join("; "),
    );
    if message.is_empty() {
        let message = "Domicile can enforce every entry of spec.permits";
        return ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message);
    }
    ConditionDraft::new(kind, false, reasons::UNOBSERVABLE_DATA, message)
}

/// Counts the stores, workflows and namespaces that reference a policy.
fn count_policy_users(name: &str, snapshot: &ClusterSnapshot) -> usize {
    let stores = snapshot
        .stores
        .iter()
        .map(|s| &s.spec.residency_policy_ref.name);
    let workflows = snapshot
        .workflows
        .iter()
        .map(|w| &w.spec.residency_policy_ref.name);
    stores
        .chain(workflows)
        .chain(snapshot.namespace_policies.values())
        .filter(|n| *n == name)
        .count()
}

/// The maximum number of violations in the condition message. `kubectl domicile explain policy`
/// shows all of them.
const MAX_LISTED_VIOLATIONS: usize = 8;

/// Returns the policy's `Respected` condition, which lists the existing data copies (anything that
/// holds or processes personal data, such as instances and workers) that violate it.
fn respected_condition(policy: &ResidencyPolicy, snapshot: &ClusterSnapshot) -> ConditionDraft {
    let name = policy.name_any();
    let mut violations: Vec<String> = Vec::new();
    for store in &snapshot.stores {
        if store.spec.residency_policy_ref.name == name {
            let namespace = store.namespace().unwrap_or_default();
            let permissions = snapshot.permissions_in(policy, &namespace);
            let store_violations = policy_report::store_violations(
                store,
                &permissions,
                snapshot.regions(),
                &snapshot.nodes,
            );
            violations.extend(store_violations);
        }
    }
    for workflow in &snapshot.workflows {
        if workflow.spec.residency_policy_ref.name == name {
            let namespace = workflow.namespace().unwrap_or_default();
            let permissions = snapshot.permissions_in(policy, &namespace);
            violations.extend(policy_report::workflow_violations(workflow, &permissions));
        }
    }
    violations.sort();
    if violations.is_empty() {
        return ConditionDraft::new(
            conditions::RESPECTED,
            true,
            reasons::AS_SPECIFIED,
            "all data copies that this policy governs are in permitted regions",
        );
    }
    let more = violations.len().saturating_sub(MAX_LISTED_VIOLATIONS);
    violations.truncate(MAX_LISTED_VIOLATIONS);
    if more > 0 {
        violations.push(format!(
            "and {more} more: run `kubectl domicile explain policy {name}` for the full list"
        ));
    }
    ConditionDraft::new(
        conditions::RESPECTED,
        false,
        reasons::OUTSIDE,
        violations.join("; "),
    )
}

/// Explains why no pod can be scheduled in a Region while the operator does not label nodes.
#[must_use]
pub fn unidentified_region_message(region: &str) -> String {
    format!(
        "no pod can be scheduled in Region {region}, because node labels alone do not identify it and the operator does not label \
         nodes: remove its providerIDPrefix and exceptLabels and give every Region a different value of the same label, or set the \
         Helm value residency.labelNodes to true"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::region::{NodeCriteria, RegionSpec};

    fn cluster_snapshot(region_label: Option<&str>) -> ClusterSnapshot {
        let topology_label = [(labels::NODE_TOPOLOGY_REGION.to_owned(), "w".to_owned())];
        let nodes = NodeCriteria {
            labels: topology_label.clone().into(),
            provider_id_prefix: None,
            ..NodeCriteria::default()
        };
        let mut node = NodeFacts {
            name: "n".into(),
            labels: topology_label.into(),
            provider_id: None,
            usable: true,
        };
        if let Some(region_label) = region_label {
            node.labels
                .insert(labels::NODE_REGION.into(), region_label.into());
        }
        ClusterSnapshot {
            regions: vec![Arc::new(Region::new(
                "west",
                RegionSpec {
                    buckets: None,
                    jurisdictions: vec![],
                    nodes,
                },
            ))],
            nodes: vec![node],
            ..ClusterSnapshot::default()
        }
    }

    fn label_writes(snapshot: &ClusterSnapshot) -> Vec<TopologyWrite> {
        plan(snapshot, Timestamp::UNIX_EPOCH)
            .into_iter()
            .filter(|w| matches!(w, TopologyWrite::LabelNode { .. }))
            .collect()
    }

    #[test]
    fn policy_status_names_permits_that_cannot_be_enforced() {
        let snapshot = cluster_snapshot(None);
        let copies = DataCopies::from_snapshot(&snapshot);
        for (data, status, text) in [
            ("Backup", "True", "every entry"),
            ("Snapshot", "False", "the Snapshot permit is not enforced"),
            ("Export", "False", "where a downloaded export goes"),
        ] {
            let spec = serde_json::json!({ "permits": [{ "data": data, "regions": ["west"] }] });
            let policy = ResidencyPolicy::new("records", serde_json::from_value(spec).unwrap());
            let all = policy_status(&policy, &snapshot, &copies, Timestamp::UNIX_EPOCH).conditions;
            assert!(conditions::is_true(&all, conditions::READY));
            let found = all.iter().find(|c| c.type_ == conditions::ENFORCEABLE);
            assert!(
                found.is_some_and(|c| c.status == status && c.message.contains(text)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn labels_verified_node_once() {
        let write = TopologyWrite::LabelNode {
            node: "n".into(),
            region: Some("west".into()),
        };
        assert_eq!(
            label_writes(&cluster_snapshot(None)),
            std::slice::from_ref(&write)
        );
        assert_eq!(label_writes(&cluster_snapshot(Some("elsewhere"))), [write]);
        assert_eq!(label_writes(&cluster_snapshot(Some("west"))), []);
    }

    #[test]
    fn without_node_labels_only_removes_labels() {
        let mut snapshot = cluster_snapshot(None);
        snapshot.without_node_labels = true;
        assert_eq!(label_writes(&snapshot), []);
        snapshot.nodes = cluster_snapshot(Some("west")).nodes;
        let removal = TopologyWrite::LabelNode {
            node: "n".into(),
            region: None,
        };
        assert_eq!(label_writes(&snapshot), [removal]);
    }

    #[test]
    fn without_node_labels_region_must_be_identified_by_labels() {
        let ready_reason = |snapshot: &ClusterSnapshot| {
            let mut writes = plan(snapshot, Timestamp::UNIX_EPOCH).into_iter();
            writes.find_map(|write| match write {
                TopologyWrite::RegionStatus(_, status) => Some(status.conditions[0].reason.clone()),
                _ => None,
            })
        };
        let mut snapshot = cluster_snapshot(None);
        snapshot.without_node_labels = true;
        assert_eq!(ready_reason(&snapshot).unwrap(), reasons::AS_SPECIFIED);
        let criteria = &mut Arc::make_mut(&mut snapshot.regions[0]).spec.nodes;
        criteria.provider_id_prefix = Some("gce://".into());
        assert_eq!(ready_reason(&snapshot).unwrap(), reasons::INVALID);
    }

    #[test]
    fn removes_label_when_location_signal_disagrees() {
        let mut snapshot = cluster_snapshot(Some("west"));
        snapshot.nodes[0]
            .labels
            .insert(labels::NODE_TOPOLOGY_REGION.into(), "e".into());
        assert_eq!(
            label_writes(&snapshot),
            [TopologyWrite::LabelNode {
                node: "n".into(),
                region: None
            }]
        );
    }

    #[test]
    fn policy_status_reports_violations_and_usage_counts() {
        let mut snapshot = cluster_snapshot(Some("west"));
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
        let mut namespace_policy = policy.clone();
        namespace_policy.metadata.name = Some("ceiling".into());
        snapshot.policies = vec![Arc::new(policy), Arc::new(namespace_policy)];
        snapshot.stores = vec![Arc::new(store)];
        snapshot.namespace_policies = [("n".to_owned(), "ceiling".to_owned())].into();
        snapshot.admission_support = Some(AdmissionSupport {
            installed: true,
            version: (1, 37),
        });
        let mut statuses = BTreeMap::new();
        let writes = plan(&snapshot, Timestamp::UNIX_EPOCH);
        for write in &writes {
            match write {
                TopologyWrite::PolicyStatus(name, status) => {
                    statuses.insert(name.clone(), status.clone());
                }
                TopologyWrite::RegionStatus(_, status) => assert_eq!(status.used_by, Some(3)),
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
        let bindings = writes
            .iter()
            .filter(|w| matches!(w, TopologyWrite::ApplyBinding(_)));
        assert_eq!(
            bindings.count(),
            3,
            "two policy bindings and the catch-all binding"
        );
        snapshot.admission_support = None;
        let writes_without_support = plan(&snapshot, Timestamp::UNIX_EPOCH);
        assert!(writes_without_support.iter().all(|w| !matches!(
            w,
            TopologyWrite::ApplyBinding(_) | TopologyWrite::DeleteBinding { .. }
        )));
    }

    #[test]
    fn region_permitted_only_by_jurisdiction_counts_as_unused() {
        let count_users = |permit: serde_json::Value, buckets: bool| {
            let mut snapshot = cluster_snapshot(None);
            let mut region = (*snapshot.regions[0]).clone();
            region.spec.jurisdictions = vec!["US".into()];
            region.spec.buckets = buckets.then(Default::default);
            snapshot.regions = vec![Arc::new(region)];
            let policy = serde_json::from_value(serde_json::json!({
                "apiVersion": "domicile.dev/v1alpha1", "kind": "ResidencyPolicy", "metadata": { "name": "records" },
                "spec": { "permits": [permit] },
            }));
            snapshot.policies = vec![Arc::new(policy.unwrap())];
            snapshot.namespace_policies = [("n".to_owned(), "records".to_owned())].into();
            count_region_users(&snapshot.regions[0], &snapshot)
        };
        let jurisdiction =
            |data: &str| serde_json::json!({ "data": data, "jurisdictions": ["US"] });
        assert_eq!(count_users(jurisdiction("Standby"), false), 0);
        let named = serde_json::json!({ "data": "Standby", "regions": ["west"] });
        assert_eq!(count_users(named, false), 1);
        assert_eq!(count_users(jurisdiction("Backup"), true), 1);
    }

    #[test]
    fn unchanged_cluster_needs_no_writes_at_a_later_time() {
        let mut snapshot = cluster_snapshot(Some("west"));
        for write in plan(&snapshot, Timestamp::UNIX_EPOCH) {
            if let TopologyWrite::RegionStatus(_, status) = write {
                let mut region = (*snapshot.regions[0]).clone();
                region.status = Some(status);
                snapshot.regions = vec![Arc::new(region)];
            }
        }
        assert_eq!(plan(&snapshot, Timestamp::from_second(99).unwrap()), []);
    }
}
