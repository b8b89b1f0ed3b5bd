//! Protocol tests: a deterministic simulation with a model of PostgreSQL, a model checker, and
//! scripted event sequences.

#![allow(
    clippy::disallowed_methods,
    reason = "the tests read the clock to report durations and enforce time budgets"
)]

mod agent;
mod busy_machines;
mod chaos;
mod checker;
mod clusters;
mod events;
mod founding;
mod hand_overs;
mod handling;
mod oracle;
mod plan;
mod postgres;
mod replication;
mod rng;
mod simulation;
mod steps;
mod whole;
mod world;
