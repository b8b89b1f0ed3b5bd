//! The standby's side of the protocol: choosing an upstream, rebuilding, and detecting that the
//! primary has stopped.
//!
//! A standby streams only from a serving or newly elected primary to which it has promised the
//! term, and always restarts without an upstream (rule 8). It is marked as rebuilding before its
//! data directory is modified, and its WAL counts in elections again only after it has caught up.
//! WALs are compared by era, never by timeline.

use std::collections::BTreeSet;

use super::history::{History, Relation, held, relation};
use super::message::{Effect, Message};
use super::node::{CutReason, Local, Node, PrimarySeen};
use super::planted::Mistake;
use super::role::Role;
use super::types::{Configuration, Id, Lsn, Millis, Term};

impl<I: Id> Node<I> {
    pub(super) fn on_heartbeat(
        &mut self,
        now: Millis,
        from: &I,
        configuration: Configuration<I>,
        seq: u64,
        history: History,
        position: Lsn,
    ) {
        if configuration.primary != *from || *from == self.me {
            return;
        }
        self.note_configuration(&configuration);
        let (promised, term) = (self.durable.promised, configuration.term);
        if term < self.binding_term() && self.binding_term() != promised {
            return;
        }
        let coordinator = self.durable.coordinator.clone();
        let answer = Message::Heard {
            seq,
            term,
            promised,
            coordinator: coordinator.clone(),
        };
        if term < promised && coordinator.as_ref() != Some(from) {
            // This voter has promised a higher term to another candidate, which the acknowledgment
            // reports.
            return self.send(from, answer);
        }
        // A higher promise to this same primary is either a renewal in progress (rule 9) or was
        // requested after this heartbeat was sent. In the second case, the primary has stopped
        // since, and following it now would stream WAL of its next era without recording that era.
        let renewing = self.renewing == Some(promised) || self.errs(Mistake::EveryPromiseIsRenewal);
        if term < promised && !renewing {
            return;
        }
        if configuration.at() > self.durable.at() {
            // This voter missed an election or a reconfiguration. A heartbeat carries only
            // configurations that a majority has accepted.
            let missed = (1..term).contains(&self.durable.at().0);
            let ignored = missed && self.errs(Mistake::MissedElectionIsIgnored);
            if self.acceptable(&configuration) && !ignored {
                if self.pledged(&configuration) {
                    self.accept_configuration(now, configuration, &history);
                } else if !matches!(&self.cut_reason, Some(CutReason::Accept { configuration: c, .. }) if *c == configuration)
                {
                    self.retire_from(term);
                    self.cut(CutReason::Accept {
                        configuration,
                        history,
                    });
                }
            }
            return;
        }
        if matches!(self.role, Role::PreVoting { .. }) {
            self.role = Role::Voter;
        }
        self.note_primary_alive(now);
        // A primary that sends heartbeats has waited for its predecessor to stop. Accepting a
        // proposal is not enough to clear this, because that candidate can fail and another can be
        // elected.
        self.ending = None;
        if term < promised && !self.errs(Mistake::FollowsBeforeRenewed) {
            // This voter may have detached for another candidate's election, which relies on that
            // until a majority accepts the renewal. A voter that is still streaming continues, and
            // a detached one waits.
            return self.send(from, answer);
        }
        if term < self.durable.at().0 {
            // The heartbeat predates a renewal that this voter has accepted, or is a delayed one
            // from an earlier promotion. Its eras must not replace those of the WAL that is being
            // received.
            return self.send(from, answer);
        }
        if history.last().is_none_or(|era| era.timeline == 0) {
            // The sender's promotion is in progress and can still fail. See `accept_configuration`.
            return self.send(from, answer);
        }
        self.forget_elections_in_vain();
        self.primary_seen = Some(PrimarySeen {
            term,
            history: history.clone(),
            position,
        });
        self.try_follow(from, &history);
        // Acknowledge last, because the acknowledgment implies that the era is on disk.
        self.send(from, answer);
    }

    /// Records contact with the primary, and discards all suspicion of its failure along with any
    /// deferred request.
    pub(super) fn note_primary_alive(&mut self, now: Millis) {
        self.heard_at = now;
        self.yields_until = None;
        self.successor = None;
        self.known_dead = None;
        self.farewell = None;
        self.suspected = None;
        self.postponed_question = None;
    }

