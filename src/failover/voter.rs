//! The voter's side of the protocol: promising terms (rule 1) and accepting configurations (rule
//! 4).
//!
//! A voter detaches first, then persists its state, and only then responds. A response is never
//! sent before the effect that makes it true.

use std::collections::BTreeSet;

use super::history::{History, held};
use super::message::{Copy, Message, Story};
use super::node::{CutReason, Local, Node};
use super::planted::Mistake;
use super::role::Role;
use super::types::{Configuration, Id, Lsn, Millis, Term};

impl<I: Id> Node<I> {
    // --- Vote requests

    pub(super) fn on_pre_vote(&mut self, now: Millis, from: &I, term: Term) {
        self.primary_asks(from, term);
        let would = term > self.durable.promised && !self.barred(from) && !self.reigns();
        // The first candidate sends its pre-vote before the timeout, and its last contact with the
        // primary can be earlier or later than this voter's.
        let granted = would && self.silent(now + self.timing.early * 2);
        if would && !granted {
            self.postponed_question = Some((now, from.clone(), Message::PreVote { term }));
        }
        self.send(
            from,
            Message::PreVoted {
                term,
                granted,
                promised: self.durable.promised,
                configuration: self.durable.configuration.clone(),
            },
        );
    }

    /// Processes the deferred request as soon as this voter also considers the primary down,
    /// without waiting for a retry. Voters in different regions detect a failure at different
    /// times.
    pub(super) fn answer_at_last(&mut self, now: Millis) {
        if self.silent(now)
            && !self.is_ending(now)
            && let Some((asked, from, question)) = self.postponed_question.take()
            // After a round, the candidate has given up, and a promise to it would only obstruct
            // other candidates.
            && now < asked + self.timing.round
        {
            self.on_message(now, from, question);
        }
    }

    /// Marks the primary as down if it requests votes itself, unless the request predates its own
    /// election.
    pub(super) fn primary_asks(&mut self, from: &I, term: Term) {
        if let Some(c) = &self.durable.configuration
            && c.primary == *from
            && term > c.term
        {
            self.known_dead = Some(c.term);
        }
        self.ending
            .take_if(|(ending, primary, _)| primary == from && term > *ending);
    }

    pub(super) fn on_request_vote(
        &mut self,
        now: Millis,
        from: I,
        term: Term,
        renewal: Option<(Term, u64)>,
        farewell: Option<Term>,
        ending: Option<Term>,
    ) {
        self.note_term(term);
        let promised = self.binding_term();
        let mine = match &self.cut_reason {
            Some(CutReason::Vote { term: t, to }) if *t == promised => term == *t && *to == from,
            _ => term == promised && self.durable.coordinator.as_ref() == Some(&from),
        };
        if term < promised || (term == promised && !mine) || from == self.me {
            return self.send(&from, Message::Refused { term, promised });
        }
        if let Some(at) = renewal {
            return self.on_renewal(from, term, at);
        }
        self.primary_asks(&from, term);
        if let Some(c) = &self.durable.configuration {
            let (term, primary) = (c.term, c.primary.clone());
            if farewell == Some(term) {
                self.known_dead = farewell;
                self.ending.take_if(|(ending, ..)| *ending == term);
            } else if ending == Some(term) && self.known_dead != ending && primary != self.me {
                self.known_dead = ending;
                self.ending = Some((term, primary, now));
            }
        }
        // One faulty link must not depose a healthy primary, and an instance that is serving as
        // primary knows that there is one. A candidate that is unaware of a stopping primary is
        // also rejected, because it would not wait for the leftover processes to exit.
        let last = self.ending.as_ref().map(|(term, ..)| *term);
        let wont_wait = self.is_ending(now) && last != farewell && last != ending;
        let hears = !mine && (!self.silent(now) || wont_wait);
        // A barred candidate is rejected even if the configuration does not reflect the bar yet.
        let barred = !mine && self.barred(&from);
        if hears || barred || self.reigns() {
            if hears && !barred && !self.reigns() {
                let question = Message::RequestVote {
                    term,
                    renewal,
                    farewell,
                    ending,
                };
                self.postponed_question = Some((now, from.clone(), question));
            }
            return self.send(&from, Message::Refused { term, promised });
        }
        if mine {
            // This is a retry, which must not trigger another detach. A voter whose detach takes
            // longer than the retry interval would never respond, and it would lose an upstream
            // that it has started to follow since.
            if self.durable.at().0 == term {
                return;
            }
            if self.cutting && matches!(self.cut_reason, Some(CutReason::Vote { .. })) {
                return;
            }
            if !self.cutting && matches!(self.local, Local::Standing { .. }) {
                return self.vote(now, term, &from);
            }
        }
        // A candidate with a higher term preempts this instance's own attempt.
        self.give_up_below(now, term);
        if self.errs(Mistake::VoteBeforeCut)
            && let Local::Following { end, .. } = self.local.clone()
        {
            let followed = std::mem::replace(&mut self.local, Local::Standing { end });
            self.vote(now, term, &from);
            self.local = followed;
            return self.cut(CutReason::Retreat);
        }
        self.cut(CutReason::Vote { term, to: from });
    }

