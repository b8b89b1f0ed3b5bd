//! Serves the yearly compliance metrics as a page at `/figures` and as a CSV file at
//! `/figures.csv`. They are counts of privacy requests and response times, per law.
//!
//! The request register (`pages/register.rs`) shares the helpers for years and CSV files.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use domicile_ledger::compliance_metrics::{ReportingYear, current_year};
use domicile_spreadsheet::csv_export;
use jiff::Timestamp;
use serde::Deserialize;
use tracing::warn;

use super::{Freshness, Page, Tab, UserExtension, bad_request, forbidden, ledger_unavailable};
use crate::compliance_metrics::{MetricsReport, REQUEST_KINDS, build_reports};
use crate::state::Desk;
use crate::ui_text;
use crate::user::User;

#[derive(Deserialize)]
struct YearParams {
    year: Option<i16>,
}

/// Returns the year that the URL selects, by default the current one, as a number and as a
/// reporting period. Returns `None` if the year is invalid.
pub(super) fn parse_year(desk: &Desk, uri: &Uri) -> Option<(i16, ReportingYear)> {
    let Query(params) = Query::<YearParams>::try_from_uri(uri).ok()?;
    let default_year = || current_year(&desk.workflow.regimes, Timestamp::now());
    let year = params.year.unwrap_or_else(default_year);
    Some((year, ReportingYear::new(year, &desk.workflow.regimes)?))
}

#[derive(Template)]
#[template(path = "figures.html")]
struct MetricsPage {
    year: i16,
    kinds: [&'static str; REQUEST_KINDS.len()],
    reports: Vec<MetricsReport>,
    can_view_register: bool,
}

pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let (year, reports) = match load_reports(&desk, &user, &uri).await {
        Ok(loaded) => loaded,
        Err(rejection) => return *rejection,
    };
    let page = Page {
        title: &format!("Compliance metrics for {year}"),
        tab: Some(Tab::Figures),
        user: &user,
        freshness: Freshness::now(),
        has_personal_data: false,
    };
    let body = MetricsPage {
        year,
        kinds: REQUEST_KINDS.map(ui_text::kind_label),
        reports,
        can_view_register: user.permissions.audit,
    };
    page.respond(&desk, &headers, &body)
}

/// Serves the page's rows as CSV, with the law in the first column.
pub(super) async fn download_csv(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    uri: Uri,
) -> Response {
    let (year, reports) = match load_reports(&desk, &user, &uri).await {
        Ok(loaded) => loaded,
        Err(rejection) => return *rejection,
    };
    let headings = ["law", "requests"].map(str::to_owned).into_iter();
    let headings = headings.chain(REQUEST_KINDS.map(|kind| kind.to_string()));
    let mut rows = vec![headings.collect::<Vec<_>>()];
    for report in reports {
        for row in report.rows {
            let prefix = [report.title.clone(), row.label];
            rows.push(prefix.into_iter().chain(row.values).collect());
        }
    }
    match csv_export::encode_rows(rows) {
        Ok(rows) => {
            let text = format!("{}{rows}", csv_export::UTF8_BOM);
            csv_response(&format!("figures-{}-{year}", desk.workflow_name), text)
        }
        Err(e) => csv_write_failed(&e),
    }
}

/// Checks the RBAC verb `list`, and returns the selected year with its reports, or an error page.
async fn load_reports(
    desk: &Desk,
    user: &User,
    uri: &Uri,
) -> Result<(i16, Vec<MetricsReport>), Box<Response>> {
    if !user.permissions.list {
        return Err(Box::new(forbidden(desk, user, "list")));
    }
    let (year_number, year) = parse_year(desk, uri).ok_or_else(|| bad_request("/figures"))?;
    // The semaphore is never closed, so this cannot fail.
    let _permit = desk.slow_query_permits.acquire().await;
    let tallies = desk
        .writer
        .compliance_metrics(&year)
        .await
        .map_err(|e| ledger_unavailable(&e))?;
    Ok((year_number, build_reports(&tallies)))
}

/// Returns `body` as an attachment named `{name}.csv`.
pub(super) fn csv_response(name: &str, body: impl Into<axum::body::Body>) -> Response {
    let headers = [
        (header::CONTENT_TYPE, "text/csv; charset=utf-8".to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"{name}.csv\""),
        ),
    ];
    (headers, body.into()).into_response()
}

/// Handles an error that should be unreachable, because the CSV is written to memory.
pub(super) fn csv_write_failed(e: &impl std::fmt::Display) -> Response {
    warn!(error = %e, "failed to write a CSV file");
    StatusCode::INTERNAL_SERVER_ERROR.into_response()
}
