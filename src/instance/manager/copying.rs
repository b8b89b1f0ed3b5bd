//! Rebuilds the data directory from the primary, by rewinding or cloning it.
//!
//! The failover protocol decides that a data directory must be replaced. This module chooses the
//! method, and reports the result or the loss of the data to the agent.

use tracing::warn;

use super::Manager;
use crate::agent::AgentInput;
use crate::apiserver::store_view;
use crate::postgres::data_directory::VolumeContent;
use crate::postgres::jobs::{self, CopyFrom};
use crate::postgres::volume::{self, Rewind, Volume};
use crate::postgres::{rewind, settings};
use domicile_failover::{History, Wanted};

/// The name of the rewind job in metrics.
pub(super) const REWIND: &str = "rewind";

/// Progress of rebuilding the data directory.
pub(super) struct CopyState {
    /// The history of the source, while a clone or rewind is running.
    pub(super) making_from: Option<History>,
    /// The rebuild has finished, but the agent has not processed that yet.
    pub(super) finished: bool,
    /// The data directory was rewound, and does not count toward the quorum yet.
    pub(super) rewound: bool,
    /// The rewind failed, so the next attempt is a clone.
    pub(super) cannot_rewind: bool,
    /// The agent has been told that the volume holds no data.
    reported_lost: bool,
}

/// Returns whether the volume has a rewind marker. An unreadable marker counts as present.
pub(super) fn is_rewound(volume: &Volume) -> bool {
    !matches!(volume::rewind(volume.root()), Ok(None))
}

impl CopyState {
    pub(super) fn read(volume: &Volume) -> Self {
        Self {
            making_from: None,
            finished: false,
            rewound: is_rewound(volume),
            cannot_rewind: false,
            reported_lost: false,
        }
    }

    /// Records that a job succeeded. Returns the source's history if the job was a clone or rewind.
    pub(super) fn finish(&mut self) -> Option<History> {
        let history = self.making_from.take()?;
        self.finished = true;
        self.cannot_rewind = false;
        Some(history)
    }
}

impl Manager {
    /// Starts to rebuild the data directory: with a rewind if that can work, and with a clone
    /// otherwise.
    pub(super) fn begin_copy(&mut self, replace: bool) {
        let (Some(store), Some(tools), Some(certificate)) = (
            &self.known.store,
            self.tools(),
            self.mounted.certificate.clone(),
        ) else {
            return;
        };
        let source = self.links.agent.view.borrow().source.clone();
        let identifier = store_view::system_identifier(store);
        let (Some(source), Some(identifier)) = (source, identifier) else {
            return;
        };
        let from = CopyFrom {
            upstream: source.upstream.clone(),
            system_identifier: identifier.to_owned(),
            instance: self.ground.config.instance.clone(),
            timeout_seconds: settings::replication_timeout(self.known.detection_seconds()),
            stall: self.ground.config.timing.clone_stall,
        };
        self.copy.making_from = Some(source.history.clone());
        // Rewind only once. A data directory that is still unusable afterward must be re-cloned.
        let whole =
            replace && matches!(self.disk.content, VolumeContent::Cluster(_)) && !self.copy.rewound;
        if whole && !self.copy.cannot_rewind {
            let words = format!(
                "rewinding the data directory to primary {} with pg_rewind",
                source.upstream.name
            );
            self.begin_job(REWIND, &words, async move {
                let rewound = Box::pin(rewind::rewind(&tools, &from, &source, &certificate));
                rewound.await.map_err(|e| format!("{e:#}"))
            });
        } else {
            let words = format!(
                "cloning the data directory from primary {}",
                source.upstream.name
            );
            self.begin_job("clone", &words, async move {
                Box::pin(jobs::clone(&tools, &from, replace, &certificate)).await
            });
        }
    }

    /// Gives up on a rewound data directory that has not caught up, by marking the rewind as
    /// incomplete so that it is re-cloned.
    pub(super) fn give_up_rewound(&mut self, why: &str) {
        // Keep a data directory that counts toward the quorum, even if its rewind marker still
        // exists.
        let counts = !self.links.agent.view.borrow().rebuilding;
        let done = matches!(
            volume::rewind(self.ground.volume.root()),
            Ok(Some(Rewind::Done))
        );
        if counts || !self.copy.rewound || !done {
            return;
        }
        warn!(reason = why, "discarding the rewound data directory");
        match volume::remember(self.ground.volume.root(), volume::REWIND, &Rewind::Begun) {
            Ok(()) => self.stop_postgres("the data directory must be re-cloned"),
            Err(e) => warn!(
                error = format!("{e:#}"),
                "failed to mark the rewound data directory as unusable"
            ),
        }
    }

    /// Removes the rewind marker once the data directory counts toward the quorum again.
    pub(super) fn forget_finished_rewind(&mut self) {
        if self.copy.rewound && !self.links.agent.view.borrow().rebuilding {
            match volume::forget_rewind(self.ground.volume.root()) {
                Ok(()) => self.copy.rewound = false,
                Err(e) => {
                    warn!(error = %e, "failed to remove the marker file of a completed data directory rewind");
                }
            }
        }
    }

    /// Clears `finished` once the agent no longer requests a rebuild, so that its next request
    /// starts a new one.
    pub(super) fn forget_finished_copy(&mut self) {
        let view = self.links.agent.view.borrow();
        if !matches!(view.wanted, Wanted::Copy(_) | Wanted::CopyOfAnyone) {
            self.copy.finished = false;
        }
    }

    /// Tells the agent that the volume no longer holds any data, which the agent cannot detect
    /// itself.
    pub(super) fn inform_agent(&mut self) {
        // Report this only once there is a primary to clone from. Until then, a volume that is
        // mounted late or is restored keeps its standing. An empty volume votes without data in any
        // case.
        let empty = match &self.disk.content {
            VolumeContent::Empty => true,
            // Only leftovers of this instance's own data count, not unrelated files.
            VolumeContent::Remains(_) => self.links.agent.view.borrow().held,
            _ => false,
        };
        let wiped = empty
            && self.postgres.is_none()
            && self.job.is_none()
            && self.known.store.is_some()
            && self.links.agent.view.borrow().source.is_some();
        if wiped && !self.copy.reported_lost {
            let _ = self.links.agent.input.send(AgentInput::Wiped);
        }
        self.copy.reported_lost = wiped;
    }
}
