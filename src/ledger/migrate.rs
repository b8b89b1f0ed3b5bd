//! Creates and migrates the schema of the ledger, and lets clients check that they can use the
//! installed schema.
//!
//! Migrations run forward only, in one process at a time and in one transaction: first the pending
//! table migrations, then the current function definitions. Clients wait at the `gate` meanwhile.
//! Slow work follows while they run again (`deferred`). A schema that is newer than
//! this release is never changed.
//!
//! The ledgers of all releases can be migrated. Only the clients of the previous release keep
//! working during and after a migration. See docs/dev/ledger.md.

mod deferred;
mod gate;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio::time::{Instant, sleep};
use tokio_postgres::types::{FromSqlOwned, ToSql};
use tokio_postgres::{Client, GenericClient, Transaction};

use super::error::{LedgerError, RESPONSE_TIMED_OUT};
use super::functions;
use super::json::decode_error;
use domicile_api::names::rights::{Role, owner, role};

/// A schema version, its label in `ledger.schema_version`, and its changes to tables and data, which
/// are empty if only functions changed. Clients wait while they run. They may call only the functions
/// in [`functions::TABLE_FUNCTIONS_SQL`], because the others are installed after the last migration.
type Migration = (i32, &'static str, &'static str);

#[rustfmt::skip]
const MIGRATIONS: &[Migration] = &[
    (1, "requests", include_str!("migrations/0001_requests.sql")),
    (2, "gateway", ""),
    (3, "worker", ""),
    (4, "observer", ""),
    (5, "vacuum", include_str!("migrations/0005_vacuum.sql")),
    (6, "reasons", include_str!("migrations/0006_reasons.sql")),
    (7, "endings", include_str!("migrations/0007_endings.sql")),
    (8, "demand", include_str!("migrations/0008_demand.sql")),
    (9, "kinds", include_str!("migrations/0009_kinds.sql")),
    (10, "targets", ""),
    (11, "archives", ""),
    (12, "omissions", include_str!("migrations/0012_omissions.sql")),
    (13, "desk", include_str!("migrations/0013_desk.sql")),
    (14, "room", ""),
    (15, "record", include_str!("migrations/0015_record.sql")),
    (16, "filed-at-desk", ""),
    (17, "second-person", ""),
    (18, "figures", include_str!("migrations/0018_figures.sql")),
    (19, "chain", include_str!("migrations/0019_chain.sql")),
    (20, "bounds", include_str!("migrations/0020_bounds.sql")),
    (21, "mentions", include_str!("migrations/0021_mentions.sql")),
    (22, "looks", ""),
    (23, "deferred findings", include_str!("migrations/0023_deferred_findings.sql")),
    (24, "staff", ""),
    (25, "responses", include_str!("migrations/0025_responses.sql")),
    (26, "legacy omission texts", ""),
    (27, "deadline index", ""),
    (28, "clusters", include_str!("migrations/0028_clusters.sql")),
    (29, "operations", include_str!("migrations/0029_operations.sql")),
    (30, "resolution", include_str!("migrations/0030_resolution.sql")),
    (31, "legal_holds", include_str!("migrations/0031_legal_holds.sql")),
    (32, "suppression", include_str!("migrations/0032_suppression.sql")),
    (33, "staff_work", include_str!("migrations/0033_staff_work.sql")),
    (34, "outbox", include_str!("migrations/0034_outbox.sql")),
    (35, "appeals", include_str!("migrations/0035_appeals.sql")),
    (36, "partial_erasures", include_str!("migrations/0036_partial_erasures.sql")),
    (37, "earlier_partial_erasures", ""),
    (38, "refused_opt_ins", ""),
    (39, "subject_identity", include_str!("migrations/0039_subject_identity.sql")),
    (40, "hold_lookups", include_str!("migrations/0040_hold_lookups.sql")),
    (41, "unresolved_holds", include_str!("migrations/0041_unresolved_holds.sql")),
    (42, "load_of_ledger_login", ""),
    (43, "standard_names", include_str!("migrations/0043_standard_names.sql")),
    (44, "outcomes", include_str!("migrations/0044_outcomes.sql")),
    (45, "cases", include_str!("migrations/0045_cases.sql")),
    (46, "outcome_filter", ""),
    (47, "plain_erasures", ""),
    (48, "load_of_cleanup", ""),
    (49, "data_map", include_str!("migrations/0049_data_map.sql")),
    (50, "content_scans", include_str!("migrations/0050_content_scans.sql")),
    (51, "reissued_ids", ""),
    (52, "complete_retirement", ""),
    (53, "list_filters", ""),
    (54, "portal", include_str!("migrations/0054_portal.sql")),
    (55, "release_links", include_str!("migrations/0055_release_links.sql")),
    (56, "erasures_in_progress", ""),
    (57, "safe_defaults", ""),
    (58, "no_deferred_findings", include_str!("migrations/0058_no_deferred_findings.sql")),
    (59, "subject_order", include_str!("migrations/0059_subject_order.sql")),
    (60, "waived_identifiers", include_str!("migrations/0060_waived_identifiers.sql")),
    (61, "lookup_addresses", include_str!("migrations/0061_lookup_addresses.sql")),
    (62, "residue_checks", include_str!("migrations/0062_residue_checks.sql")),
    (63, "identifier_changes", include_str!("migrations/0063_identifier_changes.sql")),
    (64, "unresolved_access", include_str!("migrations/0064_unresolved_access.sql")),
    (65, "submitters", include_str!("migrations/0065_submitters.sql")),
    (66, "rule_sets", include_str!("migrations/0066_rule_sets.sql")),
    (67, "target_servers", ""),
];

