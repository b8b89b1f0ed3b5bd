//! The desk: the web console in which a privacy team handles data subject requests, such as erasure
//! and access. One desk serves one workflow (a `RightsWorkflow` resource), whose requests are
//! stored in the ledger (a PostgreSQL database). A step is the work for one request at one target, a
//! system that holds personal data.
//!
//! - [`server`]: startup and shutdown of `domicile desk`
//! - [`settings`]: flags and configuration files
//! - [`sign_in`]: authentication and authorization
//! - [`user`]: the signed-in user and their permissions
//! - [`http_security`]: security headers, and host and origin checks
//! - [`state`]: state that all handlers share
//! - [`metrics`]: Prometheus metrics and health probes
//! - [`pages`]: routes and handlers
//! - `available_actions`: the actions that a user can take on a request
//! - `compliance_metrics`, `register`: the yearly reports
//! - `ui_text`, `email_status`, `evidence`, `audit_events`: text formatting
//!
//! The desk is stateless apart from a cached task list, so any number of replicas can run. It never
//! connects to a target. It shows a page only to
//! users whom the API server authorizes, and reveals a data subject's identifiers only after the
//! access is in the audit log.

pub mod http_security;
pub mod metrics;
pub mod pages;
pub mod server;
pub mod settings;
pub mod sign_in;
pub mod state;
pub mod user;

mod audit_events;
mod available_actions;
mod compliance_metrics;
mod email_status;
mod evidence;
mod register;
mod ui_text;

use domicile_letters::{self as letters, dates};
