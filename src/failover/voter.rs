//! Failover protocol: the voter's side of electing a PostgreSQL primary. Responds to vote requests
//! and accepts the winner's *configuration*, the record that names the primary, the voters and the
//! synchronous standbys (rules 1 and 4 in `docs/dev/protocol.md`).
//!
//! A voter votes by *promising* a *term* (an election number, as in Raft) to a candidate, and then
//! rejects all lower terms. It first *detaches* (stops its WAL receiver), then persists its state,
//! and only then responds. Every response therefore describes something that has already happened.

use std::collections::BTreeSet;

use super::history::EraHistory;
use super::message::{FailoverMilestone, Message, WalState};
use super::mutations::Mutation;
use super::node::{DetachReason, LocalState, Node};
use super::role::Role;
use super::types::{Configuration, Lsn, Millis, Term, VoterId};

impl<I: VoterId> Node<I> {
    // --- Vote requests

    /// Tells a candidate whether this voter would vote for it in `term`, without promising
    /// anything.
    pub(super) fn on_pre_vote(&mut self, now: Millis, from: &I, term: Term) {
        self.observe_candidacy(from, term);
        let would_grant = term > self.persistent.promised
            && !self.is_barred(from)
            && !self.is_primary_or_promoting();
        // The first candidate sends its pre-vote before the timeout, and its last contact with the
        // primary can be earlier or later than this voter's.
        let granted = would_grant && self.is_primary_silent(now + self.timing.pre_vote_lead * 2);
        if would_grant && !granted {
            self.deferred_request = Some((now, from.clone(), Message::PreVote { term }));
        }
        self.send(
            from,
            Message::PreVoteResponse {
                term,
                granted,
                promised: self.persistent.promised,
                configuration: self.persistent.configuration.clone(),
            },
        );
    }

    /// Reconsiders a vote or pre-vote request that was denied because the primary seemed alive.
    /// This happens as soon as this voter also considers the primary down, without waiting for a
    /// retry. Voters in different regions detect a failure at different times.
    pub(super) fn process_deferred_request(&mut self, now: Millis) {
        if self.is_primary_silent(now)
            && !self.is_old_primary_stopping(now)
            && let Some((received_at, from, request)) = self.deferred_request.take()
            // After a round, the candidate has given up, and a promise to it would only obstruct
            // other candidates.
            && now < received_at + self.timing.round_timeout
        {
            self.on_message(now, from, request);
        }
    }

    /// Handles the news that `from` runs for election in `term`. If `from` is the primary of an
    /// earlier term, it has stopped serving, and is marked as down.
    pub(super) fn observe_candidacy(&mut self, from: &I, term: Term) {
        if let Some(c) = &self.persistent.configuration
            && c.primary == *from
            && term > c.term
        {
            self.dead_primary_term = Some(c.term);
        }
        self.stopping_primary
            .take_if(|(stopping_term, primary, _)| primary == from && term > *stopping_term);
    }

