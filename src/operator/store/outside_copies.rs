//! Plans the enforcement of the residency policy on a store's instances and volumes. The submodules
//! detect and report the violations.
//!
//! Enforcement proceeds in this order:
//!
//! 1. The instance leaves the quorum, or performs a switchover if it is the primary.
//! 2. Its pod is fenced.
//! 3. A replacement is created in a permitted location. It reuses the volume if that is reachable
//!    from there.
//! 4. The old volume is deleted, if the policy requires that.
//!
//! `tolerated_copies` decides which instances may keep running for a while.
//!
//! The primary's volume is never abandoned, because it may be the last good copy. If no location is
//! permitted for a primary, the store goes down and reports that. A volume is erased only while
//! another copy is durable, and an unknown location never triggers enforcement.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;

use super::elsewhere;
use super::instances::Instance;
use super::lifecycle::{ending, entry};
use super::observe::Observed;
use super::primary::Leader;
use super::retirement::{counted, ours, released};
use super::step::{Object, Step};
use super::tolerated_copies::{Mark, Tolerated};
use super::validate::Lawful;
use crate::common::owned_objects::lingers;
use crate::common::pods::pod_ready;
use domicile_api::conditions::reasons;
use domicile_api::privacy_data_store::InstanceRole;
use domicile_api::residency_policy::{Data, OnViolation};
use domicile_api::{labels, names};

mod find;
mod words;

pub(super) use find::takes_writes;
pub use words::stopped_since;

/// How long an instance has to leave the quorum before it is fenced regardless. This allows for a
/// switchover, and for reverting a mistaken label change at no cost. The design target is five
/// seconds from detection to fencing.
pub(super) const GRACE: SignedDuration = SignedDuration::from_secs(2);

/// The residency violations of one store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outside {
    /// The running instances that must be stopped, each with a description of its location.
    pub running: BTreeMap<String, String>,
    /// The instances that keep running although a rule change forbids their location.
    pub tolerated: Tolerated,
    /// The stopped instances whose volumes are in a forbidden location, each with a description.
    pub kept: BTreeMap<String, String>,
    /// The primary, whose volume may be the last good copy.
    primary: Option<String>,
    /// Descriptions of unauthorized replication clients.
    pub strangers: Vec<String>,
    /// Descriptions of copies whose location cannot be verified.
    pub unsure: Vec<String>,
    /// The instances in `retained` whose volumes no permitted node can reach.
    out_of_reach: BTreeSet<String>,
    /// Whether stopping the instances in `running` would take a serving store down.
    pub stops_the_store: bool,
    /// Whether the rate limit on stopping stores defers enforcement.
    held_back: bool,
    /// Whether a user has confirmed that the instances are to be stopped without further delay.
    pub confirmed: bool,
}

impl Outside {
    /// Returns whether an instance's volume is unusable in permitted locations, so that a new
    /// instance takes its place. Always false for the primary.
    #[must_use]
    pub fn given_up(&self, name: &str, primary: Option<&str>) -> bool {
        self.out_of_reach.contains(name) && Some(name) != primary
    }

    /// Returns the instances that must leave the quorum. The primary is included only if another
    /// instance can take over.
    #[must_use]
    pub fn leaving(
        &self,
        observed: &Observed,
        lawful: &Lawful,
        instances: &[Instance<'_>],
        leader: Leader<'_>,
    ) -> BTreeSet<String> {
        let present = |name: &String| {
            counted(observed, leader, name)
                || entry(observed, name).is_some_and(|e| e.role.is_some())
        };
        let successor = |i: &Instance<'_>| {
            i.name != leader.name
                && !self.running.contains_key(&i.name)
                && !self.tolerated.contains(&i.name)
                && lawful.permissions.permits(Data::Primary, &i.place.region)
                && entry(observed, &i.name).is_some_and(|e| e.ready == Some(true))
        };
        let kept = self.kept.keys().filter(|n| present(n));
        let running = self.running.keys().filter(|_| !self.held_back);
        // A tolerated primary only performs a switchover. As a standby it is either permitted or
        // still tolerated.
        let primary = self.tolerated.names().filter(|n| *n == leader.name);
        let all = running.chain(kept).chain(primary);
        let mut far = elsewhere::serving(&observed.store);
        let far = far.any(|e| {
            let region = e.region.as_deref();
            region.is_some_and(|r| lawful.permissions.permits(Data::Primary, r))
        });
        all.filter(|n| *n != leader.name || far || instances.iter().any(successor))
            .cloned()
            .collect()
    }