/// The schema version that this release installs. The release cannot use an older schema.
pub const SCHEMA_VERSION: i32 = MIGRATIONS[MIGRATIONS.len() - 1].0;
/// The oldest [`SCHEMA_VERSION`] with which a client can still use this schema: that of the previous
/// release.
const COMPATIBLE_SINCE: i32 = 56;

/// The advisory lock that serializes migrations. The value is arbitrary, but must be the same in
/// all releases.
const MIGRATION_LOCK_ID: i64 = 0x0064_6f6d_6963_696c;

/// How long a migration waits for other sessions. Exceeds the clients' `statement_timeout`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(35);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const LOCK_TIMEOUT: &str = "5s";

/// The settings of the session while it migrates.
const SESSION_SETTINGS: [(&str, &str); 9] = [
    ("search_path", "pg_catalog"),
    // A backfill must see the rows that were committed while the migration waited for its locks.
    ("default_transaction_isolation", "read committed"),
    ("lock_timeout", LOCK_TIMEOUT),
    ("statement_timeout", "60s"),
    // The deadlock check is also what cancels an autovacuum that holds a table.
    ("deadlock_timeout", "100ms"),
    // Functions can then reference each other in any order.
    ("check_function_bodies", "off"),
    // These three shorten the time for which clients wait.
    ("jit", "off"),
    ("work_mem", "16MB"),
    ("max_parallel_maintenance_workers", "0"),
];

/// Creates the tables that track migrations, and revokes PostgreSQL's default `EXECUTE` grant to
/// `PUBLIC` before any function is created.
const BOOTSTRAP_SQL: &str = "\
    ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON FUNCTIONS FROM PUBLIC; \
    CREATE SCHEMA IF NOT EXISTS ledger; \
    CREATE TABLE IF NOT EXISTS ledger.schema_version ( \
        version integer PRIMARY KEY, name text NOT NULL, compatible_since integer NOT NULL, \
        applied_at timestamptz NOT NULL DEFAULT now(), CHECK (compatible_since <= version)); \
    CREATE TABLE IF NOT EXISTS ledger.unfinished_migration (version integer PRIMARY KEY)";

/// The result of [`migrate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationOutcome {
    /// The schema already had this release's version.
    UpToDate,
    /// The schema was migrated from this version. 0 means that it was created.
    UpgradedFrom(i32),
    /// The schema has this newer version, and is compatible with this release.
    Newer(i32),
}

/// Migrates a workflow's ledger to this release's schema version.
///
/// `client` must be a superuser connection to the database that [`roles`](super::roles) created.
/// All objects will belong to the ledger's owner role. Fails if a statement fails, if another session
/// keeps a table locked, or if the schema is too new for this release. Clients can use the ledger
/// after a failure, and the next call continues the migration.
pub async fn migrate(client: &mut Client, workflow: &str) -> anyhow::Result<MigrationOutcome> {
    // Check without the lock first, so that the common case is cheap.
    match outcome_without_migration(read_version(client).await?, SCHEMA_VERSION)? {
        Some(MigrationOutcome::UpToDate) if is_unfinished(client).await? => {}
        Some(outcome) => return Ok(outcome),
        None => {}
    }
    lock_migrations(client).await?;
    let outcome = migrate_exclusively(client, workflow).await;
    let resets = SESSION_SETTINGS.map(|(name, _)| format!("RESET {name};"));
    let release = format!(
        "RESET ROLE; {} SELECT pg_catalog.pg_advisory_unlock({MIGRATION_LOCK_ID})",
        resets.concat()
    );
    let released = execute(client, &release).await;
    outcome.and_then(|outcome| released.map(|()| outcome))
}

/// Returns whether a migration was interrupted after it had committed the current schema.
async fn is_unfinished(client: &Client) -> anyhow::Result<bool> {
    let sql = format!(
        "SELECT EXISTS (SELECT FROM ledger.unfinished_migration) OR ({}) IS NOT NULL",
        gate::REMOVE_SQL
    );
    query_value(client, &sql, &[]).await
}

