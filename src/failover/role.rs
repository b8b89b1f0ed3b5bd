//! The roles of an instance (voter, candidate and primary) and the in-memory state of each.
//!
//! The transitions are implemented in `candidate`, `election`, `primary` and `reconfiguration`.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Copy, Streaming};
use super::types::{Configuration, Id, Lsn, Millis, Rule, Term};

/// The current role of an instance in the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role<I: Id> {
    /// Responds to candidates and follows the primary.
    Voter,
    /// Checks whether it could win an election.
    PreVoting {
        /// The term in which it would run.
        term: Term,
        /// The voters that have granted the pre-vote.
        granted: BTreeSet<I>,
        since: Millis,
        /// When the requests were last sent.
        asked: Millis,
    },
    /// Runs for election.
    Electing(Box<Election<I>>),
    /// Serves as the primary.
    Primary(Box<Primary<I>>),
}

/// A vote that a candidate has received.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Ballot<I: Id> {
    /// The voter's WAL, or `None` if its position is unknown or must be ignored.
    pub copy: Option<Copy>,
    /// The latest configuration that the voter has accepted.
    pub configuration: Option<Configuration<I>>,
}

/// The phases of an election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Phase<I: Id> {
    /// The candidate collects votes.
    Voting {
        /// When the candidate first had enough votes.
        enough: Option<Millis>,
    },
    /// The candidate streams the WAL that it lacks.
    Catching {
        /// The voter with the most recent WAL.
        source: I,
        /// The end of that voter's WAL.
        end: Lsn,
    },
    /// The candidate waits for lagging voters to catch up.
    Levelling {
        /// The voters that have caught up.
        level: BTreeSet<I>,
        /// The voters that were behind and are able to catch up.
        behind: BTreeSet<I>,
    },
    /// The candidate waits for a majority to accept its proposal, and for PostgreSQL to enforce the
    /// new quorum.
    Accepting {
        /// The proposed configuration.
        configuration: Configuration<I>,
        /// The voters that have accepted it.
        accepted: BTreeSet<I>,
        /// Whether PostgreSQL enforces the proposed quorum.
        enforced: bool,
        /// When the proposal was first sent.
        sent: Millis,
    },
    /// PostgreSQL is being promoted. On a busy machine this outlasts a lease, so the candidate
    /// already renews the lease.
    Promoting {
        /// The state with which this instance will serve.
        primary: Box<Primary<I>>,
    },
}

/// The state of an election in which this instance is the candidate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Election<I: Id> {
    pub term: Term,
    /// The votes received, including the candidate's own.
    pub votes: BTreeMap<I, Ballot<I>>,
    pub phase: Phase<I>,
    pub since: Millis,
    /// When requests were last sent to the voters that have not responded.
    pub asked: Millis,
    /// The term whose primary notified this instance directly that it has stopped or is stopping.
    pub farewell: Option<Term>,
    /// Whether this is a forced promotion (rule 11).
    pub accept_loss: bool,
}

impl<I: Id> Election<I> {
    /// Returns the voter from which the candidate is fetching WAL, and the WAL state in its vote.
    pub(super) fn catching(&self) -> Option<(&I, &Copy)> {
        let Phase::Catching { source, .. } = &self.phase else {
            return None;
        };
        let copy = self.votes.get(source)?.copy.as_ref()?;
        Some((source, copy))
    }
}

/// The in-memory state of a serving primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Primary<I: Id> {
    /// The latest configuration that a majority has accepted.
    pub committed: Configuration<I>,
    /// The reconfiguration in progress.
    pub change: Option<Change<I>>,
    /// For each voter, the send time of the latest message that it acknowledged.
    pub answered: BTreeMap<I, Millis>,
    /// The peers that have acknowledged a heartbeat of this era, and therefore have the era in
    /// their history.
    pub informed: BTreeSet<I>,
    /// The send times of recent heartbeats, by sequence number.
    pub sent: BTreeMap<u64, Millis>,
    /// Whether the witness has acknowledged a heartbeat with the committed configuration, and the
    /// sequence number of the first heartbeat that carries it.
    pub witnessed: (bool, u64),
    /// The sequence number of the next heartbeat.
    pub seq: u64,
    pub due: Millis,
    /// The last reported end of the WAL.
    pub position: Lsn,
    /// The last reported progress of the streaming standbys.
    pub streaming: BTreeMap<I, Streaming>,
    /// The expiry time in the latest lease extension.
    pub until: Millis,
    /// A higher term that a voter has promised to another candidate. Triggers a renewal.
    pub challenged: Option<Term>,
    /// The term renewal in progress.
    pub renewal: Option<Renewal<I>>,
    /// Set during the clean shutdown of a switchover. The inner value is the target, if there is
    /// one.
    pub handing: Option<Option<I>>,
    /// The quorum that PostgreSQL was last instructed to enforce.
    pub rule: Rule<I>,
}

/// The state of a term renewal, in which the primary raises its own term (rule 9).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Renewal<I: Id> {
    /// The new term.
    pub term: Term,
    /// The voters that have promised the new term.
    pub votes: BTreeSet<I>,
    /// The proposed configuration, once a majority has promised the term.
    pub proposed: Option<Configuration<I>>,
    /// The voters that have accepted the proposal.
    pub accepted: BTreeSet<I>,
    pub since: Millis,
    /// When the requests were last sent.
    pub asked: Millis,
}

impl<I: Id> Primary<I> {
    /// Returns the configuration that has been proposed but not yet committed.
    pub(super) fn proposed(&self) -> Option<&Configuration<I>> {
        let renewal = self.renewal.as_ref().and_then(|r| r.proposed.as_ref());
        renewal.or_else(|| {
            self.change
                .as_ref()
                .filter(|c| matches!(c.stage, Stage::Accepting { .. }))
                .map(|c| &c.to)
        })
    }
}

/// A configuration change in progress (rule 5).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Change<I: Id> {
    pub to: Configuration<I>,
    pub stage: Stage<I>,
    /// When the reconfiguration began or entered the flushing stage.
    pub since: Millis,
}

/// The stages of a reconfiguration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Stage<I: Id> {
    /// Waiting for PostgreSQL to enforce this joint quorum, which implies both the old and the new
    /// one.
    Joint(Rule<I>),
    /// Waiting for the members of the new quorum to flush up to this position.
    Flushing(Lsn),
    /// Waiting for the voters to accept the proposal.
    Accepting {
        /// The voters that have accepted it.
        accepted: BTreeSet<I>,
        /// When the proposal was last sent to the other voters.
        asked: Millis,
    },
}
