//! Serves archived WAL files from the backup bucket to PostgreSQL's `restore_command` during a
//! restore, and prefetches the next segments.
//!
//! `restore_command` is a shell line that writes the request to one FIFO and reads the exit code
//! from another, so no binary is started per file. Only one lineage (an unforked WAL history in the
//! bucket) is served, so recovery cannot switch to another. A bucket outage is never reported as a
//! missing file, which PostgreSQL would take for the end of the WAL.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, anyhow, bail};
use nix::sys::stat::Mode;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::download::{fetch, fetch_optional};
use domicile_backup::bucket::BackupBucket;
use domicile_backup::codec::decrypt_and_decompress;
use domicile_backup::layout::{WalObject, parse_segment_name, segment_name};
use domicile_backup::wal_listing::WalListing;
use domicile_backup::wal_summary::WalSummary;
use domicile_failover::Lsn;
use domicile_shared::encryption::Keyring;
use domicile_shared::progress::{ProgressMeter, Stage};

/// Number of segments to prefetch into memory, at 4 MiB each.
const PREFETCH_SEGMENTS: u64 = 16;
const FETCH_CONCURRENCY: usize = 8;
/// Exit code of `restore_command`: the file was restored.
const EXIT_RESTORED: u8 = 0;
/// The file does not exist, and PostgreSQL continues without it.
const EXIT_NOT_FOUND: u8 = 1;
/// It is unknown whether the file exists, and PostgreSQL aborts the recovery.
const EXIT_FATAL: u8 = 255;

/// The WAL archive from which files are restored.
#[derive(Clone)]
pub struct WalSource {
    /// The bucket, scoped to the lineage's directory.
    pub bucket: Arc<BackupBucket>,
    /// The lineage's archived WAL files.
    pub wal: WalSummary,
    pub segment_bytes: u64,
    /// The keys that decrypt the files.
    pub keys: Arc<Keyring>,
    /// The WAL that recovery may replay.
    pub range: std::ops::Range<Lsn>,
    pub progress: ProgressMeter,
}

/// Responds to `restore_command` until it is dropped.
pub struct WalServer {
    request_fifo: PathBuf,
    response_fifo: PathBuf,
    last_error: Arc<Mutex<Option<String>>>,
    _task: AbortOnDropHandle<()>,
}

impl WalServer {
    /// Starts serving the PostgreSQL in `pgdata`. The FIFOs are created in `run_dir`.
    pub fn serve(source: WalSource, run_dir: &Path, pgdata: &Path) -> std::io::Result<Self> {
        let (request_fifo, response_fifo) = (run_dir.join("log-ask"), run_dir.join("log-answer"));
        for path in [&request_fifo, &response_fifo] {
            let _ = std::fs::remove_file(path);
            nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?;
        }
        // Open both FIFOs read-write, so that the shell never blocks waiting for the other end to
        // be opened.
        let mut options = pipe::OpenOptions::new();
        options.read_write(true);
        let (requests, responses) = (
            options.open_receiver(&request_fifo)?,
            options.open_sender(&response_fifo)?,
        );
        let last_error = Arc::new(Mutex::new(None));
        let server = ServerTask {
            source,
            pgdata: pgdata.to_owned(),
            prefetched: HashMap::new(),
            fetch_permits: Arc::new(Semaphore::new(FETCH_CONCURRENCY)),
            last_error: last_error.clone(),
        };
        let task = tokio::spawn(server.run(requests, responses));
        Ok(Self {
            request_fifo,
            response_fifo,
            last_error,
            _task: AbortOnDropHandle::new(task),
        })
    }

    /// Returns the value for PostgreSQL's `restore_command`.
    #[must_use]
    pub fn restore_command(&self) -> String {
        let quoted =
            |path: &Path| format!("'{}'", path.display().to_string().replace('\'', "'\\''"));
        format!(
            "echo '%f %p' > {}; read -r answer < {}; exit ${{answer:-{EXIT_FATAL}}}",
            quoted(&self.request_fifo),
            quoted(&self.response_fifo)
        )
    }

