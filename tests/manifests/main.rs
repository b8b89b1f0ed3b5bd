//! Tests that need no server: the CRDs, the installation manifests, the Helm chart, the manual and
//! the public names.

#![allow(clippy::expect_used, clippy::panic, reason = "tests fail by panicking")]

mod api;
mod api_reference;
mod benchmark_tables;
mod cli;
mod manual;
mod packaging;
mod pod_queries;
mod public_names;
mod signed_files;
mod site;
