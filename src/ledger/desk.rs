//! Reads the data that the desk shows: manual tasks, lists of privacy requests, the overview and
//! request details. An omission is data in a target that its erasure rules do not cover.
//!
//! The results contain no personal data of data subjects. `functions/tasks.sql` decides which tasks
//! exist.

mod closed_list;

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio_postgres::types::Type;
use uuid::Uuid;

pub use self::closed_list::{ClosedFilter, ClosedPage};
use super::Ledger;
use super::actions::RequestVersion;
use super::error::LedgerError;
use super::json::{decode_error, decode_json, variant_name};
use super::pool::Query;
use super::standby_reads::{LedgerReader, ReadResult, select_with_lsn};
use super::types::Cursor;
use domicile_requests::actions::AuditEvent;
use domicile_requests::model::{Channel, PrivacyRequestKind, RequestState};
use domicile_requests::outcome::{Disposition, OutcomeInputs};
use domicile_requests::view::RequestView;

/// The cap on each count in the task list. A count that equals it is a lower bound.
pub const TASK_COUNT_LIMIT: u32 = 1_000;
/// The number of failures after which a step needs attention. With fewer, it may still recover on
/// its own. Must match `functions/tasks.sql`.
pub const PERSISTENT_FAILURE_THRESHOLD: u32 = 5;
/// The cap on each count in the [`Overview`], so that its cost does not grow with the ledger.
pub const OVERVIEW_LIMIT: u32 = 10_000;

const OVERVIEW_QUERY: Query = Query {
    sql: select_with_lsn!("desk.overview($1, $2)"),
    types: &[Type::INT4, Type::INT4],
    timeout: Duration::from_secs(3),
};
const FIND_BY_ID_SUFFIX_QUERY: Query = Query {
    sql: "SELECT desk.find_by_id_suffix($1, $2)",
    types: &[Type::TEXT, Type::INT4],
    timeout: Duration::from_secs(10),
};
const LIST_TASKS_QUERY: Query = Query {
    sql: select_with_lsn!("desk.task_page($1, coalesce($2, '-infinity'), $3, $4, $5)"),
    types: &[
        Type::TEXT_ARRAY,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
        Type::INT4,
    ],
    timeout: Duration::from_secs(3),
};
const LIST_OPEN_QUERY: Query = Query {
    sql: select_with_lsn!(
        "desk.open_page($1, $2, coalesce($3, 'infinity'), coalesce($4, '-infinity'), $5, $6, $7, $8, $9, $10)"
    ),
    types: &[
        Type::TEXT_ARRAY,
        Type::TEXT,
        Type::TIMESTAMPTZ,
        Type::TIMESTAMPTZ,
        Type::UUID,
        Type::INT4,
        Type::TEXT,
        Type::BOOL,
        Type::BOOL,
        Type::BOOL,
    ],
    timeout: Duration::from_secs(3),
};
const LIST_ASSIGNEES_QUERY: Query = Query {
    sql: select_with_lsn!("desk.list_assignees($1)"),
    types: &[Type::INT4],
    timeout: Duration::from_secs(3),
};
const REQUEST_DETAILS_QUERY: Query = Query {
    sql: select_with_lsn!("desk.view($1)"),
    types: &[Type::UUID],
    timeout: Duration::from_secs(3),
};

/// A manual task that a request needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskKind {
    /// Verify the data subject's identity.
    Approve,
    /// Check why no target had data for the data subject.
    #[serde(rename = "nobody-found")]
    ReviewNoMatch,
    /// Execute a correction or an opt-out.
    #[serde(rename = "carry-out")]
    ExecuteManually,
    /// Deliver the export to the data subject.
    #[serde(rename = "hand-over")]
    DeliverExport,
    /// Resubmit the request with an identifier that a target needs.
    #[serde(rename = "file-again")]
    Resubmit,
    /// Send the acknowledgment that a law requires. A request can have another task at the same
    /// time.
    Acknowledge,
    /// Send the final response to a closed request.
    Respond,
    /// Record an exception or extend the deadline, unless the legal hold ends in time.
    OnHold,
    /// Carry out the request at manual targets.
    Manual,
}

impl TaskKind {
    pub const ALL: [Self; 9] = [
        Self::Approve,
        Self::ReviewNoMatch,
        Self::ExecuteManually,
        Self::DeliverExport,
        Self::Resubmit,
        Self::Acknowledge,
        Self::Respond,
        Self::OnHold,
        Self::Manual,
    ];
}

