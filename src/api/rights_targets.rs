//! `spec.targets` of a `RightsWorkflow`: the systems that hold personal data, such as databases,
//! caches and buckets. Each type of target has its own settings block.
//!
//! A target's erasure rules select a data subject's data by identifiers, such as an email address.
//! CEL validation rejects rules that could match more than one data subject.
//!
//! The API server limits the estimated cost of a CRD's CEL rules, and counts a rule once for every
//! item of every enclosing list. `scripts/oldest-kubernetes-test` prints the total. The cost of
//! `matches` grows with the length of the regex, so the regexes for key patterns accept any word as
//! a placeholder. The rules of the spec then require that word to be a declared identifier.
//!
//! This module has the settings for Redis, NATS, Kafka and webhooks. The submodules have the rest:
//!
//! - `tables`: the settings for PostgreSQL and MySQL
//! - `opt_outs`, `retention`: their rules for opt-outs and for rows that are exempt from erasure
//! - `data_map`: their statements about all other data, and the scan that verifies those
//! - `sql_rules`: their rules as one value, which a file can hold
//! - `resolution`: the query that finds a data subject's account in a target
//! - `manual`: the settings for systems without an API
//! - `documents`: the settings for OpenSearch and MongoDB
//! - `buckets`: the settings for object stores
//! - `system`: the configuration ([`System`]) for the workers, the pods that execute privacy
//!   requests
//! - `credentials`: a target's authentication methods and credential files
//! - `requirements`: the identifiers that a privacy request must carry
//!
//! A new type of target is described only in these modules. Its connector (driver) belongs in
//! `domicile-connectors`.

mod buckets;
mod credentials;
mod data_map;
mod documents;
pub mod empty_fields;
mod manual;
mod opt_outs;
mod requirements;
mod resolution;
mod retention;
mod sql_rules;
mod system;
mod tables;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::buckets::{AzureBlobTarget, GcsTarget, S3Target};
pub use self::credentials::TargetLogin;
pub use self::data_map::{
    ConfigMapKeyRef, ContentScan, DataMapEntry, RulesFileStatus, RulesSource, SubjectData,
};
pub use self::documents::{CollectionErasure, IndexErasure, MongoDbTarget, OpenSearchTarget};
pub use self::manual::ManualTarget;
pub use self::opt_outs::{OptOutPurpose, OptOutRule};
pub use self::requirements::{IdentifierRequirements, MissingIdentifiers};
pub use self::resolution::{NoAccountAction, Resolution};
pub use self::retention::RetainRule;
pub use self::sql_rules::RulesFile;
pub use self::system::{KafkaCluster, Service, System};
pub use self::tables::{Comparison, ComparisonMode, MySqlTarget, PostgreSqlTarget, TableErasure};
use crate::authentication::{AwsIam, ClientCertificate, OAuthClient};
pub use crate::object_storage::ObjectStore;
pub use crate::secrets::{SecretKeyRef, SecretSource, files};

/// A system that holds personal data, and the rules for finding and erasing a data subject in it.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.postgresql) == (self.type == 'PostgreSQL') && has(self.redis) == (self.type == 'Redis') && has(self.opensearch) == (self.type == 'OpenSearch') && has(self.nats) == (self.type == 'NATS') && has(self.kafka) == (self.type == 'Kafka') && has(self.s3) == (self.type == 'S3') && has(self.webhook) == (self.type == 'Webhook') && has(self.mysql) == (self.type == 'MySQL') && has(self.mongodb) == (self.type == 'MongoDB')")
        .message(Message::Expression("'target ' + self.name + ' is of type ' + self.type + ': set the field ' + (self.type == 'AzureBlob' ? 'azureBlob' : self.type.lowerAscii()) + ' and remove the fields for other target types'".into())),
    validation = Rule::new("has(self.gcs) == (self.type == 'GCS') && has(self.azureBlob) == (self.type == 'AzureBlob')")
        .message("the field gcs is required for type GCS, and azureBlob for type AzureBlob; both must be unset for other types"),
    validation = Rule::new("has(self.manual) == (self.type == 'Manual')")
        .message("the field manual is required for type Manual, and must be unset for other types"),
    validation = Rule::new("self.type != 'Manual' || !(has(self.region) || has(self.cluster) || has(self.settleSeconds) || has(self.residueDays) || has(self.withhold))")
        .message("no worker accesses a Manual target: remove region, cluster, settleSeconds, residueDays and withhold"),
    validation = Rule::new("self.type == 'Manual' || has(self.region) != (has(self.postgresql) && has(self.postgresql.storeRef))")
        .message(Message::Expression("'target ' + self.name + (has(self.region) ? ' takes its regions from its store: remove region, or use urlFrom instead of storeRef' : ' needs a region, because only workers in that region may access it: set region to the Region where the system runs')".into()))
)]
pub struct Target {
    /// Name that identifies the target in evidence, metrics and messages.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Type of the target system. Put the target's settings in the field that is named after the type, such as `postgresql` for the type
    /// `PostgreSQL`. Leave the fields for the other types unset.
    #[serde(rename = "type")]
    pub kind: TargetType,

