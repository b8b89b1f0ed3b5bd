//! Protocol tests: a deterministic simulation with a model of PostgreSQL, a model checker, and
//! scripted event sequences.

#![allow(
    clippy::disallowed_methods,
    reason = "the tests read the clock to report durations and for optional time limits"
)]

mod agent;
mod bootstrap;
mod busy_machines;
mod chaos;
mod convergence;
mod dispatch;
mod events;
mod fault_plan;
mod liveness;
mod model_checker;
mod multi_cluster;
mod oracle;
mod pauses;
mod postgres;
mod replication;
mod rng;
mod run_limit;
mod scripted;
mod simulation;
mod switchover;
mod upgrade;
mod world;
