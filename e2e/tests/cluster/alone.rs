//! Tests that must run one at a time, because they partition or relabel nodes, stop the operator,
//! measure an idle cluster or generate load.
//!
//! They run in alphabetical order. `at_rest` must come first, before any node is disrupted.

mod at_rest;
// A drill refuses to inject its fault if commit latency rises during ramp-up, which parallel tests
// cause.
mod drill_spike;
mod drills;
mod failover;
mod karpenter;
mod mistakes;
mod nodes;
mod operator;
mod overload;
mod surge;
mod traffic;
mod workers;
mod workload_identity;
