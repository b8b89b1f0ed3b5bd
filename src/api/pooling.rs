//! The HTTP endpoint that the PgBouncer poolers poll on each PostgreSQL instance to find the
//! primary.
//!
//! Its JSON response never contains secrets or personal data.

use serde::{Deserialize, Serialize};

/// Path that returns the instance's [`PrimaryStatus`].
pub const PRIMARY: &str = "/primary";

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