    /// Name of the Region in which the target system is located. Only workers in that region access it. Must be unset if the target is a
    /// store (`postgresql.storeRef`) or has type `Manual`. Required for all other targets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub region: Option<String>,

    /// Name of the Kubernetes cluster whose workers access the target, if the ledger is in a multi-cluster store. Only that cluster needs
    /// the target's Secrets or store. Required for a store that exists in only one cluster. Defaults to the clusters that run the worker
    /// pools of the target's regions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub cluster: Option<String>,

    /// Delay in seconds after an erasure before the target is checked a second time. The second check catches data that a concurrent writer
    /// put back, such as a cache entry filled from an earlier read. The delay also follows the request's erasures at all other targets.
    /// Defaults to 2 for Redis, and otherwise to 0, which verifies the erasure only once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 86400))]
    pub settle_seconds: Option<i32>,

    /// Number of days for which erased data can remain in the target's own backups and snapshots. If set, the evidence states the date
    /// until which residual data may exist, instead of reporting that the data is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3660))]
    pub residue_days: Option<i32>,

    /// Columns and fields to exclude from the exports of access requests, each as `TABLE.COLUMN` or `COLLECTION.FIELD`, such as
    /// `customer.password_hash`. Append more dot-separated names to select a nested field, as in `customer.settings.api_key`. `*` in place
    /// of a name matches any name. The entry `*` by itself withholds all of the target's data, and the export then states only how many
    /// records were found. Fields that are named like secrets are withheld without an entry. Erasure is not affected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 256),
        inner(length(min = 1, max = 320), regex(pattern = crate::table_name::FIELD_PATH))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub withhold: Vec<String>,

    /// Columns and fields to export although their names suggest a password, token, government ID or account number, such as
    /// `customer.iban`. Entries have the same form as in `withhold`, which takes precedence, but `*` by itself has no effect.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 256),
        inner(length(min = 1, max = 320), regex(pattern = crate::table_name::FIELD_PATH))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub disclose: Vec<String>,

    /// Connection settings and erasure rules for a PostgreSQL database. Required for type `PostgreSQL`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgresql: Option<PostgreSqlTarget>,

    /// Connection settings and key patterns for a Redis or Valkey server or cluster. Required for type `Redis`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<RedisTarget>,

    /// Connection settings and erasure rules for OpenSearch or Elasticsearch. Required for type `OpenSearch`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opensearch: Option<OpenSearchTarget>,

    /// Connection settings and subject patterns for a NATS JetStream stream. Required for type `NATS`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nats: Option<NatsTarget>,

    /// Connection settings and erasure rules for Kafka topics. Required for type `Kafka`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaTarget>,

    /// Connection settings and object key patterns for an S3-compatible bucket. Required for type `S3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Target>,

    /// Connection settings and object name patterns for a Google Cloud Storage bucket. Required for type `GCS`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gcs: Option<GcsTarget>,

    /// Connection settings and blob name patterns for an Azure Blob Storage container. Required for type `AzureBlob`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub azure_blob: Option<AzureBlobTarget>,

    /// Endpoints of an HTTPS service that performs the erasure itself. Required for type `Webhook`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<WebhookTarget>,

    /// Connection settings and erasure rules for a MySQL or MariaDB database. Required for type `MySQL`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mysql: Option<MySqlTarget>,

    /// Connection settings and erasure rules for a MongoDB database. Required for type `MongoDB`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mongodb: Option<MongoDbTarget>,

    /// Settings for a vendor or system without an API, whose tasks staff complete. Required for type `Manual`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manual: Option<ManualTarget>,
}

