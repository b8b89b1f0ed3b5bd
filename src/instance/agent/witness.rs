//! The failover agent's client for the witness: a passive voter that breaks ties in elections of
//! the PostgreSQL primary. Its state is a ConfigMap or an object in a bucket (the *witness
//! object*).
//!
//! The instance that needs the witness's vote computes it on the witness's behalf. A background
//! task runs one round at a time: it reads the object, lets the failover protocol compute the
//! responses, writes the object back with compare-and-swap, and only then delivers the responses.
//! The task also measures how long the primary has not written a heartbeat to the object.
//!
//! Every call has a timeout, after which the witness counts as a voter that did not respond. A
//! message for an object with another UID gets no response. Unparsable content is an error, and is
//! never treated as an empty state.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, bail};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use super::voter_ids;
use crate::apiserver::store_view::WitnessStorage;
use domicile_api::names::WITNESS_KEY;
use domicile_failover::{HeartbeatMonitor, Message, Millis, Term, WitnessState};
use domicile_shared::clock::boottime_ms;

/// Timeout for one read or write of the witness object.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of attempts per round when writes conflict.
const MAX_WRITE_ATTEMPTS: u32 = 4;
/// Delay after a failed round, to avoid adding load to a struggling API server.
const FAILURE_BACKOFF: Duration = Duration::from_millis(50);

/// An event from the witness task.
#[derive(Clone, Debug, PartialEq)]
pub enum WitnessEvent {
    /// The object was read. Holds its voter ID, or `None` if it does not exist.
    Observed(Option<String>),
    /// A response from the witness. Any state change that it implies has been persisted.
    Response {
        /// The witness's voter ID.
        from: String,
        message: Message<String>,
    },
    /// Why the witness is unavailable, or `None` once it is available again.
    Error(Option<String>),
}

/// The local knowledge that is needed to compute the witness's responses.
#[derive(Clone, Copy, Debug, Default)]
pub struct WitnessContext {
    /// Time without a heartbeat after which the primary is considered dead.
    pub detection: Millis,
    /// The term (election number) whose primary is known to be down.
    pub dead_term: Option<Term>,
}

/// Work for the next round. Per recipient, only the newest heartbeat and the newest other message
/// are kept: the protocol resends a message as long as it matters, and a newer one supersedes it.
#[derive(Default)]
struct PendingRequests {
    /// Keyed by recipient and by whether the message is a heartbeat.
    messages: BTreeMap<(String, bool), Message<String>>,
    read_requested: bool,
}

impl PendingRequests {
    fn is_empty(&self) -> bool {
        self.messages.is_empty() && !self.read_requested
    }

    /// Returns whether no pending message can change the witness's state. Such rounds are
    /// rate-limited, because the response would be the same.
    fn is_read_only(&self) -> bool {
        self.messages
            .values()
            .all(|m| matches!(m, Message::PreVote { .. }))
    }
}

#[derive(Default)]
struct SharedState {
    state: Mutex<(PendingRequests, WitnessContext)>,
    wake: Notify,
}

impl SharedState {
    fn lock(&self) -> MutexGuard<'_, (PendingRequests, WitnessContext)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Handle to the witness task. Dropping it aborts the task.
pub struct WitnessClient {
    shared: Arc<SharedState>,
    events: mpsc::UnboundedReceiver<WitnessEvent>,
    task: JoinHandle<()>,
}

impl Drop for WitnessClient {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl WitnessClient {
    /// Spawns the witness task. `me` is this instance's voter ID.
    #[must_use]
    pub fn start(me: String, storage: Arc<dyn WitnessStorage>) -> Self {
        let shared = Arc::<SharedState>::default();
        let (events_tx, events) = mpsc::unbounded_channel();
        let worker = WitnessWorker {
            me,
            storage,
            shared: shared.clone(),
            events: events_tx,
            watch: HeartbeatMonitor::default(),
            observed_voter: None,
            last_progress: None,
            last_error: None,
        };
        Self {
            shared,
            events,
            task: tokio::spawn(worker.run()),
        }
    }

