//! Erases a batch of data subjects from MySQL in one transaction, table by table, and builds the
//! evidence (the stored JSON record of what was erased). A rule is a configuration entry that
//! selects a data subject's rows in one table.
//!
//! For each table, the matching rows are locked first. All rules of the table then determine
//! whether a row is cleared or deleted, and the rows are modified by primary key. A data subject is
//! never left erased in only some of the tables. If the response to the commit is lost, the erasure
//! is reported as possibly applied.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use jiff::Timestamp;
use mysql_async::{Row, Value};

use super::cleared_column::ClearedColumn;
use super::connection::MySqlConnection;
use super::error::timeout_error;
use super::row_query::{SearchCriteria, primary_key_condition, row_key_string, rule_queries};
use super::rules::{ResolvedRule, erasure_order};
use super::shared_rows::Locking;
use super::{MAX_BATCH_SIZE, MySqlConnector, quote_identifier};
use crate::bisection::{BatchBisection, BatchItem, ConnectorError};
use crate::connector::{Subject, SubjectResults};
use crate::guards::ErasureGuards;
use crate::row_keys::put_keys;
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

/// Maximum number of rows held in memory. A table with more matching rows is erased in several
/// rounds.
const MAX_ROWS_IN_MEMORY: usize = 20_000;
const MAX_ROWS_PER_STATEMENT: usize = 512;

/// A row that belongs to at least one data subject of the batch.
struct MatchedRow {
    /// The values of the primary key.
    key: Vec<Value>,
    /// The pairs of rule index and data subject index that matched the row.
    matched_by: BTreeSet<(usize, usize)>,
}

/// Matched rows, by their primary key as a string.
type MatchedRows = HashMap<String, MatchedRow>;

/// The number of erased rows, by rule index and data subject index.
type RowCounts = HashMap<(usize, usize), u64>;

