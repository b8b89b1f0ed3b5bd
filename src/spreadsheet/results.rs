//! Writes the results file of a bulk import of privacy requests: a CSV copy of the imported
//! spreadsheet with the outcome of each row.
//!
//! Cells are escaped against CSV formula injection, because data subjects control values such as
//! their own name.

use std::collections::BTreeMap;

use csv::{QuoteStyle, WriterBuilder};
use domicile_rules::deadlines::rules::PrivacyRequestKind;

use crate::ParsedSpreadsheet;
use crate::grid::{Cell, CellKind, Grid};
use crate::identifiers::strip_apostrophe;
use crate::result_columns::{RESULT_COLUMNS, original_width};
use crate::rows::RowDisposition;

/// The reason in the results of a submitted row that waits for an approval.
pub const AWAITING_APPROVAL: &str = "awaiting approval";

/// The outcome of importing a row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RowOutcome {
    /// The ID of the submitted request.
    pub reference: String,
    /// A short status, such as `filed` (submitted) or `not filed`.
    pub result: String,
    /// The reason why the row was not submitted.
    pub reason: String,
}

/// The outcomes of submitted requests, by row number and request type.
pub type SubmissionOutcomes = BTreeMap<(u32, PrivacyRequestKind), RowOutcome>;

/// Returns the outcome of every row. A row with several requests lists their references and
/// differing results, separated by semicolons.
#[must_use]
pub fn outcomes_by_row(
    spreadsheet: &ParsedSpreadsheet,
    submitted: &SubmissionOutcomes,
    unsent_reason: &str,
) -> BTreeMap<u32, RowOutcome> {
    let outcomes = outcomes_by_request(spreadsheet, submitted, unsent_reason);
    let rows = outcomes.chunk_by(|(left, _), (right, _)| left == right);
    let merged = rows.filter_map(|outcomes| {
        let join = |field: fn(&RowOutcome) -> &str| {
            let values = outcomes.iter().map(|(_, outcome)| field(outcome));
            let mut values: Vec<&str> = values.filter(|value| !value.is_empty()).collect();
            values.dedup();
            values.join("; ")
        };
        let outcome = RowOutcome {
            reference: join(|outcome| &outcome.reference),
            result: join(|outcome| &outcome.result),
            reason: join(|outcome| &outcome.reason),
        };
        Some((outcomes.first()?.0, outcome))
    });
    merged.collect()
}

/// Returns the row number and outcome of every entry in [`ParsedSpreadsheet::rows`]. Requests that
/// are missing from `submitted` get `unsent_reason`.
#[must_use]
pub fn outcomes_by_request(
    spreadsheet: &ParsedSpreadsheet,
    submitted: &SubmissionOutcomes,
    unsent_reason: &str,
) -> Vec<(u32, RowOutcome)> {
    let not_submitted = |reason: String| RowOutcome {
        result: "not filed".to_owned(),
        reason,
        ..RowOutcome::default()
    };
    let outcome = |disposition: &RowDisposition, row: u32| match disposition {
        RowDisposition::Submit(request) => submitted.get(&(row, request.kind)).cloned(),
        RowDisposition::Duplicate(earlier, kind) => {
            submitted
                .get(&(*earlier, *kind))
                .map(|original| RowOutcome {
                    result: format!("same as row {earlier}"),
                    ..original.clone()
                })
        }
        RowDisposition::Invalid(column, error) => {
            let column = column.and_then(|index| spreadsheet.columns.get(index));
            let prefix = column.map_or_else(String::new, |c| format!("column {}: ", c.title()));
            Some(not_submitted(format!("{prefix}{error}")))
        }
        RowDisposition::Skipped(error) => Some(not_submitted((*error).to_owned())),
    };
    let entries = spreadsheet.rows.iter();
    entries
        .map(|(row, disposition)| {
            let outcome = outcome(disposition, *row);
            (
                *row,
                outcome.unwrap_or_else(|| not_submitted(unsent_reason.to_owned())),
            )
        })
        .collect()
}

/// Prefixes an apostrophe to text that a spreadsheet application would evaluate as a formula. Text
/// that already starts with an apostrophe is left unchanged.
#[must_use]
pub fn escape_formula(text: &str) -> String {
    let first = strip_apostrophe(text).trim_start().chars().next();
    let dangerous =
        text.starts_with(['\t', '\r']) || first.is_some_and(|c| "=+-@＝＋－＠".contains(c));
    // A lone dash is a placeholder for an empty value, not a formula.
    if dangerous && text.trim().len() > 1 && !text.starts_with('\'') {
        format!("'{text}")
    } else {
        text.to_owned()
    }
}

/// Writes the results file as UTF-8 CSV, preserving row numbers. Result columns from an earlier
/// import are replaced.
pub fn write_results(
    grid: &Grid,
    header: Option<u32>,
    separator: char,
    outcomes: &BTreeMap<u32, RowOutcome>,
) -> Result<Vec<u8>, csv::Error> {
    let header_row = grid.rows.iter().find(|row| Some(row.number) == header);
    let width = header_row
        .and_then(original_width)
        .unwrap_or_else(|| grid.width());
    // Spreadsheet applications need a byte order mark to detect UTF-8.
    let mut writer = WriterBuilder::new()
        .delimiter(u8::try_from(separator).unwrap_or(b','))
        .quote_style(QuoteStyle::Necessary)
        .flexible(true)
        .from_writer("\u{feff}".as_bytes().to_vec());
    let mut next_row = 1;
    let empty = vec![String::new(); width + RESULT_COLUMNS.len()];
    for row in &grid.rows {
        for _ in next_row..row.number {
            writer.write_record(&empty)?;
        }
        next_row = row.number + 1;
        let text = |cell: &Cell| match cell.kind {
            CellKind::Merged => String::new(),
            _ => escape_formula(&cell.text),
        };
        let mut cells: Vec<String> = row.cells.iter().take(width).map(text).collect();
        cells.resize(width, String::new());
        if Some(row.number) == header {
            cells.extend(RESULT_COLUMNS.map(str::to_owned));
        } else {
            let outcome = outcomes.get(&row.number).cloned().unwrap_or_default();
            cells.extend([outcome.reference, outcome.result, outcome.reason]);
        }
        writer.write_record(&cells)?;
    }
    writer.into_inner().map_err(|e| e.into_error().into())
}

/// Returns whether `line` is the header of a results file.
#[must_use]
pub fn is_results_header(line: &str) -> bool {
    let ends_with_result_columns =
        |separator: &str| line.trim_end().ends_with(&RESULT_COLUMNS.join(separator));
    [",", ";", "\t", "|"]
        .into_iter()
        .any(ends_with_result_columns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formula_escaping_is_idempotent_and_reversible() {
        for text in ["=1+1", "+49151", "-5", "@SUM(A1)", " =1", "\t=1"] {
            let escaped = escape_formula(text);
            assert!(escaped.starts_with('\''), "{text}");
            assert_eq!(escape_formula(&escaped), escaped, "{text}");
        }
        for text in ["", "-", "a", "a=1", "'t Hart", "4711"] {
            assert_eq!(escape_formula(text), text);
        }
        assert_eq!(strip_apostrophe(&escape_formula("=1+1")), "=1+1");
    }
}
