//! Runs the PostgreSQL coverage scan: a periodic check for personal data that the erasure rules
//! miss, and for rules that will fail. Erasure rules are the configured entries that select a data
//! subject's rows in a table. A "listed" table is one that an erasure rule names.
//!
//! This module queries the catalog as the worker's role, in one read-only transaction with a
//! timeout. The child modules are:
//!
//! - [`cache`]: starts scans, and keeps the last result for error messages and evidence
//! - `queries`, `snapshot`: the catalog queries and their result types
//! - `findings`: runs the next four checks on those results, without I/O
//! - `tables`: checks foreign keys and constraints
//! - `triggers`: checks for triggers that fail, skip deletions or copy personal data
//! - `data_copies`: checks for copies that an erasure does not reach
//! - `rule_scope`: checks for rules that match the wrong rows
//! - `report`: collects and deduplicates the findings
//!
//! The scan reads object names and counts, and looks up the values of `only` filters in the planner
//! statistics. It never reads the application's rows or calls its functions.

mod cache;
mod data_copies;
mod findings;
mod queries;
mod report;
mod rule_scope;
mod snapshot;
mod tables;
mod triggers;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Instant;

use futures::{join, try_join};
use serde::de::DeserializeOwned;
use tokio_postgres::types::Type;

pub use self::cache::ScanCache;
use self::cache::{CachedScan, SimilarTableSearch};
pub(super) use self::queries::ALL_TABLES_SQL;
use self::snapshot::{CatalogSnapshot, CountRow, ListedTable, SimilarTables, UnmatchedFilter};
use super::catalog::{split_table_name, split_tables};
use super::connection::{Parameter, TargetConnection};
use super::error::ConnectorError;
use super::rules::missing_table_error;
use super::{PostgreSqlConnector, statements, table_joins};
use crate::coverage;
use crate::function_source::{FunctionDefinition, ReferencedTable, scan_source};
use crate::reach::identifier_names;
use domicile_api::names::DECLARED_MARK;
use domicile_api::privacy_data_store::MAX_TABLE_REWRITE_BYTES;
use domicile_requests::model::{Finding, Severity};
use domicile_shared::target_error::{FailureReason, TargetError};

const ACTION: &str = "run the coverage scan";
/// How many levels of function calls are followed from a trigger.
const MAX_CALL_DEPTH: usize = 4;
/// The search for look-alike tables may take the response timeout divided by this.
const SEARCH_TIMEOUT_DIVISOR: u32 = 5;

impl PostgreSqlConnector {
    /// Runs one scan on `connection`, updates the scan cache, and returns the findings, most severe
    /// first.
    pub(super) async fn check_rules(
        &self,
        connection: &TargetConnection,
    ) -> Result<Vec<Finding>, ConnectorError> {
        let begin_sql = self.begin_read_only_sql();
        let mut all_findings = Vec::new();
        // Report an error that would fail every erasure as a finding.
        match self
            .begin(connection, &begin_sql, statements::NO_OP_SQL)
            .await
        {
            // The advice on indexes and exports requires the worker's privileges.
            Ok(_) if self.is_inspection() => {}
            Ok(transaction) => {
                all_findings.extend(
                    self.find_missing_indexes(connection, &transaction.rules)
                        .await?,
                );
                all_findings.extend(self.check_exports(connection, &transaction.rules).await?);
            }
            Err(error)
                if !error.connection_broken
                    && matches!(
                        error.failure.reason,
                        FailureReason::Missing | FailureReason::Refused
                    ) =>
            {
                all_findings.push(Finding::new(Severity::Blocking, error.failure.detail));
            }
            Err(error) => return Err(error),
        }
        let (snapshot, search) = Box::pin(self.read_catalog(connection)).await?;
        for (index, rule) in self.rules.iter().enumerate() {
            let detail = missing_table_error(&rule.table).detail;
            let exists = snapshot.listed.iter().any(|l| l.rule == index);
            if !exists && all_findings.iter().all(|f| f.detail != detail) {
                all_findings.push(Finding::new(Severity::Blocking, detail));
            }
        }
        let large = snapshot
            .listed
            .iter()
            .filter(|t| t.bytes > MAX_TABLE_REWRITE_BYTES);
        let large = large.map(|t| t.name.clone()).collect();
        let report = findings::derive_findings(&snapshot, &self.rules);
        all_findings.extend(report.findings);
        all_findings.sort_by_key(|finding| finding.severity);
        self.scan_cache.set(CachedScan {
            finished_at: Instant::now(),
            blocking_messages: report.blocking_messages,
            unlisted_views: report.unlisted_views,
            large_tables: large,
            search,
        });
        Ok(all_findings)
    }

