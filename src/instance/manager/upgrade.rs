//! The instance manager's part in a major version upgrade: it schedules the steps in
//! [`crate::upgrade`], and reports their progress.
//!
//! An attempt is recorded on the volume before PostgreSQL stops. If the old version runs again for
//! whatever reason, the attempt has failed, and is not repeated until `spec.postgres` changes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::job::BackgroundTask;
use super::running_postgres::RunningPostgres;
use super::{Manager, take_if_due};
use crate::agent::AgentInput;
use crate::agent::voter_ids::instance_of;
use crate::archiving::FinalWalUpload;
use crate::postgres::binaries::PostgresBinaries;
use crate::postgres::conninfo::Upstream;
use crate::postgres::server_status::ServerStatus;
use crate::postgres::settings;
use crate::postgres::volume::Volume;
use crate::upgrade::blockers::{self, Checks};
use crate::upgrade::bundle::BUNDLE_FILE;
use crate::upgrade::primary::PrimaryUpgrade;
use crate::upgrade::rehearsal::{self, Rehearsal};
use crate::upgrade::relink::{self, CloneNeeded};
use crate::upgrade::{self, UpgradeContext, WORK_DIR, finish, gate, report};
use domicile_api::PrivacyDataStore;
use domicile_api::names::ARCHIVE_SLOT;
use domicile_api::parameters::fingerprint;
use domicile_api::privacy_data_store::{
    Postgres, UpgradeMode, UpgradePhase, UpgradeStatus, short_image_name,
};

/// The names of the jobs in metrics.
pub(super) const UPGRADE_JOB: &str = "upgrade";
pub(super) const RELINK_JOB: &str = "relink";
const ATTEMPT_FILE: &str = "upgrade.json";
/// `pg_upgrade` may take ten times as long as in the rehearsal, and at least this long.
const MIN_TIMEOUT: Duration = Duration::from_secs(300);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// In multiples of the longest backoff: ten minutes. A standby that is unreachable for longer is re-cloned, so that erased values do not
/// stay in the bundle.
const BUNDLE_LIFETIME: u32 = 20;
/// The unarchived WAL that can be uploaded while `pg_upgrade` runs.
const MAX_ARCHIVE_LAG_BYTES: u64 = 32 << 20;

#[derive(Serialize, Deserialize)]
struct Attempt {
    /// See [`spec_fingerprint`].
    spec: String,
    error: Option<String>,
}

#[derive(Default)]
pub(super) struct UpgradeState {
    attempt: Option<Attempt>,
    /// Set from the request to the agent until the job starts.
    pub(super) requested: Option<PrimaryUpgrade>,
    requested_at: Option<Instant>,
    /// The target version, from the agent's consent until the primary serves again. The operator replaces no pod then, even if the spec
    /// changes.
    running_to: Option<u32>,
    /// Since when a primary has served without interruption.
    served_since: Option<Instant>,
    /// The spec for which the fields below were computed.
    spec: Option<Postgres>,
    rehearsal_task: Option<BackgroundTask<(Rehearsal, Duration)>>,
    /// The last result, and when a rehearsal with blockers is repeated.
    rehearsal: Option<(Rehearsal, Instant)>,
    obstacle: Option<String>,
    finish_task: Option<BackgroundTask<anyhow::Result<BTreeSet<String>>>>,
    /// The advice for the administrator, or why the last step failed.
    finished: Option<Result<BTreeSet<String>, String>>,
    finish_started_at: Option<Instant>,
    removal_task: Option<BackgroundTask<()>>,
}

impl UpgradeState {
    /// Also rolls back an upgrade that was interrupted.
    pub(super) fn load(volume: &Volume) -> anyhow::Result<Self> {
        upgrade::roll_back(volume.root()).context("failed to roll back an upgrade")?;
        Ok(Self {
            attempt: volume
                .read_state(ATTEMPT_FILE)
                .unwrap_or_default()
                .flatten(),
            ..Self::default()
        })
    }

