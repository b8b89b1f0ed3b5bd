//! The JSON output of `kubectl domicile file`. It never includes sample values, because scripts tend to log their output.

use std::path::Path;

use serde_json::{Value, json};

use super::filing::Filed;
use super::preview::Totals;
use domicile_table::Understood;
use domicile_table::columns::{Column, Meaning};

/// Returns the preview and, after a submission, its totals and the path of the results file.
pub(super) fn document(
    file: &str,
    understood: &Understood,
    submission: Option<(&Filed, &Path)>,
) -> Value {
    let summary = understood.summary();
    let columns: Vec<Value> = understood.columns.iter().filter_map(column).collect();
    let invalid = summary.refused.iter().map(|refused| {
        json!({ "rows": refused.rows, "column": refused.column.map(Column::title), "message": refused.why })
    });
    let invalid: Vec<Value> = invalid.collect();
    let ambiguities = understood.doubts.iter().map(|doubt| {
        let options = doubt.settled_by.iter().take(8);
        let options: Vec<Value> = options
            .map(|c| json!({ "flag": format!("--{}", c.setting), "value": c.value }))
            .collect();
        json!({ "message": doubt.what, "options": options })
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
        "readAs": understood.read_as,
        "headerRow": understood.header,
        "rows": understood.row_count(),
        "columns": columns,
        "receivedFrom": summary.days.as_ref().map(|(first, _)| first),
        "receivedTo": summary.days.as_ref().map(|(_, last)| last),
        "toSubmit": summary.kinds,
        "duplicates": summary.same,
        "skipped": summary.passed,
        "invalid": invalid,
        "ambiguities": ambiguities,
        "result": result,
    })
}

fn column(column: &Column) -> Option<Value> {
    let (field, identifier) = match &column.meaning {
        Meaning::Identifier(name) => ("identifier", Some(name)),
        Meaning::Kind => ("kind", None),
        Meaning::Law => ("law", None),
        Meaning::Received => ("received", None),
        Meaning::Message => ("message", None),
        Meaning::Status => ("status", None),
        Meaning::Unused if column.name.is_none() => return None,
        Meaning::Unused => ("unused", None),
    };
    Some(json!({ "column": column.title(), "field": field, "identifier": identifier }))
}
