//! Reads the MySQL tables that foreign keys link to the tables in the erasure rules. A table is
//! "listed" if a rule names it.
//!
//! The connector needs the linked tables to resolve joins, to export rows that a cascade would
//! delete, and to warn of personal data that no rule covers (the coverage scan).
//!
//! `information_schema` shows only the tables on which the user has a privilege. `GRANT REFERENCES`
//! on the database makes all foreign keys visible without granting access to any row.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mysql_async::Value;

use super::catalog::{
    Catalog, DELETE_RULES_SQL, FOREIGN_KEYS_SQL, ForeignKeyRows, QualifiedName, text_at,
};
use super::connection::MySqlConnection;
use super::rules::{ResolvedRule, cascade_rule, has_exact_key, qualified_name, rule_graph};
use super::{MySqlConnector, quote_identifier, quote_table_name};
use crate::bisection::ConnectorError;
use crate::cascade_export::{self, CascadeExport};
use crate::coverage;
use crate::rule_graph::{ReadAccess, RuleGraph};
use domicile_requests::model::{Finding, Severity};

/// How long erasures reuse the foreign keys of unlisted tables. MariaDB opens every table of a
/// database to list them.
pub(super) const FOREIGN_KEYS_MAX_AGE: Duration = Duration::from_secs(60);

impl MySqlConnector {
    /// Returns the databases of the listed tables, or the default one before there are any rules.
    pub(super) fn databases(&self, default: &str) -> BTreeSet<String> {
        if self.rules.is_empty() {
            return [default.to_owned()].into();
        }
        self.rules
            .iter()
            .map(|rule| qualified_name(&rule.table, default).0)
            .collect()
    }

    /// Returns the foreign keys of all tables in those databases, read at most `max_age` ago.
    pub(super) async fn foreign_keys(
        &self,
        connection: &mut MySqlConnection,
        max_age: Duration,
    ) -> Result<Arc<ForeignKeyRows>, ConnectorError> {
        let mut cached = self.foreign_keys.lock().await;
        if let Some((_, rows)) = cached.as_ref().filter(|(at, _)| at.elapsed() < max_age) {
            return Ok(Arc::clone(rows));
        }
        let (read_at, mut rows) = (Instant::now(), ForeignKeyRows::default());
        for database in self.databases(&connection.database) {
            let parameters = vec![Value::from(database)];
            rows.columns.extend(
                connection
                    .catalog_rows(FOREIGN_KEYS_SQL, parameters.clone())
                    .await?,
            );
            rows.delete_rules.extend(
                connection
                    .catalog_rows(DELETE_RULES_SQL, parameters)
                    .await?,
            );
        }
        let rows = Arc::new(rows);
        *cached = Some((read_at, Arc::clone(&rows)));
        Ok(rows)
    }

