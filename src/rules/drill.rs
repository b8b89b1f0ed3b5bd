//! The decision logic of failover drills: chaos tests that inject a fault into a store (a
//! replicated PostgreSQL cluster) and measure downtime and data loss. A run is one execution of a
//! drill. The operator's drill controller calls these functions and acts on the results.
//!
//! The main functions, in the order of a run:
//!
//! - [`next_due`]: when the next run is due
//! - [`start_blockers`]: what prevents the run from starting, and [`end_after_start_timeout`] if it
//!   never can
//! - [`forecast()`]: whether the store would survive the fault
//! - [`affected_instances()`]: which instances the fault hits
//! - [`abort_reason`]: whether the run must end early
//! - [`is_failover_complete`]: whether the store has recovered
//! - [`verdict()`]: the result
//! - [`reports`]: the signed chain of reports
//!
//! Two modules support these functions. `store_status` reads facts from the status of a store and
//! its workflows. `erasure_load` evaluates the synthetic erasure requests that a drill can submit.
//!
//! Unknown state is never treated as healthy. The `status.instances` of a multi-cluster store must
//! list the instances of all its Kubernetes clusters.

mod affected_instances;
mod due;
mod erasure_load;
mod forecast;
mod preconditions;
pub mod reports;
mod running;
mod store_status;
mod verdict;

pub use affected_instances::{FaultLocationError, affected_instances};
pub use due::{DrillScheduleError, next_due};
pub use forecast::{ForecastError, end_after_start_timeout, forecast};
pub use preconditions::{StartContext, start_blockers};
pub use running::{InjectedFault, RunSnapshot, abort_reason, is_failover_complete, safety_limit};
pub use verdict::{DrillOutcome, RunEnd, verdict};

#[cfg(test)]
mod tests;