impl MySqlConnector {
    /// Erases the data subjects in batches, and returns each one's evidence or error. A batch that
    /// fails is bisected to isolate the data subject that caused the failure.
    pub(super) async fn erase_subjects(
        &self,
        subjects: &[Subject<'_>],
        guards: ErasureGuards<'_>,
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (valid_subjects, results) = self.partition_subjects(subjects);
        let mut bisection =
            BatchBisection::new(&valid_subjects, results, MAX_BATCH_SIZE, &self.limits);
        while let Some((batch, lock_timeout)) = bisection.next_batch() {
            let result = self
                .with_connection(
                    &self.erase_connection,
                    "domicile-rights-eraser",
                    |mut connection| async move {
                        let result = self
                            .erase_batch(&mut connection, batch, guards, lock_timeout)
                            .await;
                        (result, connection)
                    },
                )
                .await;
            bisection.record_result(batch, result)?;
        }
        Ok(bisection.into_results())
    }

    /// Erases a batch of data subjects from all tables in one transaction.
    async fn erase_batch(
        &self,
        connection: &mut MySqlConnection,
        batch: &[BatchItem<'_>],
        guards: ErasureGuards<'_>,
        lock_timeout: std::time::Duration,
    ) -> Result<Vec<Evidence>, ConnectorError> {
        let variables = connection.server_variables().await?;
        variables
            .ensure_primary()
            .map_err(ConnectorError::for_batch)?;
        connection
            .begin_transaction(&variables, lock_timeout)
            .await?;
        let (rules, catalog) = self.load_rules(connection).await?;
        let mut criteria = SearchCriteria::new(&rules, batch);
        let shared = self
            .collect_unshared_rows(connection, &rules, &mut criteria, Locking::ForUpdate)
            .await?;
        let keys = self
            .read_row_keys(connection, &rules, (batch, &criteria), guards)
            .await?;
        let retained = self.read_retained_rows(connection, batch).await?;
        let mut counts = RowCounts::new();
        for rule_indexes in erasure_order(&rules, &catalog) {
            let table = rule_indexes.first().and_then(|at| rules.get(*at));
            let table_id = table.map(|rule| rule.table_id);
            let is_self_reference = |key: &crate::rule_graph::KeyConstraint| {
                let parent_id = key.refers_to.as_ref().map(|(table, _)| *table);
                Some(key.table) == table_id && parent_id == table_id
            };
            let table = TableEraser {
                rules: &rules,
                rule_indexes: &rule_indexes,
                criteria: &criteria,
                self_referencing: catalog.keys.iter().any(is_self_reference),
            };
            self.erase_table(connection, &table, &mut counts).await?;
        }
        self.check_guards(connection, &rules, &catalog, &retained, guards)
            .await?;
        let committed = connection.execute("COMMIT", "commit the erasure").await;
        committed.map_err(|error| {
            if error.connection_broken {
                error.mark_maybe_applied()
            } else {
                error
            }
        })?;
        let mut evidence =
            build_evidence(&rules, &criteria, batch, &counts, &shared, &variables.id());
        for (evidence, keys) in evidence.iter_mut().zip(&keys) {
            put_keys(evidence, keys);
        }
        Ok(evidence)
    }

    /// Locks and erases the batch's rows in one table, and adds their number to `counts`.
    async fn erase_table(
        &self,
        connection: &mut MySqlConnection,
        table: &TableEraser<'_>,
        counts: &mut RowCounts,
    ) -> Result<(), ConnectorError> {
        let Some(rule) = table
            .rule_indexes
            .first()
            .and_then(|at| table.rules.get(*at))
        else {
            return Ok(());
        };
        let action = format!("erase from {}", rule.name);
        let start = Instant::now();
        loop {
            let (matched, truncated) = table
                .lock_matching_rows(connection, rule, self.query_timeout(), &action)
                .await?;
            if truncated && table.needs_single_pass() {
                let message = format!(
                    "failed to erase from {}: one batch of data subjects has more than {MAX_ROWS_IN_MEMORY} rows in the table. This limit applies \
                     because the table has several rules and at least one of them sets clearColumns. Erase these rows manually",
                    rule.name
                );
                return Err(ConnectorError::for_subject(TargetError::new(
                    FailureReason::Refused,
                    message,
                )));
            }
            for WriteStatement {
                sql,
                parameters,
                max_rows,
            } in table.write_statements(rule, &matched)
            {
                let affected =
                    connection.execute_dml(&sql, parameters, self.query_timeout(), &action);
                if affected.await? > max_rows {
                    let message = format!(
                        "the erasure from {} was rolled back because it affected more rows than were matched: the database user cannot \
                         see the whole primary key. Grant SELECT on the table instead of on individual columns",
                        rule.name
                    );
                    return Err(ConnectorError::for_batch(TargetError::new(
                        FailureReason::Refused,
                        message,
                    )));
                }
            }
            for matched_row in matched.values() {
                for rule_and_subject in &matched_row.matched_by {
                    *counts.entry(*rule_and_subject).or_default() += 1;
                }
            }
            if !truncated {
                return Ok(());
            }
            if start.elapsed() > self.limits.operation {
                return Err(timeout_error(&action, self.limits.operation));
            }
        }
    }
}

/// An `UPDATE` or `DELETE` statement.
struct WriteStatement {
    sql: String,
    parameters: Vec<Value>,
    /// The number of rows that the statement addresses. More affected rows abort the erasure.
    max_rows: u64,
}

/// The inputs for erasing a batch from one table.
struct TableEraser<'r> {
    rules: &'r [ResolvedRule],
    /// The indexes of this table's rules in `rules`.
    rule_indexes: &'r [usize],
    criteria: &'r SearchCriteria,
    /// Whether the table has a foreign key to itself.
    self_referencing: bool,
}

impl<'r> TableEraser<'r> {
    fn table_rules(&self) -> impl Iterator<Item = (usize, &'r ResolvedRule)> {
        let rules = self.rules;
        let indexes = self.rule_indexes.iter();
        indexes.filter_map(move |at| Some((*at, rules.get(*at)?)))
    }

    /// Returns whether all matching rows must be found in one round, before any is modified.
    /// Clearing a column could otherwise hide a row from another rule of this table.
    fn needs_single_pass(&self) -> bool {
        self.rule_indexes.len() > 1
            && self
                .table_rules()
                .any(|(_, rule)| !rule.cleared_columns.is_empty())
    }