/// Polls for the lock, because a waiting statement would deadlock with `CREATE INDEX CONCURRENTLY`
/// in the session that has it.
async fn lock_migrations(client: &Client) -> anyhow::Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let sql = "SELECT pg_catalog.pg_try_advisory_lock($1)";
    while !query_value::<bool>(client, sql, &[&MIGRATION_LOCK_ID]).await? {
        ensure!(
            Instant::now() < deadline,
            "timed out after {WAIT_TIMEOUT:?} waiting for another session to finish migrating the ledger"
        );
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn migrate_exclusively(
    client: &mut Client,
    workflow: &str,
) -> anyhow::Result<MigrationOutcome> {
    let settings =
        SESSION_SETTINGS.map(|(name, value)| format!("SET {name} = {};", escape_literal(value)));
    let owner = escape_identifier(&owner(workflow));
    execute(client, &format!("{} SET ROLE {owner}", settings.concat()))
        .await
        .context("failed to start the schema migration")?;
    // Another process may have migrated the schema before the lock was acquired.
    let installed = read_version(client).await?;
    let outcome = match outcome_without_migration(installed, SCHEMA_VERSION)? {
        Some(newer @ MigrationOutcome::Newer(_)) => return Ok(newer),
        Some(outcome) => outcome,
        None => {
            let from_version = installed.map_or(0, |(version, _)| version);
            change_schema(client, workflow, from_version).await?;
            MigrationOutcome::UpgradedFrom(from_version)
        }
    };
    deferred::finish(client).await?;
    gate::remove(client, workflow).await?;
    Ok(outcome)
}

/// Applies the pending migrations and replaces the functions, in one transaction.
async fn change_schema(
    client: &mut Client,
    workflow: &str,
    from_version: i32,
) -> anyhow::Result<()> {
    let has_clients = from_version > 0;
    if has_clients {
        gate::remove(client, workflow).await?;
        gate::install(client, workflow).await?;
    }
    let mut transaction = client.transaction().await.map_err(|e| redact_error(&e))?;
    if has_clients {
        gate::close(&mut transaction).await?;
    }
    execute(&transaction, BOOTSTRAP_SQL)
        .await
        .context("failed to create the schema version table")?;
    execute(&transaction, functions::TABLE_FUNCTIONS_SQL)
        .await
        .context("failed to create the SQL functions that the ledger's table definitions use")?;
    for migration @ (version, name, _) in MIGRATIONS.iter().filter(|m| m.0 > from_version) {
        apply(&transaction, migration)
            .await
            .with_context(|| format!("failed to apply migration {version} ({name})"))?;
    }
    functions::replace_all(&transaction)
        .await
        .map_err(|e| redact_error(&e))
        .context("failed to update the ledger's functions")?;
    execute(&transaction, &grants_sql(workflow))
        .await
        .context("failed to grant privileges to the ledger's roles")?;
    transaction.commit().await.map_err(|e| redact_error(&e))
}

async fn apply(
    transaction: &Transaction<'_>,
    (version, name, sql): &Migration,
) -> anyhow::Result<()> {
    execute(transaction, sql).await?;
    transaction
        .execute(
            "WITH unfinished AS (INSERT INTO ledger.unfinished_migration VALUES ($1) ON CONFLICT DO NOTHING) \
             INSERT INTO ledger.schema_version (version, name, compatible_since) VALUES ($1, $2, $3)",
            &[version, name, &COMPATIBLE_SINCE.min(*version)],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    Ok(())
}

async fn execute(client: &impl GenericClient, sql: &str) -> anyhow::Result<()> {
    client
        .batch_execute(sql)
        .await
        .map_err(|e| redact_error(&e))
}

/// Runs a query that returns one value.
async fn query_value<T: FromSqlOwned>(
    client: &impl GenericClient,
    sql: &str,
    params: &[&(dyn ToSql + Sync)],
) -> anyhow::Result<T> {
    let row = client.query_one(sql, params).await;
    row.and_then(|row| row.try_get(0))
        .map_err(|e| redact_error(&e))
}

/// Returns idempotent SQL that grants each client role the functions of its own schema and of
/// `shared`. The gateway (the HTTPS API) also gets the functions of the observer (the operator's
/// role), because it serves request counts. The gateway and the desk share the schema `staff`.
#[must_use]
pub fn grants_sql(workflow: &str) -> String {
    let mut sql = "REVOKE ALL ON SCHEMA ledger FROM PUBLIC;".to_owned();
    for (schemas, grantee) in [
        (
            &["gateway", "observer", "staff", "shared"][..],
            Role::Gateway,
        ),
        (&["worker", "shared"], Role::Worker),
        (&["observer", "shared"], Role::Observer),
        (&["desk", "staff", "shared"], Role::Desk),
    ] {
        let grantee = escape_identifier(&role(workflow, grantee));
        for schema in schemas {
            sql.push_str(&format!(
                "GRANT USAGE ON SCHEMA {schema} TO {grantee}; GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA {schema} TO {grantee};"
            ));
        }
    }
    sql
}

/// Returns the schema's `version` and `compatible_since`, or `None` if the schema does not exist.
async fn read_version(client: &impl GenericClient) -> anyhow::Result<Option<(i32, i32)>> {
    let exists = "SELECT pg_catalog.to_regclass('ledger.schema_version') IS NOT NULL";
    if !query_value::<bool>(client, exists, &[]).await? {
        return Ok(None);
    }
    let row = client
        .query_opt(
            "SELECT version, compatible_since FROM ledger.schema_version ORDER BY version DESC LIMIT 1",
            &[],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    Ok(match row {
        Some(row) => Some((
            row.try_get(0).map_err(|e| redact_error(&e))?,
            row.try_get(1).map_err(|e| redact_error(&e))?,
        )),
        None => None,
    })
}

/// Returns `None` if the schema must be migrated, and otherwise the outcome to report. Fails if the
/// schema is too new.
///
/// `installed` is the schema's `(version, compatible_since)`, or `None` if there is no schema.
/// `supported` is this release's schema version.
fn outcome_without_migration(
    installed: Option<(i32, i32)>,
    supported: i32,
) -> anyhow::Result<Option<MigrationOutcome>> {
    match installed {
        Some((version, _)) if version == supported => Ok(Some(MigrationOutcome::UpToDate)),
        Some((version, compatible_since)) if version > supported => {
            if compatible_since > supported {
                bail!(
                    "this release of Domicile is too old for ledger schema version {version}. Upgrade Domicile to a release that \
                     supports schema version {compatible_since} or later; this release supports only version {supported}"
                );
            }
            Ok(Some(MigrationOutcome::Newer(version)))
        }
        _ => Ok(None),
    }
}

/// Checks that this release can use the schema. Runs on every new pooled connection.
pub(super) async fn check_compatibility(client: &Client) -> Result<(), LedgerError> {
    // Unlike `query_one`, this takes only one round trip.
    let query = client.query_typed(
        "SELECT version, compatible_since FROM shared.version()",
        &[],
    );
    let rows = tokio::time::timeout(Duration::from_secs(3), query)
        .await
        .map_err(|_| LedgerError::Unavailable(RESPONSE_TIMED_OUT))??;
    let row = rows.first().ok_or_else(decode_error)?;
    let (version, compatible_since): (Option<i32>, Option<i32>) =
        (row.try_get(0)?, row.try_get(1)?);
    match (version, compatible_since) {
        (Some(version), _) if version < SCHEMA_VERSION => Err(LedgerError::Unavailable(
            "its schema is older than this release of Domicile requires; the schema is migrated when the primary's instance manager is \
             upgraded",
        )),
        (Some(_), Some(compatible_since)) if compatible_since > SCHEMA_VERSION => {
            Err(LedgerError::Unavailable(
                "its schema is newer than this release supports; upgrade Domicile",
            ))
        }
        (Some(_), Some(_)) => Ok(()),
        _ => Err(LedgerError::Unavailable(
            "its schema has not been created yet",
        )),
    }
}

/// Converts an error and drops PostgreSQL's message, which can quote data.
pub(super) fn redact_error(error: &tokio_postgres::Error) -> anyhow::Error {
    anyhow::Error::msg(domicile_shared::postgres::redact_error(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migration_versions_are_consecutive() {
        assert!(MIGRATIONS.iter().map(|m| m.0).eq(1..=SCHEMA_VERSION));
    }

    #[test]
    fn migrations_do_not_define_functions() {
        for (_, name, sql) in MIGRATIONS {
            for statement in ["CREATE FUNCTION", "REPLACE FUNCTION", "DROP FUNCTION"] {
                assert!(!sql.contains(statement), "{name}: {statement}");
            }
        }
    }

    #[test]
    fn rejects_incompatible_newer_schema() {
        assert_eq!(outcome_without_migration(None, 4).unwrap(), None);
        assert_eq!(outcome_without_migration(Some((3, 3)), 4).unwrap(), None);
        assert_eq!(
            outcome_without_migration(Some((4, 4)), 4).unwrap(),
            Some(MigrationOutcome::UpToDate)
        );
        assert_eq!(
            outcome_without_migration(Some((6, 4)), 4).unwrap(),
            Some(MigrationOutcome::Newer(6))
        );
        let e = outcome_without_migration(Some((6, 5)), 4)
            .unwrap_err()
            .to_string();
        assert!(
            e.contains("schema version 5 or later") && e.contains("supports only version 4"),
            "{e}"
        );
    }
}
