//! The state of a worker pool (the pods that execute privacy requests in one region), which is an
//! input of every part of the autoscaler.

/// The current state and the size limits of a region's worker pool.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PoolState {
    pub region: String,
    pub min: u32,
    pub max: u32,
    /// The currently requested number of workers.
    pub workers: u32,
    /// The number of ready workers.
    pub ready: u32,
    /// The number of workers that are currently executing requests.
    pub busy: u32,
}
