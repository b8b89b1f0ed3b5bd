//! The subcommands of the `kubectl domicile` plugin, which the `domicile` binary also offers.
//!
//! A ledger is the database of privacy requests of one workflow (`RightsWorkflow`). A target is a
//! system that holds personal data, and a step is the work for one request at one target. The desk
//! is the web console.
//!
//! [`Command`] lists the subcommands. Each has a module with its arguments and its implementation.
//! The other modules support them:
//!
//! - `cluster`: connects to the Kubernetes cluster
//! - `lookup`: fetches the resource that a command names
//! - `identifier_args`: reads the identifiers of a data subject
//! - `yaml_stream`: parses manifests
//! - `annotations`: requests an action by annotating a resource
//! - `watch`: waits until a resource meets a condition
//! - `availability`: checks for a serving primary
//! - `pod_proxy`: queries a pod's HTTP port through the API server's proxy or a port-forward
//! - `port_forward`: forwards a local port to a pod or Service
//! - `gateway_session`: connects to the HTTPS API for privacy requests
//! - `postgres_query`: runs one SQL query in a PostgreSQL pod
//! - `topology`: loads the inputs of `explain policy` and `explain region`
//! - `audit_log`: verifies an exported audit log for `verify`
//! - `sql_redaction`: removes literals and comments from SQL text
//! - `output`, `text_table`, `terminal_text`, `durations`, `errors`: format what commands print
//! - `process`: sets up the runtime, signal handling and exit status
//!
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
pub mod discover;
pub mod drill;
pub mod drill_report;
pub mod errors;
pub mod explain;
pub mod explain_policy;
pub mod explain_region;
pub mod explain_workflow;
pub mod gateway_session;
pub mod legal_holds;
pub mod lost_keys;
pub mod output;
pub mod postgres_query;
pub mod process;
pub mod promote_and_fence;
pub mod psql;
pub mod report;
pub mod requests;
pub mod rotate_ca;
mod scan;
pub mod shared_secret;
pub mod slow;
pub mod sql_redaction;
pub mod status;
pub mod subject_lookup;
pub mod topology;

mod annotations;
mod audit_log;
mod availability;
mod cluster;
mod command;
mod durations;
mod identifier_args;
mod lookup;
mod pod_proxy;
mod port_forward;
mod terminal_text;
mod text_table;
mod watch;
mod yaml_stream;

pub use cluster::ClusterArgs;
pub use command::Command;
