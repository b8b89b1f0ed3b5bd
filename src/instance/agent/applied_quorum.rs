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
    /// PostgreSQL failed to apply the next configuration.
    change_rejected: bool,
}

impl AppliedQuorum {
    /// Returns a standby's initial setting, which no standby satisfies, so that an accidentally
    /// promoted instance acknowledges nothing.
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

    /// Returns when the setting took effect. Returns `None` while `changing`, because either
    /// setting may then be in effect, unless PostgreSQL has rejected the change.
    pub(super) fn effective_since(&self, changing: bool) -> Option<Instant> {
        (self.change_rejected || !changing).then_some(self.since)
    }
}
