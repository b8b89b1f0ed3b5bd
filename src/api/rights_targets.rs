//! What a `RightsWorkflow` erases from: one block per kind of system.
//!
//! Owns the types of targets, and all that is known of each kind but how to erase from it: what workers are told ([`System`]), where
//! credentials are, which identifiers a rule needs. So a new kind is described here alone; its connector is in the room `connectors`.
//! Rules that could match more than one person's data are refused here, in CEL.

mod credentials;
mod documents;
mod requirements;
mod tables;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::credentials::{SecretKeyRef, SecretSource, files};
pub use self::documents::{CollectionErasure, IndexErasure, MongoDbTarget, OpenSearchTarget};
pub use self::requirements::{IdentifierRequirements, MissingIdentifiers};
pub use self::tables::{Comparison, Likeness, MySqlTarget, PostgreSqlTarget, TableErasure};

/// One system that holds personal data, and how a person is erased from it.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.postgresql) == (self.type == 'PostgreSQL') && has(self.redis) == (self.type == 'Redis') && has(self.opensearch) == (self.type == 'OpenSearch') && has(self.nats) == (self.type == 'NATS') && has(self.kafka) == (self.type == 'Kafka') && has(self.s3) == (self.type == 'S3') && has(self.webhook) == (self.type == 'Webhook') && has(self.mysql) == (self.type == 'MySQL') && has(self.mongodb) == (self.type == 'MongoDB')")
        .message(Message::Expression("'target ' + self.name + ' is of type ' + self.type + ': give it the block ' + self.type.lowerAscii() + ' and the block of no other type'".into())),
    validation = Rule::new("has(self.region) != (has(self.postgresql) && has(self.postgresql.storeRef))")
        .message(Message::Expression("'target ' + self.name + (has(self.region) ? ' takes its regions from its store: remove region, or use urlFrom instead of storeRef' : ' needs a region, so that only workers of that region touch it: name the Region that the system is in')".into()))
)]
pub struct Target {
    /// Name of the target in proofs, metrics and messages.
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub name: String,

    /// Which kind of system it is. Give the block of that type, and no other.
    #[serde(rename = "type")]
    pub kind: TargetType,

    /// The Region that the system is in. Needed wherever it doesn't follow from a storeRef.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(min = 1, max = 63),
        regex(pattern = r"^[a-z0-9]([-a-z0-9]*[a-z0-9])?$")
    )]
    pub region: Option<String>,

    /// How many seconds after the erasure the target is read once more, to catch what a late writer put back
    /// (a cache filled from a read that began before the erasure). Absent or 0: it is read back once only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 86400))]
    pub settle_seconds: Option<i32>,

    /// How many days erased data may live on in backups and snapshots that the target makes of itself. The
    /// proof then says until when bytes may remain, instead of saying that they are gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 3660))]
    pub residue_days: Option<i32>,

    /// Columns and fields to keep out of the exports of access requests, each as TABLE.COLUMN or COLLECTION.FIELD,
    /// such as customer.password_hash. Further names select a nested field, and * matches any one name. "*" by
    /// itself withholds all data of the target and discloses only a count. Erasure is not affected.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 256),
        inner(length(min = 1, max = 320), regex(pattern = crate::table_name::FIELD_PATH))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub withhold: Vec<String>,

    /// How to erase from PostgreSQL. For type PostgreSQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgresql: Option<PostgreSqlTarget>,

    /// How to erase from Redis or Valkey. For type Redis.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redis: Option<RedisTarget>,

    /// How to erase from OpenSearch or Elasticsearch. For type OpenSearch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opensearch: Option<OpenSearchTarget>,

    /// How to erase from a NATS JetStream stream. For type NATS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nats: Option<NatsTarget>,

    /// How to erase from Kafka topics. For type Kafka.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kafka: Option<KafkaTarget>,

    /// How to erase from an S3-compatible object store. For type S3.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3Target>,

    /// How to have another service erase. For type Webhook.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub webhook: Option<WebhookTarget>,

    /// How to erase from MySQL or MariaDB. For type MySQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mysql: Option<MySqlTarget>,

    /// How to erase from MongoDB. For type MongoDB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mongodb: Option<MongoDbTarget>,
}