    fn save(&mut self, volume: &Volume, attempt: Option<Attempt>) -> anyhow::Result<()> {
        self.attempt = attempt;
        volume.write_state(ATTEMPT_FILE, &self.attempt)
    }

    fn reset_progress(&mut self) {
        (self.rehearsal_task, self.rehearsal, self.obstacle) = (None, None, None);
        (self.finish_task, self.finished) = (None, None);
    }
}

/// Identifies what the user has asked for. Any change allows another attempt.
fn spec_fingerprint(store: &PrivacyDataStore) -> String {
    let spec = serde_json::to_string(&store.spec.postgres).unwrap_or_default();
    fingerprint(&[(String::new(), spec)].into())
}

impl Manager {
    /// Returns the upgrade's mode, the data's major version and that of the image.
    fn upgrade_request(&self) -> Option<(UpgradeMode, u32, u32)> {
        let spec = &self.store_cache.store.as_ref()?.spec.postgres;
        // A pod that predates the spec would upgrade to another version than the user has chosen.
        let image = self.context.config.upgrade_image.as_deref();
        image.filter(|image| short_image_name(image) == short_image_name(&spec.image))?;
        Some((
            spec.upgrade.as_ref()?.mode,
            self.disk.data_major()?,
            self.newest_binaries()?.major,
        ))
    }

    fn newest_binaries(&self) -> Option<&PostgresBinaries> {
        self.disk.installations.as_ref()?.select(None).ok()
    }

    /// Ends an attempt that will not reach its job, and removes the files that no step needs.
    pub(super) fn observe_upgrade(&mut self) {
        let Some(store) = self.store_cache.store.clone() else {
            return;
        };
        let (is_upgrading, is_serving, has_primary) = {
            let view = self.channels.agent.view.borrow();
            (view.upgrading, view.serving, view.primary.is_some())
        };
        let state = &mut self.upgrade;
        if let Some(accepted) = state.requested.as_ref().filter(|_| is_upgrading) {
            state.running_to = Some(accepted.context.new.major);
        }
        // The agent ignores a request during a change of the quorum.
        let is_ignored = !is_upgrading
            && state
                .requested_at
                .is_some_and(|at| at.elapsed() > REQUEST_TIMEOUT);
        if is_ignored && state.requested.take().is_some() {
            let _ = state.save(&self.context.volume, None);
        }
        if state.requested.is_some() && !is_serving {
            state.requested = None;
            self.record_upgrade_error(
                "the primary stopped serving before pg_upgrade began".to_owned(),
            );
        }
        let state = &mut self.upgrade;
        if state.requested.is_some() || self.job.is_some() {
            state.served_since = None;
            return;
        }
        state.running_to.take_if(|_| !is_serving);
        state.served_since = has_primary.then(|| state.served_since.unwrap_or_else(Instant::now));
        let is_outdated = |attempt: &Attempt| attempt.spec != spec_fingerprint(&store);
        if self.store_cache.live && state.attempt.as_ref().is_some_and(is_outdated) {
            let _ = state.save(&self.context.volume, None);
        }
        let has_changed = state.spec.as_ref() != Some(&store.spec.postgres);
        if has_changed {
            state.spec = Some(store.spec.postgres.clone());
        }
        if has_changed || !is_serving {
            state.reset_progress();
        }
        state.removal_task.take_if(BackgroundTask::is_finished);
        if state.removal_task.is_some() || self.postgres.is_none() {
            return;
        }
        let (root, pgdata) = (self.context.volume.root(), self.context.volume.pgdata());
        let is_prepared = state.rehearsal_task.is_some() || state.rehearsal.is_some();
        let work_dir = Some(root.join(WORK_DIR)).filter(|dir| !is_prepared && dir.exists());
        let mut instances = store.status.iter().flat_map(|status| &status.instances);
        let all_upgraded = instances.all(|instance| {
            let phase = instance.upgrade.as_ref().map(|upgrade| upgrade.phase);
            matches!(
                phase,
                Some(UpgradePhase::Completed | UpgradePhase::Finishing)
            )
        });
        let lifetime = self.context.config.timing.backoff_max * BUNDLE_LIFETIME;
        let is_late = state.served_since.is_some_and(|at| at.elapsed() > lifetime);
        let bundle = Some(pgdata.join(BUNDLE_FILE))
            .filter(|file| (all_upgraded || is_late) && file.exists());
        state.removal_task = work_dir.or(bundle).map(|path| {
            BackgroundTask::spawn(async move {
                if let Err(error) = upgrade::remove(&path).await {
                    warn!(%error, "failed to remove the files of an upgrade");
                }
            })
        });
    }

