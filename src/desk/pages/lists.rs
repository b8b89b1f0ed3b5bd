//! Serves the lists of open requests (earliest deadline first) and closed requests (most recently
//! closed first).
//!
//! Filters are query parameters, so that the Back button and bookmarks preserve them.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use domicile_ledger::Cursor;
use domicile_ledger::desk::{RequestRow, OpenFilter};
use domicile_ledger::instances::ReadResult;
use domicile_ledger::model::{PrivacyRequestKind, RequestState as Stand};
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use uuid::Uuid;

use super::refusals::{ClosedPage, list_by_outcome};
use super::to_do::claim;
use super::{
    Choice, Guest, PAGE, Page, Tab, Truth, away, forbidden, misread, place, place_of, short,
};
use crate::dates::{Due, moment};
use crate::figures::KINDS;
use crate::state::Desk;
use crate::words;

pub(super) const OPEN: [Stand; 4] = [
    Stand::AwaitingApproval,
    Stand::Open,
    Stand::InReview,
    Stand::Ready,
];
const ENDED: [Stand; 5] = [
    Stand::Closed,
    Stand::NobodyFound,
    Stand::Withdrawn,
    Stand::Unreadable,
    Stand::Expired,
];

/// The filter value for refused requests, which have no state of their own.
const REFUSED: &str = "refused";

/// The deadline filter that excludes overdue requests.
const UPCOMING: &str = "upcoming";

/// The query value, the label, and the upper bound of the deadline in days from now.
const DUE: [(&str, &str, i64); 5] = [
    ("late", "Overdue", 0),
    (UPCOMING, "Due in the next 7 days", 7),
    ("day", "Overdue or due in 24 hours", 1),
    ("week", "Overdue or due in 7 days", 7),
    ("month", "Overdue or due in 30 days", 30),
];

/// The query string. The form sends an empty value for an unset filter.
#[derive(Debug, Default, Deserialize)]
struct Asked {
    #[serde(default)]
    state: String,
    #[serde(default)]
    kind: String,
    #[serde(default)]
    due: String,
    #[serde(default)]
    after: String,
}

impl Asked {
    /// Returns the URL of the page after `last`, with the same filters.
    fn then(&self, path: &str, last: Cursor) -> String {
        let mut address = format!("{path}?");
        for (name, value) in [
            ("state", &self.state),
            ("kind", &self.kind),
            ("due", &self.due),
        ] {
            if !value.is_empty() {
                address.push_str(&format!("{name}={value}&"));
            }
        }
        address + "after=" + &place(last)
    }
}

fn choices<T: Copy + serde::Serialize>(
    all: &[T],
    label: fn(T) -> &'static str,
    asked: &str,
) -> Vec<Choice> {
    let word = |value: T| serde_json::to_value(value).ok();
    let each = all.iter().filter_map(|one| {
        let value = word(*one)?.as_str()?.to_owned();
        Some(Choice {
            chosen: value == asked,
            label: label(*one).to_owned(),
            value,
        })
    });
    each.collect()
}

/// Parses an enum value. An empty string means no filter.
fn one_of<T: DeserializeOwned>(asked: &str) -> Result<Option<T>, Error> {
    if asked.is_empty() {
        return Ok(None);
    }
    T::deserialize(StrDeserializer::new(asked)).map(Some)
}

pub(super) struct Line {
    pub(super) id: Uuid,
    pub(super) short: String,
    pub(super) kind: &'static str,
    pub(super) due: Due,
    pub(super) ended: Option<Ended>,
    pub(super) status: words::Badge,
    pub(super) more: String,
}

pub(super) struct Ended {
    pub(super) at: Timestamp,
    pub(super) day: String,
    pub(super) late: bool,
}

impl Line {
    pub(super) fn of(entry: &RequestRow, now: Timestamp) -> Self {
        let claim = claim(entry);
        Self {
            id: entry.id,
            short: short(entry.id),
            kind: words::kind(entry.kind),
            due: claim.due(entry.deadline, now),
            ended: entry.closed_at.map(|at| Ended {
                at,
                day: moment(at),
                late: at > entry.deadline,
            }),
            status: words::status_badge(entry.state, entry.outcome.as_deref()),
            more: progress(entry),
        }
    }
}

fn progress(entry: &RequestRow) -> String {
    if entry.held {
        return "On hold: some data is not covered by the workflow's rules".to_owned();
    }
    if entry.state != Stand::Open || entry.steps == 0 {
        return String::new();
    }
    let done = format!("{} of {} systems completed", entry.steps_done, entry.steps);
    match entry.steps_failing {
        0 => done,
        n => format!("{done}, {n} failing"),
    }
}

#[derive(Template)]
#[template(path = "list.html")]
struct List {
    path: &'static str,
    title: &'static str,
    states: Vec<Choice>,
    kinds: Vec<Choice>,
    dates: Vec<Choice>,
    lines: Vec<Line>,
    next: Option<String>,
    first: bool,
    /// Whether this is the list of closed requests.
    closed: bool,
}

