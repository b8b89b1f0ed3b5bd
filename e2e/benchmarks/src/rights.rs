//! Fixtures and benchmarks for privacy requests on the test bed: a gateway client, a Redis session
//! cache, and synthetic data subjects.
//!
//! These modules treat Domicile as a black box. They use the gateway's HTTP API, kubectl, SQL and
//! redis-cli, and none of Domicile's Rust types.

pub mod bench;
pub mod gateway_client;
pub mod sessions;
pub mod subjects;
pub mod surge;
pub mod workflow;
