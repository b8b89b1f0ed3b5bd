//! The desk's routes, and the layout, caching and error responses that all pages share.
//!
//! - `overview`: counts, a weekly trend and the next deadlines
//! - `tasks`: requests that are waiting for a user
//! - `lists`: open and closed requests; `refusals`: the filter for denied ones
//! - `reference`: search by reference; `subject_search`: search by identifier
//! - `request`: one request; `steps`: its status and evidence per target
//! - `actions`: actions on one request; `bulk_actions`: actions on many
//! - `closing_checks`: checks before an action records a delivery or a replacement
//! - `letters`: letters to the data subject
//! - `submit`: the new-request form; `import`: spreadsheet import
//! - `subject_data`: a data subject's identifiers and export
//! - `compliance_metrics`, `register`: yearly reports
//! - `audit_log`: the audit log
//! - `lookup_limits`: users who have reached the lookup limit
//! - `assets`: stylesheet, script and icon
//! - [`notice`]: error and message pages
//!
//! Every page states the age of its data and works without JavaScript. The script polls the page's
//! URL with its ETag, and gets 304 while nothing has changed. Untrusted text is never rendered as
//! markup.

pub mod notice;

mod act;
mod closing_checks;
mod figures;
mod file;
mod files;
mod find;
mod letters;
mod lists;
mod looks;
mod overview;
mod person;
mod record;
mod reference;
mod refusals;
mod register;
mod request;
mod several;
mod steps;
mod table;
mod to_do;

use std::fmt;
use std::sync::Arc;

use askama::Template;
use askama::filters::Escaper;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use domicile_ledger::instances::{ReadResult, MAX_FRESH_AGE};
use domicile_ledger::{Cursor, LedgerError};
use domicile_shared::html::escape_html;
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use crate::dates::moment;
use crate::deeds;
use crate::state::Desk;
use crate::visitor::Visitor;
use notice::Notice;

/// The number of rows on a list page.
const PAGE: u16 = 50;
/// Response headers for the script: the time up to which the data is complete, and its age in
/// milliseconds.
const TRUE_AT: HeaderName = HeaderName::from_static("desk-true-at");
const AGE: HeaderName = HeaderName::from_static("desk-age");

/// Escapes HTML in templates, and replaces bidirectional control characters so that text cannot be
/// visually reordered.
#[derive(Clone, Copy, Debug)]
pub struct Text;

impl Escaper for Text {
    fn write_escaped_str<W: fmt::Write>(&self, mut dest: W, string: &str) -> fmt::Result {
        let turned = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        dest.write_str(&escape_html(string).replace(turned, "\u{fffd}"))
    }
}

/// The navigation tab of a page. The `Debug` name is part of the page's ETag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tab {
    Overview,
    ToDo,
    Open,
    /// Closed requests.
    Ended,
    /// Compliance metrics and the request register.
    Figures,
    /// The audit log.
    Record,
    /// Data subject search.
    Find,
    /// New request and spreadsheet import.
    File,
}

/// Returns the desk's routes. All but the static assets and the 404 page require an authenticated
/// user.
pub fn router(desk: Arc<Desk>) -> Router {
    Router::new()
        .route("/", get(to_do::page))
        .route("/several", get(act::to_list).post(several::act))
        .route("/find", get(find::page).post(find::search))
        .route(
            "/find/reference",
            get(reference::matches).post(reference::search),
        )
        .route("/overview", get(overview::page))
        .route("/file", get(file::page).post(file::file))
        .route("/filed/{id}", get(file::filed))
        .route("/file/table", get(table::page).post(table::look_or_file))
        .route(
            "/file/table/results",
            get(table::to_page).post(table::results),
        )
        .route("/looks", get(looks::page).post(looks::permit))
        .route("/open", get(lists::open))
        .route("/ended", get(lists::ended))
        .route("/figures", get(figures::page))
        .route("/figures.csv", get(figures::table))
        .route("/register", get(register::page))
        .route("/register.csv", get(register::table))
        .route("/record", get(record::page))
        .route("/record/file", get(record::download))
        .route(
            "/requests/{id}",
            get(request::page).post(request::page_with_person),
        )
        .route("/requests/{id}/copy", post(person::copy))
        .route(
            "/requests/{id}/letters",
            get(letters::page).post(letters::page_with_contact),
        )
        .route("/requests/{id}/{deed}", get(act::to_request).post(act::act))
        .layer(from_fn_with_state(desk.clone(), enter))
        .route("/desk.css", get(files::style))
        .route("/desk.js", get(files::script))
        .route("/desk.svg", get(files::icon))
        .fallback(nowhere)
        .with_state(desk)
}

