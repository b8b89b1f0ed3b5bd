//! Keeps the old primary from running for election after a switchover.
//!
//! On a busy machine, a standby needs seconds to detach and replay its WAL. An old primary that has
//! shut down cleanly needs neither step, and would be reelected before its successor is ready. The
//! hold-off lasts while the successor responds, and at most for the promotion timeout. It ends when
//! the successor is known to be down, and does not keep this instance from voting.

use super::message::{Message, Story};
use super::node::Node;
use super::planted::Mistake;
use super::types::{Id, Millis};

/// The state of a hold-off in favor of the switchover target.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Successor<I: Id> {
    id: I,
    /// When the successor last sent a message.
    heard_at: Millis,
    /// When the last liveness probe was sent.
    asked_at: Millis,
    until: Millis,
    /// Whether this instance has reported that the hold-off is delaying its candidacy.
    told: bool,
}

impl<I: Id> Node<I> {
    /// Leaves the election to `successor`.
    pub(super) fn begin_standing_back(&mut self, now: Millis, successor: I, heard_at: Millis) {
        if self.errs(Mistake::StandsAgain) {
            return;
        }
        self.successor = Some(Successor {
            id: successor,
            heard_at,
            asked_at: 0,
            until: now + self.timing.promotion,
            told: false,
        });
    }

    /// Probes the successor until the hold-off ends. The probe is a pre-vote, because it changes no
    /// state and every version responds to it.
    pub(super) fn tick_standing_back(&mut self, now: Millis) {
        let Some(successor) = &self.successor else {
            return;
        };
        let silent = now >= successor.heard_at + self.timing.detection;
        if silent || now >= successor.until || self.barred(&successor.id) {
            self.successor = None;
            return;
        }
        if now < successor.asked_at + self.timing.heartbeat {
            return;
        }
        let (to, term) = (successor.id.clone(), self.next_term());
        if let Some(successor) = &mut self.successor {
            successor.asked_at = now;
        }
        self.send(&to, Message::PreVote { term });
    }

    /// Returns whether the hold-off prevents a candidacy that is due, and reports this the first
    /// time.
    pub(super) fn stands_back(&mut self) -> bool {
        let Some(successor) = &mut self.successor else {
            return false;
        };
        if !std::mem::replace(&mut successor.told, true) {
            self.tell(Story::Stuck(
                "the switchover target has not been elected yet",
            ));
        }
        true
    }

    /// Records the contact if `from` is the successor.
    pub(super) fn note_successor_alive(&mut self, now: Millis, from: &I) {
        if let Some(successor) = self.successor.as_mut().filter(|s| s.id == *from) {
            successor.heard_at = now;
        }
    }

    /// Ends the hold-off if `peer`, which is down, is the successor.
    pub(super) fn note_successor_dead(&mut self, peer: &I) {
        self.successor.take_if(|successor| successor.id == *peer);
    }
}
