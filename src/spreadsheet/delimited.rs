//! Reads an imported list of privacy requests from a CSV or other delimited text file into a grid
//! of cells, detecting the file's encoding and field separator.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use csv::{ReaderBuilder, StringRecord};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::SpreadsheetError;
use crate::grid::{Cell, Grid, column_letters};
use crate::loaded_sheet::{LoadedSheet, SAVE_AS_HINT};
use crate::settings::ImportSettings;

/// Candidate field separators, most likely first.
const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// The number of rows that are inspected to detect the separator.
const SAMPLE_ROWS: usize = 200;

/// Reads a delimited text file. The settings override the detected encoding and separator.
pub fn load_delimited(
    bytes: &[u8],
    settings: &ImportSettings,
    is_column_name: &dyn Fn(&str) -> bool,
) -> Result<LoadedSheet, SpreadsheetError> {
    let (text, encoding, guessed) = decode(bytes, settings.encoding.as_deref())?;
    let text = text.trim_end_matches(['\0', '\u{1a}']);
    if text.contains('\0') {
        return Err(SpreadsheetError::new(format!(
            "the file is neither a text file nor a workbook: {SAVE_AS_HINT}"
        )));
    }
    let prefix: String = text.trim_start().chars().take(15).collect();
    let prefix = prefix.to_lowercase();
    if ["<!doctype", "<html", "<table", "<?xml", "{\\rtf"]
        .iter()
        .any(|b| prefix.starts_with(b))
    {
        return Err(SpreadsheetError::new(format!(
            "the file contains HTML, XML or RTF, regardless of its file extension: {SAVE_AS_HINT}"
        )));
    }
    let (declared_separator, text) = strip_separator_hint(text);
    let separator = match settings.separator.or(declared_separator) {
        Some(separator) if separator.is_ascii() => separator,
        Some(_) => {
            return Err(SpreadsheetError::new(
                "the separator must be a single ASCII character, such as a semicolon".to_owned(),
            ));
        }
        None => detect_separator(text, is_column_name),
    };
    let grid = parse_grid(text, separator)?;
    let name = match separator {
        '\t' => "tabs".to_owned(),
        other => format!("\"{other}\""),
    };
    let mut format_details = vec![encoding.name().to_owned()];
    if grid.width() > 1 {
        format_details.push(format!("separated by {name}"));
    }
    Ok(LoadedSheet {
        grid,
        format_details,
        separator: Some(separator),
        guessed_encoding: guessed.then(|| encoding.name()),
        ambiguities: Vec::new(),
    })
}

/// Decodes the file. Returns the text, its encoding, and whether the encoding was detected
/// heuristically.
fn decode(
    bytes: &[u8],
    requested_encoding: Option<&str>,
) -> Result<(String, &'static Encoding, bool), SpreadsheetError> {
    let (encoding, guessed) = match requested_encoding {
        Some(label) => {
            let encoding = Encoding::for_label(label.as_bytes());
            let encoding = encoding.ok_or_else(|| {
                SpreadsheetError::new(format!("unknown encoding \"{label}\": use an encoding such as utf-8, windows-1252 or shift_jis"))
            })?;
            (encoding, false)
        }
        None => match Encoding::for_bom(bytes) {
            Some((encoding, _)) => (encoding, false),
            None => detect_encoding(bytes),
        },
    };
    let (text, encoding, had_errors) = encoding.decode(bytes);
    if had_errors {
        return Err(SpreadsheetError::new(format!(
            "the file is not valid {}: specify its encoding, or save it as UTF-8",
            encoding.name()
        )));
    }
    Ok((text.into_owned(), encoding, guessed))
}

/// Returns the encoding of a file without a byte order mark, and whether it is a guess that the
/// user may have to confirm.
fn detect_encoding(bytes: &[u8]) -> (&'static Encoding, bool) {
    // In most UTF-16 text every other byte is zero. Text in other encodings has no zero bytes.
    let sample = bytes.get(..4096).unwrap_or(bytes);
    let zeros = |first: usize| {
        sample
            .iter()
            .skip(first)
            .step_by(2)
            .filter(|b| **b == 0)
            .count()
    };
    let (even, odd) = (zeros(0), zeros(1));
    if even.max(odd) * 4 > sample.len().max(4) {
        return (if odd > even { UTF_16LE } else { UTF_16BE }, false);
    }
    if std::str::from_utf8(bytes).is_ok() {
        return (UTF_8, false);
    }
    let mut detector = EncodingDetector::new(Iso2022JpDetection::Allow);
    detector.feed(bytes, true);
    (detector.guess(None, Utf8Detection::Deny), true)
}

