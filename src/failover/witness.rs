//! The witness: a passive tie-breaking voter that exists only as a stored object.
//!
//! An instance acts on the witness's behalf. It reads the object, computes the response with
//! [`WitnessState::handle_message`], and writes the object back with compare-and-swap. The witness
//! holds no data, never starts an election, and has no clock. Each instance therefore uses its own
//! [`HeartbeatMonitor`] to measure how long the primary has not written a heartbeat to the object.

use serde::{Deserialize, Serialize};

use super::message::Message;
use super::types::{Configuration, Id, Millis, Term};

/// The voter state that is stored in the witness object.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Register<I: Id> {
    /// The witness's voter ID, which derives from the object's UID.
    pub me: I,
    /// The highest promised term.
    pub promised: Term,
    /// The candidate to which that term was promised.
    pub coordinator: Option<I>,
    /// The latest accepted configuration.
    pub configuration: Option<Configuration<I>>,
    /// The term and sequence number of the latest heartbeat. Accepting a new term counts as
    /// heartbeat 0.
    pub beat: (Term, u64),
}

impl<I: Id> Register<I> {
    /// Creates an empty state. A witness that was deleted or restored from a backup is a different
    /// voter with a new ID.
    #[must_use]
    pub fn new(me: I) -> Self {
        Self {
            me,
            promised: 0,
            coordinator: None,
            configuration: None,
            beat: (0, 0),
        }
    }

    fn at(&self) -> (Term, u64) {
        self.configuration
            .as_ref()
            .map_or((0, 0), Configuration::at)
    }

    /// Returns the witness's response to `message`. If the state has changed, the response is valid
    /// only after the state has been written back.
    ///
    /// `primary_silent` means that the calling instance has seen no new heartbeat in the object for
    /// the detection timeout, or knows that the primary of the stored configuration is down.
    pub fn answer(&mut self, silent: bool, from: &I, message: &Message<I>) -> Option<Message<I>> {
        match message {
            Message::Heartbeat {
                configuration, seq, ..
            } => self.on_heartbeat(from, configuration, *seq),
            Message::PreVote { term } => Some(Message::PreVoted {
                term: *term,
                granted: *term > self.promised && (silent || self.asked_by_primary(from, *term)),
                promised: self.promised,
                configuration: self.configuration.clone(),
            }),
            Message::RequestVote {
                term,
                renewal,
                farewell,
                ending,
            } => {
                let announced = farewell.or(*ending);
                Some(self.on_request_vote(silent, from, *term, *renewal, announced))
            }
            Message::Accept { configuration, .. } if configuration.primary == *from => {
                let (term, version) = configuration.at();
                if self.configuration.as_ref() == Some(configuration) || self.accept(configuration)
                {
                    Some(Message::Accepted { term, version })
                } else {
                    Some(self.refuse(term))
                }
            }
            _ => None,
        }
    }

    fn refuse(&self, term: Term) -> Message<I> {
        Message::Refused {
            term,
            promised: self.promised,
        }
    }

    /// Returns whether the current primary is itself running for a later term, which implies that
    /// it has stopped serving.
    fn asked_by_primary(&self, from: &I, term: Term) -> bool {
        self.configuration
            .as_ref()
            .is_some_and(|c| c.primary == *from && term > c.term)
    }

    fn on_request_vote(
        &mut self,
        silent: bool,
        from: &I,
        term: Term,
        renewal: Option<(Term, u64)>,
        announced_end: Option<Term>,
    ) -> Message<I> {
        let mine = term == self.promised && self.coordinator.as_ref() == Some(from);
        if term < self.promised || (term == self.promised && !mine) {
            return self.refuse(term);
        }
        let granted = match renewal {
            // The serving primary may raise its own term unless a newer configuration has been
            // accepted.
            Some(at) => self.at() <= at,
            None => {
                let announced = announced_end.is_some() && announced_end == Some(self.at().0);
                mine || silent || announced || self.asked_by_primary(from, term)
            }
        };
        if !granted {
            return self.refuse(term);
        }
        self.promised = term;
        self.coordinator = Some(from.clone());
        Message::Vote {
            term,
            copy: None,
            configuration: self.configuration.clone(),
        }
    }

    fn accept(&mut self, new: &Configuration<I>) -> bool {
        // A promise of the same term to another candidate is no obstacle. See
        // `Node::is_acceptable`.
        let acceptable = new.at() > self.at() && new.term >= self.promised;
        if acceptable {
            self.promised = new.term;
            self.coordinator = Some(new.primary.clone());
            self.configuration = Some(new.clone());
            // The new primary's first lease starts when it sent the proposal.
            self.beat = self.beat.max((new.term, 0));
        }
        acceptable
    }

    fn on_heartbeat(
        &mut self,
        from: &I,
        configuration: &Configuration<I>,
        seq: u64,
    ) -> Option<Message<I>> {
        let term = configuration.term;
        if configuration.primary != *from {
            return None;
        }
        let stands_against = term < self.promised && self.coordinator.as_ref() != Some(from);
        if !stands_against {
            if configuration.at() > self.at() && !self.accept(configuration) {
                return None;
            }
            self.beat = self.beat.max((term, seq));
        }
        Some(Message::Heard {
            seq,
            term,
            promised: self.promised,
            coordinator: self.coordinator.clone(),
        })
    }
}

/// Measures, on the local clock, how long the heartbeat in the witness object has been unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Watch {
    last: Option<((Term, u64), Millis)>,
}

impl Watch {
    /// Records the heartbeat that was just read from the witness.
    pub fn note_beat(&mut self, now: Millis, beat: (Term, u64)) {
        if self.last.is_none_or(|(last, _)| last != beat) {
            self.last = Some((beat, now));
        }
    }

    /// Returns whether the heartbeat had been unchanged for `detection_timeout` when the latest
    /// read began.
    #[must_use]
    pub fn silent(&self, asked: Millis, detection: Millis) -> bool {
        self.last
            .is_some_and(|(_, since)| asked >= since + detection)
    }
}
