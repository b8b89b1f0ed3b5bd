//! Reads the column names of MySQL tables for the `withholding` module, which keeps configured
//! columns out of a data subject's export. That module needs the names to validate its `withhold`
//! list, and to warn of exported columns whose names suggest a secret.

use std::collections::{BTreeMap, BTreeSet};

use mysql_async::{Row, Value};

use super::MySqlConnector;
use super::catalog::{QualifiedName, text_at};
use super::connection::MySqlConnection;
use super::related_tables::FOREIGN_KEYS_MAX_AGE;
use super::rules::{qualified_name, rule_graph};
use crate::export::TableColumns;
use domicile_shared::target_error::TargetError;

impl MySqlConnector {
    /// Returns the columns of the exported tables and of `more_tables`. Tables are looked up by
    /// name alone, so the result includes tables with the same name in other visible databases.
    pub(super) async fn read_table_columns(
        &self,
        more_tables: &[String],
    ) -> Result<Vec<TableColumns>, TargetError> {
        let program_name = "domicile-rights-catalog";
        let mut connection = MySqlConnection::open(&self.login, &self.limits, program_name).await?;
        let database = connection.database.clone();
        let rules = self.rules.iter();
        let mut exported: BTreeSet<QualifiedName> = rules
            .map(|rule| qualified_name(&rule.table, &database))
            .collect();
        match Box::pin(self.resolve_with_catalog(&mut connection, FOREIGN_KEYS_MAX_AGE, Vec::new()))
            .await
        {
            Ok((_, catalog)) => {
                let graph = rule_graph(&self.rules, &catalog, &database);
                for key in graph.cascades() {
                    exported.insert(qualified_name(graph.table_name(key.child), &database));
                }
            }
            Err(error) if error.connection_broken => return Err(error.failure),
            // The rule check and the export report rules that cannot be resolved.
            Err(_) => {}
        }
        let names = exported.iter().map(|(_, table)| table).chain(more_tables);
        let names: Vec<Value> = names.map(Value::from).collect();
        let sql = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME FROM information_schema.COLUMNS WHERE TABLE_NAME IN ({})",
            vec!["?"; names.len()].join(", ")
        );
        let mut tables: BTreeMap<QualifiedName, Vec<String>> = BTreeMap::new();
        let collect = |row: Row| {
            let row = row.unwrap();
            let columns = tables
                .entry((text_at(&row, 0), text_at(&row, 1)))
                .or_default();
            columns.push(text_at(&row, 2));
            true
        };
        let query = connection.for_each_row(
            &sql,
            names,
            self.limits.response,
            "read the column names",
            collect,
        );
        query.await.map_err(|error| error.failure)?;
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
