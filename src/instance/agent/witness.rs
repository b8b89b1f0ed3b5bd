//! Client for the witness: a passive voter whose state is an object in the API server or in a
//! bucket.
//!
//! The instance that needs the witness's vote computes it on the witness's behalf. A background
//! task runs one round at a time: it reads the object, lets the protocol compute the responses,
//! writes the object back with compare-and-swap, and only then delivers the responses. The task
//! also measures how long the primary has not written a heartbeat to the object.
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

use super::voter_names;
use crate::apiserver::store_view::Shelf;
use domicile_api::names::WITNESS_KEY;
use domicile_failover::{Message, Millis, Register, Term, Watch};
use domicile_shared::clock::boottime_ms;

/// Timeout for one read or write of the witness object.
const CALL: Duration = Duration::from_secs(1);
/// Maximum number of attempts per round when writes conflict.
const TRIES: u32 = 4;
/// Delay after a failed round, to avoid adding load to a struggling API server.
const AFTER_FAILURE: Duration = Duration::from_millis(50);

/// An event from the witness task.
#[derive(Clone, Debug, PartialEq)]
pub enum Said {
    /// The object was read. Holds its voter ID, or `None` if it does not exist.
    Seen(Option<String>),
    /// A response from the witness. Any state change that it implies has been persisted.
    Answer {
        /// The witness's voter ID.
        from: String,
        message: Message<String>,
    },
    /// Why the witness is unavailable, or `None` once it is available again.
    Trouble(Option<String>),
}

/// The local knowledge that is needed to compute the witness's responses.
#[derive(Clone, Copy, Debug, Default)]
pub struct WitnessBrief {
    /// Time without a heartbeat after which the primary is considered dead.
    pub detection: Millis,
    /// The term whose primary is known to be down.
    pub dead: Option<Term>,
}

/// Work for the next round. Per recipient, only the newest heartbeat and the newest other message
/// are kept: the protocol resends a message as long as it matters, and a newer one supersedes it.
#[derive(Default)]
struct Pending {
    /// Keyed by recipient and by whether the message is a heartbeat.
    messages: BTreeMap<(String, bool), Message<String>>,
    read: bool,
}

impl Pending {
    fn is_empty(&self) -> bool {
        self.messages.is_empty() && !self.read
    }

    /// Returns whether no pending message can change the witness's state. Such rounds are
    /// rate-limited, because the response would be the same.
    fn patient(&self) -> bool {
        self.messages
            .values()
            .all(|m| matches!(m, Message::PreVote { .. }))
    }
}

#[derive(Default)]
struct Shared {
    state: Mutex<(Pending, WitnessBrief)>,
    wake: Notify,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, (Pending, WitnessBrief)> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Handle to the witness task. Dropping it aborts the task.
pub struct Witness {
    shared: Arc<Shared>,
    said: mpsc::UnboundedReceiver<Said>,
    task: JoinHandle<()>,
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Witness {
    /// Spawns the witness task. `me` is this instance's voter ID.
    #[must_use]
    pub fn start(me: String, shelf: Arc<dyn Shelf>) -> Self {
        let shared = Arc::<Shared>::default();
        let (say, said) = mpsc::unbounded_channel();
        let rounds = Rounds {
            me,
            shelf,
            shared: shared.clone(),
            say,
            watch: Watch::default(),
            seen: None,
            reached: None,
            trouble: None,
        };
        Self {
            shared,
            said,
            task: tokio::spawn(rounds.run()),
        }
    }

    /// Queues a message for the witness. A response, if any, arrives as [`WitnessEvent::Response`].
    pub fn ask(&self, to: String, message: Message<String>) {
        let beat = match message {
            Message::Heartbeat { .. } => true,
            Message::PreVote { .. } | Message::RequestVote { .. } | Message::Accept { .. } => false,
            // The witness is passive, and has no use for other messages.
            _ => return,
        };
        self.shared.lock().0.messages.insert((to, beat), message);
        self.shared.wake.notify_one();
    }

    /// Requests a read of the object, which produces [`WitnessEvent::Observed`] and starts
    /// measuring the primary's silence.
    pub fn request_read(&self) {
        self.shared.lock().0.read = true;
        self.shared.wake.notify_one();
    }

    pub fn brief(&self, facts: WitnessBrief) {
        self.shared.lock().1 = facts;
    }

    pub async fn said(&mut self) -> Said {
        match self.said.recv().await {
            Some(said) => said,
            None => std::future::pending().await,
        }
    }
}

struct Rounds {
    me: String,
    shelf: Arc<dyn Shelf>,
    shared: Arc<Shared>,
    say: mpsc::UnboundedSender<Said>,
    watch: Watch,
    seen: Option<Option<String>>,
    /// The witness's voter ID and progress after the last round, used to detect a rollback.
    reached: Option<(String, Progress)>,
    trouble: Option<String>,
}

/// The highest promised term, and the (term, version) of the latest accepted configuration. Neither
/// ever decreases.
type Progress = (Term, (Term, u64));

fn progress(register: &Register<String>) -> Progress {
    let accepted = register.configuration.as_ref();
    (register.promised, accepted.map_or((0, 0), |c| c.at()))
}

impl Rounds {
    async fn run(mut self) {
        let mut last: Option<Instant> = None;
        loop {
            self.due(last).await;
            let pending = std::mem::take(&mut self.shared.lock().0);
            let done = self.round(&pending).await;
            last = Some(Instant::now());
            match done {
                Ok(()) => self.troubled(None),
                Err(e) => {
                    debug!(
                        error = format!("{e:#}"),
                        "the witness is unavailable: this instance failed to access the tie-breaking voter for primary elections"
                    );
                    self.troubled(Some(format!("{e:#}").chars().take(200).collect()));
                    tokio::time::sleep(AFTER_FAILURE).await;
                }
            }
        }
    }

