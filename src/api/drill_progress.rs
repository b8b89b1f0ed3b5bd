//! HTTP API of the drill client, the load generator of a failover drill. A drill is a chaos test of
//! a PostgreSQL cluster, and a run is one execution of it.
//!
//! The operator and `kubectl domicile drill` read the client's JSON responses, which never contain
//! secrets or personal data. Progress is available without authentication on the probe port.
//! Commands are accepted only on [`CONTROL_PORT`], from a caller that presents the certificate of
//! the same run.

use serde::{Deserialize, Serialize};

use crate::failover_drill::{DrillMeasured, RequestsMeasured};

/// Port on which the client accepts commands. It uses mutual TLS with the run's certificate.
pub const CONTROL_PORT: u16 = 8443;
/// Path that returns the client's [`Progress`]. Requests to it have no side effects.
pub const STATUS: &str = "/status";
/// Path that returns one [`Second`] for each second since the load started, for at most an hour.
pub const TIME_SERIES: &str = "/course";
/// Path to which the operator posts heartbeats while the load should continue. After
/// [`HEARTBEAT_TIMEOUT_SECONDS`] without a heartbeat, the client permanently stops committing.
pub const HEARTBEAT: &str = "/go-on";
/// Path to which the operator posts after the fault has ended. The client stops the load and
/// verifies the acknowledged commits.
pub const CHECK: &str = "/check";
/// Maximum interval between two posts to [`HEARTBEAT`]. It exceeds the scheduling delays of a busy
/// node.
pub const HEARTBEAT_TIMEOUT_SECONDS: u64 = 5;

/// Phase of the drill client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClientPhase {
    /// The client is connecting to the primary and creating its table.
    #[default]
    Connecting,
    /// The client is ramping up its commit rate.
    Rising,
    /// The client has sustained the requested commit rate for several seconds, so the fault can be
    /// injected.
    Steady,
    /// The client is comparing its table with the acknowledged commits.
    Checking,
    /// The client has finished, and [`Progress::measured`] is final.
    Done,
    /// The client has failed, and [`Progress::trouble`] holds the error.
    Failed,
}

/// Progress report of the drill client.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Progress {
    /// Current phase of the client.
    pub phase: ClientPhase,
    /// Measurements so far. `lost`, `doubled` and `primary` are valid only in the phase `Done`.
    pub measured: DrillMeasured,
    /// Measurements of the synthetic erasure requests, if the drill submits any. `lost`, `doubled`
    /// and `left` are valid only in the phase `Done`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests: Option<RequestsMeasured>,
    /// Time since the last acknowledged commit, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_millis: Option<i64>,
    /// Start time of the full time series.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime>,
    /// Samples of the last 60 seconds, oldest first.
    #[serde(default)]
    pub seconds: Vec<Second>,
    /// Error that made the client fail. Contains no personal data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// Commit statistics for one second of a drill.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Second {
    /// Number of acknowledged commits.
    pub acknowledged: u32,
    /// Latency of the slowest acknowledged commit, in milliseconds.
    pub slowest_millis: u32,
    /// Number of commits that failed or received no response.
    pub failed: u32,
}
