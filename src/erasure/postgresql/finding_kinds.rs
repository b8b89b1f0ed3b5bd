//! The kinds of coverage findings that can explain a PostgreSQL error. The coverage scan names the
//! object that the error does not.

/// Triggers that fail under the worker's role.
pub const TRIGGERS: &str = "triggers";
/// Published tables without a replica identity.
pub const PUBLISHED: &str = "published tables";
/// Rewrite rules (`CREATE RULE`).
pub const RULES: &str = "rules";
/// Columns that cannot be cleared to NULL.
pub const NEVER_NULL: &str = "columns that do not allow NULL";
