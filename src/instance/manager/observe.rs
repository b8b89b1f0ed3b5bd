//! The observe phase of the instance manager's reconcile loop: reads the store (the
//! `PrivacyDataStore` resource), the mounted Secrets, the volume, finished jobs and PostgreSQL's
//! status.
//!
//! Each read has a bounded cost. This phase updates the manager's cached state and leaves decisions
//! to `plan`. It also installs a new certificate, which must be in place before PostgreSQL reads
//! it.

use tracing::{info, warn};

use super::Manager;
use super::plan::{self, AssignedRole, Freshness, ObservedInstance, ServerState};
use crate::agent::AgentInput;
use crate::apiserver::store_view;
use crate::multi_cluster;
use crate::postgres::binaries::{BinariesError, Installations};
use crate::postgres::postmaster::RunMode;
use domicile_failover::DesiredMode;
use domicile_shared::tls::Certificate;

impl Manager {
    /// Collects all inputs from which `plan` chooses the next step.
    pub(super) async fn observe(&mut self) -> ObservedInstance {
        let root = self.context.volume.root();
        let snapshots = &mut self.channels.clusters.snapshot;
        if let Some(changed) = self.store_cache.update(snapshots, root) {
            let instance = &self.context.config.instance;
            let disk = store_view::instance_status(&changed, instance).and_then(|e| e.disk.clone());
            if let Some(disk) = disk
                && let Err(e) =
                    multi_cluster::disk_identity::record_disk_id(&self.context.volume, &disk)
            {
                warn!(
                    error = format!("{e:#}"),
                    "failed to record the ID of the underlying disk on the data volume; the ID is used to detect a restore from a snapshot"
                );
            }
            let _ = self.channels.agent.input.send(AgentInput::Store(changed));
        }
        if let Some(certificate) = self.secrets.reload_if_due(&self.context.config) {
            self.apply_certificate(certificate);
        }
        self.read_backup_agreement();
        if let Ok(space) = self.context.volume.space() {
            self.disk.space = space;
            self.context.metrics.set_volume_space(space.0, space.1);
        }
        let (metrics, log_events) = (&self.context.metrics, &self.context.log_events);
        metrics.record_client_errors(log_events.client_errors());
        metrics.record_canceled_commits(log_events.canceled_commits());
        if self.postgres.is_none() && self.job.is_none() {
            self.disk.content = self.context.volume.content();
        }
        self.clear_finished_rebuild();
        self.report_wiped_volume();
        self.cancel_outdated_rebuild();
        self.collect_job();
        self.select_binaries().await;
        self.observe_upgrade();
        if let Some(error) = self.channels.agent.server.take_restart_error() {
            self.parameters.failed_decrease = Some(error);
        }
        if self.parameters.finish_validation() {
            self.retry.failed_starts = 0;
            // Without the current minimums, a lowered parameter would cause a useless restart.
            let run_mode = self.postgres.as_ref().map(|p| p.process.mode());
            if run_mode.is_some_and(|mode| mode != RunMode::Bootstrap) {
                self.refresh_minimums().await;
            }
        }
        if let (Some(store), Some(job_context)) = (&self.store_cache.store, self.job_context()) {
            let requested = store.spec.postgres.with_libraries();
            self.parameters.start_validation(&requested, job_context);
        }
        self.poll_postgres().await;
        self.track_space();
        self.allow_switchover_if_slots_ready();
        self.observed_state()
    }

