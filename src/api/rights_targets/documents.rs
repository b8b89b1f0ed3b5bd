//! Settings and erasure rules for document stores: OpenSearch indices and MongoDB collections. A
//! rule selects a data subject's documents and specifies how they are erased.

use std::collections::BTreeMap;

use kube::KubeSchema;
use serde::{Deserialize, Serialize};

use super::SecretSource;
use crate::authentication::{AwsIam, ClientCertificate};
use crate::schema::{only_schema, where_schema};
use crate::text;

/// Regex for an index name or wildcard pattern. Like the regexes below, it is an allowlist that
/// excludes control characters and the replacement character U+FFFD.
const INDEX_NAME_PATTERN: &str = r"^[!$-*.0-9;=@\[\]^`a-{}~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][!$-+\-.0-9;=@\[\]-{}~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*$";
/// Regex for a dot-separated field path in an index.
const INDEX_FIELD_PATTERN: &str = r"^[ -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+([.][ -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+)*$";
const COLLECTION_NAME_PATTERN: &str = r"^[ -#%-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]+$";
/// Regex for a dot-separated field path in a collection. No segment may start with `$`.
const DOCUMENT_FIELD_PATTERN: &str = r"^[ -#%-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][ -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*([.][ -#%-\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}][ -\-/-~\x{A0}-\x{FFFC}\x{10000}-\x{10FFFF}]*)*$";

/// CEL rule: `where` names the array in `takeOut` or one of its subfields. With `startsWith`, the
/// estimated cost would be over ten times as high.
const TAKE_OUT_RULE: &str = "!has(self.takeOut) || self.where.exists(f, (f + '.').indexOf(self.takeOut) == 0 && (f + '.').charAt(size(self.takeOut)) == '.')";
const TAKE_OUT_MESSAGE: &str = "'where' must match on the array in takeOut or on one of its subfields, for example takeOut: members with where: {members.email: email}";

/// A rule that selects a data subject's documents in an index and defines how they are erased.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(TAKE_OUT_RULE).message(TAKE_OUT_MESSAGE))]
pub struct IndexErasure {
    /// Name of the index, alias or data stream, or a wildcard pattern such as `orders-*`.
    #[schemars(
        length(min = 1, max = 255),
        regex(pattern = INDEX_NAME_PATTERN)
    )]
    pub index: String,

    /// Map from field name to identifier name, such as `{customer.id: customerId}`. The rule selects the documents in which every listed
    /// field exactly equals the data subject's identifier. The fields must be of type `keyword` or numeric. At least one entry is required.
    #[serde(rename = "where")]
    #[schemars(schema_with = "where_schema")]
    #[x_kube(validation = Rule::new("self.all(c, c.matches('^[^[:cntrl:]]{1,255}$'))").message("a field name must have 1 to 255 characters and no control characters"))]
    pub fields: BTreeMap<String, String>,

    /// Map from field name to a constant value. The rule selects only documents that have all these values. Use it for an index that holds
    /// several types of documents, as in `{type: customer}`.
    #[serde(
        default,
        deserialize_with = "text::int_or_string_map",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[schemars(schema_with = "only_schema")]
    #[x_kube(validation = Rule::new("self.all(c, c.matches('^[^[:cntrl:]]{1,255}$'))").message("a field name must have 1 to 255 characters and no control characters"))]
    pub only: BTreeMap<String, String>,

    /// Name of an array field that several data subjects share, such as `members`. Only the data subject's elements are removed from the
    /// array, and the document is kept. The rule's `where` must name this array or one of its subfields, such as `members.email`. If unset,
    /// the whole document is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 255),
        regex(pattern = INDEX_FIELD_PATTERN)
    )]
    pub take_out: Option<String>,
}

