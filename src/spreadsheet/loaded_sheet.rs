//! Defines `LoadedSheet`, the result of the first stage of a spreadsheet import: the cells that
//! were read from a workbook or a delimited text file.

use crate::grid::Grid;
use crate::settings::Ambiguity;

/// The remedy that error messages suggest for an unreadable file.
pub const SAVE_AS_HINT: &str =
    "open the data in a spreadsheet application and save it as .xlsx or .csv";

/// The contents of a file, before the header and columns are interpreted.
pub struct LoadedSheet {
    pub grid: Grid,
    /// Describes to the user how the file was read, such as its encoding, separator or sheet.
    pub format_details: Vec<String>,
    /// The field separator. `None` for a workbook.
    pub separator: Option<char>,
    /// The name of the encoding, if it had to be detected heuristically.
    pub guessed_encoding: Option<&'static str>,
    /// Questions that the user must answer, such as whether to submit hidden rows.
    pub ambiguities: Vec<Ambiguity>,
}
