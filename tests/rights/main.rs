//! Integration tests for data subject requests against real servers: the gateway, the ledger, the
//! desk and the connectors.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::large_futures,
    reason = "tests fail by panicking, and each test is a single future that is polled in place"
)]

mod benchmarks;
mod claiming;
mod cloud;
mod connectors;
mod desk;
mod discovery_corpus;
mod gateway;
mod ledger;
mod mail;
mod portal;
mod verification;

use std::time::Duration;

use domicile::shared::telemetry::is_safe_to_log;
use domicile_test_support::process::TestProcess;
use domicile_test_support::{
    clusters, gateway_client, log, mail_relay, postgres_server, psql, subnet, volume,
};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use nix::unistd::User;
use tracing::level_filters::LevelFilter;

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

/// Sets up the test process before it drops root privileges to `user`.
fn init_test_process(user: Option<&User>) {
    // Benchmarks log only errors, so that logging does not distort their results.
    let is_benchmark = domicile_test_support::bench_run::open_results_file();
    let level = if is_benchmark {
        LevelFilter::ERROR
    } else {
        LevelFilter::TRACE
    };
    log::init(level, is_safe_to_log);
    desk::browser::load_axe_script();
    if let Some(user) = user {
        mail_relay::start_postfix_helper();
        volume::start_mount_helper(user.uid.as_raw(), user.gid.as_raw());
    }
}

/// Fails the test if it does not finish within 240 seconds.
fn with_timeout<'a>(test: impl Future<Output = ()> + 'a) -> LocalBoxFuture<'a, ()> {
    let test = tokio::time::timeout(Duration::from_secs(240), Box::pin(test));
    test.map(|result| result.expect("the test timed out"))
        .boxed_local()
}
