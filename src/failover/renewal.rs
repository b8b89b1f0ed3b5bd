//! The primary's side of term renewal (rule 9).
//!
//! The primary raises its own term to win back a voter that promised a higher term to a failed
//! candidate. A renewal changes only the term.

use std::collections::BTreeSet;

use super::message::Message;
use super::node::Node;
use super::planted::Mistake;
use super::role::{Renewal, Role};
use super::types::{Configuration, Id, Millis, Term};

impl<I: Id> Node<I> {
    pub(super) fn tick_renewal(&mut self, now: Millis) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        if let Some(renewal) = &primary.renewal {
            if now >= renewal.since + self.timing.round {
                // Any voter that rejected the renewal has reported its higher term by now.
                let next = self.highest_term;
                if let Some(primary) = self.primary_mut() {
                    primary.renewal = None;
                    primary.challenged = Some(next);
                }
            } else if now >= renewal.asked + self.timing.retry {
                self.ask_renewal(now);
            }
            return;
        }
        let Some(challenged) = primary.challenged else {
            return;
        };
        if primary.handing.is_some() || self.cutting {
            return;
        }
        self.drop_unsent_change();
        let term = challenged.max(self.highest_term).max(self.durable.promised) + 1;
        self.note_term(term);
        self.durable.promised = term;
        self.durable.coordinator = Some(self.me.clone());
        self.persist();
        let me = self.me.clone();
        if let Some(primary) = self.primary_mut() {
            primary.challenged = None;
            primary.renewal = Some(Renewal {
                term,
                votes: BTreeSet::from([me.clone()]),
                proposed: None,
                accepted: BTreeSet::from([me]),
                since: now,
                asked: now,
            });
        }
        self.ask_renewal(now);
    }

    fn ask_renewal(&mut self, now: Millis) {
        let at = self.durable.at();
        let audience = self.audience();
        let Some(renewal) = self.primary_mut().and_then(|p| p.renewal.as_mut()) else {
            return;
        };
        renewal.asked = now;
        let term = renewal.term;
        let (missing, message) = match &renewal.proposed {
            None => (
                audience.difference(&renewal.votes).cloned().collect(),
                Message::RequestVote {
                    term,
                    renewal: Some(at),
                    farewell: None,
                    ending: None,
                },
            ),
            Some(configuration) => (
                audience
                    .difference(&renewal.accepted)
                    .cloned()
                    .collect::<Vec<I>>(),
                Message::Accept {
                    configuration: configuration.clone(),
                    history: Vec::new(),
                },
            ),
        };
        for voter in missing {
            self.send(&voter, message.clone());
        }
    }

    pub(super) fn on_renewal_vote(
        &mut self,
        now: Millis,
        from: I,
        term: Term,
        configuration: Option<Configuration<I>>,
    ) {
        let at = self.durable.at();
        if configuration.is_some_and(|c| c.at() > at) {
            return self.step_down(now, "another instance was elected", false);
        }
        let Some(primary) = self.primary_mut() else {
            return;
        };
        let (old, new) = (
            primary.committed.clone(),
            primary.change.as_ref().map(|c| c.to.clone()),
        );
        let Some(renewal) = primary.renewal.as_mut() else {
            return;
        };
        if renewal.term != term || renewal.proposed.is_some() {
            return;
        }
        renewal.votes.insert(from);
        let votes = renewal.votes.clone();
        let enough = old.majority(&votes) && new.is_none_or(|n| n.majority(&votes));
        if enough {
            self.propose_renewal(now);
        }
    }

    /// Proposes the same configuration in the higher term. A reconfiguration that has been proposed
    /// counts as that configuration, because a majority may already have accepted it. The enforced
    /// quorum satisfies both until the renewal is accepted.
    fn propose_renewal(&mut self, now: Millis) {
        let Some(highest) = self.durable.configuration.clone() else {
            return;
        };
        let me = self.me.clone();
        let hasty = self.errs(Mistake::RenewalWithoutJointRule);
        let streaming: BTreeSet<I> = self.streaming().into_keys().collect();
        let Some(renewal) = self.primary_mut().and_then(|p| p.renewal.as_mut()) else {
            return;
        };
        let mut highest = highest;
        if hasty && streaming.len() >= highest.sync.acks {
            highest.sync.members = highest
                .copies()
                .filter(|v| streaming.contains(*v))
                .cloned()
                .collect();
        }
        let configuration = Configuration {
            term: renewal.term,
            // Version 1 is reserved for elections, so that a restarted instance can tell whether it
            // was a candidate.
            version: 2,
            primary: me,
            ..highest
        };
        renewal.proposed = Some(configuration.clone());
        self.note_configuration(&configuration);
        self.durable.configuration = Some(configuration);
        self.persist();
        self.ask_renewal(now);
    }

    /// Records that `from` accepted the renewal. Returns false if `term_version` does not identify
    /// a proposed renewal.
    pub(super) fn renewal_accepted(&mut self, now: Millis, from: &I, at: (Term, u64)) -> bool {
        let Some(primary) = self.primary_mut() else {
            return false;
        };
        let old = primary.committed.clone();
        let Some(renewal) = primary.renewal.as_mut() else {
            return false;
        };
        let Some(new) = renewal.proposed.clone().filter(|p| p.at() == at) else {
            return false;
        };
        renewal.accepted.insert(from.clone());
        if old.majority(&renewal.accepted) && new.majority(&renewal.accepted) {
            primary.renewal = None;
            primary.change = None;
            // Late acknowledgments of the old term's heartbeats must not count for the new term.
            primary.sent.clear();
            primary.commit(new.clone());
            self.enforce(&new.sync);
            self.send_heartbeats(now);
        }
        true
    }
}
