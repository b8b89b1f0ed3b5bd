//! Erases a batch of data subjects in one transaction, table by table, and builds the evidence.
//!
//! For each table, the matching rows are locked first. All rules of the table then determine
//! whether a row is cleared or deleted, and the rows are modified by primary key. A data subject is
//! never left erased in only some of the tables. If the response to the commit is lost, the erasure
//! is reported as possibly applied.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Instant;

use jiff::Timestamp;
use mysql_async::{Row, Value};
use serde_json::{Map, json};

use super::clearing::{Clear, Piece};
use super::columns::{Kind, filled};
use super::connection::Connection;
use super::fault::late;
use super::finding::{Asked, row_name, searches};
use super::rules::{Rule, order};
use super::shared_rows::Locking;
use super::{BATCH, MySql, quote};
use domicile_erasure::connector::{SubjectResults, Subject};
use domicile_erasure::halving::{ConnectorError, BatchBisection, BatchItem};
use domicile_erasure::joins::SHARED_ROWS_KEPT_KEY;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Identifiers};

/// Maximum number of rows held in memory. A table with more matching rows is erased in several
/// rounds.
const MOST_ROWS: usize = 20_000;
const AT_ONCE: usize = 512;
/// The evidence key for the server's identity.
pub(super) const SERVER: &str = "server";
/// The evidence key for the commit time.
pub(super) const ERASED_AT: &str = "erasedAt";

/// A row that belongs to at least one data subject of the batch.
struct Hit {
    /// The values of the primary key.
    key: Vec<Value>,
    /// The pairs of rule index and data subject index that matched the row.
    by: BTreeSet<(usize, usize)>,
}

/// Matched rows, by their primary key as a string.
type Found = HashMap<String, Hit>;

/// The number of erased rows, by rule index and data subject index.
type Counts = HashMap<(usize, usize), u64>;

impl MySql {
    pub(super) async fn erase_all(
        &self,
        subjects: &[Subject<'_>],
    ) -> Result<SubjectResults<Evidence>, TargetError> {
        let (people, answers) = self.people(subjects);
        let mut halving = BatchBisection::new(&people, answers, BATCH, &self.limits);
        while let Some((batch, lock)) = halving.next_batch() {
            let mut slot = self.eraser.lock().await;
            let erased = loop {
                let taken = self.take(&mut slot, "domicile-rights-eraser").await;
                let (mut connection, kept) = match taken {
                    Ok(taken) => taken,
                    Err(fault) => break Err(fault),
                };
                let erased = Box::pin(self.erase_batch(&mut connection, batch, lock)).await;
                let fault = erased.as_ref().err();
                if !self.put(&mut slot, (connection, kept), fault).await {
                    break erased;
                }
            };
            drop(slot);
            halving.record_result(batch, erased)?;
        }
        Ok(halving.into_results())
    }

    /// Erases a batch of data subjects from all tables in one transaction.
    async fn erase_batch(
        &self,
        connection: &mut Connection,
        people: &[BatchItem<'_>],
        lock: std::time::Duration,
    ) -> Result<Vec<Evidence>, ConnectorError> {
        let server = connection.server().await?;
        server.refuse_replica().map_err(ConnectorError::for_batch)?;
        connection.begin(&server, lock).await?;
        let (rules, seen) = self.look(connection).await?;
        let mut asked = Asked::new(&rules, people);
        let shared = self
            .collect_unshared_rows(connection, &rules, &mut asked, Locking::ForUpdate)
            .await?;
        let mut counts = Counts::new();
        for places in order(&rules, &seen) {
            let table = places.first().and_then(|at| rules.get(*at));
            let itself = table.map(|rule| rule.number);
            let refers = |key: &domicile_erasure::rule_graph::KeyConstraint| {
                let to = key.refers_to.as_ref().map(|(table, _)| *table);
                Some(key.table) == itself && to == itself
            };
            let table = Table {
                rules: &rules,
                places: &places,
                asked: &asked,
                refers_to_itself: seen.keys.iter().any(refers),
            };
            self.erase_table(connection, &table, &mut counts).await?;
        }
        let committed = connection.run("COMMIT", "commit the erasure").await;
        committed.map_err(|fault| {
            if fault.connection_broken {
                fault.mark_maybe_applied()
            } else {
                fault
            }
        })?;
        Ok(evidence(
            &rules,
            &asked,
            people,
            &counts,
            &shared,
            &server.id(),
        ))
    }

    async fn erase_table(
        &self,
        connection: &mut Connection,
        table: &Table<'_>,
        counts: &mut Counts,
    ) -> Result<(), ConnectorError> {
        let Some(rule) = table.places.first().and_then(|at| table.rules.get(*at)) else {
            return Ok(());
        };
        let doing = format!("erase from {}", rule.name);
        let begun = Instant::now();
        loop {
            let (found, full) = table
                .find(connection, rule, self.patience(), &doing)
                .await?;
            if full && table.depends_on_order() {
                let words = format!(
                    "failed to erase from {}: one batch of data subjects has more than {MOST_ROWS} rows in the table. This limit applies \
                     because the table has several rules and at least one of them sets clearColumns. Erase these rows manually",
                    rule.name
                );
                return Err(ConnectorError::for_subject(TargetError::new(FailureReason::Refused, words)));
            }
            for Change { sql, keys, most } in table.changes(rule, &found) {
                let changed = connection.change(&sql, keys, self.patience(), &doing);
                if changed.await? > most {
                    let words = format!(
                        "the erasure from {} was rolled back because it affected more rows than were matched: the database user cannot \
                         see the whole primary key. Grant SELECT on the table instead of on individual columns",
                        rule.name
                    );
                    return Err(ConnectorError::for_batch(TargetError::new(FailureReason::Refused, words)));
                }
            }
            for hit in found.values() {
                for one in &hit.by {
                    *counts.entry(*one).or_default() += 1;
                }
            }
            if !full {
                return Ok(());
            }
            if begun.elapsed() > self.limits.operation {
                return Err(late(&doing, self.limits.operation));
            }
        }
    }
}

/// An `UPDATE` or `DELETE` statement.
struct Change {
    sql: String,
    keys: Vec<Value>,
    /// The number of rows that the statement addresses. More affected rows abort the erasure.
    most: u64,
}

/// The inputs for erasing a batch from one table.
struct Table<'r> {
    rules: &'r [Rule],
    /// The indexes of this table's rules in `rules`.
    places: &'r [usize],
    asked: &'r Asked,
    refers_to_itself: bool,
}

impl<'r> Table<'r> {
    fn own(&self) -> impl Iterator<Item = (usize, &'r Rule)> {
        let rules = self.rules;
        let own = self.places.iter();
        own.filter_map(move |at| Some((*at, rules.get(*at)?)))
    }

