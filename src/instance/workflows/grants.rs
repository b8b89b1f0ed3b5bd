//! Reconciles the SQL privileges of workers, and Domicile's own objects, in the application's
//! database. Workers are the pods that erase and export personal data for a `RightsWorkflow`.
//!
//! `privileges` computes the desired grants. Domicile's objects are the function with which workers
//! check the standbys' replay progress, and the erasure journal (the table `domicile.erased`, an
//! encrypted list of erasures that a restore re-applies). All changes are made in one transaction,
//! so a worker never has extra privileges or temporarily loses one that it keeps. No code that the
//! application has defined is called.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::{Client, Transaction};
use tracing::info;

use super::privileges::{
    CatalogTable, CatalogTables, Grant, describe_missing, desired_grants, exclude_trigger_grants,
    grant_changes_sql, needs_rls_bypass, split_name,
};
use super::related_tables::add_read_privileges;
use super::{DOMICILE_SCHEMA, DesiredAccess, tenants, workflow_problem};
use crate::postgres::session::redact_error;
use domicile_api::names::REPLICATION_ROLE;
use domicile_api::names::rights::{Role, role};
use domicile_api::privacy_data_store::RightsTrouble;

/// The function that reports how many standbys have replayed an LSN.
const REPLAYED_FUNCTION: &str = "domicile.replayed(pg_lsn)";
/// Creates the erasure journal. `sealed` is the encrypted entry. `object` is the number of the
/// bucket object that contains the row, or NULL until it is uploaded. The indexes serve the
/// archiver, which polls for those rows and for the highest number.
pub(crate) const CREATE_JOURNAL_SQL: &str = "CREATE TABLE IF NOT EXISTS domicile.erased (id uuid PRIMARY KEY, sealed bytea NOT NULL, \
     erased_at timestamptz NOT NULL DEFAULT now(), object bigint); \
     CREATE INDEX IF NOT EXISTS erased_new ON domicile.erased (erased_at) WHERE object IS NULL; \
     CREATE INDEX IF NOT EXISTS erased_object ON domicile.erased (object);";
/// The workers' privileges on the erasure journal.
const JOURNAL_PRIVILEGES: &str =
    "SELECT (id, object), INSERT (id, sealed) ON TABLE domicile.erased";

/// Reconciles the privileges of the workflow roles in `members` with `desired`. Returns the
/// problems found, such as missing tables.
///
/// After an error, nothing has been changed.
pub async fn reconcile(
    client: &mut Client,
    desired: &DesiredAccess,
    members: &BTreeSet<String>,
) -> anyhow::Result<Vec<RightsTrouble>> {
    let transaction = client.transaction().await.map_err(|e| redact_error(&e))?;
    let mut problems = Vec::new();
    let mut workers = BTreeMap::new();
    let mut rls_bypass_roles = BTreeSet::new();
    for workflow in desired.workflows.iter().filter(|w| !w.tables.is_empty()) {
        let listed = tenants::expand_patterns(&transaction, &workflow.tables).await?;
        let table_names: Vec<(String, String)> =
            listed.iter().map(|t| split_name(&t.table)).collect();
        let tables = read_tables(&transaction, &table_names).await?;
        let (mut grants, missing) = desired_grants(&listed, &tables);
        let referenced = listed.iter().filter(|t| t.referenced);
        let referenced = referenced.map(|t| split_name(&t.table)).collect();
        add_read_privileges(&transaction, &referenced, &mut grants).await?;
        if !missing.is_empty() {
            let message = describe_missing(&desired.database, &missing);
            problems.push(workflow_problem(&workflow.workflow, false, &message));
        }
        let worker = role(&workflow.workflow, Role::Worker);
        // Includes the unlisted tables that exports read.
        let granted = grants.iter().map(|r| (r.schema.clone(), r.table.clone()));
        let granted = Vec::from_iter(granted.collect::<BTreeSet<_>>());
        if needs_rls_bypass(&read_tables(&transaction, &granted).await?) {
            rls_bypass_roles.insert(worker.clone());
        }
        workers.insert(worker, grants);
    }
    let schema_ready = !workers.is_empty() && ensure_domicile_schema(&transaction).await?;
    if !schema_ready {
        let message = format!(
            "erasures in database {} cannot be verified, so no request can complete: Domicile needs the schema name {DOMICILE_SCHEMA}, but a \
             schema that it does not own has that name; rename it with ALTER SCHEMA {DOMICILE_SCHEMA} RENAME TO new_name",
            desired.database
        );
        let affected = desired.workflows.iter().filter(|w| !w.tables.is_empty());
        problems.extend(affected.map(|w| workflow_problem(&w.workflow, true, &message)));
    }
    let mut sql = rls_bypass_changes(&transaction, members, &rls_bypass_roles).await?;
    for member in members {
        let grants = workers.get(member);
        let current = read_grants(&transaction, member).await?;
        let usable_schemas = read_usable_schemas(&transaction, member).await?;
        let (current, usable_schemas) = match grants {
            Some(desired) => exclude_trigger_grants(current, usable_schemas, desired),
            None => (current, usable_schemas),
        };
        let no_grants = BTreeSet::new();
        for grant in current.difference(grants.unwrap_or(&no_grants)) {
            info!(
                role = %member,
                privilege = %grant.privilege,
                schema = %grant.schema,
                table = %grant.table,
                "revoking a privilege that the workflow does not need; if a trigger needs the privilege, declare the trigger function \
                 SECURITY DEFINER"
            );
        }
        let erases = schema_ready && grants.is_some();
        sql.push_str(&grant_changes_sql(
            member,
            &current,
            grants.unwrap_or(&no_grants),
            &usable_schemas,
            erases,
        ));
        let quoted_role = escape_identifier(member);
        match (has_journal_privileges(&transaction, member).await?, erases) {
            (true, false) => {
                sql.push_str(&format!(
                    "REVOKE ALL ON TABLE domicile.erased FROM {quoted_role};"
                ));
            }
            (false, true) => sql.push_str(&format!("GRANT {JOURNAL_PRIVILEGES} TO {quoted_role};")),
            _ => {}
        }
        match (has_execute_privilege(&transaction, member).await?, erases) {
            (true, false) => {
                sql.push_str(&format!(
                    "REVOKE ALL ON FUNCTION {REPLAYED_FUNCTION} FROM {quoted_role};"
                ));
            }
            (false, true) => {
                sql.push_str(&format!(
                    "GRANT EXECUTE ON FUNCTION {REPLAYED_FUNCTION} TO {quoted_role};"
                ));
            }
            _ => {}
        }
    }
    if schema_ready {
        sql.push_str(&owner_grants_sql(&transaction).await?);
    }
    if !sql.is_empty() {
        transaction
            .batch_execute(&sql)
            .await
            .map_err(|e| redact_error(&e))?;
    }
    transaction.commit().await.map_err(|e| redact_error(&e))?;
    Ok(problems)
}

