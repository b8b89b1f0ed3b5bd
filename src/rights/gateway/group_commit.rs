//! Batches concurrent submissions into shared ledger transactions (group commit).
//!
//! Each commit waits for synchronous replication, so one transaction per submission would limit
//! throughput. Submissions that arrive during a transaction form the next batch. That batch starts
//! when the previous one ends or exceeds [`OVERLAP_AFTER`], so transactions are few and large, and
//! a stuck one delays others only briefly. Always running four transactions at once reached only
//! 75% of this throughput with 32 sequential clients.
//!
//! A submission is acknowledged only after its commit returns. The queue is bounded. Retries keep
//! the request ID, so a commit whose response was lost is detected instead of duplicated.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rand::Rng as _;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{error, info};

use super::metrics::Metrics;
use crate::log_fields::Requests;
use domicile_ledger::{SubmitResult, LedgerError, EncryptedSubmission};

/// Maximum number of queued submissions that share one transaction.
pub const BATCH: usize = 256;
pub const IN_FLIGHT: usize = 4;
/// The next batch starts concurrently once a transaction has run this long, which is about the
/// latency of a commit within a region. Cross-region commits take longer, so several of them
/// overlap.
pub const TURN: Duration = Duration::from_millis(20);
/// Initial retry backoff. The backoff stays short, because a failover takes about a second.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The part of the ledger that group commit needs.
pub trait FilingLedger: Send + Sync {
    /// Stores all submissions in one transaction, and returns one result for each.
    fn file<'a>(
        &'a self,
        sealed: &'a [EncryptedSubmission],
    ) -> BoxFuture<'a, Result<Vec<SubmitResult>, LedgerError>>;
}

/// The reason why a submission was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilingTrouble {
    /// The queue is full. The submission was not stored.
    Busy,
    /// The ledger did not respond before the deadline. The submission may have been stored.
    Away,
    /// The ledger is out of the described resource. The last attempt stored nothing.
    Full(&'static str),
    /// The ledger rejected the transaction. The last attempt stored nothing.
    Refused,
}

struct Item {
    sealed: EncryptedSubmission,
    until: Instant,
    answer: oneshot::Sender<Result<SubmitResult, FilingTrouble>>,
}

/// A handle for submitting requests to the batching tasks.
#[derive(Clone)]
pub struct GroupCommit {
    queue: mpsc::Sender<Item>,
    ledger: Arc<dyn FilingLedger>,
    metrics: Arc<Metrics>,
}

impl std::fmt::Debug for GroupCommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GroupCommit(..)")
    }
}

impl GroupCommit {
    /// Spawns the batching tasks. They stop when the `JoinSet` is dropped, or when all handles are
    /// dropped and the queue is empty.
    #[must_use]
    pub fn start(
        ledger: Arc<dyn FilingLedger>,
        metrics: Arc<Metrics>,
        room: usize,
    ) -> (Self, JoinSet<()>) {
        let (queue, waiting) = mpsc::channel(room);
        let waiting = Arc::new(Mutex::new(waiting));
        let mut tasks = JoinSet::new();
        for _ in 0..IN_FLIGHT {
            tasks.spawn(file_batches(
                waiting.clone(),
                ledger.clone(),
                metrics.clone(),
            ));
        }
        let group_commit = Self {
            queue,
            ledger,
            metrics,
        };
        (group_commit, tasks)
    }

    /// Queues one submission for the next batch, and waits for its result until `deadline`.
    pub async fn file(&self, sealed: EncryptedSubmission, until: Instant) -> Result<SubmitResult, FilingTrouble> {
        let (answer, answered) = oneshot::channel();
        let item = Item {
            sealed,
            until,
            answer,
        };
        self.queue.try_send(item).map_err(|_| FilingTrouble::Busy)?;
        match timeout_at(until, answered).await {
            Ok(Ok(result)) => result,
            // The transaction may still commit.
            Ok(Err(_)) | Err(_) => Err(FilingTrouble::Away),
        }
    }

    /// Stores the submissions atomically in a transaction of their own.
    pub async fn file_together(
        &self,
        sealed: Vec<EncryptedSubmission>,
        until: Instant,
    ) -> Result<Vec<SubmitResult>, FilingTrouble> {
        let (ledger, metrics) = (self.ledger.clone(), self.metrics.clone());
        // Use a separate task, so that a client disconnect does not cancel a running transaction.
        let task = tokio::spawn(async move { persist(&*ledger, &metrics, &sealed, until).await });
        match timeout_at(until, task).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(FilingTrouble::Away),
        }
    }
}

