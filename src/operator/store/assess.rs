//! Computes the operator's part of a store's status: conditions, instance counts and instance
//! locations.
//!
//! - `ready`: the `Ready`, `Reconciling` and `Stalled` conditions
//! - `available`: the `Available` and `Durable` conditions
//! - `outage`: why a store that accepts no writes is stalled
//! - `fault_tolerance`: the `FaultTolerant` condition
//! - `on_hold`: the status of a store whose reconciliation is on hold
//! - `instance_statuses`: the entries of `status.instances`
//! - `retained_volumes`: the PVCs of removed instances
//!
//! All of this is pure, and messages contain no timestamps, so an unchanged cluster produces an
//! unchanged status. An instance's own report is trusted only while its pod is ready, because a
//! dead instance leaves a stale report.

pub mod available;
mod fault_tolerance;
mod instance_statuses;
mod on_hold;
pub mod outage;
mod ready;
mod retained_volumes;

use jiff::Timestamp;

use super::ca_rotation;
use super::declared;
use super::hardening;
use super::instances::{Instance, surplus_instances};
use super::observed_state::{
    ChildObjects, NodeTopology, ObservedSecrets, StorageClasses, Workload,
};
use super::pending_changes::{PendingChange, pending_change};
use super::pool_capacity;
use super::primary::Leader;
use super::recorded_status::instance_status;
use super::remote_clusters;
use super::removal::InstanceRemovals;
use super::residency_violations::ResidencyViolations;
use super::storage;
use super::upgrade;
use super::validate::ValidatedSpec;
use crate::common::pods::is_pod_ready;
use crate::common::settings::Settings;
use crate::coordination::CoordinationError;
use available::{AvailabilityInput, available_condition, durable_condition};
use domicile_api::PrivacyDataStore;
use domicile_api::conditions::ConditionDraft;
use domicile_api::privacy_data_store::{InstanceRole, InstanceStatus, RefusedImage};
use domicile_coordination::ClusterView;
use domicile_rules::placement::Placement;
use retained_volumes::{retained_volumes, retained_volumes_message};

pub use on_hold::{
    deleting, no_primary_candidate_message, paused, set_deletion_blocked, stalled,
    waiting_for_node, waiting_for_predecessor,
};

/// The operator's part of the store status, before timestamps are added to the conditions.
#[derive(Clone, Debug, PartialEq)]
pub struct StatusDraft {
    /// The conditions, in the order in which they appear in the status.
    pub conditions: Vec<ConditionDraft>,
    /// The instance count as `READY/DESIRED`.
    pub summary: Option<String>,
    /// The primary's term (election number, as in Raft).
    pub term: Option<i64>,
    pub primary: Option<String>,
    /// The size of the largest volume.
    pub volume_size: Option<String>,
    /// The retained PVCs of removed instances.
    pub retained_volumes: Vec<String>,
    /// The image in the spec, if it has the wrong PostgreSQL major version.
    pub refused_image: Option<RefusedImage>,
    /// The PostgreSQL system identifier, once known.
    pub system_identifier: Option<String>,
    pub restore_id: Option<String>,
    /// The location of each instance, whether it may be primary, and whether it is being removed.
    pub instances: Vec<InstanceStatus>,
}

/// The inputs for assessing a store that has, or is about to have, a primary.
#[derive(Clone, Copy)]
pub struct AssessmentInput<'a> {
    /// The store with the operator's overrides, as in `EffectiveStore`.
    pub store: &'a PrivacyDataStore,
    pub refused_image: Option<&'a RefusedImage>,
    pub adding_temporary_standby: bool,
    pub workload: &'a Workload,
    pub children: &'a ChildObjects,
    pub secrets: &'a ObservedSecrets,
    pub topology: &'a NodeTopology,
    pub clusters: &'a Result<ClusterView, CoordinationError>,
    pub storage_classes: &'a StorageClasses,
    pub validated: &'a ValidatedSpec,
    pub placement: &'a Placement,
    pub instances: &'a [Instance<'a>],
    pub violations: &'a ResidencyViolations,
    pub removals: &'a InstanceRemovals,
    pub rotation: ca_rotation::RotationInput<'a>,
    /// The primary.
    pub leader: Leader<'a>,
    pub settings: &'a Settings,
    /// The time of the observation.
    pub now: Timestamp,
}

