//! The store's side of an import: its replicated state, the closed database and the subscription.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use postgres_protocol::escape::{escape_identifier as ident, escape_literal};
use serde::{Deserialize, Serialize};
use tokio_postgres::Client;

use super::source::{Source, SourceClaim};
use super::{ImportContext, ImportRequest, MONEY_OPTION, query_value, wait_until};
use crate::postgres::logins::{ensure_role_sql, role_exists};
use crate::postgres::session::{LocalConnection, PostgresSocket, Session, execute, redact_error};
use domicile_api::privacy_data_store::ImportStatus;
use domicile_shared::postgres::local::{IMPORT_ROLE, Login};

/// Returns a row if the database `$1` belongs to an unfinished import, which also recreates it.
pub const IS_CLOSED_SQL: &str = "SELECT FROM pg_roles r WHERE rolname = 'domicile-import' \
    AND NOT EXISTS (SELECT FROM pg_database WHERE datname = $1::text::name AND datdba <> r.oid)";
const SUBSCRIPTION_SQL: &str = "FROM pg_subscription WHERE subname = 'domicile_import'";
const QUORUM_SQL: &str = "SET LOCAL synchronous_commit = on";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// What a later primary must know.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ImportState {
    /// Whether the source may have objects of this import.
    pub holds_source: bool,
    /// The source's schema fingerprint and timeline at the time of the copy.
    pub fingerprint: String,
    pub timeline: String,
    /// The parts of the spec that the copy reflects.
    pub inputs: String,
    /// The generation of the spec that triggered the last cutover. Each allows one attempt, because
    /// every attempt is an outage.
    pub cutover_generation: Option<i64>,
    /// Revokes the memberships that the last cutover granted.
    pub revoke_sql: String,
    /// The roles with which workers erased at the source at that time.
    pub erasure_roles: BTreeSet<String>,
    /// Set once the database is open.
    pub result: Option<ImportStatus>,
}

async fn connect(
    socket: &PostgresSocket,
    login: Login,
    database: &str,
) -> anyhow::Result<LocalConnection> {
    let options =
        format!("-c lock_timeout=0 -c client_connection_check_interval=1s {MONEY_OPTION}");
    Box::pin(LocalConnection::connect_as(
        login,
        socket,
        database,
        &options,
        CONNECT_TIMEOUT,
    ))
    .await
}

impl ImportContext {
    /// Connects to the application database.
    pub(super) async fn connect(&self, login: Login) -> anyhow::Result<LocalConnection> {
        connect(&self.socket, login, &self.database).await
    }
}

/// Creates the application database so that only the import role can connect, unless it exists.
pub async fn create_closed_database(
    socket: &PostgresSocket,
    database: &str,
    options: &str,
) -> anyhow::Result<()> {
    let connection = connect(socket, Login::Superuser, "postgres").await?;
    let (client, name, role) = (&connection.client, ident(database), ident(IMPORT_ROLE));
    if query_value(
        client,
        &format!(
            "SELECT EXISTS (SELECT FROM pg_database WHERE datname = {})",
            escape_literal(database)
        ),
    )
    .await?
    {
        return Ok(());
    }
    let logins = [Login::Cleanup, Login::Import]
        .map(ensure_role_sql)
        .join(";");
    execute(
        client,
        &format!("{logins}; ALTER ROLE {role} BYPASSRLS; ALTER ROLE {role} SET lc_monetary = 'C'"),
    )
    .await?;
    execute(client, &format!("CREATE DATABASE {name} OWNER {role} TEMPLATE template0 ALLOW_CONNECTIONS false {options}")).await?;
    execute(client, &format!("REVOKE ALL ON DATABASE {name} FROM PUBLIC; ALTER DATABASE {name} ALLOW_CONNECTIONS true")).await
}

/// Drops the subscription without contacting the source.
async fn unsubscribe(
    client: &Client,
    socket: &PostgresSocket,
    database: &str,
) -> anyhow::Result<()> {
    const DROP_SQL: &str = "ALTER SUBSCRIPTION domicile_import DISABLE; ALTER SUBSCRIPTION domicile_import SET (slot_name = NONE); \
        DROP SUBSCRIPTION domicile_import; DROP SCHEMA domicile_import CASCADE";
    if query_value(
        client,
        &format!("SELECT EXISTS (SELECT {SUBSCRIPTION_SQL})"),
    )
    .await?
    {
        let connection = connect(socket, Login::Superuser, database).await?;
        execute(&connection.client, DROP_SQL).await?;
    }
    Ok(())
}

