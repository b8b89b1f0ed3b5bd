//! Supervises the archiver process while backups are enabled.
//!
//! The manager tells the archiver whether this instance is the primary and which base backup to
//! take. It never waits for the archiver.

use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::process::{Child, Command};
use tracing::{info, warn};

use super::Manager;
use super::running::RunningPostgres;
use crate::archiving::SLOT;
use crate::archiving::orders::{self, ArchivingState, BaseState, Orders};
use crate::postgres::postmaster::RunMode;
use crate::postgres::reaper::Guard;
use crate::postgres::vitals::Vitals;
use domicile_api::privacy_data_store::FailedBackup;

/// Minimum time between two starts of the archiver.
const AGAIN: Duration = Duration::from_secs(5);
/// Archiving problems that last less than this, such as a brief bucket outage, are not reported.
const TOLD_AFTER: Duration = Duration::from_secs(60);

/// Amount of unarchived WAL that is considered normal.
const ON_ITS_WAY: u64 = 128 << 20;
const FAR_BEHIND: &str = "more than 128 MiB of WAL is waiting to be archived, either because WAL is written faster than it is \
    uploaded, or because archiving is catching up after an outage";

/// The archiver process and its last known status.
#[derive(Default)]
pub(super) struct Archiving {
    process: Option<(Child, Guard)>,
    started: Option<Instant>,
    told: Option<Orders>,
    pub(super) state: ArchivingState,
    trouble_since: Option<Instant>,
    /// Kept until the archiver starts another backup or completes this one.
    failed: Option<FailedBackup>,
}

impl Archiving {
    /// Returns why WAL archiving is failing or lagging, once that has lasted for
    /// `ERROR_GRACE_PERIOD`.
    pub(super) fn trouble(&self) -> Option<&str> {
        let lasts = self
            .trouble_since
            .is_some_and(|at| at.elapsed() >= TOLD_AFTER);
        let why = self.state.trouble.as_deref();
        why.or((self.state.behind > ON_ITS_WAY).then_some(FAR_BEHIND))
            .filter(|_| lasts)
    }

    /// Returns the last base backup that failed.
    pub(super) fn failed_backup(&self) -> Option<FailedBackup> {
        self.failed.clone()
    }

    fn hear(&mut self, state: ArchivingState) {
        let since = self.trouble_since;
        let now = || since.unwrap_or_else(Instant::now);
        let lacks = state.trouble.is_some() || state.behind > ON_ITS_WAY;
        self.trouble_since = lacks.then(now);
        match &state.base {
            Some(BaseState::Failed { id, why }) => {
                self.failed = Some(FailedBackup {
                    id: id.clone(),
                    message: why.chars().take(512).collect(),
                });
            }
            Some(BaseState::Running { .. } | BaseState::Done { .. }) => self.failed = None,
            None => {}
        }
        self.state = state;
    }
}

impl Manager {
    /// Keeps the archiver running, updates its directive, and reads its status.
    pub(super) async fn keep_archiving(&mut self, mode: RunMode, vitals: &Vitals) {
        if self.mounted.backup.is_none() {
            self.archiving = Archiving::default();
            if !self.mounted.holds_log() {
                self.drop_archive_slot(vitals).await;
            }
            return;
        }
        let view = self.links.agent.view.borrow().clone();
        let (Some(store), Some(configuration)) = (&self.known.store, &view.configuration) else {
            return;
        };
        let wanted = store
            .status
            .as_ref()
            .and_then(|s| s.backup.as_ref()?.wanted.as_ref());
        let ours = wanted.filter(|w| w.instance == self.ground.config.instance);
        let told = Orders {
            leads: mode == RunMode::Primary && view.serving && !vitals.in_recovery,
            term: configuration.term,
            eras: view.history,
            database: store.spec.database.name.clone(),
            owner: Some(store.spec.database.owner.clone()),
            backup: ours.map(|w| w.id.clone()),
        };
        let run = &self.ground.config.run;
        if self.archiving.told.as_ref() != Some(&told) {
            match orders::write_orders(run, &told) {
                Ok(()) => self.archiving.told = Some(told),
                Err(e) => {
                    warn!(error = %e, "failed to write the file that passes instructions to the WAL archiver process");
                }
            }
        }
        if let Some((process, _)) = &mut self.archiving.process
            && let Ok(Some(status)) = process.try_wait()
        {
            info!(%status, "the WAL archiver exited");
            self.archiving.process = None;
        }
        let rests = |at: Instant| at.elapsed() < AGAIN;
        if self.archiving.process.is_none() && !self.archiving.started.is_some_and(rests) {
            self.archiving.started = Some(Instant::now());
            if let Err(e) = self.start_archiving() {
                warn!(error = %e, "failed to start the WAL archiver");
            }
        }
        if let Some(state) = orders::read_state(&self.ground.config.run) {
            self.ground.metrics.archived(&state);
            self.archiving.hear(state);
        }
    }

    fn start_archiving(&mut self) -> std::io::Result<()> {
        let Some(Ok(programs)) = &self.disk.programs else {
            return Ok(());
        };
        let config = &self.ground.config;
        let mut command = Command::new(&config.program);
        command
            .arg("archive")
            .arg("--run-dir")
            .arg(&config.run)
            .arg("--port")
            .arg(config.port.to_string())
            .arg("--data")
            .arg(self.ground.volume.data())
            .arg("--bin")
            .arg(&programs.dir)
            .arg("--backup")
            .arg(&config.backup)
            .current_dir("/")
            .stdin(Stdio::null())
            .process_group(0)
            .kill_on_drop(true);
        let process = self.ground.children.spawn(command)?;
        let guard = self.ground.children.guard(&process);
        self.archiving.process = Some((process, guard));
        Ok(())
    }

    /// Drops the archive slot, which would otherwise retain WAL that is never uploaded.
    async fn drop_archive_slot(&self, vitals: &Vitals) {
        if !vitals.slots.iter().any(|slot| slot.name == SLOT) {
            return;
        }
        let session = self.postgres.as_ref().and_then(RunningPostgres::session);
        if let Some(session) = session {
            let sql = "SELECT pg_drop_replication_slot($1::text::name)";
            if let Err(e) = session.any(sql, &[SLOT]).await {
                warn!(
                    slot = SLOT,
                    error = format!("{e:#}"),
                    "failed to drop the replication slot of the WAL archiver"
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_stays_far_behind_is_trouble_though_nothing_fails() {
        let mut archiving = Archiving::default();
        let behind = |behind| ArchivingState {
            behind,
            ..ArchivingState::default()
        };
        archiving.hear(behind(ON_ITS_WAY + 1));
        assert_eq!(archiving.trouble(), None, "a short write burst is not reported");
        archiving.trouble_since = Instant::now().checked_sub(TOLD_AFTER);
        archiving.hear(behind(ON_ITS_WAY + 1));
        assert_eq!(archiving.trouble(), Some(FAR_BEHIND));
        archiving.hear(behind(ON_ITS_WAY));
        assert_eq!(archiving.trouble(), None);
    }
}
