//! Measures how long instances stay frozen after the scheduled end of a drill's fault.
//!
//! The monitor reads the host's process list, and does not rely on reports from the instances or
//! the operator.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use domicile_test_support::harness::TestNamespace;
use domicile_testbed::topology::CGROUP;
use futures::StreamExt;
use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::DynamicObject;
use kube::runtime::{WatchStreamExt, watcher};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

/// The annotation that tells instances to freeze.
const FREEZE_ANNOTATION: &str = "domicile.dev/stand-still";
/// How often the process list is scanned for postmasters. A scan reads hundreds of files, which
/// would distort the latencies that the benchmark measures if it ran at every poll.
const SCAN_INTERVAL: Duration = Duration::from_secs(3);
/// How often the state of each postmaster is read.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Watches for frozen PostgreSQL processes in a background task, until it is dropped.
#[derive(Debug)]
pub struct FreezeMonitor {
    task: JoinHandle<()>,
    observations: Arc<Mutex<FreezeObservations>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct FreezeObservations {
    /// The latest scheduled end of any freeze.
    scheduled_end: Option<Timestamp>,
    /// When a postmaster was last seen frozen.
    last_frozen_at: Option<Timestamp>,
}

impl Drop for FreezeMonitor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FreezeMonitor {
    /// Starts watching a store's freeze annotation and every postmaster on the test bed.
    #[must_use]
    pub fn start(scope: &TestNamespace, store: &str) -> Self {
        let observations = Arc::new(Mutex::new(FreezeObservations::default()));
        let shared = observations.clone();
        let events = watcher::watch_object(scope.stores(), store).default_backoff();
        let task = tokio::spawn(async move {
            let mut events = std::pin::pin!(events);
            let mut ticker = interval(POLL_INTERVAL);
            ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
            let mut scans = interval(SCAN_INTERVAL);
            let mut postmasters = Vec::new();
            loop {
                let update = |change: &dyn Fn(&mut FreezeObservations)| {
                    change(&mut shared.lock().unwrap_or_else(PoisonError::into_inner));
                };
                tokio::select! {
                    event = events.next() => match event {
                        Some(Ok(Some(store))) => update(&|s| s.scheduled_end = s.scheduled_end.max(parse_freeze_end(&store))),
                        // The API server may be unavailable.
                        Some(_) => {}
                        None => return,
                    },
                    _ = scans.tick() => if let Ok(found) = tokio::task::spawn_blocking(list_postmasters).await {
                        postmasters = found;
                    },
                    _ = ticker.tick() => if postmasters.iter().any(|p: &PathBuf| is_stopped_postgres(&read_file(p, "stat"))) {
                        update(&|s| s.last_frozen_at = Some(Timestamp::now()));
                    },
                }
            }
        });
        Self { task, observations }
    }

    /// Returns how many seconds a postmaster stayed frozen after the scheduled end, or `None` if
    /// none was ever frozen. Fails if one was frozen although no freeze was requested.
    pub fn overrun_seconds(&self) -> Result<Option<f64>> {
        let observations = *self
            .observations
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        observations.overrun_seconds()
    }
}

impl FreezeObservations {
    fn overrun_seconds(self) -> Result<Option<f64>> {
        let Some(last_frozen_at) = self.last_frozen_at else {
            return Ok(None);
        };
        let end = self
            .scheduled_end
            .context("a PostgreSQL process is suspended, but no drill requested it")?;
        Ok(Some(
            last_frozen_at.duration_since(end).as_secs_f64().max(0.0),
        ))
    }
}

/// Returns the end time in a store's freeze annotation.
fn parse_freeze_end(store: &DynamicObject) -> Option<Timestamp> {
    let annotation: Value =
        serde_json::from_str(store.annotations().get(FREEZE_ANNOTATION)?).ok()?;
    annotation["until"].as_str()?.parse().ok()
}

/// Returns the `/proc` directory of each postmaster on the test bed.
fn list_postmasters() -> Vec<PathBuf> {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    processes
        .map(|process| process.path())
        .filter(|process| is_postmaster(process))
        .collect()
}

fn read_file(process: &Path, name: &str) -> String {
    std::fs::read_to_string(process.join(name)).unwrap_or_default()
}

fn is_postmaster(process: &Path) -> bool {
    let read = |name: &str| read_file(process, name);
    // Only the postmaster counts, because a child process can hang on its own. Unlike its children,
    // it has no "postgres: " title. The cgroup check excludes servers of other tests.
    read("comm").trim_end() == "postgres"
        && !read("cmdline").starts_with("postgres: ")
        && read("cgroup").contains(CGROUP)
}

/// Returns whether the contents of `/proc/PID/stat` describe a stopped `postgres` process.
fn is_stopped_postgres(stat: &str) -> bool {
    let parts = stat.rsplit_once(") ");
    parts.is_some_and(|(head, rest)| head.ends_with("(postgres") && rest.starts_with('T'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn detects_only_stopped_postgres_processes() {
        assert!(is_stopped_postgres("42 (postgres) T 1 42 42"));
        for other in ["42 (postgres) S 1 42 42", "42 (bash) T 1 42 42", ""] {
            assert!(!is_stopped_postgres(other), "{other}");
        }
    }

    #[test]
    fn measures_overrun_from_scheduled_end() {
        let annotation =
            r#"{"drill":"d","instances":["s-1"],"until":"2026-12-01T03:05:20.000000Z"}"#;
        let store = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": "s", "annotations": { FREEZE_ANNOTATION: annotation } },
        });
        let end = parse_freeze_end(&serde_json::from_value(store).unwrap());
        assert_eq!(end, Some("2026-12-01T03:05:20Z".parse().unwrap()));
        let frozen_at = |at: &str| FreezeObservations {
            scheduled_end: end,
            last_frozen_at: Some(at.parse().unwrap()),
        };
        assert_eq!(
            frozen_at("2026-12-01T03:05:10Z").overrun_seconds().unwrap(),
            Some(0.0)
        );
        assert_eq!(
            frozen_at("2026-12-01T03:05:22Z").overrun_seconds().unwrap(),
            Some(2.0)
        );
        assert_eq!(
            FreezeObservations::default().overrun_seconds().unwrap(),
            None
        );
        let unrequested = FreezeObservations {
            scheduled_end: None,
            ..frozen_at("2026-12-01T03:05:10Z")
        };
        assert!(unrequested.overrun_seconds().is_err());
    }
}
