//! Reads the row counts and foreign keys that `retain` rules need from PostgreSQL.

use futures::FutureExt as _;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;

use super::catalog::DEFAULT_SCHEMA;
use super::error::ConnectorError;
use super::parameters::BatchParameters;
use super::queries::{ParameterLayout, count_by_subject_sql};
use super::{PostgreSqlConnector, server_timeout_ms, statements};
use crate::connector::Subject;
use crate::retention::{ForeignKeys, RowCount, SqlReader};
use domicile_shared::target_error::TargetError;

const APPLICATION_NAME: &str = "domicile-rights-retention";

impl SqlReader for PostgreSqlConnector {
    fn count_rows<'a>(
        &'a self,
        subjects: &'a [Subject<'a>],
    ) -> BoxFuture<'a, Result<Vec<RowCount>, TargetError>> {
        let count = async move {
            let (batch, _) = self.validate_batch::<()>(subjects);
            let connection = self
                .connect(APPLICATION_NAME)
                .await
                .map_err(ConnectorError::for_batch)?;
            let begin_sql = statements::begin_read_only_sql(
                self.limits.lock.as_millis(),
                server_timeout_ms(self.limits.response),
            );
            let transaction = self
                .begin(&connection, &begin_sql, statements::NO_OP_SQL)
                .await?;
            let listed = transaction
                .expansion
                .as_ref()
                .map_or(&self.rules, |e| &e.rules);
            let layout = ParameterLayout::new(&transaction.rules);
            let parameters = BatchParameters::new(&layout, &batch);
            let client = &connection.session.client;
            let mut counts = Vec::new();
            for (index, (rule, resolved)) in listed.iter().zip(&transaction.rules).enumerate() {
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
        };
        count.map_err(|error: ConnectorError| error.failure).boxed()
    }

    fn read_foreign_keys(&self) -> BoxFuture<'_, Result<ForeignKeys, TargetError>> {
        let read = async move {
            let connection = self
                .connect(APPLICATION_NAME)
                .await
                .map_err(ConnectorError::for_batch)?;
            let expansion = self.expand_patterns(&connection).await?;
            let listed = expansion.as_ref().map_or(&self.rules, |e| &e.rules);
            Ok(ForeignKeys {
                keys: self.descendant_keys(&connection, listed).await?,
                default_schema: DEFAULT_SCHEMA.to_owned(),
            })
        };
        read.map_err(|error: ConnectorError| error.failure).boxed()
    }
}