    /// Returns whether all rules must match a row before it is modified, because clearing a column
    /// could hide it from another rule.
    fn depends_on_order(&self) -> bool {
        self.places.len() > 1 && self.own().any(|(_, rule)| !rule.clears.is_empty())
    }

    /// Finds and locks the matching rows. Also returns whether the result may be truncated at
    /// `MAX_ROWS_IN_MEMORY`.
    async fn find(
        &self,
        connection: &mut Connection,
        rule: &Rule,
        patience: std::time::Duration,
        doing: &str,
    ) -> Result<(Found, bool), ConnectorError> {
        let key = rule.selected_key("t0");
        let (mut found, mut full) = (Found::new(), false);
        for (at, rule) in self.own() {
            for search in searches(self.rules, self.asked, at) {
                let (sql, parameters) = search.select(&key, &rule.clears);
                let mut only = vec![(String::new(), Vec::new())];
                if !search.has_index() {
                    // A locking full table scan would wait for every row lock in the table, so find
                    // the keys without locking first.
                    let mut rows: Vec<Vec<Value>> = Vec::new();
                    let take = |row: Row| {
                        let mut row = row.unwrap();
                        let found_by = row.split_off(key.len());
                        if !search.people(&found_by).is_empty() {
                            rows.push(row);
                        }
                        rows.len() < MOST_ROWS
                    };
                    let (sql, parameters) = (format!("SELECT {sql}"), parameters.clone());
                    connection
                        .each(&sql, parameters, patience, doing, take)
                        .await?;
                    full |= rows.len() >= MOST_ROWS;
                    let rows: Vec<&[Value]> = rows.iter().map(Vec::as_slice).collect();
                    let some = rows.chunks(AT_ONCE);
                    let some = some.map(|rows| these(&rule.key, rows, "t0."));
                    only = some.map(|(w, k)| (format!(" AND ({w})"), k)).collect();
                }
                for (which, keys) in only {
                    let take = |row: Row| {
                        let mut row = row.unwrap();
                        let found_by = row.split_off(key.len());
                        let people = search.people(&found_by);
                        if !people.is_empty() {
                            let hit = found.entry(row_name(&row)).or_insert_with(|| Hit {
                                key: row,
                                by: BTreeSet::new(),
                            });
                            hit.by.extend(people.into_iter().map(|person| (at, person)));
                        }
                        found.len() < MOST_ROWS
                    };
                    let sql = format!("SELECT {sql}{which} FOR UPDATE");
                    let parameters = [parameters.clone(), keys].concat();
                    connection
                        .each(&sql, parameters, patience, doing, take)
                        .await?;
                }
            }
        }
        full |= found.len() >= MOST_ROWS;
        Ok((found, full))
    }

