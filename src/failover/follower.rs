//! Failover protocol: the standby's side. Handles the primary's heartbeats, chooses the upstream to
//! stream WAL from, and detects that the primary has stopped.
//!
//! A standby streams only from a serving or newly elected primary. The standby must first *promise*
//! that primary's *term* (election number), which means that it rejects all lower terms from then
//! on. A standby always restarts without an upstream (rule 8 in `docs/dev/protocol.md`).
//!
//! WALs are compared by *era* (the WAL range that one elected primary wrote), never by timeline. To
//! *detach* is to stop the WAL receiver.

use std::collections::BTreeSet;

use super::history::{EraHistory, WalRelation, compare_wal, held_eras};
use super::message::Message;
use super::mutations::Mutation;
use super::node::{DetachReason, LastHeartbeat, LocalState, Node};
use super::persistent_state::RebuildStage;
use super::role::Role;
use super::types::{Configuration, Lsn, Millis, Term, VoterId};

impl<I: VoterId> Node<I> {
    /// Handles a heartbeat: adopts its configuration (primary, voters and quorum) if that is newer.
    /// Otherwise, if it is safe, follows the sender and acknowledges the heartbeat. `position` is a
    /// recent end of the sender's WAL.
    pub(super) fn on_heartbeat(
        &mut self,
        now: Millis,
        from: &I,
        configuration: Configuration<I>,
        seq: u64,
        history: EraHistory,
        position: Lsn,
    ) {
        if configuration.primary != *from || *from == self.me {
            return;
        }
        self.observe_configuration(&configuration);
        let (promised, term) = (self.persistent.promised, configuration.term);
        if term < self.effective_promise() && self.effective_promise() != promised {
            return;
        }
        let coordinator = self.persistent.coordinator.clone();
        let ack = Message::HeartbeatAck {
            seq,
            term,
            promised,
            coordinator: coordinator.clone(),
        };
        if term < promised && coordinator.as_ref() != Some(from) {
            // This voter has promised a higher term to another candidate, which the acknowledgment
            // reports.
            return self.send(from, ack);
        }
        // A higher promise to this same primary is either a term renewal in progress (the primary
        // raises its own term without an election, rule 9) or was requested after this heartbeat
        // was sent. In the second case, the primary has stopped since, and following it now would
        // stream WAL of its next era without recording that era.
        let renewing = self.renewal_term == Some(promised)
            || self.has_mutation(Mutation::EveryPromiseIsRenewal);
        if term < promised && !renewing {
            return;
        }
        if configuration.term_version() > self.persistent.term_version() {
            // This voter missed an election or a reconfiguration. A heartbeat carries only
            // configurations that a majority has accepted.
            let missed = (1..term).contains(&self.persistent.term_version().0);
            let ignored = missed && self.has_mutation(Mutation::MissedElectionIsIgnored);
            if self.is_acceptable(&configuration) && !ignored {
                if self.has_promised(&configuration) {
                    self.accept_configuration(now, configuration, &history);
                } else if !matches!(&self.detach_reason, Some(DetachReason::Accept { configuration: config, .. }) if *config == configuration)
                {
                    self.yield_to_term(term);
                    self.detach(DetachReason::Accept {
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
        self.record_primary_contact(now);
        // A primary that sends heartbeats has waited for its predecessor to stop. Accepting a
        // proposal is not enough to clear this, because that candidate can fail and another can be
        // elected.
        self.stopping_primary = None;
        if term < promised && !self.has_mutation(Mutation::FollowsBeforeRenewed) {
            // This voter may have detached for another candidate's election, which relies on that
            // until a majority accepts the renewal. A voter that is still streaming continues, and
            // a detached one waits.
            return self.send(from, ack);
        }
        if term < self.persistent.term_version().0 {
            // The heartbeat predates a renewal that this voter has accepted, or is a delayed one
            // from an earlier promotion. Its eras must not replace those of the WAL that is being
            // received.
            return self.send(from, ack);
        }
        if history.last().is_none_or(|era| era.timeline == 0) {
            // The sender's promotion is in progress and can still fail. See `accept_configuration`.
            return self.send(from, ack);
        }
        self.reset_election_backoff();
        self.last_heartbeat = Some(LastHeartbeat {
            term,
            history: history.clone(),
            position,
        });
        self.try_follow(from, &history);
        // Acknowledge last, because the acknowledgment implies that the era is on disk.
        self.send(from, ack);
    }

    /// Records contact with the primary, and discards all suspicion of its failure along with any
    /// deferred vote request.
    pub(super) fn record_primary_contact(&mut self, now: Millis) {
        self.last_primary_contact = now;
        self.restart_deferred_until = None;
        self.holdoff = None;
        self.failed_source = None;
        self.is_stranded = false;
        self.dead_primary_term = None;
        self.step_down_notice = None;
        self.suspicion = None;
        self.deferred_request = None;
    }

    /// Starts following `primary` if possible, detaching or rebuilding first where necessary.
    pub(super) fn try_follow(&mut self, primary: &I, history: &EraHistory) {
        if self.role != Role::Voter || self.detaching || *primary == self.me {
            return;
        }
        match &self.local {
            _ if self.persistent.rebuild_stage == RebuildStage::Unusable => {
                self.rebuild_from_primary();
            }
            LocalState::Detached { end } => {
                let end = *end;
                match compare_wal(&self.persistent.history, end, history) {
                    WalRelation::Prefix => self.follow(primary, history, end),
                    WalRelation::Diverged => self.rebuild_from_primary(),
                }
            }
            LocalState::Following { upstream, end } if upstream == primary => {
                if self.persistent.history == *history {
                    return;
                }
                // This standby was already streaming from the primary before its promotion, so the
                // new era must be persisted before its WAL arrives on the same connection. If that
                // WAL has already arrived, or the primary's WAL is not the one that this standby
                // followed, only a detach reveals the true end position.
                //
                // The WAL of the last held era may be a partial record that a detach discards, so
                // the retained history must include one more held era.
                let has_anchor_era = history.first().is_some_and(|e| e.start == 0)
                    || held_eras(history, *end).len() > 1;
                let is_prefix =
                    compare_wal(&self.persistent.history, *end, history) == WalRelation::Prefix;
                if is_prefix && has_anchor_era {
                    self.persistent.history.clone_from(history);
                    self.persist();
                } else {
                    self.detach(DetachReason::Reset);
                }
            }
            LocalState::Following { .. } => self.detach(DetachReason::Reset),
            // A data directory that is only marked as rebuilding is checked once PostgreSQL has
            // started.
            LocalState::Down { .. }
                if self.rebuild.is_some()
                    || (self.persistent.rebuilding && self.persistent.history.is_empty()) =>
            {
                self.rebuild_from_primary();
            }
            LocalState::Down { .. } | LocalState::Primary => {}
        }
    }

    pub(super) fn on_standby_started(&mut self, end: Lsn) {
        let is_replaced = self.rebuild.is_some() || self.relink_source.is_some();
        if self.local == LocalState::Primary || is_replaced {
            return;
        }
        if self.detaching {
            self.end_after_upgrade = self.upgrading.then_some(end);
            return;
        }
        self.upgrading = false;
        // PostgreSQL starts without an upstream, regardless of any earlier `Follow` effect.
        self.local = LocalState::Detached { end };
        self.check_detached_wal();
        self.resume_wal_fetch(end);
        self.try_follow_known_primary();
    }

    pub(super) fn try_follow_known_primary(&mut self) {
        if let Some(config) = &self.persistent.configuration
            && let Some(heartbeat) = &self.last_heartbeat
            && heartbeat.term == config.term
            && heartbeat.term >= self.persistent.promised
            && self.dead_primary_term != Some(config.term)
        {
            let (primary, history) = (config.primary.clone(), heartbeat.history.clone());
            self.try_follow(&primary, &history);
        }
    }

    /// Records that the WAL from upstream `from` has arrived up to `end`, and completes any
    /// catch-up that was waiting for that position.
    pub(super) fn on_wal_received(&mut self, from: &I, end: Lsn) {
        let LocalState::Following {
            upstream,
            end: received,
        } = &mut self.local
        else {
            return;
        };
        if upstream != from {
            return;
        }
        *received = end;
        if let Some((coordinator, term, target)) = self.catch_up_target.clone()
            && end >= target
        {
            self.catch_up_target = None;
            self.send(&coordinator, Message::CaughtUp { term, end: target });
        }
        // Once this standby has caught up with a serving primary, its WAL counts in elections again
        // (rule 8).
        let caught_up = self.last_heartbeat.as_ref().is_some_and(|s| {
            self.persistent
                .configuration
                .as_ref()
                .is_some_and(|config| config.term == s.term && config.primary == *from)
                && end >= s.position
        });
        let is_usable = self.persistent.rebuild_stage != RebuildStage::Unusable;
        if self.persistent.rebuilding && is_usable && caught_up {
            self.validate_wal();
        }
        self.finish_wal_fetch(from, end);
    }

    /// Resumes fetching missing WAL if the candidate's PostgreSQL restarted during that phase.
    pub(super) fn resume_wal_fetch(&mut self, end: Lsn) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        if let Some((source, wal)) = election.wal_source() {
            let (source, history) = (
                source.clone(),
                self.history_with_planned_era(wal, election.term),
            );
            self.follow(&source, &history, end);
        }
    }

    /// Handles a candidate's request to catch up with it before it proposes the new configuration.
    pub(super) fn on_catch_up(
        &mut self,
        now: Millis,
        from: I,
        term: Term,
        history: &EraHistory,
        end: Lsn,
    ) {
        let promised = self.persistent.promised == term
            && self.persistent.coordinator.as_ref() == Some(&from)
            && !self.detaching
            && matches!(self.role, Role::Voter | Role::PreVoting { .. });
        if !promised || self.persistent.rebuilding {
            return;
        }
        // The candidate that holds this voter's promise is making progress. A competing candidacy
        // would make its round fail, and could wait for the same lagging voter in turn.
        self.retry_later(now);
        match &self.local {
            LocalState::Detached { end: own_end } if *own_end == end => {
                self.send(&from, Message::CaughtUp { term, end });
            }
            LocalState::Detached { end: own_end } => {
                let own_end = *own_end;
                if own_end < end
                    && compare_wal(&self.persistent.history, own_end, history)
                        == WalRelation::Prefix
                {
                    self.follow(&from, history, own_end);
                    self.catch_up_target = Some((from, term, end));
                }
            }
            LocalState::Following {
                upstream,
                end: own_end,
            } if *upstream == from => {
                if *own_end >= end {
                    self.send(&from, Message::CaughtUp { term, end });
                } else {
                    self.catch_up_target = Some((from, term, end));
                }
            }
            _ => {}
        }
    }

    // --- Direct failure detection

    pub(super) fn on_peer_down(&mut self, now: Millis, peer: &I) {
        self.stopping_primary
            .take_if(|(_, primary, _)| primary == peer);
        self.cancel_holdoff_for(peer);
        let Some(config) = &self.persistent.configuration else {
            return;
        };
        if config.primary == *peer && self.dead_primary_term != Some(config.term) {
            self.dead_primary_term = Some(config.term);
            self.suspect_primary(now, true);
        }
    }

    /// Handles the primary's notice that its PostgreSQL has exited, although leftover processes may
    /// still be running.
    pub(super) fn on_stopping(&mut self, now: Millis, from: &I, term: Term) {
        if self.dead_primary_term != Some(term) && self.is_primary_of_term(from, term) {
            self.stopping_primary = Some((term, from.clone(), now));
            self.record_step_down_notice(now, term, None);
        }
    }

    /// Handles the primary's notice that it has fully stopped. `followers` are the standbys that
    /// were streaming from it until then.
    pub(super) fn on_stepped_down(
        &mut self,
        now: Millis,
        from: &I,
        term: Term,
        successor: Option<I>,
        followers: BTreeSet<I>,
    ) {
        let from_primary = self.is_primary_of_term(from, term);
        if from_primary {
            self.final_followers = (term, followers);
        }
        // If the primary sent `Stopping` first, the failover is already in progress.
        let stopping = self
            .stopping_primary
            .take_if(|(stopping_term, _, _)| *stopping_term == term);
        if stopping.is_none() && from_primary {
            self.record_step_down_notice(now, term, successor);
        }
    }

    /// Returns whether a primary that announced that it is stopping may still have running
    /// processes. That is assumed for at most the detection timeout. Its lease has expired by then,
    /// because a stopping primary no longer renews it.
    pub(super) fn is_old_primary_stopping(&self, now: Millis) -> bool {
        let stopping = self.stopping_primary.as_ref();
        stopping.is_some_and(|(_, _, since)| now < since + self.timing.detection_timeout)
    }

    /// Returns whether `from` is the primary of `term` in the accepted configuration.
    fn is_primary_of_term(&self, from: &I, term: Term) -> bool {
        let configuration = self.persistent.configuration.as_ref();
        configuration.is_some_and(|config| config.primary == *from && config.term == term)
    }

    fn record_step_down_notice(&mut self, now: Millis, term: Term, successor: Option<I>) {
        self.dead_primary_term = Some(term);
        self.step_down_notice = Some((term, successor));
        self.suspicion = None;
        self.suspect_primary(now, true);
    }
}
