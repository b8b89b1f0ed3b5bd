//! Failover protocol: how an instance stops being the PostgreSQL primary, after a failure or in a
//! switchover. It notifies its peers, so that they can elect a successor without waiting for a
//! timeout (rule 10 in `docs/dev/protocol.md`).
//!
//! [`Message::SteppedDown`] is sent only after all of the primary's PostgreSQL processes have
//! exited.

use std::collections::BTreeSet;

use super::message::{Effect, FailoverMilestone, Message};
use super::node::{DetachReason, LocalState, Node};
use super::role::{HoldoffReason, Role};
use super::types::{Lsn, Millis, Term, VoterId};

impl<I: VoterId> Node<I> {
    /// Stops serving as the primary. With `announce`, the peers need not wait for the detection
    /// timeout: they receive [`Message::Stopping`] immediately, and [`Message::SteppedDown`] once
    /// all PostgreSQL processes have exited. They stop their WAL receivers in between.
    pub(super) fn step_down(&mut self, now: Millis, reason: &'static str, announce: bool) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        let term = primary.committed.term;
        self.report(FailoverMilestone::SteppedDown { term, reason });
        if announce {
            for peer in self.peers() {
                self.send(&peer, Message::Stopping { term });
            }
            self.pending_step_down_notice = Some(term);
        }
        self.role = Role::Voter;
        self.last_primary_contact = now;
        self.suspicion = None;
        self.detach(DetachReason::Reset);
        self.suspect_primary(now, announce);
    }

    /// Returns the standbys to which this primary can switch over.
    #[must_use]
    pub fn possible_successors(&self) -> Vec<I> {
        let Role::Primary(primary) = &self.role else {
            return Vec::new();
        };
        let config = &primary.committed;
        let is_suitable = |id: &&I| {
            **id != self.me
                && !self.is_barred(id)
                && config.sync.members.contains(id)
                && primary.streaming.contains_key(id)
        };
        let eligible = config.may_be_primary.iter();
        eligible.filter(is_suitable).cloned().collect()
    }

    /// Starts a switchover to `target`, or to the first suitable standby if `None`.
    pub(super) fn start_switchover(&mut self, now: Millis, target: Option<&I>) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        if primary.switchover.is_some() {
            return;
        }
        if self.upgrading {
            return self.step_down(now, "the upgrade was interrupted", true);
        }
        let suitable = self.possible_successors();
        let successor = match target {
            Some(target) if suitable.contains(target) => Some(target.clone()),
            Some(_) => {
                return self.report(FailoverMilestone::Blocked(
                    "the instance chosen for the switchover is not permitted to be the primary, or is not streaming as a synchronous \
                     standby",
                ));
            }
            None => suitable.first().cloned(),
        };
        if let Some(primary) = self.primary_mut() {
            primary.switchover = Some(successor);
        }
        self.effects.push(Effect::StopCleanly);
        self.tick_primary(now);
    }

    /// Completes a switchover after PostgreSQL has shut down: becomes a voter and notifies the
    /// peers. `end` is the end of the WAL, if the shutdown was clean.
    pub(super) fn on_stopped_cleanly(&mut self, now: Millis, end: Option<Lsn>) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        let (term, successor) = (primary.committed.term, primary.switchover.clone().flatten());
        let last_contact = successor
            .as_ref()
            .and_then(|s| primary.last_acked.get(s))
            .copied();
        let streaming = primary.streaming.keys();
        let followers: BTreeSet<I> = streaming
            .filter(|id| primary.era_acked_by.contains(*id))
            .cloned()
            .collect();
        self.report(FailoverMilestone::SteppedDown {
            term,
            reason: "switchover",
        });
        let peers = self.peers();
        self.role = Role::Voter;
        self.local = LocalState::Down { end };
        self.restart_deferred_until = end.map(|_| now + self.timing.round_timeout);
        self.last_primary_contact = now;
        self.suspicion = None;
        // Hold off only after a clean shutdown. Otherwise, this instance may be the only one with
        // all WAL.
        if let (Some(successor), Some(last_contact), Some(_)) = (&successor, last_contact, end) {
            let deadline = now + self.timing.promotion_timeout;
            self.begin_holdoff(
                successor.clone(),
                last_contact,
                HoldoffReason::Switchover { deadline },
            );
        }
        // Rank this instance behind the other candidates.
        self.step_down_notice = Some((term, successor.clone().filter(|s| *s != self.me)));
        self.suspect_primary(now, true);
        self.broadcast_step_down(peers, term, successor.as_ref(), &followers);
    }

    /// Notifies `peers` that this instance can no longer serve clients or acknowledge commits in
    /// `term`. `term` is the number of the election that it won, and `followers` are the standbys
    /// that were streaming from it.
    pub(super) fn broadcast_step_down(
        &mut self,
        peers: BTreeSet<I>,
        term: Term,
        successor: Option<&I>,
        followers: &BTreeSet<I>,
    ) {
        for peer in peers {
            let notice = Message::SteppedDown {
                term,
                successor: successor.cloned(),
                followers: followers.clone(),
            };
            self.send(&peer, notice);
        }
    }
}
