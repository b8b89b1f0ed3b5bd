//! Stores and reads exports, the personal data that is collected for access requests. A worker
//! claims an export step and writes its data to the ledger database in chunks. The API gateway
//! reads the chunks back to build the ZIP download. The data from one target is called a part of
//! the export.
//!
//! This module handles only ciphertext. Callers [encrypt](crate::encryption::ChunkKey::encrypt) and
//! [decrypt](crate::encryption::ChunkKey::decrypt) the chunks.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use bytes::BytesMut;
use jiff::Timestamp;
use jiff::civil::Date;
use serde::Deserialize;
use tokio_postgres::types::{IsNull, Json, ToSql, Type, to_sql_checked};
use uuid::Uuid;

use super::Ledger;
use super::error::LedgerError;
use super::json::{decode_error, decode_json};
use super::leases::{Lease, StepId};
use super::maintenance::update_batch_size;
use super::pool::Query;
use domicile_requests::evidence::Evidence;

/// The maximum number of chunks that one query returns.
pub const CHUNKS_PER_READ: u32 = 4;

const STORE_CHUNK_QUERY: Query = Query {
    sql: "SELECT worker.store_export_chunk($1, $2, $3, $4, $5)",
    types: &[Type::UUID, Type::INT4, Type::UUID, Type::INT4, Type::BYTEA],
    timeout: Duration::from_secs(5),
};
const COMPLETE_EXPORT_QUERY: Query = Query {
    sql: "SELECT worker.complete_export($1, $2, $3, $4, $5, $6)",
    types: &[
        Type::UUID,
        Type::INT4,
        Type::UUID,
        Type::INT4,
        Type::JSONB,
        Type::TEXT,
    ],
    timeout: Duration::from_secs(5),
};
const EXPIRE_EXPORTS_QUERY: Query = Query {
    sql: "SELECT worker.expire_exports($1)",
    types: &[Type::INT4],
    timeout: Duration::from_secs(20),
};
const ARCHIVE_QUERY: Query = Query {
    sql: "SELECT *, NULL::bytea AS recipient FROM gateway.read_export($1)",
    types: &[Type::UUID],
    timeout: Duration::from_secs(3),
};
const READ_CHUNKS_QUERY: Query = Query {
    sql: "SELECT number, ciphertext FROM gateway.export_chunks($1, $2, $3, $4)",
    types: &[Type::UUID, Type::INT4, Type::INT4, Type::INT4],
    timeout: Duration::from_secs(5),
};

/// A `bytea` parameter whose `Debug` output shows only its length. tokio-postgres logs all
/// parameters at verbose log levels.
pub(super) struct RedactedBytes<'a>(pub(super) &'a [u8]);

impl fmt::Debug for RedactedBytes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl ToSql for RedactedBytes<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        out.extend_from_slice(self.0);
        Ok(IsNull::No)
    }

    fn accepts(sql_type: &Type) -> bool {
        *sql_type == Type::BYTEA
    }

    to_sql_checked!();
}

/// The metadata that is needed to read a finished export.
#[derive(Clone, PartialEq, Eq)]
pub struct ExportArchive {
    /// With `wrapped_key`, the input for
    /// [`Keyring::chunk_key`](crate::encryption::Keyring::chunk_key).
    pub key_epoch: Date,
    pub wrapped_key: Vec<u8>,
    /// When the export became ready for download.
    pub ready_at: Timestamp,
    /// The exported data, ordered by target name.
    pub parts: Vec<ArchivePart>,
    /// The encrypted address to which a release would go. Only the desk receives it.
    pub recipient: Option<Vec<u8>>,
}

impl fmt::Debug for ExportArchive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ExportArchive({} parts)", self.parts.len())
    }
}

/// The part of an export that came from one target.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ArchivePart {
    pub target: String,
    /// Identifies the part within its export, as the `part_id` for reading and decrypting chunks.
    /// It is the [queue](StepId::queue) of the step that exported the part.
    #[serde(rename = "lane")]
    pub queue: i32,
    #[serde(rename = "pieces")]
    pub chunk_count: i32,
    pub exported_at: Timestamp,
    /// The evidence that the connector reported for the export.
    pub evidence: Evidence,
    /// The positions of the collections, records and files that staff have left out.
    pub excluded: BTreeSet<i64>,
}

/// The result of storing an export chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreChunkResult {
    Stored,
    /// Another worker has claimed the step, or a failover lost earlier chunks. The export must
    /// restart.
    LeaseLost,
    /// The request's export has reached the limit of 1 GiB.
    TooLarge,
}