/// Which kind of system a target is.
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
    /// Objects of an S3-compatible store, every version of them.
    S3,
    /// Another service, asked over HTTPS.
    Webhook,
    /// Rows of MySQL or MariaDB tables.
    #[serde(rename = "MySQL")]
    MySql,
    /// Documents of MongoDB collections.
    #[serde(rename = "MongoDB")]
    MongoDb,
}

impl Target {
    /// What workers are told of the system. `store`: where the database is, if it is a store's. `all`: the workflow's targets. None: it is of a
    /// kind that only a later release knows.
    #[must_use]
    pub fn system<Store>(&self, store: Option<Store>, all: &[Self]) -> Option<System<Store>> {
        let system = if let Some(t) = &self.postgresql {
            let erase = t.erase.clone();
            System::PostgreSql { store, erase }
        } else if let Some(t) = &self.mysql {
            let erase = t.erase.clone();
            System::MySql { erase }
        } else if let Some(t) = &self.mongodb {
            let erase = t.erase.clone();
            System::MongoDb { erase }
        } else if let Some(t) = &self.opensearch {
            let erase = t.erase.clone();
            System::OpenSearch { erase }
        } else if let Some(t) = &self.redis {
            let keys = t.keys.clone();
            System::Redis { keys }
        } else if let Some(t) = &self.nats {
            let streams = all.iter().filter_map(|t| t.nats.as_ref());
            System::Nats {
                stream: t.stream.clone(),
                subjects: t.subjects.clone(),
                listed: streams.map(|t| t.stream.clone()).collect(),
            }
        } else if let Some(t) = &self.kafka {
            System::Kafka(KafkaCluster {
                brokers: t.brokers.clone(),
                tls: t.ca_from.is_some(),
                mechanism: t.sasl.as_ref().map(|sasl| sasl.mechanism),
                topics: t.topics.clone(),
            })
        } else if let Some(t) = &self.s3 {
            let buckets = all.iter().filter_map(|t| t.s3.as_ref());
            System::S3(ObjectStore {
                bucket: t.bucket.clone(),
                endpoint: t.endpoint.clone(),
                signing_region: t.signing_region.clone(),
                prefixes: t.prefixes.clone(),
                objects: t.objects.clone(),
                listed: buckets.map(|t| t.bucket.clone()).collect(),
            })
        } else {
            let t = self.webhook.as_ref()?;
            System::Webhook(Service {
                erase_url: t.erase_url.clone(),
                probe_url: t.probe_url.clone(),
                export_url: t.export_url.clone(),
                identifiers: t.identifiers.clone(),
                timeout_seconds: t.timeout_seconds,
            })
        };
        Some(system)
    }

    /// Every key of a Secret that it names.
    #[must_use]
    pub fn secrets(&self) -> Vec<&SecretKeyRef> {
        self.credentials().into_iter().map(|(_, key)| key).collect()
    }

    /// The files that its connector finds its credentials in, and the key of a Secret that each is made of.
    #[must_use]
    pub fn credentials(&self) -> Vec<(&'static str, &SecretKeyRef)> {
        let mut all: Vec<(&'static str, &SecretSource)> = Vec::new();
        let postgresql = self.postgresql.iter().flat_map(|t| &t.url_from);
        let urls = postgresql
            .chain(self.mysql.iter().map(|t| &t.url_from))
            .chain(self.redis.iter().map(|t| &t.url_from))
            .chain(self.mongodb.iter().map(|t| &t.url_from))
            .chain(self.nats.iter().map(|t| &t.url_from))
            .chain(self.opensearch.iter().map(|t| &t.url_from));
        all.extend(urls.map(|source| (files::URL, source)));
        if let Some(sasl) = self.kafka.iter().find_map(|t| t.sasl.as_ref()) {
            all.push((files::USERNAME, &sasl.username_from));
            all.push((files::PASSWORD, &sasl.password_from));
        }
        if let Some(t) = &self.s3 {
            all.push((files::ACCESS_KEY_ID, &t.access_key_id_from));
            all.push((files::SECRET_ACCESS_KEY, &t.secret_access_key_from));
        }
        all.extend(
            self.webhook
                .iter()
                .map(|t| (files::SIGNING_KEY, &t.signing_key_from)),
        );
        let authorities = (self.opensearch.iter().flat_map(|t| &t.ca_from))
            .chain(self.mongodb.iter().flat_map(|t| &t.ca_from))
            .chain(self.kafka.iter().flat_map(|t| &t.ca_from))
            .chain(self.s3.iter().flat_map(|t| &t.ca_from))
            .chain(self.mysql.iter().flat_map(|t| &t.ca_from))
            .chain(self.webhook.iter().flat_map(|t| &t.ca_from));
        all.extend(authorities.map(|source| (files::CA, source)));
        all.into_iter()
            .map(|(file, source)| (file, &source.secret_key_ref))
            .collect()
    }
}

/// Erasure from Redis or Valkey: keys are found by SCAN and removed by UNLINK, on a single primary. A Redis Cluster is refused.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RedisTarget {
    /// Connection URL: redis://USER:PASSWORD@HOST, or rediss:// for TLS.
    pub url_from: SecretSource,