/// A request in one of the desk's lists.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RequestRow {
    pub id: Uuid,
    pub kind: PrivacyRequestKind,
    /// The applicable laws. Kept as strings, because a newer gateway may use a regime that this
    /// release does not know.
    pub regimes: Vec<String>,
    pub channel: Channel,
    pub state: RequestState,
    /// Whether the request is done at every target, but cannot close until an administrator covers
    /// or accepts an omission.
    #[serde(default)]
    pub held: bool,
    #[serde(default)]
    pub on_legal_hold: bool,
    #[serde(default)]
    pub is_appeal: bool,
    /// The time of receipt, from which the deadlines are computed.
    pub received_at: Timestamp,
    /// The legal deadline, including any extension.
    pub deadline: Timestamp,
    /// Whether the deadline was extended.
    pub extended: bool,
    #[serde(default)]
    pub assignee: Option<String>,
    /// The pending manual task. Set only in the task list.
    #[serde(default)]
    #[serde(rename = "work")]
    pub task: Option<TaskKind>,
    /// When the task is due. Can be earlier than the response deadline.
    #[serde(default)]
    #[serde(rename = "work_due")]
    pub task_due: Option<Timestamp>,
    /// Whether the task is a letter whose email has failed or is delayed.
    #[serde(default)]
    pub unsent_email: bool,
    /// The purposes of an opt-out. Set only in the list of a manual target's tasks.
    #[serde(default)]
    pub purposes: Vec<String>,
    /// Targets that need another identifier, or that have a manual task.
    #[serde(default)]
    pub targets: Vec<String>,
    /// When the export expires.
    #[serde(default)]
    pub fetch_by: Option<Timestamp>,
    /// When the relay accepted the letter that links to the export.
    #[serde(default)]
    pub released_at: Option<Timestamp>,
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
    /// Set for a closed request.
    #[serde(default)]
    pub outcome_inputs: Option<OutcomeInputs>,
}

impl RequestRow {
    #[must_use]
    pub fn disposition(&self) -> Disposition {
        self.outcome_inputs
            .as_ref()
            .map_or(Disposition::Open, |inputs| inputs.outcome().disposition())
    }

    /// Returns the pagination cursor that continues after this row.
    #[must_use]
    pub fn cursor(&self) -> Cursor {
        Cursor {
            at: self.task_due.or(self.closed_at).unwrap_or(self.deadline),
            id: self.id,
        }
    }
}

/// A problem that blocks requests and that only an administrator can fix.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RequestBlocker {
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
    #[serde(rename = "nearest")]
    pub nearest_deadline: Option<Timestamp>,
}

/// One page of manual tasks, earliest deadline first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct TaskList {
    pub entries: Vec<RequestRow>,
    /// The number of tasks of each kind, capped at [`TASK_COUNT_LIMIT`].
    pub counts: BTreeMap<TaskKind, u32>,
    /// The number of open tasks of each manual target that has any, with the same cap.
    #[serde(default)]
    pub manual_tasks: BTreeMap<String, u32>,
    /// The number of legal holds whose review date has come.
    #[serde(default)]
    pub due_holds: u32,
    /// The targets in which a content scan has found erased data subjects.
    #[serde(default)]
    pub scan_findings: Vec<String>,
    /// The targets whose residual copies are past their date, each with the cause and the remedy.
    #[serde(default)]
    pub overdue_residue: BTreeMap<String, String>,
    /// The oldest released holds whose retained data awaits a decision.
    #[serde(default)]
    pub undecided_holds: Vec<Uuid>,
    /// Problems that need an administrator.
    #[serde(rename = "troubles")]
    pub blockers: Vec<RequestBlocker>,
}

/// A request with its audit history.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct RequestDetails {
    #[serde(flatten)]
    pub view: RequestView,
    /// User actions on the request, newest first.
    #[serde(rename = "deeds")]
    pub history: Vec<AuditEvent>,
    /// The state of the final response. Set only for a closed request that requires one.
    #[serde(default)]
    pub response: Option<FinalResponse>,
    /// Whether the request is a correction for which staff can enter values.
    #[serde(default)]
    pub accepts_correction: bool,
    /// Whether the request was denied, and its notes are still kept.
    #[serde(default)]
    pub has_denial_notes: bool,
    /// The same for the original of an appeal.
    #[serde(default)]
    pub original_has_notes: bool,
    /// The ID of the last audit entry that changed the request, or 0 if there is none.
    last_entry: i64,
}

/// The final response to a closed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct FinalResponse {
    /// When the final letter was recorded or the export was delivered.
    pub sent_at: Option<Timestamp>,
    /// When the contact address expires. Unset once the final letter is recorded or the address has
    /// expired.
    pub contact_expires_at: Option<Timestamp>,
}

impl RequestDetails {
    /// Returns whether the request is closed and still on the task list for its final response.
    #[must_use]
    pub fn is_response_pending(&self) -> bool {
        self.response
            .is_some_and(|r| r.contact_expires_at.is_some())
    }

    /// Returns the version to pass to [`Ledger::apply_action_if_unchanged`].
    #[must_use]
    pub fn version(&self) -> RequestVersion {
        RequestVersion {
            state: self.view.state,
            last_entry_id: self.last_entry,
        }
    }
}

