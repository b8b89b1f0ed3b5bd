//! Streams a data subject's MySQL rows into an export (the ZIP file that answers an access
//! request). The rows are those that the erasure rules select, and those that a deletion would
//! reach by `ON DELETE CASCADE`.
//!
//! A rule can also select another data subject's row, because that row references the requester.
//! Only the referencing columns of such a row are exported.
//!
//! Only one row, or one chunk of a long value, is in memory at a time. An export never reads from a
//! replica and does not block erasures.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Row, Value as SqlValue};
use serde_json::{Map, Value, json};

use jiff::Timestamp;

use super::catalog::{Catalog, ColumnInfo};
use super::columns::ColumnType;
use super::connection::{MySqlConnection, positional_params};
use super::error::{map_driver_error, timeout_error};
use super::row_query::{
    RowQuery, SearchCriteria, primary_key_condition, row_key_string, rule_queries_with_shared,
};
use super::rules::ResolvedRule;
use super::shared_rows::Locking;
use super::{MySqlConnector, quote_identifier};
use crate::bisection::ConnectorError;
use crate::connector::Subject;
use crate::export::ExportWriter;
use crate::export_values::{self, CHUNK_SIZE};
use domicile_requests::evidence::{Counts, Evidence, Fact};
use domicile_shared::target_error::TargetError;

/// Longer values are not selected with their row, and are exported as files.
const MAX_INLINE_VALUE_BYTES: usize = 1 << 18;

impl MySqlConnector {
    /// Exports the data subject's rows within the operation timeout. Returns the evidence (the
    /// stored summary of the export), with the row count of each table.
    pub(super) async fn export_subject(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let export = Box::pin(self.export_tables(subject, writer));
        let result = tokio::time::timeout(self.limits.operation, export).await;
        let action = "export the data subject's rows";
        let result = result.unwrap_or_else(|_| Err(timeout_error(action, self.limits.operation)));
        result.map_err(|error| error.failure)
    }

    async fn open_export_connection(&self) -> Result<MySqlConnection, ConnectorError> {
        let program_name = "domicile-rights-exporter";
        let result = MySqlConnection::open(&self.login, &self.limits, program_name).await;
        result.map_err(ConnectorError::for_batch)
    }

