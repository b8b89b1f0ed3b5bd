//! The `BackupLocation` resource: a bucket for the backups of stores (PostgreSQL clusters), and
//! the geographic Region in which it is located.
//!
//! The operator's backup controller verifies the declared Region against the object store.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::authentication::{AWS_CREDENTIALS_MESSAGE, AWS_CREDENTIALS_RULE};
use crate::object_storage::{
    AZURE_CREDENTIALS_MESSAGE, AZURE_CREDENTIALS_RULE, AzureContainer, BucketRef, CredentialRef,
    GCS_CREDENTIALS_MESSAGE, GCS_CREDENTIALS_RULE, GcsBucket, ObjectStore,
};
use crate::schema::conditions_schema;
use crate::secrets::{SecretSource, files};

const PREFIX_PATTERN: &str = r"^[A-Za-z0-9][-A-Za-z0-9_.]*(/[A-Za-z0-9][-A-Za-z0-9_.]*)*$";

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
    printcolumn(name = "Bucket", type_ = "string", json_path = ".spec.*['bucket','container']", description = "Name of the bucket"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].message", priority = 1, description = "Message of the Ready condition"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp", description = "Time since creation"),
    validation = Rule::new("self.metadata.name.matches('^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$')").message("a BackupLocation's name must have at most 63 lowercase letters, digits and '-', and must start and end with a letter or digit")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.s3) == (self.type == 'S3')").message("spec.s3 is required for type S3, and must be unset for other types").field_path(".s3"),
    validation = Rule::new("has(self.gcs) == (self.type == 'GCS')").message("spec.gcs is required for type GCS, and must be unset for other types").field_path(".gcs"),
    validation = Rule::new("has(self.azureBlob) == (self.type == 'AzureBlob')").message("spec.azureBlob is required for type AzureBlob, and must be unset for other types").field_path(".azureBlob")
)]
pub struct BackupLocationSpec {
    /// Name of the Region in which the bucket is located. The operator verifies the bucket's location against `spec.buckets` of that
    /// Region.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub region: String,

    /// Type of backup storage: `S3` for Amazon S3 and compatible object stores, `GCS` for Google Cloud Storage, or `AzureBlob`.
    #[serde(rename = "type")]
    pub kind: LocationType,

    /// S3 bucket and the credentials to access it. Required for type `S3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Location>,

    /// Google Cloud Storage bucket and the credentials to access it. Required for type `GCS`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gcs: Option<GcsLocation>,

    /// Azure Blob Storage container and the credentials to access it. Required for type `AzureBlob`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub azure_blob: Option<AzureBlobLocation>,

    /// Set this to `None` after you have checked that no Storage Transfer Service job copies the bucket. Google Cloud Storage does not
    /// report such jobs, so until then the `Resident` condition of a bucket there is `Unknown`. Backups run in either case. Other object
    /// stores report their replication, and do not need this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declared_replication: Option<DeclaredReplication>,
}

/// Replication to other buckets, as declared for an object store that does not report it.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeclaredReplication {
    /// Nothing copies the bucket's objects to another bucket.
    None,
}

impl BackupLocationSpec {
    /// Returns the bucket, or `None` if the spec has none.
    #[must_use]
    pub fn bucket(&self) -> Option<BucketRef<'_>> {
        (self.s3.as_ref().map(S3Location::to_ref))
            .or_else(|| self.gcs.as_ref().map(GcsLocation::to_ref))
            .or_else(|| self.azure_blob.as_ref().map(AzureBlobLocation::to_ref))
    }
}

/// Type of backup storage.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocationType {
    /// A bucket in an S3-compatible object store.
    #[default]
    S3,
    /// A bucket in Google Cloud Storage.
    #[serde(rename = "GCS")]
    Gcs,
    /// A container in Azure Blob Storage.
    AzureBlob,
}

