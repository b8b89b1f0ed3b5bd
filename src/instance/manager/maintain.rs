//! Reconciles a running PostgreSQL server.
//!
//! On every instance this covers `postgresql.conf`. On a primary it also covers roles, declared
//! databases and the objects that privacy workflows need. On a standby it detects that streaming
//! cannot resume. Each tick compares the observed state with the store's spec, so a missed tick has
//! no lasting effect.
//!
//! Replication slots are handled in `slots`. The failover agent owns the upstream and
//! `synchronous_standby_names`, and `plan` decides whether PostgreSQL runs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use tracing::{info, warn};

use super::Manager;
use super::running::RunningPostgres;
use super::slots::is_own_slot;
use crate::apiserver::store_view;
use crate::postgres::growth::{Growth, Held};
use crate::postgres::postmaster::RunMode;
use crate::postgres::roles::Login;
use crate::postgres::settings::{self, ConfigurationInput};
use crate::postgres::usage::{self, Usage};
use crate::postgres::{log_size, roles, vitals};
use crate::replication::unknown_receivers::UnknownReceivers;
use crate::{agent, declared, drills, residue, workflows};
use domicile_shared::files;

/// How often to query for parameters that are pending a restart, and to repeat a reload that had no
/// effect.
const PENDING_EVERY: Duration = Duration::from_secs(30);
const LOG_EVERY: Duration = Duration::from_secs(10);
/// How long a standby must be without a WAL stream before PostgreSQL's error is reported.
const SAY_WHY_AFTER: Duration = Duration::from_secs(5);

/// State that maintenance carries between ticks. It is reset when PostgreSQL next starts, not when
/// it exits, so that workflow errors and unauthorized replication clients are still reported while
/// PostgreSQL is down.
#[derive(Default)]
pub(super) struct Upkeep {
    /// The content of `postgresql.conf`.
    conf: String,
    /// The fingerprint that PostgreSQL reports once it has loaded `conf`.
    conf_mark: String,
    /// Whether PostgreSQL has loaded `conf`.
    conf_read: bool,
    conf_told: Option<Instant>,
    /// The primary's values of the parameters that a standby must match or exceed.
    pub(super) floors: BTreeMap<String, u64>,
    /// When inactive slots were last advanced.
    pub(super) slots_advanced: Option<Instant>,
    /// When each streaming standby started to stream, by name.
    pub(super) streaming_since: BTreeMap<String, Instant>,
    /// When each slot was first found to belong to an instance that is no longer listed.
    pub(super) gone_since: BTreeMap<String, Instant>,
    /// When this standby was first found not to be streaming.
    pub(super) silent_since: Option<Instant>,
    /// Whether the roles and the application's database have been set up.
    pub(super) roles_made: bool,
    roles_seen: Option<Instant>,
    /// The credentials last applied to the application's role.
    login: Option<Login>,
    /// Parameters that are pending a restart.
    pub(super) pending_restart: Vec<String>,
    pub(super) pending_asked: Option<Instant>,
    /// How much WAL fits on the volume in addition to the data, in MiB.
    pub(super) log_fits: Option<u64>,
    pub(super) log_asked: Option<Instant>,
    /// PostgreSQL's resource usage, for the metrics.
    pub(super) usage: Option<Usage>,
    usage_asked: Option<Instant>,
    /// Tracks how quickly the volume fills.
    growth: Growth,
    /// The size to which the volume should be expanded, in bytes.
    pub(super) volume_wanted: Option<u64>,
    /// Why PostgreSQL does not respond, or why a standby is not streaming.
    pub(super) trouble: Option<String>,
    /// The last error from reconciling the roles.
    pub(super) refusal: Option<String>,
    pub(super) strangers: UnknownReceivers,
    pub(super) rights: workflows::RightsKeeper,
    pub(super) residue: residue::ResidueKeeper,
    pub(super) drills: drills::DrillKeeper,
    pub(super) declared: declared::DeclaredKeeper,
    /// Whether all instances were available at the last check.
    pub(super) complete: bool,
    pub(super) complete_asked: Option<Instant>,
    /// Whether PostgreSQL was started with `pg_stat_statements`.
    pub(super) counts_statements: bool,
    /// When the SQL setup of `pg_stat_statements` was last checked.
    pub(super) statements_seen: Option<Instant>,
    /// The last error from that setup, or an empty string.
    pub(super) statements_trouble: String,
    pub(super) follower: residue::RestartpointMaker,
}

