//! Reads hidden rows and columns, strikethrough and number formats from an Excel (.xlsx) sheet,
//! because they affect which privacy requests a spreadsheet import submits. An .xlsx file is a ZIP
//! archive of XML files, which are called parts.

use std::collections::BTreeSet;
use std::io::Cursor;

use quick_xml::events::BytesStart;
use zip::ZipArchive;

use super::number_format::NumberFormat;
use super::xml::{
    Node, attribute, bool_attribute, find_part, numeric_attribute, visit_elements, visit_nodes,
};
use super::{CellStyle, Cells, Formatting, Position};
use crate::grid::parse_column_letters;

/// Returns the directory that holds `workbook.xml`, usually `xl/`, or `None` if the ZIP file is not
/// an .xlsx workbook.
pub fn workbook_dir(bytes: &[u8]) -> Option<String> {
    let mut target = None;
    visit_elements(bytes, "_rels/.rels", |element| {
        if attribute(element, "Type").is_some_and(|kind| kind.ends_with("/officeDocument")) {
            target = attribute(element, "Target");
        }
        true
    });
    let target = target.unwrap_or_else(|| "xl/".to_owned());
    let dir = target
        .trim_end_matches(|c| c != '/')
        .trim_start_matches('/');
    let archive = ZipArchive::new(Cursor::new(bytes)).ok()?;
    find_part(&archive, &format!("{dir}workbook.xml")).map(|_| dir.to_owned())
}

/// Reads the formatting of a sheet and applies its number formats to `cells`.
pub fn read_formatting(bytes: &[u8], sheet: &str, cells: &mut Cells) -> Formatting {
    let mut formatting = Formatting::default();
    let dir = workbook_dir(bytes).unwrap_or_default();
    let Some(part) = sheet_part(bytes, &dir, sheet) else {
        return formatting;
    };
    let styles = read_styles(bytes, &dir);
    let struck_strings = struck_shared_strings(bytes, &dir);
    // Rows and cells may omit their reference, and then follow the previous one.
    let (mut row_number, mut next_column) = (0_u32, 0_u32);
    let (mut current_cell, mut is_shared_string) = (None, false);
    visit_nodes(bytes, &part, |node| {
        match node {
            Node::Start(element) => match element.local_name().as_ref() {
                "row" => {
                    row_number =
                        numeric_attribute(element, "r").unwrap_or(row_number.saturating_add(1));
                    next_column = 0;
                    if bool_attribute(element, "hidden") {
                        formatting.hidden_rows.insert(row_number.saturating_sub(1));
                    }
                }
                "col" if bool_attribute(element, "hidden") => {
                    formatting.hidden_columns.extend(column_range(element));
                }
                "c" => {
                    let position = attribute(element, "r").and_then(|r| parse_reference(&r));
                    let position = position.unwrap_or((row_number.saturating_sub(1), next_column));
                    next_column = position.1.saturating_add(1);
                    current_cell = Some(position);
                    is_shared_string = !struck_strings.is_empty()
                        && attribute(element, "t").as_deref() == Some("s");
                    if let Some(style) = styles
                        .cells
                        .get(numeric_attribute(element, "s").unwrap_or(0_usize))
                    {
                        formatting.apply_style(cells, position, style);
                    }
                }
                // In a cell, this is a run of an inline string. Outside, it is an extended
                // conditional format.
                "strike" if is_strikethrough(element) => match current_cell {
                    Some(position) => formatting.mark_struck(cells, position),
                    None => formatting.conditional_strikethrough = true,
                },
                "cfRule" => {
                    formatting.conditional_strikethrough |= numeric_attribute(element, "dxfId")
                        .is_some_and(|id: usize| styles.struck_conditionals.contains(&id));
                }
                _ => {}
            },
            Node::Text(text) if is_shared_string => {
                let index = text.trim().parse::<usize>();
                if let Some(position) = current_cell
                    && index.is_ok_and(|index| struck_strings.contains(&index))
                {
                    formatting.mark_struck(cells, position);
                }
            }
            Node::End("c") => current_cell = None,
            Node::End(_) | Node::Text(_) => {}
        }
        true
    });
    formatting
}

