//! Forwards PostgreSQL's log output, without personal data, to the log of the instance manager.
//! Also detects conditions in that output, such as a full disk.
//!
//! Error messages can quote values ("invalid input syntax for type date: ..."), so errors of client
//! backends are logged with their SQLSTATE only. Messages of PostgreSQL's own processes are logged
//! in full. Error details are never forwarded, statements only with the user's acknowledgment,
//! and long lines are truncated. The
//! forwarder blocks PostgreSQL no longer than a write to the manager's own output takes.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tracing::{debug, error, info, warn};

/// Longer lines are truncated.
const MAX_LINE_BYTES: usize = 8 << 10;
/// How long an upstream's error about removed WAL remains valid. A live upstream repeats the error
/// every few seconds. The expiry prevents a re-clone because of an error from a primary that has
/// since failed.
const WAL_REMOVED_TTL: Duration = Duration::from_secs(30);
/// The rate limit for logging client errors. Errors above it are only counted.
const CLIENT_LINES_PER_SECOND: u32 = 10;
/// The rate limit for WAL receiver messages. A receiver that its upstream rejects retries ten times
/// per second.
const RECEIVER_LINES_PER_SECOND: u32 = 2;
/// The warning with which a canceled commit succeeds. It has no SQLSTATE of its own, and only a
/// superuser can translate or suppress it in the log.
const CANCELED_COMMIT_WARNING: &str =
    "canceling wait for synchronous replication due to user request";

/// How PostgreSQL and its tools describe `ENOSPC`.
pub(crate) const NO_SPACE_ERROR: &str = "No space left on device";

/// Conditions detected in PostgreSQL's log that the manager reacts to.
#[derive(Debug, Default)]
pub struct LogEvents {
    wal_removed_at: Mutex<Option<Instant>>,
    disk_full: AtomicBool,
    failed_write: AtomicBool,
    standby_ahead: AtomicBool,
    forwards_statements: AtomicBool,
    client_errors: AtomicU64,
    canceled_commits: AtomicU64,
    last_fatal: Mutex<Option<String>>,
    /// The last LOG message with an error SQLSTATE, which may explain the next fatal message.
    last_cause: Mutex<Option<String>>,
}

impl LogEvents {
    pub fn set_forwards_statements(&self, is_acknowledged: bool) {
        self.forwards_statements
            .store(is_acknowledged, Ordering::Relaxed);
    }

    /// Returns whether the upstream recently reported that it has removed WAL that this standby
    /// needs.
    pub fn is_wal_removed(&self) -> bool {
        let reported_at = *self
            .wal_removed_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        reported_at.is_some_and(|at| at.elapsed() < WAL_REMOVED_TTL)
    }