    /// Finds and locks the matching rows. Also returns whether the result may be truncated at
    /// `MAX_ROWS_IN_MEMORY`.
    async fn lock_matching_rows(
        &self,
        connection: &mut MySqlConnection,
        rule: &ResolvedRule,
        timeout: std::time::Duration,
        action: &str,
    ) -> Result<(MatchedRows, bool), ConnectorError> {
        let key = rule.key_expressions("t0");
        let (mut matched, mut truncated) = (MatchedRows::new(), false);
        for (at, rule) in self.table_rules() {
            for search in rule_queries(self.rules, self.criteria, at) {
                let (sql, parameters) = search.to_sql(&key, &rule.cleared_columns);
                let mut key_filters = vec![(String::new(), Vec::new())];
                if !search.is_indexed() {
                    // A locking full table scan would wait for every row lock in the table, so find
                    // the keys without locking first.
                    let mut rows: Vec<Vec<Value>> = Vec::new();
                    let on_row = |row: Row| {
                        let mut row = row.unwrap();
                        let match_values = row.split_off(key.len());
                        if !search.owners(&match_values).is_empty() {
                            rows.push(row);
                        }
                        rows.len() < MAX_ROWS_IN_MEMORY
                    };
                    let (sql, parameters) = (format!("SELECT {sql}"), parameters.clone());
                    connection
                        .for_each_row(&sql, parameters, timeout, action, on_row)
                        .await?;
                    truncated |= rows.len() >= MAX_ROWS_IN_MEMORY;
                    let rows: Vec<&[Value]> = rows.iter().map(Vec::as_slice).collect();
                    let chunks = rows.chunks(MAX_ROWS_PER_STATEMENT);
                    let chunks =
                        chunks.map(|rows| primary_key_condition(&rule.primary_key, rows, "t0."));
                    key_filters = chunks.map(|(w, k)| (format!(" AND ({w})"), k)).collect();
                }
                for (key_condition, keys) in key_filters {
                    let on_row = |row: Row| {
                        let mut row = row.unwrap();
                        let match_values = row.split_off(key.len());
                        let owners = search.owners(&match_values);
                        if !owners.is_empty() {
                            let matched_row =
                                matched
                                    .entry(row_key_string(&row))
                                    .or_insert_with(|| MatchedRow {
                                        key: row,
                                        matched_by: BTreeSet::new(),
                                    });
                            matched_row.matched_by.extend(
                                owners.into_iter().map(|subject_index| (at, subject_index)),
                            );
                        }
                        matched.len() < MAX_ROWS_IN_MEMORY
                    };
                    let sql = format!("SELECT {sql}{key_condition} FOR UPDATE");
                    let parameters = [parameters.clone(), keys].concat();
                    connection
                        .for_each_row(&sql, parameters, timeout, action, on_row)
                        .await?;
                }
            }
        }
        truncated |= matched.len() >= MAX_ROWS_IN_MEMORY;
        Ok((matched, truncated))
    }

