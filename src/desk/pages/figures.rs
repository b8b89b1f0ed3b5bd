//! Serves the yearly compliance metrics as a page and as a CSV file.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use domicile_ledger::figures::{ReportingYear, current_year};
use domicile_table::sheet;
use jiff::Timestamp;
use serde::Deserialize;
use tracing::warn;

use super::notice::Notice;
use super::{Guest, Page, Tab, Truth, away, forbidden, misread};
use crate::figures::{KINDS, Report, reports};
use crate::legacy_text::Labels;
use crate::state::Desk;
use crate::visitor::Visitor;
use crate::words;

#[derive(Deserialize)]
struct Asked {
    year: Option<i16>,
}

/// Returns the year that the URL selects, by default the current one. Returns `None` if the year is
/// invalid.
pub(super) fn year(desk: &Desk, uri: &Uri) -> Option<(i16, ReportingYear)> {
    let Query(asked) = Query::<Asked>::try_from_uri(uri).ok()?;
    let this = || current_year(&desk.rules.regimes, Timestamp::now());
    let year = asked.year.unwrap_or_else(this);
    Some((year, ReportingYear::new(year, &desk.rules.regimes)?))
}

#[derive(Deserialize)]
struct LabelsQuery {
    labels: Option<String>,
}

/// Returns the terms that the URL of a CSV file selects, or the response that rejects the URL.
pub(super) fn csv_labels(uri: &Uri) -> Result<Labels, Box<Response>> {
    match Query::<LabelsQuery>::try_from_uri(uri).map(|Query(query)| query.labels) {
        Ok(None) => Ok(Labels::Legacy),
        Ok(Some(value)) if value == "standard" => Ok(Labels::Standard),
        _ => {
            let notice = Notice::new("Invalid labels parameter").says(
                "The only supported value is labels=standard, which makes the CSV file use the same terms as the desk. Omit the \
                 parameter to get the legacy headings and values.",
            );
            Err(Box::new(notice.answer(StatusCode::BAD_REQUEST)))
        }
    }
}

#[derive(Template)]
#[template(path = "figures.html")]
struct Body {
    year: i16,
    kinds: [&'static str; KINDS.len()],
    reports: Vec<Report>,
    register: bool,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let (year, reports) = match counted(&desk, &visitor, &uri, Labels::Standard).await {
        Ok(counted) => counted,
        Err(instead) => return *instead,
    };
    let page = Page {
        title: &format!("Compliance metrics for {year}"),
        tab: Some(Tab::Figures),
        visitor: &visitor,
        truth: Truth::now(),
        secret: false,
    };
    let body = Body {
        year,
        kinds: KINDS.map(words::kind),
        reports,
        register: visitor.may.audit,
    };
    page.answer(&desk, &headers, &body)
}

/// Serves the page's rows as CSV, with the law in the first column.
pub(super) async fn table(
    State(desk): State<Arc<Desk>>,
    Extension(visitor): Guest,
    uri: Uri,
) -> Response {
    let labels = match csv_labels(&uri) {
        Ok(labels) => labels,
        Err(instead) => return *instead,
    };
    let (year, reports) = match counted(&desk, &visitor, &uri, labels).await {
        Ok(counted) => counted,
        Err(instead) => return *instead,
    };
    let first = ["law", "requests"].map(str::to_owned).into_iter();
    let first = first.chain(KINDS.map(|kind| labels.kind(kind)));
    let mut rows = vec![first.collect::<Vec<_>>()];
    for report in reports {
        for line in report.lines {
            let begin = [report.title.clone(), line.label];
            rows.push(begin.into_iter().chain(line.figures).collect());
        }
    }
    match sheet::rows(rows) {
        Ok(rows) => {
            let text = format!("{}{rows}", sheet::MARK);
            download(&format!("figures-{}-{year}", desk.workflow), text)
        }
        Err(e) => unwritten(&e),
    }
}

async fn counted(
    desk: &Desk,
    visitor: &Visitor,
    uri: &Uri,
    labels: Labels,
) -> Result<(i16, Vec<Report>), Box<Response>> {
    if !visitor.may.list {
        return Err(Box::new(forbidden(desk, visitor, "list")));
    }
    let (of, year) = year(desk, uri).ok_or_else(|| misread("/figures"))?;
    // The semaphore is never closed, so this cannot fail.
    let _turn = desk.counting.acquire().await;
    let tallies = desk.writing.compliance_metrics(&year).await.map_err(|e| away(&e))?;
    Ok((of, reports(&tallies, labels)))
}

/// Returns `body` as an attachment named `{name}.csv`.
pub(super) fn download(name: &str, table: impl Into<axum::body::Body>) -> Response {
    let about = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"{name}.csv\""),
        ),
    ];
    (about, table.into()).into_response()
}

/// Handles an error that should be unreachable, because the CSV is written to memory.
pub(super) fn unwritten(e: &impl std::fmt::Display) -> Response {
    warn!(error = %e, "failed to write a CSV file");
    StatusCode::INTERNAL_SERVER_ERROR.into_response()
}
