//! Batches the privacy requests that clients submit to the gateway concurrently into shared
//! transactions (group commit) in the ledger.
//!
//! Each commit waits for synchronous replication, so one transaction per submission would limit
//! throughput. Submissions that arrive during a transaction form the next batch. That batch starts
//! when the previous transaction ends or has run for [`OVERLAP_AFTER`]. Transactions are therefore
//! few and large, and a stuck one delays others only briefly. The alternative, always running four
//! transactions at once, was 25% slower with 32 sequential clients. `linger` enlarges the batches of
//! high-volume callers.
//!
//! A submission is acknowledged only after its commit returns. The queue is bounded. Retries keep
//! the request ID, so a commit whose response was lost is detected instead of duplicated.

mod linger;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{error, info, warn};

use self::linger::{LINGER, LingerPolicy};
use super::bulk_queue::BulkPermit;
use super::metrics::Metrics;
use domicile_ledger::log_fields::RequestIds;
use domicile_ledger::{EncryptedSubmission, LedgerError, SubmitResult};
use domicile_shared::backoff::Backoff;

/// Maximum number of queued submissions that share one transaction.
pub const MAX_BATCH_SIZE: usize = 256;
/// The number of batching tasks, each of which runs one transaction at a time.
pub const MAX_CONCURRENT_BATCHES: usize = 4;
/// The next batch starts concurrently once a transaction has run this long, which is about the
/// latency of a commit within a region. Cross-region commits take longer, so several of them
/// overlap.
pub const OVERLAP_AFTER: Duration = Duration::from_millis(20);
/// The delay between attempts while the ledger is unavailable. It stays short, because a failover
/// takes about a second. Jitter keeps the gateways from retrying at the same time.
const RETRY_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(20), Duration::from_millis(250)).with_jitter();

/// The part of the ledger that group commit needs.
pub trait SubmissionStore: Send + Sync {
    /// Stores all submissions in one transaction, and returns one result for each.
    fn submit<'a>(
        &'a self,
        submissions: &'a [EncryptedSubmission],
    ) -> BoxFuture<'a, Result<Vec<SubmitResult>, LedgerError>>;
}

/// The reason why a submission was not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubmitError {
    /// The queue is full. The submission was not stored.
    QueueFull,
    /// The ledger did not respond before the deadline. The submission may have been stored.
    Unavailable,
    /// The ledger is out of the described resource. The last attempt stored nothing.
    ResourceExhausted(&'static str),
    /// The ledger rejected the transaction. The last attempt stored nothing.
    Rejected,
}

struct QueuedSubmission {
    caller: Arc<str>,
    submission: EncryptedSubmission,
    deadline: Instant,
    result_tx: oneshot::Sender<Result<SubmitResult, SubmitError>>,
}

/// A handle for submitting requests to the batching tasks.
#[derive(Clone)]
pub struct GroupCommit {
    queue: mpsc::Sender<QueuedSubmission>,
    ledger: Arc<dyn SubmissionStore>,
    metrics: Arc<Metrics>,
}

impl std::fmt::Debug for GroupCommit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GroupCommit(..)")
    }
}

