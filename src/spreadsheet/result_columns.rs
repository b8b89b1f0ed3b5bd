//! Names the columns that a results file appends, and recognizes them when that file is imported
//! again. A results file is the CSV copy of an imported spreadsheet with the outcome of each row.

use crate::grid::Row;

/// The names of the columns that the results file appends.
pub(crate) const RESULT_COLUMNS: [&str; 3] = ["reference", "result", "reason"];

/// Returns the number of columns before the result columns, or `None` if the header has no result
/// columns.
pub(crate) fn original_width(header_row: &Row) -> Option<usize> {
    let texts: Vec<&str> = header_row
        .cells
        .iter()
        .map(|cell| cell.text.as_str())
        .collect();
    texts
        .ends_with(&RESULT_COLUMNS)
        .then(|| texts.len() - RESULT_COLUMNS.len())
}
