//! The `BackupLocation` resource: an S3 bucket for the backups of stores (PostgreSQL clusters), and
//! the geographic Region in which it is located.
//!
//! The operator's backup controller verifies the declared Region against the object store.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::rights_targets::SecretSource;
use super::schema::conditions_schema;

/// Desired state of the backup location: an object storage bucket and the Region in which it is located.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "domicile.dev",
    version = "v1alpha1",
    kind = "BackupLocation",
    plural = "backuplocations",
    namespaced,
    status = "BackupLocationStatus",
    category = "domicile",
    shortname = "bkl",
    derive = "PartialEq",
    doc = "BackupLocation is an object storage bucket in which the stores in its namespace keep their backups. The operator reads the bucket's location, replication rules and versioning from the object store, and verifies the location against the Region in `spec.region`. A store writes to the bucket only if the store's ResidencyPolicy permits `Backup` in that Region.",
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status", description = "Whether the bucket is reachable and usable"),
    printcolumn(name = "Resident", type_ = "string", json_path = ".status.conditions[?(@.type==\"Resident\")].status", description = "Whether the bucket and its replicas are in the specified Region"),
    printcolumn(name = "Region", type_ = "string", json_path = ".spec.region", description = "Region in which the bucket must be located"),
    printcolumn(name = "Bucket", type_ = "string", json_path = ".spec.s3.bucket", description = "Name of the bucket"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1, description = "Message of the Ready condition"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp", description = "Time since creation"),
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')").message("a BackupLocation's name must have at most 63 lowercase letters, digits and '-', and must start and end with a letter or digit")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.s3) == (self.type == 'S3')").message("spec.s3 is required for type S3: set the bucket and its credentials").field_path(".s3"))]
pub struct BackupLocationSpec {
    /// Name of the Region in which the bucket is located. The operator verifies the bucket's location against `spec.buckets` of that
    /// Region.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub region: String,

    /// Type of backup storage. The only supported value is `S3`, for S3-compatible object stores.
    #[serde(rename = "type")]
    pub kind: LocationType,

    /// S3 bucket and the credentials to access it. Required for type `S3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Location>,
}

/// Type of backup storage.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocationType {
    /// A bucket in an S3-compatible object store.
    #[default]
    S3,
}

/// A bucket in an S3-compatible object store.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct S3Location {
    /// Name of the bucket.
    #[schemars(
        length(min = 3, max = 63),
        regex(pattern = r"^[a-z0-9][-a-z0-9.]*[a-z0-9]$")
    )]
    pub bucket: String,

    /// Prefix that Domicile adds to every object key, so that the bucket can also hold other data. Kubernetes clusters that write backups
    /// to the same bucket must use different prefixes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 128),
        regex(pattern = r"^[A-Za-z0-9][-A-Za-z0-9_.]*(/[A-Za-z0-9][-A-Za-z0-9_.]*)*$")
    )]
    pub prefix: Option<String>,

    /// Endpoint URL of the object store. Defaults to Amazon S3 in `signingRegion`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^https?://[^\s/@?#]+/?$"))]
    pub endpoint: Option<String>,

    /// Region name that the object store expects in the signatures of S3 API calls. Defaults to `us-east-1`.
    #[serde(default = "default_signing_region")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[-a-z0-9]+$"))]
    pub signing_region: String,

    /// Reference to the Secret that holds the access key ID.
    pub access_key_id_from: SecretSource,

    /// Reference to the Secret that holds the secret access key.
    pub secret_access_key_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the object store. If unset, the public root CAs are
    /// trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,
}

fn default_signing_region() -> String {
    "us-east-1".to_owned()
}

/// Observed state of the backup location.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupLocationStatus {
    /// Conditions of the backup location. `Ready`: the bucket is reachable, and objects can be written, listed and deleted. `Resident`: the
    /// bucket is in the Region that `spec.region` names, and is not replicated outside it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "conditions_schema")]
    pub conditions: Vec<Condition>,

    /// The `metadata.generation` that this status is based on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub observed_generation: Option<i64>,

    /// Bucket configuration as reported by the object store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    // Uses `MapMerge` because kube's `StructMerge` emits a key that CRD schemas do not support.
    #[x_kube(merge_strategy = MapMerge::Atomic)]
    pub seen: Option<BucketSeen>,
}

/// Bucket configuration as reported by the object store.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BucketSeen {
    /// Region that the object store reports for the bucket. Unset if it reports none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub region: Option<String>,

    /// Destination buckets of the bucket's replication rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub replicated_to: Vec<String>,

    /// Whether the bucket keeps previous versions of objects.
    #[serde(default)]
    pub versions: bool,

    /// Object Lock retention period in days, during which objects cannot be deleted. Unset if objects can be deleted immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub lock_days: Option<i32>,

    /// Number of days after which a lifecycle rule deletes objects. Unset if there is no such rule or the object store does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub expires_after_days: Option<i32>,

    /// Number of days after which a lifecycle rule moves objects to an archive storage class, where they cannot be read immediately. Unset
    /// if there is no such rule or the object store does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub archived_after_days: Option<i32>,
}