    /// Returns the statements that erase the matched rows. Updates come before deletes, so that
    /// rows that reference each other can be deleted.
    fn changes(&self, rule: &Rule, found: &Found) -> Vec<Change> {
        let clearing = |at: usize| self.rules.get(at).map_or(&[][..], |r| r.clears.as_slice());
        let mut cleared: BTreeMap<Vec<usize>, Vec<&[Value]>> = BTreeMap::new();
        let mut deleted: Vec<&[Value]> = Vec::new();
        for Hit { key, by } in found.values() {
            let by: BTreeSet<usize> = by.iter().map(|(at, _)| *at).collect();
            if by.iter().any(|at| clearing(*at).is_empty()) {
                deleted.push(key);
            }
            let by: Vec<usize> = by
                .into_iter()
                .filter(|at| !clearing(*at).is_empty())
                .collect();
            if !by.is_empty() {
                cleared.entry(by).or_default().push(key);
            }
        }
        let mut changes = Vec::new();
        let names: Vec<String> = rule.key.iter().map(|(name, _)| quote(name)).collect();
        for (by, rows) in &cleared {
            let mut clears: Vec<&Clear> = Vec::new();
            for clear in by.iter().flat_map(|at| clearing(*at)) {
                // All rules write the same value to a given column.
                if clears.iter().all(|c| c.column != clear.column) {
                    clears.push(clear);
                }
            }
            let salt = format!("{:032x}", rand::random::<u128>());
            let (set, values): (Vec<String>, Vec<Vec<Value>>) =
                clears.iter().map(|clear| clear.set(&names, &salt)).unzip();
            let (set, values): (String, Vec<Value>) =
                (set.join(", "), values.into_iter().flatten().collect());
            for rows in rows.chunks(AT_ONCE) {
                let (which, keys) = these(&rule.key, rows, "");
                changes.push(Change {
                    sql: format!("UPDATE {} SET {set} WHERE {which}", rule.table),
                    keys: [values.clone(), keys].concat(),
                    most: rows.len() as u64,
                });
            }
        }
        // The server checks foreign keys row by row. A later row usually references an earlier one,
        // so delete in descending key order.
        let order = if self.refers_to_itself {
            format!(" ORDER BY {} DESC", names.join(" DESC, "))
        } else {
            String::new()
        };
        for rows in deleted.chunks(AT_ONCE) {
            let (which, keys) = these(&rule.key, rows, "");
            changes.push(Change {
                sql: format!("DELETE FROM {} WHERE {which}{order}", rule.table),
                keys,
                most: rows.len() as u64,
            });
        }
        changes
    }
}

/// Returns a condition that selects `rows` by primary key. `prefix` is prepended to each column
/// name.
pub(super) fn these(key: &[(String, Kind)], rows: &[&[Value]], table: &str) -> Piece {
    let rows = filled(rows);
    let quote = |name: &str| format!("{table}{}", quote(name));
    let values = rows.iter().flat_map(|row| row.iter().cloned()).collect();
    let sql = if let [(name, kind)] = key {
        let placeholders = vec![kind.placeholder(); rows.len()];
        format!("{} IN ({})", quote(name), placeholders.join(", "))
    } else {
        let same = key
            .iter()
            .map(|(name, kind)| format!("{} = {}", quote(name), kind.placeholder()));
        let same = format!("({})", same.collect::<Vec<_>>().join(" AND "));
        vec![same; rows.len()].join(" OR ")
    };
    (sql, values)
}

fn evidence(
    rules: &[Rule],
    asked: &Asked,
    people: &[BatchItem<'_>],
    counts: &Counts,
    shared: &BTreeSet<(usize, usize)>,
    server: &str,
) -> Vec<Evidence> {
    // A batch can contain the same data subject twice. The rows then count as found for both
    // requests.
    let found: BTreeSet<&Identifiers> = counts
        .keys()
        .filter_map(|(_, person)| people.get(*person))
        .map(|person| person.subject.identifiers)
        .collect();
    let at = Timestamp::now();
    let each = people.iter().enumerate().map(|(number, person)| {
        let mut rows: Map<String, serde_json::Value> = Map::new();
        let mut cant: BTreeSet<&str> = BTreeSet::new();
        for (at, rule) in rules.iter().enumerate() {
            let gone = counts.get(&(at, number)).copied().unwrap_or(0);
            let before = rows.get(&rule.name).and_then(serde_json::Value::as_u64);
            rows.insert(rule.name.clone(), json!(before.unwrap_or(0) + gone));
            if asked.cant_hold(at, number) {
                cant.insert(&rule.name);
            }
        }
        let mut said = Map::new();
        let found = found.contains(person.subject.identifiers);
        said.insert(Evidence::FOUND.into(), json!(found));
        said.insert("rows".into(), rows.into());
        said.insert(SERVER.into(), json!(server));
        said.insert(ERASED_AT.into(), json!(at));
        let shared = shared.iter().filter(|(_, person)| *person == number);
        let shared: BTreeSet<&String> = shared
            .filter_map(|(at, _)| Some(&rules.get(*at)?.name))
            .collect();
        if !shared.is_empty() {
            said.insert(SHARED_ROWS_KEPT_KEY.into(), json!(shared));
        }
        if !cant.is_empty() {
            // The column types of these tables cannot hold the identifier.
            said.insert("cannotHold".into(), json!(cant));
        }
        Evidence(said)
    });
    each.collect()
}
