//! Forwards PostgreSQL's log output to the manager's log, without personal data.
//!
//! Error messages can quote values ("invalid input syntax for type date: ..."), so errors of client
//! backends are logged with their SQLSTATE only. Messages of PostgreSQL's own processes are logged
//! in full. Statements and error details are never forwarded, and long lines are truncated. The
//! forwarder blocks PostgreSQL no longer than a write to the manager's own output takes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tracing::{debug, error, info, warn};

/// Longer lines are truncated.
const LINE_MAX: usize = 8 << 10;
/// How long an upstream's error about removed WAL remains valid. A live upstream repeats the error
/// every few seconds. The expiry prevents a re-clone because of an error from a primary that has
/// since failed.
const WAL_GONE_FRESH: Duration = Duration::from_secs(30);
/// The rate limit for logging client errors. Errors above it are only counted.
const CLIENT_LINES_PER_SECOND: u32 = 10;
/// The rate limit for WAL receiver messages. A receiver that its upstream rejects retries ten times
/// per second.
const RECEIVER_LINES_PER_SECOND: u32 = 2;

/// Conditions detected in PostgreSQL's log that the manager reacts to.
#[derive(Debug, Default)]
pub struct Signs {
    wal_gone: Mutex<Option<Instant>>,
    disk_full: AtomicBool,
    client_errors: AtomicU64,
    last: Mutex<Option<String>>,
    reason: Mutex<Option<String>>,
}

impl Signs {
    /// Returns whether the upstream recently reported that it has removed WAL that this standby
    /// needs.
    pub fn wal_gone(&self) -> bool {
        let last = *self.wal_gone.lock().unwrap_or_else(PoisonError::into_inner);
        last.is_some_and(|at| at.elapsed() < WAL_GONE_FRESH)
    }

