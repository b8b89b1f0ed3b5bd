//! Reconciles the SQL privileges of workers in the application's database. Workers are the pods that
//! erase and export personal data for a `RightsWorkflow`.
//!
//! `privileges` computes the desired grants, and `journal_schema` maintains Domicile's own objects.
//! All changes are made in one transaction, so a worker never has extra privileges or temporarily
//! loses one that it keeps. No code that the application has defined is called.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::{Client, Transaction};
use tracing::info;

use super::privileges::{
    CatalogTable, CatalogTables, Grant, describe_missing, desired_grants, exclude_trigger_grants,
    grant_changes_sql, needs_rls_bypass, split_name,
};
use super::related_tables::add_read_privileges;
use super::{DesiredAccess, tenants, workflow_problem};
use crate::journal_schema::access::JournalUsers;
use crate::journal_schema::{self, SchemaState};
use crate::postgres::session::{execute, redact_error};
use domicile_api::names::rights::{Role, role};
use domicile_api::privacy_data_store::{RightsTrouble, TableAccess};
use domicile_api::schema_pattern::is_system_schema;

/// What a reconciliation could not resolve.
#[derive(Debug, Default)]
pub struct GrantReport {
    /// What keeps workflows from erasing, such as missing tables.
    pub problems: Vec<RightsTrouble>,
    /// What weakens the protection of the erasure journal.
    pub security_findings: Vec<String>,
}

/// The privileges that a list of rules needs.
struct NeededPrivileges {
    grants: BTreeSet<Grant>,
    bypasses_rls: bool,
    /// A message for each request that cannot be met.
    missing: Vec<String>,
}

async fn needed_privileges(
    transaction: &Transaction<'_>,
    requested: &[TableAccess],
) -> anyhow::Result<NeededPrivileges> {
    let listed = tenants::expand_patterns(transaction, requested).await?;
    let table_names = Vec::from_iter(listed.iter().map(|t| split_name(&t.table)));
    let tables = read_tables(transaction, &table_names).await?;
    let (mut grants, missing) = desired_grants(&listed, &tables);
    let referenced = listed.iter().filter(|t| t.referenced);
    let referenced = referenced.map(|t| split_name(&t.table)).collect();
    add_read_privileges(transaction, &referenced, &mut grants).await?;
    // Includes the unlisted tables that exports read.
    let granted = grants.iter().map(|r| (r.schema.clone(), r.table.clone()));
    let granted = Vec::from_iter(granted.collect::<BTreeSet<_>>());
    Ok(NeededPrivileges {
        bypasses_rls: needs_rls_bypass(&read_tables(transaction, &granted).await?),
        grants,
        missing,
    })
}

/// Returns the privileges of a content scan. `pg_read_all_data` would include the password hashes in the
/// system catalog.
async fn select_on_all_tables(transaction: &Transaction<'_>) -> anyhow::Result<BTreeSet<Grant>> {
    let sql = "SELECT n.nspname::text, c.relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.relkind IN ('r', 'p', 'm') AND NOT c.relispartition \
           AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e')";
    let mut grants = BTreeSet::new();
    for row in transaction
        .query(sql, &[])
        .await
        .map_err(|e| redact_error(&e))?
    {
        let grant = Grant {
            schema: row.try_get(0)?,
            table: row.try_get(1)?,
            privilege: "SELECT".to_owned(),
            column: None,
        };
        grants.extend(Some(grant).filter(|grant| !is_system_schema(&grant.schema)));
    }
    Ok(grants)
}

/// Adds the privileges that a worker would get for `requested` to any role.
pub async fn grant_like_worker(
    transaction: &Transaction<'_>,
    role: &str,
    requested: &[TableAccess],
) -> anyhow::Result<()> {
    let needed = needed_privileges(transaction, requested).await?;
    let mut sql = grant_changes_sql(
        role,
        &BTreeSet::new(),
        &needed.grants,
        &BTreeSet::new(),
        false,
    );
    if needed.bypasses_rls {
        sql.push_str(&format!("ALTER ROLE {} BYPASSRLS", escape_identifier(role)));
    }
    execute(transaction, &sql).await
}