/// Type of a target system.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetType {
    /// Rows of PostgreSQL tables.
    #[serde(rename = "PostgreSQL")]
    PostgreSql,
    /// Keys of Redis or Valkey.
    Redis,
    /// Documents of OpenSearch or Elasticsearch indices.
    OpenSearch,
    /// Messages of a NATS JetStream stream.
    #[serde(rename = "NATS")]
    Nats,
    /// Records of Kafka topics.
    Kafka,
    /// Objects in an S3-compatible bucket, including all their versions.
    S3,
    /// An external service that is called over HTTPS.
    Webhook,
    /// Rows of MySQL or MariaDB tables.
    #[serde(rename = "MySQL")]
    MySql,
    /// Documents of MongoDB collections.
    #[serde(rename = "MongoDB")]
    MongoDb,
    /// Objects in a Google Cloud Storage bucket, including all their generations.
    #[serde(rename = "GCS")]
    Gcs,
    /// Blobs in an Azure Blob Storage container, including all their versions and snapshots.
    AzureBlob,
    /// A vendor or system without an API, whose tasks staff complete.
    Manual,
}

impl Target {
    /// Builds the worker configuration for this target, or returns `None` if only a later release
    /// supports its type.
    ///
    /// `store` locates the database if the target is a store. `targets` lists all targets of the
    /// workflow.
    #[must_use]
    pub fn system<Store>(&self, store: Option<Store>, targets: &[Self]) -> Option<System<Store>> {
        let system = if let Some(t) = &self.postgresql {
            System::PostgreSql {
                store,
                erase: t.erase.clone(),
                opt_out: t.opt_out.clone(),
                retain: t.retain.clone(),
                data_map: t.data_map.clone(),
                content_scan: t.content_scan.clone().map(Box::new),
            }
        } else if let Some(t) = &self.mysql {
            System::MySql {
                erase: t.erase.clone(),
                opt_out: t.opt_out.clone(),
                retain: t.retain.clone(),
                data_map: t.data_map.clone(),
                content_scan: t.content_scan.clone().map(Box::new),
            }
        } else if let Some(t) = &self.manual {
            System::Manual(t.clone())
        } else if let Some(t) = &self.mongodb {
            let erase = t.erase.clone();
            System::MongoDb { erase }
        } else if let Some(t) = &self.opensearch {
            let erase = t.erase.clone();
            System::OpenSearch { erase }
        } else if let Some(t) = &self.redis {
            let (keys, managed) = (t.keys.clone(), t.managed);
            System::Redis { keys, managed }
        } else if let Some(t) = &self.nats {
            let streams = targets.iter().filter_map(|t| t.nats.as_ref());
            System::Nats {
                stream: t.stream.clone(),
                subjects: t.subjects.clone(),
                listed: streams.map(|t| t.stream.clone()).collect(),
            }
        } else if let Some(t) = &self.kafka {
            System::Kafka(KafkaCluster {
                brokers: t.brokers.clone(),
                tls: t.tls != Some(false)
                    || t.ca_from.is_some()
                    || t.client_certificate.is_some()
                    || t.oauth.is_some()
                    || t.aws_iam.is_some(),
                mechanism: t.sasl.as_ref().map(|sasl| sasl.mechanism),
                topics: t.topics.clone(),
            })
        } else if let Some(bucket) = self.bucket() {
            let listed = targets
                .iter()
                .filter_map(Self::bucket)
                .filter(|other| other.field == bucket.field)
                .map(|other| other.config.qualified_name())
                .collect();
            System::S3(ObjectStore {
                listed,
                ..bucket.config
            })
        } else {
            let t = self.webhook.as_ref()?;
            System::Webhook(Service {
                erase_url: t.erase_url.clone(),
                probe_url: t.probe_url.clone(),
                export_url: t.export_url.clone(),
                resolve_url: t.resolve_url.clone(),
                opt_out_url: t.opt_out_url.clone(),
                correct_url: t.correct_url.clone(),
                identifiers: t.identifiers.clone(),
                timeout_seconds: t.timeout_seconds,
            })
        };
        Some(system)
    }
}

