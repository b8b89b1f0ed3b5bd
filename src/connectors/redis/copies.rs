//! Determines whether persistence files or replicas may still hold keys that were erased from a
//! Redis server's memory.
//!
//! An erasure records the server's counters as a checkpoint, and a later probe compares them with
//! the current ones. A file counts as clean only if it was started after the erasure and is
//! complete.
//!
//! | Location | After a crash or failover | Erased keys are removed |
//! |---|---|---|
//! | RDB snapshot | Loaded, which restores the keys | By the next snapshot started after the erasure |
//! | Append-only file (AOF) | Loaded; includes the erasure once it is flushed | By the next rewrite |
//! | Replica's memory | Served, including the keys unless it applied the erasure | With the erasure |
//! | Replica's files | Not served | When the replica rewrites them, which is not visible here |

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::server::Server;
use domicile_ledger::model::Evidence;

/// Time after which an AOF write is on disk regardless of `appendfsync`. Linux delays writeback for
/// at most half as long.
const ON_DISK: Duration = Duration::from_secs(60);
/// Minimum delay before probing again while keys may reappear. The delay grows, because most
/// servers save within minutes or an hour.
const FIRST_LOOK: Duration = Duration::from_secs(30);
/// Maximum delay between two probes. After this time, a replica without the erasure is considered
/// shut down and a missing snapshot is considered overdue.
pub const LONG: Duration = Duration::from_secs(3600);

/// The server's state right after an erasure. It is stored in the evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mark {
    /// The `run_id` of the server process.
    pub server: String,
    /// The server's time at or after the erasure.
    pub erased_at: Timestamp,
    /// Number of connected replicas.
    pub replicas: usize,
    /// The server's counters at that time.
    pub counted: Counted,
}

/// Replication and persistence counters from `INFO`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Counted {
    /// The replication offset, in bytes.
    pub written: u64,
    /// Number of snapshots started, if the server reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<u64>,
    /// Unix time, in seconds, at which the last snapshot finished.
    pub snapshot_done: i64,
    /// Whether a snapshot was in progress.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub snapshot_running: bool,
    /// Number of AOF rewrites started, if the server reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrites: Option<u64>,
}

impl Mark {
    /// Reads the checkpoint from an erasure's evidence. Returns `None` if the evidence is
    /// incomplete or from an earlier release.
    #[must_use]
    pub fn read(erased: &Evidence) -> Option<Self> {
        serde_json::from_value(Value::Object(erased.0.clone())).ok()
    }

    #[must_use]
    pub fn evidence(&self) -> Map<String, Value> {
        match serde_json::to_value(self) {
            Ok(Value::Object(evidence)) => evidence,
            _ => Map::new(),
        }
    }

    /// Builds the checkpoint from server info that was read after the erasure.
    #[must_use]
    pub fn of(server: &Server) -> Self {
        Self {
            server: server.run_id.clone(),
            erased_at: server.at,
            replicas: server.replicas.len(),
            counted: Counted {
                written: server.written,
                snapshots: server.snapshot.begun,
                snapshot_done: server.snapshot.done,
                snapshot_running: server.snapshot.running,
                rewrites: server.log.begun,
            },
        }
    }
}

/// Where erased keys may remain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Left {
    /// No known file or replica can hold the keys.
    Nothing,
    /// The keys may remain in files that are not served.
    Files,
    /// The keys would be served again after a crash or failover.
    Returning {
        /// Delay until the next probe.
        again: Duration,
        /// Whether the server should have written a snapshot by now.
        overdue: bool,
    },
    /// The evidence is insufficient, so the erasure must be repeated.
    Unknown,
}

/// The state of a persistence file relative to an erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum File {
    /// The file does not exist, was started after the erasure, or holds only keys that are still in
    /// memory.
    Younger,
    /// The file may hold the erased keys, but a restart would not load them.
    Idle,
    /// The file may hold the erased keys.
    Older,
    Unknown,
}

