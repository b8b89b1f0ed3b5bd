//! Implements the PostgreSQL connector's probe: verifies an erasure by reading back from the
//! primary, and reports how many standbys have replayed it.
//!
//! The result also states the residue period: how long erased rows may remain in data files, WAL or
//! backups. It depends on whether the database is in a store (a cluster that Domicile runs).
//!
//! A probe never reads from a standby. It counts as proof only if the server has the same system
//! identifier as the one that ran the erasure, and a WAL position at or after the erasure's commit.
//! On a server without WAL functions, transaction IDs take the place of WAL positions. The wait for
//! standbys has a timeout.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::parameters::{BatchParameters, MAX_BATCH_SIZE};
use super::queries::{self, ParameterLayout};
use super::{
    BatchItem, ConnectionSource, PostgreSqlConnector, erasure_journal, finalize_results,
    server_timeout_ms, statements, with_timeout,
};
use crate::connector::{Presence, Residue, Subject, SubjectResults, residue_or_unbounded};
use domicile_requests::evidence::{Evidence, Fact, StandbyCounts};
use domicile_shared::backoff::Backoff;
use domicile_shared::lsn::parse_lsn;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The days for which a store's files may still contain erased rows. Its instances vacuum the
/// tables and recycle the WAL well within this time.
const STORE_RESIDUE_DAYS: u32 = 1;
/// The minimum residue period, in days, if a standby is offline or lagging or the store has
/// retained volumes. Such a standby serves no queries before it has replayed the erasure, but its
/// files still contain the data. Within this period, it must be brought back or its volume deleted.
const OFFLINE_STANDBY_RESIDUE_DAYS: u32 = 30;
/// The delay between polls of the standbys' replay progress.
const REPLAY_POLL_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(2), Duration::from_millis(50));
/// The evidence text while backups are suspended, during which existing backups do not expire.
const BACKUPS_SUSPENDED_TEXT: &str = "the data remains in the existing backups until the store resumes taking backups or the existing ones are deleted";

/// How far a store's standbys have replayed an erasure.
#[derive(Clone, Copy)]
struct ReplayProgress {
    /// The number of standbys that are streaming.
    streaming: usize,
    /// How many of those have replayed the erasure.
    replayed: usize,
}

/// The result of probing a batch, and the state of the server at that time.
struct BatchProbe {
    system_identifier: String,
    /// `None` if the server has no WAL functions.
    lsn: Option<String>,
    /// One more than the highest ID of any completed transaction.
    next_xid: u64,
    read_at: Timestamp,
    /// Whether `synchronous_standby_names` is set.
    has_sync_standbys: bool,
    /// The days after which no backup can restore data that is erased now. `None` if no backups are
    /// known.
    backup_residue_days: Option<u32>,
    /// Whether backups are suspended, so that none is taken and none expires.
    backups_suspended: bool,
    /// The days within which the store rewrites large tables, if it does.
    rewrite_days: Option<u32>,
    logs_statements: bool,
    /// Whether the server belongs to a store, even if the target has a URL.
    is_in_store: bool,
    /// Whether data remains, for each batch position.
    present: Vec<bool>,
}

impl PostgreSqlConnector {
    /// Returns the number of standbys that a store should have, or `None` if the target is not a
    /// store.
    fn expected_standbys(&self) -> Option<usize> {
        match &self.source {
            ConnectionSource::Store { database, .. } => {
                Some(database.hosts.len().saturating_sub(1))
            }
            ConnectionSource::Url { .. }
            | ConnectionSource::Socket(_)
            | ConnectionSource::Inspection(_) => None,
        }
    }

    /// Returns the retained volumes of instances that were removed from the store.
    fn retained_volumes(&self) -> &[String] {
        match &self.source {
            ConnectionSource::Store { database, .. } => &database.kept_volumes,
            ConnectionSource::Url { .. }
            | ConnectionSource::Socket(_)
            | ConnectionSource::Inspection(_) => &[],
        }
    }

