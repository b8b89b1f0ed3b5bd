//! The report phase of the reconcile loop: publishes the instance's state to the store's status,
//! the Service endpoints, the probes and the metrics.
//!
//! This module collects the inputs for `readiness` and distributes the result. It never blocks on a
//! consumer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Manager;
use super::abroad;
use super::logical_slots::SlotSync;
use super::own_entry::{self, MESSAGE_MAX, Readiness};
use super::plan::{self, NextStep};
use crate::agent::AgentView;
use crate::agent::voter_names::instance_of;
use crate::apiserver::store_view::{self, Endpoints, StatusPatch};
use crate::drills;
use crate::postgres::data_directory::VolumeContent;
use crate::postgres::growth;
use crate::postgres::postmaster::RunMode;
use crate::postgres::settings;
use crate::probes::Published;
use crate::replication::synchronous_rule;
use domicile_api::instance_status::{Receiver, Slot, Status, Synchronous};
use domicile_api::names;
use domicile_api::privacy_data_store::{
    AgreedConfiguration, InstanceRole, InstanceStatus, LastFailover,
};
use domicile_failover::Configuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;

/// The maximum number of drill databases in a status entry, as set in the CRD schema.
const DRILLS_MAX: usize = 16;

/// Converts a term or version to the integer type of the CRDs.
fn term(term: u64) -> i64 {
    i64::try_from(term).unwrap_or(i64::MAX)
}

