//! Determines whether a Redis server has residue: erased keys that are gone from memory, but may
//! still be in persistence files or replicas.
//!
//! An erasure records the server's counters as a checkpoint in its evidence (the stored JSON record
//! of the erasure). A later probe (the read that verifies the erasure) compares them with the
//! current ones. A file counts as clean only if it was started after the erasure and is complete.
//!
//! | Location | After a crash or failover | Erased keys are removed |
//! |---|---|---|
//! | RDB snapshot | Loaded, which restores the keys | By the next snapshot started after the erasure |
//! | Append-only file (AOF) | Loaded; includes the erasure once it is flushed | By the next rewrite |
//! | Replica's memory | Served, including the keys unless it applied the erasure | With the erasure |
//! | Replica's files | Not served | When the replica rewrites them, which is not visible here |

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use super::server_info::ServerInfo;
use domicile_requests::evidence::{Evidence, Fact, ServerCounters};

/// Time after which an AOF write is on disk regardless of `appendfsync`. Linux delays writeback for
/// at most half as long.
const WRITEBACK_DELAY: Duration = Duration::from_secs(60);
/// Minimum delay before probing again while keys may reappear. The delay grows, because most
/// servers save within minutes or an hour.
const MIN_RECHECK_DELAY: Duration = Duration::from_secs(30);
/// Maximum delay between two probes. After this time, a replica without the erasure is considered
/// shut down and a missing snapshot is considered overdue.
pub const MAX_RECHECK_DELAY: Duration = Duration::from_secs(3600);

/// The server's state right after an erasure. It is stored in the evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErasureCheckpoint {
    /// The `run_id` of the server process.
    pub server: String,
    /// The server's time at or after the erasure.
    pub erased_at: Timestamp,
    /// Number of replicas that were connected, or that the cluster listed.
    pub replicas: usize,
    /// The server's counters at that time.
    pub counted: ServerCounters,
}

impl ErasureCheckpoint {
    /// Reads the checkpoint from an erasure's evidence. Returns `None` if the evidence is
    /// incomplete or from an earlier release.
    #[must_use]
    pub fn from_evidence(erased: &Evidence) -> Option<Self> {
        Some(Self {
            server: erased.server_id()?,
            erased_at: erased.erased_at()?,
            replicas: erased.connected_replicas()?,
            counted: erased.redis_counters()?,
        })
    }

    #[must_use]
    pub fn to_evidence(&self) -> Evidence {
        Evidence::from([
            Fact::ServerId(self.server.clone()),
            Fact::ErasedAt(self.erased_at),
            Fact::ConnectedReplicas(self.replicas),
            Fact::RedisCounters(self.counted.clone()),
        ])
    }

    /// Builds the checkpoint from server info that was read after the erasure.
    #[must_use]
    pub fn from_server_info(server: &ServerInfo) -> Self {
        Self {
            server: server.run_id.clone(),
            erased_at: server.time,
            replicas: server.replica_offsets.len(),
            counted: ServerCounters {
                written: server.repl_offset,
                snapshots: server.snapshot.save_count,
                snapshot_done: server.snapshot.last_save_time,
                snapshot_running: server.snapshot.in_progress,
                rewrites: server.aof.rewrite_count,
            },
        }
    }
}

/// Where erased keys may remain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResidueState {
    /// No known file or replica can hold the keys.
    Nothing,
    /// The keys may remain in files that are not served.
    Files,
    /// The keys would be served again after a crash or failover.
    MayReappear {
        /// Delay until the next probe.
        recheck_after: Duration,
        /// Whether the server should have written a snapshot by now.
        snapshot_overdue: bool,
    },
    /// The evidence is insufficient, so the erasure must be repeated.
    Unknown,
}

/// The state of a persistence file relative to an erasure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FileState {
    /// The file does not exist, was started after the erasure, or holds only keys that are still in
    /// memory.
    Clean,
    /// The file may hold the erased keys, but a restart would not load them.
    NotLoaded,
    /// The file may hold the erased keys, and a restart from it may load them.
    Stale,
    Unknown,
}

