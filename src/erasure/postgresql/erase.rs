//! Erases the rows of batches of data subjects from a PostgreSQL database, and builds the evidence:
//! a JSON record for each subject with the row counts and the commit's WAL position.
//!
//! Each batch is one transaction, so a subject is erased from all tables or from none. A commit
//! whose wait for synchronous replication was canceled never counts as successful, and a commit
//! whose response was lost never counts as rolled back.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering;

use futures::join;
use jiff::Timestamp;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::types::Type;

use super::clear_columns::ClearedColumn;
use super::connection::{Parameter, TargetConnection};
use super::erasure_journal::{self, EncryptedJournalEntry};
use super::error::ConnectorError;
use super::parameters::{BatchParameters, MAX_BATCH_SIZE};
use super::queries::{self, ParameterLayout};
use super::rules::ResolvedRule;
use super::{
    BatchItem, PostgreSqlConnector, TransactionContext, server_timeout_ms, statements, with_timeout,
};
use crate::bisection::BatchBisection;
use crate::connector::{Subject, SubjectResults};
use crate::guards::ErasureGuards;
use crate::row_keys::put_keys;
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

/// The SQLSTATE for a row that a trigger modified before the statement reached it.
const TRIGGERED_DATA_CHANGE_VIOLATION: &str = "27000";

/// Checks the result of an erasure's initial query. Returns the transaction ID and, for a store with
/// backups, the public key that encrypts the entries of the erasure journal.
fn check_erasure_start(
    transaction: &TransactionContext,
) -> Result<(String, Option<String>), ConnectorError> {
    // Only a superuser could override the setting.
    if transaction.initial_column::<String>(2)? == "replica" {
        return Err(ConnectorError::for_batch(TargetError::new(
            FailureReason::Refused,
            "failed to change rows: session_replication_role is replica, so ON DELETE CASCADE and triggers would not run. As a \
             superuser, run ALTER ROLE … SET session_replication_role = origin for the workers' role",
        )));
    }
    Ok((
        transaction.initial_column(0)?,
        transaction.initial_column(1)?,
    ))
}

