//! Read queries for the desk (web console): the task list, request lists, the overview and request
//! details.
//!
//! The results contain no personal data of data subjects. `functions/desk.sql` decides which tasks
//! exist.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio_postgres::types::Type;
use uuid::Uuid;

use super::Ledger;
use super::acts::{Deed, Seen};
use super::error::LedgerError;
use super::filing::{not_understood, view, word};
use super::instances::{Answer, Instances, from_any};
use super::pool::Call;
use super::types::{Cursor, RequestView};
use crate::model::{Channel, Kind, State};

/// The number at which the counts of the task list stop.
pub const ENOUGH: u32 = 1_000;
/// The number of failures after which a step needs attention. With fewer, it may still recover on
/// its own. Must match `functions/desk.sql`.
pub const STUBBORN: u32 = 5;
/// The number at which each count of the [`Overview`] stops, so that its cost does not grow with the ledger.
pub const OVERVIEW_LIMIT: u32 = 10_000;

const OVERVIEW: Call = Call {
    sql: from_any!("desk.overview($1, $2)"),
    types: &[Type::INT4, Type::INT4],
    limit: Duration::from_secs(3),
};
const FIND_BY_ID_SUFFIX: Call = Call {
    sql: "SELECT desk.find_by_id_suffix($1, $2)",
    types: &[Type::TEXT, Type::INT4],
    limit: Duration::from_secs(10),
};
const TO_DO: Call = Call {
    sql: from_any!("desk.tasks($1, coalesce($2, '-infinity'), $3, $4, $5)"),
    types: &[
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
        Type::INT4,
    ],
    limit: Duration::from_secs(3),
};
const OPEN: Call = Call {
    sql: from_any!(
        "desk.open($1, $2, coalesce($3, 'infinity'), coalesce($4, '-infinity'), $5, $6)"
    ),
    types: &[
        Type::TEXT_ARRAY,
        Type::TEXT,
        Type::TIMESTAMPTZ,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
    ],
    limit: Duration::from_secs(3),
};
const ENDED: Call = Call {
    sql: from_any!("desk.ended($1, $2, coalesce($3, 'infinity'), $4, $5)"),
    types: &[
        Type::TEXT_ARRAY,
        Type::TEXT,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
    ],
    limit: Duration::from_secs(3),
};
const ONE: Call = Call {
    sql: from_any!("desk.view($1)"),
    types: &[Type::UUID],
    limit: Duration::from_secs(3),
};

/// A manual task that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Work {
    /// Verify the data subject's identity.
    Approve,
    /// Check why no target had data for the data subject.
    NobodyFound,
    /// Execute a correction or an opt-out.
    CarryOut,
    /// Deliver the export to the data subject.
    HandOver,
    /// Resubmit the request with an identifier that a target needs.
    FileAgain,
    /// Send the acknowledgment that a law requires. A request can have another task at the same
    /// time.
    Acknowledge,
    /// Send the final response to a closed request.
    Respond,
}

impl Work {
    pub const ALL: [Self; 7] = [
        Self::Approve,
        Self::NobodyFound,
        Self::CarryOut,
        Self::HandOver,
        Self::FileAgain,
        Self::Acknowledge,
        Self::Respond,
    ];
}

/// A request in one of the desk's lists.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Entry {
    pub id: Uuid,
    pub kind: Kind,
    /// The applicable laws. Kept as strings, because a newer gateway may use a regime that this
    /// release does not know.
    pub regimes: Vec<String>,
    pub channel: Channel,
    pub state: State,
    /// Whether the request is done at every target, but held because of an unaccepted omission.
    #[serde(default)]
    pub held: bool,
    /// The time of receipt, from which the deadlines are computed.
    pub received_at: Timestamp,
    /// The legal deadline, including any extension.
    pub deadline: Timestamp,
    pub extended: bool,
    /// The pending manual task. Set only in the task list.
    #[serde(default)]
    pub work: Option<Work>,
    /// When the task is due. Can be earlier than the response deadline.
    #[serde(default)]
    pub work_due: Option<Timestamp>,
    /// Targets that need another identifier.
    #[serde(default)]
    pub targets: Vec<String>,
    /// When the export expires.
    #[serde(default)]
    pub fetch_by: Option<Timestamp>,
    /// The number of steps. The step counts are set only in the list of open requests.
    #[serde(default)]
    pub steps: u32,
    #[serde(default)]
    pub steps_done: u32,
    /// The number of unfinished steps that have failed.
    #[serde(default)]
    pub steps_failing: u32,
    #[serde(default)]
    pub closed_at: Option<Timestamp>,
    /// The outcome that a user recorded when closing the request.
    #[serde(default)]
    pub outcome: Option<String>,
}

