//! The catch-up before a proposal, in which the candidate and then the lagging voters fetch the WAL
//! that they lack.
//!
//! The result determines the members of the new synchronous quorum. A voter whose WAL is longer
//! than the candidate's never counts as caught up.

use std::collections::BTreeSet;

use super::history::{Relation, relation};
use super::message::{Copy, Message};
use super::node::{CutReason, Node};
use super::planted::Mistake;
use super::role::{Phase, Role};
use super::types::{Configuration, Id, Lsn, Millis, Term};

impl<I: Id> Node<I> {
    /// Completes the candidate's WAL fetch once it has reached the target. The candidate detaches
    /// and votes again, because the source's WAL may continue in another term, and because only a
    /// detach reveals the true end position.
    pub(super) fn levelled_self(&mut self, from: &I, received: Lsn) {
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        let Phase::Catching { source, end } = &election.phase else {
            return;
        };
        if source != from || received < *end {
            return;
        }
        election.phase = Phase::Voting { enough: Some(0) };
        let term = election.term;
        let to = self.me.clone();
        self.cut(CutReason::Vote { term, to });
    }

    /// Selects the members of the new quorum, and has lagging voters catch up if there are too few.
    /// A member's WAL must have the same eras and the same end as the candidate's. A longer WAL
    /// contains records that the candidate lacks.
    pub(super) fn level_others(&mut self, now: Millis) {
        let (Role::Electing(election), Some(own)) = (&self.role, self.own_copy()) else {
            return;
        };
        let Some(basis) = self.outcome(election).ok().flatten().map(|o| o.basis) else {
            return;
        };
        // Compare against the history that the voters will receive, in which the planned era may
        // have displaced the oldest one.
        let planned = self.planned(election.term);
        let mut level = BTreeSet::new();
        let mut behind = BTreeSet::new();
        for id in basis.copies().filter(|id| **id != self.me) {
            let Some(copy) = election.votes.get(id).and_then(|b| b.copy.as_ref()) else {
                continue;
            };
            if relation(&copy.history, copy.end, &planned) != Relation::Prefix {
                continue;
            }
            if copy.end == own.end || self.errs(Mistake::LaggardsAreMembers) {
                level.insert(id.clone());
            } else if copy.end < own.end {
                behind.insert(id.clone());
            }
        }
        let needed = basis.acks(usize::MAX);
        let short = level.len() < needed && !behind.is_empty();
        if !short {
            level.extend(self.vouched(election, &basis).unwrap_or_default());
        }
        self.enter_phase(now, Phase::Levelling { level, behind });
        if !short {
            return self.propose(now);
        }
        self.ask_level(now);
    }

    /// Handles a vote that arrives during the catch-up phase. The voter may already be caught up,
    /// as the old primary is after a switchover.
    pub(super) fn level_already(
        &mut self,
        now: Millis,
        from: &I,
        copy: &Copy,
        c: &Configuration<I>,
    ) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let basis = self.outcome(election).ok().flatten().map(|o| o.basis);
        // A vote with a newer configuration would change the tally, so it cannot be counted here.
        let counts = basis.is_some_and(|b| b.at() >= c.at() && b.copies().any(|id| id == from));
        let planned = self.planned(election.term);
        if counts && relation(&copy.history, copy.end, &planned) == Relation::Prefix {
            self.on_levelled(now, from, election.term, copy.end);
        }
    }

    pub(super) fn ask_level(&mut self, now: Millis) {
        let Some(own) = self.own_copy() else { return };
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        election.asked = now;
        let term = election.term;
        let Phase::Levelling { level, behind } = &election.phase else {
            return;
        };
        let missing: Vec<I> = behind.difference(level).cloned().collect();
        let history = self.planned(term);
        for id in missing {
            let message = Message::Level {
                term,
                history: history.clone(),
                end: own.end,
            };
            self.send(&id, message);
        }
    }

    pub(super) fn on_levelled(&mut self, now: Millis, from: &I, term: Term, end: Lsn) {
        let own = self.own_copy();
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        if election.term != term || own.is_none_or(|o| o.end != end) {
            return;
        }
        let Phase::Levelling { level, .. } = &mut election.phase else {
            return;
        };
        level.insert(from.clone());
        let count = level.len();
        let Role::Electing(election) = &self.role else {
            return;
        };
        let needed = self
            .outcome(election)
            .ok()
            .flatten()
            .map_or(0, |o| o.basis.acks(usize::MAX));
        if count >= needed {
            self.propose(now);
        }
    }
}
