//! Streams a data subject's rows to an export.
//!
//! Only one row, or one chunk of a long value, is in memory at a time. An export never reads from a
//! replica and does not block erasures. Of another data subject's row, it contains only the columns
//! that reference the requesting data subject.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use mysql_async::prelude::Queryable as _;
use mysql_async::{Row, Value as Sql};
use serde_json::{Map, Value, json};

use jiff::Timestamp;

use super::catalogue::{Catalogue, Column};
use super::columns::Kind;
use super::connection::{Connection, positional};
use super::erasing::these;
use super::fault::{fault, late};
use super::finding::{Asked, Search, row_name, searches_with_shared};
use super::rules::Rule;
use super::shared_rows::Locking;
use super::{MySql, quote};
use domicile_erasure::connector::Subject;
use domicile_erasure::export::ExportWriter;
use domicile_erasure::halving::ConnectorError;
use domicile_erasure::plain::{self, CHUNK_SIZE};
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::Evidence;

/// Longer values are not selected with their row, and are exported as files.
const LONGEST: usize = 1 << 18;

impl MySql {
    pub(super) async fn export_all(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let all = Box::pin(self.export_tables(subject, to));
        let done = tokio::time::timeout(self.limits.operation, all).await;
        let action = "export the data subject's rows";
        let done = done.unwrap_or_else(|_| Err(late(action, self.limits.operation)));
        done.map_err(|fault| fault.failure)
    }

    async fn open(&self) -> Result<Connection, ConnectorError> {
        let name = "domicile-rights-exporter";
        let opening = Connection::open(&self.credentials, &self.limits, name).await;
        opening.map_err(ConnectorError::for_batch)
    }

