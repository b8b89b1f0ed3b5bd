//! The table again, with what became of each row.
//!
//! Owns that no cell becomes a formula when a spreadsheet opens it: whoever asks to be deleted may have chosen their own name.

use std::collections::BTreeMap;

use csv::{QuoteStyle, WriterBuilder};
use domicile_rules::deadlines::rules::Kind;

use crate::Understood;
use crate::grid::{Cell, Form, Grid, Row};
use crate::rows::Fate;
use crate::values::without_apostrophe;

/// What became of a row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The request's id.
    pub reference: String,
    /// One word or two.
    pub result: String,
    /// Why it wasn't filed.
    pub reason: String,
}

/// The outcomes of submitted requests, by row number and request type.
pub type Submissions = BTreeMap<(u32, Kind), Outcome>;

/// The outcome of every row. A row with several requests lists their references and differing results, separated by semicolons.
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

/// The outcome of every entry in [`Understood::rows`]. `unsent` is the reason for requests that are missing from `sent`.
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

/// What the columns are called that are added.
pub const ADDED: [&str; 3] = ["reference", "result", "reason"];

/// A text that no spreadsheet takes for a formula. It is read again as it was.
#[must_use]
pub fn guarded(text: &str) -> String {
    let first = without_apostrophe(text).trim_start().chars().next();
    let dangerous =
        text.starts_with(['\t', '\r']) || first.is_some_and(|c| "=+-@＝＋－＠".contains(c));
    // A dash alone says that there is nothing.
    if dangerous && text.trim().len() > 1 && !text.starts_with('\'') {
        format!("'{text}")
    } else {
        text.to_owned()
    }
}

/// Writes the table as a text in UTF-8, with its rows where they were. A table that has these columns already gets new ones in their
/// place.
///
/// # Errors
/// None that is known: it is written to memory.
pub fn write(
    grid: &Grid,
    header: Option<u32>,
    separator: char,
    outcomes: &BTreeMap<u32, Outcome>,
) -> Result<Vec<u8>, csv::Error> {
    let names = grid.rows.iter().find(|row| Some(row.number) == header);
    let width = names.and_then(earlier).unwrap_or_else(|| grid.width());
    // Spreadsheets read UTF-8 only if it says so.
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

/// Whether a line is the header of a table with results.
#[must_use]
pub fn is_header(line: &str) -> bool {
    let end = |separator: &str| line.trim_end().ends_with(&ADDED.join(separator));
    [",", ";", "\t", "|"].into_iter().any(end)
}

/// How wide the table was before these columns were added.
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