/// Determines where erased keys may remain, as far as the server reports. `fsync_always` means that
/// the AOF is flushed before each reply.
#[must_use]
pub fn assess_residue(
    server: &ServerInfo,
    checkpoint: Option<&ErasureCheckpoint>,
    fsync_always: bool,
) -> ResidueState {
    if server.is_managed {
        return assess_managed_server(server, checkpoint);
    }
    let standalone = server.replica_offsets.is_empty()
        && !server.replica_disconnected
        && checkpoint.is_none_or(|checkpoint| checkpoint.replicas == 0);
    if standalone && !server.snapshot.may_exist && !server.aof.exists {
        return ResidueState::Nothing;
    }
    let Some(checkpoint) = checkpoint else {
        return ResidueState::Unknown;
    };
    let since_erasure = server.time.duration_since(checkpoint.erased_at);
    let since_erasure =
        Duration::try_from(since_erasure.max(SignedDuration::ZERO)).unwrap_or_default();
    let recheck_delay = since_erasure.clamp(MIN_RECHECK_DELAY, MAX_RECHECK_DELAY);
    let (snapshot, aof) = (
        snapshot_state(server, &checkpoint.counted),
        aof_state(server, &checkpoint.counted),
    );
    if server.aof.enabled {
        // A restart loads the AOF, not the snapshot.
        if aof == FileState::Stale
            && (server.aof.last_write_failed || !fsync_always && since_erasure < WRITEBACK_DELAY)
        {
            let recheck_after = WRITEBACK_DELAY
                .saturating_sub(since_erasure)
                .max(Duration::from_secs(1));
            return ResidueState::MayReappear {
                recheck_after,
                snapshot_overdue: false,
            };
        }
    } else {
        match snapshot {
            FileState::Clean | FileState::NotLoaded => {}
            // The snapshot is only assumed to exist. Most such servers never write one, so stop
            // waiting.
            _ if server.snapshot.assumed && since_erasure >= MAX_RECHECK_DELAY => {}
            FileState::Unknown => return ResidueState::Unknown,
            FileState::Stale => {
                return ResidueState::MayReappear {
                    recheck_after: recheck_delay,
                    snapshot_overdue: since_erasure >= MAX_RECHECK_DELAY,
                };
            }
        }
    }
    if lagging_replica_count(server, checkpoint) > 0 && since_erasure < MAX_RECHECK_DELAY {
        return ResidueState::MayReappear {
            recheck_after: recheck_delay,
            snapshot_overdue: false,
        };
    }
    if standalone && snapshot == FileState::Clean && aof == FileState::Clean {
        ResidueState::Nothing
    } else {
        ResidueState::Files
    }
}

/// Assesses a managed server, whose files and backups cannot be inspected. Assumes that writes soon
/// reach the disk and any replicas that the service hides.
fn assess_managed_server(
    server: &ServerInfo,
    checkpoint: Option<&ErasureCheckpoint>,
) -> ResidueState {
    let Some(checkpoint) = checkpoint else {
        return ResidueState::Unknown;
    };
    let since_erasure = server.time.duration_since(checkpoint.erased_at);
    let since_erasure =
        Duration::try_from(since_erasure.max(SignedDuration::ZERO)).unwrap_or_default();
    let replica_lags = !server.hides_replicas && lagging_replica_count(server, checkpoint) > 0;
    let recheck_after = if since_erasure < WRITEBACK_DELAY {
        (WRITEBACK_DELAY - since_erasure).max(Duration::from_secs(1))
    } else if replica_lags && since_erasure < MAX_RECHECK_DELAY {
        since_erasure
    } else {
        return ResidueState::Files;
    };
    ResidueState::MayReappear {
        recheck_after,
        snapshot_overdue: false,
    }
}

