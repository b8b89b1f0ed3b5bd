//! Takes a base backup in the archiver process: streams `pg_basebackup` through compression and
//! encryption, and uploads the result to the bucket in chunks.
//!
//! Only a few chunks are in memory at a time. A backup is marked as complete only after the bucket
//! has all the WAL that it needs.

use std::io::{Read as _, Write};
use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use jiff::Timestamp;
use nix::fcntl::{FcntlArg, fcntl};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::sync::{mpsc, oneshot};

use super::{ArchiveArgs, STATEMENT_TIMEOUT, lineage, memory, parse_reported_lsn};
use crate::postgres::priority::{WORKLOAD_NICENESS, set_niceness};
use crate::postgres::session::Session;
use crate::postgres::{binaries, jobs};
use domicile_api::names;
use domicile_backup::base_backup::BaseBackup;
use domicile_backup::bucket::BackupBucket;
use domicile_backup::layout::{
    BACKUP_METADATA_FILE, base_backup_chunk_path, base_backup_dir, key_suffix,
};
use domicile_backup::mounted_secret::BackupSecret;
use domicile_backup::wal_listing::WalListing;
use domicile_backup::{codec, retention};
use domicile_shared::backoff::Backoff;
use domicile_shared::encryption::encrypting_writer;
use domicile_shared::files;
use domicile_shared::postgres::pinned::REPLICATION_OPTIONS;
use domicile_shared::progress::ProgressMeter;

/// Number of chunks that are uploaded concurrently.
const UPLOAD_CONCURRENCY: usize = 4;
/// Size of the pipe from `pg_basebackup`. This is the maximum for an unprivileged process.
const PIPE_BUFFER_BYTES: i32 = 1 << 20;
/// Number of bytes to keep from the start of the tar stream. It begins with `backup_label`, which
/// holds the start LSN.
const LABEL_PREFIX_BYTES: usize = 4096;
/// How long to wait for the WAL that a backup needs to be archived.
const WAL_ARCHIVE_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long to wait for the primary to start archiving. Its kubelet may mount the backup Secret later
/// than this instance's.
const LINEAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// Intervals between checks of the bucket during these waits.
const WAL_POLL_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Start of the backup's `postgresql.conf`. Domicile ignores that file; it applies when a user
/// starts PostgreSQL on an unpacked backup manually.
const MANUAL_RESTORE_CONF: &str = "# This backup contains data subjects who were erased later. TCP connections are disabled until you change this.\n\
    listen_addresses = ''\n";
/// Selects the settings that must be at least as high during recovery as on the server that wrote
/// the WAL.
const RECOVERY_MINIMUMS_SQL: &str = "SELECT name || ' = ' || setting || E'\\n' FROM pg_settings WHERE name IN ('max_connections', \
    'max_worker_processes', 'max_wal_senders', 'max_prepared_transactions', 'max_locks_per_transaction') ORDER BY 1";

/// Takes the base backup `id`. The arguments are owned because it runs as a task.
pub async fn take_base_backup(
    args: ArchiveArgs,
    destination: BackupSecret,
    id: String,
    progress: ProgressMeter,
) -> anyhow::Result<()> {
    Box::pin(try_take_base_backup(&args, &destination, &id, progress)).await
}

