//! The reconcile loop of the instance manager, the process that runs PostgreSQL in each pod:
//! observe, plan, apply, report. The *store* is the `PrivacyDataStore` resource of the replicated
//! PostgreSQL cluster. The *agent* is a separate task that takes part in electing the primary.
//!
//! - `observe` reads the store, the mounted Secrets, the volume, finished jobs and PostgreSQL's
//!   status.
//! - [`plan`] chooses the next step, such as initdb, clone, start or stop. It is a pure function.
//! - `apply` executes the step. `lifecycle` starts and stops PostgreSQL, and `rebuild` rewinds or
//!   clones its data directory. `maintenance` and `slots` reconcile a running server, and
//!   `logical_slots` preserves logical replication slots across a change of primary.
//! - `report`, [`readiness`] and `remote_status` publish the status of this instance and of
//!   instances in remote clusters.
//! - `archiver` supervises the process that uploads WAL and base backups.
//! - `full_volume` detects a full volume, and keeps a reserve of space on it.
//! - `import` supervises the import of an existing database.
//! - `upgrade` schedules the steps of a major version upgrade.
//! - `job` runs long operations in the background and wakes the loop when they finish.
//! - `parameters` validates the user's PostgreSQL parameters, and `minimums` changes those that a
//!   standby must match.
//! - `stat_statements` sets up `pg_stat_statements`.
//! - `store_cache` and `secrets` hold the latest store and the contents of the mounted Secrets.
//! - `running_postgres` holds the state of the running server.
//! - `retry` delays the next attempt after a failure.
//! - `shutdown` stops the instance.
//!
//! Every wait within a tick (one iteration of the loop) has a timeout.

mod apply;
mod archiver;
mod configuration;
mod full_volume;
mod import;
mod job;
mod lifecycle;
mod logical_slots;
mod maintenance;
mod minimums;
mod observe;
mod parameters;
pub mod plan;
pub mod readiness;
mod rebuild;
mod remote_status;
mod report;
mod retry;
mod running_postgres;
mod secrets;
mod shutdown;
mod slots;
mod stat_statements;
mod store_cache;
mod upgrade;

use std::process::ExitStatus;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use tokio::sync::watch;

use self::archiver::ArchiverSupervisor;
use self::full_volume::SpaceState;
use self::job::{BackgroundTask, Job};
use self::logical_slots::SlotSync;
use self::maintenance::MaintenanceState;
use self::parameters::ParameterState;
use self::rebuild::RebuildState;
use self::retry::RetryState;
use self::running_postgres::RunningPostgres;
use self::secrets::MountedSecrets;
use self::store_cache::StoreCache;
use self::upgrade::UpgradeState;
use super::agent::{self, AgentInput, ClusterLink};
use super::apiserver::store_view::{ApiChannels, StatusPatch};
use super::config::InstanceConfig;
use super::metrics::Metrics;
use super::multi_cluster::bucket_witness::BucketWitness;
use super::multi_cluster::{self, MultiClusterView, StoreSnapshot};
use super::postgres::binaries::{BinariesError, Installations, PostgresBinaries};
use super::postgres::data_directory::VolumeContent;
use super::postgres::jobs::JobContext;
use super::postgres::logs::LogEvents;
use super::postgres::postmaster::ShutdownMode;
use super::postgres::reaper::ChildRegistry;
use super::postgres::volume::Volume;
use super::probes::{NotReadyError, ProbeState, StatusSnapshot};
use domicile_api::instance_status::Status;
use domicile_shared::tls;

/// Resources that live as long as the manager.
struct ManagerContext {
    config: InstanceConfig,
    volume: Volume,
    children: ChildRegistry,
    /// Conditions detected in PostgreSQL's log output.
    log_events: Arc<LogEvents>,
    metrics: Arc<Metrics>,
    started_at: Instant,
}

/// Channels to the other components of the instance.
struct Channels {
    /// The status and endpoints to write to the API server.
    desired_status: watch::Sender<Option<StatusPatch>>,
    /// The store's other Kubernetes clusters.
    clusters: MultiClusterView,
    /// Receives shutdown requests.
    shutdown: watch::Receiver<Option<ShutdownMode>>,
    /// The failover agent, which runs the election protocol for this instance.
    agent: agent::AgentHandle,
    /// The state that the probe and status endpoints serve.
    published: watch::Sender<StatusSnapshot>,
    /// The term (election number) of the last failover that was recorded in the metrics.
    reported_term: u64,
}

