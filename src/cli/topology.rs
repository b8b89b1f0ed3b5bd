//! The inputs and the violation checks of `kubectl domicile explain policy` and `explain region`.
//!
//! `TopologySnapshot` loads the Kubernetes objects. It then finds the stores, workflows and pods in
//! a location that a `ResidencyPolicy` does not permit. A store is a PostgreSQL cluster, and a
//! workflow processes privacy requests.
//!
//! A namespace can name a policy in its residency label. That policy "limits" the namespace: no
//! other policy can permit more there.
//!
//! Permissions and node locations are computed from the live objects with the residency rules, not
//! taken from the operator's status. Resources that the user may not list are `None` and are
//! reported as not checked.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod};
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use domicile_api::{PrivacyDataStore, Region, ResidencyPolicy, RightsWorkflow, labels};
use domicile_operator::common::context::node_facts;
use domicile_rules::residency::binding::{self, POD_KINDS, PodBinding, STORE_KINDS};
use domicile_rules::residency::{NodeFacts, ResidencyPermissions, check_signals, policy_report};

/// A pod that is bound to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledPod {
    pub namespace: String,
    pub name: String,
    pub node: String,
    /// Whether the pod belongs to a store, according to its labels.
    pub is_store_pod: bool,
}

/// The cluster's policies, Regions, nodes and workloads. An optional field is `None` if the user
/// may not list that resource.
#[derive(Clone, Debug, Default)]
pub struct TopologySnapshot {
    pub policies: Vec<ResidencyPolicy>,
    pub regions: Vec<Region>,
    pub nodes: Option<Vec<NodeFacts>>,
    pub stores: Option<Vec<PrivacyDataStore>>,
    pub workflows: Option<Vec<RightsWorkflow>>,
    /// For each namespace with the residency label, the name of the policy that limits it.
    pub namespace_policies: Option<BTreeMap<String, String>>,
    /// The scheduled pods in the namespaces that [`Self::load`] selected. `None` if the user may
    /// not list namespaces, or may not list pods in one of the selected ones.
    pub pods: Option<Vec<ScheduledPod>>,
}

async fn list_all<K>(client: &Client) -> kube::Result<Vec<K>>
where
    K: Resource + Clone + DeserializeOwned + std::fmt::Debug,
    K::DynamicType: Default,
{
    let api: Api<K> = Api::all(client.clone());
    Ok(api.list(&ListParams::default()).await?.items)
}

