//! Reads the column names against which `withhold` is validated and possible secrets are reported.

use std::collections::{BTreeMap, BTreeSet};

use mysql_async::{Row, Value};

use super::MySql;
use super::catalogue::{Name, text};
use super::connection::Connection;
use super::related_tables::FOREIGN_KEYS_MAX_AGE;
use super::rules::{graph, name};
use domicile_erasure::export::TableColumns;
use domicile_ledger::failure::TargetError;

impl MySql {
    pub(super) async fn read_table_columns(
        &self,
        more_tables: &[String],
    ) -> Result<Vec<TableColumns>, TargetError> {
        let application = "domicile-rights-catalog";
        let mut connection = Connection::open(&self.credentials, &self.limits, application).await?;
        let database = connection.database.clone();
        let rules = self.rules.iter();
        let mut exported: BTreeSet<Name> = rules.map(|rule| name(&rule.table, &database)).collect();
        match Box::pin(self.resolve(&mut connection, FOREIGN_KEYS_MAX_AGE, Vec::new())).await {
            Ok((_, seen)) => {
                let graph = graph(&self.rules, &seen, &database);
                for key in graph.cascades() {
                    exported.insert(name(graph.table_name(key.child), &database));
                }
            }
            Err(fault) if fault.connection_broken => return Err(fault.failure),
            // The rule check and the export report rules that cannot be resolved.
            Err(_) => {}
        }
        let names = exported.iter().map(|(_, table)| table).chain(more_tables);
        let names: Vec<Value> = names.map(Value::from).collect();
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS WHERE TABLE_NAME IN ({})",
            vec!["?"; names.len()].join(", ")
        );
        let mut tables: BTreeMap<Name, Vec<String>> = BTreeMap::new();
        let collect = |row: Row| {
            let row = row.unwrap();
            let columns = tables.entry((text(&row, 0), text(&row, 1))).or_default();
            columns.push(text(&row, 2));
            true
        };
        let query = connection.each(
            &sql,
            names,
            self.limits.response,
            "read the column names",
            collect,
        );
        query.await.map_err(|fault| fault.failure)?;
        let tables = tables.into_iter().map(|(name, columns)| TableColumns {
            exported: exported.contains(&name),
            schema: name.0,
            table: name.1,
            columns,
            partition_of: Vec::new(),
        });
        Ok(tables.collect())
    }
}
