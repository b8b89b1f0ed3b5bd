//! Connector for Redis and Valkey. Addresses keys by name, or finds them by scanning the keyspace.
//!
//! A key that was deleted from memory can reappear from a persistence file or a replica, so a probe
//! also evaluates the server's `INFO` (see [`remnants`]). The connector only talks to the primary,
//! and leaves file rewrites to a server that performs them by itself.

mod connection;
mod copies;
mod exporting;
mod fault;
mod keyspace;
mod rules;
mod server;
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
use self::copies::{Left, Mark, left};
use self::fault::failure;
use self::keyspace::{Counts, Doing, Person};
use self::server::Server;
use crate::templates::{Guard, Template, fill};
use domicile_erasure::connector::{
    SubjectResults, Connector, ConnectorLimits, Presence, Residue, Subject, merge_results, declared_residue, residue_or_default,
};
use domicile_erasure::export::ExportWriter;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Finding};
use domicile_ledger::workflow_file::Target;

/// The evidence key that holds the server's `run_id`.
const SERVER: &str = "server";
/// Replicas report their offset once per second, or on demand during `WAIT`.
const ASK_REPLICAS: Duration = Duration::from_millis(100);

/// The connector for one Redis or Valkey server.
pub struct Redis {
    /// The directory that holds `url` and optionally `ca.crt`.
    credentials: PathBuf,
    templates: Vec<Template>,
    guard: Guard,
    residue: Option<Residue>,
    limits: ConnectorLimits,
    eraser: Mutex<Option<Connection>>,
    prober: Mutex<Option<Connection>>,
    /// When `BGSAVE` was last requested.
    snapshot_asked: Mutex<Option<Instant>>,
}

