//! Tests the failover drill client, run with the command line of its pod, against real PostgreSQL
//! servers.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests fail by panicking"
)]

#[path = "../servers/clusters.rs"]
#[allow(dead_code, reason = "shared with other programs of tests")]
mod clusters;
mod fixture;
#[path = "../servers/postgres.rs"]
#[allow(dead_code, reason = "shared with other programs of tests")]
mod postgres_server;
#[path = "../servers/mod.rs"]
#[allow(dead_code, reason = "shared with other programs of tests")]
mod servers;
#[path = "../servers/subnet.rs"]
mod subnet;

mod control;
mod failover;
mod load;

use nix::unistd::User;

/// Called by the shared helpers before they drop root. This crate needs no setup.
fn init_test_process(_: Option<&User>) {}
