//! Exports a data subject's rows from PostgreSQL.
//!
//! One transaction reads all tables from the same snapshot and streams the rows to the writer. At
//! most one row, or one chunk of a large value, is held in memory. An export never reads from a
//! standby, and uses its own connection so that it does not delay erasures.

use std::collections::BTreeMap;
use std::pin::pin;

use futures::StreamExt as _;
use jiff::Timestamp;
use serde_json::{Map, Value, json};
use tokio_postgres::types::Type;

use super::asking::Ask;
use super::catalogue::{ALL_COLUMNS, split};
use super::connection::{Connection, Parameter};
use super::fault::Fault;
use super::queries::Layout;
use super::queries::export::{Handed, Part, Size, export, parts};
use super::rules::{Rule, refused};
use super::{PostgreSql, following, limit_within, statements, within};
use crate::cascade_export::{self, CascadeExport};
use crate::connector::Subject;
use crate::export::ExportWriter;
use crate::plain;
use domicile_api::rights_targets::TableErasure;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Finding, Severity};

impl PostgreSql {
    pub(super) async fn export_all(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, TargetError> {
        let doing = format!("export the data subject's rows from {}", self.tables());
        let all = Box::pin(self.export_tables(subject, to));
        let done = within(self.limits.whole, all, &doing).await;
        done.and_then(|done| done).map_err(|fault| fault.failure)
    }

    async fn export_tables(
        &self,
        subject: Subject<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<Evidence, Fault> {
        let subjects = [subject];
        let (people, mut answers) = self.people::<()>(&subjects);
        if let Some(Err(failure)) = answers.pop().flatten() {
            return Err(Fault::whole(failure));
        }
        let connecting = self.connect("domicile-rights-exporter");
        let connection = connecting.await.map_err(Fault::whole)?;
        let lock = self.limits.lock.as_millis();
        let begin = statements::begin_export(lock, limit_within(self.limits.whole));
        let begun = self
            .begin(&connection, &begin, statements::IS_STANDBY)
            .await?;
        let mut rules = begun.rules;
        if begun.mark != "false" {
            let words =
                "failed to export: the server is a standby, which may lag behind the primary";
            return Err(Fault::whole(TargetError::new(FailureReason::Protocol, words)));
        }
        let listed = begun.expansion.as_ref().map_or(&self.rules, |e| &e.rules);
        let cascades = self
            .add_cascade_rules(&connection, listed, &mut rules)
            .await?;
        let at = Timestamp::now();
        let layout = Layout::new(&rules);
        let ask = Ask::new(&layout, &people);
        let mut rows: Map<String, Value> = Map::new();
        for part in parts(&rules) {
            let Some(rule) = part.rules.first().and_then(|at| rules.get(*at)) else {
                continue;
            };
            let columns = self.columns(&connection, rule, &part).await?;
            let sql = export(&rules, &layout, &part, &columns);
            let before = rows.get(&rule.name).and_then(Value::as_u64).unwrap_or(0);
            let mut table = Table {
                name: &rule.name,
                columns: &columns,
                rows: before,
                files: BTreeMap::new(),
            };
            self.hand_on(&connection, &sql, &ask, &mut table, to)
                .await?;
            rows.insert(rule.name.clone(), json!(table.rows));
        }
        let end = connection.session.client.batch_execute("COMMIT");
        self.asked(end, "commit the export transaction").await?;
        let mut evidence = Map::new();
        let found = rows.values().any(|n| n.as_u64() != Some(0));
        evidence.insert(Evidence::FOUND.into(), json!(found));
        evidence.insert("rows".into(), rows.into());
        evidence.insert("readAt".into(), json!(at));
        cascades.record_omissions(&mut evidence);
        Ok(Evidence(evidence))
    }

    /// Appends rules for the data subject's rows in tables that a deletion would reach by `ON DELETE CASCADE`.
    async fn add_cascade_rules(
        &self,
        connection: &Connection,
        listed: &[TableErasure],
        rules: &mut Vec<Rule>,
    ) -> Result<CascadeExport, Fault> {
        let keys = self.descendant_keys(connection, listed).await?;
        let mut oids: Vec<u32> = rules.iter().map(|rule| rule.oid).collect();
        let graph = following::graph(listed, oids.clone(), &keys);
        let export = cascade_export::plan(&graph);
        oids.extend(export.rules.iter().map(|rule| rule.table));
        for cascade in &export.rules {
            let (schema, table) = split(&cascade.name);
            let mut rule = Rule {
                name: cascade.name.clone(),
                schema,
                table,
                oid: cascade.table,
                ..Rule::default()
            };
            rule.set_joins(&graph, &oids, cascade.joins.clone());
            rules.push(rule);
        }
        Ok(export)
    }

    /// Returns advice for each table that an export could not read. Runs in the caller's open
    /// transaction.
    pub(super) async fn look_at_exports(
        &self,
        connection: &Connection,
        rules: &[Rule],
    ) -> Result<Vec<Finding>, Fault> {
        let mut findings = Vec::new();
        for part in parts(rules) {
            let Some(rule) = part.rules.first().and_then(|at| rules.get(*at)) else {
                continue;
            };
            match self.columns(connection, rule, &part).await {
                Ok(_) => {}
                Err(fault) if fault.failure.reason == FailureReason::Refused => {
                    let words = format!("access requests will fail: {}", fault.failure.detail);
                    findings.push(Finding::new(Severity::Advice, words));
                }
                Err(fault) => return Err(fault),
            }
        }
        Ok(findings)
    }

    /// Returns the columns to export for a group of rules. Fails if the worker's role cannot read
    /// one of them.
    async fn columns(
        &self,
        connection: &Connection,
        rule: &Rule,
        part: &Part,
    ) -> Result<Vec<Handed>, Fault> {
        let doing = "read a table's columns from the catalog";
        let of: [Parameter<'_>; 1] = [(&rule.oid, Type::OID)];
        let all = self.asked(connection.rows(ALL_COLUMNS, &of), doing).await?;
        let mut columns = Vec::with_capacity(all.len());
        for row in all {
            let at = |e| Fault::of(&e, doing);
            let name: String = row.try_get(0).map_err(at)?;
            let (long, bytes, readable): (bool, bool, bool) = row
                .try_get(1)
                .and_then(|long| Ok((long, row.try_get(2)?, row.try_get(3)?)))
                .map_err(at)?;
            let numeric: bool = row.try_get(4).map_err(at)?;
            if part.only.as_ref().is_some_and(|only| !only.contains(&name)) {
                continue;
            }
            if !readable {
                return Err(Fault::whole(refused(format!(
                    "the worker's role cannot read {}.{name}, so the export would be incomplete: GRANT SELECT on the whole table",
                    rule.name
                ))));
            }
            let size = match (bytes, long) {
                _ if numeric => Size::Number,
                (true, _) => Size::Bytes,
                (false, true) => Size::Text,
                (false, false) => Size::Small,
            };
            columns.push(Handed { name, size });
        }
        Ok(columns)
    }

    /// Streams the result of an export statement to the writer, with backpressure.
    async fn hand_on(
        &self,
        connection: &Connection,
        sql: &str,
        ask: &Ask,
        table: &mut Table<'_>,
        to: &mut dyn ExportWriter,
    ) -> Result<(), Fault> {
        let doing = format!("read {}", table.name);
        let client = &connection.session.client;
        let asking = client.query_typed_raw(sql, ask.parameters());
        let answer = within(self.patience(), asking, &doing).await?;
        let mut answer = pin!(answer.map_err(|e| Fault::of(&e, &doing))?);
        while let Some(row) = within(self.patience(), answer.next(), &doing).await? {
            let at = |e| Fault::of(&e, &doing);
            let row = row.map_err(at)?;
            let column: i32 = row.try_get(0).map_err(at)?;
            let bytes: &[u8] = row.try_get(1).map_err(at)?;
            let taken = table.take(column, bytes, to);
            taken.await.map_err(Fault::whole)?;
        }
        Ok(())
    }
}

/// The state of one table's export.
struct Table<'t> {
    name: &'t str,
    columns: &'t [Handed],
    /// The number of rows exported so far.
    rows: u64,
    /// The files that hold the large values of the next row, by column name.
    files: BTreeMap<&'t str, String>,
}

impl Table<'_> {
    /// Writes one result row of [`export_sql`]: a chunk of a large value, or the table row itself
    /// if `column` is 0.
    async fn take(
        &mut self,
        column: i32,
        bytes: &[u8],
        to: &mut dyn ExportWriter,
    ) -> Result<(), TargetError> {
        let place = usize::try_from(column).ok().and_then(|n| n.checked_sub(1));
        let columns = self.columns;
        if let Some(column) = place.and_then(|place| columns.get(place)) {
            if !self.files.contains_key(column.name.as_str()) {
                let name = format!("{}/{}/{}", self.name, self.rows + 1, column.name);
                to.value_file(self.name, &[column.name.as_str()], &name)
                    .await?;
                self.files.insert(&column.name, name);
            }
            return to.bytes(bytes).await;
        }
        let row = std::str::from_utf8(bytes).ok().and_then(plain::of_json);
        let Some(Value::Object(mut row)) = row else {
            let words = format!(
                "failed to export {}: PostgreSQL returned a row that is not a JSON object",
                self.name
            );
            return Err(TargetError::new(FailureReason::Protocol, words));
        };
        for (column, file) in std::mem::take(&mut self.files) {
            row.insert(column.to_owned(), plain::in_file(&file));
        }
        self.rows += 1;
        to.record(self.name, &row.into()).await
    }
}
