//! Parses the output of Redis's `INFO`: the server's role, persistence files and replicas. The
//! Redis connector uses it to judge whether erased keys could reappear.
//!
//! A missing field is never taken to mean that a file or replica does not exist.

use jiff::Timestamp;

use domicile_shared::target_error::{FailureReason, TargetError};

/// The state of a Redis primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerInfo {
    /// Identifies the server process. Another process may have started with older data.
    pub run_id: String,
    /// The server's clock.
    pub time: Timestamp,
    /// The replication offset, in bytes.
    pub repl_offset: u64,
    /// The offset of each connected replica. `None` if it is not reported or the replica is still
    /// in its initial sync.
    pub replica_offsets: Vec<Option<u64>>,
    /// Whether a replica was connected within about the last hour, and none is now.
    pub replica_disconnected: bool,
    pub snapshot: RdbStatus,
    pub aof: AofStatus,
    /// Whether a managed service controls the persistence files and keeps its own backups. The
    /// fields on snapshots then prove nothing, and clients cannot request a snapshot.
    pub is_managed: bool,
    /// Whether the endpoint is a managed service that does not report its real nodes and replicas.
    pub hides_replicas: bool,
}

/// The state of the RDB snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RdbStatus {
    /// Whether a snapshot with keys may exist.
    pub may_exist: bool,
    /// Whether the snapshot is only assumed to exist: the server has written none since it started
    /// and does not report whether it found one. This is the case before Redis 7.0, and with an
    /// append-only file.
    pub assumed: bool,
    pub in_progress: bool,
    pub last_save_failed: bool,
    /// Unix time, in seconds, at which the last snapshot finished.
    pub last_save_time: i64,
    /// Number of snapshots started. Not reported before Redis 7.0.
    pub save_count: Option<u64>,
    /// Whether the snapshot may hold keys that were removed since, and that a restart would
    /// restore.
    pub outdated: bool,
    /// Whether the snapshot may hold keys that have expired since. A restart does not load them.
    pub has_expired_keys: bool,
}

/// The state of the append-only file (AOF).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AofStatus {
    /// Whether the AOF is written, and loaded after a restart.
    pub enabled: bool,
    /// Whether the file exists, even if the AOF has since been disabled.
    pub exists: bool,
    pub rewrite_in_progress: bool,
    pub last_rewrite_failed: bool,
    pub last_write_failed: bool,
    /// Number of rewrites started. Not reported before Redis 7.0.
    pub rewrite_count: Option<u64>,
}

/// Redis initializes the last save time at startup, so a save time this close to the start is not a
/// real snapshot.
const STARTUP_TOLERANCE_SECS: i64 = 2;

