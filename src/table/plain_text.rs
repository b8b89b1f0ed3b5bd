//! Reads CSV and other delimited text files, detecting their encoding and field separator.

use chardetng::{EncodingDetector, Iso2022JpDetection, Utf8Detection};
use csv::{ReaderBuilder, StringRecord};
use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE};

use crate::NoTable;
use crate::grid::{Cell, Grid, letters};
use crate::open::{Opened, SAVE_AS};
use crate::settings::Settings;

/// Candidate field separators, most likely first.
const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];
/// The number of rows that are inspected to detect the separator.
const SAMPLE: usize = 200;

/// Reads a delimited text file. The settings override the detected encoding and separator.
pub fn open(
    bytes: &[u8],
    settings: &Settings,
    known: &dyn Fn(&str) -> bool,
) -> Result<Opened, NoTable> {
    let (text, encoding, guessed) = decode(bytes, settings.encoding.as_deref())?;
    let text = text.trim_end_matches(['\0', '\u{1a}']);
    if text.contains('\0') {
        return Err(NoTable::new(format!(
            "the file is neither a text file nor a workbook: {SAVE_AS}"
        )));
    }
    let begin: String = text.trim_start().chars().take(15).collect();
    let begin = begin.to_lowercase();
    if ["<!doctype", "<html", "<table", "<?xml", "{\\rtf"]
        .iter()
        .any(|b| begin.starts_with(b))
    {
        return Err(NoTable::new(format!(
            "the file contains HTML, XML or RTF, regardless of its file extension: {SAVE_AS}"
        )));
    }
    let (said, text) = said_separator(text);
    let separator = match settings.separator.or(said) {
        Some(separator) if separator.is_ascii() => separator,
        Some(_) => {
            return Err(NoTable::new(
                "the separator must be a single ASCII character, such as a semicolon".to_owned(),
            ));
        }
        None => likely_separator(text, known),
    };
    let grid = read(text, separator)?;
    let name = match separator {
        '\t' => "tabs".to_owned(),
        other => format!("\"{other}\""),
    };
    let mut read_as = vec![encoding.name().to_owned()];
    if grid.width() > 1 {
        read_as.push(format!("separated by {name}"));
    }
    Ok(Opened {
        grid,
        read_as,
        separator: Some(separator),
        guessed: guessed.then(|| encoding.name()),
        doubts: Vec::new(),
    })
}

/// Decodes the file. Returns the text, its encoding, and whether the encoding was detected
/// heuristically.
fn decode(
    bytes: &[u8],
    wanted: Option<&str>,
) -> Result<(String, &'static Encoding, bool), NoTable> {
    let (encoding, guessed) = match wanted {
        Some(label) => {
            let encoding = Encoding::for_label(label.as_bytes());
            let encoding = encoding.ok_or_else(|| {
                NoTable::new(format!("unknown encoding \"{label}\": use an encoding such as utf-8, windows-1252 or shift_jis"))
            })?;
            (encoding, false)
        }
        None => match Encoding::for_bom(bytes) {
            Some((encoding, _)) => (encoding, false),
            None => guess(bytes),
        },
    };
    let (text, encoding, broken) = encoding.decode(bytes);
    if broken {
        return Err(NoTable::new(format!(
            "the file is not valid {}: specify its encoding, or save it as UTF-8",
            encoding.name()
        )));
    }
    Ok((text.into_owned(), encoding, guessed))
}

