//! Selects the erasure rules that a restore can safely run again. After restoring a backup,
//! Domicile replays later erasures from the erasure journal, whose entries hold the data subjects'
//! identifiers and the rules that selected their rows.
//!
//! A rule is unsafe if it contradicts the database's primary and foreign keys. For example, it
//! compares `addresses.id` with a customer ID, and so finds address 12 instead of the address of
//! customer 12. An earlier release accepted such rules, so the journal can still hold them.
//!
//! Unsafe rules are skipped. Running one would erase other data subjects' rows again, and failing
//! on it would make the backup impossible to restore.

use tokio_postgres::types::Type;

use super::catalog::{self, Catalog, KeyConstraint, split_tables};
use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::statements::quote_ident;
use super::{PostgreSqlConnector, table_joins};
use crate::joins;
use domicile_api::rights_targets::TableErasure;
use domicile_shared::target_error::TargetError;

/// A target's rules, divided by whether they are safe to run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayableRules {
    /// The rules to replay.
    pub rules: Vec<TableErasure>,
    /// The table of each skipped rule, with the reason.
    pub skipped: Vec<(String, String)>,
}

impl PostgreSqlConnector {
    /// Lets a `parentKey` count as unique if its values are, because a backup can be older than its index.
    pub(super) async fn mark_distinct_parent_keys(
        &self,
        connection: &TargetConnection,
        rules: &[TableErasure],
        catalog: &mut Catalog,
    ) -> Result<(), ConnectorError> {
        for rule in rules {
            let Some((table, key)) = rule.parent_column() else {
                continue;
            };
            let columns = Vec::from_iter(rule.key_scope.iter().chain([key]).cloned());
            let quoted = Vec::from_iter(columns.iter().map(|name| quote_ident(name))).join(", ");
            let name = catalog::split_table_name(table);
            let index = rules
                .iter()
                .position(|rule| catalog::split_table_name(&rule.table) == name);
            if let Some(column) = index
                .and_then(|index| catalog.tables.get_mut(&index)?.columns.get_mut(key))
                .filter(|column| !joins::is_unique_parent_key(rule, &column.unique_keys))
            {
                let sql = format!(
                    "SELECT FROM {}.{} WHERE ({quoted}) IS NOT NULL GROUP BY {quoted} HAVING pg_catalog.count(*) OPERATOR(pg_catalog.>) 1 LIMIT 1",
                    quote_ident(&name.0),
                    quote_ident(&name.1)
                );
                let duplicates = self
                    .await_query(
                        connection.session.client.query(&sql, &[]),
                        "check a parentKey",
                    )
                    .await?;
                column
                    .unique_keys
                    .extend(duplicates.is_empty().then_some(columns));
            }
        }
        Ok(())
    }

    /// Returns the rules that are safe to replay: all except those that contradict the database's
    /// keys, and those that depend on such a rule.
    ///
    /// Fails if the catalog cannot be read. Rules that are invalid for another reason are returned,
    /// and fail when they run.
    pub async fn replayable_rules(&self) -> Result<ReplayableRules, TargetError> {
        let connection = self.connect("domicile-restore").await?;
        let action = "read the definitions of the restored tables";
        let (schemas, tables) = split_tables(&self.rules);
        let names: [Parameter<'_>; 2] = [(&schemas, Type::TEXT_ARRAY), (&tables, Type::TEXT_ARRAY)];
        let read = async {
            let tables = self
                .await_query(connection.query(catalog::TABLES_SQL, &names), action)
                .await?;
            let tables = Catalog::from_rows(&tables, &[])
                .map_err(|e| ConnectorError::from_postgres(&e, action))?;
            Ok::<_, ConnectorError>((
                tables.tables,
                self.descendant_keys(&connection, &self.rules).await?,
            ))
        };
        let (tables, keys) = read.await.map_err(|error| error.failure)?;
        let oids = (0..self.rules.len()).map(|index| tables.get(&index).map_or(0, |t| t.oid));
        Ok(without_contradictions(
            self.rules.clone(),
            oids.collect(),
            &keys,
        ))
    }
}

/// Removes the rules that contradict `keys`. If that leaves a table without a rule, also removes
/// the rules that join to that table. `oids` holds the table OID of each rule.
fn without_contradictions(
    mut rules: Vec<TableErasure>,
    mut oids: Vec<u32>,
    keys: &[KeyConstraint],
) -> ReplayableRules {
    let mut skipped = Vec::new();
    loop {
        let graph = table_joins::build_graph(&rules, oids.iter().copied(), keys);
        let Err(mut error) = joins::resolve(&graph) else {
            break;
        };
        if error.contradicting_rules.is_empty() && !skipped.is_empty() {
            let is_orphaned = |rule: &TableErasure| {
                rule.joined_tables()
                    .any(|t| graph.table_by_name(t).is_none())
            };
            error
                .contradicting_rules
                .extend(rules.iter().position(is_orphaned));
            error.message = "the rule depends on another rule that was skipped".to_owned();
        }
        if error.contradicting_rules.is_empty() {
            break;
        }
        error.contradicting_rules.sort_unstable();
        error.contradicting_rules.dedup();
        for index in error.contradicting_rules.into_iter().rev() {
            oids.remove(index);
            skipped.push((rules.remove(index).table, error.message.clone()));
        }
    }
    ReplayableRules { rules, skipped }
}