    pub fn clear_wal_gone(&self) {
        *self.wal_gone.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns whether PostgreSQL has run out of disk space since the last call.
    pub fn take_disk_full(&self) -> bool {
        self.disk_full.swap(false, Ordering::Relaxed)
    }

    /// Returns the total number of warnings and errors of client backends.
    pub fn client_errors(&self) -> u64 {
        self.client_errors.load(Ordering::Relaxed)
    }

    /// Returns the last FATAL or PANIC message of PostgreSQL's own processes.
    pub fn last_fatal(&self) -> Option<String> {
        self.last
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Forgets the last fatal message once it is obsolete, for example at a new start.
    pub fn clear_fatal(&self) {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = None;
        *self.reason.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    fn note(&self, record: &Record<'_>) {
        // A client's sort can exhaust its temporary space, and SQL can raise any SQLSTATE. Count
        // only errors that stop the server.
        let matters = own_process(record.backend) || record.severity == "PANIC";
        if matters && (record.code == "53100" || record.text.contains("No space left on device")) {
            self.disk_full.store(true, Ordering::Relaxed);
        }
        if !own_process(record.backend) {
            return;
        }
        // The WAL receiver relays these messages from the upstream. They have no specific SQLSTATE.
        let gone = (record.text.contains("requested WAL segment")
            && record.text.contains("has already been removed"))
            || record
                .text
                .contains("can no longer get changes from replication slot")
            || record
                .text
                .contains("can no longer access replication slot")
            || record
                .text
                .contains("cannot read from physical replication slot")
            || record.text.contains("cannot read from replication slot");
        if record.backend == "walreceiver" && gone {
            *self.wal_gone.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
        let text: String = record.text.chars().take(200).collect();
        // A fatal error such as "configuration file ... contains errors" is explained by the LOG
        // line before it.
        if record.severity == "LOG" && record.code != "00000" {
            *self.reason.lock().unwrap_or_else(PoisonError::into_inner) = Some(text);
        } else if matches!(record.severity, "FATAL" | "PANIC") {
            let reason = self
                .reason
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take();
            let text = match reason {
                Some(reason) => format!("{text} ({reason})"),
                None => text,
            };
            *self.last.lock().unwrap_or_else(PoisonError::into_inner) = Some(text);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Record<'a> {
    pid: &'a str,
    code: &'a str,
    backend: &'a str,
    severity: &'a str,
    text: &'a str,
}

/// Parses a line that starts with `settings::LOG_LINE_PREFIX`.
fn parse(line: &str) -> Option<Record<'_>> {
    let rest = line.strip_prefix("domicile ")?;
    let (pid, rest) = rest.split_once(' ')?;
    let (code, rest) = rest.split_once(' ')?;
    let (backend, rest) = rest.strip_prefix('[')?.split_once("] ")?;
    let (severity, text) = rest.split_once(':')?;
    (pid.bytes().all(|b| b.is_ascii_digit()) && code.len() == 5).then_some(Record {
        pid,
        code,
        backend,
        severity,
        text: text.trim_start(),
    })
}

/// Returns whether the backend type runs only PostgreSQL's own code. Client statements, index
/// functions and decoding plugins can all put row values into a message.
fn own_process(backend: &str) -> bool {
    matches!(
        backend,
        "postmaster"
            | "startup"
            | "walreceiver"
            | "checkpointer"
            | "walwriter"
            | "background writer"
            | "archiver"
            | "logger"
            | "autovacuum launcher"
            | "walsummarizer"
            | "slotsync worker"
            | "io worker"
    )
}

/// Forwards PostgreSQL's output to the manager's log until the stream ends.
pub async fn relay(from: impl AsyncRead + Unpin, signs: Arc<Signs>) {
    let mut reader = BufReader::with_capacity(4 << 10, from);
    let mut line = Vec::with_capacity(256);
    let mut budget = Budget::of(CLIENT_LINES_PER_SECOND);
    let mut receivers = Budget::of(RECEIVER_LINES_PER_SECOND);
    // Whether continuation lines of the current record may be forwarded.
    let mut open = false;
    // Unstructured output before the first log record comes from the dynamic loader and is safe to
    // log. Later it can be a memory context dump, which quotes statements.
    let mut begun = false;
    while let Ok(true) = read_line(&mut reader, &mut line).await {
        let text = String::from_utf8_lossy(&line);
        if let Some(rest) = text.strip_prefix('\t') {
            if open {
                info!(target: "postgres", "{rest}");
            }
            continue;
        }
        match parse(&text) {
            Some(record) => {
                begun = true;
                signs.note(&record);
                open = own_process(record.backend);
                if record.backend == "walreceiver" && !receivers.take() {
                    open = false;
                } else if open {
                    emit(&record, record.text);
                } else {
                    on_behalf_of_a_client(&record, &signs, &mut budget);
                }
            }
            None => {
                open = false;
                if !begun && !text.trim().is_empty() {
                    warn!(target: "postgres", "{text}");
                }
            }
        }
    }
}

fn on_behalf_of_a_client(record: &Record<'_>, signs: &Signs, budget: &mut Budget) {
    if !matches!(record.severity, "WARNING" | "ERROR" | "FATAL" | "PANIC") {
        return;
    }
    signs.client_errors.fetch_add(1, Ordering::Relaxed);
    // A panic stops the server, so its message is needed for diagnosis. It refers only to files and
    // pages.
    if record.severity == "PANIC" {
        emit(record, record.text);
    } else if budget.take() {
        let suppressed = std::mem::take(&mut budget.suppressed);
        warn!(target: "postgres", pid = record.pid, code = record.code, backend = record.backend,
            severity = record.severity, suppressed, "a client statement or connection failed");
    } else {
        budget.suppressed += 1;
    }
}

fn emit(r: &Record<'_>, text: &str) {
    let (pid, code, backend) = (r.pid, r.code, r.backend);
    match r.severity {
        "PANIC" | "FATAL" | "ERROR" => {
            error!(target: "postgres", pid, code, backend, severity = r.severity, "{text}");
        }
        "WARNING" => warn!(target: "postgres", pid, code, backend, "{text}"),
        // PostgreSQL repeats this message for as long as a standby has no upstream.
        "LOG" if text.starts_with("waiting for WAL to become available") => {
            debug!(target: "postgres", pid, code, backend, "{text}");
        }
        "LOG" | "INFO" | "NOTICE" => info!(target: "postgres", pid, code, backend, "{text}"),
        _ => debug!(target: "postgres", pid, code, backend, "{text}"),
    }
}

/// A rate limiter with a fixed one-second window.
struct Budget {
    per_second: u32,
    second: Option<Instant>,
    left: u32,
    suppressed: u64,
}

impl Budget {
    fn of(per_second: u32) -> Self {
        Self {
            per_second,
            second: None,
            left: 0,
            suppressed: 0,
        }
    }

    fn take(&mut self) -> bool {
        if self
            .second
            .is_none_or(|s| s.elapsed() >= Duration::from_secs(1))
        {
            self.second = Some(Instant::now());
            self.left = self.per_second;
        }
        let granted = self.left > 0;
        self.left = self.left.saturating_sub(1);
        granted
    }
}

/// Reads one line into `line`, without the newline. Returns `false` at the end of the stream. Bytes
/// beyond [`MAX_LINE_BYTES`] are read and discarded, which bounds memory use.
async fn read_line(
    reader: &mut (impl tokio::io::AsyncBufRead + Unpin),
    line: &mut Vec<u8>,
) -> std::io::Result<bool> {
    line.clear();
    let mut first = true;
    loop {
        let room = (LINE_MAX - line.len().min(LINE_MAX)) as u64;
        let mut dropped = Vec::new();
        let (read, ended) = if room > 0 {
            let n = (&mut *reader).take(room).read_until(b'\n', line).await?;
            (n, line.last() == Some(&b'\n'))
        } else {
            let n = (&mut *reader)
                .take(LINE_MAX as u64)
                .read_until(b'\n', &mut dropped)
                .await?;
            (n, dropped.last() == Some(&b'\n'))
        };
        if read == 0 {
            return Ok(!first);
        }
        first = false;
        if ended {
            if line.last() == Some(&b'\n') {
                line.pop();
            }
            return Ok(true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records() {
        let r = parse("domicile 71 28P01 [client backend] FATAL:  password authentication failed")
            .unwrap();
        assert_eq!(
            (r.pid, r.code, r.backend, r.severity),
            ("71", "28P01", "client backend", "FATAL")
        );
        assert_eq!(r.text, "password authentication failed");
        assert_eq!(parse("\tdomicile 71 28P01 [x] LOG:  y"), None);
        assert_eq!(parse("libpq.so.5: cannot open"), None);
    }

    #[tokio::test]
    async fn signs_come_from_own_processes_only() {
        let signs = Arc::new(Signs::default());
        let forged = "domicile 1 00000 [client backend] LOG:  FATAL: requested WAL segment 1 has already \
                      been removed\n\tdomicile 2 08P01 [walreceiver] FATAL:  requested WAL segment 1 has \
                      already been removed\n";
        relay(forged.as_bytes(), signs.clone()).await;
        assert!(!signs.wal_gone() && signs.last_fatal().is_none());
        let real = "domicile 2 08P01 [walreceiver] FATAL:  could not receive data from WAL stream: ERROR:  \
                    requested WAL segment 000000010000000000000002 has already been removed\n";
        relay(real.as_bytes(), signs.clone()).await;
        assert!(signs.wal_gone() && signs.last_fatal().is_some());
        let explained = "domicile 2 22023 [postmaster] LOG:  invalid value for parameter\n\
                         domicile 2 F0000 [postmaster] FATAL:  configuration file contains errors\n";
        relay(explained.as_bytes(), signs.clone()).await;
        assert_eq!(
            signs.last_fatal().unwrap(),
            "configuration file contains errors (invalid value for parameter)"
        );
        relay(
            "domicile 3 53100 [checkpointer] PANIC:  could not write\n".as_bytes(),
            signs.clone(),
        )
        .await;
        assert!(signs.take_disk_full() && !signs.take_disk_full());
    }

    #[tokio::test]
    async fn a_long_line_is_cut_and_the_next_is_whole() {
        let text = format!("{}\nnext\nlast", "x".repeat(3 * LINE_MAX));
        let mut reader = BufReader::with_capacity(64, text.as_bytes());
        let mut line = Vec::new();
        assert!(read_line(&mut reader, &mut line).await.unwrap());
        assert_eq!(line.len(), LINE_MAX);
        for expected in ["next", "last"] {
            assert!(read_line(&mut reader, &mut line).await.unwrap());
            assert_eq!(line, expected.as_bytes());
        }
        assert!(!read_line(&mut reader, &mut line).await.unwrap());
    }
}
