//! Names the kinds of findings that can explain a failed erasure. Findings come from the coverage
//! scan, a periodic check of a PostgreSQL database against its erasure rules.
//!
//! A SQLSTATE does not name the trigger, table or column at fault. The connector therefore looks up
//! a finding of the matching kind, which does.

/// Triggers that fail under the worker's role.
pub const FAILING_TRIGGERS: &str = "triggers";
/// Published tables without a replica identity.
pub const MISSING_REPLICA_IDENTITY: &str = "published tables";
/// Rewrite rules (`CREATE RULE`).
pub const REWRITE_RULES: &str = "rules";
/// Columns that cannot be cleared to NULL.
pub const NOT_NULL_COLUMNS: &str = "columns that do not allow NULL";
