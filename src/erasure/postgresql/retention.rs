//! Reads the row counts and foreign keys that `retain` rules need from PostgreSQL.

use futures::FutureExt as _;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;

use super::catalog::DEFAULT_SCHEMA;
use super::connection::TargetConnection;
use super::error::ConnectorError;
use super::parameters::BatchParameters;
use super::queries::{ParameterLayout, count_by_subject_sql};
use super::{PostgreSqlConnector, statements};
use crate::connector::Subject;
use crate::retention::{ForeignKeys, RowCount, SqlReader};
use domicile_shared::target_error::TargetError;

impl SqlReader for PostgreSqlConnector {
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
        let read = move |connection: TargetConnection| async move {
            let queries = async {
                let keys = all_rows.read_retention_keys(&connection).await?;
                Ok((keys, self.count_retained_rows(&connection, subjects).await?))
            };
            (queries.await, connection)
        };
        self.with_connection(&self.probe_connection, "domicile-rights-retention", read)
            .map_err(|error| error.failure)
            .boxed()
    }
}

impl PostgreSqlConnector {
    async fn count_retained_rows(
        &self,
        connection: &TargetConnection,
        subjects: &[Subject<'_>],
    ) -> Result<Vec<RowCount>, ConnectorError> {
        let (batch, _) = self.validate_batch::<()>(subjects);
        let begin_sql = self.begin_read_only_sql();
        let transaction = self
            .begin(connection, &begin_sql, statements::NO_OP_SQL)
            .await?;
        let listed = transaction
            .expansion
            .as_ref()
            .map_or(&self.rules, |e| &e.rules);
        let layout = ParameterLayout::new(&transaction.rules, &batch);
        let parameters = BatchParameters::new(&layout, &batch);
        let client = &connection.session.client;
        let mut counts = Vec::new();
        for (index, (rule, resolved)) in listed.iter().zip(&transaction.rules).enumerate() {
            // A drift check has no privileges on the tables.
            if self.is_inspection() && subjects.is_empty() {
                break;
            }
            let sql = count_by_subject_sql(&transaction.rules, &layout, index, resolved);
            let query = async {
                for row in client.query_typed(&sql, &parameters.parameters()).await? {
                    let (position, rows): (i32, i64) = (row.try_get(0)?, row.try_get(1)?);
                    let item = usize::try_from(position).ok().and_then(|n| batch.get(n));
                    counts.extend(item.map(|item| RowCount {
                        subject: item.index,
                        rule: rule.clone(),
                        rows: rows.unsigned_abs(),
                    }));
                }
                Ok(())
            };
            self.await_query(query, &format!("count the retained rows of {}", rule.table))
                .await?;
        }
        self.await_query(client.batch_execute("COMMIT"), "count the retained rows")
            .await?;
        Ok(counts)
    }

    async fn read_retention_keys(
        &self,
        connection: &TargetConnection,
    ) -> Result<ForeignKeys, ConnectorError> {
        let expansion = self.expand_patterns(connection).await?;
        let listed = expansion.as_ref().map_or(&self.rules, |e| &e.rules);
        Ok(ForeignKeys {
            keys: self.cached_descendant_keys(connection, listed).await?,
            default_schema: DEFAULT_SCHEMA.to_owned(),
        })
    }
}
