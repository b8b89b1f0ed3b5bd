//! The instance manager's control of the PostgreSQL process: starts, polls and stops it, and
//! handles its exit.
//!
//! `plan` decides when PostgreSQL runs and in which mode.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Instant;

use anyhow::Context as _;
use tracing::{info, warn};

use super::Manager;
use super::maintenance::MaintenanceState;
use super::running_postgres::RunningPostgres;
use crate::agent::AgentInput;
use crate::postgres::hba;
use crate::postgres::postmaster::{Postmaster, RunMode, ShutdownMode, accepts_connections};
use crate::postgres::process_state::PostgresExit;
use crate::postgres::server_status::{self, ServerStatus};
use crate::postgres::session::Session;
use crate::replication::{overlapping_wal, synchronous_standbys, wal_receiver};
use domicile_shared::files;

/// Part of PostgreSQL's fatal error if a parameter is lower than on the server that wrote the WAL.
const BELOW_MINIMUMS_MESSAGE: &str = "insufficient parameter settings";

impl Manager {
    /// Returns the status polled in this tick, if PostgreSQL responded.
    pub(super) fn server_status(&self) -> Option<&ServerStatus> {
        self.postgres.as_ref()?.server_status.as_ref()
    }

    /// Writes the configuration files and starts PostgreSQL.
    pub(super) async fn start_postgres(&mut self, mode: RunMode) -> anyhow::Result<()> {
        let Some(Ok(binaries)) = self.disk.binaries.clone() else {
            anyhow::bail!("the PostgreSQL binaries were not found");
        };
        self.maintenance = MaintenanceState::default();
        crate::import::remove_dump(self.context.volume.root()).await?;
        let conf = self.context.config.run_dir.join("conf");
        let user = std::fs::read_to_string("/etc/passwd")
            .ok()
            .and_then(|text| hba::user_name(&text, nix::unistd::geteuid().as_raw()))
            .unwrap_or_else(|| "postgres".to_owned());
        let write =
            |name: &str, text: String| files::replace(&conf.join(name), text.as_bytes(), 0o600);

        write(
            "pg_ident.conf",
            hba::render_ident_conf(&self.context.config.store, &user),
        )?;
        if let Some(certificate) = &self.secrets.certificate {
            certificate.install_server(&self.context.config.run_dir)?;
        }
        // Always start without an upstream. However this instance voted in earlier elections, it
        // must not stream until the current primary is known.
        wal_receiver::clear_upstream(&self.context.config.run_dir)?;
        // Start with a quorum that no standby can satisfy, so that an accidentally promoted standby
        // cannot acknowledge commits. A restarted primary keeps its quorum.
        if mode != RunMode::Primary {
            synchronous_standbys::write_conf(
                &self.context.config.run_dir,
                synchronous_standbys::UNSATISFIABLE_QUORUM,
            )?;
        }
        if mode == RunMode::Standby {
            // PostgreSQL would refuse to start too, but in the meantime a hung WAL receiver could
            // keep acknowledging writes to a segment that is removed below.
            if !self.channels.agent.server.has_fully_exited()? {
                anyhow::bail!("processes of the previous PostgreSQL server are still running");
            }
            let standby_signal = self.context.volume.pgdata().join("standby.signal");
            if !standby_signal.exists() {
                files::replace_durably(&standby_signal, b"", 0o600)?;
            }
            let data = self.context.volume.pgdata();
            match overlapping_wal::remove_short_segments(&binaries, &data, &self.context.children)
                .await
            {
                Ok(removed) if removed.is_empty() => {}
                Ok(removed) => info!(
                    timelines = ?removed,
                    "removed partially streamed WAL segments of a new timeline, because the same segments of an older timeline contain \
                     more WAL"
                ),
                Err(e) => warn!(
                    error = format!("{e:#}"),
                    "failed to check for partially streamed WAL segments"
                ),
            }
        }
        self.maintenance.stat_statements_enabled = self.prepare_stat_statements(&binaries);
        self.prepare_minimums(mode).await;
        self.write_conf(mode)?;
        self.parameters
            .record_start(&self.maintenance.primary_minimums);
        let (context, server) = (&self.context, &self.channels.agent.server);
        let start = || -> anyhow::Result<Postmaster> {
            let data = context.volume.pgdata();
            let process = Postmaster::start(
                &binaries,
                &data,
                &context.config.run_dir,
                mode,
                &context.log_events,
                &context.children,
            )?;
            server.record_start(process.pid(), &data, mode != RunMode::Standby);
            Ok(process)
        };
        let process = match mode {
            RunMode::Primary => server
                .with_primary_permit(start)
                .context("this instance is no longer the primary")??,
            RunMode::Standby | RunMode::Bootstrap => start()?,
        };
        self.context.metrics.record_postgres_start();
        let _ = self.channels.agent.input.send(AgentInput::Started {
            major: binaries.major,
        });
        self.postgres = Some(RunningPostgres::new(process));
        Ok(())
    }

