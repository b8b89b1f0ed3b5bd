//! [`Node::step`], the entry point of the failover protocol: the state machine with which
//! PostgreSQL instances elect their primary. It dispatches each event and peer message to its
//! handler, and performs no I/O.

use super::message::{Effect, Event, Message};
use super::node::Node;
use super::role::Role;
use super::types::{Millis, VoterId};

impl<I: VoterId> Node<I> {
    /// Processes one event and returns the effects to execute, in order.
    #[must_use]
    pub fn step(&mut self, now: Millis, event: Event<I>) -> Vec<Effect<I>> {
        match event {
            Event::Tick => {}
            Event::Message { from, message } => self.on_message(now, from, message),
            Event::PeerDown(peer) => self.on_peer_down(now, &peer),
            Event::StandbyStarted { end } => self.on_standby_started(end),
            Event::WalReceived { from, end } => self.on_wal_received(&from, end),
            Event::Detached { end } => self.on_detached(now, end),
            Event::QuorumEnforced { quorum, position } => {
                self.on_quorum_enforced(now, &quorum, position);
            }
            Event::Promoted { timeline, start } => self.on_promoted(now, timeline, start),
            Event::ReplicationStatus {
                position,
                streaming,
            } => self.on_replication_status(now, position, streaming),
            Event::Rebuilt { history } => self.on_rebuilt(history),
            Event::PostgresLost { wiped } => self.on_postgres_lost(now, wiped),
            Event::StreamingRejected => self.on_streaming_rejected(now),
            Event::DataUnusable => self.on_data_unusable(now),
            Event::SpecChanged(desired) => self.desired = Some(desired),
            Event::PermissionConfirmed(version) => self.confirmed_permission = Some(version),
            Event::Switchover(target) => self.start_switchover(now, target.as_ref()),
            Event::StoppedCleanly { end } => self.on_stopped_cleanly(now, end),
            Event::Fence(fenced) => {
                self.fenced = fenced;
                if fenced {
                    self.start_switchover(now, None);
                }
            }
            Event::AcceptDataLoss => self.force_promotion(now),
            Event::Upgrade => self.start_upgrade(),
            Event::PeerUpgraded(peer) => self.start_relink(now, peer),
            Event::UpgradeEnded => self.on_upgrade_ended(),
        }
        self.tick(now);
        std::mem::take(&mut self.effects)
    }

    pub(super) fn on_message(&mut self, now: Millis, from: I, message: Message<I>) {
        self.record_holdoff_contact(now, &from);
        match message {
            Message::Heartbeat {
                configuration,
                seq,
                history,
                position,
            } => self.on_heartbeat(now, &from, configuration, seq, history, position),
            Message::HeartbeatAck {
                seq,
                term,
                promised,
                coordinator,
            } => self.on_heartbeat_ack(now, from, seq, term, promised, coordinator.as_ref()),
            Message::PreVote { term } => self.on_pre_vote(now, &from, term),
            Message::PreVoteResponse {
                term,
                granted,
                promised,
                configuration,
            } => self.on_pre_vote_response(
                now,
                from,
                term,
                granted,
                promised,
                configuration.as_ref(),
            ),
            Message::RequestVote {
                term,
                renewal,
                stopped_term,
                stopping_term,
            } => self.on_request_vote(now, from, term, renewal, stopped_term, stopping_term),
            Message::Vote {
                term,
                wal,
                configuration,
            } => self.on_vote(now, from, term, wal, configuration),
            Message::Rejected { term, promised } => self.on_rejected(now, term, promised),
            Message::CatchUp { term, history, end } => {
                self.on_catch_up(now, from, term, &history, end);
            }
            Message::CaughtUp { term, end } => self.on_caught_up(now, &from, term, end),
            Message::Accept {
                configuration,
                history,
            } => self.on_accept(now, &from, configuration, history),
            Message::Accepted { term, version } => self.on_accepted(now, from, term, version),
            Message::Stopping { term } => self.on_stopping(now, &from, term),
            Message::SteppedDown {
                term,
                successor,
                followers,
            } => self.on_stepped_down(now, &from, term, successor, followers),
        }
    }

    /// Runs the timer-driven actions of the current role. Called after every event.
    fn tick(&mut self, now: Millis) {
        #[cfg(test)]
        if self.passive && matches!(self.role, Role::Voter) {
            return;
        }
        self.process_deferred_request(now);
        self.restart_deferred_until.take_if(|until| now >= *until);
        self.tick_holdoff(now);
        match &self.role {
            Role::Voter | Role::PreVoting { .. } => self.tick_candidate(now),
            Role::Electing(_) => self.tick_election(now),
            Role::Primary(_) => self.tick_primary(now),
        }
    }
}
