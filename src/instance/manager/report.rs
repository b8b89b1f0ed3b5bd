//! The report phase of the instance manager's reconcile loop: publishes this PostgreSQL instance's
//! state to the status of the store (the `PrivacyDataStore` resource), the Service endpoints, the
//! probes and the metrics.
//!
//! This module collects the inputs for `readiness` and distributes the result. It never blocks on a
//! consumer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Manager;
use super::full_volume::VOLUME_FULL_MESSAGE;
use super::logical_slots::SlotSync;
use super::plan::{self, NextStep};
use super::readiness::{self, MAX_MESSAGE_CHARS, ReadinessInput};
use super::remote_status;
use crate::agent::AgentView;
use crate::agent::voter_ids::instance_of;
use crate::apiserver::store_view::{self, Endpoints, StatusPatch};
use crate::drills;
use crate::postgres::binaries::BinariesError;
use crate::postgres::data_directory::VolumeContent;
use crate::postgres::postmaster::RunMode;
use crate::postgres::settings;
use crate::postgres::volume_growth;
use crate::probes::{NotReadyError, StatusSnapshot};
use crate::replication::synchronous_standbys;
use domicile_api::instance_status::{Receiver, Slot, Status, Synchronous};
use domicile_api::names;
use domicile_api::privacy_data_store::{
    AgreedConfiguration, FEATURE_LEVEL, InstanceRole, InstanceStatus, LastFailover,
};
use domicile_failover::Configuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

/// The maximum number of databases of failover drills (chaos tests) in a status entry, as set in
/// the CRD schema.
const MAX_DRILL_DATABASES: usize = 16;

/// The number of consecutive failures from which another attempt no longer counts as progress.
const REPEATED_FAILURES: u32 = 3;

/// Converts a term (election number) or configuration version to the integer type of the CRDs.
fn to_api_term(term: u64) -> i64 {
    i64::try_from(term).unwrap_or(i64::MAX)
}

/// Converts the failover protocol's configuration to its status representation.
fn agreed_configuration(c: &Configuration<String>) -> AgreedConfiguration {
    AgreedConfiguration {
        term: to_api_term(c.term),
        version: to_api_term(c.version),
        primary: Some(c.primary.clone()),
        voters: c.voters.iter().cloned().collect(),
        witness: c.witness.clone(),
        sync_members: c.sync.members.iter().cloned().collect(),
        acks: i32::try_from(c.sync.acks).unwrap_or(i32::MAX),
        may_be_primary: c.may_be_primary.iter().cloned().collect(),
    }
}

/// Returns the failover that made this instance the primary, while it is serving.
fn won_failover(view: &AgentView, instance: &str, slots: &SlotSync) -> Option<LastFailover> {
    let last = view.failover.as_ref().filter(|_| view.serving)?;
    let to_micro_time = |t: Option<jiff::Timestamp>| t.map(MicroTime);
    Some(LastFailover {
        term: to_api_term(last.term),
        primary: instance.to_owned(),
        previous_primary: last.previous_primary.clone(),
        reason: last.reason.to_owned(),
        detected_at: to_micro_time(last.detected_at),
        fenced_at: to_micro_time(last.fenced_at),
        elected_at: to_micro_time(last.elected_at),
        promoted_at: to_micro_time(last.promoted_at),
        routed_at: None,
        lost_logical_slots: slots.lost_in(last.term),
    })
}