    /// Starts following `primary` if possible, detaching or rebuilding first where necessary.
    pub(super) fn try_follow(&mut self, primary: &I, history: &History) {
        if self.role != Role::Voter || self.cutting || *primary == self.me {
            return;
        }
        match &self.local {
            Local::Standing { end } => {
                let end = *end;
                match relation(&self.durable.history, end, history) {
                    Relation::Prefix => self.follow(primary, history, end),
                    Relation::Diverged => self.rebuild(),
                }
            }
            Local::Following { upstream, end } if upstream == primary => {
                if self.durable.history == *history {
                    return;
                }
                // This standby was already streaming from the primary before its promotion, so the
                // new era must be persisted before its WAL arrives on the same connection. If that
                // WAL has already arrived, or the primary's WAL is not the one that this standby
                // followed, only a detach reveals the true end position.
                //
                // The WAL of the last held era may be a partial record that a detach discards, so
                // the retained history must include one more held era.
                let placed =
                    history.first().is_some_and(|e| e.start == 0) || held(history, *end).len() > 1;
                let prefix = relation(&self.durable.history, *end, history) == Relation::Prefix;
                if prefix && placed {
                    self.durable.history.clone_from(history);
                    self.persist();
                } else {
                    self.cut(CutReason::Retreat);
                }
            }
            Local::Following { .. } => self.cut(CutReason::Retreat),
            // The data directory is gone. One that exists but is marked as rebuilding is checked
            // once PostgreSQL has started.
            Local::Down { .. } if self.durable.rebuilding && self.durable.history.is_empty() => {
                self.rebuild();
            }
            Local::Down { .. } | Local::Leading => {}
        }
    }

    pub(super) fn on_standby(&mut self, end: Lsn) {
        if self.local == Local::Leading || self.copying || self.cutting {
            return;
        }
        // PostgreSQL starts without an upstream, regardless of any earlier `Follow` effect.
        self.local = Local::Standing { end };
        self.mark_unknown_end(Some(end));
        self.catch_up_again(end);
        self.try_follow_seen();
    }

    pub(super) fn try_follow_seen(&mut self) {
        if let Some(c) = &self.durable.configuration
            && let Some(seen) = &self.primary_seen
            && seen.term == c.term
            && seen.term >= self.durable.promised
            && self.known_dead != Some(c.term)
        {
            let (primary, history) = (c.primary.clone(), seen.history.clone());
            self.try_follow(&primary, &history);
        }
    }

    pub(super) fn on_received(&mut self, from: &I, end: Lsn) {
        let Local::Following { upstream, end: old } = &mut self.local else {
            return;
        };
        if upstream != from {
            return;
        }
        *old = end;
        if let Some((coordinator, term, target)) = self.levelling.clone()
            && end >= target
        {
            self.levelling = None;
            self.send(&coordinator, Message::Levelled { term, end: target });
        }
        // Once this standby has caught up with a serving primary, its WAL counts in elections again
        // (rule 8).
        let level = self.primary_seen.as_ref().is_some_and(|s| {
            self.durable
                .configuration
                .as_ref()
                .is_some_and(|c| c.term == s.term && c.primary == *from)
                && end >= s.position
        });
        if self.durable.rebuilding && level {
            self.durable.rebuilding = false;
            self.persist();
        }
        self.levelled_self(from, end);
    }