    /// Rejects or defers a vote request, or starts the detach that precedes the vote.
    ///
    /// `renewal` is the (term, version) of a serving primary that is only raising its own term.
    /// `stopped_term` and `stopping_term` name the term whose primary told the candidate that it
    /// has stopped or is stopping.
    pub(super) fn on_request_vote(
        &mut self,
        now: Millis,
        from: I,
        term: Term,
        renewal: Option<(Term, u64)>,
        stopped_term: Option<Term>,
        stopping_term: Option<Term>,
    ) {
        self.observe_term(term);
        let promised = self.effective_promise();
        let already_promised = match &self.detach_reason {
            Some(DetachReason::Vote { term: t, to }) if *t == promised => term == *t && *to == from,
            _ => term == promised && self.persistent.coordinator.as_ref() == Some(&from),
        };
        if term < promised || (term == promised && !already_promised) || from == self.me {
            return self.send(&from, Message::Rejected { term, promised });
        }
        if let Some(term_version) = renewal {
            return self.on_renewal_request(from, term, term_version);
        }
        self.observe_candidacy(&from, term);
        if let Some(c) = &self.persistent.configuration {
            let (term, primary) = (c.term, c.primary.clone());
            if stopped_term == Some(term) {
                self.dead_primary_term = stopped_term;
                self.stopping_primary
                    .take_if(|(stopping_term, ..)| *stopping_term == term);
            } else if stopping_term == Some(term)
                && self.dead_primary_term != stopping_term
                && primary != self.me
            {
                self.dead_primary_term = stopping_term;
                self.stopping_primary = Some((term, primary, now));
            }
        }
        // One faulty link must not depose a healthy primary, and an instance that is serving as
        // primary knows that there is one. A candidate that is unaware of a stopping primary is
        // also rejected, because it would not wait for the leftover processes to exit.
        let known_stopping_term = self.stopping_primary.as_ref().map(|(term, ..)| *term);
        let candidate_unaware = self.is_old_primary_stopping(now)
            && known_stopping_term != stopped_term
            && known_stopping_term != stopping_term;
        let primary_may_be_alive =
            !already_promised && (!self.is_primary_silent(now) || candidate_unaware);
        // A barred candidate is rejected even if the configuration does not reflect the bar yet.
        let barred = !already_promised && self.is_barred(&from);
        if primary_may_be_alive || barred || self.is_primary_or_promoting() {
            if primary_may_be_alive && !barred && !self.is_primary_or_promoting() {
                let request = Message::RequestVote {
                    term,
                    renewal,
                    stopped_term,
                    stopping_term,
                };
                self.deferred_request = Some((now, from.clone(), request));
            }
            return self.send(&from, Message::Rejected { term, promised });
        }
        if already_promised {
            // This is a retry, which must not trigger another detach. A voter whose detach takes
            // longer than the retry interval would never respond, and it would lose an upstream
            // that it has started to follow since.
            if self.persistent.term_version().0 == term {
                return;
            }
            if self.detaching && matches!(self.detach_reason, Some(DetachReason::Vote { .. })) {
                return;
            }
            if !self.detaching && matches!(self.local, LocalState::Detached { .. }) {
                return self.vote(now, term, &from);
            }
        }
        // A candidate with a higher term preempts this instance's own attempt.
        self.abort_election_up_to(now, term);
        if self.has_mutation(Mutation::VoteBeforeDetach)
            && let LocalState::Following { end, .. } = self.local.clone()
        {
            let previous_state = std::mem::replace(&mut self.local, LocalState::Detached { end });
            self.vote(now, term, &from);
            self.local = previous_state;
            return self.detach(DetachReason::Reset);
        }
        self.detach(DetachReason::Vote { term, to: from });
    }

    /// Handles the serving primary's request to raise its own term (rule 9). No detach is needed:
    /// this voter keeps confirming commits to the same primary, which uses the vote only for the
    /// same configuration.
    pub(super) fn on_renewal_request(&mut self, from: I, term: Term, term_version: (Term, u64)) {
        let promised = self.persistent.promised;
        let has_other_upstream =
            matches!(&self.local, LocalState::Following { upstream, .. } if *upstream != from);
        if self.persistent.term_version() > term_version || matches!(self.role, Role::Primary(_)) {
            return self.send(&from, Message::Rejected { term, promised });
        }
        if has_other_upstream || matches!(self.role, Role::Electing(_)) {
            self.role = Role::Voter;
            return self.detach(DetachReason::Vote { term, to: from });
        }
        if term > promised {
            self.promise(term, &from);
            self.persist();
        }
        self.renewal_term = Some(term);
        let configuration = self.persistent.configuration.clone();
        self.send(
            &from,
            Message::Vote {
                term,
                wal: None,
                configuration,
            },
        );
    }

    /// Returns the highest term that this voter has promised or will promise once it has detached.
    /// Requests during the detach are handled as if the promise had been made. Otherwise this voter
    /// could extend the primary's lease and then vote against it within the detection timeout.
    pub(super) fn effective_promise(&self) -> Term {
        let promised = self.persistent.promised;
        match &self.detach_reason {
            Some(DetachReason::Vote { term, .. }) => promised.max(*term),
            _ => promised,
        }
    }

    pub(super) fn promise(&mut self, term: Term, to: &I) {
        self.persistent.promised = term;
        self.persistent.coordinator = Some(to.clone());
        self.observe_term(term);
    }

    // --- Detach completion

    /// Sends the vote, or accepts the configuration, that was waiting for the detach. `end` is the
    /// end of the local WAL, if known.
    pub(super) fn on_detached(&mut self, now: Millis, end: Option<Lsn>) {
        self.detaching = false;
        let end = self.stable_wal_end(end).filter(|_| self.rebuild.is_none());
        if let Some(term) = self.pending_step_down_notice.take() {
            // The peers had contact with this instance until just now, and would otherwise wait for
            // the full detection timeout.
            self.broadcast_step_down(self.peers(), term, None, &BTreeSet::new());
        }
        self.local = end.map_or(LocalState::Down { end: None }, |end| LocalState::Detached {
            end,
        });
        self.catch_up_target = None;
        self.check_detached_wal();
        match self.detach_reason.take() {
            Some(DetachReason::Vote { term, to }) => self.vote(now, term, &to),
            Some(DetachReason::Accept {
                configuration,
                history,
            }) => {
                if self.is_acceptable(&configuration) {
                    self.accept_configuration(now, configuration, &history);
                }
            }
            Some(DetachReason::Reset) | None => {}
        }
    }