impl Entry {
    /// Returns the pagination cursor that continues after this row.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        Cursor {
            at: self.work_due.or(self.closed_at).unwrap_or(self.deadline),
            id: self.id,
        }
    }
}

/// A problem that blocks requests and that only an administrator can fix.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct TargetTrouble {
    /// The affected target. `None` if the cause is an omission in the workflow's rules.
    #[serde(default)]
    pub target: Option<String>,
    /// A reason code.
    pub reason: String,
    /// The problem and its remedy, for an administrator. May name objects, but never contains data
    /// values.
    #[serde(default)]
    pub detail: Option<String>,
    /// The number of blocked requests, capped at [`TASK_COUNT_LIMIT`].
    pub waiting: u32,
    /// The earliest deadline of the blocked requests. `None` if the count reached the cap.
    #[serde(default)]
    pub nearest: Option<Timestamp>,
}

/// One page of manual tasks, earliest deadline first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct ToDo {
    pub entries: Vec<Entry>,
    /// The number of tasks of each kind, capped at [`TASK_COUNT_LIMIT`].
    pub counts: BTreeMap<Work, u32>,
    /// Problems that need an administrator.
    pub troubles: Vec<TargetTrouble>,
}

/// A request with its audit history.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Case {
    #[serde(flatten)]
    pub view: RequestView,
    /// User actions on the request, newest first.
    pub deeds: Vec<Deed>,
    /// The state of the final response. Set only for a closed request that requires one.
    #[serde(default)]
    pub response: Option<FinalResponse>,
    /// The ID of the last audit entry that changed the request, or 0 if there is none.
    last_entry: i64,
}

/// The final response to a closed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct FinalResponse {
    /// When the final letter was recorded or the export was delivered.
    pub sent_at: Option<Timestamp>,
    /// When the contact address expires. Unset once the final letter is recorded or the address has expired.
    pub contact_expires_at: Option<Timestamp>,
}

impl Case {
    /// Returns whether the request is closed and still on the task list for its final response.
    #[must_use]
    pub fn is_response_pending(&self) -> bool {
        self.response
            .is_some_and(|r| r.contact_expires_at.is_some())
    }

    /// Returns the version to pass to [`Ledger::apply_action_if_unchanged`].
    #[must_use]
    pub fn seen(&self) -> Seen {
        Seen {
            state: self.view.state,
            entry: self.last_entry,
        }
    }
}

/// A filter for the list of open requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenFilter {
    /// The states to include.
    pub states: Vec<State>,
    /// If set, only requests of this kind.
    pub kind: Option<Kind>,
    /// If set, only requests whose deadline is before this time.
    pub due_before: Option<Timestamp>,
}

/// Counts of open requests and a weekly trend. A count that equals [`OVERVIEW_LIMIT`] is a lower bound.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Overview {
    /// All open requests.
    pub open: u32,
    /// Open requests that are past their response deadline.
    pub overdue: u32,
    /// Open requests whose response deadline is in the next 7 days.
    pub due_soon: u32,
    /// Requests that await approval.
    pub awaiting_approval: u32,
    /// Open requests by type.
    pub open_by_kind: BTreeMap<Kind, u32>,
    /// The trend, oldest week first. The last week is the current one.
    pub weeks: Vec<WeekCounts>,
    /// Whether the trend reached the limit. Any of its counts may then be too low.
    pub truncated: bool,
}