    pub(super) fn runs_previous_version(&self) -> bool {
        let installations = self.disk.installations.iter();
        installations
            .zip(self.disk.data_major())
            .any(|(found, major)| found.is_previous(major))
    }

    fn upgrade_context(&self) -> Option<UpgradeContext> {
        Some(UpgradeContext {
            tools: self.job_context()?,
            new: self.newest_binaries()?.clone(),
            socket: self.postgres_socket(),
            parameters: self.parameters.in_use.clone(),
        })
    }

    fn upgrade_checks(&self, store: &PrivacyDataStore) -> Checks {
        let instances = self.other_instances().into_iter();
        let slots = instances.map(|name| settings::slot_name(&name));
        let mut upgrade = store.spec.postgres.upgrade.iter();
        Checks {
            own_slots: Vec::from_iter(slots.chain([ARCHIVE_SLOT.to_owned()])).join(" "),
            trust_functions: upgrade.any(|upgrade| upgrade.trust_functions),
        }
    }

    /// Takes the next step on a serving primary.
    pub(super) async fn reconcile_upgrade(&mut self, server_status: &ServerStatus) {
        if self.upgrade.requested.is_some() {
            return;
        }
        self.upgrade.running_to = None;
        let (Some((mode, from, to)), Some(store)) =
            (self.upgrade_request(), self.store_cache.store.clone())
        else {
            return;
        };
        if from == to {
            return self.finish_upgrade();
        }
        if from > to || self.upgrade.attempt.is_some() || gate::find_failure(&store).is_some() {
            return self.upgrade.reset_progress();
        }
        let Some(estimate) = self.rehearse(&store).filter(|_| mode == UpgradeMode::Apply) else {
            return;
        };
        let requested = Box::pin(self.request_upgrade(&store, server_status, estimate)).await;
        self.upgrade.obstacle =
            requested.unwrap_or_else(|error| Some(format!("a retry after: {error:#}")));
    }

    /// Starts or collects a rehearsal. Returns the estimated downtime once one has passed.
    fn rehearse(&mut self, store: &PrivacyDataStore) -> Option<Duration> {
        let state = &mut self.upgrade;
        if let Some(task) = state.rehearsal_task.take_if(BackgroundTask::is_finished) {
            let (rehearsal, duration) = task.result?.ok()?;
            info!(blockers = rehearsal.blockers.len(), "rehearsed the upgrade");
            let pause = duration.max(self.context.config.timing.backoff_max * 2);
            state.rehearsal = Some((rehearsal, Instant::now() + pause));
        }
        match &state.rehearsal {
            Some((rehearsal, _)) if rehearsal.blockers.is_empty() => {
                return rehearsal.estimated_downtime;
            }
            Some((_, retry_at)) if Instant::now() < *retry_at => {}
            _ if state.rehearsal_task.is_some() || state.removal_task.is_some() => {}
            _ => {
                let requested = store.spec.postgres.with_libraries();
                let (context, checks) = (self.upgrade_context()?, self.upgrade_checks(store));
                self.upgrade.rehearsal_task = Some(BackgroundTask::spawn(async move {
                    let started_at = Instant::now();
                    let rehearsal = rehearsal::rehearse(&context, requested, &checks).await;
                    (rehearsal, started_at.elapsed())
                }));
            }
        }
        None
    }