/// A Redis or Valkey target. Keys are found with SCAN and removed with UNLINK on the primary, or on every primary of a Redis Cluster.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RedisTarget {
    /// Reference to the Secret that holds the connection URL: `redis://USER:PASSWORD@HOST`, or `rediss://` for TLS.
    pub url_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the server. Defaults to the key `ca.crt` of the
    /// Secret in `urlFrom`, or to the public root CAs if there is no such key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// Patterns for the keys that hold a data subject's data, such as `profile:{customerId}` or `session:{customerId}:*`. Each needs one to
    /// four identifier placeholders, and `*` matches any characters. To include a literal brace, write it twice, as in
    /// `{{user:{customerId}}}:cart`.
    #[schemars(length(min = 1, max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(r"self.all(k, k.matches(r'^([^{}?\[\]\\]|\{\{|}})*(\{\w+}([^{}?\[\]\\]|\{\{|}})*){1,4}$'))").message("a key must have one to four placeholders, such as {customerId}, so that it matches only one data subject. It must not contain '?', '[', ']' or '\\'. To include a literal brace, write it twice, as in {{user:{customerId}}}:cart"),
        validation = Rule::new(r"self.all(k, !k.matches(r'\*\{[^{]|\{\w+}(\*|\{[^{])'))").message("put a separator between a placeholder and an adjacent '*' or placeholder: for customer 12, \"session:{customerId}*\" would also erase the sessions of customer 123, so use \"session:{customerId}:*\"")
    )]
    pub keys: Vec<String>,

    /// Declares that a managed service, such as Memorystore, controls the server's snapshots and backups. Workers then do not wait for a
    /// new snapshot, and report residual data for `residueDays` days. ElastiCache, MemoryDB, Redis Cloud and Redis Software are detected
    /// without this field. Do not set it for a server that you run yourself, because a restart could restore erased keys from a snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub managed: bool,
}

/// A NATS JetStream target. Erasure purges all messages on the matching subjects.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NatsTarget {
    /// Reference to the Secret that holds the connection URL: `nats://USER:PASSWORD@HOST`, or `tls://` for TLS.
    pub url_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the server. Defaults to the key `ca.crt` of the
    /// Secret in `urlFrom`, or to the public root CAs if there is no such key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// Reference to the Secret that holds a NATS credentials file (`.creds`), with a user's JWT and NKey seed. The URL must then have no
    /// user or token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials_from: Option<SecretSource>,

    /// Name of the JetStream stream.
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[-A-Za-z0-9_]+$"))]
    pub stream: String,

    /// Patterns for the NATS subjects that hold a data subject's messages, such as `orders.{customerId}.>`. Each needs one to four
    /// identifier placeholders. `*` matches one token, and `>` matches all remaining tokens.
    #[schemars(length(min = 1, max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(r"self.all(k, k.matches(r'^[^{}\s]*(\{\w+}[^{}\s]*){1,4}$'))").message("a NATS subject must have one to four placeholders, such as {customerId}, so that it matches only one data subject. It must not contain whitespace or other braces"),
        validation = Rule::new("self.all(k, !k.contains('}{'))").message("put a separator between adjacent placeholders; otherwise, two data subjects could map to the same NATS subject")
    )]
    pub subjects: Vec<String>,
}

/// A Kafka target. Records are erased with tombstones on compacted topics, or expire with the topic's retention.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("[has(self.sasl), has(self.oauth), has(self.awsIam)].filter(set, set).size() <= 1").message("a Kafka target uses one SASL mechanism: set only one of sasl, oauth and awsIam")
)]
pub struct KafkaTarget {
    /// Bootstrap brokers, each as `HOST:PORT`.
    #[schemars(
        length(min = 1, max = 16),
        inner(
            length(min = 3, max = 259),
            regex(pattern = r"^[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?:[0-9]{1,5}$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub brokers: Vec<String>,

    /// Whether to connect with TLS. Defaults to true. `false` has no effect if `caFrom`, `clientCertificate`, `oauth` or `awsIam` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<bool>,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the brokers. If unset, TLS connections
    /// trust the public root CAs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// SASL authentication with a username and password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sasl: Option<Sasl>,

    /// SASL OAUTHBEARER authentication, with tokens from an OAuth 2.0 authorization server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oauth: Option<OAuthClient>,

    /// IAM authentication for Amazon MSK.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aws_iam: Option<AwsIam>,

    /// TLS client certificate that workers present to the brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_certificate: Option<ClientCertificate>,

    /// Topics that hold personal data, each with its erasure method.
    #[schemars(length(min = 1, max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub topics: Vec<Topic>,
}

/// SASL authentication settings for Kafka.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Sasl {
    /// SASL mechanism that the brokers require: `ScramSha512`, `ScramSha256` or `Plain`.
    pub mechanism: SaslMechanism,

    /// Reference to the Secret that holds the SASL username.
    pub username_from: SecretSource,

    /// Reference to the Secret that holds the SASL password.
    pub password_from: SecretSource,
}

/// A SASL mechanism.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SaslMechanism {
    /// SCRAM-SHA-512.
    ScramSha512,
    /// SCRAM-SHA-256.
    ScramSha256,
    /// PLAIN.
    Plain,
}

