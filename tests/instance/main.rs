//! Instances on a real PostgreSQL, without operator and API server.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test that can't go on should say so and stop"
)]

mod bed;
#[path = "../servers/log.rs"]
mod log;
#[path = "../servers/minio.rs"]
#[allow(dead_code, reason = "shared with other programs of tests")]
mod minio;
#[path = "../servers/psql.rs"]
mod psql;
#[path = "../servers/mod.rs"]
mod servers;
#[path = "../servers/subnet.rs"]
mod subnet;
#[path = "../servers/volume.rs"]
#[allow(
    dead_code,
    reason = "shared with the tests of workers, which also fill it"
)]
mod volume;

mod archive_gap;
mod backup;
mod blocked;
mod buckets;
mod clusters;
mod declared;
mod declared_roles;
mod drill_twin;
mod drills;
mod drivers;
mod failover;
mod hand_over;
mod libraries;
mod locale;
mod log_size;
mod logical_slots;
mod measures;
mod pooler;
mod pooler_sessions;
mod postgres;
mod released;
mod replication;
mod report;
mod residue;
mod restore;
mod restore_chain;
mod restore_order;
mod restore_rules;
mod rights;
mod row_security;
mod slow;
mod standstill;
mod temp_files;
mod tenants;
mod usage;
mod watchdog;
mod witness;

use std::time::Duration;

use nix::unistd::User;
use tracing::level_filters::LevelFilter;

fn prepare(user: Option<&User>) {
    // What is said is part of what is measured.
    if !measures::prepare() {
        log::start(LevelFilter::DEBUG);
    }
    if let Some(user) = user {
        volume::prepare(user.uid.as_raw(), user.gid.as_raw());
    }
}

async fn bounded(test: impl Future<Output = ()>) {
    tokio::time::timeout(Duration::from_secs(480), test)
        .await
        .expect("the test ends in time");
}
