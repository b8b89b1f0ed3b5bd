//! Decides whether the product has broken a guarantee. Every row carries a unique marker, and the
//! oracle searches dumps and exports for those markers. It knows nothing of the workflow's rules.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

use super::application::ADDRESS_TABLES;
use super::events::{Kind, Subject};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViolationKind {
    BystanderErased,
    BystanderExported,
    BystanderReportedErased,
    HeldRowErased,
    ErasedRowCameBack,
    RowOutlivedErasure,
    ExportIncomplete,
    LetterUntrue,
    OptOutMissing,
    RequestRejected,
    RequestDuplicated,
    RequestLost,
    RequestStuck,
    RestoreRefused,
}

#[derive(Clone, Debug)]
pub struct Violation {
    pub kind: ViolationKind,
    /// The data subjects whose events probably matter.
    pub subjects: Vec<Subject>,
    pub detail: String,
}

impl ViolationKind {
    pub fn of<T>(self, subjects: &[Subject], detail: impl fmt::Display) -> Result<T, Violation> {
        Err(Violation {
            kind: self,
            subjects: subjects.to_vec(),
            detail: detail.to_string(),
        })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}: {}", self.kind, self.subjects, self.detail)
    }
}

/// A row that the application has written. The application deletes none.
#[derive(Clone, Debug)]
pub struct MarkedRow {
    pub marker: String,
    pub table: String,
    pub owners: Vec<Subject>,
    /// The position of the event in the history.
    pub written_at: usize,
}

/// A request that the gateway has accepted.
pub struct Request {
    pub id: String,
    pub kind: Kind,
    /// The real requester, whatever identifiers the request has.
    pub subject: Subject,
    /// What the client submitted.
    pub body: Value,
    /// For an access request that no deletion preceded, the marker of the account.
    owed_marker: Option<String>,
    /// The gateway's latest response for the request.
    pub view: Value,
    /// The position of the event after which the request had finished.
    pub finished_at: Option<usize>,
    /// The final response to a finished deletion.
    pub letter: Option<String>,
}

impl Request {
    pub fn new(id: String, kind: Kind, subject: Subject, body: Value) -> Self {
        Self {
            id,
            kind,
            subject,
            body,
            owed_marker: None,
            view: Value::Null,
            finished_at: None,
            letter: None,
        }
    }

    /// Checks the answer to an access request. One without a match has an empty export.
    pub fn check_export(&self, rows: &[MarkedRow], export: &str) -> Result<(), Violation> {
        let subject = self.subject;
        for row in rows {
            let is_exported = export.contains(&row.marker);
            if is_exported && !row.owners.contains(&subject) {
                let subjects = [&[subject], &*row.owners].concat();
                return ViolationKind::BystanderExported.of(&subjects, &row.table);
            }
            if !is_exported && self.owed_marker.as_ref() == Some(&row.marker) {
                return ViolationKind::ExportIncomplete.of(&[subject], &row.table);
            }
        }
        Ok(())
    }

    /// Returns whether the outcome states that rows of `table` remain.
    fn mentions(&self, table: &str) -> bool {
        let mut steps = self.view["steps"].as_array().into_iter().flatten();
        steps.any(|step| {
            let evidence = &step["evidence"];
            let skips_address =
                !evidence["sharedIdentifiers"].is_null() && ADDRESS_TABLES.contains(&table);
            skips_address
                || [&step["omissions"], &evidence["retained"]]
                    .iter()
                    .any(|part| part.to_string().contains(&format!("\"{table}\"")))
        })
    }
}