    /// Asks the agent to stop PostgreSQL, or returns what the upgrade waits for.
    async fn request_upgrade(
        &mut self,
        store: &PrivacyDataStore,
        server_status: &ServerStatus,
        estimate: Duration,
    ) -> anyhow::Result<Option<String>> {
        let session = self.postgres.as_ref().and_then(RunningPostgres::session);
        let session = session.context("not connected to PostgreSQL")?;
        let context = self.upgrade_context().context("no PostgreSQL binaries")?;
        let (config, archive) = (&self.context.config, &self.archiving.status);
        let backups = self.archiving.assignment();
        let streaming = server_status
            .replicas
            .iter()
            .filter(|r| r.state == "streaming");
        let primary = gate::PrimaryState {
            name: &config.instance,
            to_version: context.new.major.cast_signed(),
            streaming: streaming
                .map(|replica| instance_of(&replica.name))
                .collect(),
            is_store_current: self.store_cache.live,
            is_importing: self.maintenance.is_importing,
            has_prepared_transactions: session
                .query_exists("SELECT FROM pg_prepared_xacts", &[])
                .await?,
            is_archive_behind: archive.error.is_some()
                || archive.behind > MAX_ARCHIVE_LAG_BYTES
                || backups.is_some() && archive.archived.is_none(),
        };
        if let Some(obstacle) = gate::find_obstacle(store, &primary) {
            return Ok(Some(obstacle));
        }
        let found = blockers::query(&context.socket, &self.upgrade_checks(store)).await?;
        let blockers = found.blockers;
        if let Some((rehearsal, _)) = self
            .upgrade
            .rehearsal
            .as_mut()
            .filter(|_| !blockers.is_empty())
        {
            rehearsal.blockers = blockers;
            return Ok(None);
        }
        let pgdata = self.context.volume.pgdata();
        let final_wal = match backups {
            Some((secret, directive)) => {
                Some(FinalWalUpload::prepare(session, secret, directive, &pgdata).await?)
            }
            None => None,
        };
        let addresses = self.channels.agent.view.borrow().addresses.clone();
        let standbys = self.other_instances().into_iter().map(|name| {
            let address = *addresses
                .get(&name)
                .with_context(|| format!("{name} has no address"))?;
            anyhow::Ok(Upstream {
                name,
                address,
                port: config.port,
            })
        });
        let upgrade = PrimaryUpgrade {
            context,
            instance: config.instance.clone(),
            standbys: standbys.collect::<Result<_, _>>()?,
            certificate: self.secrets.certificate.clone().context("no certificate")?,
            final_wal,
            timeout: MIN_TIMEOUT.max(estimate * 10),
        };
        let attempt = Attempt {
            spec: spec_fingerprint(store),
            error: None,
        };
        self.upgrade.save(&self.context.volume, Some(attempt))?;
        (self.upgrade.requested, self.upgrade.requested_at) = (Some(upgrade), Some(Instant::now()));
        let _ = self.channels.agent.input.send(AgentInput::Upgrade);
        Ok(None)
    }

    /// Starts the job that upgrades the stopped primary.
    pub(super) fn start_upgrade(&mut self) {
        let Some(upgrade) = self.upgrade.requested.take() else {
            return;
        };
        self.upgrade.running_to = Some(upgrade.context.new.major);
        self.upgrade.reset_progress();
        self.archiving = Default::default();
        let (view, delay) = (
            self.channels.agent.view.clone(),
            self.channels.agent.server.delay_primary_start(),
        );
        let description = format!(
            "upgrading the data directory to PostgreSQL {}",
            upgrade.context.new.major
        );
        self.start_job(UPGRADE_JOB, &description, async move {
            let _delay = delay;
            Box::pin(upgrade.run(|| view.borrow().serving)).await
        });
    }

