//! Failover protocol: term renewal, in which the serving PostgreSQL primary raises its own term
//! without a failover (rule 9 in `docs/dev/protocol.md`). A term is an election number, as in Raft.
//!
//! A voter votes by *promising* a term, and then rejects all lower terms. A voter that voted in a
//! failed election can therefore reject the serving primary. To win that voter back, the primary
//! asks a majority to promise a still higher term. The majority then accepts the same
//! *configuration* (primary, voters and synchronous quorum) in that term. Only the term changes.
//! This is unrelated to renewing the primary's lease.

use std::collections::BTreeSet;

use super::message::Message;
use super::mutations::Mutation;
use super::node::Node;
use super::role::{Role, TermRenewal};
use super::types::{Configuration, Millis, Term, VoterId};

impl<I: VoterId> Node<I> {
    /// Starts a renewal if a voter has promised a competing term, or resends or times out the
    /// renewal in progress.
    pub(super) fn tick_renewal(&mut self, now: Millis) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        if let Some(renewal) = &primary.renewal {
            if now >= renewal.started_at + self.timing.round_timeout {
                // Any voter that rejected the renewal has reported its higher term by now.
                let highest_term = self.highest_term;
                if let Some(primary) = self.primary_mut() {
                    primary.renewal = None;
                    primary.competing_term = Some(highest_term);
                }
            } else if now >= renewal.requested_at + self.timing.retry_interval {
                self.request_renewal(now);
            }
            return;
        }
        let Some(competing_term) = primary.competing_term else {
            return;
        };
        if primary.switchover.is_some() || self.detaching {
            return;
        }
        self.cancel_unproposed_reconfiguration();
        let term = competing_term
            .max(self.highest_term)
            .max(self.persistent.promised)
            + 1;
        self.observe_term(term);
        self.persistent.promised = term;
        self.persistent.coordinator = Some(self.me.clone());
        self.persist();
        let me = self.me.clone();
        if let Some(primary) = self.primary_mut() {
            primary.competing_term = None;
            primary.renewal = Some(TermRenewal {
                term,
                votes: BTreeSet::from([me.clone()]),
                proposed: None,
                accepted: BTreeSet::from([me]),
                started_at: now,
                requested_at: now,
            });
        }
        self.request_renewal(now);
    }

    /// Sends the vote request, or the proposal once there is one, to the peers that have not
    /// granted it.
    fn request_renewal(&mut self, now: Millis) {
        let term_version = self.persistent.term_version();
        let peers = self.peers();
        let Some(renewal) = self.primary_mut().and_then(|p| p.renewal.as_mut()) else {
            return;
        };
        renewal.requested_at = now;
        let term = renewal.term;
        let (missing, message) = match &renewal.proposed {
            None => (
                peers.difference(&renewal.votes).cloned().collect(),
                Message::RequestVote {
                    term,
                    renewal: Some(term_version),
                    stopped_term: None,
                    stopping_term: None,
                },
            ),
            Some(configuration) => (
                peers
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

    /// Counts a vote for the renewal. Steps down if the voter has accepted a newer configuration.
    pub(super) fn on_renewal_vote(
        &mut self,
        now: Millis,
        from: I,
        term: Term,
        configuration: Option<Configuration<I>>,
    ) {
        let term_version = self.persistent.term_version();
        if configuration.is_some_and(|c| c.term_version() > term_version) {
            return self.step_down(now, "another instance was elected", false);
        }
        let Some(primary) = self.primary_mut() else {
            return;
        };
        let (old, new) = (
            primary.committed.clone(),
            primary.reconfiguration.as_ref().map(|c| c.target.clone()),
        );
        let Some(renewal) = primary.renewal.as_mut() else {
            return;
        };
        if renewal.term != term || renewal.proposed.is_some() {
            return;
        }
        renewal.votes.insert(from);
        let votes = renewal.votes.clone();
        let has_majorities = old.is_majority(&votes) && new.is_none_or(|n| n.is_majority(&votes));
        if has_majorities {
            self.propose_renewal(now);
        }
    }

    /// Proposes the same configuration in the higher term. If a change to it has already been
    /// proposed, the changed configuration is used, because a majority may have accepted it.
    /// PostgreSQL enforces both the old and the new quorum until the renewal is accepted.
    fn propose_renewal(&mut self, now: Millis) {
        let Some(latest) = self.persistent.configuration.clone() else {
            return;
        };
        let me = self.me.clone();
        let skip_joint_quorum = self.has_mutation(Mutation::RenewalWithoutJointQuorum);
        let streaming: BTreeSet<I> = self.streaming_standbys().into_keys().collect();
        let Some(renewal) = self.primary_mut().and_then(|p| p.renewal.as_mut()) else {
            return;
        };
        let mut latest = latest;
        if skip_joint_quorum && streaming.len() >= latest.sync.acks {
            latest.sync.members = latest
                .data_voters()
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
            ..latest
        };
        renewal.proposed = Some(configuration.clone());
        self.observe_configuration(&configuration);
        self.persistent.configuration = Some(configuration);
        self.persist();
        self.request_renewal(now);
    }

    /// Records that `from` accepted the renewal. Returns false if `term_version` does not identify
    /// a proposed renewal.
    pub(super) fn on_renewal_accepted(
        &mut self,
        now: Millis,
        from: &I,
        term_version: (Term, u64),
    ) -> bool {
        let Some(primary) = self.primary_mut() else {
            return false;
        };
        let old = primary.committed.clone();
        let Some(renewal) = primary.renewal.as_mut() else {
            return false;
        };
        let Some(new) = renewal
            .proposed
            .clone()
            .filter(|p| p.term_version() == term_version)
        else {
            return false;
        };
        renewal.accepted.insert(from.clone());
        if old.is_majority(&renewal.accepted) && new.is_majority(&renewal.accepted) {
            primary.renewal = None;
            primary.reconfiguration = None;
            // Late acknowledgments of the old term's heartbeats must not count for the new term.
            primary.sent_heartbeats.clear();
            primary.commit(new.clone());
            self.request_quorum(&new.sync);
            self.send_heartbeats(now);
        }
        true
    }
}