    /// Handles the serving primary's request to raise its own term (rule 9). No detach is needed:
    /// this voter keeps confirming commits to the same primary, which uses the vote only for the
    /// same configuration.
    pub(super) fn on_renewal(&mut self, from: I, term: Term, at: (Term, u64)) {
        let promised = self.durable.promised;
        let other_upstream =
            matches!(&self.local, Local::Following { upstream, .. } if *upstream != from);
        if self.durable.at() > at || matches!(self.role, Role::Primary(_)) {
            return self.send(&from, Message::Refused { term, promised });
        }
        if other_upstream || matches!(self.role, Role::Electing(_)) {
            self.role = Role::Voter;
            return self.cut(CutReason::Vote { term, to: from });
        }
        if term > promised {
            self.promise(term, &from);
            self.persist();
        }
        self.renewing = Some(term);
        let configuration = self.durable.configuration.clone();
        self.send(
            &from,
            Message::Vote {
                term,
                copy: None,
                configuration,
            },
        );
    }

    /// Returns the highest term that this voter has promised or will promise once it has detached.
    /// Requests during the detach are handled as if the promise had been made. Otherwise this voter
    /// could extend the primary's lease and then vote against it within the detection timeout.
    pub(super) fn binding_term(&self) -> Term {
        let promised = self.durable.promised;
        match &self.cut_reason {
            Some(CutReason::Vote { term, .. }) => promised.max(*term),
            _ => promised,
        }
    }

    pub(super) fn promise(&mut self, term: Term, to: &I) {
        self.durable.promised = term;
        self.durable.coordinator = Some(to.clone());
        self.note_term(term);
    }

    // --- Detach completion

    pub(super) fn on_cut(&mut self, now: Millis, end: Option<Lsn>) {
        self.cutting = false;
        if let Some(term) = self.failure_to_announce.take() {
            // The peers had contact with this instance until just now, and would otherwise wait for
            // the full detection timeout.
            self.bid_farewell(self.audience(), term, None, &BTreeSet::new());
        }
        self.local = end.map_or(Local::Down { end: None }, |end| Local::Standing { end });
        self.levelling = None;
        self.mark_unknown_end(end);
        match self.cut_reason.take() {
            Some(CutReason::Vote { term, to }) => self.vote(now, term, &to),
            Some(CutReason::Accept {
                configuration,
                history,
            }) => {
                if self.acceptable(&configuration) {
                    self.accept_configuration(now, configuration, &history);
                }
            }
            Some(CutReason::Retreat) | None => {}
        }
    }

    /// Marks this instance as rebuilding if its WAL extends into an era whose term it has not
    /// accepted. This happens if the instance streamed past its catch-up target because the
    /// upstream was promoted, or followed another instance, in the meantime. The origin of that WAL
    /// is unknown, so it must not count in an election.
    pub(super) fn mark_unknown_end(&mut self, end: Option<Lsn>) {
        let accepted = self.durable.at().0;
        let unknown = end.is_some_and(|end| {
            held(&self.durable.history, end)
                .last()
                .is_some_and(|era| era.term > accepted)
        });
        if unknown && !self.durable.rebuilding {
            self.durable.rebuilding = true;
            self.persist();
        }
    }