/// Maps a Forbidden error to `None`.
fn none_if_forbidden<T>(result: kube::Result<T>) -> anyhow::Result<Option<T>> {
    match result {
        Ok(result) => Ok(Some(result)),
        Err(kube::Error::Api(status)) if status.is_forbidden() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns `None` for a pod that is unscheduled or has terminated.
fn scheduled_pod(pod: &Pod) -> Option<ScheduledPod> {
    let terminated = pod
        .status
        .as_ref()
        .and_then(|s| s.phase.as_deref())
        .is_some_and(|phase| phase == "Succeeded" || phase == "Failed");
    let node = pod.spec.as_ref()?.node_name.clone()?;
    (!terminated && !node.is_empty()).then(|| ScheduledPod {
        namespace: pod.namespace().unwrap_or_default(),
        name: pod.name_any(),
        node,
        is_store_pod: pod.labels().contains_key(labels::STORE),
    })
}

impl TopologySnapshot {
    /// Lists all resources. Pods are listed only in the namespaces limited by `policy`, or by any
    /// policy if it is `None`.
    ///
    /// Fails if the user may not list policies or Regions.
    pub async fn load(client: &Client, policy: Option<&str>) -> anyhow::Result<Self> {
        let policies = list_all(client).await?;
        let regions = list_all(client).await?;
        let nodes = none_if_forbidden(list_all::<Node>(client).await)?;
        let namespaces: Api<Namespace> = Api::all(client.clone());
        let labeled = ListParams::default().labels(labels::RESIDENCY);
        let namespace_policies = none_if_forbidden(namespaces.list(&labeled).await)?.map(|items| {
            items
                .iter()
                .filter_map(|n| Some((n.name_any(), n.labels().get(labels::RESIDENCY)?.clone())))
                .collect::<BTreeMap<_, _>>()
        });
        let mut pods = namespace_policies.is_some().then(Vec::new);
        let is_selected =
            |limiting_policy: &str| policy.is_none_or(|policy| policy == limiting_policy);
        for (namespace, _) in namespace_policies
            .iter()
            .flatten()
            .filter(|(_, c)| is_selected(c))
        {
            let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
            let listed = none_if_forbidden(api.list(&ListParams::default()).await)?;
            pods = match (pods, listed) {
                (Some(mut items), Some(listed)) => {
                    items.extend(listed.iter().filter_map(scheduled_pod));
                    Some(items)
                }
                _ => None,
            };
        }
        Ok(Self {
            policies,
            regions,
            nodes: nodes.map(|items| items.iter().map(node_facts).collect()),
            stores: none_if_forbidden(list_all(client).await)?,
            workflows: none_if_forbidden(list_all(client).await)?,
            namespace_policies,
            pods,
        })
    }

    /// Returns a copy with the Regions and policies of a YAML stream added or replaced by name.
    /// Other kinds are ignored.
    ///
    /// Fails if the stream is invalid or contains neither kind.
    pub fn with_manifests(&self, manifests: &str) -> anyhow::Result<Self> {
        let mut proposed = self.clone();
        let mut found = false;
        let objects = crate::yaml_stream::parse_manifests(manifests)
            .context("failed to parse the --if file as YAML")?;
        for object in objects {
            match object["kind"].as_str() {
                Some("Region") => upsert(&mut proposed.regions, object)?,
                Some("ResidencyPolicy") => upsert(&mut proposed.policies, object)?,
                _ => continue,
            }
            found = true;
        }
        anyhow::ensure!(found, "the --if file contains no Region or ResidencyPolicy");
        Ok(proposed)
    }

    /// Returns the sorted violations of `policy`.
    #[must_use]
    pub fn violations(&self, policy: &ResidencyPolicy) -> Vec<String> {
        let name = policy.name_any();
        let permissions = ResidencyPermissions::resolve(policy, &self.regions);
        let no_nodes = Vec::new();
        let nodes = self.nodes.as_ref().unwrap_or(&no_nodes);
        let permissions_in = |namespace: Option<String>| {
            let namespace_policies = self.namespace_policies.iter().flatten();
            let namespace_policy = namespace_policies
                .filter(|(n, _)| Some(*n) == namespace.as_ref())
                .find_map(|(_, p)| self.policies.iter().find(|q| q.name_any() == *p));
            let own = permissions.clone();
            match namespace_policy {
                Some(namespace_policy) if namespace_policy.name_any() != name => own.limited_by(
                    ResidencyPermissions::resolve(namespace_policy, &self.regions),
                ),
                _ => own,
            }
        };
        let mut violations: Vec<String> = Vec::new();
        let stores = self.stores.iter().flatten();
        for store in stores.filter(|s| s.spec.residency_policy_ref.name == name) {
            let permissions = permissions_in(store.namespace());
            violations.extend(policy_report::store_violations(
                store,
                &permissions,
                &self.regions,
                nodes,
            ));
        }
        let workflows = self.workflows.iter().flatten();
        for workflow in workflows.filter(|w| w.spec.residency_policy_ref.name == name) {
            let permissions = permissions_in(workflow.namespace());
            violations.extend(policy_report::workflow_violations(workflow, &permissions));
        }
        violations.extend(self.pod_violations(policy, &permissions, nodes));
        violations.sort();
        violations
    }

    /// Returns a message for each pod that runs in a namespace limited by `policy`, on a node that
    /// the policy does not permit.
    fn pod_violations(
        &self,
        policy: &ResidencyPolicy,
        permissions: &ResidencyPermissions,
        nodes: &[NodeFacts],
    ) -> Vec<String> {
        let (Some(pods), Some(namespace_policies), Some(_)) =
            (&self.pods, &self.namespace_policies, &self.nodes)
        else {
            return Vec::new();
        };
        // Check against the current rules, not the published status, to catch pods that were bound
        // before the policy was narrowed.
        let current_policy = with_current_status(policy, permissions, &self.regions, nodes);
        let name = policy.name_any();
        let limited_pods = pods
            .iter()
            .filter(|pod| namespace_policies.get(&pod.namespace) == Some(&name));
        limited_pods
            .filter_map(|pod| {
                let node = nodes.iter().find(|n| n.name == pod.node);
                let label = node.and_then(|n| n.labels.get(labels::NODE_TOPOLOGY_REGION));
                let bound = PodBinding {
                    namespace: &pod.namespace,
                    node: &pod.node,
                    region: label.map(String::as_str),
                    kinds: if pod.is_store_pod {
                        &STORE_KINDS
                    } else {
                        &POD_KINDS
                    },
                };
                let violation = binding::check_binding(&current_policy, &bound).err()?;
                Some(format!("pod {}/{}: {violation}", pod.namespace, pod.name))
            })
            .collect()
    }

    /// Returns the violations of all policies. Store conditions are ignored, because they reflect
    /// the deployed rules and would be wrong in a dry run.
    #[must_use]
    pub fn all_violations(&self) -> BTreeSet<String> {
        let mut topology = self.clone();
        for store in topology.stores.iter_mut().flatten() {
            if let Some(status) = &mut store.status {
                status.conditions.clear();
            }
        }
        let policies = topology.policies.iter();
        policies.flat_map(|p| topology.violations(p)).collect()
    }

    /// Explains why a node is in no Region by listing the mismatched signals (such as node labels
    /// and the provider ID) of each partially matching Region.
    #[must_use]
    pub fn explain_no_region(&self, node: &NodeFacts) -> String {
        let mut near_misses: Vec<String> = Vec::new();
        for region in &self.regions {
            let signals = check_signals(&region.spec, node);
            if signals.iter().any(|a| a.matches) {
                let mismatches: Vec<String> = signals
                    .iter()
                    .filter(|a| !a.matches)
                    .map(ToString::to_string)
                    .collect();
                near_misses.push(format!(
                    "not in Region {}: {}",
                    region.name_any(),
                    mismatches.join(", ")
                ));
            }
        }
        near_misses.sort();
        if near_misses.is_empty() {
            let label = node.labels.get(labels::NODE_TOPOLOGY_REGION);
            let label = label.map_or("none".to_owned(), Clone::clone);
            let id = node.provider_id.as_deref().unwrap_or("none");
            format!(
                "the node matches no Region ({}: {label}, providerID: {id})",
                labels::NODE_TOPOLOGY_REGION
            )
        } else {
            near_misses.join("; ")
        }
    }

    /// Returns the resources that the user may not list.
    #[must_use]
    pub fn unchecked_resources(&self) -> Vec<&'static str> {
        let resources = [
            ("nodes", self.nodes.is_none()),
            ("stores", self.stores.is_none()),
            ("workflows", self.workflows.is_none()),
            ("namespaces", self.namespace_policies.is_none()),
            ("pods", self.pods.is_none()),
        ];
        let resources = resources.into_iter().filter(|(_, missing)| *missing);
        resources.map(|(name, _)| name).collect()
    }
}

/// Deserializes `object` and adds it to `objects`, replacing any object of the same name.
fn upsert<K: Resource + DeserializeOwned>(
    objects: &mut Vec<K>,
    object: serde_json::Value,
) -> anyhow::Result<()> {
    let description = format!(
        "{} {}",
        object["kind"].as_str().unwrap_or_default(),
        object["metadata"]["name"].as_str().unwrap_or("(unnamed)")
    );
    let new: K = serde_json::from_value(object)
        .with_context(|| format!("invalid {description} in the --if file"))?;
    let name = new.name_any();
    objects.retain(|old| old.name_any() != name);
    objects.push(new);
    Ok(())
}

/// Returns the policy with the status that the operator would publish now.
fn with_current_status(
    policy: &ResidencyPolicy,
    permissions: &ResidencyPermissions,
    regions: &[Region],
    nodes: &[NodeFacts],
) -> ResidencyPolicy {
    let published = binding::admission_data(permissions, regions, nodes);
    let mut policy = policy.clone();
    let mut status = policy.status.unwrap_or_default();
    status.observed_generation = Some(policy.metadata.generation.unwrap_or(0));
    status.permits = published.permits;
    status.nodes = published.nodes;
    policy.status = Some(status);
    policy
}
