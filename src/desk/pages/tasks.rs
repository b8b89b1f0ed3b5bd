//! Serves the start page of the desk. It lists the privacy requests that wait for a manual task,
//! such as an approval, earliest deadline first. It also lists blockers: problems that stop
//! requests until an administrator resolves them.
//!
//! If the ledger does not respond, the page shows the last cached list.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use domicile_ledger::desk::{RequestBlocker, RequestRow, TASK_COUNT_LIMIT, TaskKind, TaskList};
use domicile_ledger::standby_reads::ReadResult;
use jiff::Timestamp;
use serde::Deserialize;

use super::bulk_actions::{BulkAction, CONFIRMATION_THRESHOLD};
use super::{
    Freshness, PAGE_SIZE, Page, Tab, UserExtension, bad_request, decode_cursor, encode_cursor,
    forbidden, form_values, ledger_unavailable,
};
use crate::dates::{DeadlineContext, DueDate};
use crate::state::Desk;
use crate::ui_text::{self, short_reference};
use crate::user::User;

#[derive(Debug, Default, Deserialize)]
struct TaskListParams {
    #[serde(rename = "what")]
    task: Option<TaskKind>,
    after: Option<String>,
}

struct TaskRow {
    id: uuid::Uuid,
    /// Distinguishes the rows of a request that has several tasks.
    row_prefix: &'static str,
    short_reference: String,
    due: DueDate,
    kind: String,
    task: &'static str,
    summary: String,
    on_legal_hold: bool,
    assignee: Option<String>,
}

impl TaskRow {
    fn new(entry: &RequestRow, now: Timestamp) -> Self {
        let context = deadline_context(entry);
        let due_at = entry.task_due.unwrap_or(entry.deadline);
        let (row_prefix, due) = match entry.task {
            Some(TaskKind::Acknowledge) => ("a", context.acknowledgment_due_date(due_at, now)),
            Some(TaskKind::OnHold) => ("h", context.due_date(due_at, now)),
            Some(TaskKind::Manual) => ("m", context.due_date(due_at, now)),
            _ => ("r", context.due_date(due_at, now)),
        };
        Self {
            id: entry.id,
            row_prefix,
            short_reference: short_reference(entry.id),
            due,
            kind: ui_text::row_kind_label(entry),
            task: match entry.task {
                Some(TaskKind::Approve) if entry.is_appeal => "Decide appeal",
                task => task.map_or("", ui_text::task_label),
            },
            summary: ui_text::task_summary(entry),
            // The name of that task already reports the hold.
            on_legal_hold: entry.on_legal_hold && entry.task != Some(TaskKind::OnHold),
            assignee: entry.assignee.clone(),
        }
    }
}

pub(super) fn deadline_context(entry: &RequestRow) -> DeadlineContext<'_> {
    DeadlineContext {
        kind: entry.kind,
        regimes: &entry.regimes,
        received_at: entry.received_at,
        extended: entry.extended,
    }
}

/// A problem that blocks requests until an administrator resolves it.
struct BlockerRow {
    problem: String,
    remedy: &'static str,
    blocked_requests: String,
    due: Option<DueDate>,
    admin_message: String,
}

impl BlockerRow {
    fn new(blocker: &RequestBlocker, desk: &Desk, now: Timestamp) -> Self {
        // The blocked requests may fall under different laws, so the deadline is shown in UTC.
        let due = blocker.nearest_deadline.map(|nearest| {
            let generic_context = DeadlineContext {
                kind: domicile_requests::model::PrivacyRequestKind::Deletion,
                regimes: &[],
                received_at: now,
                extended: false,
            };
            generic_context.due_date(nearest, now)
        });
        let description = ui_text::describe_blocker(
            blocker.target.as_deref(),
            &blocker.reason,
            blocker.detail.as_deref(),
        );
        let workflow = format!("{}/{}", desk.namespace, desk.workflow_name);
        let day = due.as_ref().map(|due| due.day.as_str());
        Self {
            problem: description.problem,
            remedy: description.remedy,
            blocked_requests: ui_text::request_count(blocker.waiting),
            admin_message: ui_text::admin_message(blocker, &workflow, day),
            due,
        }
    }
}

/// A link that filters the list by kind of task.
struct TaskFilter {
    url: String,
    label: &'static str,
    count: String,
    selected: bool,
}

/// The bulk action forms below the list.
struct BulkActionBar {
    task: String,
    actions: Vec<BulkAction>,
    /// The number of matching requests, capped at the ledger's counting limit.
    total: u32,
    /// Whether the user must type `total` to confirm.
    needs_confirmation: bool,
    /// When the requests were counted. Later ones are excluded, because the user has not seen them.
    as_of: Timestamp,
}

impl BulkActionBar {
    fn new(
        list: &TaskList,
        selected_task: Option<TaskKind>,
        user: &User,
        as_of: Timestamp,
    ) -> Option<Self> {
        let task = selected_task.filter(|_| !list.entries.is_empty())?;
        let actions = BulkAction::available(task, user.permissions);
        let total = list.counts.get(&task).copied().unwrap_or(0);
        (!actions.is_empty()).then(|| Self {
            task: form_values::to_wire_name(&task),
            actions,
            total,
            needs_confirmation: total > CONFIRMATION_THRESHOLD,
            as_of,
        })
    }
}

