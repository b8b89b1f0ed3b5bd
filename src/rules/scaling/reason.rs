//! The reasons for a pool's size. The operator formats them as messages.

use crate::scaling::Time;
use crate::scaling::reading::Doubt;

/// The factor that requires the most workers at a target.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Binding {
    /// There is no work.
    #[default]
    Nothing,
    /// The backlog is unknown.
    Unknown,
    /// There is work, and one worker can finish it in time.
    Some {
        target: String,
    },
    /// The steps that are due by a deadline.
    Deadline {
        target: String,
        by: Time,
        /// The number of steps due by the deadline.
        steps: u64,
    },
    /// Keeping up with new arrivals, so that new requests do not wait.
    Fresh {
        target: String,
        /// The number of steps submitted within the last minute.
        steps: u64,
    },
}

/// The reason for a pool's desired size.
#[derive(Clone, Debug, PartialEq)]
pub enum Reason {
    /// The backlog requires this size.
    Work(Binding),
    /// The pool's `min` or `max` determines the size.
    Limits(Binding),
    /// More workers were needed within the stabilization window.
    NeededLately,
    /// This many workers are busy, or will be for a while.
    Busy,
    /// No step is due, but requests are waiting for a change that only a worker can detect.
    Watches,
    /// The ledger failed over recently, so the pool grows gradually.
    AfterFailover(Binding),
    /// The ledger's server has no connections for more workers.
    Connections(Binding),
    /// The backlog is unknown, so the size is unchanged.
    Unknown(Doubt),
    /// The backlog has been unknown for a while and the pool is empty, so one worker is started.
    InCase(Doubt),
}