/// Returns the statements that give BYPASSRLS to the roles in `bypassing` and revoke it from all
/// other `members`.
async fn rls_bypass_changes(
    transaction: &Transaction<'_>,
    members: &BTreeSet<String>,
    bypassing: &BTreeSet<String>,
) -> anyhow::Result<String> {
    let row = transaction
        .query_one(
            "SELECT coalesce(string_agg(format('ALTER ROLE %I %s;', rolname, \
               CASE WHEN rolbypassrls THEN 'NOBYPASSRLS' ELSE 'BYPASSRLS' END), ''), '') \
             FROM pg_roles WHERE rolname = ANY ($1::text[]) AND rolbypassrls <> (rolname = ANY ($2::text[]))",
            &[&Vec::from_iter(members), &Vec::from_iter(bypassing)],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    row.try_get(0).map_err(|e| redact_error(&e))
}

/// Reads the catalog entries of those `(schema, name)` pairs in `table_names` that exist.
async fn read_tables(
    transaction: &Transaction<'_>,
    table_names: &[(String, String)],
) -> anyhow::Result<CatalogTables> {
    let (schemas, names): (Vec<&str>, Vec<&str>) = table_names
        .iter()
        .map(|(schema, name)| (schema.as_str(), name.as_str()))
        .unzip();
    let rows = transaction
        .query(
            "SELECT w.schema, w.name, c.relkind::text, c.relrowsecurity, \
               ARRAY(SELECT a.attname::text FROM pg_attribute a \
                     WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped) \
             FROM unnest($1::text[], $2::text[]) AS w(schema, name) \
             JOIN pg_namespace n ON n.nspname = w.schema::name \
             JOIN pg_class c ON c.relnamespace = n.oid AND c.relname = w.name::name",
            &[&schemas, &names],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    rows.iter()
        .map(|row| {
            let columns: Vec<String> = row.try_get(4)?;
            let table = CatalogTable {
                kind: row.try_get(2)?,
                row_security: row.try_get(3)?,
                columns: columns.into_iter().collect(),
            };
            Ok(((row.try_get(0)?, row.try_get(1)?), table))
        })
        .collect::<Result<_, tokio_postgres::Error>>()
        .map_err(|e| redact_error(&e))
}

/// Reads a role's privileges on the application's tables and columns, regardless of the grantor.
async fn read_grants(
    transaction: &Transaction<'_>,
    member: &str,
) -> anyhow::Result<BTreeSet<Grant>> {
    let rows = transaction
        .query(
            "SELECT n.nspname::text, c.relname::text, x.privilege_type, NULL::text \
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, aclexplode(c.relacl) x \
             WHERE x.grantee = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name) AND c.relkind <> 'S' \
             AND n.nspname <> $2::text::name \
             UNION \
             SELECT n.nspname::text, c.relname::text, x.privilege_type, a.attname::text \
             FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid \
             JOIN pg_namespace n ON n.oid = c.relnamespace, aclexplode(a.attacl) x \
             WHERE x.grantee = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name) AND NOT a.attisdropped \
             AND n.nspname <> $2::text::name",
            &[&member, &DOMICILE_SCHEMA],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    rows.iter()
        .map(|row| {
            Ok(Grant {
                schema: row.try_get(0)?,
                table: row.try_get(1)?,
                privilege: row.try_get(2)?,
                column: row.try_get(3)?,
            })
        })
        .collect::<Result<_, tokio_postgres::Error>>()
        .map_err(|e| redact_error(&e))
}

/// Reads the schemas on which a role has been granted privileges.
async fn read_usable_schemas(
    transaction: &Transaction<'_>,
    member: &str,
) -> anyhow::Result<BTreeSet<String>> {
    let rows = transaction
        .query(
            "SELECT n.nspname::text FROM pg_namespace n, aclexplode(n.nspacl) x \
             WHERE x.grantee = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name)",
            &[&member],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    rows.iter()
        .map(|row| row.try_get(0))
        .collect::<Result<_, tokio_postgres::Error>>()
        .map_err(|e| redact_error(&e))
}

/// Returns the body of `domicile.replayed`. It counts only streaming standbys, because the position
/// of a disconnected one is unknown.
fn replayed_function_body() -> String {
    format!(
        " SELECT count(*)::integer, (count(*) FILTER (WHERE r.replay_lsn >= $1))::integer \
         FROM pg_catalog.pg_stat_replication r WHERE r.state = 'streaming' AND r.usename = '{REPLICATION_ROLE}' "
    )
}

/// Returns four booleans:
///
/// 1. The current user owns the schema (NULL if it does not exist).
/// 2. The function exists with the expected definition.
/// 3. The schema looks as if the application's role restored it from a dump of another store: it
///    contains only the function and the table, in their expected shape, and nothing depends on
///    them.
/// 4. The journal table exists.
const SCHEMA_STATE_SQL: &str = "SELECT (SELECT n.nspowner = (SELECT oid FROM pg_roles WHERE rolname = current_user) \
         FROM pg_namespace n WHERE n.nspname = $1::text::name), \
       EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
         WHERE n.nspname = $1::text::name AND p.proname = 'replayed' AND p.prosecdef AND p.prosrc = $2 \
           AND p.proowner = (SELECT oid FROM pg_roles WHERE rolname = current_user)), \
       EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace \
         WHERE n.nspname = $1::text::name AND p.proname = 'replayed' AND p.prosecdef \
           AND p.pronargs = 1 AND p.proargtypes[0] = 'pg_lsn'::regtype \
           AND pg_get_function_result(p.oid) = 'TABLE(standbys integer, replayed integer)' \
           AND NOT EXISTS (SELECT FROM pg_depend d \
             WHERE d.refclassid = 'pg_proc'::regclass AND d.refobjid = p.oid) \
           AND NOT EXISTS (SELECT FROM pg_depend d \
             WHERE d.refclassid = 'pg_namespace'::regclass AND d.refobjid = n.oid \
               AND (d.classid <> 'pg_proc'::regclass OR d.objid <> p.oid) \
               AND (d.classid <> 'pg_class'::regclass OR d.objid <> coalesce(to_regclass('domicile.erased'), 0::regclass))) \
           AND NOT EXISTS (SELECT FROM pg_depend d \
             WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = to_regclass('domicile.erased') AND d.deptype = 'n') \
           AND coalesce((SELECT string_agg(a.attname, ',' ORDER BY a.attnum) FROM pg_attribute a \
             WHERE a.attrelid = to_regclass('domicile.erased') AND a.attnum > 0), 'id,sealed,erased_at,object') \
             = 'id,sealed,erased_at,object'), \
       to_regclass('domicile.erased') IS NOT NULL";

/// Creates Domicile's schema, function and journal table. Returns whether the schema is usable. It
/// is unusable if another role owns it, because that role could replace the function. A schema that
/// was only restored from a dump is recreated instead.
///
/// `domicile.replayed(position)` returns how many standbys are streaming, and how many of them have
/// replayed up to `position`. Workers may not read `pg_stat_replication` directly, because it would
/// show who else is connected.
async fn ensure_domicile_schema(transaction: &Transaction<'_>) -> anyhow::Result<bool> {
    let row = transaction
        .query_one(
            SCHEMA_STATE_SQL,
            &[&DOMICILE_SCHEMA, &replayed_function_body()],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    let owns_schema: Option<bool> = row.try_get(0).map_err(|e| redact_error(&e))?;
    let function_current: bool = row.try_get(1).map_err(|e| redact_error(&e))?;
    let from_dump: bool = row.try_get(2).map_err(|e| redact_error(&e))?;
    let mut journal_exists: bool = row.try_get(3).map_err(|e| redact_error(&e))?;
    if owns_schema == Some(false) {
        if !from_dump {
            return Ok(false);
        }
        info!(
            schema = DOMICILE_SCHEMA,
            "recreating a Domicile schema that was restored from a dump"
        );
        // No CASCADE: if an object has been added in the meantime, the statement fails and nothing
        // is lost.
        let schema = escape_identifier(DOMICILE_SCHEMA);
        transaction
            .batch_execute(&format!(
                "DROP TABLE IF EXISTS domicile.erased; DROP FUNCTION {REPLAYED_FUNCTION}; DROP SCHEMA {schema};"
            ))
            .await
            .map_err(|e| redact_error(&e))?;
        journal_exists = false;
    }
    if !function_current {
        let schema = escape_identifier(DOMICILE_SCHEMA);
        let sql = format!(
            "CREATE SCHEMA IF NOT EXISTS {schema}; REVOKE ALL ON SCHEMA {schema} FROM PUBLIC; \
             DROP FUNCTION IF EXISTS {schema}.replayed(pg_lsn); \
             CREATE FUNCTION {schema}.replayed(\"position\" pg_lsn) RETURNS TABLE(standbys integer, replayed integer) \
             LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS {}; \
             REVOKE ALL ON FUNCTION {REPLAYED_FUNCTION} FROM PUBLIC;",
            escape_literal(&replayed_function_body())
        );
        transaction
            .batch_execute(&sql)
            .await
            .map_err(|e| redact_error(&e))?;
    }
    if !journal_exists {
        let result = transaction.batch_execute(CREATE_JOURNAL_SQL).await;
        result.map_err(|e| redact_error(&e))?;
    }
    Ok(true)
}

/// Returns the statements that grant the database owner access to the journal, if it lacks that.
///
/// The owner needs `SELECT` because `pg_dump` would fail otherwise, and `INSERT` because a workflow
/// can also be configured to connect as the owner. The rows are encrypted, so they do not reveal
/// the data subjects.
async fn owner_grants_sql(transaction: &Transaction<'_>) -> anyhow::Result<String> {
    let owner_without_access = transaction
        .query_opt(
            "SELECT r.rolname::text FROM pg_database d JOIN pg_roles r ON r.oid = d.datdba \
             WHERE d.datname = current_database() AND NOT (has_schema_privilege(r.oid, $1::text, 'USAGE') \
               AND has_table_privilege(r.oid, 'domicile.erased', 'SELECT') \
               AND has_column_privilege(r.oid, 'domicile.erased', 'sealed', 'INSERT'))",
            &[&DOMICILE_SCHEMA],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    let Some(row) = owner_without_access else {
        return Ok(String::new());
    };
    let owner: String = row.try_get(0).map_err(|e| redact_error(&e))?;
    let owner = escape_identifier(&owner);
    Ok(format!(
        "GRANT USAGE ON SCHEMA {} TO {owner}; GRANT SELECT, INSERT (id, sealed) ON TABLE domicile.erased TO {owner};",
        escape_identifier(DOMICILE_SCHEMA)
    ))
}

/// Returns whether a role has the workers' privileges on the journal. Returns false if the table
/// does not exist.
async fn has_journal_privileges(
    transaction: &Transaction<'_>,
    member: &str,
) -> anyhow::Result<bool> {
    let row = transaction
        .query_one(
            "SELECT count(*) >= 4 FROM pg_attribute a, aclexplode(a.attacl) x \
             WHERE a.attrelid = to_regclass('domicile.erased') \
               AND x.grantee = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name)",
            &[&member],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    row.try_get(0).map_err(|e| redact_error(&e))
}

/// Returns whether a role has been granted `EXECUTE` on `domicile.replayed`.
async fn has_execute_privilege(
    transaction: &Transaction<'_>,
    member: &str,
) -> anyhow::Result<bool> {
    let row = transaction
        .query_one(
            "SELECT EXISTS (SELECT FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace, aclexplode(p.proacl) x \
               WHERE n.nspname = $2::text::name AND p.proname = 'replayed' \
                 AND x.grantee = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name))",
            &[&member, &DOMICILE_SCHEMA],
        )
        .await
        .map_err(|e| redact_error(&e))?;
    row.try_get(0).map_err(|e| redact_error(&e))
}
