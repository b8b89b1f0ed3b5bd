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

#[path = "../servers/clusters.rs"]
mod clusters;
#[path = "../servers/log.rs"]
mod log;
#[path = "../servers/postgres.rs"]
mod postgres_server;
#[path = "../servers/psql.rs"]
mod psql;
#[path = "../servers/mod.rs"]
mod servers;
#[path = "../servers/subnet.rs"]
mod subnet;
#[path = "../servers/volume.rs"]
mod volume;

mod benchmarks;
mod connectors;
mod desk;
mod gateway;
mod ledger;

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use nix::unistd::User;
use tracing::level_filters::LevelFilter;

/// Sets up the test process before it drops root privileges to `user`.
fn init_test_process(user: Option<&User>) {
    // Benchmarks log only errors, so that logging does not distort their results.
    let is_benchmark = benchmarks::prepare();
    log::init(if is_benchmark {
        LevelFilter::ERROR
    } else {
        LevelFilter::TRACE
    });
    desk::browser::load_axe_script();
    if let Some(user) = user {
        volume::start_mount_helper(user.uid.as_raw(), user.gid.as_raw());
    }
}

/// Fails the test if it does not finish within 240 seconds.
fn with_timeout<'a>(test: impl Future<Output = ()> + 'a) -> LocalBoxFuture<'a, ()> {
    let test = tokio::time::timeout(Duration::from_secs(240), Box::pin(test));
    test.map(|result| result.expect("the test timed out"))
        .boxed_local()
}
