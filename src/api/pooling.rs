//! The poll that the PgBouncer poolers send to each PostgreSQL instance to find the primary.
//!
//! Its JSON response never contains secrets or personal data.

use serde::{Deserialize, Serialize};

/// Path that returns the instance's [`PrimaryStatus`].
pub const PRIMARY: &str = "/primary";

/// ALPN identifier under which a pooler polls the peer port of an instance in another Kubernetes
/// cluster. Each poll and each response is JSON, preceded by its length as a big-endian `u32`.
pub const ALPN_PROTOCOL: &[u8] = b"domicile-pooler/1";

/// A pooler's poll. Over HTTP, the fields are query parameters.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolerPoll {
    /// The pooler's unique ID.
    pub pooler: u64,
    /// Whether its clients' transactions have finished and it starts no new ones.
    pub paused: bool,
}

/// An instance's report on whether it is the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PrimaryStatus {
    /// Whether the instance accepts writes.
    pub serves: bool,
    /// Election term of the instance. If two instances claim to accept writes, the one with the
    /// higher term is the primary.
    pub term: u64,
    /// Whether a switchover is imminent, so that a transaction that starts now would be aborted.
    pub leaves: bool,
}

/// Former name of [`PrimaryStatus`].
#[deprecated(note = "renamed to `PrimaryStatus`")]
pub type PrimaryWord = PrimaryStatus;
