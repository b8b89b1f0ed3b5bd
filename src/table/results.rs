//! Writes the results file: a CSV copy of the spreadsheet with the outcome of each row.
//!
//! Cells are escaped against CSV formula injection, because data subjects control values such as
//! their own name.

use std::collections::BTreeMap;

use csv::{QuoteStyle, WriterBuilder};
use domicile_rules::deadlines::rules::PrivacyRequestKind;

use crate::Understood;
use crate::grid::{Cell, Form, Grid, Row};
use crate::rows::Fate;
use crate::values::without_apostrophe;

/// The outcome of importing a row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The ID of the submitted request.
    pub reference: String,
    /// A short status, such as `filed` or `not filed`.
    pub result: String,
    /// The reason why the row was not submitted.
    pub reason: String,
}

/// The outcomes of submitted requests, by row number and request type.
pub type Submissions = BTreeMap<(u32, PrivacyRequestKind), Outcome>;

/// Returns the outcome of every row. A row with several requests lists their references and
/// differing results, separated by semicolons.
#[must_use]
pub fn of_all_rows(
    understood: &Understood,
    sent: &Submissions,
    unsent: &str,
) -> BTreeMap<u32, Outcome> {
    let outcomes = of_all_requests(understood, sent, unsent);
    let rows = outcomes.chunk_by(|(one, _), (other, _)| one == other);
    let merged = rows.filter_map(|outcomes| {
        let join = |field: fn(&Outcome) -> &str| {
            let values = outcomes.iter().map(|(_, outcome)| field(outcome));
            let mut values: Vec<&str> = values.filter(|value| !value.is_empty()).collect();
            values.dedup();
            values.join("; ")
        };
        let outcome = Outcome {
            reference: join(|outcome| &outcome.reference),
            result: join(|outcome| &outcome.result),
            reason: join(|outcome| &outcome.reason),
        };
        Some((outcomes.first()?.0, outcome))
    });
    merged.collect()
}

/// Returns the outcome of every entry in [`ParsedSpreadsheet::rows`]. Requests that are missing
/// from `submitted` get `unsent_reason`.
#[must_use]
pub fn of_all_requests(
    understood: &Understood,
    sent: &Submissions,
    unsent: &str,
) -> Vec<(u32, Outcome)> {
    let not = |reason: String| Outcome {
        result: "not filed".to_owned(),
        reason,
        ..Outcome::default()
    };
    let outcome = |fate: &Fate, row: u32| match fate {
        Fate::File(request) => sent.get(&(row, request.kind)).cloned(),
        Fate::SameAs(earlier, kind) => sent.get(&(*earlier, *kind)).map(|of| Outcome {
            result: format!("same as row {earlier}"),
            ..of.clone()
        }),
        Fate::Not(column, why) => {
            let column = column.and_then(|at| understood.columns.get(at));
            let place = column.map_or_else(String::new, |c| format!("column {}: ", c.title()));
            Some(not(format!("{place}{why}")))
        }
        Fate::Passed(why) => Some(not((*why).to_owned())),
    };
    let all = understood.rows.iter();
    all.map(|(row, fate)| {
        let outcome = outcome(fate, *row);
        (*row, outcome.unwrap_or_else(|| not(unsent.to_owned())))
    })
    .collect()
}

/// The names of the columns that the results file appends.
pub const ADDED: [&str; 3] = ["reference", "result", "reason"];

/// Prefixes an apostrophe to text that a spreadsheet application would evaluate as a formula. Text
/// that already starts with an apostrophe is left unchanged.
#[must_use]
pub fn guarded(text: &str) -> String {
    let first = without_apostrophe(text).trim_start().chars().next();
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
pub fn write(
    grid: &Grid,
    header: Option<u32>,
    separator: char,
    outcomes: &BTreeMap<u32, Outcome>,
) -> Result<Vec<u8>, csv::Error> {
    let names = grid.rows.iter().find(|row| Some(row.number) == header);
    let width = names.and_then(earlier).unwrap_or_else(|| grid.width());
    // Spreadsheet applications need a byte order mark to detect UTF-8.
    let mut writer = WriterBuilder::new()
        .delimiter(u8::try_from(separator).unwrap_or(b','))
        .quote_style(QuoteStyle::Necessary)
        .flexible(true)
        .from_writer("\u{feff}".as_bytes().to_vec());
    let mut next = 1;
    let empty = vec![String::new(); width + ADDED.len()];
    for row in &grid.rows {
        for _ in next..row.number {
            writer.write_record(&empty)?;
        }
        next = row.number + 1;
        let text = |cell: &Cell| match cell.form {
            Form::Merged => String::new(),
            _ => guarded(&cell.text),
        };
        let mut cells: Vec<String> = row.cells.iter().take(width).map(text).collect();
        cells.resize(width, String::new());
        if Some(row.number) == header {
            cells.extend(ADDED.map(str::to_owned));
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
pub fn is_header(line: &str) -> bool {
    let end = |separator: &str| line.trim_end().ends_with(&ADDED.join(separator));
    [",", ";", "\t", "|"].into_iter().any(end)
}

/// Returns the number of columns before the result columns, or `None` if the header has no result
/// columns.
pub(crate) fn earlier(names: &Row) -> Option<usize> {
    let texts: Vec<&str> = names.cells.iter().map(|cell| cell.text.as_str()).collect();
    texts.ends_with(&ADDED).then(|| texts.len() - ADDED.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_becomes_a_formula_and_each_is_read_again_as_it_was() {
        for text in ["=1+1", "+49151", "-5", "@SUM(A1)", " =1", "\t=1"] {
            let guarded = guarded(text);
            assert!(guarded.starts_with('\''), "{text}");
            assert_eq!(super::guarded(&guarded), guarded, "{text}");
        }
        for text in ["", "-", "a", "a=1", "'t Hart", "4711"] {
            assert_eq!(guarded(text), text);
        }
        assert_eq!(without_apostrophe(&guarded("=1+1")), "=1+1");
    }
}
