//! The PostgreSQL settings that Domicile's own connections pin, so that they depend on no default
//! that a user can set for the server, a database or a role.
//!
//! Startup options override all such defaults. PostgreSQL rejects a login with an option that its
//! version does not know or that needs privileges, so the lists contain only settings that every
//! role can change in PostgreSQL 15.

use std::sync::LazyLock;

type Setting = (&'static str, &'static str);

/// Settings that change how a statement is parsed, what it returns or what it costs to start.
const STATEMENT_SETTINGS: &[Setting] = &[
    ("array_nulls", "on"),
    ("bytea_output", "hex"),
    // A canceled wait for synchronous standbys is reported only as a warning.
    ("client_min_messages", "warning"),
    ("DateStyle", "ISO"),
    ("exit_on_error", "off"),
    ("extra_float_digits", "1"),
    // Any other value makes index scans omit rows.
    ("gin_fuzzy_search_limit", "0"),
    ("IntervalStyle", "postgres"),
    ("jit", "off"),
    ("quote_all_identifiers", "off"),
    ("standard_conforming_strings", "on"),
    ("transform_null_equals", "off"),
];

/// Settings that affect the login, the session or the start of a transaction.
const SESSION_SETTINGS: &[Setting] = &[
    ("client_encoding", "UTF8"),
    ("default_table_access_method", "heap"),
    ("default_tablespace", ""),
    ("default_transaction_deferrable", "off"),
    // A standby rejects serializable transactions.
    ("default_transaction_isolation", "read\\ committed"),
    ("default_transaction_read_only", "off"),
    ("idle_in_transaction_session_timeout", "0"),
    ("idle_session_timeout", "0"),
    ("ignore_system_indexes", "off"),
    ("local_preload_libraries", ""),
    ("lock_timeout", "0"),
    ("role", "none"),
    ("row_security", "on"),
    ("statement_timeout", "0"),
    ("stats_fetch_consistency", "cache"),
    ("synchronous_commit", "on"),
    ("temp_tablespaces", ""),
];

/// The startup options of a physical replication connection. It runs no SQL, and PostgreSQL
/// truncates a `primary_conninfo` of more than 1,023 bytes.
pub const REPLICATION_OPTIONS: &str =
    "-c client_encoding=UTF8 -c idle_session_timeout=0 -c statement_timeout=0";

/// The startup options of a session that runs the application's triggers. They may rely on the
/// database's search path and time zone, so those are not pinned.
pub(super) static APPLICATION_OPTIONS: LazyLock<String> = LazyLock::new(|| {
    let settings = STATEMENT_SETTINGS.iter().chain(SESSION_SETTINGS);
    let options = settings.map(|(name, value)| format!("-c {name}={value}"));
    options.collect::<Vec<_>>().join(" ")
});

/// The statements that pin the settings for the rest of a transaction. They are for external
/// databases, which may be behind a connection pooler that rejects startup options.
pub static TRANSACTION_SQL: LazyLock<String> = LazyLock::new(|| {
    let statements = STATEMENT_SETTINGS
        .iter()
        .map(|(name, value)| format!("SET LOCAL {name} = '{value}'"));
    let statements = statements.chain([any_version_sql(true)]);
    statements.collect::<Vec<_>>().join("; ")
});

/// Returns the startup options of a session, followed by `overrides` (`-c name=value ...`). The
/// search path is only `pg_catalog`, because an application could plant a function in another
/// schema. Run [`after_login_sql`] once connected.
#[must_use]
pub fn options(overrides: &str) -> String {
    let pinned = APPLICATION_OPTIONS.as_str();
    format!("{pinned} -c search_path=pg_catalog -c TimeZone=UTC {overrides}")
}

/// Returns the statement that pins the settings that only newer versions have, given the
/// `server_version` that PostgreSQL reported at login.
#[must_use]
pub fn after_login_sql(server_version: Option<&str>) -> Option<&'static str> {
    let major = server_version?.split(|c: char| !c.is_ascii_digit()).next();
    (major?.parse::<u32>().ok()? >= 17).then_some("SET transaction_timeout = 0")
}

/// Like [`after_login_sql`], for a client that does not know the version. The query returns no
/// rows. With `is_local`, it affects only the current transaction.
#[must_use]
pub fn any_version_sql(is_local: bool) -> String {
    format!(
        "SELECT 1 WHERE CASE WHEN pg_catalog.current_setting('transaction_timeout', true) IS NOT NULL \
         THEN pg_catalog.set_config('transaction_timeout', '0', {is_local}) IS NULL END"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_transaction_timeout_only_where_it_exists() {
        let versions = ["15.18 (Debian 15.18-1)", "16.9", "17.10", "18beta1", ""];
        let pinned = versions.map(|version| after_login_sql(Some(version)).is_some());
        assert_eq!(pinned, [false, false, true, true, false]);
    }
}
