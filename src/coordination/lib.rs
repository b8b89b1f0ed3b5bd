//! The state that the operators of a multi-cluster store share. In this crate, "cluster" means a
//! Kubernetes cluster, and a store is a replicated PostgreSQL cluster.
//!
//! The state is one JSON document in a database of the store, so it is replicated and fails over
//! with the store. Operators replace it by compare-and-swap, and every instance reads its local
//! replica. This crate performs no I/O.
//!
//! - [`schema`]: the database, its role and its statements
//! - `view`: the document, and which clusters' declarations count
//! - [`keys`]: the replication of encryption keys
//! - [`drill`]: the protocol for failover drills
//! - [`backup`]: the archive ID and the merged backup settings
//! - [`store_declaration`]: each cluster's privileges, retained volumes and instance errors
//! - [`workflow`]: each cluster's erasure targets and request settings

pub mod backup;
pub mod drill;
pub mod keys;
pub mod schema;
pub mod store_declaration;
mod view;
pub mod workflow;

pub use self::view::{ClusterView, Document, RecordError, majority};
