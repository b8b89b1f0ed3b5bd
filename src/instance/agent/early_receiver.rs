//! Shortens a failover: the failover agent starts this standby's WAL receiver while the elected
//! primary is still being promoted.
//!
//! A new primary cannot acknowledge commits until a standby streams from it. Across regions, most
//! of that delay is work that needs no primary: reloading PostgreSQL's settings and starting the
//! receiver process. This module overlaps that work with the promotion. No data passes between the
//! receiver and the new primary until the failover protocol tells this instance to follow it.

use std::time::{Duration, Instant};

use tracing::debug;

use super::{Agent, voter_ids};
use crate::postgres::settings;
use domicile_failover::{LocalState, Role, held_eras};

/// The election winner that this instance expects to follow.
pub(super) struct ExpectedUpstream {
    term: u64,
    since: Instant,
    /// Whether a WAL receiver has been started and is waiting for the promotion.
    receiver_waiting: bool,
}

impl Agent {
    /// Returns the term (election number) and voter ID of the primary that is about to be promoted,
    /// if this instance has accepted it as the primary and has no upstream.
    fn elected_primary(&self) -> Option<(u64, &String)> {
        let durable = self.node.persistent_state();
        let configuration = durable.configuration.as_ref()?;
        let idle = !self.operations.is_running() && !self.operations.has_queued();
        let detached = matches!(self.node.local_state(), LocalState::Detached { .. })
            && *self.node.role() == Role::Voter
            && !durable.rebuilding
            && !self.lacks_space_to_stream();
        let promotion_pending = configuration.term == durable.promised
            && durable.coordinator.as_ref() == Some(&configuration.primary)
            && configuration.primary != self.postgres.me
            && !self.node.is_known_dead(configuration.term);
        (idle && detached && promotion_pending)
            .then_some((configuration.term, &configuration.primary))
    }

    /// Returns the last timeline of the local WAL.
    fn last_timeline(&self) -> Option<u32> {
        let LocalState::Detached { end } = self.node.local_state() else {
            return None;
        };
        let last = held_eras(&self.node.persistent_state().history, *end).last();
        last.map(|era| era.timeline).filter(|t| *t > 0)
    }

    /// Starts a WAL receiver for the elected primary, once per term, and stops it if the promotion
    /// does not happen.
    pub(super) fn prepare_receiver(&mut self) {
        let elected = self
            .elected_primary()
            .map(|(term, voter)| (term, voter.clone()));
        let was_waiting = self
            .following
            .expected
            .as_ref()
            .is_some_and(|e| e.receiver_waiting);
        let is_waiting = match (&elected, &self.following.expected) {
            (None, _) => false,
            // Wait about as long as a promotion may take. After a slower promotion, the standby
            // follows the primary in the usual way.
            (Some((term, _)), Some(e)) if e.term == *term => {
                was_waiting
                    && e.since.elapsed()
                        < Duration::from_millis(self.directory.timing().promotion_timeout)
            }
            (Some((term, voter)), _) => {
                let is_waiting = self.start_early_receiver(voter);
                self.following.expected = Some(ExpectedUpstream {
                    term: *term,
                    since: Instant::now(),
                    receiver_waiting: is_waiting,
                });
                is_waiting
            }
        };
        if was_waiting && !is_waiting {
            if let Err(e) = self.postgres.remove_upstream() {
                debug!(
                    error = format!("{e:#}"),
                    "failed to stop this standby's WAL receiver, which was waiting for the elected instance to be promoted"
                );
            }
            if let Some(expected) = &mut self.following.expected {
                expected.receiver_waiting = false;
            }
        }
    }

    /// Starts a WAL receiver for `voter` if the latency to that instance is high. Returns whether
    /// one was started.
    fn start_early_receiver(&self, voter: &str) -> bool {
        let Some(upstream) = self
            .directory
            .upstream(voter_ids::instance_of(voter), self.config.port)
        else {
            return false;
        };
        let timeout = settings::replication_timeout(self.directory.detection_seconds());
        let started = self
            .postgres
            .start_early_receiver(&upstream, timeout, self.last_timeline());
        started.unwrap_or_else(|e| {
            debug!(
                voter,
                error = format!("{e:#}"),
                "failed to start this standby's WAL receiver ahead of the new primary's promotion; replication will be set up afterward"
            );
            false
        })
    }
}
