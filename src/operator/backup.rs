//! The operator's part in backing up stores to object storage: validating the buckets, scheduling
//! base backups, reporting status and enforcing retention.
//!
//! - [`location`]: the `BackupLocation` controller
//! - [`store`]: the controller for stores' backups and restores
//! - [`metrics`]: the Prometheus metrics
//! - [`access`]: which buckets the operator may contact
//!
//! The instances write the backups, and continue to do so while the operator is down. This module
//! never decrypts a backup and never blocks the store controller.

pub mod access;
pub mod location;
pub mod metrics;
pub mod store;

use crate::common::context::format_error;

/// A failed reconcile, typically because a Kubernetes API call failed or timed out.
#[derive(Debug, thiserror::Error)]
#[error("{}", format_error(.0))]
pub struct BackupReconcileError(#[from] anyhow::Error);