async fn try_take_base_backup(
    args: &ArchiveArgs,
    destination: &BackupSecret,
    id: &str,
    progress: ProgressMeter,
) -> anyhow::Result<()> {
    let session = Session::connect(&args.run_dir, args.port, "postgres", STATEMENT_TIMEOUT).await?;
    let store_bucket =
        BackupBucket::open(&destination.destination, &destination.credentials)?.with_retries();
    let major = crate::postgres::data_directory::major_version(&args.data);
    let lineage_dir =
        wait_for_lineage(&store_bucket, &destination.destination.store_uid, major).await?;
    let bucket = store_bucket.with_subdir(&lineage_dir);
    let manifest_key = format!("{}{BACKUP_METADATA_FILE}", base_backup_dir(id));
    if bucket.get(&manifest_key, 64 << 10).await?.is_some() {
        return Ok(());
    }
    let mut conf = MANUAL_RESTORE_CONF.to_owned();
    for row in session.query_all(RECOVERY_MINIMUMS_SQL).await? {
        conf.push_str(row.try_get(0)?);
    }
    files::replace(&args.data.join("postgresql.conf"), conf.as_bytes(), 0o600)?;
    let started_at = Timestamp::now();
    let recipient = destination.recipient(&retention::format_day(started_at));
    let recipient =
        recipient.ok_or_else(|| anyhow::anyhow!("no backup encryption key is available yet"))?;
    let uploaded = upload_backup(args, &bucket, id, recipient, progress).await?;
    let end = lineage::query_wal_end(&session).await?;
    let wait_started_at = Instant::now();
    let sql = "SELECT bytes_per_wal_segment::bigint FROM pg_control_init()";
    let segment_bytes = u64::try_from(session.query_one(sql).await?.try_get::<_, i64>(0)?)?;
    wait_for_archived_wal(&bucket, uploaded.start_lsn, end, segment_bytes).await?;
    let behind_seconds = wait_started_at.elapsed().as_millis().div_ceil(1000);
    let behind_seconds = u64::try_from(behind_seconds).unwrap_or(u64::MAX);
    let manifest = BaseBackup {
        id: id.to_owned(),
        begun_at: started_at,
        finished_at: Timestamp::now(),
        start: uploaded.start_lsn,
        end,
        pieces: uploaded.chunks,
        bytes: uploaded.bytes,
        unpacked_bytes: uploaded.uncompressed_bytes,
        behind_seconds: Some(behind_seconds),
        key: Some(key_suffix(recipient).to_owned()),
    };
    bucket
        .put(&manifest_key, serde_json::to_vec_pretty(&manifest)?)
        .await?;
    Ok(())
}

async fn wait_for_lineage(
    bucket: &BackupBucket,
    archive_id: &str,
    major: Option<u32>,
) -> anyhow::Result<String> {
    let (started_at, mut backoff) = (Instant::now(), WAL_POLL_BACKOFF);
    loop {
        if let Some(dir) = lineage::find_latest_of_version(bucket, archive_id, major).await? {
            return Ok(dir);
        }
        anyhow::ensure!(
            started_at.elapsed() < LINEAGE_TIMEOUT,
            "timed out after {LINEAGE_TIMEOUT:?} waiting for the primary to start WAL archiving"
        );
        backoff.wait().await;
    }
}

/// The result of uploading the backup stream.
struct UploadSummary {
    start_lsn: u64,
    chunks: u64,
    bytes: u64,
    uncompressed_bytes: u64,
}

