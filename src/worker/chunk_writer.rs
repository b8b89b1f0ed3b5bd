//! Stores the data that a connector exports for an access request as encrypted chunks in the
//! ledger. The API gateway builds the export ZIP from them.
//!
//! The writer buffers at most one chunk and one record. It fails as soon as the ledger reports that
//! the worker has lost its lease on the step.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::backoff::LEDGER_RETRY_DELAY;
use domicile_connectors::{ExportWriter, FailureReason, TargetError};
use domicile_ledger::encryption::ChunkKey;
use domicile_ledger::{ClaimedStep, Ledger, LedgerError, StoreChunkResult};
use domicile_requests::export_format;
use domicile_requests::export_format::{CHUNK_BYTES, FrameTag, MAX_RECORD_BYTES};

/// Maximum number of files per target. The gateway keeps the list of files in memory when it builds
/// the export ZIP.
const MAX_FILES: u32 = 20_000;

/// Writes the export of one data subject from one target.
pub struct ChunkWriter<'a> {
    ledger: &'a Ledger,
    /// Limits concurrent chunk writes, so that ledger connections remain available for erasures.
    write_permits: &'a Semaphore,
    step: &'a ClaimedStep,
    key: ChunkKey,
    /// Encoded frames that have not been stored yet.
    buffer: Vec<u8>,
    next_chunk: i32,
    /// The table or index of the last record. A frame with its name is written only when it
    /// changes.
    collection: Option<String>,
    file_count: u32,
    lease_lost: bool,
}

impl<'a> ChunkWriter<'a> {
    #[must_use]
    pub fn new(
        ledger: &'a Ledger,
        write_permits: &'a Semaphore,
        step: &'a ClaimedStep,
        key: ChunkKey,
    ) -> Self {
        Self {
            ledger,
            write_permits,
            step,
            key,
            buffer: Vec::new(),
            next_chunk: 0,
            collection: None,
            file_count: 0,
            lease_lost: false,
        }
    }

    /// Returns whether the lease was lost, in which case the step's next holder restarts the
    /// export.
    #[must_use]
    pub fn is_lease_lost(&self) -> bool {
        self.lease_lost
    }

    /// Stores the remaining data and returns the number of chunks. Always stores at least one
    /// chunk, which replaces any chunks from an earlier attempt.
    pub async fn finish(&mut self) -> Result<i32, TargetError> {
        if self.next_chunk == 0 || !self.buffer.is_empty() {
            self.store_chunk(self.buffer.len()).await?;
        }
        Ok(self.next_chunk)
    }

    async fn push_frame(&mut self, tag: FrameTag, content: &[u8]) -> Result<(), TargetError> {
        export_format::write_frame(&mut self.buffer, tag, content);
        while self.buffer.len() >= CHUNK_BYTES {
            self.store_chunk(CHUNK_BYTES).await?;
        }
        Ok(())
    }

    /// Encrypts the first `len` buffered bytes and stores them as the next chunk. Retries while the
    /// ledger is unavailable, until lease expiry cancels the future.
    async fn store_chunk(&mut self, len: usize) -> Result<(), TargetError> {
        let chunk = self.buffer.get(..len).unwrap_or_default();
        let (step, number) = (self.step.step, self.next_chunk);
        let ciphertext = self.key.encrypt(step.queue, number, chunk);
        let ciphertext = ciphertext
            .map_err(|error| TargetError::new(FailureReason::Refused, error.to_string()))?;
        loop {
            let result = {
                let _permit = self.write_permits.acquire().await;
                let call = self
                    .ledger
                    .store_chunk(step, self.step.lease, number, &ciphertext);
                call.await
            };
            match result {
                Ok(StoreChunkResult::Stored) => break,
                Ok(StoreChunkResult::LeaseLost) => {
                    self.lease_lost = true;
                    let message =
                        "the worker lost its lease on the export step; the export will restart";
                    return Err(TargetError::new(FailureReason::Protocol, message));
                }
                Ok(StoreChunkResult::TooLarge) => {
                    let message = "the export exceeds the limit of 1 GiB per request across all targets: fulfill the access request \
                         manually, then withdraw it in Domicile";
                    return Err(TargetError::new(FailureReason::Refused, message));
                }
                Err(LedgerError::Unavailable(_)) => {
                    let delay = LEDGER_RETRY_DELAY.sample(&mut rand::rng());
                    tokio::time::sleep(delay).await;
                }
                Err(error) => {
                    let message =
                        format!("failed to store the exported data in the ledger: {error}");
                    return Err(TargetError::new(FailureReason::Refused, message));
                }
            }
        }
        self.buffer.drain(..len);
        self.next_chunk += 1;
        Ok(())
    }

    async fn start_file(&mut self, name: &str) -> Result<(), TargetError> {
        self.file_count += 1;
        if self.file_count > MAX_FILES {
            let message = format!(
                "the target has more than {MAX_FILES} files for this data subject, which exceeds the export limit: fulfill the access \
                 request manually, then withdraw it in Domicile"
            );
            return Err(TargetError::new(FailureReason::Refused, message));
        }
        self.collection = None;
        self.push_frame(FrameTag::File, name.as_bytes()).await
    }

    async fn write_file_bytes(&mut self, bytes: &[u8]) -> Result<(), TargetError> {
        for chunk in bytes.chunks(CHUNK_BYTES) {
            self.push_frame(FrameTag::Bytes, chunk).await?;
        }
        Ok(())
    }
}

impl ExportWriter for ChunkWriter<'_> {
    fn write_record<'a>(
        &'a mut self,
        collection: &'a str,
        record: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        async move {
            let json = record.to_string();
            if json.len() > MAX_RECORD_BYTES {
                self.start_file(&format!("{collection}.json")).await?;
                return self.write_file_bytes(json.as_bytes()).await;
            }
            if self.collection.as_deref() != Some(collection) {
                self.collection = Some(collection.to_owned());
                self.push_frame(FrameTag::Collection, collection.as_bytes())
                    .await?;
            }
            self.push_frame(FrameTag::Record, json.as_bytes()).await
        }
        .boxed()
    }

    fn start_file<'a>(&'a mut self, name: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        self.start_file(name).boxed()
    }

    fn write_bytes<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        self.write_file_bytes(bytes).boxed()
    }
}
