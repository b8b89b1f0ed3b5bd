//! Serves archived WAL files to a recovering PostgreSQL, and prefetches the next segments.
//!
//! `restore_command` is a shell line that writes the request to one FIFO and reads the exit code
//! from another, so no binary is started per file. Only one lineage is served, so recovery cannot
//! switch to another. A bucket outage is never reported as a missing file, which PostgreSQL would
//! take for the end of the WAL.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use nix::sys::stat::Mode;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::fetching::{fetch, look_for};
use domicile_backup::bucket::Bucket;
use domicile_backup::layout::{LogObject, segment, segment_name};
use domicile_backup::log::Log;
use domicile_backup::pack::unpack;
use domicile_shared::sealing::Keys;

/// Number of segments to prefetch into memory, at 4 MiB each.
const AHEAD: u64 = 16;
const AT_ONCE: usize = 8;
/// Exit code of `restore_command`: the file was restored.
const HERE: u8 = 0;
/// The file does not exist, and PostgreSQL continues without it.
const NONE: u8 = 1;
/// It is unknown whether the file exists, and PostgreSQL aborts the recovery.
const GIVE_UP: u8 = 255;

/// The archive from which WAL files are restored.
#[derive(Clone)]
pub struct Source {
    /// The bucket, scoped to the lineage's directory.
    pub bucket: Arc<Bucket>,
    /// The lineage's archived WAL files.
    pub log: Log,
    pub segment_bytes: u64,
    /// The keys that decrypt the files.
    pub keys: Arc<Keys>,
}

/// Responds to `restore_command` until it is dropped.
pub struct LogFiles {
    ask: PathBuf,
    answer: PathBuf,
    trouble: Arc<Mutex<Option<String>>>,
    _task: AbortOnDropHandle<()>,
}

impl LogFiles {
    /// Starts serving the PostgreSQL in `pgdata`. The FIFOs are created in `run_dir`.
    pub fn serve(source: Source, run: &Path, data: &Path) -> std::io::Result<Self> {
        let (ask, answer) = (run.join("log-ask"), run.join("log-answer"));
        for path in [&ask, &answer] {
            let _ = std::fs::remove_file(path);
            nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?;
        }
        // Open both FIFOs read-write, so that the shell never blocks waiting for the other end to
        // be opened.
        let mut both = pipe::OpenOptions::new();
        both.read_write(true);
        let (asked, answers) = (both.open_receiver(&ask)?, both.open_sender(&answer)?);
        let trouble = Arc::new(Mutex::new(None));
        let server = Server {
            source,
            data: data.to_owned(),
            ahead: HashMap::new(),
            slots: Arc::new(Semaphore::new(AT_ONCE)),
            trouble: trouble.clone(),
        };
        let task = tokio::spawn(server.run(asked, answers));
        Ok(Self {
            ask,
            answer,
            trouble,
            _task: AbortOnDropHandle::new(task),
        })
    }

    /// Returns the value for PostgreSQL's `restore_command`.
    #[must_use]
    pub fn command(&self) -> String {
        let quoted =
            |path: &Path| format!("'{}'", path.display().to_string().replace('\'', "'\\''"));
        format!(
            "echo '%f %p' > {}; read -r answer < {}; exit ${{answer:-{GIVE_UP}}}",
            quoted(&self.ask),
            quoted(&self.answer)
        )
    }

    /// Returns the error that made `restore_command` abort the recovery, if any.
    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        let trouble = self.trouble.lock();
        trouble.unwrap_or_else(PoisonError::into_inner).clone()
    }
}

type Fetched = AbortOnDropHandle<Result<Vec<u8>, String>>;

struct Server {
    source: Source,
    data: PathBuf,
    /// Prefetch tasks by WAL file name.
    ahead: HashMap<String, Fetched>,
    slots: Arc<Semaphore>,
    trouble: Arc<Mutex<Option<String>>>,
}

impl Server {
    async fn run(mut self, asked: pipe::Receiver, mut answers: pipe::Sender) {
        let mut asked = BufReader::new(asked).lines();
        while let Ok(Some(line)) = asked.next_line().await {
            let Some((file, path)) = line.split_once(' ') else {
                continue;
            };
            let code = match self.hand_out(file, path).await {
                Ok(true) => HERE,
                Ok(false) => NONE,
                Err(why) => {
                    warn!(error = %why, "failed to restore a WAL file from the archive during recovery");
                    let trouble = self.trouble.lock();
                    *trouble.unwrap_or_else(PoisonError::into_inner) = Some(why);
                    GIVE_UP
                }
            };
            if answers
                .write_all(format!("{code}\n").as_bytes())
                .await
                .is_err()
            {
                return;
            }
        }
    }