/// The last observed contents of the image and the data volume.
struct DiskState {
    /// `None` before the first search.
    installations: Option<Installations>,
    /// The installation to use for the data directory, or why there is none.
    binaries: Option<Result<PostgresBinaries, BinariesError>>,
    content: VolumeContent,
    /// The free and total size of the volume, in bytes.
    space: (u64, u64),
}

impl DiskState {
    fn data_major(&self) -> Option<u32> {
        match &self.content {
            VolumeContent::Cluster(cluster) => Some(cluster.major),
            _ => None,
        }
    }
}

/// Reconciles the data directory and the PostgreSQL server of one instance.
pub struct Manager {
    context: ManagerContext,
    channels: Channels,
    disk: DiskState,
    space: SpaceState,
    store_cache: StoreCache,
    secrets: MountedSecrets,
    retry: RetryState,
    rebuild: RebuildState,
    parameters: ParameterState,
    postgres: Option<RunningPostgres>,
    job: Option<Job>,
    maintenance: MaintenanceState,
    archiving: ArchiverSupervisor,
    slot_sync: SlotSync,
    upgrade: UpgradeState,
}

/// The event that woke the reconcile loop.
enum WakeReason {
    Tick,
    PostgresExited(Option<ExitStatus>),
    Shutdown(ShutdownMode),
}

impl Manager {
    /// Opens the data volume, restores the state persisted on it, and starts the failover agent.
    pub fn new(
        config: InstanceConfig,
        api: ApiChannels,
        shutdown: watch::Receiver<Option<ShutdownMode>>,
    ) -> anyhow::Result<(Self, ProbeState)> {
        let volume = Volume::open(&config.volume)?;
        let upgrade = UpgradeState::load(&volume)?;
        multi_cluster::disk_identity::reset_voter_if_changed(&volume, config.disk.as_deref())?;
        let clusters = multi_cluster::start(&config, &volume, api.store);
        tls::create_private_dir(&config.run_dir.join("conf"))
            .context("failed to prepare the run directory")?;
        let store_cache = StoreCache::load(&volume);
        let (published, view) = watch::channel(StatusSnapshot {
            last_tick: Instant::now(),
            ready: Err(NotReadyError::new("the instance manager is starting")),
            status: Status {
                instance: config.instance.clone(),
                ..Status::default()
            },
        });
        let metrics = Arc::new(Metrics::default());
        let children = ChildRegistry::default();
        let witness = BucketWitness::start(config.witness.clone(), &config.instance, api.witness);
        let agent = agent::start(
            &config,
            &volume,
            &children,
            Arc::new(witness),
            api.store_reader,
            ClusterLink::new(&clusters),
        )?;
        let view = ProbeState {
            primary: agent.poll_responder.clone(),
            snapshot: view,
            metrics: metrics.clone(),
        };
        if let Some(store) = &store_cache.store {
            // Use the cached store, so that the agent knows its peers even if the API server is
            // unreachable after a restart.
            let _ = agent.input.send(AgentInput::Store(store.clone()));
        }
        let manager = Self {
            rebuild: RebuildState::from_volume(&volume),
            disk: DiskState {
                installations: None,
                binaries: None,
                content: volume.content(),
                space: volume.space().unwrap_or((0, 0)),
            },
            slot_sync: SlotSync::restore(store_cache.store.as_deref(), &config.instance),
            store_cache,
            upgrade,
            parameters: ParameterState::load(&volume),
            context: ManagerContext {
                config,
                volume,
                children,
                log_events: Arc::default(),
                metrics,
                started_at: Instant::now(),
            },
            channels: Channels {
                desired_status: api.desired_status,
                clusters,
                shutdown,
                agent,
                published,
                reported_term: 0,
            },
            space: SpaceState::default(),
            secrets: MountedSecrets::default(),
            retry: RetryState::default(),
            postgres: None,
            job: None,
            maintenance: MaintenanceState::default(),
            archiving: ArchiverSupervisor::default(),
        };
        Ok((manager, view))
    }

    /// Returns the registry of child processes that the manager waits for itself.
    #[must_use]
    pub fn children(&self) -> ChildRegistry {
        self.context.children.clone()
    }

