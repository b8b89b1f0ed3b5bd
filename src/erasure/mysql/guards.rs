//! Reads what [`crate::guards`] and [`crate::row_keys`] need within the
//! transaction of an erasure.

use std::collections::{BTreeMap, BTreeSet};

use mysql_async::{Row, Value};

use super::catalog::Catalog;
use super::columns::ColumnType;
use super::connection::MySqlConnection;
use super::resolution::format_value;
use super::row_query::{
    KeyedRows, SearchCriteria, primary_key_condition, row_key_string, rule_queries,
};
use super::rules::{ResolvedRule, qualified_name, rule_graph};
use super::shared_rows::Locking;
use super::{MAX_BATCH_SIZE, MySqlConnector, quote_identifier};
use crate::bisection::{BatchItem, ConnectorError};
use crate::guards::{ErasureGuards, HeldRows, TargetVersion, check_held_rows, retained_rows_error};
use crate::held_rows::HeldRowsPlan;
use crate::row_keys::{keyed_rules, usable_keys};
use domicile_requests::model::Identifiers;

const ACTION: &str = "check the rows that the erasure must not change";
const MAX_KEYS_PER_QUERY: usize = 512;

/// Selects a fingerprint of the tables, columns and foreign keys in the database that is given three
/// times. A migration can redefine a key under its old name.
const SCHEMA_VERSION_SQL: &str = "SELECT \
    (SELECT SUM(CRC32(table_name) + COALESCE(CRC32(engine), 0)) FROM information_schema.tables WHERE table_schema = ?), \
    (SELECT SUM(CRC32(column_name) + CRC32(column_type) + CRC32(column_key) + CRC32(is_nullable)) \
        FROM information_schema.columns WHERE table_schema = ?), \
    (SELECT SUM(CRC32(constraint_name) + CRC32(referenced_table_name) + CRC32(delete_rule)) \
        FROM information_schema.referential_constraints WHERE constraint_schema = ?)";
/// Selects the triggers that mention a name. A user sees only those that it may drop.
const SUSPECT_TRIGGERS_SQL: &str = "SELECT trigger_name FROM information_schema.triggers WHERE INSTR(action_statement, ?) ORDER BY 1 LIMIT 3";

/// The retained rows before the erasure.
type RetainedRows = Vec<(ResolvedRule, KeyedRows)>;

/// The held rows that were found so far, and those whose children are still to be read.
struct HeldRowSearch<'p> {
    plan: &'p HeldRowsPlan,
    held: HeldRows<String>,
    /// By the index of a key, the values that it refers to.
    pending: BTreeMap<usize, Vec<Vec<Value>>>,
    visited: BTreeSet<(usize, String)>,
}

impl HeldRowSearch<'_> {
    /// Returns what to select of a table's rows: the columns that `keys` refer to, and then those of the
    /// fingerprint, except the primary key.
    fn list_columns(&self, rules: &[ResolvedRule], table: u32, keys: &[usize]) -> Vec<String> {
        let keys = keys.iter().filter_map(|key| self.plan.keys.get(*key));
        let referenced = keys.flat_map(|key| &key.column_pairs).map(|pair| &pair.1);
        let mut columns: Vec<String> = referenced
            .chain(self.plan.key_columns(table))
            .map(|column| format!("t0.{}", quote_identifier(column)))
            .collect();
        let table_rules = rules.iter().filter(|rule| rule.table_id == table);
        let cleared = table_rules.flat_map(|rule| &rule.cleared_columns);
        columns.extend(cleared.map(|c| format!("CRC32(t0.{})", quote_identifier(&c.column))));
        columns
    }

    /// Adds a row that starts with the [columns](Self::list_columns) for `keys`.
    fn add_row(&mut self, table: &str, keys: &[usize], values: &[Value]) {
        let fingerprint = (table.to_owned(), row_key_string(values));
        *self.held.entry(fingerprint).or_default() += 1;
        let mut values = values.iter().cloned();
        for &index in keys {
            let count = self
                .plan
                .keys
                .get(index)
                .map_or(0, |k| k.column_pairs.len());
            let referenced: Vec<Value> = values.by_ref().take(count).collect();
            if self.visited.insert((index, row_key_string(&referenced))) {
                self.pending.entry(index).or_default().push(referenced);
            }
        }
    }
}