impl GroupCommit {
    /// Spawns the batching tasks. They stop when the `JoinSet` is dropped, or when all handles are
    /// dropped and the queue is empty. `capacity` is the maximum number of queued submissions.
    #[must_use]
    pub fn start(
        ledger: Arc<dyn SubmissionStore>,
        metrics: Arc<Metrics>,
        capacity: usize,
    ) -> (Self, JoinSet<()>) {
        let (queue, queue_rx) = mpsc::channel(capacity);
        let queue_rx = Arc::new(Mutex::new(BatchReceiver {
            queue_rx,
            linger: LingerPolicy::new(Instant::now()),
        }));
        let mut tasks = JoinSet::new();
        for _ in 0..MAX_CONCURRENT_BATCHES {
            tasks.spawn(run_batch_loop(
                queue_rx.clone(),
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
    pub async fn submit(
        &self,
        caller: Arc<str>,
        submission: EncryptedSubmission,
        deadline: Instant,
    ) -> Result<SubmitResult, SubmitError> {
        let (result_tx, result_rx) = oneshot::channel();
        let item = QueuedSubmission {
            caller,
            submission,
            deadline,
            result_tx,
        };
        self.queue
            .try_send(item)
            .map_err(|_| SubmitError::QueueFull)?;
        match timeout_at(deadline, result_rx).await {
            Ok(Ok(result)) => result,
            // The transaction may still commit.
            Ok(Err(_)) | Err(_) => Err(SubmitError::Unavailable),
        }
    }

    /// Stores the submissions atomically in a transaction of their own. Holds `permit` until the
    /// transaction ends, even if the caller is gone by then.
    pub async fn submit_batch(
        &self,
        submissions: Vec<EncryptedSubmission>,
        deadline: Instant,
        permit: Option<BulkPermit>,
    ) -> Result<Vec<SubmitResult>, SubmitError> {
        let (ledger, metrics) = (self.ledger.clone(), self.metrics.clone());
        // Use a separate task, so that a client disconnect does not cancel a running transaction.
        let task = tokio::spawn(async move {
            let _permit = permit;
            commit_with_retry(&*ledger, &metrics, &submissions, deadline).await
        });
        match timeout_at(deadline, task).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) => Err(SubmitError::Unavailable),
        }
    }
}

struct BatchReceiver {
    queue_rx: mpsc::Receiver<QueuedSubmission>,
    linger: LingerPolicy,
}

impl BatchReceiver {
    /// Waits for the next batch, which is empty once the queue has closed.
    async fn next_batch(&mut self) -> Vec<QueuedSubmission> {
        let mut items = Vec::new();
        let mut arrived = self.queue_rx.recv_many(&mut items, MAX_BATCH_SIZE).await;
        let linger_until = Instant::now() + LINGER;
        loop {
            let (size, now) = (items.len(), Instant::now());
            let mut may_linger = arrived > 0;
            for item in items.iter().skip(size - arrived) {
                may_linger &= self.linger.record_arrival(&item.caller, size, now);
            }
            if !may_linger {
                return items;
            }
            let more = self.queue_rx.recv_many(&mut items, MAX_BATCH_SIZE - size);
            let Ok(count) = timeout_at(linger_until, more).await else {
                self.linger.record_timeout(linger_until);
                return items;
            };
            arrived = count;
        }
    }
}

/// Takes batches from the queue, commits them and sends the results, until the queue closes.
async fn run_batch_loop(
    queue_rx: Arc<Mutex<BatchReceiver>>,
    ledger: Arc<dyn SubmissionStore>,
    metrics: Arc<Metrics>,
) {
    loop {
        let mut receiver = queue_rx.lock().await;
        let mut items = receiver.next_batch().await;
        if items.is_empty() {
            return;
        }
        // Skip submissions whose callers have disconnected, or have timed out and been told to
        // retry.
        items.retain(|item| !item.result_tx.is_closed());
        let Some(deadline) = items.iter().map(|item| item.deadline).max() else {
            continue;
        };
        let (submissions, senders): (Vec<_>, Vec<_>) = items
            .into_iter()
            .map(|i| (i.submission, i.result_tx))
            .unzip();
        let mut commit = pin!(commit_with_retry(
            &*ledger,
            &metrics,
            &submissions,
            deadline
        ));
        let early_result = timeout(OVERLAP_AFTER, &mut commit).await;
        drop(receiver);
        let commit = match early_result {
            Ok(commit) => commit,
            Err(_) => commit.await,
        };
        match commit {
            Ok(outcome) => {
                for (result_tx, outcome) in senders.into_iter().zip(outcome) {
                    let _ = result_tx.send(Ok(outcome));
                }
            }
            // Retry individually, so that one rejected submission does not fail the rest of the
            // batch.
            Err(SubmitError::Rejected) if submissions.len() > 1 => {
                for (result_tx, single) in senders.into_iter().zip(&submissions) {
                    let single = std::slice::from_ref(single);
                    let outcome = commit_with_retry(&*ledger, &metrics, single, deadline).await;
                    let first =
                        outcome.and_then(|f| f.into_iter().next().ok_or(SubmitError::Rejected));
                    let _ = result_tx.send(first);
                }
            }
            Err(error) => {
                for result_tx in senders {
                    let _ = result_tx.send(Err(error));
                }
            }
        }
    }
}

/// Commits the submissions in one transaction. While the ledger is unavailable, retries with the
/// same IDs until `deadline`.
async fn commit_with_retry(
    ledger: &dyn SubmissionStore,
    metrics: &Metrics,
    submissions: &[EncryptedSubmission],
    deadline: Instant,
) -> Result<Vec<SubmitResult>, SubmitError> {
    metrics.observe_batch_size(submissions.len());
    let mut backoff = RETRY_BACKOFF;
    loop {
        let cause = match ledger.submit(submissions).await {
            Ok(outcome) if outcome.len() == submissions.len() => {
                log_accepted(submissions, &outcome);
                return Ok(outcome);
            }
            Ok(_) => {
                error!("the ledger returned the wrong number of results for a submission");
                return Err(SubmitError::Unavailable);
            }
            Err(LedgerError::ResourceExhausted(resource)) => {
                return Err(SubmitError::ResourceExhausted(resource));
            }
            Err(LedgerError::Rejected(state)) => {
                error!(%state, filings = submissions.len(), "the ledger rejected a submission transaction");
                return Err(SubmitError::Rejected);
            }
            Err(LedgerError::Unavailable(cause)) => cause,
        };
        let delay = backoff.next_delay();
        if Instant::now() + delay >= deadline {
            warn!(cause, "timed out storing submissions in the ledger");
            return Err(SubmitError::Unavailable);
        }
        metrics.record_ledger_retry();
        sleep(delay).await;
    }
}

/// Logs the IDs of the newly created requests. Each line lists a batch of IDs, because there may be
/// thousands per second.
pub(super) fn log_accepted(submissions: &[EncryptedSubmission], outcome: &[SubmitResult]) {
    for (submissions, outcome) in submissions
        .chunks(MAX_BATCH_SIZE)
        .zip(outcome.chunks(MAX_BATCH_SIZE))
    {
        let pairs = submissions
            .iter()
            .map(|submissions| submissions.id)
            .zip(outcome);
        let new_ids = pairs.filter(|(id, outcome)| {
            matches!(outcome, SubmitResult::Created) || **outcome == SubmitResult::Duplicate(*id)
        });
        let new_ids = RequestIds(new_ids.map(|(id, _)| id));
        if !new_ids.is_empty() {
            info!(request = %new_ids, "request accepted");
        }
    }
}

#[cfg(test)]
mod tests;
