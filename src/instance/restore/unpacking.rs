//! Downloads, decrypts and extracts a base backup as a stream.
//!
//! Only a few chunks are in memory at a time. A backup that fails `pg_verifybackup` is rejected.

use std::io::{Cursor, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use tokio::sync::mpsc;

use super::fetching::fetch;
use crate::postgres::jobs::{Tools, supervise};
use crate::postgres::programs;
use domicile_backup::backups::Done;
use domicile_backup::bucket::Bucket;
use domicile_backup::layout::base_piece;
use domicile_shared::sealing::Keys;
use domicile_shared::tls;

const PIECE: usize = 64 << 20;
const AT_ONCE: usize = 4;
/// The checksum list that `pg_verifybackup` compares the files with.
const MANIFEST: &str = "backup_manifest";

/// Extracts a base backup into the new directory `pgdata`, and verifies it.
///
/// Fails if a chunk is missing or corrupt, or if none of the keys decrypts it.
pub async fn unpack(
    tools: &Tools,
    bucket: &Bucket,
    done: &Done,
    keys: &Arc<Keys>,
    into: &Path,
) -> Result<(), String> {
    let (to, from) = mpsc::channel(1);
    let (own, folder) = (keys.clone(), into.to_owned());
    let extracting = tokio::task::spawn_blocking(move || {
        let pieces = Pieces {
            from,
            piece: Cursor::default(),
        };
        extract(pieces, &own, &folder)
    });
    let id = done.id.as_str();
    let pieces = futures::stream::iter(0..done.pieces).map(|number| async move {
        let name = base_piece(id, number);
        fetch(bucket, &name, PIECE).await
    });
    let mut pieces = Box::pin(pieces.buffered(AT_ONCE));
    while let Some(piece) = pieces.next().await {
        // The extraction task has failed, and its error is returned below.
        if to.send(piece?).await.is_err() {
            break;
        }
    }
    drop((to, pieces));
    let extracted = extracting
        .await
        .map_err(|e| e.to_string())
        .and_then(|done| done);
    extracted.map_err(|why| format!("base backup {id} {why}"))?;
    verify(tools, into).await
}

/// Reads the chunks from a channel as one byte stream.
struct Pieces {
    from: mpsc::Receiver<Vec<u8>>,
    piece: Cursor<Vec<u8>>,
}

impl Read for Pieces {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        loop {
            let read = self.piece.read(buffer)?;
            if read > 0 || buffer.is_empty() {
                return Ok(read);
            }
            match self.from.blocking_recv() {
                Some(piece) => self.piece = Cursor::new(piece),
                None => return Ok(0),
            }
        }
    }
}

fn extract(pieces: Pieces, keys: &Keys, into: &Path) -> Result<(), String> {
    let unwritten = |e: std::io::Error| format!("could not be extracted: {e}");
    tls::make_private(into).map_err(unwritten)?;
    let small = keys.open(pieces)?;
    let tar = zstd::stream::read::Decoder::new(small).map_err(unwritten)?;
    let mut archive = tar::Archive::new(tar);
    archive.set_preserve_permissions(true);
    archive.set_preserve_mtime(false);
    archive.unpack(into).map_err(unwritten)?;
    // Read to the end, because only then is truncation detected.
    std::io::copy(&mut archive.into_inner(), &mut std::io::sink()).map_err(unwritten)?;
    Ok(())
}

/// Checks all files against the backup manifest, if the image has `pg_verifybackup`.
async fn verify(tools: &Tools, data: &Path) -> Result<(), String> {
    let manifest = data.join(MANIFEST);
    if !manifest.exists() {
        return Ok(());
    }
    if tools.programs.dir.join("pg_verifybackup").is_file() {
        let mut command = programs::command(&tools.programs.dir, "pg_verifybackup");
        // The WAL is restored later.
        command
            .args(["--exit-on-error", "--no-parse-wal"])
            .arg(data);
        supervise(command, "pg_verifybackup", tools, None, Duration::MAX).await?;
    }
    // The manifest does not belong in PGDATA, and would soon be outdated.
    std::fs::remove_file(&manifest).map_err(|e| format!("failed to remove {MANIFEST}: {e}"))
}