    /// Resumes fetching missing WAL if the candidate's PostgreSQL restarted during that phase.
    pub(super) fn catch_up_again(&mut self, end: Lsn) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        if let Some((source, copy)) = election.catching() {
            let (source, history) = (source.clone(), self.upto(copy, election.term));
            self.follow(&source, &history, end);
        }
    }

    /// Handles a candidate's request to catch up with it before it proposes the new configuration.
    pub(super) fn on_level(&mut self, from: I, term: Term, history: &History, end: Lsn) {
        let promised = self.durable.promised == term
            && self.durable.coordinator.as_ref() == Some(&from)
            && !self.cutting
            && matches!(self.role, Role::Voter | Role::PreVoting { .. });
        if !promised || self.durable.rebuilding {
            return;
        }
        // The candidate that holds this voter's promise is making progress. A competing candidacy
        // would make its round fail.
        self.role = Role::Voter;
        match &self.local {
            Local::Standing { end: own } if *own == end => {
                self.send(&from, Message::Levelled { term, end });
            }
            Local::Standing { end: own } => {
                let own = *own;
                if own < end && relation(&self.durable.history, own, history) == Relation::Prefix {
                    self.follow(&from, history, own);
                    self.levelling = Some((from, term, end));
                }
            }
            Local::Following { upstream, end: own } if *upstream == from => {
                if *own >= end {
                    self.send(&from, Message::Levelled { term, end });
                } else {
                    self.levelling = Some((from, term, end));
                }
            }
            _ => {}
        }
    }

    // --- Data loss and rebuilds

    /// Marks this instance as rebuilding, and starts the rebuild if a primary is known. The
    /// instance then votes without a WAL position. The mark is persisted before the data directory
    /// is modified.
    pub(super) fn rebuild(&mut self) {
        if self.role != Role::Voter || self.copying {
            return;
        }
        if !self.durable.rebuilding {
            self.durable.rebuilding = true;
            self.persist();
        }
        let from = self.durable.configuration.as_ref().map(|c| {
            let seen = self.primary_seen.as_ref().filter(|s| s.term == c.term);
            (c.primary.clone(), seen.map(|s| s.history.clone()))
        });
        if let Some((from, Some(history))) = from
            && from != self.me
        {
            self.local = Local::Down { end: None };
            self.levelling = None;
            self.copying = true;
            self.effects.push(Effect::Rebuild { from, history });
        }
    }

    pub(super) fn on_rebuilt(&mut self, history: History) {
        self.copying = false;
        self.durable.rebuilding = true;
        self.durable.history = history;
        self.persist();
        self.local = Local::Down { end: None };
        // Only a heartbeat that arrives after the rebuild can show that this standby has caught up.
        self.primary_seen = None;
    }

    pub(super) fn on_lost(&mut self, now: Millis, wiped: bool) {
        match &self.role {
            Role::Primary(_) => self.step_down(now, "PostgreSQL stopped on this instance", true),
            Role::Electing(_) => self.give_up(now, "PostgreSQL stopped on this instance"),
            Role::Voter | Role::PreVoting { .. } => {}
        }
        self.local = Local::Down { end: None };
        self.levelling = None;
        self.copying = false;
        if wiped {
            self.role = Role::Voter;
            if !self.durable.rebuilding || !self.durable.history.is_empty() {
                self.durable.rebuilding = true;
                self.durable.history.clear();
                self.persist();
            }
            self.try_copy_anew();
        }
    }

    pub(super) fn try_copy_anew(&mut self) {
        let known = self.primary_seen.as_ref().map(|s| s.term) == Some(self.durable.at().0);
        if known && self.known_dead.is_none() {
            self.rebuild();
        }
    }

    // --- Direct failure detection

    pub(super) fn on_dead(&mut self, now: Millis, peer: &I) {
        self.ending.take_if(|(_, primary, _)| primary == peer);
        self.note_successor_dead(peer);
        let Some(c) = &self.durable.configuration else {
            return;
        };
        if c.primary == *peer && self.known_dead != Some(c.term) {
            self.known_dead = Some(c.term);
            self.suspect(now, true);
        }
    }

    pub(super) fn on_ending(&mut self, now: Millis, from: &I, term: Term) {
        if self.known_dead != Some(term) && self.is_primary(from, term) {
            self.ending = Some((term, from.clone(), now));
            self.note_primary_ends(now, term, None);
        }
    }

    pub(super) fn on_farewell(
        &mut self,
        now: Millis,
        from: &I,
        term: Term,
        successor: Option<I>,
        followers: BTreeSet<I>,
    ) {
        let from_primary = self.is_primary(from, term);
        if from_primary {
            self.followers = (term, followers);
        }
        // If the primary sent `Stopping` first, the failover is already in progress.
        let known = self.ending.take_if(|(ending, _, _)| *ending == term);
        if known.is_none() && from_primary {
            self.note_primary_ends(now, term, successor);
        }
    }

    /// Returns whether a primary that announced that it is stopping may still have running
    /// processes. After the detection timeout, its lease has expired even without a step-down
    /// notice, because it has not renewed the lease since.
    pub(super) fn is_ending(&self, now: Millis) -> bool {
        let ending = self.ending.as_ref();
        ending.is_some_and(|(_, _, since)| now < since + self.timing.detection)
    }

    /// Returns whether `from` is the primary of `term` in the accepted configuration.
    fn is_primary(&self, from: &I, term: Term) -> bool {
        let configuration = self.durable.configuration.as_ref();
        configuration.is_some_and(|c| c.primary == *from && c.term == term)
    }

    fn note_primary_ends(&mut self, now: Millis, term: Term, successor: Option<I>) {
        self.known_dead = Some(term);
        self.farewell = Some((term, successor));
        self.suspected = None;
        self.suspect(now, true);
    }
}
