//! The connector for Redis and Valkey, with which a worker erases and exports a data subject's
//! keys. The target lists key templates, such as `session:{customerId}:*`. Keys are addressed by
//! name, or found by scanning the keyspace.
//!
//! A deleted key can reappear from a persistence file or a replica. The probe (the read that
//! verifies an erasure) therefore also checks their state in `INFO`: see [`residue_state`]. Each
//! erasure saves the server's counters for this check in its evidence, the JSON record that is
//! stored with the request.
//!
//! The connector talks only to primaries, and never requests a rewrite of the append-only file.
//! It requests a snapshot (`BGSAVE`) only when the server's own snapshot is overdue.
//!
//! - `shards`: connects to a single primary, or to all primaries of a Redis Cluster
//! - `topology`: parses `CLUSTER NODES`
//! - `evidence`: combines the state of all shards into one result
//! - `keyspace`: finds, deletes and counts keys
//! - `residue_state`: determines whether erased keys remain in files or replicas
//! - `server_info`: parses `INFO`
//! - `export`: exports a data subject's keys
//! - `values`: reads hashes, lists, sets and streams page by page for an export
//! - `checks`: finds problems in permissions, persistence and replication
//! - `connection`: opens connections
//! - `error`: classifies Redis's errors

mod checks;
mod connection;
mod error;
mod evidence;
mod export;
mod keyspace;
mod residue_state;
mod server_info;
mod shards;
mod topology;
mod values;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::{BoxFuture, try_join_all};
use redis::RedisResult;
use tokio::sync::Mutex;
use tracing::debug;

use self::connection::Connection;
use self::evidence::{ProbedShard, assess_erasure, join_shard_evidence};
use self::keyspace::{KeyCounts, KeyOperation, SubjectKeys};
use self::residue_state::{ErasureCheckpoint, MAX_RECHECK_DELAY};
use self::server_info::ServerInfo;
use self::shards::{Shard, confirm_shards};
use crate::templates::{
    IdentifierGuard, KeyKind, OvermatchGuard, PatternIndex, Template, expand_templates,
};
use domicile_erasure::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
    merge_results,
};
use domicile_erasure::export::ExportWriter;
use domicile_erasure::guards::ErasureGuards;
use domicile_requests::evidence::{Evidence, Fact};
use domicile_requests::model::{Finding, Identifiers};
use domicile_requests::workflow_file::{System, Target, TargetLogin};
use domicile_shared::target_error::TargetError;

/// Replicas report their offset once per second, or on demand during `WAIT`.
const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The connector for one Redis or Valkey server or cluster.
pub struct RedisConnector {
    /// The directory that holds `url` and optionally `ca.crt`.
    credentials: PathBuf,
    login: TargetLogin,
    /// Whether the target sets `managed`.
    is_declared_managed: bool,
    templates: Vec<Template>,
    /// Rejects identifiers that could match another data subject's keys.
    guard: IdentifierGuard,
    overmatches: OvermatchGuard,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_shards: Mutex<Option<Vec<Shard>>>,
    probe_shards: Mutex<Option<Vec<Shard>>>,
    /// When `BGSAVE` was last requested, by `run_id`.
    snapshot_requested_at: Mutex<HashMap<String, Instant>>,
}

impl RedisConnector {
    /// Creates the connector without connecting. Fails if a key template is invalid.
    pub fn new(
        target: &Target,
        keys: &[String],
        credentials: &Path,
        limits: ConnectorLimits,
    ) -> anyhow::Result<Self> {
        let templates = keys
            .iter()
            .map(|key| Template::parse(key))
            .collect::<anyhow::Result<Vec<_>>>()?;
        Ok(Self {
            credentials: credentials.join(&target.name),
            login: target.login.clone(),
            is_declared_managed: matches!(target.system, System::Redis { managed: true, .. }),
            guard: IdentifierGuard::from_templates(&templates),
            overmatches: OvermatchGuard::from_templates(&templates, KeyKind::RedisKey),
            templates,
            residue: declared_residue(target),
            limits,
            erase_shards: Mutex::new(None),
            probe_shards: Mutex::new(None),
            snapshot_requested_at: Mutex::default(),
        })
    }

