//! Takes over an erasure journal that an earlier release created under another owner, as it did in a
//! database with a default `role`.
//!
//! Such entries are real, and dropping them could bring erased people back. They are adopted only
//! the first time that this release runs on a data directory, which the absence of the cleanup role
//! shows. Until then the owner could add entries anyway. Any later table of that name is not trusted.

use std::time::Duration;

use anyhow::Context as _;
use futures::TryStreamExt as _;
use postgres_protocol::escape::escape_identifier;
use tokio_postgres::Client;
use tokio_postgres::binary_copy::{BinaryCopyOutRow, BinaryCopyOutStream};
use tokio_postgres::types::Type;
use tracing::warn;

use super::{SchemaState, StoredEntry};
use crate::postgres::logins;
use crate::postgres::session::{LocalConnection, PostgresSocket, execute, redact_error};
use domicile_backup::erasure_journal::JOURNAL_TRUSTED_SQL;
use domicile_shared::postgres::local::{Login, REPLAY_ROLE};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Selects whether `domicile.erased` is a table with the journal's columns.
const IS_JOURNAL_SQL: &str = "SELECT count(*) = 4 FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid \
    WHERE c.oid = to_regclass('domicile.erased') AND c.relkind = 'r' AND a.attgenerated = '' \
      AND (a.attname, a.atttypid) IN (('id', 'uuid'::regtype), ('sealed', 'bytea'::regtype), \
        ('erased_at', 'timestamptz'::regtype), ('object', 'bigint'::regtype))";

/// Adopts the journal if that is due. `client` is the superuser's connection to `database`.
pub async fn adopt_once(
    client: &mut Client,
    socket: &PostgresSocket,
    database: &str,
) -> anyhow::Result<()> {
    if logins::role_exists(client, Login::Cleanup).await? {
        return Ok(());
    }
    let sql = format!("SELECT NOT ({JOURNAL_TRUSTED_SQL}) AND ({IS_JOURNAL_SQL})");
    let is_due = client.query_one(&sql, &[]).await;
    if is_due.map_err(|e| redact_error(&e))?.try_get(0)? {
        let adopted = adopt(client, socket, database).await;
        logins::drop_replay_role(client).await?;
        adopted.context("failed to take over the erasure journal")?;
    }
    execute(client, &logins::ensure_role_sql(Login::Cleanup)).await
}

async fn adopt(client: &mut Client, socket: &PostgresSocket, database: &str) -> anyhow::Result<()> {
    logins::create_replay_role(client, database).await?;
    let role = escape_identifier(REPLAY_ROLE);
    let grants = format!(
        "GRANT USAGE ON SCHEMA domicile TO {role}; GRANT SELECT ON domicile.erased TO {role}; ALTER ROLE {role} BYPASSRLS"
    );
    execute(client, &grants).await?;
    let transaction = client.transaction().await.map_err(|e| redact_error(&e))?;
    // Workers must not add an entry between the copy and the replacement.
    execute(&transaction, "LOCK ONLY domicile.erased IN EXCLUSIVE MODE").await?;
    let reader =
        LocalConnection::connect_as(Login::Replay, socket, database, "", CONNECT_TIMEOUT).await?;
    let entries = read_entries(&reader.client).await;
    let entries = entries.map_err(|e| redact_error(&e))?;
    if !entries.is_empty() && super::inspect(&transaction).await? == SchemaState::Foreign {
        let name = format!("domicile_{:08x}", rand::random::<u32>());
        warn!(
            to = name,
            "renaming the schema domicile, which holds other objects besides the erasure journal"
        );
        execute(
            &transaction,
            &format!("ALTER SCHEMA domicile RENAME TO {name}"),
        )
        .await?;
    }
    if super::ensure(&transaction, true).await? == SchemaState::Current {
        super::insert(&transaction, &entries).await?;
    }
    transaction.commit().await.map_err(|e| redact_error(&e))
}

/// Uses `COPY`, because planning a `SELECT` runs the table's index expressions, with which its owner
/// could make the read fail.
async fn read_entries(reader: &Client) -> Result<Vec<StoredEntry>, tokio_postgres::Error> {
    let sql = "COPY domicile.erased (id, sealed, erased_at, object) TO STDOUT (FORMAT binary)";
    let types = [Type::UUID, Type::BYTEA, Type::TIMESTAMPTZ, Type::INT8];
    let rows = BinaryCopyOutStream::new(reader.copy_out(sql).await?, &types);
    let parse = |row: BinaryCopyOutRow| {
        Some(StoredEntry {
            id: row.try_get(0).ok()?,
            sealed: row.try_get(1).ok()?,
            erased_at: row.try_get(2).ok(),
            object: row.try_get(3).ok()?,
        })
    };
    let entries = rows.try_filter_map(|row| std::future::ready(Ok(parse(row))));
    entries.try_collect().await
}
