//! The HTTP routes of the desk, and the layout, caching and error responses that all pages share.
//! Pages read from the ledger.
//!
//! - `overview`: counts, a weekly trend and the next deadlines
//! - `tasks`: requests that are waiting for a user
//! - `lists`: open and closed requests
//! - `reference`: search by reference; `subject_search`: search by identifier
//! - `request`: one request; `steps`: its status and evidence per target system
//! - `actions`: actions on one request; `bulk_actions`: actions on many
//! - `action_notices`: the pages for an action that was rejected or not confirmed
//! - `form_values`: the encoding of hidden form fields and enum values
//! - `closing_checks`: checks before an action records a delivery or a replacement
//! - `accounts`: the selection among the accounts that identity resolution found
//! - `casework`: the assignee, notes and corrected values of a request
//! - `manual_tasks`: the tasks of a system without an API; `task_upload`: their export files
//! - `legal_holds`: suspended erasures; `exceptions`: the denial of a deletion at some targets
//! - `data_map`: the systems' tables; `findings`: actions on content scans and omissions
//! - `letters`: letters to the data subject
//! - `submit`: the new-request form; `import`: spreadsheet import; `opt_ins`: renewed consent
//! - `subject_data`: a data subject's identifiers and export; `review`: the export's items
//! - `compliance_metrics`, `register`: yearly reports
//! - `audit_log`: the audit log
//! - `lookup_limits`: users who have reached the hourly limit of data subject lookups
//! - `assets`: stylesheet, script and icon
//! - [`notice`]: error and message pages
//!
//! Every page states the age of its data and works without JavaScript. The script polls the page's
//! URL with its ETag, and gets 304 while nothing has changed. Untrusted text is never rendered as
//! markup.

pub mod notice;

