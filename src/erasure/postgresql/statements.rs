//! The SQL that starts and ends the PostgreSQL connector's transactions for erasures, probes (the
//! read-backs that verify them) and exports, and that reads the server's WAL and replication state.
//!
//! A store (a cluster that Domicile runs) with backups has these settings, whose names must not
//! change:
//!
//! - `domicile.sealed_for`: the public key that encrypts the erasure journal (the list of erasures
//!   that a restore replays)
//! - `domicile.backups_gone_after_days`: the days until no backup can restore data erased now
//! - `domicile.backups_rest`: not empty while backups are suspended
//!
//! The statements on the application's own tables are in [`super::queries`]. All other objects are
//! schema-qualified, because the search path is left unchanged for the application's triggers,
//! which may rely on it.

use domicile_shared::postgres::pinned;

/// Quotes a SQL identifier, so that it is taken literally and case-sensitively.
#[must_use]
pub fn quote_ident(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A trigger could have changed these settings for the session, which would turn off the journal or
/// the wait for its upload.
const RESET_BACKUP_SETTINGS_SQL: &str =
    "SET LOCAL domicile.sealed_for TO DEFAULT; SET LOCAL domicile.backups_rest TO DEFAULT";

/// Returns the SQL that starts an erasure transaction.
///
/// - `row_security = off` raises an error if a policy would hide rows. A `DELETE` that cannot see
///   them would otherwise succeed.
/// - `remote_apply` makes the commit wait until the synchronous standbys, if there are any, have
///   replayed it.
/// - `random_page_cost` is set for SSDs. With the default, a batch of 256 subjects would scan the
///   whole table despite an index.
#[must_use]
pub fn begin_erasure_sql(lock_timeout_ms: u128, statement_timeout_ms: u128) -> String {
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED READ WRITE; \
         SET LOCAL synchronous_commit = remote_apply; SET LOCAL row_security = off; \
         SET LOCAL lock_timeout = {lock_timeout_ms}; SET LOCAL statement_timeout = {statement_timeout_ms}; \
         SET LOCAL idle_in_transaction_session_timeout = {statement_timeout_ms}; \
         SET LOCAL log_parameter_max_length_on_error = 0; SET LOCAL random_page_cost = 1.1; \
         {RESET_BACKUP_SETTINGS_SQL}; {}",
        *pinned::TRANSACTION_SQL
    )
}

/// Serializes the erasures of targets with `referencedBy` rules. Two transactions that each erase
/// one of the last two data subjects of a shared row would otherwise both keep it. A row lock would
/// need the UPDATE privilege.
pub const LOCK_SHARED_ROWS_SQL: &str = "SELECT pg_catalog.pg_advisory_xact_lock(1685024105, 1)";

/// Returns the SQL that starts a read-only transaction for a probe or a coverage scan.
#[must_use]
pub fn begin_read_only_sql(lock_timeout_ms: u128, statement_timeout_ms: u128) -> String {
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY; SET LOCAL row_security = off; \
         SET LOCAL lock_timeout = {lock_timeout_ms}; SET LOCAL statement_timeout = {statement_timeout_ms}; \
         SET LOCAL idle_in_transaction_session_timeout = {statement_timeout_ms}; \
         SET LOCAL log_parameter_max_length_on_error = 0; SET LOCAL random_page_cost = 1.1; \
         {RESET_BACKUP_SETTINGS_SQL}; {}",
        *pinned::TRANSACTION_SQL
    )
}

/// Returns the SQL that starts an export transaction.
///
/// The transaction reads all tables from one snapshot. Parallel query is disabled, so that the
/// chunks of a row stay together. Regardless of the database's settings, times are formatted as ISO
/// 8601 in UTC, and floating-point numbers keep all digits.
#[must_use]
pub fn begin_export_sql(lock_timeout_ms: u128, statement_timeout_ms: u128) -> String {
    format!(
        "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL row_security = off; \
         SET LOCAL lock_timeout = {lock_timeout_ms}; SET LOCAL statement_timeout = {statement_timeout_ms}; \
         SET LOCAL idle_in_transaction_session_timeout = {statement_timeout_ms}; \
         SET LOCAL log_parameter_max_length_on_error = 0; \
         SET LOCAL max_parallel_workers_per_gather = 0; SET LOCAL TimeZone = 'UTC'; {}",
        *pinned::TRANSACTION_SQL
    )
}

/// Commits an erasure with `statement_timeout` disabled. If that timeout fired during the wait for
/// synchronous replication, the commit would return as if the standbys had confirmed it. The client
/// enforces the timeout instead.
pub const COMMIT_ERASURE_SQL: &str = "SET LOCAL statement_timeout = 0; COMMIT";

/// Like [`COMMIT_ERASURE_SQL`], but fails with a division by zero if backups have been enabled since
/// the transaction began. The first base backup could otherwise have the rows, and the journal no entry.
pub const COMMIT_WITHOUT_JOURNAL_SQL: &str = "SET LOCAL statement_timeout = 0; SET LOCAL domicile.sealed_for TO DEFAULT; \
     SELECT 1 OPERATOR(pg_catalog./) (pg_catalog.current_setting('domicile.sealed_for') OPERATOR(pg_catalog.=) '')::pg_catalog.int4; COMMIT";

