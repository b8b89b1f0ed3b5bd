//! Looks up the accounts of data subjects (`spec.resolve`) on the MySQL primary, with the same
//! comparisons as an erasure.

use mysql_async::{Row, Value};
use uuid::Uuid;

use super::columns::ColumnType;
use super::connection::MySqlConnection;
use super::related_tables::FOREIGN_KEYS_MAX_AGE;
use super::row_query::{SearchCriteria, rule_queries};
use super::rules::{qualified_name, resolve_rules};
use super::{MAX_BATCH_SIZE, MySqlConnector, quote_identifier};
use domicile_api::rights_targets::Resolution;
use domicile_erasure::bisection::{BatchItem, ConnectorError};
use domicile_erasure::connector::{Subject, SubjectResults};
use domicile_erasure::resolution::{AccountMatches, lookup_rules};
use domicile_ledger::model::Identifiers;
use domicile_shared::target_error::TargetError;

impl MySqlConnector {
    pub(super) async fn find_accounts(
        &self,
        resolution: &Resolution,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Vec<Identifiers>>, TargetError> {
        let mut slot = self.probe_connection.lock().await;
        loop {
            let (mut matches, batch) = AccountMatches::new(resolution, subjects);
            let acquired = self
                .acquire_connection(&mut slot, "domicile-rights-resolver")
                .await;
            let (mut connection, reused) = acquired.map_err(|error| error.failure)?;
            let result = Box::pin(self.query_accounts(&mut connection, &batch, &mut matches)).await;
            if !self
                .release_connection(&mut slot, connection, reused, result.as_ref().err())
                .await
            {
                return result
                    .map(|()| matches.results)
                    .map_err(|error| error.failure);
            }
        }
    }

    async fn query_accounts(
        &self,
        connection: &mut MySqlConnection,
        subjects: &[BatchItem<'_>],
        matches: &mut AccountMatches<'_>,
    ) -> Result<(), ConnectorError> {
        let variables = connection.server_variables().await?;
        variables
            .ensure_primary()
            .map_err(ConnectorError::for_batch)?;
        let rules = lookup_rules(matches.resolution);
        let table = qualified_name(&rules[0].table, &connection.database);
        let foreign_keys = self.foreign_keys(connection, FOREIGN_KEYS_MAX_AGE).await?;
        let catalog = connection.read_catalog(&[table], &foreign_keys).await?;
        let rules = resolve_rules(&rules, &catalog, &connection.database)
            .map_err(ConnectorError::for_batch)?;
        let yielded = Vec::from_iter(matches.resolution.yields.values().filter_map(|name| {
            rules
                .last()?
                .columns
                .iter()
                .find(|column| column.name == *name)
        }));
        let expressions = Vec::from_iter(yielded.iter().map(|column| {
            column
                .matcher
                .kind
                .select_expression(&format!("t0.{}", quote_identifier(&column.name)))
        }));
        for batch in subjects.chunks(MAX_BATCH_SIZE) {
            let criteria = SearchCriteria::new(&rules, batch);
            for query in rule_queries(&rules, &criteria, 0) {
                let (sql, parameters) = query.to_sql(&expressions, &[]);
                let on_row = |row: Row| {
                    let mut values = row.unwrap();
                    let owners = query.owners(&values.split_off(yielded.len()));
                    for subject in owners
                        .into_iter()
                        .filter_map(|position| batch.get(position))
                    {
                        let values = yielded.iter().zip(&values);
                        matches.add(
                            subject,
                            values.map(|(column, value)| format_value(&column.matcher.kind, value)),
                        );
                    }
                    true
                };
                let action = "look up accounts for spec.resolve";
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
        Ok(())
    }
}

fn format_value(column_type: &ColumnType, value: &Value) -> Option<String> {
    let text = column_type.canonical_value(value)?;
    match column_type {
        ColumnType::UuidBytes => Some(Uuid::try_parse(&text).ok()?.to_string()),
        _ => Some(text),
    }
}