#[derive(Template)]
#[template(path = "to_do.html")]
struct TasksPage {
    blockers: Vec<BlockerRow>,
    filters: Vec<TaskFilter>,
    /// The manual targets with open tasks, each with the number of requests.
    manual_tasks: Vec<(String, String)>,
    due_holds: u32,
    scan_findings: Vec<String>,
    /// The targets whose residual copies are past their date, each with the cause.
    overdue_residue: Vec<(String, String)>,
    /// IDs and short references.
    undecided_holds: Vec<(uuid::Uuid, String)>,
    rows: Vec<TaskRow>,
    is_first_page: bool,
    next_url: Option<String>,
    bulk: Option<BulkActionBar>,
}

/// Handles `GET /`: shows one page of tasks, optionally of one kind.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.list {
        return forbidden(&desk, &user, "list");
    }
    let Ok(Query(params)) = Query::<TaskListParams>::try_from_uri(&uri) else {
        return bad_request("/");
    };
    let after = match params.after.as_deref().map(decode_cursor) {
        Some(None) => return bad_request("/"),
        after => after.flatten(),
    };
    let now = Timestamp::now();
    let task_kinds = params
        .task
        .map_or(TaskKind::ALL.to_vec(), |selected_task| vec![selected_task]);
    let result = desk
        .reader
        .list_tasks(&task_kinds, after, PAGE_SIZE + 1)
        .await;
    let (ReadResult { value: list, .. }, freshness) = match result {
        Ok(result) => {
            let freshness = Freshness::from_read(&result, now);
            (result, freshness)
        }
        Err(e) => match desk.cached_task_list() {
            Some(last) => {
                let freshness = Freshness {
                    stale: true,
                    from_cache: true,
                    ..Freshness::from_read(&last, now)
                };
                (retain_tasks(last, &task_kinds), freshness)
            }
            None => return ledger_unavailable(&e),
        },
    };
    let page = Page {
        title: "Tasks",
        tab: Some(Tab::ToDo),
        user: &user,
        freshness,
        has_personal_data: false,
    };
    let selected_task = params.task;
    let body = TasksPage {
        blockers: list
            .blockers
            .iter()
            .map(|t| BlockerRow::new(t, &desk, now))
            .collect(),
        scan_findings: list.scan_findings.clone(),
        overdue_residue: Vec::from_iter(list.overdue_residue.clone()),
        due_holds: if user.permissions.hold {
            list.due_holds
        } else {
            0
        },
        manual_tasks: list
            .manual_tasks
            .iter()
            .map(|(target, count)| (target.clone(), ui_text::request_count(*count)))
            .collect(),
        undecided_holds: list
            .undecided_holds
            .iter()
            .filter(|_| user.permissions.hold)
            .map(|id| (*id, short_reference(*id)))
            .collect(),
        filters: task_filters(&list, selected_task),
        bulk: BulkActionBar::new(&list, selected_task, &user, freshness.as_of.unwrap_or(now))
            .filter(|_| !freshness.from_cache),
        is_first_page: after.is_none() || freshness.from_cache,
        next_url: (list.entries.len() > usize::from(PAGE_SIZE) && !freshness.from_cache)
            .then(|| list.entries.get(usize::from(PAGE_SIZE) - 1))
            .flatten()
            .map(|last| tasks_url(selected_task, Some(encode_cursor(last.cursor())))),
        rows: list
            .entries
            .iter()
            .take(usize::from(PAGE_SIZE))
            .map(|entry| TaskRow::new(entry, now))
            .collect(),
    };
    page.respond(&desk, &headers, &body)
}

/// Filters the cached list by kind of task.
fn retain_tasks(mut last: ReadResult<TaskList>, task_kinds: &[TaskKind]) -> ReadResult<TaskList> {
    let entries = &mut last.value.entries;
    entries.retain(|entry| entry.task.is_some_and(|task| task_kinds.contains(&task)));
    last
}

fn task_filters(list: &TaskList, selected: Option<TaskKind>) -> Vec<TaskFilter> {
    let count = |task| list.counts.get(&task).copied().unwrap_or(0);
    let counts = TaskKind::ALL.map(count);
    let total = if counts.iter().any(|n| *n >= TASK_COUNT_LIMIT) {
        ui_text::task_count(TASK_COUNT_LIMIT)
    } else {
        counts.iter().sum::<u32>().to_string()
    };
    let all_tasks = TaskFilter {
        url: tasks_url(None, None),
        label: "All tasks",
        count: total,
        selected: selected.is_none(),
    };
    let filters = TaskKind::ALL.into_iter().map(|task| TaskFilter {
        url: tasks_url(Some(task), None),
        label: ui_text::task_label(task),
        count: ui_text::task_count(count(task)),
        selected: selected == Some(task),
    });
    std::iter::once(all_tasks).chain(filters).collect()
}

fn tasks_url(selected_task: Option<TaskKind>, after: Option<String>) -> String {
    let selected_task =
        selected_task.and_then(|selected_task| serde_json::to_value(selected_task).ok());
    let selected_task = selected_task
        .as_ref()
        .and_then(serde_json::Value::as_str)
        .map(|name| format!("what={name}"));
    let after = after.map(|after| format!("after={after}"));
    let parts: Vec<String> = selected_task.into_iter().chain(after).collect();
    if parts.is_empty() {
        "/".to_owned()
    } else {
        format!("/?{}", parts.join("&"))
    }
}
