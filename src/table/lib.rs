//! Tables of privacy requests, as people have them: what each column and row says, and what is in doubt.
//!
//! - [`open`]: from a file's bytes to a [`grid`], whatever it was saved as
//! - [`header`]: where the table begins
//! - [`columns`]: which column says what, by the [`words`] of common languages
//! - [`dates`], [`kinds`], [`laws`], [`values`]: what cells say
//! - [`rows`]: what is to be filed for each row, as [`requests`]
//! - [`selection`]: rows that a status, strikethrough or heading may exclude
//! - [`summary`]: all of them in numbers; [`samples`]: a few with their values
//! - [`results`]: the table again, with what became of each row
//! - [`settings`]: what a person has decided, and what is still theirs to decide
//! - [`sheet`]: other tables for spreadsheets
//!
//! Pure: bytes and the time are given. Never: guesses where a table can be read in two ways; has a value of a person in what it says
//! of a table, except for its own cells and the samples.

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

/// A table that can't be read: what is wrong, and what to do.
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

/// What is understood of a table.
pub struct Understood {
    /// The table itself.
    pub grid: Grid,
    /// How it was read: its form, encoding, separator, sheet.
    pub read_as: Vec<String>,
    /// Between the cells, if it is a text.
    pub separator: Option<char>,
    /// The row with the names of columns; none: there is none.
    pub header: Option<u32>,
    /// What each column says.
    pub columns: Vec<columns::Column>,
    /// What a person must settle before anything is filed.
    pub doubts: Vec<Doubt>,
    /// What is to become of each row below the header, by its number. A row with several request types has an entry for each.
    pub rows: Vec<(u32, Fate)>,
}

/// Understands a table.
///
/// # Errors
/// If it is none, is larger than [`grid`] permits, or a setting names something that isn't there.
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
