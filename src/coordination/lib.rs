//! The state that the operators of a multi-cluster store share. In this crate, "cluster" means a
//! Kubernetes cluster, and a store is a replicated PostgreSQL cluster.
//!
//! The state is one JSON document in a database of the store, so it is replicated and fails over
//! with the store. Operators replace it by compare-and-swap, and every instance reads its local
//! replica. This crate performs no I/O.
//!
//! - [`schema`]: the database, its role and its statements
//! - `view`: the document, and which clusters' declarations count
//! - [`store_declaration`]: each cluster's privileges, retained volumes and instance errors

pub mod schema;
pub mod store_declaration;
mod view;

pub use self::view::{ClusterView, Document, RecordError, majority};
