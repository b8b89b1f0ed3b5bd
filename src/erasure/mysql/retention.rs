//! Reads the row counts and foreign keys that `retain` rules need from MySQL.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt as _;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use mysql_async::Row;

use super::connection::MySqlConnection;
use super::row_query::{SearchCriteria, row_key_string, rule_queries};
use super::{MAX_BATCH_SIZE, MySqlConnector, quote_identifier};
use crate::bisection::ConnectorError;
use crate::connector::Subject;
use crate::retention::{ForeignKeys, RowCount, SqlReader};
use domicile_shared::target_error::{FailureReason, TargetError};

impl SqlReader for MySqlConnector {
    fn protecting(self, retained: Self) -> Self {
        Self {
            retained: Some(Box::new(retained)),
            ..self
        }
    }

    fn read_retention<'a>(
        &'a self,
        all_rows: &'a Self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<(ForeignKeys, Vec<RowCount>), TargetError>> {
        let read = move |mut connection: MySqlConnection| async move {
            let queries = async {
                let keys = all_rows.read_retention_keys(&mut connection).await?;
                Ok((
                    keys,
                    self.count_retained_rows(&mut connection, subjects).await?,
                ))
            };
            (queries.await, connection)
        };
        self.with_connection(&self.probe_connection, "domicile-rights-retention", read)
            .map_err(|error| error.failure)
            .boxed()
    }
}

impl MySqlConnector {
    async fn count_retained_rows(
        &self,
        connection: &mut MySqlConnection,
        subjects: &[Subject<'_>],
    ) -> Result<Vec<RowCount>, ConnectorError> {
        let (items, _) = self.partition_subjects::<()>(subjects);
        let (rules, _) = self.load_rules(connection).await?;
        let mut counts = Vec::new();
        for batch in items.chunks(MAX_BATCH_SIZE) {
            let criteria = SearchCriteria::new(&rules, batch);
            for (index, (rule, resolved)) in self.rules.iter().zip(&rules).enumerate() {
                let key = Vec::from_iter(
                    resolved
                        .primary_key
                        .iter()
                        .map(|(name, _)| format!("t0.{}", quote_identifier(name))),
                );
                // Several identifiers can lead to the same row.
                let mut keys_by_subject: BTreeMap<usize, BTreeSet<String>> = BTreeMap::new();
                for query in rule_queries(&rules, &criteria, index) {
                    let (sql, parameters) = query.to_sql(&key, &[]);
                    let on_row = |row: Row| {
                        let mut values = row.unwrap();
                        let owners = query.owners(&values.split_off(key.len()));
                        for item in owners.into_iter().filter_map(|n| batch.get(n)) {
                            keys_by_subject
                                .entry(item.index)
                                .or_default()
                                .insert(row_key_string(&values));
                        }
                        true
                    };
                    let action = format!("count the retained rows of {}", rule.table);
                    connection
                        .for_each_row(
                            &format!("SELECT {sql}"),
                            parameters,
                            self.query_timeout(),
                            &action,
                            on_row,
                        )
                        .await?;
                }
                for (subject, keys) in keys_by_subject {
                    counts.push(RowCount {
                        subject,
                        rule: rule.clone(),
                        rows: keys.len() as u64,
                    });
                }
            }
        }
        Ok(counts)
    }

    /// Bypasses the cache: MySQL has no cheap check for a new key, which could delete retained rows.
    async fn read_retention_keys(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<ForeignKeys, ConnectorError> {
        if let Some(grant) = self.missing_catalog_grant(connection).await? {
            let detail = format!(
                "retain requires that the database user can see all foreign keys, to check that none deletes retained rows: {grant}"
            );
            return Err(ConnectorError::for_batch(TargetError::new(
                FailureReason::Refused,
                detail,
            )));
        }
        let (_, catalog) = self
            .resolve_with_catalog(connection, Duration::ZERO, Vec::new())
            .await?;
        Ok(ForeignKeys {
            keys: catalog.keys,
            default_schema: connection.database.clone(),
        })
    }
}