    async fn export_tables(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, ConnectorError> {
        let subjects = [subject];
        let (people, mut answers) = self.people::<()>(&subjects);
        if let Some(Err(failure)) = answers.pop().flatten() {
            return Err(ConnectorError::for_batch(failure));
        }
        // One connection streams the rows, while the other reads their long values.
        let (mut rows, mut values) = (self.open().await?, self.open().await?);
        let server = rows.server().await?;
        server.refuse_replica().map_err(ConnectorError::for_batch)?;
        let (rules, seen) = self.resolve(&mut rows, Duration::ZERO, Vec::new()).await?;
        let (rules, seen, cascades) = self
            .add_cascades(&mut rows, rules, seen, |_| BTreeSet::new())
            .await?;
        let mut asked = Asked::new(&rules, &people);
        self.collect_unshared_rows(&mut rows, &rules, &mut asked, Locking::None)
            .await?;
        let at = Timestamp::now();
        let mut counts: Map<String, Value> = Map::new();
        for (place, rule) in rules.iter().enumerate() {
            let known = |before: &Rule| before.number == rule.number;
            if rules.iter().take(place).any(known) {
                continue;
            }
            let doing = format!("read {}", rule.name);
            // Fails unless the user may read every column. The catalog does not even list the
            // unreadable ones.
            let all = format!("SELECT * FROM {} LIMIT 0", rule.table);
            rows.run(&all, &doing).await?;
            let mut table = Table {
                rule,
                columns: columns(&seen, rule),
                values: &mut values,
                doing: &doing,
                known: HashSet::new(),
                rows: 0,
            };
            // Export the data subject's own rows first, so that a row that is both their own and a
            // referencing row is exported in full.
            for of_others in [false, true] {
                for (at, rule) in rules.iter().enumerate() {
                    if rule.number != table.rule.number || rule.clears_reference != of_others {
                        continue;
                    }
                    let only = of_others.then_some(rule);
                    // A shared row, such as an address, is the data subject's data too, although an erasure keeps it.
                    for search in searches_with_shared(&rules, &asked, at) {
                        self.export_rows(&mut rows, &search, only, &mut table, to)
                            .await?;
                    }
                }
            }
            counts.insert(rule.name.clone(), json!(table.rows));
        }
        let mut said = Map::new();
        let found = counts.values().any(|n| n.as_u64() != Some(0));
        said.insert(Evidence::FOUND.into(), json!(found));
        said.insert("rows".into(), counts.into());
        said.insert("readAt".into(), json!(at));
        cascades.record_omissions(&mut said);
        Ok(Evidence(said))
    }

    /// Streams the rows of one query at the pace of the writer. With `reference_rule`, exports only
    /// the columns that this rule clears.
    async fn export_rows(
        &self,
        connection: &mut Connection,
        search: &Search<'_>,
        only: Option<&Rule>,
        table: &mut Table<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<(), ConnectorError> {
        let shown =
            |name: &str| only.is_none_or(|rule| rule.clears.iter().any(|c| c.column == name));
        let columns: Vec<(String, Column)> = table.columns.clone();
        let columns: Vec<(String, Column)> =
            columns.into_iter().filter(|(n, _)| shown(n)).collect();
        let key = &table.rule.key;
        let keys = table.rule.selected_key("t0").into_iter();
        let read = columns.iter().flat_map(|(name, column)| {
            let at = format!("t0.{}", quote(name));
            [
                format!(
                    "IF(OCTET_LENGTH({at}) > {LONGEST}, NULL, {})",
                    as_read(column, &at)
                ),
                format!("OCTET_LENGTH({at})"),
            ]
        });
        let more: Vec<String> = keys.chain(read).collect();
        let (sql, parameters) = search.select(&more, &[]);
        let (sql, doing, patience) = (format!("SELECT {sql}"), table.doing, self.patience());
        let asking = connection
            .driver()
            .exec_iter(sql.as_str(), positional(parameters));
        let asked = tokio::time::timeout(patience, asking).await;
        let mut answer = asked
            .map_err(|_| late(doing, patience))?
            .map_err(|e| fault(&e, doing))?;
        loop {
            let next = tokio::time::timeout(patience, answer.next()).await;
            let next = next
                .map_err(|_| late(doing, patience))?
                .map_err(|e| fault(&e, doing))?;
            let Some(row) = next else {
                return Ok(());
            };
            let row: Row = row;
            let mut key_values = row.unwrap();
            let mut values = key_values.split_off(key.len());
            let found_by = values.split_off(columns.len() * 2);
            if search.people(&found_by).is_empty() {
                continue;
            }
            table
                .take(&columns, key_values, &values, to, patience)
                .await?;
        }
    }
}

/// Returns all columns of a rule's table, sorted by name.
fn columns(seen: &Catalogue, rule: &Rule) -> Vec<(String, Column)> {
    let table = seen.tables.values().find(|t| t.number == rule.number);
    let columns = table.into_iter().flat_map(|t| &t.columns);
    let mut columns: Vec<_> = columns.map(|(n, c)| (n.clone(), c.clone())).collect();
    columns.sort_by(|(a, _), (b, _)| a.cmp(b));
    columns
}

/// Returns the expression that selects a column for export. Dates and times are selected as
/// strings.
fn as_read(column: &Column, at: &str) -> String {
    match column.kind {
        Kind::Time => format!("CAST({at} AS CHAR)"),
        _ => at.to_owned(),
    }
}

/// Converts a column value to JSON.
fn plain_value(column: &Column, value: &Sql) -> Value {
    match value {
        Sql::NULL => Value::Null,
        Sql::Int(n) => json!(n),
        Sql::UInt(n) => json!(n),
        Sql::Float(n) => number(&n.to_string()),
        Sql::Double(n) => number(&n.to_string()),
        Sql::Bytes(bytes) => match (&column.kind, std::str::from_utf8(bytes)) {
            // Keep fractions as strings, because a JSON parser would turn 19.90 into 19.9.
            (Kind::Decimal { .. }, Ok(text)) if text.contains('.') => json!(text),
            (Kind::Decimal { .. }, Ok(text)) => number(text),
            (Kind::Time, Ok(text)) => json!(time(text, &column.type_name)),
            (Kind::Other, Ok(text)) if column.type_name == "json" => number(text),
            _ => plain::text_or_bytes(bytes),
        },
        // Not expected, because dates and times are selected as strings.
        Sql::Date(..) | Sql::Time(..) => json!(value.as_sql(true)),
    }
}

/// Parses a number or other JSON, but keeps it as a string if parsing would change it.
fn number(text: &str) -> Value {
    plain::parse_json_lossless(text).unwrap_or_else(|| text.into())
}

/// Converts `2024-05-01 12:00:00` to `2024-05-01T12:00:00`. Appends `Z` for `TIMESTAMP` columns,
/// which the server stores in UTC.
fn time(text: &str, type_name: &str) -> String {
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
struct Table<'t> {
    rule: &'t Rule,
    columns: Vec<(String, Column)>,
    /// Reads long values while another connection streams the rows.
    values: &'t mut Connection,
    doing: &'t str,
    /// The primary keys of the rows exported so far.
    known: HashSet<String>,
    rows: u64,
}

impl Table<'_> {
    /// Exports a row, unless it has been exported already. `values` holds two entries per column:
    /// the inline value and its length.
    async fn take(
        &mut self,
        columns: &[(String, Column)],
        key: Vec<Sql>,
        values: &[Sql],
        to: &mut dyn ExportWriter,
        patience: Duration,
    ) -> Result<(), ConnectorError> {
        if !self.known.insert(row_name(&key)) {
            return Ok(());
        }
        let mut record = Map::new();
        for ((name, column), value) in columns.iter().zip(values.chunks(2)) {
            let length = match value.get(1) {
                Some(Sql::Int(n)) => usize::try_from(*n).unwrap_or(0),
                Some(Sql::UInt(n)) => usize::try_from(*n).unwrap_or(0),
                _ => 0,
            };
            let here = value.first().unwrap_or(&Sql::NULL);
            let plain = if length > LONGEST {
                let file = format!("{}/{}/{name}", self.rule.name, self.rows + 1);
                to.start_value_file(&self.rule.name, &[name.as_str()], &file)
                    .await
                    .map_err(ConnectorError::for_batch)?;
                self.hand_on(name, column, &key, to, patience).await?;
                plain::file_reference(&file)
            } else {
                plain_value(column, here)
            };
            record.insert(name.clone(), plain);
        }
        self.rows += 1;
        let record = Value::Object(record);
        let taken = to.write_record(&self.rule.name, &record).await;
        taken.map_err(ConnectorError::for_batch)
    }

    /// Exports a long value in chunks.
    async fn hand_on(
        &mut self,
        name: &str,
        column: &Column,
        key: &[Sql],
        to: &mut dyn ExportWriter,
        patience: Duration,
    ) -> Result<(), ConnectorError> {
        let value = match column.kind {
            Kind::Bytes => quote(name),
            _ => format!("CAST(CONVERT({} USING utf8mb4) AS BINARY)", quote(name)),
        };
        let (which, keys) = these(&self.rule.key, &[key], "");
        let sql = format!(
            "SELECT SUBSTRING({value}, ?, {CHUNK_SIZE}) FROM {} WHERE {which}",
            self.rule.table
        );
        let mut from = 1;
        loop {
            let parameters = [vec![Sql::from(from)], keys.clone()].concat();
            let mut piece = Vec::new();
            let take = |row: Row| {
                if let Some(Sql::Bytes(bytes)) = row.unwrap().into_iter().next() {
                    piece = bytes;
                }
                true
            };
            self.values
                .each(&sql, parameters, patience, self.doing, take)
                .await?;
            if piece.is_empty() {
                return Ok(());
            }
            from += piece.len();
            to.write_bytes(&piece).await.map_err(ConnectorError::for_batch)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_iso_form() {
        assert_eq!(time("2024-05-01", "date"), "2024-05-01");
        assert_eq!(
            time("2024-05-01 12:00:00", "datetime"),
            "2024-05-01T12:00:00"
        );
        assert_eq!(
            time("2024-05-01 12:00:00.25", "timestamp(2)"),
            "2024-05-01T12:00:00.25Z"
        );
        assert_eq!(time("-26:00:00", "time"), "-26:00:00");
    }
}
