//! Reads one sheet of an imported .xlsx, .ods or .xls workbook into a grid of cells. The `calamine`
//! crate reads the values, and the `formatting` module reads number formats, strikethrough and
//! hidden rows.
//!
//! The uncompressed size is limited, because a file of a few kilobytes can expand enough to exhaust
//! memory.

use std::collections::BTreeMap;
use std::io::{Cursor, Read as _, copy, sink};

use calamine::{
    Data, Dimensions, ExcelDateTime, Ods, Range, Reader, SheetType, SheetVisible, Xls, Xlsx,
};
use zip::ZipArchive;

use crate::SpreadsheetError;
use crate::formatting::{Cells, Formatting, ods, xls, xlsx};
use crate::grid::{Cell, CellKind, Grid, MAX_CELLS, column_letters, grid_too_large};
use crate::loaded_sheet::{LoadedSheet, SAVE_AS_HINT};
use crate::settings::{Ambiguity, ImportSettings};

/// The maximum total size of a workbook's uncompressed XML parts.
const MAX_UNCOMPRESSED_BYTES: u64 = 256 << 20;
/// Spreadsheet applications keep 15 significant digits, so numbers of this magnitude or more may
/// have been rounded.
const ROUNDING_THRESHOLD: f64 = 1e15;

type ByteCursor<'a> = Cursor<&'a [u8]>;