    /// Selects the installation for the data's major version, or for the primary's if this instance
    /// is about to clone it.
    async fn select_binaries(&mut self) {
        let (config, disk) = (&self.context.config, &mut self.disk);
        if !matches!(disk.binaries, Some(Ok(_))) {
            let previous = Some(config.previous_postgres.as_path());
            let found =
                Installations::find(config.bin.as_deref(), previous, &self.context.children);
            disk.installations = Some(found.await);
        }
        let Some(installations) = &self.disk.installations else {
            return;
        };
        if self.postgres.is_some() || self.job.is_some() {
            return;
        }
        let source = self.channels.agent.view.borrow().clone_source.clone();
        let primary = source.and_then(|source| source.major);
        let data = self.disk.data_major();
        if let Some((data, primary)) = data.zip(primary)
            && data != primary
            && !installations.has(data)
            && installations.has(primary)
        {
            // This volume has missed an upgrade, or has one that the store has abandoned.
            let _ = self.channels.agent.input.send(AgentInput::DataUnusable);
        }
        let selected = match (self.assigned_role(), primary) {
            (AssignedRole::Rebuild { .. }, Some(primary)) if installations.has(primary) => {
                installations.select(Some(primary))
            }
            (AssignedRole::Rebuild { .. }, Some(primary)) => installations
                .select(Some(primary))
                .and(Err(BinariesError::PrimaryVersionMissing(primary))),
            _ => installations.select(data),
        };
        let selected = Some(selected.cloned());
        if self.disk.binaries != selected {
            self.disk.binaries = selected;
            self.parameters.discard_validation();
            self.archiving = Default::default();
        }
    }

    fn apply_certificate(&self, certificate: Certificate) {
        if let Some(running) = &self.postgres {
            info!("certificate changed; reloading PostgreSQL");
            running.process.reload();
        }
        let _ = self
            .channels
            .agent
            .input
            .send(AgentInput::Certificate(certificate));
    }

    /// Returns the role that the failover protocol assigns to this instance.
    fn assigned_role(&self) -> AssignedRole {
        let view = self.channels.agent.view.borrow();
        if let Some(reason) = &view.freeze_message {
            return AssignedRole::Frozen(reason.clone());
        }
        match &view.desired_mode {
            DesiredMode::Stopped => AssignedRole::Fenced,
            DesiredMode::Primary if self.channels.agent.server.may_start_primary() => {
                match self.upgrade.requested.is_some() && view.upgrading {
                    true => AssignedRole::UpgradingPrimary,
                    false => AssignedRole::RestartingPrimary,
                }
            }
            DesiredMode::Primary => AssignedRole::Primary,
            // The agent has been notified of the finished clone but has not updated its view yet.
            // Do not clone again for the same request.
            DesiredMode::Rebuild if self.rebuild.finished => AssignedRole::Standby,
            DesiredMode::Rebuild => AssignedRole::Rebuild {
                source_ready: view.clone_source.is_some(),
            },
            DesiredMode::RelinkFrom(_) if self.rebuild.relinked => AssignedRole::Standby,
            DesiredMode::RelinkFrom(_) => AssignedRole::Relink,
            DesiredMode::Standby if view.configuration.is_none() => AssignedRole::Unknown,
            DesiredMode::Standby => AssignedRole::Standby,
        }
    }

    /// Builds the planner's input from the cached state.
    pub(super) fn observed_state(&self) -> ObservedInstance {
        let freshness = if self.store_cache.live {
            Freshness::Live
        } else if self.context.started_at.elapsed()
            >= self.context.config.timing.use_cached_store_after
        {
            Freshness::Cached
        } else {
            Freshness::AwaitingApiServer
        };
        ObservedInstance {
            name: self.context.config.instance.clone(),
            store: self
                .store_cache
                .store
                .as_ref()
                .map(|s| store_view::summarize(s, freshness, self.store_cache.pending.clone())),
            content: self.disk.content.clone(),
            has_leftovers: self.job.is_none() && self.context.volume.has_leftovers(),
            image_version: match &self.disk.binaries {
                Some(Ok(p)) => plan::ImageVersion::Major(p.major),
                Some(Err(error)) => plan::ImageVersion::Missing(error.to_string()),
                None => plan::ImageVersion::Missing(
                    "the PostgreSQL binaries have not been located yet".to_owned(),
                ),
            },
            server: self.postgres.as_ref().map_or(ServerState::Stopped, |p| {
                ServerState::Running(p.process.mode())
            }),
            job: self.job.as_ref().map(super::Job::status_message),
            has_certificate: self.secrets.certificate.is_some(),
            has_credentials: self.secrets.credentials.is_some(),
            parameters_validated: self.store_cache.store.as_ref().is_some_and(|s| {
                self.parameters
                    .is_validated(&s.spec.postgres.with_libraries())
            }),
            backoff: self.retry.active_backoff(),
            role: self.assigned_role(),
            had_data: self.channels.agent.view.borrow().has_held_data,
        }
    }
}
