//! Reads the hash-chained audit log of user actions on privacy requests, for auditors. Also stores
//! checkpoints: the operator's signatures of the chain's head, its newest entry.
//!
//! Gateways and the desk read the entries, each with its own database role. The operator uses the
//! role `observer`.
//!
//! `functions/audit_log.sql` computes the hashes, and the `domicile_rules` crate verifies them. The
//! operator's queries never return the content of an entry.

use std::time::Duration;

use serde_json::Value;
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

use domicile_rules::audit_log::export::{CheckpointSignature, ExportPage};
use domicile_rules::audit_log::{AuditLogHead, Checkpoint};
use domicile_shared::postgres::{Session, sqlstate};

use super::Ledger;
use super::error::LedgerError;
use super::json::{decode_error, decode_json};
use super::migrate::redact_error;
use super::pool::Query;

/// The number of entries that one query returns at most.
const PAGE_SIZE: i32 = 1_000;

const GATEWAY_READ_QUERY: Query = Query {
    sql: "SELECT gateway.audit_page($1, $2)",
    types: &[Type::INT8, Type::INT4],
    timeout: Duration::from_secs(10),
};
const DESK_READ_QUERY: Query = Query {
    sql: "SELECT desk.audit_page($1, $2)",
    ..GATEWAY_READ_QUERY
};

impl Ledger {
    /// Returns the next page of entries after the sequence number `after`. An empty page marks the
    /// end.
    pub async fn read_audit_log(&self, after: u64) -> Result<ExportPage, LedgerError> {
        self.query_audit_log(&GATEWAY_READ_QUERY, after).await
    }

    /// Returns the next page of entries after the sequence number `after`, using the desk's
    /// database role. An empty page marks the end. Calls the SQL function `desk.audit_page`.
    pub async fn read_audit_log_for_desk(&self, after: u64) -> Result<ExportPage, LedgerError> {
        self.query_audit_log(&DESK_READ_QUERY, after).await
    }

    async fn query_audit_log(&self, query: &Query, after: u64) -> Result<ExportPage, LedgerError> {
        let after = i64::try_from(after).unwrap_or(i64::MAX);
        let rows = self.pool.query(query, &[&after, &PAGE_SIZE]).await?;
        decode_json(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }
}

/// A failure to read the head of the audit log or to store its signature. Never includes
/// PostgreSQL's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckpointError {
    #[error("the connection failed")]
    ConnectionFailed,
    #[error(
        "the ledger schema has not been created yet, or the store's instances still run an earlier release"
    )]
    SchemaMissing,
    #[error("the primary returned an error for the audit log query")]
    QueryFailed,
    #[error("the synchronous standbys did not confirm the commit")]
    CommitUnconfirmed,
    #[error("the audit log checkpoint data has an unexpected format")]
    UnexpectedFormat,
}

impl From<tokio_postgres::Error> for CheckpointError {
    fn from(error: tokio_postgres::Error) -> Self {
        match sqlstate(&error).map(|c| c.code()) {
            Some("42883" | "3F000") => Self::SchemaMissing,
            Some(_) => Self::QueryFailed,
            None => Self::ConnectionFailed,
        }
    }
}

/// Returns the head of the chain, and the hash and signature of the entry `last_signed` (0 if
/// nothing was signed yet). Requires an observer session.
pub async fn read_chain_head(
    session: &Session,
    last_signed: u64,
) -> Result<AuditLogHead, CheckpointError> {
    let last_signed = i64::try_from(last_signed).unwrap_or(i64::MAX);
    let _ = session.take_unreplicated();
    let params: [&(dyn ToSql + Sync); 1] = [&last_signed];
    let row = session
        .client
        .query_one("SELECT observer.head($1)", &params)
        .await?;
    ensure_replicated(session)?;
    let response: Value = row
        .try_get(0)
        .map_err(|_| CheckpointError::UnexpectedFormat)?;
    serde_json::from_value(response).map_err(|_| CheckpointError::UnexpectedFormat)
}

/// Stores a checkpoint's signature with its entry. Requires an observer session. After an error,
/// the signature may or may not be stored, and the call can be retried.
pub async fn store_signature(
    session: &Session,
    checkpoint: &Checkpoint,
    signature: &CheckpointSignature,
) -> Result<(), CheckpointError> {
    let number = i64::try_from(checkpoint.number).unwrap_or(i64::MAX);
    let signature =
        serde_json::to_value(signature).map_err(|_| CheckpointError::UnexpectedFormat)?;
    let mut params: Vec<&(dyn ToSql + Sync)> = vec![&number, &signature];
    let sql = match &checkpoint.cluster {
        Some(cluster) => {
            params.push(cluster);
            "SELECT observer.sign_for_cluster($1, $2, $3)"
        }
        None => "SELECT observer.sign($1, $2)",
    };
    session.client.execute(sql, &params).await?;
    ensure_replicated(session)
}

/// Appends a `restored` entry to the audit log of a ledger that was restored from a dump. Requires
/// a superuser connection to the ledger's database. Does nothing if the ledger predates the audit
/// log.
pub async fn log_restore(client: &Client) -> anyhow::Result<()> {
    // The ledger has not been migrated yet, and the function had another name before version 43.
    let sql = "DO $$ DECLARE entry jsonb := '{\"act\": \"restored\"}'; BEGIN \
        IF to_regprocedure('ledger.append_audit_entry(uuid, text, jsonb)') IS NOT NULL THEN \
            PERFORM ledger.append_audit_entry(NULL, NULL, entry); \
        ELSIF to_regprocedure('ledger.write_down(uuid, text, jsonb)') IS NOT NULL THEN \
            PERFORM ledger.write_down(NULL, NULL, entry); END IF; END $$";
    client
        .batch_execute(sql)
        .await
        .map_err(|e| redact_error(&e))
}

/// Fails if the synchronous standbys did not confirm the session's last commit.
fn ensure_replicated(session: &Session) -> Result<(), CheckpointError> {
    if session.take_unreplicated() {
        return Err(CheckpointError::CommitUnconfirmed);
    }
    Ok(())
}