    pub fn clear_wal_removed(&self) {
        *self
            .wal_removed_at
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Returns whether PostgreSQL has run out of disk space since the last call.
    pub fn take_disk_full(&self) -> bool {
        self.disk_full.swap(false, Ordering::Relaxed)
    }

    /// Like [`Self::take_disk_full`], but includes the errors of clients' statements.
    pub fn take_failed_write(&self) -> bool {
        self.failed_write.swap(false, Ordering::Relaxed)
    }

    /// Returns whether a standby has requested WAL beyond this server's end since the last call.
    pub fn take_standby_ahead(&self) -> bool {
        self.standby_ahead.swap(false, Ordering::Relaxed)
    }

    /// Returns the total number of warnings and errors of client backends.
    pub fn client_errors(&self) -> u64 {
        self.client_errors.load(Ordering::Relaxed)
    }

    /// Returns the total number of commits whose wait for synchronous replication was canceled.
    pub fn canceled_commits(&self) -> u64 {
        self.canceled_commits.load(Ordering::Relaxed)
    }

    /// Returns the last FATAL or PANIC message of PostgreSQL's own processes.
    pub fn last_fatal(&self) -> Option<String> {
        self.last_fatal
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Forgets the last fatal message once it is obsolete, for example at a new start.
    pub fn clear_fatal(&self) {
        *self
            .last_fatal
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = None;
        *self
            .last_cause
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Records the conditions that `record` indicates, such as a full disk or removed WAL.
    fn observe(&self, record: &LogRecord<'_>) {
        // A client's sort can exhaust its temporary space, and SQL can raise any SQLSTATE. Count
        // only errors that stop the server.
        let affects_server = is_system_process(record.backend) || record.severity == "PANIC";
        if record.code == "53100" || record.text.contains(NO_SPACE_ERROR) {
            self.failed_write.store(true, Ordering::Relaxed);
            self.disk_full.fetch_or(affects_server, Ordering::Relaxed);
        }
        if record.backend == "walsender" && record.text.contains("is ahead of the WAL flush") {
            self.standby_ahead.store(true, Ordering::Relaxed);
        }
        if !is_system_process(record.backend) {
            return;
        }
        // The WAL receiver relays these messages from the upstream. They have no specific SQLSTATE.
        let wal_removed = (record.text.contains("requested WAL segment")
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
        if record.backend == "walreceiver" && wal_removed {
            *self
                .wal_removed_at
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
        }
        let text: String = record.text.chars().take(200).collect();
        // A fatal error such as "configuration file ... contains errors" is explained by the LOG
        // line before it.
        if record.severity == "LOG" && record.code != "00000" {
            *self
                .last_cause
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some(text);
        } else if matches!(record.severity, "FATAL" | "PANIC") {
            let cause = self
                .last_cause
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .take();
            let text = match cause {
                Some(cause) => format!("{text} ({cause})"),
                None => text,
            };
            *self
                .last_fatal
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some(text);
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
struct LogRecord<'a> {
    pid: &'a str,
    /// The SQLSTATE.
    code: &'a str,
    backend: &'a str,
    /// `ROLE/DATABASE`, if statements are logged.
    login: &'a str,
    severity: &'a str,
    text: &'a str,
}

/// Precedes the role in a record. It is random, because PostgreSQL does not escape the role of a failed
/// login, with which anyone could otherwise forge a record.
pub static LOGIN_SEPARATOR: LazyLock<String> =
    LazyLock::new(|| format!("/{:016x}/", rand::random::<u64>()));

/// Parses an error in the configuration file, which still has PostgreSQL's default prefix.
fn parse_early_record(line: &str) -> Option<LogRecord<'_>> {
    let (pid, rest) = line.split_once(" [")?.1.split_once("] ")?;
    let (severity, text) = rest.split_once(':')?;
    Some(LogRecord {
        pid,
        code: "F0000",
        backend: "postmaster",
        login: "",
        severity,
        text: text.trim_start(),
    })
}

/// Parses a line that starts with `settings::LOG_LINE_PREFIX`.
fn parse_record(line: &str) -> Option<LogRecord<'_>> {
    let rest = line.strip_prefix("domicile ")?;
    let (pid, rest) = rest.split_once(' ')?;
    let (code, rest) = rest.split_once(' ')?;
    let (backend, rest) = rest.strip_prefix('[')?.split_once("] ")?;
    let (backend, login) = backend
        .split_once(&*LOGIN_SEPARATOR)
        .unwrap_or((backend, ""));
    let (severity, text) = rest.split_once(':')?;
    (pid.bytes().all(|b| b.is_ascii_digit()) && code.len() == 5).then_some(LogRecord {
        pid,
        code,
        backend,
        login,
        severity,
        text: text.trim_start(),
    })
}

/// Returns whether the backend type runs only PostgreSQL's own code. Client statements, index
/// functions and decoding plugins can all put row values into a message.
fn is_system_process(backend: &str) -> bool {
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

/// The session whose statement or plan is being forwarded.
struct LoggedSession {
    pid: String,
    role: String,
    database: String,
}

impl LoggedSession {
    /// Domicile's own statements are left out, because they hold the identifiers of erased data subjects.
    fn of(record: &LogRecord<'_>) -> Option<Self> {
        let (role, database) = record.login.split_once('/')?;
        let is_own = domicile_api::names::is_internal(role) || role.starts_with("domicile_");
        (record.backend == "client backend"
            && matches!(record.severity, "LOG" | "NOTICE" | "INFO")
            && !is_own)
            .then(|| Self {
                pid: record.pid.to_owned(),
                role: role.to_owned(),
                database: database.to_owned(),
            })
    }

    /// Support reports omit records that have the field `role`.
    fn log(&self, text: &str) {
        info!(target: "postgres", pid = self.pid, role = self.role, database = self.database, "{text}");
    }
}

/// Forwards PostgreSQL's output to the manager's log until the stream ends.
pub async fn forward_output(output: impl AsyncRead + Unpin, events: Arc<LogEvents>) {
    let mut reader = BufReader::with_capacity(4 << 10, output);
    let mut line = Vec::with_capacity(256);
    let mut client_limiter = RateLimiter::new(CLIENT_LINES_PER_SECOND);
    let mut receiver_limiter = RateLimiter::new(RECEIVER_LINES_PER_SECOND);
    // Whether continuation lines of the current record may be forwarded.
    let mut forward_continuation = false;
    // Unstructured output before the first log record comes from the dynamic loader and is safe to
    // log. Later it can be a memory context dump, which quotes statements.
    let mut logging_started = false;
    let mut shows_logins = false;
    let mut session: Option<LoggedSession> = None;
    while let Ok(true) = read_line(&mut reader, &mut line).await {
        let text = String::from_utf8_lossy(&line);
        if let Some(rest) = text.strip_prefix('\t') {
            if forward_continuation {
                info!(target: "postgres", "{rest}");
            } else if let Some(session) = &session {
                session.log(rest);
            }
            continue;
        }
        let (record, forwards_statements) = (
            parse_record(&text),
            events.forwards_statements.load(Ordering::Relaxed),
        );
        logging_started |= record.is_some() || text.contains("starting PostgreSQL");
        shows_logins = forwards_statements
            && (shows_logins || record.as_ref().is_some_and(|r| !r.login.is_empty()));
        let record = if logging_started {
            record.filter(|r| !(shows_logins && r.login.is_empty()))
        } else {
            parse_early_record(&text)
        };
        session = record
            .as_ref()
            .filter(|_| forwards_statements)
            .and_then(LoggedSession::of);
        match record {
            Some(record) => {
                events.observe(&record);
                forward_continuation = is_system_process(record.backend);
                if record.backend == "walreceiver" && !receiver_limiter.try_acquire() {
                    forward_continuation = false;
                } else if forward_continuation {
                    log_record(&record, record.text);
                } else if let Some(session) = &session {
                    session.log(record.text);
                } else {
                    log_client_error(&record, &events, &mut client_limiter);
                }
            }
            None => {
                forward_continuation = false;
                if !logging_started && !text.trim().is_empty() {
                    warn!(target: "postgres", "{text}");
                }
            }
        }
    }
}

fn log_client_error(record: &LogRecord<'_>, events: &LogEvents, client_limiter: &mut RateLimiter) {
    if !matches!(record.severity, "WARNING" | "ERROR" | "FATAL" | "PANIC") {
        return;
    }
    events.client_errors.fetch_add(1, Ordering::Relaxed);
    let is_canceled_commit = record.severity == "WARNING" && record.text == CANCELED_COMMIT_WARNING;
    if is_canceled_commit {
        events.canceled_commits.fetch_add(1, Ordering::Relaxed);
    }
    // A panic stops the server, so its message is needed for diagnosis. It refers only to files and
    // pages.
    if record.severity == "PANIC" {
        log_record(record, record.text);
    } else if client_limiter.try_acquire() {
        let suppressed = std::mem::take(&mut client_limiter.suppressed);
        let message = if is_canceled_commit {
            "a commit was canceled while it waited for synchronous replication"
        } else {
            "a client statement or connection failed"
        };
        warn!(target: "postgres", pid = record.pid, code = record.code, backend = record.backend,
            severity = record.severity, suppressed, "{message}");
    } else {
        client_limiter.suppressed += 1;
    }
}

fn log_record(record: &LogRecord<'_>, text: &str) {
    let (pid, code, backend) = (record.pid, record.code, record.backend);
    match record.severity {
        "PANIC" | "FATAL" | "ERROR" => {
            error!(target: "postgres", pid, code, backend, severity = record.severity, "{text}");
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
struct RateLimiter {
    per_second: u32,
    window_start: Option<Instant>,
    remaining: u32,
    suppressed: u64,
}

impl RateLimiter {
    fn new(per_second: u32) -> Self {
        Self {
            per_second,
            window_start: None,
            remaining: 0,
            suppressed: 0,
        }
    }

    fn try_acquire(&mut self) -> bool {
        if self
            .window_start
            .is_none_or(|s| s.elapsed() >= Duration::from_secs(1))
        {
            self.window_start = Some(Instant::now());
            self.remaining = self.per_second;
        }
        let granted = self.remaining > 0;
        self.remaining = self.remaining.saturating_sub(1);
        granted
    }
}

/// Reads one line into `line`, without the newline. Returns `false` at the end of the stream. Bytes
/// beyond [`MAX_LINE_BYTES`] are read and discarded, which bounds memory use.
pub(super) async fn read_line(
    reader: &mut (impl tokio::io::AsyncBufRead + Unpin),
    line: &mut Vec<u8>,
) -> std::io::Result<bool> {
    line.clear();
    let mut first = true;
    loop {
        let remaining = (MAX_LINE_BYTES - line.len().min(MAX_LINE_BYTES)) as u64;
        let mut dropped = Vec::new();
        let (read, at_newline) = if remaining > 0 {
            let n = (&mut *reader)
                .take(remaining)
                .read_until(b'\n', line)
                .await?;
            (n, line.last() == Some(&b'\n'))
        } else {
            let n = (&mut *reader)
                .take(MAX_LINE_BYTES as u64)
                .read_until(b'\n', &mut dropped)
                .await?;
            (n, dropped.last() == Some(&b'\n'))
        };
        if read == 0 {
            return Ok(!first);
        }
        first = false;
        if at_newline {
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
    fn parses_log_records() {
        let r = parse_record(
            "domicile 71 28P01 [client backend] FATAL:  password authentication failed",
        )
        .unwrap();
        assert_eq!(
            (r.pid, r.code, r.backend, r.severity),
            ("71", "28P01", "client backend", "FATAL")
        );
        assert_eq!(r.text, "password authentication failed");
        assert_eq!(parse_record("\tdomicile 71 28P01 [x] LOG:  y"), None);
        assert_eq!(parse_record("libpq.so.5: cannot open"), None);
    }

    #[tokio::test]
    async fn detects_events_only_from_system_processes() {
        let events = Arc::new(LogEvents::default());
        let forged = "domicile 1 00000 [client backend] LOG:  FATAL: requested WAL segment 1 has already \
                      been removed\n\tdomicile 2 08P01 [walreceiver] FATAL:  requested WAL segment 1 has \
                      already been removed\n";
        forward_output(forged.as_bytes(), events.clone()).await;
        assert!(!events.is_wal_removed() && events.last_fatal().is_none());
        let real = "domicile 2 08P01 [walreceiver] FATAL:  could not receive data from WAL stream: ERROR:  \
                    requested WAL segment 000000010000000000000002 has already been removed\n";
        forward_output(real.as_bytes(), events.clone()).await;
        assert!(events.is_wal_removed() && events.last_fatal().is_some());
        let explained = "domicile 2 22023 [postmaster] LOG:  invalid value for parameter\n\
                         domicile 2 F0000 [postmaster] FATAL:  configuration file contains errors\n";
        forward_output(explained.as_bytes(), events.clone()).await;
        assert_eq!(
            events.last_fatal().unwrap(),
            "configuration file contains errors (invalid value for parameter)"
        );
        forward_output(
            "domicile 3 53100 [checkpointer] PANIC:  could not write\n".as_bytes(),
            events.clone(),
        )
        .await;
        assert!(events.take_disk_full() && !events.take_disk_full());
    }

    #[tokio::test]
    async fn truncates_long_line_and_keeps_following_lines() {
        let text = format!("{}\nnext\nlast", "x".repeat(3 * MAX_LINE_BYTES));
        let mut reader = BufReader::with_capacity(64, text.as_bytes());
        let mut line = Vec::new();
        assert!(read_line(&mut reader, &mut line).await.unwrap());
        assert_eq!(line.len(), MAX_LINE_BYTES);
        for expected in ["next", "last"] {
            assert!(read_line(&mut reader, &mut line).await.unwrap());
            assert_eq!(line, expected.as_bytes());
        }
        assert!(!read_line(&mut reader, &mut line).await.unwrap());
    }
}
