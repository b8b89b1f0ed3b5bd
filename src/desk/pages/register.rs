//! Serves the request register as a CSV file and as a page with a random sample. The register lists
//! one year's privacy requests and their outcomes, for auditors.
//!
//! The CSV file is streamed in batches and never held in memory. A failed read aborts the download,
//! so a truncated file cannot be mistaken for a complete one.

use std::io;
use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use domicile_gateway::delivery::DeliveryTracker;
use domicile_ledger::compliance_metrics::{RegisterEntry, RegisterPage, ReportingYear};
use domicile_ledger::{LedgerError, retry_while_unavailable};
use domicile_spreadsheet::csv_export;
use futures::stream::try_unfold;
use serde::Deserialize;
use tracing::warn;
use uuid::Uuid;

use super::compliance_metrics::{csv_response, parse_year};
use super::{
    Freshness, LEDGER_TIMEOUT, Page, Tab, UserExtension, bad_request, forbidden, ledger_unavailable,
};
use crate::audit_events::denial_label;
use crate::dates::format_date;
use crate::register::{deadline_context, register_row};
use crate::state::Desk;
use crate::ui_text::{self, short_reference};

/// The number of requests that one query reads.
const BATCH_SIZE: u16 = 1_000;
const SAMPLE_SIZE: u16 = 20;

#[derive(Deserialize)]
struct SampleParams {
    /// The random seed. The same seed selects the same requests, so the Back button and bookmarks
    /// preserve the sample.
    sample: Option<u32>,
}

struct SampleRow {
    id: Uuid,
    short_reference: String,
    received: String,
    kind: &'static str,
    outcome: String,
    late: bool,
}

impl From<&RegisterEntry> for SampleRow {
    fn from(request: &RegisterEntry) -> Self {
        Self {
            id: request.id,
            short_reference: short_reference(request.id),
            received: format_date(deadline_context(request).receipt_date()),
            kind: request
                .appeal_of
                .map_or(ui_text::kind_label(request.kind), |_| "Appeal"),
            outcome: match &request.reason {
                Some(reason) => ui_text::capitalize(&denial_label(Some(reason), &request.grounds)),
                None => ui_text::capitalize(ui_text::disposition_label(request.disposition)),
            },
            late: request.late,
        }
    }
}

#[derive(Template)]
#[template(path = "register.html")]
struct RegisterSamplePage {
    year: i16,
    sample_size: u16,
    /// The seed for the link to another sample.
    next_seed: u32,
    sample: Option<Vec<SampleRow>>,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.audit {
        return forbidden(&desk, &user, "audit");
    }
    let params = Query::<SampleParams>::try_from_uri(&uri);
    let (Ok(Query(params)), Some((year_number, year))) = (params, parse_year(&desk, &uri)) else {
        return bad_request("/register");
    };
    let sample = match params.sample {
        Some(seed) => {
            // The semaphore is never closed, so this cannot fail.
            let _permit = desk.slow_query_permits.acquire().await;
            match desk.writer.sample_register(&year, seed, SAMPLE_SIZE).await {
                Ok(sample) => Some(sample.iter().map(SampleRow::from).collect()),
                Err(e) => return ledger_unavailable(&e),
            }
        }
        None => None,
    };
    let page = Page {
        title: &format!("Request register for {year_number}"),
        tab: Some(Tab::Figures),
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: false,
    };
    let body = RegisterSamplePage {
        year: year_number,
        sample_size: SAMPLE_SIZE,
        next_seed: rand::random(),
        sample,
    };
    page.respond(&desk, &headers, &body)
}

/// Handles `GET /register.csv`: streams the register of the selected year.
pub(super) async fn download_csv(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    uri: Uri,
) -> Response {
    if !user.permissions.audit {
        return forbidden(&desk, &user, "audit");
    }
    let Some((year_number, year)) = parse_year(&desk, &uri) else {
        return bad_request("/register");
    };
    let first = match read_batch(&desk, &year, None).await {
        Ok(first) => first,
        Err(e) => return ledger_unavailable(&e),
    };
    let name = format!("register-{}-{year_number}", desk.workflow_name);
    // A large download may exceed the maximum connection age as long as it makes progress.
    let delivery = DeliveryTracker::default();
    let progress = delivery.clone();
    let chunks = try_unfold((Some(first), true), move |(batch, is_first)| {
        let (desk, year) = (desk.clone(), year.clone());
        progress.record_progress();
        async move { next_csv_chunk(&desk, &year, batch, is_first).await }
    });
    let mut response = csv_response(&name, Body::from_stream(chunks));
    response.extensions_mut().insert(delivery);
    response
}

/// The batch to send next, and whether it is the first.
type StreamState = (Option<RegisterPage>, bool);

/// Encodes `batch` as CSV and reads the following batch. Returns `None` after the last one.
async fn next_csv_chunk(
    desk: &Desk,
    year: &ReportingYear,
    batch: Option<RegisterPage>,
    is_first: bool,
) -> io::Result<Option<(String, StreamState)>> {
    let Some(batch) = batch else {
        return Ok(None);
    };
    let mut text = String::new();
    if is_first {
        text.push_str(csv_export::UTF8_BOM);
        text.push_str(&csv_export::encode_rows([
            ui_text::REGISTER_COLUMNS.map(str::to_owned)
        ])?);
    }
    text.push_str(&csv_export::encode_rows(
        batch.entries.iter().map(register_row),
    )?);
    let next_batch = match batch.next {
        Some(after) => {
            let next_batch = read_batch(desk, year, Some(after)).await;
            Some(next_batch.map_err(|e| {
                warn!(error = %e, "failed to read the request register; the download was aborted");
                io::Error::other(e)
            })?)
        }
        None => None,
    };
    Ok(Some((text, (next_batch, false))))
}

async fn read_batch(
    desk: &Desk,
    year: &ReportingYear,
    after: Option<Uuid>,
) -> Result<RegisterPage, LedgerError> {
    retry_while_unavailable(LEDGER_TIMEOUT, || {
        desk.writer.register_page(year, after, BATCH_SIZE)
    })
    .await
}