/// The requests that were received and closed in one week.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct WeekCounts {
    /// Monday, 00:00 UTC.
    pub start: Timestamp,
    /// Requests received in this week, whatever their state is now.
    pub received: u32,
    /// Requests closed in this week, with any outcome.
    pub closed: u32,
}

impl Ledger {
    /// Returns up to `limit` requests whose ID ends in `suffix` (12 hexadecimal digits), newest
    /// first.
    pub async fn find_by_id_suffix(
        &self,
        suffix: &str,
        limit: u16,
    ) -> Result<Vec<Entry>, LedgerError> {
        let limit = i32::from(limit);
        let parameters: [&(dyn tokio_postgres::types::ToSql + Sync); 2] = [&suffix, &limit];
        let rows = self.pool.rows(&FIND_BY_ID_SUFFIX, &parameters).await?;
        let entries: Value = rows.first().ok_or_else(not_understood)?.try_get(0)?;
        view(entries)
    }
}

impl Instances {
    /// Returns the overview, with a trend over the last `weeks` weeks.
    pub async fn overview(&self, weeks: u8) -> Result<Answer<Overview>, LedgerError> {
        let limit = i32::try_from(OVERVIEW_LIMIT).unwrap_or(i32::MAX);
        let parameters = vec![boxed(i32::from(weeks)), boxed(limit)];
        self.ask(&OVERVIEW, parameters).await?.read(view)
    }

    /// Returns up to `limit` tasks of the given kinds, starting after the cursor.
    pub async fn to_do(
        &self,
        work: &[Work],
        after: Option<Cursor>,
        most: u16,
    ) -> Result<Answer<ToDo>, LedgerError> {
        let work: Vec<String> = work.iter().map(word).collect();
        let (at, id) = place(after, Uuid::nil());
        let enough = i32::try_from(ENOUGH).unwrap_or(i32::MAX);
        let of = vec![
            boxed(work),
            boxed(at),
            boxed(id),
            boxed(i32::from(most)),
            boxed(enough),
        ];
        self.ask(&TO_DO, of).await?.read(view)
    }

    /// Returns up to `limit` open requests in deadline order, starting after the cursor.
    pub async fn open(
        &self,
        filter: &OpenFilter,
        after: Option<Cursor>,
        most: u16,
    ) -> Result<Answer<Vec<Entry>>, LedgerError> {
        let states: Vec<String> = filter.states.iter().map(word).collect();
        let (at, id) = place(after, Uuid::nil());
        let of = vec![
            boxed(states),
            boxed(filter.kind.as_ref().map(word)),
            boxed(filter.due_before),
            boxed(at),
            boxed(id),
            boxed(i32::from(most)),
        ];
        self.ask(&OPEN, of).await?.read(view)
    }

    /// Returns up to `limit` closed requests in the given states, most recently closed first,
    /// starting before the cursor.
    pub async fn ended(
        &self,
        states: &[State],
        kind: Option<Kind>,
        before: Option<Cursor>,
        most: u16,
    ) -> Result<Answer<Vec<Entry>>, LedgerError> {
        let states: Vec<String> = states.iter().map(word).collect();
        let (at, id) = place(before, Uuid::max());
        let of = vec![
            boxed(states),
            boxed(kind.as_ref().map(word)),
            boxed(at),
            boxed(id),
            boxed(i32::from(most)),
        ];
        self.ask(&ENDED, of).await?.read(view)
    }

    /// Returns the details of a request, or `None` if it does not exist.
    pub async fn request(&self, id: Uuid) -> Result<Answer<Option<Case>>, LedgerError> {
        let read = |found: Value| {
            let found = (!found.is_null()).then(|| view(found));
            found.transpose()
        };
        self.ask(&ONE, vec![boxed(id)]).await?.read(read)
    }
}

fn boxed<T: tokio_postgres::types::ToSql + Sync + Send + 'static>(
    value: T,
) -> Box<dyn tokio_postgres::types::ToSql + Sync + Send> {
    Box::new(value)
}

fn place(after: Option<Cursor>, otherwise: Uuid) -> (Option<Timestamp>, Uuid) {
    after.map_or((None, otherwise), |a| (Some(a.at), a.id))
}
