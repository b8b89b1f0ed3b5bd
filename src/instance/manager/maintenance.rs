//! The instance manager's recurring work on a running PostgreSQL server, once per tick (iteration
//! of its reconcile loop). The *store* is the `PrivacyDataStore` resource.
//!
//! On every instance this covers `postgresql.conf`. On a primary it also covers roles, the
//! databases declared in the spec, and the objects that privacy workflows (which erase or export
//! personal data) need. On a standby it detects that streaming cannot resume. Each tick compares
//! the observed state with the store's spec, so a missed tick has no lasting effect.
//!
//! Replication slots are handled in `slots`. The failover agent owns the upstream and
//! `synchronous_standby_names`, and `plan` decides whether PostgreSQL runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::configuration::ConfigurationState;
use super::running_postgres::RunningPostgres;
use super::slots::is_managed_slot;
use super::{Manager, take_if_due};
use crate::apiserver::store_view;
use crate::multi_cluster::coordination::CoordinationSync;
use crate::postgres::conninfo::Upstream;
use crate::postgres::postmaster::RunMode;
use crate::postgres::roles::AppliedCredentials;
use crate::postgres::usage::{self, ResourceUsage};
use crate::postgres::volume_growth::{GrowthTracker, VolumeUsage};
use crate::postgres::{roles, server_status, settings, wal_size};
use crate::replication::unauthorized_clients::UnauthorizedClientDetector;
use crate::{agent, declared, drills, import, residue, workflows};
use domicile_api::privacy_data_store::TableRewrites;

const WAL_SIZE_POLL_INTERVAL: Duration = Duration::from_secs(10);
/// How long a standby must be without a WAL stream before PostgreSQL's error is reported.
const STREAM_ERROR_REPORT_DELAY: Duration = Duration::from_secs(5);

/// State that maintenance carries between ticks. It is reset when PostgreSQL next starts, not when
/// it exits, so that workflow errors and unauthorized replication clients are still reported while
/// PostgreSQL is down.
#[derive(Default)]
pub(super) struct MaintenanceState {
    pub(super) conf: ConfigurationState,
    /// The primary's values of the parameters that a standby must match or exceed.
    pub(super) primary_minimums: BTreeMap<String, u64>,
    pub(super) minimums_checked_at: Option<Instant>,
    /// When inactive replication slots were last advanced.
    pub(super) slots_advanced_at: Option<Instant>,
    /// When each streaming standby started to stream, by name.
    pub(super) streaming_since: BTreeMap<String, Instant>,
    /// When each replication slot was first found to belong to an instance that is no longer
    /// listed.
    pub(super) slot_orphaned_since: BTreeMap<String, Instant>,
    /// When this standby was first found not to be streaming.
    pub(super) not_streaming_since: Option<Instant>,
    /// The upstream that this standby was last configured with.
    last_upstream: Option<Upstream>,
    /// Whether the roles and the application's database have been set up.
    pub(super) roles_ready: bool,
    roles_checked_at: Option<Instant>,
    /// The credentials last applied to the application's role.
    login: Option<AppliedCredentials>,
    /// Parameters that are pending a restart.
    pub(super) pending_restart: Vec<String>,
    pub(super) pending_restart_checked_at: Option<Instant>,
    /// How much WAL fits on the volume in addition to the data, in MiB.
    pub(super) wal_capacity: Option<u64>,
    pub(super) wal_size_checked_at: Option<Instant>,
    /// PostgreSQL's resource usage, for the metrics.
    pub(super) usage: Option<ResourceUsage>,
    usage_checked_at: Option<Instant>,
    /// Tracks how quickly the volume fills.
    growth: GrowthTracker,
    /// The size to which the volume should be expanded, in bytes.
    pub(super) desired_volume_size: Option<u64>,
    /// Why PostgreSQL does not respond, or why a standby is not streaming.
    pub(super) last_error: Option<String>,
    /// The last error from reconciling the roles.
    pub(super) roles_error: Option<String>,
    pub(super) unauthorized_clients: UnauthorizedClientDetector,
    /// Follows the coordination database of a multi-cluster store.
    pub(super) coordination: CoordinationSync,
    /// Provisions the databases and privileges that privacy workflows need.
    pub(super) privileges: workflows::WorkflowProvisioner,
    /// Removes residue (erased rows that remain in data files and WAL) on the primary.
    pub(super) residue: residue::ResidueCleaner,
    /// Reconciles the databases that failover drills (chaos tests) use.
    pub(super) drills: drills::DrillReconciler,
    /// Reconciles the databases, roles and extensions that the spec declares.
    pub(super) declared: declared::DeclaredReconciler,
    /// Whether all instances were available at the last check.
    pub(super) all_instances_ready: bool,
    pub(super) instances_checked_at: Option<Instant>,
    /// Whether PostgreSQL was started with `pg_stat_statements`.
    pub(super) stat_statements_enabled: bool,
    /// When the SQL setup of `pg_stat_statements` was last checked.
    pub(super) stat_statements_checked_at: Option<Instant>,
    /// The last error from that setup, or an empty string.
    pub(super) stat_statements_error: String,
    /// Removes residue on a standby, by means of restartpoints.
    pub(super) restartpoints: residue::StandbyCleaner,
    /// Whether the application's database is closed for an import. Only a primary checks this.
    pub(super) is_importing: bool,
    pub(super) importer: Option<import::Importer>,
}

