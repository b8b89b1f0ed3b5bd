//! Takes a base backup: streams `pg_basebackup` through compression and encryption, and uploads the
//! result in chunks.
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
use rustix::process::{Pid, setpriority_process};
use tokio::io::AsyncReadExt as _;
use tokio::sync::{mpsc, oneshot};

use super::{Args, STATEMENT, line, memory, position};
use crate::postgres::session::Session;
use crate::postgres::{postmaster, programs};
use domicile_api::names;
use domicile_backup::backups::Done;
use domicile_backup::bucket::Bucket;
use domicile_backup::extent::Extent;
use domicile_backup::layout::{DONE, base_folder, base_piece, key_end};
use domicile_backup::place::Mounted;
use domicile_backup::{pack, retention};
use domicile_shared::files;
use domicile_shared::sealing::sealing;

/// Number of chunks that are uploaded concurrently.
const AT_ONCE: usize = 2;
/// Nice value for reading and compressing. Under CPU contention, the backup gets a tenth of the
/// share of a PostgreSQL process.
const NICENESS: i32 = postmaster::NICENESS + 10;
/// Size of the pipe from `pg_basebackup`. This is the maximum for an unprivileged process.
const PIPE: i32 = 1 << 20;
/// Number of bytes to keep from the start of the tar stream. It begins with `backup_label`, which
/// holds the start LSN.
const LABEL: usize = 4096;
/// How long to wait for the WAL that a backup needs to be archived.
const PATIENCE: Duration = Duration::from_secs(3600);
/// First interval between checks for that WAL. It doubles after each check.
const LOOK: Duration = Duration::from_millis(50);
const LOOK_MAX: Duration = Duration::from_secs(1);

/// Start of the backup's `postgresql.conf`. Domicile ignores that file; it applies when a user
/// starts PostgreSQL on an unpacked backup manually.
const BY_HAND: &str = "# This backup contains data subjects who were erased later. TCP connections are disabled until you change this.\n\
    listen_addresses = ''\n";
/// Selects the settings that must be at least as high during recovery as on the server that wrote
/// the WAL.
const FLOORS: &str = "SELECT name || ' = ' || setting || E'\\n' FROM pg_settings WHERE name IN ('max_connections', \
    'max_worker_processes', 'max_wal_senders', 'max_prepared_transactions', 'max_locks_per_transaction') ORDER BY 1";

/// Takes the base backup `id`. Returns an error message on failure.
pub async fn make(args: Args, mounted: Mounted, id: String) -> Result<(), String> {
    Box::pin(make_all(&args, &mounted, &id))
        .await
        .map_err(|e| format!("{e:#}"))
}

async fn make_all(args: &Args, mounted: &Mounted, id: &str) -> anyhow::Result<()> {
    let session = Session::connect(&args.run_dir, args.port, "postgres", STATEMENT).await?;
    let store = Bucket::open(&mounted.place, &mounted.access)?;
    let Some(folder) = line::newest(&store, &mounted.place.store_uid).await? else {
        anyhow::bail!("the primary has not started WAL archiving yet");
    };
    let bucket = store.within(&folder);
    let done = format!("{}{DONE}", base_folder(id));
    if bucket.get(&done, 64 << 10).await?.is_some() {
        return Ok(());
    }
    let mut conf = BY_HAND.to_owned();
    for row in session.rows(FLOORS).await? {
        conf.push_str(row.try_get(0)?);
    }
    files::replace(&args.data.join("postgresql.conf"), conf.as_bytes(), 0o600)?;
    let begun_at = Timestamp::now();
    let recipient = mounted.recipient(&retention::day(begun_at));
    let recipient =
        recipient.ok_or_else(|| anyhow::anyhow!("no backup encryption key is available yet"))?;
    let sent = send(args, &bucket, id, recipient).await?;
    let end = line::received(&session).await?;
    let since = Instant::now();
    let bytes = "SELECT bytes_per_wal_segment::bigint FROM pg_control_init()";
    let segment = u64::try_from(session.row(bytes).await?.try_get::<_, i64>(0)?)?;
    until_archived(&bucket, sent.start, end, segment).await?;
    let behind = since.elapsed().as_millis().div_ceil(1000);
    let behind = u64::try_from(behind).unwrap_or(u64::MAX);
    let content = Done {
        id: id.to_owned(),
        begun_at,
        finished_at: Timestamp::now(),
        start: sent.start,
        end,
        pieces: sent.pieces,
        bytes: sent.bytes,
        unpacked_bytes: sent.unpacked,
        behind_seconds: Some(behind),
        key: Some(key_end(recipient).to_owned()),
    };
    bucket
        .put(&done, serde_json::to_vec_pretty(&content)?)
        .await?;
    Ok(())
}

