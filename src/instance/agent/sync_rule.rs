//! Tracks which quorum configuration PostgreSQL currently enforces, for the agent's view.

use std::time::Instant;

use crate::replication::synchronous_rule;
use domicile_failover::Rule;

/// The quorum configuration that was last applied.
pub(super) struct SyncRule {
    /// The value of `synchronous_standby_names`.
    text: String,
    since: Instant,
    /// PostgreSQL failed to apply the next configuration.
    refused: bool,
}

impl SyncRule {
    /// Returns a standby's initial setting, which no standby satisfies, so that an accidentally
    /// promoted instance acknowledges nothing.
    pub(super) fn new() -> Self {
        Self {
            text: synchronous_rule::NOBODY.to_owned(),
            since: Instant::now(),
            refused: false,
        }
    }

    pub(super) fn note_enforced(&mut self, rule: &Rule<String>) {
        *self = Self {
            text: synchronous_rule::render(rule),
            since: Instant::now(),
            refused: false,
        };
    }

    pub(super) fn note_refused(&mut self) {
        self.refused = true;
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Returns when the setting took effect. Returns `None` while `changing`, because either
    /// setting may then be in effect, unless PostgreSQL has rejected the change.
    pub(super) fn since(&self, changing: bool) -> Option<Instant> {
        (self.refused || !changing).then_some(self.since)
    }
}
