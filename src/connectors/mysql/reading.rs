//! Verifies an erasure by reading back on the primary.
//!
//! A probe never reads from a replica, and fails if the server is not the one that ran the erasure.

use jiff::{SignedDuration, Timestamp};
use mysql_async::Row;
use serde_json::{Map, json};

use super::connection::{Connection, Server};
use super::erasing::{ERASED_AT, SERVER};
use super::finding::{Asked, searches};
use super::logs::Logs;
use super::shared_rows::Locking;
use super::{BATCH, MySql};
use domicile_erasure::connector::{SubjectResults, Presence, Residue, Subject, residue_or_default};
use domicile_erasure::halving::{ConnectorError, BatchItem, finalize_results};
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::Evidence;

/// The time after which a commit is on disk, whatever `innodb_flush_log_at_trx_commit` is.
const WRITTEN: SignedDuration = SignedDuration::from_secs(3);
/// The residue period for binary logs that are never purged. It is the largest value that
/// `residueDays` allows.
const FOR_EVER_DAYS: u32 = 3660;

impl MySql {
    pub(super) async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (people, mut answers) = self.people(subjects);
        for batch in people.chunks(BATCH) {
            let mut slot = self.prober.lock().await;
            let (server, logs, left) = loop {
                let taken = self.take(&mut slot, "domicile-rights-prober").await;
                let (mut connection, kept) = taken.map_err(|f| f.failure)?;
                let read = Box::pin(self.read(&mut connection, batch)).await;
                let fault = read.as_ref().err();
                if !self.put(&mut slot, (connection, kept), fault).await {
                    break read.map_err(|f| f.failure)?;
                }
            };
            let now = Timestamp::now();
            for (person, left) in batch.iter().zip(left) {
                let presence = if left {
                    Ok(Presence::Present)
                } else {
                    self.absent(&server, &logs, erased.get(person.index), now)
                };
                if let Some(answer) = answers.get_mut(person.index) {
                    *answer = Some(presence);
                }
            }
        }
        Ok(finalize_results(answers))
    }

    /// Returns the server's variables, its binary log retention, and whether each data subject has
    /// unerased rows.
    async fn read(
        &self,
        connection: &mut Connection,
        people: &[BatchItem<'_>],
    ) -> Result<(Server, Logs, Vec<bool>), ConnectorError> {
        let server = connection.server().await?;
        server.refuse_replica().map_err(ConnectorError::for_batch)?;
        let logs = connection.logs(&server).await?;
        let (rules, _) = self.look(connection).await?;
        let mut asked = Asked::new(&rules, people);
        self.collect_unshared_rows(connection, &rules, &mut asked, Locking::None)
            .await?;
        let mut left = vec![false; people.len()];
        for (at, rule) in rules.iter().enumerate() {
            let doing = format!("read {}", rule.name);
            for search in searches(&rules, &asked, at) {
                let (sql, parameters) = search.select(&[], &rule.clears);
                let take = |row: Row| {
                    for person in search.people(&row.unwrap()) {
                        if let Some(left) = left.get_mut(person) {
                            *left = true;
                        }
                    }
                    true
                };
                let sql = format!("SELECT DISTINCT {sql}");
                connection
                    .each(&sql, parameters, self.patience(), &doing, take)
                    .await?;
            }
        }
        Ok((server, logs, left))
    }

    /// Builds the probe result for a data subject without matching rows.
    ///
    /// The result always has a residue deadline, because erased bytes remain in table pages and
    /// logs until the server overwrites them.
    fn absent(
        &self,
        server: &Server,
        logs: &Logs,
        erased: Option<&Evidence>,
        now: Timestamp,
    ) -> Result<Presence, TargetError> {
        let says = |name: &str| erased.and_then(|e| e.0.get(name)?.as_str());
        if says(SERVER).is_some_and(|id| id != server.id()) {
            let words = "failed to verify the erasure: the target's URL now leads to a different server than the one that ran the \
             erasure. The erasure must be repeated";
            return Err(TargetError::new(FailureReason::Protocol, words));
        }
        let mut said = Map::new();
        said.insert("readAt".into(), json!(now));
        said.insert("readFrom".into(), json!("primary"));
        let replicas = if server.awaits_replicas() {
            "the erasure waited for replicas according to the server's own semi-synchronous replication settings"
        } else {
            "the erasure did not wait for replicas: a replica that is promoted within seconds of the erasure may still have the erased \
             data"
        };
        said.insert("replicas".into(), json!(replicas));
        let erased_at = says(ERASED_AT).and_then(|at| at.parse::<Timestamp>().ok());
        let age = erased_at.map(|at| now.duration_since(at));
        if !server.is_durable() && age.is_some_and(|age| age < WRITTEN) {
            // A crash of the host could still undo the erasure.
            return Ok(Presence::NotDurable {
                evidence: Evidence(said),
                retry_after: WRITTEN.unsigned_abs(),
            });
        }
        let days = residue_or_default(self.residue, &mut said).days;
        said.extend(
            logs.words()
                .map(|words| ("binaryLogs".into(), json!(words))),
        );
        let days = match logs.days() {
            Some(log) => days.max(log),
            // A configured `residueDays` implies that the logs are purged by other means.
            None if self.residue.is_some() => days,
            None => FOR_EVER_DAYS,
        };
        Ok(Presence::Absent {
            evidence: Evidence(said),
            residue_until: Some(Residue { days }.expires_at(now)),
        })
    }
}
