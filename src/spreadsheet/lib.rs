//! Parses spreadsheets of privacy requests for bulk import through the web console or the CLI, and
//! reports ambiguities: questions that the user must answer before anything is submitted.
//!
//! - [`file_format`]: detects the file format and reads the file into a [`grid`]
//! - [`header`]: finds the header row
//! - [`column_roles`]: assigns roles to the [`columns`], using the multilingual [`column_names`]
//! - [`dates`], [`request_types`], [`purposes`], [`regimes`], [`identifiers`]: parse cell values
//! - [`rows`]: converts rows to [`requests`]
//! - [`exclusions`]: finds rows that a status, strikethrough or heading may exclude
//! - [`summary`], [`samples`]: row counts and sample requests for the preview
//! - [`results`]: writes a copy of the spreadsheet with the outcome of each row
//! - [`settings`]: the user's import settings, and the ambiguities that they resolve
//! - [`csv_export`]: writes other CSV exports
//! - `workbook`, `formatting`, `delimited`: read a workbook or text file into a `loaded_sheet`
//! - `ambiguities`: checks the data rows for ambiguities
//! - `unread_cells`: asks about content that the import does not interpret, such as notes
//! - `opt_out_phrases`: reads the words of an opt-out
//! - `suggestions`: suggests columns by their content if no name is recognized
//! - `result_columns`: names the columns that hold the outcome of each row
//!
//! The crate performs no I/O and does not read the clock. It never guesses when the input has two
//! interpretations. Personal data appears only in the parsed cells and requests, in the samples and
//! in the values of an ambiguity, not in the messages that describe a spreadsheet.

pub mod column_names;
pub mod column_roles;
pub mod columns;
pub mod csv_export;
pub mod dates;
pub mod exclusions;
pub mod file_format;
pub mod grid;
pub mod header;
pub mod identifiers;
pub mod purposes;
pub mod regimes;
pub mod request_types;
pub mod requests;
pub mod results;
pub mod rows;
pub mod samples;
pub mod settings;
pub mod summary;

mod ambiguities;
mod delimited;
mod formatting;
mod loaded_sheet;
mod opt_out_phrases;
mod result_columns;
mod suggestions;
mod unread_cells;
mod workbook;

use grid::Grid;
use rows::{RowDisposition, RowParser};
use settings::{Ambiguity, ImportSettings, WorkflowContext};

/// A spreadsheet cannot be parsed. Holds the error message and any settings that would resolve the
/// error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.message)]
pub struct SpreadsheetError(pub Ambiguity);

impl SpreadsheetError {
    fn new(message: impl Into<String>) -> Self {
        Self(Ambiguity::with_choices(message, Vec::new()))
    }
}

/// A parsed spreadsheet: its cells, its layout and the disposition of each row.
pub struct ParsedSpreadsheet {
    pub grid: Grid,
    /// Describes to the user how the file was read, such as its encoding, separator or sheet.
    pub format_details: Vec<String>,
    /// The field separator. `None` for a workbook.
    pub separator: Option<char>,
    /// The one-based number of the header row, if there is one.
    pub header: Option<u32>,
    pub columns: Vec<columns::Column>,
    /// Ambiguities that the user must resolve before any request is submitted.
    pub ambiguities: Vec<Ambiguity>,
    /// The number and disposition of each row below the header. A row with several request types
    /// has one entry per type.
    pub rows: Vec<(u32, RowDisposition)>,
}

/// Parses a CSV file or workbook into privacy requests.
///
/// Fails if the file is not a spreadsheet, exceeds the limits in [`grid`], or lacks a sheet, row or
/// column that a setting names.
pub fn parse_spreadsheet(
    bytes: &[u8],
    settings: &ImportSettings,
    workflow: &WorkflowContext,
) -> Result<ParsedSpreadsheet, SpreadsheetError> {
    let is_column_name = |text: &str| column_roles::is_known_column_name(text, settings, workflow);
    let opened = file_format::load_sheet(bytes, settings, &is_column_name)?;
    let (grid, mut ambiguities) = (opened.grid, opened.ambiguities);
    let header = header::find_header_row(&grid, settings, &is_column_name)?;
    if grid
        .rows
        .iter()
        .filter(|row| Some(row.number) > header)
        .count()
        > grid::MAX_ROWS
    {
        return Err(grid::grid_too_large());
    }
    let (columns, column_ambiguities) =
        column_roles::assign_roles(&grid, header, settings, workflow)?;
    let columns_resolved = column_ambiguities.is_empty();
    ambiguities.extend(column_ambiguities);
    let parser = RowParser::new(
        &columns,
        columns_resolved,
        settings,
        workflow,
        &mut ambiguities,
    );
    let rows = parser.parse_rows(&grid, header, opened.guessed_encoding, &mut ambiguities);
    Ok(ParsedSpreadsheet {
        grid,
        format_details: opened.format_details,
        separator: opened.separator,
        header,
        columns,
        ambiguities,
        rows,
    })
}

#[cfg(test)]
mod tests;
