//! Serves the lists of open and closed privacy requests. `/open` shows the earliest deadline first,
//! and `/ended` the most recently closed request.
//!
//! Filters are query parameters, so that the Back button and bookmarks preserve them.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use domicile_ledger::Cursor;
use domicile_ledger::desk::{AssigneeFilter, ClosedFilter, OpenFilter, RequestRow};
use domicile_requests::model::{PrivacyRequestKind, RequestState};
use domicile_requests::outcome::Disposition;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};
use uuid::Uuid;

use super::tasks::deadline_context;
use super::{
    FormOption, Freshness, PAGE_SIZE, Page, Tab, UserExtension, bad_request, decode_cursor,
    encode_cursor, forbidden, ledger_unavailable,
};
use crate::audit_events::display_name;
use crate::compliance_metrics::REQUEST_KINDS;
use crate::dates::{DueDate, format_timestamp};
use crate::state::Desk;
use crate::ui_text::{self, short_reference};

pub(super) const OPEN_STATES: [RequestState; 4] = [
    RequestState::AwaitingApproval,
    RequestState::Open,
    RequestState::InReview,
    RequestState::Ready,
];
const CLOSED_STATES: [RequestState; 5] = [
    RequestState::Closed,
    RequestState::NobodyFound,
    RequestState::Withdrawn,
    RequestState::Unreadable,
    RequestState::Expired,
];

/// The values of the closed list's `state` filter. Each selects an outcome, and names the states that can have it.
const OUTCOME_FILTERS: [(&str, Disposition, &[RequestState]); 8] = {
    use RequestState::{Closed, Expired, NobodyFound, Unreadable, Withdrawn};
    [
        ("closed", Disposition::Complied, &[Closed]),
        ("partial", Disposition::PartlyComplied, &[Closed]),
        ("nobody-found", Disposition::NoMatch, &[NobodyFound, Closed]),
        (
            "refused",
            Disposition::Refused,
            &[Withdrawn, Closed, NobodyFound],
        ),
        ("withdrawn", Disposition::Withdrawn, &[Withdrawn]),
        (
            "replaced",
            Disposition::Resubmitted,
            &[Closed, NobodyFound, Expired],
        ),
        ("unreadable", Disposition::Lapsed, &[Unreadable]),
        ("expired", Disposition::Lapsed, &[Expired]),
    ]
};

/// The deadline filter that excludes overdue requests.
const UPCOMING_FILTER: &str = "upcoming";

/// The query value, the label, and the upper bound of the deadline in days from now.
const DEADLINE_FILTERS: [(&str, &str, i64); 5] = [
    ("late", "Overdue", 0),
    (UPCOMING_FILTER, "Due in the next 7 days", 7),
    ("day", "Overdue or due in 24 hours", 1),
    ("week", "Overdue or due in 7 days", 7),
    ("month", "Overdue or due in 30 days", 30),
];

/// The values of the `assignee` filter. The prefix keeps user names apart from the other two.
const ASSIGNED_TO_ME: &str = "me";
const UNASSIGNED: &str = "none";
const ASSIGNEE_PREFIX: &str = "user/";
/// The maximum number of users that the `assignee` filter offers.
const MAX_ASSIGNEES: u16 = 200;

/// The query string. The form sends an empty value for an unset filter.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ListParams {
    state: String,
    kind: String,
    due: String,
    assignee: String,
    hold: String,
    appeal: String,
    after: String,
}

impl ListParams {
    /// Returns the URL of the page after `last`, with the same filters.
    fn next_page_url(&self, path: &str, last: Cursor) -> String {
        let pairs = [
            ("state", &self.state),
            ("kind", &self.kind),
            ("due", &self.due),
            ("assignee", &self.assignee),
            ("hold", &self.hold),
            ("appeal", &self.appeal),
            ("after", &encode_cursor(last)),
        ];
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(pairs.iter().filter(|(_, value)| !value.is_empty()))
            .finish();
        format!("{path}?{query}")
    }
}

