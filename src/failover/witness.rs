//! Failover protocol: the voting logic of the witness, a passive voter that breaks ties when an
//! even number of PostgreSQL instances elect their primary. It exists only as a stored object (a
//! ConfigMap or an object in a bucket). Like any voter, it votes by *promising* a *term* (an
//! election number, as in Raft) to a candidate.
//!
//! An instance acts on the witness's behalf. It reads the object, computes the response with
//! [`WitnessState::handle_message`], and writes the object back with compare-and-swap. The witness
//! holds no data, never starts an election, and has no clock. Each instance therefore uses its own
//! [`HeartbeatMonitor`] to measure how long the primary has not written a heartbeat to the object.

use serde::{Deserialize, Serialize};

use super::message::Message;
use super::types::{Configuration, Millis, Term, VoterId};

/// The voter state that is stored in the witness object.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WitnessState<I: VoterId> {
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
    #[serde(rename = "beat")]
    pub last_heartbeat: (Term, u64),
}

impl<I: VoterId> WitnessState<I> {
    /// Creates an empty state. A witness that was deleted or restored from a backup is a different
    /// voter with a new ID.
    #[must_use]
    pub fn new(me: I) -> Self {
        Self {
            me,
            promised: 0,
            coordinator: None,
            configuration: None,
            last_heartbeat: (0, 0),
        }
    }

    fn term_version(&self) -> (Term, u64) {
        self.configuration
            .as_ref()
            .map_or((0, 0), Configuration::term_version)
    }

    /// Returns the witness's response to `message`. If the state has changed, the response is valid
    /// only after the state has been written back.
    ///
    /// `primary_silent` means that the calling instance has seen no new heartbeat in the object for
    /// the detection timeout, or knows that the primary of the stored configuration is down.
    pub fn handle_message(
        &mut self,
        primary_silent: bool,
        from: &I,
        message: &Message<I>,
    ) -> Option<Message<I>> {
        match message {
            Message::Heartbeat {
                configuration, seq, ..
            } => self.on_heartbeat(from, configuration, *seq),
            Message::PreVote { term } => Some(Message::PreVoteResponse {
                term: *term,
                granted: *term > self.promised
                    && (primary_silent || self.is_primary_candidacy(from, *term)),
                promised: self.promised,
                configuration: self.configuration.clone(),
            }),
            Message::RequestVote {
                term,
                renewal,
                stopped_term,
                stopping_term,
            } => {
                let announced = stopped_term.or(*stopping_term);
                Some(self.on_request_vote(primary_silent, from, *term, *renewal, announced))
            }
            Message::Accept { configuration, .. } if configuration.primary == *from => {
                let (term, version) = configuration.term_version();
                if self.configuration.as_ref() == Some(configuration) || self.accept(configuration)
                {
                    Some(Message::Accepted { term, version })
                } else {
                    Some(self.reject(term))
                }
            }
            _ => None,
        }
    }

    fn reject(&self, term: Term) -> Message<I> {
        Message::Rejected {
            term,
            promised: self.promised,
        }
    }

    /// Returns whether the current primary is itself running for a later term, which implies that
    /// it has stopped serving.
    fn is_primary_candidacy(&self, from: &I, term: Term) -> bool {
        self.configuration
            .as_ref()
            .is_some_and(|c| c.primary == *from && term > c.term)
    }

    fn on_request_vote(
        &mut self,
        primary_silent: bool,
        from: &I,
        term: Term,
        renewal: Option<(Term, u64)>,
        step_down_term: Option<Term>,
    ) -> Message<I> {
        let already_promised = term == self.promised && self.coordinator.as_ref() == Some(from);
        if term < self.promised || (term == self.promised && !already_promised) {
            return self.reject(term);
        }
        let granted = match renewal {
            // The serving primary may raise its own term unless a newer configuration has been
            // accepted.
            Some(term_version) => self.term_version() <= term_version,
            None => {
                let announced =
                    step_down_term.is_some() && step_down_term == Some(self.term_version().0);
                already_promised
                    || primary_silent
                    || announced
                    || self.is_primary_candidacy(from, term)
            }
        };
        if !granted {
            return self.reject(term);
        }
        self.promised = term;
        self.coordinator = Some(from.clone());
        Message::Vote {
            term,
            wal: None,
            configuration: self.configuration.clone(),
        }
    }

    /// Stores `new` if it is newer and its term is at least the promised one. Returns whether it
    /// was stored.
    fn accept(&mut self, new: &Configuration<I>) -> bool {
        // A promise of the same term to another candidate is no obstacle. See
        // `Node::is_acceptable`.
        let acceptable = new.term_version() > self.term_version() && new.term >= self.promised;
        if acceptable {
            self.promised = new.term;
            self.coordinator = Some(new.primary.clone());
            self.configuration = Some(new.clone());
            // The new primary's first lease starts when it sent the proposal.
            self.last_heartbeat = self.last_heartbeat.max((new.term, 0));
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
        let superseded = term < self.promised && self.coordinator.as_ref() != Some(from);
        if !superseded {
            if configuration.term_version() > self.term_version() && !self.accept(configuration) {
                return None;
            }
            self.last_heartbeat = self.last_heartbeat.max((term, seq));
        }
        Some(Message::HeartbeatAck {
            seq,
            term,
            promised: self.promised,
            coordinator: self.coordinator.clone(),
        })
    }
}

/// Measures, on the local clock, how long the heartbeat in the witness object has been unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct HeartbeatMonitor {
    /// The (term, sequence number) of the last heartbeat read, and when it was first seen.
    last_change: Option<((Term, u64), Millis)>,
}

impl HeartbeatMonitor {
    /// Records the heartbeat that was just read from the witness.
    pub fn observe(&mut self, now: Millis, heartbeat: (Term, u64)) {
        if self.last_change.is_none_or(|(last, _)| last != heartbeat) {
            self.last_change = Some((heartbeat, now));
        }
    }

    /// Returns whether the heartbeat had been unchanged for `detection_timeout` when the latest
    /// read began.
    #[must_use]
    pub fn is_silent(&self, read_started_at: Millis, detection_timeout: Millis) -> bool {
        self.last_change
            .is_some_and(|(_, since)| read_started_at >= since + detection_timeout)
    }
}
