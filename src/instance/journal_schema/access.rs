//! Reconciles the privileges on the erasure journal, and reports those that let a role other than a
//! worker's change it.
//!
//! Domicile grants write access only on columns, to workers and to the database's owner. Any other
//! privilege is an administrator's, which is reported but kept, unless a workflow's role holds it.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Transaction;

use super::REPLAYED_FUNCTION;
use crate::postgres::session::{execute, redact_error};

const APPEND: [&str; 2] = ["INSERT (id)", "INSERT (sealed)"];
const READ_PROGRESS: [&str; 2] = ["SELECT (id)", "SELECT (object)"];
/// Stands for `EXECUTE` on [`REPLAYED_FUNCTION`].
const EXECUTE: &str = "EXECUTE";

/// Lists the privileges of all roles but superusers, as `GRANT` spells them.
const PRIVILEGES_SQL: &str = "SELECT coalesce(r.rolname::text, 'PUBLIC'), x.privilege_type || acl.columns FROM ( \
      SELECT relacl, '' FROM pg_class WHERE oid = 'domicile.erased'::regclass \
      UNION ALL SELECT attacl, format(' (%I)', attname) FROM pg_attribute WHERE attrelid = 'domicile.erased'::regclass \
      UNION ALL SELECT proacl, '' FROM pg_proc WHERE oid = 'domicile.replayed(pg_lsn)'::regprocedure) AS acl(items, columns) \
    CROSS JOIN aclexplode(acl.items) x LEFT JOIN pg_roles r ON r.oid = x.grantee WHERE r.rolsuper IS NOT TRUE";
/// Selects the database's owner, and whether it can read the journal.
const OWNER_SQL: &str = "SELECT pg_get_userbyid(datdba)::text, \
      has_schema_privilege(datdba, 'domicile', 'USAGE') AND has_table_privilege(datdba, 'domicile.erased', 'SELECT') \
    FROM pg_database WHERE datname = current_database()";

type PrivilegesByRole = BTreeMap<String, BTreeSet<String>>;

/// The roles that use the journal.
pub struct JournalUsers<'a> {
    /// All roles of workflows.
    pub members: &'a BTreeSet<String>,
    /// The `members` that erase from this database.
    pub workers: BTreeSet<&'a String>,
    /// A workflow whose workers connect as the database's owner.
    pub owner_workflow: Option<&'a str>,
    /// Whether the owner can do without the privilege that earlier releases granted it. Not while a
    /// workflow is of such a release, or if only another namespace's workflow can be using the journal.
    pub knows_all_writers: bool,
}

/// Applies the privileges, and returns the findings.
pub async fn reconcile(
    transaction: &Transaction<'_>,
    users: &JournalUsers<'_>,
) -> anyhow::Result<Vec<String>> {
    let mut current = PrivilegesByRole::new();
    let rows = transaction.query(PRIVILEGES_SQL, &[]).await;
    for row in rows.map_err(|e| redact_error(&e))? {
        current
            .entry(row.try_get(0)?)
            .or_default()
            .insert(row.try_get(1)?);
    }
    let row = transaction.query_one(OWNER_SQL, &[]).await;
    let row = row.map_err(|e| redact_error(&e))?;
    let owner: &str = row.try_get(0)?;
    let mut sql = changes_sql(&current, users, owner);
    if !row.try_get::<_, bool>(1)? {
        // `pg_dump` would fail otherwise. The entries are encrypted.
        let owner = escape_identifier(owner);
        sql.push_str(&format!(
            "GRANT USAGE ON SCHEMA domicile TO {owner}; GRANT SELECT ON domicile.erased TO {owner};"
        ));
    }
    execute(transaction, &sql).await?;
    Ok(findings(&current, users, owner))
}

fn changes_sql(current: &PrivilegesByRole, users: &JournalUsers<'_>, owner: &str) -> String {
    let (mut sql, append) = (String::new(), APPEND.join(", "));
    let held = |role: &str| {
        BTreeSet::from_iter(current.get(role).into_iter().flatten().map(String::as_str))
    };
    for member in users.members {
        let is_worker = users.workers.contains(member);
        let needed = APPEND.into_iter().chain(READ_PROGRESS).chain([EXECUTE]);
        if held(member) == needed.filter(|_| is_worker).collect() {
            continue;
        }
        let role = escape_identifier(member);
        sql.push_str(&format!(
            "REVOKE ALL ON domicile.erased FROM {role} CASCADE; REVOKE ALL ON FUNCTION {REPLAYED_FUNCTION} FROM {role};"
        ));
        if is_worker {
            sql.push_str(&format!(
                "GRANT {append}, {} ON domicile.erased TO {role}; GRANT EXECUTE ON FUNCTION {REPLAYED_FUNCTION} TO {role};",
                READ_PROGRESS.join(", ")
            ));
        }
    }
    let appends = APPEND
        .iter()
        .all(|privilege| held(owner).contains(privilege));
    let owner = escape_identifier(owner);
    match users.owner_workflow {
        Some(_) if !appends => {
            sql.push_str(&format!("GRANT {append} ON domicile.erased TO {owner};"));
        }
        None if appends && users.knows_all_writers => {
            sql.push_str(&format!(
                "REVOKE {append} ON domicile.erased FROM {owner} CASCADE;"
            ));
        }
        _ => {}
    }
    sql
}

/// The messages name no role, because a role's name can identify a person.
fn findings(current: &PrivilegesByRole, users: &JournalUsers<'_>, owner: &str) -> Vec<String> {
    let by_workflow = users.owner_workflow.map(|workflow| {
        format!(
            "the application's role can add erasure journal entries, because a target of RightsWorkflow {workflow} connects with its \
             URL: replace urlFrom with storeRef"
        )
    });
    let manages_owner = users.knows_all_writers || users.owner_workflow.is_some();
    let is_write = |role: &str, privilege: &str| {
        let is_managed = role == owner && manages_owner && APPEND.contains(&privilege);
        !(privilege.starts_with("SELECT") || privilege == EXECUTE || is_managed)
    };
    let mut others = current
        .iter()
        .filter(|(role, _)| !users.members.contains(*role));
    let by_grant = others.any(|(role, held)| held.iter().any(|p| is_write(role, p))).then(|| {
        "a role other than a worker's has been granted write access to the erasure journal: list the privileges with \\dp \
         domicile.erased in psql, and revoke all but SELECT"
            .to_owned()
    });
    by_workflow.into_iter().chain(by_grant).collect()
}