fn parse_checkbox(value: &str) -> Option<bool> {
    ["", "on"].contains(&value).then_some(!value.is_empty())
}

fn parse_assignee(value: &str, user_name: &str) -> Option<AssigneeFilter> {
    let name = match value {
        "" => return Some(AssigneeFilter::Any),
        UNASSIGNED => return Some(AssigneeFilter::Unassigned),
        ASSIGNED_TO_ME => display_name(user_name),
        // PostgreSQL rejects NUL in text.
        _ => value
            .strip_prefix(ASSIGNEE_PREFIX)
            .filter(|name| !name.contains('\0'))?,
    };
    Some(AssigneeFilter::User(name.to_owned()))
}

/// Also offers a selected user who is not in `names`, so that the form shows the filter in effect.
fn assignee_options(names: &[String], selected: &str) -> Vec<FormOption> {
    let names = names.iter().map(String::as_str);
    let unlisted = selected
        .strip_prefix(ASSIGNEE_PREFIX)
        .filter(|selected| names.clone().all(|name| name != *selected));
    let users = names
        .chain(unlisted)
        .map(|name| (format!("{ASSIGNEE_PREFIX}{name}"), name));
    [
        (ASSIGNED_TO_ME.to_owned(), "Me"),
        (UNASSIGNED.to_owned(), "Unassigned"),
    ]
    .into_iter()
    .chain(users)
    .map(|(value, label)| FormOption::new(&value, label, value == selected))
    .collect()
}

fn filter_options<T: Copy + serde::Serialize>(
    values: &[T],
    label: fn(T) -> &'static str,
    selected: &str,
) -> Vec<FormOption> {
    let to_json = |value: T| serde_json::to_value(value).ok();
    let options = values.iter().filter_map(|item| {
        let value = to_json(*item)?.as_str()?.to_owned();
        Some(FormOption {
            selected: value == selected,
            label: label(*item).to_owned(),
            value,
        })
    });
    options.collect()
}

/// Parses an enum value. An empty string means no filter.
fn parse_filter_value<T: DeserializeOwned>(value: &str) -> Result<Option<T>, Error> {
    if value.is_empty() {
        return Ok(None);
    }
    T::deserialize(StrDeserializer::new(value)).map(Some)
}

/// A privacy request, formatted as a row of a list.
pub(super) struct ListRow {
    pub(super) id: Uuid,
    pub(super) short_reference: String,
    pub(super) kind: String,
    pub(super) due: DueDate,
    pub(super) closed: Option<ClosedAt>,
    pub(super) is_released: bool,
    pub(super) status: ui_text::Badge,
    pub(super) progress: String,
    pub(super) on_legal_hold: bool,
    pub(super) assignee: Option<String>,
}

pub(super) struct ClosedAt {
    pub(super) at: Timestamp,
    pub(super) text: String,
    pub(super) late: bool,
}

impl ListRow {
    pub(super) fn new(entry: &RequestRow, now: Timestamp) -> Self {
        let context = deadline_context(entry);
        Self {
            id: entry.id,
            short_reference: short_reference(entry.id),
            kind: ui_text::row_kind_label(entry),
            due: context.due_date(entry.deadline, now),
            closed: entry.closed_at.map(|at| ClosedAt {
                at,
                text: format_timestamp(at),
                late: entry.released_at.unwrap_or(at) > entry.deadline,
            }),
            is_released: entry.released_at.is_some(),
            status: ui_text::status_badge(entry.state, entry.disposition()),
            progress: describe_progress(entry),
            on_legal_hold: entry.on_legal_hold,
            assignee: entry.assignee.clone(),
        }
    }
}

