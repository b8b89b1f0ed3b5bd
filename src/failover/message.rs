//! The inputs and outputs of the failover protocol, the state machine with which PostgreSQL
//! instances elect their primary: peer messages, local events, and effects for the caller to
//! execute.
//!
//! A *configuration* is the record that the voters agree on: the primary, the voters and the
//! synchronous standbys. A *term* is an election number, as in Raft, and a voter votes by
//! *promising* it to a candidate. An *era* is the WAL range that one term's primary wrote. To
//! *detach* is to stop the WAL receiver. The *witness* is a tie-breaking voter without data. The
//! `serde(rename)` values are wire names, which must stay compatible with earlier releases.
//!
//! Any message can be lost, duplicated or delayed, so handling a message is idempotent. Messages
//! contain no user data.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::history::EraHistory;
use super::persistent_state::PersistentState;
use super::types::{Configuration, Durability, Lsn, Millis, SyncQuorum, Term, VoterId};

/// A message between voters.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Message<I: VoterId> {
    /// Sent periodically by the primary to all of its peers, to renew its lease.
    Heartbeat {
        /// The latest configuration that a majority has accepted.
        configuration: Configuration<I>,
        /// The sequence number, which the acknowledgment echoes.
        seq: u64,
        /// The eras of the primary's WAL.
        history: EraHistory,
        /// A recent end position of the primary's WAL.
        position: Lsn,
    },
    /// The response to [`Message::Heartbeat`].
    #[serde(rename = "Heard")]
    HeartbeatAck {
        /// The sequence number of the heartbeat.
        seq: u64,
        /// The term of the heartbeat.
        term: Term,
        /// The highest term that the sender has promised.
        promised: Term,
        /// The candidate to which the sender promised that term.
        coordinator: Option<I>,
    },
    /// Checks whether the recipient would vote for the sender. Changes no persistent state.
    PreVote {
        /// The term in which the sender would run for election.
        term: Term,
    },
    /// The response to [`Message::PreVote`].
    #[serde(rename = "PreVoted")]
    PreVoteResponse {
        /// The requested term.
        term: Term,
        /// Whether the sender would grant its vote.
        granted: bool,
        /// The highest term that the sender has promised, so that the next attempt can use a higher
        /// one.
        promised: Term,
        /// The latest configuration that the sender has accepted.
        configuration: Option<Configuration<I>>,
    },
    /// Requests that the recipient promise `term` to the sender.
    RequestVote {
        term: Term,
        /// Set for a term renewal (rule 9 in `docs/dev/protocol.md`), in which the serving primary
        /// of this (term, version) raises its term to win back a voter that promised a higher one.
        /// Only the term changes.
        renewal: Option<(Term, u64)>,
        /// The term whose primary sent [`Message::SteppedDown`] directly to the candidate.
        #[serde(rename = "farewell")]
        stopped_term: Option<Term>,
        /// The term whose primary has so far sent only [`Message::Stopping`]. Older versions ignore
        /// this field and wait for the step-down notice.
        #[serde(default)]
        #[serde(rename = "ending")]
        stopping_term: Option<Term>,
    },
    /// Grants a vote. The sender has persisted its promise and receives no more WAL from an older
    /// primary.
    Vote {
        /// The promised term.
        term: Term,
        /// The sender's WAL, or `None` if its position is unknown or must be ignored.
        #[serde(rename = "copy")]
        wal: Option<WalState>,
        /// The latest configuration that the sender has accepted.
        configuration: Option<Configuration<I>>,
    },
    /// Rejects a [`Message::RequestVote`] or a [`Message::Accept`].
    #[serde(rename = "Refused")]
    Rejected {
        /// The requested term.
        term: Term,
        /// The highest term that the sender has promised.
        promised: Term,
    },
    /// Sent by a candidate to a lagging voter, which must stream from the candidate up to `end` and
    /// then respond.
    #[serde(rename = "Level")]
    CatchUp {
        term: Term,
        /// The candidate's eras, including the one that it is about to begin.
        history: EraHistory,
        /// The end of the candidate's WAL.
        end: Lsn,
    },
    /// The response to [`Message::CatchUp`].
    #[serde(rename = "Levelled")]
    CaughtUp {
        term: Term,
        /// The WAL position that the sender has reached.
        end: Lsn,
    },
    /// Proposes a configuration.
    Accept {
        configuration: Configuration<I>,
        /// The eras of the proposed primary's WAL, including the one that it is about to begin.
        history: EraHistory,
    },
    /// The response to [`Message::Accept`], sent after the configuration is on disk.
    Accepted { term: Term, version: u64 },
    /// Broadcast by a primary whose PostgreSQL has exited while leftover processes may still be
    /// running. Voters can already detach, but no candidate may be promoted until
    /// [`Message::SteppedDown`] arrives or the lease has expired.
    #[serde(rename = "Ending")]
    Stopping { term: Term },
    /// The step-down notice, broadcast by a primary that has fully stopped. Every commit that it
    /// acknowledged is on the synchronous standbys.
    #[serde(rename = "Farewell")]
    SteppedDown {
        term: Term,
        /// The switchover target.
        successor: Option<I>,
        /// The standbys that were last seen streaming from the primary when it began to stop, and
        /// that knew its era.
        #[serde(default = "BTreeSet::new")]
        followers: BTreeSet<I>,
    },
}