    /// Keys with a placeholder, such as "profile:{customerId}", and '*' for any characters, such as
    /// "session:{customerId}:*". A brace of the key's own is written twice: "{{user:{customerId}}}:cart".
    #[schemars(length(min = 1, max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(r"self.all(k, k.matches(r'^([^{}?\[\]\\]|[{][{]|[}][}])*([{][a-z][A-Za-z0-9]*[}]([^{}?\[\]\\]|[{][{]|[}][}])*){1,4}$'))").message("a key has one to four placeholders such as {customerId}, since it would match everybody without, and none of '?', '[', ']' and '\\'; write any other brace twice: {{user:{customerId}}}:cart"),
        validation = Rule::new("self.all(k, !k.matches('[*][{][^{]|[{][a-z][A-Za-z0-9]*[}]([*]|[{][^{])'))").message("put a separator between a placeholder and '*' or another placeholder: \"session:{customerId}*\" for 12 would also erase the sessions of 123, \"session:{customerId}:*\" doesn't")
    )]
    pub keys: Vec<String>,
}

/// Erasure from a NATS JetStream stream: subjects are purged, and no message is left on them.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NatsTarget {
    /// Connection URL: nats://USER:PASSWORD@HOST, or tls:// for TLS.
    pub url_from: SecretSource,

    /// Name of the stream.
    #[schemars(length(min = 1, max = 255), regex(pattern = r"^[-A-Za-z0-9_]+$"))]
    pub stream: String,

    /// Subjects with a placeholder, such as "orders.{customerId}.>"; '*' stands for one token, '>' for the rest.
    #[schemars(length(min = 1, max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new(r"self.all(k, k.matches(r'^[^{}\s]*([{][a-z][A-Za-z0-9]*[}][^{}\s]*){1,4}$'))").message("a subject has one to four placeholders such as {customerId}, since it would match everybody without, and no blanks or other braces"),
        validation = Rule::new("self.all(k, !k.contains('}{'))").message("put a separator between two placeholders, or two people may share a subject")
    )]
    pub subjects: Vec<String>,
}

/// Erasure from Kafka topics: by a tombstone on a compacted topic, or by waiting for a topic's retention.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KafkaTarget {
    /// Brokers to begin with, as HOST:PORT.
    #[schemars(
        length(min = 1, max = 16),
        inner(
            length(min = 3, max = 259),
            regex(pattern = r"^[A-Za-z0-9]([-A-Za-z0-9.]*[A-Za-z0-9])?:[0-9]{1,5}$")
        )
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub brokers: Vec<String>,

    /// Certificate authority (PEM) of the brokers. Absent: TLS isn't used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// How to log in. Absent: without.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sasl: Option<Sasl>,

    /// Which records are a person's.
    #[schemars(length(min = 1, max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub topics: Vec<Topic>,
}

/// How to log in to Kafka.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Sasl {
    /// The mechanism that the brokers ask for.
    pub mechanism: SaslMechanism,

    /// The user's name.
    pub username_from: SecretSource,

    /// The user's password.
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

/// Which records of a topic are a person's.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.key) == (self.erasedBy == 'Tombstone')").message("a topic erased by Tombstone needs the key of the person's records, and one erased by Retention has none"))]
pub struct Topic {
    /// Name of the topic.
    #[schemars(length(min = 1, max = 249), regex(pattern = r"^[-A-Za-z0-9._]+$"))]
    pub name: String,

