//! Failover protocol: the roles that an instance has in electing the PostgreSQL primary (voter,
//! candidate and primary), and the in-memory state of each.
//!
//! A *configuration* is the record that the voters agree on: the primary, the voters and the
//! synchronous standbys. A *term* is an election number, as in Raft, and a voter votes by
//! *promising* it to a candidate. An *era* is the WAL range that one term's primary wrote. The
//! *lease* is the time until which a primary may serve. The *witness* is a tie-breaking voter
//! without data. Rule numbers refer to `docs/dev/protocol.md`.
//!
//! The transitions are implemented in `candidate`, `election`, `primary`, `reconfiguration` and
//! `candidacy_holdoff`.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{StandbyProgress, WalState};
use super::types::{Configuration, Lsn, Millis, SyncQuorum, Term, VoterId};

/// The current role of an instance in the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Role<I: VoterId> {
    /// Responds to candidates and follows the primary.
    Voter,
    /// Checks whether it could win an election.
    PreVoting {
        /// The term in which it would run.
        term: Term,
        /// The voters that have granted the pre-vote.
        granted: BTreeSet<I>,
        started_at: Millis,
        /// When the requests were last sent.
        requested_at: Millis,
    },
    /// Runs for election.
    Electing(Box<Election<I>>),
    /// Serves as the primary.
    Primary(Box<PrimaryState<I>>),
}

/// A vote that a candidate has received.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReceivedVote<I: VoterId> {
    /// The voter's WAL, or `None` if its position is unknown or must be ignored.
    pub wal: Option<WalState>,
    /// The latest configuration that the voter has accepted.
    pub configuration: Option<Configuration<I>>,
}

/// The phases of an election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ElectionPhase<I: VoterId> {
    /// The candidate collects votes.
    Voting {
        /// When the candidate first had enough votes.
        quorum_reached_at: Option<Millis>,
    },
    /// The candidate streams the WAL that it lacks.
    FetchingWal {
        /// The voter with the most recent WAL.
        source: I,
        /// The end of the candidate's WAL before it began to stream.
        start: Lsn,
        /// The end of that voter's WAL.
        end: Lsn,
    },
    /// The candidate waits for lagging voters to catch up.
    AwaitingCatchUp {
        /// The voters that have caught up.
        caught_up: BTreeSet<I>,
        /// The voters that were behind and are able to catch up.
        lagging: BTreeSet<I>,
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
        sent_at: Millis,
    },
    /// PostgreSQL is being promoted. On a busy machine this outlasts a lease, so the candidate
    /// already renews the lease.
    Promoting {
        /// The state with which this instance will serve.
        primary: Box<PrimaryState<I>>,
    },
}

/// The state of an election in which this instance is the candidate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Election<I: VoterId> {
    pub term: Term,
    /// The votes received, including the candidate's own.
    pub votes: BTreeMap<I, ReceivedVote<I>>,
    pub phase: ElectionPhase<I>,
    pub phase_started_at: Millis,
    /// When requests were last sent to the voters that have not responded.
    pub requested_at: Millis,
    /// The term whose primary notified this instance directly that it has stopped or is stopping.
    pub step_down_term: Option<Term>,
    /// The voter that failed as the source of WAL in an earlier attempt.
    pub avoided_source: Option<I>,
    /// Whether this is a promotion that an administrator has forced despite data loss (rule 11).
    pub accept_data_loss: bool,
}

impl<I: VoterId> Election<I> {
    /// Returns the newest configuration in any vote.
    pub(super) fn base(&self) -> Option<&Configuration<I>> {
        let configurations = self
            .votes
            .values()
            .filter_map(|vote| vote.configuration.as_ref());
        configurations.max_by_key(|config| config.term_version())
    }

    /// Returns the voter from which the candidate is fetching WAL, and the WAL state in its vote.
    pub(super) fn wal_source(&self) -> Option<(&I, &WalState)> {
        let ElectionPhase::FetchingWal { source, .. } = &self.phase else {
            return None;
        };
        let wal = self.votes.get(source)?.wal.as_ref()?;
        Some((source, wal))
    }
}