    /// Queues a message for the witness. A response, if any, arrives as [`WitnessEvent::Response`].
    pub fn send(&self, to: String, message: Message<String>) {
        let is_heartbeat = match message {
            Message::Heartbeat { .. } => true,
            Message::PreVote { .. } | Message::RequestVote { .. } | Message::Accept { .. } => false,
            // The witness is passive, and has no use for other messages.
            _ => return,
        };
        self.shared
            .lock()
            .0
            .messages
            .insert((to, is_heartbeat), message);
        self.shared.wake.notify_one();
    }

    /// Requests a read of the object, which produces [`WitnessEvent::Observed`] and starts
    /// measuring the primary's silence.
    pub fn request_read(&self) {
        self.shared.lock().0.read_requested = true;
        self.shared.wake.notify_one();
    }

    pub fn set_context(&self, context: WitnessContext) {
        self.shared.lock().1 = context;
    }

    pub async fn next_event(&mut self) -> WitnessEvent {
        match self.events.recv().await {
            Some(event) => event,
            None => std::future::pending().await,
        }
    }
}

struct WitnessWorker {
    me: String,
    storage: Arc<dyn WitnessStorage>,
    shared: Arc<SharedState>,
    events: mpsc::UnboundedSender<WitnessEvent>,
    watch: HeartbeatMonitor,
    /// The witness's voter ID. `None` before the first read, and `Some(None)` if the object does
    /// not exist.
    observed_voter: Option<Option<String>>,
    /// The witness's voter ID and progress after the last round, used to detect a rollback.
    last_progress: Option<(String, Progress)>,
    last_error: Option<String>,
}

/// The highest promised term, and the (term, version) of the latest accepted configuration. Neither
/// ever decreases.
type Progress = (Term, (Term, u64));

fn progress(state: &WitnessState<String>) -> Progress {
    let accepted = state.configuration.as_ref();
    (
        state.promised,
        accepted.map_or((0, 0), |c| c.term_version()),
    )
}

impl WitnessWorker {
    async fn run(mut self) {
        let mut last_round: Option<Instant> = None;
        loop {
            self.wait_until_due(last_round).await;
            let pending = std::mem::take(&mut self.shared.lock().0);
            let result = self.run_round(&pending).await;
            last_round = Some(Instant::now());
            match result {
                Ok(()) => self.report_error(None),
                Err(e) => {
                    debug!(
                        error = format!("{e:#}"),
                        "the witness is unavailable: this instance failed to access the tie-breaking voter for primary elections"
                    );
                    self.report_error(Some(format!("{e:#}").chars().take(200).collect()));
                    tokio::time::sleep(FAILURE_BACKOFF).await;
                }
            }
        }
    }

    /// Waits until work is pending and the rate limit allows a round.
    async fn wait_until_due(&self, last_round: Option<Instant>) {
        loop {
            let notified = self.shared.wake.notified();
            let due_at = {
                let state = self.shared.lock();
                let (pending, context) = &*state;
                let min_interval = Duration::from_millis(context.detection / 24);
                (!pending.is_empty()).then(|| {
                    // If the primary is known to be dead, no second read is needed, so skip the
                    // rate limit.
                    let only_reads = pending.messages.is_empty();
                    let rate_limited =
                        only_reads || (pending.is_read_only() && context.dead_term.is_none());
                    last_round
                        .filter(|_| rate_limited)
                        .map_or_else(Instant::now, |at| at + min_interval)
                })
            };
            match due_at {
                Some(at) if at <= Instant::now() => return,
                Some(at) => tokio::select! {
                    () = notified => {}
                    () = sleep_until(at) => {}
                },
                None => notified.await,
            }
        }
    }

