//! The configuration that workers read for each type of target, and the data subject identifiers
//! that its erasure rules use. Workers are the pods that execute privacy requests. A target is a
//! system that holds personal data.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    CollectionErasure, ContentScan, DataMapEntry, IndexErasure, ManualTarget, OptOutRule,
    RetainRule, SaslMechanism, TableErasure, Topic,
};
use crate::object_storage::{ObjectStore, Provider};
use crate::rights_desk::RequestKind;

/// Worker configuration for a target, as written to `workflow.json`. It contains no secrets.
/// `Store` is the type that locates a store's database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all_fields = "camelCase")]
pub enum System<Store> {
    /// A PostgreSQL database.
    #[serde(rename = "PostgreSQL")]
    PostgreSql {
        /// The store to connect to with the worker's certificate. If `None`, the worker uses the
        /// URL in the target's credentials.
        #[serde(skip_serializing_if = "Option::is_none")]
        store: Option<Store>,
        /// Rules that select a data subject's rows.
        erase: Vec<TableErasure>,
        /// Rules that record an opt-out.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        opt_out: Vec<OptOutRule>,
        /// Rules for rows that are exported but not erased.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        retain: Vec<RetainRule>,
        /// Statements about the data that the rules do not erase.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        data_map: Option<Vec<DataMapEntry>>,
        /// Set if the content scan is enabled.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        content_scan: Option<Box<ContentScan>>,
    },
    /// A MySQL or MariaDB database, reached at the URL in the target's credentials.
    #[serde(rename = "MySQL")]
    MySql {
        /// Rules that select a data subject's rows.
        erase: Vec<TableErasure>,
        /// Rules that record an opt-out.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        opt_out: Vec<OptOutRule>,
        /// Rules for rows that are exported but not erased.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        retain: Vec<RetainRule>,
        /// Statements about the data that the rules do not erase.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        data_map: Option<Vec<DataMapEntry>>,
        /// Set if the content scan is enabled.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        content_scan: Option<Box<ContentScan>>,
    },
    /// A MongoDB database, reached at the URL in the target's credentials.
    #[serde(rename = "MongoDB")]
    MongoDb {
        /// Rules that select a data subject's documents.
        erase: Vec<CollectionErasure>,
    },
    /// An OpenSearch or Elasticsearch cluster, reached at the URL in the target's credentials.
    OpenSearch {
        /// Rules that select a data subject's documents.
        erase: Vec<IndexErasure>,
    },
    /// A Redis or Valkey server, reached at the URL in the target's credentials.
    Redis {
        /// Key patterns with identifier placeholders.
        keys: Vec<String>,
        /// Whether the target declares that a managed service controls the server's files.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        managed: bool,
    },
    /// A NATS JetStream stream, reached at the URL in the target's credentials.
    #[serde(rename = "NATS")]
    Nats {
        /// Name of the stream.
        stream: String,
        /// NATS subject patterns with identifier placeholders.
        subjects: Vec<String>,
        /// All streams that are targets of the workflow. A stream that copies this one must be
        /// among them. Otherwise, it is an omission: data that no erasure rule covers.
        #[serde(default)]
        listed: Vec<String>,
    },
    /// Kafka topics, accessed with the SASL user and the CA in the target's credentials.
    Kafka(KafkaCluster),
    /// A bucket in S3, Google Cloud Storage or Azure Blob Storage.
    S3(ObjectStore),
    /// A service that performs the erasure itself. Calls are signed with the key in the target's
    /// credentials.
    Webhook(Service),
    /// A system without an API. It has no connector, and staff complete its steps.
    Manual(ManualTarget),
}

