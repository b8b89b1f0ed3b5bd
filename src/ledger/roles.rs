//! Creates the PostgreSQL roles and the database for the ledger of one `RightsWorkflow`, and
//! restricts who can connect. The ledger stores the workflow's privacy requests. There is an owner
//! role that cannot log in, and a login role for each type of client.
//!
//! The SQL runs as the superuser, and [`ensure_roles_and_database`] is idempotent. This module
//! never gives a role a password or a table privilege.

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::Client;

use super::migrate::redact_error;
use domicile_api::names::rights::{GROUP_ROLE, Role, database, ledger_login, owner, role, scanner};

/// The attributes that every ledger role has.
const ROLE_ATTRIBUTES: &str = "NOSUPERUSER NOCREATEDB NOCREATEROLE NOREPLICATION PASSWORD NULL";

/// What a role is used for, which determines its attributes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RoleKind {
    /// Cannot log in.
    Group,
    Client,
    /// A client that also erases from the application's tables.
    Worker,
    /// Reads all of the application's tables.
    Scanner,
}

/// Returns the names of a workflow's roles that can log in.
#[must_use]
pub fn login_roles(workflow: &str) -> Vec<String> {
    let clients = Role::ALL.into_iter().map(|client| role(workflow, client));
    clients.chain([ledger_login(workflow)]).collect()
}

/// Returns SQL that creates a workflow's roles and the group role that selects certificate
/// authentication. Can run in any database.
#[must_use]
pub fn ensure_roles_sql(workflow: &str) -> String {
    let mut body = "BEGIN ".to_owned();
    push_ensure_role(&mut body, GROUP_ROLE, RoleKind::Group);
    push_ensure_role(&mut body, &owner(workflow), RoleKind::Group);
    let (worker, ledger_login) = (role(workflow, Role::Worker), ledger_login(workflow));
    for name in login_roles(workflow) {
        let kind = match name == worker {
            true => RoleKind::Worker,
            false => RoleKind::Client,
        };
        push_ensure_role(&mut body, &name, kind);
        push_ensure_membership(&mut body, &name, GROUP_ROLE);
    }
    push_ensure_membership(&mut body, &ledger_login, &worker);
    // An application's abandoned sessions may occupy all unreserved connection slots. The
    // predefined role exists since PostgreSQL 16.
    body.push_str(&format!(
        "IF EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'pg_use_reserved_connections' \
            AND NOT pg_catalog.pg_has_role({}, oid, 'MEMBER')) \
         THEN GRANT pg_use_reserved_connections TO {}; END IF; ",
        escape_literal(GROUP_ROLE),
        escape_identifier(GROUP_ROLE),
    ));
    body.push_str("END");
    format!("DO {}", escape_literal(&body))
}

/// Returns SQL that creates the role of a workflow's content scan, which has no access to the ledger.
#[must_use]
pub fn ensure_scanner_sql(workflow: &str) -> String {
    let mut body = String::new();
    push_ensure_role(&mut body, &scanner(workflow), RoleKind::Scanner);
    push_ensure_membership(&mut body, &scanner(workflow), GROUP_ROLE);
    format!("DO {}", escape_literal(&format!("BEGIN {body}END")))
}

/// Defaults of the client roles, for settings that only a superuser can pin at login. Foreign keys
/// and triggers depend on the first, and the cleanup after an erasure depends on the second.
const PRIVILEGED_SETTINGS: &[(&str, &str)] = &[
    ("session_replication_role", "origin"),
    ("track_counts", "on"),
];

fn push_ensure_membership(body: &mut String, member: &str, group: &str) {
    let (member, group) = (escape_identifier(member), escape_identifier(group));
    body.push_str(&format!(
        "IF NOT EXISTS (SELECT FROM pg_catalog.pg_auth_members m WHERE m.roleid = {}::regrole AND m.member = {}::regrole) \
         THEN GRANT {group} TO {member}; END IF; ",
        escape_literal(&group),
        escape_literal(&member),
    ));
}