    /// Checks on the primary whether any data of the batch's subjects remains.
    async fn probe_batch(
        &self,
        connection: &TargetConnection,
        batch: &[BatchItem<'_>],
    ) -> Result<BatchProbe, ConnectorError> {
        let client = &connection.session.client;
        let wal = self.wal_statements(connection).await?;
        let begin_sql = statements::begin_read_only_sql(
            self.limits.lock.as_millis(),
            server_timeout_ms(self.statement_timeout()),
        );
        let transaction = self
            .begin(connection, &begin_sql, statements::NO_OP_SQL)
            .await?;
        let rules = transaction.rules;
        let layout = ParameterLayout::new(&rules, batch);
        let batch_params = BatchParameters::new(&layout, batch);
        let parameters = batch_params.parameters();
        let action = format!("read {}", self.table_summary());
        let mut remaining = Vec::new();
        for group in &transaction.groups {
            let sql = queries::probe_sql(&rules, &layout.for_group(group));
            let rows = client.query_typed(&sql, &parameters);
            let rows = with_timeout(self.statement_timeout(), rows, &action).await?;
            remaining.extend(rows.map_err(|e| ConnectorError::from_postgres(&e, &action))?);
        }
        let mut present = vec![false; batch.len()];
        for row in remaining {
            let position: i32 = row
                .try_get(0)
                .map_err(|e| ConnectorError::from_postgres(&e, &action))?;
            let is_present = usize::try_from(position)
                .ok()
                .and_then(|n| present.get_mut(n));
            if let Some(is_present) = is_present {
                *is_present = true;
            }
        }
        let action = "read the primary's WAL position";
        // Pipelined in this order.
        let ended = async {
            let (state, committed) = futures::join!(
                client.query_typed_one(wal.server_state, &[]),
                client.batch_execute("COMMIT")
            );
            state.and_then(|state| committed.map(|()| state))
        };
        let server_state = self.await_query(ended, action).await?;
        let to_error = |e| ConnectorError::from_postgres(&e, action);
        let is_standby: bool = server_state.try_get(0).map_err(to_error)?;
        let next_xid: &str = server_state.try_get(7).map_err(to_error)?;
        let backup_days: Option<&str> = server_state.try_get(5).map_err(to_error)?;
        if is_standby {
            return Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Protocol,
                "failed to verify the erasure: the server is a standby, and only the primary can confirm an erasure",
            )));
        }
        Ok(BatchProbe {
            system_identifier: server_state.try_get(2).map_err(to_error)?,
            lsn: server_state.try_get(1).map_err(to_error)?,
            next_xid: next_xid.parse().unwrap_or(0),
            read_at: server_state.try_get(3).map_err(to_error)?,
            has_sync_standbys: server_state.try_get(4).map_err(to_error)?,
            backup_residue_days: backup_days.and_then(|days| days.parse().ok()),
            backups_suspended: server_state.try_get(6).map_err(to_error)?,
            rewrite_days: server_state
                .try_get::<_, Option<&str>>(8)
                .map_err(to_error)?
                .and_then(|days| days.parse().ok()),
            logs_statements: server_state
                .try_get::<_, Option<&str>>(9)
                .map_err(to_error)?
                == Some("on"),
            is_in_store: server_state.try_get(10).map_err(to_error)?,
            present,
        })
    }

    /// Waits briefly for the standbys to replay the WAL up to `lsn`, and returns their progress.
    async fn wait_for_replay(
        &self,
        connection: &TargetConnection,
        lsn: &str,
    ) -> Result<ReplayProgress, ConnectorError> {
        let action = "check the standbys' replay progress with domicile.replayed, which must exist and be accessible to the worker's role";
        let started_at = Instant::now();
        let mut backoff = REPLAY_POLL_BACKOFF;
        loop {
            let params: [Parameter<'_>; 1] = [(&lsn, Type::TEXT)];
            let row = self.await_query(
                connection.query_one(statements::REPLAY_PROGRESS_SQL, &params),
                action,
            );
            let row = row.await?;
            let to_error = |e| ConnectorError::from_postgres(&e, action);
            let (streaming, replayed): (i32, i32) = (
                row.try_get(0).map_err(to_error)?,
                row.try_get(1).map_err(to_error)?,
            );
            if replayed >= streaming || started_at.elapsed() >= self.limits.replication {
                let count = |n| usize::try_from(n).unwrap_or(0);
                return Ok(ReplayProgress {
                    streaming: count(streaming),
                    replayed: count(replayed),
                });
            }
            backoff.wait().await;
        }
    }

    /// Probes a batch. Also returns the standbys' replay progress (only for a store), and the IDs
    /// of the entries in the erasure journal (the list of erasures that a restore replays) that are
    /// not yet archived.
    async fn probe_with_replication_status(
        &self,
        connection: &TargetConnection,
        batch: &[BatchItem<'_>],
        erased: &[Evidence],
    ) -> Result<(BatchProbe, Option<ReplayProgress>, BTreeSet<Uuid>), ConnectorError> {
        let probe = self.probe_batch(connection, batch).await?;
        let batch_evidence = batch.iter().filter_map(|item| erased.get(item.index));
        let unarchived = self
            .unarchived_entries(connection, batch_evidence, probe.read_at)
            .await?;
        let mut replay_progress = None;
        // The store counts each call of `domicile.replayed` as an erasure, and then rewrites tables.
        if self.expected_standbys().is_some()
            && !self.writes_opt_outs
            && let Some(probe_lsn) = &probe.lsn
        {
            // Use the LSN of the latest erasure, or the LSN at the time of the probe if that of any
            // erasure is unknown.
            let target_lsn = batch
                .iter()
                .map(|item| erased.get(item.index).and_then(Evidence::lsn))
                .collect::<Option<Vec<String>>>()
                .and_then(|lsns| lsns.into_iter().max_by_key(|p| parse_lsn(p)))
                .unwrap_or_else(|| probe_lsn.to_owned());
            replay_progress = Some(self.wait_for_replay(connection, &target_lsn).await?);
        }
        Ok((probe, replay_progress, unarchived))
    }

    /// Implements `Connector::probe`: returns for each subject whether data remains. `erased` holds
    /// the evidence of each subject's erasure, in the same order.
    pub(super) async fn probe_all(
        &self,
        subjects: &[Subject<'_>],
        erased: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (items, mut results) = self.validate_batch(subjects);
        for batch in items.chunks(MAX_BATCH_SIZE) {
            let result = self
                .with_connection(
                    &self.probe_connection,
                    "domicile-rights-prober",
                    |connection| async move {
                        let result = self
                            .probe_with_replication_status(&connection, batch, erased)
                            .await;
                        (result, connection)
                    },
                )
                .await;
            let (probe, replay_progress, unarchived) = result.map_err(|f| f.failure)?;
            for (item, is_present) in batch.iter().zip(&probe.present) {
                let presence = if *is_present {
                    Ok(Presence::Present)
                } else {
                    probe
                        .check_follows_erasure(erased.get(item.index))
                        .map(|()| {
                            let erased = erased.get(item.index);
                            let absent = || self.build_absent_result(&probe, replay_progress);
                            erasure_journal::not_durable_if_unarchived(
                                erased,
                                &unarchived,
                                probe.read_at,
                            )
                            .unwrap_or_else(absent)
                        })
                };
                if let Some(entry) = results.get_mut(item.index) {
                    *entry = Some(presence);
                }
            }
        }
        Ok(finalize_results(results))
    }

    /// Builds the result for a data subject that no query finds. Erased bytes remain in table files
    /// and in the WAL until PostgreSQL reuses the space, so the result always has a residue period.
    fn build_absent_result(
        &self,
        probe: &BatchProbe,
        replay_progress: Option<ReplayProgress>,
    ) -> Presence {
        let mut evidence = Evidence::from([Fact::ReadAt(probe.read_at)]);
        evidence.record(Fact::ReadFrom("primary".into()));
        let declared_days = self.residue.map(|residue| residue.days);
        let days = if let (
            Some(expected),
            Some(ReplayProgress {
                streaming,
                replayed,
            }),
        ) = (self.expected_standbys(), replay_progress)
        {
            let behind = expected.max(streaming).saturating_sub(replayed);
            evidence.record(Fact::Standbys(StandbyCounts {
                confirmed: replayed,
                lagging: behind,
            }));
            let volumes = self.retained_volumes();
            // It is unknown when these volumes will be deleted.
            evidence.record_names(Fact::RetainedVolumes, volumes);
            let minimum_days = if behind > 0 || !volumes.is_empty() {
                OFFLINE_STANDBY_RESIDUE_DAYS
            } else {
                STORE_RESIDUE_DAYS
            };
            declared_days.map_or(minimum_days, |declared_days| {
                declared_days.max(minimum_days)
            })
        } else {
            let message = if probe.has_sync_standbys {
                "the erasure waited for standbys according to the database's own synchronous replication settings"
            } else {
                "the erasure did not wait for standbys, because synchronous_standby_names is empty on the server"
            };
            evidence.record(Fact::StandbysNote(message.into()));
            if declared_days.is_none() && probe.is_in_store {
                // A store cleans only the tables of `storeRef` targets, and nobody has declared to clean these.
                evidence.record_names(
                    Fact::FreeSpaceResidue,
                    BTreeSet::from_iter(self.rules.iter().map(|rule| &rule.table)),
                );
            }
            residue_or_unbounded(self.residue, &mut evidence).days
        };
        if probe.logs_statements {
            evidence.record(Fact::StatementLogs(
                "the store logs SQL statements, which can contain the data".into(),
            ));
        }
        let rewrite_days = probe
            .rewrite_days
            .filter(|_| matches!(self.source, ConnectionSource::Store { .. }));
        evidence.extend(rewrite_days.map(Fact::RewriteDays));
        // Until the store or the user rewrites them, base backups copy the free space of the tables.
        let (days, delay) = (
            days.max(rewrite_days.unwrap_or(0)),
            rewrite_days
                .or(declared_days
                    .filter(|_| !matches!(self.source, ConnectionSource::Store { .. })))
                .unwrap_or(0),
        );
        let days = match probe
            .backup_residue_days
            .map(|days| days.saturating_add(delay))
        {
            Some(backup_days) => {
                if probe.backups_suspended {
                    // It is unknown when these backups will expire.
                    evidence.record(Fact::BackupsSuspended(BACKUPS_SUSPENDED_TEXT.into()));
                } else {
                    evidence.record(Fact::BackupResidueDays(backup_days));
                }
                days.max(backup_days)
            }
            None => days,
        };
        Presence::Absent {
            evidence,
            residue_until: Some(Residue { days }.expires_at(probe.read_at)),
        }
    }
}

impl BatchProbe {
    /// Checks that the probe read from the database system that ran the erasure, at or after the
    /// erasure's commit.
    fn check_follows_erasure(&self, erased: Option<&Evidence>) -> Result<(), TargetError> {
        let system = erased.and_then(Evidence::system_identifier);
        if system.is_some_and(|s| s != self.system_identifier) {
            return Err(TargetError::new(
                FailureReason::Protocol,
                "failed to verify the erasure: the server's system identifier differs from that of the server that ran the erasure. The \
                 erasure must be repeated",
            ));
        }
        let erased_lsn = erased.and_then(|e| parse_lsn(&e.lsn()?));
        let erased_xid = erased.and_then(|e| e.transaction_id()?.parse::<u64>().ok());
        let cause = match (erased_lsn, self.lsn.as_deref().and_then(parse_lsn)) {
            (Some(_), None) => Some("the server no longer reports its WAL position"),
            (Some(erased), Some(current)) if erased > current => {
                Some("the server's WAL position is behind the commit of the erasure")
            }
            _ if erased_xid.is_some_and(|xid| xid >= self.next_xid) => {
                Some("the server's latest transaction is behind that of the erasure")
            }
            _ => None,
        };
        if let Some(cause) = cause {
            return Err(TargetError::new(
                FailureReason::Protocol,
                format!("failed to verify the erasure: {cause}. The erasure must be repeated"),
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_requires_same_system_and_later_position() {
        let probe = BatchProbe {
            system_identifier: "1".into(),
            lsn: Some("0/10".into()),
            next_xid: 8,
            read_at: Timestamp::UNIX_EPOCH,
            has_sync_standbys: false,
            backup_residue_days: None,
            backups_suspended: false,
            rewrite_days: None,
            logs_statements: false,
            is_in_store: false,
            present: Vec::new(),
        };
        let erased = |system: &str, lsn: &str| {
            Evidence::from([Fact::SystemIdentifier(system.into()), Fact::Lsn(lsn.into())])
        };
        assert_eq!(probe.check_follows_erasure(None), Ok(()));
        assert_eq!(
            probe.check_follows_erasure(Some(&Evidence::default())),
            Ok(())
        );
        assert_eq!(
            probe.check_follows_erasure(Some(&erased("1", "0/10"))),
            Ok(())
        );
        for other in [erased("2", "0/10"), erased("1", "0/11")] {
            let failure = probe.check_follows_erasure(Some(&other)).unwrap_err();
            assert_eq!(failure.reason, FailureReason::Protocol);
        }

        let probe = BatchProbe { lsn: None, ..probe };
        let follows = |key: &str, value: &str| {
            let erased = Evidence::from([Fact::Unknown(key.into(), value.into())]);
            probe.check_follows_erasure(Some(&erased)).is_ok()
        };
        assert!(
            follows("transactionId", "7")
                && !follows("transactionId", "8")
                && !follows("position", "0/1")
        );
    }
}
