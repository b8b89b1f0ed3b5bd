//! Tracks, for the failover agent, whether this PostgreSQL instance may shut down. A serving
//! primary must switch over first. Any other instance may shut down as soon as that is requested.

#[derive(Default)]
pub(super) struct ShutdownState {
    requested: bool,
    stopped_for_switchover: bool,
}

impl ShutdownState {
    pub(super) fn request_shutdown(&mut self) {
        self.requested = true;
    }

    pub(super) fn is_requested(&self) -> bool {
        self.requested
    }

    /// Records that PostgreSQL was shut down cleanly for a switchover.
    pub(super) fn record_stopped(&mut self) {
        self.stopped_for_switchover = true;
    }

    /// Records that PostgreSQL is serving as the primary again.
    pub(super) fn record_promoted(&mut self) {
        self.stopped_for_switchover = false;
    }

    /// Returns true once PostgreSQL has stopped for a switchover. After a shutdown request, also
    /// returns true if this instance is not `serving` as the primary.
    pub(super) fn may_shut_down(&self, serving: bool) -> bool {
        self.stopped_for_switchover || (self.requested && !serving)
    }
}
