//! The data map of a SQL target, the file that can hold it, and the content scan that verifies it.

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::SecretSource;
use crate::table_name;

/// A statement about data that no rule erases.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DataMapEntry {
    /// Name of the table, written as in an erasure rule. `*` in an unquoted name matches any text, as in `lookup_*`. The table need not
    /// exist yet.
    #[schemars(length(min = 1, max = 140), regex(pattern = table_name::TABLE))]
    pub table: String,

    /// Columns that the entry is about: those that remain in anonymized rows, and foreign keys that no rule follows. If unset, the entry is
    /// about the rows that no rule selects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(min = 1, max = 1600),
        inner(length(min = 1, max = 64), regex(pattern = table_name::COLUMN))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub columns: Vec<String>,

    /// Whether data of the workflow's data subjects remains here after an erasure. `None`: it does not. `Retained`: it is kept
    /// deliberately. `ErasedSeparately`: a job or an expiry erases it. `Possible`: it may remain, and nothing erases it. With any value but
    /// `None`, the outcome of each request names the place.
    pub subject_data: SubjectData,

    /// Justification, which appears in the evidence. Required for `Retained` (the legal basis) and `ErasedSeparately` (how and when). Do
    /// not include personal data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 500), regex(pattern = r"^[^\x{FFFD}]*$"))]
    pub because: Option<String>,
}

/// Whether data subjects' data remains in a place after an erasure.
#[derive(
    JsonSchema, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
)]
pub enum SubjectData {
    /// The place holds none.
    None,
    /// The data is kept deliberately.
    Retained,
    /// A job or an expiry erases the data.
    ErasedSeparately,
    /// The place may hold some, and nothing erases it.
    Possible,
}

/// Reference to one version of a rules file.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RulesSource {
    /// The ConfigMap, in the workflow's namespace, and its key that holds the file.
    pub config_map_key_ref: ConfigMapKeyRef,

    /// SHA-256 digest of the file, as `sha256sum` prints it. The operator rejects any other content, so that permission to edit the
    /// ConfigMap is not enough to change the rules.
    #[schemars(length(min = 64, max = 64), regex(pattern = r"^[0-9a-f]{64}$"))]
    pub sha256: String,
}

/// Reference to a key of a ConfigMap in the same namespace.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigMapKeyRef {
    /// Name of the ConfigMap.
    #[schemars(
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Key in the ConfigMap under which the file is stored.
    #[schemars(length(min = 1, max = 253), regex(pattern = r"^[-._a-zA-Z0-9]+$"))]
    pub key: String,
}

/// A valid rules file of a target.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RulesFileStatus {
    /// Name of the target that has `rulesFrom`.
    #[schemars(length(min = 1, max = 63))]
    pub target: String,

    /// SHA-256 digest of the file, as pinned in `rulesFrom`.
    #[schemars(length(max = 64))]
    pub sha256: String,

    /// Digest of the parsed rules and of the reference to their database, by which the operator verifies its stored copy of the rules.
    #[schemars(length(max = 64))]
    pub fingerprint: String,
}

/// Settings for the content scan, which reads a database to find identifiers that the rules miss, and data subjects who were erased.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContentScan {
    /// Cron schedule in UTC, such as `0 2 * * 0` for Sundays at 02:00. If unset, scans run only on demand (`kubectl domicile scan`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 6, max = 64), regex(pattern = r"^[ -~]+$"))]
    pub schedule: Option<String>,

    /// Reference to the Secret that holds the URL of a read-only login, preferably on a replica in the target's region. Defaults to the
    /// target's `urlFrom`. Must be unset for a store, where Domicile creates the role and selects a standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url_from: Option<SecretSource>,

    /// Map from a table of accounts or subscriptions to its column with the time of sign-up, such as `{users: created_at}`. A data subject
    /// with a row that was created after their erasure has signed up again, and is not reported.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "sign_up_schema")]
    pub signed_up_at: BTreeMap<String, String>,
}

fn sign_up_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 16,
        "additionalProperties": {
            "type": "string", "minLength": 1, "maxLength": 64, "pattern": table_name::COLUMN
        }
    })
}
