//! Tests the failover drill client, run with the command line of its pod, against real PostgreSQL
//! servers.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests fail by panicking"
)]

mod fixture;

mod control;
mod failover;
mod load;

use domicile_test_support::process::TestProcess;
use domicile_test_support::{clusters, postgres_server, subnet};
use nix::unistd::User;

static TEST_PROCESS: TestProcess =
    TestProcess::new(env!("CARGO_BIN_EXE_domicile"), init_test_process);

/// The shared server helpers, and those that need this crate's `TEST_PROCESS`.
mod servers {
    pub use domicile_test_support::servers::*;

    pub fn domicile_binary() -> std::path::PathBuf {
        crate::TEST_PROCESS.domicile_binary()
    }

    pub fn temp_dir() -> tempfile::TempDir {
        crate::TEST_PROCESS.temp_dir()
    }
}

/// This crate needs no setup before it drops root.
fn init_test_process(_: Option<&User>) {}