/// Strips a leading `sep=;` line, which declares the separator and which spreadsheet applications
/// hide. Returns the separator and the remaining text.
fn strip_separator_hint(text: &str) -> (Option<char>, &str) {
    let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
    let hint = line.trim_end_matches('\r').trim_matches('"');
    let mut hint = hint.strip_prefix("sep=").unwrap_or_default().chars();
    match (hint.next(), hint.next()) {
        (Some(separator), None) => (Some(separator), rest),
        _ => (None, text),
    }
}

/// Returns the separator that yields the most recognized column names in a row. Ties go to the one
/// that yields the most rows of equal width.
fn detect_separator(text: &str, is_column_name: &dyn Fn(&str) -> bool) -> char {
    let score = |separator: char| {
        let (mut name_count, mut widths) = (0, Vec::new());
        let mut reader = csv_reader(text, separator);
        let records = reader.records().take(SAMPLE_ROWS).flatten();
        for record in records.filter(|r| r.iter().any(|cell| !cell.trim().is_empty())) {
            name_count = name_count.max(record.iter().filter(|cell| is_column_name(cell)).count());
            widths.push(record.len());
        }
        let rows_with_width = |width: &usize| widths.iter().filter(|w| *w == width).count();
        let multi_column = widths.iter().filter(|w| **w > 1);
        let most_common = multi_column
            .map(|width| (rows_with_width(width), *width))
            .max();
        (name_count, most_common.unwrap_or_default())
    };
    let mut best = (SEPARATORS[0], score(SEPARATORS[0]));
    for separator in SEPARATORS.into_iter().skip(1) {
        let score = score(separator);
        if score > best.1 {
            best = (separator, score);
        }
    }
    best.0
}

fn csv_reader(text: &str, separator: char) -> csv::Reader<&[u8]> {
    ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(u8::try_from(separator).unwrap_or(b','))
        .from_reader(text.as_bytes())
}

fn parse_grid(text: &str, separator: char) -> Result<Grid, SpreadsheetError> {
    let mut grid = Grid::default();
    let mut reader = csv_reader(text, separator);
    let mut record = StringRecord::new();
    let mut number = 0;
    loop {
        let offset = usize::try_from(reader.position().byte()).unwrap_or(usize::MAX);
        let has_record = reader.read_record(&mut record);
        if !has_record
            .map_err(|e| SpreadsheetError::new(format!("failed to parse the file as CSV: {e}")))?
        {
            return Ok(grid);
        }
        // The CSV reader skips empty lines, but spreadsheet row numbers include them.
        number += 1 + count_empty_lines(text, offset);
        let width = record.len();
        let runaway_column = record
            .iter()
            .position(|c| contains_rows(c, separator, width));
        if let Some(column) = runaway_column.filter(|_| width > 2) {
            return Err(SpreadsheetError::new(format!(
                "in row {number}, column {}, a quotation mark opens a value that runs into the following rows: double the quotation mark \
                 (\"\") or remove it",
                column_letters(column)
            )));
        }
        let cells = record.iter().map(Cell::from_text).collect();
        grid.push(number, false, cells)?;
    }
}

/// Returns whether a cell contains lines that look like rows, which indicates that a stray
/// quotation mark opened the cell.
fn contains_rows(cell: &str, separator: char, width: usize) -> bool {
    let mut lines = cell.split('\n').skip(1);
    lines.any(|line| line.matches(separator).count() + 1 >= width)
}

