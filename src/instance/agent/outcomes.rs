//! Translates the results of PostgreSQL operations into protocol events, and handles failed
//! operations.
//!
//! A detach or termination is never abandoned, and its completion is always reported to the
//! protocol.

use tracing::{debug, error, warn};

use super::Agent;
use super::operations::{Operation, OperationOutcome};
use domicile_failover::Event;

impl Agent {
    pub(super) async fn on_outcome(&mut self, outcome: OperationOutcome) -> Option<Event<String>> {
        match outcome {
            OperationOutcome::Cut(end) => {
                self.following.upstream = None;
                // Disarm the watchdog if PostgreSQL is gone, or is a standby whose promotion never
                // began.
                if self.postgres.server.process().is_none() || !self.postgres.server.leads() {
                    self.lease_guard.release();
                }
                Some(Event::Cut { end })
            }
            OperationOutcome::Enforced(rule, position) => {
                self.sync_rule.note_enforced(&rule);
                self.polls.note_answer();
                Some(Event::Enforced { rule, position })
            }
            OperationOutcome::Promoted(timeline, start) => {
                self.polls.note_answer();
                Some(Event::Promoted { timeline, start })
            }
            OperationOutcome::Stopped(end) => {
                self.departure.note_stopped();
                self.lease_guard.release();
                Some(Event::Stopped { end })
            }
            OperationOutcome::Settled(end) => Some(Event::Standby { end }),
            OperationOutcome::Received(from, end) => Some(Event::Received { from, end }),
            OperationOutcome::Standbys(seen) => {
                self.polls.note_answer();
                Some(Event::Standbys {
                    position: seen.position,
                    streaming: self.polls.streaming(&seen),
                })
            }
            OperationOutcome::Ended => {
                self.lease_guard.release();
                Some(Event::Lost { wiped: false })
            }
            OperationOutcome::Failed(what, error) => {
                self.on_failure(what, &error).await;
                None
            }
        }
    }

    async fn on_failure(&mut self, what: &'static str, error: &anyhow::Error) {
        let error = format!("{error:#}");
        if matches!(what, "settle" | "receive") {
            // The next poll retries.
            debug!(
                operation = what,
                error, "failed to read this instance's WAL position; retrying"
            );
            return;
        }
        match what {
            "promote" => warn!(error, "failed to promote PostgreSQL"),
            "enforce" => warn!(error, "failed to set synchronous_standby_names"),
            _ => warn!(error, "failed to query the replication status"),
        }
        // The session may be the cause, so use a new one next time.
        self.postgres.forget_session();
        // The next attempt, change or poll retries. A primary that stays unresponsive for too long
        // is treated as dead.
        let serving = self.node.serving().is_some();
        if what == "promote" || (serving && self.polls.unanswered() >= self.patience()) {
            let term = self.node.durable().promised;
            if what == "promote" {
                error!(term, error, "stopping PostgreSQL: promotion failed");
            } else {
                error!(
                    term,
                    unresponsive_for = ?self.polls.unanswered(),
                    "stopping PostgreSQL on this primary: it is not responding to status queries"
                );
            }
            let postmaster = self.postgres.server.latest();
            self.operations.end(postmaster, &mut self.postgres).await;
            return;
        }
        if what == "enforce" {
            self.sync_rule.note_refused();
            if let Some(rule) = self.node.rule() {
                // Retry for a candidate too, which would otherwise wait for the result until its
                // election times out.
                self.operations.push(Operation::Enforce(rule.clone()));
            }
        }
    }
}
