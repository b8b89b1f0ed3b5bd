//! Reads the definitions of all application tables, which requires no privileges on them.

use super::catalog::DEFAULT_SCHEMA;
use super::connection::TargetConnection;
use super::coverage_scan::ALL_TABLES_SQL;
use super::error::ConnectorError;
use super::{PostgreSqlConnector, TransactionContext, server_timeout_ms, statements};
use crate::retention::ForeignKeys;
use crate::schema::{Schema, Table};
use domicile_api::rights_targets::{RetainRule, TableErasure};
use domicile_api::{schema_pattern, table_name};
use domicile_shared::target_error::TargetError;

const ACTION: &str = "read the table definitions";
const APPLICATION_NAME: &str = "domicile-discovery";

impl From<Schema> for ForeignKeys {
    fn from(schema: Schema) -> Self {
        Self {
            keys: schema.keys,
            default_schema: DEFAULT_SCHEMA.to_owned(),
        }
    }
}

impl PostgreSqlConnector {
    /// Reads all tables and keys from one snapshot of the catalog.
    pub(super) async fn read_all_tables(&self) -> Result<Schema, TargetError> {
        let connection = Box::pin(self.connect(APPLICATION_NAME)).await?;
        Box::pin(self.query_schema(&connection))
            .await
            .map_err(|error| error.failure)
    }

    /// Returns a connector whose rules select the retained rows. It must never erase.
    pub(super) fn retention_reader(&self, retain: &[RetainRule]) -> Self {
        let rules = Vec::from_iter(retain.iter().map(RetainRule::to_table_rule));
        Self::from_rules(self.source.clone(), &rules, self.limits).for_reading()
    }

    /// Finds the tables and columns of the `retain` rules, if there are any, in a transaction of
    /// its own.
    pub(super) async fn resolve_retain_rules(
        &self,
        connection: &TargetConnection,
        retain: &[RetainRule],
    ) -> Result<Option<TransactionContext>, ConnectorError> {
        if retain.is_empty() {
            return Ok(None);
        }
        let (reader, client) = (self.retention_reader(retain), &connection.session.client);
        let begin_sql = "BEGIN READ ONLY; SET LOCAL search_path = pg_catalog, pg_temp";
        let context = reader
            .begin(connection, begin_sql, statements::NO_OP_SQL)
            .await?;
        self.await_query(client.batch_execute("COMMIT"), ACTION)
            .await?;
        Ok(Some(context))
    }

    pub(super) async fn query_schema(
        &self,
        connection: &TargetConnection,
    ) -> Result<Schema, ConnectorError> {
        let client = &connection.session.client;
        // Right after a migration, stale statistics would make the planner rescan whole catalogs.
        let begin_sql = format!(
            "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL search_path = pg_catalog, pg_temp; \
             SET LOCAL enable_seqscan = off; SET LOCAL statement_timeout = {}; {}",
            server_timeout_ms(self.limits.response),
            *domicile_shared::postgres::pinned::TRANSACTION_SQL
        );
        self.await_query(client.batch_execute(&begin_sql), ACTION)
            .await?;
        let mut tables: Vec<Table> = self.query_catalog(connection, ALL_TABLES_SQL, &[]).await?;
        let mut listed = Vec::new();
        for table in &mut tables {
            table.name = table_name::join("", "", &table.bare_name);
            if table.schema != DEFAULT_SCHEMA {
                table.name = schema_pattern::qualify(&table.schema, &table.name);
            }
            listed.push(TableErasure {
                table: table.name.clone(),
                ..TableErasure::default()
            });
        }
        let keys = self.read_keys(connection, &listed, false).await?;
        self.await_query(client.batch_execute("COMMIT"), ACTION)
            .await?;
        let mut schema = Schema {
            tables,
            keys,
            default_schema: DEFAULT_SCHEMA.to_owned(),
            is_mysql: false,
            missing_grant: None,
            hides_triggers: false,
            server_id: None,
        };
        schema.sort_tables();
        Ok(schema)
    }
}
