//! Describes the columns of an imported spreadsheet of privacy requests, and the part of a request
//! that each one holds.

use crate::grid::column_letters;

/// The part of a request that a column holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnRole {
    /// The data subject's identifier with this name.
    Identifier(String),
    /// The request type.
    RequestType,
    /// The applicable privacy laws.
    Law,
    /// The date on which the request was received.
    Received,
    /// The data subject's own text, such as what is to be corrected.
    Message,
    /// A processing status, which selects the rows to submit.
    Status,
    /// The column is ignored.
    Unused,
}

impl ColumnRole {
    /// Returns the keyword by which the `column` setting assigns this role.
    #[must_use]
    pub fn keyword(&self) -> &str {
        match self {
            Self::Identifier(name) => name,
            Self::RequestType => "kind",
            Self::Law => "law",
            Self::Received => "received",
            Self::Message => "message",
            Self::Status => "status",
            Self::Unused => "",
        }
    }
}

/// A spreadsheet column and its role in the import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Zero-based position.
    pub index: usize,
    /// The text of the header cell, with whitespace collapsed.
    pub name: Option<String>,
    pub role: ColumnRole,
}

impl Column {
    /// Returns the column's letters and name for display, such as `B (Email)`.
    #[must_use]
    pub fn title(&self) -> String {
        match &self.name {
            Some(name) => format!("{} ({name})", column_letters(self.index)),
            None => column_letters(self.index),
        }
    }
}