/// Returns the zero-based columns that a `col` element covers.
fn column_range(element: &BytesStart<'_>) -> std::ops::Range<u32> {
    match (
        numeric_attribute::<u32>(element, "min"),
        numeric_attribute::<u32>(element, "max"),
    ) {
        // All columns after the last used one are often hidden together.
        (Some(min), Some(max)) if max < 16_384 => {
            min.saturating_sub(1)..max.min(min.saturating_add(100))
        }
        _ => 0..0,
    }
}

fn is_strikethrough(element: &BytesStart<'_>) -> bool {
    !matches!(attribute(element, "val").as_deref(), Some("0" | "false"))
}

/// Parses a cell reference such as `B7`.
fn parse_reference(reference: &str) -> Option<Position> {
    let digits = reference.find(|c: char| c.is_ascii_digit())?;
    let (column, row) = reference.split_at(digits);
    let row: u32 = row.parse().ok()?;
    Some((
        row.checked_sub(1)?,
        u32::try_from(parse_column_letters(column)?).ok()?,
    ))
}

/// Returns the name of the part that holds a sheet.
fn sheet_part(bytes: &[u8], dir: &str, sheet: &str) -> Option<String> {
    let mut id = None;
    visit_elements(bytes, &format!("{dir}workbook.xml"), |element| {
        let is_match = element.local_name().as_ref() == "sheet"
            && attribute(element, "name").as_deref() == Some(sheet);
        if is_match {
            id = attribute(element, "id");
        }
        !is_match
    })?;
    let id = id?;
    let mut target = None;
    let relationships = format!("{dir}_rels/workbook.xml.rels");
    visit_elements(bytes, &relationships, |element| {
        if attribute(element, "Id").as_ref() == Some(&id) {
            target = attribute(element, "Target");
        }
        target.is_none()
    })?;
    let target = target?;
    Some(match target.strip_prefix('/') {
        Some(absolute) => absolute.to_owned(),
        None => format!("{dir}{target}"),
    })
}

#[derive(Default)]
struct Styles {
    /// Indexed by a cell's `s` attribute.
    cells: Vec<CellStyle>,
    /// The `dxfId`s of conditional formats that strike text through.
    struck_conditionals: BTreeSet<usize>,
}

fn read_styles(bytes: &[u8], dir: &str) -> Styles {
    let mut styles = Styles::default();
    let mut number_formats = NumberFormat::predefined::<u32>();
    let mut struck_fonts = BTreeSet::new();
    // The list being read, and how many of its fonts or conditional formats have started.
    let (mut list, mut count) = (String::new(), 0_usize);
    visit_elements(bytes, &format!("{dir}styles.xml"), |element| {
        let name = element.local_name();
        match (list.as_str(), name.as_ref()) {
            (_, name @ ("numFmts" | "fonts" | "cellStyleXfs" | "cellXfs" | "dxfs")) => {
                (list, count) = (name.to_owned(), 0);
            }
            ("numFmts", "numFmt") => {
                let format = attribute(element, "formatCode").map(|c| NumberFormat::parse(&c));
                number_formats.extend(numeric_attribute(element, "numFmtId").zip(format));
            }
            ("fonts", "font") | ("dxfs", "dxf") => count += 1,
            ("fonts", "strike") if is_strikethrough(element) => {
                struck_fonts.extend(count.checked_sub(1));
            }
            ("dxfs", "strike") if is_strikethrough(element) => {
                styles.struck_conditionals.extend(count.checked_sub(1));
            }
            ("cellXfs", "xf") => styles.cells.push(CellStyle {
                number_format: numeric_attribute(element, "numFmtId")
                    .and_then(|id: u32| number_formats.get(&id).cloned()),
                struck: numeric_attribute(element, "fontId")
                    .is_some_and(|id: usize| struck_fonts.contains(&id)),
            }),
            _ => {}
        }
        true
    });
    styles
}

/// Returns the indexes of shared strings with a struck-through run, such as an old address next to
/// its replacement.
fn struck_shared_strings(bytes: &[u8], dir: &str) -> BTreeSet<usize> {
    let (mut struck, mut count) = (BTreeSet::new(), 0_usize);
    visit_elements(bytes, &format!("{dir}sharedStrings.xml"), |element| {
        match element.local_name().as_ref() {
            "si" => count += 1,
            "strike" if is_strikethrough(element) => struck.extend(count.checked_sub(1)),
            _ => {}
        }
        true
    });
    struck
}