/// The result of uploading the backup stream.
struct Sent {
    start: u64,
    pieces: u64,
    bytes: u64,
    unpacked: u64,
}

async fn send(args: &Args, bucket: &Bucket, id: &str, recipient: &str) -> anyhow::Result<Sent> {
    let mut command = programs::command(&args.bin, "pg_basebackup");
    command
        .args(["--pgdata=-", "--format=tar", "--wal-method=none"])
        .args(["--checkpoint=fast", "--no-password", "--username=postgres"])
        .arg(format!("--host={}", args.run_dir.display()))
        .arg(format!("--port={}", args.port))
        // This application name keeps the connection from being treated as an unauthorized
        // replication client.
        .env("PGAPPNAME", names::BASE_BACKUP)
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    // PostgreSQL sends no faster than this process reads, so the lower priority throttles it too.
    stand_back(child.id());
    let out = child
        .stdout
        .take()
        .map(tokio::process::ChildStdout::into_owned_fd);
    let out =
        out.ok_or_else(|| anyhow::anyhow!("failed to capture the output of pg_basebackup"))??;
    let words = child.stderr.take();
    let words = tokio::spawn(async move {
        let mut text = String::new();
        if let Some(words) = words {
            let _ = words.take(1 << 16).read_to_string(&mut text).await;
        }
        text
    });
    let (pieces, to_send) = mpsc::channel(1);
    let recipient = recipient.to_owned();
    let (done, packed) = oneshot::channel();
    // Use a dedicated thread, because a thread cannot raise its priority again.
    std::thread::Builder::new()
        .name("base-backup".to_owned())
        .spawn(move || {
            stand_back(None);
            let _ = done.send(pack_stream(out, &recipient, pieces));
        })?;
    let (mut count, mut bytes) = (0, 0);
    let numbered = futures::stream::unfold(to_send, |mut to_send: mpsc::Receiver<Bytes>| async {
        Some((to_send.recv().await?, to_send))
    })
    .enumerate();
    let sending = numbered.map(|(number, piece)| async move {
        let name = base_piece(id, u64::try_from(number).unwrap_or(u64::MAX));
        let length = piece.len();
        bucket.put(&name, piece).await.map(|()| length)
    });
    let mut sending = Box::pin(sending.buffered(AT_ONCE));
    while let Some(length) = sending.next().await {
        count += 1;
        bytes += length? as u64;
    }
    drop(sending);
    let packed = packed.await?;
    let status = child.wait().await?;
    if !status.success() {
        let words = words.await.unwrap_or_default();
        let last: String = error_line(&words).chars().take(300).collect();
        anyhow::bail!("pg_basebackup failed ({status}): {last}");
    }
    let (unpacked, label) = packed?;
    let start = start(&label).ok_or_else(|| {
        anyhow::anyhow!("the output of pg_basebackup does not contain the start WAL location")
    })?;
    Ok(Sent {
        start: position(&start)?,
        pieces: count,
        bytes,
        unpacked,
    })
}

/// Returns the last line of `pg_basebackup`'s stderr that states an error, or else its last line.
/// Details and hints follow their error.
fn error_line(stderr: &str) -> &str {
    const PREFIXES: [&str; 4] = ["pg_basebackup: error:", "ERROR:", "FATAL:", "PANIC:"];
    let last = |fits: fn(&str) -> bool| stderr.lines().rfind(|line| fits(line));
    last(|line| PREFIXES.iter().any(|prefix| line.starts_with(prefix)))
        .or_else(|| last(|line| !line.trim().is_empty()))
        .unwrap_or_default()
}

/// Lowers the CPU priority of `process`, or of the current thread if it is `None`.
fn stand_back(process: Option<u32>) {
    let id = process.and_then(|id| Pid::from_raw(id.try_into().ok()?));
    if process.is_none() || id.is_some() {
        // Best effort: the backup also works at normal priority.
        let _ = setpriority_process(id, NICENESS);
    }
}

