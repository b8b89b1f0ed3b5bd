//! Reads the dimensions and formatting of an .xls sheet.
//!
//! An .xls workbook is a stream of BIFF records. Each record starts with a two-byte type and a
//! two-byte length.

use std::io::{Cursor, Read as _};

use super::number_format::NumberFormat;
use super::{CellStyle, Cells, Formatting};
use crate::NoTable;
use crate::grid::{CELLS_MAX, letters};
use crate::open::SAVE_AS;

const BEGIN: u16 = 0x0809;
const END: u16 = 0x000a;
const SHEET: u16 = 0x0085;
const ROW: u16 = 0x0208;
const FONT: u16 = 0x0031;
const FORMAT: u16 = 0x041e;
/// A cell style ("extended format").
const XF: u16 = 0x00e0;
/// Several numbers in adjacent cells. The record ends with the index of the last column.
const SEVERAL: u16 = 0x00bd;
/// The record types of non-empty cells. Each record starts with the cell's row and column.
const CELLS: [u16; 8] = [
    0x0006, SEVERAL, 0x00d6, 0x00fd, 0x0203, 0x0204, 0x0205, 0x027e,
];
/// The hidden bit in a row's flags.
const HIDDEN: u16 = 0x20;
/// The strikethrough bit in a font's flags.
const STRIKETHROUGH: u16 = 0x08;
/// The version in the first record of Excel 95 workbooks, which store strings with one byte per character.
const BIFF5: u16 = 0x0500;

fn stream(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut file = cfb::CompoundFile::open(Cursor::new(bytes)).ok()?;
    let name = ["/Workbook", "/Book"]
        .into_iter()
        .find(|name| file.is_stream(name))?;
    let mut all = Vec::new();
    let stream = file.open_stream(name).ok()?;
    stream.take(bytes.len() as u64).read_to_end(&mut all).ok()?;
    Some(all)
}

fn word(bytes: &[u8], at: usize) -> Option<u16> {
    let pair = bytes.get(at..at + 2)?;
    Some(u16::from_le_bytes(pair.try_into().ok()?))
}

/// Iterates over the type and payload of each record, beginning at byte offset `start`.
fn records(stream: &[u8], from: usize) -> impl Iterator<Item = (u16, &[u8])> {
    let mut at = from;
    std::iter::from_fn(move || {
        let (kind, length) = (word(stream, at)?, usize::from(word(stream, at + 2)?));
        let record = stream.get(at + 4..at + 4 + length)?;
        at += 4 + length;
        Some((kind, record))
    })
}

/// Returns the byte offset of each sheet, in sheet order.
fn sheets(stream: &[u8]) -> Vec<usize> {
    let all = records(stream, 0).take_while(|(kind, _)| *kind != END);
    let sheets = all.filter(|(kind, _)| *kind == SHEET);
    let begins = sheets.filter_map(|(_, record)| {
        let place = u32::from_le_bytes(record.get(..4)?.try_into().ok()?);
        usize::try_from(place).ok()
    });
    begins.collect()
}

/// Iterates over the row and cell records of the sheet at byte offset `start`.
fn of_sheet(stream: &[u8], from: usize) -> impl Iterator<Item = (u16, &[u8])> {
    let mut depth = 0;
    let all = records(stream, from).take_while(move |(kind, _)| {
        depth += i32::from(*kind == BEGIN) - i32::from(*kind == END);
        depth > 0
    });
    all.filter(|(kind, _)| *kind == ROW || CELLS.contains(kind))
}

/// Rejects a workbook whose sheets span more than `MAX_CELLS` cells. The empty cells between
/// distant values also take memory.
pub fn check(bytes: &[u8]) -> Result<(), NoTable> {
    let Some(stream) = stream(bytes) else {
        // A password-protected .xlsx file is also a compound file, but has no workbook stream.
        return Err(NoTable::new(format!(
            "the file is password-protected or is not an Excel workbook: {SAVE_AS} without a password"
        )));
    };
    let mut all = 0;
    for begin in sheets(&stream) {
        let (mut rows, mut columns) = (0, 0);
        for (kind, record) in of_sheet(&stream, begin) {
            if kind != ROW {
                rows = rows.max(word(record, 0).map_or(0, |row| usize::from(row) + 1));
                let last = if kind == SEVERAL {
                    record.len().saturating_sub(2)
                } else {
                    2
                };
                columns =
                    columns.max(word(record, last).map_or(0, |column| usize::from(column) + 1));
            }
        }
        all += rows * columns;
        if all > CELLS_MAX {
            return Err(NoTable::new(format!(
                "the workbook is too large because a sheet extends to row {rows} and column {}: delete stray cells outside the list of \
                 requests, or save the list as .csv",
                letters(columns - 1)
            )));
        }
    }
    Ok(())
}

/// Reads the formatting of the sheet at this index and applies its number formats to `cells`.
pub fn read(bytes: &[u8], sheet: usize, cells: &mut Cells) -> Formatting {
    let mut formatting = Formatting::default();
    let stream = stream(bytes).unwrap_or_default();
    let Some(begin) = sheets(&stream).get(sheet).copied() else {
        return formatting;
    };
    let styles = read_styles(&stream);
    for (kind, record) in of_sheet(&stream, begin) {
        let (Some(row), Some(first_column)) = (word(record, 0), word(record, 2)) else {
            continue;
        };
        if kind == ROW {
            if word(record, 12).is_some_and(|flags| flags & HIDDEN != 0) {
                formatting.hidden_rows.insert(row.into());
            }
            continue;
        }
        // Each number of a multi-cell record takes six bytes and starts with its style index.
        let count = if kind == SEVERAL {
            record.len().saturating_sub(6) / 6
        } else {
            1
        };
        for (index, column) in (0..count).zip(u32::from(first_column)..) {
            let style = word(record, 4 + 6 * index).and_then(|xf| styles.get(usize::from(xf)));
            if let Some(style) = style {
                formatting.apply_style(cells, (row.into(), column), style);
            }
        }
    }
    formatting
}

/// Reads the workbook's cell styles, in the order of the indexes by which cells refer to them.
fn read_styles(stream: &[u8]) -> Vec<CellStyle> {
    let is_biff5 = word(stream, 4) == Some(BIFF5);
    let (mut struck_fonts, mut formats, mut styles) =
        (Vec::new(), NumberFormat::predefined(), Vec::new());
    for (kind, record) in records(stream, 0).take_while(|(kind, _)| *kind != END) {
        match kind {
            FONT => {
                // The file format skips font index 4.
                if struck_fonts.len() == 4 {
                    struck_fonts.push(false);
                }
                struck_fonts.push(word(record, 2).is_some_and(|flags| flags & STRIKETHROUGH != 0));
            }
            FORMAT => {
                let format = format_code(record, is_biff5).map(|code| NumberFormat::parse(&code));
                formats.extend(word(record, 0).zip(format));
            }
            XF => styles.push(CellStyle {
                number_format: word(record, 2).and_then(|id| formats.get(&id).cloned()),
                struck: word(record, 0)
                    .is_some_and(|font| struck_fonts.get(usize::from(font)) == Some(&true)),
            }),
            _ => {}
        }
    }
    styles
}

fn format_code(record: &[u8], is_biff5: bool) -> Option<String> {
    let text = record.get(if is_biff5 { 3 } else { 5 }..)?;
    if !is_biff5 && record.get(4)? & 1 != 0 {
        let (code, _) = encoding_rs::UTF_16LE.decode_without_bom_handling(text);
        return Some(code.into_owned());
    }
    Some(text.iter().copied().map(char::from).collect())
}
