//! The worker autoscaler: computes how many workers each region needs to meet the legal deadlines
//! of privacy requests, and which steps will be late regardless.
//!
//! A step is the work for one request at one target (a system to erase or export data from).
//! Workers are the pods that execute steps, in one pool per region. The operator polls the ledger
//! (the database of requests and steps) and applies the result. All times are passed in, and
//! deadlines use the ledger's clock.
//!
//! # Algorithm
//! Queue length alone says little: 100,000 steps of 30 seconds that are due in 25 days need three
//! workers, whereas 40 steps of 20 minutes that are due in an hour need one worker each. Workers
//! take the earliest deadline first, so for each deadline, all work that is due by then must fit
//! into the remaining time. The tightest deadline determines the pool size ([`workers_needed()`]).
//!
//! The pool also keeps up with new arrivals, so that new requests do not wait. For that purpose, a
//! worker is added only if the time saved exceeds the cost of starting it.
//!
//! # Invariants
//! - A failed, stale, partial or inconsistent sample ([`BacklogError`]) never scales a pool down.
//! - A pool shrinks only to the highest need within the stabilization window, and never below the
//!   number of workers that are or will soon be busy, because their work would only have to be done
//!   later.
//! - After a failover, a pool grows gradually. It never grows beyond the connection capacity of the
//!   ledger's server.
//!
//! # Modules
//! - `backlog`, `pool_state`: the inputs
//! - `sample_filter`: rejects implausible backlog samples
//! - `estimates`: running estimates of starting workers, arrival load and step duration
//! - `startup_time`: how long a new worker takes to become ready
//! - `workers_needed`: the number of workers that one target needs
//! - `workers_by_region`: distributes those workers over regions
//! - `autoscaler`: combines these parts and decides the size of each pool
//! - `reason`: the reasons that a decision reports
//!
//! `make bench-scaling` runs the algorithm on thousands of simulated days.

mod autoscaler;
mod backlog;
mod estimates;
mod pool_state;
mod reason;
mod sample_filter;
mod startup_time;
mod workers_by_region;
mod workers_needed;

pub use autoscaler::{
    Autoscaler, DeadlineForecast, DesiredWorkers, MissedDeadline, ScalingDecision, ScalingSettings,
};
pub use backlog::{BacklogError, BacklogSample, DueSteps, StepDuration, TargetQueue};
pub use pool_state::PoolState;
pub use reason::{ScalingDriver, ScalingReason};
pub use startup_time::StartupTimeEstimator;
pub use workers_needed::{LateSteps, WorkerCapacity, WorkersNeeded, late_steps, workers_needed};

/// Seconds since the Unix epoch, by the ledger's clock.
pub type LedgerTime = f64;

#[cfg(test)]
mod tests;
