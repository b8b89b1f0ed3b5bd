//! `domicile instance`: the instance manager, which supervises PostgreSQL as PID 1 of every pod of
//! a store (a `PrivacyDataStore`, one replicated PostgreSQL cluster).
//!
//! A ledger is the database of privacy requests of one workflow (`RightsWorkflow`).
//!
//! - [`manager`]: the reconcile loop (observe, plan, apply, report)
//! - [`agent`]: runs the failover protocol of [`domicile_failover`] in its own task
//! - [`postgres`]: binaries, processes, files, settings and roles
//! - [`replication`]: streaming replication and the synchronous quorum
//! - [`peers`]: messaging between the instances of a store
//! - [`multi_cluster`]: stores that span several Kubernetes clusters
//! - [`apiserver`]: watches the store and writes the instance's status
//! - [`journal_schema`]: the erasure journal's table in the application's database
//! - [`workflows`]: databases, roles and privileges for privacy requests
//! - [`residue`]: removes erased rows that remain in data files and WAL
//! - [`declared`]: the databases, roles and extensions in the store's spec
//! - [`drills`]: the databases and roles of failover drills (chaos tests)
//! - [`archiving`]: WAL archiving and base backups
//! - [`restore`]: restores a new store's first data directory from a backup, before the manager
//!   starts
//! - [`upgrade`]: major version upgrades
//! - [`poolers`]: notifies the connection poolers of a switchover
//! - [`probes`], [`metrics`]: the HTTP endpoints
//!
//! The instances elect the primary among themselves, without the operator, and keep serving while
//! the API server is unreachable. An instance writes only to its own store's objects, and never
//! puts personal data in a log, a metric or a Kubernetes object.

pub mod agent;
pub mod apiserver;
pub mod archiving;
pub mod config;
pub mod declared;
pub mod drills;
mod import;
mod install;
pub mod journal_schema;
pub mod manager;
pub mod metrics;
pub mod multi_cluster;
pub mod peers;
pub mod poolers;
pub mod postgres;
pub mod probes;
pub mod replication;
pub mod residue;
pub mod restore;
pub mod upgrade;
pub mod workflows;

pub use config::{InstanceArgs, InstanceConfig};
pub use install::install;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tracing::info;

use postgres::postmaster::ShutdownMode;

/// Runs an instance until it receives a signal. SIGTERM and SIGINT stop PostgreSQL gracefully, and
/// SIGQUIT stops it immediately.
///
/// Fails only during startup, for example if the volume is not writable or a port is in use. Later
/// errors are reported and retried.
pub async fn run(config: InstanceConfig) -> anyhow::Result<()> {
    let (stop_tx, stop_rx) = watch::channel(None);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut quit = signal(SignalKind::quit())?;
    tokio::spawn(async move {
        loop {
            let mode = tokio::select! {
                _ = terminate.recv() => ShutdownMode::Fast,
                _ = interrupt.recv() => ShutdownMode::Fast,
                _ = quit.recv() => ShutdownMode::Immediate,
            };
            info!(how = ?mode, "received a shutdown signal");
            // A graceful shutdown request does not downgrade an earlier immediate one.
            stop_tx.send_modify(|current| {
                if *current != Some(ShutdownMode::Immediate) {
                    *current = Some(mode);
                }
            });
        }
    });
    domicile_shared::root_cas::log_default_roots();
    let (api, _tasks) = apiserver::connect(&config);
    Box::pin(run_with(config, api, stop_rx)).await
}

/// Like [`run`], but with the API server channels and the shutdown signal supplied by the caller,
/// for tests.
pub async fn run_with(
    config: InstanceConfig,
    api: apiserver::store_view::ApiChannels,
    stop: watch::Receiver<Option<ShutdownMode>>,
) -> anyhow::Result<()> {
    let listener = tokio::net::TcpListener::bind(config.http).await?;
    let (manager, view) = manager::Manager::new(config, api, stop)?;
    let children = manager.children();
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(probes::serve(listener, view));
    if std::process::id() == 1 {
        tasks.spawn(postgres::reaper::run(children));
    }
    let result = Box::pin(manager.run()).await;
    // Wait until the HTTP port is released.
    tasks.shutdown().await;
    result
}