/// The initial query of an erasure. Returns the transaction ID, the public key for journal entries
/// if the store has backups, and `session_replication_role`.
///
/// It also writes a WAL record, so that the commit waits for the standbys even if no row is
/// changed. The rows may have been erased by an earlier commit whose replication was never
/// confirmed.
const FORCE_WAL_WRITE_SQL: &str = "SELECT pg_catalog.pg_current_xact_id()::pg_catalog.text, \
     pg_catalog.current_setting('domicile.sealed_for', true), pg_catalog.current_setting('session_replication_role') \
     FROM pg_catalog.pg_logical_emit_message(true, 'domicile', '')";

/// Like [`FORCE_WAL_WRITE_SQL`], for a server without WAL functions. Creating and deleting a large
/// object writes WAL and needs no privilege.
const FORCE_CATALOG_WRITE_SQL: &str = "SELECT pg_catalog.pg_current_xact_id()::pg_catalog.text, \
     pg_catalog.current_setting('domicile.sealed_for', true), pg_catalog.current_setting('session_replication_role'), \
     CASE WHEN pg_catalog.current_setting('synchronous_standby_names') OPERATOR(pg_catalog.<>) '' \
     THEN pg_catalog.lo_unlink(pg_catalog.lo_create(0)) END";

/// Calls each WAL function that the connector uses. The caller must roll the transaction back.
pub const TRY_WAL_FUNCTIONS_SQL: &str = "BEGIN READ WRITE; SELECT pg_catalog.pg_current_wal_flush_lsn() \
     FROM pg_catalog.pg_logical_emit_message(true, 'domicile', '')";

/// Selects those of the given journal entries that are not yet archived to an `object` in the
/// backup bucket. Selects none if the store has no backups or they are suspended.
pub const UNARCHIVED_ENTRIES_SQL: &str = "SELECT e.id FROM domicile.erased AS e \
     WHERE e.id OPERATOR(pg_catalog.=) ANY ($1) AND e.object IS NULL \
     AND pg_catalog.current_setting('domicile.sealed_for', true) OPERATOR(pg_catalog.<>) '' \
     AND COALESCE(pg_catalog.current_setting('domicile.backups_rest', true), '') OPERATOR(pg_catalog.=) ''";

/// The initial query of a read-only transaction, which does nothing.
pub const NO_OP_SQL: &str = "SELECT ''::pg_catalog.text";

/// The initial query of an export. Returns whether the server is a standby.
pub const IS_STANDBY_SQL: &str = "SELECT pg_catalog.pg_is_in_recovery()::pg_catalog.text";

/// The statements that use WAL functions, or their substitutes.
pub struct WalStatements {
    /// The initial query of an erasure.
    pub force_write: &'static str,
    /// Selects whether a transaction has committed, the WAL flush LSN, the system identifier and
    /// the current time.
    pub commit_status: &'static str,
    /// Selects the server state for a probe: whether it is a standby, its WAL flush LSN, its system
    /// identifier, the current time, and whether it has synchronous standbys. For a store with
    /// backups, also selects the days after which no backup can restore data that is erased now,
    /// and whether backups are suspended. The last column is one more than the highest ID of any
    /// completed transaction.
    pub server_state: &'static str,
}

macro_rules! wal_statements {
    ($force_write:expr, $lsn:literal) => {
        WalStatements {
            force_write: $force_write,
            commit_status: concat!(
                "SELECT pg_catalog.pg_xact_status($1::pg_catalog.text::pg_catalog.xid8) = 'committed', ",
                $lsn,
                "::pg_catalog.text, s.system_identifier::pg_catalog.text, \
                 pg_catalog.clock_timestamp() FROM pg_catalog.pg_control_system() AS s"
            ),
            server_state: concat!(
                "SELECT pg_catalog.pg_is_in_recovery(), CASE WHEN pg_catalog.pg_is_in_recovery() THEN NULL ELSE ",
                $lsn,
                "::pg_catalog.text END, s.system_identifier::pg_catalog.text, pg_catalog.clock_timestamp(), \
                 pg_catalog.current_setting('synchronous_standby_names') OPERATOR(pg_catalog.<>) '', \
                 pg_catalog.current_setting('domicile.backups_gone_after_days', true), \
                 COALESCE(pg_catalog.current_setting('domicile.backups_rest', true), '') OPERATOR(pg_catalog.<>) '', \
                 pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::pg_catalog.text, \
                 pg_catalog.current_setting('domicile.rewrite_days', true), pg_catalog.current_setting('domicile.statement_logging', true), \
                 pg_catalog.current_setting('domicile.configuration', true) IS NOT NULL \
                 FROM pg_catalog.pg_control_system() AS s"
            ),
        }
    };
}

pub const WITH_WAL_FUNCTIONS: WalStatements =
    wal_statements!(FORCE_WAL_WRITE_SQL, "pg_catalog.pg_current_wal_flush_lsn()");
/// Selects NULL in place of each LSN.
pub const WITHOUT_WAL_FUNCTIONS: WalStatements = wal_statements!(FORCE_CATALOG_WRITE_SQL, "NULL");

/// Selects how many standbys are streaming, and how many have replayed up to an LSN. The store's
/// instance manager creates the function, because the underlying view hides some of its columns
/// from unprivileged roles.
pub const REPLAY_PROGRESS_SQL: &str =
    "SELECT standbys, replayed FROM domicile.replayed($1::pg_catalog.text::pg_catalog.pg_lsn)";
