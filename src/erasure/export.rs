//! Defines the writer to which a connector streams a data subject's data from a target system, to
//! answer an access request.
//!
//! Data is written in chunks, so an export is never held in memory as a whole. The worker
//! implements the sink and builds the export ZIP.

use futures::future::BoxFuture;
use serde_json::Value;

use domicile_shared::target_error::TargetError;

/// Receives the data that a connector exports.
///
/// Each call returns only when the writer can accept more data, which applies backpressure. An
/// error means that the writer accepts no more data, and the connector must return it unchanged.
pub trait ExportWriter: Send {
    /// Writes one record, such as a table row or an indexed document. `collection` is the target's
    /// own name for the table or index.
    fn write_record<'a>(
        &'a mut self,
        collection: &'a str,
        record: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>>;

    /// Starts a file, under the name that it has in the target. Its content follows in calls to
    /// [`ExportWriter::write_bytes`], until another method is called.
    fn start_file<'a>(&'a mut self, name: &'a str) -> BoxFuture<'a, Result<(), TargetError>>;

    /// Starts a file that holds a large value of the next record of `collection`. `field` is the
    /// value's path in that record, without array indexes. Connectors must use this instead of
    /// [`ExportWriter::start_file`], so that the target's `withhold` setting (the columns and
    /// fields to keep out of exports) applies to the value.
    fn start_value_file<'a>(
        &'a mut self,
        _collection: &'a str,
        _field: &'a [&'a str],
        name: &'a str,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        self.start_file(name)
    }

    /// Appends to the most recently started file.
    fn write_bytes<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>>;
}

/// A table in the catalog of a SQL target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableColumns {
    /// The schema (PostgreSQL) or database (MySQL).
    pub schema: String,
    pub table: String,
    pub columns: Vec<String>,
    /// Whether the target's erasure rules are known to reach the table, so that exports include it.
    pub exported: bool,
    /// PostgreSQL only: the schemas and names of the tables that it is a direct or indirect
    /// partition of.
    pub partition_of: Vec<(String, String)>,
}
