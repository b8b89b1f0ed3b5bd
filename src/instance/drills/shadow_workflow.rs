//! Sets up a shadow workflow in the database of a failover drill. A shadow workflow is a temporary
//! copy of a `RightsWorkflow` that tests erasure requests during the fault. It needs a ledger,
//! roles, and a table of synthetic data subjects (`PEOPLE`).
//!
//! These objects are created like those of a real workflow, and are dropped with the drill. The
//! shadow workflow's roles are members of the role that owns the drill's database. That membership
//! identifies them, and lets them connect to this database only. It gives them none of the owner's
//! privileges. They are not in the group of real workflows, so they cannot use reserved
//! connections.
//!
//! Same-named roles that do not belong to the drill, and other databases, are never touched.

use std::collections::BTreeSet;

use anyhow::Context as _;
use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;

use super::{CONNECT_TIMEOUT, execute};
use crate::postgres::session::{LocalConnection, PostgresSocket, redact_error};
use crate::workflows::{DesiredAccess, grants};
use domicile_api::PrivacyDataStore;
use domicile_api::names::drills::{CONNECTIONS, PEOPLE};
use domicile_api::names::rights::{Role, owner, role};
use domicile_api::privacy_data_store::RightsAccess;
use domicile_ledger::migrate::{grants_sql, migrate};

const SESSION_OPTIONS: &str = "-c statement_timeout=60s";

/// Returns the roles and privileges that the shadow workflows need, from `status.rights`. The
/// `workflow` of each entry is the name of the drill's run, which also names its database and role.
#[must_use]
pub fn desired_shadows(store: &PrivacyDataStore) -> Vec<RightsAccess> {
    let runs = super::desired_runs(store);
    let access_entries = store.status.iter().flat_map(|s| &s.rights);
    access_entries
        .filter(|r| r.drill && r.ledger && runs.contains(&r.workflow))
        .cloned()
        .collect()
}

/// Creates the missing objects of a shadow workflow. Granting `CONNECT` is the last step, and marks
/// the setup as complete.
pub(super) async fn ensure(
    client: &Client,
    socket: &PostgresSocket,
    shadow: &RightsAccess,
) -> anyhow::Result<()> {
    let run = &shadow.workflow;
    ensure_roles(client, run).await?;
    let (database, owner) = (escape_identifier(run), escape_identifier(&owner(run)));
    // Allow the drill client's connections plus half of the remaining free ones. The rest stay
    // available to the application.
    let free: i64 = client
        .query_one(FREE_CONNECTIONS_SQL, &[])
        .await
        .and_then(|row| row.try_get(0))
        .map_err(|e| redact_error(&e))?;
    let client_connections = i64::from(CONNECTIONS);
    let limit = client_connections + (free - client_connections).max(0) / 2;
    let sql = format!(
        "ALTER DATABASE {database} CONNECTION LIMIT {limit}; GRANT CREATE ON DATABASE {database} TO {owner}"
    );
    execute(client, &sql).await?;

    let mut connection = LocalConnection::connect(
        &socket.run_dir,
        socket.port,
        run,
        SESSION_OPTIONS,
        CONNECT_TIMEOUT,
    )
    .await?;
    migrate(&mut connection.client, run)
        .await
        .context("failed to migrate the ledger")?;
    let sql = format!(
        "CREATE TABLE IF NOT EXISTS public.{PEOPLE} (number text PRIMARY KEY); ALTER TABLE public.{PEOPLE} OWNER TO {database}; \
         GRANT USAGE ON SCHEMA ledger TO {database}; GRANT SELECT ON ledger.request, ledger.closed TO {database}"
    );
    execute(&connection.client, &sql).await?;
    let privileges = DesiredAccess {
        is_importing: false,
        database: run.clone(),
        workflows: vec![shadow.clone()],
        commits_lost_at: None,
    };
    let worker = BTreeSet::from([role(run, Role::Worker)]);
    let report = grants::reconcile(&mut connection.client, &privileges, &worker).await?;
    if let Some(missing) = report.problems.first() {
        anyhow::bail!(
            "failed to grant privileges to the worker role: {}",
            missing.message
        );
    }
    // A worker normally needs no ledger schema in a target database, so the previous step revoked
    // those privileges. Grant them again.
    execute(&connection.client, &grants_sql(run)).await?;
    let roles = Role::ALL.map(|kind| escape_identifier(&role(run, kind)));
    let sql = format!(
        "GRANT CONNECT ON DATABASE {database} TO {}",
        roles.join(", ")
    );
    execute(client, &sql).await
}

/// Selects the number of unreserved connections that are still available.
const FREE_CONNECTIONS_SQL: &str = "SELECT current_setting('max_connections')::bigint - current_setting('superuser_reserved_connections')::bigint \
      - coalesce(current_setting('reserved_connections', true), '0')::bigint \
      - (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend')";

const ROLE_MEMBERS_SQL: &str = "SELECT m.rolname::text FROM pg_auth_members a JOIN pg_roles m ON m.oid = a.member \
    WHERE a.roleid = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name)";

async fn query_names(client: &Client, sql: &str, param: &str) -> anyhow::Result<BTreeSet<String>> {
    let rows = client.query(sql, &[&param]).await;
    let rows = rows.map_err(|e| redact_error(&e))?;
    let names = rows.iter().map(|row| row.try_get(0));
    names
        .collect::<Result<_, _>>()
        .map_err(|e| redact_error(&e))
}

/// Returns the shadow workflow's existing roles, excluding any other members of the drill's role.
async fn existing_roles(client: &Client, run: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut members = query_names(client, ROLE_MEMBERS_SQL, run).await?;
    let expected = Role::ALL.map(|kind| role(run, kind));
    members.retain(|name| expected.contains(name) || *name == owner(run));
    Ok(members)
}

async fn ensure_roles(client: &Client, run: &str) -> anyhow::Result<()> {
    let existing = existing_roles(client, run).await?;
    let logins = Role::ALL.map(|kind| (role(run, kind), "LOGIN"));
    for (name, login) in logins.into_iter().chain([(owner(run), "NOLOGIN")]) {
        if existing.contains(&name) {
            continue;
        }
        // Use one statement, so that the role never exists without its membership. It fails if an
        // unrelated role has this name.
        let sql = format!(
            "CREATE ROLE {} {login} NOINHERIT PASSWORD NULL IN ROLE {}",
            escape_identifier(&name),
            escape_identifier(run)
        );
        let result = execute(client, &sql).await;
        result.with_context(|| format!("failed to create role {name}"))?;
    }
    Ok(())
}

/// Drops the shadow workflow's roles. The database must have been dropped first.
pub(super) async fn drop_roles(client: &Client, run: &str) -> anyhow::Result<()> {
    for name in existing_roles(client, run).await? {
        execute(client, &format!("DROP ROLE {}", escape_identifier(&name))).await?;
    }
    Ok(())
}
