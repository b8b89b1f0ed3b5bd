//! Erases batches of data subjects from PostgreSQL, and builds the evidence.
//!
//! Each batch is one transaction, so a subject is erased from all tables or from none. A commit
//! whose wait for synchronous replication was canceled never counts as successful, and a commit
//! whose response was lost never counts as rolled back.

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::Ordering;

use futures::join;
use jiff::Timestamp;
use serde_json::json;
use tokio_postgres::error::{DbError, Severity};
use tokio_postgres::types::Type;

use super::asking::{Ask, BATCH};
use super::clearing::Clear;
use super::connection::{Connection, Parameter};
use super::fault::Fault;
use super::noting::{self, NOTE, Note};
use super::queries::{self, Layout};
use super::reading::{POSITION, SYSTEM};
use super::rules::Rule;
use super::{Person, PostgreSql, limit_within, statements, within};
use crate::connector::{Answer, Subject};
use crate::halving::Halving;
use crate::joins::SHARED_ROWS_KEPT;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Evidence, Identifiers};

/// The SQLSTATE for a row that a trigger modified before the statement reached it.
const CHANGED_BEFORE: &str = "27000";

impl PostgreSql {
    /// Erases a batch in one transaction, and returns the evidence for each subject.
    async fn erase_batch(
        &self,
        connection: &Connection,
        people: &[Person<'_>],
        lock: u128,
    ) -> Result<Vec<Evidence>, Fault> {
        let mut begin = statements::begin(lock, limit_within(self.patience()));
        if self.rules.iter().any(|rule| !rule.referenced_by.is_empty()) {
            begin = format!("{begin}; {}", statements::LOCK_SHARED_ROWS);
        }
        let begun = self.begin(connection, &begin, statements::MARK).await?;
        let rules = self.with_declared_names(begun.rules, begun.expansion.as_ref());
        let transaction = begun.mark;
        let note = self.note(people, begun.sealed_for.as_deref())?;
        let layout = Layout::new(&rules);
        let ask = Ask::new(&layout, people);
        let (mut counts, mut unwritten) = (HashMap::new(), note.as_ref());
        for group in &begun.groups {
            let layout = layout.for_group(group);
            let erased = self.erase_rows(connection, &rules, &layout, &ask, unwritten.take());
            counts.extend(erased.await?);
        }
        let committed = self.commit(connection, &transaction).await?;
        let mut rows = vec![serde_json::Map::new(); people.len()];
        for (at, rule) in rules.iter().enumerate() {
            for (place, rows) in rows.iter_mut().enumerate() {
                let gone = counts.get(&(at, place)).copied().unwrap_or(0);
                let before = rows.get(&rule.name).and_then(serde_json::Value::as_i64);
                rows.insert(rule.name.clone(), json!(before.unwrap_or(0) + gone));
            }
        }
        // A subject can appear twice in a batch. Both requests then count as having found rows.
        let found: BTreeSet<&Identifiers> = counts
            .iter()
            .filter(|(_, gone)| **gone > 0)
            .filter_map(|((_, place), _)| people.get(*place))
            .map(|person| person.subject.identifiers)
            .collect();
        let evidence = people.iter().zip(rows).enumerate();
        let evidence = evidence.map(|(place, (person, rows))| {
            let mut evidence = serde_json::Map::new();
            let found = found.contains(person.subject.identifiers);
            evidence.insert(Evidence::FOUND.into(), json!(found));
            evidence.insert("rows".into(), rows.into());
            evidence.insert(POSITION.into(), json!(committed.position));
            evidence.insert(SYSTEM.into(), json!(committed.system));
            evidence.insert("erasedAt".into(), json!(committed.at));
            if let Some(note) = &note {
                evidence.insert(NOTE.into(), json!(note.id));
            }
            let shared = rules.iter().enumerate();
            let shared = shared.filter(|(at, _)| counts.contains_key(&(rules.len() + at, place)));
            let shared: BTreeSet<&str> = shared.map(|(_, rule)| rule.name.as_str()).collect();
            if !shared.is_empty() {
                evidence.insert(SHARED_ROWS_KEPT.into(), json!(shared));
            }
            let cant: BTreeSet<&str> = rules
                .iter()
                .enumerate()
                .filter(|(at, _)| layout.source(*at).is_some_and(|s| ask.cant_hold(s, place)))
                .map(|(_, rule)| rule.name.as_str())
                .collect();
            if !cant.is_empty() {
                // The identifier is not a valid value of the column type in these tables.
                evidence.insert("cannotHold".into(), json!(cant));
            }
            Evidence(evidence)
        });
        Ok(evidence.collect())
    }

    /// Applies the layout's rules in one statement, and writes the journal entry if one is given.
    /// Returns the row counts by rule index and batch position.
    async fn erase_rows(
        &self,
        connection: &Connection,
        rules: &[Rule],
        layout: &Layout<'_>,
        ask: &Ask,
        note: Option<&Note>,
    ) -> Result<HashMap<(usize, usize), i64>, Fault> {
        let doing = format!("erase from {}", self.tables());
        let sql = queries::erase(rules, layout, self.backwards.load(Ordering::Relaxed));
        let parameters = ask.parameters();
        let answer = async {
            // Both statements are pipelined in one round trip.
            join!(
                connection.session.client.query_typed(&sql, &parameters),
                noting::write(connection, note),
            )
        };
        let (counts, noted) = within(self.patience(), answer, &doing).await?;
        let counts = counts.map_err(|e| {
            let code = e.as_db_error().map_or("", |db| db.code().code()).to_owned();
            let of_one = |words: String| Fault::of_one(TargetError::new(FailureReason::Refused, words));
            if code == CHANGED_BEFORE {
                // Reverse the table order, with which `erase_with_retry` tries again.
                self.backwards.fetch_xor(true, Ordering::Relaxed);
                return of_one(format!(
                    "failed to {doing} (SQLSTATE {code}): a BEFORE trigger modifies other rows that the same statement erases. Change it \
                     to an AFTER trigger"
                ));
            }
            let replaces = |r: &Rule| r.clears.iter().any(Clear::replaces);
            if code.starts_with("22") && rules.iter().any(replaces) {
                return of_one(format!(
                    "failed to {doing} (SQLSTATE {code}): a value is not valid for its column. Check that each clearWith value has the \
                     column's type and does not exceed its length"
                ));
            }
            Fault::of(&e, &doing)
        })?;
        noted?;
        let mut gone = HashMap::with_capacity(counts.len());
        for row in counts {
            let (rule, person, count): (i32, i32, i64) = row
                .try_get(0)
                .and_then(|rule| Ok((rule, row.try_get(1)?, row.try_get(2)?)))
                .map_err(|e| Fault::of(&e, &doing))?;
            if person == queries::MISSED && count > 0 {
                let rule = usize::try_from(rule).ok().and_then(|at| rules.get(at));
                return Err(missed(rule.map_or("a table", |r| r.name.as_str())));
            }
            if let (Ok(rule), Ok(person)) = (usize::try_from(rule), usize::try_from(person)) {
                gone.insert((rule, person), count);
            }
        }
        Ok(gone)
    }

    /// Commits the transaction and returns its WAL position. After an error the erasure may have
    /// been applied, unless PostgreSQL explicitly rejected the commit.
    async fn commit(&self, connection: &Connection, transaction: &str) -> Result<Committed, Fault> {
        let (session, client) = (&connection.session, &connection.session.client);
        session.take_unreplicated();
        let facts: [Parameter<'_>; 1] = [(&transaction, Type::TEXT)];
        let doing = "commit the erasure";
        let answer = async {
            join!(
                client.batch_execute(statements::COMMIT),
                connection.row(statements::COMMITTED, &facts),
            )
        };
        let answer = within(self.limits.answer, answer, doing).await;
        let (committed, facts) = answer.map_err(Fault::perhaps_done)?;
        committed.map_err(|e| {
            let severity = e.as_db_error().and_then(DbError::parsed_severity);
            let fault = Fault::of(&e, doing);
            match severity {
                Some(Severity::Error) => fault,
                _ => fault.perhaps_done(),
            }
        })?;
        let at = |e| Fault::of(&e, doing).perhaps_done();
        let facts = facts.map_err(at)?;
        if !facts.try_get::<_, bool>(0).map_err(at)? {
            return Err(Fault::whole(TargetError::new(
                FailureReason::Protocol,
                "failed to confirm the erasure: COMMIT succeeded, but PostgreSQL does not report the transaction as committed",
            ))
            .perhaps_done());
        }
        if session.take_unreplicated() {
            return Err(Fault::whole(TargetError::new(
                FailureReason::Timeout,
                "failed to confirm the erasure: the commit's wait for synchronous replication was canceled",
            ))
            .perhaps_done());
        }
        Ok(Committed {
            position: facts.try_get(1).map_err(at)?,
            system: facts.try_get(2).map_err(at)?,
            at: facts.try_get(3).map_err(at)?,
        })
    }

    pub(super) async fn erase_all(
        &self,
        subjects: &[Subject<'_>],
    ) -> Result<Answer<Evidence>, TargetError> {
        let (people, answers) = self.people(subjects);
        let mut halving = Halving::new(&people, answers, BATCH, &self.limits);
        while let Some((batch, lock)) = halving.next_batch() {
            let erased = self.erase_once(batch, lock.as_millis()).await;
            halving.ended(batch, erased)?;
        }
        Ok(halving.answers())
    }

    /// Erases a batch. Retries after a stale connection, once in reverse table order, and once if
    /// rows were missed.
    async fn erase_once(&self, people: &[Person<'_>], lock: u128) -> Result<Vec<Evidence>, Fault> {
        let mut slot = self.eraser.lock().await;
        let (mut turned, mut again) = (false, false);
        loop {
            let backwards = self.backwards.load(Ordering::Relaxed);
            let taken = self.take(&mut slot, "domicile-rights-eraser").await?;
            let done = self.erase_batch(&taken.0, people, lock).await;
            if self.put(&mut slot, taken, done.as_ref().err()).await {
                continue;
            }
            // A trigger conflicted with the statement, which the reverse table order may avoid.
            if !turned && self.backwards.load(Ordering::Relaxed) != backwards {
                turned = true;
                continue;
            }
            // A concurrent transaction may have just updated one of the rows.
            let missed = |fault: &Fault| fault.failure.reason == FailureReason::StillThere;
            if !again && done.as_ref().is_err_and(missed) {
                again = true;
                continue;
            }
            return done;
        }
    }
}

/// Returns the error for child rows that were not erased. Without their parent rows, no probe could
/// find them.
fn missed(table: &str) -> Fault {
    let words = format!(
        "the erasure was rolled back, because rows of {table} were not erased. With their parent rows gone, Domicile could not have \
         found them again. If a trigger on {table} skips the deletion (RETURN NULL), change it to allow the deletion, or use \
         clearColumns for this table"
    );
    Fault::of_one(TargetError::new(FailureReason::StillThere, words))
}

/// The WAL position, server and time of a commit.
struct Committed {
    position: String,
    system: String,
    at: Timestamp,
}
