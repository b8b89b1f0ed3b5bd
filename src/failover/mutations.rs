//! Deliberate bugs in the failover protocol, which mutation tests enable one at a time to prove
//! that the test harnesses detect them.
//!
//! A *term* is an election number, which a voter *promises* to a candidate. *Members* are the
//! synchronous standbys, of which `acks` confirm a commit. An *era* is the WAL range of one term's
//! primary. To *detach* is to stop the WAL receiver. In a *renewal*, a primary raises its own term.
//!
//! Outside of tests, `Node::has_mutation` is always false, so the faulty branches are compiled out.

/// A deliberate bug. Each of the first nine results from a plausible misreading of the rules in
/// `docs/dev/protocol.md`. The environment variable `DOMICILE_MISTAKE` selects a mutation by its
/// variant name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[cfg_attr(not(test), expect(dead_code, reason = "only tests enable mutations"))]
pub(super) enum Mutation {
    /// A rebuilding voter reports a WAL position.
    RebuildingIsData,
    /// Lagging voters become members of the new quorum.
    LaggardsAreMembers,
    /// A restarted primary resumes its term without an election.
    ResumedTerm,
    /// The candidate takes its WAL from the voter with the highest timeline ID, even a non-member.
    NewestTimelineWins,
    /// A term renewal changes the quorum without enforcing the joint quorum first.
    RenewalWithoutJointQuorum,
    /// A voter accepts an older version after a newer one.
    OlderVersionAccepted,
    /// The candidate promotes after it has voted in a higher term.
    PromotedAfterHigherVote,
    /// The primary withdraws a reconfiguration that it has proposed.
    ChangeWithdrawn,
    /// With fewer members than `acks`, an election requires no member's vote.
    NoMemberVoteRequired,
    /// A voter votes before it detaches.
    VoteBeforeDetach,
    /// A voter that missed an election never accepts the new primary.
    MissedElectionIsIgnored,
    /// A voter does not persist its promise.
    PromiseForgotten,
    /// The primary enforces only the new quorum before the voters have accepted it.
    NewQuorumEnforcedEarly,
    /// The primary proposes a new quorum before its members have flushed.
    NotFlushed,
    /// The lease outlasts the detection timeout.
    LeaseTooLong,
    /// Exactly half of the voters count as a majority.
    HalfIsEnough,
    /// An instance is promoted in violation of the residency policy.
    PolicyIgnored,
    /// Standbys that have not recorded the current era become members.
    UninformedMembers,
    /// A voter treats every promise to the former primary as a renewal.
    EveryPromiseIsRenewal,
    /// A voter resumes following the primary before the renewal is accepted.
    FollowsBeforeRenewed,
    /// The candidate promotes before PostgreSQL enforces its quorum.
    PromotedBeforeQuorumEnforced,
    /// Instances that have not voted become members, even if they were not members before or too
    /// few voters have caught up.
    AbsentVotersAreMembers,
    /// The candidate promotes while the old primary still has leftover processes.
    PromotedBeforeOldPrimaryExits,
    /// The old primary runs for election immediately after a switchover.
    NoCandidacyHoldoff,
    /// The witness votes without a check that the primary's heartbeats have stopped.
    WitnessNotWatched,
    /// A voter keeps its identity after it loses its volume.
    IdentityKept,
    /// An instance drops the voters of a cluster from which it has not yet received a status.
    UnseenClusterRemoved,
    /// A voter keeps its identity on a volume that was restored from a snapshot.
    SnapshotKeepsIdentity,
    /// An instance reports its WAL position while an upgrade can still move it.
    PositionDuringUpgrade,
    /// A candidate whose WAL has diverged waits for a primary to rebuild from.
    NoRebuildWithoutPrimary,
    /// Only a primary can add an instance to `may_be_primary`.
    PermissionNeverReturns,
}