/// Appends SQL that creates a role or resets its attributes.
fn push_ensure_role(body: &mut String, name: &str, kind: RoleKind) {
    let can_log_in = kind != RoleKind::Group;
    let (login, negation) = if can_log_in {
        ("LOGIN", "")
    } else {
        ("NOLOGIN", "NOT ")
    };
    // The instance manager sets and revokes a worker's BYPASSRLS together with its table
    // privileges.
    let (no_bypass, lacks_bypass) = match kind {
        RoleKind::Worker | RoleKind::Scanner => ("", "true"),
        _ => ("NOBYPASSRLS", "NOT rolbypassrls"),
    };
    let (literal, quoted) = (escape_literal(name), escape_identifier(name));
    // The instance manager detects erasures by a worker's function calls. The setting only applies
    // to new sessions, so it must be in place before the role's first login.
    let settings = match kind {
        RoleKind::Worker => format!("ALTER ROLE {quoted} SET track_functions = 'all';"),
        _ => String::new(),
    };
    body.push_str(&format!(
        "IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = {literal}) \
         THEN CREATE ROLE {quoted} {login} {ROLE_ATTRIBUTES}; {settings} \
         ELSIF NOT EXISTS (SELECT FROM pg_catalog.pg_authid WHERE rolname = {literal} AND {negation}rolcanlogin \
            AND NOT rolsuper AND NOT rolcreatedb AND NOT rolcreaterole AND NOT rolreplication AND {lacks_bypass} \
            AND rolpassword IS NULL) \
         THEN ALTER ROLE {quoted} {login} {no_bypass} {ROLE_ATTRIBUTES}; END IF; "
    ));
    for (name, value) in PRIVILEGED_SETTINGS.iter().filter(|_| can_log_in) {
        body.push_str(&format!(
            "IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = {literal} AND '{name}={value}' = ANY (rolconfig)) \
             THEN ALTER ROLE {quoted} SET {name} = '{value}'; END IF; "
        ));
    }
}

/// Returns a query that yields a row if the ledger's database exists.
#[must_use]
pub fn database_exists_sql(workflow: &str) -> String {
    format!(
        "SELECT 1 FROM pg_catalog.pg_database WHERE datname = {}",
        escape_literal(&database(workflow))
    )
}

/// Returns SQL that creates the database. It cannot run in a transaction, and can take seconds
/// because it copies files.
#[must_use]
pub fn create_database_sql(workflow: &str) -> String {
    format!(
        "CREATE DATABASE {} OWNER {} TEMPLATE template0 ENCODING 'UTF8'",
        escape_identifier(&database(workflow)),
        escape_identifier(&owner(workflow))
    )
}

/// Returns SQL that allows only the workflow's roles to connect to the database. Can run in any
/// database. `admits_worker` is whether that includes [`Role::Worker`], with which the workers of
/// earlier releases log in.
#[must_use]
pub fn connect_privileges_sql(workflow: &str, admits_worker: bool) -> String {
    let name = database(workflow);
    let (literal, quoted) = (escape_literal(&name), escape_identifier(&name));
    // Repeating a grant would rewrite the catalog row, so check the privileges first.
    let mut body = format!(
        "BEGIN IF EXISTS (SELECT FROM pg_catalog.pg_database d \
            LEFT JOIN LATERAL pg_catalog.aclexplode(d.datacl) a ON true \
            WHERE d.datname = {literal} AND (d.datacl IS NULL OR a.grantee = 0)) \
         THEN REVOKE ALL ON DATABASE {quoted} FROM PUBLIC; END IF; "
    );
    let worker = role(workflow, Role::Worker);
    for role in login_roles(workflow) {
        if role == worker && !admits_worker {
            body.push_str(&format!(
                "IF pg_catalog.has_database_privilege({}, {literal}, 'CONNECT') \
                 THEN REVOKE ALL ON DATABASE {quoted} FROM {}; END IF; ",
                escape_literal(&role),
                escape_identifier(&role)
            ));
            continue;
        }
        body.push_str(&format!(
            "IF NOT pg_catalog.has_database_privilege({}, {literal}, 'CONNECT') \
             THEN GRANT CONNECT ON DATABASE {quoted} TO {}; END IF; ",
            escape_literal(&role),
            escape_identifier(&role)
        ));
    }
    body.push_str("END");
    format!("DO {}", escape_literal(&body))
}

/// Creates any missing roles, the database and its privileges. Requires a superuser connection to a
/// database other than the ledger's. Afterward, run [`migrate`](super::migrate()) in the ledger's
/// database. `admits_worker` is as for [`connect_privileges_sql`].
pub async fn ensure_roles_and_database(
    client: &Client,
    workflow: &str,
    admits_worker: bool,
) -> anyhow::Result<()> {
    let run = async |sql: &str| {
        client
            .batch_execute(sql)
            .await
            .map_err(|e| redact_error(&e))
    };
    run(&ensure_roles_sql(workflow)).await?;
    let existing = client
        .query_opt(&database_exists_sql(workflow), &[])
        .await
        .map_err(|e| redact_error(&e))?;
    if existing.is_none() {
        run(&create_database_sql(workflow)).await?;
    }
    run(&connect_privileges_sql(workflow, admits_worker)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted() {
        assert!(ensure_roles_sql("a-b").contains("\"rights-a-b-gateway\""));
        assert!(create_database_sql("a-b").starts_with("CREATE DATABASE \"rights-a-b\" OWNER"));
        assert!(
            connect_privileges_sql("a-b", true)
                .contains("REVOKE ALL ON DATABASE \"rights-a-b\" FROM PUBLIC;")
        );
    }
}