async fn enter(State(desk): State<Arc<Desk>>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    match desk.reception.visitor(&parts).await {
        Ok(visitor) => {
            let mut request = Request::from_parts(parts, body);
            request.extensions_mut().insert(visitor);
            next.run(request).await
        }
        Err(instead) => instead,
    }
}

async fn nowhere() -> Response {
    Notice::new("Page not found")
        .says("Check that the URL is complete.")
        .with_search()
        .link("/", "Go to tasks")
        .answer(StatusCode::NOT_FOUND)
}

fn tag(text: &str) -> String {
    let digest = Sha256::digest(text);
    let hex: String = digest.iter().take(12).map(|b| format!("{b:02x}")).collect();
    format!("\"{hex}\"")
}

/// Returns whether the request's `If-None-Match` header equals `etag`.
fn has(headers: &HeaderMap, tag: &str) -> bool {
    headers
        .get(header::IF_NONE_MATCH)
        .is_some_and(|had| had == tag)
}

/// The age of the data on a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Truth {
    /// The page includes all changes up to this time. `None` if the time is unknown.
    at: Option<Timestamp>,
    /// The time since `as_of`, in milliseconds.
    age: u64,
    /// Whether the data is too old to count as current.
    old: bool,
    /// Whether the data comes from the desk's cache because no ledger instance responds.
    remembered: bool,
}

impl Truth {
    /// Returns the freshness of data that was just read from the primary, or of a page without
    /// ledger data.
    fn now() -> Self {
        Self {
            at: Some(Timestamp::now()),
            age: 0,
            old: false,
            remembered: false,
        }
    }

    fn of<T>(answer: &ReadResult<T>, now: Timestamp) -> Self {
        let age = answer.age();
        let at = age.and_then(|age| now.checked_sub(SignedDuration::try_from(age).ok()?).ok());
        Self {
            at,
            age: age.map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            old: !answer.is_fresh(),
            remembered: false,
        }
    }

    fn time(&self) -> String {
        self.at.map(moment).unwrap_or_default()
    }

    fn ago(&self) -> String {
        match self.age / 1_000 {
            seconds @ 0..120 => format!("{seconds} seconds ago"),
            seconds => format!("{} minutes ago", seconds / 60),
        }
    }

    fn iso(&self) -> String {
        self.at.map(|at| at.to_string()).unwrap_or_default()
    }
}

/// A radio button or select option.
struct Choice {
    value: String,
    label: String,
    chosen: bool,
}

impl Choice {
    fn new(value: impl Into<String>, label: impl Into<String>, chosen: bool) -> Self {
        Self {
            value: value.into(),
            label: label.into(),
            chosen,
        }
    }
}

/// The values that the shared layout needs to render a page.
struct Page<'a> {
    title: &'a str,
    tab: Option<Tab>,
    visitor: &'a Visitor,
    truth: Truth,
    /// If set, nothing derived from the content may be stored, not even a hash in the ETag.
    secret: bool,
}

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    title: &'a str,
    workflow: &'a str,
    tab: Option<Tab>,
    visitor: &'a Visitor,
    signs_out: bool,
    truth: Truth,
    tag: &'a str,
    fresh_seconds: u64,
    body: &'a str,
}

