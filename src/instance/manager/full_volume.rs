//! The instance manager's handling of a full data volume: measures the space, maintains the reserve
//! file, and informs the failover agent. [`crate::postgres::volume_space`] makes the decisions.

use std::time::Instant;

use tracing::{debug, info, warn};

use super::Manager;
use crate::agent::AgentInput;
use crate::apiserver::store_view;
use crate::postgres::volume_space::{SpaceLevel, SpaceSample, SpaceTracker};
use domicile_api::quantity::Quantity;

pub(super) const VOLUME_FULL_MESSAGE: &str = "the volume is full; increase spec.storage.size";

#[derive(Default)]
pub(super) struct SpaceState {
    pub(super) tracker: SpaceTracker,
    /// The level that the agent was last told.
    pub(super) level: SpaceLevel,
}

impl Manager {
    /// Returns `None` if the volume cannot be read, or the store is not known yet.
    pub(super) fn sample_space(&self) -> Option<SpaceSample> {
        let store = self.store_cache.store.as_deref()?;
        let pvc_size = store.status.as_ref().and_then(|s| s.volume_size.as_ref());
        let pvc_size = pvc_size.unwrap_or(&store.spec.storage.size);
        let (free, size) = self.context.volume.space().ok()?;
        Some(SpaceSample {
            size: size.min(pvc_size.parse().map_or(size, Quantity::whole_units)),
            free,
            reserved: self.context.volume.reserved_bytes(),
        })
    }

    /// Runs before PostgreSQL is started in the same tick, so that the reserve is released and the
    /// agent knows of that by then.
    pub(super) fn track_space(&mut self) {
        let Some(mut sample) = self.sample_space() else {
            return;
        };
        // The status carries the state across a restart of the pod.
        let store = self.store_cache.store.as_deref();
        let reported_full = store
            .and_then(|store| store_view::instance_status(store, &self.context.config.instance))
            .is_some_and(|entry| entry.volume_full == Some(true));
        let write_failed = self.context.log_events.take_failed_write()
            || (reported_full && !self.space.tracker.has_been_full());
        self.space
            .tracker
            .observe(Instant::now(), sample, write_failed);

        let running = self.postgres.as_ref();
        let takes_writes = running.is_some_and(|p| p.responding_since.is_some())
            && self.channels.agent.view.borrow().primary.is_some();
        let reserve = self.space.tracker.desired_reserve(sample, takes_writes);
        if reserve != sample.reserved {
            // Not every file system can preallocate, and a writer may have taken the space.
            if let Err(e) = self.context.volume.set_reserve(reserve) {
                debug!(error = %e, "failed to resize the reserve file on the volume");
            }
            sample = self.sample_space().unwrap_or(sample);
        }
        self.set_space_level(self.space.tracker.level(sample));
    }

    fn set_space_level(&mut self, level: SpaceLevel) {
        let previous = std::mem::replace(&mut self.space.level, level);
        if level == previous {
            return;
        }
        match (previous.is_full(), level.is_full()) {
            (false, true) => warn!("{VOLUME_FULL_MESSAGE}"),
            (true, false) => {
                info!("the volume has free space again");
                self.retry.record_success();
            }
            _ => {}
        }
        self.context.metrics.set_volume_full(level.is_full());
        let _ = self.channels.agent.input.send(AgentInput::Space(level));
    }
}
