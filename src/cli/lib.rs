//! The subcommands of the `kubectl domicile` plugin, which the `domicile` binary also offers.
//!
//! [`Command`] lists the subcommands. Each has a module with its arguments and its implementation.
//! This crate must not depend on the server crates that run only on Linux.
//!
//! Commands read their inputs first and render them with pure functions, so that the output can be
//! tested without a cluster. Inspecting a store (a replicated PostgreSQL cluster) requires only
//! read access to the store and its pods, and requesting an action requires permission to update
//! the store. Errors name the missing permission.

pub mod attest;
pub mod backups;
pub mod blocked;
pub mod bulk_import;
pub mod crds;
pub mod desk;
pub mod drill;
pub mod drill_report;
pub mod errors;
pub mod explain;
pub mod explain_policy;
pub mod explain_region;
pub mod explain_workflow;
pub mod gateway_session;
pub mod lost_keys;
pub mod output;
pub mod postgres_query;
pub mod process;
pub mod promote_and_fence;
pub mod psql;
pub mod report;
pub mod requests;
pub mod rotate_ca;
pub mod shared_secret;
pub mod slow;
pub mod sql_redaction;
pub mod status;
pub mod topology;

mod annotations;
mod audit_log;
mod availability;
mod cluster;
mod command;
mod durations;
mod lookup;
mod pod_proxy;
mod terminal_text;
mod text_table;
mod watch;

pub use cluster::ClusterArgs;
pub use command::Command;
