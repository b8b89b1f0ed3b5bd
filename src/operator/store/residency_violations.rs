//! Enforces the residency policy of one store. It plans the eviction of instances, and the deletion
//! of volumes, in regions that the policy forbids. `detection` finds these violations, and
//! `reporting` turns them into the `Resident` condition and metrics.
//!
//! Enforcement proceeds in this order:
//!
//! 1. The instance leaves the quorum (the voters and synchronous standbys), or performs a
//!    switchover if it is the primary.
//! 2. Its pod is fenced: deleted with a termination grace period of a few seconds.
//! 3. A replacement is created in a permitted location. It reuses the volume if that is reachable
//!    from there.
//! 4. The old volume is deleted, if the policy requires that.
//!
//! Step 1 may take at most `QUORUM_EXIT_TIMEOUT`. Fencing here is unrelated to the
//! `domicile.dev/fence` annotation.
//!
//! If a change to a policy, Region or namespace label caused the violation, enforcement may first
//! wait for the residency grace period (`--residency-grace`, 10 minutes by default).
//! `tolerated_violations` decides which instances get it.
//!
//! The primary's volume is never abandoned, because it may be the last good copy. If no location is
//! permitted for a primary, the store goes down and reports that. A volume is deleted only while
//! another copy is durable, and an unknown location never triggers enforcement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;

use super::instances::Instance;
use super::observed_state::{ResidencyInputs, Workload};
use super::primary::Leader;
use super::pvc::{is_managed_pvc, is_pvc_terminating};
use super::recorded_status::{has_left_quorum, instance_status, may_be_in_quorum};
use super::remote_clusters;
use super::step::{ObjectKind, Step};
use super::stop_limiter::StopMode;
use super::tolerated_violations::ToleratedViolations;
use super::validate::ValidatedSpec;
use super::violation_mark::ViolationMark;
use crate::common::owned_objects::needs_fencing;
use crate::common::pods::is_pod_ready;
use domicile_api::conditions::reasons;
use domicile_api::privacy_data_store::InstanceRole;
use domicile_api::residency_policy::{Data, OnViolation};
use domicile_api::{PrivacyDataStore, labels, names};

mod detection;
mod reporting;

pub use reporting::stopped_since;

/// How long an instance has to leave the quorum before it is fenced regardless. This allows for a
/// switchover, and for reverting a mistaken label change at no cost. The design target is five
/// seconds from detection to fencing.
pub(super) const QUORUM_EXIT_TIMEOUT: SignedDuration = SignedDuration::from_secs(2);

/// The residency violations of one store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ResidencyViolations {
    /// The running instances that must be stopped, each with a description of its location.
    pub to_stop: BTreeMap<String, String>,
    /// The instances that keep running although a change to the policy or a Region forbids their
    /// location.
    pub tolerated: ToleratedViolations,
    /// The stopped instances whose volumes are in a forbidden location, each with a description.
    pub retained: BTreeMap<String, String>,
    /// The primary, whose volume may be the last good copy.
    primary: Option<String>,
    /// Descriptions of unauthorized replication clients.
    pub unauthorized_clients: Vec<String>,
    /// Descriptions of copies whose location cannot be verified.
    pub unverified: Vec<String>,
    /// The instances in `retained` whose volumes no permitted node can reach.
    unreachable_volumes: BTreeSet<String>,
    /// Whether stopping the instances in `to_stop` would take a serving store down.
    pub causes_outage: bool,
    /// Whether the rate limit on stopping stores defers enforcement.
    stop_deferred: bool,
    /// Whether a user has confirmed that the instances are to be stopped without further delay.
    pub confirmed: bool,
}

impl ResidencyViolations {
    /// Returns whether an instance's volume is unusable in permitted locations, so that a new
    /// instance takes its place. Always false for the primary.
    #[must_use]
    pub fn is_volume_abandoned(&self, name: &str, primary: Option<&str>) -> bool {
        self.unreachable_volumes.contains(name) && Some(name) != primary
    }

    /// Returns how the rate limit applies, if enforcement would take a serving store down.
    #[must_use]
    pub fn stop_mode(&self) -> Option<StopMode> {
        self.causes_outage.then_some(if self.confirmed {
            StopMode::Immediate
        } else {
            StopMode::RateLimited
        })
    }

