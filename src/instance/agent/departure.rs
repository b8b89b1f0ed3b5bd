//! Tracks whether the instance may shut down, which a primary may do only after a switchover.

#[derive(Default)]
pub(super) struct Departure {
    asked_for: bool,
    stopped: bool,
}

impl Departure {
    pub(super) fn ask(&mut self) {
        self.asked_for = true;
    }

    /// Records that PostgreSQL was shut down cleanly for a switchover.
    pub(super) fn note_stopped(&mut self) {
        self.stopped = true;
    }

    /// Records that PostgreSQL is serving as the primary again.
    pub(super) fn note_promoted(&mut self) {
        self.stopped = false;
    }

    /// Returns whether no switchover remains to be done. This includes a primary that stopped
    /// serving for another reason.
    pub(super) fn complete(&self, serving: bool) -> bool {
        self.stopped || (self.asked_for && !serving)
    }
}