impl ServerInfo {
    /// Parses an `INFO` reply that was received at `now`. Fails if the server is a replica or
    /// does not report its role. `is_declared_managed` covers services that `INFO` does not reveal.
    pub fn parse(
        info: &str,
        now: Timestamp,
        is_declared_managed: bool,
    ) -> Result<Self, TargetError> {
        let field = |name: &str| {
            info.lines()
                .filter_map(|line| line.split_once(':'))
                .find_map(|(key, value)| (key == name).then(|| value.trim()))
        };
        let number = |name: &str| field(name).and_then(|n| n.parse::<u64>().ok());
        let field_is = |name: &str, value: &str| field(name) == Some(value);
        // Redis Software and Redis Cloud report an all-zero build ID and fewer fields.
        let build = field("redis_build_id").unwrap_or_default();
        let hosted = build.len() > 1 && build.bytes().all(|b| b == b'0');
        let connected = number("connected_slaves").and_then(|n| usize::try_from(n).ok());
        // MemoryDB keeps data in a transaction log that `INFO` does not describe.
        let hides_replicas = hosted
            || connected.is_none()
            || field("aof_enabled").is_none()
            || field_is("os", "Amazon MemoryDB");
        let is_managed =
            is_declared_managed || hides_replicas || field_is("os", "Amazon ElastiCache");
        // The virtual node of a serverless cluster is not a process, and need not have an ID.
        let run_id = field("run_id").or((hides_replicas && is_cluster_node(info)).then_some("0"));
        let (Some(role), Some(run_id)) = (field("role"), run_id) else {
            return Err(TargetError::new(
                FailureReason::Protocol,
                "cannot determine whether the Redis server is a primary: its INFO output has no role or run_id",
            ));
        };
        if role != "master" {
            return Err(TargetError::new(
                FailureReason::Refused,
                "the Redis server is a replica; use the URL of its primary",
            ));
        }
        let micros = field("server_time_usec").and_then(|t| t.parse().ok());
        let time = micros.and_then(|m| Timestamp::from_microsecond(m).ok());
        let time = time.unwrap_or(now);
        let mut replicas: Vec<Option<u64>> =
            info.lines().filter_map(parse_replica_offset).collect();
        replicas.resize(replicas.len().max(connected.unwrap_or(0)), None);
        if hides_replicas {
            // The listed replicas may be virtual.
            replicas.clear();
        }
        let in_progress = !field_is("rdb_bgsave_in_progress", "0");
        let save_count = number("rdb_saves");
        let last_save_time = field("rdb_last_save_time").and_then(|t| t.parse().ok());
        let last_save_time: i64 = last_save_time.unwrap_or(0);
        let uptime_secs = number("uptime_in_seconds").and_then(|s| i64::try_from(s).ok());
        let started = time.as_second() - uptime_secs.unwrap_or(0);
        let has_saved = in_progress
            || save_count.is_some_and(|n| n > 0)
            || last_save_time > started + STARTUP_TOLERANCE_SECS;
        // The number of keys that the server read from a snapshot at startup.
        let loaded_keys = ["rdb_last_load_keys_loaded", "rdb_last_load_keys_expired"].map(number);
        let aof_enabled = !field_is("aof_enabled", "0");
        let rewritten = !field_is("aof_last_rewrite_time_sec", "-1");
        // With an AOF, the server loads that file and reports nothing about a snapshot that an
        // earlier process may have left.
        let has_aof = aof_enabled || rewritten;
        let load_unreported =
            loaded_keys == [None, None] || has_aof && loaded_keys == [Some(0), Some(0)];
        // Managed services omit these fields, which must not block the target.
        let has_failed = |name: &str| field(name).map_or(!is_managed, |status| status != "ok");
        Ok(Self {
            run_id: run_id.to_owned(),
            time,
            repl_offset: number("master_repl_offset").unwrap_or(u64::MAX),
            replica_disconnected: !is_managed
                && replicas.is_empty()
                && field_is("repl_backlog_active", "1"),
            replica_offsets: replicas,
            snapshot: RdbStatus {
                // If the server has neither written nor loaded a snapshot, any file on its disk
                // holds no keys.
                may_exist: has_saved || has_aof || loaded_keys != [Some(0), Some(0)],
                assumed: !has_saved && load_unreported,
                in_progress,
                last_save_failed: has_failed("rdb_last_bgsave_status"),
                last_save_time,
                save_count,
                // Evicted keys do not count as changes.
                outdated: !field_is("rdb_changes_since_last_save", "0")
                    || !field_is("evicted_keys", "0"),
                has_expired_keys: !field_is("expired_keys", "0")
                    || !field_is("rdb_last_load_keys_expired", "0"),
            },
            aof: AofStatus {
                enabled: aof_enabled,
                exists: has_aof,
                rewrite_in_progress: !field_is("aof_rewrite_in_progress", "0"),
                last_rewrite_failed: !field_is("aof_last_bgrewrite_status", "ok"),
                last_write_failed: has_failed("aof_last_write_status"),
                rewrite_count: number("aof_rewrites"),
            },
            is_managed,
            hides_replicas,
        })
    }

    /// Returns the number of replicas that have reached `offset`.
    #[must_use]
    pub fn replicas_at_offset(&self, offset: u64) -> usize {
        let has_reached = |replica_offset: &&Option<u64>| {
            replica_offset.is_some_and(|replica_offset| replica_offset >= offset)
        };
        self.replica_offsets.iter().filter(has_reached).count()
    }
}

/// Returns whether an `INFO` reply is from a primary or replica of a Redis Cluster.
pub fn is_cluster_node(info: &str) -> bool {
    info.lines().any(|line| {
        matches!(
            line.trim(),
            "cluster_enabled:1" | "redis_mode:cluster" | "server_mode:cluster"
        )
    })
}

/// Parses a replica line, such as `slave0:ip=…,port=…,state=online,offset=12,lag=0`. Returns `None`
/// for other lines, and `Some(None)` if the replica is not online or has no offset.
fn parse_replica_offset(line: &str) -> Option<Option<u64>> {
    let (name, attributes) = line.split_once(':')?;
    let number = name.strip_prefix("slave")?;
    if number.is_empty() || !number.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let part = |name: &str| {
        let mut parts = attributes
            .trim()
            .split(',')
            .filter_map(|part| part.split_once('='));
        parts.find_map(|(key, value)| (key == name).then_some(value))
    };
    let offset = part("offset").and_then(|n| n.parse().ok());
    Some(offset.filter(|_| part("state") == Some("online")))
}

#[cfg(test)]
pub(super) mod tests;