impl Manager {
    /// Runs one tick of maintenance.
    pub(super) async fn maintain_postgres(&mut self, mode: RunMode) {
        let Some(vitals) = self.vitals().cloned() else {
            return;
        };
        self.forget_finished_rewind();
        if mode != RunMode::Founding {
            self.keep_archiving(mode, &vitals).await;
        }
        // Standbys need this too, because they serve the same WAL.
        self.cut_strangers(&vitals).await;
        match mode {
            RunMode::Primary | RunMode::Founding if !vitals.in_recovery => {
                self.note_streaming(&vitals);
                self.note_complete(mode, &vitals);
                self.measure_log().await;
                self.track_primary_slots(&vitals);
                self.update_conf(mode);
                let refusal = self.make_roles(mode).await.err().map(|e| format!("{e:#}"));
                if let Some(why) = &refusal
                    && self.upkeep.refusal != refusal
                {
                    warn!(error = %why, "failed to reconcile the application and replication roles");
                }
                self.upkeep.refusal = refusal;
                self.serve_statements().await;
                if let Err(e) = self.keep_slots(&vitals).await {
                    warn!(
                        error = format!("{e:#}"),
                        "failed to reconcile the replication slots"
                    );
                }
                self.serve_workflows(mode);
                self.serve_declared(mode);
                self.serve_drills(mode, &vitals);
                self.clean_erased(mode, &vitals);
            }
            // A promotion is in progress and the agent has not reported it yet. The slots that it
            // needs already exist.
            RunMode::Standby if self.links.agent.server.leads() => return,
            RunMode::Standby if vitals.in_recovery => {
                self.note_complete(mode, &vitals);
                self.measure_log().await;
                self.track_standby_slots(&vitals).await;
                self.update_conf(mode);
                if let Err(e) = self.prepare_slots(&vitals).await {
                    warn!(
                        error = format!("{e:#}"),
                        "failed to reconcile the replication slots on this standby"
                    );
                }
                self.watch_stream(&vitals);
                self.clean_erased(mode, &vitals);
            }
            RunMode::Standby => {
                // The standby was promoted without an election, so its WAL contains an unelected
                // era. Its data must not count as a valid replica, however much WAL it has.
                let _ = self.links.agent.input.send(agent::AgentInput::Stranded);
                // A client with a multi-host connection URI would mistake it for the primary.
                self.stop_postgres("this standby was promoted manually");
                return;
            }
            RunMode::Primary | RunMode::Founding => {}
        }
        self.read_configuration().await;
        self.measure_usage().await;
    }