    /// Writes the WAL file `file` to `path`. Returns false if the archive does not have it.
    async fn hand_out(&mut self, file: &str, path: &str) -> Result<bool, String> {
        let Some(object) = self.source.log.find(file).cloned() else {
            return Ok(false);
        };
        let fetched = self.ahead.remove(file);
        let fetched = fetched.unwrap_or_else(|| self.fetch(file, &object));
        let place = segment(file, self.source.segment_bytes);
        if let Some((_, number)) = place {
            self.look_ahead(number);
        }
        let plain = fetched.await.map_err(|e| e.to_string())??;
        let path = self.data.join(path);
        let written = tokio::fs::write(&path, plain).await;
        written.map_err(|e| format!("failed to write {}: {e}", path.display()))?;
        Ok(true)
    }

    fn fetch(&self, file: &str, object: &LogObject) -> Fetched {
        let (bucket, keys) = (self.source.bucket.clone(), self.source.keys.clone());
        let (slots, object) = (self.slots.clone(), object.clone());
        let bytes = self.source.segment_bytes;
        // Files other than segments are timeline histories, which have no fixed size.
        let whole = segment(file, bytes).map(|_| bytes);
        let work = async move {
            let _slot = slots.acquire_owned().await.map_err(|e| e.to_string())?;
            let most = usize::try_from(bytes).unwrap_or(usize::MAX);
            // Incompressible data grows slightly.
            let most_sealed = most.saturating_mul(2);
            let (object, sealed) = match look_for(&bucket, &object.name(), most_sealed).await? {
                Some(sealed) => (object, sealed),
                // The source store is still running, and has replaced this partial segment with a
                // longer one.
                None => {
                    let fuller = present(&bucket, &object, bytes).await?;
                    let sealed = fetch(&bucket, &fuller.name(), most_sealed).await?;
                    (fuller, sealed)
                }
            };
            let open = move || open(&keys, &sealed, &object, whole);
            let opened = tokio::task::spawn_blocking(open).await;
            opened.map_err(|e| e.to_string())?
        };
        AbortOnDropHandle::new(tokio::spawn(work))
    }

    /// Prefetches the segments after `number` on all timelines, and drops the earlier ones.
    fn look_ahead(&mut self, number: u64) {
        let bytes = self.source.segment_bytes;
        let last = number + AHEAD;
        self.ahead.retain(|file, _| {
            segment(file, bytes).is_some_and(|(_, n)| (number..=last).contains(&n))
        });
        let newest = self.source.log.timeline().unwrap_or(1);
        for next in number + 1..=last {
            for timeline in 1..=newest {
                let file = segment_name(timeline, next, bytes);
                let Some(object) = self.source.log.find(&file) else {
                    continue;
                };
                if !self.ahead.contains_key(&file) {
                    let fetched = self.fetch(&file, object);
                    self.ahead.insert(file, fetched);
                }
            }
        }
    }
}

/// Returns the object that now holds the same WAL file as `replaced`.
async fn present(bucket: &Bucket, gone: &LogObject, bytes: u64) -> Result<LogObject, String> {
    let objects = bucket.list("wal/", "").await;
    let objects = objects.map_err(|e| format!("failed to list the WAL archive: {e}"))?;
    let found = Log::new(&objects, bytes).find(&gone.file).cloned();
    Ok(found.unwrap_or_else(|| gone.clone()))
}

/// Decrypts and decompresses a WAL file. Pads a partial segment with zeros, because PostgreSQL
/// requires the full size.
fn open(
    keys: &Keys,
    sealed: &[u8],
    object: &LogObject,
    bytes: Option<u64>,
) -> Result<Vec<u8>, String> {
    let name = object.name();
    let most = usize::try_from(bytes.unwrap_or(1 << 20)).unwrap_or(usize::MAX);
    let mut plain =
        unpack(keys, sealed, most).map_err(|why| format!("archived WAL file {name} {why}"))?;
    if bytes.is_some() && plain.len() != most {
        if object.upto.is_none() {
            return Err(format!(
                "archived WAL file {name} is shorter than a WAL segment"
            ));
        }
        plain.resize(most, 0);
    }
    Ok(plain)
}
