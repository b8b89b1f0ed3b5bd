//! Tracks the witness's current voter ID, whether the store needs a witness, and when to read it.
//!
//! All I/O is done by [`super::witness`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;

use super::voter_names::is_in_bucket;
use super::witness::{Said, Witness, WitnessBrief};
use crate::apiserver::store_view::Shelf;
use domicile_failover::{Configuration, Message, WantedConfiguration};

/// Interval at which the primary reads the witness while the object does not exist.
const READ_MISSING: Duration = Duration::from_secs(1);
/// Read interval while the object exists. It can be deleted at any time, and its replacement is a
/// different voter.
const READ_PRESENT: Duration = Duration::from_secs(15);
/// Errors that last less than this are not reported.
const PASSING: Duration = Duration::from_secs(10);

/// The agent's view of the witness.
pub(super) struct WitnessLink {
    witness: Witness,
    shelf: Arc<dyn Shelf>,
    /// The witness's voter ID. `None` before the first read, and `Some(None)` if the object does
    /// not exist.
    voter: Option<Option<String>>,
    read_at: Option<Instant>,
    trouble: Option<String>,
    /// When the current error began. Initially the time at which the agent started.
    troubled: Instant,
    /// Whether the store has an even number of voting instances.
    needed: bool,
    /// Whether the spec places the witness in a bucket.
    in_bucket: bool,
}

impl WitnessLink {
    pub(super) fn start(me: String, shelf: Arc<dyn Shelf>) -> Self {
        Self {
            witness: Witness::start(me, shelf.clone()),
            shelf,
            voter: None,
            read_at: None,
            trouble: None,
            troubled: Instant::now(),
            needed: false,
            in_bucket: false,
        }
    }

    pub(super) fn brief(&self, brief: WitnessBrief) {
        self.witness.brief(brief);
    }

    pub(super) fn ask(&self, to: String, message: Message<String>) {
        self.witness.ask(to, message);
    }

    pub(super) async fn said(&mut self) -> Said {
        self.witness.said().await
    }

    /// Requests a read if this instance is a primary that needs a witness and the read interval has
    /// passed, or a standby that suspects its primary. A healthy standby never reads the witness.
    pub(super) fn read_when_due(&mut self, serving: bool, doubting: bool) {
        let every = match self.voter {
            Some(Some(_)) => READ_PRESENT,
            _ => READ_MISSING,
        };
        let due = self.needed && serving && self.read_at.is_none_or(|at| at.elapsed() >= every);
        if due {
            self.read_at = Some(Instant::now());
        }
        if due || doubting {
            self.witness.request_read();
        }
    }

    /// Records the result of a read, and returns whether the voter ID changed.
    pub(super) fn note_voter(&mut self, voter: Option<String>) -> bool {
        self.read_at = Some(Instant::now());
        if self.voter.as_ref() == Some(&voter) {
            return false;
        }
        info!(
            voter,
            "read a new voter ID from the witness (the tie-breaking voter in primary elections)"
        );
        self.voter = Some(voter);
        true
    }

    /// Records why the witness is unavailable. `None` means that it is available.
    pub(super) fn note_trouble(&mut self, trouble: Option<String>) {
        if self.trouble.is_none() {
            self.troubled = Instant::now();
        }
        self.trouble = trouble;
    }

    /// Returns why a standby could not access the witness if a failover began now.
    pub(super) fn standbys_trouble(&self) -> Option<String> {
        self.shelf.trouble()
    }

    pub(super) fn trouble(&self) -> Option<&str> {
        self.trouble.as_deref()
    }

    /// Returns why a required bucket witness cannot vote, so that the user learns of it before a
    /// cluster is lost.
    pub(super) fn bucket_trouble(&self) -> Option<&str> {
        if !self.needed || !self.in_bucket || self.troubled.elapsed() < PASSING {
            return None;
        }
        let votes = self.voter.iter().flatten().any(|v| is_in_bucket(v));
        let unknown = (!votes).then_some("the bucket of the witness is not known yet");
        self.trouble().or(unknown)
    }

    /// Adds the witness to `desired` if the number of voters is even. Half of the voters are not a
    /// majority, and the extra vote lets one half continue without the other. The witness is added
    /// only if its location matches `in_bucket`.
    pub(super) fn join(
        &mut self,
        wanted: &mut WantedConfiguration<String>,
        present: Option<&Configuration<String>>,
        in_bucket: bool,
    ) {
        self.needed = wanted.voters.len().is_multiple_of(2);
        self.in_bucket = in_bucket;
        let witness = match &self.voter {
            Some(voter) => voter.clone(),
            // The object has not been read yet, or the API server is unreachable, so keep the
            // current witness.
            None => present.and_then(|c| c.witness.clone()),
        };
        let witness = witness.filter(|w| self.needed && is_in_bucket(w) == in_bucket);
        if let Some(witness) = witness {
            wanted.voters.insert(witness.clone());
            wanted.witness = Some(witness);
        }
    }
}