impl PostgreSqlConnector {
    /// Erases a batch in one transaction, and returns the evidence for each subject.
    async fn erase_batch(
        &self,
        connection: &TargetConnection,
        batch: &[BatchItem<'_>],
        guards: ErasureGuards<'_>,
        lock_timeout_ms: u128,
    ) -> Result<Vec<Evidence>, ConnectorError> {
        let mut begin_sql = statements::begin_erasure_sql(
            lock_timeout_ms,
            server_timeout_ms(self.statement_timeout()),
        );
        if self.rules.iter().any(|rule| !rule.referenced_by.is_empty()) {
            begin_sql = format!("{begin_sql}; {}", statements::LOCK_SHARED_ROWS_SQL);
        }
        if matches!(self.source, super::ConnectionSource::Store { .. }) {
            // An abandoned statement would keep its rows locked for up to an hour.
            begin_sql.push_str("; SET LOCAL client_connection_check_interval = '1s'");
        }
        let wal = self.wal_statements(connection).await?;
        let transaction = self.begin(connection, &begin_sql, wal.force_write).await?;
        let (xid, journal_recipient) = check_erasure_start(&transaction)?;
        let journal_recipient = journal_recipient.filter(|key| !key.is_empty());
        let (keyed_rules, keys) = match guards.returns_keys || journal_recipient.is_some() {
            true => Box::pin(self.read_row_keys(connection, &transaction, batch, guards)).await?,
            false => Default::default(),
        };
        let retained = Box::pin(self.read_retained_rows(connection, batch)).await?;
        let journal_entry = journal_recipient.map(|key| {
            EncryptedJournalEntry::new(
                &self.journal_entry(batch, &keyed_rules, &keys, guards),
                &key,
            )
        });
        let journal_entry = journal_entry.transpose()?;
        let rules =
            self.with_declared_names(transaction.rules.clone(), transaction.expansion.as_ref());
        let layout = ParameterLayout::new(&rules, batch);
        let batch_params = BatchParameters::new(&layout, batch);
        let (mut counts, mut pending_entry) = (HashMap::new(), journal_entry.as_ref());
        for group in &transaction.groups {
            let layout = layout.for_group(group);
            let erased = self.erase_rows(
                connection,
                &rules,
                &layout,
                &batch_params,
                pending_entry.take(),
            );
            counts.extend(erased.await?);
        }
        Box::pin(self.check_guards(connection, &transaction, &retained, guards)).await?;
        let commit_sql = match journal_entry {
            Some(_) => statements::COMMIT_ERASURE_SQL,
            None => statements::COMMIT_WITHOUT_JOURNAL_SQL,
        };
        let committed = self
            .commit(connection, commit_sql, &xid, wal.commit_status)
            .await?;
        let mut rows = vec![Counts::new(); batch.len()];
        for (rule_index, rule) in rules.iter().enumerate() {
            for (position, rows) in rows.iter_mut().enumerate() {
                let count = counts.get(&(rule_index, position)).copied().unwrap_or(0);
                *rows.entry(rule.name.clone()).or_default() += count.unsigned_abs();
            }
        }
        // A subject can appear twice in a batch. Both requests then count as having found rows.
        let found: BTreeSet<&Identifiers> = counts
            .iter()
            .filter(|(_, count)| **count > 0)
            .filter_map(|((_, position), _)| batch.get(*position))
            .map(|item| item.subject.identifiers)
            .collect();
        let evidence = batch.iter().zip(rows).enumerate();
        let evidence = evidence.map(|(position, (item, rows))| {
            let found = found.contains(item.subject.identifiers);
            let mut evidence = Evidence::from([Fact::Found(found)]);
            evidence.record(crate::connector::erased_rows(rows));
            evidence.record(match &committed.lsn {
                Some(lsn) => Fact::Lsn(lsn.clone()),
                None => Fact::TransactionId(xid.clone()),
            });
            evidence.record(Fact::SystemIdentifier(committed.system_identifier.clone()));
            evidence.record(Fact::ErasedAt(committed.committed_at));
            if let Some(journal_entry) = &journal_entry {
                evidence.record(Fact::JournalEntry(journal_entry.id));
            }
            let shared = rules.iter().enumerate();
            let shared = shared.filter(|(rule_index, _)| {
                counts.contains_key(&(rules.len() + rule_index, position))
            });
            let shared: BTreeSet<&str> = shared.map(|(_, rule)| rule.name.as_str()).collect();
            evidence.record_names(Fact::SharedRowsKept, &shared);
            let unmatchable: BTreeSet<&str> = rules
                .iter()
                .enumerate()
                .filter(|(rule_index, _)| {
                    layout
                        .source_index(*rule_index)
                        .is_some_and(|s| batch_params.is_unmatchable(s, position))
                })
                .map(|(_, rule)| rule.name.as_str())
                .collect();
            evidence.record_names(Fact::IncompatibleTables, &unmatchable);
            if let Some(keys) = keys.get(position).filter(|_| guards.returns_keys) {
                put_keys(&mut evidence, keys);
            }
            evidence
        });
        Ok(evidence.collect())
    }

    /// Applies the layout's rules in one statement, and writes the entry for the erasure journal
    /// (the list of erasures that a restore replays) if one is given.
    ///
    /// Returns the row counts by `(rule index, subject's position in the batch)`. Rows that a rule
    /// kept because other subjects share them are counted under its index plus `rules.len()`.
    async fn erase_rows(
        &self,
        connection: &TargetConnection,
        rules: &[ResolvedRule],
        layout: &ParameterLayout<'_>,
        batch_params: &BatchParameters,
        journal_entry: Option<&EncryptedJournalEntry>,
    ) -> Result<HashMap<(usize, usize), i64>, ConnectorError> {
        let action = format!("erase from {}", self.table_summary());
        let sql = queries::erase_sql(rules, layout, self.reverse_order.load(Ordering::Relaxed));
        let parameters = batch_params.parameters();
        let pipeline = async {
            // Both statements are pipelined in one round trip.
            join!(
                connection.session.client.query_typed(&sql, &parameters),
                erasure_journal::insert_entry(connection, journal_entry),
            )
        };
        let (counts, journal_result) =
            with_timeout(self.statement_timeout(), pipeline, &action).await?;
        let counts = counts.map_err(|e| {
            let code = e.as_db_error().map_or("", |db| db.code().code()).to_owned();
            let subject_error = |message: String| ConnectorError::for_subject(TargetError::new(FailureReason::Refused, message));
            if code == TRIGGERED_DATA_CHANGE_VIOLATION {
                // Reverse the table order, with which `erase_with_retry` tries again.
                self.reverse_order.fetch_xor(true, Ordering::Relaxed);
                return subject_error(format!(
                    "failed to {action} (SQLSTATE {code}): a BEFORE trigger modifies other rows that the same statement erases. Change it \
                     to an AFTER trigger"
                ));
            }
            let has_replacement = |r: &ResolvedRule| r.cleared_columns.iter().any(ClearedColumn::has_replacement);
            if code.starts_with("22") && rules.iter().any(has_replacement) {
                return subject_error(format!(
                    "failed to {action} (SQLSTATE {code}): a value is not valid for its column. Check that each clearWith value has the \
                     column's type and does not exceed its length"
                ));
            }
            ConnectorError::from_postgres(&e, &action)
        })?;
        journal_result?;
        let mut erased_rows = HashMap::with_capacity(counts.len());
        for row in counts {
            let (rule, position, count): (i32, i32, i64) = row
                .try_get(0)
                .and_then(|rule| Ok((rule, row.try_get(1)?, row.try_get(2)?)))
                .map_err(|e| ConnectorError::from_postgres(&e, &action))?;
            if position == queries::MISSED_ROWS && count > 0 {
                let rule = usize::try_from(rule)
                    .ok()
                    .and_then(|index| rules.get(index));
                return Err(missed_rows_error(
                    rule.map_or("a table", |r| r.name.as_str()),
                ));
            }
            if let (Ok(rule), Ok(position)) = (usize::try_from(rule), usize::try_from(position)) {
                erased_rows.insert((rule, position), count);
            }
        }
        Ok(erased_rows)
    }

    /// Commits the transaction and returns its WAL position. After an error the erasure may have
    /// been applied, unless PostgreSQL explicitly rejected the commit.
    async fn commit(
        &self,
        connection: &TargetConnection,
        commit_sql: &str,
        xid: &str,
        status_sql: &'static str,
    ) -> Result<CommitInfo, ConnectorError> {
        let (session, client) = (&connection.session, &connection.session.client);
        session.take_unreplicated();
        let status: [Parameter<'_>; 1] = [(&xid, Type::TEXT)];
        let action = "commit the erasure";
        let pipeline = async {
            join!(
                client.batch_execute(commit_sql),
                connection.query_one(status_sql, &status),
            )
        };
        let pipeline = with_timeout(self.limits.response, pipeline, action).await;
        let (commit_result, status) = pipeline.map_err(ConnectorError::mark_maybe_applied)?;
        commit_result.map_err(|e| {
            if commit_sql == statements::COMMIT_WITHOUT_JOURNAL_SQL && e.code() == Some(&SqlState::DIVISION_BY_ZERO) {
                let message = "the erasure was rolled back, because backups were enabled meanwhile and it needs a journal entry";
                return ConnectorError::for_batch(TargetError::new(FailureReason::StillThere, message));
            }
            let severity = e.as_db_error().and_then(DbError::parsed_severity);
            let error = ConnectorError::from_postgres(&e, action);
            match severity {
                Some(Severity::Error) => error,
                _ => error.mark_maybe_applied(),
            }
        })?;
        let to_error = |e| ConnectorError::from_postgres(&e, action).mark_maybe_applied();
        let status = status.map_err(to_error)?;
        if !status.try_get::<_, bool>(0).map_err(to_error)? {
            return Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Protocol,
                "failed to confirm the erasure: COMMIT succeeded, but PostgreSQL does not report the transaction as committed",
            ))
            .mark_maybe_applied());
        }
        if session.take_unreplicated() {
            return Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Timeout,
                "failed to confirm the erasure: the commit's wait for synchronous replication was canceled",
            ))
            .mark_maybe_applied());
        }
        Ok(CommitInfo {
            lsn: status.try_get(1).map_err(to_error)?,
            system_identifier: status.try_get(2).map_err(to_error)?,
            committed_at: status.try_get(3).map_err(to_error)?,
        })
    }

    /// Implements `Connector::erase`: validates the identifiers, erases in batches, and bisects a
    /// batch that fails. Returns one result for each subject.
    pub(super) async fn erase_all(
        &self,
        subjects: &[Subject<'_>],
        guards: ErasureGuards<'_>,
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (items, results) = self.validate_batch(subjects);
        let mut bisection = BatchBisection::new(&items, results, MAX_BATCH_SIZE, &self.limits);
        while let Some((batch, lock_timeout)) = bisection.next_batch() {
            let result = self
                .erase_with_retry(batch, guards, lock_timeout.as_millis())
                .await;
            bisection.record_result(batch, result)?;
        }
        Ok(bisection.into_results())
    }

    /// Erases a batch. Retries after a stale connection, once in reverse table order after a
    /// conflict with a trigger, and once if the statement left child rows behind (see
    /// `missed_rows_error`).
    async fn erase_with_retry(
        &self,
        batch: &[BatchItem<'_>],
        guards: ErasureGuards<'_>,
        lock_timeout_ms: u128,
    ) -> Result<Vec<Evidence>, ConnectorError> {
        let (mut retried_reversed, mut retried_missed) = (false, false);
        loop {
            let was_reversed = self.reverse_order.load(Ordering::Relaxed);
            let result = self
                .with_connection(
                    &self.erase_connection,
                    "domicile-rights-eraser",
                    |connection| async move {
                        let result = self
                            .erase_batch(&connection, batch, guards, lock_timeout_ms)
                            .await;
                        (result, connection)
                    },
                )
                .await;
            // A trigger conflicted with the statement, which the reverse table order may avoid.
            if !retried_reversed && self.reverse_order.load(Ordering::Relaxed) != was_reversed {
                retried_reversed = true;
                continue;
            }
            // A concurrent transaction may have just updated one of the rows, or backups were enabled.
            let is_missed_rows =
                |error: &ConnectorError| error.failure.reason == FailureReason::StillThere;
            if !retried_missed && result.as_ref().is_err_and(is_missed_rows) {
                retried_missed = true;
                continue;
            }
            return result;
        }
    }
}

/// Returns the error for child rows that were not erased. Without their parent rows, the read-back
/// that verifies the erasure could not find them.
fn missed_rows_error(table: &str) -> ConnectorError {
    let message = format!(
        "the erasure was rolled back, because rows of {table} were not erased. With their parent rows gone, Domicile could not have \
         found them again. If a trigger on {table} skips the deletion (RETURN NULL), change it to allow the deletion, or use \
         clearColumns for this table"
    );
    ConnectorError::for_subject(TargetError::new(FailureReason::StillThere, message))
}

/// The WAL position, server and time of a commit.
struct CommitInfo {
    /// `None` if the server has no WAL functions.
    lsn: Option<String>,
    system_identifier: String,
    committed_at: Timestamp,
}
