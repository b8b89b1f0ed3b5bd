//! `spec.clusters`: the Kubernetes clusters that run a store (PostgreSQL cluster), their instance
//! numbers, and external access to each.
//!
//! The accessors treat the first entry as the local cluster, so callers must call
//! [`PrivacyDataStoreSpec::set_local_cluster`] first.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{InstanceStatus, PrivacyDataStore, PrivacyDataStoreSpec, RegionPlacement};
use crate::names;
use crate::schema::{ANNOTATION_KEYS_MESSAGE, ANNOTATION_KEYS_RULE, annotations_schema};

/// Placeholder for the instance name in [`Cluster::address`].
const INSTANCE_PLACEHOLDER: &str = "{instance}";

/// CEL rule: the address contains the placeholder exactly once, and expands to a DNS name with at
/// least one dot.
const ADDRESS_TEMPLATE_RULE: &str = "self.replace('{instance}', 'i').matches('^[a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)+$') \
    && size(self.split('{instance}')) == 2";

/// CEL expression for the first instance number of the cluster `X`.
const FIRST_INSTANCE_CEL: &str = "(has(X.firstInstance) ? X.firstInstance : 1)";

/// Returns the CEL rule on the spec that `firstInstance` differs between clusters.
pub(super) fn unique_first_instance_rule() -> String {
    let [a, b] = ["a", "b"].map(|name| FIRST_INSTANCE_CEL.replace('X', name));
    format!("!has(self.clusters) || self.clusters.all(a, self.clusters.exists_one(b, {a} == {b}))")
}

/// Returns the CEL rule on the spec that a cluster's `firstInstance` cannot change.
pub(super) fn immutable_first_instance_rule() -> String {
    let [new, old] = ["a", "b"].map(|name| FIRST_INSTANCE_CEL.replace('X', name));
    format!(
        "!has(self.clusters) || !has(oldSelf.clusters) || self.clusters.all(a, oldSelf.clusters.all(b, a.name != b.name || {new} == {old}))"
    )
}

/// A Kubernetes cluster that runs instances of the store.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.service) || has(self.address)").message("service requires address, because external clients verify the host name in the server certificate: set address, for example to '{instance}.db.example.com'").field_path(".address")
)]
pub struct Cluster {
    /// Name that identifies this Kubernetes cluster. For a multi-cluster store, it must match the Helm value `cluster` of the operator that
    /// runs in that cluster.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Number at which instance names start in this Kubernetes cluster. For example, with 101 the first instance is `STORE-101`. The
    /// allowed values are 1, 101, 201, 301 or 401. Must be different for each cluster and cannot be changed. When you add a cluster to an
    /// existing store, use 1 for the cluster in which the store already runs. The cluster with the lowest number initializes the database.
    /// Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 401))]
    #[x_kube(
        validation = Rule::new("(self - 1) % 100 == 0").message("firstInstance must be 1, 101, 201, 301 or 401")
    )]
    pub first_instance: Option<i32>,

    /// Number of PostgreSQL instances per region in this cluster. It has the same format as `spec.placement` and replaces it.
    #[schemars(length(min = 1, max = 9))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["region".into()]))]
    pub placement: Vec<RegionPlacement>,

    /// Template for the DNS names at which clients outside the cluster reach the instances, for example `{instance}.db.example.com`. The
    /// placeholder `{instance}` is replaced with each instance's name. The instance certificates are valid for these names, and the Secret
    /// `STORE-external` contains the connection strings. Required if `service` is set or the store spans several clusters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 12, max = 200))]
    #[x_kube(
        validation = Rule::new(ADDRESS_TEMPLATE_RULE).message("address must be a lowercase DNS name that contains {instance} exactly once, for example '{instance}.db.example.com'")
    )]
    pub address: Option<String>,

    /// Creates one Service per instance, named `STORE-N-external` (N is the instance number). The Service exposes the instance under its
    /// DNS name from `address`. If unset, you must route the DNS names to the instances yourself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<ExternalService>,
}

