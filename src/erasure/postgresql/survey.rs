//! Runs the PostgreSQL coverage scan, which finds data that a target's rules omit and rules that
//! will fail, before a request depends on them.
//!
//! This module queries the catalog as the worker's role, in one read-only transaction with a
//! timeout. The `findings` module evaluates the results without I/O, and [`cache`] keeps what
//! erasures and probes need from the last scan.
//!
//! The scan reads object names and counts, and looks up the values of `only` filters in the planner
//! statistics. It never reads the application's rows or calls its functions.

mod findings;
mod last_survey;
mod other_places;
mod others;
mod queries;
mod report;
mod seen;
mod source;
mod tables;
mod triggers;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Instant;

use futures::{join, try_join};
use serde::de::DeserializeOwned;
use tokio_postgres::types::Type;

pub use self::last_survey::LastSurvey;
use self::last_survey::{Search, Surveyed};
use self::seen::{Alike, Count, Listed, TablesSeen, Unseen};
use self::source::{Function, Named, mentions};
use super::catalogue::{split, split_tables};
use super::connection::{Connection, Parameter};
use super::fault::Fault;
use super::rules::missing;
use super::{PostgreSql, following, limit_within, statements};
use crate::coverage;
use crate::kinds::plain;
use domicile_api::names::DECLARED_MARK;
use domicile_api::privacy_data_store::MAX_TABLE_REWRITE_BYTES;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Finding, Severity};

const DOING: &str = "run the coverage scan";
/// How many levels of function calls are followed from a trigger.
const CALLS: usize = 4;
/// The search for look-alike tables may take the response timeout divided by this.
const SEARCH: u32 = 5;
/// Column names that are too generic to indicate an identifier.
const COMMON: [&str; 10] = [
    "id", "name", "key", "code", "number", "type", "value", "uuid", "guid", "status",
];