impl AssessmentInput<'_> {
    /// Returns whether both the pod and the instance's own report are ready.
    fn is_ready(&self, instance: &Instance<'_>) -> bool {
        is_pod_ready(instance.pod)
            && !self.is_superseded(instance)
            && instance_status(self.store, &instance.name).is_some_and(|e| e.ready == Some(true))
    }

    /// Returns whether the instance claims to be a serving primary although it has a successor.
    fn is_superseded(&self, instance: &Instance<'_>) -> bool {
        instance.name != self.leader.name
            && instance_status(self.store, &instance.name)
                .is_some_and(|e| e.role == Some(InstanceRole::Primary) && e.ready == Some(true))
    }

    /// Returns the placed instances, and the surplus ones that still vote.
    fn members(&self) -> Vec<Instance<'_>> {
        let mut surplus = surplus_instances(self.store, self.workload, self.instances);
        surplus.retain(|i| {
            instance_status(self.store, &i.name).is_some()
                && !self.removals.leaving.contains(&i.name)
        });
        [self.instances, &surplus].concat()
    }

    fn availability(&self) -> AvailabilityInput<'_> {
        AvailabilityInput {
            store: self.store,
            pods: &self.workload.pods,
            nodes: &self.topology.nodes,
            draining_nodes: &self.topology.draining_nodes,
            adding_temporary_standby: self.adding_temporary_standby,
        }
    }

    fn ready_count(&self) -> usize {
        self.instances.iter().filter(|i| self.is_ready(i)).count()
    }

    /// Returns the instance count as `READY/DESIRED`.
    fn summary(&self) -> String {
        format!("{}/{}", self.ready_count(), self.store.spec.instances())
    }

    /// Returns whether the primary has yet to pick up the image or parameters in the spec.
    fn primary_update_pending(&self) -> bool {
        let mut instances = self.instances.iter();
        let leader = instances.find(|i| i.name == self.leader.name);
        let pending = leader.and_then(|i| pending_change(self.store, i, self.settings));
        pending.is_some_and(|pending| !matches!(pending, PendingChange::Rejected(_)))
    }

    fn upgrade_condition(&self) -> Option<ConditionDraft> {
        upgrade::condition(self.store, self.leader.name, self.primary_update_pending())
    }

    /// Returns the operator's fields of each entry in `status.instances`.
    #[must_use]
    pub fn instance_statuses(&self) -> Vec<InstanceStatus> {
        instance_statuses::instance_statuses(self)
    }
}

/// Computes the status of a store that has, or is about to have, a primary.
#[must_use]
pub fn assess(input: &AssessmentInput<'_>) -> StatusDraft {
    let AssessmentInput {
        store,
        workload,
        secrets,
        validated,
        instances,
        leader,
        ..
    } = *input;
    let (pods, pvcs) = (&workload.pods, &workload.pvcs);
    let availability = input.availability();
    let retained = retained_volumes(store, workload, validated, instances, leader);
    let mut provisioned =
        storage::provisioned_condition(store, pvcs, input.storage_classes, instances);
    if let Some(message) = retained_volumes_message(&availability, &retained, leader) {
        provisioned.message = format!("{}; {message}", provisioned.message);
    }
    let mut conditions = ready::ready_conditions(input, &ready::collect_issues(input)).to_vec();
    conditions.extend([
        available_condition(store, pods, Some(leader.name)),
        input.violations.resident_condition(store, validated),
        durable_condition(&availability, Some(leader.name)),
        fault_tolerance::condition(store, instances, &input.topology.nodes),
    ]);
    conditions.extend(declared::declared_condition(
        store,
        &secrets.roles,
        leader,
        input.primary_update_pending(),
    ));
    conditions.extend(super::import::condition(store));
    conditions.extend(input.upgrade_condition());
    conditions.extend(upgrade::version_condition(store));
    conditions.extend(pool_capacity::condition(store, input.clusters));
    conditions.extend(hardening::condition(store, leader.name));
    conditions.extend([
        ca_rotation::certified_condition(input.rotation),
        provisioned,
    ]);
    let (system_identifier, restore_id) = data_identity(store, leader.name).unzip();
    StatusDraft {
        conditions,
        summary: Some(input.summary()),
        term: Some(leader.term),
        primary: Some(leader.name.to_owned()),
        volume_size: storage::largest_size(store, pvcs).map(str::to_owned),
        retained_volumes: retained,
        refused_image: input.refused_image.cloned(),
        system_identifier,
        restore_id: restore_id.flatten(),
        instances: input.instance_statuses(),
    }
}

/// Returns the recorded system identifier and restore ID, or else those that the primary or the
/// bootstrap cluster reports. Both come from one source, and neither changes once it is recorded.
fn data_identity(store: &PrivacyDataStore, primary: &str) -> Option<(String, Option<String>)> {
    let recorded = store.status.iter();
    let recorded = recorded.map(|s| (&s.system_identifier, &s.restore_id));
    let local = instance_status(store, primary).map(|e| (&e.system_identifier, &e.restore_id));
    let remote = remote_clusters::remote_status(store, primary)
        .into_iter()
        .chain(remote_clusters::initialized_bootstrap_instance(store))
        .map(|e| (&e.system_identifier, &e.restore_id));
    let mut sources = recorded.chain(local).chain(remote);
    sources.find_map(|(system, restore)| Some((system.clone()?, restore.clone())))
}