/// The calamine reader for each supported format.
enum Workbook<'a> {
    Xlsx(Box<Xlsx<ByteCursor<'a>>>),
    Ods(Box<Ods<ByteCursor<'a>>>),
    Xls(Box<Xls<ByteCursor<'a>>>),
}

/// Reads a ZIP-based workbook (.xlsx or .ods).
pub fn load_zipped(
    bytes: &[u8],
    settings: &ImportSettings,
) -> Result<LoadedSheet, SpreadsheetError> {
    let mut archive = ZipArchive::new(Cursor::new(bytes)).map_err(read_error)?;
    // Check the size before any part is parsed.
    check_uncompressed_size(&mut archive, MAX_UNCOMPRESSED_BYTES)?;
    let is_xlsx = xlsx::workbook_dir(bytes).is_some();
    let is_ods = archive
        .file_names()
        .any(|n| n.eq_ignore_ascii_case("content.xml"));
    if !is_xlsx && !is_ods {
        return Err(SpreadsheetError::new(format!(
            "the file is a ZIP archive or an unsupported type of workbook: unpack it, or {SAVE_AS_HINT}"
        )));
    }
    let reader = Cursor::new(bytes);
    if is_xlsx {
        let workbook = Xlsx::new(reader).map_err(read_error)?;
        return load_workbook_sheet(Workbook::Xlsx(Box::new(workbook)), bytes, settings);
    }
    ods::check_size(bytes)?;
    let workbook = Ods::new(reader).map_err(read_error)?;
    load_workbook_sheet(Workbook::Ods(Box::new(workbook)), bytes, settings)
}

/// Rejects a workbook whose XML parts decompress to more than `max_bytes`.
pub fn check_uncompressed_size(
    archive: &mut ZipArchive<ByteCursor<'_>>,
    max_bytes: u64,
) -> Result<(), SpreadsheetError> {
    let mut remaining = max_bytes;
    for n in 0..archive.len() {
        let part = archive.by_index(n).map_err(read_error)?;
        // Other parts, such as images, are never decompressed.
        let name = part.name().to_ascii_lowercase();
        if !name.ends_with(".xml") && !name.ends_with(".rels") {
            continue;
        }
        // The declared size may be too small, so measure the actual size.
        let size = if part.size() > remaining {
            part.size()
        } else {
            copy(&mut part.take(remaining + 1), &mut sink()).map_err(read_error)?
        };
        remaining = remaining.checked_sub(size).ok_or_else(|| {
            SpreadsheetError::new(format!(
                "the uncompressed workbook exceeds the limit of {} MiB: save only the sheet with the requests as .csv",
                max_bytes >> 20
            ))
        })?;
    }
    Ok(())
}

/// Reads a binary .xls workbook (Excel 2003 and earlier).
pub fn load_xls(bytes: &[u8], settings: &ImportSettings) -> Result<LoadedSheet, SpreadsheetError> {
    xls::check_size(bytes)?;
    let workbook = Xls::new(Cursor::new(bytes)).map_err(read_error)?;
    load_workbook_sheet(Workbook::Xls(Box::new(workbook)), bytes, settings)
}

fn read_error(error: impl std::fmt::Display) -> SpreadsheetError {
    let error = error.to_string();
    SpreadsheetError::new(if error.to_lowercase().contains("password") {
        "the workbook is password-protected: save it without a password".to_owned()
    } else {
        format!("failed to read the workbook ({error}): {SAVE_AS_HINT}")
    })
}

fn load_workbook_sheet(
    mut workbook: Workbook<'_>,
    bytes: &[u8],
    settings: &ImportSettings,
) -> Result<LoadedSheet, SpreadsheetError> {
    let sheets = workbook.sheets();
    let (name, mut cells) = select_sheet(&mut workbook, &sheets, settings.sheet.as_deref())?;
    let sheet_index = sheets
        .iter()
        .position(|(n, _)| *n == name)
        .unwrap_or_default();
    let mut formatting = match &workbook {
        Workbook::Xlsx(_) => xlsx::read_formatting(bytes, &name, &mut cells),
        Workbook::Ods(_) => ods::read_formatting(bytes, &name, &mut cells),
        Workbook::Xls(_) => xls::read_formatting(bytes, sheet_index, &mut cells),
    };
    let merged = workbook.merged_areas(&name);
    let mut grid = Grid::default();
    let hidden_count = fill_grid(&mut grid, cells, &mut formatting, &merged)?;
    let mut format_details = vec![format!("sheet \"{name}\"")];
    if !formatting.hidden_columns.is_empty() {
        let columns: Vec<String> = formatting
            .hidden_columns
            .iter()
            .map(|c| column_letters(*c as usize))
            .collect();
        format_details.push(format!("including hidden columns {}", columns.join(", ")));
    }
    let ambiguities = if hidden_count > 0 && settings.hidden_rows.is_none() {
        let message = format!(
            "the sheet has hidden rows ({hidden_count} in total), possibly because of a filter. Submit them, or leave them out?"
        );
        vec![Ambiguity::new(message, "hidden-rows", ["submit", "skip"])]
    } else {
        Vec::new()
    };
    Ok(LoadedSheet {
        grid,
        format_details,
        separator: None,
        guessed_encoding: None,
        ambiguities,
    })
}

/// Returns the name and cells of the requested sheet, or else of the only visible sheet with data.
/// If several sheets have data, the user must select one. `sheets` holds each sheet's name and
/// whether it is visible.
fn select_sheet(
    workbook: &mut Workbook<'_>,
    sheets: &[(String, bool)],
    requested: Option<&str>,
) -> Result<(String, Cells), SpreadsheetError> {
    if let Some(requested) = requested {
        let is_requested =
            |(name, _): &&(String, bool)| name.trim().eq_ignore_ascii_case(requested.trim());
        let Some((name, _)) = sheets.iter().find(is_requested) else {
            let names: Vec<&str> = sheets.iter().map(|(name, _)| name.as_str()).collect();
            return Err(SpreadsheetError::new(format!(
                "sheet \"{requested}\" was not found; available sheets: {}",
                names.join(", ")
            )));
        };
        return Ok((name.clone(), workbook.read_cells(name)?));
    }
    let mut non_empty = Vec::new();
    for (name, _) in sheets.iter().filter(|(_, visible)| *visible) {
        let cells = workbook.read_cells(name)?;
        if cells.values().any(|cell| !cell.is_blank()) {
            non_empty.push((name.clone(), cells));
        }
    }
    if non_empty.len() > 1 {
        let names = non_empty.into_iter().map(|(name, _)| name);
        let message = "more than one sheet contains data. Which sheet has the requests?";
        return Err(SpreadsheetError(Ambiguity::new(message, "sheet", names)));
    }
    non_empty
        .pop()
        .ok_or_else(|| SpreadsheetError::new("all visible sheets of the workbook are empty"))
}

/// Adds the cells to `grid` row by row, expanding merged cells. Returns the number of hidden rows.
fn fill_grid(
    grid: &mut Grid,
    mut cells: Cells,
    formatting: &mut Formatting,
    merged: &[Dimensions],
) -> Result<u32, SpreadsheetError> {
    for area in merged.iter().filter(|area| area.end.0 > area.start.0) {
        let Some(first) = cells.get(&area.start).cloned() else {
            continue;
        };
        // A value that is unusable in the first row is unusable in the others too.
        let kind = match first.kind {
            CellKind::Rounded | CellKind::UnsupportedFormat | CellKind::Error => first.kind,
            _ => CellKind::Merged,
        };
        // The file stores a merged area's value only in its first cell, but users see the value
        // next to every row.
        let last = area.end.0.min(area.start.0 + 1000);
        for row in area.start.0 + 1..=last {
            let slot = cells.entry((row, area.start.1));
            slot.or_insert_with(|| Cell {
                text: first.text.clone(),
                kind,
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
        if column >= crate::grid::MAX_COLUMNS {
            // Make the row too wide, so that `Grid::push` reports the error with the row number.
            row.resize(crate::grid::MAX_COLUMNS + 1, Cell::default());
        }
        if row.len() <= column {
            row.resize(column + 1, Cell::default());
        }
        if let Some(slot) = row.get_mut(column) {
            *slot = cell;
        }
    }
    grid.struck_rows = formatting
        .struck_cells
        .iter()
        .map(|(row, _)| row + 1)
        .collect();
    grid.conditional_strikethrough = formatting.conditional_strikethrough;
    let mut hidden_count = 0;
    for (row, cells) in rows {
        let is_hidden = formatting.hidden_rows.contains(&row);
        hidden_count += u32::from(is_hidden);
        grid.push(row + 1, is_hidden, cells)?;
    }
    Ok(hidden_count)
}

impl Workbook<'_> {
    /// Returns the name of each worksheet and whether it is visible.
    fn sheets(&self) -> Vec<(String, bool)> {
        let sheets = match self {
            Self::Xlsx(workbook) => workbook.sheets_metadata(),
            Self::Ods(workbook) => workbook.sheets_metadata(),
            Self::Xls(workbook) => workbook.sheets_metadata(),
        };
        let worksheets = sheets.iter().filter(|s| s.typ == SheetType::WorkSheet);
        worksheets
            .map(|s| (s.name.clone(), s.visible == SheetVisible::Visible))
            .collect()
    }

    fn read_cells(&mut self, sheet: &str) -> Result<Cells, SpreadsheetError> {
        match self {
            Self::Xlsx(workbook) => {
                let mut cells = Cells::new();
                let mut reader = workbook.worksheet_cells_reader(sheet).map_err(read_error)?;
                while let Some(raw_cell) = reader.next_cell().map_err(read_error)? {
                    if let Some(cell) = convert_cell(&Data::from(raw_cell.get_value().clone())) {
                        cells.insert(raw_cell.get_position(), cell);
                    }
                    if cells.len() > MAX_CELLS {
                        return Err(grid_too_large());
                    }
                }
                Ok(cells)
            }
            Self::Ods(workbook) => Ok(cells_from_range(
                &workbook.worksheet_range(sheet).map_err(read_error)?,
            )),
            Self::Xls(workbook) => Ok(cells_from_range(
                &workbook.worksheet_range(sheet).map_err(read_error)?,
            )),
        }
    }

    fn merged_areas(&mut self, sheet: &str) -> Vec<Dimensions> {
        match self {
            Self::Xlsx(workbook) => workbook
                .merge_cells_by_sheet_name(sheet)
                .unwrap_or_default(),
            Self::Xls(workbook) => workbook
                .merge_cells_by_sheet_name(sheet)
                .unwrap_or_default(),
            Self::Ods(_) => Vec::new(),
        }
    }
}

fn cells_from_range(range: &Range<Data>) -> Cells {
    let (top, left) = range.start().unwrap_or_default();
    let to_u32 = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let used = range.used_cells();
    let cells = used.filter_map(|(row, column, data)| {
        Some((
            (top + to_u32(row), left + to_u32(column)),
            convert_cell(data)?,
        ))
    });
    cells.collect()
}

/// Converts a calamine value to a cell. Returns `None` for an empty value.
fn convert_cell(data: &Data) -> Option<Cell> {
    let (text, kind) = match data {
        Data::Empty => return None,
        Data::String(text) => (text.clone(), CellKind::Text),
        Data::DurationIso(text) => (text.clone(), CellKind::Text),
        Data::DateTimeIso(text) => (text.clone(), CellKind::DateTime),
        Data::Bool(value) => (value.to_string().to_uppercase(), CellKind::Text),
        Data::Int(number) => (number.to_string(), CellKind::Number),
        Data::Float(number) if number.abs() >= ROUNDING_THRESHOLD => {
            (number.to_string(), CellKind::Rounded)
        }
        Data::Float(number) => (number.to_string(), CellKind::Number),
        Data::DateTime(time) if time.is_duration() => (time.as_f64().to_string(), CellKind::Number),
        Data::DateTime(time) => (format_iso8601(time), CellKind::DateTime),
        Data::Error(error) => (error.to_string(), CellKind::Error),
    };
    Some(Cell { text, kind })
}

fn format_iso8601(time: &ExcelDateTime) -> String {
    let (year, month, day, hour, minute, second, _) = time.to_ymd_hms_milli();
    let date = format!("{year:04}-{month:02}-{day:02}");
    if (hour, minute, second) == (0, 0, 0) {
        date
    } else {
        format!("{date}T{hour:02}:{minute:02}:{second:02}")
    }
}