impl Manager {
    /// Evaluates readiness after `step`, and publishes the status, the endpoints and the metrics.
    pub(super) fn report(&mut self, step: &NextStep) {
        let view = self.channels.agent.view.borrow().clone();
        let polled_at = self.postgres.as_ref().and_then(|p| p.polled_at);
        let expected_sync_names = view
            .quorum_effective_since
            .filter(|since| polled_at.is_some_and(|polled_at| polled_at >= *since))
            .map(|_| view.sync_standby_names.as_str());
        let volume_full = self.space.level.is_full();
        let mut warnings = Vec::from_iter(volume_full.then(|| VOLUME_FULL_MESSAGE.to_owned()));
        warnings.extend(self.warnings());
        warnings.extend(plan::restart_blocker(&self.observed_state()));
        let streaming = self.streaming_durations();
        let configuration = view.configuration.as_ref();
        let streaming_members = configuration
            .into_iter()
            .flat_map(|c| &c.sync.members)
            .filter(|m| streaming.contains_key(*m))
            .count();
        let needed = configuration.map_or(0, |c| c.sync.acks);
        let commits_wait =
            view.serving && self.server_status().is_some() && streaming_members < needed;
        if commits_wait {
            warnings.push(format!(
                "writes are blocked: too few synchronous standbys are streaming ({streaming_members} of {needed} required)"
            ));
        }
        let last_error = self.maintenance.last_error.clone().or_else(|| {
            let failure = self.retry.last_failure().map(str::to_owned);
            failure.filter(|_| self.postgres.is_none())
        });
        let primary = view
            .primary
            .as_deref()
            .or_else(|| {
                self.store_cache
                    .store
                    .as_deref()
                    .and_then(store_view::primary)
            })
            // If the store's status names this instance although it is not serving, the status is
            // stale.
            .filter(|p| view.serving || *p != self.context.config.instance);
        let receiver_timeout = settings::replication_timeout(self.store_cache.detection_seconds());
        let state = readiness::evaluate(&ReadinessInput {
            step,
            server_status: self.server_status(),
            primary,
            primary_reachable: view.primary.is_some(),
            expected_sync_names,
            serving: view.serving,
            receiver_timeout: Duration::from_secs(u64::from(receiver_timeout)),
            // Errors on a full volume are its consequences, and most of them do not name it.
            last_error: last_error.as_deref().filter(|_| !volume_full),
            warnings: &warnings,
        });
        let quorum_applied = self
            .server_status()
            .is_some_and(|v| readiness::is_quorum_applied(v, expected_sync_names));
        let is_primary = state.role == InstanceRole::Primary;
        let durable = is_primary
            && configuration
                .is_some_and(|c| synchronous_standbys::is_durable(c, quorum_applied, &streaming));
        let status = self.detailed_status(&view, &state, durable, quorum_applied);
        if let Some(failover) = view
            .failover
            .as_ref()
            .filter(|f| f.term > self.channels.reported_term)
        {
            self.channels.reported_term = failover.term;
            self.context.metrics.record_promotion(failover);
        }
        // The writer of the endpoints records the routing time in the store's status.
        let routed = self.store_cache.store.as_deref().and_then(|store| {
            store_view::routing_delay_seconds(
                store,
                &self.context.config.instance,
                to_api_term(self.channels.reported_term),
            )
        });
        if let Some(seconds) = routed {
            self.context.metrics.record_routed(seconds);
        }
        self.context
            .metrics
            .record_status(&status, if is_primary { streaming_members } else { 0 });
        let responding = self.server_status().is_some();
        let usage = self.maintenance.usage.as_ref().filter(|_| responding);
        let not_applied = self
            .parameters
            .count_not_applied(&self.maintenance.primary_minimums, self.pending_restart());
        self.context.metrics.record_usage(usage, not_applied);
        self.context
            .metrics
            .set_certificate_expiry(self.secrets.certificate_expiry);

        let (read_write, read_only) = self.endpoints(&view, is_primary && state.ready.is_ok());
        let instance = &self.context.config.instance;
        let remote = self.store_cache.store.as_deref();
        let remote = remote.and_then(|s| {
            remote_status::build_remote_status(
                s,
                instance,
                view.serving,
                view.primary_configuration.as_ref(),
            )
        });
        let agreed = view.configuration.as_ref().filter(|_| view.serving);
        let agreed = agreed.or(remote.as_ref().and_then(|a| a.configuration.as_ref()));
        let entry = InstanceStatus {
            durable: is_primary.then_some(durable),
            commits_wait: commits_wait.then_some(true),
            recovering: self
                .is_recovering(step, &view, commits_wait)
                .then_some(true),
            volume_full: volume_full.then_some(true),
            volume_wanted: is_primary.then(|| self.desired_volume_size()).flatten(),
            witness_silent: view.witness_error.is_some().then_some(true),
            ..self.status_entry(&view, &state)
        };
        let patch = StatusPatch {
            uid: self
                .store_cache
                .store
                .as_ref()
                .and_then(|s| s.metadata.uid.clone()),
            entry,
            may_create_entry: true,
            configuration: agreed.map(agreed_configuration),
            failover: won_failover(&view, &self.context.config.instance, &self.slot_sync),
            remote_instances: remote.as_ref().map(|a| a.instances.clone()),
            read_write: read_write.or(remote.as_ref().and_then(|a| a.read_write.clone())),
            read_only: read_only.or(remote.and_then(|a| a.read_only)),
        };
        self.send_patch(patch, view.serving);
        self.channels.published.send_replace(StatusSnapshot {
            last_tick: Instant::now(),
            ready: state.ready,
            status,
        });
    }

