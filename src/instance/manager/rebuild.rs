//! The instance manager's rebuild of a standby's data directory from the primary, with `pg_rewind`
//! or by cloning it.
//!
//! The failover protocol decides that a data directory must be replaced. This module chooses the
//! method, and reports the result or the loss of the data to the failover agent, the task that runs
//! that protocol.

use tracing::warn;

use super::Manager;
use crate::agent::AgentInput;
use crate::apiserver::store_view;
use crate::postgres::data_directory::VolumeContent;
use crate::postgres::jobs::{self, CloneSource};
use crate::postgres::volume::{self, RewindState, Volume};
use crate::postgres::{rewind, settings};
use domicile_failover::{DesiredMode, EraHistory};

/// The name of the rewind job in metrics.
pub(super) const REWIND_JOB: &str = "rewind";

/// Progress of rebuilding the data directory.
pub(super) struct RebuildState {
    /// The source's WAL history (which primary wrote which range), while a clone or rewind is
    /// running.
    pub(super) source_history: Option<EraHistory>,
    /// The rebuild has finished, but the agent has not processed that yet.
    pub(super) finished: bool,
    /// Like `finished`, for an attempt to relink.
    pub(super) relinked: bool,
    /// The data directory was rewound, and does not count toward the quorum yet.
    pub(super) rewound: bool,
    /// The rewind failed, so the next attempt is a clone.
    pub(super) rewind_failed: bool,
    /// The agent has been told that the volume holds no data.
    reported_lost: bool,
}

/// Returns whether the volume has a rewind marker. An unreadable marker counts as present.
pub(super) fn is_rewound(volume: &Volume) -> bool {
    !matches!(volume::read_rewind_state(volume.root()), Ok(None))
}

impl RebuildState {
    pub(super) fn from_volume(volume: &Volume) -> Self {
        Self {
            source_history: None,
            finished: false,
            relinked: false,
            rewound: is_rewound(volume),
            rewind_failed: false,
            reported_lost: false,
        }
    }

    /// Records that a job succeeded. Returns the source's history if the job was a clone or rewind.
    pub(super) fn finish(&mut self) -> Option<EraHistory> {
        let history = self.source_history.take()?;
        self.finished = true;
        self.rewind_failed = false;
        Some(history)
    }
}

impl Manager {
    /// Starts to rebuild the data directory: with a rewind if that can work, and with a clone
    /// otherwise. `replace` means that a data directory already exists.
    pub(super) fn start_rebuild(&mut self, replace: bool) {
        let (Some(store), Some(job_context), Some(certificate)) = (
            &self.store_cache.store,
            self.job_context(),
            self.secrets.certificate.clone(),
        ) else {
            return;
        };
        let source = self.channels.agent.view.borrow().clone_source.clone();
        let identifier = store_view::system_identifier(store);
        let (Some(source), Some(identifier)) = (source, identifier) else {
            return;
        };
        let region = |instance: &str| {
            store_view::instance_status(store, instance).and_then(|entry| entry.region.as_deref())
        };
        let progress = job_context.progress.clone();
        let from = CloneSource {
            is_remote: region(&source.upstream.name) != region(&self.context.config.instance),
            upstream: source.upstream.clone(),
            system_identifier: identifier.to_owned(),
            instance: self.context.config.instance.clone(),
            timeout_seconds: settings::replication_timeout(self.store_cache.detection_seconds()),
            stall_timeout: self.context.config.timing.clone_stall_timeout,
        };
        self.rebuild.source_history = Some(source.history.clone());
        // Rewind only once. A data directory that is still unusable afterward must be re-cloned.
        let can_rewind = replace
            && self.disk.data_major() == Some(job_context.binaries.major)
            && !self.rebuild.rewound;
        if can_rewind && !self.rebuild.rewind_failed {
            let description = format!(
                "rewinding the data directory to primary {} with pg_rewind",
                source.upstream.name
            );
            self.start_job(REWIND_JOB, &description, async move {
                Box::pin(rewind::rewind(&job_context, &from, &source, &certificate)).await
            });
        } else {
            let description = format!(
                "cloning the data directory from primary {}",
                source.upstream.name
            );
            self.start_job("clone", &description, async move {
                Box::pin(jobs::clone_primary(
                    &job_context,
                    &from,
                    replace,
                    &certificate,
                ))
                .await
            });
            if let Some(job) = &mut self.job {
                job.progress = progress;
            }
        }
    }

    /// Gives up on a rewound data directory that has not caught up, by marking the rewind as
    /// incomplete so that it is re-cloned.
    pub(super) fn discard_rewound_data(&mut self, reason: &str) {
        // Keep a data directory that counts toward the quorum, even if its rewind marker still
        // exists.
        let in_quorum = !self.channels.agent.view.borrow().rebuilding;
        let rewind_completed = matches!(
            volume::read_rewind_state(self.context.volume.root()),
            Ok(Some(RewindState::Done))
        );
        if in_quorum || !self.rebuild.rewound || !rewind_completed {
            return;
        }
        warn!(reason = reason, "discarding the rewound data directory");
        match volume::write_state(
            self.context.volume.root(),
            volume::REWIND_FILE,
            &RewindState::Started,
        ) {
            Ok(()) => self.stop_postgres("the data directory must be re-cloned"),
            Err(e) => warn!(
                error = format!("{e:#}"),
                "failed to mark the rewound data directory as unusable"
            ),
        }
    }

    /// Removes the rewind marker once the data directory counts toward the quorum again.
    pub(super) fn clear_rewind_marker(&mut self) {
        if self.rebuild.rewound && !self.channels.agent.view.borrow().rebuilding {
            match volume::clear_rewind_state(self.context.volume.root()) {
                Ok(()) => self.rebuild.rewound = false,
                Err(e) => {
                    warn!(error = %e, "failed to remove the marker file of a completed data directory rewind");
                }
            }
        }
    }

    /// Clears `finished` once the agent no longer requests a rebuild, so that its next request
    /// starts a new one.
    pub(super) fn clear_finished_rebuild(&mut self) {
        let view = self.channels.agent.view.borrow();
        if !matches!(
            view.desired_mode,
            DesiredMode::RebuildFrom(_) | DesiredMode::RebuildFromAnyPrimary
        ) {
            self.rebuild.finished = false;
        }
        self.rebuild.relinked &= matches!(view.desired_mode, DesiredMode::RelinkFrom(_));
    }

    /// Tells the agent that the volume no longer holds any data, which the agent cannot detect
    /// itself.
    pub(super) fn report_wiped_volume(&mut self) {
        // Report this only once there is a primary to clone from. Until then, a volume that is
        // mounted late or is restored keeps counting in elections. An empty volume votes without
        // data in any case.
        let empty = match &self.disk.content {
            VolumeContent::Empty => true,
            // Only leftovers of this instance's own data count, not unrelated files.
            VolumeContent::Incomplete(_) => self.channels.agent.view.borrow().has_held_data,
            _ => false,
        };
        let wiped = empty
            && self.postgres.is_none()
            && self.job.is_none()
            && self.store_cache.store.is_some()
            && self.channels.agent.view.borrow().clone_source.is_some();
        if wiped && !self.rebuild.reported_lost {
            let _ = self.channels.agent.input.send(AgentInput::Wiped);
        }
        self.rebuild.reported_lost = wiped;
    }
}
