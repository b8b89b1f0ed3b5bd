//! Detects the format of an imported spreadsheet (.xlsx, .ods, .xls or delimited text) from its
//! content, not its name, and reads the file into a grid of cells.

use crate::grid::MAX_FILE_BYTES;
use crate::loaded_sheet::{LoadedSheet, SAVE_AS_HINT};
use crate::settings::ImportSettings;
use crate::{SpreadsheetError, delimited, workbook};

/// The magic numbers of common non-spreadsheet formats, each with a description for the error
/// message.
const UNSUPPORTED_FORMATS: [(&[u8], &str); 6] = [
    (b"%PDF", "a PDF"),
    (b"\x1f\x8b", "a gzip archive"),
    (b"7z\xbc\xaf", "an archive"),
    (b"Rar!", "an archive"),
    (b"\x89PNG", "an image"),
    (b"\xff\xd8\xff", "an image"),
];

/// Reads a workbook or delimited text file. `is_column_name` helps to detect the field separator.
///
/// Fails if the file is not a spreadsheet or exceeds a size limit.
pub fn load_sheet(
    bytes: &[u8],
    settings: &ImportSettings,
    is_column_name: &dyn Fn(&str) -> bool,
) -> Result<LoadedSheet, SpreadsheetError> {
    if bytes.len() > MAX_FILE_BYTES {
        return Err(file_too_large(None));
    }
    if bytes.starts_with(b"PK\x03\x04") || bytes.starts_with(b"PK\x05\x06") {
        return workbook::load_zipped(bytes, settings);
    }
    if bytes.starts_with(b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1") {
        return workbook::load_xls(bytes, settings);
    }
    if let Some((_, description)) = UNSUPPORTED_FORMATS
        .iter()
        .find(|(magic, _)| bytes.starts_with(magic))
    {
        return Err(SpreadsheetError::new(format!(
            "the file is {description}, not a spreadsheet: {SAVE_AS_HINT}"
        )));
    }
    delimited::load_delimited(bytes, settings, is_column_name)
}

/// Returns the error for a file above the size limit. `size` is in bytes, or `None` if the input
/// was truncated at the limit.
#[must_use]
pub fn file_too_large(size: Option<u64>) -> SpreadsheetError {
    let size = size.map(|bytes| format!(" ({} MiB)", bytes.div_ceil(1 << 20)));
    SpreadsheetError::new(format!(
        "the file{} exceeds the limit of {} MiB: split it, and submit the parts one by one",
        size.unwrap_or_default(),
        MAX_FILE_BYTES >> 20
    ))
}