/// Runs `pg_basebackup` and uploads its output, encrypted with the public key `recipient`.
async fn upload_backup(
    args: &ArchiveArgs,
    bucket: &BackupBucket,
    id: &str,
    recipient: &str,
    progress: ProgressMeter,
) -> anyhow::Result<UploadSummary> {
    let mut command = binaries::command(&args.bin, "pg_basebackup");
    command
        .args([
            "--pgdata=-",
            "--format=tar",
            "--wal-method=none",
            "--progress",
        ])
        .args(["--checkpoint=fast", "--no-password", "--username=postgres"])
        .arg(format!("--host={}", args.run_dir.display()))
        .arg(format!("--port={}", args.port))
        // This application name keeps the connection from being treated as an unauthorized
        // replication client.
        .env("PGAPPNAME", names::BASE_BACKUP)
        .env("PGOPTIONS", REPLICATION_OPTIONS)
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    // PostgreSQL sends no faster than this process reads, so the lower priority throttles it too.
    set_niceness(child.id(), WORKLOAD_NICENESS);
    let stdout = child
        .stdout
        .take()
        .map(tokio::process::ChildStdout::into_owned_fd);
    let stdout = stdout
        .ok_or_else(|| anyhow::anyhow!("failed to capture the output of pg_basebackup"))??;
    let stderr = child.stderr.take();
    let stderr = tokio::spawn(async move {
        let mut text = String::new();
        if let Some(stderr) = stderr {
            let mut lines = BufReader::new(stderr).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if !jobs::record_backup_progress(&line, &progress) && text.len() < 1 << 16 {
                    text.extend([&line, "\n"]);
                }
            }
        }
        text
    });
    let (chunks_tx, chunks_rx) = mpsc::channel(1);
    let recipient = recipient.to_owned();
    let (result_tx, packed) = oneshot::channel();
    // Use a dedicated thread, because a thread cannot raise its priority again.
    std::thread::Builder::new()
        .name("base-backup".to_owned())
        .spawn(move || {
            set_niceness(None, WORKLOAD_NICENESS);
            let _ = result_tx.send(compress_and_encrypt(stdout, &recipient, chunks_tx));
        })?;
    let (mut count, mut bytes) = (0, 0);
    let numbered =
        futures::stream::unfold(chunks_rx, |mut chunks_rx: mpsc::Receiver<Bytes>| async {
            Some((chunks_rx.recv().await?, chunks_rx))
        })
        .enumerate();
    let uploads = numbered.map(|(number, chunk)| async move {
        let name = base_backup_chunk_path(id, u64::try_from(number).unwrap_or(u64::MAX));
        let length = chunk.len();
        bucket.put(&name, chunk).await.map(|()| length)
    });
    let mut uploads = Box::pin(uploads.buffer_unordered(UPLOAD_CONCURRENCY));
    while let Some(length) = uploads.next().await {
        count += 1;
        bytes += length? as u64;
    }
    drop(uploads);
    let packed = packed.await?;
    let status = child.wait().await?;
    if !status.success() {
        let stderr = stderr.await.unwrap_or_default();
        let message: String = error_line(&stderr).chars().take(300).collect();
        anyhow::bail!("pg_basebackup failed ({status}): {message}");
    }
    let (uncompressed_bytes, label) = packed?;
    let start = parse_start_lsn(&label).ok_or_else(|| {
        anyhow::anyhow!("the output of pg_basebackup does not contain the start WAL location")
    })?;
    Ok(UploadSummary {
        start_lsn: parse_reported_lsn(&start)?,
        chunks: count,
        bytes,
        uncompressed_bytes,
    })
}

/// Returns the last line of `pg_basebackup`'s stderr that states an error, or else its last line.
/// Details and hints follow their error.
fn error_line(stderr: &str) -> &str {
    const PREFIXES: [&str; 4] = ["pg_basebackup: error:", "ERROR:", "FATAL:", "PANIC:"];
    let find_last = |predicate: fn(&str) -> bool| stderr.lines().rfind(|line| predicate(line));
    find_last(|line| PREFIXES.iter().any(|prefix| line.starts_with(prefix)))
        .or_else(|| find_last(|line| !line.trim().is_empty()))
        .unwrap_or_default()
}

/// Compresses and encrypts the stream into chunks. Returns its uncompressed length and its first
/// `LABEL_PREFIX_BYTES` bytes.
fn compress_and_encrypt(
    stdout: OwnedFd,
    recipient: &str,
    chunks_tx: mpsc::Sender<Bytes>,
) -> anyhow::Result<(u64, Vec<u8>)> {
    // Best effort: a larger pipe means fewer context switches.
    let _ = fcntl(&stdout, FcntlArg::F_SETPIPE_SZ(PIPE_BUFFER_BYTES));
    let mut stdout = std::fs::File::from(stdout);
    let encryptor = encrypting_writer(recipient, ChunkWriter::new(chunks_tx))?;
    let mut compressor = zstd::stream::write::Encoder::new(encryptor, codec::COMPRESSION_LEVEL)?;
    compressor.multithread(memory::compression_threads())?;
    let (mut total_bytes, mut prefix) = (0, Vec::with_capacity(LABEL_PREFIX_BYTES));
    let mut buffer = vec![0; 256 << 10];
    loop {
        let read = stdout.read(&mut buffer)?;
        let Some(part) = buffer.get(..read).filter(|part| !part.is_empty()) else {
            break;
        };
        let missing = LABEL_PREFIX_BYTES
            .saturating_sub(prefix.len())
            .min(part.len());
        prefix.extend_from_slice(part.get(..missing).unwrap_or_default());
        compressor.write_all(part)?;
        total_bytes += read as u64;
    }
    compressor.finish()?.finish()?.finish()?;
    Ok((total_bytes, prefix))
}