/// The contents of a voter's WAL, as reported in its vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WalState {
    /// The end of the last complete record, after all received WAL has been replayed. The receive
    /// position is not used, because it can be in the middle of a record that the next primary
    /// overwrites. This voter would then appear to be ahead of one that holds the replacement.
    pub end: Lsn,
    pub history: EraHistory,
}

/// The replication progress of a standby, as seen by the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StandbyProgress {
    pub flush_lsn: Lsn,
    /// How long the standby has been streaming without interruption.
    pub streaming_for: Millis,
}

/// The configuration that the store's Kubernetes resource calls for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct DesiredConfiguration<I: VoterId> {
    /// The desired voters, including the witness.
    pub voters: BTreeSet<I>,
    pub witness: Option<I>,
    /// The instances that are eligible for promotion.
    pub may_be_primary: BTreeSet<I>,
    /// The instances that the operator forbids to become primary, regardless of the accepted
    /// configuration.
    pub barred: BTreeSet<I>,
    pub durability: Durability,
}

/// An input to the state machine.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Event<I: VoterId> {
    /// Time has passed. Must be delivered every few milliseconds while an operation is in progress.
    Tick,
    /// A peer message has arrived.
    Message {
        /// The sender, authenticated by its certificate.
        from: I,
        message: Message<I>,
    },
    /// A peer is known to be down, because its address refuses connections.
    PeerDown(I),
    /// PostgreSQL has started as a standby without an upstream and has replayed all of its WAL.
    /// Delivered once per start, even if an earlier [`Effect::Follow`] named an upstream.
    StandbyStarted {
        /// The position at which replay ended.
        end: Lsn,
    },
    /// Reports the receive position of a streaming standby. Also delivered on connection and then
    /// at least once per second, because a rebuilt standby's WAL counts in elections only after
    /// this event shows that it has caught up.
    WalReceived {
        /// The upstream instance.
        from: I,
        /// The receive position.
        end: Lsn,
    },
    /// [`Effect::Detach`] has completed, so this instance can no longer confirm or acknowledge any
    /// commit.
    Detached {
        /// The end of the local WAL, if it is known when this event is delivered (which can be
        /// later than the detach).
        end: Option<Lsn>,
    },
    /// [`Effect::EnforceQuorum`] has completed.
    QuorumEnforced {
        /// The quorum that every walsender now enforces.
        quorum: SyncQuorum<I>,
        /// The end of the WAL after the quorum took effect.
        position: Lsn,
    },
    /// [`Effect::Promote`] has completed, and PostgreSQL accepts writes.
    Promoted {
        /// The new timeline.
        timeline: u32,
        /// The position at which the new timeline forked.
        start: Lsn,
    },
    /// Reports the primary's view of its standbys.
    ReplicationStatus {
        /// The end of the primary's WAL.
        position: Lsn,
        /// The standbys that are streaming.
        streaming: BTreeMap<I, StandbyProgress>,
    },
    /// [`Effect::Rebuild`] has completed.
    Rebuilt {
        /// The eras of the instance from which the data directory was rebuilt.
        history: EraHistory,
    },
    /// PostgreSQL exited unexpectedly, its volume was lost, or a rebuild failed. Must not be
    /// delivered once an [`Effect::Detach`] or [`Effect::Rebuild`] has stopped the same server. On
    /// a primary, leftover processes can still serve clients and acknowledge commits until the
    /// subsequent detach kills them.
    PostgresLost {
        /// Whether the data directory is gone.
        wiped: bool,
    },
    /// Streaming failed because the upstream cannot continue the local WAL, regardless of what the
    /// era histories indicate.
    StreamingRejected,
    /// The data directory must be replaced, for example because it was promoted without an election.
    DataUnusable,
    /// The desired configuration was updated. Only the primary reconfigures the voters in response.
    SpecChanged(DesiredConfiguration<I>),
    /// The response to [`Effect::ConfirmPermission`], if this instance may be the primary.
    PermissionConfirmed((Term, u64)),
    /// Requests a switchover to the given instance, or to the best candidate if `None`.
    Switchover(Option<I>),
    /// [`Effect::StopCleanly`] has completed.
    StoppedCleanly {
        /// The end of the WAL, all of which a synchronous standby has flushed.
        end: Option<Lsn>,
    },
    /// An administrator has fenced (`true`) or unfenced this instance. A fenced instance does not
    /// run for election.
    Fence(bool),
    /// An administrator has accepted data loss, which forces the promotion of this instance with
    /// the WAL that it has.
    AcceptDataLoss,
    /// Requests a major version upgrade of this primary.
    Upgrade,
    /// The given instance runs a newer major version than this one.
    PeerUpgraded(I),
    /// [`Effect::Upgrade`] has completed, or the data directory is no longer being relinked. The
    /// data may have either major version.
    UpgradeEnded,
}

