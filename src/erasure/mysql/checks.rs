//! The configuration check of the MySQL connector: tests the erasure rules (which tables and
//! columns hold a data subject's rows) against the table definitions, and inspects the binary log
//! settings. Changes nothing.
//!
//! The check returns findings, each a blocking problem, an omission (personal data that may escape
//! erasure) or advice.

use std::collections::BTreeSet;

use mysql_async::{Row, Value};

use super::catalog::{Catalog, QualifiedName};
use super::connection::MySqlConnection;
use super::rules::{ResolvedRule, qualified_name};
use super::{MySqlConnector, quote_identifier};
use crate::cascading_deletes::multi_party_warnings;
use crate::connector::rule_error_to_finding;
use crate::polymorphic_columns::{discriminator_column, missing_filter_finding};
use domicile_api::rights_targets::TableErasure;
use domicile_requests::model::{Finding, Severity};
use domicile_requests::residue::{ResidueBound, ResiduePlace};
use domicile_shared::target_error::TargetError;

/// The number of rows in which to look for an email address.
const SAMPLE_ROWS: u32 = 1000;

impl MySqlConnector {
    /// Returns the findings for all rules and for the server.
    pub(super) async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let program_name = "domicile-rights-checker";
        let mut connection = MySqlConnection::open(&self.login, &self.limits, program_name).await?;
        let variables = connection.server_variables().await.map_err(|f| f.failure)?;
        let mut findings = Vec::new();
        // Refresh the foreign key cache. Later erasures reuse what this check reads.
        *self.foreign_keys.lock().await = None;
        match self
            .load_rules(&mut connection)
            .await
            .map_err(|f| f.failure)
        {
            Ok((rules, catalog)) => {
                findings.extend(self.check_overmatching(&catalog, &connection.database));
                let coverage =
                    Box::pin(self.coverage_findings(&mut connection, rules.clone(), catalog)).await;
                findings.extend(coverage.map_err(|error| error.failure)?);
                findings.extend(rules.iter().filter_map(check_index));
                for rule in &rules {
                    findings.extend(self.check_address_index(&mut connection, rule).await?);
                }
                findings.extend(check_regexp_support(&mut connection, &rules).await?);
                findings.extend(self.check_cascade_conflicts(&mut connection).await?);
            }
            Err(failure) => findings.push(rule_error_to_finding(failure)?),
        }
        let binlog = connection
            .binlog_retention(&variables)
            .await
            .map_err(|f| f.failure)?;
        findings.extend(binlog.omission());
        findings.extend(
            binlog
                .advice()
                .map(|message| Finding::new(Severity::Advice, message)),
        );
        if self.residue.is_none() {
            findings.push(Finding::new(
                Severity::Advice,
                "deleted rows remain in the server's files and backups for some time. Set residueDays to the number of days that \
                     they remain. Without residueDays, letters give no date",
            ));
        }
        findings.dedup();
        Ok(findings)
    }

    /// Reads how long the binary logs keep erased rows, if the server writes any.
    pub(super) async fn read_binlog_bound(&self) -> Result<Vec<ResidueBound>, TargetError> {
        let program_name = "domicile-rights-checker";
        let mut connection = MySqlConnection::open(&self.login, &self.limits, program_name).await?;
        let variables = connection.server_variables().await.map_err(|f| f.failure)?;
        let binlog = connection.binlog_retention(&variables).await;
        let binlog = binlog.map_err(|f| f.failure)?;
        // `residueDays` implies that logs without an expiry are purged by other means.
        let declared_days = self.residue.map(|residue| residue.days);
        let days = binlog.residue_days().or(declared_days);
        let bound = binlog.description().map(|description| {
            let cause = format!("{description}; shorten the expiry of the binary logs and run FLUSH BINARY LOGS daily, or wait");
            ResidueBound::in_days(ResiduePlace::Logs, days, cause)
        });
        Ok(Vec::from_iter(bound))
    }

    /// Reports rules that could erase rows that do not belong to the data subject.
    fn check_overmatching(&self, catalog: &Catalog, database: &str) -> Vec<Finding> {
        let mut findings = Vec::new();
        for rule in &self.rules {
            let Some(table) = catalog.tables.get(&qualified_name(&rule.table, database)) else {
                continue;
            };
            // A foreign key column holds the IDs of one table only, so it cannot be polymorphic.
            let table_keys = catalog.keys.iter().filter(|key| key.table == table.id);
            let foreign_keys = table_keys.filter(|key| key.refers_to.is_some());
            let foreign_keys: BTreeSet<&String> =
                foreign_keys.flat_map(|key| &key.columns).collect();
            let match_columns = rule
                .columns
                .keys()
                .chain(rule.follow.keys())
                .chain(&rule.key_scope);
            for column in match_columns.filter(|column| !foreign_keys.contains(column)) {
                let mut names: Vec<&str> = table.columns.keys().map(String::as_str).collect();
                names.sort_unstable();
                if let Some(type_column) = discriminator_column(column, names)
                    && !rule.only.contains_key(type_column)
                    && !rule.columns.contains_key(type_column)
                {
                    findings.push(missing_filter_finding(&rule.table, column, type_column));
                }
            }
        }
        let advice = multi_party_warnings(&self.rules).into_iter();
        findings.extend(advice.map(|message| Finding::new(Severity::Advice, message)));
        findings
    }

    /// Reports a rule whose only indexed column holds email addresses, in a collation with which the index
    /// cannot find them in any letter case.
    async fn check_address_index(
        &self,
        connection: &mut MySqlConnection,
        rule: &ResolvedRule,
    ) -> Result<Option<Finding>, TargetError> {
        let columns = rule.columns.iter();
        let mut indexed = columns.filter(|c| c.indexed && c.matcher.is_indexable());
        let (Some(column), None) = (indexed.next(), indexed.next()) else {
            return Ok(None);
        };
        if rule.embedded_key.is_some() || !column.matcher.scans_for_addresses() {
            return Ok(None);
        }
        let sql = format!(
            "SELECT 1 FROM (SELECT {} AS v FROM {} LIMIT {SAMPLE_ROWS}) AS s WHERE v LIKE '_%@_%._%' LIMIT 1",
            quote_identifier(&column.name),
            rule.quoted_table
        );
        let mut has_addresses = false;
        let on_row = |_: Row| {
            has_addresses = true;
            true
        };
        let (timeout, action) = (self.query_timeout(), "check for missing indexes");
        let query = connection.for_each_row(&sql, Vec::new(), timeout, action, on_row);
        query.await.map_err(|error| error.failure)?;
        Ok(has_addresses.then(|| {
            let message = format!(
                "each search for an email address scans all of {}, because the collation of {} is case-sensitive: change it to \
                 one that is not, such as utf8mb4_general_ci",
                rule.name, column.name
            );
            Finding::new(Severity::Advice, message)
        }))
    }

    /// Reports tables whose rows the rules keep, but that `ON DELETE CASCADE` deletes together with
    /// their parents.
    async fn check_cascade_conflicts(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<Vec<Finding>, TargetError> {
        let database = connection.database.clone();
        let qualify = |rule: &TableErasure| qualified_name(&rule.table, &database);
        let (clearing_rules, deleting_rules): (Vec<_>, Vec<_>) = self
            .rules
            .iter()
            .partition(|rule| !rule.clear_columns.is_empty());
        let deleted_tables: BTreeSet<QualifiedName> =
            deleting_rules.into_iter().map(qualify).collect();
        let kept_tables: BTreeSet<QualifiedName> =
            clearing_rules.into_iter().map(qualify).collect();
        let mut findings = Vec::new();
        for (schema, table) in kept_tables.difference(&deleted_tables) {
            let parameters = vec![Value::from(schema), Value::from(table)];
            let mut keys: Vec<(String, QualifiedName)> = Vec::new();
            let on_row = |row: Row| {
                let (key, schema, table) = mysql_async::from_row(row);
                keys.push((key, (schema, table)));
                true
            };
            let (timeout, action) = (self.query_timeout(), "read the foreign keys");
            let query =
                connection.for_each_row(CASCADING_KEYS_SQL, parameters, timeout, action, on_row);
            query.await.map_err(|error| error.failure)?;
            for (key, parent) in keys
                .into_iter()
                .filter(|(_, parent)| deleted_tables.contains(parent))
            {
                let parent = parent.1;
                let message = format!(
                    "the rules keep the rows of {table} and only clear columns, but these rows are deleted with those of {parent}, \
                     because foreign key {key} is ON DELETE CASCADE. If the rows must be kept, change the foreign key to ON DELETE SET \
                     NULL"
                );
                findings.push(Finding::new(Severity::Advice, message));
            }
        }
        Ok(findings)
    }
}

