//! Translates the results of the failover agent's PostgreSQL operations into events for the state
//! machine that elects the primary, and handles failed operations.
//!
//! A detach (stopping the WAL receiver, or PostgreSQL on a primary) or a termination is never
//! abandoned, and its completion is always reported to the state machine.

use std::time::Instant;

use tracing::{debug, error, warn};

use super::Agent;
use super::operations::{FailedOperation, Operation, OperationOutcome};
use domicile_failover::{DesiredMode, Event};

impl Agent {
    /// Records an operation's result, and returns the event for the state machine, if any.
    pub(super) async fn on_outcome(&mut self, outcome: OperationOutcome) -> Option<Event<String>> {
        match outcome {
            OperationOutcome::Detached(end) => {
                self.following.upstream = None;
                // Disarm the watchdog (which kills a primary whose lease expires) if PostgreSQL is
                // gone, or is a standby whose promotion never began.
                if self.postgres.server.live_postmaster().is_none()
                    || !self.postgres.server.is_writable()
                {
                    self.lease_guard.release();
                }
                Some(Event::Detached { end })
            }
            OperationOutcome::QuorumEnforced(quorum, position) => {
                self.applied_quorum.record_enforced(&quorum);
                self.polls.record_response();
                Some(Event::QuorumEnforced { quorum, position })
            }
            OperationOutcome::Promoted(timeline, start) => {
                self.polls.record_response();
                Some(Event::Promoted { timeline, start })
            }
            OperationOutcome::Stopped(end) => {
                self.shutdown_state.record_stopped();
                self.lease_guard.release();
                Some(Event::StoppedCleanly { end })
            }
            OperationOutcome::Restarted => {
                self.polls.record_response();
                self.polls.reset_standbys();
                self.node.is_upgrading().then_some(Event::UpgradeEnded)
            }
            OperationOutcome::Replayed(end) => Some(Event::StandbyStarted { end }),
            OperationOutcome::Received(from, end) => Some(Event::WalReceived { from, end }),
            OperationOutcome::Standbys(status) => {
                self.polls.record_response();
                Some(Event::ReplicationStatus {
                    position: status.position,
                    streaming: self.polls.update_streaming(&status),
                })
            }
            OperationOutcome::Terminated => {
                self.lease_guard.release();
                // The manager stops PostgreSQL for a rebuild, which the event would end.
                (self.node.desired_mode() != DesiredMode::Rebuild)
                    .then_some(Event::PostgresLost { wiped: false })
            }
            OperationOutcome::Failed(operation, error) => {
                self.on_failure(operation, &error).await;
                None
            }
        }
    }

    /// Logs a failed operation. Stops PostgreSQL if the promotion failed or a primary has been
    /// unresponsive for too long, and otherwise retries a failed quorum change.
    async fn on_failure(&mut self, operation: FailedOperation, error: &anyhow::Error) {
        let error = format!("{error:#}");
        match operation {
            FailedOperation::WaitForReplay | FailedOperation::QueryReceivedLsn => {
                // The next poll retries.
                debug!(
                    ?operation,
                    error, "failed to read this instance's WAL position; retrying"
                );
                return;
            }
            FailedOperation::Restart => {
                error!(
                    error,
                    "stopping PostgreSQL: failed to restart it as the primary"
                );
                self.postgres.server.record_restart_error(error);
                let postmaster = self.postgres.server.last_postmaster();
                return self
                    .operations
                    .cancel_and_terminate(postmaster, &mut self.postgres)
                    .await;
            }
            FailedOperation::Promote => warn!(error, "failed to promote PostgreSQL"),
            FailedOperation::EnforceQuorum => {
                warn!(error, "failed to set synchronous_standby_names");
            }
            FailedOperation::QueryStandbys | FailedOperation::Task => {
                warn!(error, "failed to query the replication status");
            }
        }
        // The session may be the cause, so use a new one next time.
        self.postgres.reset_session();
        // The next attempt, change or poll retries. A primary that hangs is treated as dead.
        let serving = self.node.serving_configuration().is_some();
        if operation == FailedOperation::Promote || (serving && self.detect_hang()) {
            let term = self.node.persistent_state().promised;
            if operation == FailedOperation::Promote {
                error!(term, error, "stopping PostgreSQL: promotion failed");
            } else {
                error!(
                    term,
                    unresponsive_for = ?self.polls.hang_detector.unresponsive_for(Instant::now()),
                    "stopping PostgreSQL on this primary: it is not responding to status queries"
                );
            }
            let postmaster = self.postgres.server.last_postmaster();
            self.operations
                .cancel_and_terminate(postmaster, &mut self.postgres)
                .await;
            return;
        }
        if operation == FailedOperation::EnforceQuorum {
            self.applied_quorum.record_rejected();
            if let Some(quorum) = self.node.sync_quorum() {
                // Retry for a candidate too, which would otherwise wait for the result until its
                // election times out.
                self.operations
                    .push(Operation::EnforceQuorum(quorum.clone()));
            }
        }
    }
}
