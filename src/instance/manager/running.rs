//! Starts, polls and stops PostgreSQL, and handles its exit.
//!
//! State that is valid for only one run of the server lives in [`RunningPostgres`] and is dropped
//! when the server exits, so it cannot be attributed to the next run. `plan` decides when
//! PostgreSQL runs and in which mode.

use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::Manager;
use super::maintain::Upkeep;
use crate::agent::AgentInput;
use crate::postgres::postmaster::RunMode;
use crate::postgres::postmaster::{Postmaster, Stop, accepts_connections};
use crate::postgres::programs::Programs;
use crate::postgres::server::EndedPostgres;
use crate::postgres::session::Session;
use crate::postgres::vitals::{self, Vitals};
use crate::postgres::{hba, programs};
use crate::replication::{overlapping_wal, receiver, synchronous_rule};
use domicile_shared::files;

/// A running PostgreSQL server and its observed state.
pub(super) struct RunningPostgres {
    pub(super) process: Postmaster,
    /// When the manager requested a shutdown.
    pub(super) stopping: Option<Instant>,
    session: Option<Session>,
    /// The status polled in this tick, if the server responded.
    pub(super) vitals: Option<Vitals>,
    /// When the last successful poll was sent.
    pub(super) asked: Option<Instant>,
    /// When the server first responded.
    serves_since: Option<Instant>,
}

impl RunningPostgres {
    fn new(process: Postmaster) -> Self {
        Self {
            process,
            stopping: None,
            session: None,
            vitals: None,
            asked: None,
            serves_since: None,
        }
    }

    /// Returns the postmaster, dropping the connection and the observed state.
    pub(super) fn into_process(self) -> Postmaster {
        self.process
    }

    /// Returns the manager's connection, if one is open.
    pub(super) fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }
}

impl Manager {
    /// Returns the status polled in this tick, if PostgreSQL responded.
    pub(super) fn vitals(&self) -> Option<&Vitals> {
        self.postgres.as_ref()?.vitals.as_ref()
    }

    /// Writes the configuration files and starts PostgreSQL.
    pub(super) async fn start_postgres(&mut self, mode: RunMode) -> anyhow::Result<()> {
        let Some(Ok(programs)) = self.disk.programs.clone() else {
            anyhow::bail!("the PostgreSQL binaries were not found");
        };
        self.upkeep = Upkeep::default();
        let conf = self.ground.config.run.join("conf");
        let user = std::fs::read_to_string("/etc/passwd")
            .ok()
            .and_then(|text| hba::user_name(&text, nix::unistd::geteuid().as_raw()))
            .unwrap_or_else(|| "postgres".to_owned());
        let write =
            |name: &str, text: String| files::replace(&conf.join(name), text.as_bytes(), 0o600);
        write("pg_hba.conf", hba::hba())?;
        write(
            "pg_ident.conf",
            hba::ident(&self.ground.config.store, &user),
        )?;
        if let Some(certificate) = &self.mounted.certificate {
            certificate.install_server(&self.ground.config.run)?;
        }
        // Always start without an upstream. Whatever this instance promised in earlier elections,
        // it must not stream until the current primary is known.
        receiver::forsake(&self.ground.config.run)?;
        // Always start with a quorum that no standby can satisfy, so that an accidentally promoted
        // standby cannot acknowledge commits.
        synchronous_rule::write(&self.ground.config.run, synchronous_rule::NOBODY)?;
        if mode == RunMode::Standby {
            // PostgreSQL would refuse to start too, but in the meantime a hung WAL receiver could
            // keep acknowledging writes to a segment that is removed below.
            if !self.links.agent.server.is_over()? {
                anyhow::bail!("processes of the previous PostgreSQL server are still running");
            }
            let signal = self.ground.volume.data().join("standby.signal");
            if !signal.exists() {
                files::replace_durably(&signal, b"", 0o600)?;
            }
            let data = self.ground.volume.data();
            self.read_floors(&programs).await;
            match overlapping_wal::clear(&programs, &data, &self.ground.children).await {
                Ok(gone) if gone.is_empty() => {}
                Ok(gone) => info!(
                    timelines = ?gone,
                    "removed partially streamed WAL segments of a new timeline, because the same segments of an older timeline contain \
                     more WAL"
                ),
                Err(e) => warn!(error = %e, "failed to check for partially streamed WAL segments"),
            }
        }
        self.upkeep.counts_statements = self.can_count_statements(&programs);
        self.write_conf(mode)?;
        self.parameters.note_start();
        let process = Postmaster::start(
            &programs,
            &self.ground.volume.data(),
            &self.ground.config.run,
            mode,
            &self.ground.signs,
            &self.ground.children,
        )?;
        self.ground.metrics.started();
        self.links.agent.server.started(
            process.pid(),
            &self.ground.volume.data(),
            mode == RunMode::Founding,
        );
        let _ = self.links.agent.input.send(AgentInput::Started);
        self.postgres = Some(RunningPostgres::new(process));
        Ok(())
    }

    /// Reads from `pg_control` the primary's values of the parameters that a standby must match or
    /// exceed.
    pub(super) async fn read_floors(&mut self, programs: &Programs) {
        let data = self.ground.volume.data();
        match programs::control_settings(programs, &data, &self.ground.children).await {
            Ok(floors) => self.upkeep.floors = floors,
            Err(e) => {
                warn!(
                    error = %e,
                    "failed to read from pg_control the primary's settings that a standby must match or exceed, such as max_connections"
                );
            }
        }
    }

