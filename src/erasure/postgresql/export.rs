//! Exports a data subject's rows from PostgreSQL to answer an access request. The rows are found by
//! the same erasure rules (the configured entries that select a data subject's rows in a table)
//! that an erasure uses.
//!
//! One transaction reads all tables from the same snapshot and streams the rows to the writer. At
//! most one row, or one chunk of a large value, is held in memory. An export never reads from a
//! standby, and uses its own connection so that it does not delay erasures.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::StreamExt as _;
use jiff::Timestamp;
use serde_json::Value;
use tokio_postgres::types::Type;

use super::catalog::ALL_COLUMNS_SQL;
use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::parameters::BatchParameters;
use super::queries::ParameterLayout;
use super::queries::export::{
    ColumnEncoding, ExportColumn, ExportGroup, export_groups, export_sql,
};
use super::rules::{ResolvedRule, refused_error};
use super::{PostgreSqlConnector, server_timeout_ms, statements, table_joins, with_timeout};
use crate::cascade_export::{self, CascadeExport};
use crate::connector::Subject;
use crate::export::ExportWriter;
use crate::export_values;
use domicile_api::rights_targets::TableErasure;
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_requests::model::{Finding, Severity};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Selects a row if a table that the transaction has read was replaced after its snapshot. After
/// `REPACK (CONCURRENTLY)` or a rewrite by `ALTER TABLE`, that snapshot sees the table as empty.
const REWRITTEN_SQL: &str = "SELECT FROM pg_catalog.pg_locks l JOIN pg_catalog.pg_class c ON c.oid = l.relation \
    WHERE l.pid = pg_catalog.pg_backend_pid() AND c.relkind IN ('r', 'm') AND c.relfilenode <> 0 \
    AND c.relfilenode <> pg_catalog.pg_relation_filenode(c.oid) LIMIT 1";

impl PostgreSqlConnector {
    /// Implements `Connector::export`: runs `export_tables` under the operation timeout.
    pub(super) async fn export_all(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let action = format!(
            "export the data subject's rows from {}",
            self.table_summary()
        );
        let export = Box::pin(self.export_tables(subject, writer));
        let result = with_timeout(self.limits.operation, export, &action).await;
        result
            .and_then(|result| result)
            .map_err(|error| error.failure)
    }

