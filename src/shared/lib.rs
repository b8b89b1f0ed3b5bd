//! Utilities shared by Domicile's components.
//!
//! - [`backoff`]: exponential retry delays
//! - [`ca_ids`]: key identifiers of certificate authorities
//! - `clock`: the monotonic clock for lease expiry (Linux only)
//! - [`encryption`]: public-key encryption with age
//! - [`files`]: atomic file replacement
//! - [`html`]: HTML escaping
//! - [`http`]: HTTP servers for probes, metrics and commands
//! - [`log_format`]: the JSON log format
//! - [`lsn`]: the text form of WAL positions
//! - [`postgres`]: connections to the primary of a PostgreSQL cluster
//! - [`progress`]: the progress of long copies
//! - [`root_cas`]: the CAs that are trusted by default
//! - [`target_error`]: errors of external systems, without personal data
//! - [`telemetry`]: logging setup and metrics responses
//! - [`tls`]: certificates and credentials from mounted Secrets
//! - [`tls_error`]: explanations of TLS handshake failures
//!
//! This crate contains no logic specific to stores (the managed PostgreSQL clusters) or privacy
//! requests.

pub mod backoff;
pub mod ca_ids;
// The kubectl plugin uses this crate and is also built for other systems.
#[cfg(target_os = "linux")]
pub mod clock;
pub mod encryption;
pub mod files;
pub mod html;
pub mod http;
pub mod log_format;
pub mod lsn;
pub mod postgres;
pub mod progress;
pub mod root_cas;
pub mod target_error;
pub mod telemetry;
pub mod tls;
pub mod tls_error;
