//! Downloads, decrypts and extracts a base backup as a stream, for a restore from the backup
//! bucket. The backup is stored in numbered chunks (`pieces` in its metadata).
//!
//! Only a few chunks are in memory at a time. A backup that fails `pg_verifybackup` is rejected.

use std::io::{Cursor, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::StreamExt as _;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::download::fetch;
use crate::postgres::binaries;
use crate::postgres::jobs::{JobContext, run_tool};
use domicile_backup::base_backup::BaseBackup;
use domicile_backup::bucket::BackupBucket;
use domicile_backup::layout::base_backup_chunk_path;
use domicile_shared::encryption::Keyring;
use domicile_shared::progress::Stage;
use domicile_shared::tls;

const MAX_CHUNK_BYTES: usize = 64 << 20;
const FETCH_CONCURRENCY: usize = 4;
const BLOCK_BYTES: usize = 512 << 10;
const BUFFERED_BLOCKS: usize = 8;
/// The checksum list that `pg_verifybackup` compares the files with.
const MANIFEST_FILE: &str = "backup_manifest";

/// Extracts a base backup into the new directory `pgdata`, and verifies it.
///
/// Fails if a chunk is missing or corrupt, or if none of the keys decrypts it.
pub async fn download_and_extract(
    tools: &JobContext,
    bucket: &BackupBucket,
    backup: &BaseBackup,
    keys: &Arc<Keyring>,
    pgdata: &Path,
) -> anyhow::Result<()> {
    let (sender, receiver) = mpsc::channel(1);
    let (task_keys, task_pgdata) = (keys.clone(), pgdata.to_owned());
    let (block_sender, blocks) = mpsc::channel(BUFFERED_BLOCKS);
    // Decoding and writing each keep a core busy.
    let stages = [
        spawn_blocking(move || decode(ChunkReader::new(receiver), &task_keys, &block_sender)),
        spawn_blocking(move || {
            unpack(ChunkReader::new(blocks), &task_pgdata).map_err(|e| extract_error(&e))
        }),
    ];
    let id = backup.id.as_str();
    let chunks = futures::stream::iter(0..backup.pieces).map(|number| async move {
        let name = base_backup_chunk_path(id, number);
        fetch(bucket, &name, MAX_CHUNK_BYTES).await
    });
    let mut chunks = Box::pin(chunks.buffered(FETCH_CONCURRENCY));
    let mut fetched_bytes = 0;
    tools.progress.record(Stage::Copy, 0, backup.bytes);
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk?;
        fetched_bytes += chunk.len() as u64;
        tools
            .progress
            .record(Stage::Copy, fetched_bytes, backup.bytes);
        // The extraction task has failed, and its error is returned below.
        if sender.send(chunk).await.is_err() {
            break;
        }
    }
    drop((sender, chunks));
    for result in futures::future::join_all(stages).await {
        result?.map_err(|reason| anyhow!("base backup {id} {reason}"))?;
    }
    verify(tools, pgdata).await
}

/// Reads the chunks from a channel as one byte stream.
struct ChunkReader {
    receiver: mpsc::Receiver<Vec<u8>>,
    chunk: Cursor<Vec<u8>>,
}

impl ChunkReader {
    fn new(receiver: mpsc::Receiver<Vec<u8>>) -> Self {
        Self {
            receiver,
            chunk: Cursor::default(),
        }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        loop {
            let read = self.chunk.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            match self.receiver.blocking_recv() {
                Some(chunk) => self.chunk = Cursor::new(chunk),
                None => return Ok(0),
            }
        }
    }
}

/// Returns a sentence fragment: the caller puts the backup's name before it.
fn extract_error(error: &std::io::Error) -> anyhow::Error {
    anyhow!("could not be extracted: {error}")
}

/// Decrypts and decompresses the chunks, until they end or the receiver of `blocks` fails.
fn decode(
    chunks: ChunkReader,
    keys: &Keyring,
    blocks: &mpsc::Sender<Vec<u8>>,
) -> anyhow::Result<()> {
    let mut tar =
        zstd::stream::read::Decoder::new(keys.decrypt(chunks)?).map_err(|e| extract_error(&e))?;
    loop {
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        let read = (&mut tar).take(BLOCK_BYTES as u64).read_to_end(&mut block);
        if read.map_err(|e| extract_error(&e))? == 0 || blocks.blocking_send(block).is_err() {
            return Ok(());
        }
    }
}

fn unpack(tar: ChunkReader, pgdata: &Path) -> std::io::Result<()> {
    tls::create_private_dir(pgdata)?;
    let mut archive = tar::Archive::new(tar);
    archive.set_preserve_permissions(true);
    archive.set_preserve_mtime(false);
    archive.unpack(pgdata)?;
    // Read to the end, because only then is truncation detected.
    std::io::copy(&mut archive.into_inner(), &mut std::io::sink()).map(drop)
}

/// Checks all files against the backup manifest, if the image has `pg_verifybackup`.
async fn verify(tools: &JobContext, pgdata: &Path) -> anyhow::Result<()> {
    let manifest = pgdata.join(MANIFEST_FILE);
    if !manifest.exists() {
        return Ok(());
    }
    if tools.binaries.dir.join("pg_verifybackup").is_file() {
        let mut command = binaries::command(&tools.binaries.dir, "pg_verifybackup");
        // The WAL is restored later.
        command
            .args(["--exit-on-error", "--no-parse-wal"])
            .arg(pgdata);
        run_tool(command, "pg_verifybackup", tools, None, Duration::MAX).await?;
    }
    // The manifest does not belong in PGDATA, and would soon be outdated.
    std::fs::remove_file(&manifest).with_context(|| format!("failed to remove {MANIFEST_FILE}"))
}