impl<Store> System<Store> {
    /// Returns the name of the target type, as used in metrics.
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
            Self::S3(store) => match store.provider {
                Provider::S3 => "S3",
                Provider::Gcs => "GCS",
                Provider::AzureBlob(_) => "AzureBlob",
            },
            Self::Webhook(_) => "Webhook",
            Self::Manual(_) => "Manual",
        }
    }

    /// Returns whether staff, and not workers, complete the target's steps.
    #[must_use]
    pub fn is_manual(&self) -> bool {
        matches!(self, Self::Manual(_))
    }

    /// Returns whether a request of this kind has a step at the target.
    #[must_use]
    pub fn handles(&self, kind: RequestKind) -> bool {
        match (self, kind) {
            (Self::Manual(manual), _) => manual.kinds.contains(&kind),
            (_, RequestKind::Deletion | RequestKind::Access) => true,
            (Self::Webhook(service), RequestKind::OptOut) => service.opt_out_url.is_some(),
            (Self::Webhook(service), RequestKind::Correction) => service.correct_url.is_some(),
            (_, RequestKind::OptOut) => !self.opt_out_rules().is_empty(),
            (_, RequestKind::Correction) => false,
        }
    }

    /// Returns the `optOut` rules of a SQL database.
    #[must_use]
    pub fn opt_out_rules(&self) -> &[OptOutRule] {
        match self {
            Self::PostgreSql { opt_out, .. } | Self::MySql { opt_out, .. } => opt_out,
            _ => &[],
        }
    }

    /// Returns the `retain` rules of a SQL database.
    #[must_use]
    pub fn retain_rules(&self) -> &[RetainRule] {
        match self {
            Self::PostgreSql { retain, .. } | Self::MySql { retain, .. } => retain,
            _ => &[],
        }
    }

    /// Returns the names of the identifiers that each rule needs, as one sorted, deduplicated list
    /// per rule (such as a table or a key pattern).
    #[must_use]
    pub fn needs(&self) -> Vec<Vec<String>> {
        let needs: Vec<Vec<String>> = match self {
            Self::PostgreSql { erase, .. } | Self::MySql { erase, .. } => {
                let retained = self.retain_rules().iter().map(|r| &r.columns);
                let conditions = erase.iter().map(|r| &r.columns).chain(retained);
                conditions.map(|c| c.values().cloned().collect()).collect()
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
            Self::Redis { keys, .. } => placeholders(keys),
            Self::Nats { subjects, .. } => placeholders(subjects),
            // Topics that are erased by retention have no key, so they need no identifier.
            Self::Kafka(cluster) => {
                placeholders(cluster.topics.iter().filter_map(|t| t.key.as_ref()))
            }
            Self::S3(store) => placeholders(store.prefixes.iter().chain(&store.objects)),
            // The service receives all values of each identifier at once, so it needs no
            // combinations.
            Self::Webhook(Service { identifiers, .. })
            | Self::Manual(ManualTarget { identifiers, .. }) => {
                identifiers.iter().map(|i| vec![i.clone()]).collect()
            }
        };
        needs.into_iter().map(sorted_unique).collect()
    }

    /// Returns all identifiers that the rules use, sorted and deduplicated. Despite the name, a
    /// request may omit some of them. [`Self::requirements`] decides which it must carry.
    #[must_use]
    pub fn required(&self) -> Vec<String> {
        sorted_unique(self.needs().into_iter().flatten().collect())
    }

    /// Returns the rules as JSON, with the settings that identify the system, such as its
    /// bucket or brokers. Two erasures count as the same only if this JSON is equal for both.
    /// `store_identity` returns the JSON that identifies a store (a `PrivacyDataStore`).
    #[must_use]
    pub fn rules(&self, store_identity: impl Fn(&Store) -> Value) -> Value {
        let erasure = self.erasure_rules(store_identity);
        let (opt_out, retain) = (self.opt_out_rules(), self.retain_rules());
        match self {
            Self::Webhook(s) if s.opt_out_url.is_some() || s.correct_url.is_some() => {
                json!([erasure, s.opt_out_url, s.correct_url])
            }
            _ if self.data_map().is_some() => json!([erasure, opt_out, retain, self.data_map()]),
            // This JSON is hashed in existing ledgers and must not change.
            _ if opt_out.is_empty() && retain.is_empty() => erasure,
            _ => json!([erasure, opt_out, retain]),
        }
    }

    fn erasure_rules(&self, store_identity: impl Fn(&Store) -> Value) -> Value {
        match self {
            Self::PostgreSql { store, erase, .. } => {
                json!([store.as_ref().map(store_identity), erase])
            }
            Self::MySql { erase, .. } => json!(erase),
            Self::MongoDb { erase } => json!(erase),
            Self::OpenSearch { erase } => json!(erase),
            // Only the URL in the Secret identifies the server, so a change of server is not
            // detected here.
            Self::Redis { keys, .. } => json!(keys),
            Self::Nats {
                stream, subjects, ..
            } => json!([stream, subjects]),
            Self::Kafka(kafka) => json!([kafka.brokers, kafka.topics]),
            Self::S3(store) => {
                // The JSON of S3 targets is hashed in existing ledgers and must not change.
                let bucket = if store.provider.is_s3() {
                    store.bucket.clone()
                } else {
                    store.uri()
                };
                json!([store.endpoint, bucket, store.prefixes, store.objects])
            }
            Self::Webhook(service) => {
                json!([service.erase_url, service.probe_url, service.identifiers])
            }
            // A change of owner or instructions must not reopen completed tasks.
            Self::Manual(manual) => json!({"manual": sorted_unique(manual.identifiers.clone())}),
        }
    }
}

pub(super) fn sorted_unique(mut names: Vec<String>) -> Vec<String> {
    names.sort_unstable();
    names.dedup();
    names
}

/// Returns the placeholder names of each template, in order. A doubled brace is a literal brace.
fn placeholders<'t>(templates: impl IntoIterator<Item = &'t String>) -> Vec<Vec<String>> {
    let mut names_per_template = Vec::new();
    for template in templates {
        let (mut names, mut rest) = (Vec::new(), template.as_str());
        while let Some((_, tail)) = rest.split_once('{') {
            rest = match (tail.strip_prefix('{'), tail.split_once('}')) {
                (Some(tail), _) => tail,
                (None, Some((name, tail))) => {
                    names.push(name.to_owned());
                    tail
                }
                (None, None) => break,
            };
        }
        names_per_template.push(names);
    }
    names_per_template
}

/// Worker configuration for a Kafka target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KafkaCluster {
    /// Bootstrap brokers, each as `HOST:PORT`.
    pub brokers: Vec<String>,
    /// Whether connections use TLS.
    #[serde(default)]
    pub tls: bool,
    /// SASL mechanism. If `None`, workers connect without authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mechanism: Option<SaslMechanism>,
    /// Topics that hold personal data, each with its erasure method.
    pub topics: Vec<Topic>,
}

/// Worker configuration for a webhook target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Service {
    /// URL that receives erasure requests.
    pub erase_url: String,
    /// URL that confirms that a data subject's data is gone.
    pub probe_url: String,
    /// URL that returns a data subject's data. `None` if the service does not support exports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export_url: Option<String>,
    /// URL that returns a data subject's accounts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resolve_url: Option<String>,
    /// URL that receives opt-outs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub opt_out_url: Option<String>,
    /// URL that receives corrections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub correct_url: Option<String>,
    /// Names of the identifiers that are sent to the service.
    pub identifiers: Vec<String>,
    /// Timeout for each call, in seconds.
    pub timeout_seconds: i32,
}
