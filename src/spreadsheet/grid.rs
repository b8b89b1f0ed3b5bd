//! Holds the rows and cells of an imported spreadsheet independently of the file format, and
//! enforces the import's size limits.

use std::collections::BTreeSet;

use crate::SpreadsheetError;

/// The maximum file size.
pub const MAX_FILE_BYTES: usize = 64 << 20;
/// The maximum number of non-empty rows below the header.
pub const MAX_ROWS: usize = 100_000;
/// The number of non-empty rows that are searched for the header.
pub(crate) const MAX_HEADER_SEARCH_ROWS: usize = 50;
pub const MAX_COLUMNS: usize = 1_000;
/// The maximum number of cells across all rows.
pub const MAX_CELLS: usize = 8_000_000;

/// The type of a cell's value in the source file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CellKind {
    #[default]
    Text,
    /// A number that has all of its digits.
    Number,
    /// A number with more than 15 digits, of which the spreadsheet application kept only the first
    /// 15.
    Rounded,
    /// A value as its number format displays it, which differs from the stored value.
    Formatted,
    /// A number whose displayed text cannot be reproduced. The text is the stored number.
    UnsupportedFormat,
    /// A date or time, as ISO 8601 text.
    DateTime,
    /// A formula error, such as `#REF!`.
    Error,
    /// The continuation of a merged cell that starts in an earlier row. The text is copied from
    /// that cell.
    Merged,
}

/// A cell's text, and the type of value from which the text was produced.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Cell {
    pub text: String,
    pub kind: CellKind,
}

impl Cell {
    #[must_use]
    pub fn from_text(text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            kind: CellKind::Text,
        }
    }

    /// Returns whether the cell contains only whitespace and invisible characters.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.text
            .chars()
            .all(|c| c.is_whitespace() || is_invisible(c))
    }
}

/// Returns whether `c` is a zero-width or bidirectional control character, as often found in text
/// copied from web pages.
#[must_use]
pub fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

/// A non-empty row.
pub struct Row {
    /// The one-based row number, as spreadsheet applications display it.
    pub number: u32,
    pub hidden: bool,
    /// The cells up to the last non-empty one.
    pub cells: Vec<Cell>,
}

impl Row {
    /// Returns the cell in `column`, or `None` if it is blank.
    #[must_use]
    pub fn cell(&self, column: usize) -> Option<&Cell> {
        self.cells.get(column).filter(|cell| !cell.is_blank())
    }
}

/// The contents of one sheet or CSV file.
#[derive(Default)]
pub struct Grid {
    /// The non-empty rows, in ascending order.
    pub rows: Vec<Row>,
    /// The numbers of rows with struck-through text.
    pub struck_rows: BTreeSet<u32>,
    /// Whether conditional formatting may strike through further rows.
    pub conditional_strikethrough: bool,
    cell_count: usize,
}

impl Grid {
    /// Appends a row unless it is blank. Fails if the row or the grid would exceed a size limit.
    pub fn push(
        &mut self,
        number: u32,
        hidden: bool,
        mut cells: Vec<Cell>,
    ) -> Result<(), SpreadsheetError> {
        while cells.last().is_some_and(|cell| cell.text.is_empty()) {
            cells.pop();
        }
        if cells.iter().all(Cell::is_blank) {
            return Ok(());
        }
        self.cell_count += cells.len();
        if cells.len() > MAX_COLUMNS {
            return Err(SpreadsheetError::new(format!(
                "row {number} has {} columns, which exceeds the limit of {MAX_COLUMNS}: delete the columns that are not needed for the \
                 requests",
                cells.len()
            )));
        }
        if self.rows.len() == MAX_ROWS + MAX_HEADER_SEARCH_ROWS || self.cell_count > MAX_CELLS {
            return Err(grid_too_large());
        }
        self.rows.push(Row {
            number,
            hidden,
            cells,
        });
        Ok(())
    }

    /// Returns the number of columns in the widest row.
    #[must_use]
    pub fn width(&self) -> usize {
        let widths = self.rows.iter().map(|row| row.cells.len());
        widths.max().unwrap_or_default()
    }
}

/// Returns the error for a spreadsheet that exceeds the row or cell limit.
#[must_use]
pub fn grid_too_large() -> SpreadsheetError {
    SpreadsheetError::new(format!(
        "the spreadsheet exceeds the limit of {MAX_ROWS} rows or {MAX_CELLS} cells: split it, and submit the parts one by one"
    ))
}

/// Converts a zero-based column index to its letters: A, B, … Z, AA.
#[must_use]
pub fn column_letters(column: usize) -> String {
    let mut remaining = column + 1;
    let mut letters = Vec::new();
    while remaining > 0 {
        remaining -= 1;
        letters.push(b'A' + u8::try_from(remaining % 26).unwrap_or_default());
        remaining /= 26;
    }
    letters.iter().rev().map(|b| char::from(*b)).collect()
}

/// Parses up to three uppercase column letters into a zero-based index.
#[must_use]
pub fn parse_column_letters(letters: &str) -> Option<usize> {
    if letters.is_empty() || letters.len() > 3 {
        return None;
    }
    let mut column = 0;
    for b in letters.bytes() {
        let digit = b.is_ascii_uppercase().then(|| usize::from(b - b'A'))?;
        column = column * 26 + digit + 1;
    }
    Some(column - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_between_column_index_and_letters() {
        for (column, name) in [(0, "A"), (25, "Z"), (26, "AA"), (701, "ZZ"), (702, "AAA")] {
            assert_eq!(column_letters(column), name);
            assert_eq!(parse_column_letters(name), Some(column));
        }
        assert_eq!(parse_column_letters("e"), None);
        assert_eq!(parse_column_letters(""), None);
    }

    #[test]
    fn enforces_row_and_column_limits() {
        let mut grid = Grid::default();
        for number in 1..=u32::try_from(MAX_ROWS + MAX_HEADER_SEARCH_ROWS).unwrap() {
            grid.push(number, false, vec![Cell::from_text("a")])
                .unwrap();
        }
        grid.push(200_000, false, vec![Cell::from_text(" ")])
            .unwrap();
        assert!(
            grid.push(200_001, false, vec![Cell::from_text("a")])
                .is_err()
        );
        let wide = vec![Cell::from_text("a"); MAX_COLUMNS + 1];
        assert!(Grid::default().push(1, false, wide).is_err());
    }
}
