//! Domicile's pure decision logic, for stores (replicated PostgreSQL clusters) and for privacy
//! requests such as GDPR erasure requests. The ledger is the database of those requests.
//!
//! - [`residency`]: which data is permitted in which region, and where data is located
//! - [`placement`]: the assignment of PostgreSQL instances to regions and zones
//! - [`deadlines`]: the legal deadlines of privacy requests
//! - [`scaling`]: the number of worker pods needed to meet those deadlines
//! - [`drill`]: the preconditions, progress and verdict of failover drills (chaos tests)
//! - [`whatif`]: the predicted effect of instance failures
//! - [`audit_log`]: signed checkpoints and offline verification of the audit log
//! - [`import`]: what the operator passes to an import
//! - [`schedule`]: cron schedules
//!
//! This crate performs no I/O and never reads the clock. Callers pass in the observed state and the
//! current time.

pub mod audit_log;
pub mod deadlines;
pub mod drill;
pub mod import;
pub mod placement;
pub mod residency;
pub mod scaling;
pub mod schedule;
pub mod whatif;
