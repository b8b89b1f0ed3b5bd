//! The Kafka connector, which erases and exports records whose keys contain a data subject's
//! identifiers.
//!
//! On a compacted topic, the connector writes a tombstone to every partition that has the data
//! subject's records, and the log cleaner removes the records later. A probe therefore always
//! reports a residue deadline, which follows from the topic's configuration. Nothing is written to
//! a topic that is erased by retention. All of a target's topics are validated before the first
//! write.

mod cluster;
mod connection;
mod erasing;
mod exporting;
mod fault;
mod login;
mod reading;
mod rules;
mod settings;
mod topics;

use std::collections::{BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;

use self::cluster::{Cluster, Topic};
use self::connection::Access;
use self::login::Login;
use self::topics::Rule;
use domicile_api::rights_targets::{SaslMechanism, files};
use domicile_erasure::connector::{
    SubjectResults, Connector, ConnectorLimits, Presence, Residue, Subject, declared_residue,
};
use domicile_erasure::credentials::read_secret;
use domicile_erasure::export::ExportWriter;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::{KafkaCluster, Target};
use domicile_shared::postgres::tls_client_config;

/// The connector for the topics of one Kafka cluster.
pub struct Kafka {
    /// The directory with `ca.crt`, `username` and `password`, as far as the cluster requires them.
    credentials: PathBuf,
    brokers: Vec<String>,
    tls: bool,
    mechanism: Option<SaslMechanism>,
    rules: Vec<Rule>,
    residue: Option<Residue>,
    limits: ConnectorLimits,
    eraser: Mutex<Option<Cluster>>,
    prober: Mutex<Option<Cluster>>,
}

/// A data subject's possible record keys for each rule, or the error that prevented building them.
type Person = Result<Vec<BTreeSet<Bytes>>, TargetError>;

impl Kafka {
    /// Creates the connector without connecting. Fails if a key template is invalid.
    pub fn new(
        target: &Target,
        cluster: &KafkaCluster,
        credentials: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        let rules = cluster.topics.iter().map(Rule::new);
        Ok(Self {
            credentials: credentials.join(&target.name),
            brokers: cluster.brokers.clone(),
            tls: cluster.tls,
            mechanism: cluster.mechanism,
            rules: rules.collect::<anyhow::Result<_>>()?,
            residue: declared_residue(target),
            limits,
            eraser: Mutex::new(None),
            prober: Mutex::new(None),
        })
    }

    /// Builds the TLS and SASL settings from the current credential files.
    fn access(&self) -> Result<Access, TargetError> {
        let read = |file| read_secret(&self.credentials, file);
        let tls = if self.tls {
            let authority = read(files::CA)?;
            let config = tls_client_config(Some(authority.as_bytes()), None)
                .map_err(|what| TargetError::new(FailureReason::Credentials, what))?;
            Some(Arc::new(config))
        } else {
            None
        };
        let login = match self.mechanism {
            Some(mechanism) => Some(Login {
                mechanism,
                username: read(files::USERNAME)?,
                password: read(files::PASSWORD)?,
            }),
            None => None,
        };
        Ok(Access { tls, login })
    }

    /// Takes the cached client out of `slot` if it still works, or else connects. The caller
    /// returns it with `release_client`.
    async fn cluster(&self, slot: &Mutex<Option<Cluster>>) -> Result<Cluster, TargetError> {
        let kept = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(mut cluster) = kept.filter(Cluster::is_whole) {
            match cluster.greet().await {
                Ok(()) => return Ok(cluster),
                // The broker may have restarted since the last use.
                Err(e) if e.reason == FailureReason::Unreachable => {}
                Err(e) => return Err(e),
            }
        }
        Cluster::open(&self.brokers, self.access()?, self.limits).await
    }

    /// Acquires a client, fetches the metadata of every rule's topic, and checks that each topic
    /// supports its rule.
    async fn open(&self, slot: &Mutex<Option<Cluster>>) -> Result<(Cluster, Vec<Topic>), TargetError> {
        let mut cluster = self.cluster(slot).await?;
        let names: Vec<&str> = self.rules.iter().map(|rule| rule.topic.as_str()).collect();
        let topics = cluster.topics(&names).await?;
        for (rule, topic) in self.rules.iter().zip(&topics) {
            fits(rule, topic)?;
        }
        Ok((cluster, topics))
    }

    fn people(&self, subjects: &[Subject<'_>]) -> Vec<Person> {
        let of = |subject: &Subject<'_>| {
            let rules = self.rules.iter();
            rules.map(|rule| rule.of(subject.identifiers)).collect()
        };
        subjects.iter().map(of).collect()
    }

    /// Applies the timeout for a whole operation.
    async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, TargetError>> + Send,
    ) -> Result<T, TargetError> {
        let limit = self.limits.operation;
        let done = tokio::time::timeout(limit, Box::pin(work)).await;
        done.unwrap_or_else(|_| {
            let words = format!(
                "timed out after {}s reading the Kafka topics",
                limit.as_secs()
            );
            Err(TargetError::new(FailureReason::Timeout, words).mark_maybe_applied())
        })
    }
}

/// Caches a client for the next operation.
fn keep(slot: &Mutex<Option<Cluster>>, cluster: Cluster) {
    *slot.lock().unwrap_or_else(PoisonError::into_inner) = Some(cluster);
}

/// Returns the keys of all data subjects in a batch for one rule.
fn keys_of(people: &[Person], rule: usize) -> HashSet<Bytes> {
    let keys = people.iter().flatten().filter_map(|keys| keys.get(rule));
    keys.flatten().cloned().collect()
}

/// Checks that the topic's cleanup policy supports the rule's erasure method.
fn fits(rule: &Rule, topic: &Topic) -> Result<(), TargetError> {
    let (name, settings) = (&topic.name, &topic.settings);
    let words = if rule.only_expires() {
        if settings.expires().is_some() {
            return Ok(());
        }
        if settings.compacted {
            let words = format!(
                "Kafka topic {name} is compacted (cleanup.policy), so its records can outlive retention.ms. Use erasedBy: Tombstone, \
                 or set cleanup.policy to delete only"
            );
            return Err(TargetError::new(FailureReason::Refused, words));
        }
        format!(
            "Kafka topic {name} retains records indefinitely, so erasedBy: Retention would never remove them. Set \
             cleanup.policy=delete and a finite retention.ms, or enable compaction and use erasedBy: Tombstone"
        )
    } else {
        if settings.compacted {
            return Ok(());
        }
        format!(
            "Kafka topic {name} is not compacted (cleanup.policy), so tombstones would not remove any records. Enable compaction, or \
             use erasedBy: Retention"
        )
    };
    Err(TargetError::new(FailureReason::Refused, words))
}

impl Connector for Kafka {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.in_time(self.erase_all(subjects)).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.in_time(self.probe_all(subjects, erased)).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.in_time(self.export_all(subject, to)).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.in_time(self.look_at_rules()).boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
