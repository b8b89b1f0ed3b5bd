//! The protocol for failover drills (chaos tests) of a multi-cluster store.
//!
//! A store has at most one open run. Its *coordinator* is the cluster that generates the load and
//! computes the verdict. The other clusters that have the same `FailoverDrill` are *participants*,
//! and copy the result. The *victim* is the primary's cluster.
//!
//! An open run is a lease, because a database lock would not survive the failover. Any operator
//! closes a run whose coordinator has stopped renewing it.
//!
//! - `run`: the records of open and closed runs
//! - `declaration`: what every cluster publishes while a drill is due or running
//! - `start`: selects the coordinator, and opens or joins a run
//! - `fault`: orders, claims and supervises the fault

mod declaration;
mod fault;
mod run;
mod start;

pub use self::declaration::{
    DrillDeclaration, DueDrill, StoreObservation, is_active, merge_observations, participate,
};
pub use self::fault::{
    CLAIM_TIMEOUT, ParticipantStep, Supervision, claim_fault, complete_fault, order_fault,
    participant_step, supervise,
};
pub use self::run::{
    FaultOrder, FaultState, Primary, SharedRun, StopReason, blocks_disruption, close_run,
    current_run, expire_runs, leave_run, stop_run,
};
pub use self::start::{RunRole, StartDecision, decide_start, enter_run};

#[cfg(test)]
mod tests;
