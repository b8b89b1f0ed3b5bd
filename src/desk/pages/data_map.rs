//! Serves the data map: what an erasure does in each system, what remains, and what the last content scan
//! found.

mod diagram;
mod rows;

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use domicile_requests::content_scan::{FindingKind, ScanFinding, ScanState, ScanStatus};
use domicile_requests::workflow_file::Target;
use domicile_spreadsheet::csv_export;
use jiff::Timestamp;

use self::diagram::{Diagram, NODE_HEIGHT, NODE_WIDTH};
use self::rows::{COLUMNS, effect_label, format_row, list_tables};
use super::compliance_metrics::csv_response;
use super::{Freshness, Page, Tab, UserExtension, forbidden, ledger_unavailable, page_not_found};
use crate::dates::format_timestamp;
use crate::state::Desk;
use crate::user::User;

#[derive(Template)]
#[template(path = "data_map.html")]
struct DataMapPage<'a> {
    user: &'a User,
    targets: &'a [Target],
    target: &'a Target,
    scan_summary: String,
    findings: Vec<&'a ScanFinding>,
    diagram: Diagram,
    /// The cells of each row, and the class of its effect.
    rows: Vec<([String; 6], &'static str)>,
}

fn describe_scan(target: &Target, scan: Option<&ScanStatus>) -> String {
    if target.system.content_scan().is_none() {
        return "This system has no content scan.".to_owned();
    }
    let (scan, mut sentences) = (scan.cloned().unwrap_or_default(), Vec::new());
    if let Some((read, at)) = scan.last.as_ref().zip(scan.finished_at) {
        sentences.push(format!(
            "Last scan: {}. Tables: {}. Rows: {}. Findings: {}.",
            format_timestamp(at),
            read.tables,
            read.rows,
            scan.findings.len()
        ));
    }
    sentences.extend(
        scan.shortfall()
            .map(|shortfall| format!("Erasures are not verified, because {shortfall}.")),
    );
    match (scan.state, scan.current) {
        (ScanState::Running, Some(read)) if read.tables > 0 => sentences.push(format!(
            "A scan is reading table {} of {}.",
            read.tables_done + 1,
            read.tables
        )),
        (ScanState::Running | ScanState::Pending, _) => {
            sentences.push("A scan is starting.".to_owned());
        }
        (ScanState::Idle | ScanState::Failed, _) => {}
    }
    sentences.join(" ")
}

/// Handles `GET /data-map`, which shows the first system, and `GET /data-map/{target}`.
pub(super) async fn page(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
    name: Option<Path<String>>,
    headers: HeaderMap,
) -> Response {
    if !user.permissions.list {
        return forbidden(&desk, &user, "list");
    }
    let targets = &desk.workflow.targets;
    let Some(target) = targets
        .iter()
        .find(|target| name.as_ref().is_none_or(|name| name.0 == target.name))
    else {
        return page_not_found().await;
    };
    let map = match desk.reader.data_map(&target.name).await {
        Ok(map) => map,
        Err(e) => return ledger_unavailable(&e),
    };
    let tables = list_tables(&target.system, &map.value);
    let scan = map
        .value
        .scans
        .iter()
        .find(|scan| scan.target == target.name);
    let body = DataMapPage {
        user: &user,
        targets,
        target,
        scan_summary: describe_scan(target, scan),
        findings: scan
            .iter()
            .flat_map(|scan| &scan.findings)
            .filter(|f| f.kind == FindingKind::ErasedSubjects)
            .collect(),
        diagram: Diagram::new(&tables),
        rows: tables
            .iter()
            .map(|table| (format_row(table, scan), effect_label(table.effect).1))
            .collect(),
    };
    let page = Page {
        title: &format!("Data map of {}", target.name),
        tab: Some(Tab::DataMap),
        user: &user,
        freshness: Freshness::from_read(&map, Timestamp::now()),
        has_personal_data: false,
    };
    page.respond(&desk, &headers, &body)
}

/// Handles `GET /data-map.csv`, which has the rows of all systems.
pub(super) async fn download_csv(
    State(desk): State<Arc<Desk>>,
    Extension(user): UserExtension,
) -> Response {
    if !user.permissions.list {
        return forbidden(&desk, &user, "list");
    }
    let header = ["System", "Type"]
        .into_iter()
        .chain(COLUMNS)
        .chain(["Scan of the system"]);
    let mut rows = vec![Vec::from_iter(header.map(str::to_owned))];
    for target in &desk.workflow.targets {
        let map = match desk.reader.data_map(&target.name).await {
            Ok(map) => map.value,
            Err(e) => return ledger_unavailable(&e),
        };
        let scan = map.scans.iter().find(|scan| scan.target == target.name);
        let (system, summary) = (
            [target.name.clone(), target.system.name().to_owned()],
            [describe_scan(target, scan)],
        );
        let mut tables = list_tables(&target.system, &map);
        // A system that no worker has checked yet must not be missing from the file.
        tables.resize_with(tables.len().max(1), Default::default);
        rows.extend(
            tables
                .iter()
                .map(|table| [&system[..], &format_row(table, scan), &summary].concat()),
        );
    }
    match csv_export::encode_rows(rows) {
        Ok(text) => csv_response(
            &format!("data-map-{}", desk.workflow_name),
            format!("{}{text}", csv_export::UTF8_BOM),
        ),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}
