//! Writes PostgreSQL's configuration files, and tracks whether the server has loaded them.

use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::{Manager, take_if_due};
use crate::postgres::postmaster::RunMode;
use crate::postgres::settings::{self, ConfigurationInput};
use crate::postgres::{hba, server_status};
use crate::residue;
use domicile_shared::files;

/// How often to query for parameters that are pending a restart, and to repeat a reload that had no
/// effect.
const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(30);

/// Whether PostgreSQL has a public key for the erasure journal. Workers read the key from
/// PostgreSQL, and erase without a journal entry if it has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum JournalKeyState {
    /// PostgreSQL will read the next `postgresql.conf` at startup, without a reload.
    #[default]
    BeforeStart,
    Absent,
    AwaitingReload,
    Loaded,
}

impl JournalKeyState {
    fn after_write(self, has_key: bool) -> Self {
        match self {
            _ if !has_key => Self::Absent,
            Self::BeforeStart | Self::Loaded => Self::Loaded,
            Self::Absent | Self::AwaitingReload => Self::AwaitingReload,
        }
    }

    fn after_reload(self) -> Self {
        match self {
            Self::AwaitingReload => Self::Loaded,
            other => other,
        }
    }
}

#[derive(Default)]
pub(super) struct ConfigurationState {
    /// The content of `postgresql.conf`.
    text: String,
    /// The fingerprint that PostgreSQL reports once it has loaded `text`.
    fingerprint: String,
    /// Whether PostgreSQL has loaded `text`.
    pub(super) is_loaded: bool,
    journal_key: JournalKeyState,
    reload_requested_at: Option<Instant>,
}

impl Manager {
    /// Writes `postgresql.conf` and `pg_hba.conf` if their content has changed, and returns whether it has.
    pub(super) fn write_conf(&mut self, mode: RunMode) -> std::io::Result<bool> {
        let Some(Ok(binaries)) = &self.disk.binaries else {
            return Ok(false);
        };
        let backups = self.journal_settings();
        let postgres = self
            .store_cache
            .store
            .as_ref()
            .map(|store| &store.spec.postgres);
        self.context
            .log_events
            .set_forwards_statements(postgres.is_some_and(|p| p.personal_data_in_logs.is_some()));
        let hba_conf = hba::render_hba_conf(postgres.map_or(&[], |p| &p.hba));
        let text = settings::render(&ConfigurationInput {
            major: binaries.major,
            system_identifier: self.system_identifier(),
            instance: &self.context.config.instance,
            listen: match mode {
                RunMode::Bootstrap => "",
                RunMode::Primary | RunMode::Standby => &self.context.config.listen,
            },
            port: self.context.config.port,
            run_dir: &self.context.config.run_dir,
            detection_seconds: self.store_cache.detection_seconds(),
            wal_budget: self.wal_budget(),
            is_erasure_target: self
                .store_cache
                .store
                .as_deref()
                .is_some_and(residue::is_erasure_target),
            all_instances_ready: self.maintenance.all_instances_ready,
            backups: backups.as_ref(),
            user_parameters: &self.parameters.in_use,
            primary_minimums: &self.maintenance.primary_minimums,
            stat_statements_enabled: self.maintenance.stat_statements_enabled,
            standby_slots: self.slot_sync.standby_slots.as_ref(),
            is_importing: self.maintenance.is_importing,
            rewrite_days: self.maintenance.residue.rewrite_days(),
        });
        let (_, hba_fingerprint) = settings::append_fingerprint(hba_conf.clone());
        let (text, fingerprint) =
            settings::append_fingerprint(format!("{text}# pg_hba.conf: {hba_fingerprint}\n"));
        if text == self.maintenance.conf.text {
            return Ok(false);
        }
        let path = self.context.config.run_dir.join("conf/postgresql.conf");
        files::replace(
            &path.with_file_name("pg_hba.conf"),
            hba_conf.as_bytes(),
            0o600,
        )?;
        files::replace(&path, text.as_bytes(), 0o600)?;
        let journal_key = self.maintenance.conf.journal_key;
        self.maintenance.conf = ConfigurationState {
            text,
            fingerprint,
            is_loaded: false,
            journal_key: journal_key.after_write(backups.is_some()),
            reload_requested_at: Some(Instant::now()),
        };
        Ok(true)
    }

    /// Returns whether PostgreSQL has loaded the key for the erasure journal, or will start with it.
    pub(super) fn records_erasures(&self) -> bool {
        self.journal_settings().is_some()
            && (self.postgres.is_none()
                || self.maintenance.conf.journal_key == JournalKeyState::Loaded)
    }

    pub(super) fn update_conf(&mut self, mode: RunMode) {
        match self.write_conf(mode) {
            Ok(true) => {
                info!("configuration changed; reloading PostgreSQL");
                if let Some(running) = &self.postgres {
                    running.process.reload();
                }
            }
            Ok(false) => {}
            Err(e) => warn!(error = %e, "failed to write the PostgreSQL configuration"),
        }
    }

    /// Applies changed parameters to a server that does not respond, because the old ones may be
    /// the cause. Restarts the server if it keeps rejecting queries after the reload.
    pub(super) fn reconfigure_unresponsive(&mut self, mode: RunMode) {
        self.update_conf(mode);
        let is_overdue = |at: Instant| at.elapsed() >= CONFIG_POLL_INTERVAL;
        let polled_at = self.postgres.as_ref().and_then(|p| p.polled_at);
        if self.maintenance.last_error.is_some()
            && self.parameters.has_changed_since_start()
            && !self.maintenance.conf.is_loaded
            && self
                .maintenance
                .conf
                .reload_requested_at
                .is_some_and(is_overdue)
            && polled_at.is_none_or(is_overdue)
        {
            self.stop_postgres("PostgreSQL does not respond, and its parameters have changed");
        }
    }

    /// Polls PostgreSQL until it has loaded the last written configuration, and periodically
    /// refreshes the parameters that are pending a restart.
    pub(super) async fn poll_loaded_configuration(&mut self) {
        let Some(running) = &self.postgres else {
            return;
        };
        let Some(session) = running.session() else {
            return;
        };
        let refresh_due = take_if_due(
            &mut self.maintenance.pending_restart_checked_at,
            CONFIG_POLL_INTERVAL,
        );
        if (refresh_due || !self.maintenance.conf.is_loaded)
            && let Ok((fingerprint, pending, rejected)) =
                server_status::read_configuration(session).await
        {
            self.maintenance.conf.is_loaded = fingerprint == self.maintenance.conf.fingerprint;
            self.maintenance.pending_restart = pending;
            self.parameters.rejected_by_libraries = rejected;
        }
        if self.maintenance.conf.is_loaded {
            self.parameters
                .record_loaded(&self.maintenance.primary_minimums);
            self.maintenance.conf.journal_key = self.maintenance.conf.journal_key.after_reload();
        } else if take_if_due(
            &mut self.maintenance.conf.reload_requested_at,
            CONFIG_POLL_INTERVAL,
        ) {
            // A postmaster that is still starting misses the reload, so repeat it.
            running.process.reload();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::JournalKeyState::{Absent, AwaitingReload, BeforeStart, Loaded};

    #[test]
    fn journal_key_counts_only_once_loaded() {
        let without_key = BeforeStart.after_write(false).after_reload();
        let written = without_key.after_write(true).after_write(true);
        assert_eq!((written, written.after_reload()), (AwaitingReload, Loaded));
        // Neither a restart nor a change to another setting interrupts the journal.
        assert_eq!(BeforeStart.after_write(true).after_write(true), Loaded);
        assert_eq!(Loaded.after_write(false), Absent);
    }
}