    /// Returns the instances that must leave the quorum. The primary is included only if another
    /// instance can take over.
    #[must_use]
    pub fn leaving_instances(
        &self,
        store: &PrivacyDataStore,
        validated: &ValidatedSpec,
        instances: &[Instance<'_>],
        leader: Leader<'_>,
    ) -> BTreeSet<String> {
        let is_member = |name: &String| {
            may_be_in_quorum(store, leader, name)
                || instance_status(store, name).is_some_and(|e| e.role.is_some())
        };
        let can_take_over = |i: &Instance<'_>| {
            i.name != leader.name
                && !self.to_stop.contains_key(&i.name)
                && !self.tolerated.contains(&i.name)
                && validated
                    .permissions
                    .permits(Data::Primary, &i.placement.region)
                && instance_status(store, &i.name).is_some_and(|e| e.ready == Some(true))
        };
        let retained = self.retained.keys().filter(|n| is_member(n));
        let to_stop = self.to_stop.keys().filter(|_| !self.stop_deferred);
        // A tolerated primary only performs a switchover. As a standby it is either permitted or
        // still tolerated.
        let primary = self.tolerated.names().filter(|n| *n == leader.name);
        let candidates = to_stop.chain(retained).chain(primary);
        let mut remote_successor = remote_clusters::ready_instances(store);
        let remote_successor = remote_successor.any(|e| {
            let region = e.region.as_deref();
            region.is_some_and(|r| validated.permissions.permits(Data::Primary, r))
        });
        candidates
            .filter(|n| {
                *n != leader.name || remote_successor || instances.iter().any(can_take_over)
            })
            .cloned()
            .collect()
    }

    /// Plans the fencing of each violating instance that has left the quorum or whose
    /// `QUORUM_EXIT_TIMEOUT` has expired. Returns the time until the next instance's timeout.
    pub fn plan_fencing(
        &self,
        store: &PrivacyDataStore,
        workload: &Workload,
        leader: Leader<'_>,
        now: Timestamp,
        steps: &mut Vec<Step>,
    ) -> Option<Duration> {
        let mut next_expiry: Option<Duration> = None;
        for pod in workload.pods.iter().filter(|_| !self.stop_deferred) {
            let name = pod.name_any();
            let Some(location) = self.to_stop.get(&name) else {
                continue;
            };
            if !needs_fencing(pod) {
                continue;
            }
            let pvc = workload.pvcs.iter().find(|c| c.name_any() == name);
            if name == leader.name && pvc.is_some_and(is_pvc_terminating) {
                // Deleting the pod would delete the terminating volume, which may be the last copy.
                continue;
            }
            let marked_leaving =
                instance_status(store, &name).is_some_and(|e| e.leaving == Some(true));
            let released =
                marked_leaving && name != leader.name && has_left_quorum(store, leader, &name);
            let remaining = match pvc.map(|pvc| ViolationMark::from_pvc(pvc, now)) {
                Some(Some(ViolationMark::Evicting(since))) => {
                    now.duration_until(since + QUORUM_EXIT_TIMEOUT)
                }
                // The instance has not been marked as leaving yet.
                Some(_) => QUORUM_EXIT_TIMEOUT,
                None => SignedDuration::ZERO,
            };
            // Cap the remaining time in case the clock was set back.
            let remaining =
                Duration::try_from(remaining.min(QUORUM_EXIT_TIMEOUT)).unwrap_or_default();
            if !released && !remaining.is_zero() {
                // Requeue for the earliest expiry.
                next_expiry = Some(next_expiry.map_or(remaining, |w| w.min(remaining)));
                continue;
            }
            steps.push(Step::EmitEvent {
                reason: reasons::FENCED,
                warning: true,
                note: format!(
                    "{name} is being fenced because of a residency violation: {location}"
                ),
            });
            steps.push(Step::Fence {
                uid: pod.uid().unwrap_or_default(),
                name,
            });
        }
        next_expiry
    }