/// Describes how many target systems have completed the request, or why it is on hold. Empty if it
/// is not being executed.
fn describe_progress(entry: &RequestRow) -> String {
    if entry.held {
        return "On hold: some data is not covered by the workflow's rules".to_owned();
    }
    if entry.state != RequestState::Open || entry.steps == 0 {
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
struct ListPage {
    path: &'static str,
    title: &'static str,
    states: Vec<FormOption>,
    kinds: Vec<FormOption>,
    deadline_filters: Vec<FormOption>,
    assignees: Vec<FormOption>,
    rows: Vec<ListRow>,
    next_url: Option<String>,
    is_first_page: bool,
    /// Whether this is the list of closed requests.
    closed: bool,
    only_own: bool,
    only_on_hold: bool,
    only_appeals: bool,
}

pub(super) async fn open_page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let path = "/open";
    if !user.permissions.list {
        return forbidden(&desk, &user, "list");
    }
    let now = Timestamp::now();
    let Some((params, filter, after)) = parse_open_filter(&uri, &user.name, now) else {
        return bad_request(path);
    };
    let assignees = match desk.reader.list_assignees(MAX_ASSIGNEES).await {
        Ok(result) => result.value,
        Err(e) => return ledger_unavailable(&e),
    };
    let result = match desk.reader.list_open(&filter, after, PAGE_SIZE + 1).await {
        Ok(result) => result,
        Err(e) => return ledger_unavailable(&e),
    };
    let deadline_filters = DEADLINE_FILTERS
        .iter()
        .map(|&(value, label, _)| FormOption {
            value: value.to_owned(),
            label: label.to_owned(),
            selected: value == params.due,
        });
    let body = ListPage {
        path,
        title: "Open requests",
        states: filter_options(&OPEN_STATES, ui_text::state_label, &params.state),
        kinds: filter_options(&REQUEST_KINDS, ui_text::kind_label, &params.kind),
        deadline_filters: deadline_filters.collect(),
        assignees: assignee_options(&assignees, &params.assignee),
        next_url: next_cursor(&result.value).map(|last| params.next_page_url(path, last)),
        rows: list_rows(&result.value, now),
        is_first_page: params.after.is_empty(),
        closed: false,
        only_own: params.assignee == ASSIGNED_TO_ME,
        only_on_hold: filter.only_on_hold,
        only_appeals: filter.only_appeals,
    };
    let page = Page {
        title: "Open requests",
        tab: Some(Tab::Open),
        user: &user,
        freshness: Freshness::from_read(&result, now),
        has_personal_data: false,
    };
    page.respond(&desk, &headers, &body)
}

/// The cursor after which a page starts, or `None` for the first page.
type PageStart = Option<Cursor>;

/// Parses the query string of the open list into its raw values, the filter for the database query,
/// and the page start. Returns `None` if it is invalid.
fn parse_open_filter(
    uri: &Uri,
    user_name: &str,
    now: Timestamp,
) -> Option<(ListParams, OpenFilter, PageStart)> {
    let (params, kind, after) = parse_params(uri)?;
    let states = match parse_filter_value(&params.state).ok()? {
        None => OPEN_STATES.to_vec(),
        Some(state) => OPEN_STATES.contains(&state).then(|| vec![state])?,
    };
    let due_before = match &*params.due {
        "" => None,
        due => {
            let (.., days) = DEADLINE_FILTERS.iter().find(|(value, ..)| *value == due)?;
            Some(
                now.checked_add(SignedDuration::from_hours(24 * days))
                    .ok()?,
            )
        }
    };
    let filter = OpenFilter {
        states,
        kind,
        due_before,
        assignee: parse_assignee(&params.assignee, user_name)?,
        only_on_hold: parse_checkbox(&params.hold)?,
        only_appeals: parse_checkbox(&params.appeal)?,
    };
    // The list is ordered by deadline, so starting it at the current time skips overdue requests.
    let start = (params.due == UPCOMING_FILTER).then_some(Cursor {
        at: now,
        id: Uuid::nil(),
    });
    Some((params, filter, after.or(start)))
}

/// Parses the query string into its raw values, the request type and the page start.
fn parse_params(uri: &Uri) -> Option<(ListParams, Option<PrivacyRequestKind>, PageStart)> {
    let Query(params) = Query::<ListParams>::try_from_uri(uri).ok()?;
    let kind = parse_filter_value(&params.kind).ok()?;
    let after = match &*params.after {
        "" => None,
        after => Some(decode_cursor(after)?),
    };
    Some((params, kind, after))
}

pub(super) async fn closed_page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let path = "/ended";
    if !user.permissions.list {
        return forbidden(&desk, &user, "list");
    }
    let now = Timestamp::now();
    let Some((params, kind, before)) = parse_params(&uri) else {
        return bad_request(path);
    };
    let (disposition, states) = match OUTCOME_FILTERS.iter().find(|f| f.0 == params.state) {
        Some((_, disposition, states)) => (Some(*disposition), *states),
        None if params.state.is_empty() => (None, CLOSED_STATES.as_slice()),
        None => return bad_request(path),
    };
    let Some(only_appeals) = parse_checkbox(&params.appeal) else {
        return bad_request(path);
    };
    let filter = ClosedFilter {
        states,
        kind,
        disposition,
        only_appeals,
    };
    let result = match desk.reader.list_closed(filter, before, PAGE_SIZE).await {
        Ok(result) => result,
        Err(e) => return ledger_unavailable(&e),
    };
    let outcomes = Vec::from_iter(OUTCOME_FILTERS.iter().filter_map(
        |(value, disposition, states)| {
            let label = ui_text::status_badge(*states.first()?, *disposition).label;
            Some(FormOption::new(*value, label, params.state == *value))
        },
    ));
    let body = ListPage {
        path,
        title: "Closed requests",
        states: outcomes,
        kinds: filter_options(&REQUEST_KINDS, ui_text::kind_label, &params.kind),
        deadline_filters: Vec::new(),
        assignees: Vec::new(),
        next_url: result
            .value
            .next
            .map(|last| params.next_page_url(path, last)),
        rows: list_rows(&result.value.entries, now),
        is_first_page: before.is_none(),
        closed: true,
        only_own: false,
        only_on_hold: false,
        only_appeals,
    };
    let page = Page {
        title: "Closed requests",
        tab: Some(Tab::Ended),
        user: &user,
        freshness: Freshness::from_read(&result, now),
        has_personal_data: false,
    };
    page.respond(&desk, &headers, &body)
}