    /// Plans the fencing of each violating instance that has left the quorum or whose grace period
    /// has expired. Returns the time until the next grace period expires.
    pub fn stop(
        &self,
        observed: &Observed,
        leader: Leader<'_>,
        now: Timestamp,
        steps: &mut Vec<Step>,
    ) -> Option<Duration> {
        let mut waits: Option<Duration> = None;
        for pod in observed.pods.iter().filter(|_| !self.held_back) {
            let name = pod.name_any();
            let Some(words) = self.running.get(&name) else {
                continue;
            };
            if !lingers(pod) {
                continue;
            }
            let claim = observed.claims.iter().find(|c| c.name_any() == name);
            if name == leader.name && claim.is_some_and(ending) {
                // Deleting the pod would delete the terminating volume, which may be the last copy.
                continue;
            }
            let asked_to_leave = entry(observed, &name).is_some_and(|e| e.leaving == Some(true));
            let released =
                asked_to_leave && name != leader.name && released(observed, leader, &name);
            let left = match claim.map(Mark::on) {
                Some(Some(Mark::Leaves(since))) => now.duration_until(since + GRACE),
                // The instance has not been marked as leaving yet.
                Some(_) => GRACE,
                None => SignedDuration::ZERO,
            };
            // Cap the remaining time in case the clock was set back.
            let left = Duration::try_from(left.min(GRACE)).unwrap_or_default();
            if !released && !left.is_zero() {
                // Requeue for the earliest expiry.
                waits = Some(waits.map_or(left, |w| w.min(left)));
                continue;
            }
            steps.push(Step::Tell {
                reason: reasons::FENCED,
                warning: true,
                note: format!("{name} is being fenced because of a residency violation: {words}"),
            });
            steps.push(Step::Fence {
                uid: pod.uid().unwrap_or_default(),
                name,
            });
        }
        waits
    }

    /// Plans the PVC annotations that record since when an instance has been leaving or tolerated,
    /// and removes those that no longer apply.
    pub fn mark(&self, observed: &Observed, now: Timestamp, steps: &mut Vec<Step>) {
        let store = observed.store.name_any();
        for claim in &observed.claims {
            let name = claim.name_any();
            // Identify PVCs by name, because a manually restored PVC may lack the operator's other
            // labels.
            if names::slot(&store, &name).is_none() {
                continue;
            }
            let old = Mark::on(claim);
            let new = if self.running.contains_key(&name) {
                match old {
                    Some(Mark::Leaves(_)) => old,
                    _ => Some(Mark::Leaves(now)),
                }
            } else if self.tolerated.contains(&name) || self.kept.contains_key(&name) {
                old.or(Some(Mark::Tolerated(now)))
            } else {
                None
            };
            if new != old {
                steps.push(Step::MarkClaim {
                    name,
                    uid: claim.uid().unwrap_or_default(),
                    mark: new,
                });
            }
        }
    }

    /// Plans the removal of the stop confirmation annotation, with a warning if it does not match.
    /// A confirmation applies only to the violations that existed when it was given.
    pub fn answer(&self, observed: &Observed, steps: &mut Vec<Step>) {
        let Some(value) = observed.store.annotations().get(labels::STOP_OUTSIDE) else {
            return;
        };
        if !self.confirmed {
            steps.push(Step::Tell {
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
    /// A volume whose instance was not fenced gets the same grace period as a running instance,
    /// because a rule may have been changed by mistake.
    pub fn erase(
        &self,
        observed: &Observed,
        leader: Leader<'_>,
        now: Timestamp,
        steps: &mut Vec<Step>,
    ) {
        let policy = observed.policy.as_ref();
        if policy.is_none_or(|p| p.spec.on_violation != OnViolation::FenceAndErase) {
            return;
        }
        let alone = observed.store.spec.instances_everywhere() < 2;
        let far = elsewhere::entry(&observed.store, leader.name);
        let far = far.is_some_and(|e| e.ready == Some(true) && e.durable == Some(true));
        let serves = observed
            .pods
            .iter()
            .any(|p| p.name_any() == leader.name && pod_ready(Some(p)));
        let durable = entry(observed, leader.name).is_some_and(|e| {
            e.role == Some(InstanceRole::Primary)
                && e.ready == Some(true)
                && (alone || e.durable == Some(true))
        });
        let inside = !self.kept.contains_key(leader.name)
            && !self.running.contains_key(leader.name)
            && !self.tolerated.contains(leader.name);
        if !(far || (serves && durable)) || !inside {
            return;
        }
        for claim in observed.claims.iter().filter(|c| ours(observed, c)) {
            let name = claim.name_any();
            let has_pod = observed.pods.iter().any(|p| p.name_any() == name);
            // While the instance is in the quorum, the durability that the primary reports may
            // depend on it.
            if counted(observed, leader, &name) {
                continue;
            }
            let (Some(words), false, false) = (self.kept.get(&name), has_pod, ending(claim)) else {
                continue;
            };
            let patience = observed.forbearance.grace;
            if !Mark::on(claim).is_some_and(|m| m.is_over(patience, now)) {
                continue;
            }
            steps.push(Step::Tell {
                reason: reasons::ERASED,
                warning: true,
                note: format!(
                    "the operator deletes PVC {name} because it violates the residency policy and primary {} has the data: {words}",
                    leader.name
                ),
            });
            steps.push(Step::Delete {
                object: Object::Claim,
                name,
                uid: claim.uid().unwrap_or_default(),
            });
        }
    }
}