/// Reconciles the privileges of the workflow roles in `members` with `desired`.
///
/// After an error, nothing has been changed.
pub async fn reconcile(
    client: &mut Client,
    desired: &DesiredAccess,
    members: &BTreeSet<String>,
) -> anyhow::Result<GrantReport> {
    let transaction = client.transaction().await.map_err(|e| redact_error(&e))?;
    let mut report = GrantReport::default();
    let mut workers = BTreeMap::new();
    let mut rls_bypass_roles = BTreeSet::new();
    let erasing = || desired.workflows.iter().filter(|w| !w.tables.is_empty());
    for workflow in erasing() {
        let needed = needed_privileges(&transaction, &workflow.tables).await?;
        if !needed.missing.is_empty() {
            let message = describe_missing(&desired.database, &needed.missing);
            report
                .problems
                .push(workflow_problem(&workflow.workflow, false, &message));
        }
        let worker = role(&workflow.workflow, Role::Worker);
        if needed.bypasses_rls {
            rls_bypass_roles.insert(worker.clone());
        }
        workers.insert(worker, needed.grants);
    }
    let owner_workflow = desired.workflows.iter().find(|w| w.owner_login);
    let needs_journal = !workers.is_empty() || owner_workflow.is_some();
    let schema = journal_schema::ensure(&transaction, needs_journal).await?;
    if schema == SchemaState::Foreign {
        let conflict = journal_schema::conflict_message();
        let message = format!(
            "erasures in database {} cannot be verified, so no request can complete: {conflict}",
            desired.database
        );
        report
            .problems
            .extend(erasing().map(|w| workflow_problem(&w.workflow, true, &message)));
        report.security_findings.push(conflict);
    }
    let mut scanners = BTreeMap::new();
    for scanner in desired.scanners() {
        rls_bypass_roles.insert(scanner.clone());
        scanners.insert(scanner, select_on_all_tables(&transaction).await?);
    }
    let mut sql = rls_bypass_changes(&transaction, members, &rls_bypass_roles).await?;
    for member in members {
        let grants = workers.get(member).or(scanners.get(member));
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
        sql.push_str(&grant_changes_sql(
            member,
            &current,
            grants.unwrap_or(&no_grants),
            &usable_schemas,
            schema == SchemaState::Current && workers.contains_key(member),
        ));
    }
    execute(&transaction, &sql).await?;
    if schema == SchemaState::Current {
        let users = JournalUsers {
            members,
            workers: workers.keys().collect(),
            owner_workflow: owner_workflow.map(|w| w.workflow.as_str()),
            knows_all_writers: !workers.is_empty()
                && desired.workflows.iter().all(|w| w.ledger_login),
        };
        report.security_findings = journal_schema::access::reconcile(&transaction, &users).await?;
    }
    let view = find_superuser_view(&transaction, &workers.into_keys().collect()).await?;
    report.security_findings.extend(view);
    transaction.commit().await.map_err(|e| redact_error(&e))?;
    Ok(report)
}

/// Describes a superuser's materialized view that a rule names. A refresh runs as the view's owner,
/// regardless of the login, and erasures could not complete without it.
async fn find_superuser_view(
    transaction: &Transaction<'_>,
    members: &BTreeSet<String>,
) -> anyhow::Result<Option<String>> {
    let sql = "SELECT c.oid::regclass::text FROM pg_class c JOIN pg_roles r ON r.oid = c.relowner AND r.rolsuper, aclexplode(c.relacl) x \
        WHERE c.relkind = 'm' AND pg_get_userbyid(x.grantee) = ANY ($1::text[]) ORDER BY 1 LIMIT 1";
    let row = transaction
        .query_opt(sql, &[&Vec::from_iter(members)])
        .await;
    let view = row
        .map_err(|e| redact_error(&e))?
        .map(|row| row.try_get::<_, String>(0));
    Ok(view.transpose()?.map(|view| {
        format!(
            "refreshing {view} after an erasure runs the application's code as a superuser: change its owner with ALTER MATERIALIZED VIEW"
        )
    }))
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
            &[&member, &journal_schema::SCHEMA],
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