/// Counts the empty lines at byte `offset`, which follows the end of another line.
fn count_empty_lines(text: &str, offset: usize) -> u32 {
    let Some(rest) = text.get(offset..) else {
        return 0;
    };
    let follows_cr = offset > 0 && text.as_bytes().get(offset - 1) == Some(&b'\r');
    let rest = rest
        .strip_prefix('\n')
        .filter(|_| follows_cr)
        .unwrap_or(rest);
    let empty = rest
        .split(|c: char| c != '\n' && c != '\r')
        .next()
        .unwrap_or_default();
    let lines = empty.replace("\r\n", "\n").len();
    u32::try_from(lines).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_rows(bytes: &[u8]) -> (Vec<(u32, Vec<String>)>, Vec<String>) {
        let is_column_name = |text: &str| matches!(text.trim(), "email" | "id" | "Größe");
        let opened = load_delimited(bytes, &ImportSettings::default(), &is_column_name)
            .unwrap_or_else(|e| panic!("{e}"));
        let rows = opened.grid.rows.into_iter();
        let rows = rows.map(|r| (r.number, r.cells.into_iter().map(|c| c.text).collect()));
        (rows.collect(), opened.format_details)
    }

    #[test]
    fn parses_every_separator_and_line_ending() {
        for separator in SEPARATORS {
            for end in ["\n", "\r\n", "\r"] {
                let lines = ["id,email", "", "1,a@b.example", "", "", "2,\"c\"\"d\""];
                let text = lines
                    .map(|l| l.replace(',', &separator.to_string()))
                    .join(end);
                let (rows, _) = load_rows(text.as_bytes());
                let expected = [
                    (1, ["id", "email"]),
                    (3, ["1", "a@b.example"]),
                    (6, ["2", "c\"d"]),
                ];
                let expected = expected.map(|(n, cells)| (n, cells.map(str::to_owned).to_vec()));
                assert_eq!(rows, expected, "{separator:?} {end:?}");
            }
        }
    }

    #[test]
    fn does_not_split_on_decimal_commas() {
        let (rows, format_details) = load_rows(b"sep;seen\n1,5;2,5\n1,5;2,5\n");
        assert_eq!(rows[1].1, ["1,5", "2,5"]);
        assert_eq!(format_details, ["UTF-8", "separated by \";\""]);
        // The file declares its own separator.
        assert_eq!(
            load_rows(b"sep=|\r\nid|a,b\r\n").0,
            [(1, vec!["id".to_owned(), "a,b".to_owned()])]
        );
    }

    #[test]
    fn detects_encoding() {
        let text = "id;Größe\n1;Übergrößen für Müller und Jäger\n";
        let utf16 = |to: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to).collect::<Vec<u8>>();
        let latin: Vec<u8> = text
            .chars()
            .map(|c| u8::try_from(u32::from(c)).unwrap())
            .collect();
        let with_bom = |bom: &[u8], bytes: &[u8]| [bom, bytes].concat();
        for (bytes, name) in [
            (text.as_bytes().to_vec(), "UTF-8"),
            (with_bom(b"\xef\xbb\xbf", text.as_bytes()), "UTF-8"),
            (utf16(u16::to_le_bytes), "UTF-16LE"),
            (utf16(u16::to_be_bytes), "UTF-16BE"),
            (with_bom(b"\xff\xfe", &utf16(u16::to_le_bytes)), "UTF-16LE"),
            (latin, "windows-1252"),
        ] {
            let (rows, format_details) = load_rows(&bytes);
            assert_eq!(format_details[0], name);
            assert_eq!(rows[1].1[1], "Übergrößen für Müller und Jäger", "{name}");
        }
    }

    #[test]
    fn rejects_stray_quotes_html_and_binary_content() {
        let error_for = |text: &str| {
            load_delimited(text.as_bytes(), &ImportSettings::default(), &|_| false)
                .err()
                .map(|e| e.to_string())
        };
        let error = error_for("id,email,note\n1,a,\"5 inch\n2,b,c\n3,d,\"e\"\n").unwrap();
        assert!(
            error.starts_with("in row 2, column C, a quotation mark"),
            "{error}"
        );
        assert_eq!(error_for("id,email,note\n1,a,\"one\ntwo, three\"\n"), None);
        assert!(error_for("<html><table>").unwrap().contains("save it as"));
        assert!(error_for("a\0b").is_some());
    }
}
