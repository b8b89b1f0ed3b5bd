//! The audit log page of the desk, and the log's download for offline verification. The audit log
//! is the hash-chained record of what users did with privacy requests. It is stored in the ledger.
//!
//! Both need the RBAC verb `audit`. In routes and template names, the audit log is called `record`.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::HeaderMap;
use axum::response::Response;
use domicile_gateway::audit_log_stream::stream_audit_log;
use domicile_ledger::{LedgerError, retry_while_unavailable};
use domicile_requests::actions::AuditEvent;
use domicile_rules::audit_log::export::ExportEntry;
use futures::FutureExt as _;
use jiff::civil::Date;
use serde::Deserialize;
use uuid::Uuid;

use super::{
    Freshness, LEDGER_TIMEOUT, PAGE_SIZE, Page, Tab, UserExtension, bad_request, forbidden,
    ledger_unavailable,
};
use crate::audit_events;
use crate::dates::DisplayTime;
use crate::state::Desk;
use crate::ui_text::short_reference;

/// The ledger returns batches of 1,000 entries, oldest first, and cannot filter them. This bounds
/// the work for one page.
const MAX_BATCHES_PER_PAGE: usize = 20;

#[derive(Template)]
#[template(path = "record.html")]
struct AuditLogPage {
    filter: AuditFilter,
    rows: Vec<AuditRow>,
    next_url: Option<String>,
}

/// The query string. Empty values match all entries.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct AuditFilter {
    /// Matched against the stored entry and against its description on the page, ignoring case.
    text: String,
    /// An ISO 8601 date, in UTC.
    since: String,
    /// The number of the last entry that earlier pages covered.
    after: u64,
}

struct AuditRow {
    number: u64,
    time: DisplayTime,
    user: String,
    action: String,
    /// Labels and values.
    details: Vec<(String, String)>,
    /// The request's ID and its short form.
    request: Option<(Uuid, String)>,
}

/// The JSON text of an audit entry.
#[derive(Deserialize)]
struct EntryText {
    #[serde(flatten)]
    action: AuditEvent,
    request: Option<Uuid>,
}

impl AuditFilter {
    /// Returns the row for `entry` if it matches. An entry past its retention has no text and never
    /// matches.
    fn matching_row(&self, entry: &ExportEntry) -> Option<AuditRow> {
        let text = entry.text.as_ref().filter(|_| entry.at >= self.since)?;
        let row = AuditRow::new(entry, text);
        let query = self.text.trim().to_lowercase();
        let details = row.details.iter().map(|(_, value)| value);
        let is_match = details
            .chain([text, &row.action])
            .any(|part| part.to_lowercase().contains(&query));
        is_match.then_some(row)
    }
}

impl AuditRow {
    fn new(entry: &ExportEntry, text: &str) -> Self {
        let number = entry.number;
        let time = DisplayTime::from(entry.at.parse::<jiff::Timestamp>().unwrap_or_default());
        let Ok(EntryText { action, request }) = serde_json::from_str(text) else {
            // An entry that cannot be parsed is shown verbatim, never hidden.
            return Self {
                number,
                time,
                user: audit_events::UNKNOWN_USER.to_owned(),
                action: "created an entry that this release cannot read".to_owned(),
                details: vec![("Stored text".to_owned(), text.to_owned())],
                request: None,
            };
        };
        let user = action.by.as_deref();
        let mut details = audit_events::describe_details(&action);
        details.extend(action.cluster.clone().map(|c| ("Cluster".to_owned(), c)));
        Self {
            number,
            time,
            user: user
                .map_or(audit_events::UNKNOWN_USER, audit_events::display_name)
                .to_owned(),
            action: audit_events::describe_action(&action),
            details,
            request: request.map(|id| (id, short_reference(id))),
        }
    }
}

/// Reads one page of matching entries, and the number after which the next page starts, if there is
/// one.
async fn read_entries(
    desk: &Desk,
    filter: &AuditFilter,
) -> Result<(Vec<AuditRow>, Option<u64>), LedgerError> {
    let (mut rows, mut after) = (Vec::new(), filter.after);
    for _ in 0..MAX_BATCHES_PER_PAGE {
        let batch = retry_while_unavailable(LEDGER_TIMEOUT, || {
            desk.writer.read_audit_log_for_desk(after)
        })
        .await?
        .entries;
        if batch.is_empty() {
            return Ok((rows, None));
        }
        for entry in &batch {
            let row = filter.matching_row(entry);
            if row.is_some() && rows.len() == usize::from(PAGE_SIZE) {
                return Ok((rows, Some(after)));
            }
            rows.extend(row);
            after = entry.number;
        }
    }
    Ok((rows, Some(after)))
}

/// Handles `GET /record`: shows one page of the entries that match the filter, oldest first.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    filter: Result<Query<AuditFilter>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.audit {
        return forbidden(&desk, &user, "audit");
    }
    let is_valid = |filter: &Query<AuditFilter>| {
        filter.since.is_empty() || filter.since.parse::<Date>().is_ok()
    };
    let Some(Query(filter)) = filter.ok().filter(is_valid) else {
        return bad_request("/record");
    };
    let (rows, after) = match read_entries(&desk, &filter).await {
        Ok(page) => page,
        Err(e) => return ledger_unavailable(&e),
    };
    let next_url = after.map(|after| {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([
                ("text", &filter.text),
                ("since", &filter.since),
                ("after", &after.to_string()),
            ])
            .finish();
        format!("/record?{query}")
    });
    let page = Page {
        title: "Audit log",
        tab: Some(Tab::Record),
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: false,
    };
    page.respond(
        &desk,
        &headers,
        &AuditLogPage {
            filter,
            rows,
            next_url,
        },
    )
}

/// Streams the audit log as a file for offline verification.
pub(super) async fn download(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
) -> Response {
    if !user.permissions.audit {
        return forbidden(&desk, &user, "audit");
    }
    let ledger = desk.writer.clone();
    let fetch = move |after| {
        let ledger = ledger.clone();
        async move {
            retry_while_unavailable(LEDGER_TIMEOUT, || ledger.read_audit_log_for_desk(after)).await
        }
        .boxed()
    };
    let response = stream_audit_log(&desk.namespace, &desk.workflow_name, Box::new(fetch)).await;
    response.unwrap_or_else(|e| ledger_unavailable(&e))
}