impl PostgreSql {
    async fn check_rules(&self, connection: &Connection) -> Result<Vec<Finding>, Fault> {
        let begin = statements::begin_reading(
            self.limits.lock.as_millis(),
            limit_within(self.limits.answer),
        );
        let mut all = Vec::new();
        // Report an error that would fail every erasure as a finding.
        match self.begin(connection, &begin, statements::NO_MARK).await {
            Ok(begun) => {
                all.extend(self.missing_indexes(connection, &begun.rules).await?);
                all.extend(self.look_at_exports(connection, &begun.rules).await?);
            }
            Err(fault)
                if !fault.broken
                    && matches!(fault.failure.reason, FailureReason::Missing | FailureReason::Refused) =>
            {
                all.push(Finding::new(Severity::Blocking, fault.failure.detail));
            }
            Err(fault) => return Err(fault),
        }
        let (seen, search) = Box::pin(self.read_catalogue(connection)).await?;
        for (place, rule) in self.rules.iter().enumerate() {
            let detail = missing(&rule.table).detail;
            let there = seen.listed.iter().any(|l| l.rule == place);
            if !there && all.iter().all(|f| f.detail != detail) {
                all.push(Finding::new(Severity::Blocking, detail));
            }
        }
        let large = seen.listed.iter().filter(|t| t.bytes > MAX_TABLE_REWRITE_BYTES);
        let large = large.map(|t| t.name.clone()).collect();
        let found = findings::findings(&seen, &self.rules);
        all.extend(found.findings);
        all.sort_by_key(|finding| finding.severity);
        self.surveyed.keep(Surveyed {
            at: Instant::now(),
            fails: found.fails,
            views: found.views,
            large,
            search,
        });
        Ok(all)
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        connection: &Connection,
        query: &str,
        of: &[Parameter<'_>],
    ) -> Result<Vec<T>, Fault> {
        let sql = format!("SELECT row_to_json(q)::text FROM ({query}) AS q");
        let rows = self.asked(connection.session.client.query_typed(&sql, of), DOING);
        let read = |row: &tokio_postgres::Row| {
            let text: &str = row.try_get(0).map_err(|e| Fault::of(&e, DOING))?;
            serde_json::from_str(text).map_err(|_| {
                let words = "failed to run the coverage scan: a PostgreSQL catalog query returned an unexpected result format";
                Fault::whole(TargetError::new(FailureReason::Protocol, words))
            })
        };
        rows.await?.iter().map(read).collect()
    }

    /// Reads all inputs of the scan in the open transaction, and then commits it.
    async fn read_catalogue(&self, connection: &Connection) -> Result<(TablesSeen, Search), Fault> {
        let client = &connection.session.client;
        // Read the role's search path before it is changed for the catalog queries.
        let path = "SELECT unnest(pg_catalog.current_schemas(false))::pg_catalog.text AS name";
        let path = self.ask::<seen::Name>(connection, path, &[]);
        let ours = client.batch_execute("SET LOCAL search_path = pg_catalog, pg_temp");
        let (path, ours) = join!(path, self.asked(ours, DOING));
        ours?;
        let (schemas, tables) = split_tables(&self.rules);
        let of = [
            (&schemas as _, Type::TEXT_ARRAY),
            (&tables as _, Type::TEXT_ARRAY),
        ];
        let listed: Vec<Listed> = self.ask(connection, queries::LISTED, &of).await?;
        let covered: Vec<u32> = listed.iter().map(|l| l.oid).collect();
        let gone = self.emptied(&listed);
        let of = [(&covered as _, Type::OID_ARRAY)];
        let of_gone = [(&gone as _, Type::OID_ARRAY)];
        let tables = async {
            try_join!(
                self.ask(connection, queries::PARENTS, &of),
                self.ask(connection, queries::KEYS, &of_gone),
                self.ask(connection, queries::VIEWS, &of),
                self.ask(connection, queries::TRIGGERS, &of),
                self.ask(connection, queries::RULES, &of),
                self.ask(connection, queries::UNIQUE, &of),
                self.ask(connection, queries::COLUMNS, &of),
            )
        };
        let mark = format!("{DECLARED_MARK}=on");
        let of_mark = [(&mark as _, Type::TEXT)];
        let beside = async {
            try_join!(
                self.ask(connection, queries::PUBLISHED, &of),
                self.ask(connection, queries::SUBSCRIBED, &of),
                self.ask(connection, queries::EXTENSIONS, &[]),
                self.ask(connection, queries::SLOTS, &[]),
                self.ask::<Count>(connection, queries::PREPARED, &[]),
                self.ask(connection, queries::DATABASES, &of_mark),
            )
        };
        let (tables, beside) = try_join!(tables, beside)?;
        let mut seen = TablesSeen {
            path: path?.into_iter().map(|p| p.name).collect(),
            listed,
            parents: tables.0,
            keys: tables.1,
            views: tables.2,
            triggers: tables.3,
            rules: tables.4,
            unique: tables.5,
            columns: tables.6,
            published: beside.0,
            subscribed: beside.1,
            extensions: beside.2,
            slots: beside.3,
            prepared: beside.4.first().map_or(0, |c| c.count),
            databases: beside.5,
            tenants: self.tenants.clone(),
            ..TablesSeen::default()
        };
        seen.unseen = self.unseen(connection).await?;
        seen.coverage = self.coverage(connection, &seen.listed).await?;
        self.read_functions(connection, &mut seen).await?;
        let search = match self.surveyed.search() {
            Some(search) => search,
            None => {
                let begun = Instant::now();
                let alike = self.search(connection, &covered, &seen.listed).await?;
                Search {
                    at: begun,
                    took: begun.elapsed(),
                    alike,
                }
            }
        };
        seen.alike = search.alike.clone();
        self.asked(client.batch_execute("COMMIT"), DOING).await?;
        Ok((seen, search))
    }

    /// Returns the findings that follow from foreign keys alone. Returns none while a rule's table
    /// is missing.
    async fn coverage(
        &self,
        connection: &Connection,
        listed: &[Listed],
    ) -> Result<Vec<Finding>, Fault> {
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
        let graph = following::graph(&self.rules, roots.into_values(), &keys);
        let parents = Vec::from_iter(coverage::unlisted_parents(&graph));
        let of = [(&parents as _, Type::OID_ARRAY)];
        let columns: Vec<seen::ColumnNames> =
            self.ask(connection, queries::COLUMN_NAMES, &of).await?;
        let columns = columns.into_iter().map(|c| (c.table, c.names)).collect();
        Ok(coverage::findings(&graph, &columns))
    }

    /// Returns the `only` filters whose value no row has, according to the planner statistics.
    async fn unseen(&self, connection: &Connection) -> Result<Vec<Unseen>, Fault> {
        let mut of: [Vec<String>; 4] = Default::default();
        for rule in &self.rules {
            let (schema, table) = split(&rule.table);
            for (column, value) in &rule.only {
                let one = [&schema, &table, column, value];
                for (all, one) in of.iter_mut().zip(one) {
                    all.push(one.clone());
                }
            }
        }
        if of.iter().all(Vec::is_empty) {
            return Ok(Vec::new());
        }
        let [schemas, tables, columns, values] = &of;
        let of = [
            (schemas as _, Type::TEXT_ARRAY),
            (tables as _, Type::TEXT_ARRAY),
            (columns as _, Type::TEXT_ARRAY),
            (values as _, Type::TEXT_ARRAY),
        ];
        self.ask(connection, queries::UNSEEN, &of).await
    }

    /// Returns the OIDs of the tables from which a rule deletes rows.
    fn emptied(&self, listed: &[Listed]) -> Vec<u32> {
        let deletes = |l: &&Listed| {
            let rule = self.rules.get(l.rule);
            rule.is_some_and(|r| r.clear_columns.is_empty())
        };
        listed.iter().filter(deletes).map(|l| l.oid).collect()
    }

    /// Reads the functions that triggers call, directly or indirectly, and the tables that those
    /// functions may refer to.
    async fn read_functions(
        &self,
        connection: &Connection,
        seen: &mut TablesSeen,
    ) -> Result<(), Fault> {
        let mut numbers: Vec<u32> = seen.triggers.iter().map(|t| t.function).collect();
        let mut names: Vec<String> = Vec::new();
        let mut asked: HashSet<String> = HashSet::new();
        let mut tables: BTreeSet<String> = BTreeSet::new();
        for _ in 0..CALLS {
            if numbers.is_empty() && names.is_empty() {
                break;
            }
            let of = [
                (&numbers as _, Type::OID_ARRAY),
                (&names as _, Type::TEXT_ARRAY),
            ];
            let found: Vec<Function> = self.ask(connection, queries::FUNCTIONS, &of).await?;
            (numbers, names) = (Vec::new(), Vec::new());
            for function in found {
                if seen.functions.iter().any(|f| f.oid == function.oid) {
                    continue;
                }
                let text = mentions(&function.source);
                tables.extend(text.tables.into_iter().map(|(_, name)| name.name));
                let calls = text.calls.into_iter().map(|name| name.name);
                names.extend(calls.filter(|name| asked.insert(name.clone())));
                seen.functions.push(function);
            }
        }
        let tables: Vec<String> = tables.into_iter().collect();
        let of = [(&tables as _, Type::TEXT_ARRAY)];
        if !tables.is_empty() {
            seen.tables = self
                .ask::<Named>(connection, queries::TABLES_NAMED, &of)
                .await?;
        }
        Ok(())
    }

    /// Searches all tables of the database for possible copies of the listed ones. There may be
    /// very many tables, so the search has a short timeout, after which it returns an empty result
    /// marked as timed out.
    async fn search(
        &self,
        connection: &Connection,
        covered: &[u32],
        listed: &[Listed],
    ) -> Result<Alike, Fault> {
        let client = &connection.session.client;
        let limit = (self.limits.answer / SEARCH).as_millis();
        let begin = format!("SAVEPOINT search; SET LOCAL statement_timeout = {limit}");
        self.asked(client.batch_execute(&begin), DOING).await?;
        let roots = listed.iter().filter(|l| l.root);
        let roots: Vec<u32> = roots.map(|l| l.oid).collect();
        let like = self.telling_names();
        let of_twins = [
            (&roots as _, Type::OID_ARRAY),
            (&covered as _, Type::OID_ARRAY),
        ];
        let of_namesakes = [
            (&covered as _, Type::OID_ARRAY),
            (&like as _, Type::TEXT_ARRAY),
        ];
        let found = try_join!(
            self.ask(connection, queries::TWINS, &of_twins),
            self.ask(connection, queries::NAMESAKES, &of_namesakes),
        );
        match found {
            Ok((twins, namesakes)) => Ok(Alike {
                twins,
                namesakes,
                hasty: false,
            }),
            Err(fault) if fault.failure.reason == FailureReason::Timeout && !fault.broken => {
                let back = client.batch_execute("ROLLBACK TO search");
                self.asked(back, DOING).await?;
                Ok(Alike {
                    hasty: true,
                    ..Alike::default()
                })
            }
            Err(fault) => Err(fault),
        }
    }

    /// Returns the normalized names of the identifiers and of the columns that hold them, except
    /// for short and generic names.
    fn telling_names(&self) -> Vec<String> {
        let columns = self.rules.iter().flat_map(|r| &r.columns);
        let names = columns.flat_map(|(column, identifier)| [column, identifier]);
        let names: BTreeSet<String> = names
            .map(|name| plain(name))
            .filter(|name| name.len() > 2 && !COMMON.contains(&name.as_str()))
            .collect();
        names.into_iter().collect()
    }
}