mod accounts;
mod action_notices;
mod actions;
mod assets;
mod audit_log;
mod bulk_actions;
mod casework;
mod closing_checks;
mod compliance_metrics;
mod data_map;
mod exceptions;
mod findings;
mod form_values;
mod import;
mod legal_holds;
mod letters;
mod lists;
mod lookup_limits;
mod manual_tasks;
mod opt_ins;
mod overview;
mod reference;
mod register;
mod request;
mod review;
mod steps;
mod subject_data;
mod subject_search;
mod submit;
mod task_upload;
mod tasks;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use askama::filters::Escaper;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{Html, IntoResponse as _, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use domicile_ledger::standby_reads::{MAX_FRESH_AGE, ReadResult};
use domicile_ledger::{Cursor, LedgerError};
use domicile_shared::html::escape_html;
use jiff::{SignedDuration, Timestamp};
use sha2::{Digest as _, Sha256};
use tracing::warn;

use crate::audit_events;
use crate::dates::format_timestamp;
use crate::state::Desk;
use crate::user::User;
use notice::Notice;

/// The number of rows on a list page.
const PAGE_SIZE: u16 = 50;
/// How long a handler waits for the ledger. The gateway uses the same timeout.
const LEDGER_TIMEOUT: Duration = Duration::from_secs(10);
/// Response headers for the script: the time up to which the data is complete, and its age in
/// milliseconds.
const AS_OF_HEADER: HeaderName = HeaderName::from_static("desk-true-at");
const AGE_HEADER: HeaderName = HeaderName::from_static("desk-age");

/// Escapes HTML in templates, and replaces bidirectional control characters so that text cannot be
/// visually reordered.
#[derive(Clone, Copy, Debug)]
pub struct HtmlEscaper;

impl Escaper for HtmlEscaper {
    fn write_escaped_str<W: fmt::Write>(&self, mut dest: W, string: &str) -> fmt::Result {
        let is_bidi_control = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        dest.write_str(&escape_html(string).replace(is_bidi_control, "\u{fffd}"))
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
    Holds,
    DataMap,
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
///
/// Some paths differ from the terms on the pages: `/several` is bulk actions, `/file` submits a
/// request, `/file/table` imports a spreadsheet, `/looks` is lookup limits, `/ended` is closed
/// requests, `/figures` is compliance metrics, `/record` is the audit log, `copy` is an export, and
/// `{deed}` is the name of an action.
pub fn router(desk: Arc<Desk>) -> Router {
    Router::new()
        .route("/", get(tasks::page))
        .route(
            "/several",
            get(actions::redirect_to_tasks).post(bulk_actions::apply_bulk_action),
        )
        .route(
            "/find",
            get(subject_search::page).post(subject_search::search),
        )
        .route(
            "/find/reference",
            get(reference::matches_page).post(reference::search),
        )
        .route(
            "/tasks/{target}",
            get(manual_tasks::page).post(manual_tasks::page),
        )
        .route("/tasks/{target}/complete", post(manual_tasks::complete))
        .route("/tasks/{target}/files/{id}", post(task_upload::upload))
        .route("/requests/{id}/accounts", post(accounts::select))
        .route("/requests/{id}/casework", post(casework::update))
        .route(
            "/requests/{id}/notes",
            get(actions::redirect_to_tasks).post(casework::show_notes),
        )
        .route("/requests/{id}/exceptions", post(exceptions::record))
        .route("/holds", get(legal_holds::list_page))
        .route(
            "/holds/new",
            get(legal_holds::form_page).post(legal_holds::place),
        )
        .route(
            "/holds/{id}",
            get(legal_holds::hold_page).post(legal_holds::update),
        )
        .route("/opt-in", get(opt_ins::page).post(opt_ins::record))
        .route("/opt-in/recorded", get(opt_ins::confirmation))
        .route("/data-map", get(data_map::page))
        .route("/data-map.csv", get(data_map::download_csv))
        .route(
            "/data-map/{target}",
            get(data_map::page).post(findings::start_scan),
        )
        .route("/findings/rows", post(findings::show_rows))
        .route("/findings/dismiss", post(findings::dismiss))
        .route(
            "/requests/{id}/omissions",
            post(findings::finish_with_omissions),
        )
        .route("/overview", get(overview::page))
        .route("/file", get(submit::page).post(submit::submit_request))
        .route("/filed/{id}", get(submit::receipt_page))
        .route(
            "/file/table",
            get(import::page).post(import::preview_or_submit),
        )
        .route(
            "/file/table/results",
            get(import::redirect_to_import).post(import::download_results),
        )
        .route(
            "/looks",
            get(lookup_limits::page).post(lookup_limits::reset_limit),
        )
        .route("/open", get(lists::open_page))
        .route("/ended", get(lists::closed_page))
        .route("/figures", get(compliance_metrics::page))
        .route("/figures.csv", get(compliance_metrics::download_csv))
        .route("/register", get(register::page))
        .route("/register.csv", get(register::download_csv))
        .route("/record", get(audit_log::page))
        .route("/record/file", get(audit_log::download))
        .route(
            "/requests/{id}",
            get(request::page).post(request::page_with_subject),
        )
        .route("/requests/{id}/copy", post(subject_data::download_export))
        .route(
            "/requests/{id}/review",
            get(review::start_page).post(review::page),
        )
        .route(
            "/requests/{id}/review/file",
            get(actions::redirect_to_tasks).post(review::show_file),
        )
        .route(
            "/requests/{id}/letters",
            get(letters::page).post(letters::page_with_contact),
        )
        .route(
            "/requests/{id}/{deed}",
            get(actions::redirect_to_request).post(actions::apply_action),
        )
        .layer(from_fn_with_state(desk.clone(), require_user))
        .route("/desk.css", get(assets::stylesheet))
        .route("/desk.js", get(assets::script))
        .route("/desk.svg", get(assets::icon))
        .fallback(page_not_found)
        .with_state(desk)
}

/// Middleware that authenticates the HTTP request and adds the `User` to its extensions.
async fn require_user(State(desk): State<Arc<Desk>>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    match desk.authenticator.authenticate(&parts).await {
        Ok(user) => {
            let mut request = Request::from_parts(parts, body);
            request.extensions_mut().insert(user);
            next.run(request).await
        }
        Err(rejection) => rejection,
    }
}

async fn page_not_found() -> Response {
    Notice::new("Page not found")
        .paragraph("Check that the URL is complete.")
        .with_search()
        .link("/", "Go to tasks")
        .respond(StatusCode::NOT_FOUND)
}

fn redirect(location: &str) -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, location)]).into_response()
}

/// Redirects to the request on which the user has just acted. That page's controls are disabled, so
/// that a second click in the same place does nothing.
fn redirect_after_action(id: uuid::Uuid) -> Response {
    redirect(&format!("/requests/{id}?done"))
}

