//! Reads the hash-chained audit log for auditors, and stores the operator's signatures of its head.
//!
//! `functions/record.sql` computes the hashes, and the `domicile_rules` crate verifies them. The
//! operator's queries never return the content of an entry.

use std::time::Duration;

use serde_json::Value;
use tokio_postgres::Client;
use tokio_postgres::types::{ToSql, Type};

use domicile_rules::record::Head;
use domicile_rules::record::file::{Entry, Signature};
use domicile_shared::postgres::{Session, code};

use super::Ledger;
use super::error::LedgerError;
use super::filing::{not_understood, view};
use super::migrate::words;
use super::pool::Call;

/// The number of entries that one query returns at most.
const TOGETHER: i32 = 1_000;

const AT_GATEWAY: Call = Call {
    sql: "SELECT gateway.record($1, $2)",
    types: &[Type::INT8, Type::INT4],
    limit: Duration::from_secs(10),
};
const AT_DESK: Call = Call {
    sql: "SELECT desk.record($1, $2)",
    ..AT_GATEWAY
};

impl Ledger {
    /// Returns the next page of entries after the sequence number `after`. An empty page marks the
    /// end.
    pub async fn record(&self, after: u64) -> Result<Vec<Entry>, LedgerError> {
        self.record_by(&AT_GATEWAY, after).await
    }

    /// Like [`Self::read_audit_log`], for the desk's role.
    pub async fn record_at_desk(&self, after: u64) -> Result<Vec<Entry>, LedgerError> {
        self.record_by(&AT_DESK, after).await
    }

    async fn record_by(&self, call: &Call, after: u64) -> Result<Vec<Entry>, LedgerError> {
        let after = i64::try_from(after).unwrap_or(i64::MAX);
        let rows = self.pool.rows(call, &[&after, &TOGETHER]).await?;
        view(rows.first().ok_or_else(not_understood)?.try_get(0)?)
    }
}

/// Returns the head of the chain, and the hash and signature of the entry `last_signed` (0 if
/// nothing was signed yet). Requires an observer session.
pub async fn head(session: &Session, signed: u64) -> Result<Head, &'static str> {
    let signed = i64::try_from(signed).unwrap_or(i64::MAX);
    let _ = session.take_unreplicated();
    let of: [&(dyn ToSql + Sync); 1] = [&signed];
    let asked = session.client.query_one("SELECT observer.head($1)", &of);
    let row = asked.await.map_err(|e| refused(&e))?;
    certain(session)?;
    let said: Value = row.try_get(0).map_err(|_| STRANGE)?;
    serde_json::from_value(said).map_err(|_| STRANGE)
}

/// Stores a signature with the entry `number`. Requires an observer session. After an error, the
/// signature may or may not be stored, and the call can be retried.
pub async fn sign(
    session: &Session,
    number: u64,
    signature: &Signature,
) -> Result<(), &'static str> {
    let number = i64::try_from(number).unwrap_or(i64::MAX);
    let signature = serde_json::to_value(signature).map_err(|_| STRANGE)?;
    let of: [&(dyn ToSql + Sync); 2] = [&number, &signature];
    let told = session.client.execute("SELECT observer.sign($1, $2)", &of);
    told.await.map_err(|e| refused(&e))?;
    certain(session)
}

const STRANGE: &str = "the audit log checkpoint data has an unexpected format";

fn refused(error: &tokio_postgres::Error) -> &'static str {
    match code(error).map(|c| c.code()) {
        Some("42883" | "3F000") => {
            "the ledger schema has not been created yet, or the store's instances still run an earlier release"
        }
        Some(_) => "the primary returned an error for the audit log query",
        None => "the connection failed",
    }
}

/// Appends a `restored` entry to the audit log of a ledger that was restored from a dump. Requires
/// a superuser connection to the ledger's database. Does nothing if the ledger predates the audit
/// log.
pub async fn note_restore(client: &Client) -> anyhow::Result<()> {
    let note = "DO $$ BEGIN IF to_regprocedure('ledger.write_down(uuid, text, jsonb)') IS NOT NULL \
         THEN PERFORM ledger.write_down(NULL, NULL, '{\"act\": \"restored\"}'); END IF; END $$";
    client.batch_execute(note).await.map_err(|e| words(&e))
}

/// Fails if the synchronous standbys did not confirm the session's last commit.
fn certain(session: &Session) -> Result<(), &'static str> {
    if session.take_unreplicated() {
        return Err("the synchronous standbys did not confirm the commit");
    }
    Ok(())
}