    fn report_error(&mut self, error: Option<String>) {
        if self.last_error != error {
            self.last_error.clone_from(&error);
            let _ = self.events.send(WitnessEvent::Error(error));
        }
    }

    fn report_voter(&mut self, voter: Option<String>) {
        if self.observed_voter.as_ref() != Some(&voter) {
            // A different object is a different voter, so earlier observations no longer apply.
            self.watch = HeartbeatMonitor::default();
        }
        self.observed_voter = Some(voter.clone());
        let _ = self.events.send(WitnessEvent::Observed(voter));
    }

    /// Reads the object, computes the responses, and writes the object back. Starts over after a
    /// write conflict.
    async fn run_round(&mut self, pending: &PendingRequests) -> anyhow::Result<()> {
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let read_started_at = boottime_ms();
            let found = with_timeout("read", self.storage.location(), self.storage.read()).await?;
            let Some(mut object) = found else {
                self.report_voter(None);
                bail!("the witness object does not exist");
            };
            let uid = object
                .metadata
                .uid
                .clone()
                .context("the witness object has no UID")?;
            let voter = voter_ids::witness_voter_id(&uid);
            self.report_voter(Some(voter.clone()));
            let text = object.data.as_ref().and_then(|d| d.get(WITNESS_KEY));
            let old = parse_witness_state(&voter, text.map(String::as_str))?;
            let last_progress = self
                .last_progress
                .as_ref()
                .filter(|(voter_id, _)| *voter_id == voter);
            if last_progress.is_some_and(|(_, last_progress)| progress(&old) < *last_progress) {
                bail!(
                    "the witness object was rolled back, possibly by a restore, and has lost votes; delete the object so that a new \
                     witness replaces it"
                );
            }
            self.watch.observe(boottime_ms(), old.last_heartbeat);
            let context = self.shared.lock().1;
            let term = old.configuration.as_ref().map_or(0, |c| c.term);
            let silent = self.watch.is_silent(read_started_at, context.detection)
                || context.dead_term == Some(term);
            let mut new = old.clone();
            let responses: Vec<Message<String>> = pending
                .messages
                .iter()
                .filter(|((to, _), _)| *to == voter)
                .filter_map(|(_, message)| new.handle_message(silent, &self.me, message))
                .collect();
            if new != old {
                let text = serde_json::to_string(&new)?;
                object
                    .data
                    .get_or_insert_default()
                    .insert(WITNESS_KEY.to_owned(), text);
                if !with_timeout(
                    "write",
                    self.storage.location(),
                    self.storage.replace(object),
                )
                .await?
                {
                    continue;
                }
            }
            self.last_progress = Some((voter.clone(), progress(&new)));
            for message in responses {
                let from = voter.clone();
                let _ = self.events.send(WitnessEvent::Response { from, message });
            }
            return Ok(());
        }
        bail!("failed to update the witness object after {MAX_WRITE_ATTEMPTS} conflicting writes")
    }
}

async fn with_timeout<T>(
    verb: &'static str,
    location: &'static str,
    call: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    timeout(REQUEST_TIMEOUT, call)
        .await
        .with_context(|| {
            format!(
                "failed to {verb} the witness object: timed out after {REQUEST_TIMEOUT:?} waiting for {location}"
            )
        })?
        .with_context(|| format!("failed to {verb} the witness object in {location}"))
}

/// Parses the witness's state. An empty object, or one that was restored with another object's
/// state, is a voter that has not voted yet.
fn parse_witness_state(voter: &str, text: Option<&str>) -> anyhow::Result<WitnessState<String>> {
    let new = || WitnessState::new(voter.to_owned());
    let Some(text) = text.filter(|t| !t.is_empty()) else {
        return Ok(new());
    };
    let state: WitnessState<String> = serde_json::from_str(text).context(
        "failed to parse the votes in the witness object; delete the ConfigMap so that a new witness replaces it",
    )?;
    Ok(if state.me == voter { state } else { new() })
}

#[cfg(test)]
mod tests;