impl Redis {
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
            guard: Guard::of(&templates),
            templates,
            residue: declared_residue(target),
            limits,
            eraser: Mutex::new(None),
            prober: Mutex::new(None),
            snapshot_asked: Mutex::new(None),
        })
    }

    /// Expands the templates for the data subjects with usable identifiers. Also returns one
    /// optional failure per input subject.
    fn people(&self, subjects: &[Subject<'_>]) -> (Vec<Person>, Vec<Option<TargetError>>) {
        let mut people = Vec::with_capacity(subjects.len());
        let mut failures = Vec::with_capacity(subjects.len());
        for (place, subject) in subjects.iter().enumerate() {
            match fill(&self.templates, &self.guard, subject.identifiers) {
                Ok(patterns) => {
                    people.push(Person { place, patterns });
                    failures.push(None);
                }
                Err(failure) => failures.push(Some(failure)),
            }
        }
        (people, failures)
    }

    async fn erase_all(&self, subjects: &[Subject<'_>]) -> Result<SubjectResults<Evidence>, TargetError> {
        let (people, failures) = self.people(subjects);
        let mut slot = self.eraser.lock().await;
        let (mut connection, _) = self.server(&mut slot).await?;
        let erased = self.erase_keys(&mut connection, &people).await;
        // Some keys may have been deleted before the failure.
        let (counts, server, followers) = erased.map_err(|failure| {
            if people.is_empty() {
                failure
            } else {
                failure.mark_maybe_applied()
            }
        })?;
        *slot = Some(connection);
        let evidence = counts.into_iter();
        let evidence = evidence.map(|n| n.map(|n| self.evidence(&n, &server, followers)));
        Ok(merge_results(failures, evidence))
    }

    /// Deletes the keys. Also returns the server's info after the erasure and the number of
    /// replicas that have applied it.
    async fn erase_keys(
        &self,
        connection: &mut Connection,
        people: &[Person],
    ) -> Result<(Counts, Server, usize), TargetError> {
        let counts = self
            .go(&mut connection.multiplexed, people, Doing::Erasing)
            .await?;
        let again = "run INFO after the erasure";
        let server = connection.about().await.map_err(|e| failure(&e, again))??;
        let followers = if people.is_empty() {
            0
        } else {
            self.await_replicas(connection, &server).await?
        };
        Ok((counts, server, followers))
    }

    /// Waits until the replicas reach the replication offset in `server`. Returns how many did
    /// before the timeout.
    async fn await_replicas(
        &self,
        connection: &mut Connection,
        server: &Server,
    ) -> Result<usize, TargetError> {
        let all = server.replicas.len();
        let (begun, doing) = (Instant::now(), "wait for replicas");
        let limit = self.limits.replication.min(self.limits.response / 2);
        let mut followers = server.followers(server.written);
        if followers < all {
            // WAIT makes the replicas report their offsets at once, but only if this connection has
            // written something. Its result is ignored, because it counts every replica as caught
            // up if another connection deleted the keys.
            let mut wait = redis::cmd("WAIT");
            wait.arg(all)
                .arg(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX).max(1));
            let answer: RedisResult<usize> = wait.query_async(&mut connection.multiplexed).await;
            answer.map_err(|e| failure(&e, doing))?;
        }
        while followers < all {
            let now = connection.about().await.map_err(|e| failure(&e, doing))??;
            followers = now.followers(server.written);
            if begun.elapsed() >= limit {
                break;
            }
            if followers < all {
                tokio::time::sleep(ASK_REPLICAS).await;
            }
        }
        Ok(followers)
    }

    fn evidence(&self, counts: &[u64], server: &Server, followers: usize) -> Evidence {
        let keys: Map<_, _> = self
            .templates
            .iter()
            .zip(counts)
            .map(|(template, count)| (template.text.clone(), json!(count)))
            .collect();
        let mut evidence = Mark::of(server).evidence();
        evidence.insert("keys".into(), keys.into());
        let found = counts.iter().any(|n| *n > 0);
        evidence.insert(Evidence::FOUND.into(), json!(found));
        evidence.insert("replicasAcknowledged".into(), json!(followers));
        Evidence(evidence)
    }

    async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (people, failures) = self.people(subjects);
        let mut slot = self.prober.lock().await;
        let (mut connection, server) = self.server(&mut slot).await?;
        let synced = server.log.on && connection.syncs_always().await;
        let counts = self
            .go(&mut connection.multiplexed, &people, Doing::Reading)
            .await?;
        let mut overdue = false;
        let presences = people.iter().zip(counts).map(|(person, counts)| {
            if counts?.iter().any(|n| *n > 0) {
                return Ok(Presence::Present);
            }
            let (presence, late) = self.absent(&server, erased.get(person.place), synced)?;
            overdue |= late;
            Ok(presence)
        });
        let seen = merge_results(failures, presences);
        if overdue {
            self.ask_for_snapshot(&mut connection).await;
        }
        *slot = Some(connection);
        Ok(seen)
    }

    /// Returns the probe result for a data subject without keys in memory, and whether the snapshot
    /// that would remove the keys from disk is overdue.
    fn absent(
        &self,
        server: &Server,
        erased: Option<&Evidence>,
        synced: bool,
    ) -> Result<(Presence, bool), TargetError> {
        let again = |words: &str| {
            let words =
                format!("failed to verify the erasure: {words}; the erasure must be repeated");
            Err(TargetError::new(FailureReason::Protocol, words))
        };
        let process = erased.and_then(|e| e.0.get(SERVER)?.as_str());
        if process.is_some_and(|run_id| run_id != server.run_id) {
            // The server may have loaded an older snapshot, or be a replica that was promoted
            // without the latest commands. Keys that are missing here may still reappear from the
            // server on which they were erased.
            return again("the Redis server has restarted or failed over since the erasure");
        }
        let mark = erased.and_then(Mark::read);
        let left = left(server, mark.as_ref(), synced);
        let mut said = Map::new();
        said.insert("readFrom".into(), json!("primary"));
        said.insert("readAt".into(), json!(server.at));
        if let Some(mark) = &mark {
            said.insert("disk".into(), json!(copies::disk(server, mark)));
            let behind = copies::behind(server, mark);
            if behind > 0 || !server.replicas.is_empty() {
                let followers = server.followers(mark.counted.written);
                let replicas = json!({"haveIt": followers, "awayOrBehind": behind});
                said.insert("replicas".into(), replicas);
            }
        }
        let bounded = match left {
            Left::Unknown => {
                return again(
                    "the Redis server's persistence files or replicas may predate the erasure",
                );
            }
            Left::Returning { again, overdue } => {
                let evidence = Evidence(said);
                return Ok((Presence::NotDurable { evidence, retry_after: again }, overdue));
            }
            Left::Nothing => None,
            Left::Files => Some(residue_or_default(self.residue, &mut said).expires_at(server.at)),
        };
        let evidence = Evidence(said);
        Ok((Presence::Absent { evidence, residue_until: bounded }, false))
    }

    /// Requests an overdue snapshot with `BGSAVE`. Requests are rate limited because they fork the
    /// server, and are sent only as a dedicated ACL user. The next probe shows whether the snapshot
    /// was written.
    async fn ask_for_snapshot(&self, connection: &mut Connection) {
        let mut asked = self.snapshot_asked.lock().await;
        if connection.chosen_user && asked.is_none_or(|asked| asked.elapsed() >= copies::LONG) {
            *asked = Some(Instant::now());
            let mut save = redis::cmd("BGSAVE");
            save.arg("SCHEDULE");
            let answer: RedisResult<redis::Value> =
                save.query_async(&mut connection.multiplexed).await;
            debug!(
                done = answer.is_ok(),
                "requested an RDB snapshot from Redis"
            );
        }
    }
}

impl Connector for Redis {
    fn erase<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<SubjectResults<Evidence>, TargetError>> {
        self.erase_all(subjects).boxed()
    }

    fn probe<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
        erased: &'a [Evidence],
    ) -> BoxFuture<'a, Result<SubjectResults<Presence>, TargetError>> {
        self.probe_all(subjects, erased).boxed()
    }

    fn export<'a>(
        &'a self,
        subject: Subject<'a>,
        to: &'a mut dyn ExportWriter,
    ) -> BoxFuture<'a, Result<Evidence, TargetError>> {
        self.export_all(subject, to).boxed()
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Finding>, TargetError>> {
        self.look_at_rules().boxed()
    }

    fn residue(&self) -> Option<Residue> {
        self.residue
    }
}