/// Determines where erased keys may remain, as far as the server reports. `fsync_always` means that
/// the AOF is flushed before each reply.
#[must_use]
pub fn left(server: &Server, mark: Option<&Mark>, synced: bool) -> Left {
    if server.hides_copies {
        return hidden(server, mark);
    }
    let alone = server.replicas.is_empty()
        && !server.replica_away
        && mark.is_none_or(|mark| mark.replicas == 0);
    if alone && !server.snapshot.there && !server.log.there {
        return Left::Nothing;
    }
    let Some(mark) = mark else {
        return Left::Unknown;
    };
    let since = server.at.duration_since(mark.erased_at);
    let since = Duration::try_from(since.max(SignedDuration::ZERO)).unwrap_or_default();
    let later = since.clamp(FIRST_LOOK, LONG);
    let (snapshot, log) = (snapshot(server, &mark.counted), log(server, &mark.counted));
    if server.log.on {
        // A restart loads the AOF, not the snapshot.
        if log == File::Older && (server.log.unwritten || !synced && since < ON_DISK) {
            let again = ON_DISK.saturating_sub(since).max(Duration::from_secs(1));
            return Left::Returning {
                again,
                overdue: false,
            };
        }
    } else {
        match snapshot {
            File::Younger | File::Idle => {}
            // The snapshot is only assumed to exist. Most such servers never write one, so stop
            // waiting.
            _ if server.snapshot.guessed && since >= LONG => {}
            File::Unknown => return Left::Unknown,
            File::Older => {
                return Left::Returning {
                    again: later,
                    overdue: since >= LONG,
                };
            }
        }
    }
    if behind(server, mark) > 0 && since < LONG {
        return Left::Returning {
            again: later,
            overdue: false,
        };
    }
    if alone && snapshot == File::Younger && log == File::Younger {
        Left::Nothing
    } else {
        Left::Files
    }
}

/// Assesses a managed server that reports neither files nor replicas. Assumes that replicas apply
/// writes at once and that writes reach the disk soon.
fn hidden(server: &Server, mark: Option<&Mark>) -> Left {
    let Some(mark) = mark else {
        return Left::Unknown;
    };
    let since = server.at.duration_since(mark.erased_at);
    let since = Duration::try_from(since.max(SignedDuration::ZERO)).unwrap_or_default();
    if since >= ON_DISK {
        return Left::Files;
    }
    Left::Returning {
        again: ON_DISK.saturating_sub(since).max(Duration::from_secs(1)),
        overdue: false,
    }
}

/// Describes the state of the server's persistence files for the evidence.
#[must_use]
pub fn disk(server: &Server, mark: &Mark) -> &'static str {
    if server.hides_copies {
        return "unknown: the managed service does not report its persistence files or replicas";
    }
    let files = [
        (server.snapshot.there, snapshot(server, &mark.counted)),
        (server.log.there, log(server, &mark.counted)),
    ];
    if files.iter().all(|(there, _)| !there) {
        "no persistence files were written"
    } else if files.iter().all(|(_, file)| *file == File::Younger) {
        "persistence files hold only data that is still in memory"
    } else {
        "persistence files may predate the erasure"
    }
}

/// Returns the number of replicas that lack the erasure or have disconnected.
#[must_use]
pub fn behind(server: &Server, mark: &Mark) -> usize {
    let known = server.replicas.len().max(mark.replicas);
    let known = known.max(usize::from(server.replica_away));
    known.saturating_sub(server.followers(mark.counted.written))
}

fn snapshot(server: &Server, then: &Counted) -> File {
    match compared(server, then) {
        // A restart would load no key that is not in memory. A server without changes also writes
        // no new snapshot.
        File::Older | File::Unknown if !server.snapshot.outdated => File::Idle,
        file => file,
    }
}

fn compared(server: &Server, then: &Counted) -> File {
    let now = &server.snapshot;
    // With an AOF, the dataset was loaded from that file, and the snapshot may be much older.
    let same = !server.log.there && !now.outdated && !now.has_expired;
    if !now.there || same {
        return File::Younger;
    }
    match (now.begun, then.snapshots) {
        (Some(count), Some(before)) if count >= before => {
            if is_younger(count, before, now.running, now.failed) {
                File::Younger
            } else {
                File::Older
            }
        }
        // The counter is missing or was reset. A snapshot that finished after the erasure may have
        // started before it.
        _ if then.snapshot_running && now.running => File::Older,
        _ if then.snapshot_running => File::Unknown,
        _ if now.done > then.snapshot_done => File::Younger,
        _ => File::Older,
    }
}

fn log(server: &Server, then: &Counted) -> File {
    let now = &server.log;
    if !now.there {
        return File::Younger;
    }
    match (now.begun, then.rewrites) {
        (Some(count), Some(before))
            if now.on && is_younger(count, before, now.running, now.failed) =>
        {
            File::Younger
        }
        _ => File::Older,
    }
}

/// Returns whether the last completed file was started after the counter had the value `before`.
fn is_younger(count: u64, before: u64, running: bool, failed: bool) -> bool {
    !failed && count.saturating_sub(u64::from(running)) > before
}

#[cfg(test)]
mod tests;
