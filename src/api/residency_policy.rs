//! The `ResidencyPolicy` resource: the regions in which each kind of data (such as primary, standby
//! or backup) is permitted, and the basis for the restriction.
//!
//! The residency rules in `domicile-rules` evaluate policies.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::schema::{conditions_schema, label_map_schema};

/// Desired state of the policy: the regions in which each kind of data is permitted. Anything not listed in `permits` is denied.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "domicile.dev",
    version = "v1alpha1",
    kind = "ResidencyPolicy",
    plural = "residencypolicies",
    status = "ResidencyPolicyStatus",
    category = "domicile",
    shortname = "respol",
    derive = "PartialEq",
    doc = "ResidencyPolicy defines the regions in which each kind of data may be stored or processed, and the basis for that restriction. Anything not listed in `spec.permits` is denied. Domicile places data only in permitted regions, and reports violations in each store's `Resident` condition.",
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether all referenced Regions exist"),
    printcolumn(name = "Basis", type_ = "string", json_path = ".spec.basis", description = "Reason for the policy: Policy, Contract or Statute"),
    printcolumn(name = "Used by", type_ = "integer", json_path = ".status.usedBy", description = "Number of stores, workflows and namespaces that reference this policy"),
    printcolumn(name = "On violation", type_ = "string", json_path = ".spec.onViolation", priority = 1, description = "Action taken on an instance that violates the policy"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp", description = "Time since creation"),
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')").message("a ResidencyPolicy's name must have at most 63 lowercase letters, digits and '-', and must start and end with a letter or digit. The name is used as a label value")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.basis != 'Statute' || (has(self.citation) && size(self.citation) > 0)").message("basis Statute requires a citation: set spec.citation to the statute and section, or use basis Policy or Contract"))]
pub struct ResidencyPolicySpec {
    /// Reason for the policy, recorded for auditors: `Policy` (an internal policy), `Contract`, or `Statute`. `Statute` requires a
    /// `citation`. Few statutes restrict where data is stored; the CCPA, for example, does not. Defaults to `Policy`.
    #[serde(default)]
    pub basis: Basis,

    /// Source of the requirement that an auditor can look up, such as "Records policy 12: consumer records stay in the United States".
    /// Required if `basis` is `Statute`. Do not include personal data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1024))]
    pub citation: Option<String>,

    /// Regions in which each kind of data is permitted. A kind of data that is not listed is not permitted in any region. The exception is
    /// `Export`: without an entry, exports are served wherever `Gateway` is permitted.
    #[schemars(length(min = 1, max = 7))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["data".into()]))]
    pub permits: Vec<Permit>,

    /// Selects the namespaces that can use this policy. If unset, all namespaces can use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespaces: Option<NamespaceSelector>,

    /// Action to take on an instance in a location that the policy does not permit. `Fence` stops the instance and its replication.
    /// `FenceAndErase` also deletes the instance's PersistentVolumeClaim once the data is durable on another instance. The volume's reclaim
    /// policy then decides whether the disk is deleted. An instance that holds the last copy of the data is stopped, but its volume is
    /// never deleted. Defaults to `Fence`.
    #[serde(default)]
    pub on_violation: OnViolation,
}

/// Reason for a residency policy.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Basis {
    /// An internal policy of the organization.
    #[default]
    Policy,
    /// A contract with a customer or partner.
    Contract,
    /// A statute or regulation. Requires a citation.
    Statute,
}

impl std::fmt::Display for Basis {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

/// Action to take on an instance that violates the residency policy.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnViolation {
    /// Stop the instance and its replication, and keep its volume.
    #[default]
    Fence,
    /// Fence the instance, then delete its PVC once the data is durable on another instance.
    FenceAndErase,
}

/// A kind of data or workload that a policy can permit.
#[derive(
    JsonSchema, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum Data {
    /// The PostgreSQL instance that accepts writes.
    Primary,
    /// A PostgreSQL streaming replica.
    Standby,
    /// Base backups and archived WAL.
    Backup,
    /// Volume snapshots.
    Snapshot,
    /// Workers, which read and erase personal data.
    Worker,
    /// Gateways, which receive privacy requests, the desk (web console) and the portal.
    Gateway,
    /// Exports of access requests, which gateways, the desk and the portal serve.
    Export,
}

impl std::fmt::Display for Data {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, f)
    }
}