    /// Polls PostgreSQL's status, connecting first if necessary.
    pub(super) async fn query_postgres(&mut self) {
        let Some(running) = &mut self.postgres else {
            return;
        };
        running.vitals = None;
        if self.links.agent.view.borrow().stands_still.is_some() {
            return;
        }
        if running.session.as_ref().is_some_and(Session::closed) {
            running.session = None;
        }
        let limit = self.ground.config.timing.statement;
        if running.session.is_none() {
            // Check the PID file first. Premature connection attempts would make PostgreSQL log ten
            // errors per second.
            if !accepts_connections(&self.ground.volume.data(), running.process.pid()) {
                let patience = self.ground.config.timing.clone_stall;
                if running.stopping.is_none() && running.process.age() >= patience {
                    self.give_up_rewound(
                        "PostgreSQL did not reach a consistent recovery state in time",
                    );
                }
                return;
            }
            let (run, port) = (&self.ground.config.run, self.ground.config.port);
            match Session::connect(run, port, "postgres", limit).await {
                Ok(session) => running.session = Some(session),
                Err(e) => {
                    self.upkeep.trouble = Some(format!("{e:#}"));
                    return;
                }
            }
        }
        let Some(session) = &running.session else {
            return;
        };
        let asked = Instant::now();
        match vitals::read_vitals(session).await {
            Ok(vitals) => {
                running.asked = Some(asked);
                if running.process.mode() == RunMode::Standby
                    && !vitals.in_recovery
                    && self.links.agent.server.leads()
                {
                    running.process.promoted();
                }
                running.vitals = Some(vitals);
                self.upkeep.trouble = None;
                if running.serves_since.is_none() {
                    running.serves_since = Some(Instant::now());
                    self.retries.starts_in_vain = 0;
                    self.parameters.keep_working(&self.ground.volume);
                }
            }
            Err(e) => {
                warn!(
                    error = format!("{e:#}"),
                    "failed to query the status of PostgreSQL on this instance"
                );
                self.upkeep.trouble = Some(format!("{e:#}"));
                // Reconnect, because the late response to a timed-out query could be mistaken for
                // the response to a later one.
                running.session = None;
            }
        }
    }

    /// Requests a fast shutdown. Later calls escalate to an immediate shutdown once the timeout has
    /// passed.
    pub(super) fn stop_postgres(&mut self, why: &str) {
        let Some(running) = &mut self.postgres else {
            return;
        };
        match running.stopping {
            None => {
                info!(reason = why, "stopping PostgreSQL");
                running.stopping = Some(Instant::now());
                running.session = None;
                running.process.stop(Stop::Fast);
            }
            Some(since) if since.elapsed() >= self.ground.config.timing.stop => {
                running.process.stop(Stop::Immediate);
            }
            Some(_) => {}
        }
    }

    /// Classifies PostgreSQL's exit and sets the backoff before the next start.
    pub(super) fn handle_postgres_end(&mut self, status: Option<ExitStatus>) {
        let EndedPostgres {
            postmaster,
            by_agent,
            lease_over,
        } = self.links.agent.server.ended();
        let _ = self.links.agent.input.send(AgentInput::Ended {
            postmaster,
            by_agent,
        });
        let running = self.postgres.take();
        let asked = by_agent || running.as_ref().is_some_and(|p| p.stopping.is_some());
        let served = running.and_then(|p| p.serves_since);
        let killed =
            status.is_some_and(|s| s.signal() == Some(nix::sys::signal::Signal::SIGKILL as i32));
        let status = status.map_or_else(|| "unknown exit status".to_owned(), |s| s.to_string());
        if asked {
            info!(%status, "PostgreSQL stopped");
            return;
        }
        if self.links.agent.view.borrow().stands_still.is_some() {
            info!(%status, "PostgreSQL exited while a failover drill had suspended this instance");
            return;
        }
        if served.is_some_and(|since| since.elapsed() >= Duration::from_secs(60)) {
            self.retries.failures = 0;
        }
        // An expired lease is not a PostgreSQL failure, and a flapping network must not accumulate
        // a long backoff. Wait briefly, because some processes may still be exiting.
        if killed && lease_over {
            let why = "PostgreSQL was killed because the primary lease expired";
            info!("{why}");
            self.retries.rest(why, &self.ground.config.timing);
            return;
        }
        self.ground.metrics.crashed();
        let full = self.ground.signs.take_disk_full() || self.disk.space.0 < (16 << 20);
        let said = self.ground.signs.last_fatal();
        if served.is_none() {
            self.retries.starts_in_vain += 1;
            let again = self.retries.starts_in_vain.is_multiple_of(2);
            if again && !full {
                let why = said.as_deref().unwrap_or(&status);
                self.parameters.doubt(&self.ground.volume, why);
            }
            if self.retries.starts_in_vain > 2 {
                self.give_up_rewound("PostgreSQL failed to start after the rewind");
            }
        }
        let why = if full {
            let (free, size) = self.ground.volume.space().unwrap_or(self.disk.space);
            // Use the maximum backoff, because each attempt runs crash recovery and writes to the
            // volume.
            self.retries.failures = self.retries.failures.max(16);
            format!(
                "PostgreSQL stopped because the volume is full ({} of {} MiB free); increase spec.storage.size or free up space",
                free >> 20,
                size >> 20
            )
        } else if killed {
            // A killed server logs nothing, so its last message is unrelated.
            "PostgreSQL was killed by SIGKILL, probably because it ran out of memory".to_owned()
        } else {
            let said = said.map(|s| format!(": {s}")).unwrap_or_default();
            format!("PostgreSQL exited unexpectedly ({status}){said}")
        };
        self.fail(why);
    }
}
