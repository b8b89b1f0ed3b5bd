//! Decides what to do with PostgreSQL during and at the end of a freeze. The decision is a pure
//! function.
//!
//! PostgreSQL is never resumed after its lease has expired: the other instances may have elected a
//! new primary, and the old one would answer its clients again.

use crate::postgres::halt::Motion;

/// Inputs of the decision.
#[derive(Clone, Copy, Debug)]
pub(super) struct StandstillSeen {
    pub(super) processes: Motion,
    /// The freeze has expired or was canceled.
    pub(super) over: bool,
    pub(super) lease_over: bool,
    /// The drill requires open sessions to hang instead of being closed.
    pub(super) sessions_hang: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StandstillStep {
    /// Suspend PostgreSQL's processes.
    Stop,
    /// Do nothing.
    Hold,
    /// Resume the processes and rejoin the protocol.
    GoOn,
    /// Kill the processes without resuming them.
    Kill,
    /// Rejoin the protocol. PostgreSQL is not running.
    End,
}

pub(super) fn next_step(seen: StandstillSeen) -> StandstillStep {
    match (seen.processes, seen.over) {
        (Motion::Gone, true) => StandstillStep::End,
        (Motion::Gone, false) => StandstillStep::Hold,
        // A process that is running at this point was not suspended in time, or was resumed
        // externally.
        (Motion::Moves, _) | (Motion::Stands, true) if seen.lease_over => StandstillStep::Kill,
        (Motion::Stands, false) if seen.lease_over && !seen.sessions_hang => StandstillStep::Kill,
        (_, true) => StandstillStep::GoOn,
        (Motion::Moves, false) => StandstillStep::Stop,
        (Motion::Stands, false) => StandstillStep::Hold,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_outlived_its_lease_is_killed_and_never_goes_on() {
        use Motion::{Gone, Moves, Stands};
        use StandstillStep::{End, GoOn, Hold, Kill, Stop};
        let of = |processes, over, lease_over, sessions_hang| {
            next_step(StandstillSeen {
                processes,
                over,
                lease_over,
                sessions_hang,
            })
        };
        for hang in [false, true] {
            for lease_over in [false, true] {
                assert_eq!(of(Gone, false, lease_over, hang), Hold);
                assert_eq!(of(Gone, true, lease_over, hang), End);
            }
            assert_eq!(of(Moves, false, false, hang), Stop);
            assert_eq!(of(Stands, false, false, hang), Hold);
            assert_eq!(of(Moves, true, false, hang), GoOn);
            assert_eq!(of(Stands, true, false, hang), GoOn, "freeze ended within the lease");
            assert_eq!(
                of(Moves, false, true, hang),
                Kill,
                "resumed externally, or never suspended"
            );
            assert_eq!(of(Moves, true, true, hang), Kill);
            assert_eq!(of(Stands, true, true, hang), Kill);
        }
        assert_eq!(of(Stands, false, true, true), Hold, "its sessions hang");
        assert_eq!(of(Stands, false, true, false), Kill);
    }
}