    /// Streams the subject's rows of all tables to `writer`, and returns the evidence: a JSON
    /// record with the row count of each table.
    async fn export_tables(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, ConnectorError> {
        let subjects = [subject];
        let (batch, mut results) = self.validate_batch::<()>(&subjects);
        if let Some(Err(failure)) = results.pop().flatten() {
            return Err(ConnectorError::for_batch(failure));
        }
        let connecting = self.connect("domicile-rights-exporter");
        let connection = connecting.await.map_err(ConnectorError::for_batch)?;
        let lock_timeout_ms = self.limits.lock.as_millis();
        let begin_sql =
            statements::begin_export_sql(lock_timeout_ms, server_timeout_ms(self.limits.operation));
        let transaction = self
            .begin(&connection, &begin_sql, statements::IS_STANDBY_SQL)
            .await?;
        if transaction.initial_column::<String>(0)? != "false" {
            let message =
                "failed to export: the server is a standby, which may lag behind the primary";
            return Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Protocol,
                message,
            )));
        }
        let mut rules = transaction.rules;
        let listed = transaction
            .expansion
            .as_ref()
            .map_or(&self.rules, |e| &e.rules);
        let cascades = self
            .add_cascade_rules(&connection, listed, &mut rules)
            .await?;
        let read_at = Timestamp::now();
        let layout = ParameterLayout::new(&rules, &batch);
        let batch_params = BatchParameters::new(&layout, &batch);
        let mut row_counts = Counts::new();
        for group in export_groups(&rules) {
            let Some(rule) = group.rules.first().and_then(|read_at| rules.get(*read_at)) else {
                continue;
            };
            let columns = self.export_columns(&connection, rule, &group).await?;
            let sql = export_sql(&rules, &layout, &group, &columns);
            let previous_rows = row_counts.get(&rule.name).copied().unwrap_or(0);
            let mut table = TableExport {
                name: &rule.name,
                columns: &columns,
                row_count: previous_rows,
                files: BTreeMap::new(),
            };
            self.stream_rows(&connection, &sql, &batch_params, &mut table, writer)
                .await?;
            row_counts.insert(rule.name.clone(), table.row_count);
        }
        let rewritten = connection.session.client.query_opt(REWRITTEN_SQL, &[]);
        if self
            .await_query(rewritten, "check the snapshot")
            .await?
            .is_some()
        {
            let message = "failed to export: a table was rewritten during the export";
            let failure = TargetError::new(FailureReason::Locked, message);
            return Err(ConnectorError::for_batch(failure));
        }
        let commit = connection.session.client.batch_execute("COMMIT");
        self.await_query(commit, "commit the export transaction")
            .await?;
        let found = row_counts.values().any(|n| *n > 0);
        let mut evidence = Evidence::from([Fact::Found(found)]);
        evidence.record(Fact::Rows(row_counts));
        evidence.record(Fact::ReadAt(read_at));
        cascades.record_omissions(&mut evidence);
        Ok(evidence)
    }

    /// Appends rules for the data subject's rows in tables that a deletion would reach by
    /// `ON DELETE CASCADE`.
    async fn add_cascade_rules(
        &self,
        connection: &TargetConnection,
        listed: &[TableErasure],
        rules: &mut Vec<ResolvedRule>,
    ) -> Result<CascadeExport, ConnectorError> {
        let keys = self.descendant_keys(connection, listed).await?;
        let graph = table_joins::build_graph(listed, rules.iter().map(|rule| rule.oid), &keys);
        let export = cascade_export::plan_cascade_export(&graph);
        table_joins::append_cascade_rules(rules, &graph, &export.rules);
        Ok(export)
    }

    /// Returns advice for each table that an export could not read. Runs in the caller's open
    /// transaction.
    pub(super) async fn check_exports(
        &self,
        connection: &TargetConnection,
        rules: &[ResolvedRule],
    ) -> Result<Vec<Finding>, ConnectorError> {
        let mut findings = Vec::new();
        for group in export_groups(rules) {
            let Some(rule) = group.rules.first().and_then(|index| rules.get(*index)) else {
                continue;
            };
            match self.export_columns(connection, rule, &group).await {
                Ok(_) => {}
                Err(error) if error.failure.reason == FailureReason::Refused => {
                    let message = format!("access requests will fail: {}", error.failure.detail);
                    findings.push(Finding::new(Severity::Advice, message));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(findings)
    }

    /// Returns the columns to export for a group of rules. Fails if the worker's role cannot read
    /// one of them.
    async fn export_columns(
        &self,
        connection: &TargetConnection,
        rule: &ResolvedRule,
        group: &ExportGroup,
    ) -> Result<Vec<ExportColumn>, ConnectorError> {
        let action = "read a table's columns from the catalog";
        let params: [Parameter<'_>; 1] = [(&rule.oid, Type::OID)];
        let rows = self
            .await_query(connection.query(ALL_COLUMNS_SQL, &params), action)
            .await?;
        let mut columns = Vec::with_capacity(rows.len());
        for row in rows {
            let to_error = |e| ConnectorError::from_postgres(&e, action);
            let name: String = row.try_get(0).map_err(to_error)?;
            let (is_varlena, is_bytea, readable): (bool, bool, bool) = row
                .try_get(1)
                .and_then(|is_varlena| Ok((is_varlena, row.try_get(2)?, row.try_get(3)?)))
                .map_err(to_error)?;
            let is_numeric: bool = row.try_get(4).map_err(to_error)?;
            if group
                .only_columns
                .as_ref()
                .is_some_and(|only| !only.contains(&name))
            {
                continue;
            }
            if !readable {
                return Err(ConnectorError::for_batch(refused_error(format!(
                    "the worker's role cannot read {}.{name}, so the export would be incomplete: {}",
                    rule.name,
                    self.grantor()
                        .choose_remedy("GRANT SELECT on the whole table")
                ))));
            }
            let encoding = match (is_bytea, is_varlena) {
                _ if is_numeric => ColumnEncoding::Numeric,
                (true, _) => ColumnEncoding::Bytes,
                (false, true) => ColumnEncoding::Text,
                (false, false) => ColumnEncoding::FixedLength,
            };
            columns.push(ExportColumn { name, encoding });
        }
        Ok(columns)
    }

    /// Streams the result of an export statement to the writer, with backpressure.
    async fn stream_rows(
        &self,
        connection: &TargetConnection,
        sql: &str,
        batch_params: &BatchParameters,
        table: &mut TableExport<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<(), ConnectorError> {
        let action = format!("read {}", table.name);
        let client = &connection.session.client;
        let query = client.query_typed_raw(sql, batch_params.parameters());
        let stream = with_timeout(self.statement_timeout(), query, &action).await?;
        let mut stream = pin!(stream.map_err(|e| ConnectorError::from_postgres(&e, &action))?);
        while let Some(row) = with_timeout(self.statement_timeout(), stream.next(), &action).await?
        {
            let to_error = |e| ConnectorError::from_postgres(&e, &action);
            let row = row.map_err(to_error)?;
            let column: i32 = row.try_get(0).map_err(to_error)?;
            let bytes: &[u8] = row.try_get(1).map_err(to_error)?;
            let write = table.write(column, bytes, writer);
            write.await.map_err(ConnectorError::for_batch)?;
        }
        Ok(())
    }
}

/// The state of one table's export.
struct TableExport<'t> {
    name: &'t str,
    columns: &'t [ExportColumn],
    /// The number of rows exported so far.
    row_count: u64,
    /// The files that hold the large values of the next row, by column name.
    files: BTreeMap<&'t str, String>,
}

impl TableExport<'_> {
    /// Writes one result row of [`export_sql`]: a chunk of a large value, or the table row itself
    /// if `column` is 0.
    async fn write(
        &mut self,
        column: i32,
        bytes: &[u8],
        writer: &mut dyn ExportWriter,
    ) -> Result<(), TargetError> {
        let index = usize::try_from(column).ok().and_then(|n| n.checked_sub(1));
        let columns = self.columns;
        if let Some(column) = index.and_then(|index| columns.get(index)) {
            if !self.files.contains_key(column.name.as_str()) {
                let name = format!("{}/{}/{}", self.name, self.row_count + 1, column.name);
                writer
                    .start_value_file(self.name, &[column.name.as_str()], &name)
                    .await?;
                self.files.insert(&column.name, name);
            }
            return writer.write_bytes(bytes).await;
        }
        let row = std::str::from_utf8(bytes)
            .ok()
            .and_then(export_values::parse_json_lossless);
        let Some(Value::Object(mut row)) = row else {
            let message = format!(
                "failed to export {}: PostgreSQL returned a row that is not a JSON object",
                self.name
            );
            return Err(TargetError::new(FailureReason::Protocol, message));
        };
        for (column, file) in std::mem::take(&mut self.files) {
            row.insert(column.to_owned(), export_values::file_reference(&file));
        }
        self.row_count += 1;
        writer.write_record(self.name, &row.into()).await
    }
}