impl Page<'_> {
    /// Renders `body` in the layout. Returns 304 if the browser's copy matches and the data is not
    /// stale.
    fn answer(&self, desk: &Desk, headers: &HeaderMap, body: &impl Template) -> Response {
        let body = match body.render() {
            Ok(body) => body,
            Err(e) => return failed(&e),
        };
        let tag = if self.secret {
            "\"\"".to_owned()
        } else {
            tag(&format!("{body}{:?}{}", self.tab, self.truth.old))
        };
        let page = self.layout(desk, &tag, &body);
        let mut answer = if !self.truth.old && has(headers, &tag) {
            StatusCode::NOT_MODIFIED.into_response()
        } else {
            match page.render() {
                Ok(page) => Html(page).into_response(),
                Err(e) => return failed(&e),
            }
        };
        let about = answer.headers_mut();
        for (name, value) in [(header::ETAG, &tag), (TRUE_AT, &self.truth.iso())] {
            if let Ok(value) = HeaderValue::from_str(value) {
                about.insert(name, value);
            }
        }
        about.insert(AGE, self.truth.age.into());
        answer
    }

    /// Renders the page and splits it at `marker`, so that large or delayed content can be streamed
    /// in between.
    fn parts(
        &self,
        desk: &Desk,
        body: &str,
        mark: &str,
    ) -> Result<(String, String), Box<Response>> {
        let page = self.layout(desk, "\"\"", body).render();
        let page = page.map_err(|e| Box::new(failed(&e)))?;
        let (before, after) = page.split_once(mark).unwrap_or((&page, ""));
        Ok((before.to_owned(), after.to_owned()))
    }

    fn layout<'a>(&'a self, desk: &'a Desk, tag: &'a str, body: &'a str) -> Layout<'a> {
        Layout {
            title: self.title,
            workflow: &desk.workflow,
            tab: self.tab,
            visitor: self.visitor,
            signs_out: desk.reception.signs_out(),
            truth: self.truth,
            tag,
            fresh_seconds: MAX_FRESH_AGE.as_secs(),
            body,
        }
    }
}

/// Handles an error that should be unreachable, because templates render to memory.
fn failed(e: &askama::Error) -> Response {
    warn!(error = %e, "failed to render a page");
    StatusCode::INTERNAL_SERVER_ERROR.into_response()
}

/// Returns the 503 page for a failed ledger query.
fn away(e: &LedgerError) -> Response {
    warn!(error = %e, "failed to query the ledger for a page");
    let mut answer = Notice::new("Ledger unavailable")
        .says("The ledger (the database of requests) is not responding. No requests are lost, and their deadlines keep running. \
            Try again in a moment.")
        .link("/", "View the last known task list")
        .answer(StatusCode::SERVICE_UNAVAILABLE);
    let retry = HeaderValue::from_static("5");
    answer.headers_mut().insert(header::RETRY_AFTER, retry);
    answer
}

/// Returns the 403 page for an authenticated user who lacks the RBAC verb `verb`.
fn forbidden(desk: &Desk, visitor: &Visitor, verb: &str) -> Response {
    let what = match verb {
        "list" | "get" => "view this page",
        _ => "perform this action",
    };
    Notice::new("Permission denied")
        .says(format!(
            "You are signed in as {}. To {what}, you need the RBAC verb {verb} on rightsworkflows/requests for workflow {} in \
             namespace {}. Ask your administrator for a role that grants it.",
            visitor.user, desk.workflow, desk.namespace
        ))
        .answer(StatusCode::FORBIDDEN)
}

/// Returns the 400 page for an invalid URL or form.
fn misread(back: &str) -> Response {
    Notice::new("Invalid URL or form")
        .says("The URL or form contains a value that the desk does not recognize.")
        .link(back, "Back to the unfiltered page")
        .answer(StatusCode::BAD_REQUEST)
}

/// Encodes a pagination cursor for a URL. It holds a time and a request ID, and no personal data.
fn place(cursor: Cursor) -> String {
    format!("{}.{}", cursor.at.as_microsecond(), cursor.id.simple())
}

fn place_of(text: &str) -> Option<Cursor> {
    let (at, id) = text.split_once('.')?;
    Some(Cursor {
        at: Timestamp::from_microsecond(at.parse().ok()?).ok()?,
        id: id.parse().ok()?,
    })
}

/// Returns the last 12 hexadecimal digits of a request ID, which are random.
pub(crate) fn short(id: uuid::Uuid) -> String {
    let id = id.simple().to_string();
    id.chars().skip(20).collect()
}

type Guest = Extension<Visitor>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_text_and_keeps_its_order() {
        let mut out = String::new();
        let evil = "<script>\"&'\u{202e}gpj.exe\u{0}";
        Text.write_escaped_str(&mut out, evil).unwrap();
        assert_eq!(out, "&lt;script&gt;&quot;&amp;&#39;\u{fffd}gpj.exe\u{fffd}");
    }

    #[test]
    fn a_place_is_read_back() {
        let cursor = Cursor {
            at: "2026-12-24T07:59:59.123456Z".parse().unwrap(),
            id: uuid::Uuid::from_u128(7),
        };
        assert_eq!(place_of(&place(cursor)), Some(cursor));
        for wrong in ["", ".", "1", "x.y", "1.0", "99999999999999999999.0"] {
            assert_eq!(place_of(wrong), None, "{wrong}");
        }
    }
}
