//! Looks up the accounts of data subjects (`spec.resolve`) on the PostgreSQL primary, with the same
//! comparisons as an erasure.

use futures::join;
use tokio_postgres::types::Type;

use super::catalog::{self, Catalog, split_tables};
use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::parameters::BatchParameters;
use super::queries::{ParameterLayout, account_lookup_sql};
use super::rules::{ResolvedRule, refused_error, resolve_rules};
use super::{PostgreSqlConnector, server_timeout_ms, statements};
use crate::bisection::BatchItem;
use crate::connector::{Subject, SubjectResults};
use crate::resolution::{AccountMatches, lookup_rules};
use domicile_api::rights_targets::Resolution;
use domicile_ledger::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

const ACTION: &str = "look up accounts for spec.resolve";

impl PostgreSqlConnector {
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
            let (connection, reused) = acquired.map_err(|error| error.failure)?;
            let result = Box::pin(self.query_accounts(&connection, &batch, &mut matches)).await;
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
        connection: &TargetConnection,
        batch: &[BatchItem<'_>],
        matches: &mut AccountMatches<'_>,
    ) -> Result<(), ConnectorError> {
        let rule = self.begin_lookup(connection, matches.resolution).await?;
        let layout = ParameterLayout::new(std::slice::from_ref(&rule));
        let sql = account_lookup_sql(&rule, &layout, matches.resolution.yields.values());
        let parameters = BatchParameters::new(&layout, batch);
        let client = &connection.session.client;
        let query = async {
            for row in client.query_typed(&sql, &parameters.parameters()).await? {
                let position = usize::try_from(row.try_get::<_, i32>(0)?).ok();
                if let Some(subject) = position.and_then(|position| batch.get(position)) {
                    matches.add(subject, row.try_get::<_, Vec<Option<String>>>(1)?);
                }
            }
            client.batch_execute("COMMIT").await
        };
        self.await_query(query, ACTION).await
    }

    /// Starts a read-only transaction, and resolves the lookup against the catalog.
    async fn begin_lookup(
        &self,
        connection: &TargetConnection,
        resolution: &Resolution,
    ) -> Result<ResolvedRule, ConnectorError> {
        let rules = lookup_rules(resolution);
        let (schemas, tables) = split_tables(&rules);
        let columns = Vec::from_iter(resolution.columns.keys().chain(resolution.yields.values()));
        let params: [Parameter<'_>; 3] = [
            (&schemas, Type::TEXT_ARRAY),
            (&tables, Type::TEXT_ARRAY),
            (&columns, Type::TEXT_ARRAY),
        ];
        let begin_sql = statements::begin_read_only_sql(
            self.limits.lock.as_millis(),
            server_timeout_ms(self.limits.response),
        );
        let queries = Box::pin(async {
            let (begun, is_standby, tables, columns) = join!(
                connection.session.client.batch_execute(&begin_sql),
                connection.query_one(statements::IS_STANDBY_SQL, &[]),
                connection.query(catalog::TABLES_SQL, &params[..2]),
                connection.query(catalog::COLUMNS_SQL, &params),
            );
            begun?;
            Ok((
                is_standby?.try_get::<_, String>(0)? != "false",
                Catalog::from_rows(&tables?, &columns?)?,
            ))
        });
        let (is_standby, mut catalog) = self.await_query(queries, ACTION).await?;
        // A standby or a materialized view may still show the previous owner of an address.
        if is_standby {
            let message = format!(
                "failed to {ACTION}: the server is a standby; the target must lead to the primary"
            );
            let error =
                ConnectorError::for_batch(TargetError::new(FailureReason::Unreachable, message));
            return Err(ConnectorError {
                connection_broken: true,
                ..error
            });
        }
        for table in catalog.tables.values_mut() {
            // The lookup does not need this privilege.
            table.may_delete = true;
        }
        let rules = resolve_rules(&rules, &catalog).map_err(ConnectorError::for_batch)?;
        let rule = rules
            .into_iter()
            .next()
            .filter(|rule| !rule.is_materialized_view);
        rule.ok_or_else(|| {
            let message = "spec.resolve.table is a materialized view, which may be stale: name its base table";
            ConnectorError::for_batch(refused_error(message.to_owned()))
        })
    }
}
