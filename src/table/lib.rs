//! Parses spreadsheets of privacy requests for bulk import, and reports the ambiguities that the
//! user must resolve.
//!
//! - [`file_format`]: detects the file format and reads the file into a [`grid`]
//! - [`header`]: finds the header row
//! - [`columns`]: assigns a role to each column, using the multilingual [`column_names`]
//! - [`dates`], [`request_types`], [`regimes`], [`identifiers`]: parse cell values
//! - [`rows`]: converts rows to [`requests`]
//! - [`exclusions`]: finds rows that a status, strikethrough or heading may exclude
//! - [`summary`], [`samples`]: row counts and sample requests for the preview
//! - [`results`]: writes a copy of the spreadsheet with the outcome of each row
//! - [`settings`]: the user's import settings, and the ambiguities that they resolve
//! - [`csv_export`]: writes other CSV exports
//!
//! The crate performs no I/O and does not read the clock. It never guesses when the input has two
//! interpretations. Personal data appears only in the parsed cells and requests and in the samples,
//! not in the messages that describe a spreadsheet.

pub mod columns;
pub mod dates;
pub mod grid;
pub mod header;
pub mod kinds;
pub mod laws;
pub mod open;
pub mod requests;
pub mod results;
pub mod rows;
pub mod samples;
pub mod selection;
pub mod settings;
pub mod sheet;
pub mod summary;
pub mod values;
pub mod words;

mod formatting;
mod plain_text;
mod suggestions;
mod unsettled;
mod workbook;

use grid::Grid;
use rows::{Fate, Reading};
use settings::{Doubt, Facts, Settings};

/// A spreadsheet cannot be parsed. Holds the error message and any settings that would resolve the
/// error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.what)]
pub struct NoTable(pub Doubt);

impl NoTable {
    fn new(what: impl Into<String>) -> Self {
        Self(Doubt {
            what: what.into(),
            settled_by: Vec::new(),
        })
    }
}

/// A parsed spreadsheet: its cells, its layout and the disposition of each row.
pub struct Understood {
    pub grid: Grid,
    /// Describes to the user how the file was read, such as its encoding, separator or sheet.
    pub read_as: Vec<String>,
    /// The field separator. `None` for a workbook.
    pub separator: Option<char>,
    /// The one-based number of the header row, if there is one.
    pub header: Option<u32>,
    pub columns: Vec<columns::Column>,
    /// Ambiguities that the user must resolve before any request is submitted.
    pub doubts: Vec<Doubt>,
    /// The number and disposition of each row below the header. A row with several request types
    /// has one entry per type.
    pub rows: Vec<(u32, Fate)>,
}

/// Parses a CSV file or workbook into privacy requests.
///
/// Fails if the file is not a spreadsheet, exceeds the limits in [`grid`], or lacks a sheet, row or
/// column that a setting names.
pub fn understand(bytes: &[u8], settings: &Settings, facts: &Facts) -> Result<Understood, NoTable> {
    let known = |text: &str| columns::is_known(text, settings, facts);
    let opened = open::open(bytes, settings, &known)?;
    let (grid, mut doubts) = (opened.grid, opened.doubts);
    let header = header::find(&grid, settings, &known)?;
    if grid
        .rows
        .iter()
        .filter(|row| Some(row.number) > header)
        .count()
        > grid::ROWS_MAX
    {
        return Err(grid::too_long());
    }
    let (columns, more) = columns::assign(&grid, header, settings, facts)?;
    let settled = more.is_empty();
    doubts.extend(more);
    let reading = Reading::new(&columns, settled, settings, facts, &mut doubts);
    let rows = reading.read(&grid, header, opened.guessed, &mut doubts);
    Ok(Understood {
        grid,
        read_as: opened.read_as,
        separator: opened.separator,
        header,
        columns,
        doubts,
        rows,
    })
}

#[cfg(test)]
mod tests;
