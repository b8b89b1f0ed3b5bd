//! What a target has of a person, on its way into the archive of an access request.
//!
//! Owns how a connector hands it on: piece by piece, so that no export is ever in memory as a whole. What becomes of the pieces is
//! the worker's business.

use futures::future::BoxFuture;
use serde_json::Value;

use domicile_ledger::failure::Failure;

/// Takes what a connector finds. Each call returns once there is room for more, so whoever calls it is slowed down as needed. An
/// error is passed on as it is: nothing more can be taken.
pub trait ExportWriter: Send {
    /// A record of a collection: a row of a table, a document of an index. The collection is called what the target calls it.
    fn record<'a>(
        &'a mut self,
        collection: &'a str,
        record: &'a Value,
    ) -> BoxFuture<'a, Result<(), Failure>>;

    /// A file begins, called what the target calls it. What it holds follows in calls of [`ExportWriter::bytes`], until the next
    /// call of another method.
    fn file<'a>(&'a mut self, name: &'a str) -> BoxFuture<'a, Result<(), Failure>>;

    /// Begins a file that holds a long value of the next record of `collection`. `field` is the value's path in that record,
    /// without array indexes. Connectors must use this instead of [`ExportWriter::file`], so that `withhold` applies to the value.
    fn value_file<'a>(
        &'a mut self,
        _collection: &'a str,
        _field: &'a [&'a str],
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        self.file(name)
    }

    /// More of the file that began last.
    fn bytes<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), Failure>>;
}

/// A table in the catalog of a SQL target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableColumns {
    /// The schema (PostgreSQL) or database (MySQL).
    pub schema: String,
    /// The table name.
    pub table: String,
    /// The column names.
    pub columns: Vec<String>,
    /// Whether the rules are known to reach the table.
    pub exported: bool,
    /// PostgreSQL only: the schemas and names of the tables that it is a partition of, directly or not.
    pub partition_of: Vec<(String, String)>,
}