/// Takes batches from the queue, commits them and sends the results, until the queue closes.
async fn file_batches(
    waiting: Arc<Mutex<mpsc::Receiver<Item>>>,
    ledger: Arc<dyn FilingLedger>,
    metrics: Arc<Metrics>,
) {
    loop {
        let mut items = Vec::with_capacity(BATCH);
        let mut turn = waiting.lock().await;
        if turn.recv_many(&mut items, BATCH).await == 0 {
            return;
        }
        // Skip submissions whose callers have disconnected, or have timed out and been told to
        // retry.
        items.retain(|item| !item.answer.is_closed());
        let Some(until) = items.iter().map(|item| item.until).max() else {
            continue;
        };
        let (sealed, answers): (Vec<_>, Vec<_>) =
            items.into_iter().map(|i| (i.sealed, i.answer)).unzip();
        let mut persisted = pin!(persist(&*ledger, &metrics, &sealed, until));
        let in_time = timeout(TURN, &mut persisted).await;
        drop(turn);
        let persisted = match in_time {
            Ok(persisted) => persisted,
            Err(_) => persisted.await,
        };
        match persisted {
            Ok(filed) => {
                for (answer, filed) in answers.into_iter().zip(filed) {
                    let _ = answer.send(Ok(filed));
                }
            }
            // Retry individually, so that one rejected submission does not fail the rest of the
            // batch.
            Err(FilingTrouble::Refused) if sealed.len() > 1 => {
                for (answer, one) in answers.into_iter().zip(&sealed) {
                    let one = std::slice::from_ref(one);
                    let filed = persist(&*ledger, &metrics, one, until).await;
                    let first =
                        filed.and_then(|f| f.into_iter().next().ok_or(FilingTrouble::Refused));
                    let _ = answer.send(first);
                }
            }
            Err(trouble) => {
                for answer in answers {
                    let _ = answer.send(Err(trouble));
                }
            }
        }
    }
}

/// Commits the submissions in one transaction. While the ledger is unavailable, retries with the
/// same IDs until `deadline`.
async fn persist(
    ledger: &dyn FilingLedger,
    metrics: &Metrics,
    sealed: &[EncryptedSubmission],
    until: Instant,
) -> Result<Vec<SubmitResult>, FilingTrouble> {
    metrics.batch(sealed.len());
    let mut pause = PAUSE;
    loop {
        match ledger.file(sealed).await {
            Ok(filed) if filed.len() == sealed.len() => {
                log_new(sealed, &filed);
                return Ok(filed);
            }
            Ok(_) => {
                error!("the ledger returned the wrong number of results for a submission");
                return Err(FilingTrouble::Away);
            }
            Err(LedgerError::ResourceExhausted(what)) => return Err(FilingTrouble::Full(what)),
            Err(LedgerError::Rejected(state)) => {
                error!(%state, filings = sealed.len(), "the ledger rejected a submission transaction");
                return Err(FilingTrouble::Refused);
            }
            Err(LedgerError::Unavailable(_)) => {}
        }
        // Jitter keeps the gateways from retrying at the same moment.
        let wait = pause.mul_f64(rand::rng().random_range(0.5..1.0));
        if Instant::now() + wait >= until {
            return Err(FilingTrouble::Away);
        }
        metrics.retried();
        sleep(wait).await;
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

/// Logs the IDs of the newly created requests. Each line lists a batch of IDs, because there may be
/// thousands per second.
pub(super) fn log_new(sealed: &[EncryptedSubmission], filed: &[SubmitResult]) {
    for (sealed, filed) in sealed.chunks(BATCH).zip(filed.chunks(BATCH)) {
        let all = sealed.iter().map(|sealed| sealed.id).zip(filed);
        let new =
            all.filter(|(id, filed)| matches!(filed, SubmitResult::Created) || **filed == SubmitResult::Duplicate(*id));
        let new = Requests(new.map(|(id, _)| id));
        if !new.is_empty() {
            info!(request = %new, "request accepted");
        }
    }
}

#[cfg(test)]
mod tests;
