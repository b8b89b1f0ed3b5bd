//! The instance manager's graceful shutdown when its PostgreSQL pod is terminated.
//!
//! The manager reports that it is stopping, switches over if it is the primary, and stops
//! PostgreSQL, all within the pod's termination grace period. It does not wait indefinitely for
//! another instance to take over.

use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::{Manager, wait_for_postgres_exit, wait_for_view_change};
use crate::agent::AgentInput;
use crate::apiserver::store_view;
use crate::postgres::postmaster::ShutdownMode;
use crate::probes::StatusSnapshot;

/// Short, because a node shutdown may grant a pod only 15 seconds. A requested switchover waits longer.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a former primary's pod outlasts its switchover. Reconnecting clients try its address too. The pod refuses them at once,
/// whereas they would wait for a timeout while its network is being removed.
const RECONNECT_PERIOD: Duration = Duration::from_secs(1);

impl Manager {
    /// Cancels background jobs, steps down and stops PostgreSQL.
    pub(super) async fn shut_down(&mut self, mode: ShutdownMode) {
        let was_primary = self.channels.agent.view.borrow().serving;
        self.stop_serving(mode).await;
        let primary = self.channels.agent.view.borrow().primary.clone();
        if was_primary && primary.is_some_and(|p| p != self.context.config.instance) {
            let immediate = self
                .channels
                .shutdown
                .wait_for(|mode| *mode == Some(ShutdownMode::Immediate));
            let _ = tokio::time::timeout(RECONNECT_PERIOD, immediate).await;
        }
    }

    async fn stop_serving(&mut self, mode: ShutdownMode) {
        info!(how = ?mode, "shutting down");
        let (store, instance) = (
            self.store_cache.store.as_deref(),
            &self.context.config.instance,
        );
        let is_forbidden = store.is_some_and(|s| store_view::is_forbidden_as_primary(s, instance));
        // PostgreSQL keeps serving during the checkpoint, which a forbidden primary must not.
        if mode == ShutdownMode::Fast
            && !is_forbidden
            && self
                .server_status()
                .is_some_and(|status| !status.in_recovery)
        {
            let checkpoint = self.postgres_socket().checkpoint(CHECKPOINT_TIMEOUT);
            tokio::select! {
                () = checkpoint => {}
                _ = self.channels.shutdown.wait_for(|mode| *mode == Some(ShutdownMode::Immediate)) => {}
            }
        }
        self.report_stopping();
        if let Some(job) = self.job.take() {
            job.task.handle.abort();
        }
        if let Some(validation) = self.parameters.validation_task.take() {
            validation.handle.abort();
        }
        let timeout = self.context.config.timing.shutdown_timeout;
        let started_at = Instant::now();
        let mut mode = mode;
        if mode == ShutdownMode::Fast {
            mode = self.step_down(started_at, timeout).await;
        } else if self.channels.agent.view.borrow().freeze_message.is_some() {
            // A server that a failover drill (a chaos test) has suspended cannot handle signals, so
            // have the failover agent end the suspension.
            let _ = self.channels.agent.input.send(AgentInput::Shutdown);
        }
        let Some(running) = self.postgres.take() else {
            return;
        };
        let mut postgres = running.into_process();
        postgres.stop(mode);
        loop {
            self.refresh_liveness();
            tokio::select! {
                _ = postgres.wait_for_exit() => break,
                () = tokio::time::sleep(self.context.config.timing.poll_interval) => {}
            }
            let escalate = started_at.elapsed() >= timeout
                || *self.channels.shutdown.borrow() == Some(ShutdownMode::Immediate);
            if escalate && mode != ShutdownMode::Immediate {
                if started_at.elapsed() >= timeout {
                    warn!(timeout = ?timeout, "fast shutdown of PostgreSQL timed out; forcing an immediate shutdown");
                } else {
                    warn!("received SIGQUIT; forcing an immediate shutdown of PostgreSQL");
                }
                mode = ShutdownMode::Immediate;
                postgres.stop(mode);
            }
            if started_at.elapsed() >= timeout + Duration::from_secs(10) {
                postgres.kill();
            }
        }
        info!("PostgreSQL stopped");
    }

    /// Withdraws from elections of the primary, and returns the shutdown mode to use. A primary
    /// switches over first and briefly remains a voter, so that the others need not wait for the
    /// failure detection timeout. Standbys leave immediately.
    async fn step_down(&mut self, started_at: Instant, timeout: Duration) -> ShutdownMode {
        let was_primary = {
            let view = self.channels.agent.view.borrow();
            let is_single_voter = |c: &domicile_failover::Configuration<String>| c.voters.len() < 2;
            view.serving && !view.configuration.as_ref().is_none_or(is_single_voter)
        };
        let _ = self.channels.agent.input.send(AgentInput::Shutdown);
        let linger =
            Duration::from_secs(u64::from(self.store_cache.detection_seconds())).min(timeout / 4);
        let mut left_at: Option<Instant> = None;
        loop {
            self.refresh_liveness();
            let view = self.channels.agent.view.borrow_and_update().clone();
            if view.may_shut_down {
                let since = left_at.get_or_insert_with(Instant::now);
                let taken_over = view
                    .primary
                    .is_some_and(|p| p != self.context.config.instance);
                if !was_primary || taken_over || since.elapsed() >= linger {
                    return ShutdownMode::Fast;
                }
            }
            if started_at.elapsed() >= timeout / 2
                || *self.channels.shutdown.borrow() == Some(ShutdownMode::Immediate)
            {
                warn!(waited = ?started_at.elapsed(), "switchover before shutdown did not complete; forcing an immediate shutdown");
                return ShutdownMode::Immediate;
            }
            tokio::select! {
                status = wait_for_postgres_exit(&mut self.postgres) => self.handle_postgres_exit(status),
                () = wait_for_view_change(&mut self.channels.agent.view) => {}
                () = tokio::time::sleep(self.context.config.timing.poll_interval.min(Duration::from_millis(100))) => {}
            }
        }
    }

    /// Updates the timestamp that the liveness probe checks.
    fn refresh_liveness(&self) {
        let refreshed = StatusSnapshot {
            last_tick: Instant::now(),
            ..self.channels.published.borrow().clone()
        };
        self.channels.published.send_replace(refreshed);
    }
}