    pub(super) fn vote(&mut self, now: Millis, term: Term, to: &I) {
        let again = term == self.durable.promised && self.durable.coordinator.as_ref() == Some(to);
        if term < self.durable.promised || (term == self.durable.promised && !again) {
            return;
        }
        if !again {
            self.promise(term, to);
            if !self.errs(Mistake::PromiseForgotten) {
                self.persist();
            }
        }
        self.yields_until = None;
        let end = self
            .known_end()
            .or_else(|| self.errs(Mistake::RebuildingIsData).then_some(0));
        let copy = end.map(|end| Copy {
            end,
            history: self.durable.history.clone(),
        });
        let configuration = self.durable.configuration.clone();
        if *to == self.me {
            self.own_vote(now, term, copy, configuration);
        } else {
            self.send(
                to,
                Message::Vote {
                    term,
                    copy,
                    configuration,
                },
            );
        }
    }

    // --- Configurations

    /// Returns whether `new` is newer than the accepted configuration and no promise rules it out.
    /// A promise of the same term to another candidate does not: the proposer holds a majority of
    /// that term's promises, so no other candidate can propose in it.
    pub(super) fn acceptable(&self, new: &Configuration<I>) -> bool {
        let newer = new.at() > self.durable.at()
            || (self.errs(Mistake::OlderVersionAccepted) && new.term == self.durable.at().0);
        newer && new.term >= self.durable.promised
    }

    /// Returns whether this voter has promised the configuration's term to its primary. If so, it
    /// has already detached and follows no other instance.
    pub(super) fn pledged(&self, to: &Configuration<I>) -> bool {
        to.term == self.durable.promised && self.durable.coordinator.as_ref() == Some(&to.primary)
    }

    pub(super) fn on_accept(
        &mut self,
        now: Millis,
        from: &I,
        new: Configuration<I>,
        history: History,
    ) {
        if new.primary != *from || *from == self.me {
            return;
        }
        self.note_configuration(&new);
        if self.durable.configuration.as_ref() == Some(&new) {
            // Already accepted, but the response was lost.
            let (term, version) = new.at();
            return self.send(from, Message::Accepted { term, version });
        }
        let bound = self.binding_term();
        if !self.acceptable(&new) || new.term < bound {
            let (term, promised) = (new.term, bound);
            return self.send(from, Message::Refused { term, promised });
        }
        if self.pledged(&new) {
            self.accept_configuration(now, new, &history);
        } else {
            self.retire_from(new.term);
            self.cut(CutReason::Accept {
                configuration: new,
                history,
            });
        }
    }

    /// Returns to the voter role, because `term` has another primary. A primary steps down only if
    /// its own term is lower.
    pub(super) fn retire_from(&mut self, term: Term) {
        if let Role::Primary(primary) = &self.role {
            let old = primary.committed.term;
            if old < term {
                self.tell(Story::SteppedDown {
                    term: old,
                    why: "another instance was elected",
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
        history: &History,
    ) {
        let (term, version) = new.at();
        let primary = new.primary.clone();
        let again = self
            .durable
            .configuration
            .as_ref()
            .is_some_and(|c| c.term == term);
        self.promise(term, &primary);
        self.durable.configuration = Some(new);
        self.persist();
        self.send(&primary, Message::Accepted { term, version });
        if !again {
            self.role = Role::Voter;
            // The new primary's lease starts when it sent the proposal. As after a heartbeat, this
            // voter must not vote for another candidate until the detection timeout has passed.
            self.note_primary_alive(now);
        }
        // Follow only after the promotion. A candidate that fails goes on to follow another
        // instance, and its own followers would record that instance's WAL under an era that never
        // began.
        if history.last().is_some_and(|era| era.timeline > 0) {
            self.try_follow(&primary, history);
        }
    }
}
