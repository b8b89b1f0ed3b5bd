//! Failover protocol: the state that an instance keeps on disk as a voter in elections of the
//! PostgreSQL primary. A *term* is an election number, as in Raft, and a voter votes by *promising*
//! it to a candidate.
//!
//! The serialized form must stay compatible with the files that earlier versions wrote.

use serde::{Deserialize, Serialize};

use super::history::EraHistory;
use super::types::{Configuration, Term, VoterId};

/// The state that a voter writes to disk before it responds.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PersistentState<I: VoterId> {
    /// The highest promised term. The voter rejects votes and configurations for lower terms.
    pub promised: Term,
    /// The candidate to which that term was promised.
    pub coordinator: Option<I>,
    /// The latest accepted configuration.
    pub configuration: Option<Configuration<I>>,
    /// Whether the data directory is being rewound or re-cloned. The voter then votes without a WAL
    /// position and does not run for election.
    pub rebuilding: bool,
    /// The newest eras of the local WAL. An era is the WAL range that one term's primary wrote.
    pub history: EraHistory,
}

impl<I: VoterId> Default for PersistentState<I> {
    fn default() -> Self {
        Self {
            promised: 0,
            coordinator: None,
            configuration: None,
            rebuilding: false,
            history: EraHistory::new(),
        }
    }
}

impl<I: VoterId> PersistentState<I> {
    /// Adapts the state for a different volume, such as one restored from a snapshot. The instance
    /// is then a new voter: it has promised nothing, and its WAL may lack acknowledged commits.
    #[must_use]
    pub fn for_new_volume(self) -> Self {
        Self {
            promised: 0,
            coordinator: None,
            rebuilding: true,
            ..self
        }
    }

    /// Returns the (term, version) of the accepted configuration, or (0, 0) if there is none.
    #[must_use]
    pub fn term_version(&self) -> (Term, u64) {
        self.configuration
            .as_ref()
            .map_or((0, 0), Configuration::term_version)
    }
}