async fn drop_copy(client: &Client, socket: &PostgresSocket, database: &str) -> anyhow::Result<()> {
    unsubscribe(client, socket, database).await?;
    let sql = format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", ident(database));
    execute(client, &sql).await
}

/// Replaces a restored, unfinished copy with an empty, closed database. Also forgets the claim to the
/// source, because the store that made the backup may still use it.
pub async fn discard_copy(socket: &PostgresSocket, database: &str) -> anyhow::Result<()> {
    const FORGET_SQL: &str = "DO $$ BEGIN IF to_regclass('public.domicile_import') IS NOT NULL THEN \
        EXECUTE (SELECT coalesce(state ->> 'revokeSql', '') FROM public.domicile_import); \
        DROP TABLE public.domicile_import; END IF; END $$";
    let connection = connect(socket, Login::Superuser, "postgres").await?;
    drop_copy(&connection.client, socket, database).await?;
    execute(&connection.client, FORGET_SQL).await?;
    create_closed_database(socket, database, "").await
}

/// Stops applying the source's changes before a clean shutdown, and records that.
///
/// The subscription confirms changes before the standbys have them, so a new primary may lack some
/// for good. It continues only if it has this record, which follows all of them in the WAL.
pub async fn pause(session: &Session, socket: PostgresSocket) -> anyhow::Result<()> {
    let sql = format!(
        "SELECT datname::text FROM pg_database WHERE oid IN (SELECT subdbid {SUBSCRIPTION_SQL})"
    );
    let Some(row) = session.query_all(&sql).await?.pop() else {
        return Ok(());
    };
    let connection = connect(&socket, Login::Superuser, row.try_get(0)?).await?;
    execute(
        &connection.client,
        "ALTER SUBSCRIPTION domicile_import DISABLE",
    )
    .await?;
    wait_until(&connection.client, "SELECT count(pg_terminate_backend(pid)) = 0 FROM pg_stat_subscription WHERE subname = 'domicile_import'").await?;
    session.execute("UPDATE public.domicile_import SET is_paused = true WHERE follower = pg_postmaster_start_time()").await
}

/// One attempt's access to the store.
pub struct Target {
    context: ImportContext,
    connection: LocalConnection,
    pub claim: SourceClaim,
    pub state: ImportState,
}

impl Target {
    /// Starts a new attempt with a quorum commit, after which no earlier attempt can open the database.
    pub async fn take_over(context: &ImportContext) -> anyhow::Result<Self> {
        let connection = connect(&context.socket, Login::Superuser, "postgres").await?;
        // `follower` is the start time of the server that has all changes that the slot has confirmed.
        let sql = format!(
            "{QUORUM_SQL}; CREATE TABLE IF NOT EXISTS public.domicile_import (id boolean PRIMARY KEY, slot text, attempt bigint, \
               state jsonb, is_paused boolean, follower timestamptz); \
             INSERT INTO public.domicile_import AS i VALUES (true, 'domicile_import_{:016x}', 1, '{{}}', false) ON CONFLICT (id) DO UPDATE \
             SET attempt = i.attempt + 1, is_paused = false, follower = CASE WHEN i.is_paused AND NOT (SELECT subenabled {SUBSCRIPTION_SQL}) \
               THEN pg_postmaster_start_time() ELSE i.follower END",
            rand::random::<u64>()
        );
        execute(&connection.client, &sql).await?;
        let row = connection
            .client
            .query_one(
                "SELECT slot, attempt, state FROM public.domicile_import",
                &[],
            )
            .await
            .map_err(|e| redact_error(&e))?;
        Ok(Self {
            context: context.clone(),
            connection,
            claim: SourceClaim {
                slot: row.try_get(0)?,
                attempt: row.try_get(1)?,
            },
            state: serde_json::from_value(row.try_get(2)?)?,
        })
    }

    /// The superuser's connection to the database `postgres`.
    pub fn client(&self) -> &Client {
        &self.connection.client
    }

    /// Saves the state together with the effects of `sql`, and waits for the quorum.
    pub async fn commit(&self, sql: &str) -> anyhow::Result<()> {
        let (state, attempt) = (
            escape_literal(&serde_json::to_string(&self.state)?),
            self.claim.attempt,
        );
        execute(self.client(), &format!("{QUORUM_SQL}; WITH claim AS (UPDATE public.domicile_import SET state = {state} WHERE attempt = {attempt} RETURNING 1) \
             SELECT 1 / count(*) FROM claim; {sql}")).await
    }

    pub async fn is_closed(&self) -> anyhow::Result<bool> {
        Ok(self
            .client()
            .query_opt(IS_CLOSED_SQL, &[&self.context.database])
            .await
            .map_err(|e| redact_error(&e))?
            .is_some())
    }