/// An OpenSearch or Elasticsearch target. Erasure deletes the matching documents, refreshes the index, and verifies that none remains.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.apiKeyFrom) || !has(self.awsIam)").message("set only one of apiKeyFrom and awsIam")
)]
pub struct OpenSearchTarget {
    /// Reference to the Secret that holds the connection URL: `https://USER:PASSWORD@HOST:9200`.
    pub url_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the server. If unset, the public root CAs are
    /// trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// Reference to the Secret that holds an Elasticsearch API key, in its encoded form. The URL must then have no user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_key_from: Option<SecretSource>,

    /// IAM authentication (Signature Version 4) for Amazon OpenSearch Service. The URL must then have no user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_iam: Option<AwsIam>,

    /// Rules that select a data subject's documents. List every index that holds personal data.
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub erase: Vec<IndexErasure>,
}

/// A rule that selects a data subject's documents in a collection and defines how they are erased.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(TAKE_OUT_RULE).message(TAKE_OUT_MESSAGE),
    validation = Rule::new("!has(self.takeOut) || !has(self.clearFields)").message("takeOut and clearFields cannot be combined in one rule: list the collection twice, with the takeOut rule last")
)]
pub struct CollectionErasure {
    /// Name of the MongoDB collection.
    #[schemars(length(min = 1, max = 255), regex(pattern = COLLECTION_NAME_PATTERN))]
    pub collection: String,

    /// Map from field name to identifier name, such as `{author._id: customerId}`. The rule selects the documents in which every listed
    /// field equals the data subject's identifier. At least one entry is required.
    #[serde(rename = "where")]
    #[schemars(schema_with = "where_schema")]
    #[x_kube(validation = Rule::new("self.all(c, c.matches('^[^.$[:cntrl:]][^.[:cntrl:]]*([.][^.$[:cntrl:]][^.[:cntrl:]]*)*$'))").message("a field name must not start with '$' or contain control characters, and nested field names must be separated by single dots"))]
    pub fields: BTreeMap<String, String>,

    /// Map from field name to a constant value. The rule selects only documents that have all these values. Use it for a collection that
    /// holds several types of documents, as in `{type: customer}`.
    #[serde(
        default,
        deserialize_with = "text::int_or_string_map",
        skip_serializing_if = "BTreeMap::is_empty"
    )]
    #[schemars(schema_with = "only_schema")]
    #[x_kube(validation = Rule::new("self.all(c, c.matches('^[^.$[:cntrl:]][^.[:cntrl:]]*([.][^.$[:cntrl:]][^.[:cntrl:]]*)*$'))").message("a field name must not start with '$' or contain control characters, and nested field names must be separated by single dots"))]
    pub only: BTreeMap<String, String>,

    /// Fields to remove instead of deleting the selected documents. Use this for documents that must be retained. Cannot be combined with
    /// `takeOut`. If neither `clearFields` nor `takeOut` is set, the documents are deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(
            length(min = 1, max = 255),
            regex(
                pattern = DOCUMENT_FIELD_PATTERN
            )
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub clear_fields: Vec<String>,

    /// Name of an array field that several data subjects share, such as `members`. Only the data subject's elements are removed from the
    /// array, and the document is kept. The rule's `where` must name this array or one of its subfields, such as `members.email`. Cannot be
    /// combined with `clearFields`. If neither `takeOut` nor `clearFields` is set, the whole document is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 255),
        regex(
            pattern = DOCUMENT_FIELD_PATTERN
        )
    )]
    pub take_out: Option<String>,
}

/// A MongoDB target. Documents are erased with the write concern `majority`.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MongoDbTarget {
    /// Reference to the Secret that holds the connection URL: `mongodb://USER:PASSWORD@HOST/DATABASE`.
    pub url_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the server. If unset, the public root CAs are
    /// trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// TLS client certificate that workers present to the server. If the URL has no password, workers authenticate as the certificate's
    /// subject (`MONGODB-X509`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<ClientCertificate>,

    /// Rules that select a data subject's documents. List every collection that holds personal data.
    #[schemars(length(min = 1, max = 64))]
    #[x_kube(merge_strategy = ListMerge::Atomic)]
    pub erase: Vec<CollectionErasure>,
}
