//! Failover protocol: doubles the timeout of an election round after each election that this
//! instance failed to complete as the candidate for primary.
//!
//! On a busy machine, PostgreSQL needs seconds to stop its WAL receiver or to load a new
//! `synchronous_standby_names`, and all instances are slow at once. With a fixed timeout, rounds
//! would fail for as long as the load lasts, and candidates would keep preempting each other. The
//! backoff does not slow down the first attempt. It also does not extend the wait for unreachable
//! voters, which the pre-vote (a non-binding poll of the voters) detects before an election begins.

use super::node::Node;
use super::types::{Millis, VoterId};

/// Further doublings would have no effect, because the promotion timeout caps the round timeout.
const MAX_DOUBLINGS: u32 = 3;

impl<I: VoterId> Node<I> {
    /// Returns the timeout of each election phase before the promotion, including backoff.
    pub(super) fn round_timeout(&self) -> Millis {
        let timeout = self.timing.round_timeout << self.failed_elections;
        timeout.min(self.timing.promotion_timeout)
    }

    /// Returns the range of the random retry delay, which is wide enough for one candidate to
    /// finish uncontested.
    pub(super) fn max_retry_jitter(&self) -> Millis {
        (self.timing.candidate_stagger * 4).max(self.round_timeout() / 2)
    }

    pub(super) fn record_failed_election(&mut self) {
        self.failed_elections = (self.failed_elections + 1).min(MAX_DOUBLINGS);
    }

    pub(super) fn is_backoff_exhausted(&self) -> bool {
        self.failed_elections == MAX_DOUBLINGS
    }

    /// Resets the backoff once a primary is serving.
    pub(super) fn reset_election_backoff(&mut self) {
        self.failed_elections = 0;
    }
}
