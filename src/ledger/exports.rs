//! Stores exports in the ledger in chunks (for workers), and reads them back (for gateways).
//!
//! This module handles only ciphertext. Callers [encrypt](crate::encryption::ChunkKey::encrypt) and
//! [decrypt](crate::encryption::ChunkKey::decrypt) the chunks.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use bytes::BytesMut;
use tokio_postgres::types::{IsNull, Json, ToSql, Type, to_sql_checked};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::filing::{not_understood, view};
use super::pool::Call;
use super::types::{Archive, Claimed, Kept, Lease, StepId};
use super::work::{at_once, claimed};
use crate::model::Evidence;

/// The maximum number of chunks that one query returns.
pub const PIECES_AT_ONCE: u32 = 4;

const CLAIM: Call = Call {
    sql: "SELECT * FROM worker.claim_export($1, $2, $3, $4)",
    types: &[Type::TEXT, Type::TEXT, Type::TEXT, Type::FLOAT8],
    limit: Duration::from_secs(5),
};
const KEEP: Call = Call {
    sql: "SELECT worker.keep($1, $2, $3, $4, $5)",
    types: &[Type::UUID, Type::INT4, Type::UUID, Type::INT4, Type::BYTEA],
    limit: Duration::from_secs(5),
};
const DELIVER: Call = Call {
    sql: "SELECT worker.deliver($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::UUID,
        Type::INT4,
        Type::UUID,
        Type::INT4,
        Type::JSONB,
        Type::TEXT,
    ],
    limit: Duration::from_secs(5),
};
const EXPIRE: Call = Call {
    sql: "SELECT worker.expire($1)",
    types: &[Type::INT4],
    limit: Duration::from_secs(20),
};
const ARCHIVE: Call = Call {
    sql: "SELECT * FROM gateway.archive($1)",
    types: &[Type::UUID],
    limit: Duration::from_secs(3),
};
const PIECES: Call = Call {
    sql: "SELECT number, sealed FROM gateway.pieces($1, $2, $3, $4)",
    types: &[Type::UUID, Type::INT4, Type::INT4, Type::INT4],
    limit: Duration::from_secs(5),
};

/// A `bytea` parameter whose `Debug` output shows only its length. tokio-postgres logs all
/// parameters at verbose log levels.
struct Piece<'a>(&'a [u8]);

impl fmt::Debug for Piece<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl ToSql for Piece<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(of: &Type) -> bool {
        *of == Type::BYTEA
    }

    to_sql_checked!();
}

impl Ledger {
    /// Claims one export step at a target, like [`Ledger::claim_erasures`].
    pub async fn claim_export(
        &self,
        target: &str,
        region: &str,
        worker: &str,
        lease: Duration,
    ) -> Result<Option<Claimed>, LedgerError> {
        let of: [&(dyn ToSql + Sync); 4] = [&target, &region, &worker, &lease.as_secs_f64()];
        let rows = self.pool.rows(&CLAIM, &of).await?;
        rows.first().map(claimed).transpose()
    }

    /// Stores the next chunk of an export. Storing the last chunk again is harmless, so the call
    /// can be retried after an error. Chunk 0 replaces all chunks from earlier claims.
    pub async fn keep(
        &self,
        step: StepId,
        lease: Lease,
        number: i32,
        sealed: &[u8],
    ) -> Result<Kept, LedgerError> {
        let sealed = Piece(sealed);
        let of: [&(dyn ToSql + Sync); 5] = [&step.request, &step.lane, &lease.0, &number, &sealed];
        let rows = self.pool.rows(&KEEP, &of).await?;
        let said: &str = rows.first().ok_or_else(not_understood)?.try_get(0)?;
        match said {
            "kept" => Ok(Kept::Yes),
            "lost" => Ok(Kept::Lost),
            "full" => Ok(Kept::Full),
            _ => Err(not_understood()),
        }
    }

    /// Marks an export step as done. On return, the step and its chunks are replicated to the
    /// quorum. If this was the request's last step, the request becomes ready for download.
    ///
    /// Returns false if the lease was lost, if chunks are missing, or if the call is a repetition.
    /// After an error the outcome is unknown, and the call can be retried.
    pub async fn deliver(
        &self,
        step: StepId,
        lease: Lease,
        pieces: i32,
        evidence: &Evidence,
        rules: &str,
    ) -> Result<bool, LedgerError> {
        let evidence = Json(evidence);
        let of: [&(dyn ToSql + Sync); 6] = [
            &step.request,
            &step.lane,
            &lease.0,
            &pieces,
            &evidence,
            &rules,
        ];
        let rows = self.pool.rows(&DELIVER, &of).await?;
        Ok(rows.first().ok_or_else(not_understood)?.try_get(0)?)
    }

    /// Closes one batch of requests whose export was not downloaded in time, and returns their
    /// number. Call it again until that is 0.
    pub async fn expire(&self) -> Result<u64, LedgerError> {
        self.number(&EXPIRE, &[&at_once()]).await
    }

    /// Returns the metadata that is needed to read an export, or `None` if the request is not
    /// ready.
    pub async fn archive(&self, id: Uuid) -> Result<Option<Archive>, LedgerError> {
        self.archive_by(&ARCHIVE, &id).await
    }

    pub(super) async fn archive_by(
        &self,
        call: &Call,
        what: &(dyn ToSql + Sync),
    ) -> Result<Option<Archive>, LedgerError> {
        let rows = self.pool.rows(call, &[what]).await?;
        let Some(row) = rows.first() else {
            return Ok(None);
        };
        Ok(Some(Archive {
            key_epoch: row.try_get("epoch")?,
            wrapped_key: row.try_get("wrapped_key")?,
            ready_at: row.try_get("ready_at")?,
            parts: view(row.try_get("parts")?)?,
        }))
    }

    /// Returns up to [`CHUNKS_PER_READ`] chunks of one part of an export, starting at
    /// `first_index`. The result is empty if there are no more chunks or the export was deleted.
    pub async fn pieces(
        &self,
        id: Uuid,
        lane: i32,
        first: i32,
    ) -> Result<Vec<(i32, Vec<u8>)>, LedgerError> {
        self.pieces_by(&PIECES, id, lane, first).await
    }

    pub(super) async fn pieces_by(
        &self,
        call: &Call,
        id: Uuid,
        lane: i32,
        first: i32,
    ) -> Result<Vec<(i32, Vec<u8>)>, LedgerError> {
        let most = i32::try_from(PIECES_AT_ONCE).unwrap_or(1);
        let rows = self.pool.rows(call, &[&id, &lane, &first, &most]).await?;
        let pieces = rows
            .iter()
            .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)));
        pieces.collect()
    }
}
