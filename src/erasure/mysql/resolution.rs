//! Looks up the accounts of data subjects (`spec.resolve`) on the MySQL primary, with the same
//! comparisons as an erasure.

use mysql_async::{Row, Value};
use uuid::Uuid;

use super::columns::ColumnType;
use super::connection::MySqlConnection;
use super::export::{export_expression, value_to_json};
use super::related_tables::FOREIGN_KEYS_MAX_AGE;
use super::row_query::{SearchCriteria, rule_queries};
use super::rules::{qualified_name, require_column, resolve_rules};
use super::{MAX_BATCH_SIZE, MySqlConnector, quote_identifier};
use crate::bisection::ConnectorError;
use crate::connector::{Subject, SubjectResults};
use crate::resolution::{AccountMatches, lookup_rules};
use domicile_api::rights_targets::Resolution;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::TargetError;

impl MySqlConnector {
    pub(super) async fn find_accounts(
        &self,
        resolution: &Resolution,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Vec<Identifiers>>, TargetError> {
        self.with_connection(
            &self.probe_connection,
            "domicile-rights-resolver",
            |mut connection| async move {
                let result = self
                    .query_accounts(&mut connection, resolution, subjects)
                    .await;
                (result, connection)
            },
        )
        .await
        .map_err(|error| error.failure)
    }

    async fn query_accounts(
        &self,
        connection: &mut MySqlConnection,
        resolution: &Resolution,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Vec<Identifiers>>, ConnectorError> {
        let (mut matches, items) = AccountMatches::new(resolution, subjects);
        let variables = connection.server_variables().await?;
        variables
            .ensure_primary()
            .map_err(ConnectorError::for_batch)?;
        let rules = lookup_rules(resolution);
        let table = qualified_name(&rules[0].table, &connection.database);
        let foreign_keys = self.foreign_keys(connection, FOREIGN_KEYS_MAX_AGE).await?;
        let catalog = connection
            .read_catalog(std::slice::from_ref(&table), &foreign_keys)
            .await?;
        let rules = resolve_rules(&rules, &catalog, &connection.database)
            .map_err(ConnectorError::for_batch)?;
        let yielded = Vec::from_iter(resolution.yields.values().filter_map(|name| {
            rules
                .last()?
                .columns
                .iter()
                .find(|column| column.name == *name)
        }));
        let mut expressions = Vec::from_iter(yielded.iter().map(|column| {
            column
                .matcher
                .kind
                .select_expression(&format!("t0.{}", quote_identifier(&column.name)))
        }));
        let mut displayed = Vec::new();
        if let Some(definition) = catalog.tables.get(&table) {
            for name in &resolution.display_columns {
                let column = require_column(&table.1, definition, name)
                    .map_err(ConnectorError::for_batch)?;
                let expression = format!("t0.{}", quote_identifier(name));
                expressions.push(match column.type_name.starts_with("bit") {
                    true => format!("CAST({expression} AS UNSIGNED)"),
                    false => export_expression(column, &expression),
                });
                displayed.push(column);
            }
        }
        for batch in items.chunks(MAX_BATCH_SIZE) {
            let criteria = SearchCriteria::new(&rules, batch);
            for query in rule_queries(&rules, &criteria, 0) {
                let (sql, parameters) = query.to_sql(&expressions, &[]);
                let on_row = |row: Row| {
                    let mut values = row.unwrap();
                    let owners = query.owners(&values.split_off(expressions.len()));
                    let details = displayed.iter().zip(values.split_off(yielded.len()));
                    let details =
                        Vec::from_iter(details.map(|(column, value)| {
                            match value_to_json(column, &value) {
                                serde_json::Value::Null => None,
                                serde_json::Value::String(text) => Some(text),
                                other => Some(other.to_string()),
                            }
                        }));
                    for subject in owners
                        .into_iter()
                        .filter_map(|position| batch.get(position))
                    {
                        let values = yielded.iter().zip(&values);
                        matches.add(
                            subject,
                            values
                                .map(|(column, value)| format_value(&column.matcher.kind, value))
                                .chain(details.clone()),
                        );
                    }
                    true
                };
                let action = "look up accounts";
                connection
                    .for_each_row(
                        &format!("SELECT {sql}"),
                        parameters,
                        self.query_timeout(),
                        action,
                        on_row,
                    )
                    .await?;
            }
        }
        Ok(matches.results)
    }
}

pub(super) fn format_value(column_type: &ColumnType, value: &Value) -> Option<String> {
    let text = column_type.canonical_value(value)?;
    match column_type {
        ColumnType::UuidBytes => Some(Uuid::try_parse(&text).ok()?.to_string()),
        _ => Some(text),
    }
}
