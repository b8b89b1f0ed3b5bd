//! Queues the failover agent's operations on PostgreSQL (such as promote, shut down and status
//! queries), and runs them one at a time in a task separate from the agent's loop.
//!
//! A *detach* (stopping the WAL receiver, or PostgreSQL itself on a primary) cancels all other
//! operations, and a canceled operation has always stopped before the detach begins. The `outcomes`
//! module interprets the results.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::clean_shutdown::Urgency;
use super::postgres::{LocalPostgres, ReplicationStatus};
use crate::postgres::procfs::ProcessId;
use domicile_failover::SyncQuorum;

/// Time after which a clean shutdown escalates to an immediate one.
const CLEAN_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for all processes of a PostgreSQL that was not serving to exit. A process that
/// remains is blocked on disk I/O, and dies before it can do anything else.
pub(super) const TERMINATE_TIMEOUT: Duration = Duration::from_secs(1);

/// A change to PostgreSQL, or a query of its state.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Operation {
    /// Stops the WAL receiver, or PostgreSQL itself if it is a primary, so that nothing is
    /// acknowledged any more.
    Detach,
    EnforceQuorum(SyncQuorum<String>),
    Promote,
    /// Shuts down so that the given successor, or every standby if there is none, receives all WAL.
    ShutDownCleanly(Option<String>, Urgency),
    /// Restarts the primary's PostgreSQL as a primary. Holds how long it waits for logical consumers.
    Restart(Duration),
    /// Waits until a standby without an upstream has replayed all its WAL.
    WaitForReplay,
    /// Queries the LSN that has been received from the given upstream.
    QueryReceivedLsn(String),
    /// Queries the standbys' flush positions, with the given timeout.
    QueryStandbys(Duration),
    /// Terminates all remaining processes of the given postmaster.
    Terminate(Option<ProcessId>),
}

/// The result of an [`Operation`].
pub(super) enum OperationOutcome {
    /// Holds the end of the local WAL, if known.
    Detached(Option<u64>),
    /// Holds the quorum, and the end of the WAL after it took effect.
    QuorumEnforced(SyncQuorum<String>, u64),
    /// Holds the new timeline, and the LSN at which it forked.
    Promoted(u32, u64),
    /// Holds the end of the WAL, if the shutdown was clean.
    Stopped(Option<u64>),
    Restarted,
    /// Holds the LSN at which replay ended.
    Replayed(u64),
    /// Holds the upstream's voter ID, and the LSN received from it.
    Received(String, u64),
    Standbys(ReplicationStatus),
    Terminated,
    Failed(FailedOperation, anyhow::Error),
}

/// Which [`Operation`] failed. A detach, a shutdown and a termination have no errors of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailedOperation {
    EnforceQuorum,
    Promote,
    Restart,
    WaitForReplay,
    QueryReceivedLsn,
    QueryStandbys,
    /// The task of any operation panicked or was canceled.
    Task,
}

struct RunningOperation {
    operation: Operation,
    task: JoinHandle<OperationOutcome>,
}

/// The running operation and the operations that are queued behind it.
#[derive(Default)]
pub(super) struct OperationQueue {
    queue: VecDeque<Operation>,
    running: Option<RunningOperation>,
}