    /// Returns whether work is in progress that can end an outage without an administrator.
    fn is_recovering(&self, step: &NextStep, view: &AgentView, commits_wait: bool) -> bool {
        match self.server_status() {
            Some(status) if commits_wait => status.replicas.iter().any(|r| r.state == "catchup"),
            Some(_) => view.is_obtaining_wal,
            None => {
                let is_waiting = matches!(step, NextStep::Wait(_) | NextStep::Fail(_));
                let is_working =
                    !is_waiting || self.job.is_some() || view.serving || view.is_obtaining_wal;
                is_working && self.retry.failed_attempts < REPEATED_FAILURES
            }
        }
    }

    /// Returns the (read-write, read-only) Service endpoints. Both are `None` on any instance other
    /// than a ready primary.
    fn endpoints(
        &self,
        view: &AgentView,
        is_ready_primary: bool,
    ) -> (Option<Endpoints>, Option<Endpoints>) {
        let (Some(store), Some(server_status), Some(configuration), true) = (
            &self.store_cache.store,
            self.server_status(),
            &view.configuration,
            is_ready_primary,
        ) else {
            return (None, None);
        };
        let term = to_api_term(configuration.term);
        let cluster = |name: &str| names::cluster_of(&self.context.config.store, name);
        let standbys: Vec<&InstanceStatus> = server_status
            .replicas
            .iter()
            .filter(|r| r.state == "streaming")
            .map(|r| instance_of(&r.name))
            .filter(|name| *name != self.context.config.instance)
            .filter_map(|name| store_view::instance_status(store, name))
            .filter(|e| e.ready == Some(true))
            .collect();
        // Prefer the standbys in this Kubernetes cluster, if there are any.
        let is_local =
            |e: &&&InstanceStatus| cluster(&e.name) == cluster(&self.context.config.instance);
        let has_local = standbys.iter().any(|e| is_local(&e));
        let standbys = standbys.iter().filter(|e| is_local(e) || !has_local);
        let standbys = standbys.filter_map(|e| e.address.as_deref()?.parse().ok());
        let standbys = standbys.collect();
        let endpoints = |addresses| Some(Endpoints { addresses, term });
        (
            endpoints(BTreeSet::from([self.context.config.address])),
            endpoints(standbys),
        )
    }

    /// Passes `patch` to the task that writes to the API server. `serving` is whether this instance
    /// is the primary.
    fn send_patch(&self, mut patch: StatusPatch, serving: bool) {
        let multi_cluster = self.store_cache.store.as_deref();
        let multi_cluster = multi_cluster.is_some_and(|s| s.spec.is_multi_cluster());
        self.channels.desired_status.send_if_modified(|current| {
            // In a multi-cluster store, another instance may by now publish the endpoints of a
            // remote primary.
            if let Some(current) = current
                && (serving || !multi_cluster)
            {
                // Keep the last endpoints while the primary is unknown. Removing an address briefly
                // would fail connections needlessly.
                patch.read_write = patch
                    .read_write
                    .take()
                    .or_else(|| current.read_write.clone());
                patch.read_only = patch.read_only.take().or_else(|| current.read_only.clone());
            }
            let changed = current.as_ref() != Some(&patch);
            *current = Some(patch);
            changed
        });
    }

