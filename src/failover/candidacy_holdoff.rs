//! Failover protocol: keeps the old primary from running for election after a switchover, so that
//! the switchover target can win. The target is called the successor, and the pause the hold-off.
//!
//! On a busy machine, a standby needs seconds to detach (stop its WAL receiver) and replay its WAL.
//! An old primary that has shut down cleanly needs neither step, and would be reelected before its
//! successor is ready.
//!
//! The hold-off ends when the successor stops responding or is known to be down, and at the latest
//! after the promotion timeout. The old primary still votes during the hold-off.

use super::message::{FailoverMilestone, Message};
use super::mutations::Mutation;
use super::node::Node;
use super::role::CandidacyHoldoff;
use super::types::{Millis, VoterId};

impl<I: VoterId> Node<I> {
    /// Starts the hold-off, which leaves the election to `successor`. `last_contact` is when the
    /// successor was last known to be alive.
    pub(super) fn begin_holdoff(&mut self, now: Millis, successor: I, last_contact: Millis) {
        if self.has_mutation(Mutation::NoCandidacyHoldoff) {
            return;
        }
        self.holdoff = Some(CandidacyHoldoff {
            successor,
            last_contact,
            last_probe: 0,
            deadline: now + self.timing.promotion_timeout,
            reported: false,
        });
    }

    /// Probes the successor until the hold-off ends. The probe is a pre-vote ("would you vote for
    /// me?"), because that changes no state and every release responds to it.
    pub(super) fn tick_holdoff(&mut self, now: Millis) {
        let Some(holdoff) = &self.holdoff else {
            return;
        };
        let silent = now >= holdoff.last_contact + self.timing.detection_timeout;
        if silent || now >= holdoff.deadline || self.is_barred(&holdoff.successor) {
            self.holdoff = None;
            return;
        }
        if now < holdoff.last_probe + self.timing.heartbeat_interval {
            return;
        }
        let (to, term) = (holdoff.successor.clone(), self.next_term());
        if let Some(holdoff) = &mut self.holdoff {
            holdoff.last_probe = now;
        }
        self.send(&to, Message::PreVote { term });
    }

    /// Returns true while the hold-off lasts. Called when this instance would otherwise run for
    /// election. The first call during a hold-off reports that the election is blocked.
    pub(super) fn check_holdoff(&mut self) -> bool {
        let Some(holdoff) = &mut self.holdoff else {
            return false;
        };
        if !std::mem::replace(&mut holdoff.reported, true) {
            self.report(FailoverMilestone::Blocked(
                "the switchover target has not been elected yet",
            ));
        }
        true
    }

    /// Records the contact if `from` is the successor.
    pub(super) fn record_successor_contact(&mut self, now: Millis, from: &I) {
        if let Some(holdoff) = self.holdoff.as_mut().filter(|s| s.successor == *from) {
            holdoff.last_contact = now;
        }
    }

    /// Ends the hold-off if `peer`, which is down, is the successor.
    pub(super) fn cancel_holdoff_for(&mut self, peer: &I) {
        self.holdoff.take_if(|holdoff| holdoff.successor == *peer);
    }
}