/// Permits one kind of data in the listed regions and in every Region of the listed jurisdictions.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(has(self.regions) && size(self.regions) > 0) || (has(self.jurisdictions) && size(self.jurisdictions) > 0)").message("a permit must list at least one region or jurisdiction: add one, or remove the entry to deny this kind of data everywhere"))]
pub struct Permit {
    /// Kind of data or workload that this entry permits: `Primary` or `Standby` (PostgreSQL instances), `Backup` (base backups and archived
    /// WAL), `Snapshot` (volume snapshots), `Worker` (privacy request workers), `Gateway` (privacy request gateways and the web console),
    /// or `Export` (exports of access requests). With an `Export` entry, gateways and the web console, which serve exports, run only in
    /// regions that both `Gateway` and `Export` permit. Domicile cannot enforce `Snapshot`, or where an export goes after its download.
    pub data: Data,

    /// Names of the Regions in which this kind of data is permitted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(
            length(min = 1, max = 63),
            regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub regions: Vec<String>,

    /// Jurisdictions in which this kind of data is permitted, as ISO 3166 codes. Every Region that lists one of them in
    /// `spec.jurisdictions` is permitted. Quote Norway's code as `"NO"`, because YAML parses an unquoted NO as false.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 16),
        inner(
            length(min = 2, max = 10),
            regex(pattern = r"^[A-Z]{2}(-[A-Z0-9]{1,3})?$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub jurisdictions: Vec<String>,
}

/// Selects namespaces by their labels.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceSelector {
    /// Labels that a namespace must have to use the policy. All of them must match.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "label_map_schema")]
    pub match_labels: BTreeMap<String, String>,
}

/// Observed state of the policy, resolved against the current Regions.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResidencyPolicyStatus {
    /// Conditions of the policy. `Ready`: every Region in `spec.permits` exists, and each jurisdiction in `spec.permits` matches at least
    /// one Region. `Enforced`: in namespaces labeled with this policy, the API server rejects pods on nodes that the policy does not
    /// permit. `Respected`: all data of the stores that use this policy is in permitted regions. `Enforceable`: `spec.permits` lists
    /// neither `Snapshot` nor `Export`, which Domicile cannot enforce completely.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions_schema")]
    pub conditions: Vec<Condition>,

    /// The `metadata.generation` that this status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub observed_generation: Option<i64>,

    /// Number of stores, workflows and namespaces that reference this policy. A namespace references a policy with the label
    /// `domicile.dev/residency`. Deletion of the policy is blocked while this is greater than 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub used_by: Option<i32>,

    /// Permitted regions for each kind of data, with jurisdictions resolved to Regions. Used by the admission policies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 7))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["data".into()]))]
    pub permits: Vec<ResolvedPermit>,

    /// Sorted list of the nodes that are verified to be in a region that is permitted for `Primary`, `Standby`, `Worker` or `Gateway`. The
    /// admission policies check it when a pod is bound to a node. Unset if there are more than 1000 such nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 1000), inner(length(max = 253)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub nodes: Option<Vec<String>>,

    /// Sorted names of the other ResidencyPolicies that are at least as permissive as this one. If a namespace's `domicile.dev/residency`
    /// label names one of them, the admission policies also allow this policy in that namespace. At most 256 are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub within: Vec<String>,

    /// Regions in which the stores that use this policy currently have data, with one entry per kind of data and region. The admission
    /// policies use this list to report which stores a more restrictive policy would affect. At most 128 entries are listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 128))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub copies: Vec<PolicyCopies>,

    /// Name of this Kubernetes cluster, if the operator has one. The admission policies use it to find the local entry in a store's
    /// `spec.clusters`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub cluster: Option<String>,
}

/// The stores that have one kind of data in one region.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PolicyCopies {
    /// Kind of data that the stores have in this region, such as `Primary` or `Standby`.
    pub data: Data,

    /// Name of the Region in which the data is located.
    #[schemars(length(max = 63))]
    pub region: String,

    /// Jurisdictions of the Region in which the data is located.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 10)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub jurisdictions: Vec<String>,

    /// Number of stores that have this kind of data in this region.
    #[schemars(range(min = 0))]
    pub stores: i32,

    /// The first 10 stores that have this kind of data in this region, as `NAMESPACE/NAME`, in sorted order.
    #[schemars(length(max = 10), inner(length(max = 127)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub names: Vec<String>,
}

/// Permitted regions for one kind of data, with jurisdictions resolved to Regions.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ResolvedPermit {
    /// Kind of data or workload that this entry permits, as in `spec.permits`.
    pub data: Data,

    /// Sorted names of the existing Regions in which this kind of data is permitted.
    #[serde(default)]
    #[schemars(length(max = 256), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub regions: Vec<String>,

    /// Sorted values of the node label `topology.kubernetes.io/region` that correspond to the permitted Regions. They are taken from each
    /// Region's `spec.nodes.labels` and from its verified nodes.
    #[serde(default)]
    #[schemars(length(max = 256), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub node_regions: Vec<String>,
}
