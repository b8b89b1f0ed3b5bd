//! What is said around an erasure and a reading: how they begin and end, and where the server's log is.
//!
//! Owns their text; [`super::queries`] has what erases and reads. Everything that isn't the target's own is named with its
//! schema: the search path stays the target's, since its triggers may rely on it. Pure.

/// A name, in quotes: taken literally, upper and lower case included.
#[must_use]
pub fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// How an erasure begins. `lock` and `statement` are milliseconds.
///
/// `row_security = off` turns rows that a policy would hide into an error: a DELETE that doesn't see them would succeed.
/// A commit is waited for until standbys show it (if the server has synchronous ones).
/// `random_page_cost` is that of a disk without moving parts: by default, 256 people would be looked for in the whole of a table that has
/// an index for them.
#[must_use]
pub fn begin(lock: u128, statement: u128) -> String {
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; \
         SET LOCAL synchronous_commit = remote_apply; SET LOCAL row_security = off; \
         SET LOCAL lock_timeout = {lock}; SET LOCAL statement_timeout = {statement}; \
         SET LOCAL idle_in_transaction_session_timeout = {statement}; \
         SET LOCAL log_parameter_max_length_on_error = 0; SET LOCAL client_min_messages = warning; \
         SET LOCAL jit = off; SET LOCAL random_page_cost = 1.1"
    )
}

/// Serializes the erasures of targets with `referencedBy` rules. Two transactions that each erase one of the last two data
/// subjects of a shared row would otherwise both keep it. A row lock would need the UPDATE privilege.
pub const LOCK_SHARED_ROWS: &str = "SELECT pg_catalog.pg_advisory_xact_lock(1685024105, 1)";

/// How a reading begins.
#[must_use]
pub fn begin_reading(lock: u128, statement: u128) -> String {
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY; SET LOCAL row_security = off; \
         SET LOCAL lock_timeout = {lock}; SET LOCAL statement_timeout = {statement}; \
         SET LOCAL idle_in_transaction_session_timeout = {statement}; \
         SET LOCAL log_parameter_max_length_on_error = 0; SET LOCAL jit = off; SET LOCAL random_page_cost = 1.1"
    )
}

/// How an export begins: it sees all tables as they were at one moment, and is one process of the server, so that the pieces
/// of a row stay together. Whatever the database prefers, times are told in ISO form and UTC, and no digit is left out.
#[must_use]
pub fn begin_export(lock: u128, statement: u128) -> String {
    format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL row_security = off; \
         SET LOCAL lock_timeout = {lock}; SET LOCAL statement_timeout = {statement}; \
         SET LOCAL idle_in_transaction_session_timeout = {statement}; \
         SET LOCAL log_parameter_max_length_on_error = 0; SET LOCAL jit = off; \
         SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL extra_float_digits = 1; SET LOCAL TimeZone = 'UTC'; \
         SET LOCAL DateStyle = 'ISO'; SET LOCAL bytea_output = 'hex'"
    )
}

/// Ends an erasure. Without a limit of the server's: a limit that strikes while a commit waits for standbys makes it
/// return as if they had it. The time is watched on this side.
pub const COMMIT: &str = "SET LOCAL statement_timeout = 0; COMMIT";

/// Makes every erasure write something, so that its commit waits for the standbys even if no row was left: the rows may
/// have gone by an earlier commit that nobody saw arrive there. Returns the transaction's number, and for
/// whom it is to be noted who is erased: a store with backups says so.
pub const MARK: &str = "SELECT pg_catalog.pg_current_xact_id()::pg_catalog.text, \
     pg_catalog.current_setting('domicile.sealed_for', true) FROM pg_catalog.pg_logical_emit_message(true, 'domicile', '')";

/// Notes who is erased, so that a restore of an older backup erases them again.
pub const NOTE: &str = "INSERT INTO domicile.erased (id, sealed) VALUES ($1, $2)";

/// Which of these notes isn't where the backups are. None is waited for without backups, or while nothing may be written there.
pub const UNNOTED: &str = "SELECT e.id FROM domicile.erased AS e \
     WHERE e.id OPERATOR(pg_catalog.=) ANY ($1) AND e.object IS NULL \
     AND pg_catalog.current_setting('domicile.sealed_for', true) OPERATOR(pg_catalog.<>) '' \
     AND COALESCE(pg_catalog.current_setting('domicile.backups_rest', true), '') OPERATOR(pg_catalog.=) ''";

/// What a reading asks instead.
pub const NO_MARK: &str = "SELECT ''::pg_catalog.text";

/// What an export asks: whether a standby answers.
pub const IS_STANDBY: &str = "SELECT pg_catalog.pg_is_in_recovery()::pg_catalog.text";

/// What became of the transaction, and where the log is now.
pub const COMMITTED: &str = "SELECT pg_catalog.pg_xact_status($1::pg_catalog.text::pg_catalog.xid8) = 'committed', \
     pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text, s.system_identifier::pg_catalog.text, \
     pg_catalog.clock_timestamp() FROM pg_catalog.pg_control_system() AS s";

/// Which server answers a probe, how far it is, whether its commits wait for standbys, after how many days no backup of it brings
/// anybody back who is erased now, and whether its backups are off: a store with backups says so.
pub const WHERE: &str = "SELECT pg_catalog.pg_is_in_recovery(), \
     CASE WHEN pg_catalog.pg_is_in_recovery() THEN NULL ELSE pg_catalog.pg_current_wal_flush_lsn()::pg_catalog.text END, \
     s.system_identifier::pg_catalog.text, pg_catalog.clock_timestamp(), \
     pg_catalog.current_setting('synchronous_standby_names') OPERATOR(pg_catalog.<>) '', \
     pg_catalog.current_setting('domicile.backups_gone_after_days', true), \
     COALESCE(pg_catalog.current_setting('domicile.backups_rest', true), '') OPERATOR(pg_catalog.<>) '' \
     FROM pg_catalog.pg_control_system() AS s";

/// How many standbys stream, and how many show what was written up to a position. The store's instance manager makes
/// the function: the view beneath shows only part of itself to an ordinary role.
pub const REPLAYED: &str =
    "SELECT standbys, replayed FROM domicile.replayed($1::pg_catalog.text::pg_catalog.pg_lsn)";
