//! Serves the task list: requests that are waiting for a user, earliest deadline first, and
//! blockers that an administrator must resolve.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use domicile_ledger::desk::{TASK_COUNT_LIMIT, RequestRow, RequestBlocker, TaskList, TaskKind};
use domicile_ledger::instances::ReadResult;
use jiff::Timestamp;
use serde::Deserialize;

use super::several::{MANY, Offer};
use super::{Guest, PAGE, Page, Tab, Truth, act, away, forbidden, misread, place, place_of, short};
use crate::dates::{Claim, Due};
use crate::state::Desk;
use crate::visitor::Visitor;
use crate::words;

#[derive(Debug, Default, Deserialize)]
struct Wanted {
    what: Option<TaskKind>,
    after: Option<String>,
}

struct Line {
    id: uuid::Uuid,
    /// Distinguishes the rows of a request that has an acknowledgment and other work pending.
    row_prefix: &'static str,
    short: String,
    due: Due,
    kind: &'static str,
    work: &'static str,
    brief: String,
}

impl Line {
    fn of(entry: &RequestRow, now: Timestamp) -> Self {
        let claim = claim(entry);
        let due_at = entry.task_due.unwrap_or(entry.deadline);
        let (row_prefix, due) = match entry.task {
            Some(TaskKind::Acknowledge) => ("a", claim.acknowledgment_due(due_at, now)),
            _ => ("r", claim.due(due_at, now)),
        };
        Self {
            id: entry.id,
            row_prefix,
            short: short(entry.id),
            due,
            kind: words::kind(entry.kind),
            work: entry.task.map_or("", words::work),
            brief: words::brief(entry),
        }
    }
}

pub(super) fn claim(entry: &RequestRow) -> Claim<'_> {
    Claim {
        kind: entry.kind,
        regimes: &entry.regimes,
        received: entry.received_at,
        extended: entry.extended,
    }
}

/// A problem that blocks requests until an administrator resolves it.
struct Obstacle {
    what: String,
    who: &'static str,
    waiting: String,
    due: Option<Due>,
    message: String,
}

impl Obstacle {
    fn of(trouble: &RequestBlocker, desk: &Desk, now: Timestamp) -> Self {
        // The blocked requests may fall under different laws, so the deadline is shown in UTC.
        let due = trouble.nearest_deadline.map(|nearest| {
            let nobodys = Claim {
                kind: domicile_ledger::model::PrivacyRequestKind::Deletion,
                regimes: &[],
                received: now,
                extended: false,
            };
            nobodys.due(nearest, now)
        });
        let words = words::obstacle(trouble.target.as_deref(), &trouble.reason);
        let workflow = format!("{}/{}", desk.namespace, desk.workflow);
        let day = due.as_ref().map(|due| due.day.as_str());
        Self {
            what: words.what,
            who: words.who,
            waiting: words::requests(trouble.waiting),
            message: words::message(trouble, &workflow, day),
            due,
        }
    }
}

/// A link that filters the list by kind of task.
struct Sort {
    address: String,
    label: &'static str,
    count: String,
    chosen: bool,
}

/// The bulk action forms below the list.
struct Together {
    what: String,
    offers: Vec<Offer>,
    /// The number of matching requests, capped at the ledger's counting limit.
    all: u32,
    /// Whether the user must type `total` to confirm.
    many: bool,
    /// When the requests were counted. Later ones are excluded, because the user has not seen them.
    until: Timestamp,
}

impl Together {
    fn of(list: &TaskList, what: Option<TaskKind>, visitor: &Visitor, until: Timestamp) -> Option<Self> {
        let work = what.filter(|_| !list.entries.is_empty())?;
        let offers = Offer::of(work, visitor.may);
        let all = list.counts.get(&work).copied().unwrap_or(0);
        (!offers.is_empty()).then(|| Self {
            what: act::word(&work),
            offers,
            all,
            many: all > MANY,
            until,
        })
    }
}