/// Settings for the Service `STORE-N-external` of each instance.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.type == 'LoadBalancer' || (!has(self.loadBalancerClass) && !has(self.loadBalancerSourceRanges))").message("loadBalancerClass and loadBalancerSourceRanges apply only to type LoadBalancer: remove them, or change the type").field_path(".type"),
    validation = Rule::new("self.type == 'LoadBalancer' || !has(self.externalTrafficPolicy)").message("externalTrafficPolicy applies only to type LoadBalancer: remove it, or change the type").field_path(".externalTrafficPolicy")
)]
pub struct ExternalService {
    /// Type of the external Services. `LoadBalancer` creates one cloud load balancer per instance; most providers make it public unless
    /// `annotations` request an internal one. `Headless` resolves each name to the pod's IP address, and requires pod IP addresses to be
    /// routable from outside the cluster.
    #[serde(rename = "type")]
    pub kind: ExternalServiceKind,

    /// Annotations to add to the external Services, for example to configure the load balancer controller. The operator adds the
    /// ExternalDNS annotation `hostname`, and gives a new `Headless` Service a `ttl` of 10 seconds. A value that you set here for either
    /// one takes precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "annotations_schema")]
    #[x_kube(
        validation = Rule::new(ANNOTATION_KEYS_RULE).message(ANNOTATION_KEYS_MESSAGE)
    )]
    pub annotations: BTreeMap<String, String>,

    /// Load balancer implementation to use, as in a Service's `spec.loadBalancerClass`. Only for type `LoadBalancer`. If unset, the
    /// cluster's default implementation is used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 316))]
    pub load_balancer_class: Option<String>,

    /// Client CIDR ranges that are allowed to connect, for example `10.0.0.0/8`, if the load balancer supports source filtering. Only for
    /// type `LoadBalancer`. If unset, all source addresses are allowed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(min = 1, max = 64),
        inner(
            length(min = 3, max = 43),
            regex(
                pattern = r"^([0-9]{1,3}([.][0-9]{1,3}){3}/[0-9]{1,2}|[0-9a-fA-F:]*:[0-9a-fA-F:.]*/[0-9]{1,3})$"
            )
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub load_balancer_source_ranges: Vec<String>,

    /// Nodes through which the load balancer reaches an instance, as in a Service's `spec.externalTrafficPolicy`. `Local` uses only the
    /// instance's own node. `Cluster` uses any node, including nodes that the residency policy does not permit. Only for type
    /// `LoadBalancer`. If unset, a new Service gets `Local` and an existing Service keeps its policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_traffic_policy: Option<ExternalTrafficPolicy>,
}

/// The nodes through which a load balancer reaches an instance.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExternalTrafficPolicy {
    /// Only the node that runs the instance.
    Local,
    /// Any node of the cluster.
    Cluster,
}

/// How instances are exposed outside the cluster.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExternalServiceKind {
    /// Each instance has its own cloud load balancer.
    LoadBalancer,
    /// Each DNS name resolves to the pod's IP address.
    Headless,
}

impl Cluster {
    /// Returns the DNS name at which external clients reach an instance, if `address` is set.
    #[must_use]
    pub fn address_of(&self, instance: &str) -> Option<String> {
        let address = self.address.as_ref()?;
        Some(address.replace(INSTANCE_PLACEHOLDER, instance))
    }

    /// Returns the number of the cluster's first instance.
    #[must_use]
    pub fn first(&self) -> u32 {
        self.first_instance
            .and_then(|first| u32::try_from(first).ok())
            .unwrap_or(1)
    }

    /// Returns the names of the cluster's instances as initially numbered, consecutively from
    /// [`Self::first`].
    pub fn instances<'a>(&'a self, store: &'a str) -> impl Iterator<Item = String> + 'a {
        let count: i32 = self.placement.iter().map(|p| p.instances).sum();
        let count = u32::try_from(count).unwrap_or(0);
        (self.first()..)
            .take(count as usize)
            .map(|slot| names::instance(store, slot))
    }
}

