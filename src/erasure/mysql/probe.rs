//! The MySQL connector's probe: verifies an erasure by searching the primary for the data subject's
//! rows again, and estimates until when residue (erased bytes in table pages and binary logs)
//! remains.
//!
//! A probe never reads from a replica, and fails if the server is not the one that ran the erasure.

use jiff::{SignedDuration, Timestamp};
use mysql_async::Row;

use super::binlog::BinlogRetention;
use super::connection::{MySqlConnection, ServerVariables};
use super::row_query::{SearchCriteria, rule_queries};
use super::shared_rows::Locking;
use super::{MAX_BATCH_SIZE, MySqlConnector};
use crate::bisection::{BatchItem, ConnectorError, finalize_results};
use crate::connector::{Presence, Residue, Subject, SubjectResults, residue_or_unbounded};
use domicile_requests::evidence::{Evidence, Fact};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The time after which a commit is on disk, whatever `innodb_flush_log_at_trx_commit` is.
const MAX_FLUSH_DELAY: SignedDuration = SignedDuration::from_secs(3);
/// The residue period for binary logs that are never purged. It is the largest value that
/// `residueDays` allows.
const MAX_RESIDUE_DAYS: u32 = 3660;

impl MySqlConnector {
    /// Reports for each data subject whether unerased rows remain. `erasure_evidence` holds what
    /// each erasure recorded, such as the server's identity, in the order of `subjects`.
    pub(super) async fn probe_subjects(
        &self,
        subjects: &[Subject<'_>],
        erasure_evidence: &[Evidence],
    ) -> Result<SubjectResults<Presence>, TargetError> {
        let (valid_subjects, mut results) = self.partition_subjects(subjects);
        for batch in valid_subjects.chunks(MAX_BATCH_SIZE) {
            let result = self
                .with_connection(
                    &self.probe_connection,
                    "domicile-rights-prober",
                    |mut connection| async move {
                        let result = self.probe_batch(&mut connection, batch).await;
                        (result, connection)
                    },
                )
                .await;
            let (variables, binlog, has_rows) = result.map_err(|error| error.failure)?;
            let now = Timestamp::now();
            for (subject, has_rows) in batch.iter().zip(has_rows) {
                let presence = if has_rows {
                    Ok(Presence::Present)
                } else {
                    self.probe_result_without_data(
                        &variables,
                        &binlog,
                        erasure_evidence.get(subject.index),
                        now,
                    )
                };
                if let Some(entry) = results.get_mut(subject.index) {
                    *entry = Some(presence);
                }
            }
        }
        Ok(finalize_results(results))
    }

    /// Returns the server's variables, its binary log retention, and whether each data subject has
    /// unerased rows.
    async fn probe_batch(
        &self,
        connection: &mut MySqlConnection,
        batch: &[BatchItem<'_>],
    ) -> Result<(ServerVariables, BinlogRetention, Vec<bool>), ConnectorError> {
        let variables = connection.server_variables().await?;
        variables
            .ensure_primary()
            .map_err(ConnectorError::for_batch)?;
        let binlog = connection.binlog_retention(&variables).await?;
        let (rules, _) = self.load_rules(connection).await?;
        let mut criteria = SearchCriteria::new(&rules, batch);
        self.collect_unshared_rows(connection, &rules, &mut criteria, Locking::None)
            .await?;
        let mut has_rows = vec![false; batch.len()];
        for (rule_index, rule) in rules.iter().enumerate() {
            let action = format!("read {}", rule.name);
            for query in rule_queries(&rules, &criteria, rule_index) {
                let (sql, parameters) = query.to_sql(&[], &rule.cleared_columns);
                let on_row = |row: Row| {
                    for subject_index in query.owners(&row.unwrap()) {
                        if let Some(has_rows) = has_rows.get_mut(subject_index) {
                            *has_rows = true;
                        }
                    }
                    true
                };
                let sql = format!("SELECT DISTINCT {sql}");
                connection
                    .for_each_row(&sql, parameters, self.query_timeout(), &action, on_row)
                    .await?;
            }
        }
        Ok((variables, binlog, has_rows))
    }

    /// Builds the probe result for a data subject without matching rows.
    ///
    /// The result always has a residue deadline, because erased bytes remain in table pages and
    /// logs until the server overwrites them.
    fn probe_result_without_data(
        &self,
        variables: &ServerVariables,
        binlog: &BinlogRetention,
        erasure_evidence: Option<&Evidence>,
        now: Timestamp,
    ) -> Result<Presence, TargetError> {
        let erased_on = erasure_evidence.and_then(Evidence::server_id);
        if erased_on.is_some_and(|id| id != variables.id()) {
            let message = "failed to verify the erasure: the target's URL now leads to a different server than the one that ran the \
             erasure. The erasure must be repeated";
            return Err(TargetError::new(FailureReason::Protocol, message));
        }
        let mut evidence = Evidence::from([Fact::ReadAt(now)]);
        evidence.record(Fact::ReadFrom("primary".into()));
        let replicas = if variables.is_semi_synchronous() {
            "the erasure waited for replicas according to the server's own semi-synchronous replication settings"
        } else {
            "the erasure did not wait for replicas: a replica that is promoted within seconds of the erasure may still have the erased \
             data"
        };
        evidence.record(Fact::ReplicasNote(replicas.into()));
        let erased_at = erasure_evidence.and_then(Evidence::erased_at);
        let age = erased_at.map(|time| now.duration_since(time));
        if !variables.is_durable() && age.is_some_and(|age| age < MAX_FLUSH_DELAY) {
            // A crash of the host could still undo the erasure.
            return Ok(Presence::NotDurable {
                evidence,
                retry_after: MAX_FLUSH_DELAY.unsigned_abs(),
            });
        }
        let days = residue_or_unbounded(self.residue, &mut evidence).days;
        evidence.extend(binlog.description().map(Fact::BinaryLogs));
        let days = match binlog.residue_days() {
            Some(binlog_days) => days.max(binlog_days),
            // A configured `residueDays` implies that the logs are purged by other means.
            None if self.residue.is_some() => days,
            None => MAX_RESIDUE_DAYS,
        };
        Ok(Presence::Absent {
            evidence,
            residue_until: Some(Residue { days }.expires_at(now)),
        })
    }
}