    async fn export_tables(
        &self,
        subject: Subject<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<Evidence, ConnectorError> {
        let subjects = [subject];
        let (batch, mut results) = self.partition_subjects::<()>(&subjects);
        if let Some(Err(failure)) = results.pop().flatten() {
            return Err(ConnectorError::for_batch(failure));
        }
        // One connection streams the rows, while the other reads their long values.
        let (mut row_connection, mut value_connection) = (
            self.open_export_connection().await?,
            self.open_export_connection().await?,
        );
        let variables = row_connection.server_variables().await?;
        variables
            .ensure_primary()
            .map_err(ConnectorError::for_batch)?;
        let (rules, catalog) = self
            .resolve_with_catalog(&mut row_connection, Duration::ZERO, Vec::new())
            .await?;
        let (rules, catalog, cascades) = self
            .add_cascades(&mut row_connection, rules, catalog, |_| BTreeSet::new())
            .await?;
        let mut criteria = SearchCriteria::new(&rules, &batch);
        self.collect_unshared_rows(&mut row_connection, &rules, &mut criteria, Locking::None)
            .await?;
        let at = Timestamp::now();
        let mut counts = Counts::new();
        for (rule_index, rule) in rules.iter().enumerate() {
            let same_table = |earlier: &ResolvedRule| earlier.table_id == rule.table_id;
            if rules.iter().take(rule_index).any(same_table) {
                continue;
            }
            let action = format!("read {}", rule.name);
            // Fails unless the user may read every column. The catalog does not even list the
            // unreadable ones.
            let select_all = format!("SELECT * FROM {} LIMIT 0", rule.quoted_table);
            row_connection.execute(&select_all, &action).await?;
            let mut table = TableExporter {
                rule,
                columns: sorted_columns(&catalog, rule),
                value_connection: &mut value_connection,
                action: &action,
                exported_keys: HashSet::new(),
                row_count: 0,
            };
            // Export the data subject's own rows first, so that a row that is both their own and a
            // referencing row is exported in full.
            for references_only in [false, true] {
                for (at, rule) in rules.iter().enumerate() {
                    if rule.table_id != table.rule.table_id
                        || rule.clears_reference != references_only
                    {
                        continue;
                    }
                    let reference_rule = references_only.then_some(rule);
                    // A shared row, such as an address, is the data subject's data too, although an
                    // erasure keeps it.
                    for search in rule_queries_with_shared(&rules, &criteria, at) {
                        self.export_rows(
                            &mut row_connection,
                            &search,
                            reference_rule,
                            &mut table,
                            writer,
                        )
                        .await?;
                    }
                }
            }
            counts.insert(rule.name.clone(), table.row_count);
        }
        let found = counts.values().any(|n| *n > 0);
        let mut evidence = Evidence::from([Fact::Found(found)]);
        evidence.record(Fact::Rows(counts));
        evidence.record(Fact::ReadAt(at));
        cascades.record_omissions(&mut evidence);
        Ok(evidence)
    }

    /// Streams the rows of one query at the pace of the writer. With `reference_rule`, exports only
    /// the columns that this rule clears.
    async fn export_rows(
        &self,
        connection: &mut MySqlConnection,
        search: &RowQuery<'_>,
        reference_rule: Option<&ResolvedRule>,
        table: &mut TableExporter<'_>,
        writer: &mut dyn ExportWriter,
    ) -> Result<(), ConnectorError> {
        let is_exported = |name: &str| {
            reference_rule.is_none_or(|rule| rule.cleared_columns.iter().any(|c| c.column == name))
        };
        let columns: Vec<(String, ColumnInfo)> = table.columns.clone();
        let columns: Vec<(String, ColumnInfo)> = columns
            .into_iter()
            .filter(|(n, _)| is_exported(n))
            .collect();
        let key = &table.rule.primary_key;
        let keys = table.rule.key_expressions("t0").into_iter();
        let value_expressions = columns.iter().flat_map(|(name, column)| {
            let expression = format!("t0.{}", quote_identifier(name));
            [
                format!(
                    "IF(OCTET_LENGTH({expression}) > {MAX_INLINE_VALUE_BYTES}, NULL, {})",
                    export_expression(column, &expression)
                ),
                format!("OCTET_LENGTH({expression})"),
            ]
        });
        let selected: Vec<String> = keys.chain(value_expressions).collect();
        let (sql, parameters) = search.to_sql(&selected, &[]);
        let (sql, action, timeout) = (format!("SELECT {sql}"), table.action, self.query_timeout());
        let query = connection
            .raw_connection()
            .exec_iter(sql.as_str(), positional_params(parameters));
        let criteria = tokio::time::timeout(timeout, query).await;
        let mut result_set = criteria
            .map_err(|_| timeout_error(action, timeout))?
            .map_err(|e| map_driver_error(&e, action))?;
        loop {
            let next = tokio::time::timeout(timeout, result_set.next()).await;
            let next = next
                .map_err(|_| timeout_error(action, timeout))?
                .map_err(|e| map_driver_error(&e, action))?;
            let Some(row) = next else {
                return Ok(());
            };
            let row: Row = row;
            let mut key_values = row.unwrap();
            let mut values = key_values.split_off(key.len());
            let match_values = values.split_off(columns.len() * 2);
            if search.owners(&match_values).is_empty() {
                continue;
            }
            table
                .export_row(&columns, key_values, &values, writer, timeout)
                .await?;
        }
    }
}

/// Returns all columns of a rule's table, sorted by name.
fn sorted_columns(catalog: &Catalog, rule: &ResolvedRule) -> Vec<(String, ColumnInfo)> {
    let table = catalog.tables.values().find(|t| t.id == rule.table_id);
    let columns = table.into_iter().flat_map(|t| &t.columns);
    let mut columns: Vec<_> = columns.map(|(n, c)| (n.clone(), c.clone())).collect();
    columns.sort_by(|(a, _), (b, _)| a.cmp(b));
    columns
}

/// Returns the expression that selects a column for export. Dates and times are selected as
/// strings.
pub(super) fn export_expression(column: &ColumnInfo, expression: &str) -> String {
    match column.kind {
        ColumnType::Temporal => format!("CAST({expression} AS CHAR)"),
        _ => expression.to_owned(),
    }
}

/// Converts a column value to JSON.
pub(super) fn value_to_json(column: &ColumnInfo, value: &SqlValue) -> Value {
    match value {
        SqlValue::NULL => Value::Null,
        SqlValue::Int(n) => json!(n),
        SqlValue::UInt(n) => json!(n),
        SqlValue::Float(n) => json_or_string(&n.to_string()),
        SqlValue::Double(n) => json_or_string(&n.to_string()),
        SqlValue::Bytes(bytes) => match (&column.kind, std::str::from_utf8(bytes)) {
            // Keep fractions as strings, because a JSON parser would turn 19.90 into 19.9.
            (ColumnType::Decimal { .. }, Ok(text)) if text.contains('.') => json!(text),
            (ColumnType::Decimal { .. }, Ok(text)) => json_or_string(text),
            (ColumnType::Temporal, Ok(text)) => json!(to_iso_8601(text, &column.type_name)),
            (ColumnType::Other, Ok(text)) if column.type_name == "json" => json_or_string(text),
            _ => export_values::text_or_bytes(bytes),
        },
        // Not expected, because dates and times are selected as strings.
        SqlValue::Date(..) | SqlValue::Time(..) => json!(value.as_sql(true)),
    }
}

/// Parses a number or other JSON, but keeps it as a string if parsing would change it.
fn json_or_string(text: &str) -> Value {
    export_values::parse_json_lossless(text).unwrap_or_else(|| text.into())
}

/// Converts `2024-05-01 12:00:00` to `2024-05-01T12:00:00`. Appends `Z` for `TIMESTAMP` columns,
/// which the server stores in UTC.
fn to_iso_8601(text: &str, type_name: &str) -> String {
    let zone = if type_name.starts_with("timestamp") {
        "Z"
    } else {
        ""
    };
    match text.split_once(' ') {
        Some((day, time)) => format!("{day}T{time}{zone}"),
        None => text.to_owned(),
    }
}

/// The state of the export of one table.
struct TableExporter<'t> {
    rule: &'t ResolvedRule,
    columns: Vec<(String, ColumnInfo)>,
    /// Reads long values while another connection streams the rows.
    value_connection: &'t mut MySqlConnection,
    action: &'t str,
    /// The primary keys of the rows exported so far.
    exported_keys: HashSet<String>,
    row_count: u64,
}

