//! Measures how long instances stay frozen after the scheduled end of a drill's fault.
//!
//! The monitor reads the host's process list, and does not rely on reports from the instances or
//! the operator.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::StreamExt;
use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::DynamicObject;
use kube::runtime::{WatchStreamExt, watcher};
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval};

use crate::harness::Scope;
use crate::topology::CGROUP;

/// The annotation that tells instances to freeze.
const ORDER: &str = "domicile.dev/stand-still";
/// How often the process list is scanned.
const LOOK: Duration = Duration::from_millis(200);

/// Watches for frozen PostgreSQL processes in a background task, until it is dropped.
#[derive(Debug)]
pub struct LookOut {
    task: JoinHandle<()>,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    /// The latest scheduled end of any freeze.
    until: Option<Timestamp>,
    /// When a postmaster was last seen frozen.
    still: Option<Timestamp>,
}

impl Drop for LookOut {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl LookOut {
    /// Starts watching a store's freeze annotation and every postmaster on the test bed.
    #[must_use]
    pub fn begin(scope: &Scope, store: &str) -> Self {
        let seen = Arc::new(Mutex::new(Seen::default()));
        let noted = seen.clone();
        let events = watcher::watch_object(scope.stores(), store).default_backoff();
        let task = tokio::spawn(async move {
            let mut events = std::pin::pin!(events);
            let mut looks = interval(LOOK);
            looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                let note = |change: &dyn Fn(&mut Seen)| {
                    change(&mut noted.lock().unwrap_or_else(PoisonError::into_inner));
                };
                tokio::select! {
                    event = events.next() => match event {
                        Some(Ok(Some(store))) => note(&|s| s.until = s.until.max(end_of_order(&store))),
                        // The API server may be unavailable.
                        Some(_) => {}
                        None => return,
                    },
                    _ = looks.tick() => if any_stands_still() {
                        note(&|s| s.still = Some(Timestamp::now()));
                    },
                }
            }
        });
        Self { task, seen }
    }

    /// Returns how many seconds a postmaster stayed frozen after the scheduled end, or `None` if
    /// none was ever frozen. Fails if one was frozen although no freeze was requested.
    pub fn outlived(&self) -> Result<Option<f64>> {
        let seen = *self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.outlived()
    }
}

impl Seen {
    fn outlived(self) -> Result<Option<f64>> {
        let Some(still) = self.still else {
            return Ok(None);
        };
        let until = self
            .until
            .context("a PostgreSQL process is suspended, but no drill requested it")?;
        Ok(Some(still.duration_since(until).as_secs_f64().max(0.0)))
    }
}

/// Returns the end time in a store's freeze annotation.
fn end_of_order(store: &DynamicObject) -> Option<Timestamp> {
    let order: Value = serde_json::from_str(store.annotations().get(ORDER)?).ok()?;
    order["until"].as_str()?.parse().ok()
}

/// Returns whether any postmaster on the test bed is suspended.
fn any_stands_still() -> bool {
    let mut processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.any(|process| stands_still(&process.path()))
}

fn stands_still(process: &Path) -> bool {
    let text = |file: &str| std::fs::read_to_string(process.join(file)).unwrap_or_default();
    // Only the postmaster counts, because a child process can hang on its own. Unlike its children,
    // it has no "postgres: " title. The cgroup check excludes servers of other tests.
    is_stopped_postgres(&text("stat"))
        && !text("cmdline").starts_with("postgres: ")
        && text("cgroup").contains(CGROUP)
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
    fn stopped_servers_are_told_from_running_ones_and_from_others() {
        assert!(is_stopped_postgres("42 (postgres) T 1 42 42"));
        for other in ["42 (postgres) S 1 42 42", "42 (bash) T 1 42 42", ""] {
            assert!(!is_stopped_postgres(other), "{other}");
        }
    }

    #[test]
    fn what_outlives_its_end_is_counted_from_the_latest_order() {
        let order = r#"{"drill":"d","instances":["s-1"],"until":"2026-12-01T03:05:20.000000Z"}"#;
        let store = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "PrivacyDataStore",
            "metadata": { "name": "s", "annotations": { ORDER: order } },
        });
        let until = end_of_order(&serde_json::from_value(store).unwrap());
        assert_eq!(until, Some("2026-12-01T03:05:20Z".parse().unwrap()));
        let still = |at: &str| Seen {
            until,
            still: Some(at.parse().unwrap()),
        };
        assert_eq!(still("2026-12-01T03:05:10Z").outlived().unwrap(), Some(0.0));
        assert_eq!(still("2026-12-01T03:05:22Z").outlived().unwrap(), Some(2.0));
        assert_eq!(Seen::default().outlived().unwrap(), None);
        let unasked = Seen {
            until: None,
            ..still("2026-12-01T03:05:10Z")
        };
        assert!(unasked.outlived().is_err());
    }
}
