//! The kinds of coverage findings that can explain a PostgreSQL error. The coverage scan names the
//! object that the error does not.

/// Triggers that fail under the worker's role.
pub const FAILING_TRIGGERS: &str = "triggers";
/// Published tables without a replica identity.
pub const MISSING_REPLICA_IDENTITY: &str = "published tables";
/// Rewrite rules (`CREATE RULE`).
pub const REWRITE_RULES: &str = "rules";
/// Columns that cannot be cleared to NULL.
pub const NOT_NULL_COLUMNS: &str = "columns that do not allow NULL";
