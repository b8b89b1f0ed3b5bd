//! The Kafka connector, which erases and exports the records whose keys contain a data subject's
//! identifiers. The target has one rule per topic. A rule either gives a template for the record
//! keys, or leaves the records to expire by retention.
//!
//! On a compacted topic, the connector writes a tombstone to every partition that has the data
//! subject's records. The log cleaner removes those records later, and until then they are residue:
//! erased data that is still on disk. A successful probe (the read that verifies an erasure)
//! therefore always reports when the residue will be gone, based on the topic's configuration.
//!
//! Nothing is written to a topic that is erased by retention. All of a target's topics are
//! validated before the first write.
//!
//! - `erase`: writes tombstones and verifies the result
//! - `export`: exports a data subject's records
//! - `checks`: finds problems in the topics' settings and the user's ACLs
//! - `topic_rule`: builds a data subject's record keys
//! - `topic_config`: derives how long erased records stay on disk
//! - `reader`: scans a topic for keys
//! - `client`: reads metadata and routes requests to partition leaders
//! - `connection`: connects and authenticates to one broker
//! - `login`: reads the credentials and obtains tokens
//! - `error`: classifies Kafka's error codes

mod checks;
mod client;
mod connection;
mod erase;
mod error;
mod export;
mod login;
mod reader;
mod topic_config;
mod topic_rule;

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use self::client::{KafkaClient, TopicMetadata};
use self::login::SecurityConfig;
use self::topic_rule::TopicRule;
use domicile_erasure::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
};
use domicile_erasure::credentials::CredentialsVersion;
use domicile_erasure::export::ExportWriter;
use domicile_requests::evidence::Evidence;
use domicile_requests::model::Finding;
use domicile_requests::residue::ResidueBound;
use domicile_requests::workflow_file::{KafkaCluster, Target, TargetLogin};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The connector for the topics of one Kafka cluster.
pub struct KafkaConnector {
    credentials_dir: PathBuf,
    cluster: KafkaCluster,
    login: TargetLogin,
    rules: Vec<TopicRule>,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    /// The cached client for erasures.
    erase_client: Mutex<Option<KafkaClient>>,
    /// The cached client for probes, exports and configuration checks.
    probe_client: Mutex<Option<KafkaClient>>,
}

/// A data subject's possible record keys for each rule, or the error that prevented building them.
type SubjectKeys = Result<Vec<BTreeSet<Bytes>>, TargetError>;

impl KafkaConnector {
    /// Creates the connector without connecting. Fails if a key template is invalid.
    pub fn new(
        target: &Target,
        cluster: &KafkaCluster,
        credentials_dir: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        let rules = cluster.topics.iter().map(TopicRule::new);
        Ok(Self {
            credentials_dir: credentials_dir.join(&target.name),
            cluster: cluster.clone(),
            login: target.login.clone(),
            rules: rules.collect::<anyhow::Result<_>>()?,
            residue: declared_residue(target),
            limits,
            erase_client: Mutex::new(None),
            probe_client: Mutex::new(None),
        })
    }

    /// Takes the client out of the cache `slot` if it still works, or else connects. The caller
    /// returns it with `release_client`.
    async fn acquire_client(
        &self,
        slot: &Mutex<Option<KafkaClient>>,
    ) -> Result<KafkaClient, TargetError> {
        let cached = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
        let version = CredentialsVersion::read(&self.credentials_dir);
        if let Some(mut client) = cached.filter(|client| client.is_usable(&version)) {
            match client.ping().await {
                Ok(()) => return Ok(client),
                // The broker may have restarted since the last use.
                Err(e) if e.reason == FailureReason::Unreachable => {}
                Err(e) => return Err(e),
            }
        }
        let security = SecurityConfig::read(&self.credentials_dir, &self.cluster, &self.login)?;
        KafkaClient::connect(&self.cluster.brokers, security, self.limits).await
    }

    /// Acquires a client, fetches the metadata of every rule's topic, and checks that each topic
    /// supports its rule.
    async fn connect_and_validate(
        &self,
        slot: &Mutex<Option<KafkaClient>>,
    ) -> Result<(KafkaClient, Vec<TopicMetadata>), TargetError> {
        let mut client = self.acquire_client(slot).await?;
        let names: Vec<&str> = self.rules.iter().map(|rule| rule.topic.as_str()).collect();
        let topics = client.describe_topics(&names).await?;
        for (rule, topic) in self.rules.iter().zip(&topics) {
            validate_cleanup_policy(rule, topic)?;
        }
        Ok((client, topics))
    }

    /// Builds the record keys of each data subject, in input order.
    fn subject_keys(&self, subjects: &[Subject<'_>]) -> Vec<SubjectKeys> {
        let keys_for = |subject: &Subject<'_>| {
            let rules = self.rules.iter();
            rules
                .map(|rule| rule.keys_for(subject.identifiers))
                .collect()
        };
        subjects.iter().map(keys_for).collect()
    }
}

fn timeout_message(seconds: u64) -> String {
    format!("timed out after {seconds}s reading the Kafka topics")
}

/// Caches a client for the next operation.
fn release_client(slot: &Mutex<Option<KafkaClient>>, client: KafkaClient) {
    *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(client);
}

/// Returns the keys of all data subjects in a batch for one rule.
fn keys_for_rule(batch: &[SubjectKeys], rule_index: usize) -> HashSet<Bytes> {
    let keys = batch
        .iter()
        .flatten()
        .filter_map(|keys| keys.get(rule_index));
    keys.flatten().cloned().collect()
}

/// Checks that the topic's cleanup policy supports the rule's erasure method.
fn validate_cleanup_policy(rule: &TopicRule, topic: &TopicMetadata) -> Result<(), TargetError> {
    let (name, config) = (&topic.name, &topic.config);
    let message = if rule.is_retention_only() {
        if config.retention_bound().is_some() {
            return Ok(());
        }
        if config.compacted {
            let message = format!(
                "Kafka topic {name} is compacted (cleanup.policy), so its records can outlive retention.ms. Use erasedBy: Tombstone, \
                 or set cleanup.policy to delete only"
            );
            return Err(TargetError::new(FailureReason::Refused, message));
        }
        format!(
            "Kafka topic {name} retains records indefinitely, so erasedBy: Retention would never remove them. Set \
             cleanup.policy=delete and a finite retention.ms, or enable compaction and use erasedBy: Tombstone"
        )
    } else {
        if config.compacted {
            return Ok(());
        }
        format!(
            "Kafka topic {name} is not compacted (cleanup.policy), so tombstones would not remove any records. Enable compaction, or \
             use erasedBy: Retention"
        )
    };
    Err(TargetError::new(FailureReason::Refused, message))
}

impl Connector for KafkaConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.limits
            .with_timeout_message(self.erase_subjects(subjects), timeout_message)
            .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.limits
            .with_timeout_message(self.probe_subjects(subjects, erased), timeout_message)
            .boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.limits
            .with_timeout_message(self.export_subject(subject, writer), timeout_message)
            .boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.limits
            .with_timeout_message(self.check_target(), timeout_message)
            .boxed()
    }

    fn read_residue_bounds(&self) -> BoxFuture<'_, Result<Vec<ResidueBound>, TargetError>> {
        self.read_topic_bound().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