/// Compresses and encrypts the stream into chunks. Returns its uncompressed length and its first
/// `LABEL_PREFIX_BYTES` bytes.
fn pack_stream(
    out: OwnedFd,
    recipient: &str,
    pieces: mpsc::Sender<Bytes>,
) -> anyhow::Result<(u64, Vec<u8>)> {
    // Best effort: a larger pipe means fewer context switches.
    let _ = fcntl(&out, FcntlArg::F_SETPIPE_SZ(PIPE));
    let mut out = std::fs::File::from(out);
    let sealed = sealing(recipient, Pieces::new(pieces)).map_err(anyhow::Error::msg)?;
    let mut small = zstd::stream::write::Encoder::new(sealed, pack::LEVEL)?;
    let (mut all, mut first) = (0, Vec::with_capacity(LABEL));
    let mut buffer = vec![0; 256 << 10];
    loop {
        let read = out.read(&mut buffer)?;
        let Some(part) = buffer.get(..read).filter(|part| !part.is_empty()) else {
            break;
        };
        let missing = LABEL.saturating_sub(first.len()).min(part.len());
        first.extend_from_slice(part.get(..missing).unwrap_or_default());
        small.write_all(part)?;
        all += read as u64;
    }
    small.finish()?.finish()?.finish()?;
    Ok((all, first))
}

/// A writer that splits its input into fixed-size chunks and sends them to a channel.
struct Pieces {
    piece: Vec<u8>,
    size: usize,
    to: mpsc::Sender<Bytes>,
}

impl Pieces {
    fn new(to: mpsc::Sender<Bytes>) -> Self {
        let size = memory::piece();
        Self {
            piece: Vec::with_capacity(size),
            size,
            to,
        }
    }

    fn hand_on(&mut self) -> std::io::Result<()> {
        let piece = std::mem::replace(&mut self.piece, Vec::with_capacity(self.size));
        // A closed channel means that the upload failed. The uploader reports the cause.
        self.to
            .blocking_send(piece.into())
            .map_err(|_| std::io::Error::other("failed to upload a chunk of the base backup"))
    }

    fn finish(mut self) -> std::io::Result<()> {
        if self.piece.is_empty() {
            return Ok(());
        }
        self.hand_on()
    }
}

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let room = (self.size - self.piece.len()).min(bytes.len());
        self.piece
            .extend_from_slice(bytes.get(..room).unwrap_or_default());
        if self.piece.len() == self.size {
            self.hand_on()?;
        }
        Ok(room)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Extracts the start LSN from `backup_label` at the beginning of a tar stream.
fn start(tar: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(tar);
    let (_, rest) = text.split_once("START WAL LOCATION: ")?;
    rest.split_whitespace().next().map(str::to_owned)
}

/// Waits until the bucket has the WAL from `start` to `end`.
///
/// A standby can have WAL that a later primary discards. That WAL is never archived, so the wait
/// times out and the backup is not marked as complete.
async fn until_archived(bucket: &Bucket, start: u64, end: u64, bytes: u64) -> anyhow::Result<()> {
    let (mut log, mut last) = (Extent::new(bytes), String::new());
    let archived = async {
        let mut pause = LOOK;
        loop {
            // List only new objects, because a lineage can have many thousands.
            let after = last.clone();
            let mut pages = bucket.pages("wal/", &after);
            while let Some(page) = pages.next().await? {
                for object in page {
                    log.add(&object);
                    last = object.name;
                }
            }
            let there = log.end().is_some_and(|(at, _)| at >= end);
            match log.gap(start) {
                None if there => return anyhow::Ok(()),
                None => {}
                // Segments are uploaded concurrently and can arrive out of order, so list from the
                // start again.
                Some(_) => (log, last) = (Extent::new(bytes), String::new()),
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(LOOK_MAX);
        }
    };
    tokio::time::timeout(PATIENCE, archived)
        .await
        .map_err(|_| {
            anyhow::anyhow!(
                "timed out after {}s waiting for the primary to archive the WAL that the base backup needs",
                PATIENCE.as_secs()
            )
        })?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_is_reported_instead_of_its_details_and_hints() {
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
    fn a_label_says_where_the_log_begins() {
        let tar = b"backup_label\0\0START WAL LOCATION: 1/3000028 (file 000000010000000100000003)\nCHECKPOINT";
        assert_eq!(start(tar).as_deref(), Some("1/3000028"));
        assert_eq!(start(b"PG_VERSION"), None);
    }
}
