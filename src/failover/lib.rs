//! The failover protocol, with which the instances of a replicated PostgreSQL cluster elect their
//! primary.
//!
//! The protocol is a pure state machine: [`Node::step`] takes an [`Event`] and returns the
//! [`Effect`]s that the instance manager (the process that supervises PostgreSQL in each pod) must
//! execute. This crate performs no I/O, and takes the time and the random seed as arguments. It
//! does not assume that the voters share an API server.
//!
//! # Design
//! A commit is acknowledged once enough synchronous standbys have flushed it. In an election, each
//! standby first *detaches* (stops its WAL receiver) and only then reports its WAL position. Once
//! enough standbys have detached, the old primary cannot acknowledge any more commits, even if it
//! is still running, and every acknowledged commit is on at least one of those standbys. This
//! guarantee does not depend on the expiry of a lease.
//!
//! Voting is Paxos with a leader lease. A *term* is an election number (the Paxos ballot). Voters
//! promise it to a candidate, the term's *coordinator*. The value that they agree on is a
//! [`Configuration`]: the primary, the voters and the synchronous standbys. PostgreSQL's
//! synchronous replication quorum is a second quorum system, which must intersect the first.
//! Comments refer to the rules in `docs/dev/protocol.md` by number.
//!
//! An *era* (`Era`) is the WAL range that one term's primary wrote. Instances compare their lists
//! of eras to find out whether their WAL has diverged.
//!
//! # Modules
//! - `node`, `step`: the state of one instance, and event dispatch
//! - `candidate`, `election`, `election_backoff`, `wal_source`, `catch_up`, `promotion`: from
//!   failure detection to promotion
//! - `permission`: whether the residency policy permits a candidate
//! - `rebuild`: rewinds and clones
//! - `primary`, `renewal`, `reconfiguration`, `reconfiguration_plan`: the serving primary
//! - `step_down`, `candidacy_holdoff`: step-down and switchover
//! - `upgrade`: major version upgrades
//! - `follower`, `voter`, `witness`: standbys and the tie-breaking voter
//! - `message`: the events, the effects and the messages between voters
//! - `role`, `persistent_state`: the state in memory and on disk
//! - `liveness`: the conditions under which a store gets a primary
//! - `history`: eras and their comparison
//! - `types`, `timing`: the configuration, the quorum and the timeouts
//! - `mutations`: deliberate bugs for mutation tests
//!
//! # Invariants
//! - At most one configuration is proposed per (term, version). A term has one primary, its
//!   coordinator.
//! - A voter sends its vote only after its WAL receiver (or PostgreSQL, on a former primary) has
//!   stopped and the promise is on disk.
//! - Every acknowledged commit is on every later primary.
//! - An instance is promoted only if it is in `may_be_primary` of a configuration that a majority
//!   has accepted.
//! - The operator can *bar* an instance from becoming primary, with `mayBePrimary: false`. Once a
//!   majority knows of the bar, that instance is not promoted.
//! - An instance that is `rebuilding` (being rewound or re-cloned) counts toward a majority, but
//!   its WAL position is ignored.

mod candidacy_holdoff;
mod candidate;
mod catch_up;
mod election;
mod election_backoff;
mod follower;
mod history;
mod liveness;
mod message;
mod mutations;
mod node;
mod permission;
mod persistent_state;
mod primary;
mod promotion;
mod rebuild;
mod reconfiguration;
mod reconfiguration_plan;
mod renewal;
mod role;
mod step;
mod step_down;
mod timing;
mod types;
mod upgrade;
mod voter;
mod wal_source;
mod witness;

pub use history::{
    Era, EraHistory, MAX_ERAS, WalRelation, compare_wal, held_eras, last_common_era, newest_eras,
};
pub use liveness::ElectionObstacle;
pub use message::{
    DesiredConfiguration, Effect, Event, FailoverMilestone, Message, StandbyProgress, WalState,
};
pub use node::{DesiredMode, LocalState, Node};
pub use persistent_state::{CompleteWal, PersistentState, RebuildStage};
pub use role::{ElectionPhase, Role};
pub use timing::Timing;
pub use types::{Configuration, Durability, Lsn, Millis, SyncQuorum, Term, VoterId};
pub use witness::{HeartbeatMonitor, WitnessState};

#[cfg(test)]
mod tests;
