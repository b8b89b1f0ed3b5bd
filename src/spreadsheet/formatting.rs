//! The formatting that changes the meaning of a row in an imported spreadsheet of privacy requests:
//! number formats (which can turn `4721` into the customer ID `C-004721`), strikethrough, and
//! hidden rows and columns.
//!
//! The `calamine` crate returns stored values only, so each workbook format has a reader here.
//!
//! - `ods`, `xls` and `xlsx`: the reader for each workbook format
//! - `number_format`: applies Excel number formats
//! - `xml`: streams the XML files inside an .xlsx or .ods file

pub mod ods;
pub mod xls;
pub mod xlsx;

mod number_format;
mod xml;

use std::collections::{BTreeMap, BTreeSet};

use self::number_format::NumberFormat;
use crate::grid::Cell;

/// Row and column, both zero-based.
pub type Position = (u32, u32);
/// The non-empty cells of a sheet.
pub type Cells = BTreeMap<Position, Cell>;

/// The formatting of a sheet, apart from number formats, which are applied to the cells.
#[derive(Default)]
pub struct Formatting {
    /// Zero-based indexes of hidden rows.
    pub hidden_rows: BTreeSet<u32>,
    /// Zero-based indexes of hidden columns.
    pub hidden_columns: BTreeSet<u32>,
    /// Non-blank cells whose text is struck through, in whole or in part.
    pub struck_cells: BTreeSet<Position>,
    /// Whether a conditional formatting rule strikes cells through. Such rules are formulas and are
    /// not evaluated.
    pub conditional_strikethrough: bool,
}

/// The relevant parts of an Excel cell style.
#[derive(Clone, Default)]
struct CellStyle {
    number_format: Option<NumberFormat>,
    struck: bool,
}

impl Formatting {
    /// Records whether the cell at `position` is struck through, and applies its number format.
    fn apply_style(&mut self, cells: &mut Cells, position: Position, style: &CellStyle) {
        if style.struck {
            self.mark_struck(cells, position);
        }
        if let Some(format) = &style.number_format
            && let Some(cell) = cells.get_mut(&position)
        {
            format.apply(cell);
        }
    }

    fn mark_struck(&mut self, cells: &Cells, position: Position) {
        if cells.get(&position).is_some_and(|cell| !cell.is_blank()) {
            self.struck_cells.insert(position);
        }
    }
}
