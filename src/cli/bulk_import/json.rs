//! Builds the JSON output of `kubectl domicile import`, which submits a privacy request for each row
//! of a spreadsheet. The output never includes sample values, because scripts tend to log their
//! output.

use std::path::Path;

use serde_json::{Value, json};

use super::preview::SubmissionTotals;
use super::submission::SubmissionReport;
use domicile_spreadsheet::ParsedSpreadsheet;
use domicile_spreadsheet::columns::{Column, ColumnRole};

/// Returns the preview of the spreadsheet. If requests were submitted, `submission` holds the
/// report and the path of the results file, and the document includes the totals and that path.
pub(super) fn document(
    file: &str,
    parsed: &ParsedSpreadsheet,
    submission: Option<(&SubmissionReport, &Path)>,
) -> Value {
    let summary = parsed.summary();
    let columns: Vec<Value> = parsed.columns.iter().filter_map(column_json).collect();
    let invalid = summary.invalid.iter().map(|group| {
        json!({ "rows": group.rows, "column": group.column.map(Column::title), "message": group.reason })
    });
    let invalid: Vec<Value> = invalid.collect();
    let ambiguities = parsed.ambiguities.iter().map(|ambiguity| {
        let options = ambiguity.choices.iter().take(8);
        let options: Vec<Value> = options
            .map(|c| json!({ "flag": format!("--{}", c.setting), "value": c.value }))
            .collect();
        json!({ "message": ambiguity.message, "options": options })
    });
    let ambiguities: Vec<Value> = ambiguities.collect();
    let result = submission.map(|(report, results_path)| {
        let totals = SubmissionTotals::new(parsed, report);
        json!({
            "submitted": totals.submitted,
            "awaitingApproval": totals.awaiting_approval,
            "alreadySubmitted": totals.already_submitted,
            "notSubmitted": totals.not_submitted,
            "resultsFile": results_path.to_string_lossy(),
            "error": report.stopped,
        })
    });
    let mut document = json!({
        "file": file,
        "readAs": parsed.format_details,
        "headerRow": parsed.header,
        "rows": parsed.row_count(),
        "columns": columns,
        "receivedFrom": summary.date_range.as_ref().map(|(first, _)| first),
        "receivedTo": summary.date_range.as_ref().map(|(_, last)| last),
        "toSubmit": summary.requests_by_type,
        "duplicates": summary.duplicates,
        "skipped": summary.skipped,
        "invalid": invalid,
        "ambiguities": ambiguities,
        "result": result,
    });
    if !summary.opt_outs.is_empty() {
        let groups = summary.opt_outs.iter();
        document["optOuts"] = groups
            .map(|(purposes, count)| json!({ "purposes": purposes, "count": count }))
            .collect();
    }
    document
}

fn column_json(column: &Column) -> Option<Value> {
    let (field, identifier) = match &column.role {
        ColumnRole::Identifier(name) => ("identifier", Some(name)),
        ColumnRole::RequestType => ("kind", None),
        ColumnRole::Law => ("law", None),
        ColumnRole::Received => ("received", None),
        ColumnRole::Message => ("message", None),
        ColumnRole::Status => ("status", None),
        ColumnRole::Unused if column.name.is_none() => return None,
        ColumnRole::Unused => ("unused", None),
    };
    Some(json!({ "column": column.title(), "field": field, "identifier": identifier }))
}
