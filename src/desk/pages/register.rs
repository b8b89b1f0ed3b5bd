//! Serves the yearly request register for auditors, as a CSV file and as a page with a random
//! sample.
//!
//! The CSV file is streamed in batches and never held in memory. A failed read aborts the download,
//! so a truncated file cannot be mistaken for a complete one.

use std::io;
use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::body::Body as Stream;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use domicile_ledger::figures::{RegisterPage, RegisterEntry, ReportingYear};
use domicile_ledger::{LedgerError, retry_while_unavailable};
use domicile_rights::gateway::delivery::DeliveryTracker;
use domicile_table::sheet;
use futures::stream::try_unfold;
use serde::Deserialize;
use tracing::warn;
use uuid::Uuid;

use super::act::LEDGER;
use super::figures::{csv_labels, download, year};
use super::{Guest, Page, Tab, Truth, away, forbidden, misread, short};
use crate::dates::full_day;
use crate::figures::refusal;
use crate::legacy_text::Labels;
use crate::register::{claim, row};
use crate::state::Desk;
use crate::words;

/// The number of requests that one query reads.
const PART: u16 = 1_000;
const SAMPLE: u16 = 20;

#[derive(Deserialize)]
struct Asked {
    /// The random seed. The same seed selects the same requests, so the Back button and bookmarks
    /// preserve the sample.
    sample: Option<u32>,
}

struct Line {
    id: Uuid,
    short: String,
    received: String,
    kind: &'static str,
    answer: String,
    late: bool,
}

impl From<&RegisterEntry> for Line {
    fn from(request: &RegisterEntry) -> Self {
        Self {
            id: request.id,
            short: short(request.id),
            received: full_day(claim(request).received_on()),
            kind: words::kind(request.kind),
            answer: match &request.reason {
                Some(reason) => words::capitalize(&refusal(Some(reason), &request.grounds)),
                None => words::capitalize(words::answered(request.disposition)),
            },
            late: request.late,
        }
    }
}

#[derive(Template)]
#[template(path = "register.html")]
struct Body {
    year: i16,
    most: u16,
    /// The seed for the link to another sample.
    another: u32,
    sample: Option<Vec<Line>>,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    if !visitor.may.audit {
        return forbidden(&desk, &visitor, "audit");
    }
    let asked = Query::<Asked>::try_from_uri(&uri);
    let (Ok(Query(asked)), Some((of, year))) = (asked, year(&desk, &uri)) else {
        return misread("/register");
    };
    let sample = match asked.sample {
        Some(seed) => {
            // The semaphore is never closed, so this cannot fail.
            let _turn = desk.counting.acquire().await;
            match desk.writing.sample_register(&year, seed, SAMPLE).await {
                Ok(sample) => Some(sample.iter().map(Line::from).collect()),
                Err(e) => return away(&e),
            }
        }
        None => None,
    };
    let page = Page {
        title: &format!("Request register for {of}"),
        tab: Some(Tab::Figures),
        visitor: &visitor,
        truth: Truth::now(),
        secret: false,
    };
    let body = Body {
        year: of,
        most: SAMPLE,
        another: rand::random(),
        sample,
    };
    page.answer(&desk, &headers, &body)
}

pub(super) async fn table(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    uri: Uri,
) -> Response {
    if !visitor.may.audit {
        return forbidden(&desk, &visitor, "audit");
    }
    let Some((of, year)) = year(&desk, &uri) else {
        return misread("/register");
    };
    let labels = match csv_labels(&uri) {
        Ok(labels) => labels,
        Err(instead) => return *instead,
    };
    let first = match part(&desk, &year, None).await {
        Ok(first) => first,
        Err(e) => return away(&e),
    };
    let name = format!("register-{}-{of}", desk.workflow);
    // A large download may exceed the maximum connection age as long as it makes progress.
    let (delivery, _) = DeliveryTracker::new();
    let moving = delivery.clone();
    let parts = try_unfold((Some(first), true), move |(part, begins)| {
        let (desk, year) = (desk.clone(), year.clone());
        moving.record_progress();
        async move { next(&desk, &year, labels, part, begins).await }
    });
    let mut response = download(&name, Stream::from_stream(parts));
    response.extensions_mut().insert(delivery);
    response
}

/// The batch to send next, and whether it is the first.
type Place = (Option<RegisterPage>, bool);

async fn next(
    desk: &Desk,
    year: &ReportingYear,
    labels: Labels,
    sent: Option<RegisterPage>,
    begins: bool,
) -> io::Result<Option<(String, Place)>> {
    let Some(sent) = sent else {
        return Ok(None);
    };
    let mut text = String::new();
    if begins {
        text.push_str(sheet::MARK);
        text.push_str(&sheet::rows([labels
            .register_columns()
            .map(str::to_owned)])?);
    }
    text.push_str(&sheet::rows(
        sent.entries.iter().map(|request| row(request, labels)),
    )?);
    let next = match sent.next {
        Some(after) => {
            let next = part(desk, year, Some(after)).await;
            Some(next.map_err(|e| {
                warn!(error = %e, "failed to read the request register; the download was aborted");
                io::Error::other(e)
            })?)
        }
        None => None,
    };
    Ok(Some((text, (next, false))))
}

async fn part(desk: &Desk, year: &ReportingYear, after: Option<Uuid>) -> Result<RegisterPage, LedgerError> {
    retry_while_unavailable(LEDGER, || desk.writing.register_page(year, after, PART)).await
}