    /// Plans the PVC annotations that record since when an instance has been leaving or tolerated,
    /// and removes those that no longer apply.
    pub fn plan_pvc_annotations(
        &self,
        store: &PrivacyDataStore,
        pvcs: &[PersistentVolumeClaim],
        now: Timestamp,
        steps: &mut Vec<Step>,
    ) {
        let store_name = store.name_any();
        for pvc in pvcs {
            let name = pvc.name_any();
            // Identify PVCs by name, because a manually restored PVC may lack the operator's other
            // labels.
            if names::slot(&store_name, &name).is_none() {
                continue;
            }
            let current = ViolationMark::from_pvc(pvc, now);
            let desired = if self.to_stop.contains_key(&name) {
                match current {
                    Some(ViolationMark::Evicting(_)) => current,
                    _ => Some(ViolationMark::Evicting(now)),
                }
            } else if self.tolerated.contains(&name) || self.retained.contains_key(&name) {
                current.or(Some(ViolationMark::Tolerated(now)))
            } else {
                None
            };
            if desired != current {
                steps.push(Step::AnnotateViolation {
                    name,
                    uid: pvc.uid().unwrap_or_default(),
                    mark: desired,
                });
            }
        }
    }

    /// Plans the removal of `domicile.dev/stop-outside`, the annotation with which a user confirms
    /// that the violating instances are to be stopped now.
    ///
    /// A confirmation applies only to the violations that existed when it was given. One that does
    /// not match the current violations causes a warning.
    pub fn consume_confirmation(&self, store: &PrivacyDataStore, steps: &mut Vec<Step>) {
        let Some(value) = store.annotations().get(labels::STOP_OUTSIDE) else {
            return;
        };
        if !self.confirmed {
            steps.push(Step::EmitEvent {
                reason: reasons::NOT_CONFIRMED,
                warning: true,
                note: format!(
                    "the annotation {}={value} was removed without stopping any instance: its value does not match the current \
                     confirmation code in the Resident condition",
                    labels::STOP_OUTSIDE
                ),
            });
        }
        steps.push(Step::RemoveAnnotation {
            name: labels::STOP_OUTSIDE,
            value: value.to_owned(),
        });
    }

    /// Plans the deletion of PVCs that are retained in a forbidden location, if the policy requires
    /// it and another copy is durable.
    ///
    /// A volume whose instance was not fenced is kept for the residency grace period
    /// (`--residency-grace`), like a running instance, because the policy or a Region may have been
    /// changed by mistake.
    pub fn plan_volume_deletion(
        &self,
        store: &PrivacyDataStore,
        workload: &Workload,
        residency: &ResidencyInputs,
        leader: Leader<'_>,
        now: Timestamp,
        steps: &mut Vec<Step>,
    ) {
        let policy = residency.policy.as_ref();
        if policy.is_none_or(|p| p.spec.on_violation != OnViolation::FenceAndErase) {
            return;
        }
        let single_instance = store.spec.instances_everywhere() < 2;
        let remote_primary_durable = remote_clusters::remote_status(store, leader.name)
            .is_some_and(|e| e.ready == Some(true) && e.durable == Some(true));
        let primary_pod_ready = workload
            .pods
            .iter()
            .any(|p| p.name_any() == leader.name && is_pod_ready(Some(p)));
        let durable = instance_status(store, leader.name).is_some_and(|e| {
            e.role == Some(InstanceRole::Primary)
                && e.ready == Some(true)
                && (single_instance || e.durable == Some(true))
        });
        let primary_compliant = !self.retained.contains_key(leader.name)
            && !self.to_stop.contains_key(leader.name)
            && !self.tolerated.contains(leader.name);
        if !(remote_primary_durable || (primary_pod_ready && durable)) || !primary_compliant {
            return;
        }
        for pvc in workload.pvcs.iter().filter(|c| is_managed_pvc(store, c)) {
            let name = pvc.name_any();
            let has_pod = workload.pods.iter().any(|p| p.name_any() == name);
            // While the instance is in the quorum, the durability that the primary reports may
            // depend on it.
            if may_be_in_quorum(store, leader, &name) {
                continue;
            }
            let (Some(location), false, false) =
                (self.retained.get(&name), has_pod, is_pvc_terminating(pvc))
            else {
                continue;
            };
            let grace_period = residency.enforcement_limits.grace;
            if !ViolationMark::from_pvc(pvc, now)
                .is_some_and(|m| m.is_grace_expired(grace_period, now))
            {
                continue;
            }
            steps.push(Step::EmitEvent {
                reason: reasons::ERASED,
                warning: true,
                note: format!(
                    "the operator deletes PVC {name} because it violates the residency policy and primary {} has the data: {location}",
                    leader.name
                ),
            });
            steps.push(Step::Delete {
                object: ObjectKind::Pvc,
                name,
                uid: pvc.uid().unwrap_or_default(),
            });
        }
    }
}
