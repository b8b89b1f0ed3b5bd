//! Creates the databases in `spec.databases`.
//!
//! Only the owner and its members can connect to a database that is created here. Declared
//! databases are marked with a database-level setting, so that a later primary or a restored backup
//! recognizes them. Databases are never dropped, and the privileges of a database that already
//! existed are not changed.

use std::collections::BTreeSet;

use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;
use tracing::info;

use super::Wanted;
use crate::postgres::session::without_words;
use domicile_api::names::DECLARED_MARK;

/// The result of reconciling the databases.
pub(super) struct Databases {
    pub(super) troubles: Vec<String>,
    /// The declared databases that accept connections.
    pub(super) there: BTreeSet<String>,
    /// The databases that are no longer declared.
    pub(super) left: Vec<String>,
}

struct Seen {
    name: String,
    owner: String,
    open: bool,
    /// Whether the database has the marker of a declared database.
    marked: bool,
}

const STATE: &str = "SELECT d.datname::text, pg_get_userbyid(d.datdba)::text, d.datallowconn, EXISTS (SELECT FROM pg_db_role_setting s \
      WHERE s.setdatabase = d.oid AND s.setrole = 0 AND $1 = ANY (s.setconfig)) \
    FROM pg_database d ORDER BY 1";

/// Creates the missing databases and updates the existing ones. Fails only if the databases cannot
/// be listed; other errors are in the report.
pub(super) async fn make(client: &Client, wanted: &Wanted) -> anyhow::Result<Databases> {
    let mark = format!("{DECLARED_MARK}=on");
    let rows = client.query(STATE, &[&mark]).await;
    let mut seen = Vec::new();
    for row in rows.map_err(|e| without_words(&e))? {
        seen.push(Seen {
            name: row.try_get(0)?,
            owner: row.try_get(1)?,
            open: row.try_get(2)?,
            marked: row.try_get(3)?,
        });
    }
    let mut all = Databases {
        troubles: Vec::new(),
        there: BTreeSet::new(),
        left: Vec::new(),
    };
    for (name, owner) in &wanted.databases {
        let done = match seen.iter().find(|d| d.name == *name) {
            Some(found) => keep(client, found, owner.as_ref()).await,
            None => create(client, name, owner.as_ref().unwrap_or(&wanted.owner)).await,
        };
        match done {
            Ok(()) => drop(all.there.insert(name.clone())),
            Err(e) => all
                .troubles
                .push(format!("failed to create or update database {name}: {e:#}")),
        }
    }
    let left = seen.into_iter().filter(|d| {
        d.marked && !wanted.databases.contains_key(&d.name) && d.name != wanted.application
    });
    all.left = left.map(|d| d.name).collect();
    Ok(all)
}

async fn keep(client: &Client, found: &Seen, owner: Option<&String>) -> anyhow::Result<()> {
    let name = &found.name;
    match (found.marked, found.open) {
        (true, _) => {}
        (false, true) => take_over(client, name).await?,
        // Its creation was interrupted.
        (false, false) => open(client, name).await?,
    }
    if let Some(owner) = owner.filter(|owner| **owner != found.owner) {
        info!(
            database = name,
            owner, "setting the declared owner of a database"
        );
        let (name, owner) = (escape_identifier(name), escape_identifier(owner));
        let sql = format!("ALTER DATABASE {name} OWNER TO {owner}");
        execute(client, &sql).await?;
    }
    Ok(())
}

/// Creates a database, which accepts no connections until access has been restricted to its owner.
async fn create(client: &Client, name: &str, owner: &str) -> anyhow::Result<()> {
    info!(database = name, "creating a declared database");
    let (quoted, owner) = (escape_identifier(name), escape_identifier(owner));
    // Use `template0`, which accepts no connections. A session on the template would block the
    // copy.
    let sql = format!(
        "CREATE DATABASE {quoted} OWNER {owner} TEMPLATE template0 ALLOW_CONNECTIONS false"
    );
    execute(client, &sql).await?;
    open(client, name).await
}

async fn open(client: &Client, name: &str) -> anyhow::Result<()> {
    let quoted = escape_identifier(name);
    let sql = format!(
        "REVOKE ALL ON DATABASE {quoted} FROM PUBLIC; ALTER DATABASE {quoted} SET {DECLARED_MARK} = 'on'; \
         ALTER DATABASE {quoted} ALLOW_CONNECTIONS true"
    );
    execute(client, &sql).await
}

/// Marks a database that a user created with SQL as declared, without changing its privileges.
async fn take_over(client: &Client, name: &str) -> anyhow::Result<()> {
    let quoted = escape_identifier(name);
    let sql = format!("ALTER DATABASE {quoted} SET {DECLARED_MARK} = 'on'");
    execute(client, &sql).await
}

async fn execute(client: &Client, sql: &str) -> anyhow::Result<()> {
    let done = client.batch_execute(sql).await;
    done.map_err(|e| without_words(&e))
}
