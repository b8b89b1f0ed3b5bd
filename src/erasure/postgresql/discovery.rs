//! Reads the definitions of all application tables for [`crate::discovery`], and runs its drift
//! check. Reading them requires no privileges on the tables.

use super::catalog::DEFAULT_SCHEMA;
use super::connection::TargetConnection;
use super::coverage_scan::ALL_TABLES_SQL;
use super::error::ConnectorError;
use super::{PostgreSqlConnector, TransactionContext, server_timeout_ms, statements};
use crate::connector::rule_error_to_finding;
use crate::discovery::drift;
use crate::discovery::schema::{Schema, Table};
use crate::opt_out;
use crate::retention::{ForeignKeys, RetentionRules};
use domicile_api::rights_targets::{OptOutRule, Resolution, RetainRule, TableErasure};
use domicile_api::rights_workflow::AcceptedOmission;
use domicile_api::{schema_pattern, table_name};
use domicile_requests::model::{Finding, Severity};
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
    pub async fn read_schema(&self) -> Result<Schema, TargetError> {
        let connection = Box::pin(self.connect(APPLICATION_NAME)).await?;
        Box::pin(self.query_schema(&connection))
            .await
            .map_err(|error| error.failure)
    }

    /// Returns the findings of the coverage scan and of the drift check, most severe first, without
    /// the omissions that are accepted for `target`.
    pub async fn check_drift(
        &self,
        target: &str,
        retain: &[RetainRule],
        accepted: &[AcceptedOmission],
    ) -> Result<Vec<Finding>, TargetError> {
        let connection = Box::pin(self.connect(APPLICATION_NAME)).await?;
        let expanded = async {
            self.resolve_retain_rules(&connection, retain).await?;
            self.with_expanded_rules(&connection).await
        };
        let expanded = match Box::pin(expanded).await {
            Ok(expanded) => expanded,
            Err(error) if error.connection_broken => return Err(error.failure),
            Err(error) => return Ok(vec![rule_error_to_finding(error.failure)?]),
        };
        let connector = expanded.as_ref().unwrap_or(self);
        let mut findings = Box::pin(connector.check_rules(&connection))
            .await
            .map_err(|error| error.failure)?;
        let schema = Box::pin(self.query_schema(&connection))
            .await
            .map_err(|error| error.failure)?;
        drift::add_omissions(&schema, &connector.rules, &connector.tenants, &mut findings);
        let rules = RetentionRules {
            erase: self.rules.clone(),
            retain: retain.to_vec(),
        };
        rules.revise_findings(&schema.into(), &mut findings);
        findings.retain(|finding| {
            let accepts = |a: &AcceptedOmission| {
                a.target == target && finding.matches_acceptance(&a.omission)
            };
            finding.severity != Severity::Omission || !accepted.iter().any(accepts)
        });
        findings.sort_by_key(|finding| finding.severity);
        Ok(findings)
    }

    /// Returns a blocking finding if the `optOut` rules do not fit the database.
    pub async fn check_opt_out_rules(
        &self,
        rules: &[OptOutRule],
        erase: &[TableErasure],
    ) -> Result<Option<Finding>, TargetError> {
        let mut writer = Self::from_rules(self.source.clone(), &[], self.limits);
        let rules = rules
            .iter()
            .map(|rule| opt_out::inherit_comparisons(rule, erase));
        opt_out::check_rules(&mut writer, rules.collect()).await
    }

    /// Returns a blocking finding if `spec.resolve` does not fit the database.
    pub async fn check_resolution(
        &self,
        resolution: &Resolution,
    ) -> Result<Option<Finding>, TargetError> {
        let connection = Box::pin(self.connect(APPLICATION_NAME)).await?;
        match Box::pin(self.begin_lookup(&connection, resolution)).await {
            Ok(_) => Ok(None),
            Err(error) if error.connection_broken => Err(error.failure),
            Err(mut error) => {
                error.failure.detail.insert_str(0, "resolve: ");
                rule_error_to_finding(error.failure).map(Some)
            }
        }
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
        Ok(Schema { tables, keys })
    }
}
