//! Accepts and executes data subjects' privacy requests.
//!
//! - [`gateway`]: accepts requests over HTTPS
//! - [`worker`]: claims steps, erases and verifies data, and produces exports
//! - [`export_format`]: the format in which exports pass from workers to gateways
//! - [`log_fields`]: the tracing fields that identify a request in the logs
//!
//! A data subject's identifier never appears in a log, a metric, an error or a name. A request is
//! acknowledged only once it is durable, and a step completes only with evidence.

pub mod export_format;
pub mod gateway;
pub mod log_fields;
pub mod worker;
