//! Stores a connector's exported data in the ledger as encrypted chunks.
//!
//! The writer buffers at most one chunk and one record. It fails as soon as the ledger reports that
//! the step's lease was lost.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::backoff;
use crate::pieces::{self, PIECE, RECORD, Tag};
use domicile_connectors::{ExportWriter, TargetError, FailureReason};
use domicile_ledger::sealing::ChunkKey;
use domicile_ledger::{ClaimedStep, StoreChunkResult, Ledger, LedgerError};

/// Maximum number of files per target. The gateway keeps the list of files in memory when it builds
/// the archive.
const FILES: u32 = 20_000;
/// Range of the delay between attempts to reach the ledger.
const AGAIN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));

/// Writes the export of one data subject from one target.
pub struct PieceWriter<'a> {
    ledger: &'a Ledger,
    /// Limits concurrent chunk writes, so that ledger connections remain available for erasures.
    room: &'a Semaphore,
    step: &'a ClaimedStep,
    key: ChunkKey,
    /// Encoded frames that have not been stored yet.
    stream: Vec<u8>,
    number: i32,
    collection: Option<String>,
    files: u32,
    lost: bool,
}

impl<'a> PieceWriter<'a> {
    #[must_use]
    pub fn new(ledger: &'a Ledger, room: &'a Semaphore, step: &'a ClaimedStep, key: ChunkKey) -> Self {
        Self {
            ledger,
            room,
            step,
            key,
            stream: Vec::new(),
            number: 0,
            collection: None,
            files: 0,
            lost: false,
        }
    }

    /// Returns whether the lease was lost, in which case the step's next holder restarts the
    /// export.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost
    }

    /// Stores the remaining data and returns the number of chunks. Always stores at least one
    /// chunk, which replaces any chunks from an earlier attempt.
    pub async fn end(&mut self) -> Result<i32, TargetError> {
        if self.number == 0 || !self.stream.is_empty() {
            self.keep(self.stream.len()).await?;
        }
        Ok(self.number)
    }

    async fn frame(&mut self, tag: Tag, content: &[u8]) -> Result<(), TargetError> {
        pieces::write(&mut self.stream, tag, content);
        while self.stream.len() >= PIECE {
            self.keep(PIECE).await?;
        }
        Ok(())
    }

    /// Encrypts the first `len` buffered bytes and stores them as the next chunk. Retries while the
    /// ledger is unavailable, until lease expiry cancels the future.
    async fn keep(&mut self, bytes: usize) -> Result<(), TargetError> {
        let piece = self.stream.get(..bytes).unwrap_or_default();
        let (step, number) = (self.step.step, self.number);
        let sealed = self.key.encrypt(step.queue, number, piece);
        let sealed = sealed.map_err(|why| TargetError::new(FailureReason::Refused, why.to_string()))?;
        loop {
            let kept = {
                let _place = self.room.acquire().await;
                let keeping = self.ledger.store_chunk(step, self.step.lease, number, &sealed);
                keeping.await
            };
            match kept {
                Ok(StoreChunkResult::Stored) => break,
                Ok(StoreChunkResult::LeaseLost) => {
                    self.lost = true;
                    let words =
                        "the worker lost its lease on the export step; the export will restart";
                    return Err(TargetError::new(FailureReason::Protocol, words));
                }
                Ok(StoreChunkResult::TooLarge) => {
                    let words = "the export exceeds the limit of 1 GiB per request across all targets: fulfill the access request \
                         manually, then withdraw it in Domicile";
                    return Err(TargetError::new(FailureReason::Refused, words));
                }
                Err(LedgerError::Unavailable(_)) => {
                    let pause = backoff::pick(AGAIN, &mut rand::rng());
                    tokio::time::sleep(pause).await;
                }
                Err(error) => {
                    let words = format!("failed to store the exported data in the ledger: {error}");
                    return Err(TargetError::new(FailureReason::Refused, words));
                }
            }
        }
        self.stream.drain(..bytes);
        self.number += 1;
        Ok(())
    }

    async fn begin_file(&mut self, name: &str) -> Result<(), TargetError> {
        self.files += 1;
        if self.files > FILES {
            let words = format!(
                "the target has more than {FILES} files for this data subject, which exceeds the export limit: fulfill the access \
                 request manually, then withdraw it in Domicile"
            );
            return Err(TargetError::new(FailureReason::Refused, words));
        }
        self.collection = None;
        self.frame(Tag::File, name.as_bytes()).await
    }

    async fn more_bytes(&mut self, bytes: &[u8]) -> Result<(), TargetError> {
        for some in bytes.chunks(PIECE) {
            self.frame(Tag::Bytes, some).await?;
        }
        Ok(())
    }
}

impl ExportWriter for PieceWriter<'_> {
    fn write_record<'a>(
        &'a mut self,
        collection: &'a str,
        record: &'a Value,
    ) -> BoxFuture<'a, Result<(), TargetError>> {
        async move {
            let json = record.to_string();
            if json.len() > RECORD {
                self.begin_file(&format!("{collection}.json")).await?;
                return self.more_bytes(json.as_bytes()).await;
            }
            if self.collection.as_deref() != Some(collection) {
                self.collection = Some(collection.to_owned());
                self.frame(Tag::Collection, collection.as_bytes()).await?;
            }
            self.frame(Tag::Record, json.as_bytes()).await
        }
        .boxed()
    }

    fn start_file<'a>(&'a mut self, name: &'a str) -> BoxFuture<'a, Result<(), TargetError>> {
        self.begin_file(name).boxed()
    }

    fn write_bytes<'a>(&'a mut self, bytes: &'a [u8]) -> BoxFuture<'a, Result<(), TargetError>> {
        self.more_bytes(bytes).boxed()
    }
}