/// A writer that splits its input into fixed-size chunks and sends them to a channel.
struct ChunkWriter {
    chunk: Vec<u8>,
    chunk_size: usize,
    sender: mpsc::Sender<Bytes>,
}

impl ChunkWriter {
    fn new(sender: mpsc::Sender<Bytes>) -> Self {
        let size = memory::chunk_size();
        Self {
            chunk: Vec::with_capacity(size),
            chunk_size: size,
            sender,
        }
    }

    fn send_chunk(&mut self) -> std::io::Result<()> {
        let chunk = std::mem::replace(&mut self.chunk, Vec::with_capacity(self.chunk_size));
        // A closed channel means that the upload failed. The uploader reports the cause.
        self.sender
            .blocking_send(chunk.into())
            .map_err(|_| std::io::Error::other("failed to upload a chunk of the base backup"))
    }

    fn finish(mut self) -> std::io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        self.send_chunk()
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let accepted = (self.chunk_size - self.chunk.len()).min(bytes.len());
        self.chunk
            .extend_from_slice(bytes.get(..accepted).unwrap_or_default());
        if self.chunk.len() == self.chunk_size {
            self.send_chunk()?;
        }
        Ok(accepted)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Extracts the start LSN from `backup_label` at the beginning of a tar stream.
fn parse_start_lsn(tar: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(tar);
    let (_, rest) = text.split_once("START WAL LOCATION: ")?;
    rest.split_whitespace().next().map(str::to_owned)
}

/// Waits until the bucket has the WAL from `start` to `end`.
///
/// A standby can have WAL that a later primary discards. That WAL is never archived, so the wait
/// times out and the backup is not marked as complete.
async fn wait_for_archived_wal(
    bucket: &BackupBucket,
    start: u64,
    end: u64,
    segment_bytes: u64,
) -> anyhow::Result<()> {
    let archived = async {
        let mut backoff = WAL_POLL_BACKOFF;
        let list = || WalListing::read_from(bucket, segment_bytes, start);
        let mut listing = list().await?;
        loop {
            let has_gap = listing.summary.first_gap(start).is_some();
            if !has_gap && listing.summary.end().is_some_and(|(at, _)| at >= end) {
                return anyhow::Ok(());
            }
            backoff.wait().await;
            if has_gap {
                listing = list().await?;
            } else {
                listing.read_new(bucket).await?;
            }
        }
    };
    tokio::time::timeout(WAL_ARCHIVE_TIMEOUT, archived)
        .await
        .map_err(|_| {
            anyhow::anyhow!(
                "timed out after {}s waiting for the primary to archive the WAL that the base backup needs",
                WAL_ARCHIVE_TIMEOUT.as_secs()
            )
        })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_line_skips_details_and_hints() {
        let error = "pg_basebackup: error: checksum error occurred";
        for rest in [
            "",
            "DETAIL:  The block is damaged.\nHINT:  Check the disk.\n",
            "pg_basebackup: hint: Try again.\n",
            "\tIs the server running locally?\n\n",
        ] {
            let stderr = format!("WARNING:  verification failed\n{error}\n{rest}");
            assert_eq!(error_line(&stderr), error);
        }
        assert_eq!(error_line("first\nlast\n\n"), "last");
        assert_eq!(error_line(""), "");
    }

    #[test]
    fn parses_start_lsn_from_backup_label() {
        let tar = b"backup_label\0\0START WAL LOCATION: 1/3000028 (file 000000010000000100000003)\nCHECKPOINT";
        assert_eq!(parse_start_lsn(tar).as_deref(), Some("1/3000028"));
        assert_eq!(parse_start_lsn(b"PG_VERSION"), None);
    }
}