impl MySqlConnector {
    pub(super) async fn query_version(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<TargetVersion, ConnectorError> {
        let mut databases = Vec::from_iter(
            self.rules
                .iter()
                .map(|r| qualified_name(&r.table, &connection.database).0),
        );
        databases.sort_unstable();
        databases.dedup();
        let mut fingerprints = Vec::new();
        for database in databases {
            let parameters = vec![Value::from(&database); 3];
            fingerprints.extend(
                connection
                    .catalog_rows(SCHEMA_VERSION_SQL, parameters)
                    .await?
                    .concat(),
            );
        }
        Ok(TargetVersion {
            // No variable of the server survives a failover.
            system: format!("{}/{}", connection.endpoint(), connection.database),
            schema: row_key_string(&fingerprints),
        })
    }

    /// Returns the keys of each subject in the batch of `criteria`.
    pub(super) async fn read_row_keys(
        &self,
        connection: &mut MySqlConnection,
        rules: &[ResolvedRule],
        (batch, criteria): (&[BatchItem<'_>], &SearchCriteria),
        guards: ErasureGuards<'_>,
    ) -> Result<Vec<Identifiers>, ConnectorError> {
        let is_comparable = |kind: &ColumnType| {
            !matches!(
                kind,
                ColumnType::Bytes | ColumnType::Temporal | ColumnType::Other
            )
        };
        let own_key = |rule: &ResolvedRule| {
            let is_usable = !rule.clears_reference
                && rule.primary_key.iter().all(|(_, kind)| is_comparable(kind));
            Vec::from_iter(
                rule.primary_key
                    .iter()
                    .filter(|_| is_usable)
                    .map(|(name, _)| name.clone()),
            )
        };
        let mut keys = vec![Identifiers::default(); batch.len()];
        let primary_keys =
            Vec::from_iter(rules.iter().filter(|_| guards.returns_keys).map(own_key));
        for keyed in keyed_rules(&self.rules, &primary_keys, guards.resolution) {
            let Some((_, kind)) = rules
                .get(keyed.index)
                .and_then(|rule| rule.primary_key.first())
            else {
                continue;
            };
            let indexes = [keyed.index];
            let rows = self.find_keyed_rows(connection, rules, criteria, &indexes, Locking::None);
            for (key, owners) in rows.await?.into_values() {
                let Some(value) = key.first().and_then(|value| format_value(kind, value)) else {
                    continue;
                };
                for owner in owners {
                    if let Some(keys) = keys.get_mut(owner) {
                        keys.add(&keyed.name, &value);
                    }
                }
            }
        }
        Ok(keys.iter().map(usable_keys).collect())
    }

    pub(super) async fn read_retained_rows(
        &self,
        connection: &mut MySqlConnection,
        batch: &[BatchItem<'_>],
    ) -> Result<RetainedRows, ConnectorError> {
        let mut retained = Vec::new();
        if let Some(reader) = &self.retained {
            let (rules, _) = reader.load_rules(connection).await?;
            let criteria = SearchCriteria::new(&rules, batch);
            for (index, rule) in rules.iter().enumerate() {
                let rows = self
                    .find_keyed_rows(connection, &rules, &criteria, &[index], Locking::None)
                    .await?;
                retained.push((rule.clone(), rows));
            }
        }
        Ok(retained)
    }

    /// Fails if the erasure must be rolled back.
    pub(super) async fn check_guards(
        &self,
        connection: &mut MySqlConnection,
        rules: &[ResolvedRule],
        catalog: &Catalog,
        retained: &RetainedRows,
        guards: ErasureGuards<'_>,
    ) -> Result<(), ConnectorError> {
        if guards.scanned.is_some() {
            guards.check_version(&self.query_version(connection).await?)?;
        }
        if !guards.held.is_empty() {
            let database = connection.database.clone();
            let plan = &HeldRowsPlan::new(&rule_graph(&self.rules, catalog, &database));
            // Another session does not see the erasure's changes.
            let read = |mut other: MySqlConnection| async move {
                (
                    self.read_held_rows(&mut other, rules, plan, guards).await,
                    other,
                )
            };
            let committed = self
                .with_connection(&self.probe_connection, "domicile-rights-prober", read)
                .await?;
            if !committed.is_empty() {
                let remaining = self.read_held_rows(connection, rules, plan, guards).await?;
                check_held_rows(&committed, &remaining)?;
            }
        }
        for (rule, rows) in retained {
            let keys = Vec::from_iter(rows.values().map(|(key, _)| key.as_slice()));
            for keys in keys.chunks(MAX_KEYS_PER_QUERY) {
                let (condition, parameters) = primary_key_condition(&rule.primary_key, keys, "");
                let (sql, mut remaining) = (
                    format!("SELECT 1 FROM {} WHERE {condition}", rule.quoted_table),
                    0,
                );
                let on_row = |_: Row| {
                    remaining += 1;
                    true
                };
                connection
                    .for_each_row(&sql, parameters, self.query_timeout(), ACTION, on_row)
                    .await?;
                if remaining < keys.len() {
                    let table = vec![Value::from(qualified_name(&rule.name, "").1)];
                    let names = connection
                        .catalog_rows(SUSPECT_TRIGGERS_SQL, table)
                        .await?
                        .concat();
                    let names = Vec::from_iter(
                        names
                            .iter()
                            .filter_map(|name| ColumnType::Other.canonical_value(name)),
                    );
                    return Err(retained_rows_error(&rule.name, &names));
                }
            }
        }
        Ok(())
    }

    async fn read_held_rows(
        &self,
        connection: &mut MySqlConnection,
        rules: &[ResolvedRule],
        plan: &HeldRowsPlan,
        guards: ErasureGuards<'_>,
    ) -> Result<HeldRows<String>, ConnectorError> {
        let mut search = HeldRowSearch {
            plan,
            held: HeldRows::new(),
            pending: BTreeMap::new(),
            visited: BTreeSet::new(),
        };
        for subjects in guards.held_subjects().chunks(MAX_BATCH_SIZE) {
            let criteria = SearchCriteria::new(rules, subjects);
            for (index, rule) in rules.iter().enumerate() {
                let keys = plan.keys_of_rule(index);
                let mut columns = search.list_columns(rules, rule.table_id, keys);
                columns.extend(rule.key_expressions("t0"));
                for query in rule_queries(rules, &criteria, index) {
                    let (sql, parameters) = query.to_sql(&columns, &[]);
                    let on_row = |row: Row| {
                        let mut values = row.unwrap();
                        if !query.owners(&values.split_off(columns.len())).is_empty() {
                            search.add_row(&rule.name, keys, &values);
                        }
                        true
                    };
                    connection
                        .for_each_row(
                            &format!("SELECT {sql}"),
                            parameters,
                            self.query_timeout(),
                            ACTION,
                            on_row,
                        )
                        .await?;
                }
            }
        }
        while let Some((index, parents)) = search.pending.pop_first() {
            let Some(key) = plan.keys.get(index) else {
                continue;
            };
            let (database, table) = qualified_name(&key.child_name, &connection.database);
            let select = format!(
                "SELECT {} FROM {}.{} AS t0",
                search.list_columns(rules, key.child, &key.next).join(", "),
                quote_identifier(&database),
                quote_identifier(&table)
            );
            // The server converts each value to the type and the collation of its column.
            let columns = Vec::from_iter(
                key.column_pairs
                    .iter()
                    .map(|pair| (pair.0.clone(), ColumnType::Other)),
            );
            let parents = Vec::from_iter(parents.iter().map(Vec::as_slice));
            for parents in parents.chunks(MAX_KEYS_PER_QUERY) {
                let (condition, parameters) = primary_key_condition(&columns, parents, "t0.");
                let sql = format!("{select} WHERE {condition}");
                let on_row = |row: Row| {
                    search.add_row(&key.child_name, &key.next, &row.unwrap());
                    true
                };
                connection
                    .for_each_row(&sql, parameters, self.query_timeout(), ACTION, on_row)
                    .await?;
            }
        }
        Ok(search.held)
    }
}