    /// Polls PostgreSQL's status, connecting first if necessary.
    pub(super) async fn poll_postgres(&mut self) {
        let Some(running) = &mut self.postgres else {
            return;
        };
        running.server_status = None;
        if self.channels.agent.view.borrow().freeze_message.is_some() {
            return;
        }
        if running.session.as_ref().is_some_and(Session::is_closed) {
            running.session = None;
        }
        let timing = &self.context.config.timing;
        let timeout = timing.throttled_statement_timeout(self.store_cache.store.as_deref());
        if running.session.is_none() {
            // Check the PID file first. Premature connection attempts would make PostgreSQL log ten
            // errors per second.
            if !accepts_connections(&self.context.volume.pgdata(), running.process.pid()) {
                let recovery_timeout = self.context.config.timing.clone_stall_timeout;
                if running.stopping_since.is_none() && running.process.uptime() >= recovery_timeout
                {
                    self.discard_rewound_data(
                        "PostgreSQL did not reach a consistent recovery state in time",
                    );
                }
                return;
            }
            let (run_dir, port) = (&self.context.config.run_dir, self.context.config.port);
            match Session::connect(run_dir, port, "postgres", timeout).await {
                Ok(session) => running.session = Some(session),
                Err(e) => {
                    self.maintenance.last_error = Some(format!("{e:#}"));
                    return;
                }
            }
        }
        let Some(session) = &running.session else {
            return;
        };
        let polled_at = Instant::now();
        match server_status::read_server_status(session).await {
            Ok(server_status) => {
                running.polled_at = Some(polled_at);
                if running.process.mode() == RunMode::Standby
                    && !server_status.in_recovery
                    && self.channels.agent.server.is_writable()
                {
                    running.process.mark_promoted();
                }
                running.server_status = Some(server_status);
                self.maintenance.last_error = None;
                if running.responding_since.is_none() {
                    running.responding_since = Some(Instant::now());
                    self.retry.failed_starts = 0;
                    self.parameters.save_last_working(&self.context.volume);
                }
            }
            Err(e) => {
                warn!(
                    error = format!("{e:#}"),
                    "failed to query the status of PostgreSQL on this instance"
                );
                self.maintenance.last_error = Some(format!("{e:#}"));
                // Reconnect, because the late response to a timed-out query could be mistaken for
                // the response to a later one.
                running.session = None;
            }
        }
    }

    /// Requests a fast shutdown. Later calls escalate to an immediate shutdown once the timeout has
    /// passed.
    pub(super) fn stop_postgres(&mut self, reason: &str) {
        let Some(running) = &mut self.postgres else {
            return;
        };
        match running.stopping_since {
            None => {
                info!(reason = reason, "stopping PostgreSQL");
                running.stopping_since = Some(Instant::now());
                running.session = None;
                running.process.stop(ShutdownMode::Fast);
            }
            Some(since) if since.elapsed() >= self.context.config.timing.shutdown_timeout => {
                running.process.stop(ShutdownMode::Immediate);
            }
            Some(_) => {}
        }
    }

    /// Classifies PostgreSQL's exit and sets the backoff before the next start.
    pub(super) fn handle_postgres_exit(&mut self, status: Option<ExitStatus>) {
        let PostgresExit {
            postmaster,
            by_agent,
            lease_expired,
        } = self.channels.agent.server.record_exit();
        let _ = self.channels.agent.input.send(AgentInput::Exited {
            postmaster,
            by_agent,
        });
        self.maintenance.importer = None;
        let running = self.postgres.take();
        let requested = by_agent || running.as_ref().is_some_and(|p| p.stopping_since.is_some());
        let is_primary = running
            .as_ref()
            .is_some_and(|p| p.process.mode() == RunMode::Primary);
        let responding_since = running.and_then(|p| p.responding_since);
        let killed =
            status.is_some_and(|s| s.signal() == Some(nix::sys::signal::Signal::SIGKILL as i32));
        let status = status.map_or_else(|| "unknown exit status".to_owned(), |s| s.to_string());
        // A restart that the agent or the watchdog interrupted may be attempted again.
        if is_primary && responding_since.is_none() && !by_agent && !lease_expired {
            let reason = self.context.log_events.last_fatal();
            self.parameters.failed_decrease = Some(reason.unwrap_or_else(|| status.clone()));
        }
        if requested {
            info!(%status, "PostgreSQL stopped");
            return;
        }
        if self.channels.agent.view.borrow().freeze_message.is_some() {
            info!(%status, "PostgreSQL exited while a failover drill had suspended this instance");
            return;
        }
        if let Some(since) = responding_since {
            self.retry.record_uptime(since.elapsed());
        }
        // An expired lease (the primary lost contact with a majority of voters) is not a PostgreSQL
        // failure, and a flapping network must not accumulate a long backoff. Wait briefly, because
        // some processes may still be exiting.
        if killed && lease_expired {
            let reason = "PostgreSQL was killed because the primary lease expired";
            info!("{reason}");
            self.retry.delay_retry(reason, &self.context.config.timing);
            return;
        }
        self.context.metrics.record_postgres_crash();
        let disk_full = self.context.log_events.take_disk_full() || self.space.level.is_full();
        let fatal_message = self.context.log_events.last_fatal();
        // The next start has the higher minimums that PostgreSQL has just replayed.
        let was_below_minimums = fatal_message
            .as_ref()
            .is_some_and(|m| m.contains(BELOW_MINIMUMS_MESSAGE));
        if responding_since.is_none() && !was_below_minimums {
            self.retry.failed_starts += 1;
            let failed_twice = self.retry.failed_starts.is_multiple_of(2);
            if failed_twice && !disk_full {
                let reason = fatal_message.as_deref().unwrap_or(&status);
                self.parameters
                    .toggle_fallback(&self.context.volume, reason);
            }
            if self.retry.failed_starts > 2 {
                self.discard_rewound_data("PostgreSQL failed to start after the rewind");
            }
        }
        let reason = if disk_full {
            "PostgreSQL stopped because it ran out of disk space".to_owned()
        } else if killed {
            // A killed server logs nothing, so its last message is unrelated.
            "PostgreSQL was killed by SIGKILL, probably because it ran out of memory".to_owned()
        } else {
            let fatal_message = fatal_message.map(|s| format!(": {s}")).unwrap_or_default();
            format!("PostgreSQL exited unexpectedly ({status}){fatal_message}")
        };
        self.record_failure(reason);
    }
}