impl PrivacyDataStoreSpec {
    /// Moves the cluster that matches `is_local` to the front of `clusters`. Returns `false` if
    /// none matches.
    pub fn set_local_cluster(&mut self, is_local: impl Fn(&Cluster) -> bool) -> bool {
        let position = self.clusters.iter().position(is_local);
        if let Some(prefix) = position.and_then(|index| self.clusters.get_mut(..=index)) {
            prefix.rotate_right(1);
        }
        position.is_some()
    }

    /// Returns the local cluster, or `None` if `clusters` is empty.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.clusters.first()
    }

    /// Returns the remote clusters.
    #[must_use]
    pub fn other_clusters(&self) -> &[Cluster] {
        self.clusters.get(1..).unwrap_or_default()
    }

    /// Returns whether the store spans several clusters.
    #[must_use]
    pub fn is_multi_cluster(&self) -> bool {
        self.clusters.len() > 1
    }

    /// Returns the cluster that runs `initdb`, or `None` unless the store spans several clusters.
    #[must_use]
    pub fn bootstrap_cluster(&self) -> Option<&Cluster> {
        let first = self.clusters.iter().min_by_key(|cluster| cluster.first());
        first.filter(|_| self.is_multi_cluster())
    }

    /// Returns the placement in the local cluster.
    #[must_use]
    pub fn placement(&self) -> &[RegionPlacement] {
        self.cluster()
            .map_or(&self.placement, |cluster| &cluster.placement)
    }

    /// Returns the placement in the local cluster, for modification in memory.
    pub fn placement_mut(&mut self) -> &mut Vec<RegionPlacement> {
        match self.clusters.first_mut() {
            Some(cluster) => &mut cluster.placement,
            None => &mut self.placement,
        }
    }

    /// Returns the desired number of instances in the local cluster.
    #[must_use]
    pub fn instances(&self) -> i32 {
        self.placement().iter().map(|p| p.instances).sum()
    }

    /// Returns the desired number of instances across all clusters.
    #[must_use]
    pub fn instances_everywhere(&self) -> i32 {
        let remote_placements = self.other_clusters().iter().flat_map(|c| &c.placement);
        self.instances() + remote_placements.map(|p| p.instances).sum::<i32>()
    }
}

impl PrivacyDataStore {
    /// Returns a copy of the store in which the last known remote instances are moved from
    /// `status.elsewhere` to `status.instances`.
    #[must_use]
    pub fn with_remote_instances(&self) -> Self {
        let mut store = self.clone();
        let Some(status) = &mut store.status else {
            return store;
        };
        let configuration = status.configuration.as_ref();
        let candidates: Vec<&str> = configuration
            .iter()
            .flat_map(|c| &c.may_be_primary)
            .map(String::as_str)
            .collect();
        let is_voter_of = |voter: &&str, name: &str| voter.split('/').next() == Some(name);
        let remote_instances = status.elsewhere.iter().map(|remote| InstanceStatus {
            name: remote.name.clone(),
            region: remote.region.clone(),
            role: remote.role,
            ready: remote.ready,
            durable: remote.durable,
            commits_wait: remote.commits_wait,
            volume_full: remote.volume_full,
            term: remote.term,
            feature_level: remote.feature_level,
            records_erasures: remote.records_erasures,
            archive_trouble: remote.archive_trouble.clone(),
            system_identifier: remote.system_identifier.clone(),
            restore_id: remote.restore_id.clone(),
            may_be_primary: configuration.map(|_| {
                candidates
                    .iter()
                    .any(|voter| is_voter_of(voter, &remote.name))
            }),
            ..InstanceStatus::default()
        });
        let remote_instances: Vec<InstanceStatus> = remote_instances.collect();
        status.instances.extend(remote_instances);
        status.elsewhere.clear();
        store
    }
}