    /// Queries PostgreSQL's resource usage periodically.
    async fn measure_usage(&mut self) {
        let every = self.ground.config.timing.files;
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return;
        };
        if due(&mut self.upkeep.usage_asked, every) {
            let store = &self.ground.config.store;
            let answer = usage::read_usage(session, |slot| is_own_slot(store, slot)).await;
            // The query can fail on an overloaded server. Drop the old values instead of reporting
            // them as current.
            self.upkeep.usage = answer.ok();
        }
    }

    // --- configuration

    /// Writes `postgresql.conf` if its content has changed, and returns whether it has.
    pub(super) fn write_conf(&mut self, mode: RunMode) -> std::io::Result<bool> {
        let Some(Ok(programs)) = &self.disk.programs else {
            return Ok(false);
        };
        let text = settings::render(&ConfigurationInput {
            major: programs.major,
            instance: &self.ground.config.instance,
            listen: match mode {
                RunMode::Founding => "",
                RunMode::Primary | RunMode::Standby => &self.ground.config.listen,
            },
            port: self.ground.config.port,
            run: &self.ground.config.run,
            detection_seconds: self.known.detection_seconds(),
            volume: self.log_volume(),
            erases: self.known.store.as_deref().is_some_and(residue::matters),
            complete: self.upkeep.complete,
            backups: self.mounted.backups().as_ref(),
            user: &self.parameters.in_use,
            floors: &self.upkeep.floors,
            counts_statements: self.upkeep.counts_statements,
            standby_slots: self.slot_sync.standby_slots.as_ref(),
        });
        let (text, mark) = settings::marked(text);
        if text == self.upkeep.conf {
            return Ok(false);
        }
        let path = self.ground.config.run.join("conf/postgresql.conf");
        files::replace(&path, text.as_bytes(), 0o600)?;
        (self.upkeep.conf, self.upkeep.conf_mark) = (text, mark);
        (self.upkeep.conf_read, self.upkeep.conf_told) = (false, Some(Instant::now()));
        Ok(true)
    }

    /// Returns the inputs for sizing the WAL on this volume.
    pub(super) fn log_volume(&self) -> log_size::VolumeRoom {
        log_size::VolumeRoom {
            bytes: self.disk.space.1,
            fits: self.upkeep.log_fits,
        }
    }

    /// Periodically recomputes how much WAL fits on the volume and whether the volume must be
    /// expanded.
    async fn measure_log(&mut self) {
        let asked = self.upkeep.log_asked;
        let due = asked.is_none_or(|at| at.elapsed() >= LOG_EVERY);
        if !due {
            return;
        }
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return;
        };
        if let Ok(log) = vitals::log_bytes(session).await
            && let Some((free, size)) = self.ground.volume.space_without_temp_files()
        {
            self.upkeep.log_asked = Some(Instant::now());
            let before = self.upkeep.log_fits;
            self.upkeep.log_fits = Some(log_size::fits(free, log, before));
            let held = Held { size, free, log };
            self.upkeep.volume_wanted = self.upkeep.growth.look(Instant::now(), held);
        }
    }

    fn update_conf(&mut self, mode: RunMode) {
        match self.write_conf(mode) {
            Ok(true) => {
                info!("configuration changed; reloading PostgreSQL");
                if let Some(running) = &self.postgres {
                    running.process.reload();
                }
            }
            Ok(false) => {}
            Err(e) => warn!(error = %e, "failed to write the PostgreSQL configuration"),
        }
    }

    pub(super) fn others(&self) -> BTreeSet<String> {
        store_view::others(self.known.store.as_deref(), &self.ground.config)
    }

    pub(super) fn streaming(&self) -> BTreeMap<String, Duration> {
        self.upkeep
            .streaming_since
            .iter()
            .map(|(name, since)| (name.clone(), since.elapsed()))
            .collect()
    }

    fn note_streaming(&mut self, vitals: &vitals::Vitals) {
        let now: BTreeSet<&str> = vitals
            .replicas
            .iter()
            .filter(|r| r.state == "streaming")
            .map(|r| r.name.as_str())
            .collect();
        let since = &mut self.upkeep.streaming_since;
        since.retain(|name, _| now.contains(name.as_str()));
        for name in now {
            since.entry(name.to_owned()).or_insert_with(Instant::now);
        }
    }

    /// Polls PostgreSQL until it has loaded the last written configuration, and periodically
    /// refreshes the parameters that are pending a restart.
    async fn read_configuration(&mut self) {
        let Some(running) = &self.postgres else {
            return;
        };
        let Some(session) = running.session() else {
            return;
        };
        let again = due(&mut self.upkeep.pending_asked, PENDING_EVERY);
        if (again || !self.upkeep.conf_read)
            && let Ok((mark, pending)) = vitals::read_configuration(session).await
        {
            self.upkeep.conf_read = mark == self.upkeep.conf_mark;
            self.upkeep.pending_restart = pending;
        }
        if self.upkeep.conf_read {
            self.parameters.note_read();
        } else if due(&mut self.upkeep.conf_told, PENDING_EVERY) {
            // A postmaster that is still starting misses the reload, so repeat it.
            running.process.reload();
        }
    }

    /// Terminates replication connections that do not come from one of the store's instances.
    async fn cut_strangers(&mut self, vitals: &vitals::Vitals) {
        let Some(session) = self.postgres.as_ref().and_then(RunningPostgres::session) else {
            return;
        };
        let others = self.others();
        let addresses = self.links.agent.view.borrow().addresses.clone();
        // The old WAL sender of an instance has timed out after this period.
        let patience = settings::replication_timeout(self.known.detection_seconds()) + 1;
        let patience = Duration::from_secs(u64::from(patience));
        let found = self.upkeep.strangers.find(
            &vitals.senders,
            &others,
            &addresses,
            patience,
            Instant::now(),
        );
        for stranger in found {
            let cut = "SELECT 1 WHERE pg_terminate_backend($1::text::integer)";
            match session.any(cut, &[&stranger.pid.to_string()]).await {
                // The backend has exited since the poll, or was terminated in the previous tick.
                Ok(false) => {}
                Ok(true) => {
                    warn!(reason = %stranger.words, "terminated the connection of an unauthorized replication client");
                    self.ground.metrics.cut_stranger();
                }
                Err(e) => warn!(
                    reason = %stranger.words,
                    error = format!("{e:#}"),
                    "failed to terminate the connection of an unauthorized replication client"
                ),
            }
        }
    }

    // --- primary

    async fn make_roles(&mut self, mode: RunMode) -> anyhow::Result<()> {
        let session = self.postgres.as_ref().and_then(RunningPostgres::session);
        let (Some(session), Some(store)) = (session, &self.known.store) else {
            return Ok(());
        };
        // Check periodically, because a user can change the roles in SQL, for example by setting a
        // password to connect manually.
        let due = due(&mut self.upkeep.roles_seen, self.ground.config.timing.files);
        if due || !self.upkeep.roles_made {
            roles::replication(session).await?;
        }
        if let Some(credentials) = &self.mounted.credentials {
            let stands = match &self.upkeep.login {
                Some(login) => login.is_by(credentials) && (!due || login.stands(session).await?),
                None => false,
            };
            if !stands {
                let database = &store.spec.database;
                let (login, set) = roles::application(session, database, credentials).await?;
                if set {
                    info!("set the password of the application role from its Secret");
                }
                self.upkeep.login = Some(login);
            }
        }
        if !self.upkeep.roles_made && mode == RunMode::Founding {
            if self.upkeep.login.is_none() {
                return Ok(());
            }
            roles::database(session, &store.spec.database).await?;
        }
        if due {
            roles::restore_database_owner(session, &store.spec.database).await?;
        }
        self.upkeep.roles_made = true;
        Ok(())
    }

    /// Reconciles the databases and privileges that privacy workflows need. The work runs in the
    /// background, and a tick only starts it or collects its result.
    fn serve_workflows(&mut self, mode: RunMode) {
        let Some(store) = &self.known.store else {
            return;
        };
        // During bootstrap, PostgreSQL has neither clients nor the application's database.
        if mode != RunMode::Primary || !self.upkeep.roles_made {
            return;
        }
        let wanted = workflows::WantedRights::of(store);
        let socket = self.postgres_socket();
        self.upkeep.rights.turn(&wanted, &socket, Instant::now());
    }

    /// Reconciles the databases, roles and extensions declared in the spec, in the background.
    fn serve_declared(&mut self, mode: RunMode) {
        if let (Some(store), RunMode::Primary, true) =
            (&self.known.store, mode, self.upkeep.roles_made)
        {
            let wanted = declared::Wanted::of(store, &self.mounted.roles);
            let socket = self.postgres_socket();
            self.upkeep.declared.turn(&wanted, &socket, Instant::now());
        }
    }

    /// Reconciles the databases of failover drills, in the background.
    fn serve_drills(&mut self, mode: RunMode, vitals: &vitals::Vitals) {
        if let (Some(store), RunMode::Primary) = (&self.known.store, mode) {
            let (wanted, twins) = (drills::wanted(store), drills::twin::wanted(store));
            let socket = self.postgres_socket();
            let keeper = &mut self.upkeep.drills;
            let wanted = (&*wanted, &*twins);
            keeper.turn(wanted, &vitals.drills, &socket, Instant::now());
        }
    }

    fn postgres_socket(&self) -> workflows::PostgresSocket {
        workflows::PostgresSocket {
            run: self.ground.config.run.clone(),
            port: self.ground.config.port,
        }
    }

    /// Returns the disk space and replication state that limit write-heavy background work.
    fn room(&self, vitals: &vitals::Vitals) -> residue::Room {
        let replicas = vitals.replicas.iter().filter(|r| r.state == "streaming");
        let streaming: Vec<(&str, i64)> = replicas
            .map(|r| (agent::voter_names::instance_of(&r.name), r.lag_bytes))
            .collect();
        residue::Room::of(self.disk.space, &self.others(), &streaming)
    }

    /// Periodically checks whether all instances are available. The result affects
    /// `postgresql.conf`, so checking on every tick would change the configuration in the middle of
    /// a failover. A standby relies on the store's status alone.
    fn note_complete(&mut self, mode: RunMode, vitals: &vitals::Vitals) {
        if due(
            &mut self.upkeep.complete_asked,
            self.ground.config.timing.residue,
        ) {
            self.upkeep.complete = match mode {
                RunMode::Standby => self
                    .known
                    .store
                    .as_deref()
                    .is_some_and(store_view::complete),
                RunMode::Primary | RunMode::Founding => self.room(vitals).away.is_none(),
            };
        }
    }

    /// Removes the residue of erased rows from PostgreSQL's files, in the background.
    fn clean_erased(&mut self, mode: RunMode, vitals: &vitals::Vitals) {
        let wanted = self.known.store.as_deref().map(workflows::WantedRights::of);
        let Some(wanted) = wanted.filter(|w| !w.workflows.is_empty()) else {
            self.upkeep.residue = residue::ResidueKeeper::default();
            return;
        };
        let (look, now) = (self.ground.config.timing.residue, Instant::now());
        let socket = self.postgres_socket();
        match mode {
            RunMode::Primary => {
                let room = self.room(vitals);
                let keeper = &mut self.upkeep.residue;
                keeper.turn(&wanted, &socket, &vitals.position, &room, look, now);
            }
            RunMode::Standby if wanted.workflows.iter().any(|w| !w.tables.is_empty()) => {
                let follower = &mut self.upkeep.follower;
                follower.turn(&socket, &vitals.position, look, now);
            }
            RunMode::Standby | RunMode::Founding => {}
        }
    }

    /// Detects that the primary has removed WAL that this standby needs. PostgreSQL would otherwise
    /// request it forever.
    fn watch_stream(&mut self, vitals: &vitals::Vitals) {
        if vitals.streams() {
            self.upkeep.silent_since = None;
            self.ground.signs.clear_wal_gone();
            self.ground.signs.clear_fatal();
            return;
        }
        let since = *self.upkeep.silent_since.get_or_insert_with(Instant::now);
        // Do not report brief interruptions. The error changes with every attempt, and each change
        // causes a status update.
        if since.elapsed() >= SAY_WHY_AFTER {
            self.upkeep.trouble = self.ground.signs.last_fatal();
        }
        // Require a current upstream, so that an error from a former primary does not trigger a
        // re-clone.
        let follows = self.links.agent.view.borrow().following.is_some();
        if self.ground.signs.wal_gone()
            && follows
            && since.elapsed() >= self.ground.config.timing.stranded_after
        {
            warn!(
                "the primary no longer has the WAL that this standby needs; re-cloning the standby"
            );
            self.ground.signs.clear_wal_gone();
            let _ = self.links.agent.input.send(agent::AgentInput::Stranded);
        }
    }
}

/// Returns whether `interval` has elapsed since `last`, and if so resets `last` to the current
/// time.
pub(super) fn due(last: &mut Option<Instant>, every: Duration) -> bool {
    let due = last.is_none_or(|at| at.elapsed() >= every);
    if due {
        *last = Some(Instant::now());
    }
    due
}
