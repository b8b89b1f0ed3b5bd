//! Captures the log output of the test process separately for each test.

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex};

use tokio::runtime::{Handle, Id};
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::fmt::TestWriter;
use tracing_subscriber::fmt::writer::MakeWriterExt as _;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// The captured output by Tokio runtime. Each test has its own runtime; `None` holds output from
/// outside any runtime.
static CAPTURED_LOGS: LazyLock<Mutex<HashMap<Option<Id>, String>>> = LazyLock::new(Mutex::default);

fn current_runtime_id() -> Option<Id> {
    Handle::try_current().ok().map(|h| h.id())
}

/// Installs the global subscriber, which captures every event up to `level` that passes
/// `is_safe_to_log`, the filter that Domicile's own subscriber applies.
pub fn init(level: LevelFilter, is_safe_to_log: fn(&Metadata<'_>) -> bool) {
    tracing_subscriber::fmt()
        .with_writer((|| CaptureWriter).and(TestWriter::new().with_filter(is_printed)))
        .with_ansi(false)
        .with_max_level(level)
        .finish()
        .with(filter_fn(move |metadata| {
            is_safe_to_log(metadata) && !is_costly_trace(metadata)
        }))
        .init();
}

/// Matches trace events that slow the tests down and contain no personal data: rustls dumps whole
/// certificates, and tokio-postgres logs a fixed phrase for each poll of a connection.
fn is_costly_trace(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    *metadata.level() == Level::TRACE
        && (target.starts_with("rustls") || target == "tokio_postgres::connection")
}

/// The debug output of libraries would bury a test's own. It is captured only so that tests can
/// search it for personal data.
fn is_printed(metadata: &Metadata<'_>) -> bool {
    *metadata.level() <= Level::INFO || metadata.target().starts_with("domicile")
}

/// Returns the output logged so far by the current test and from outside any runtime.
pub fn captured_logs() -> String {
    let log = CAPTURED_LOGS.lock().unwrap();
    let runtime_ids = [
        None,
        Some(current_runtime_id().expect("a test with a runtime")),
    ];
    runtime_ids
        .iter()
        .filter_map(|id| log.get(id))
        .cloned()
        .collect()
}

struct CaptureWriter;

impl std::io::Write for CaptureWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let mut log = CAPTURED_LOGS.lock().unwrap();
        log.entry(current_runtime_id()).or_default().push_str(&text);
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