impl OperationQueue {
    pub(super) fn push(&mut self, operation: Operation) {
        self.queue.push_back(operation);
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns whether a quorum change is running or queued. Until it completes, either the old or
    /// the new setting may be in effect.
    pub(super) fn is_changing_quorum(&self) -> bool {
        self.any(|operation| matches!(operation, Operation::EnforceQuorum(_)))
    }

    pub(super) fn is_restarting(&self) -> bool {
        self.any(|operation| matches!(operation, Operation::Restart(_)))
    }

    fn any(&self, predicate: impl Fn(&Operation) -> bool) -> bool {
        let running = self.running.iter().map(|running| &running.operation);
        self.queue.iter().chain(running).any(predicate)
    }

    pub(super) fn start_next(&mut self, postgres: &LocalPostgres) {
        if self.running.is_some() {
            return;
        }
        let Some(operation) = self.queue.pop_front() else {
            return;
        };
        let (postgres, task_operation) = (postgres.clone(), operation.clone());
        let task = tokio::spawn(async move { run_operation(&postgres, task_operation).await });
        self.running = Some(RunningOperation { operation, task });
    }

    /// Waits for the running operation to finish. Never completes if none is running.
    pub(super) async fn next_outcome(&mut self) -> OperationOutcome {
        let Some(running) = &mut self.running else {
            return std::future::pending().await;
        };
        let outcome = match (&mut running.task).await {
            Ok(outcome) => outcome,
            Err(e) => OperationOutcome::Failed(FailedOperation::Task, e.into()),
        };
        self.running = None;
        outcome
    }

    /// Cancels all other operations and starts a detach, which determines for itself what state
    /// they left PostgreSQL in.
    pub(super) async fn cancel_and_detach(&mut self, postgres: &mut LocalPostgres) {
        self.queue
            .retain(|operation| *operation == Operation::Detach);
        self.cancel_running(&Operation::Detach, postgres).await;
        self.queue.push_back(Operation::Detach);
        self.start_next(postgres);
    }

    /// Cancels all other operations and terminates the processes of `postmaster`.
    ///
    /// Backends can outlive their postmaster and keep answering clients, so all of them must be
    /// gone before the exit is reported.
    pub(super) async fn cancel_and_terminate(
        &mut self,
        postmaster: Option<ProcessId>,
        postgres: &mut LocalPostgres,
    ) {
        if self.any(|operation| *operation == Operation::Detach) {
            // A detach gives the same guarantee.
            return;
        }
        self.queue.clear();
        let terminate = Operation::Terminate(postmaster);
        match self.running.as_ref().map(|running| &running.operation) {
            Some(running) if *running == terminate => return,
            // Let the termination of an earlier postmaster run to completion.
            Some(Operation::Terminate(_)) => {}
            _ => self.cancel_running(&terminate, postgres).await,
        }
        self.queue.push_back(terminate);
        self.start_next(postgres);
    }

    /// Cancels the running operation unless it equals `keep`, and waits until its task has stopped.
    /// A task that was merely aborted could still promote PostgreSQL during the following detach.
    async fn cancel_running(&mut self, keep: &Operation, postgres: &mut LocalPostgres) {
        if let Some(mut running) = self.running.take_if(|r| r.operation != *keep) {
            running.task.abort();
            let _ = (&mut running.task).await;
            postgres.reset_session();
        }
    }
}

async fn run_operation(postgres: &LocalPostgres, operation: Operation) -> OperationOutcome {
    let failed =
        |operation: FailedOperation| move |e: anyhow::Error| OperationOutcome::Failed(operation, e);
    match operation {
        Operation::Detach => OperationOutcome::Detached(postgres.detach().await),
        Operation::EnforceQuorum(quorum) => match postgres.enforce_quorum(&quorum).await {
            Ok(lsn) => OperationOutcome::QuorumEnforced(quorum, lsn),
            Err(e) => {
                // The agent retries immediately, so the backoff goes here.
                tokio::time::sleep(Duration::from_millis(100)).await;
                OperationOutcome::Failed(FailedOperation::EnforceQuorum, e)
            }
        },
        Operation::Promote => postgres
            .promote()
            .await
            .map_or_else(failed(FailedOperation::Promote), |(timeline, start)| {
                OperationOutcome::Promoted(timeline, start)
            }),
        Operation::ShutDownCleanly(successor, urgency) => OperationOutcome::Stopped(
            postgres
                .shut_down_cleanly(CLEAN_SHUTDOWN_TIMEOUT, successor, urgency)
                .await,
        ),
        Operation::Restart(consumer_timeout) => {
            Box::pin(postgres.restart_primary(consumer_timeout))
                .await
                .map_or_else(failed(FailedOperation::Restart), |()| {
                    OperationOutcome::Restarted
                })
        }
        Operation::WaitForReplay => {
            if let Err(e) = postgres.ensure_no_upstream() {
                return OperationOutcome::Failed(FailedOperation::WaitForReplay, e);
            }
            let replayed =
                tokio::time::timeout(Duration::from_secs(2), postgres.wait_for_replay()).await;
            match replayed {
                Ok(replayed) => replayed.map_or_else(
                    failed(FailedOperation::WaitForReplay),
                    OperationOutcome::Replayed,
                ),
                Err(_) => OperationOutcome::Failed(
                    FailedOperation::WaitForReplay,
                    anyhow::anyhow!("WAL replay is still in progress after 2s"),
                ),
            }
        }
        Operation::QueryReceivedLsn(from) => postgres
            .query_received_lsn()
            .await
            .map_or_else(failed(FailedOperation::QueryReceivedLsn), |end| {
                OperationOutcome::Received(from, end)
            }),
        Operation::QueryStandbys(timeout) => {
            match tokio::time::timeout(timeout, postgres.query_replication_status()).await {
                Ok(Ok(status)) => OperationOutcome::Standbys(status),
                Ok(Err(e)) => OperationOutcome::Failed(FailedOperation::QueryStandbys, e),
                Err(_) => OperationOutcome::Failed(
                    FailedOperation::QueryStandbys,
                    anyhow::anyhow!("timed out after {timeout:?} waiting for PostgreSQL"),
                ),
            }
        }
        Operation::Terminate(postmaster) => {
            if let Some(postmaster) = postmaster {
                postgres.terminate(postmaster, TERMINATE_TIMEOUT).await;
            }
            OperationOutcome::Terminated
        }
    }
}
