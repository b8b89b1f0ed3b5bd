//! Failover protocol: the WAL catch-up phase of an election. Once the candidate has enough votes,
//! it streams the WAL that it lacks from the most advanced voter. If too few voters then have the
//! same WAL, the lagging ones stream from the candidate.
//!
//! The voters that have caught up become the *members* (synchronous standbys) of the new primary's
//! quorum. A voter has caught up when its WAL equals the candidate's; a longer WAL does not count.
//! WALs are compared by *era*, the WAL range that one elected primary wrote.

use std::collections::BTreeSet;

use super::message::{Message, WalState};
use super::mutations::Mutation;
use super::node::{DetachReason, Node};
use super::role::{ElectionPhase, Role};
use super::types::{Configuration, Lsn, Millis, Term, VoterId};

impl<I: VoterId> Node<I> {
    /// Completes the candidate's WAL fetch once it has reached the target. The candidate detaches
    /// (stops its WAL receiver) and votes again, because the source's WAL may continue in another
    /// term, and because only a detach reveals the true end position.
    pub(super) fn finish_wal_fetch(&mut self, from: &I, received: Lsn) {
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        let ElectionPhase::FetchingWal { source, end, .. } = &election.phase else {
            return;
        };
        if source != from || received < *end {
            return;
        }
        election.phase = ElectionPhase::Voting {
            quorum_reached_at: Some(0),
        };
        let term = election.term;
        let to = self.me.clone();
        self.detach(DetachReason::Vote { term, to });
    }

    /// Selects the members of the new quorum, and has lagging voters catch up if there are too few.
    /// A member's WAL must have the same eras and the same end as the candidate's. A longer WAL
    /// contains records that the candidate lacks.
    pub(super) fn catch_up_voters(&mut self, now: Millis) {
        let (Role::Electing(election), Some(own_wal)) = (&self.role, self.own_wal()) else {
            return;
        };
        let Some(base) = self.tally_votes(election).ok().flatten().map(|o| o.base) else {
            return;
        };
        // Compare against the history that the voters will receive, in which the planned era may
        // have displaced the oldest one.
        let planned = self.planned_history(election.term);
        let mut caught_up = BTreeSet::new();
        let mut lagging = BTreeSet::new();
        for id in base.data_voters().filter(|id| **id != self.me) {
            let Some(wal) = election.votes.get(id).and_then(|b| b.wal.as_ref()) else {
                continue;
            };
            if !wal.is_prefix_of(&planned) {
                continue;
            }
            if wal.end == own_wal.end || self.has_mutation(Mutation::LaggardsAreMembers) {
                caught_up.insert(id.clone());
            } else if wal.end < own_wal.end {
                lagging.insert(id.clone());
            }
        }
        let needed = base.required_acks(usize::MAX);
        let needs_catch_up = caught_up.len() < needed && !lagging.is_empty();
        if !needs_catch_up {
            caught_up.extend(
                self.carried_over_members(election, &base)
                    .unwrap_or_default(),
            );
        }
        self.enter_phase(now, ElectionPhase::AwaitingCatchUp { caught_up, lagging });
        if !needs_catch_up {
            return self.propose_configuration(now);
        }
        self.request_catch_up(now);
    }

    /// Handles a vote that arrives during the catch-up phase. The voter may already be caught up,
    /// as the old primary is after a switchover.
    pub(super) fn on_late_vote(
        &mut self,
        now: Millis,
        from: &I,
        wal: &WalState,
        configuration: &Configuration<I>,
    ) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let base = self.tally_votes(election).ok().flatten().map(|o| o.base);
        // A vote with a newer configuration would change the tally, so it cannot be counted here.
        let is_countable = base.is_some_and(|b| {
            b.term_version() >= configuration.term_version() && b.data_voters().any(|id| id == from)
        });
        let planned = self.planned_history(election.term);
        if is_countable && wal.is_prefix_of(&planned) {
            self.on_caught_up(now, from, election.term, wal.end);
        }
    }

    /// Asks the voters that lag to stream up to the end of the candidate's WAL. Those that have
    /// caught up get the request too, because it keeps them from running for election.
    pub(super) fn request_catch_up(&mut self, now: Millis) {
        let Some(own_wal) = self.own_wal() else {
            return;
        };
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        election.requested_at = now;
        let term = election.term;
        let ElectionPhase::AwaitingCatchUp { caught_up, lagging } = &election.phase else {
            return;
        };
        let recipients = lagging | caught_up;
        let history = self.planned_history(term);
        for id in recipients {
            let message = Message::CatchUp {
                term,
                history: history.clone(),
                end: own_wal.end,
            };
            self.send(&id, message);
        }
    }

    /// Records that `from` has reached the end of the candidate's WAL, and proposes the new
    /// configuration (this primary and its quorum) once enough voters have.
    pub(super) fn on_caught_up(&mut self, now: Millis, from: &I, term: Term, end: Lsn) {
        let own_wal = self.own_wal();
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        if election.term != term || own_wal.is_none_or(|o| o.end != end) {
            return;
        }
        let ElectionPhase::AwaitingCatchUp { caught_up, .. } = &mut election.phase else {
            return;
        };
        caught_up.insert(from.clone());
        let count = caught_up.len();
        let Role::Electing(election) = &self.role else {
            return;
        };
        let needed = self
            .tally_votes(election)
            .ok()
            .flatten()
            .map_or(0, |o| o.base.required_acks(usize::MAX));
        if count >= needed {
            self.propose_configuration(now);
        }
    }
}
