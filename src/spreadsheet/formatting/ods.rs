//! Reads hidden rows, strikethrough and the displayed text of numbers from an OpenDocument (.ods)
//! sheet, because they change which privacy requests a spreadsheet import submits. Also limits the
//! number of cells to which the file expands.

use std::collections::BTreeSet;
use std::ops::Range;

use quick_xml::events::BytesStart;

use super::number_format::apply_displayed_text;
use super::xml::{Node, attribute, numeric_attribute, visit_elements, visit_nodes};
use super::{Cells, Formatting};
use crate::SpreadsheetError;
use crate::grid::{MAX_CELLS, MAX_COLUMNS, grid_too_large};

/// A cell element that has a value. It may be repeated over several columns.
struct ValueCell {
    columns: Range<u32>,
    /// `None` if the cell has no style of its own and inherits that of its row or column.
    struck: Option<bool>,
    /// The text that the application displayed when it saved the file. Numbers only.
    displayed: Option<String>,
}

/// Parser state for one sheet.
#[derive(Default)]
struct SheetReader {
    formatting: Formatting,
    struck_styles: BTreeSet<String>,
    /// Whether the default cell style of each column is struck through.
    struck_columns: Vec<bool>,
    /// Whether the default cell style of the current row is struck through. `None` if the row has
    /// no default style.
    struck_row: Option<bool>,
    /// The zero-based rows that the current row element covers. It may be repeated.
    rows: Range<u32>,
    next_column: u32,
    cell: Option<ValueCell>,
    in_paragraph: bool,
    in_annotation: bool,
}

/// Reads the formatting of a sheet and replaces formatted numbers in `cells` with their displayed
/// text.
pub fn read_formatting(bytes: &[u8], sheet: &str, cells: &mut Cells) -> Formatting {
    let mut reader = SheetReader::default();
    reader.read_styles(bytes);
    let mut in_sheet = false;
    visit_nodes(bytes, "content.xml", |node| {
        match node {
            Node::Start(element) if element.local_name().as_ref() == "table" => {
                in_sheet = attribute(element, "name").as_deref() == Some(sheet);
            }
            _ if !in_sheet => {}
            Node::Start(element) => reader.start_element(element),
            Node::Text(text) => reader.push_text(text),
            Node::End("p") => reader.in_paragraph = false,
            Node::End("annotation") => reader.in_annotation = false,
            Node::End("table-cell" | "covered-table-cell") => reader.finish_cell(cells),
            Node::End(_) => {}
        }
        true
    });
    reader.formatting
}

impl SheetReader {
    /// Collects the styles that strike text through. Parent styles precede the styles that inherit
    /// from them.
    fn read_styles(&mut self, bytes: &[u8]) {
        let mut name = String::new();
        for part in ["styles.xml", "content.xml"] {
            visit_elements(bytes, part, |element| {
                let local_name = element.local_name();
                let struck = match local_name.as_ref() {
                    "style" => {
                        name = attribute(element, "name").unwrap_or_default();
                        self.is_struck(element, "parent-style-name")
                    }
                    "text-properties" => {
                        attribute(element, "text-line-through-style").map(|line| line != "none")
                    }
                    "map" => {
                        let struck = self.is_struck(element, "apply-style-name");
                        self.formatting.conditional_strikethrough |= struck == Some(true);
                        None
                    }
                    _ => None,
                };
                match struck {
                    Some(true) => self.struck_styles.insert(name.clone()),
                    Some(false) => self.struck_styles.remove(&name),
                    None => false,
                };
                local_name.as_ref() != "body"
            });
        }
    }

    /// Returns whether the style that an attribute names is struck through, or `None` if the
    /// attribute is missing.
    fn is_struck(&self, element: &BytesStart<'_>, style_attribute: &str) -> Option<bool> {
        attribute(element, style_attribute).map(|name| self.struck_styles.contains(&name))
    }