/// An action for the instance manager to execute. Effects must be executed in order, so that state
/// is on disk before a message that depends on it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Effect<I: VoterId> {
    /// Writes the state to disk. Must complete before any later effect is executed.
    Persist(PersistentState<I>),
    /// Sends a message to a peer.
    Send(I, Message<I>),
    /// Ensures that this instance no longer confirms commits or serves clients as a primary. Stops
    /// the WAL receiver, or immediately stops PostgreSQL if it is a primary or is being promoted.
    /// Completes with [`Event::Detached`].
    Detach,
    /// Starts streaming from the given instance. Ignored if PostgreSQL is not running, in which
    /// case [`Event::StandbyStarted`] follows once it is.
    Follow(I),
    /// Rewinds or re-clones the data directory, replacing any rebuild in progress. Completes with
    /// [`Event::Rebuilt`]. A failure is reported as [`Event::PostgresLost`], with `wiped` set
    /// unless the old data directory is untouched.
    Rebuild {
        /// The source instance.
        from: I,
        /// The source's eras, to be returned in [`Event::Rebuilt`].
        history: EraHistory,
    },
    /// Reads from the API server, not from a cache, whether this instance may be the primary. Holds
    /// the (term, version) of the configuration that omits it, for [`Event::PermissionConfirmed`].
    ConfirmPermission((Term, u64)),
    /// Makes PostgreSQL enforce the synchronous quorum. Completes with [`Event::QuorumEnforced`].
    EnforceQuorum(SyncQuorum<I>),
    /// Promotes PostgreSQL under the enforced quorum. Completes with [`Event::Promoted`].
    Promote,
    /// Sets the end of the lease during which PostgreSQL may accept writes. It moves back when a
    /// second voter joins.
    ExtendLease {
        /// The expiry time, on the boot-time clock.
        until: Millis,
    },
    /// Shuts PostgreSQL down so that the [switchover target](super::Node::switchover_target), or
    /// every standby if there is no target, receives all WAL. Completes with
    /// [`Event::StoppedCleanly`].
    StopCleanly,
    /// Shuts PostgreSQL down so that every standby receives all WAL, tries to upgrade the data
    /// directory, and starts PostgreSQL as a primary again. Completes with [`Event::UpgradeEnded`].
    Upgrade,
    /// Reports a milestone for the log and the status.
    Report(FailoverMilestone<I>),
}

/// A step in the progress of a failover.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum FailoverMilestone<I: VoterId> {
    /// The primary is considered down.
    FailureDetected {
        primary: Option<I>,
        /// Whether there was direct evidence of the failure, as opposed to a timeout.
        direct: bool,
    },
    /// An administrator has accepted data loss, so this election needs no other vote.
    Forced { term: Term },
    /// Enough voters have detached that the old `primary` cannot acknowledge commits.
    Fenced { term: Term, primary: I },
    /// A majority has accepted this instance as the primary.
    Elected { term: Term },
    /// PostgreSQL accepts writes.
    Promoted { term: Term },
    /// This instance has stopped serving as the primary.
    SteppedDown { term: Term, reason: &'static str },
    /// An election or switchover failed or cannot proceed, for the given reason.
    Blocked(&'static str),
}
