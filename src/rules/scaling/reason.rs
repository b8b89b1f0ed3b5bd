//! The reasons that the autoscaler gives for the size of a worker pool (the pods that execute
//! privacy requests in one region). The operator formats them as messages.
//!
//! A step is the work for one request at one target (a system to erase or export data from). The
//! backlog is the set of open steps in the ledger.

use crate::scaling::LedgerTime;
use crate::scaling::backlog::BacklogError;

/// The factor that requires the most workers at a target.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum ScalingDriver {
    /// There is no work.
    #[default]
    Idle,
    /// The backlog is unknown.
    Unknown,
    /// There is work, and one worker can finish it in time.
    LightLoad { target: String },
    /// The steps that are due by a deadline.
    Deadline {
        target: String,
        deadline: LedgerTime,
        /// The number of steps due by the deadline.
        steps: u64,
    },
    /// Keeping up with new arrivals, so that new requests do not wait.
    Arrivals {
        target: String,
        /// The number of steps submitted within the last minute.
        steps: u64,
    },
}

/// The reason for a pool's desired size.
#[derive(Clone, Debug, PartialEq)]
pub enum ScalingReason {
    /// The backlog requires this size.
    Backlog(ScalingDriver),
    /// The pool's `min` or `max` determines the size.
    PoolLimit(ScalingDriver),
    /// More workers were needed within the stabilization window.
    Stabilizing,
    /// This many workers are busy, or will be for a while.
    Busy,
    /// No step is due, but a worker must keep checking the omissions that block requests. An
    /// omission is data at a target that no erasure rule covers. It blocks requests unless a user
    /// accepts it.
    WatchingBlockers,
    /// The ledger failed over recently, so the pool grows gradually.
    AfterFailover(ScalingDriver),
    /// The ledger's server has no connections for more workers.
    ConnectionLimit(ScalingDriver),
    /// The backlog is unknown, so the size is unchanged.
    BacklogUnknown(BacklogError),
    /// The backlog has been unknown for a while and the pool is empty, so one worker is started.
    FallbackWorker(BacklogError),
}