/// A bucket in an S3-compatible object store.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(AWS_CREDENTIALS_RULE).message(AWS_CREDENTIALS_MESSAGE))]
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
        regex(pattern = PREFIX_PATTERN)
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

    /// Reference to the Secret that holds the access key ID. Required unless `workloadIdentity` is true.
    #[serde(default, skip_serializing_if = "SecretSource::is_unset")]
    pub access_key_id_from: SecretSource,

    /// Reference to the Secret that holds the secret access key. Required unless `workloadIdentity` is true.
    #[serde(default, skip_serializing_if = "SecretSource::is_unset")]
    pub secret_access_key_from: SecretSource,

    /// Reference to the Secret that holds the session token of a temporary access key. Domicile does not renew the token, so update the
    /// Secret before the token expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session_token_from: Option<SecretSource>,

    /// Whether to authenticate with the IAM role of the pod's ServiceAccount (IRSA or EKS Pod Identity) instead of an access key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub workload_identity: bool,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the object store. If unset, the public root CAs are
    /// trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// ID or ARN of the AWS KMS key with which the object store encrypts new objects (SSE-KMS). If unset, the bucket's default encryption
    /// applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 2048), regex(pattern = r"^[-A-Za-z0-9:/_]+$"))]
    pub kms_key_id: Option<String>,
}

impl S3Location {
    /// Returns whether this is the default value, which stands for an omitted field.
    #[must_use]
    pub fn is_unset(&self) -> bool {
        self.bucket.is_empty()
    }

    pub(crate) fn to_ref(&self) -> BucketRef<'_> {
        BucketRef {
            field: "s3",
            config: ObjectStore {
                bucket: self.bucket.clone(),
                endpoint: self.endpoint.clone(),
                signing_region: self.signing_region.clone(),
                workload_identity: self.workload_identity,
                kms_key_id: self.kms_key_id.clone(),
                ..ObjectStore::default()
            },
            prefix: self.prefix.as_deref(),
            credentials: CredentialRef::collect([
                (
                    files::ACCESS_KEY_ID,
                    "accessKeyIdFrom",
                    Some(&self.access_key_id_from),
                ),
                (
                    files::SECRET_ACCESS_KEY,
                    "secretAccessKeyFrom",
                    Some(&self.secret_access_key_from),
                ),
                (
                    files::SESSION_TOKEN,
                    "sessionTokenFrom",
                    self.session_token_from.as_ref(),
                ),
                (files::CA, "caFrom", self.ca_from.as_ref()),
            ]),
        }
    }
}

/// A bucket in Google Cloud Storage.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(GCS_CREDENTIALS_RULE).message(GCS_CREDENTIALS_MESSAGE))]
pub struct GcsLocation {
    /// The bucket and its credentials.
    #[serde(flatten)]
    pub bucket: GcsBucket,

    /// Prefix that Domicile adds to every object key, so that the bucket can also hold other data. Kubernetes clusters that write backups
    /// to the same bucket must use different prefixes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 128),
        regex(pattern = PREFIX_PATTERN)
    )]
    pub prefix: Option<String>,
}

impl GcsLocation {
    pub(crate) fn to_ref(&self) -> BucketRef<'_> {
        self.bucket.to_ref(self.prefix.as_deref())
    }
}

/// A container in Azure Blob Storage.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(AZURE_CREDENTIALS_RULE).message(AZURE_CREDENTIALS_MESSAGE))]
pub struct AzureBlobLocation {
    /// The container and its credentials.
    #[serde(flatten)]
    pub container: AzureContainer,

    /// Prefix that Domicile adds to every object key, so that the bucket can also hold other data. Kubernetes clusters that write backups
    /// to the same bucket must use different prefixes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 128),
        regex(pattern = PREFIX_PATTERN)
    )]
    pub prefix: Option<String>,
}

impl AzureBlobLocation {
    pub(crate) fn to_ref(&self) -> BucketRef<'_> {
        self.container.to_ref(self.prefix.as_deref())
    }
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

    /// Further regions in which the provider keeps the bucket's data, for a dual-region bucket or a geo-redundant storage account.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub replica_regions: Vec<String>,

    /// Destination buckets of the bucket's replication rules.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16), inner(length(max = 63)))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub replicated_to: Vec<String>,

    /// Whether the bucket keeps previous versions of objects.
    #[serde(default)]
    pub versions: bool,

    /// Number of days for which Object Lock, a retention policy or an immutability policy prevents the deletion of a new object. Unset if
    /// objects can be deleted immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub lock_days: Option<i32>,

    /// Number of days for which the provider keeps deleted objects recoverable (soft delete). Unset if deletions are permanent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub soft_delete_days: Option<i32>,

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
