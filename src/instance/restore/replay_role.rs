//! Grants the role with which a restore re-applies erasures and runs the user's checks.
//!
//! The application's triggers run as this role. It gets a worker's privileges for the stored rules.
//! A trigger in an old backup may need more, so it also gets those of the tables' owner. Several
//! owners would gain each other's, so their triggers can only add rows.

use anyhow::{Context as _, bail};
use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;

use super::SQL_TIMEOUT;
use super::recovery::RecoveredPostgres;
use super::schema::split_name;
use crate::postgres::logins::{OWNER_JOIN_SQL, drop_replay_role};
use crate::postgres::session::{execute, redact_error};
use crate::workflows::grants::grant_like_worker;
use domicile_api::names::POSTGRES_PORT;
use domicile_api::names::rights::GROUP_ROLE;
use domicile_api::privacy_data_store::TableAccess;
use domicile_api::rights_targets::TableErasure;
use domicile_shared::postgres::PgConnector;
use domicile_shared::postgres::local::REPLAY_ROLE;

const USER_SCHEMA_SQL: &str = domicile_api::is_user_schema_sql!();
/// Builds the statements that give the role `$1` what users have granted to the members of `$2` for
/// their triggers.
const TRIGGER_GRANTS_SQL: &str = "SELECT coalesce(string_agg(DISTINCT format('GRANT USAGE ON SCHEMA %s TO %I; GRANT %s ON %s TO %2$I;', \
      c.relnamespace::regnamespace, $1::text, x.privilege_type, c.oid::regclass), ''), '') \
    FROM pg_class c, aclexplode(c.relacl) x JOIN pg_auth_members m ON m.member = x.grantee \
    WHERE m.roleid = to_regrole($2) AND (x.privilege_type = 'INSERT' OR c.relkind = 'S') \
      AND c.relnamespace IS DISTINCT FROM to_regnamespace('domicile')";

/// Lifts the limits with which the database's owner could lock out the replay. Returns the previous
/// connection limit.
pub async fn admit(server: &RecoveredPostgres, database: &str) -> anyhow::Result<i32> {
    let connection = server.connect("postgres").await?;
    let sql = "SELECT datconnlimit FROM pg_database WHERE datname = $1::text::name";
    let row = connection.client.query_opt(sql, &[&database]).await;
    let row = row.map_err(|e| redact_error(&e))?;
    let row = row.with_context(|| format!("database {database} does not exist in the backup"))?;
    let database = escape_identifier(database);
    let sql = format!("ALTER DATABASE {database} ALLOW_CONNECTIONS true CONNECTION LIMIT -1");
    execute(&connection.client, &sql).await?;
    Ok(row.try_get(0)?)
}

/// Drops the role, and restores the `connection_limit` that [`admit`] returned.
pub async fn remove(
    server: &RecoveredPostgres,
    database: &str,
    connection_limit: i32,
) -> anyhow::Result<()> {
    let connection = server.connect(database).await?;
    drop_replay_role(&connection.client).await?;
    let database = escape_identifier(database);
    let sql = format!("ALTER DATABASE {database} CONNECTION LIMIT {connection_limit}");
    execute(&connection.client, &sql).await
}