/// A filter for the list of open requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenFilter {
    /// The states to include.
    pub states: Vec<RequestState>,
    /// If set, only requests of this kind.
    pub kind: Option<PrivacyRequestKind>,
    /// If set, only requests whose deadline is before this time.
    pub due_before: Option<Timestamp>,
    pub assignee: AssigneeFilter,
    /// Only requests that wait for a legal hold.
    pub only_on_hold: bool,
    pub only_appeals: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AssigneeFilter {
    #[default]
    Any,
    Unassigned,
    User(String),
}

/// Counts of open requests and a weekly trend. A count that equals [`OVERVIEW_LIMIT`] is a lower
/// bound.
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
    pub open_by_kind: BTreeMap<PrivacyRequestKind, u32>,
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
    ) -> Result<Vec<RequestRow>, LedgerError> {
        let limit = i32::from(limit);
        let params: [&(dyn tokio_postgres::types::ToSql + Sync); 2] = [&suffix, &limit];
        let rows = self.pool.query(&FIND_BY_ID_SUFFIX_QUERY, &params).await?;
        let entries: Value = rows.first().ok_or_else(decode_error)?.try_get(0)?;
        decode_json(entries)
    }
}

impl LedgerReader {
    /// Returns the overview, with a trend over the last `weeks` weeks.
    pub async fn overview(&self, weeks: u8) -> Result<ReadResult<Overview>, LedgerError> {
        let limit = i32::try_from(OVERVIEW_LIMIT).unwrap_or(i32::MAX);
        let params = vec![boxed(i32::from(weeks)), boxed(limit)];
        self.query(&OVERVIEW_QUERY, params)
            .await?
            .try_map(decode_json)
    }

    /// Returns up to `limit` tasks of the given kinds, starting after the cursor.
    pub async fn list_tasks(
        &self,
        kinds: &[TaskKind],
        after: Option<Cursor>,
        limit: u16,
    ) -> Result<ReadResult<TaskList>, LedgerError> {
        let kinds: Vec<String> = kinds.iter().map(variant_name).collect();
        let (at, id) = cursor_params(after, Uuid::nil());
        let count_limit = i32::try_from(TASK_COUNT_LIMIT).unwrap_or(i32::MAX);
        let params = vec![
            boxed(kinds),
            boxed(at),
            boxed(id),
            boxed(i32::from(limit)),
            boxed(count_limit),
        ];
        self.query(&LIST_TASKS_QUERY, params)
            .await?
            .try_map(decode_json)
    }

    /// Returns up to `limit` open requests in deadline order, starting after the cursor.
    pub async fn list_open(
        &self,
        filter: &OpenFilter,
        after: Option<Cursor>,
        limit: u16,
    ) -> Result<ReadResult<Vec<RequestRow>>, LedgerError> {
        let states: Vec<String> = filter.states.iter().map(variant_name).collect();
        let (at, id) = cursor_params(after, Uuid::nil());
        let user = match &filter.assignee {
            AssigneeFilter::User(name) => Some(name.clone()),
            AssigneeFilter::Any | AssigneeFilter::Unassigned => None,
        };
        let params = vec![
            boxed(states),
            boxed(filter.kind.as_ref().map(variant_name)),
            boxed(filter.due_before),
            boxed(at),
            boxed(id),
            boxed(i32::from(limit)),
            boxed(user),
            boxed(filter.assignee == AssigneeFilter::Unassigned),
            boxed(filter.only_on_hold),
            boxed(filter.only_appeals),
        ];
        self.query(&LIST_OPEN_QUERY, params)
            .await?
            .try_map(decode_json)
    }

    /// Returns the first `limit` users to whom open requests are assigned, in alphabetical order.
    pub async fn list_assignees(&self, limit: u16) -> Result<ReadResult<Vec<String>>, LedgerError> {
        let params = vec![boxed(i32::from(limit))];
        self.query(&LIST_ASSIGNEES_QUERY, params)
            .await?
            .try_map(decode_json)
    }

    /// Returns the details of a request, or `None` if it does not exist.
    pub async fn get_request(
        &self,
        id: Uuid,
    ) -> Result<ReadResult<Option<RequestDetails>>, LedgerError> {
        let decode = |value: Value| {
            let value = (!value.is_null()).then(|| decode_json(value));
            value.transpose()
        };
        self.query(&REQUEST_DETAILS_QUERY, vec![boxed(id)])
            .await?
            .try_map(decode)
    }
}

fn boxed<T: tokio_postgres::types::ToSql + Sync + Send + 'static>(
    value: T,
) -> Box<dyn tokio_postgres::types::ToSql + Sync + Send> {
    Box::new(value)
}

/// Returns the cursor's time and ID as SQL parameters, or NULL and `default_id` for the first page.
fn cursor_params(cursor: Option<Cursor>, default_id: Uuid) -> (Option<Timestamp>, Uuid) {
    cursor.map_or((None, default_id), |a| (Some(a.at), a.id))
}