    /// Waits until work is pending and the rate limit allows a round.
    async fn due(&self, last: Option<Instant>) {
        loop {
            let woken = self.shared.wake.notified();
            let pause = {
                let state = self.shared.lock();
                let (pending, facts) = &*state;
                let configured = Duration::from_millis(facts.detection / 24);
                (!pending.is_empty()).then(|| {
                    // If the primary is known to be dead, no second read is needed, so skip the
                    // rate limit.
                    let only_reads = pending.messages.is_empty();
                    let patient = only_reads || (pending.patient() && facts.dead.is_none());
                    last.filter(|_| patient)
                        .map_or_else(Instant::now, |at| at + configured)
                })
            };
            match pause {
                Some(at) if at <= Instant::now() => return,
                Some(at) => tokio::select! {
                    () = woken => {}
                    () = sleep_until(at) => {}
                },
                None => woken.await,
            }
        }
    }

    fn troubled(&mut self, trouble: Option<String>) {
        if self.trouble != trouble {
            self.trouble.clone_from(&trouble);
            let _ = self.say.send(Said::Trouble(trouble));
        }
    }

    fn saw(&mut self, voter: Option<String>) {
        if self.seen.as_ref() != Some(&voter) {
            // A different object is a different voter, so earlier observations no longer apply.
            self.watch = Watch::default();
        }
        self.seen = Some(voter.clone());
        let _ = self.say.send(Said::Seen(voter));
    }

    /// Reads the object, computes the responses, and writes the object back. Starts over after a
    /// write conflict.
    async fn round(&mut self, pending: &Pending) -> anyhow::Result<()> {
        for _ in 0..TRIES {
            let asked = boottime_ms();
            let found = within("read", self.shelf.place(), self.shelf.read()).await?;
            let Some(mut object) = found else {
                self.saw(None);
                bail!("the witness object does not exist");
            };
            let uid = object
                .metadata
                .uid
                .clone()
                .context("the witness object has no UID")?;
            let voter = voter_names::witness(&uid);
            self.saw(Some(voter.clone()));
            let text = object.data.as_ref().and_then(|d| d.get(WITNESS_KEY));
            let old = register(&voter, text.map(String::as_str))?;
            let reached = self.reached.as_ref().filter(|(who, _)| *who == voter);
            if reached.is_some_and(|(_, reached)| progress(&old) < *reached) {
                bail!(
                    "the witness object was rolled back, possibly by a restore, and has lost votes; delete the object so that a new \
                     witness replaces it"
                );
            }
            self.watch.note_beat(boottime_ms(), old.beat);
            let facts = self.shared.lock().1;
            let term = old.configuration.as_ref().map_or(0, |c| c.term);
            let silent = self.watch.silent(asked, facts.detection) || facts.dead == Some(term);
            let mut new = old.clone();
            let answers: Vec<Message<String>> = pending
                .messages
                .iter()
                .filter(|((to, _), _)| *to == voter)
                .filter_map(|(_, message)| new.answer(silent, &self.me, message))
                .collect();
            if new != old {
                let text = serde_json::to_string(&new)?;
                object
                    .data
                    .get_or_insert_default()
                    .insert(WITNESS_KEY.to_owned(), text);
                if !within("write", self.shelf.place(), self.shelf.replace(object)).await? {
                    continue;
                }
            }
            self.reached = Some((voter.clone(), progress(&new)));
            for message in answers {
                let from = voter.clone();
                let _ = self.say.send(Said::Answer { from, message });
            }
            return Ok(());
        }
        bail!("failed to update the witness object after {TRIES} conflicting writes")
    }
}

async fn within<T>(
    what: &'static str,
    place: &'static str,
    call: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    timeout(CALL, call)
        .await
        .with_context(|| {
            format!(
                "failed to {what} the witness object: timed out after {CALL:?} waiting for {place}"
            )
        })?
        .with_context(|| format!("failed to {what} the witness object in {place}"))
}

/// Parses the witness's state. An empty object, or one that was restored with another object's
/// state, is a voter that has promised nothing yet.
fn register(voter: &str, text: Option<&str>) -> anyhow::Result<Register<String>> {
    let new = || Register::new(voter.to_owned());
    let Some(text) = text.filter(|t| !t.is_empty()) else {
        return Ok(new());
    };
    let register: Register<String> = serde_json::from_str(text).context(
        "failed to parse the votes in the witness object; delete the ConfigMap so that a new witness replaces it",
    )?;
    Ok(if register.me == voter {
        register
    } else {
        new()
    })
}

#[cfg(test)]
mod tests;