const CASCADING_KEYS_SQL: &str = "SELECT CONSTRAINT_NAME, UNIQUE_CONSTRAINT_SCHEMA, REFERENCED_TABLE_NAME \
     FROM information_schema.REFERENTIAL_CONSTRAINTS WHERE CONSTRAINT_SCHEMA = ? AND TABLE_NAME = ? AND DELETE_RULE = 'CASCADE'";

/// Reports a comparison mode that needs `REGEXP_REPLACE`, if the server lacks that function.
async fn check_regexp_support(
    connection: &mut MySqlConnection,
    rules: &[ResolvedRule],
) -> Result<Option<Finding>, TargetError> {
    let mut columns = rules.iter().flat_map(|rule| &rule.columns);
    if !columns.any(|column| column.matcher.needs_regexp()) {
        return Ok(None);
    }
    let query = connection.execute(
        "SELECT REGEXP_REPLACE('', 'a', '')",
        "check for REGEXP_REPLACE support",
    );
    match query.await {
        Err(error) if error.connection_broken => Err(error.failure),
        Err(_) => {
            let message = "the server cannot normalize phone numbers for comparison, which requires REGEXP_REPLACE (MySQL 8.0 or later): \
                         store the numbers in one format, and remove the column from `compare`";
            Ok(Some(Finding::new(Severity::Blocking, message)))
        }
        Ok(()) => Ok(None),
    }
}

/// Reports a rule for which every batch scans the whole table.
fn check_index(rule: &ResolvedRule) -> Option<Finding> {
    let can_use_index =
        |column: &super::rules::IdentifierColumn| column.indexed && column.matcher.is_indexable();
    if rule.columns.is_empty()
        || rule.embedded_key.is_some()
        || !rule.joins.is_empty()
        || rule.columns.iter().any(can_use_index)
    {
        return None;
    }
    let columns: Vec<&str> = rule.columns.iter().map(|c| c.name.as_str()).collect();
    let columns = columns.join(", ");
    let indexable = rule.columns.iter().any(|c| c.matcher.is_indexable());
    let message = if indexable {
        format!(
            "each erasure scans all of {}, because no index begins with {columns}: create one",
            rule.name
        )
    } else {
        format!(
            "each erasure scans all of {}, because no index can support the `compare` setting for {columns}: store the values in one \
             format, and remove the column from `compare`",
            rule.name
        )
    };
    Some(Finding::new(Severity::Advice, message))
}
