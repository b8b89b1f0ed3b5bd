//! Helpers that several of Domicile's test suites and benchmarks share.
//!
//! - Tests with local servers: [`process`] drops root and creates temporary directories.
//!   [`servers`], [`postgres_server`], [`clusters`], [`psql`](mod@psql), [`subnet`], [`volume`],
//!   [`log`], [`mail_relay`], [`gateway_client`] and `identity_provider` start and query the servers.
//! - Tests that need their own environment variables: [`environment`].
//! - Tests of object storage by workload identity: `cloud_storage`.
//! - Tests on Kubernetes: [`harness`], [`object_store`] and [`instance_simulator`].
//! - The cases in `tests/corpus/`: [`corpus`] (admission), [`drift`] and [`objects`].
//! - Benchmark results: [`bench_results`].
//!
//! The unit tests of the operator and the desk use this crate, so it must not depend on either.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "test helpers fail the test by panicking"
)]
#![allow(
    clippy::new_without_default,
    reason = "these constructors allocate a unique resource, which is not a default value"
)]

pub mod bench_results;
pub mod bench_run;
#[cfg(feature = "identity-provider")]
pub mod cloud_storage;
pub mod clusters;
pub mod corpus;
pub mod drift;
pub mod environment;
pub mod gateway_client;
pub mod harness;
#[cfg(feature = "identity-provider")]
pub mod identity_provider;
pub mod instance_simulator;
pub mod log;
pub mod mail_relay;
pub mod object_store;
pub mod objects;
pub mod postgres_server;
pub mod process;
pub mod psql;
pub mod servers;
pub mod subnet;
pub mod volume;
