//! Runs operations on PostgreSQL one at a time, in a task separate from the agent's loop.
//!
//! A canceled operation has always stopped before the following detach begins. The `outcomes`
//! module interprets the results.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::task::JoinHandle;

use super::postgres::{LocalPostgres, Standbys};
use crate::postgres::proc::Proc;
use domicile_failover::Rule;

/// Time after which a clean shutdown escalates to an immediate one.
const CLEAN_STOP: Duration = Duration::from_secs(5);
/// How long to wait for all processes of a PostgreSQL that was not serving to exit. A process that
/// remains is blocked on disk I/O, and dies before it can do anything else.
pub(super) const END_LIMIT: Duration = Duration::from_secs(1);

/// A change to PostgreSQL, or a query of its state.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Operation {
    /// Stops the WAL receiver, or PostgreSQL itself if it is a primary, so that nothing is
    /// acknowledged any more.
    Cut,
    Enforce(Rule<String>),
    Promote,
    /// Shuts down so that the given successor, or every standby if there is none, receives all WAL.
    StopCleanly(Option<String>),
    /// Waits until a standby without an upstream has replayed all its WAL.
    Settle,
    /// Queries the LSN that has been received from the given upstream.
    ReadReceived(String),
    /// Queries the standbys' flush positions, with the given timeout.
    ReadStandbys(Duration),
    /// Terminates all remaining processes of the given postmaster.
    End(Option<Proc>),
}

/// The result of an [`Operation`].
pub(super) enum OperationOutcome {
    Cut(Option<u64>),
    Enforced(Rule<String>, u64),
    Promoted(u32, u64),
    Stopped(Option<u64>),
    Settled(u64),
    Received(String, u64),
    Standbys(Standbys),
    Ended,
    Failed(&'static str, anyhow::Error),
}

struct Running {
    operation: Operation,
    task: JoinHandle<OperationOutcome>,
}

/// The running operation and the operations that are queued behind it.
#[derive(Default)]
pub(super) struct Operations {
    queue: VecDeque<Operation>,
    running: Option<Running>,
}

impl Operations {
    pub(super) fn push(&mut self, operation: Operation) {
        self.queue.push_back(operation);
    }

    pub(super) fn running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Returns whether a quorum change is running or queued. Until it completes, either the old or
    /// the new setting may be in effect.
    pub(super) fn changing_rule(&self) -> bool {
        self.any(|operation| matches!(operation, Operation::Enforce(_)))
    }

    fn any(&self, is: impl Fn(&Operation) -> bool) -> bool {
        let running = self.running.iter().map(|running| &running.operation);
        self.queue.iter().chain(running).any(is)
    }

    pub(super) fn begin_next(&mut self, postgres: &LocalPostgres) {
        if self.running.is_some() {
            return;
        }
        let Some(operation) = self.queue.pop_front() else {
            return;
        };
        let (postgres, work) = (postgres.clone(), operation.clone());
        let task = tokio::spawn(async move { run(&postgres, work).await });
        self.running = Some(Running { operation, task });
    }

    /// Waits for the running operation to finish. Never completes if none is running.
    pub(super) async fn finished(&mut self) -> OperationOutcome {
        let Some(running) = &mut self.running else {
            return std::future::pending().await;
        };
        let outcome = match (&mut running.task).await {
            Ok(outcome) => outcome,
            Err(e) => OperationOutcome::Failed("finish", e.into()),
        };
        self.running = None;
        outcome
    }

    /// Cancels all other operations and starts a detach, which determines for itself what state
    /// they left PostgreSQL in.
    pub(super) async fn cut(&mut self, postgres: &mut LocalPostgres) {
        self.queue.retain(|operation| *operation == Operation::Cut);
        self.give_up_running(&Operation::Cut, postgres).await;
        self.queue.push_back(Operation::Cut);
        self.begin_next(postgres);
    }

    /// Cancels all other operations and terminates the processes of `postmaster`.
    ///
    /// Backends can outlive their postmaster and keep answering clients, so all of them must be
    /// gone before the exit is reported.
    pub(super) async fn end(&mut self, postmaster: Option<Proc>, postgres: &mut LocalPostgres) {
        if self.any(|operation| *operation == Operation::Cut) {
            // A detach gives the same guarantee.
            return;
        }
        self.queue.clear();
        let end = Operation::End(postmaster);
        match self.running.as_ref().map(|running| &running.operation) {
            Some(running) if *running == end => return,
            // Let the termination of an earlier postmaster run to completion.
            Some(Operation::End(_)) => {}
            _ => self.give_up_running(&end, postgres).await,
        }
        self.queue.push_back(end);
        self.begin_next(postgres);
    }

    /// Cancels the running operation unless it equals `keep`, and waits until its task has stopped.
    /// A task that was merely aborted could still promote PostgreSQL during the following detach.
    async fn give_up_running(&mut self, keep: &Operation, postgres: &mut LocalPostgres) {
        if let Some(mut running) = self.running.take_if(|r| r.operation != *keep) {
            running.task.abort();
            let _ = (&mut running.task).await;
            postgres.forget_session();
        }
    }
}

async fn run(postgres: &LocalPostgres, operation: Operation) -> OperationOutcome {
    let failed = |what: &'static str| move |e: anyhow::Error| OperationOutcome::Failed(what, e);
    match operation {
        Operation::Cut => OperationOutcome::Cut(postgres.cut().await),
        Operation::Enforce(rule) => match postgres.enforce(&rule).await {
            Ok(at) => OperationOutcome::Enforced(rule, at),
            Err(e) => {
                // The agent retries immediately, so the backoff goes here.
                tokio::time::sleep(Duration::from_millis(100)).await;
                OperationOutcome::Failed("enforce", e)
            }
        },
        Operation::Promote => postgres
            .promote()
            .await
            .map_or_else(failed("promote"), |(timeline, start)| {
                OperationOutcome::Promoted(timeline, start)
            }),
        Operation::StopCleanly(heir) => {
            OperationOutcome::Stopped(postgres.stop_cleanly(CLEAN_STOP, heir).await)
        }
        Operation::Settle => {
            if let Err(e) = postgres.follow_nobody() {
                return OperationOutcome::Failed("settle", e);
            }
            let settled = tokio::time::timeout(Duration::from_secs(2), postgres.settle()).await;
            match settled {
                Ok(settled) => settled.map_or_else(failed("settle"), OperationOutcome::Settled),
                Err(_) => OperationOutcome::Failed(
                    "settle",
                    anyhow::anyhow!("WAL replay is still in progress after 2s"),
                ),
            }
        }
        Operation::ReadReceived(from) => postgres
            .read_received()
            .await
            .map_or_else(failed("receive"), |end| {
                OperationOutcome::Received(from, end)
            }),
        Operation::ReadStandbys(limit) => {
            match tokio::time::timeout(limit, postgres.read_standbys()).await {
                Ok(Ok(seen)) => OperationOutcome::Standbys(seen),
                Ok(Err(e)) => OperationOutcome::Failed("poll standbys", e),
                Err(_) => OperationOutcome::Failed(
                    "poll standbys",
                    anyhow::anyhow!("timed out after {limit:?} waiting for PostgreSQL"),
                ),
            }
        }
        Operation::End(postmaster) => {
            if let Some(postmaster) = postmaster {
                postgres.end(postmaster, END_LIMIT).await;
            }
            OperationOutcome::Ended
        }
    }
}
