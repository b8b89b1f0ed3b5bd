//! Decides whether to suspend, resume or kill PostgreSQL during and at the end of a freeze, in
//! which a failover drill (a chaos test) simulates a hung machine. The decision is a pure function.
//!
//! PostgreSQL is never resumed after its lease (a primary's time limit for serving) has expired:
//! the other instances may have elected a new primary, and the old one would answer its clients
//! again.

use crate::postgres::freeze::Liveness;

/// Inputs of the decision.
#[derive(Clone, Copy, Debug)]
pub(super) struct FreezeObservation {
    pub(super) processes: Liveness,
    /// The freeze has expired or was canceled.
    pub(super) freeze_ended: bool,
    pub(super) lease_expired: bool,
    /// The drill requires open sessions to hang instead of being closed.
    pub(super) sessions_hang: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FreezeStep {
    /// Suspend PostgreSQL's processes.
    Suspend,
    /// Do nothing.
    Hold,
    /// Resume the processes and take part in elections again.
    Resume,
    /// Kill the processes without resuming them.
    Kill,
    /// Take part in elections again. PostgreSQL is not running.
    Finish,
}

pub(super) fn next_step(observed: FreezeObservation) -> FreezeStep {
    match (observed.processes, observed.freeze_ended) {
        (Liveness::Exited, true) => FreezeStep::Finish,
        (Liveness::Exited, false) => FreezeStep::Hold,
        // A process that is running at this point was not suspended in time, or was resumed
        // externally.
        (Liveness::Running, _) | (Liveness::Frozen, true) if observed.lease_expired => {
            FreezeStep::Kill
        }
        (Liveness::Frozen, false) if observed.lease_expired && !observed.sessions_hang => {
            FreezeStep::Kill
        }
        (_, true) => FreezeStep::Resume,
        (Liveness::Running, false) => FreezeStep::Suspend,
        (Liveness::Frozen, false) => FreezeStep::Hold,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kills_instead_of_resuming_after_lease_expiry() {
        use FreezeStep::{Finish, Hold, Kill, Resume, Suspend};
        use Liveness::{Exited, Frozen, Running};
        let step_for = |processes, freeze_ended, lease_expired, sessions_hang| {
            next_step(FreezeObservation {
                processes,
                freeze_ended,
                lease_expired,
                sessions_hang,
            })
        };
        for hang in [false, true] {
            for lease_expired in [false, true] {
                assert_eq!(step_for(Exited, false, lease_expired, hang), Hold);
                assert_eq!(step_for(Exited, true, lease_expired, hang), Finish);
            }
            assert_eq!(step_for(Running, false, false, hang), Suspend);
            assert_eq!(step_for(Frozen, false, false, hang), Hold);
            assert_eq!(step_for(Running, true, false, hang), Resume);
            assert_eq!(
                step_for(Frozen, true, false, hang),
                Resume,
                "freeze ended within the lease"
            );
            assert_eq!(
                step_for(Running, false, true, hang),
                Kill,
                "resumed externally, or never suspended"
            );
            assert_eq!(step_for(Running, true, true, hang), Kill);
            assert_eq!(step_for(Frozen, true, true, hang), Kill);
        }
        assert_eq!(
            step_for(Frozen, false, true, true),
            Hold,
            "its sessions hang"
        );
        assert_eq!(step_for(Frozen, false, true, false), Kill);
    }
}