/// Describes the state of the server's persistence files for the evidence.
#[must_use]
pub fn describe_disk_state(server: &ServerInfo, checkpoint: &ErasureCheckpoint) -> &'static str {
    if server.hides_replicas {
        return "unknown: the managed service does not report its persistence files or replicas";
    }
    if server.is_managed {
        return "unknown: the managed service's snapshots and backups may predate the erasure";
    }
    let files = [
        (
            server.snapshot.may_exist,
            snapshot_state(server, &checkpoint.counted),
        ),
        (server.aof.exists, aof_state(server, &checkpoint.counted)),
    ];
    if files.iter().all(|(exists, _)| !exists) {
        "no persistence files were written"
    } else if files.iter().all(|(_, file)| *file == FileState::Clean) {
        "persistence files hold only data that is still in memory"
    } else {
        "persistence files may predate the erasure"
    }
}

/// Returns the number of replicas that lack the erasure or have disconnected.
#[must_use]
pub fn lagging_replica_count(server: &ServerInfo, checkpoint: &ErasureCheckpoint) -> usize {
    let expected = server.replica_offsets.len().max(checkpoint.replicas);
    let expected = expected.max(usize::from(server.replica_disconnected));
    expected.saturating_sub(server.replicas_at_offset(checkpoint.counted.written))
}

/// Classifies the RDB snapshot. One that may predate the erasure is `NotLoaded` if a restart would
/// restore no removed key from it.
fn snapshot_state(server: &ServerInfo, at_erasure: &ServerCounters) -> FileState {
    match snapshot_state_by_age(server, at_erasure) {
        // A restart would load no key that is not in memory. A server without changes also writes
        // no new snapshot.
        FileState::Stale | FileState::Unknown if !server.snapshot.outdated => FileState::NotLoaded,
        file => file,
    }
}

/// Determines whether the RDB snapshot may predate the erasure.
fn snapshot_state_by_age(server: &ServerInfo, at_erasure: &ServerCounters) -> FileState {
    let current = &server.snapshot;
    // With an AOF, the dataset was loaded from that file, and the snapshot may be much older.
    let matches_memory = !server.aof.exists && !current.outdated && !current.has_expired_keys;
    if !current.may_exist || matches_memory {
        return FileState::Clean;
    }
    match (current.save_count, at_erasure.snapshots) {
        (Some(count), Some(before)) if count >= before => {
            if started_after(count, before, current.in_progress, current.last_save_failed) {
                FileState::Clean
            } else {
                FileState::Stale
            }
        }
        // The counter is missing or was reset. A snapshot that finished after the erasure may have
        // started before it.
        _ if at_erasure.snapshot_running && current.in_progress => FileState::Stale,
        _ if at_erasure.snapshot_running => FileState::Unknown,
        _ if current.last_save_time > at_erasure.snapshot_done => FileState::Clean,
        _ => FileState::Stale,
    }
}

/// Returns `Clean` if there is no AOF or it was rewritten after the erasure, and otherwise `Stale`.
fn aof_state(server: &ServerInfo, at_erasure: &ServerCounters) -> FileState {
    let current = &server.aof;
    if !current.exists {
        return FileState::Clean;
    }
    match (current.rewrite_count, at_erasure.rewrites) {
        (Some(count), Some(before))
            if current.enabled
                && started_after(
                    count,
                    before,
                    current.rewrite_in_progress,
                    current.last_rewrite_failed,
                ) =>
        {
            FileState::Clean
        }
        _ => FileState::Stale,
    }
}

/// Returns whether the last completed snapshot or AOF rewrite was started after the erasure.
///
/// `count` is the number started until now, and `before` the number started until the erasure.
/// `running` means that one is in progress, and `failed` that the last one failed.
fn started_after(count: u64, before: u64, running: bool, failed: bool) -> bool {
    !failed && count.saturating_sub(u64::from(running)) > before
}

#[cfg(test)]
mod tests;