    /// Returns the statements that erase the matched rows. Updates come before deletes, so that
    /// rows that reference each other can be deleted.
    fn write_statements(&self, rule: &ResolvedRule, matched: &MatchedRows) -> Vec<WriteStatement> {
        let cleared_columns = |at: usize| {
            self.rules
                .get(at)
                .map_or(&[][..], |r| r.cleared_columns.as_slice())
        };
        let mut cleared: BTreeMap<Vec<usize>, Vec<&[Value]>> = BTreeMap::new();
        let mut deleted: Vec<&[Value]> = Vec::new();
        for MatchedRow { key, matched_by } in matched.values() {
            let matched_by: BTreeSet<usize> = matched_by.iter().map(|(at, _)| *at).collect();
            if matched_by.iter().any(|at| cleared_columns(*at).is_empty()) {
                deleted.push(key);
            }
            let matched_by: Vec<usize> = matched_by
                .into_iter()
                .filter(|at| !cleared_columns(*at).is_empty())
                .collect();
            if !matched_by.is_empty() {
                cleared.entry(matched_by).or_default().push(key);
            }
        }
        let mut statements = Vec::new();
        let key_columns: Vec<String> = rule
            .primary_key
            .iter()
            .map(|(name, _)| quote_identifier(name))
            .collect();
        for (matched_by, rows) in &cleared {
            let mut clears: Vec<&ClearedColumn> = Vec::new();
            for clear in matched_by.iter().flat_map(|at| cleared_columns(*at)) {
                // All rules write the same value to a given column.
                if clears.iter().all(|c| c.column != clear.column) {
                    clears.push(clear);
                }
            }
            let salt = format!("{:032x}", rand::random::<u128>());
            let (assignments, values): (Vec<String>, Vec<Vec<Value>>) = clears
                .iter()
                .map(|clear| clear.assignment(&key_columns, &salt))
                .unzip();
            let (assignments, values): (String, Vec<Value>) = (
                assignments.join(", "),
                values.into_iter().flatten().collect(),
            );
            for rows in rows.chunks(MAX_ROWS_PER_STATEMENT) {
                let (key_condition, keys) = primary_key_condition(&rule.primary_key, rows, "");
                statements.push(WriteStatement {
                    sql: format!(
                        "UPDATE {} SET {assignments} WHERE {key_condition}",
                        rule.quoted_table
                    ),
                    parameters: [values.clone(), keys].concat(),
                    max_rows: rows.len() as u64,
                });
            }
        }
        // The server checks foreign keys row by row. A later row usually references an earlier one,
        // so delete in descending key order.
        let order = if self.self_referencing {
            format!(" ORDER BY {} DESC", key_columns.join(" DESC, "))
        } else {
            String::new()
        };
        for rows in deleted.chunks(MAX_ROWS_PER_STATEMENT) {
            let (key_condition, keys) = primary_key_condition(&rule.primary_key, rows, "");
            statements.push(WriteStatement {
                sql: format!(
                    "DELETE FROM {} WHERE {key_condition}{order}",
                    rule.quoted_table
                ),
                parameters: keys,
                max_rows: rows.len() as u64,
            });
        }
        statements
    }
}

/// Builds the evidence of each data subject in `batch`. `shared` holds the pairs of rule index and
/// data subject index for which a row was kept because other data subjects share it.
fn build_evidence(
    rules: &[ResolvedRule],
    criteria: &SearchCriteria,
    batch: &[BatchItem<'_>],
    counts: &RowCounts,
    shared: &BTreeSet<(usize, usize)>,
    server_id: &str,
) -> Vec<Evidence> {
    // A batch can contain the same data subject twice. The rows then count as found for both
    // requests.
    let found: BTreeSet<&Identifiers> = counts
        .keys()
        .filter_map(|(_, subject)| batch.get(*subject))
        .map(|subject| subject.subject.identifiers)
        .collect();
    let at = Timestamp::now();
    let per_subject = batch.iter().enumerate().map(|(subject_index, subject)| {
        let mut rows = Counts::new();
        let mut cannot_hold: BTreeSet<&str> = BTreeSet::new();
        for (at, rule) in rules.iter().enumerate() {
            let erased = counts.get(&(at, subject_index)).copied().unwrap_or(0);
            *rows.entry(rule.name.clone()).or_default() += erased;
            if criteria.is_unrepresentable(at, subject_index) {
                cannot_hold.insert(&rule.name);
            }
        }
        let found = found.contains(subject.subject.identifiers);
        let mut evidence = Evidence::from([Fact::Found(found)]);
        evidence.record(crate::connector::erased_rows(rows));
        evidence.record(Fact::ServerId(server_id.into()));
        evidence.record(Fact::ErasedAt(at));
        let shared = shared
            .iter()
            .filter(|(_, subject)| *subject == subject_index);
        let shared: BTreeSet<&String> = shared
            .filter_map(|(at, _)| Some(&rules.get(*at)?.name))
            .collect();
        evidence.record_names(Fact::SharedRowsKept, &shared);
        evidence.record_names(Fact::IncompatibleTables, &cannot_hold);
        evidence
    });
    per_subject.collect()
}
