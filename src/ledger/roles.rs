//! Creates the PostgreSQL roles and the database for the ledger of one `RightsWorkflow`, and
//! restricts who can connect. The ledger stores the workflow's privacy requests. There is an owner
//! role that cannot log in, and a login role for each type of client.
//!
//! The SQL runs as the superuser, and [`ensure_roles_and_database`] is idempotent. This module
//! never gives a role a password or a table privilege.

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio_postgres::Client;

use super::migrate::redact_error;
use domicile_api::names::rights::{GROUP_ROLE, Role, database, owner, role};

/// The attributes that every ledger role has.
const ROLE_ATTRIBUTES: &str = "NOSUPERUSER NOCREATEDB NOCREATEROLE NOREPLICATION PASSWORD NULL";

/// Returns SQL that creates a workflow's roles and the group role that selects certificate
/// authentication. Can run in any database.
#[must_use]
pub fn ensure_roles_sql(workflow: &str) -> String {
    let mut body = "BEGIN ".to_owned();
    push_ensure_role(&mut body, GROUP_ROLE, None);
    push_ensure_role(&mut body, &owner(workflow), None);
    for client in Role::ALL {
        let name = role(workflow, client);
        push_ensure_role(&mut body, &name, Some(client));
        let group = escape_literal(GROUP_ROLE);
        body.push_str(&format!(
            "IF NOT EXISTS (SELECT FROM pg_catalog.pg_auth_members m \
                WHERE m.roleid = {group}::regrole AND m.member = {quoted}::regrole) \
             THEN GRANT {} TO {}; END IF; ",
            escape_identifier(GROUP_ROLE),
            escape_identifier(&name),
            quoted = escape_literal(&escape_identifier(&name)),
        ));
    }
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

/// Defaults of the client roles, for settings that only a superuser can pin at login. Foreign keys
/// and triggers depend on the first, and the cleanup after an erasure depends on the second.
const PRIVILEGED_SETTINGS: &[(&str, &str)] = &[
    ("session_replication_role", "origin"),
    ("track_counts", "on"),
];

/// Appends SQL that creates a role or resets its attributes. `client` is the component that logs in
/// with the role, if any.
fn push_ensure_role(body: &mut String, name: &str, client: Option<Role>) {
    let (login, negation) = if client.is_some() {
        ("LOGIN", "")
    } else {
        ("NOLOGIN", "NOT ")
    };
    // The instance manager sets and revokes a worker's BYPASSRLS together with its table
    // privileges.
    let (no_bypass, lacks_bypass) = match client {
        Some(Role::Worker) => ("", "true"),
        _ => ("NOBYPASSRLS", "NOT rolbypassrls"),
    };
    let (literal, quoted) = (escape_literal(name), escape_identifier(name));
    // The instance manager detects erasures by a worker's function calls. The setting only applies
    // to new sessions, so it must be in place before the role's first login.
    let settings = match client {
        Some(Role::Worker) => format!("ALTER ROLE {quoted} SET track_functions = 'all';"),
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
    for (name, value) in client.map_or(&[][..], |_| PRIVILEGED_SETTINGS) {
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
/// database.
#[must_use]
pub fn connect_privileges_sql(workflow: &str) -> String {
    let name = database(workflow);
    let (literal, quoted) = (escape_literal(&name), escape_identifier(&name));
    // Repeating a grant would rewrite the catalog row, so check the privileges first.
    let mut body = format!(
        "BEGIN IF EXISTS (SELECT FROM pg_catalog.pg_database d \
            LEFT JOIN LATERAL pg_catalog.aclexplode(d.datacl) a ON true \
            WHERE d.datname = {literal} AND (d.datacl IS NULL OR a.grantee = 0)) \
         THEN REVOKE ALL ON DATABASE {quoted} FROM PUBLIC; END IF; "
    );
    for client in Role::ALL {
        let role = role(workflow, client);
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
/// database.
pub async fn ensure_roles_and_database(client: &Client, workflow: &str) -> anyhow::Result<()> {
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
    run(&connect_privileges_sql(workflow)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted() {
        assert!(ensure_roles_sql("a-b").contains("\"rights-a-b-gateway\""));
        assert!(create_database_sql("a-b").starts_with("CREATE DATABASE \"rights-a-b\" OWNER"));
        assert!(
            connect_privileges_sql("a-b")
                .contains("REVOKE ALL ON DATABASE \"rights-a-b\" FROM PUBLIC;")
        );
    }
}