    /// Returns whether the copy is complete and the subscription can continue.
    pub async fn is_following(&self) -> anyhow::Result<bool> {
        query_value(self.client(), &format!("SELECT EXISTS (SELECT FROM public.domicile_import WHERE follower = pg_postmaster_start_time()) AND EXISTS (SELECT {SUBSCRIPTION_SQL})")).await
    }

    /// Replaces the application database with an empty one.
    pub async fn reset_database(&self, options: &str) -> anyhow::Result<()> {
        let ImportContext {
            socket, database, ..
        } = &self.context;
        ensure!(
            self.is_closed().await?,
            "the application database is in use"
        );
        drop_copy(self.client(), socket, database).await?;
        if let Err(error) = create_closed_database(socket, database, options).await {
            // The archiver needs the database to exist.
            create_closed_database(socket, database, "").await?;
            return Err(error.context(format!("failed to create a database with {options}: choose a spec.postgres.image that has this locale, or set spec.database.locale")));
        }
        Ok(())
    }

    pub async fn subscribe(&self, source: &Source) -> anyhow::Result<()> {
        let (role, conninfo, slot) = (
            ident(IMPORT_ROLE),
            escape_literal(&source.conninfo),
            &self.claim.slot,
        );
        let options = if self.context.tools.binaries.major >= 16 {
            ", password_required = false, run_as_owner = true"
        } else {
            ""
        };
        // PostgreSQL 15 gives a subscription only to a superuser. No other transaction sees the role as one.
        let sql = format!(
            "CREATE SCHEMA domicile_import; CREATE TABLE domicile_import.marker (id boolean PRIMARY KEY, value bigint); \
             GRANT USAGE ON SCHEMA domicile_import TO {role}; GRANT SELECT, INSERT, UPDATE ON domicile_import.marker TO {role}; \
             CREATE SUBSCRIPTION domicile_import CONNECTION {conninfo} PUBLICATION domicile_import \
             WITH (create_slot = false, slot_name = {slot}, copy_data = false, enabled = false, streaming = off{options}); \
             ALTER ROLE {role} SUPERUSER; ALTER SUBSCRIPTION domicile_import OWNER TO {role}; ALTER ROLE {role} NOSUPERUSER"
        );
        execute(&self.context.connect(Login::Superuser).await?.client, &sql)
            .await
            .context("failed to create the subscription")?;
        self.commit("UPDATE public.domicile_import SET follower = pg_postmaster_start_time()")
            .await
    }

    pub async fn enable_subscription(&self, source: &Source) -> anyhow::Result<()> {
        let sql = format!(
            "{QUORUM_SQL}; ALTER SUBSCRIPTION domicile_import CONNECTION {}; ALTER SUBSCRIPTION domicile_import ENABLE",
            escape_literal(&source.conninfo)
        );
        execute(&self.context.connect(Login::Superuser).await?.client, &sql).await
    }

    pub async fn apply_errors(&self) -> anyhow::Result<i64> {
        query_value(self.client(), "SELECT coalesce(max(apply_error_count), 0) FROM pg_stat_subscription_stats WHERE subname = 'domicile_import'").await
    }

    pub async fn unsubscribe(&self) -> anyhow::Result<()> {
        unsubscribe(self.client(), &self.context.socket, &self.context.database).await
    }

    /// Also drops the roles that a rehearsal or a policy needed under their former names.
    pub async fn drop_import_role(&self, request: &ImportRequest) -> anyhow::Result<()> {
        if role_exists(self.client(), Login::Import).await? {
            let sql = format!(
                "REASSIGN OWNED BY {role} TO {}; DROP OWNED BY {role}; DROP ROLE {role}",
                ident(&request.spec.database.owner),
                role = ident(IMPORT_ROLE)
            );
            execute(&self.context.connect(Login::Superuser).await?.client, &sql).await?;
            let unused_sql = "SELECT format('DROP ROLE %I', rolname) FROM pg_roles WHERE rolname = ANY ($1::text[]::name[]) AND NOT rolcanlogin \
                AND rolname !~ '^(pg_|domicile)' AND oid NOT IN (SELECT refobjid FROM pg_shdepend UNION SELECT unnest(ARRAY[roleid, member]) FROM pg_auth_members)";
            let renames = &request.import.rename_roles;
            let former = Vec::from_iter(
                renames
                    .keys()
                    .filter(|name| renames.values().all(|new| new != *name)),
            );
            for row in self
                .client()
                .query(unused_sql, &[&former])
                .await
                .map_err(|e| redact_error(&e))?
            {
                execute(self.client(), row.try_get(0)?).await?;
            }
        }
        Ok(())
    }
}