/// A Kafka topic that holds personal data, and the method by which its records are erased.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.key) == (self.erasedBy == 'Tombstone')").message("key is required when erasedBy is Tombstone, and must be unset when erasedBy is Retention"))]
pub struct Topic {
    /// Name of the Kafka topic.
    #[schemars(length(min = 1, max = 249), regex(pattern = r"^[-A-Za-z0-9._]+$"))]
    pub name: String,

    /// Erasure method for the topic. `Tombstone` writes a record with a null value for the data subject's key, after which log compaction
    /// removes the earlier records; the topic must be compacted. `Retention` writes nothing and relies on the topic's retention to expire
    /// the records.
    pub erased_by: TopicErasure,

    /// Pattern for the key of a data subject's records, with one to four identifier placeholders, such as `customer-{customerId}`. To
    /// include a literal brace, write it twice, as in `{{"id":{customerId}}}`. Required for `Tombstone`, and must be unset for `Retention`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 3, max = 256))]
    #[x_kube(
        validation = Rule::new(r"self.matches(r'^([^{}]|\{\{|}})*(\{\w+}([^{}]|\{\{|}})*){1,4}$')").message("a key must have one to four placeholders, such as {customerId}, so that it matches only one data subject. To include a literal brace, write it twice, as in {{\"id\":{customerId}}}"),
        validation = Rule::new(r"!self.matches(r'\{\w+}\{[^{]')").message("put a separator between adjacent placeholders; otherwise, two data subjects could map to the same key")
    )]
    pub key: Option<String>,
}

/// Erasure method for a Kafka topic.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicErasure {
    /// A tombstone is written to a compacted topic.
    Tombstone,
    /// Records expire with the topic's retention.
    Retention,
}

/// A service that performs the erasure itself. Workers send it a signed erasure request and then probe it to verify the result.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WebhookTarget {
    /// HTTPS URL to which workers POST erasure requests. Identifiers are sent in the body, never in the URL.
    #[serde(rename = "eraseURL")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub erase_url: String,

    /// HTTPS URL that workers call (POST) to verify an erasure. A privacy request does not complete until this endpoint confirms that the
    /// data subject's data is gone.
    #[serde(rename = "probeURL")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub probe_url: String,

    /// HTTPS URL that workers call (POST) to fetch all data that the service holds about a data subject. If unset, access requests fail for
    /// this target.
    #[serde(rename = "exportURL", default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub export_url: Option<String>,

    /// HTTPS URL that workers call (POST) to find a data subject's accounts. Required if `spec.resolve` names this target.
    #[serde(
        rename = "resolveURL",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub resolve_url: Option<String>,

    /// HTTPS URL to which workers POST opt-outs, with their purposes. If unset, opt-outs skip this target.
    #[serde(rename = "optOutURL", default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub opt_out_url: Option<String>,

    /// HTTPS URL to which workers POST the corrected values that staff have accepted. If unset, corrections skip this target.
    #[serde(
        rename = "correctURL",
        default,
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub correct_url: Option<String>,

    /// Reference to the Secret that holds the HMAC-SHA-256 key with which workers sign their calls, so that the service can authenticate
    /// them. The key has the Standard Webhooks format: `whsec_` followed by at least 24 random bytes in base64. During a key rotation, put
    /// each key on its own line.
    pub signing_key_from: SecretSource,

    /// Reference to the Secret that holds the PEM-encoded CA certificate for verifying the service. If unset, the public root CAs are
    /// trusted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// Names of the identifiers, from `spec.identifiers`, that are sent to the service. List only those that the service needs.
    #[schemars(
        length(min = 1, max = 16),
        inner(length(min = 1, max = 32), regex(pattern = r"^[a-z][A-Za-z0-9]*$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub identifiers: Vec<String>,

    /// Timeout in seconds for each call to the service. A call that times out is retried. Defaults to 10.
    #[serde(default = "default_webhook_timeout")]
    #[schemars(range(min = 1, max = 300))]
    pub timeout_seconds: i32,
}

fn default_webhook_timeout() -> i32 {
    10
}

#[cfg(test)]
mod tests;
