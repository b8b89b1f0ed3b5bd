//! The `Region` resource: a geographic location, and the criteria that identify its nodes and
//! buckets.
//!
//! The residency rules in `domicile-rules` match nodes to Regions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

use super::schema::{
    conditions_schema, jurisdiction_lists_schema, label_map_schema, label_values_schema,
    node_labels_schema,
};

/// Desired state of the Region: its jurisdictions, and the criteria that identify its nodes and buckets.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "domicile.dev",
    version = "v1alpha1",
    kind = "Region",
    plural = "regions",
    status = "RegionStatus",
    category = "domicile",
    shortname = "rgn",
    derive = "PartialEq",
    doc = "Region defines a geographic location and the criteria that identify its nodes. A node is in a Region only if it matches all criteria in `spec.nodes`. A node that matches no Region, or more than one, has no verified location, so no ResidencyPolicy permits data on it.",
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether at least one node is in this region"),
    printcolumn(name = "Nodes", type_ = "integer", json_path = ".status.nodes", description = "Number of nodes verified to be in this region"),
    printcolumn(name = "Used by", type_ = "integer", json_path = ".status.usedBy", description = "Number of policies, stores and workflows that use this region"),
    printcolumn(name = "Jurisdictions", type_ = "string", json_path = ".spec.jurisdictions", description = "Jurisdictions whose law applies in this region"),
    printcolumn(name = "Zones", type_ = "string", json_path = ".status.zones", priority = 1, description = "Zones of the nodes in this region"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp", description = "Time since creation"),
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')").message("a Region's name must have at most 63 lowercase letters, digits and '-', and must start and end with a letter or digit. The name is used as a label value")
)]
#[serde(rename_all = "camelCase")]
pub struct RegionSpec {
    /// Jurisdictions whose law applies in this region, as ISO 3166 codes of countries (`US`) or subdivisions (`US-CA`). A ResidencyPolicy
    /// can permit regions by jurisdiction instead of by name. Quote Norway's code as `"NO"`, because YAML parses an unquoted NO as false.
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

    /// Criteria that identify the nodes in this region. A node must match all criteria that are set.
    pub nodes: NodeCriteria,

    /// Criteria that identify the object storage buckets in this region. If unset, no bucket is considered to be in this region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buckets: Option<BucketCriteria>,
}

/// Criteria that identify the buckets in a region.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(has(self.regions) && size(self.regions) > 0) || (has(self.endpoints) && size(self.endpoints) > 0)").message("spec.buckets needs at least one criterion to identify the region's buckets: set regions, endpoints, or both"))]
pub struct BucketCriteria {
    /// Cloud regions that belong to this Region, in lowercase, such as `us-west-2` (AWS), `us-west1` (Google Cloud) or `westus2` (Azure).
    /// Every region that a bucket reports must be listed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        inner(length(min = 1, max = 63), regex(pattern = r"^[-a-z0-9]+$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub regions: Vec<String>,

    /// Endpoint URLs of object stores that keep all their data in this region, such as `https://objects.west.example`. Domicile trusts this
    /// list without verification, because most self-hosted object stores do not report their location.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 32),
        inner(
            length(min = 8, max = 512),
            regex(pattern = r"^https?://[^\s/@?#]+/?$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub endpoints: Vec<String>,
}

/// Criteria that identify the nodes in a region. A node must match all criteria that are set.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(has(self.labels) && size(self.labels) > 0) || has(self.providerIDPrefix)").message("spec.nodes needs at least one criterion to identify the region's nodes: set labels, providerIDPrefix, or both"))]
pub struct NodeCriteria {
    /// Labels that a node must have to be in this region. All of them must match. A kubelet can set `topology.kubernetes.io/region` and
    /// most other labels on its own node when it registers. For a stronger guarantee, add a label with the prefix
    /// `node-restriction.kubernetes.io/`, which only an administrator can set.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "label_map_schema")]
    pub labels: BTreeMap<String, String>,

    /// Prefix that a node's `spec.providerID` must have, for example `aws:///us-west-2`. This example matches `aws:///us-west-2a/i-1`. It
    /// does not match `aws:///us-west-20/i-1`, because a final digit in the prefix must not be followed by another digit. A kubelet can
    /// choose its node's provider ID at registration (`--provider-id`), but cannot change it afterward.
    #[serde(
        default,
        rename = "providerIDPrefix",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(length(min = 1, max = 253))]
    pub provider_id_prefix: Option<String>,

    /// Label values that exclude a node from this region even if it matches all other criteria, for example
    /// `{topology.kubernetes.io/zone: [us-east-1-qro-1a]}`. Use this for remote zones such as AWS Local Zones, whose nodes have the region
    /// label and provider ID of their parent region but can be in another country.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "label_values_schema")]
    pub except_labels: BTreeMap<String, Vec<String>>,
}

/// Observed state of the Region.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RegionStatus {
    /// Conditions of the Region. `Ready`: at least one node is verified to be in this region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions_schema")]
    pub conditions: Vec<Condition>,

    /// The `metadata.generation` that this status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub observed_generation: Option<i64>,

    /// Number of nodes that are verified to be in this region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub nodes: Option<i32>,

    /// Number of objects that depend on this Region. It counts the stores and workflows that name the Region, and the ResidencyPolicies
    /// that are in use and permit the Region. Deletion of the Region is blocked while this is greater than 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub used_by: Option<i32>,

    /// Sorted list of the zones (`topology.kubernetes.io/zone`) of the nodes in this region.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub zones: Vec<String>,

    /// Summary of the store data on this region's nodes. Admission policies use it to report which stores a change to the Region would
    /// affect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<RegionCopies>,
}

/// Summary of the store data on a Region's nodes, and of the attributes that place those nodes in the Region.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RegionCopies {
    /// Number of stores that have data on nodes in this region.
    #[schemars(range(min = 0))]
    pub stores: i32,

    /// The first 10 stores that have data in this region, as `NAMESPACE/NAME`, in sorted order.
    #[schemars(length(max = 10), inner(length(max = 127)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub names: Vec<String>,

    /// Labels that are common to all nodes in this region that hold store data. At most 64 are listed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "node_labels_schema")]
    pub node_labels: BTreeMap<String, String>,

    /// Sorted list of the zones of the nodes in this region that hold store data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub zones: Vec<String>,

    /// Longest `providerIDPrefix` that matches all nodes in this region that hold store data.
    #[serde(
        default,
        rename = "providerIDPrefix",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(length(max = 253))]
    pub provider_id_prefix: Option<String>,

    /// Jurisdictions that the Region must keep so that the data in it stays permitted. Each inner list comes from a residency policy that
    /// permits the data by jurisdiction. The Region's `spec.jurisdictions` must keep at least one code from each list. At most 16 lists are
    /// included.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "jurisdiction_lists_schema")]
    pub permitted_by: Vec<Vec<String>>,
}

/// Reference by name to an object in the same namespace, or to a cluster-scoped object.
#[derive(JsonSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NameRef {
    /// Name of the referenced object.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub name: String,
}
