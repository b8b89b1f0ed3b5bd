//! Domicile's benchmarks on the test bed, with their clients, workloads and baselines.
//!
//! docs/dev/benchmark-methods.md describes what each one measures. The end-to-end tests reuse the
//! workloads and run a few cases of each benchmark. This crate is not part of a release.

pub mod commit;
pub mod drill;
pub mod failover;
pub mod idle;
pub mod multi_cluster;
pub mod operator;
pub mod patroni;
pub mod processes;
pub mod residency;
pub mod rights;
pub mod scaling;