    /// Runs the reconcile loop until a shutdown is requested. Failures are reported and retried, so
    /// this currently never returns an error.
    pub async fn run(mut self) -> anyhow::Result<()> {
        loop {
            let observed = self.observe().await;
            let step = plan::next_step(&observed);
            self.apply(&step).await;
            self.report(&step);
            match self.wait_for_event().await {
                WakeReason::Tick => {}
                WakeReason::PostgresExited(status) => self.handle_postgres_exit(status),
                WakeReason::Shutdown(mode) => {
                    Box::pin(self.shut_down(mode)).await;
                    self.channels.agent.close().await;
                    return Ok(());
                }
            }
        }
    }

    /// Waits for a relevant event or for the next poll.
    async fn wait_for_event(&mut self) -> WakeReason {
        let timing = self.context.config.timing;
        let mut delay = match &self.postgres {
            // Poll quickly while PostgreSQL is starting, but only until a connection or query has
            // failed.
            Some(running)
                if running.server_status.is_none() && self.maintenance.last_error.is_none() =>
            {
                timing.startup_poll_interval
            }
            // The store is down.
            None if self.channels.agent.view.borrow().upgrading => timing.startup_poll_interval / 5,
            None if self.store_cache.store.is_some() => timing.startup_poll_interval * 5,
            _ => timing.poll_interval,
        };
        if let Some(remaining) = self.retry.remaining_delay()
            && self.postgres.is_none()
        {
            delay = delay.max(remaining.min(timing.poll_interval)) + Duration::from_millis(1);
        }
        if self
            .postgres
            .as_ref()
            .is_some_and(|p| p.stopping_since.is_some())
        {
            delay = timing.poll_interval;
        }
        let Channels {
            clusters,
            shutdown,
            agent,
            ..
        } = &mut self.channels;
        let Self {
            postgres,
            job,
            parameters,
            ..
        } = self;
        tokio::select! {
            biased;
            mode = wait_for_shutdown_request(shutdown) => WakeReason::Shutdown(mode),
            status = wait_for_postgres_exit(postgres) => WakeReason::PostgresExited(status),
            () = BackgroundTask::wait_finished(job.as_mut().map(|j| &mut j.task)) => WakeReason::Tick,
            () = BackgroundTask::wait_finished(parameters.validation_task.as_mut()) => WakeReason::Tick,
            () = wait_for_store_change(&mut clusters.snapshot) => WakeReason::Tick,
            () = wait_for_view_change(&mut agent.view) => WakeReason::Tick,
            () = tokio::time::sleep(delay) => WakeReason::Tick,
        }
    }

    /// Returns the context for background jobs, or `None` until PostgreSQL's binaries have been
    /// found.
    fn job_context(&self) -> Option<JobContext> {
        match &self.disk.binaries {
            Some(Ok(binaries)) => Some(JobContext {
                binaries: binaries.clone(),
                volume_root: self.context.volume.root().to_owned(),
                run_dir: self.context.config.run_dir.clone(),
                children: self.context.children.clone(),
                progress: Default::default(),
            }),
            _ => None,
        }
    }
}

/// Returns whether `interval` has elapsed since `last`, and if so resets `last` to the current
/// time.
fn take_if_due(last: &mut Option<Instant>, interval: Duration) -> bool {
    let due = last.is_none_or(|at| at.elapsed() >= interval);
    if due {
        *last = Some(Instant::now());
    }
    due
}

async fn wait_for_shutdown_request(
    shutdown: &mut watch::Receiver<Option<ShutdownMode>>,
) -> ShutdownMode {
    match shutdown.wait_for(Option::is_some).await {
        Ok(mode) => mode.unwrap_or(ShutdownMode::Fast),
        // A dropped sender also counts as a shutdown request.
        Err(_) => ShutdownMode::Fast,
    }
}

async fn wait_for_postgres_exit(postgres: &mut Option<RunningPostgres>) -> Option<ExitStatus> {
    match postgres {
        Some(running) => running.process.wait_for_exit().await,
        None => std::future::pending().await,
    }
}

async fn wait_for_view_change(view: &mut watch::Receiver<agent::AgentView>) {
    if view.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

async fn wait_for_store_change(store: &mut watch::Receiver<Option<StoreSnapshot>>) {
    if store.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