    /// Tombstone: a record without value for the key, after which the topic's cleaner removes the older ones;
    /// the topic must be compacted. Retention: nothing is sent; the bytes leave with the topic's retention.
    pub erased_by: TopicErasure,

    /// Key of the person's records, with a placeholder, such as "customer-{customerId}". A brace of the key's own is written
    /// twice: {{"id":{customerId}}}. For Tombstone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 3, max = 256))]
    #[x_kube(
        validation = Rule::new("self.matches('^([^{}]|[{][{]|[}][}])*([{][a-z][A-Za-z0-9]*[}]([^{}]|[{][{]|[}][}])*){1,4}$')").message("a key has one to four placeholders such as {customerId}, since it would be everybody's without; write any other brace twice: {{\"id\":{customerId}}}"),
        validation = Rule::new("!self.matches('[{][a-z][A-Za-z0-9]*[}][{][^{]')").message("put a separator between two placeholders, or two people may share a key")
    )]
    pub key: Option<String>,
}

/// How records leave a topic.
#[derive(JsonSchema, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicErasure {
    /// By a tombstone on a compacted topic.
    Tombstone,
    /// By the topic's own retention.
    Retention,
}

/// Erasure from an S3-compatible store: every version and delete marker; a lock on an object is honoured, and
/// the proof says until when it holds.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("(has(self.prefixes) && size(self.prefixes) > 0) || (has(self.objects) && size(self.objects) > 0)").message("say which objects are a person's: give prefixes, objects, or both"))]
pub struct S3Target {
    /// Name of the bucket.
    #[schemars(
        length(min = 3, max = 63),
        regex(pattern = r"^[a-z0-9][-a-z0-9.]*[a-z0-9]$")
    )]
    pub bucket: String,

    /// URL of the store. Absent: Amazon S3 in signingRegion.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512), regex(pattern = r"^https?://[^\s/@?#]+/?$"))]
    pub endpoint: Option<String>,

    /// What the store itself calls its region, for signatures. Absent: us-east-1.
    #[serde(default = "default_signing_region")]
    #[schemars(length(min = 1, max = 63), regex(pattern = r"^[-a-z0-9]+$"))]
    pub signing_region: String,

    /// The access key's id.
    pub access_key_id_from: SecretSource,

    /// The access key's secret.
    pub secret_access_key_from: SecretSource,

    /// Certificate authority (PEM) of the store. Absent: the public ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// Prefixes of the person's objects, with a placeholder and a separator at the end: "uploads/{customerId}/".
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new("self.all(k, k.matches('^[^{}]*([{][a-z][A-Za-z0-9]*[}][^{}]*){1,4}$'))").message("a prefix has one to four placeholders such as {customerId}, since it would be everybody's without, and no other braces"),
        validation = Rule::new("self.all(k, !k.endsWith('}') && !k.contains('}{'))").message("end a prefix with a separator, and put one between two placeholders: \"uploads/{customerId}\" for 12 would also erase the uploads of 123, \"uploads/{customerId}/\" doesn't")
    )]
    pub prefixes: Vec<String>,

    /// Full names of the person's objects, with a placeholder: "avatars/{customerId}.png".
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 3, max = 256)))]
    #[x_kube(
        merge_strategy = ListMerge::Set,
        validation = Rule::new("self.all(k, k.matches('^[^{}]*([{][a-z][A-Za-z0-9]*[}][^{}]*){1,4}$'))").message("an object has one to four placeholders such as {customerId}, since it would be everybody's without, and no other braces"),
        validation = Rule::new("self.all(k, !k.contains('}{'))").message("put a separator between two placeholders, or two people may share an object")
    )]
    pub objects: Vec<String>,
}

fn default_signing_region() -> String {
    "us-east-1".to_owned()
}

