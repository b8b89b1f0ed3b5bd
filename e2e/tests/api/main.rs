//! Tests the CRDs, admission policies and operator against a real API server with fake nodes.
//!
//! The tests need neither root nor containers: they write the status that the instances would
//! report. They require the `api` feature and the API server binaries that `testbed prepare`
//! builds.

mod access_boundaries;
mod caches;
mod corpus;
mod declared;
mod drift;
mod drill_command;
mod drill_shadow_workflow;
mod drill_simulators;
mod drills;
mod events;
mod fixture;
mod manual;
mod namespaces;
mod operator;
mod operator_processes;
mod ownership;
mod platforms;
mod pods;
mod reports;
mod samples;
mod scaling;
mod server;
mod spec;
mod status_patch;
mod store_report;
mod sweep;
mod without_node_labels;
mod workflows;