/// Converts the failover protocol's configuration to its status representation.
fn agreed_configuration(c: &Configuration<String>) -> AgreedConfiguration {
    AgreedConfiguration {
        term: term(c.term),
        version: term(c.version),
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
    let at = |t: Option<jiff::Timestamp>| t.map(MicroTime);
    Some(LastFailover {
        term: term(last.term),
        primary: instance.to_owned(),
        previous_primary: last.previous.clone(),
        reason: last.reason.to_owned(),
        detected_at: at(last.detected),
        fenced_at: at(last.fenced),
        elected_at: at(last.elected),
        promoted_at: at(last.promoted),
        routed_at: None,
        lost_logical_slots: slots.lost_in(last.term),
    })
}

impl Manager {
    pub(super) fn report(&mut self, step: &NextStep) {
        let view = self.links.agent.view.borrow().clone();
        let asked = self.postgres.as_ref().and_then(|p| p.asked);
        let rule = view
            .ruled
            .filter(|since| asked.is_some_and(|asked| asked >= *since))
            .map(|_| view.rule.as_str());
        let mut notes = self.notes();
        notes.extend(plan::complaint(&self.summarize()));
        let streaming = self.streaming();
        let configuration = view.configuration.as_ref();
        let present = configuration
            .into_iter()
            .flat_map(|c| &c.sync.members)
            .filter(|m| streaming.contains_key(*m))
            .count();
        let needed = configuration.map_or(0, |c| c.sync.acks);
        let commits_wait = view.serving && self.vitals().is_some() && present < needed;
        if commits_wait {
            notes.push(format!(
                "writes are blocked: too few synchronous standbys are streaming ({present} of {needed} required)"
            ));
        }
        let trouble = self.upkeep.trouble.clone().or_else(|| {
            let failure = self.retries.last_failure().map(str::to_owned);
            failure.filter(|_| self.postgres.is_none())
        });
        let primary = view
            .primary
            .as_deref()
            .or_else(|| self.known.store.as_deref().and_then(store_view::primary))
            // If the store's status names this instance although it is not serving, the status is
            // stale.
            .filter(|p| view.serving || *p != self.ground.config.instance);
        let silence = settings::replication_timeout(self.known.detection_seconds());
        let verdict = own_entry::judge(&Readiness {
            step,
            vitals: self.vitals(),
            primary,
            heard: view.primary.is_some(),
            rule,
            serving: view.serving,
            silence: Duration::from_secs(u64::from(silence)),
            trouble: trouble.as_deref(),
            notes: &notes,
        });
        let in_force = self.vitals().is_some_and(|v| own_entry::in_force(v, rule));
        let is_primary = verdict.role == InstanceRole::Primary;
        let durable = is_primary
            && configuration.is_some_and(|c| synchronous_rule::durable(c, in_force, &streaming));
        let status = self.status(&view, &verdict, durable, in_force);
        if let Some(failover) = view
            .failover
            .as_ref()
            .filter(|f| f.term > self.links.reported_term)
        {
            self.links.reported_term = failover.term;
            self.ground.metrics.promoted(failover);
        }
        // The writer of the endpoints records the routing time in the store's status.
        let routed = self.known.store.as_deref().and_then(|seen| {
            store_view::routed(
                seen,
                &self.ground.config.instance,
                term(self.links.reported_term),
            )
        });
        if let Some(seconds) = routed {
            self.ground.metrics.routed(seconds);
        }
        self.ground
            .metrics
            .observe(&status, if is_primary { present } else { 0 });
        let answers = self.vitals().is_some();
        let usage = self.upkeep.usage.as_ref().filter(|_| answers);
        let idle = self
            .parameters
            .not_in_force(&self.upkeep.floors, self.pending_restart());
        self.ground.metrics.uses(usage, idle);
        self.ground.metrics.certified(self.mounted.ends);

        let (read_write, read_only) = self.endpoints(&view, is_primary && verdict.ready.is_ok());
        let me = &self.ground.config.instance;
        let abroad = self.known.store.as_deref();
        let abroad = abroad.and_then(|s| abroad::tell(s, me, view.serving, view.told.as_ref()));
        let agreed = view.configuration.as_ref().filter(|_| view.serving);
        let agreed = agreed.or(abroad.as_ref().and_then(|a| a.configuration.as_ref()));
        let entry = InstanceStatus {
            durable: is_primary.then_some(durable),
            commits_wait: commits_wait.then_some(true),
            volume_wanted: is_primary.then(|| self.volume_wanted()).flatten(),
            witness_silent: view.no_witness.is_some().then_some(true),
            ..self.entry(&view, &verdict)
        };
        let wish = StatusPatch {
            uid: self
                .known
                .store
                .as_ref()
                .and_then(|s| s.metadata.uid.clone()),
            entry,
            create: true,
            configuration: agreed.map(agreed_configuration),
            failover: won_failover(&view, &self.ground.config.instance, &self.slot_sync),
            elsewhere: abroad.as_ref().map(|a| a.instances.clone()),
            read_write: read_write.or(abroad.as_ref().and_then(|a| a.read_write.clone())),
            read_only: read_only.or(abroad.and_then(|a| a.read_only)),
        };
        self.send_patch(wish, view.serving);
        self.links.published.send_replace(Published {
            turn: Instant::now(),
            ready: verdict.ready,
            status,
        });
    }

    fn endpoints(&self, view: &AgentView, ready: bool) -> (Option<Endpoints>, Option<Endpoints>) {
        let (Some(store), Some(vitals), Some(configuration), true) =
            (&self.known.store, self.vitals(), &view.configuration, ready)
        else {
            return (None, None);
        };
        let term = term(configuration.term);
        let cluster = |name: &str| names::cluster_of(&self.ground.config.store, name);
        let standbys: Vec<&InstanceStatus> = vitals
            .replicas
            .iter()
            .filter(|r| r.state == "streaming")
            .map(|r| instance_of(&r.name))
            .filter(|name| *name != self.ground.config.instance)
            .filter_map(|name| store_view::entry(store, name))
            .filter(|e| e.ready == Some(true))
            .collect();
        // Prefer the standbys in this Kubernetes cluster, if there are any.
        let here = |e: &&&InstanceStatus| cluster(&e.name) == cluster(&self.ground.config.instance);
        let any = standbys.iter().any(|e| here(&e));
        let standbys = standbys.iter().filter(|e| here(e) || !any);
        let standbys = standbys.filter_map(|e| e.address.as_deref()?.parse().ok());
        let standbys = standbys.collect();
        let endpoints = |addresses| Some(Endpoints { addresses, term });
        (
            endpoints(BTreeSet::from([self.ground.config.address])),
            endpoints(standbys),
        )
    }

    fn send_patch(&self, mut wish: StatusPatch, serving: bool) {
        let several = self.known.store.as_deref();
        let several = several.is_some_and(|s| !s.spec.other_clusters().is_empty());
        self.links.api.wish.send_if_modified(|now| {
            // In a multi-cluster store, another instance may by now publish the endpoints of a
            // remote primary.
            if let Some(now) = now
                && (serving || !several)
            {
                // Keep the last endpoints while the primary is unknown. Removing an address briefly
                // would fail connections needlessly.
                wish.read_write = wish.read_write.take().or_else(|| now.read_write.clone());
                wish.read_only = wish.read_only.take().or_else(|| now.read_only.clone());
            }
            let differs = now.as_ref() != Some(&wish);
            *now = Some(wish);
            differs
        });
    }

    /// Publishes the final status, in which the instance is no longer ready.
    pub(super) fn report_stopping(&self) {
        self.links.api.wish.send_if_modified(|now| {
            let Some(wish) = now else { return false };
            wish.entry.role = Some(InstanceRole::Starting);
            wish.entry.ready = Some(false);
            wish.entry.durable = wish.entry.durable.map(|_| false);
            wish.entry.commits_wait = None;
            wish.entry.message = Some("shutting down".to_owned());
            wish.configuration = None;
            wish.failover = None;
            wish.create = false;
            true
        });
        self.links.published.send_modify(|p| {
            p.ready = Err("shutting down".to_owned());
            p.status.ready = false;
            p.status.message = Some("shutting down".to_owned());
        });
    }

    /// Collects the messages for the user that do not affect readiness.
    fn notes(&self) -> Vec<String> {
        let mut notes: Vec<String> = self.upkeep.refusal.iter().cloned().collect();
        notes.extend_from_slice(self.upkeep.rights.words());
        notes.extend(self.upkeep.drills.trouble().map(str::to_owned));
        let view = self.links.agent.view.borrow();
        if view.primary.is_none()
            && let Some(stuck) = &view.stuck
        {
            notes.push(format!("there is no primary: {stuck}"));
        }
        if let Some(why) = &view.no_witness {
            notes.push(format!("the witness cannot vote: {why}"));
        }
        if view.rebuilding {
            notes.push("this instance does not count toward the quorum until it has caught up with the primary".to_owned());
        }
        drop(view);
        notes.extend(self.slot_sync.pending_note());
        notes.extend(self.parameters.troubles(&self.upkeep.floors));
        notes.extend(self.parameters.notes(self.log_volume()));
        let pending = self.pending_restart();
        if !pending.is_empty() {
            notes.push(format!(
                "parameters pending restart: {}",
                pending.join(", ")
            ));
        }
        notes
    }

    /// Returns the parameters that are pending a restart of the running server.
    fn pending_restart(&self) -> &[String] {
        match self.postgres {
            Some(_) => &self.upkeep.pending_restart,
            None => &[],
        }
    }

    /// Describes the parameters that cannot be applied without user action.
    fn parameters_trouble(&self) -> Option<String> {
        let troubles = self.parameters.troubles(&self.upkeep.floors).join("; ");
        (!troubles.is_empty()).then(|| troubles.chars().take(MESSAGE_MAX).collect())
    }

    /// Returns the size to which the volume should be expanded, if the store enables automatic
    /// expansion.
    fn volume_wanted(&self) -> Option<String> {
        let store = self.known.store.as_deref()?;
        store.spec.storage.grow_to.as_ref()?;
        self.upkeep.volume_wanted.map(growth::written)
    }

    fn system_identifier(&self) -> Option<String> {
        match &self.disk.content {
            VolumeContent::Cluster(c) => Some(c.system_identifier.clone()),
            _ => None,
        }
    }

    /// Returns the system identifier to publish. Publishing it opens a new store to clients, so it
    /// is withheld until the application's role and database exist.
    fn reported_identifier(&self) -> Option<String> {
        let founding = self.postgres.as_ref().map_or_else(
            || self.unknown_primary(),
            |p| p.process.mode() == RunMode::Founding,
        );
        if founding && !self.upkeep.roles_made {
            return None;
        }
        self.system_identifier()
    }

    /// Returns whether this instance is the primary of a store without a system identifier. Also
    /// true while the store is unknown.
    fn unknown_primary(&self) -> bool {
        self.known.store.as_ref().is_none_or(|s| {
            store_view::primary(s) == Some(&self.ground.config.instance)
                && store_view::system_identifier(s).is_none()
        })
    }

    fn version(&self) -> Option<String> {
        match &self.disk.programs {
            Some(Ok(p)) => Some(p.version.clone()),
            _ => None,
        }
    }

    /// Builds this instance's entry in the store's status.
    fn entry(&self, view: &AgentView, verdict: &own_entry::InstanceState) -> InstanceStatus {
        InstanceStatus {
            name: self.ground.config.instance.clone(),
            id: self.ground.volume.known_identity().map(|i| i.id),
            role: Some(verdict.role),
            ready: Some(verdict.ready.is_ok()),
            address: Some(self.ground.config.address.to_string()),
            system_identifier: self.reported_identifier(),
            postgres_version: self.version(),
            message: verdict.message.clone(),
            term: view.configuration.as_ref().map(|c| term(c.term)),
            voter: view
                .configuration
                .as_ref()
                .map(|c| c.voters.contains(&view.me)),
            no_primary: view.primary.is_none().then_some(true),
            fenced: view.fenced.then_some(true),
            logical_slots: self.slot_sync.local.logical(),
            failover_slots: self.slot_sync.local.failover(),
            trusts: self.mounted.trusted.clone(),
            strangers: self.upkeep.strangers.recent(),
            rights_troubles: [
                self.upkeep.rights.troubles(),
                self.upkeep.residue.troubles(),
            ]
            .concat(),
            drills: self.drills(verdict.role),
            declared: self.upkeep.declared.fingerprint(),
            declared_troubles: self.upkeep.declared.troubles(),
            left_databases: self.upkeep.declared.left(),
            archive_trouble: self
                .archiving
                .trouble()
                .map(|words| words.chars().take(MESSAGE_MAX).collect()),
            failed_backup: self.archiving.failed_backup(),
            signed_by: self.mounted.signed_by.clone(),
            pending_restart: (self.postgres.is_some()
                && self
                    .parameters
                    .wait_for_restart(&self.upkeep.pending_restart))
            .then_some(true),
            parameters: Some(self.parameters.read().to_owned()),
            parameters_trouble: self.parameters_trouble(),
            ..InstanceStatus::default()
        }
    }

    /// Returns the databases of failover drills. Only the primary reports them, because a standby's
    /// are replicated.
    fn drills(&self, role: InstanceRole) -> Vec<String> {
        let (Some(vitals), Some(store), InstanceRole::Primary) =
            (self.vitals(), &self.known.store, role)
        else {
            return Vec::new();
        };
        let mut there = drills::reported(&vitals.drills, &drills::wanted(store));
        there.truncate(DRILLS_MAX);
        there
    }

    /// Builds the detailed status that the instance serves over HTTP.
    fn status(
        &self,
        view: &AgentView,
        verdict: &own_entry::InstanceState,
        durable: bool,
        in_force: bool,
    ) -> Status {
        let mut vitals = self.vitals().cloned().unwrap_or_default();
        for replica in &mut vitals.replicas {
            replica.name = instance_of(&replica.name).to_owned();
        }
        let known = self.vitals().is_some();
        let standby = known && vitals.in_recovery;
        let configuration = view.configuration.as_ref();
        Status {
            instance: self.ground.config.instance.clone(),
            id: self.ground.volume.known_identity().map(|i| i.id),
            role: verdict.role,
            ready: verdict.ready.is_ok(),
            term: view.configuration.as_ref().map(|c| term(c.term)),
            primary: view.primary.clone(),
            message: verdict.message.clone(),
            postgres_version: self.version(),
            timeline: known.then_some(vitals.timeline),
            system_identifier: self.system_identifier(),
            position: known.then(|| vitals.position.clone()),
            durable,
            synchronous: (known && !standby).then(|| Synchronous {
                acks: configuration.map_or(0, |c| c.sync.acks),
                members: configuration
                    .into_iter()
                    .flat_map(|c| &c.sync.members)
                    .map(|m| instance_of(m).to_owned())
                    .collect(),
                in_force,
            }),
            replication: vitals.replicas,
            slots: known.then(|| {
                let slots = vitals.slots.iter();
                slots
                    .map(|s| Slot {
                        name: s.name.clone(),
                        active: s.active,
                    })
                    .collect()
            }),
            receiver: standby.then(|| Receiver {
                upstream: view
                    .following
                    .as_ref()
                    .map(|u| u.name.clone())
                    .unwrap_or_default(),
                state: vitals
                    .receiver
                    .as_ref()
                    .map_or_else(|| "absent".to_owned(), |r| r.state.clone()),
                silent_seconds: vitals.receiver.as_ref().map(|r| r.silent.as_secs_f64()),
                replay_lag_bytes: vitals.replay_lag_bytes,
            }),
            sessions: view.sessions.clone(),
        }
    }
}
