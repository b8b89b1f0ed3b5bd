//! Reads hidden rows, strikethrough and number formats from a binary Excel (.xls) sheet, because
//! they change which privacy requests a spreadsheet import submits. Also limits the sheets'
//! dimensions.
//!
//! An .xls workbook is a stream of BIFF records. Each record starts with a two-byte type and a
//! two-byte length.

use std::io::{Cursor, Read as _};

use super::number_format::NumberFormat;
use super::{CellStyle, Cells, Formatting};
use crate::SpreadsheetError;
use crate::grid::{MAX_CELLS, column_letters};
use crate::loaded_sheet::SAVE_AS_HINT;

const BOF_RECORD: u16 = 0x0809;
const EOF_RECORD: u16 = 0x000a;
const BOUNDSHEET_RECORD: u16 = 0x0085;
const ROW_RECORD: u16 = 0x0208;
const FONT_RECORD: u16 = 0x0031;
const FORMAT_RECORD: u16 = 0x041e;
/// A cell style ("extended format").
const XF_RECORD: u16 = 0x00e0;
/// Several numbers in adjacent cells. The record ends with the index of the last column.
const MULRK_RECORD: u16 = 0x00bd;
/// The record types of non-empty cells. Each record starts with the cell's row and column.
const CELL_RECORDS: [u16; 8] = [
    0x0006,
    MULRK_RECORD,
    0x00d6,
    0x00fd,
    0x0203,
    0x0204,
    0x0205,
    0x027e,
];
/// The hidden bit in a row's flags.
const ROW_HIDDEN_FLAG: u16 = 0x20;
/// The strikethrough bit in a font's flags.
const FONT_STRIKETHROUGH_FLAG: u16 = 0x08;
/// The version in the first record of Excel 95 workbooks, which store strings with one byte per
/// character.
const BIFF5: u16 = 0x0500;

fn workbook_stream(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut file = cfb::CompoundFile::open(Cursor::new(bytes)).ok()?;
    let name = ["/Workbook", "/Book"]
        .into_iter()
        .find(|name| file.is_stream(name))?;
    let mut contents = Vec::new();
    let stream = file.open_stream(name).ok()?;
    stream
        .take(bytes.len() as u64)
        .read_to_end(&mut contents)
        .ok()?;
    Some(contents)
}

fn read_u16(bytes: &[u8], offset: usize) -> Option<u16> {
    let pair = bytes.get(offset..offset + 2)?;
    Some(u16::from_le_bytes(pair.try_into().ok()?))
}

/// Iterates over the type and payload of each record, beginning at byte offset `start`.
fn records(stream: &[u8], start: usize) -> impl Iterator<Item = (u16, &[u8])> {
    let mut offset = start;
    std::iter::from_fn(move || {
        let (kind, length) = (
            read_u16(stream, offset)?,
            usize::from(read_u16(stream, offset + 2)?),
        );
        let record = stream.get(offset + 4..offset + 4 + length)?;
        offset += 4 + length;
        Some((kind, record))
    })
}

/// Returns the byte offset of each sheet, in sheet order.
fn sheet_offsets(stream: &[u8]) -> Vec<usize> {
    let global_records = records(stream, 0).take_while(|(kind, _)| *kind != EOF_RECORD);
    let sheets = global_records.filter(|(kind, _)| *kind == BOUNDSHEET_RECORD);
    let offsets = sheets.filter_map(|(_, record)| {
        let offset = u32::from_le_bytes(record.get(..4)?.try_into().ok()?);
        usize::try_from(offset).ok()
    });
    offsets.collect()
}

/// Iterates over the row and cell records of the sheet at byte offset `start`.
fn sheet_records(stream: &[u8], start: usize) -> impl Iterator<Item = (u16, &[u8])> {
    let mut depth = 0;
    let substream = records(stream, start).take_while(move |(kind, _)| {
        depth += i32::from(*kind == BOF_RECORD) - i32::from(*kind == EOF_RECORD);
        depth > 0
    });
    substream.filter(|(kind, _)| *kind == ROW_RECORD || CELL_RECORDS.contains(kind))
}