impl Manager {
    /// Runs one tick of maintenance.
    pub(super) async fn maintain_postgres(&mut self, mode: RunMode) {
        let Some(server_status) = self.server_status().cloned() else {
            return self.reconfigure_unresponsive(mode);
        };
        self.clear_rewind_marker();
        if mode != RunMode::Bootstrap {
            self.sync_coordination(mode == RunMode::Primary && !server_status.in_recovery);
            self.reconcile_archiver(mode, &server_status).await;
        }
        // Standbys need this too, because they serve the same WAL.
        self.terminate_unauthorized_clients(&server_status).await;
        match mode {
            RunMode::Primary | RunMode::Bootstrap if !server_status.in_recovery => {
                self.track_streaming_standbys(&server_status);
                self.skip_torn_record().await;
                self.check_all_instances_ready(mode, &server_status);
                self.poll_wal_size().await;
                self.track_primary_slots(&server_status);
                self.update_conf(mode);
                let roles_error = self
                    .reconcile_roles(mode)
                    .await
                    .err()
                    .map(|e| format!("{e:#}"));
                if let Some(error) = &roles_error
                    && self.maintenance.roles_error != roles_error
                {
                    warn!(error = %error, "failed to reconcile the application and replication roles");
                }
                self.maintenance.roles_error = roles_error;
                self.reconcile_stat_statements().await;
                if let Err(e) = self.reconcile_primary_slots(&server_status).await {
                    warn!(
                        error = format!("{e:#}"),
                        "failed to reconcile the replication slots"
                    );
                }
                if self
                    .maintenance
                    .coordination
                    .is_current(&self.store_cache.document)
                {
                    self.reconcile_workflows(mode);
                    self.reconcile_drills(mode, &server_status);
                }
                self.reconcile_declared(mode);
                if mode == RunMode::Primary {
                    self.reconcile_import();
                    self.reconcile_upgrade(&server_status).await;
                }
                self.clean_up_residue(mode, &server_status);
            }
            // A promotion is in progress and the agent has not reported it yet. The replication
            // slots that it needs already exist.
            RunMode::Standby if self.channels.agent.server.is_writable() => return,
            RunMode::Standby if server_status.in_recovery => {
                self.check_all_instances_ready(mode, &server_status);
                self.poll_wal_size().await;
                self.track_standby_slots(&server_status).await;
                self.update_conf(mode);
                if let Err(e) = self.reconcile_standby_slots(&server_status).await {
                    warn!(
                        error = format!("{e:#}"),
                        "failed to reconcile the replication slots on this standby"
                    );
                }
                self.check_wal_stream(&server_status);
                self.clean_up_residue(mode, &server_status);
            }
            RunMode::Standby => {
                // The standby was promoted without an election, so it has WAL that no elected
                // primary wrote. Its data must not count as a valid replica, however much WAL it
                // has.
                let _ = self
                    .channels
                    .agent
                    .input
                    .send(agent::AgentInput::DataUnusable);
                // A client with a multi-host connection URI would mistake it for the primary.
                self.stop_postgres("this standby was promoted manually");
                return;
            }
            RunMode::Primary | RunMode::Bootstrap => {}
        }
        self.poll_loaded_configuration().await;
        self.poll_usage().await;
        if mode != RunMode::Bootstrap {
            self.reconcile_minimums(mode, &server_status).await;
        }
    }

    fn sync_coordination(&mut self, is_primary: bool) {
        if let Some(store) = &self.store_cache.store {
            let (socket, documents) = (self.postgres_socket(), &self.channels.clusters.documents);
            self.maintenance
                .coordination
                .tick(store, is_primary, socket, documents);
        }
    }