fn list_rows(entries: &[RequestRow], now: Timestamp) -> Vec<ListRow> {
    let visible = entries.iter().take(usize::from(PAGE_SIZE));
    visible.map(|entry| ListRow::new(entry, now)).collect()
}

/// Returns the cursor of the next page, if any. The query reads one row more than a page shows.
fn next_cursor(entries: &[RequestRow]) -> Option<Cursor> {
    let page_size = usize::from(PAGE_SIZE);
    let last = entries
        .get(page_size - 1)
        .filter(|_| entries.len() > page_size);
    last.map(RequestRow::cursor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_filters_from_query_string() {
        let now = Timestamp::UNIX_EPOCH;
        let parse =
            |query: &str| parse_open_filter(&format!("/open?{query}").parse().unwrap(), "ada", now);
        let (_, unfiltered, after) = parse("state=&kind=&due=").unwrap();
        assert_eq!(
            (&*unfiltered.states, unfiltered.kind, after),
            (&OPEN_STATES[..], None, None)
        );
        let (_, filtered, _) = parse("state=ready&kind=access&due=week").unwrap();
        assert_eq!(filtered.states, [RequestState::Ready]);
        assert_eq!(
            filtered.due_before.unwrap().to_string(),
            "1970-01-08T00:00:00Z"
        );
        let (_, upcoming, start) = parse("due=upcoming").unwrap();
        assert_eq!(upcoming.due_before, filtered.due_before);
        assert_eq!(start.unwrap().at, now);
        for invalid in [
            "state=closed",
            "state=refused",
            "state=x",
            "kind=x",
            "due=soon",
            "after=x",
            "assignee=ada",
            "assignee=user/%00",
            "hold=off",
            "appeal=1",
        ] {
            assert!(parse(invalid).is_none(), "{invalid}");
        }
    }
}