    /// Returns the error that made `restore_command` abort the recovery, if any.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        let last_error = self.last_error.lock();
        last_error.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

type FetchTask = AbortOnDropHandle<anyhow::Result<Vec<u8>>>;

struct ServerTask {
    source: WalSource,
    pgdata: PathBuf,
    /// Prefetch tasks by WAL file name.
    prefetched: HashMap<String, FetchTask>,
    fetch_permits: Arc<Semaphore>,
    last_error: Arc<Mutex<Option<String>>>,
}

impl ServerTask {
    async fn run(mut self, requests: pipe::Receiver, mut responses: pipe::Sender) {
        let mut requests = BufReader::new(requests).lines();
        while let Ok(Some(line)) = requests.next_line().await {
            let Some((file, path)) = line.split_once(' ') else {
                continue;
            };
            let code = match self.restore_file(file, path).await {
                Ok(true) => EXIT_RESTORED,
                Ok(false) => EXIT_NOT_FOUND,
                Err(error) => {
                    let reason = format!("{error:#}");
                    warn!(error = %reason, "failed to restore a WAL file from the archive during recovery");
                    let last_error = self.last_error.lock();
                    *last_error.unwrap_or_else(PoisonError::into_inner) = Some(reason);
                    EXIT_FATAL
                }
            };
            if responses
                .write_all(format!("{code}\n").as_bytes())
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// Writes the WAL file `file` to `path`. Returns false if the WAL archive does not have it.
    async fn restore_file(&mut self, file: &str, path: &str) -> anyhow::Result<bool> {
        let Some(object) = self.source.wal.find(file) else {
            return Ok(false);
        };
        let task = self.prefetched.remove(file);
        let task = task.unwrap_or_else(|| self.spawn_fetch(file, &object));
        let position = parse_segment_name(file, self.source.segment_bytes);
        if let Some((_, number)) = position {
            self.prefetch_after(number);
            let WalSource {
                range,
                segment_bytes,
                progress,
                ..
            } = &self.source;
            progress.record(
                Stage::WalReplay,
                (number * segment_bytes).saturating_sub(range.start),
                range.end.saturating_sub(range.start),
            );
        }
        let plaintext = task.await??;
        let path = self.pgdata.join(path);
        tokio::fs::write(&path, plaintext)
            .await
            .with_context(|| format!("failed to write {}", path.display()))?;
        Ok(true)
    }

    fn spawn_fetch(&self, file: &str, object: &WalObject) -> FetchTask {
        let (bucket, keys) = (self.source.bucket.clone(), self.source.keys.clone());
        let (permits, object) = (self.fetch_permits.clone(), object.clone());
        let segment_bytes = self.source.segment_bytes;
        // Files other than segments are timeline histories, which have no fixed size.
        let expected_size = parse_segment_name(file, segment_bytes).map(|_| segment_bytes);
        let download = async move {
            let _permit = permits.acquire_owned().await?;
            let max_bytes = usize::try_from(segment_bytes).unwrap_or(usize::MAX);
            // Incompressible data grows slightly.
            let max_encrypted_bytes = max_bytes.saturating_mul(2);
            let (object, ciphertext) =
                match fetch_optional(&bucket, &object.name(), max_encrypted_bytes).await? {
                    Some(ciphertext) => (object, ciphertext),
                    // The source store is still running, and has replaced this partial segment with
                    // a longer one.
                    None => {
                        let replacement =
                            find_current_object(&bucket, &object, segment_bytes).await?;
                        let ciphertext =
                            fetch(&bucket, &replacement.name(), max_encrypted_bytes).await?;
                        (replacement, ciphertext)
                    }
                };
            let decode = move || decode_wal_file(&keys, &ciphertext, &object, expected_size);
            tokio::task::spawn_blocking(decode).await?
        };
        AbortOnDropHandle::new(tokio::spawn(download))
    }

    /// Prefetches the segments after `number` on all timelines, and drops the earlier ones.
    fn prefetch_after(&mut self, number: u64) {
        let segment_bytes = self.source.segment_bytes;
        let last = number + PREFETCH_SEGMENTS;
        self.prefetched.retain(|file, _| {
            parse_segment_name(file, segment_bytes)
                .is_some_and(|(_, n)| (number..=last).contains(&n))
        });
        let latest_timeline = self.source.wal.latest_timeline().unwrap_or(1);
        for next in number + 1..=last {
            for timeline in 1..=latest_timeline {
                let file = segment_name(timeline, next, segment_bytes);
                let Some(object) = self.source.wal.find(&file) else {
                    continue;
                };
                if !self.prefetched.contains_key(&file) {
                    let task = self.spawn_fetch(&file, &object);
                    self.prefetched.insert(file, task);
                }
            }
        }
    }
}

/// Returns the object that now holds the same WAL file as `replaced`.
async fn find_current_object(
    bucket: &BackupBucket,
    replaced: &WalObject,
    segment_bytes: u64,
) -> anyhow::Result<WalObject> {
    let start = parse_segment_name(&replaced.file, segment_bytes)
        .map_or(0, |(_, number)| number * segment_bytes);
    let listing = WalListing::read_from(bucket, segment_bytes, start)
        .await
        .context("failed to list the WAL archive")?;
    let found = listing.summary.find(&replaced.file);
    Ok(found.unwrap_or_else(|| replaced.clone()))
}

/// Decrypts and decompresses a WAL file. Pads a partial segment with zeros, because PostgreSQL
/// requires the full size.
fn decode_wal_file(
    keys: &Keyring,
    ciphertext: &[u8],
    object: &WalObject,
    segment_bytes: Option<u64>,
) -> anyhow::Result<Vec<u8>> {
    let name = object.name();
    let max_bytes = usize::try_from(segment_bytes.unwrap_or(1 << 20)).unwrap_or(usize::MAX);
    let mut plaintext = decrypt_and_decompress(keys, ciphertext, max_bytes)
        .map_err(|reason| anyhow!("archived WAL file {name} {reason}"))?;
    if segment_bytes.is_some() && plaintext.len() != max_bytes {
        if object.partial_len.is_none() {
            bail!("archived WAL file {name} is shorter than a WAL segment");
        }
        plaintext.resize(max_bytes, 0);
    }
    Ok(plaintext)
}