pub(super) async fn open(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let path = "/open";
    if !visitor.may.list {
        return forbidden(&desk, &visitor, "list");
    }
    let now = Timestamp::now();
    let Some((asked, filter, after)) = filter(&uri, now) else {
        return misread(path);
    };
    let read = match desk.ledger.list_open(&filter, after, PAGE + 1).await {
        Ok(read) => read,
        Err(e) => return away(&e),
    };
    let dates = DUE.iter().map(|&(value, label, _)| Choice {
        value: value.to_owned(),
        label: label.to_owned(),
        chosen: value == asked.due,
    });
    let body = List {
        path,
        title: "Open requests",
        states: choices(&OPEN, words::state, &asked.state),
        kinds: choices(&KINDS, words::kind, &asked.kind),
        dates: dates.collect(),
        next: next(&read.value).map(|last| asked.then(path, last)),
        lines: lines(&read.value, now),
        first: asked.after.is_empty(),
        closed: false,
    };
    let page = Page {
        title: "Open requests",
        tab: Some(Tab::Open),
        visitor: &visitor,
        truth: Truth::of(&read, now),
        secret: false,
    };
    page.answer(&desk, &headers, &body)
}

type Place = Option<Cursor>;

fn filter(uri: &Uri, now: Timestamp) -> Option<(Asked, OpenFilter, Place)> {
    let (asked, state, kind, after) = asked::<4>(uri, &OPEN)?;
    let due_before = match &*asked.due {
        "" => None,
        due => {
            let (.., days) = DUE.iter().find(|(value, ..)| *value == due)?;
            Some(
                now.checked_add(SignedDuration::from_hours(24 * days))
                    .ok()?,
            )
        }
    };
    let filter = OpenFilter {
        states: state,
        kind,
        due_before,
    };
    // The list is ordered by deadline, so starting it at the current time skips overdue requests.
    let start = (asked.due == UPCOMING).then_some(Cursor {
        at: now,
        id: Uuid::nil(),
    });
    Some((asked, filter, after.or(start)))
}

/// Parses the query string. Returns `None` if it is invalid or names a state outside `states`.
fn asked<const N: usize>(
    uri: &Uri,
    states: &[Stand; N],
) -> Option<(Asked, Vec<Stand>, Option<PrivacyRequestKind>, Place)> {
    let Query(asked) = Query::<Asked>::try_from_uri(uri).ok()?;
    let state: Option<Stand> = match &*asked.state {
        REFUSED => Some(Stand::Withdrawn),
        state => one_of(state).ok()?,
    };
    if state.is_some_and(|state| !states.contains(&state)) {
        return None;
    }
    let kind = one_of(&asked.kind).ok()?;
    let after = match &*asked.after {
        "" => None,
        after => Some(place_of(after)?),
    };
    let states = state.map_or_else(|| states.to_vec(), |state| vec![state]);
    Some((asked, states, kind, after))
}

pub(super) async fn ended(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let path = "/ended";
    if !visitor.may.list {
        return forbidden(&desk, &visitor, "list");
    }
    let now = Timestamp::now();
    let Some((asked, states, kind, before)) = asked(&uri, &ENDED) else {
        return misread(path);
    };
    let read = match states.as_slice() {
        [state @ (Stand::Closed | Stand::Withdrawn)] => {
            let state = (asked.state != REFUSED).then_some(*state);
            list_by_outcome(&desk.ledger, state, kind, before).await
        }
        states => {
            let read = desk.ledger.list_closed(states, kind, before, PAGE + 1).await;
            read.map(|ReadResult { value: what, as_of }| ReadResult {
                value: ClosedPage {
                    next: next(&what),
                    entries: what,
                },
                as_of,
            })
        }
    };
    let read = match read {
        Ok(read) => read,
        Err(e) => return away(&e),
    };
    let mut outcomes = choices(&ENDED, words::state, &asked.state);
    outcomes.push(Choice::new(REFUSED, "Denied", asked.state == REFUSED));
    let body = List {
        path,
        title: "Closed requests",
        states: outcomes,
        kinds: choices(&KINDS, words::kind, &asked.kind),
        dates: Vec::new(),
        next: read.value.next.map(|last| asked.then(path, last)),
        lines: lines(&read.value.entries, now),
        first: before.is_none(),
        closed: true,
    };
    let page = Page {
        title: "Closed requests",
        tab: Some(Tab::Ended),
        visitor: &visitor,
        truth: Truth::of(&read, now),
        secret: false,
    };
    page.answer(&desk, &headers, &body)
}

fn lines(entries: &[RequestRow], now: Timestamp) -> Vec<Line> {
    let shown = entries.iter().take(usize::from(PAGE));
    shown.map(|entry| Line::of(entry, now)).collect()
}

/// Returns the cursor of the next page, if any. The query reads one row more than a page shows.
fn next(entries: &[RequestRow]) -> Option<Cursor> {
    let shown = usize::from(PAGE);
    let last = entries.get(shown - 1).filter(|_| entries.len() > shown);
    last.map(RequestRow::cursor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_says_what_is_looked_for() {
        let now = Timestamp::UNIX_EPOCH;
        let of = |query: &str| filter(&format!("/open?{query}").parse().unwrap(), now);
        let (_, all, after) = of("state=&kind=&due=").unwrap();
        assert_eq!((&*all.states, all.kind, after), (&OPEN[..], None, None));
        let (_, some, _) = of("state=ready&kind=access&due=week").unwrap();
        assert_eq!(some.states, [Stand::Ready]);
        assert_eq!(some.due_before.unwrap().to_string(), "1970-01-08T00:00:00Z");
        let (_, upcoming, start) = of("due=upcoming").unwrap();
        assert_eq!(upcoming.due_before, some.due_before);
        assert_eq!(start.unwrap().at, now);
        for wrong in [
            "state=closed",
            "state=refused",
            "state=x",
            "kind=x",
            "due=soon",
            "after=x",
        ] {
            assert!(of(wrong).is_none(), "{wrong}");
        }
    }
}