/// Erasure by another service: asked by a signed request, then asked again whether the person is gone.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WebhookTarget {
    /// URL that is asked by POST to erase. Identifiers are sent in the body, never in the URL.
    #[serde(rename = "eraseURL")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub erase_url: String,

    /// URL that is asked by POST whether the person is gone. A request isn't finished before it says so.
    #[serde(rename = "probeURL")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub probe_url: String,

    /// URL that is asked by POST for everything that the service has of a person. Absent: requests for access fail at this
    /// target.
    #[serde(rename = "exportURL", default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 1024),
        regex(pattern = r"^https://[^\s/@?#]+(/[^\s?#]*)?$")
    )]
    pub export_url: Option<String>,

    /// Key by which requests are signed (HMAC-SHA-256), so that the service can tell who asks: whsec_ and at least 24 random
    /// bytes in base64, as for Standard Webhooks. While it is changed, one on each line.
    pub signing_key_from: SecretSource,

    /// Certificate authority (PEM) of the service. Absent: the public ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_from: Option<SecretSource>,

    /// Which identifiers are sent: those that the service needs, and no others.
    #[schemars(
        length(min = 1, max = 16),
        inner(length(min = 1, max = 32), regex(pattern = r"^[a-z][A-Za-z0-9]*$"))
    )]
    #[x_kube(merge_strategy = ListMerge::Set)]
    pub identifiers: Vec<String>,

    /// Seconds after which a call without an answer counts as failed, and is tried again. Absent: 10.
    #[serde(default = "default_webhook_timeout")]
    #[schemars(range(min = 1, max = 300))]
    pub timeout_seconds: i32,
}

fn default_webhook_timeout() -> i32 {
    10
}

/// What workers are told of a target's system, without secrets: its form in `workflow.json`. `Store`: how the database of a store is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all_fields = "camelCase")]
pub enum System<Store> {
    /// PostgreSQL.
    #[serde(rename = "PostgreSQL")]
    PostgreSql {
        /// Of a store, reached with the worker's certificate; absent: by the URL in the target's credentials.
        #[serde(skip_serializing_if = "Option::is_none")]
        store: Option<Store>,
        /// What is a person's.
        erase: Vec<TableErasure>,
    },
    /// MySQL or MariaDB, by the URL in the target's credentials.
    #[serde(rename = "MySQL")]
    MySql {
        /// What is a person's.
        erase: Vec<TableErasure>,
    },
    /// A database of MongoDB, by the URL in the target's credentials.
    #[serde(rename = "MongoDB")]
    MongoDb {
        /// What is a person's.
        erase: Vec<CollectionErasure>,
    },
    /// OpenSearch or Elasticsearch, by the URL in the target's credentials.
    OpenSearch {
        /// What is a person's.
        erase: Vec<IndexErasure>,
    },
    /// Redis or Valkey, by the URL in the target's credentials.
    Redis {
        /// Keys with placeholders.
        keys: Vec<String>,
    },
    /// A stream of NATS JetStream, by the URL in the target's credentials.
    #[serde(rename = "NATS")]
    Nats {
        /// Its name.
        stream: String,
        /// Subjects with placeholders.
        subjects: Vec<String>,
        /// All streams that are targets of the workflow: one that copies another isn't left out.
        #[serde(default)]
        listed: Vec<String>,
    },
    /// Topics of Kafka, by the user and the authority in the target's credentials.
    Kafka(KafkaCluster),
    /// An S3-compatible object store, by the access key in the target's credentials.
    S3(ObjectStore),
    /// A service that erases by itself, asked with the signing key in the target's credentials.
    Webhook(Service),
}

