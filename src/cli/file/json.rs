//! The JSON output of `kubectl domicile file`. It never includes sample values, because scripts tend to log their output.

use std::path::Path;

use serde_json::{Value, json};

use super::filing::Filed;
use super::preview::Totals;
use domicile_table::ParsedSpreadsheet;
use domicile_table::columns::{Column, ColumnRole};

/// Returns the preview and, after a submission, its totals and the path of the results file.
pub(super) fn document(
    file: &str,
    understood: &ParsedSpreadsheet,
    submission: Option<(&Filed, &Path)>,
) -> Value {
    let summary = understood.summary();
    let columns: Vec<Value> = understood.columns.iter().filter_map(column).collect();
    let invalid = summary.invalid.iter().map(|refused| {
        json!({ "rows": refused.rows, "column": refused.column.map(Column::title), "message": refused.reason })
    });
    let invalid: Vec<Value> = invalid.collect();
    let ambiguities = understood.ambiguities.iter().map(|doubt| {
        let options = doubt.choices.iter().take(8);
        let options: Vec<Value> = options
            .map(|c| json!({ "flag": format!("--{}", c.setting), "value": c.value }))
            .collect();
        json!({ "message": doubt.message, "options": options })
    });
    let ambiguities: Vec<Value> = ambiguities.collect();
    let result = submission.map(|(filed, results)| {
        let totals = Totals::of(understood, filed);
        json!({
            "submitted": totals.submitted,
            "awaitingApproval": totals.awaiting_approval,
            "alreadySubmitted": totals.already_submitted,
            "notSubmitted": totals.not_submitted,
            "resultsFile": results.to_string_lossy(),
            "error": filed.stopped,
        })
    });
    json!({
        "file": file,
        "readAs": understood.format_details,
        "headerRow": understood.header,
        "rows": understood.row_count(),
        "columns": columns,
        "receivedFrom": summary.date_range.as_ref().map(|(first, _)| first),
        "receivedTo": summary.date_range.as_ref().map(|(_, last)| last),
        "toSubmit": summary.requests_by_type,
        "duplicates": summary.duplicates,
        "skipped": summary.skipped,
        "invalid": invalid,
        "ambiguities": ambiguities,
        "result": result,
    })
}

fn column(column: &Column) -> Option<Value> {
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
