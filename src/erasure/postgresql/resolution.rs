//! Looks up the accounts of data subjects (`spec.resolve`) on the PostgreSQL primary, with the same
//! comparisons as an erasure.

use super::connection::TargetConnection;
use super::error::ConnectorError;
use super::parameters::BatchParameters;
use super::queries::{ParameterLayout, account_lookup_sql};
use super::rules::{ResolvedRule, readable_column, refused_error, resolve_rules};
use super::{PostgreSqlConnector, begin_and_read_catalog, statements};
use crate::connector::{Subject, SubjectResults};
use crate::resolution::{AccountMatches, lookup_rules};
use domicile_api::rights_targets::Resolution;
use domicile_requests::model::Identifiers;
use domicile_shared::target_error::{FailureReason, TargetError};

const ACTION: &str = "look up accounts";

impl PostgreSqlConnector {
    pub(super) async fn find_accounts(
        &self,
        resolution: &Resolution,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Vec<Identifiers>>, TargetError> {
        self.with_connection(
            &self.probe_connection,
            "domicile-rights-resolver",
            |connection| async move {
                let result = self.query_accounts(&connection, resolution, subjects).await;
                (result, connection)
            },
        )
        .await
        .map_err(|error| error.failure)
    }

    async fn query_accounts(
        &self,
        connection: &TargetConnection,
        resolution: &Resolution,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Vec<Identifiers>>, ConnectorError> {
        let (mut matches, batch) = AccountMatches::new(resolution, subjects);
        let rule = self.begin_lookup(connection, resolution).await?;
        let layout = ParameterLayout::new(std::slice::from_ref(&rule), &batch);
        let columns = resolution
            .yields
            .values()
            .chain(&resolution.display_columns);
        let sql = account_lookup_sql(&rule, &layout, columns);
        let parameters = BatchParameters::new(&layout, &batch);
        let client = &connection.session.client;
        let query = async {
            // A drift check has no privileges on the table.
            if self.is_inspection() && subjects.is_empty() {
                return client.batch_execute("COMMIT").await;
            }
            for row in client.query_typed(&sql, &parameters.parameters()).await? {
                let position = usize::try_from(row.try_get::<_, i32>(0)?).ok();
                if let Some(subject) = position.and_then(|position| batch.get(position)) {
                    matches.add(subject, row.try_get::<_, Vec<Option<String>>>(1)?);
                }
            }
            client.batch_execute("COMMIT").await
        };
        self.await_query(query, ACTION).await?;
        Ok(matches.results)
    }

    /// Starts a read-only transaction, and resolves the lookup against the catalog.
    async fn begin_lookup(
        &self,
        connection: &TargetConnection,
        resolution: &Resolution,
    ) -> Result<ResolvedRule, ConnectorError> {
        let rules = lookup_rules(resolution);
        // The catalog has only the columns that rules name. These may be of any type, so
        // `resolve_rules` must not see them.
        let mut listed = rules.clone();
        for column in &resolution.display_columns {
            listed[0].columns.entry(column.clone()).or_default();
        }
        let begin_sql = self.begin_read_only_sql();
        let queries = Box::pin(async {
            let (row, catalog) =
                begin_and_read_catalog(connection, &begin_sql, statements::IS_STANDBY_SQL, &listed)
                    .await?;
            Ok((row.try_get::<_, String>(0)? != "false", catalog))
        });
        let (is_standby, mut catalog) = self.await_query(queries, ACTION).await?;
        if self.is_inspection() {
            catalog.assume_privileges();
        } else if is_standby {
            // Like a materialized view, a standby may still show the previous owner of an address.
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
        catalog.set_grantor(self.grantor());
        let rules = resolve_rules(&rules, &catalog).map_err(ConnectorError::for_batch)?;
        if let Some(table) = catalog.tables.get(&0) {
            for column in &resolution.display_columns {
                readable_column(&listed[0].table, table, column)
                    .map_err(ConnectorError::for_batch)?;
            }
        }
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