impl<Store> System<Store> {
    /// What metrics call it.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::PostgreSql { .. } => "PostgreSQL",
            Self::MySql { .. } => "MySQL",
            Self::MongoDb { .. } => "MongoDB",
            Self::OpenSearch { .. } => "OpenSearch",
            Self::Redis { .. } => "Redis",
            Self::Nats { .. } => "NATS",
            Self::Kafka(_) => "Kafka",
            Self::S3(_) => "S3",
            Self::Webhook(_) => "Webhook",
        }
    }

    /// Names of the identifiers that each rule needs, one list per rule (a table, a key), sorted, none twice.
    #[must_use]
    pub fn needs(&self) -> Vec<Vec<String>> {
        let needs: Vec<Vec<String>> = match self {
            Self::PostgreSql { erase, .. } | Self::MySql { erase } => {
                let rules = erase.iter();
                rules
                    .map(|r| r.columns.values().cloned().collect())
                    .collect()
            }
            Self::MongoDb { erase } => {
                let rules = erase.iter();
                rules
                    .map(|r| r.fields.values().cloned().collect())
                    .collect()
            }
            Self::OpenSearch { erase } => {
                let rules = erase.iter();
                rules
                    .map(|r| r.fields.values().cloned().collect())
                    .collect()
            }
            Self::Redis { keys } => placeholders(keys),
            Self::Nats { subjects, .. } => placeholders(subjects),
            // What only expires is everybody's.
            Self::Kafka(cluster) => {
                placeholders(cluster.topics.iter().filter_map(|t| t.key.as_ref()))
            }
            Self::S3(store) => placeholders(store.prefixes.iter().chain(&store.objects)),
            // The service gets all values of each at once, and needs no combinations of them.
            Self::Webhook(service) => service
                .identifiers
                .iter()
                .map(|i| vec![i.clone()])
                .collect(),
        };
        needs.into_iter().map(sorted).collect()
    }

    /// Every identifier that a rule uses, sorted, none twice. [`Self::requirements`] decides which of them a request must carry.
    #[must_use]
    pub fn required(&self) -> Vec<String> {
        sorted(self.needs().into_iter().flatten().collect())
    }

    /// What is a person's there, and which system it is: whatever makes an erasure another one. `place`: the same of a store.
    #[must_use]
    pub fn rules(&self, place: impl Fn(&Store) -> Value) -> Value {
        match self {
            Self::PostgreSql { store, erase } => json!([store.as_ref().map(place), erase]),
            Self::MySql { erase } => json!(erase),
            Self::MongoDb { erase } => json!(erase),
            Self::OpenSearch { erase } => json!(erase),
            // Another server by the same name is known to nobody but the Secret with its URL.
            Self::Redis { keys } => json!(keys),
            Self::Nats {
                stream, subjects, ..
            } => json!([stream, subjects]),
            Self::Kafka(kafka) => json!([kafka.brokers, kafka.topics]),
            Self::S3(s3) => json!([s3.endpoint, s3.bucket, s3.prefixes, s3.objects]),
            Self::Webhook(service) => {
                json!([service.erase_url, service.probe_url, service.identifiers])
            }
        }
    }
}

fn sorted(mut names: Vec<String>) -> Vec<String> {
    names.sort_unstable();
    names.dedup();
    names
}

/// Names in braces, of each template in their order. Two braces are one that stands for itself.
fn placeholders<'t>(templates: impl IntoIterator<Item = &'t String>) -> Vec<Vec<String>> {
    let mut all = Vec::new();
    for template in templates {
        let (mut names, mut rest) = (Vec::new(), template.as_str());
        while let Some((_, more)) = rest.split_once('{') {
            rest = match (more.strip_prefix('{'), more.split_once('}')) {
                (Some(more), _) => more,
                (None, Some((name, more))) => {
                    names.push(name.to_owned());
                    more
                }
                (None, None) => break,
            };
        }
        all.push(names);
    }
    all
}

/// Where topics are, and which records are a person's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KafkaCluster {
    /// Brokers to begin with, as HOST:PORT.
    pub brokers: Vec<String>,
    /// Whether the brokers are reached by TLS. Then the credentials have their authority.
    #[serde(default)]
    pub tls: bool,
    /// How one logs in; absent: without.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mechanism: Option<SaslMechanism>,
    /// Which records are a person's.
    pub topics: Vec<Topic>,
}

/// Where objects are, and which are a person's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectStore {
    /// Name of the bucket.
    pub bucket: String,
    /// URL of the store; absent: Amazon's in `signing_region`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// What the store calls its region.
    pub signing_region: String,
    /// Prefixes with placeholders.
    #[serde(default)]
    pub prefixes: Vec<String>,
    /// Whole names with placeholders.
    #[serde(default)]
    pub objects: Vec<String>,
    /// All buckets that are targets of the workflow: one that this one is copied to isn't left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub listed: Vec<String>,
}

/// A service, and how it is asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Service {
    /// Where it is asked to erase.
    pub erase_url: String,
    /// Where it is asked whether people are gone.
    pub probe_url: String,
    /// Where it is asked what it has of a person; absent: nowhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export_url: Option<String>,
    /// The identifiers that it is sent.
    pub identifiers: Vec<String>,
    /// For how long it is waited for.
    pub timeout_seconds: i32,
}

#[cfg(test)]
mod tests;
