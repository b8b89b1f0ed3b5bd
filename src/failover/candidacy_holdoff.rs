//! Failover protocol: keeps an instance from running for election while it waits for a peer. The
//! pause is called the hold-off. It ends when that peer stops responding or is known to be down,
//! and the instance still votes during it.
//!
//! After a switchover, the old primary waits for its successor, at most for the promotion timeout.
//! On a busy machine, a standby needs seconds to detach (stop its WAL receiver) and replay its WAL.
//! An old primary that has shut down cleanly needs neither step, and would be reelected before its
//! successor is ready.
//!
//! A candidate that is being rebuilt from a voter waits for that voter.

use super::message::{FailoverMilestone, Message};
use super::mutations::Mutation;
use super::node::Node;
use super::role::{CandidacyHoldoff, HoldoffReason};
use super::types::{Millis, VoterId};

impl<I: VoterId> Node<I> {
    /// Starts the hold-off. `last_contact` is when `peer` was last known to be alive.
    pub(super) fn begin_holdoff(&mut self, peer: I, last_contact: Millis, reason: HoldoffReason) {
        if self.has_mutation(Mutation::NoCandidacyHoldoff) {
            return;
        }
        self.holdoff = Some(CandidacyHoldoff {
            peer,
            reason,
            last_contact,
            last_probe: 0,
            reported: false,
        });
    }

    /// Probes the peer until the hold-off ends. The probe is a pre-vote ("would you vote for me?"),
    /// because that changes no state and every release responds to it.
    pub(super) fn tick_holdoff(&mut self, now: Millis) {
        let Some(holdoff) = &self.holdoff else {
            return;
        };
        let silent = now >= holdoff.last_contact + self.timing.detection_timeout;
        let is_over = match holdoff.reason {
            HoldoffReason::Switchover { deadline } => {
                now >= deadline || self.is_barred(&holdoff.peer)
            }
            HoldoffReason::Rebuild => false,
        };
        if silent || is_over {
            self.holdoff = None;
            return;
        }
        if now < holdoff.last_probe + self.timing.heartbeat_interval {
            return;
        }
        let (to, term) = (holdoff.peer.clone(), self.next_term());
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
            let reason = match holdoff.reason {
                HoldoffReason::Switchover { .. } => {
                    "the switchover target has not been elected yet"
                }
                HoldoffReason::Rebuild => {
                    "this instance must first be rewound or cloned from a standby"
                }
            };
            self.report(FailoverMilestone::Blocked(reason));
        }
        true
    }

    /// Records the contact if the hold-off waits for `from`.
    pub(super) fn record_holdoff_contact(&mut self, now: Millis, from: &I) {
        if let Some(holdoff) = self.holdoff.as_mut().filter(|s| s.peer == *from) {
            holdoff.last_contact = now;
        }
    }

    /// Ends the hold-off if it waits for `peer`, which is down.
    pub(super) fn cancel_holdoff_for(&mut self, peer: &I) {
        self.holdoff.take_if(|holdoff| holdoff.peer == *peer);
    }
}
