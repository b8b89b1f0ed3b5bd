//! The state of a worker pool, which is an input of every part of the autoscaler.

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
    /// The number of workers with steps in progress.
    pub busy: u32,
}