    pub(super) fn start_relink(&mut self) {
        let source = self.channels.agent.view.borrow().relink_source.clone();
        let (Some(source), Some(tools), Some(certificate)) =
            (source, self.job_context(), self.secrets.certificate.clone())
        else {
            return;
        };
        let instance = self.context.config.instance.clone();
        let description = format!(
            "upgrading the data directory to the major version of {}",
            source.name
        );
        let newest = self.newest_binaries();
        let has_newer = newest.is_some_and(|newest| newest.major > tools.binaries.major);
        self.start_job(RELINK_JOB, &description, async move {
            anyhow::ensure!(has_newer, "{} has been upgraded, but this pod lacks its major version; update spec.postgres.image", source.name);
            Box::pin(relink::relink(&tools, &source, &instance, &certificate)).await
        });
    }

    /// Tells the agent that the relink job has ended.
    pub(super) fn end_relink(&mut self, error: Option<&anyhow::Error>) {
        let _ = self.channels.agent.input.send(AgentInput::RelinkEnded);
        self.rebuild.relinked = true;
        if error.is_some_and(anyhow::Error::is::<CloneNeeded>) {
            let _ = self.channels.agent.input.send(AgentInput::DataUnusable);
        }
    }

    pub(super) fn record_upgrade_error(&mut self, error: String) {
        warn!(error, "the upgrade failed; resuming the old version");
        let attempt = self.upgrade.attempt.take();
        let attempt = attempt.map(|attempt| Attempt {
            error: Some(error),
            ..attempt
        });
        let _ = self.upgrade.save(&self.context.volume, attempt);
    }

    fn finish_upgrade(&mut self) {
        let (socket, state) = (self.postgres_socket(), &mut self.upgrade);
        if let Some(task) = state.finish_task.take_if(BackgroundTask::is_finished) {
            let result = task.result.and_then(Result::ok);
            state.finished = result.map(|result| result.map_err(|error| format!("{error:#}")));
        }
        if state.finish_task.is_none()
            && !matches!(state.finished, Some(Ok(_)))
            && take_if_due(
                &mut state.finish_started_at,
                self.context.config.timing.backoff_max,
            )
        {
            let task = async move { Box::pin(finish::finish(&socket)).await };
            state.finish_task = Some(BackgroundTask::spawn(task));
        }
    }

    pub(super) fn upgrade_status(&self, is_primary: bool, is_ready: bool) -> Option<UpgradeStatus> {
        if let Some(to) = self.upgrade.running_to {
            return Some(report::upgrading(to));
        }
        let (mode, from, to) = self.upgrade_request()?;
        let (state, store) = (&self.upgrade, self.store_cache.store.as_deref()?);
        let streaming = self.streaming_durations();
        let streams = |name: &String| {
            let mut voters = streaming.keys();
            voters.any(|voter| !voter.ends_with("/clone") && instance_of(voter) == name)
        };
        let ended = state.attempt.as_ref().filter(|_| state.requested.is_none());
        let error = ended.map(|attempt| &attempt.error);
        let progress = report::Progress {
            mode,
            from,
            to,
            is_reversed: self.disk.installations.as_ref()?.previous_major() >= Some(to),
            is_primary,
            is_ready,
            error: error.map(|error| error.as_deref().unwrap_or("the primary was interrupted")),
            has_failed_elsewhere: gate::find_failure(store).is_some(),
            rehearsal: state.rehearsal.as_ref().map(|(rehearsal, _)| rehearsal),
            obstacle: state.obstacle.as_deref(),
            missing_standby: self.other_instances().into_iter().find(|n| !streams(n)),
            finished: state.finished.as_ref(),
        };
        Some(progress.status())
    }
}
