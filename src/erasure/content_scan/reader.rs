//! The interface through which the content scan and discovery read the rows of a SQL database.

use futures::future::BoxFuture;

use crate::bisection::ConnectorError;
use crate::schema::{Column, Table};

/// Values are cut to this many characters, which bounds a worker's memory.
pub const MAX_VALUE_CHARS: usize = 4 << 20;

/// A part of a table, which one short transaction reads. The table's alias is `t0`.
pub struct RowRange<'a> {
    pub table: &'a Table,
    pub expressions: &'a [String],
    /// Empty at the start of the table.
    pub cursor: &'a [String],
    /// The size of the range in pages of 8 KiB, or about as many rows.
    pub pages: u64,
}

pub struct RangeEnd {
    /// Unset at the end of the table. Empty if the table was rewritten, and must be read again.
    pub next: Option<Vec<String>>,
    /// Whether other clients were using the server.
    pub is_busy: bool,
}

/// Receives the values of a row as text. NULL is empty.
pub type RowVisitor<'a> = &'a mut (dyn FnMut(&[&str]) + Send);

pub trait ContentReader: Send + Sync {
    fn read<'a>(
        &'a mut self,
        range: RowRange<'a>,
        visit: RowVisitor<'a>,
    ) -> BoxFuture<'a, Result<RangeEnd, ConnectorError>>;

    fn quote_name(&self, name: &str) -> String;

    fn quote_literal(&self, text: &str) -> String;

    /// Returns the expression for a column of `t0` as text, cut to [`MAX_VALUE_CHARS`].
    fn text_sql(&self, column: &Column) -> String;

    /// Returns the expression for a date or time as seconds since 1970.
    fn epoch_sql(&self, expression: &str) -> String;

    fn table_sql(&self, table: &Table) -> String {
        format!(
            "{}.{}",
            self.quote_name(&table.schema),
            self.quote_name(&table.bare_name)
        )
    }
}
