//! [`Node::step`], the entry point of the state machine, which dispatches each event to its
//! handler.

use super::history::newest;
use super::message::{Effect, Event, Message};
use super::node::Node;
use super::role::Role;
use super::types::{Id, Millis};

impl<I: Id> Node<I> {
    /// Processes one event and returns the effects to execute, in order.
    #[must_use]
    pub fn step(&mut self, now: Millis, event: Event<I>) -> Vec<Effect<I>> {
        match event {
            Event::Tick => {}
            Event::Message { from, message } => self.on_message(now, from, message),
            Event::Dead(peer) => self.on_dead(now, &peer),
            Event::Standby { end } => self.on_standby(end),
            Event::Received { from, end } => self.on_received(&from, end),
            Event::Cut { end } => self.on_cut(now, end),
            Event::Enforced { rule, position } => self.on_enforced(now, &rule, position),
            Event::Promoted { timeline, start } => self.on_promoted(now, timeline, start),
            Event::Standbys {
                position,
                streaming,
            } => self.on_standbys(now, position, streaming),
            Event::Rebuilt { history } => self.on_rebuilt(history),
            Event::Lost { wiped } => self.on_lost(now, wiped),
            Event::Stranded => self.rebuild(),
            Event::Wish(wish) => self.wish = Some(wish),
            Event::HandOver(to) => self.hand_over(now, to.as_ref()),
            Event::Stopped { end } => self.on_stopped(now, end),
            Event::Fence(fenced) => {
                self.fenced = fenced;
                if fenced {
                    self.hand_over(now, None);
                }
            }
            Event::AcceptLoss => self.accept_loss(now),
        }
        self.tick(now);
        std::mem::take(&mut self.effects)
    }

    pub(super) fn on_message(&mut self, now: Millis, from: I, mut message: Message<I>) {
        if let Some(history) = message.history_mut() {
            // Earlier versions send all eras.
            *history = newest(std::mem::take(history), self.eras_kept);
        }
        self.note_successor_alive(now, &from);
        match message {
            Message::Heartbeat {
                configuration,
                seq,
                history,
                position,
            } => self.on_heartbeat(now, &from, configuration, seq, history, position),
            Message::Heard {
                seq,
                term,
                promised,
                coordinator,
            } => self.on_heard(now, from, seq, term, promised, coordinator.as_ref()),
            Message::PreVote { term } => self.on_pre_vote(now, &from, term),
            Message::PreVoted {
                term,
                granted,
                promised,
                configuration,
            } => self.on_pre_voted(now, from, term, granted, promised, configuration.as_ref()),
            Message::RequestVote {
                term,
                renewal,
                farewell,
                ending,
            } => self.on_request_vote(now, from, term, renewal, farewell, ending),
            Message::Vote {
                term,
                copy,
                configuration,
            } => self.on_vote(now, from, term, copy, configuration),
            Message::Refused { term, promised } => self.on_refused(now, term, promised),
            Message::Level { term, history, end } => self.on_level(from, term, &history, end),
            Message::Levelled { term, end } => self.on_levelled(now, &from, term, end),
            Message::Accept {
                configuration,
                history,
            } => self.on_accept(now, &from, configuration, history),
            Message::Accepted { term, version } => self.on_accepted(now, from, term, version),
            Message::Ending { term } => self.on_ending(now, &from, term),
            Message::Farewell {
                term,
                successor,
                followers,
            } => self.on_farewell(now, &from, term, successor, followers),
        }
    }

    fn tick(&mut self, now: Millis) {
        #[cfg(test)]
        if self.passive && matches!(self.role, Role::Voter) {
            return;
        }
        self.answer_at_last(now);
        self.yields_until.take_if(|until| now >= *until);
        self.tick_standing_back(now);
        match &self.role {
            Role::Voter | Role::PreVoting { .. } => self.tick_candidate(now),
            Role::Electing(_) => self.tick_election(now),
            Role::Primary(_) => self.tick_primary(now),
        }
    }
}
