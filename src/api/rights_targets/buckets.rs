//! Settings and erasure rules for object stores: S3, Google Cloud Storage and Azure Blob Storage.

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::Target;
use crate::authentication::{AWS_CREDENTIALS_MESSAGE, AWS_CREDENTIALS_RULE};
use crate::object_storage::{
    AZURE_CREDENTIALS_MESSAGE, AZURE_CREDENTIALS_RULE, AzureContainer, BucketRef, CredentialRef,
    GCS_CREDENTIALS_MESSAGE, GCS_CREDENTIALS_RULE, GcsBucket, ObjectStore,
};
use crate::secrets::{SecretSource, files};

const SELECTION_RULE: &str = "(has(self.prefixes) && size(self.prefixes) > 0) || (has(self.objects) && size(self.objects) > 0)";
const SELECTION_MESSAGE: &str =
    "the target must select the data subject's objects: set prefixes, objects, or both";
const PLACEHOLDERS_RULE: &str = r"self.all(k, k.matches(r'^[^{}]*(\{\w+}[^{}]*){1,4}$'))";
const PREFIX_PLACEHOLDERS_MESSAGE: &str = "a prefix must have one to four placeholders, such as {customerId}, so that it matches only one data subject. It must not contain other braces";
const PREFIX_SEPARATORS_RULE: &str = "self.all(k, !k.endsWith('}') && !k.contains('}{'))";
const PREFIX_SEPARATORS_MESSAGE: &str = "end a prefix with a separator such as '/', and also put a separator between adjacent placeholders: for customer 12, \"uploads/{customerId}\" would also erase the uploads of customer 123, so use \"uploads/{customerId}/\"";
const KEY_PLACEHOLDERS_MESSAGE: &str = "an object key must have one to four placeholders, such as {customerId}, so that it matches only one data subject. It must not contain other braces";
const KEY_SEPARATORS_RULE: &str = "self.all(k, !k.contains('}{'))";
const KEY_SEPARATORS_MESSAGE: &str = "put a separator between adjacent placeholders; otherwise, two data subjects could map to the same object key";

/// An S3-compatible target. Erasure deletes every object version and delete marker. Object Lock is honored, and the evidence states when
/// the lock expires.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(SELECTION_RULE).message(SELECTION_MESSAGE))]
#[x_kube(validation = Rule::new(AWS_CREDENTIALS_RULE).message(AWS_CREDENTIALS_MESSAGE))]
pub struct S3Target {
    /// Name of the bucket.
    #[schemars(
        length(min = 3, max = 63),
        regex(pattern = r"^[a-z0-9][-a-z0-9.]*[a-z0-9]$")
    )]
    pub bucket: String,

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

    /// Patterns for the key prefixes of a data subject's objects, such as `uploads/{customerId}/`. Each needs one to four identifier
    /// placeholders and must end with a separator such as `/`. Set `prefixes`, `objects`, or both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(PLACEHOLDERS_RULE).message(PREFIX_PLACEHOLDERS_MESSAGE),
        validation = Rule::new(PREFIX_SEPARATORS_RULE).message(PREFIX_SEPARATORS_MESSAGE)
    )]
    pub prefixes: Vec<String>,

    /// Patterns for the full keys of a data subject's objects, such as `avatars/{customerId}.png`. Each needs one to four identifier
    /// placeholders. Set `prefixes`, `objects`, or both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(PLACEHOLDERS_RULE).message(KEY_PLACEHOLDERS_MESSAGE),
        validation = Rule::new(KEY_SEPARATORS_RULE).message(KEY_SEPARATORS_MESSAGE)
    )]
    pub objects: Vec<String>,
}

fn default_signing_region() -> String {
    "us-east-1".to_owned()
}

impl S3Target {
    fn to_ref(&self) -> BucketRef<'_> {
        BucketRef {
            field: "s3",
            config: ObjectStore {
                bucket: self.bucket.clone(),
                endpoint: self.endpoint.clone(),
                signing_region: self.signing_region.clone(),
                workload_identity: self.workload_identity,
                ..ObjectStore::default()
            },
            prefix: None,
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

/// A Google Cloud Storage target. Erasure deletes every generation of an object. The evidence states when retention periods and soft delete
/// expire.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(SELECTION_RULE).message(SELECTION_MESSAGE))]
#[x_kube(validation = Rule::new(GCS_CREDENTIALS_RULE).message(GCS_CREDENTIALS_MESSAGE))]
pub struct GcsTarget {
    /// The bucket and its credentials.
    #[serde(flatten)]
    pub bucket: GcsBucket,

    /// Patterns for the key prefixes of a data subject's objects, such as `uploads/{customerId}/`. Each needs one to four identifier
    /// placeholders and must end with a separator such as `/`. Set `prefixes`, `objects`, or both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(PLACEHOLDERS_RULE).message(PREFIX_PLACEHOLDERS_MESSAGE),
        validation = Rule::new(PREFIX_SEPARATORS_RULE).message(PREFIX_SEPARATORS_MESSAGE)
    )]
    pub prefixes: Vec<String>,

    /// Patterns for the full keys of a data subject's objects, such as `avatars/{customerId}.png`. Each needs one to four identifier
    /// placeholders. Set `prefixes`, `objects`, or both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(PLACEHOLDERS_RULE).message(KEY_PLACEHOLDERS_MESSAGE),
        validation = Rule::new(KEY_SEPARATORS_RULE).message(KEY_SEPARATORS_MESSAGE)
    )]
    pub objects: Vec<String>,
}

/// An Azure Blob Storage target. Erasure deletes every version and snapshot of a blob. The evidence states when immutability policies and
/// soft delete expire.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(SELECTION_RULE).message(SELECTION_MESSAGE))]
#[x_kube(validation = Rule::new(AZURE_CREDENTIALS_RULE).message(AZURE_CREDENTIALS_MESSAGE))]
pub struct AzureBlobTarget {
    /// The container and its credentials.
    #[serde(flatten)]
    pub container: AzureContainer,

    /// Patterns for the key prefixes of a data subject's objects, such as `uploads/{customerId}/`. Each needs one to four identifier
    /// placeholders and must end with a separator such as `/`. Set `prefixes`, `objects`, or both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(PLACEHOLDERS_RULE).message(PREFIX_PLACEHOLDERS_MESSAGE),
        validation = Rule::new(PREFIX_SEPARATORS_RULE).message(PREFIX_SEPARATORS_MESSAGE)
    )]
    pub prefixes: Vec<String>,

    /// Patterns for the full keys of a data subject's objects, such as `avatars/{customerId}.png`. Each needs one to four identifier
    /// placeholders. Set `prefixes`, `objects`, or both.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(PLACEHOLDERS_RULE).message(KEY_PLACEHOLDERS_MESSAGE),
        validation = Rule::new(KEY_SEPARATORS_RULE).message(KEY_SEPARATORS_MESSAGE)
    )]
    pub objects: Vec<String>,
}

impl Target {
    /// Returns the target's bucket with its key patterns, if the target is an object store.
    #[must_use]
    pub fn bucket(&self) -> Option<BucketRef<'_>> {
        let (mut bucket, prefixes, objects) = if let Some(t) = &self.gcs {
            (t.bucket.to_ref(None), &t.prefixes, &t.objects)
        } else if let Some(t) = &self.azure_blob {
            (t.container.to_ref(None), &t.prefixes, &t.objects)
        } else {
            let t = self.s3.as_ref()?;
            (t.to_ref(), &t.prefixes, &t.objects)
        };
        bucket.config.prefixes.clone_from(prefixes);
        bucket.config.objects.clone_from(objects);
        Some(bucket)
    }
}
