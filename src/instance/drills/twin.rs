//! Sets up a shadow workflow in a drill's database: its ledger, its roles, and the table of
//! synthetic data subjects.
//!
//! These objects are created like those of a real workflow, and are dropped with the drill. The
//! roles are members of the drill's role, which identifies them and lets them connect to the
//! drill's database and no other. They inherit no privileges from it. They are not in the group of
//! real workflows, so they cannot use reserved connections.
//!
//! Same-named roles that do not belong to the drill, and other databases, are never touched.

use std::collections::BTreeSet;

use anyhow::Context as _;
use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;

use super::{CONNECT, execute};
use crate::postgres::session::{Link, without_words};
use crate::workflows::{PostgresSocket, WantedRights, access};
use domicile_api::PrivacyDataStore;
use domicile_api::names::drills::{CONNECTIONS, PEOPLE};
use domicile_api::names::rights::{Role, owner, role};
use domicile_api::privacy_data_store::RightsAccess;
use domicile_ledger::migrate::{grants, migrate};

const OPTIONS: &str = "-c statement_timeout=60s";

/// Returns the access requirements of the shadow workflows in the store's status.
#[must_use]
pub fn wanted(store: &PrivacyDataStore) -> Vec<RightsAccess> {
    let runs = super::wanted(store);
    let said = store.status.iter().flat_map(|s| &s.rights);
    said.filter(|r| r.drill && r.ledger && runs.contains(&r.workflow))
        .cloned()
        .collect()
}

/// Creates the missing objects of a shadow workflow. Granting `CONNECT` is the last step, and marks
/// the setup as complete.
pub(super) async fn make(
    client: &Client,
    socket: &PostgresSocket,
    twin: &RightsAccess,
) -> anyhow::Result<()> {
    let run = &twin.workflow;
    make_roles(client, run).await?;
    let (database, owner) = (escape_identifier(run), escape_identifier(&owner(run)));
    // Allow the drill client's connections plus half of the remaining free ones. The rest stay
    // available to the application.
    let free: i64 = client
        .query_one(FREE, &[])
        .await
        .and_then(|row| row.try_get(0))
        .map_err(|e| without_words(&e))?;
    let own = i64::from(CONNECTIONS);
    let limit = own + (free - own).max(0) / 2;
    let sql = format!(
        "ALTER DATABASE {database} CONNECTION LIMIT {limit}; GRANT CREATE ON DATABASE {database} TO {owner}"
    );
    execute(client, &sql).await?;

    let mut link = Link::connect(&socket.run, socket.port, run, OPTIONS, CONNECT).await?;
    migrate(&mut link.client, run)
        .await
        .context("failed to migrate the ledger")?;
    let sql = format!(
        "CREATE TABLE IF NOT EXISTS public.{PEOPLE} (number text PRIMARY KEY); ALTER TABLE public.{PEOPLE} OWNER TO {database}; \
         GRANT USAGE ON SCHEMA ledger TO {database}; GRANT SELECT ON ledger.request, ledger.closed TO {database}"
    );
    execute(&link.client, &sql).await?;
    let rights = WantedRights {
        database: run.clone(),
        workflows: vec![twin.clone()],
    };
    let worker = BTreeSet::from([role(run, Role::Worker)]);
    let missing = access::apply(&mut link.client, &rights, &worker).await?;
    if let Some(missing) = missing.first() {
        anyhow::bail!(
            "failed to grant privileges to the worker role: {}",
            missing.message
        );
    }
    // A worker normally needs no ledger schema in a target database, so the previous step revoked
    // those privileges. Grant them again.
    execute(&link.client, &grants(run)).await?;
    let all = Role::ALL.map(|who| escape_identifier(&role(run, who)));
    let sql = format!("GRANT CONNECT ON DATABASE {database} TO {}", all.join(", "));
    execute(client, &sql).await
}

/// Selects the number of unreserved connections that are still available.
const FREE: &str = "SELECT current_setting('max_connections')::bigint - current_setting('superuser_reserved_connections')::bigint \
      - coalesce(current_setting('reserved_connections', true), '0')::bigint \
      - (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend')";

const MEMBERS: &str = "SELECT m.rolname::text FROM pg_auth_members a JOIN pg_roles m ON m.oid = a.member \
    WHERE a.roleid = (SELECT oid FROM pg_roles WHERE rolname = $1::text::name)";

async fn names(client: &Client, sql: &str, of: &str) -> anyhow::Result<BTreeSet<String>> {
    let rows = client.query(sql, &[&of]).await;
    let rows = rows.map_err(|e| without_words(&e))?;
    let all = rows.iter().map(|row| row.try_get(0));
    all.collect::<Result<_, _>>().map_err(|e| without_words(&e))
}

/// Returns the shadow workflow's existing roles, excluding any other members of the drill's role.
async fn roles_of(client: &Client, run: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut members = names(client, MEMBERS, run).await?;
    let ours = Role::ALL.map(|who| role(run, who));
    members.retain(|name| ours.contains(name) || *name == owner(run));
    Ok(members)
}

async fn make_roles(client: &Client, run: &str) -> anyhow::Result<()> {
    let there = roles_of(client, run).await?;
    let logins = Role::ALL.map(|who| (role(run, who), "LOGIN"));
    for (name, login) in logins.into_iter().chain([(owner(run), "NOLOGIN")]) {
        if there.contains(&name) {
            continue;
        }
        // Use one statement, so that the role never exists without its membership. It fails if an
        // unrelated role has this name.
        let sql = format!(
            "CREATE ROLE {} {login} NOINHERIT PASSWORD NULL IN ROLE {}",
            escape_identifier(&name),
            escape_identifier(run)
        );
        let made = execute(client, &sql).await;
        made.with_context(|| format!("failed to create role {name}"))?;
    }
    Ok(())
}

/// Drops the shadow workflow's roles. The database must have been dropped first.
pub(super) async fn remove(client: &Client, run: &str) -> anyhow::Result<()> {
    for name in roles_of(client, run).await? {
        execute(client, &format!("DROP ROLE {}", escape_identifier(&name))).await?;
    }
    Ok(())
}
