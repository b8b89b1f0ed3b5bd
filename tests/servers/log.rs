//! Captures the log output of the test process separately for each test.

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex};

use domicile::shared::telemetry::is_safe_to_log;
use tokio::runtime::{Handle, Id};
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata};
use tracing_subscriber::filter::filter_fn;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

/// The captured output by Tokio runtime. Each test has its own runtime; `None` holds output from
/// outside any runtime.
static LOG: LazyLock<Mutex<HashMap<Option<Id>, String>>> = LazyLock::new(Mutex::default);

fn runtime() -> Option<Id> {
    Handle::try_current().ok().map(|h| h.id())
}

/// Installs the global subscriber, which captures and prints every event up to `level`.
pub fn start(level: LevelFilter) {
    tracing_subscriber::fmt()
        .with_writer(|| Tee)
        .with_ansi(false)
        .with_max_level(level)
        .finish()
        .with(filter_fn(|line| is_safe_to_log(line) && !is_handshake(line)))
        .init();
}

/// Matches rustls trace events. They dump whole certificates, which takes longer than the handshake
/// itself.
fn is_handshake(line: &Metadata<'_>) -> bool {
    *line.level() == Level::TRACE && line.target().starts_with("rustls")
}

/// Returns the output logged so far by the current test and from outside any runtime.
pub fn logged() -> String {
    let log = LOG.lock().unwrap();
    let own = [None, Some(runtime().expect("a test with a runtime"))];
    own.iter().filter_map(|of| log.get(of)).cloned().collect()
}

struct Tee;

impl std::io::Write for Tee {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        let mut log = LOG.lock().unwrap();
        log.entry(runtime()).or_default().push_str(&text);
        drop(log);
        print!("{text}");
        Ok(bytes.len())
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