    /// Publishes the final status, in which the instance is no longer ready.
    pub(super) fn report_stopping(&self) {
        let configuration = self.channels.agent.view.borrow().configuration.clone();
        self.channels.desired_status.send_if_modified(|current| {
            let Some(patch) = current else { return false };
            patch.entry.role = Some(InstanceRole::Starting);
            patch.entry.ready = Some(false);
            patch.entry.durable = patch.entry.durable.map(|_| false);
            patch.entry.commits_wait = None;
            patch.entry.recovering = None;
            patch.entry.configuration = configuration.as_ref().map(agreed_configuration);
            patch.entry.message = Some("shutting down".to_owned());
            patch.configuration = None;
            patch.failover = None;
            patch.may_create_entry = false;
            true
        });
        self.channels.published.send_modify(|p| {
            p.ready = Err(NotReadyError::new("shutting down"));
            p.status.ready = false;
            p.status.message = Some("shutting down".to_owned());
        });
    }

    /// Collects the messages for the user that do not affect readiness.
    fn warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> = self.maintenance.roles_error.iter().cloned().collect();
        warnings.extend_from_slice(self.maintenance.privileges.warnings());
        warnings.extend(self.maintenance.drills.error().map(str::to_owned));
        let view = self.channels.agent.view.borrow();
        if view.primary.is_none()
            && let Some(stuck) = &view.stall_message
        {
            warnings.push(format!("there is no primary: {stuck}"));
        }
        if let Some(reason) = &view.witness_error {
            warnings.push(format!("the witness cannot vote: {reason}"));
        }
        if view.rebuilding {
            warnings.push("this instance does not count toward the quorum until it has caught up with the primary".to_owned());
        }
        drop(view);
        warnings.extend(self.slot_sync.pending_message());
        warnings.extend(self.parameters.errors());
        warnings.extend(self.parameters.warnings(self.wal_budget()));
        for (name, value) in self.raised_parameters() {
            warnings.push(format!(
                "{name} stays at {value} until the primary has restarted with the lower value"
            ));
        }
        let pending = self.pending_restart();
        if !pending.is_empty() {
            warnings.push(format!(
                "parameters pending restart: {}",
                pending.join(", ")
            ));
        }
        warnings
    }

    /// Returns the parameters that are pending a restart of the running server.
    fn pending_restart(&self) -> &[String] {
        match self.postgres {
            Some(_) => &self.maintenance.pending_restart,
            None => &[],
        }
    }

    /// Returns whether the operator must restart this instance to apply its parameters.
    pub(super) fn needs_restart(&self) -> bool {
        let minimums = &self.maintenance.primary_minimums;
        self.parameters
            .needs_restart(self.pending_restart(), minimums)
    }

    /// Describes the parameters that cannot be applied without user action.
    fn parameters_error(&self) -> Option<String> {
        let errors = self.parameters.errors().join("; ");
        (!errors.is_empty()).then(|| errors.chars().take(MAX_MESSAGE_CHARS).collect())
    }

    /// Returns the size to which the volume should be expanded, if the store enables automatic
    /// expansion.
    fn desired_volume_size(&self) -> Option<String> {
        let store = self.store_cache.store.as_deref()?;
        let storage = &store.spec.storage;
        storage.grow_to.as_ref()?;
        let pvc_size = store.status.as_ref().and_then(|s| s.volume_size.as_deref());
        if volume_growth::is_oversized_file_system(self.disk.space.1, storage, pvc_size) {
            return None;
        }
        self.maintenance
            .desired_volume_size
            .map(volume_growth::format_quantity)
    }

    pub(super) fn system_identifier(&self) -> Option<&str> {
        match &self.disk.content {
            VolumeContent::Cluster(c) => Some(&c.system_identifier),
            _ => None,
        }
    }

    /// Returns the system identifier to publish. Publishing it opens a new store to clients, so it
    /// is withheld until the application's role and database exist.
    fn reported_identifier(&self) -> Option<String> {
        let bootstrapping = self.postgres.as_ref().map_or_else(
            || self.is_bootstrap_primary(),
            |p| p.process.mode() == RunMode::Bootstrap,
        );
        if bootstrapping && !self.maintenance.roles_ready {
            return None;
        }
        self.system_identifier().map(str::to_owned)
    }

    /// Returns whether this instance is the primary of a store without a system identifier. Also
    /// true while the store is unknown.
    fn is_bootstrap_primary(&self) -> bool {
        self.store_cache.store.as_ref().is_none_or(|s| {
            store_view::primary(s) == Some(&self.context.config.instance)
                && store_view::system_identifier(s).is_none()
        })
    }

    fn postgres_version(&self) -> Option<String> {
        match &self.disk.binaries {
            Some(Ok(p)) => Some(p.version.clone()),
            _ => None,
        }
    }

    /// Builds this instance's entry in the store's status.
    ///
    /// Among the API's field names, `trusts` lists the trusted CAs, `strangers` the unauthorized
    /// replication clients, and `left_databases` the databases that are no longer declared in the
    /// spec. The `*_trouble` and `*_troubles` fields hold errors, with `rights` meaning privacy
    /// workflows.
    fn status_entry(&self, view: &AgentView, state: &readiness::InstanceState) -> InstanceStatus {
        InstanceStatus {
            name: self.context.config.instance.clone(),
            id: self.context.volume.stored_identity().map(|i| i.id),
            role: Some(state.role),
            ready: Some(state.ready.is_ok()),
            address: Some(self.context.config.address.to_string()),
            system_identifier: self.reported_identifier(),
            restore_id: match &self.disk.content {
                VolumeContent::Cluster(cluster) => cluster.restore_id.clone(),
                _ => None,
            },
            postgres_version: self.postgres_version(),
            message: state.message.clone(),
            term: view.configuration.as_ref().map(|c| to_api_term(c.term)),
            voter: view
                .configuration
                .as_ref()
                .map(|c| c.voters.contains(&view.me)),
            no_primary: view.primary.is_none().then_some(true),
            configuration: view
                .configuration
                .as_ref()
                .filter(|_| view.primary.is_none())
                .map(agreed_configuration),
            rebuilding: (view.primary.is_none() && view.lacks_wal).then_some(true),
            fenced: view.fenced.then_some(true),
            logical_slots: self.slot_sync.local.logical(),
            failover_slots: self.slot_sync.local.failover(),
            trusts: self.secrets.trusted_cas.clone(),
            strangers: self.maintenance.unauthorized_clients.recent_messages(),
            rights_troubles: [
                self.maintenance.privileges.problems(),
                self.maintenance.residue.problems(),
            ]
            .concat(),
            cleaned_before: self.maintenance.residue.cleaned_before(),
            drills: self.drill_databases(state.role),
            declared: self.maintenance.declared.fingerprint(),
            declared_troubles: self.maintenance.declared.errors(),
            left_databases: self.maintenance.declared.orphaned_databases(),
            security_findings: self.maintenance.privileges.security_findings(),
            pooler_version: self
                .channels
                .agent
                .poolers
                .oldest_version()
                .map(String::from),
            archive_trouble: self
                .archiving
                .persistent_error()
                .map(|message| message.chars().take(MAX_MESSAGE_CHARS).collect()),
            failed_backup: self.archiving.failed_backup(),
            backup_progress: self
                .archiving
                .status
                .progress
                .map(|progress| progress.to_string()),
            records_erasures: self.records_erasures().then_some(true),
            signed_by: self.secrets.signed_by.clone(),
            pending_restart: self.needs_restart().then_some(true),
            pending_decrease: self.parameters.is_decrease_pending().then_some(true),
            parameters: Some(self.parameters.loaded_fingerprint().to_owned()),
            parameters_trouble: self.parameters_error(),
            ledger_schema: Some(domicile_ledger::migrate::SCHEMA_VERSION),
            import: self.import_status(),
            runs_previous_version: self.runs_previous_version().then_some(true),
            previous_version_unusable: matches!(
                self.disk.binaries,
                Some(Err(
                    BinariesError::OtherDistribution(..) | BinariesError::PreviousUnusable
                ))
            )
            .then_some(true),
            upgrade: self.upgrade_status(view.serving, state.ready.is_ok()),
            feature_level: Some(FEATURE_LEVEL),
            ..InstanceStatus::default()
        }
    }

    /// Returns the databases of failover drills. Only the primary reports them, because a standby's
    /// are replicated.
    fn drill_databases(&self, role: InstanceRole) -> Vec<String> {
        let (Some(server_status), Some(store), InstanceRole::Primary) =
            (self.server_status(), &self.store_cache.store, role)
        else {
            return Vec::new();
        };
        let mut databases =
            drills::reported_runs(&server_status.drills, &drills::desired_runs(store));
        databases.truncate(MAX_DRILL_DATABASES);
        databases
    }

    /// Builds the detailed status that the instance serves over HTTP. `durable` means that this is
    /// the primary and enough synchronous standbys are streaming. `quorum_applied` means that
    /// PostgreSQL has the expected `synchronous_standby_names`.
    fn detailed_status(
        &self,
        view: &AgentView,
        state: &readiness::InstanceState,
        durable: bool,
        quorum_applied: bool,
    ) -> Status {
        let mut server_status = self.server_status().cloned().unwrap_or_default();
        for replica in &mut server_status.replicas {
            replica.name = instance_of(&replica.name).to_owned();
        }
        let responding = self.server_status().is_some();
        let standby = responding && server_status.in_recovery;
        let configuration = view.configuration.as_ref();
        Status {
            instance: self.context.config.instance.clone(),
            id: self.context.volume.stored_identity().map(|i| i.id),
            role: state.role,
            ready: state.ready.is_ok(),
            term: view.configuration.as_ref().map(|c| to_api_term(c.term)),
            primary: view.primary.clone(),
            message: state.message.clone(),
            postgres_version: self.postgres_version(),
            timeline: responding.then_some(server_status.timeline),
            system_identifier: self.system_identifier().map(str::to_owned),
            position: responding.then(|| server_status.lsn.clone()),
            durable,
            synchronous: (responding && !standby).then(|| Synchronous {
                acks: configuration.map_or(0, |c| c.sync.acks),
                members: configuration
                    .into_iter()
                    .flat_map(|c| &c.sync.members)
                    .map(|m| instance_of(m).to_owned())
                    .collect(),
                in_force: quorum_applied,
            }),
            replication: server_status.replicas,
            slots: responding.then(|| {
                let slots = server_status.slots.iter();
                slots
                    .map(|s| Slot {
                        name: s.name.clone(),
                        active: s.active,
                    })
                    .collect()
            }),
            receiver: standby.then(|| Receiver {
                upstream: view
                    .upstream
                    .as_ref()
                    .map(|u| u.name.clone())
                    .unwrap_or_default(),
                state: server_status
                    .receiver
                    .as_ref()
                    .map_or_else(|| "absent".to_owned(), |r| r.state.clone()),
                silent_seconds: server_status
                    .receiver
                    .as_ref()
                    .map(|r| r.since_last_message.as_secs_f64()),
                replay_lag_bytes: server_status.replay_lag_bytes,
            }),
            sessions: view.relay_sessions.clone(),
        }
    }
}
