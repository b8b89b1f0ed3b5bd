//! The connector for Redis and Valkey, with which a worker erases and exports a data subject's
//! keys. The target (the configured server) lists key templates, such as `session:{customerId}:*`.
//! Keys are addressed by name, or found by scanning the keyspace.
//!
//! A deleted key can reappear from a persistence file or a replica. The probe (the read that
//! verifies an erasure) therefore also checks their state in `INFO`: see [`residue_state`]. Each
//! erasure saves the server's counters for this check in its evidence, the JSON record that is
//! stored with the request.
//!
//! The connector talks only to the primary, and never requests a rewrite of the append-only file.
//! It requests a snapshot (`BGSAVE`) only when the server's own snapshot is overdue.
//!
//! - `keyspace`: finds, deletes and counts keys
//! - `residue_state`: determines whether erased keys remain in files or replicas
//! - `server_info`: parses `INFO`
//! - `export`: exports a data subject's keys
//! - `values`: reads hashes, lists, sets and streams page by page for an export
//! - `checks`: finds problems in permissions, persistence and replication
//! - `connection`: opens and reuses connections
//! - `error`: classifies Redis's errors

mod checks;
mod connection;
mod error;
mod export;
mod keyspace;
mod residue_state;
mod server_info;
mod values;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use redis::RedisResult;
use serde_json::{Map, json};
use tokio::sync::Mutex;
use tracing::debug;

