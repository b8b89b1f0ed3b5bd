//! The failover agent's state about the witness, a stored object that votes to break ties when an
//! even number of PostgreSQL instances elect their primary. Tracks its current voter ID, whether
//! the PostgreSQL cluster needs one, and when to read it.
//!
//! All I/O is done by [`super::witness`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use tracing::info;

use super::voter_ids::is_in_bucket;
use super::witness::{WitnessClient, WitnessContext, WitnessEvent};
use crate::apiserver::store_view::WitnessStorage;
use domicile_failover::{Configuration, DesiredConfiguration, Message};

/// Interval at which the primary reads the witness while the object does not exist.
const READ_INTERVAL_WHEN_MISSING: Duration = Duration::from_secs(1);
/// Read interval while the object exists. It can be deleted at any time, and its replacement is a
/// different voter.
const READ_INTERVAL_WHEN_PRESENT: Duration = Duration::from_secs(15);
/// Errors that last less than this are not reported.
const ERROR_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// The agent's view of the witness.
pub(super) struct WitnessLink {
    client: WitnessClient,
    storage: Arc<dyn WitnessStorage>,
    /// The witness's voter ID. `None` before the first read, and `Some(None)` if the object does
    /// not exist.
    voter: Option<Option<String>>,
    read_at: Option<Instant>,
    error: Option<String>,
    /// When the current error began. Initially the time at which the agent started.
    error_since: Instant,
    /// Whether the store has an even number of voting instances.
    needed: bool,
    /// Whether the spec places the witness in a bucket.
    in_bucket: bool,
}

impl WitnessLink {
    pub(super) fn start(me: String, storage: Arc<dyn WitnessStorage>) -> Self {
        Self {
            client: WitnessClient::start(me, storage.clone()),
            storage,
            voter: None,
            read_at: None,
            error: None,
            error_since: Instant::now(),
            needed: false,
            in_bucket: false,
        }
    }

    pub(super) fn set_context(&self, context: WitnessContext) {
        self.client.set_context(context);
    }

    pub(super) fn send(&self, to: String, message: Message<String>) {
        self.client.send(to, message);
    }

    pub(super) async fn next_event(&mut self) -> WitnessEvent {
        self.client.next_event().await
    }

    /// Requests a read of the witness object in two cases:
    /// - This instance is the `serving` primary, a witness is needed, and the read interval has
    ///   passed.
    /// - This instance is a standby that suspects that its primary is down.
    pub(super) fn read_when_due(&mut self, serving: bool, suspects_primary: bool) {
        let interval = match self.voter {
            Some(Some(_)) => READ_INTERVAL_WHEN_PRESENT,
            _ => READ_INTERVAL_WHEN_MISSING,
        };
        let due = self.needed && serving && self.read_at.is_none_or(|at| at.elapsed() >= interval);
        if due {
            self.read_at = Some(Instant::now());
        }
        if due || suspects_primary {
            self.client.request_read();
        }
    }

    /// Records the result of a read, and returns whether the voter ID changed.
    pub(super) fn record_voter(&mut self, voter: Option<String>) -> bool {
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
    pub(super) fn set_error(&mut self, error: Option<String>) {
        if self.error.is_none() {
            self.error_since = Instant::now();
        }
        self.error = error;
    }

    /// Returns why a standby could not access the witness if a failover began now.
    pub(super) fn storage_error(&self) -> Option<String> {
        self.storage.known_error()
    }

    pub(super) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Returns why a required bucket witness cannot vote, so that the user learns of it before a
    /// cluster is lost.
    pub(super) fn bucket_error(&self) -> Option<&str> {
        if !self.needed || !self.in_bucket || self.error_since.elapsed() < ERROR_GRACE_PERIOD {
            return None;
        }
        let votes = self.voter.iter().flatten().any(|v| is_in_bucket(v));
        let unknown = (!votes).then_some("the bucket of the witness is not known yet");
        self.error().or(unknown)
    }

    /// Adds the witness to `desired` if the number of voters is even. Half of the voters are not a
    /// majority, and the extra vote lets one half continue without the other.
    ///
    /// `in_bucket` is whether the spec places the witness in a bucket or in a ConfigMap. A witness
    /// that is stored in the other place is left out.
    pub(super) fn add_to_configuration(
        &mut self,
        desired: &mut DesiredConfiguration<String>,
        current: Option<&Configuration<String>>,
        in_bucket: bool,
    ) {
        self.needed = desired.voters.len().is_multiple_of(2);
        self.in_bucket = in_bucket;
        let witness = match &self.voter {
            Some(voter) => voter.clone(),
            // The object has not been read yet, or the API server is unreachable, so keep the
            // current witness.
            None => current.and_then(|c| c.witness.clone()),
        };
        let witness = witness.filter(|w| self.needed && is_in_bucket(w) == in_bucket);
        if let Some(witness) = witness {
            desired.voters.insert(witness.clone());
            desired.witness = Some(witness);
        }
    }
}