fn request_not_found() -> Response {
    Notice::new("Request not found")
        .paragraph("Enter the full reference number of the request, or the 12-character short form that the desk displays. Closed requests \
         are deleted at the end of their retention period.")
        .with_search()
        .link("/", "Go to tasks")
        .respond(StatusCode::NOT_FOUND)
}

fn compute_etag(text: &str) -> String {
    let digest = Sha256::digest(text);
    format!("\"{}\"", hex::encode(&digest[..12]))
}

/// Returns whether the request's `If-None-Match` header equals `etag`.
fn etag_matches(headers: &HeaderMap, etag: &str) -> bool {
    headers
        .get(header::IF_NONE_MATCH)
        .is_some_and(|value| value == etag)
}

/// The age of the data on a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Freshness {
    /// The page includes all changes up to this time. `None` if the time is unknown.
    as_of: Option<Timestamp>,
    /// The time since `as_of`, in milliseconds.
    age_ms: u64,
    /// Whether the data is too old to count as current.
    stale: bool,
    /// Whether the data comes from the desk's cache because no ledger instance responds.
    from_cache: bool,
}

impl Freshness {
    /// Returns the freshness of data that was just read from the primary, or of a page without
    /// ledger data.
    fn now() -> Self {
        Self {
            as_of: Some(Timestamp::now()),
            age_ms: 0,
            stale: false,
            from_cache: false,
        }
    }

    fn from_read<T>(result: &ReadResult<T>, now: Timestamp) -> Self {
        let age = result.age();
        let as_of = age.and_then(|age| now.checked_sub(SignedDuration::try_from(age).ok()?).ok());
        Self {
            as_of,
            age_ms: age.map_or(0, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)),
            stale: !result.is_fresh(),
            from_cache: false,
        }
    }

    fn format_time(&self) -> String {
        self.as_of.map(format_timestamp).unwrap_or_default()
    }

    fn format_age(&self) -> String {
        match self.age_ms / 1_000 {
            seconds @ 0..120 => format!("{seconds} seconds ago"),
            seconds => format!("{} minutes ago", seconds / 60),
        }
    }

    fn format_iso(&self) -> String {
        self.as_of.map(|at| at.to_string()).unwrap_or_default()
    }
}

/// A radio button or select option.
struct FormOption {
    value: String,
    label: String,
    selected: bool,
}

impl FormOption {
    fn new(value: impl Into<String>, label: impl Into<String>, selected: bool) -> Self {
        Self {
            value: value.into(),
            label: label.into(),
            selected,
        }
    }
}

/// The values that the shared layout needs to render a page.
struct Page<'a> {
    title: &'a str,
    tab: Option<Tab>,
    user: &'a User,
    freshness: Freshness,
    /// If set, nothing derived from the content may be stored, not even a hash in the ETag.
    has_personal_data: bool,
}

#[derive(Template)]
#[template(path = "layout.html")]
struct Layout<'a> {
    title: &'a str,
    workflow: &'a str,
    tab: Option<Tab>,
    user: &'a User,
    supports_sign_out: bool,
    freshness: Freshness,
    etag: &'a str,
    fresh_seconds: u64,
    body: &'a str,
}

impl Page<'_> {
    /// Renders `body` in the layout. Returns 304 if the browser's copy matches and the data is not
    /// stale.
    fn respond(&self, desk: &Desk, headers: &HeaderMap, body: &impl Template) -> Response {
        let body = match body.render() {
            Ok(body) => body,
            Err(e) => return render_failed(&e),
        };
        let etag = if self.has_personal_data {
            "\"\"".to_owned()
        } else {
            compute_etag(&format!("{body}{:?}{}", self.tab, self.freshness.stale))
        };
        let page = self.layout(desk, &etag, &body);
        let mut response = if !self.freshness.stale && etag_matches(headers, &etag) {
            StatusCode::NOT_MODIFIED.into_response()
        } else {
            match page.render() {
                Ok(page) => Html(page).into_response(),
                Err(e) => return render_failed(&e),
            }
        };
        let response_headers = response.headers_mut();
        for (name, value) in [
            (header::ETAG, &etag),
            (AS_OF_HEADER, &self.freshness.format_iso()),
        ] {
            if let Ok(value) = HeaderValue::from_str(value) {
                response_headers.insert(name, value);
            }
        }
        response_headers.insert(AGE_HEADER, self.freshness.age_ms.into());
        response
    }

    /// Renders the page and returns the HTML before and after `marker`, so that large or delayed
    /// content can be streamed in between.
    fn render_split(
        &self,
        desk: &Desk,
        body: &str,
        marker: &str,
    ) -> Result<(String, String), Box<Response>> {
        let page = self.layout(desk, "\"\"", body).render();
        let page = page.map_err(|e| Box::new(render_failed(&e)))?;
        let (before, after) = page.split_once(marker).unwrap_or((&page, ""));
        Ok((before.to_owned(), after.to_owned()))
    }

    fn layout<'a>(&'a self, desk: &'a Desk, etag: &'a str, body: &'a str) -> Layout<'a> {
        Layout {
            title: self.title,
            workflow: &desk.workflow_name,
            tab: self.tab,
            user: self.user,
            supports_sign_out: desk.authenticator.supports_sign_out(),
            freshness: self.freshness,
            etag,
            fresh_seconds: MAX_FRESH_AGE.as_secs(),
            body,
        }
    }
}

