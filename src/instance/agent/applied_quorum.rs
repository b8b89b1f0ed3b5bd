//! Tracks the `synchronous_standby_names` that the failover agent last applied to PostgreSQL, so
//! that the instance manager can check and report it.

use std::time::Instant;

use crate::replication::synchronous_standbys;
use domicile_failover::SyncQuorum;

/// The quorum configuration that was last applied.
pub(super) struct AppliedQuorum {
    /// The value of `synchronous_standby_names`.
    standby_names: String,
    since: Instant,
    /// PostgreSQL failed to apply a newer value, so `standby_names` is still in effect.
    change_rejected: bool,
}

impl AppliedQuorum {
    /// Returns the setting with which an instance starts: a quorum that can never be met. An
    /// accidentally promoted instance therefore acknowledges no commit.
    pub(super) fn new() -> Self {
        Self {
            standby_names: synchronous_standbys::UNSATISFIABLE_QUORUM.to_owned(),
            since: Instant::now(),
            change_rejected: false,
        }
    }

    pub(super) fn record_enforced(&mut self, quorum: &SyncQuorum<String>) {
        *self = Self {
            standby_names: synchronous_standbys::render(quorum),
            since: Instant::now(),
            change_rejected: false,
        };
    }

    pub(super) fn record_rejected(&mut self) {
        self.change_rejected = true;
    }

    pub(super) fn standby_names(&self) -> &str {
        &self.standby_names
    }

    /// Returns when the setting took effect. Returns `None` while a change is under way
    /// (`changing`), because either value may then be in effect. A change that PostgreSQL has
    /// rejected does not count as under way.
    pub(super) fn effective_since(&self, changing: bool) -> Option<Instant> {
        (self.change_rejected || !changing).then_some(self.since)
    }
}