/// The in-memory state of a serving primary.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PrimaryState<I: VoterId> {
    /// The latest configuration that a majority has accepted.
    pub committed: Configuration<I>,
    /// The reconfiguration in progress.
    pub reconfiguration: Option<Reconfiguration<I>>,
    /// For each voter, the send time of the latest message that it acknowledged.
    pub last_acked: BTreeMap<I, Millis>,
    /// The peers that have acknowledged a heartbeat of this era, and therefore have the era in
    /// their history.
    pub era_acked_by: BTreeSet<I>,
    /// The send times of recent heartbeats, by sequence number.
    pub sent_heartbeats: BTreeMap<u64, Millis>,
    /// Whether the witness has acknowledged a heartbeat with the committed configuration.
    pub witness_has_configuration: bool,
    /// The sequence number of the first heartbeat that carries the committed configuration.
    pub configuration_first_seq: u64,
    /// The sequence number of the next heartbeat.
    pub next_seq: u64,
    pub next_heartbeat_at: Millis,
    /// The last reported end of the WAL.
    pub position: Lsn,
    /// The last reported progress of the streaming standbys.
    pub streaming: BTreeMap<I, StandbyProgress>,
    /// The expiry time in the latest lease extension.
    pub lease_expiry: Millis,
    /// A higher term that a voter has promised to another candidate. Triggers a renewal.
    pub competing_term: Option<Term>,
    /// The term renewal in progress.
    pub renewal: Option<TermRenewal<I>>,
    /// Set during the clean shutdown of a switchover. The inner value is the target, if there is
    /// one.
    pub switchover: Option<Option<I>>,
    /// The quorum that PostgreSQL was last instructed to enforce.
    pub requested_quorum: SyncQuorum<I>,
}

/// The state of a term renewal, in which the primary raises its own term (rule 9).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct TermRenewal<I: VoterId> {
    /// The new term.
    pub term: Term,
    /// The voters that have promised the new term.
    pub votes: BTreeSet<I>,
    /// The proposed configuration, once a majority has promised the term.
    pub proposed: Option<Configuration<I>>,
    /// The voters that have accepted the proposal.
    pub accepted: BTreeSet<I>,
    pub started_at: Millis,
    /// When the requests were last sent.
    pub requested_at: Millis,
}

impl<I: VoterId> PrimaryState<I> {
    /// Returns the configuration that has been proposed but not yet committed.
    pub(super) fn proposed(&self) -> Option<&Configuration<I>> {
        let renewal = self.renewal.as_ref().and_then(|r| r.proposed.as_ref());
        renewal.or_else(|| {
            self.reconfiguration
                .as_ref()
                .filter(|c| matches!(c.stage, ReconfigurationStage::Accepting { .. }))
                .map(|c| &c.target)
        })
    }
}

/// A configuration change in progress (rule 5).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reconfiguration<I: VoterId> {
    pub target: Configuration<I>,
    pub stage: ReconfigurationStage<I>,
    /// When the reconfiguration began or entered the flushing stage.
    pub started_at: Millis,
}

/// The stages of a reconfiguration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReconfigurationStage<I: VoterId> {
    /// Waiting for PostgreSQL to enforce this joint quorum, which implies both the old and the new
    /// one.
    EnforcingJoint(SyncQuorum<I>),
    /// Waiting for the members of the new quorum to flush up to this position.
    Flushing(Lsn),
    /// Waiting for the voters to accept the proposal.
    Accepting {
        /// The voters that have accepted it.
        accepted: BTreeSet<I>,
        /// When the proposal was last sent to the other voters.
        requested_at: Millis,
    },
}

/// A period in which an instance does not run for election, as long as `peer` responds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CandidacyHoldoff<I: VoterId> {
    pub(super) peer: I,
    pub(super) reason: HoldoffReason,
    /// When the peer last sent a message.
    pub(super) last_contact: Millis,
    /// When the last liveness probe was sent.
    pub(super) last_probe: Millis,
    /// Whether this instance has reported that the hold-off is delaying its candidacy.
    pub(super) reported: bool,
}

/// What an instance expects of the peer that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum HoldoffReason {
    /// The peer is the switchover target, and wins the election by the deadline.
    Switchover { deadline: Millis },
    /// The peer is the source of this instance's rebuild.
    Rebuild,
}
