//! Failover protocol: the state that an instance keeps on disk as a voter in elections of the
//! PostgreSQL primary. A *term* is an election number, as in Raft, and a voter votes by *promising*
//! it to a candidate.
//!
//! The serialized form must stay compatible with the files that earlier versions wrote.

use serde::{Deserialize, Serialize};

use super::history::{EraHistory, held_eras, newest_eras};
use super::message::WalState;
use super::types::{Configuration, Lsn, Term, VoterId};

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
    /// position.
    pub rebuilding: bool,
    #[serde(default)]
    pub rebuild_stage: RebuildStage,
    /// The newest eras of the local WAL. An era is the WAL range that one term's primary wrote.
    pub history: EraHistory,
    /// The WAL that this instance set out to obtain as a candidate, since it last accepted a
    /// configuration. If it is rebuilt on the way, this replaces the position that its vote lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_wal: Option<CompleteWal>,
}

/// What is known about the data directory of a voter that is rebuilding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum RebuildStage {
    /// It may be able to stream from a primary, but may also differ from its recorded eras.
    #[default]
    Unknown,
    /// It must be replaced, whatever its eras say.
    Unusable,
    /// It is the result of a rebuild, and only has to catch up.
    Rebuilt,
}

/// A WAL that an election has shown to hold every commit that was, or will ever be, acknowledged up
/// to `term`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CompleteWal {
    pub(super) term: Term,
    /// Has only the last era, which determines the earlier ones.
    wal: WalState,
}

impl CompleteWal {
    pub(super) fn new(term: Term, wal: &WalState) -> Self {
        let history = newest_eras(held_eras(&wal.history, wal.end).to_vec(), 1);
        Self {
            term,
            wal: WalState { history, ..*wal },
        }
    }

    pub(super) fn is_included_in(&self, other: &WalState) -> bool {
        self.wal.end <= other.end && self.wal.is_prefix_of(&other.history)
    }
}

impl<I: VoterId> Default for PersistentState<I> {
    fn default() -> Self {
        Self {
            promised: 0,
            coordinator: None,
            configuration: None,
            rebuilding: false,
            rebuild_stage: RebuildStage::Unknown,
            history: EraHistory::new(),
            complete_wal: None,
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
            complete_wal: None,
            ..self
        }
    }

    /// Returns whether a WAL that ends at `end` extends into an era that this voter only knows as
    /// planned. That happens if it streamed past its catch-up target because the upstream was
    /// promoted, or followed another instance, in the meantime.
    pub(super) fn has_unknown_wal(&self, end: Lsn) -> bool {
        let counted_term = self
            .complete_wal
            .as_ref()
            .map_or(0, |complete| complete.term);
        let known_term = self.term_version().0.max(counted_term);
        held_eras(&self.history, end)
            .last()
            .is_some_and(|era| era.term > known_term)
    }

    /// Returns the (term, version) of the accepted configuration, or (0, 0) if there is none.
    #[must_use]
    pub fn term_version(&self) -> (Term, u64) {
        self.configuration
            .as_ref()
            .map_or((0, 0), Configuration::term_version)
    }
}