impl TableExporter<'_> {
    /// Exports a row, unless it has been exported already. `values` holds two entries per column:
    /// the inline value and its length.
    async fn export_row(
        &mut self,
        columns: &[(String, ColumnInfo)],
        key: Vec<SqlValue>,
        values: &[SqlValue],
        writer: &mut dyn ExportWriter,
        timeout: Duration,
    ) -> Result<(), ConnectorError> {
        if !self.exported_keys.insert(row_key_string(&key)) {
            return Ok(());
        }
        let mut record = Map::new();
        for ((name, column), value) in columns.iter().zip(values.chunks(2)) {
            let length = match value.get(1) {
                Some(SqlValue::Int(n)) => usize::try_from(*n).unwrap_or(0),
                Some(SqlValue::UInt(n)) => usize::try_from(*n).unwrap_or(0),
                _ => 0,
            };
            let inline_value = value.first().unwrap_or(&SqlValue::NULL);
            let json_value = if length > MAX_INLINE_VALUE_BYTES {
                let file = format!("{}/{}/{name}", self.rule.name, self.row_count + 1);
                writer
                    .start_value_file(&self.rule.name, &[name.as_str()], &file)
                    .await
                    .map_err(ConnectorError::for_batch)?;
                self.export_long_value(name, column, &key, writer, timeout)
                    .await?;
                export_values::file_reference(&file)
            } else {
                value_to_json(column, inline_value)
            };
            record.insert(name.clone(), json_value);
        }
        self.row_count += 1;
        let record = Value::Object(record);
        let result = writer.write_record(&self.rule.name, &record).await;
        result.map_err(ConnectorError::for_batch)
    }

    /// Exports a long value in chunks.
    async fn export_long_value(
        &mut self,
        name: &str,
        column: &ColumnInfo,
        key: &[SqlValue],
        writer: &mut dyn ExportWriter,
        timeout: Duration,
    ) -> Result<(), ConnectorError> {
        let value = match column.kind {
            ColumnType::Bytes => quote_identifier(name),
            _ => format!(
                "CAST(CONVERT({} USING utf8mb4) AS BINARY)",
                quote_identifier(name)
            ),
        };
        let (key_condition, keys) = primary_key_condition(&self.rule.primary_key, &[key], "");
        let sql = format!(
            "SELECT SUBSTRING({value}, ?, {CHUNK_SIZE}) FROM {} WHERE {key_condition}",
            self.rule.quoted_table
        );
        let mut position = 1;
        loop {
            let parameters = [vec![SqlValue::from(position)], keys.clone()].concat();
            let mut chunk = Vec::new();
            let on_row = |row: Row| {
                if let Some(SqlValue::Bytes(bytes)) = row.unwrap().into_iter().next() {
                    chunk = bytes;
                }
                true
            };
            self.value_connection
                .for_each_row(&sql, parameters, timeout, self.action, on_row)
                .await?;
            if chunk.is_empty() {
                return Ok(());
            }
            position += chunk.len();
            writer
                .write_bytes(&chunk)
                .await
                .map_err(ConnectorError::for_batch)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_dates_and_times_as_iso_8601() {
        assert_eq!(to_iso_8601("2024-05-01", "date"), "2024-05-01");
        assert_eq!(
            to_iso_8601("2024-05-01 12:00:00", "datetime"),
            "2024-05-01T12:00:00"
        );
        assert_eq!(
            to_iso_8601("2024-05-01 12:00:00.25", "timestamp(2)"),
            "2024-05-01T12:00:00.25Z"
        );
        assert_eq!(to_iso_8601("-26:00:00", "time"), "-26:00:00");
    }
}