    /// Expands the templates for the data subjects with usable identifiers. The second list has one
    /// entry per input: the error if its identifiers are unusable, and otherwise `None`.
    fn prepare_batch(
        &self,
        subjects: &[Subject<'_>],
    ) -> (Vec<SubjectKeys>, Vec<Option<TargetError>>) {
        let mut batch = Vec::with_capacity(subjects.len());
        let mut failures = Vec::with_capacity(subjects.len());
        for (position, subject) in subjects.iter().enumerate() {
            match expand_templates(&self.templates, &self.guard, subject.identifiers) {
                Ok(patterns) => {
                    batch.push(SubjectKeys { position, patterns });
                    failures.push(None);
                }
                Err(failure) => failures.push(Some(failure)),
            }
        }
        (batch, failures)
    }

    /// Deletes each data subject's keys, waits for the replicas, and returns their evidence or
    /// error.
    async fn erase_batch(
        &self,
        subjects: &[Subject<'_>],
        held: &[Identifiers],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (batch, failures) = self.prepare_batch(subjects);
        let mut cache = self.erase_shards.lock().await;
        let mut shards = self.take_shards(&mut cache).await?;
        if batch.is_empty() {
            *cache = Some(shards);
            return Ok(merge_results(failures, []));
        }
        let erased = self.erase_keys(&mut shards, &batch, held).await;
        // Some keys may have been deleted before the failure.
        let (counts, checkpoints) = erased.map_err(TargetError::mark_maybe_applied)?;
        *cache = Some(shards);
        let evidence = counts.into_iter();
        let evidence = evidence.map(|n| n.map(|n| self.evidence(&n, checkpoints.clone())));
        Ok(merge_results(failures, evidence))
    }

    /// Deletes the keys. Also returns the evidence of the shards' state after the erasure.
    async fn erase_keys(
        &self,
        shards: &mut [Shard],
        batch: &[SubjectKeys],
        held: &[Identifiers],
    ) -> Result<(KeyCounts, Evidence), TargetError> {
        let held = Vec::from_iter(self.templates.iter().flat_map(|t| t.expand_held(held)));
        let held = Vec::from_iter(held.iter().enumerate());
        let held = &PatternIndex::new(&held);
        let counts = self
            .process_keys(shards, batch, KeyOperation::Delete { held })
            .await?;
        confirm_shards(shards).await?;
        let checkpoints = shards.iter_mut().map(|shard| self.record_checkpoint(shard));
        Ok((
            counts,
            join_shard_evidence(try_join_all(checkpoints).await?),
        ))
    }

    /// Waits for the shard's replicas, and returns the shard's part of the evidence.
    async fn record_checkpoint(&self, shard: &mut Shard) -> Result<Evidence, TargetError> {
        let caught_up = self
            .wait_for_replicas(&mut shard.connection, &shard.server)
            .await?;
        let mut checkpoint = ErasureCheckpoint::from_server_info(&shard.server);
        if let Some(node) = shard.cluster_node() {
            // The cluster can also promote a replica that is disconnected now.
            checkpoint.replicas = checkpoint.replicas.max(node.replica_count);
        }
        let mut evidence = checkpoint.to_evidence();
        evidence.record(Fact::AcknowledgedReplicas(caught_up));
        Ok(evidence)
    }

    /// Waits until the replicas reach the replication offset in `server`. Returns how many did
    /// before the timeout.
    async fn wait_for_replicas(
        &self,
        connection: &mut Connection,
        server: &ServerInfo,
    ) -> Result<usize, TargetError> {
        let replica_count = server.replica_offsets.len();
        let started_at = Instant::now();
        let timeout = self.limits.replication.min(self.limits.response / 2);
        let mut caught_up = server.replicas_at_offset(server.repl_offset);
        // A managed service may reject WAIT. The probe checks its replicas instead.
        if server.is_managed {
            return Ok(caught_up);
        }
        if caught_up < replica_count {
            // WAIT makes the replicas report their offsets at once, but only if this connection has
            // written something. Its result is ignored, because it counts every replica as caught
            // up if another connection deleted the keys.
            let mut wait = redis::cmd("WAIT");
            wait.arg(replica_count).arg(
                u64::try_from(timeout.as_millis())
                    .unwrap_or(u64::MAX)
                    .max(1),
            );
            connection.query::<usize>(&wait, "run WAIT").await?;
        }
        while caught_up < replica_count {
            let current = connection.read_server_info().await?;
            caught_up = current.replicas_at_offset(server.repl_offset);
            if started_at.elapsed() >= timeout {
                break;
            }
            if caught_up < replica_count {
                tokio::time::sleep(REPLICA_POLL_INTERVAL).await;
            }
        }
        Ok(caught_up)
    }

    /// Adds one data subject's deleted keys per template to the evidence of the shards' state.
    fn evidence(&self, counts: &[u64], mut evidence: Evidence) -> Evidence {
        let templates = self.templates.iter().map(|template| template.text.clone());
        let keys = templates.zip(counts.iter().copied()).collect();
        evidence.record(Fact::RedisKeys(keys));
        let found = counts.iter().any(|n| *n > 0);
        evidence.record(Fact::Found(found));
        evidence
    }

    /// Reports for each data subject whether keys remain or could reappear, and requests a snapshot
    /// if one is overdue. `erased` is the evidence of the erasures, in the order of `subjects`.
    async fn probe_batch(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (batch, failures) = self.prepare_batch(subjects);
        let mut cache = self.probe_shards.lock().await;
        let mut shards = self.take_shards(&mut cache).await?;
        let mut probed = Vec::with_capacity(shards.len());
        for shard in &mut shards {
            probed.push(ProbedShard {
                server: shard.server.clone(),
                fsync_always: shard.server.aof.enabled && shard.connection.fsyncs_always().await,
                has_uninspected_nodes: shard.has_uninspected_nodes(),
                snapshot_overdue: false,
            });
        }
        let counts = self
            .process_keys(&mut shards, &batch, KeyOperation::Count)
            .await?;
        confirm_shards(&mut shards).await?;
        // Data subjects who were erased together, and had as many keys, have the same result.
        let mut last = None;
        let presences = batch.iter().zip(counts).map(|(member, counts)| {
            if counts?.iter().any(|n| *n > 0) {
                return Ok(Presence::Present);
            }
            let erased = erased.get(member.position);
            last.take_if(|(assessed, _)| *assessed != erased);
            let assess = || (erased, assess_erasure(&mut probed, erased, self.residue));
            last.get_or_insert_with(assess).1.clone()
        });
        let results = merge_results(failures, presences);
        for (shard, probed) in shards.iter_mut().zip(probed) {
            if probed.snapshot_overdue {
                self.request_snapshot(shard).await;
            }
        }
        *cache = Some(shards);
        Ok(results)
    }

    /// Requests an overdue snapshot with `BGSAVE`, if the URL names an ACL user. Requests are rate
    /// limited because they fork the server. The next probe shows whether the snapshot was written.
    async fn request_snapshot(&self, shard: &mut Shard) {
        let Shard {
            connection, server, ..
        } = shard;
        let mut requested_at = self.snapshot_requested_at.lock().await;
        requested_at.retain(|_, time| time.elapsed() < MAX_RECHECK_DELAY);
        if connection.has_acl_user() && !requested_at.contains_key(&server.run_id) {
            requested_at.insert(server.run_id.clone(), Instant::now());
            let mut save = redis::cmd("BGSAVE");
            save.arg("SCHEDULE");
            let reply: RedisResult<redis::Value> =
                save.query_async(&mut connection.multiplexed).await;
            debug!(done = reply.is_ok(), "requested an RDB snapshot from Redis");
        }
    }
}

impl Connector for RedisConnector {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_batch(subjects, &[]).boxed()
    }

    fn erase_guarded<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        guards: ErasureGuards<'a>,
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        async move {
            let (passed, refusals) = self.overmatches.screen(subjects, guards);
            let erased = self.erase_batch(&passed, guards.held).await?;
            Ok(merge_results(refusals, erased))
        }
        .boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_batch(subjects, erased).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_subject(subject, to).boxed()
    }

    fn export_guarded<'a>(
        &'a self,
        subject: Subject<'a>,
        guards: ErasureGuards<'a>,
        writer: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.overmatches
            .export(self, subject, guards, writer)
            .boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.check_target().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