fn guess(bytes: &[u8]) -> (&'static Encoding, bool) {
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
fn said_separator(text: &str) -> (Option<char>, &str) {
    let (line, rest) = text.split_once('\n').unwrap_or((text, ""));
    let said = line.trim_end_matches('\r').trim_matches('"');
    let mut said = said.strip_prefix("sep=").unwrap_or_default().chars();
    match (said.next(), said.next()) {
        (Some(separator), None) => (Some(separator), rest),
        _ => (None, text),
    }
}

/// Returns the separator that yields the most recognized column names in a row. Ties go to the one
/// that yields the most rows of equal width.
fn likely_separator(text: &str, known: &dyn Fn(&str) -> bool) -> char {
    let weight = |separator: char| {
        let (mut names, mut widths) = (0, Vec::new());
        let mut reader = reader(text, separator);
        let records = reader.records().take(SAMPLE).flatten();
        for record in records.filter(|r| r.iter().any(|cell| !cell.trim().is_empty())) {
            names = names.max(record.iter().filter(|cell| known(cell)).count());
            widths.push(record.len());
        }
        let alike = |width: &usize| widths.iter().filter(|w| *w == width).count();
        let several = widths.iter().filter(|w| **w > 1);
        let most = several.map(|width| (alike(width), *width)).max();
        (names, most.unwrap_or_default())
    };
    let mut best = (SEPARATORS[0], weight(SEPARATORS[0]));
    for separator in SEPARATORS.into_iter().skip(1) {
        let weight = weight(separator);
        if weight > best.1 {
            best = (separator, weight);
        }
    }
    best.0
}

fn reader(text: &str, separator: char) -> csv::Reader<&[u8]> {
    ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(u8::try_from(separator).unwrap_or(b','))
        .from_reader(text.as_bytes())
}

fn read(text: &str, separator: char) -> Result<Grid, NoTable> {
    let mut grid = Grid::default();
    let mut reader = reader(text, separator);
    let mut record = StringRecord::new();
    let mut number = 0;
    loop {
        let from = usize::try_from(reader.position().byte()).unwrap_or(usize::MAX);
        let some = reader.read_record(&mut record);
        if !some.map_err(|e| NoTable::new(format!("failed to parse the file as CSV: {e}")))? {
            return Ok(grid);
        }
        // The CSV reader skips empty lines, but spreadsheet row numbers include them.
        number += 1 + empty_lines(text, from);
        let width = record.len();
        let swallowed = record.iter().position(|c| swallows(c, separator, width));
        if let Some(column) = swallowed.filter(|_| width > 2) {
            return Err(NoTable::new(format!(
                "in row {number}, column {}, a quotation mark opens a value that runs into the following rows: double the quotation mark \
                 (\"\") or remove it",
                letters(column)
            )));
        }
        let cells = record.iter().map(Cell::text).collect();
        grid.push(number, false, cells)?;
    }
}

/// Returns whether a cell contains lines that look like rows, which indicates that a stray
/// quotation mark opened the cell.
fn swallows(cell: &str, separator: char, width: usize) -> bool {
    let mut lines = cell.split('\n').skip(1);
    lines.any(|line| line.matches(separator).count() + 1 >= width)
}

/// Counts the empty lines at byte `offset`, which follows the end of another line.
fn empty_lines(text: &str, from: usize) -> u32 {
    let Some(rest) = text.get(from..) else {
        return 0;
    };
    let ended_by_return = from > 0 && text.as_bytes().get(from - 1) == Some(&b'\r');
    let rest = rest
        .strip_prefix('\n')
        .filter(|_| ended_by_return)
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

    fn texts(bytes: &[u8]) -> (Vec<(u32, Vec<String>)>, Vec<String>) {
        let known = |text: &str| matches!(text.trim(), "email" | "id" | "Größe");
        let opened = open(bytes, &Settings::default(), &known).unwrap_or_else(|e| panic!("{e}"));
        let rows = opened.grid.rows.into_iter();
        let rows = rows.map(|r| (r.number, r.cells.into_iter().map(|c| c.text).collect()));
        (rows.collect(), opened.read_as)
    }

    #[test]
    fn any_separator_and_end_of_line_gives_the_same_cells() {
        for separator in SEPARATORS {
            for end in ["\n", "\r\n", "\r"] {
                let lines = ["id,email", "", "1,a@b.example", "", "", "2,\"c\"\"d\""];
                let text = lines
                    .map(|l| l.replace(',', &separator.to_string()))
                    .join(end);
                let (rows, _) = texts(text.as_bytes());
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
    fn a_decimal_comma_is_no_separator() {
        let (rows, read_as) = texts(b"sep;seen\n1,5;2,5\n1,5;2,5\n");
        assert_eq!(rows[1].1, ["1,5", "2,5"]);
        assert_eq!(read_as, ["UTF-8", "separated by \";\""]);
        // The file declares its own separator.
        assert_eq!(
            texts(b"sep=|\r\nid|a,b\r\n").0,
            [(1, vec!["id".to_owned(), "a,b".to_owned()])]
        );
    }

    #[test]
    fn any_encoding_gives_the_same_text() {
        let text = "id;Größe\n1;Übergrößen für Müller und Jäger\n";
        let utf16 = |to: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to).collect::<Vec<u8>>();
        let latin: Vec<u8> = text
            .chars()
            .map(|c| u8::try_from(u32::from(c)).unwrap())
            .collect();
        let marked = |mark: &[u8], bytes: &[u8]| [mark, bytes].concat();
        for (bytes, name) in [
            (text.as_bytes().to_vec(), "UTF-8"),
            (marked(b"\xef\xbb\xbf", text.as_bytes()), "UTF-8"),
            (utf16(u16::to_le_bytes), "UTF-16LE"),
            (utf16(u16::to_be_bytes), "UTF-16BE"),
            (marked(b"\xff\xfe", &utf16(u16::to_le_bytes)), "UTF-16LE"),
            (latin, "windows-1252"),
        ] {
            let (rows, read_as) = texts(&bytes);
            assert_eq!(read_as[0], name);
            assert_eq!(rows[1].1[1], "Übergrößen für Müller und Jäger", "{name}");
        }
    }

    #[test]
    fn what_swallows_rows_is_found() {
        let refused = |text: &str| {
            open(text.as_bytes(), &Settings::default(), &|_| false)
                .err()
                .map(|e| e.to_string())
        };
        let said = refused("id,email,note\n1,a,\"5 inch\n2,b,c\n3,d,\"e\"\n").unwrap();
        assert!(
            said.starts_with("in row 2, column C, a quotation mark"),
            "{said}"
        );
        assert_eq!(refused("id,email,note\n1,a,\"one\ntwo, three\"\n"), None);
        assert!(refused("<html><table>").unwrap().contains("save it as"));
        assert!(refused("a\0b").is_some());
    }
}
