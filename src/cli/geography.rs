//! Loads the objects that `explain policy` and `explain region` need, and finds residency
//! violations among them.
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
use domicile_rules::residency::binding::{self, PodBinding, POD_KINDS, STORE_KINDS};
use domicile_rules::residency::{NodeFacts, ResidencyPermissions, check_signals, forbidden};

/// A pod that is bound to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placed {
    pub namespace: String,
    pub name: String,
    pub node: String,
    /// Whether the pod has the store label.
    pub of_store: bool,
}

/// The cluster's policies, Regions, nodes and workloads. An optional field is `None` if the user
/// may not list that resource.
#[derive(Clone, Debug, Default)]
pub struct Geography {
    pub policies: Vec<ResidencyPolicy>,
    pub regions: Vec<Region>,
    pub nodes: Option<Vec<NodeFacts>>,
    pub stores: Option<Vec<PrivacyDataStore>>,
    pub workflows: Option<Vec<RightsWorkflow>>,
    /// For each namespace with the residency label, the name of the policy that limits it.
    pub ceilings: Option<BTreeMap<String, String>>,
    /// The pods in the limited namespaces selected by [`Self::load`]. `None` if any of them could
    /// not be listed.
    pub pods: Option<Vec<Placed>>,
}

async fn list<K>(client: &Client) -> kube::Result<Vec<K>>
where
    K: Resource + Clone + DeserializeOwned + std::fmt::Debug,
    K::DynamicType: Default,
{
    let api: Api<K> = Api::all(client.clone());
    Ok(api.list(&ListParams::default()).await?.items)
}