/// Rejects a workbook whose sheets span more than `MAX_CELLS` cells. The empty cells between
/// distant values also take memory.
pub fn check_size(bytes: &[u8]) -> Result<(), SpreadsheetError> {
    let Some(stream) = workbook_stream(bytes) else {
        // A password-protected .xlsx file is also a compound file, but has no workbook stream.
        return Err(SpreadsheetError::new(format!(
            "the file is password-protected or is not an Excel workbook: {SAVE_AS_HINT} without a password"
        )));
    };
    let mut total_cells = 0;
    for sheet_offset in sheet_offsets(&stream) {
        let (mut rows, mut columns) = (0, 0);
        for (kind, record) in sheet_records(&stream, sheet_offset) {
            if kind != ROW_RECORD {
                rows = rows.max(read_u16(record, 0).map_or(0, |row| usize::from(row) + 1));
                let last_column_offset = if kind == MULRK_RECORD {
                    record.len().saturating_sub(2)
                } else {
                    2
                };
                columns = columns.max(
                    read_u16(record, last_column_offset)
                        .map_or(0, |column| usize::from(column) + 1),
                );
            }
        }
        total_cells += rows * columns;
        if total_cells > MAX_CELLS {
            return Err(SpreadsheetError::new(format!(
                "the workbook is too large because a sheet extends to row {rows} and column {}: delete stray cells outside the list of \
                 requests, or save the list as .csv",
                column_letters(columns - 1)
            )));
        }
    }
    Ok(())
}

/// Reads the formatting of the sheet at this index and applies its number formats to `cells`.
pub fn read_formatting(bytes: &[u8], sheet: usize, cells: &mut Cells) -> Formatting {
    let mut formatting = Formatting::default();
    let stream = workbook_stream(bytes).unwrap_or_default();
    let Some(sheet_offset) = sheet_offsets(&stream).get(sheet).copied() else {
        return formatting;
    };
    let styles = read_styles(&stream);
    for (kind, record) in sheet_records(&stream, sheet_offset) {
        let (Some(row), Some(first_column)) = (read_u16(record, 0), read_u16(record, 2)) else {
            continue;
        };
        if kind == ROW_RECORD {
            if read_u16(record, 12).is_some_and(|flags| flags & ROW_HIDDEN_FLAG != 0) {
                formatting.hidden_rows.insert(row.into());
            }
            continue;
        }
        // Each number of a multi-cell record takes six bytes and starts with its style index.
        let count = if kind == MULRK_RECORD {
            record.len().saturating_sub(6) / 6
        } else {
            1
        };
        for (index, column) in (0..count).zip(u32::from(first_column)..) {
            let style = read_u16(record, 4 + 6 * index).and_then(|xf| styles.get(usize::from(xf)));
            if let Some(style) = style {
                formatting.apply_style(cells, (row.into(), column), style);
            }
        }
    }
    formatting
}

/// Reads the workbook's cell styles, in the order of the indexes by which cells refer to them.
fn read_styles(stream: &[u8]) -> Vec<CellStyle> {
    let is_biff5 = read_u16(stream, 4) == Some(BIFF5);
    let (mut struck_fonts, mut formats, mut styles) =
        (Vec::new(), NumberFormat::predefined(), Vec::new());
    for (kind, record) in records(stream, 0).take_while(|(kind, _)| *kind != EOF_RECORD) {
        match kind {
            FONT_RECORD => {
                // The file format skips font index 4.
                if struck_fonts.len() == 4 {
                    struck_fonts.push(false);
                }
                struck_fonts.push(
                    read_u16(record, 2).is_some_and(|flags| flags & FONT_STRIKETHROUGH_FLAG != 0),
                );
            }
            FORMAT_RECORD => {
                let format = format_code(record, is_biff5).map(|code| NumberFormat::parse(&code));
                formats.extend(read_u16(record, 0).zip(format));
            }
            XF_RECORD => styles.push(CellStyle {
                number_format: read_u16(record, 2).and_then(|id| formats.get(&id).cloned()),
                struck: read_u16(record, 0)
                    .is_some_and(|font| struck_fonts.get(usize::from(font)) == Some(&true)),
            }),
            _ => {}
        }
    }
    styles
}

/// Returns the number format code in a FORMAT record.
fn format_code(record: &[u8], is_biff5: bool) -> Option<String> {
    let text = record.get(if is_biff5 { 3 } else { 5 }..)?;
    if !is_biff5 && record.get(4)? & 1 != 0 {
        let (code, _) = encoding_rs::UTF_16LE.decode_without_bom_handling(text);
        return Some(code.into_owned());
    }
    Some(text.iter().copied().map(char::from).collect())
}
