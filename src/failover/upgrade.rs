//! Failover protocol: major version upgrades (rule 12 in `docs/dev/protocol.md`).
//!
//! To the protocol, an upgrade is one more WAL record in the primary's era. The primary writes it
//! with `pg_upgrade` while it keeps its lease, and a standby receives it by *relinking* its files.
//! Commits therefore wait until the quorum is upgraded, and an election before that resumes the
//! old version.
//!
//! Unlike a WAL receiver, neither step stops on a detach. An instance therefore reports no WAL
//! position from the start of the step until PostgreSQL runs again.

use super::message::Effect;
use super::mutations::Mutation;
use super::node::{LocalState, Node};
use super::role::Role;
use super::types::{Lsn, Millis, VoterId};

impl<I: VoterId> Node<I> {
    /// Starts an upgrade, unless a role or quorum change is in progress or a standby is missing.
    pub(super) fn start_upgrade(&mut self) {
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let is_settled = primary.reconfiguration.is_none()
            && primary.renewal.is_none()
            && primary.switchover.is_none();
        let is_present = |id: &I| *id == self.me || primary.streaming.contains_key(id);
        if self.upgrading || !is_settled || !primary.committed.data_voters().all(is_present) {
            return;
        }
        // The upgraded data starts a backup lineage, which is named after its first term.
        primary.competing_term = Some(primary.committed.term);
        self.upgrading = true;
        self.effects.push(Effect::Upgrade);
    }

    /// Starts to relink, if this standby may still receive WAL from `upstream`.
    pub(super) fn start_relink(&mut self, now: Millis, upstream: I) {
        let is_following =
            matches!(&self.local, LocalState::Following { upstream: u, .. } if *u == upstream);
        if !is_following || self.detaching {
            return;
        }
        self.abort_election(
            now,
            "this instance must first be upgraded to another instance's major version",
        );
        self.local = LocalState::Down { end: None };
        self.catch_up_target = None;
        self.upgrading = true;
        self.relink_source = Some(upstream);
    }

    pub(super) fn on_upgrade_ended(&mut self) {
        self.relink_source = None;
        if let Role::Primary(primary) = &mut self.role {
            self.upgrading = false;
            // The standbys learn of the new version from a heartbeat.
            primary.next_heartbeat_at = 0;
        }
    }

    /// Discards a WAL end that an upgrade may yet move.
    pub(super) fn stable_wal_end(&mut self, end: Option<Lsn>) -> Option<Lsn> {
        // The detach may have read the old data directory, and no further start will follow.
        if let Some(new_end) = self.end_after_upgrade.take() {
            self.upgrading = false;
            return end.map(|_| new_end);
        }
        end.filter(|_| !self.upgrading || self.has_mutation(Mutation::PositionDuringUpgrade))
    }

    /// Returns whether the data directory may have changed in an upgrade since PostgreSQL last ran.
    #[must_use]
    pub fn is_upgrading(&self) -> bool {
        self.upgrading
    }
}
