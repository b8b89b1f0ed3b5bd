//! Step-down and switchover, and the notices that the primary sends to its peers (rule 10).
//!
//! [`Message::SteppedDown`] is sent only after all of the primary's PostgreSQL processes have
//! exited.

use std::collections::BTreeSet;

use super::message::{Effect, Message, Story};
use super::node::{CutReason, Local, Node};
use super::role::Role;
use super::types::{Id, Lsn, Millis, Term};

impl<I: Id> Node<I> {
    /// Stops serving as the primary. With `announce`, the peers need not wait for the detection
    /// timeout: they receive [`Message::Stopping`] immediately, and [`Message::SteppedDown`] once
    /// all PostgreSQL processes have exited. They detach in between.
    pub(super) fn step_down(&mut self, now: Millis, why: &'static str, announce: bool) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        let term = primary.committed.term;
        self.tell(Story::SteppedDown { term, why });
        if announce {
            for peer in self.audience() {
                self.send(&peer, Message::Ending { term });
            }
            self.failure_to_announce = Some(term);
        }
        self.role = Role::Voter;
        self.heard_at = now;
        self.suspected = None;
        self.cut(CutReason::Retreat);
        self.suspect(now, announce);
    }

    /// Starts a switchover to `target`, or to the first suitable standby if `None`.
    pub(super) fn hand_over(&mut self, now: Millis, to: Option<&I>) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        if primary.handing.is_some() {
            return;
        }
        let ready = |id: &I| {
            let c = &primary.committed;
            *id != self.me
                && c.may_be_primary.contains(id)
                && !self.barred(id)
                && c.sync.members.contains(id)
                && primary.streaming.contains_key(id)
        };
        let successor = match to {
            Some(to) if ready(to) => Some(to.clone()),
            Some(_) => {
                return self.tell(Story::Stuck(
                    "the instance chosen for the switchover is not permitted to be the primary, or is not streaming as a synchronous \
                     standby",
                ));
            }
            None => primary
                .committed
                .may_be_primary
                .iter()
                .find(|id| ready(id))
                .cloned(),
        };
        if let Some(primary) = self.primary_mut() {
            primary.handing = Some(successor);
        }
        self.effects.push(Effect::StopCleanly);
        self.tick_primary(now);
    }

    pub(super) fn on_stopped(&mut self, now: Millis, end: Option<Lsn>) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        let (term, successor) = (primary.committed.term, primary.handing.clone().flatten());
        let heard_at = successor
            .as_ref()
            .and_then(|s| primary.answered.get(s))
            .copied();
        let streaming = primary.streaming.keys();
        let followers: BTreeSet<I> = streaming
            .filter(|id| primary.informed.contains(*id))
            .cloned()
            .collect();
        self.tell(Story::SteppedDown {
            term,
            why: "switchover",
        });
        let audience = self.audience();
        self.role = Role::Voter;
        self.local = Local::Down { end };
        self.yields_until = end.map(|_| now + self.timing.round);
        self.heard_at = now;
        self.suspected = None;
        // Hold off only after a clean shutdown. Otherwise, this instance may be the only one with
        // all WAL.
        if let (Some(successor), Some(heard_at), Some(_)) = (&successor, heard_at, end) {
            self.begin_standing_back(now, successor.clone(), heard_at);
        }
        // Rank this instance behind the other candidates.
        self.farewell = Some((term, successor.clone().filter(|s| *s != self.me)));
        self.suspect(now, true);
        self.bid_farewell(audience, term, successor.as_ref(), &followers);
    }

    /// Notifies `peers` that this instance can no longer serve clients or acknowledge commits in
    /// `term`.
    pub(super) fn bid_farewell(
        &mut self,
        audience: BTreeSet<I>,
        term: Term,
        successor: Option<&I>,
        followers: &BTreeSet<I>,
    ) {
        for peer in audience {
            let farewell = Message::Farewell {
                term,
                successor: successor.cloned(),
                followers: followers.clone(),
            };
            self.send(&peer, farewell);
        }
    }
}
