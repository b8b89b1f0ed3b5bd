//! Integration tests that run the instance manager against a real PostgreSQL, without the operator
//! or a Kubernetes API server.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "tests fail by panicking"
)]

mod fixture;

mod access_boundaries;
mod archive_gap;
mod attestations;
mod backup;
mod backup_controllers;
mod benchmarks;
mod bucket_access;
mod canary;
mod cli_blocked;
mod cli_report;
mod cli_slow;
mod cloud_storage;
mod coordination;
mod declared_databases;
mod declared_roles;
mod drill_databases;
mod drivers;
mod failover;
mod freeze;
mod full_volume;
mod history;
mod import;
mod key_replication;
mod large_archive;
mod libraries;
mod locale;
mod logical_slots;
mod minio;
mod multi_cluster;
mod multi_cluster_backups;
mod overload;
mod parameters;
mod pooler_failover;
mod pooler_sessions;
mod production_settings;
mod released;
mod replication;
mod residue;
mod restore;
mod restore_chain;
mod restore_request;
mod restore_rules;
mod row_security;
mod shadow_workflow;
mod single_instance;
mod switchover;
mod temp_files;
mod tenants;
mod unreliable_proxy;
mod upgrade;
mod usage_metrics;
mod wal_size;
mod watchdog;
mod witness;
mod workflow_access;

use std::time::Duration;

use domicile::shared::telemetry::is_safe_to_log;
use domicile_test_support::process::TestProcess;
use domicile_test_support::{log, psql, subnet, volume};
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

/// Sets up logging and volume mounting once, before the process drops root privileges and becomes
/// `user`.
fn init_test_process(user: Option<&User>) {
    // Debug logging would distort the benchmarks.
    if !domicile_test_support::bench_run::open_results_file() {
        log::init(LevelFilter::DEBUG, is_safe_to_log);
    }
    if let Some(user) = user {
        volume::start_mount_helper(user.uid.as_raw(), user.gid.as_raw());
    }
}

async fn with_timeout(test: impl Future<Output = ()>) {
    tokio::time::timeout(Duration::from_secs(480), test)
        .await
        .expect("the test timed out");
}
