//! Reads a sheet from an .xlsx, .ods or .xls workbook.
//!
//! The uncompressed size is limited, because a file of a few kilobytes can expand enough to exhaust
//! memory.

use std::collections::BTreeMap;
use std::io::{Cursor, Read as _, copy, sink};

use calamine::{
    Data, Dimensions, ExcelDateTime, Ods, Range, Reader, SheetType, SheetVisible, Xls, Xlsx,
};
use zip::ZipArchive;

use crate::NoTable;
use crate::formatting::{Cells, Formatting, ods, xls, xlsx};
use crate::grid::{CELLS_MAX, Cell, Form, Grid, letters, too_long};
use crate::open::{Opened, SAVE_AS};
use crate::settings::{Doubt, Settings};

/// The maximum total size of a workbook's uncompressed XML parts.
const UNPACKED_MAX: u64 = 256 << 20;
/// Spreadsheet applications keep 15 significant digits, so numbers of this magnitude or more may
/// have been rounded.
const DIGITS_KEPT: f64 = 1e15;

type Bytes<'a> = Cursor<&'a [u8]>;

/// The calamine reader for each supported format.
enum Book<'a> {
    Xlsx(Box<Xlsx<Bytes<'a>>>),
    Ods(Box<Ods<Bytes<'a>>>),
    Xls(Box<Xls<Bytes<'a>>>),
}

/// Reads a ZIP-based workbook (.xlsx or .ods).
pub fn open_zipped(bytes: &[u8], settings: &Settings) -> Result<Opened, NoTable> {
    let mut archive = ZipArchive::new(Cursor::new(bytes)).map_err(damaged)?;
    // Check the size before any part is parsed.
    check_unpacked(&mut archive, UNPACKED_MAX)?;
    let is_xlsx = xlsx::workbook_folder(bytes).is_some();
    let is_ods = archive
        .file_names()
        .any(|n| n.eq_ignore_ascii_case("content.xml"));
    if !is_xlsx && !is_ods {
        return Err(NoTable::new(format!(
            "the file is a ZIP archive or an unsupported type of workbook: unpack it, or {SAVE_AS}"
        )));
    }
    let reader = Cursor::new(bytes);
    if is_xlsx {
        let book = Xlsx::new(reader).map_err(damaged)?;
        return read(Book::Xlsx(Box::new(book)), bytes, settings);
    }
    ods::check_ods(bytes)?;
    let book = Ods::new(reader).map_err(damaged)?;
    read(Book::Ods(Box::new(book)), bytes, settings)
}

/// Rejects a workbook whose XML parts decompress to more than `max_bytes`.
pub fn check_unpacked(archive: &mut ZipArchive<Bytes<'_>>, most: u64) -> Result<(), NoTable> {
    let mut left = most;
    for n in 0..archive.len() {
        let part = archive.by_index(n).map_err(damaged)?;
        // Other parts, such as images, are never decompressed.
        let name = part.name().to_ascii_lowercase();
        if !name.ends_with(".xml") && !name.ends_with(".rels") {
            continue;
        }
        // The declared size may be too small, so measure the actual size.
        let size = if part.size() > left {
            part.size()
        } else {
            copy(&mut part.take(left + 1), &mut sink()).map_err(damaged)?
        };
        left = left.checked_sub(size).ok_or_else(|| {
            NoTable::new(format!(
                "the uncompressed workbook exceeds the limit of {} MiB: save only the sheet with the requests as .csv",
                most >> 20
            ))
        })?;
    }
    Ok(())
}

/// Reads a binary .xls workbook (Excel 2003 and earlier).
pub fn open_old(bytes: &[u8], settings: &Settings) -> Result<Opened, NoTable> {
    xls::check(bytes)?;
    let book = Xls::new(Cursor::new(bytes)).map_err(damaged)?;
    read(Book::Xls(Box::new(book)), bytes, settings)
}

fn damaged(error: impl std::fmt::Display) -> NoTable {
    let error = error.to_string();
    NoTable::new(if error.to_lowercase().contains("password") {
        "the workbook is password-protected: save it without a password".to_owned()
    } else {
        format!("failed to read the workbook ({error}): {SAVE_AS}")
    })
}

fn read(mut book: Book<'_>, bytes: &[u8], settings: &Settings) -> Result<Opened, NoTable> {
    let sheets = book.sheets();
    let (name, mut cells) = choose(&mut book, &sheets, settings.sheet.as_deref())?;
    let place = sheets
        .iter()
        .position(|(n, _)| *n == name)
        .unwrap_or_default();
    let mut formatting = match &book {
        Book::Xlsx(_) => xlsx::read(bytes, &name, &mut cells),
        Book::Ods(_) => ods::read(bytes, &name, &mut cells),
        Book::Xls(_) => xls::read(bytes, place, &mut cells),
    };
    let merged = book.merged(&name);
    let mut grid = Grid::default();
    let hidden = fill(&mut grid, cells, &mut formatting, &merged)?;
    let mut read_as = vec![format!("sheet \"{name}\"")];
    if !formatting.hidden_columns.is_empty() {
        let columns: Vec<String> = formatting
            .hidden_columns
            .iter()
            .map(|c| letters(*c as usize))
            .collect();
        read_as.push(format!("including hidden columns {}", columns.join(", ")));
    }
    let doubts = if hidden > 0 && settings.hidden.is_none() {
        let what = format!(
            "the sheet has hidden rows ({hidden} in total), possibly because of a filter. Submit them, or leave them out?"
        );
        vec![Doubt::new(what, "hidden-rows", ["file", "leave-out"])]
    } else {
        Vec::new()
    };
    Ok(Opened {
        grid,
        read_as,
        separator: None,
        guessed: None,
        doubts,
    })
}

/// Returns the name and cells of the requested sheet, or else of the only visible sheet with data.
/// If several sheets have data, the user must select one.
fn choose(
    book: &mut Book<'_>,
    sheets: &[(String, bool)],
    wanted: Option<&str>,
) -> Result<(String, Cells), NoTable> {
    if let Some(wanted) = wanted {
        let alike = |(name, _): &&(String, bool)| name.trim().eq_ignore_ascii_case(wanted.trim());
        let Some((name, _)) = sheets.iter().find(alike) else {
            let names: Vec<&str> = sheets.iter().map(|(name, _)| name.as_str()).collect();
            return Err(NoTable::new(format!(
                "sheet \"{wanted}\" was not found; available sheets: {}",
                names.join(", ")
            )));
        };
        return Ok((name.clone(), book.cells(name)?));
    }
    let mut found = Vec::new();
    for (name, _) in sheets.iter().filter(|(_, visible)| *visible) {
        let cells = book.cells(name)?;
        if cells.values().any(|cell| !cell.is_blank()) {
            found.push((name.clone(), cells));
        }
    }
    if found.len() > 1 {
        let names = found.into_iter().map(|(name, _)| name);
        let what = "more than one sheet contains data. Which sheet has the requests?";
        return Err(NoTable(Doubt::new(what, "sheet", names)));
    }
    found
        .pop()
        .ok_or_else(|| NoTable::new("all visible sheets of the workbook are empty"))
}

/// Adds the cells to `grid` row by row, expanding merged cells. Returns the number of hidden rows.
fn fill(
    grid: &mut Grid,
    mut cells: Cells,
    formatting: &mut Formatting,
    merged: &[Dimensions],
) -> Result<u32, NoTable> {
    for area in merged.iter().filter(|area| area.end.0 > area.start.0) {
        let Some(first) = cells.get(&area.start).cloned() else {
            continue;
        };
        // A value that is unusable in the first row is unusable in the others too.
        let form = match first.form {
            Form::Rounded | Form::UnsupportedFormat | Form::Error => first.form,
            _ => Form::Merged,
        };
        // The file stores a merged area's value only in its first cell, but users see the value
        // next to every row.
        let last = area.end.0.min(area.start.0 + 1000);
        for row in area.start.0 + 1..=last {
            let place = cells.entry((row, area.start.1));
            place.or_insert_with(|| Cell {
                text: first.text.clone(),
                form,
            });
            if formatting.struck_cells.contains(&area.start) {
                formatting.struck_cells.insert((row, area.start.1));
            }
        }
    }
    let mut rows: BTreeMap<u32, Vec<Cell>> = BTreeMap::new();
    for ((row, column), cell) in cells {
        let row = rows.entry(row).or_default();
        let column = column as usize;
        if column >= crate::grid::COLUMNS_MAX {
            // Make the row too wide, so that `Grid::push` reports the error with the row number.
            row.resize(crate::grid::COLUMNS_MAX + 1, Cell::default());
        }
        if row.len() <= column {
            row.resize(column + 1, Cell::default());
        }
        if let Some(place) = row.get_mut(column) {
            *place = cell;
        }
    }
    grid.struck_rows = formatting
        .struck_cells
        .iter()
        .map(|(row, _)| row + 1)
        .collect();
    grid.conditional_strikethrough = formatting.conditional_strikethrough;
    let mut hidden = 0;
    for (row, cells) in rows {
        let is_hidden = formatting.hidden_rows.contains(&row);
        hidden += u32::from(is_hidden);
        grid.push(row + 1, is_hidden, cells)?;
    }
    Ok(hidden)
}

impl Book<'_> {
    /// Returns the name of each worksheet and whether it is visible.
    fn sheets(&self) -> Vec<(String, bool)> {
        let sheets = match self {
            Self::Xlsx(book) => book.sheets_metadata(),
            Self::Ods(book) => book.sheets_metadata(),
            Self::Xls(book) => book.sheets_metadata(),
        };
        let of_cells = sheets.iter().filter(|s| s.typ == SheetType::WorkSheet);
        of_cells
            .map(|s| (s.name.clone(), s.visible == SheetVisible::Visible))
            .collect()
    }

    fn cells(&mut self, sheet: &str) -> Result<Cells, NoTable> {
        match self {
            Self::Xlsx(book) => {
                let mut cells = Cells::new();
                let mut reader = book.worksheet_cells_reader(sheet).map_err(damaged)?;
                while let Some(found) = reader.next_cell().map_err(damaged)? {
                    if let Some(cell) = cell(&Data::from(found.get_value().clone())) {
                        cells.insert(found.get_position(), cell);
                    }
                    if cells.len() > CELLS_MAX {
                        return Err(too_long());
                    }
                }
                Ok(cells)
            }
            Self::Ods(book) => Ok(of_range(&book.worksheet_range(sheet).map_err(damaged)?)),
            Self::Xls(book) => Ok(of_range(&book.worksheet_range(sheet).map_err(damaged)?)),
        }
    }

    fn merged(&mut self, sheet: &str) -> Vec<Dimensions> {
        match self {
            Self::Xlsx(book) => book.merge_cells_by_sheet_name(sheet).unwrap_or_default(),
            Self::Xls(book) => book.merge_cells_by_sheet_name(sheet).unwrap_or_default(),
            Self::Ods(_) => Vec::new(),
        }
    }
}

fn of_range(range: &Range<Data>) -> Cells {
    let (top, left) = range.start().unwrap_or_default();
    let number = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let used = range.used_cells();
    let cells = used.filter_map(|(row, column, data)| {
        Some(((top + number(row), left + number(column)), cell(data)?))
    });
    cells.collect()
}

/// Converts a calamine value to a cell. Returns `None` for an empty value.
fn cell(data: &Data) -> Option<Cell> {
    let (text, form) = match data {
        Data::Empty => return None,
        Data::String(text) => (text.clone(), Form::Text),
        Data::DurationIso(text) => (text.clone(), Form::Text),
        Data::DateTimeIso(text) => (text.clone(), Form::Day),
        Data::Bool(yes) => (yes.to_string().to_uppercase(), Form::Text),
        Data::Int(number) => (number.to_string(), Form::Number),
        Data::Float(number) if number.abs() >= DIGITS_KEPT => (number.to_string(), Form::Rounded),
        Data::Float(number) => (number.to_string(), Form::Number),
        Data::DateTime(time) if time.is_duration() => (time.as_f64().to_string(), Form::Number),
        Data::DateTime(time) => (iso(time), Form::Day),
        Data::Error(error) => (error.to_string(), Form::Error),
    };
    Some(Cell { text, form })
}

fn iso(time: &ExcelDateTime) -> String {
    let (year, month, day, hour, minute, second, _) = time.to_ymd_hms_milli();
    let date = format!("{year:04}-{month:02}-{day:02}");
    if (hour, minute, second) == (0, 0, 0) {
        date
    } else {
        format!("{date}T{hour:02}:{minute:02}:{second:02}")
    }
}