/// Handles an error that should be unreachable, because templates render to memory.
fn render_failed(e: &askama::Error) -> Response {
    warn!(error = %e, "failed to render a page");
    StatusCode::INTERNAL_SERVER_ERROR.into_response()
}

/// Returns the 503 page for a failed ledger query.
fn ledger_unavailable(e: &LedgerError) -> Response {
    warn!(error = %e, "failed to query the ledger for a page");
    let mut response = Notice::new("Ledger unavailable")
        .paragraph("The ledger (the database of requests) is not responding. No requests are lost, and their deadlines keep running. \
            Try again in a moment.")
        .link("/", "View the last known task list")
        .respond(StatusCode::SERVICE_UNAVAILABLE);
    let retry = HeaderValue::from_static("5");
    response.headers_mut().insert(header::RETRY_AFTER, retry);
    response
}

/// Returns the 403 page for an authenticated user who lacks the RBAC verb `verb`.
fn forbidden(desk: &Desk, user: &User, verb: &str) -> Response {
    let operation = match verb {
        "list" | "get" => "view this page",
        _ => "perform this action",
    };
    Notice::new("Permission denied")
        .paragraph(format!(
            "You are signed in as {}. To {operation}, you need the RBAC verb {verb} on rightsworkflows/requests for workflow {} in \
             namespace {}. Ask your administrator for a role that grants it.",
            user.name, desk.workflow_name, desk.namespace
        ))
        .respond(StatusCode::FORBIDDEN)
}

/// Returns the 400 page for an invalid URL or form.
fn bad_request(back_url: &str) -> Response {
    Notice::new("Invalid URL or form")
        .paragraph("The URL or form contains a value that the desk does not recognize.")
        .link(back_url, "Back to the unfiltered page")
        .respond(StatusCode::BAD_REQUEST)
}

/// Encodes a pagination cursor for a URL. It holds a time and a request ID, and no personal data.
fn encode_cursor(cursor: Cursor) -> String {
    format!("{}.{}", cursor.at.as_microsecond(), cursor.id.simple())
}

fn decode_cursor(text: &str) -> Option<Cursor> {
    let (at, id) = text.split_once('.')?;
    Some(Cursor {
        at: Timestamp::from_microsecond(at.parse().ok()?).ok()?,
        id: id.parse().ok()?,
    })
}

type UserExtension = Extension<User>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_markup_and_bidi_controls() {
        let mut out = String::new();
        let input = "<script>\"&'\u{202e}gpj.exe\u{0}";
        HtmlEscaper.write_escaped_str(&mut out, input).unwrap();
        assert_eq!(out, "&lt;script&gt;&quot;&amp;&#39;\u{fffd}gpj.exe\u{fffd}");
    }

    #[test]
    fn cursor_round_trips() {
        let cursor = Cursor {
            at: "2026-12-24T07:59:59.123456Z".parse().unwrap(),
            id: uuid::Uuid::from_u128(7),
        };
        assert_eq!(decode_cursor(&encode_cursor(cursor)), Some(cursor));
        for invalid in ["", ".", "1", "x.y", "1.0", "99999999999999999999.0"] {
            assert_eq!(decode_cursor(invalid), None, "{invalid}");
        }
    }
}
