//! The structured values of facts.

use serde::{Deserialize, Serialize};

/// A count for each table, topic or key pattern.
pub type Counts = std::collections::BTreeMap<String, u64>;

/// The rows that a `retain` rule keeps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetainedTable {
    pub table: String,
    #[serde(default)]
    pub rows: u64,
    pub basis: String,
    /// The fields of newer releases, which must survive when a worker merges erasures.
    #[serde(flatten)]
    pub unknown: serde_json::Map<String, serde_json::Value>,
}

/// How many replicas have applied an erasure, and how many are unavailable or lagging.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaCounts {
    #[serde(rename = "haveIt")]
    pub confirmed: usize,
    #[serde(rename = "awayOrBehind")]
    pub lagging: usize,
}

/// [`ReplicaCounts`] as stored for PostgreSQL and MongoDB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCounts {
    #[serde(rename = "showIt")]
    pub confirmed: usize,
    #[serde(rename = "awayOrBehind")]
    pub lagging: usize,
}

/// Replication and persistence counters from Redis's `INFO`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServerCounters {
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

/// A user's statement that completes a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TaskResult {
    /// The request was carried out in the system.
    Done,
    /// The system holds no data on the data subject.
    NothingHeld,
    /// The system's owner was instructed to carry out the request, and has not confirmed it.
    Notified,
}

/// Why a step was not executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RetirementReason {
    #[serde(rename = "switched-off")]
    Decommissioned,
    Renamed,
    #[serde(rename = "erased-by-hand")]
    ErasedManually,
    #[serde(rename = "filed-anew")]
    Resubmitted,
    /// Identity resolution found no identifier for the target.
    Unresolved,
    RuleRemoved,
}
