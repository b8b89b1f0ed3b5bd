//! Reads the definitions of all tables in the databases that a MySQL target's rules name.

use std::collections::BTreeMap;
use std::time::Duration;

use mysql_async::Value;

use super::MySqlConnector;
use super::catalog::{
    Catalog, CatalogRows, QualifiedName, database_queries, parse_column, text_at, u64_at,
};
use super::connection::MySqlConnection;
use crate::bisection::ConnectorError;
use crate::function_source::{TableOperation, scan_source};
use crate::schema::{Column, Schema, Table, Trigger};
use domicile_api::table_name;
use domicile_shared::target_error::TargetError;

/// Without the `TRIGGER` privilege, MariaDB hides a trigger's body, and MySQL the whole trigger.
const TRIGGERS_SQL: &str = "SELECT EVENT_OBJECT_SCHEMA, EVENT_OBJECT_TABLE, TRIGGER_NAME, EVENT_MANIPULATION, ACTION_STATEMENT \
     FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = ?";

impl MySqlConnector {
    pub(super) async fn read_all_tables(&self) -> Result<Schema, TargetError> {
        let mut connection =
            MySqlConnection::open(&self.login, &self.limits, "domicile-discovery").await?;
        Box::pin(self.query_schema(&mut connection))
            .await
            .map_err(|error| error.failure)
    }

    async fn query_schema(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<Schema, ConnectorError> {
        let default_schema = connection.database.clone();
        let mut results: [Vec<Vec<Value>>; 5] = Default::default();
        for database in self.databases(&default_schema) {
            let queries = database_queries()
                .into_iter()
                .chain([TRIGGERS_SQL.to_owned()]);
            for (query, rows) in queries.zip(&mut results) {
                rows.extend(
                    connection
                        .catalog_rows(&query, vec![Value::from(&database)])
                        .await?,
                );
            }
        }
        let [tables, columns, keys, indexes, triggers] = results.each_ref().map(Vec::as_slice);
        let stored = tables
            .iter()
            .filter(|row| !["VIEW", "SEQUENCE"].contains(&&*text_at(row, 2)));
        let names = Vec::from_iter(stored.map(|row| table_of(row)));
        let rows = CatalogRows {
            tables,
            columns,
            keys,
            indexes,
        };
        let foreign_keys = self.foreign_keys(connection, Duration::ZERO).await?;
        let catalog = Catalog::new(&names, rows, &foreign_keys, &default_schema);

        let mut tables = BTreeMap::from_iter(catalog.tables.iter().map(|(name, info)| {
            let table = Table {
                oid: info.id,
                name: table_name::join(&default_schema, &name.0, &name.1),
                schema: name.0.clone(),
                bare_name: name.1.clone(),
                ..Table::default()
            };
            (name.clone(), table)
        }));
        for row in columns {
            tables
                .entry(table_of(row))
                .and_modify(|table| table.columns.push(to_column(row)));
        }
        for row in triggers {
            tables.entry(table_of(row)).and_modify(|table| {
                table.has_delete_trigger |= text_at(row, 3) == "DELETE";
                table.triggers.push(to_trigger(row));
            });
        }
        add_unique_indexes(&mut tables, indexes);
        Ok(Schema {
            tables: tables.into_values().collect(),
            keys: catalog.keys,
            missing_grant: self.missing_catalog_grant(connection).await?,
            default_schema,
            is_mysql: true,
            hides_triggers: self.hides_triggers(connection).await?,
            server_id: Some(connection.server_variables().await?.id()),
        })
    }
}

fn table_of(row: &[Value]) -> QualifiedName {
    (text_at(row, 0), text_at(row, 1))
}

fn add_unique_indexes(tables: &mut BTreeMap<QualifiedName, Table>, rows: &[Vec<Value>]) {
    let mut indexes: BTreeMap<_, BTreeMap<_, String>> = BTreeMap::new();
    for row in rows.iter().filter(|row| u64_at(row, 5) == Some(0)) {
        let columns = indexes.entry((table_of(row), text_at(row, 6))).or_default();
        columns.insert(u64_at(row, 3), text_at(row, 2));
    }
    for ((table, index), names) in indexes {
        let (Some(table), names) = (tables.get_mut(&table), Vec::from_iter(names.into_values()))
        else {
            continue;
        };
        for column in table.columns.iter_mut().filter(|c| names.contains(&c.name)) {
            column.in_unique_index = true;
            column.unique |= names.len() == 1;
        }
        table
            .composite_keys
            .extend((names.len() > 1).then(|| names.clone()));
        if index == "PRIMARY" {
            table.primary_key = names;
        }
    }
}

fn to_column(row: &[Value]) -> Column {
    let (info, data_type) = (parse_column(row), text_at(row, 3).to_lowercase());
    let type_name = match (data_type.as_str(), info.type_name.as_str()) {
        (_, "tinyint(1)" | "bit(1)") => "bool",
        (_, "binary(16)") => "uuid",
        // MariaDB's JSON is an alias for this type.
        ("longtext", _) if text_at(row, 6) == "utf8mb4_bin" => "json",
        ("tinyint" | "smallint" | "mediumint" | "int" | "bigint", _) => "int8",
        ("decimal", _) => "numeric",
        ("float" | "double", _) => "float8",
        ("char" | "tinytext" | "mediumtext" | "longtext", _) => "text",
        ("binary" | "varbinary" | "tinyblob" | "blob" | "mediumblob" | "longblob", _) => "bytea",
        ("datetime", _) => "timestamp",
        ("inet4" | "inet6", _) => "inet",
        (other, _) => other,
    };
    Column {
        name: text_at(row, 2),
        type_name: type_name.to_owned(),
        max_length: info.max_length,
        not_null: !info.nullable,
        generated: info.generated,
        ..Column::default()
    }
}

fn to_trigger(row: &[Value]) -> Trigger {
    let body = text_at(row, 4);
    let calls_procedure = body
        .split_whitespace()
        .any(|word| word.eq_ignore_ascii_case("call"));
    let accesses = scan_source(&body).tables.into_iter();
    let written = accesses.filter(|(operation, _)| {
        matches!(operation, TableOperation::Insert | TableOperation::Update)
    });
    let names = written.map(|(_, table)| {
        table_name::join(
            "",
            &table.schema.unwrap_or_else(|| text_at(row, 0)),
            &table.name,
        )
    });
    Trigger {
        name: text_at(row, 2),
        destinations: (!body.is_empty() && !calls_procedure).then(|| names.collect()),
    }
}