#[derive(Default)]
pub struct Oracle {
    pub requests: Vec<Request>,
    pub held: BTreeSet<Subject>,
    /// The accepted opt-outs, with their purposes, that no opt-in has lifted.
    pub opt_outs: BTreeSet<(Subject, &'static str)>,
    /// The markers that have been erased in any store of the history.
    erased: BTreeSet<String>,
}

impl Oracle {
    /// Records an accepted request, unless the gateway has answered with an earlier one.
    pub fn record(&mut self, mut request: Request, rows: &[MarkedRow]) {
        if self.requests.iter().any(|earlier| earlier.id == request.id) {
            return;
        }
        let subject = request.subject;
        let is_deletion =
            |earlier: &Request| earlier.kind == Kind::Deletion && earlier.subject == subject;
        if request.kind == Kind::Access && !self.requests.iter().any(is_deletion) {
            let account = rows
                .iter()
                .find(|row| row.table == "customer" && row.owners == [subject]);
            request.owed_marker = account.map(|row| row.marker.clone());
        }
        self.requests.push(request);
    }

    fn deletions<'a>(&'a self, subjects: &'a [Subject]) -> impl Iterator<Item = &'a Request> {
        self.requests.iter().filter(|request| {
            request.kind == Kind::Deletion
                && subjects.contains(&request.subject)
                && request.view["state"] != "awaiting-approval"
        })
    }

    /// Checks a dump of all databases, to which the application has written `rows`.
    pub fn check_dump(&mut self, rows: &[MarkedRow], dump: &str) -> Result<(), Violation> {
        for row in rows {
            let (owners, table) = (&row.owners, &row.table);
            match (
                dump.contains(&row.marker),
                self.erased.contains(&row.marker),
            ) {
                (true, true) => return ViolationKind::ErasedRowCameBack.of(owners, table),
                (true, false) => {
                    let mut finished = self
                        .deletions(owners)
                        .filter(|request| request.finished_at > Some(row.written_at));
                    if let Some(request) = finished.find(|request| !request.mentions(table)) {
                        let detail = format!("{table}, in state {}", request.view["state"]);
                        return ViolationKind::RowOutlivedErasure.of(owners, detail);
                    }
                }
                (false, true) => {}
                (false, false) if owners.iter().any(|owner| self.held.contains(owner)) => {
                    return ViolationKind::HeldRowErased.of(owners, table);
                }
                (false, false) if self.deletions(owners).next().is_none() => {
                    return ViolationKind::BystanderErased.of(owners, table);
                }
                (false, false) => drop(self.erased.insert(row.marker.clone())),
            }
        }
        Ok(())
    }

    /// Checks the final responses to deletions against the same dump.
    pub fn check_letters(&self, rows: &[MarkedRow], dump: &str) -> Result<(), Violation> {
        for request in &self.requests {
            let Some(letter) = &request.letter else {
                continue;
            };
            let own = rows.iter().filter(|row| {
                row.owners.contains(&request.subject) && request.finished_at > Some(row.written_at)
            });
            let is_disclosed = |row: &MarkedRow| {
                letter.contains(&format!("the \"{}\" records", row.table))
                    || letter.contains("This does not cover")
            };
            let hides_row = own
                .filter(|row| dump.contains(&row.marker))
                .any(|row| !is_disclosed(row));
            let has_endless_backup = request.view["steps"].to_string().contains("staysInBackups");
            if hides_row || has_endless_backup && letter.contains("removed from our backups") {
                return ViolationKind::LetterUntrue.of(&[request.subject], letter);
            }
        }
        Ok(())
    }

    /// Checks a lookup by all identifiers of a data subject's account, and one by its ID alone.
    pub fn check_lookups(
        &self,
        subject: Subject,
        [by_all, by_id]: [&Value; 2],
    ) -> Result<(), Violation> {
        let reported = by_all["optedOut"].as_array().unwrap();
        for (_, purpose) in self.opt_outs.iter().filter(|(s, _)| *s == subject) {
            if !reported.iter().any(|reported| reported == purpose) {
                return ViolationKind::OptOutMissing.of(&[subject], purpose);
            }
        }
        if !by_id["erasedAt"].is_null() && self.deletions(&[subject]).next().is_none() {
            return ViolationKind::BystanderReportedErased.of(&[subject], "by ID");
        }
        Ok(())
    }
}