#[derive(Template)]
#[template(path = "to_do.html")]
struct List {
    obstacles: Vec<Obstacle>,
    sorts: Vec<Sort>,
    lines: Vec<Line>,
    first: bool,
    next: Option<String>,
    together: Option<Together>,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    if !visitor.may.list {
        return forbidden(&desk, &visitor, "list");
    }
    let Ok(Query(wanted)) = Query::<Wanted>::try_from_uri(&uri) else {
        return misread("/");
    };
    let after = match wanted.after.as_deref().map(place_of) {
        Some(None) => return misread("/"),
        after => after.flatten(),
    };
    let now = Timestamp::now();
    let sorts = wanted.what.map_or(TaskKind::ALL.to_vec(), |what| vec![what]);
    let read = desk.ledger.list_tasks(&sorts, after, PAGE + 1).await;
    let (ReadResult { value: list, .. }, truth) = match read {
        Ok(read) => {
            let truth = Truth::of(&read, now);
            (read, truth)
        }
        Err(e) => match desk.remembered() {
            Some(last) => {
                let truth = Truth {
                    old: true,
                    remembered: true,
                    ..Truth::of(&last, now)
                };
                (of_these(last, &sorts), truth)
            }
            None => return away(&e),
        },
    };
    let page = Page {
        title: "Tasks",
        tab: Some(Tab::ToDo),
        visitor: &visitor,
        truth,
        secret: false,
    };
    let what = wanted.what;
    let body = List {
        obstacles: list
            .blockers
            .iter()
            .map(|t| Obstacle::of(t, &desk, now))
            .collect(),
        sorts: sorts_of(&list, what),
        together: Together::of(&list, what, &visitor, truth.at.unwrap_or(now))
            .filter(|_| !truth.remembered),
        first: after.is_none() || truth.remembered,
        next: (list.entries.len() > usize::from(PAGE) && !truth.remembered)
            .then(|| list.entries.get(usize::from(PAGE) - 1))
            .flatten()
            .map(|last| address(what, Some(place(last.cursor())))),
        lines: list
            .entries
            .iter()
            .take(usize::from(PAGE))
            .map(|entry| Line::of(entry, now))
            .collect(),
    };
    page.answer(&desk, &headers, &body)
}

/// Filters the cached list by kind of task.
fn of_these(mut last: ReadResult<TaskList>, sorts: &[TaskKind]) -> ReadResult<TaskList> {
    let entries = &mut last.value.entries;
    entries.retain(|entry| entry.task.is_some_and(|work| sorts.contains(&work)));
    last
}

fn sorts_of(list: &TaskList, chosen: Option<TaskKind>) -> Vec<Sort> {
    let count = |work| list.counts.get(&work).copied().unwrap_or(0);
    let numbers = TaskKind::ALL.map(count);
    let all = if numbers.iter().any(|n| *n >= TASK_COUNT_LIMIT) {
        words::count(TASK_COUNT_LIMIT)
    } else {
        numbers.iter().sum::<u32>().to_string()
    };
    let everything = Sort {
        address: address(None, None),
        label: "All tasks",
        count: all,
        chosen: chosen.is_none(),
    };
    let sorts = TaskKind::ALL.into_iter().map(|work| Sort {
        address: address(Some(work), None),
        label: words::work(work),
        count: words::count(count(work)),
        chosen: chosen == Some(work),
    });
    std::iter::once(everything).chain(sorts).collect()
}

fn address(what: Option<TaskKind>, after: Option<String>) -> String {
    let what = what.and_then(|what| serde_json::to_value(what).ok());
    let what = what
        .as_ref()
        .and_then(serde_json::Value::as_str)
        .map(|w| format!("what={w}"));
    let after = after.map(|after| format!("after={after}"));
    let all: Vec<String> = what.into_iter().chain(after).collect();
    if all.is_empty() {
        "/".to_owned()
    } else {
        format!("/?{}", all.join("&"))
    }
}
