//! What an error of PostgreSQL means for a batch.
//!
//! Owns the words. Never: passes on PostgreSQL's message or detail, which quote values; only codes and names of objects.

use tokio_postgres::error::DbError;

use super::finding_kinds as kinds;
pub use crate::halving::Fault;
use domicile_ledger::failure::{Failure, Reason};
use domicile_shared::postgres::Trouble;

const MISSING: &str = "a table or column went missing";
const PRIVILEGE: &str = "a trigger needs a privilege that the worker's role lacks, or row-level security hides rows from it";
const IDENTITY: &str = "PostgreSQL doesn't change a published table that has no replica identity";
const RULE: &str = "PostgreSQL can't erase from a table that has a rule";
/// Of a domain that refuses NULL.
const NO_COLUMN: &str = "a column can't be NULL";
/// What is said where PostgreSQL names the cause in its message only, and the kind of findings in which a survey names it. A
/// function that looks for a table where it isn't fails like one whose table went.
const UNNAMED: [(&str, &str); 5] = [
    (MISSING, kinds::TRIGGERS),
    (PRIVILEGE, kinds::TRIGGERS),
    (IDENTITY, kinds::PUBLISHED),
    (RULE, kinds::RULES),
    (NO_COLUMN, kinds::NEVER_NULL),
];

/// The kind of findings in which the cause of a failure has a name that the failure lacks.
#[must_use]
pub fn kind_of(failure: &Failure) -> Option<&'static str> {
    let mut all = UNNAMED.iter();
    all.find(|(words, _)| failure.detail.starts_with(words))
        .map(|(_, kind)| *kind)
}

impl Fault {
    /// The connection answered too late, so that nothing can be said of it any more.
    #[must_use]
    pub fn late(doing: &str) -> Self {
        Self {
            failure: Failure::new(
                Reason::Timeout,
                format!("PostgreSQL didn't answer in time while {doing}"),
            ),
            whole: true,
            broken: true,
        }
    }

    /// Of an error while `doing` something.
    #[must_use]
    pub fn of(error: &tokio_postgres::Error, doing: &str) -> Self {
        let Some(db) = error.as_db_error() else {
            return Self {
                failure: Failure::new(
                    if error.is_closed() || source_is_io(error) {
                        Reason::Unreachable
                    } else {
                        Reason::Protocol
                    },
                    format!("the connection to PostgreSQL failed while {doing}"),
                ),
                whole: true,
                broken: true,
            };
        };
        let (reason, whole, words) = meaning(db);
        let code = db.code().code();
        Self {
            failure: Failure::new(reason, format!("{words} while {doing} (error {code})")),
            whole,
            // 25006: it has become a standby. 26000: somebody's trigger took away what is prepared.
            broken: code.starts_with("57P")
                || code.starts_with("08")
                || ["25006", "26000"].contains(&code),
        }
    }
}

fn source_is_io(error: &tokio_postgres::Error) -> bool {
    std::error::Error::source(error).is_some_and(|e| e.is::<std::io::Error>())
}

fn meaning(db: &DbError) -> (Reason, bool, String) {
    let table = || match (db.schema(), db.table()) {
        (Some(schema), Some(table)) => format!("{schema}.{table}"),
        (None, Some(table)) => table.to_owned(),
        _ => "a table".to_owned(),
    };
    let constraint = || db.constraint().unwrap_or("without a name").to_owned();
    match db.code().code() {
        "42P01" | "3F000" | "42703" | "42883" | "42704" => (
            Reason::Missing,
            true,
            MISSING.into(),
        ),
        "42501" => (
            Reason::Refused,
            true,
            PRIVILEGE.into(),
        ),
        "23503" | "23001" => (
            Reason::Refused,
            false,
            format!(
                "rows of {} still refer to the person's, by foreign key {}: list the table in the workflow, with follow if no \
                 column of it holds an identifier; if the rows are other people's, with follow and the column that refers in \
                 clearColumns, or they would be deleted;",
                table(),
                constraint()
            ),
        ),
        "23502" => (
            Reason::Refused,
            false,
            match db.column() {
                Some(column) => format!(
                    "column {column} of {} can't be NULL: say in clearWith what to write there instead;",
                    table()
                ),
                None => format!("{NO_COLUMN}: say in clearWith what to write there instead;"),
            },
        ),
        "23505" => (
            Reason::Refused,
            false,
            format!(
                "{} takes nothing twice that its index {} has: put {{random}} into the text of clearWith;",
                table(),
                constraint()
            ),
        ),
        "55000" => (
            Reason::Refused,
            false,
            format!(
                "{IDENTITY} (give it a primary key, or ALTER TABLE … REPLICA IDENTITY FULL), and reads no materialized view \
                 that was never refreshed;"
            ),
        ),
        "42P10" => (
            Reason::Refused,
            false,
            "a publication has a filter or a list of columns that doesn't fit the table's replica identity: correct the \
             publication;"
                .into(),
        ),
        "55P03" => (
            Reason::Locked,
            false,
            "somebody else holds a lock on the rows or the table".into(),
        ),
        "40P01" | "40001" => (
            Reason::Locked,
            false,
            "another transaction was in the way".into(),
        ),
        "57014" => (
            Reason::Timeout,
            false,
            "PostgreSQL took too long: is there an index on the columns that the workflow names?"
                .into(),
        ),
        "25006" => (
            Reason::Unreachable,
            true,
            "the server takes no writes (any more)".into(),
        ),
        "53100" => (
            Reason::Unreachable,
            true,
            "the server's disk is full".into(),
        ),
        "53200" => (
            Reason::Unreachable,
            true,
            "the server ran out of memory or locks (rules for many tenants may need a higher max_locks_per_transaction)".into(),
        ),
        "25P02" => (
            Reason::Protocol,
            true,
            "the transaction had failed before".into(),
        ),
        "0A000" => (
            Reason::Refused,
            true,
            format!("{RULE}: make it a trigger;"),
        ),
        "P0001" => (Reason::Refused, false, "a trigger refused".into()),
        code => match code.get(..2) {
            Some("23") => (
                Reason::Refused,
                false,
                format!("constraint {} of {} refused", constraint(), table()),
            ),
            Some("53" | "57" | "58" | "08") => (
                Reason::Unreachable,
                true,
                "the server has no room or goes down".into(),
            ),
            _ => (Reason::Refused, false, "PostgreSQL refused".into()),
        },
    }
}

/// Of a connection that didn't come about.
#[must_use]
pub fn of_trouble(trouble: &Trouble) -> Failure {
    let reason = match trouble {
        Trouble::Setup(_) | Trouble::Credentials(_) => Reason::Credentials,
        Trouble::NoDatabase(_) => Reason::Missing,
        Trouble::Unreachable(_) => Reason::Unreachable,
    };
    Failure::new(reason, trouble.to_string())
}