    fn start_element(&mut self, element: &BytesStart<'_>) {
        let repeat = |start: u32, name: &str| {
            start..start.saturating_add(numeric_attribute(element, name).unwrap_or(1))
        };
        match element.local_name().as_ref() {
            "table-column" => {
                let struck = self.is_struck(element, "default-cell-style-name") == Some(true);
                let count = repeat(0, "number-columns-repeated").len();
                let width = (self.struck_columns.len() + count).min(MAX_COLUMNS);
                self.struck_columns.resize(width, struck);
            }
            "table-row" => {
                self.rows = repeat(self.rows.end, "number-rows-repeated");
                self.next_column = 0;
                self.struck_row = self.is_struck(element, "default-cell-style-name");
                let visibility = attribute(element, "visibility");
                if matches!(visibility.as_deref(), Some("collapse" | "filter")) {
                    // The row after the last used one is repeated to the end of the sheet.
                    let rows = self.rows.clone().take(1_000_000);
                    self.formatting.hidden_rows.extend(rows);
                }
            }
            "table-cell" | "covered-table-cell" => {
                let columns = repeat(self.next_column, "number-columns-repeated");
                self.next_column = columns.end;
                self.cell = attribute(element, "value-type").map(|value_type| ValueCell {
                    columns,
                    struck: self.is_struck(element, "style-name"),
                    displayed: ["float", "currency", "percentage"]
                        .contains(&value_type.as_str())
                        .then(String::new),
                });
            }
            "annotation" => self.in_annotation = true,
            "p" => self.in_paragraph = !self.in_annotation,
            "s" => self.push_text(" "),
            "span" if self.in_paragraph && self.is_struck(element, "style-name") == Some(true) => {
                if let Some(cell) = &mut self.cell {
                    cell.struck = Some(true);
                }
            }
            _ => {}
        }
    }

    fn push_text(&mut self, text: &str) {
        if self.in_paragraph
            && let Some(displayed) = self.cell.as_mut().and_then(|cell| cell.displayed.as_mut())
        {
            displayed.push_str(text);
        }
    }

    fn finish_cell(&mut self, cells: &mut Cells) {
        let Some(value) = self.cell.take() else {
            return;
        };
        // `check_size` has already limited the number of repetitions.
        for column in value.columns.take(MAX_COLUMNS) {
            let inherited = || self.struck_columns.get(column as usize).copied();
            let struck = value.struck.or(self.struck_row).or_else(inherited);
            for row in self.rows.clone() {
                if struck == Some(true) {
                    self.formatting.mark_struck(cells, (row, column));
                }
                if let Some(displayed) = &value.displayed
                    && let Some(cell) = cells.get_mut(&(row, column))
                {
                    apply_displayed_text(cell, displayed);
                }
            }
        }
    }
}

/// Rejects an .ods file whose repeated rows and columns expand to more than `MAX_CELLS` cells,
/// which could exhaust memory.
pub fn check_size(bytes: &[u8]) -> Result<(), SpreadsheetError> {
    let (mut total_cells, mut row_repeats, mut pending_empty) = (0_usize, 1_usize, 0_usize);
    let mut row_cells = 0_usize;
    visit_elements(bytes, "content.xml", |element| {
        let repeated = |name: &str| numeric_attribute(element, name).unwrap_or(1_usize);
        match element.local_name().as_ref() {
            "table-row" => {
                (row_repeats, pending_empty, row_cells) = (repeated("number-rows-repeated"), 0, 0);
            }
            "table-cell" | "covered-table-cell" => {
                let count = repeated("number-columns-repeated").min(16_384);
                if attribute(element, "value-type").is_some() {
                    let count = count + std::mem::take(&mut pending_empty);
                    row_cells += count;
                    total_cells = total_cells.saturating_add(count.saturating_mul(row_repeats));
                } else {
                    pending_empty += count;
                }
            }
            _ => {}
        }
        total_cells <= MAX_CELLS
    });
    if total_cells > MAX_CELLS {
        return Err(grid_too_large());
    }
    Ok(())
}