/// Grants the privileges for re-applying the rules on `tables`.
pub async fn grant_for_rules(client: &mut Client, tables: &[TableAccess]) -> anyhow::Result<()> {
    let transaction = client.transaction().await.map_err(|e| redact_error(&e))?;
    grant_like_worker(&transaction, REPLAY_ROLE, tables).await?;
    let row = transaction
        .query_one(TRIGGER_GRANTS_SQL, &[&REPLAY_ROLE, &GROUP_ROLE])
        .await;
    execute(&transaction, row.map_err(|e| redact_error(&e))?.try_get(0)?).await?;
    let owners_sql = format!(
        "WITH RECURSIVE reached(oid) AS (SELECT c.oid FROM unnest($1::text[], $2::text[]) AS w(schema, name) \
           JOIN pg_namespace n ON n.nspname = w.schema::name JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = w.name::name \
           UNION SELECT next.oid FROM reached, LATERAL (SELECT inhrelid AS oid FROM pg_inherits WHERE inhparent = reached.oid \
             UNION ALL SELECT conrelid FROM pg_constraint WHERE confrelid = reached.oid AND confdeltype IN ('c', 'n', 'd')) next), \
         owner AS (SELECT r.rolname, r.rolsuper, c.relowner, \
             EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal) AS has_trigger \
           FROM reached JOIN pg_class c USING (oid) {OWNER_JOIN_SQL}) \
         SELECT concat((SELECT format('GRANT %I TO %I;', min(rolname::text), $3::text) FROM owner WHERE NOT rolsuper \
             HAVING count(DISTINCT rolname) = 1), \
           (SELECT string_agg(format('GRANT USAGE ON SCHEMA %I TO %I; GRANT %s ON %s TO %2$I;', n.nspname, $3::text, \
               CASE c.relkind WHEN 'S' THEN 'USAGE' ELSE 'INSERT' END, c.oid::regclass), '') \
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace AND {USER_SCHEMA_SQL} \
             WHERE c.relkind IN ('r', 'p', 'S') AND c.relowner IN (SELECT relowner FROM owner WHERE has_trigger \
               AND (rolsuper OR (SELECT count(DISTINCT rolname) > 1 FROM owner WHERE NOT rolsuper)))))"
    );
    let (schemas, names): (Vec<String>, Vec<String>) =
        tables.iter().map(|t| split_name(&t.table)).unzip();
    let row = transaction
        .query_one(&owners_sql, &[&schemas, &names, &REPLAY_ROLE])
        .await;
    execute(&transaction, row.map_err(|e| redact_error(&e))?.try_get(0)?).await?;
    transaction.commit().await.map_err(|e| redact_error(&e))
}

/// Grants the privileges for searching a table that may have been renamed. The connector checks
/// those of the whole `rule`.
pub async fn grant_for_search(client: &mut Client, rule: &TableErasure) -> anyhow::Result<()> {
    let transaction = client.transaction().await.map_err(|e| redact_error(&e))?;
    grant_like_worker(&transaction, REPLAY_ROLE, &[rule.into()]).await?;
    transaction.commit().await.map_err(|e| redact_error(&e))
}

/// Runs the user's restore checks. Fails unless each query returns a single row with the value
/// true. They may read any table, but only in a read-only transaction.
pub async fn run_checks(
    server: &RecoveredPostgres,
    database: &str,
    checks: &[String],
) -> anyhow::Result<()> {
    if checks.is_empty() {
        return Ok(());
    }
    // Not `pg_read_all_data`, which would show the password hashes to the application's views.
    let grants_sql = format!(
        "SELECT format('ALTER ROLE %I BYPASSRLS;', $1::text) || coalesce(string_agg(format( \
           'GRANT USAGE ON SCHEMA %I TO %I; GRANT SELECT ON ALL TABLES IN SCHEMA %1$I TO %2$I; \
            GRANT SELECT ON ALL SEQUENCES IN SCHEMA %1$I TO %2$I;', n.nspname, $1::text), ''), '') \
         FROM pg_namespace n WHERE {USER_SCHEMA_SQL} OR n.nspname = 'domicile'"
    );
    let superuser = server.connect(database).await?;
    let row = superuser
        .client
        .query_one(&grants_sql, &[&REPLAY_ROLE])
        .await;
    execute(
        &superuser.client,
        row.map_err(|e| redact_error(&e))?.try_get(0)?,
    )
    .await?;
    let address = PgConnector::from_socket(
        &server.run_dir,
        POSTGRES_PORT,
        database,
        REPLAY_ROLE,
        "domicile",
    );
    for check in checks {
        // Use a new connection for each check, so that one check cannot affect the next.
        let session = address.connect_primary(SQL_TIMEOUT).await?;
        session
            .client
            .batch_execute("BEGIN READ ONLY")
            .await
            .map_err(|e| redact_error(&e))
            .context("failed to begin the transaction for a restore check")?;
        let rows = session
            .client
            .query(check.as_str(), &[])
            .await
            .map_err(|e| redact_error(&e))
            .with_context(|| format!("failed to run restore check `{check}`"))?;
        let value = rows.first().and_then(|row| row.try_get::<_, bool>(0).ok());
        if rows.len() != 1 || value != Some(true) {
            bail!("restore check `{check}` did not return a single row with the value true");
        }
    }
    Ok(())
}
