//! Graceful shutdown of the instance.
//!
//! The manager reports that it is stopping, switches over if it is the primary, and stops
//! PostgreSQL, all within the pod's termination grace period. It does not wait indefinitely for
//! another instance to take over.

use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::{Manager, postgres_ended, view_changed};
use crate::agent::AgentInput;
use crate::postgres::postmaster::Stop;
use crate::probes::Published;

impl Manager {
    /// Cancels background jobs, steps down and stops PostgreSQL.
    pub(super) async fn shut_down(&mut self, how: Stop) {
        info!(?how, "shutting down");
        self.report_stopping();
        if let Some(job) = self.job.take() {
            job.task.handle.abort();
        }
        if let Some(trial) = self.parameters.trial.take() {
            trial.handle.abort();
        }
        let limit = self.ground.config.timing.stop;
        let begun = Instant::now();
        let mut how = how;
        if how == Stop::Fast {
            how = self.hand_over(begun, limit).await;
        } else if self.links.agent.view.borrow().stands_still.is_some() {
            // A frozen server cannot handle signals, so have the agent end the freeze.
            let _ = self.links.agent.input.send(AgentInput::Leave);
        }
        let Some(running) = self.postgres.take() else {
            return;
        };
        let mut postgres = running.into_process();
        postgres.stop(how);
        loop {
            self.show_alive();
            tokio::select! {
                _ = postgres.ended() => break,
                () = tokio::time::sleep(self.ground.config.timing.tick) => {}
            }
            let hurry =
                begun.elapsed() >= limit || *self.links.stop.borrow() == Some(Stop::Immediate);
            if hurry && how != Stop::Immediate {
                if begun.elapsed() >= limit {
                    warn!(timeout = ?limit, "fast shutdown of PostgreSQL timed out; forcing an immediate shutdown");
                } else {
                    warn!("received SIGQUIT; forcing an immediate shutdown of PostgreSQL");
                }
                how = Stop::Immediate;
                postgres.stop(how);
            }
            if begun.elapsed() >= limit + Duration::from_secs(10) {
                postgres.kill();
            }
        }
        info!("PostgreSQL stopped");
    }

    /// Leaves the failover protocol and returns the shutdown mode to use. A primary switches over
    /// first and briefly remains a voter, so that the others need not wait for the failure
    /// detection timeout. Standbys leave immediately.
    async fn hand_over(&mut self, begun: Instant, limit: Duration) -> Stop {
        let led = {
            let view = self.links.agent.view.borrow();
            let alone = |c: &domicile_failover::Configuration<String>| c.voters.len() < 2;
            view.serving && !view.configuration.as_ref().is_none_or(alone)
        };
        let _ = self.links.agent.input.send(AgentInput::Leave);
        let linger = Duration::from_secs(u64::from(self.known.detection_seconds())).min(limit / 4);
        let mut left_at: Option<Instant> = None;
        loop {
            self.show_alive();
            let view = self.links.agent.view.borrow_and_update().clone();
            if view.left {
                let since = left_at.get_or_insert_with(Instant::now);
                let taken_over = view
                    .primary
                    .is_some_and(|p| p != self.ground.config.instance);
                if !led || taken_over || since.elapsed() >= linger {
                    return Stop::Fast;
                }
            }
            if begun.elapsed() >= limit / 2 || *self.links.stop.borrow() == Some(Stop::Immediate) {
                warn!(waited = ?begun.elapsed(), "switchover before shutdown did not complete; forcing an immediate shutdown");
                return Stop::Immediate;
            }
            tokio::select! {
                status = postgres_ended(&mut self.postgres) => self.handle_postgres_end(status),
                () = view_changed(&mut self.links.agent.view) => {}
                () = tokio::time::sleep(self.ground.config.timing.tick.min(Duration::from_millis(100))) => {}
            }
        }
    }

    /// Updates the timestamp that the liveness probe checks.
    fn show_alive(&self) {
        let turn = Published {
            turn: Instant::now(),
            ..self.links.published.borrow().clone()
        };
        self.links.published.send_replace(turn);
    }
}
