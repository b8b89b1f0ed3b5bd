//! The storage format of the backups of a PostgreSQL cluster in an S3-compatible bucket. Shared by
//! the instances, which write and restore backups, and the operator, which prunes them.
//!
//! A ledger is the database of privacy requests of one workflow (`RightsWorkflow`).
//!
//! - [`layout`]: object names
//! - [`mounted_secret`]: the bucket settings that instances and restores receive
//! - [`bucket`]: reading, writing, listing and deleting objects
//! - [`codec`]: compression and encryption
//! - [`base_backup`]: base backup metadata and selection
//! - [`wal_listing`], [`wal_summary`]: listing the archived WAL, and holding it in compact form
//! - [`erasure_journal`]: the erasures of personal data that a restore must replay
//! - [`restore_request`]: the parameters of a restore
//! - [`retention`]: which backups, WAL and keys have expired
//! - [`bucket_location`]: a bucket's region and replication targets
//!
//! This crate talks to neither Kubernetes nor PostgreSQL. Everything that it writes is encrypted,
//! except for the few metadata files that describe how to read the rest.

pub mod base_backup;
pub mod bucket;
pub mod bucket_location;
pub mod codec;
pub mod erasure_journal;
pub mod layout;
pub mod mounted_secret;
pub mod restore_request;
pub mod retention;
pub mod source_history;
#[cfg(test)]
mod wal_index;
pub mod wal_listing;
pub mod wal_summary;
