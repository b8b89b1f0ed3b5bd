//! What a voter remembers when it is restarted.
//!
//! Owns the form on disk, which earlier versions wrote as well.

use serde::{Deserialize, Serialize};

use super::history::History;
use super::types::{Configuration, Id, Term};

/// What a voter keeps, and has on disk before it answers.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Durable<I: Id> {
    /// The highest term promised. Nothing of a lower one is granted or accepted any more.
    pub promised: Term,
    /// To whom.
    pub coordinator: Option<I>,
    /// The latest configuration accepted.
    pub configuration: Option<Configuration<I>>,
    /// Its copy is being replaced: it votes, but not as data, and is no candidate.
    pub rebuilding: bool,
    /// The eras of its copy, the newest of them.
    pub history: History,
}

impl<I: Id> Default for Durable<I> {
    fn default() -> Self {
        Self {
            promised: 0,
            coordinator: None,
            configuration: None,
            rebuilding: false,
            history: History::new(),
        }
    }
}

impl<I: Id> Durable<I> {
    /// The same for who is another voter from now on, since the disk is another one, perhaps made from a snapshot: it has promised nothing,
    /// and what it holds may lack what was acknowledged since.
    #[must_use]
    pub fn on_another_disk(self) -> Self {
        Self {
            promised: 0,
            coordinator: None,
            rebuilding: true,
            ..self
        }
    }

    /// (term, version) of the configuration, (0, 0) if there is none.
    #[must_use]
    pub fn at(&self) -> (Term, u64) {
        self.configuration
            .as_ref()
            .map_or((0, 0), Configuration::at)
    }
}
