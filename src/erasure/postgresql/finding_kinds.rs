//! Names the kinds of findings of the PostgreSQL coverage scan (a periodic check of a database for
//! personal data that the configured erasure rules miss) that can explain a failed erasure. The
//! connector looks up a finding by its kind to name the trigger, table or column at fault, which
//! the SQLSTATE does not.

/// Triggers that fail under the worker's role.
pub const FAILING_TRIGGERS: &str = "triggers";
/// Published tables without a replica identity.
pub const MISSING_REPLICA_IDENTITY: &str = "published tables";
/// Rewrite rules (`CREATE RULE`).
pub const REWRITE_RULES: &str = "rules";
/// Columns that cannot be cleared to NULL.
pub const NOT_NULL_COLUMNS: &str = "columns that do not allow NULL";