    /// Persists the promise of `term` to the candidate `to`, and sends it the vote with this
    /// voter's WAL position. The caller must have detached.
    pub(super) fn vote(&mut self, now: Millis, term: Term, to: &I) {
        let already_promised =
            term == self.persistent.promised && self.persistent.coordinator.as_ref() == Some(to);
        if term < self.persistent.promised
            || (term == self.persistent.promised && !already_promised)
        {
            return;
        }
        if !already_promised {
            self.promise(term, to);
            if !self.has_mutation(Mutation::PromiseForgotten) {
                self.persist();
            }
        }
        self.restart_deferred_until = None;
        let end = self
            .known_wal_end()
            .or_else(|| self.has_mutation(Mutation::RebuildingIsData).then_some(0));
        let wal = end.map(|end| WalState {
            end,
            history: self.persistent.history.clone(),
        });
        let configuration = self.persistent.configuration.clone();
        if *to == self.me {
            self.record_own_vote(now, term, wal, configuration);
        } else {
            self.send(
                to,
                Message::Vote {
                    term,
                    wal,
                    configuration,
                },
            );
        }
    }

    // --- Configurations

    /// Returns whether `new` is newer than the accepted configuration, and its term is at least the
    /// promised one. This voter may have promised that same term to another candidate. That is
    /// safe: the proposer holds a majority of that term's promises, so no other candidate can
    /// propose in it.
    pub(super) fn is_acceptable(&self, new: &Configuration<I>) -> bool {
        let newer = new.term_version() > self.persistent.term_version()
            || (self.has_mutation(Mutation::OlderVersionAccepted)
                && new.term == self.persistent.term_version().0);
        newer && new.term >= self.persistent.promised
    }

    /// Returns whether this voter has promised the configuration's term to its primary. If so, it
    /// has already detached and follows no other instance.
    pub(super) fn has_promised(&self, configuration: &Configuration<I>) -> bool {
        configuration.term == self.persistent.promised
            && self.persistent.coordinator.as_ref() == Some(&configuration.primary)
    }

    /// Handles a proposed configuration, detaching first unless its term was promised to the
    /// proposer.
    pub(super) fn on_accept(
        &mut self,
        now: Millis,
        from: &I,
        new: Configuration<I>,
        history: EraHistory,
    ) {
        if new.primary != *from || *from == self.me {
            return;
        }
        self.observe_configuration(&new);
        if self.persistent.configuration.as_ref() == Some(&new) {
            // Already accepted, but the response was lost.
            let (term, version) = new.term_version();
            return self.send(from, Message::Accepted { term, version });
        }
        let effective_promise = self.effective_promise();
        if !self.is_acceptable(&new) || new.term < effective_promise {
            let (term, promised) = (new.term, effective_promise);
            return self.send(from, Message::Rejected { term, promised });
        }
        if self.has_promised(&new) {
            self.accept_configuration(now, new, &history);
        } else {
            self.yield_to_term(new.term);
            self.detach(DetachReason::Accept {
                configuration: new,
                history,
            });
        }
    }

    /// Switches to the voter role, because `term` has another primary. A primary steps down only if
    /// its own term is lower.
    pub(super) fn yield_to_term(&mut self, term: Term) {
        if let Role::Primary(primary) = &self.role {
            let own_term = primary.committed.term;
            if own_term < term {
                self.report(FailoverMilestone::SteppedDown {
                    term: own_term,
                    reason: "another instance was elected",
                });
                self.role = Role::Voter;
            }
        } else {
            self.role = Role::Voter;
        }
    }

    /// Persists and acknowledges a configuration. The caller must have detached if that is
    /// required.
    pub(super) fn accept_configuration(
        &mut self,
        now: Millis,
        new: Configuration<I>,
        history: &EraHistory,
    ) {
        let (term, version) = new.term_version();
        let primary = new.primary.clone();
        let same_term = self
            .persistent
            .configuration
            .as_ref()
            .is_some_and(|c| c.term == term);
        self.promise(term, &primary);
        self.persistent.configuration = Some(new);
        self.persistent.complete_wal = None;
        self.persist();
        self.send(&primary, Message::Accepted { term, version });
        if !same_term {
            self.role = Role::Voter;
            // The new primary's lease starts when it sent the proposal. As after a heartbeat, this
            // voter must not vote for another candidate until the detection timeout has passed.
            self.record_primary_contact(now);
        }
        // Follow only after the promotion. A candidate that fails goes on to follow another
        // instance, and its own followers would record that instance's WAL under an era that never
        // began.
        if history.last().is_some_and(|era| era.timeline > 0) {
            self.try_follow(&primary, history);
        }
    }
}