    /// Queries PostgreSQL's resource usage periodically.
    async fn poll_usage(&mut self) {
        let interval = self.context.config.timing.file_poll_interval;
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return;
        };
        if take_if_due(&mut self.maintenance.usage_checked_at, interval) {
            let store = &self.context.config.store;
            let result = usage::read_usage(session, |slot| is_managed_slot(store, slot)).await;
            // The query can fail on an overloaded server. Drop the old values instead of reporting
            // them as current.
            self.maintenance.usage = result.ok();
        }
    }

    /// Returns the inputs for sizing the WAL on this volume.
    pub(super) fn wal_budget(&self) -> wal_size::WalBudget {
        wal_size::WalBudget {
            volume_bytes: self.disk.space.1,
            capacity: self.maintenance.wal_capacity,
        }
    }

    /// Periodically recomputes how much WAL fits on the volume and whether the volume must be
    /// expanded.
    async fn poll_wal_size(&mut self) {
        let checked_at = self.maintenance.wal_size_checked_at;
        let due = checked_at.is_none_or(|at| at.elapsed() >= WAL_SIZE_POLL_INTERVAL);
        if !due {
            return;
        }
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return;
        };
        if let Ok(wal_bytes) = server_status::read_wal_size(session).await
            && let Some((free, size)) = self.context.volume.space_without_temp_files()
        {
            self.maintenance.wal_size_checked_at = Some(Instant::now());
            let previous = self.maintenance.wal_capacity;
            self.maintenance.wal_capacity = Some(wal_size::wal_capacity(free, wal_bytes, previous));
            let usage = VolumeUsage {
                size,
                free,
                wal: wal_bytes,
            };
            self.maintenance.desired_volume_size =
                self.maintenance.growth.observe(Instant::now(), usage);
        }
    }

    pub(super) fn other_instances(&self) -> BTreeSet<String> {
        store_view::other_instances(self.store_cache.store.as_deref(), &self.context.config)
    }

    pub(super) fn streaming_durations(&self) -> BTreeMap<String, Duration> {
        self.maintenance
            .streaming_since
            .iter()
            .map(|(name, since)| (name.clone(), since.elapsed()))
            .collect()
    }

    fn track_streaming_standbys(&mut self, server_status: &server_status::ServerStatus) {
        let streaming: BTreeSet<&str> = server_status
            .replicas
            .iter()
            .filter(|r| r.state == "streaming")
            .map(|r| r.name.as_str())
            .collect();
        let since = &mut self.maintenance.streaming_since;
        since.retain(|name, _| streaming.contains(name.as_str()));
        for name in streaming {
            since.entry(name.to_owned()).or_insert_with(Instant::now);
        }
    }

    /// Lets a standby stream that waits for the rest of a record of the former primary.
    ///
    /// If that primary crashed at a segment boundary, as it does on a full volume, the standby
    /// requests the next segment and is refused until this primary has reached it. That may never
    /// happen, because commits wait for the standby. Once the standby reads the segment, it discards
    /// the record and continues where this primary's timeline begins.
    async fn skip_torn_record(&self) {
        // The commit record begins the new segment.
        const SWITCH_SEGMENT_SQL: &str = "SELECT set_config('synchronous_commit', 'local', true), \
            pg_current_xact_id(), pg_switch_wal()";
        if let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session)
            && self.context.log_events.take_standby_ahead()
        {
            info!("switching to the next WAL segment, which a standby has requested");
            if let Err(e) = session.execute(SWITCH_SEGMENT_SQL).await {
                warn!(
                    error = format!("{e:#}"),
                    "failed to switch to the next WAL segment"
                );
            }
        }
    }

    /// Terminates replication connections that do not come from one of the store's instances.
    async fn terminate_unauthorized_clients(
        &mut self,
        server_status: &server_status::ServerStatus,
    ) {
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return;
        };
        let others = self.other_instances();
        let addresses = self.channels.agent.view.borrow().addresses.clone();
        // The old WAL sender of an instance has timed out after this period.
        let grace_period = settings::replication_timeout(self.store_cache.detection_seconds()) + 1;
        let grace_period = Duration::from_secs(u64::from(grace_period));
        let unauthorized = self.maintenance.unauthorized_clients.find(
            &server_status.replication_clients,
            &others,
            &addresses,
            grace_period,
            Instant::now(),
        );
        for client in unauthorized {
            let terminate_sql = "SELECT 1 WHERE pg_terminate_backend($1::text::integer)";
            match session
                .query_exists(terminate_sql, &[&client.pid.to_string()])
                .await
            {
                // The backend has exited since the poll, or was terminated in the previous tick.
                Ok(false) => {}
                Ok(true) => {
                    warn!(reason = %client.message, "terminated the connection of an unauthorized replication client");
                    self.context.metrics.record_unauthorized_client();
                }
                Err(e) => warn!(
                    reason = %client.message,
                    error = format!("{e:#}"),
                    "failed to terminate the connection of an unauthorized replication client"
                ),
            }
        }
    }

    /// Ensures that the replication and application roles exist and match the Secret. During
    /// bootstrap, also creates the application's database.
    async fn reconcile_roles(&mut self, mode: RunMode) -> anyhow::Result<()> {
        let session = self.postgres.as_ref().and_then(RunningPostgres::session);
        let (Some(session), Some(store)) = (session, &self.store_cache.store) else {
            return Ok(());
        };
        // Check periodically, because a user can change the roles in SQL, for example by setting a
        // password to connect manually.
        let due = take_if_due(
            &mut self.maintenance.roles_checked_at,
            self.context.config.timing.file_poll_interval,
        );
        if due || !self.maintenance.roles_ready {
            roles::ensure_replication_role(session).await?;
        }
        if let Some(credentials) = &self.secrets.credentials {
            let is_current = match &self.maintenance.login {
                Some(login) => {
                    login.matches(credentials) && (!due || login.is_current(session).await?)
                }
                None => false,
            };
            if !is_current {
                let database = &store.spec.database;
                let (login, password_changed) =
                    roles::ensure_application_role(session, database, credentials).await?;
                if password_changed {
                    info!("set the password of the application role from its Secret");
                }
                self.maintenance.login = Some(login);
            }
        }
        if !self.maintenance.roles_ready && mode == RunMode::Bootstrap {
            if self.maintenance.login.is_none() {
                return Ok(());
            }
            match store.spec.import {
                Some(_) => {
                    import::create_closed_database(
                        &self.postgres_socket(),
                        &store.spec.database.name,
                        "",
                    )
                    .await?;
                }
                None => roles::ensure_database(session, &store.spec.database).await?,
            }
        }
        if self.maintenance.is_importing || !self.maintenance.roles_ready {
            self.maintenance.is_importing = session
                .query_exists(import::IS_CLOSED_SQL, &[&store.spec.database.name])
                .await?;
        }
        if due && !self.maintenance.is_importing {
            roles::restore_database_owner(session, &store.spec.database).await?;
        }
        self.maintenance.roles_ready = true;
        Ok(())
    }

    /// Reconciles the databases and privileges that privacy workflows need. The work runs in the
    /// background, and a tick only starts it or collects its result.
    fn reconcile_workflows(&mut self, mode: RunMode) {
        let Some(store) = &self.store_cache.store else {
            return;
        };
        // During bootstrap, PostgreSQL has neither clients nor the application's database.
        if mode != RunMode::Primary || !self.maintenance.roles_ready {
            return;
        }
        let desired = workflows::DesiredAccess::from_store(store)
            .during_import(self.maintenance.is_importing);
        let socket = self.postgres_socket();
        self.maintenance
            .privileges
            .tick(&desired, &socket, Instant::now());
    }

    /// Reconciles the databases, roles and extensions declared in the spec, in the background.
    fn reconcile_declared(&mut self, mode: RunMode) {
        if let (Some(store), RunMode::Primary, true) =
            (&self.store_cache.store, mode, self.maintenance.roles_ready)
        {
            let mut desired =
                declared::DeclaredObjects::from_store(store, &self.secrets.role_passwords);
            if self.maintenance.is_importing {
                desired.omit_app_database();
            }
            let socket = self.postgres_socket();
            self.maintenance
                .declared
                .tick(&desired, &socket, Instant::now());
        }
    }

    /// Reconciles the databases of failover drills, in the background.
    fn reconcile_drills(&mut self, mode: RunMode, server_status: &server_status::ServerStatus) {
        if let (Some(store), RunMode::Primary) = (&self.store_cache.store, mode) {
            let (desired, shadow_workflows) = (
                drills::desired_runs(store),
                drills::shadow_workflow::desired_shadows(store),
            );
            let socket = self.postgres_socket();
            self.maintenance.drills.tick(
                &desired,
                &shadow_workflows,
                &server_status.drills,
                &socket,
                Instant::now(),
            );
        }
    }

    pub(super) fn postgres_socket(&self) -> crate::postgres::session::PostgresSocket {
        crate::postgres::session::PostgresSocket {
            run_dir: self.context.config.run_dir.clone(),
            port: self.context.config.port,
        }
    }

    /// Returns the disk space and replication state that limit write-heavy background work.
    fn write_headroom(&self, server_status: &server_status::ServerStatus) -> residue::Headroom {
        let replicas = server_status
            .replicas
            .iter()
            .filter(|r| r.state == "streaming");
        let streaming: Vec<(&str, i64)> = replicas
            .map(|r| (agent::voter_ids::instance_of(&r.name), r.lag_bytes))
            .collect();
        let (free_bytes, volume_bytes) = self.disk.space;
        residue::Headroom::new(
            free_bytes,
            volume_bytes,
            &self.other_instances(),
            &streaming,
        )
    }

    /// Periodically checks whether all instances are available. The result affects
    /// `postgresql.conf`, so checking on every tick would change the configuration in the middle of
    /// a failover. A standby relies on the store's status alone.
    fn check_all_instances_ready(
        &mut self,
        mode: RunMode,
        server_status: &server_status::ServerStatus,
    ) {
        if take_if_due(
            &mut self.maintenance.instances_checked_at,
            self.context.config.timing.residue_check_interval,
        ) {
            self.maintenance.all_instances_ready = match mode {
                RunMode::Standby => self
                    .store_cache
                    .store
                    .as_deref()
                    .is_some_and(store_view::all_instances_ready),
                RunMode::Primary | RunMode::Bootstrap => {
                    self.write_headroom(server_status).unavailable.is_none()
                }
            };
        }
    }

    /// Removes the residue of erased rows from PostgreSQL's files, in the background.
    fn clean_up_residue(&mut self, mode: RunMode, server_status: &server_status::ServerStatus) {
        let desired = self.store_cache.store.as_deref().map(|store| {
            workflows::DesiredAccess::from_store(store).during_import(self.maintenance.is_importing)
        });
        let store = self.store_cache.store.as_deref();
        let window = store.and_then(|store| store.spec.maintenance_window.as_ref());
        // A deleted workflow may have promised a rewrite.
        let rewrites = window.is_some_and(|w| w.rewrite_tables == TableRewrites::AfterErasure);
        let Some(desired) = desired.filter(|w| rewrites || !w.workflows.is_empty()) else {
            self.maintenance.residue = residue::ResidueCleaner::default();
            return;
        };
        let (interval, now) = (
            self.context.config.timing.residue_check_interval,
            Instant::now(),
        );
        let socket = self.postgres_socket();
        match mode {
            RunMode::Primary => {
                let headroom = self.write_headroom(server_status);
                let cleaner = &mut self.maintenance.residue;
                cleaner.set_window(window);
                cleaner.tick(
                    &desired,
                    &socket,
                    &server_status.lsn,
                    &headroom,
                    interval,
                    now,
                );
            }
            RunMode::Standby if desired.workflows.iter().any(|w| !w.tables.is_empty()) => {
                let restartpoints = &mut self.maintenance.restartpoints;
                restartpoints.tick(&socket, &server_status.lsn, interval, now);
            }
            RunMode::Standby | RunMode::Bootstrap => {}
        }
    }

    /// Detects that the upstream has removed WAL that this standby needs. PostgreSQL would otherwise
    /// request it forever.
    fn check_wal_stream(&mut self, server_status: &server_status::ServerStatus) {
        let upstream = self.channels.agent.view.borrow().upstream.clone();
        // An error from a former upstream must not trigger a re-clone.
        if upstream.is_some() && upstream != self.maintenance.last_upstream {
            self.maintenance.last_upstream.clone_from(&upstream);
            self.context.log_events.clear_wal_removed();
        }
        if server_status.is_streaming() {
            self.maintenance.not_streaming_since = None;
            self.context.log_events.clear_wal_removed();
            self.context.log_events.clear_fatal();
            return;
        }
        let since = *self
            .maintenance
            .not_streaming_since
            .get_or_insert_with(Instant::now);
        // Do not report brief interruptions. The error changes with every attempt, and each change
        // causes a status update.
        if since.elapsed() >= STREAM_ERROR_REPORT_DELAY {
            self.maintenance.last_error = self.context.log_events.last_fatal();
        }
        let view = self.channels.agent.view.borrow();
        // A primary may only have to recreate the replication slot. A candidate uses none.
        let is_due =
            view.primary.is_none() || since.elapsed() >= self.context.config.timing.stranded_after;
        if self.context.log_events.is_wal_removed() && upstream.is_some() && is_due {
            warn!(
                "the upstream instance no longer has the WAL that this standby needs; the standby must be re-cloned"
            );
            self.context.log_events.clear_wal_removed();
            let _ = self.channels.agent.input.send(agent::AgentInput::Stranded);
        }
    }
}
