//! Finds the header row of an imported spreadsheet: the row that the user specified, or else the
//! one near the top with the most recognized column names.
//!
//! Titles, export dates and column group labels may precede the header row.

use crate::SpreadsheetError;
use crate::grid::{Cell, Grid, MAX_HEADER_SEARCH_ROWS};
use crate::settings::ImportSettings;

/// Returns the number of the header row, or `None` if the data starts in the first row.
///
/// Fails if the grid is empty or the settings name an empty row.
pub fn find_header_row(
    grid: &Grid,
    settings: &ImportSettings,
    is_column_name: &dyn Fn(&str) -> bool,
) -> Result<Option<u32>, SpreadsheetError> {
    let Some(first) = grid.rows.first() else {
        return Err(SpreadsheetError::new("the spreadsheet is empty".to_owned()));
    };
    match settings.header {
        Some(0) => return Ok(None),
        Some(number) if grid.rows.iter().any(|row| row.number == number) => {
            return Ok(Some(number));
        }
        Some(number) => {
            return Err(SpreadsheetError::new(format!(
                "row {number} cannot be the header row because it is empty"
            )));
        }
        None => {}
    }
    let mut best = (0, None);
    for row in grid.rows.iter().take(MAX_HEADER_SEARCH_ROWS) {
        let name_count = row.cells.iter().filter(|c| is_column_name(&c.text)).count();
        if name_count > best.0 {
            best = (name_count, Some(row.number));
        }
    }
    // If no name is recognized, the first row is the header unless it contains an email address or
    // a digit.
    let is_name =
        |cell: &Cell| !cell.text.contains('@') && !cell.text.bytes().any(|b| b.is_ascii_digit());
    let fallback = first.cells.iter().all(is_name).then_some(first.number);
    Ok(best.1.or(fallback))
}