/// Maps a Forbidden error to `None`.
fn allowed<T>(found: kube::Result<T>) -> anyhow::Result<Option<T>> {
    match found {
        Ok(found) => Ok(Some(found)),
        Err(kube::Error::Api(status)) if status.is_forbidden() => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Returns `None` for a pod that is unscheduled or has terminated.
fn placed(pod: &Pod) -> Option<Placed> {
    let ended = pod
        .status
        .as_ref()
        .and_then(|s| s.phase.as_deref())
        .is_some_and(|phase| phase == "Succeeded" || phase == "Failed");
    let node = pod.spec.as_ref()?.node_name.clone()?;
    (!ended && !node.is_empty()).then(|| Placed {
        namespace: pod.namespace().unwrap_or_default(),
        name: pod.name_any(),
        node,
        of_store: pod.labels().contains_key(labels::STORE),
    })
}

impl Geography {
    /// Lists all resources. Pods are listed only in the namespaces limited by `policy`, or by any
    /// policy if it is `None`.
    ///
    /// Fails if the user may not list policies or Regions.
    pub async fn read(client: &Client, policy: Option<&str>) -> anyhow::Result<Self> {
        let policies = list(client).await?;
        let regions = list(client).await?;
        let nodes = allowed(list::<Node>(client).await)?;
        let namespaces: Api<Namespace> = Api::all(client.clone());
        let labelled = ListParams::default().labels(labels::RESIDENCY);
        let ceilings = allowed(namespaces.list(&labelled).await)?.map(|all| {
            all.iter()
                .filter_map(|n| Some((n.name_any(), n.labels().get(labels::RESIDENCY)?.clone())))
                .collect::<BTreeMap<_, _>>()
        });
        let mut pods = ceilings.is_some().then(Vec::new);
        let concerned = |ceiling: &str| policy.is_none_or(|policy| policy == ceiling);
        for (namespace, _) in ceilings.iter().flatten().filter(|(_, c)| concerned(c)) {
            let api: Api<Pod> = Api::namespaced(client.clone(), namespace);
            let found = allowed(api.list(&ListParams::default()).await)?;
            pods = match (pods, found) {
                (Some(mut all), Some(found)) => {
                    all.extend(found.iter().filter_map(placed));
                    Some(all)
                }
                _ => None,
            };
        }
        Ok(Self {
            policies,
            regions,
            nodes: nodes.map(|all| all.iter().map(node_facts).collect()),
            stores: allowed(list(client).await)?,
            workflows: allowed(list(client).await)?,
            ceilings,
            pods,
        })
    }

    /// Returns a copy with the Regions and policies of a YAML stream added or replaced by name.
    /// Other kinds are ignored.
    ///
    /// Fails if the stream is invalid or contains neither kind.
    pub fn with(&self, manifests: &str) -> anyhow::Result<Self> {
        let mut changed = self.clone();
        let mut found = false;
        let objects: Vec<serde_json::Value> = serde_yaml::from_multiple(manifests)
            .context("failed to parse the --if file as YAML")?;
        for object in objects {
            match object["kind"].as_str() {
                Some("Region") => replace(&mut changed.regions, object)?,
                Some("ResidencyPolicy") => replace(&mut changed.policies, object)?,
                _ => continue,
            }
            found = true;
        }
        anyhow::ensure!(found, "the --if file contains no Region or ResidencyPolicy");
        Ok(changed)
    }

    /// Returns the sorted violations of `policy`.
    #[must_use]
    pub fn outside(&self, policy: &ResidencyPolicy) -> Vec<String> {
        let name = policy.name_any();
        let permissions = ResidencyPermissions::resolve(policy, &self.regions);
        let none = Vec::new();
        let nodes = self.nodes.as_ref().unwrap_or(&none);
        let under = |namespace: Option<String>| {
            let ceilings = self.ceilings.iter().flatten();
            let above = ceilings
                .filter(|(n, _)| Some(*n) == namespace.as_ref())
                .find_map(|(_, p)| self.policies.iter().find(|q| q.name_any() == *p));
            let own = permissions.clone();
            match above {
                Some(above) if above.name_any() != name => {
                    own.limited_by(ResidencyPermissions::resolve(above, &self.regions))
                }
                _ => own,
            }
        };
        let mut found: Vec<String> = Vec::new();
        let stores = self.stores.iter().flatten();
        for store in stores.filter(|s| s.spec.residency_policy_ref.name == name) {
            let permissions = under(store.namespace());
            found.extend(forbidden::store_violations(
                store,
                &permissions,
                &self.regions,
                nodes,
            ));
        }
        let workflows = self.workflows.iter().flatten();
        for workflow in workflows.filter(|w| w.spec.residency_policy_ref.name == name) {
            let permissions = under(workflow.namespace());
            found.extend(forbidden::workflow_violations(workflow, &permissions));
        }
        found.extend(self.pods_outside(policy, &permissions, nodes));
        found.sort();
        found
    }

    fn pods_outside(
        &self,
        policy: &ResidencyPolicy,
        permissions: &ResidencyPermissions,
        nodes: &[NodeFacts],
    ) -> Vec<String> {
        let (Some(pods), Some(ceilings), Some(_)) = (&self.pods, &self.ceilings, &self.nodes)
        else {
            return Vec::new();
        };
        // Check against the current rules, not the published status, to catch pods that were bound
        // before the policy was narrowed.
        let now = fresh(policy, permissions, &self.regions, nodes);
        let name = policy.name_any();
        let held = pods
            .iter()
            .filter(|pod| ceilings.get(&pod.namespace) == Some(&name));
        held.filter_map(|pod| {
            let node = nodes.iter().find(|n| n.name == pod.node);
            let label = node.and_then(|n| n.labels.get(labels::NODE_TOPOLOGY_REGION));
            let bound = PodBinding {
                namespace: &pod.namespace,
                node: &pod.node,
                region: label.map(String::as_str),
                kinds: if pod.of_store {
                    &STORE_KINDS
                } else {
                    &POD_KINDS
                },
            };
            let refusal = binding::check_binding(&now, &bound).err()?;
            Some(format!("pod {}/{}: {refusal}", pod.namespace, pod.name))
        })
        .collect()
    }

    /// Returns the violations of all policies. Store conditions are ignored, because they reflect
    /// the deployed rules and would be wrong in a dry run.
    #[must_use]
    pub fn all_outside(&self) -> BTreeSet<String> {
        let mut plain = self.clone();
        for store in plain.stores.iter_mut().flatten() {
            if let Some(status) = &mut store.status {
                status.conditions.clear();
            }
        }
        let policies = plain.policies.iter();
        policies.flat_map(|p| plain.outside(p)).collect()
    }

    /// Explains why a node is in no Region by listing the mismatched signals of each partially
    /// matching Region.
    #[must_use]
    pub fn why_nowhere(&self, node: &NodeFacts) -> String {
        let mut nearest: Vec<String> = Vec::new();
        for region in &self.regions {
            let all = check_signals(&region.spec, node);
            if all.iter().any(|a| a.matches) {
                let against: Vec<String> = all
                    .iter()
                    .filter(|a| !a.matches)
                    .map(ToString::to_string)
                    .collect();
                nearest.push(format!(
                    "not in Region {}: {}",
                    region.name_any(),
                    against.join(", ")
                ));
            }
        }
        nearest.sort();
        if nearest.is_empty() {
            let label = node.labels.get(labels::NODE_TOPOLOGY_REGION);
            let label = label.map_or("none".to_owned(), Clone::clone);
            let id = node.provider_id.as_deref().unwrap_or("none");
            format!(
                "the node matches no Region ({}: {label}, providerID: {id})",
                labels::NODE_TOPOLOGY_REGION
            )
        } else {
            nearest.join("; ")
        }
    }

    /// Returns the resources that the user may not list.
    #[must_use]
    pub fn unread(&self) -> Vec<&'static str> {
        let unread = [
            ("nodes", self.nodes.is_none()),
            ("stores", self.stores.is_none()),
            ("workflows", self.workflows.is_none()),
            ("namespaces", self.ceilings.is_none()),
            ("pods", self.pods.is_none()),
        ];
        let unread = unread.into_iter().filter(|(_, missing)| *missing);
        unread.map(|(what, _)| what).collect()
    }
}

/// Deserializes `object` and adds it to `objects`, replacing any object of the same name.
fn replace<K: Resource + DeserializeOwned>(
    all: &mut Vec<K>,
    object: serde_json::Value,
) -> anyhow::Result<()> {
    let what = format!(
        "{} {}",
        object["kind"].as_str().unwrap_or_default(),
        object["metadata"]["name"].as_str().unwrap_or("(unnamed)")
    );
    let new: K = serde_json::from_value(object)
        .with_context(|| format!("invalid {what} in the --if file"))?;
    let name = new.name_any();
    all.retain(|old| old.name_any() != name);
    all.push(new);
    Ok(())
}

/// Returns the policy with the status that the operator would publish now.
fn fresh(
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