impl Ledger {
    /// Stores the next chunk of an export. Storing the last chunk again is harmless, so the call
    /// can be retried after an error. Chunk 0 replaces all chunks from earlier claims.
    pub async fn store_chunk(
        &self,
        step: StepId,
        lease: Lease,
        index: i32,
        ciphertext: &[u8],
    ) -> Result<StoreChunkResult, LedgerError> {
        let ciphertext = RedactedBytes(ciphertext);
        let params: [&(dyn ToSql + Sync); 5] =
            [&step.request, &step.queue, &lease.0, &index, &ciphertext];
        let rows = self.pool.query(&STORE_CHUNK_QUERY, &params).await?;
        let code: &str = rows.first().ok_or_else(decode_error)?.try_get(0)?;
        match code {
            "kept" => Ok(StoreChunkResult::Stored),
            "lost" => Ok(StoreChunkResult::LeaseLost),
            "full" => Ok(StoreChunkResult::TooLarge),
            _ => Err(decode_error()),
        }
    }

    /// Marks an export step as done. On return, the step and its chunks are replicated to the
    /// quorum. If this was the request's last step, the request becomes ready for download.
    ///
    /// Returns false if the lease was lost, if chunks are missing, or if the call is a repetition.
    /// After an error the outcome is unknown, and the call can be retried.
    pub async fn complete_export(
        &self,
        step: StepId,
        lease: Lease,
        chunk_count: i32,
        evidence: &Evidence,
        rules_digest: &str,
    ) -> Result<bool, LedgerError> {
        let evidence = Json(evidence);
        let params: [&(dyn ToSql + Sync); 6] = [
            &step.request,
            &step.queue,
            &lease.0,
            &chunk_count,
            &evidence,
            &rules_digest,
        ];
        let rows = self.pool.query(&COMPLETE_EXPORT_QUERY, &params).await?;
        Ok(rows.first().ok_or_else(decode_error)?.try_get(0)?)
    }

    /// Closes one batch of requests whose export was not downloaded in time, and returns their
    /// number. Call it again until that is 0.
    pub async fn expire_exports(&self) -> Result<u64, LedgerError> {
        self.query_count(&EXPIRE_EXPORTS_QUERY, &[&update_batch_size()])
            .await
    }

    /// Returns the metadata that is needed to read an export, or `None` if the request is not
    /// ready.
    pub async fn get_archive(&self, id: Uuid) -> Result<Option<ExportArchive>, LedgerError> {
        self.query_archive(&ARCHIVE_QUERY, &id).await
    }

    pub(super) async fn query_archive(
        &self,
        query: &Query,
        param: &(dyn ToSql + Sync),
    ) -> Result<Option<ExportArchive>, LedgerError> {
        let rows = self.pool.query(query, &[param]).await?;
        let Some(row) = rows.first() else {
            return Ok(None);
        };
        Ok(Some(ExportArchive {
            key_epoch: row.try_get("epoch")?,
            wrapped_key: row.try_get("wrapped_key")?,
            ready_at: row.try_get("ready_at")?,
            parts: decode_json(row.try_get("parts")?)?,
            recipient: row.try_get("recipient")?,
        }))
    }

    /// Returns up to [`CHUNKS_PER_READ`] chunks of one part of an export, starting at
    /// `first_index`. The result is empty if there are no more chunks or the export was deleted.
    /// `part_id` is the part's `ArchivePart::queue`. Each item is a chunk's index and its
    /// ciphertext.
    pub async fn read_chunks(
        &self,
        id: Uuid,
        part_id: i32,
        first_index: i32,
    ) -> Result<Vec<(i32, Vec<u8>)>, LedgerError> {
        self.query_chunks(&READ_CHUNKS_QUERY, &id, part_id, first_index)
            .await
    }

    /// Runs a query for the chunks of one part of an export.
    pub(super) async fn query_chunks(
        &self,
        query: &Query,
        export: &(dyn ToSql + Sync),
        part_id: i32,
        first_index: i32,
    ) -> Result<Vec<(i32, Vec<u8>)>, LedgerError> {
        let limit = i32::try_from(CHUNKS_PER_READ).unwrap_or(1);
        let rows = self
            .pool
            .query(query, &[export, &part_id, &first_index, &limit])
            .await?;
        let chunks = rows
            .iter()
            .map(|row| Ok((row.try_get(0)?, row.try_get(1)?)));
        chunks.collect()
    }
}