    /// Returns the `GRANT` statement to run if some tables of the listed databases may be invisible
    /// to the user.
    pub(super) async fn missing_catalog_grant(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<Option<String>, ConnectorError> {
        let grants = connection.catalog_rows("SHOW GRANTS", Vec::new()).await?;
        let grants: Vec<String> = grants.iter().map(|row| text_at(row, 0)).collect();
        let mut databases = self.databases(&connection.database).into_iter();
        let hidden = databases.find(|database| {
            !grants
                .iter()
                .any(|grant| grant_shows_all_keys(grant, database))
        });
        Ok(hidden.map(|database| format!("GRANT REFERENCES ON {}.*", quote_identifier(&database))))
    }

    /// Returns whether a trigger can be invisible to the user. MariaDB hides only its body.
    pub(super) async fn hides_triggers(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<bool, ConnectorError> {
        let version = connection
            .catalog_rows("SELECT VERSION()", Vec::new())
            .await?;
        let grants = connection.catalog_rows("SHOW GRANTS", Vec::new()).await?;
        let is_granted = |database: String| {
            grants
                .iter()
                .any(|row| grants_any(&text_at(row, 0), &database, &["TRIGGER"]))
        };
        Ok(!version
            .iter()
            .any(|row| text_at(row, 0).contains("MariaDB"))
            && !self
                .databases(&connection.database)
                .into_iter()
                .all(is_granted))
    }

    /// Extends the rules and the catalog with the tables that a deletion would reach by `ON DELETE
    /// CASCADE`. `rules` and `catalog` must be freshly resolved. The tables that `extra_tables`
    /// returns are added to the catalog only.
    pub(super) async fn add_cascades(
        &self,
        connection: &mut MySqlConnection,
        mut rules: Vec<ResolvedRule>,
        mut catalog: Catalog,
        extra_tables: impl Fn(&RuleGraph<'_>) -> BTreeSet<u32>,
    ) -> Result<(Vec<ResolvedRule>, Catalog, CascadeExport), ConnectorError> {
        let database = connection.database.clone();
        let (cascading, others): (Vec<QualifiedName>, Vec<QualifiedName>) = {
            let graph = rule_graph(&self.rules, &catalog, &database);
            let qualify = |table| qualified_name(graph.table_name(table), &database);
            let cascading = graph.cascades().into_iter().map(|key| qualify(key.child));
            (
                cascading.collect(),
                extra_tables(&graph).into_iter().map(qualify).collect(),
            )
        };
        let tables = [cascading.as_slice(), &others].concat();
        if tables
            .iter()
            .any(|table| !catalog.tables.contains_key(table))
        {
            (rules, catalog) = self
                .resolve_with_catalog(connection, FOREIGN_KEYS_MAX_AGE, tables)
                .await?;
        }
        for table in BTreeSet::from_iter(cascading) {
            let select = format!(
                "SELECT * FROM {}.{} LIMIT 0",
                quote_identifier(&table.0),
                quote_identifier(&table.1)
            );
            // Without a primary key, a row that two rules find would be exported twice.
            if !catalog.tables.get(&table).is_some_and(has_exact_key)
                || !can_execute(connection, &select).await?
            {
                let keys = catalog.keys.iter_mut();
                for key in keys.filter(|key| qualified_name(&key.table_name, &database) == table) {
                    key.access = ReadAccess::KeyColumns;
                }
            }
        }
        let export =
            cascade_export::plan_cascade_export(&rule_graph(&self.rules, &catalog, &database));
        for cascade in &export.rules {
            rules.push(
                cascade_rule(cascade, &catalog, &database).map_err(ConnectorError::for_batch)?,
            );
        }
        Ok((rules, catalog, export))
    }

    /// Returns the findings about unlisted tables.
    pub(super) async fn coverage_findings(
        &self,
        connection: &mut MySqlConnection,
        rules: Vec<ResolvedRule>,
        catalog: Catalog,
    ) -> Result<Vec<Finding>, ConnectorError> {
        let (rules, catalog, _) = self
            .add_cascades(connection, rules, catalog, coverage::unlisted_parents)
            .await?;
        let columns = catalog.tables.values().map(|table| {
            let names = BTreeSet::from_iter(table.columns.keys().cloned());
            (table.id, Vec::from_iter(names))
        });
        let mut findings = {
            let graph = rule_graph(&self.rules, &catalog, &connection.database);
            let mut findings = coverage::findings(&graph, &columns.collect());
            coverage::merge_omissions(&mut findings, coverage::restricting_key_findings(&graph));
            findings
        };
        for referrer in rules.iter().flat_map(|rule| &rule.exclusions.referrers) {
            let columns: Vec<String> = referrer
                .column_pairs
                .iter()
                .map(|(_, column)| quote_identifier(column))
                .collect();
            let (columns, table) = (columns.join(", "), quote_table_name(&referrer.name));
            if !can_execute(
                connection,
                &format!("SELECT {columns} FROM {table} LIMIT 0"),
            )
            .await?
            {
                let detail = format!(
                    "failed to check whether rows are shared, because the database user cannot read the referencing table {table}: GRANT \
                     SELECT ({columns}) ON {table}"
                );
                findings.push(Finding::new(Severity::Blocking, detail));
            }
        }
        if let Some(grant) = self.missing_catalog_grant(connection).await? {
            let detail = format!(
                "the coverage scan and exports miss any table whose foreign keys the database user cannot see: {grant}"
            );
            findings.push(Finding::new(Severity::Advice, detail));
        }
        Ok(findings)
    }
}

/// Returns whether the server accepts a statement. Only a broken connection is an error.
async fn can_execute(connection: &mut MySqlConnection, sql: &str) -> Result<bool, ConnectorError> {
    match connection.execute(sql, "check a privilege").await {
        Ok(()) => Ok(true),
        Err(error) if error.connection_broken => Err(error),
        Err(_) => Ok(false),
    }
}

/// Returns whether a line of `SHOW GRANTS` makes the foreign keys of all tables of a database
/// visible. MariaDB hides a key's delete rule from a user who has only SELECT.
fn grant_shows_all_keys(grant: &str, database: &str) -> bool {
    grants_any(
        grant,
        database,
        &["REFERENCES", "INSERT", "UPDATE", "DELETE"],
    )
}

fn grants_any(grant: &str, database: &str, sufficient: &[&str]) -> bool {
    let Some((privileges, object)) = grant
        .strip_prefix("GRANT ")
        .and_then(|g| g.split_once(" ON "))
    else {
        return false;
    };
    // A backslash escapes the wildcards `_` and `%` in a database's name.
    let object = object.replace('\\', "");
    let covers = object.starts_with("*.* ")
        || object.starts_with(&format!("{}.* ", quote_identifier(database)));

    covers
        && privileges
            .split(", ")
            .any(|privilege| privilege == "ALL PRIVILEGES" || sufficient.contains(&privilege))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_database_wide_grant_shows_all_foreign_keys() {
        for (grant, expected) in [
            ("GRANT REFERENCES ON `my\\_shop`.* TO `w`@`%`", true),
            ("GRANT SELECT, DELETE ON `my_shop`.* TO `w`@`%`", true),
            ("GRANT ALL PRIVILEGES ON *.* TO `w`@`%`", true),
            ("GRANT USAGE ON *.* TO `w`@`%`", false),
            ("GRANT SELECT ON `my_shop`.* TO `w`@`%`", false),
            ("GRANT REFERENCES ON `my_shop`.`orders` TO `w`@`%`", false),
            ("GRANT REFERENCES ON `other`.* TO `w`@`%`", false),
            ("GRANT `eraser` TO `w`@`%`", false),
        ] {
            assert_eq!(grant_shows_all_keys(grant, "my_shop"), expected, "{grant}");
        }
    }
}
