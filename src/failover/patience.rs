//! Exponential backoff of the election round timeout.
//!
//! On a busy machine, PostgreSQL needs seconds to detach or to load a new quorum, and all instances
//! are slow at once. With a fixed timeout, rounds would fail for as long as the load lasts, and
//! candidates would keep preempting each other. The backoff does not slow down the first attempt.
//! It also does not extend the wait for unreachable voters, which the pre-vote detects before an
//! election begins.

use super::node::Node;
use super::types::{Id, Millis};

/// Further doublings would have no effect, because the promotion timeout caps the round timeout.
const DOUBLINGS: u32 = 3;

impl<I: Id> Node<I> {
    /// Returns the timeout of each election phase before the promotion, including backoff.
    pub(super) fn round(&self) -> Millis {
        let round = self.timing.round << self.elections_in_vain;
        round.min(self.timing.promotion)
    }

    /// Returns the range of the random retry delay, which is wide enough for one candidate to
    /// finish uncontested.
    pub(super) fn spread(&self) -> Millis {
        (self.timing.stagger * 4).max(self.round() / 2)
    }

    pub(super) fn note_election_in_vain(&mut self) {
        self.elections_in_vain = (self.elections_in_vain + 1).min(DOUBLINGS);
    }

    /// Resets the backoff once a primary is serving.
    pub(super) fn forget_elections_in_vain(&mut self) {
        self.elections_in_vain = 0;
    }
}
