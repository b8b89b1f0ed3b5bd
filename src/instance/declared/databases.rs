//! Creates the declared databases on the primary: those in `spec.databases` of the
//! `PrivacyDataStore`.
//!
//! Only the owner and its members can connect to a database that is created here. Declared
//! databases are marked with a database-level setting, so that a later primary or a restored backup
//! recognizes them. Databases are never dropped, and the privileges of a database that already
//! existed are not changed.

use std::collections::BTreeSet;

use anyhow::Context as _;
use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;
use tracing::info;

use super::DeclaredObjects;
use crate::postgres::locale::{self, LOCALE_SQL};
use crate::postgres::session::{execute, redact_error};
use domicile_api::names::DECLARED_MARK;
use domicile_api::privacy_data_store::DatabaseLocale;

/// The result of reconciling the databases.
pub(super) struct DatabaseReport {
    pub(super) errors: Vec<String>,
    /// The declared databases that accept connections.
    pub(super) ready: BTreeSet<String>,
    /// The databases that are no longer declared.
    pub(super) orphaned: Vec<String>,
}

struct ObservedDatabase {
    name: String,
    owner: String,
    allows_connections: bool,
    /// Whether the database has the marker of a declared database.
    marked: bool,
}

const LIST_DATABASES_SQL: &str = "SELECT d.datname::text, pg_get_userbyid(d.datdba)::text, d.datallowconn, EXISTS (SELECT FROM pg_db_role_setting s \
      WHERE s.setdatabase = d.oid AND s.setrole = 0 AND $1 = ANY (s.setconfig)) \
    FROM pg_database d ORDER BY 1";

/// Creates the missing databases and updates the existing ones. Fails only if the databases cannot
/// be listed; other errors are in the report.
pub(super) async fn reconcile(
    client: &Client,
    desired: &DeclaredObjects,
) -> anyhow::Result<DatabaseReport> {
    let marker = format!("{DECLARED_MARK}=on");
    let rows = client.query(LIST_DATABASES_SQL, &[&marker]).await;
    let mut observed = Vec::new();
    for row in rows.map_err(|e| redact_error(&e))? {
        observed.push(ObservedDatabase {
            name: row.try_get(0)?,
            owner: row.try_get(1)?,
            allows_connections: row.try_get(2)?,
            marked: row.try_get(3)?,
        });
    }
    let mut report = DatabaseReport {
        errors: Vec::new(),
        ready: BTreeSet::new(),
        orphaned: Vec::new(),
    };
    for (name, owner) in &desired.databases {
        let result = match observed.iter().find(|d| d.name == *name) {
            Some(existing) => update_existing(client, existing, owner.as_ref()).await,
            None => {
                create(
                    client,
                    name,
                    owner.as_ref().unwrap_or(&desired.owner),
                    desired.locales.get(name),
                )
                .await
            }
        };
        match result {
            Ok(()) => drop(report.ready.insert(name.clone())),
            Err(e) => report
                .errors
                .push(format!("failed to create or update database {name}: {e:#}")),
        }
    }
    for (name, desired) in &desired.locales {
        let row = client
            .query_opt(
                &format!("SELECT {LOCALE_SQL} FROM pg_database d WHERE datname = $1::text::name"),
                &[name],
            )
            .await;
        let Some(row) = row.map_err(|e| redact_error(&e))? else {
            continue;
        };
        let actual: DatabaseLocale = serde_json::from_value(row.try_get(0)?)?;
        if !locale::satisfies(&actual, desired) {
            report.errors.push(format!("database {name} has the locale {}, which PostgreSQL cannot change; correct its locale in the spec", serde_json::json!(actual)));
        }
    }
    let orphaned = observed.into_iter().filter(|d| {
        d.marked && !desired.databases.contains_key(&d.name) && d.name != desired.app_database
    });
    report.orphaned = orphaned.map(|d| d.name).collect();
    Ok(report)
}

async fn update_existing(
    client: &Client,
    existing: &ObservedDatabase,
    owner: Option<&String>,
) -> anyhow::Result<()> {
    let name = &existing.name;
    match (existing.marked, existing.allows_connections) {
        (true, _) => {}
        (false, true) => adopt(client, name).await?,
        // Its creation was interrupted.
        (false, false) => restrict_and_enable(client, name).await?,
    }
    if let Some(owner) = owner.filter(|owner| **owner != existing.owner) {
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
async fn create(
    client: &Client,
    name: &str,
    owner: &str,
    locale: Option<&DatabaseLocale>,
) -> anyhow::Result<()> {
    info!(database = name, "creating a declared database");
    let (quoted, owner) = (escape_identifier(name), escape_identifier(owner));
    // Use `template0`, which accepts no connections. A session on the template would block the
    // copy.
    let sql = format!(
        "CREATE DATABASE {quoted} OWNER {owner} TEMPLATE template0 ALLOW_CONNECTIONS false{}",
        locale.map(locale::create_options).unwrap_or_default()
    );
    let created = execute(client, &sql).await;
    if let Some(locale) = locale {
        created.with_context(|| {
            format!(
                "check that the locale {} is valid, and that the image has it",
                serde_json::json!(locale)
            )
        })?;
    } else {
        created?;
    }
    restrict_and_enable(client, name).await
}

/// Revokes access from `PUBLIC`, marks the database as declared, and then allows connections.
async fn restrict_and_enable(client: &Client, name: &str) -> anyhow::Result<()> {
    let quoted = escape_identifier(name);
    let sql = format!(
        "REVOKE ALL ON DATABASE {quoted} FROM PUBLIC; ALTER DATABASE {quoted} SET {DECLARED_MARK} = 'on'; \
         ALTER DATABASE {quoted} ALLOW_CONNECTIONS true"
    );
    execute(client, &sql).await
}

/// Marks a database that a user created with SQL as declared, without changing its privileges.
async fn adopt(client: &Client, name: &str) -> anyhow::Result<()> {
    let quoted = escape_identifier(name);
    let sql = format!("ALTER DATABASE {quoted} SET {DECLARED_MARK} = 'on'");
    execute(client, &sql).await
}