use self::connection::Connection;
use self::error::classify_error;
use self::keyspace::{KeyCounts, KeyOperation, SubjectKeys};
use self::residue_state::{ErasureCheckpoint, ResidueState, assess_residue};
use self::server_info::ServerInfo;
use crate::templates::{IdentifierGuard, Template, expand_templates};
use domicile_erasure::connector::{
    Connector, ConnectorLimits, Presence, Residue, Subject, SubjectResults, declared_residue,
    merge_results, residue_or_default,
};
use domicile_erasure::export::ExportWriter;
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::Target;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The evidence key that holds the server's `run_id`.
const RUN_ID_KEY: &str = "server";
/// Replicas report their offset once per second, or on demand during `WAIT`.
const REPLICA_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The connector for one Redis or Valkey server.
pub struct RedisConnector {
    /// The directory that holds `url` and optionally `ca.crt`.
    credentials: PathBuf,
    templates: Vec<Template>,
    /// Rejects identifiers that could match another data subject's keys.
    guard: IdentifierGuard,
    /// The target's `residueDays`: how long erased data is declared to remain in files and backups.
    residue: Option<Residue>,
    limits: ConnectorLimits,
    erase_connection: Mutex<Option<Connection>>,
    probe_connection: Mutex<Option<Connection>>,
    /// When `BGSAVE` was last requested.
    snapshot_requested_at: Mutex<Option<Instant>>,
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
            guard: IdentifierGuard::from_templates(&templates),
            templates,
            residue: declared_residue(target),
            limits,
            erase_connection: Mutex::new(None),
            probe_connection: Mutex::new(None),
            snapshot_requested_at: Mutex::new(None),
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
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (batch, failures) = self.prepare_batch(subjects);
        let mut slot = self.erase_connection.lock().await;
        let (mut connection, _) = self.take_connection(&mut slot).await?;
        let erased = self.erase_keys(&mut connection, &batch).await;
        // Some keys may have been deleted before the failure.
        let (counts, server, caught_up) = erased.map_err(|failure| {
            if batch.is_empty() {
                failure
            } else {
                failure.mark_maybe_applied()
            }
        })?;
        *slot = Some(connection);
        let evidence = counts.into_iter();
        let evidence = evidence.map(|n| n.map(|n| self.evidence(&n, &server, caught_up)));
        Ok(merge_results(failures, evidence))
    }

    /// Deletes the keys. Also returns the server's info after the erasure and the number of
    /// replicas that have applied it.
    async fn erase_keys(
        &self,
        connection: &mut Connection,
        batch: &[SubjectKeys],
    ) -> Result<(KeyCounts, ServerInfo, usize), TargetError> {
        let counts = self
            .process_keys(&mut connection.multiplexed, batch, KeyOperation::Delete)
            .await?;
        let operation = "run INFO after the erasure";
        let server = connection
            .server_info()
            .await
            .map_err(|e| classify_error(&e, operation))??;
        let caught_up = if batch.is_empty() {
            0
        } else {
            self.wait_for_replicas(connection, &server).await?
        };
        Ok((counts, server, caught_up))
    }

    /// Waits until the replicas reach the replication offset in `server`. Returns how many did
    /// before the timeout.
    async fn wait_for_replicas(
        &self,
        connection: &mut Connection,
        server: &ServerInfo,
    ) -> Result<usize, TargetError> {
        let replica_count = server.replica_offsets.len();
        let (started_at, operation) = (Instant::now(), "wait for replicas");
        let timeout = self.limits.replication.min(self.limits.response / 2);
        let mut caught_up = server.replicas_at_offset(server.repl_offset);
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
            let reply: RedisResult<usize> = wait.query_async(&mut connection.multiplexed).await;
            reply.map_err(|e| classify_error(&e, operation))?;
        }
        while caught_up < replica_count {
            let current = connection
                .server_info()
                .await
                .map_err(|e| classify_error(&e, operation))??;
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

    /// Builds one data subject's evidence from the deleted keys per template, the server's state
    /// after the erasure, and the number of replicas that have applied it.
    fn evidence(&self, counts: &[u64], server: &ServerInfo, caught_up: usize) -> Evidence {
        let keys: Map<_, _> = self
            .templates
            .iter()
            .zip(counts)
            .map(|(template, count)| (template.text.clone(), json!(count)))
            .collect();
        let mut evidence = ErasureCheckpoint::from_server_info(server).to_evidence();
        evidence.insert("keys".into(), keys.into());
        let found = counts.iter().any(|n| *n > 0);
        evidence.insert(Evidence::FOUND.into(), json!(found));
        evidence.insert("replicasAcknowledged".into(), json!(caught_up));
        Evidence(evidence)
    }

    /// Reports for each data subject whether keys remain or could reappear, and requests a snapshot
    /// if one is overdue. `erased` is the evidence of the erasures, in the order of `subjects`.
    async fn probe_batch(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (batch, failures) = self.prepare_batch(subjects);
        let mut slot = self.probe_connection.lock().await;
        let (mut connection, server) = self.take_connection(&mut slot).await?;
        let fsync_always = server.aof.enabled && connection.fsyncs_always().await;
        let counts = self
            .process_keys(&mut connection.multiplexed, &batch, KeyOperation::Count)
            .await?;
        let mut any_overdue = false;
        let presences = batch.iter().zip(counts).map(|(member, counts)| {
            if counts?.iter().any(|n| *n > 0) {
                return Ok(Presence::Present);
            }
            let (presence, snapshot_overdue) =
                self.probe_result_without_data(&server, erased.get(member.position), fsync_always)?;
            any_overdue |= snapshot_overdue;
            Ok(presence)
        });
        let results = merge_results(failures, presences);
        if any_overdue {
            self.request_snapshot(&mut connection).await;
        }
        *slot = Some(connection);
        Ok(results)
    }

    /// Returns the probe result for a data subject who has no keys in memory. The `bool` is true if
    /// the snapshot that would remove the keys from disk is overdue.
    fn probe_result_without_data(
        &self,
        server: &ServerInfo,
        erased: Option<&Evidence>,
        fsync_always: bool,
    ) -> Result<(Presence, bool), TargetError> {
        let repeat_erasure = |cause: &str| {
            let cause =
                format!("failed to verify the erasure: {cause}; the erasure must be repeated");
            Err(TargetError::new(FailureReason::Protocol, cause))
        };
        let erased_run_id = erased.and_then(|e| e.0.get(RUN_ID_KEY)?.as_str());
        if erased_run_id.is_some_and(|run_id| run_id != server.run_id) {
            // The server may have loaded an older snapshot, or be a replica that was promoted
            // without the latest commands. Keys that are missing here may still reappear from the
            // server on which they were erased.
            return repeat_erasure(
                "the Redis server has restarted or failed over since the erasure",
            );
        }
        let checkpoint = erased.and_then(ErasureCheckpoint::from_evidence);
        let residue_state = assess_residue(server, checkpoint.as_ref(), fsync_always);
        let mut details = Map::new();
        details.insert("readFrom".into(), json!("primary"));
        details.insert("readAt".into(), json!(server.time));
        if let Some(checkpoint) = &checkpoint {
            details.insert(
                "disk".into(),
                json!(residue_state::describe_disk_state(server, checkpoint)),
            );
            let lagging = residue_state::lagging_replica_count(server, checkpoint);
            if lagging > 0 || !server.replica_offsets.is_empty() {
                let caught_up = server.replicas_at_offset(checkpoint.counted.written);
                // `haveIt` counts the replicas that applied the erasure, `awayOrBehind` the others.
                let replicas = json!({"haveIt": caught_up, "awayOrBehind": lagging});
                details.insert("replicas".into(), replicas);
            }
        }
        let residue_until = match residue_state {
            ResidueState::Unknown => {
                return repeat_erasure(
                    "the Redis server's persistence files or replicas may predate the erasure",
                );
            }
            ResidueState::MayReappear {
                recheck_after,
                snapshot_overdue,
            } => {
                let evidence = Evidence(details);
                return Ok((
                    Presence::NotDurable {
                        evidence,
                        retry_after: recheck_after,
                    },
                    snapshot_overdue,
                ));
            }
            ResidueState::Nothing => None,
            ResidueState::Files => {
                Some(residue_or_default(self.residue, &mut details).expires_at(server.time))
            }
        };
        let evidence = Evidence(details);
        Ok((
            Presence::Absent {
                evidence,
                residue_until,
            },
            false,
        ))
    }

    /// Requests an overdue snapshot with `BGSAVE`, if the URL names an ACL user. Requests are rate
    /// limited because they fork the server. The next probe shows whether the snapshot was written.
    async fn request_snapshot(&self, connection: &mut Connection) {
        let mut requested_at = self.snapshot_requested_at.lock().await;
        if connection.has_acl_user
            && requested_at.is_none_or(|requested_at| {
                requested_at.elapsed() >= residue_state::MAX_RECHECK_DELAY
            })
        {
            *requested_at = Some(Instant::now());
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
        self.erase_batch(subjects).boxed()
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

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.check_target().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