    /// Runs `query` and deserializes each result row, by way of JSON, into a `T`.
    pub(super) async fn query_catalog<T: DeserializeOwned>(
        &self,
        connection: &TargetConnection,
        query: &str,
        params: &[Parameter<'_>],
    ) -> Result<Vec<T>, ConnectorError> {
        let sql = format!("SELECT row_to_json(q)::text FROM ({query}) AS q");
        let rows = self.await_query(connection.session.client.query_typed(&sql, params), ACTION);
        let parse_row = |row: &tokio_postgres::Row| {
            let text: &str = row
                .try_get(0)
                .map_err(|e| ConnectorError::from_postgres(&e, ACTION))?;
            serde_json::from_str(text).map_err(|_| {
                let message = "failed to run the coverage scan: a PostgreSQL catalog query returned an unexpected result format";
                ConnectorError::for_batch(TargetError::new(FailureReason::Protocol, message))
            })
        };
        rows.await?.iter().map(parse_row).collect()
    }

    /// Reads all inputs of the scan in the open transaction, and then commits it.
    async fn read_catalog(
        &self,
        connection: &TargetConnection,
    ) -> Result<(CatalogSnapshot, SimilarTableSearch), ConnectorError> {
        let client = &connection.session.client;
        // Read the role's search path before it is changed for the catalog queries.
        let search_path =
            "SELECT unnest(pg_catalog.current_schemas(false))::pg_catalog.text AS name";
        let search_path = self.query_catalog::<snapshot::NameRow>(connection, search_path, &[]);
        let set_search_path = client.batch_execute("SET LOCAL search_path = pg_catalog, pg_temp");
        let (search_path, set_search_path) =
            join!(search_path, self.await_query(set_search_path, ACTION));
        set_search_path?;
        let (schemas, tables) = split_tables(&self.rules);
        let params = [
            (&schemas as _, Type::TEXT_ARRAY),
            (&tables as _, Type::TEXT_ARRAY),
        ];
        let listed: Vec<ListedTable> = self
            .query_catalog(connection, queries::LISTED_TABLES_SQL, &params)
            .await?;
        let covered: Vec<u32> = listed.iter().map(|l| l.oid).collect();
        let deleted_from = self.tables_with_deletes(&listed);
        let params = [(&covered as _, Type::OID_ARRAY)];
        let deleted_from_params = [(&deleted_from as _, Type::OID_ARRAY)];
        let tables = async {
            try_join!(
                self.query_catalog(connection, queries::UNLISTED_PARENTS_SQL, &params),
                self.query_catalog(connection, queries::FOREIGN_KEYS_SQL, &deleted_from_params),
                self.query_catalog(connection, queries::MATERIALIZED_VIEWS_SQL, &params),
                self.query_catalog(connection, queries::TRIGGERS_SQL, &params),
                self.query_catalog(connection, queries::REWRITE_RULES_SQL, &params),
                self.query_catalog(connection, queries::UNIQUE_INDEXES_SQL, &params),
                self.query_catalog(connection, queries::COLUMNS_SQL, &params),
            )
        };
        let mark = format!("{DECLARED_MARK}=on");
        let mark_params = [(&mark as _, Type::TEXT)];
        let server = async {
            try_join!(
                self.query_catalog(connection, queries::PUBLICATIONS_SQL, &params),
                self.query_catalog(connection, queries::SUBSCRIPTIONS_SQL, &params),
                self.query_catalog(connection, queries::EXTENSIONS_SQL, &[]),
                self.query_catalog(connection, queries::INACTIVE_SLOTS_SQL, &[]),
                self.query_catalog::<CountRow>(
                    connection,
                    queries::OLD_PREPARED_TRANSACTIONS_SQL,
                    &[]
                ),
                self.query_catalog(connection, queries::DECLARED_DATABASES_SQL, &mark_params),
            )
        };
        let (tables, server) = try_join!(tables, server)?;
        let mut snapshot = CatalogSnapshot {
            search_path: search_path?.into_iter().map(|p| p.name).collect(),
            listed,
            parents: tables.0,
            foreign_keys: tables.1,
            views: tables.2,
            triggers: tables.3,
            rewrite_rules: tables.4,
            unique_indexes: tables.5,
            columns: tables.6,
            publications: server.0,
            subscriptions: server.1,
            extensions: server.2,
            inactive_slots: server.3,
            old_prepared_transactions: server.4.first().map_or(0, |c| c.count),
            databases: server.5,
            tenants: self.tenants.clone(),
            ..CatalogSnapshot::default()
        };
        snapshot.unmatched_filters = self.find_unmatched_filters(connection).await?;
        snapshot.foreign_key_findings = self
            .foreign_key_findings(connection, &snapshot.listed)
            .await?;
        self.read_functions(connection, &mut snapshot).await?;
        let search = match self.scan_cache.reusable_search() {
            Some(search) => search,
            None => {
                let started_at = Instant::now();
                let similar = self
                    .find_similar_tables(connection, &covered, &snapshot.listed)
                    .await?;
                SimilarTableSearch {
                    started_at,
                    duration: started_at.elapsed(),
                    similar,
                }
            }
        };
        snapshot.similar = search.similar.clone();
        self.await_query(client.batch_execute("COMMIT"), ACTION)
            .await?;
        Ok((snapshot, search))
    }

    /// Returns the findings that follow from foreign keys alone. Returns none while a rule's table
    /// is missing.
    async fn foreign_key_findings(
        &self,
        connection: &TargetConnection,
        listed: &[ListedTable],
    ) -> Result<Vec<Finding>, ConnectorError> {
        let roots: BTreeMap<usize, u32> = listed
            .iter()
            .filter(|l| l.root)
            .map(|l| (l.rule, l.oid))
            .collect();
        if roots.len() < self.rules.len() {
            return Ok(Vec::new());
        }
        let mut keys = self.descendant_keys(connection, &self.rules).await?;
        // The rules of a table reach the tables that inherit from it.
        let inheriting = listed.iter().map(|l| l.oid);
        let mut inheriting: BTreeSet<u32> = inheriting.collect();
        for root in roots.values() {
            inheriting.remove(root);
        }
        keys.retain(|key| !inheriting.contains(&key.table));
        let mut graph = table_joins::build_graph(&self.rules, roots.into_values(), &keys);
        graph.grantor = self.grantor();
        let parents = Vec::from_iter(coverage::unlisted_parents(&graph));
        let params = [(&parents as _, Type::OID_ARRAY)];
        let columns: Vec<snapshot::ColumnNames> = self
            .query_catalog(connection, queries::COLUMN_NAMES_SQL, &params)
            .await?;
        let columns = columns.into_iter().map(|c| (c.table, c.names)).collect();
        Ok(coverage::findings(&graph, &columns))
    }

    /// Returns the `only` filters whose value no row has, according to the planner statistics.
    async fn find_unmatched_filters(
        &self,
        connection: &TargetConnection,
    ) -> Result<Vec<UnmatchedFilter>, ConnectorError> {
        let mut params: [Vec<String>; 4] = Default::default();
        for rule in &self.rules {
            let (schema, table) = split_table_name(&rule.table);
            for (column, value) in &rule.only {
                let field = [&schema, &table, column, value];
                for (array, field) in params.iter_mut().zip(field) {
                    array.push(field.clone());
                }
            }
        }
        if params.iter().all(Vec::is_empty) {
            return Ok(Vec::new());
        }
        let [schemas, tables, columns, values] = &params;
        let params = [
            (schemas as _, Type::TEXT_ARRAY),
            (tables as _, Type::TEXT_ARRAY),
            (columns as _, Type::TEXT_ARRAY),
            (values as _, Type::TEXT_ARRAY),
        ];
        self.query_catalog(connection, queries::UNMATCHED_FILTERS_SQL, &params)
            .await
    }

    /// Returns the OIDs of the tables from which a rule deletes rows.
    fn tables_with_deletes(&self, listed: &[ListedTable]) -> Vec<u32> {
        let deletes = |l: &&ListedTable| {
            let rule = self.rules.get(l.rule);
            rule.is_some_and(|r| r.clear_columns.is_empty())
        };
        listed.iter().filter(deletes).map(|l| l.oid).collect()
    }

    /// Reads the functions that triggers call, directly or indirectly, and the tables that those
    /// functions may refer to.
    async fn read_functions(
        &self,
        connection: &TargetConnection,
        snapshot: &mut CatalogSnapshot,
    ) -> Result<(), ConnectorError> {
        let mut oids: Vec<u32> = snapshot.triggers.iter().map(|t| t.function).collect();
        let mut names: Vec<String> = Vec::new();
        let mut requested: HashSet<String> = HashSet::new();
        let mut tables: BTreeSet<String> = BTreeSet::new();
        for _ in 0..MAX_CALL_DEPTH {
            if oids.is_empty() && names.is_empty() {
                break;
            }
            let params = [
                (&oids as _, Type::OID_ARRAY),
                (&names as _, Type::TEXT_ARRAY),
            ];
            let functions: Vec<FunctionDefinition> = self
                .query_catalog(connection, queries::FUNCTIONS_SQL, &params)
                .await?;
            (oids, names) = (Vec::new(), Vec::new());
            for function in functions {
                if snapshot.functions.iter().any(|f| f.oid == function.oid) {
                    continue;
                }
                let references = scan_source(&function.source);
                tables.extend(references.tables.into_iter().map(|(_, name)| name.name));
                let calls = references.calls.into_iter().map(|name| name.name);
                names.extend(calls.filter(|name| requested.insert(name.clone())));
                snapshot.functions.push(function);
            }
        }
        let tables: Vec<String> = tables.into_iter().collect();
        let params = [(&tables as _, Type::TEXT_ARRAY)];
        if !tables.is_empty() {
            snapshot.referenced_tables = self
                .query_catalog::<ReferencedTable>(connection, queries::TABLES_BY_NAME_SQL, &params)
                .await?;
        }
        Ok(())
    }

    /// Searches all tables of the database for possible copies of the listed ones. There may be
    /// very many tables, so the search has a short timeout, after which it returns an empty result
    /// marked as timed out.
    async fn find_similar_tables(
        &self,
        connection: &TargetConnection,
        covered: &[u32],
        listed: &[ListedTable],
    ) -> Result<SimilarTables, ConnectorError> {
        let client = &connection.session.client;
        let timeout_ms = (self.limits.response / SEARCH_TIMEOUT_DIVISOR).as_millis();
        let savepoint_sql = format!("SAVEPOINT search; SET LOCAL statement_timeout = {timeout_ms}");
        self.await_query(client.batch_execute(&savepoint_sql), ACTION)
            .await?;
        let roots = listed.iter().filter(|l| l.root);
        let roots: Vec<u32> = roots.map(|l| l.oid).collect();
        let identifier_names = Vec::from_iter(identifier_names(&self.rules));
        let look_alike_params = [
            (&roots as _, Type::OID_ARRAY),
            (&covered as _, Type::OID_ARRAY),
        ];
        let identifier_params = [
            (&covered as _, Type::OID_ARRAY),
            (&identifier_names as _, Type::TEXT_ARRAY),
        ];
        let result = try_join!(
            self.query_catalog(
                connection,
                queries::LOOK_ALIKE_TABLES_SQL,
                &look_alike_params
            ),
            self.query_catalog(
                connection,
                queries::IDENTIFIER_COLUMNS_SQL,
                &identifier_params
            ),
        );
        match result {
            Ok((look_alikes, with_identifier_columns)) => Ok(SimilarTables {
                look_alikes,
                with_identifier_columns,
                timed_out: false,
            }),
            Err(error)
                if error.failure.reason == FailureReason::Timeout && !error.connection_broken =>
            {
                let rollback = client.batch_execute("ROLLBACK TO search");
                self.await_query(rollback, ACTION).await?;
                Ok(SimilarTables {
                    timed_out: true,
                    ..SimilarTables::default()
                })
            }
            Err(error) => Err(error),
        }
    }
}
