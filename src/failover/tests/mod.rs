//! Protocol tests: a deterministic simulation with a model of PostgreSQL, a model checker, and
//! scripted event sequences.

#![allow(
    clippy::disallowed_methods,
    reason = "the tests read the clock to report durations and enforce time budgets"
)]

mod agent;
mod busy_machines;
mod chaos;
mod model_checker;
mod multi_cluster;
mod events;
mod bootstrap;
mod switchover;
mod dispatch;
mod oracle;
mod fault_plan;
mod postgres;
mod replication;
mod rng;
mod simulation;
mod scripted;
mod convergence;
mod world;
