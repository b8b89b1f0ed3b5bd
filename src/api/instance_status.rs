//! The JSON response of an instance's `/status` endpoint, which `kubectl domicile status` also
//! reads. An instance is one PostgreSQL server of a `PrivacyDataStore`, in its own pod.
//!
//! The response names instances, and never contains secrets or personal data.

use serde::{Deserialize, Serialize};

use crate::privacy_data_store::InstanceRole;

/// Status of an instance, as reported by its instance manager.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Name of the instance.
    pub instance: String,
    /// Identifier of the data on the instance's volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Current role of the instance.
    pub role: InstanceRole,
    /// Whether the instance is ready to serve clients.
    pub ready: bool,
    /// Latest election term known to the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<i64>,
    /// Name of the primary, as known to the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<String>,
    /// Description of the instance's current activity or error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// PostgreSQL version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub postgres_version: Option<String>,
    /// PostgreSQL timeline ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<i32>,
    /// PostgreSQL system identifier.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub system_identifier: Option<String>,
    /// WAL position (LSN): the last written on a primary, and the last replayed on a standby.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<String>,
    /// Whether commits currently wait for enough synchronous standbys (primary only).
    pub durable: bool,
    /// Synchronous replication quorum (primary only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub synchronous: Option<Synchronous>,
    /// Standbys that stream from this instance.
    #[serde(default)]
    pub replication: Vec<Replica>,
    /// Physical replication slots. `None` if PostgreSQL did not respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slots: Option<Vec<Slot>>,
    /// State of the WAL receiver (standby only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receiver: Option<Receiver>,
    /// Distant instances to which this instance's relay (its proxy for replication connections) has
    /// opened a session in advance, in case this instance must stream from one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<String>,
}

/// Quorum configuration for synchronous replication (`synchronous_standby_names`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Synchronous {
    /// Number of standbys that must acknowledge a commit.
    pub acks: usize,
    /// Standbys that count toward the quorum.
    pub members: Vec<String>,
    /// Whether PostgreSQL currently enforces this configuration.
    pub in_force: bool,
}

/// A standby that streams from this instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replica {
    /// Name of the standby instance.
    pub name: String,
    /// `pg_stat_replication.state`: `startup`, `catchup`, `streaming`, `backup` or `stopping`.
    pub state: String,
    /// `pg_stat_replication.sync_state`: `async`, `potential`, `sync` or `quorum`.
    pub sync: String,
    /// Bytes of WAL that the standby has not flushed.
    pub lag_bytes: i64,
    /// Last measured time between a local commit and its flush on the standby, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_seconds: Option<f64>,
}

/// A physical replication slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Slot {
    /// Name of the replication slot.
    pub name: String,
    /// Whether a consumer is using the replication slot.
    pub active: bool,
}

/// State of a standby's WAL receiver.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Receiver {
    /// Name of the instance from which the standby should stream.
    pub upstream: String,
    /// `pg_stat_wal_receiver.status`, or `absent` if no WAL receiver is running.
    pub state: String,
    /// Seconds since the last message from the upstream.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_seconds: Option<f64>,
    /// Bytes of WAL that were received but not yet replayed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replay_lag_bytes: Option<i64>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_field_names_are_stable() {
        let status = Status {
            instance: "s-1".into(),
            synchronous: Some(Synchronous::default()),
            replication: vec![Replica {
                lag_seconds: Some(0.5),
                ..Replica::default()
            }],
            ..Status::default()
        };
        assert_eq!(
            serde_json::to_value(&status).unwrap(),
            serde_json::json!({
                "instance": "s-1", "role": "Starting", "ready": false, "durable": false,
                "synchronous": {"acks": 0, "members": [], "inForce": false},
                "replication": [{"name": "", "state": "", "sync": "", "lagBytes": 0, "lagSeconds": 0.5}],
            })
        );
        let serialized = serde_json::to_string(&status).unwrap();
        assert_eq!(serde_json::from_str::<Status>(&serialized).unwrap(), status);
    }
}
