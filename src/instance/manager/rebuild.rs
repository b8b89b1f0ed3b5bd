//! The instance manager's rebuild of a standby's data directory from another instance, with
//! `pg_rewind` or by cloning it.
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
use crate::postgres::rewind::{self, UpstreamSource};
use crate::postgres::settings;
use crate::postgres::volume::{self, RewindState, Volume};
use domicile_failover::{DesiredMode, EraHistory};

/// The name of the rewind job in metrics.
pub(super) const REWIND_JOB: &str = "rewind";

/// Progress of rebuilding the data directory.
pub(super) struct RebuildState {
    /// The source of the clone or rewind that is running.
    pub(super) source: Option<UpstreamSource>,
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
            source: None,
            finished: false,
            relinked: false,
            rewound: is_rewound(volume),
            rewind_failed: false,
            reported_lost: false,
        }
    }

    /// Records that a job succeeded. Returns the source's history if the job was a clone or rewind.
    pub(super) fn finish(&mut self) -> Option<EraHistory> {
        let history = self.source.take()?.history;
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
            is_standby: source.is_standby,
            system_identifier: identifier.to_owned(),
            instance: self.context.config.instance.clone(),
            timeout_seconds: settings::replication_timeout(self.store_cache.detection_seconds()),
            stall_timeout: self.context.config.timing.clone_stall_timeout,
        };
        self.rebuild.source = Some(source.clone());
        let role = if source.is_standby {
            "standby"
        } else {
            "primary"
        };
        // Rewind only once. A data directory that is still unusable afterward must be re-cloned.
        let can_rewind = replace
            && self.disk.data_major() == Some(job_context.binaries.major)
            && !self.rebuild.rewound;
        if can_rewind && !self.rebuild.rewind_failed {
            let description = format!(
                "rewinding the data directory to {role} {} with pg_rewind",
                source.upstream.name
            );
            self.start_job(REWIND_JOB, &description, async move {
                Box::pin(rewind::rewind(&job_context, &from, &source, &certificate)).await
            });
        } else {
            let description = format!(
                "cloning the data directory from {role} {}",
                source.upstream.name
            );
            self.start_job("clone", &description, async move {
                Box::pin(jobs::clone_instance(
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

    /// Cancels a clone or rewind once the agent has chosen another source. The old one may be
    /// frozen, and the result would not continue the store's WAL.
    pub(super) fn cancel_outdated_rebuild(&self) {
        let view = self.channels.agent.view.borrow();
        if let (Some(job), Some(old), Some(new)) =
            (&self.job, &self.rebuild.source, &view.clone_source)
            && (&old.upstream.name, &old.history) != (&new.upstream.name, &new.history)
        {
            job.task.handle.abort();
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
        if view.desired_mode != DesiredMode::Rebuild {
            self.rebuild.finished = false;
        }
        self.rebuild.relinked &= matches!(view.desired_mode, DesiredMode::RelinkFrom(_));
    }

    /// Tells the agent that the volume no longer holds any data, which the agent cannot detect
    /// itself.
    pub(super) fn report_wiped_volume(&mut self) {
        // If elections need this instance's WAL, wait for a source to clone from. Until then, a
        // volume that is mounted late or is restored keeps counting. An empty volume votes without
        // data in any case.
        let view = self.channels.agent.view.borrow();
        let empty = match &self.disk.content {
            VolumeContent::Empty => true,
            // Only leftovers of this instance's own data count, not unrelated files.
            VolumeContent::Incomplete(_) => view.has_held_data,
            _ => false,
        };
        let wiped = empty
            && self.postgres.is_none()
            && self.job.is_none()
            && self.store_cache.store.is_some()
            && (view.clone_source.is_some() || !view.is_wal_needed);
        if wiped && !self.rebuild.reported_lost {
            let _ = self.channels.agent.input.send(AgentInput::Wiped);
        }
        self.rebuild.reported_lost = wiped;
    }
}
