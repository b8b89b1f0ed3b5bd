//! Plans the creation, maintenance and rolling replacement of instances. `retirement` plans their
//! removal.
//!
//! The primary's pod is never deleted while its PVC is terminating, and no instance is created
//! where the policy does not permit it.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;

use super::build;
use super::elsewhere;
use super::external;
use super::first_primary::initialised;
use super::in_force::is_to_be_replaced;
use super::instances::{Instance, bound, sites};
use super::lost_volumes::unplaced;
use super::nodes::Witnesses;
use super::observe::Observed;
use super::outside_copies::Outside;
use super::primary::Leader;
use super::step::{Object, Step};
use super::storage;
use super::validate::{Lawful, data_of_instance};
use super::{restoring, rotation};
use crate::common::certificates;
use crate::common::pods::pod_ready;
use crate::common::settings::Settings;
use domicile_api::labels;
use domicile_api::names::env;
use domicile_api::privacy_data_store::{Durability, InstanceRole, InstanceStatus};
use domicile_api::residency_policy::Data;
use domicile_rules::residency::locate;

/// Plans the issuance or renewal of an instance's certificate, or an update of its CA bundle.
pub fn certify(observed: &Observed, instance: &str, now: Timestamp, steps: &mut Vec<Step>) {
    let store = &observed.store;
    let mut wanted = certificates::dns_names(
        &store.name_any(),
        &store.namespace().unwrap_or_default(),
        instance,
    );
    wanted.extend(external::name_of(store, instance));
    let authorities = observed.authorities.as_ref();
    let current = observed.certificates.get(instance);
    match (authorities, current) {
        // The CA was lost and is being recreated. Keep the certificate, because the other instances
        // do not trust the new CA yet.
        (None, Some(_)) => {}
        (Some(a), Some(c))
            if !c.outdated(now, &a.active.id, rotation::trusted(observed, a), &wanted) =>
        {
            if c.bundle != a.bundle {
                steps.push(Step::Entrust {
                    instance: instance.to_owned(),
                });
            }
        }
        _ => steps.push(Step::IssueCertificate {
            instance: instance.to_owned(),
            names: wanted,
        }),
    }
}

/// Returns whether the policy permits creating or recreating the instance in its region, given its
/// role.
#[must_use]
pub fn may_be_made(
    observed: &Observed,
    lawful: &Lawful,
    instance: &Instance<'_>,
    primary: &str,
) -> bool {
    let total = observed.store.spec.instances_everywhere();
    let data = if instance.name == primary {
        Data::Primary
    } else {
        data_of_instance(total)
    };
    lawful.permissions.permits(data, &instance.place.region)
}

/// Returns whether the instance is the primary of an initialized store and has no PVC. The PVC must
/// not be recreated, because an empty volume would be mistaken for the store's data.
#[must_use]
pub fn volume_lost(observed: &Observed, instance: &Instance<'_>, primary: &str) -> bool {
    instance.name == primary && instance.claim.is_none() && initialised(observed)
}

/// Plans the creation of an instance's PVC and pod, and the deletion of a pod that must be
/// recreated.
pub fn populate(
    observed: &Observed,
    lawful: &Lawful,
    instance: &Instance<'_>,
    leader: Leader<'_>,
    settings: &Settings,
    steps: &mut Vec<Step>,
) {
    let store = &observed.store;
    if !may_be_made(observed, lawful, instance, leader.name)
        || volume_lost(observed, instance, leader.name)
    {
        return;
    }
    match instance.claim {
        None => {
            // Term 0 marks the bootstrap PVC. The real term is set once the volume is known to hold
            // data.
            let mark = (instance.name == leader.name).then_some(0);
            steps.push(Step::Create(
                Object::Claim,
                Box::new(storage::sized(
                    observed,
                    build::claim(store, &instance.place, mark),
                )),
            ));
        }
        Some(claim) => tend_claim(observed, instance, claim, leader, steps),
    }
    match instance.pod {
        // Wait until the terminating PVC is gone before creating a pod that would use it.
        None if instance.claim.is_some_and(ending) => {}
        None if stale_stamp(observed, &instance.place.region) => {}
        None => {
            let witnesses = Witnesses::of(&observed.regions, &instance.place.region);
            let bound = instance.claim.is_some_and(bound);
            let mut pod = build::pod(store, &instance.place, settings, bound, &witnesses);
            if let Some(disk) = told_disk(observed, instance) {
                build::tell_disk(&mut pod, &disk);
            }
            if instance.name == leader.name && !initialised(observed) {
                restoring::begin_with_restore(&mut pod, store);
            }
            steps.push(Step::Create(Object::Pod, Box::new(pod)));
        }
        Some(pod)
            if (finished(pod)
                || (held_back(pod) && !instance.claim.is_some_and(ending))
                || (unplaced(pod)
                    && seeks_another_node(observed, pod, &instance.place.region))
                || (restoring::is_called_off(pod, store) && !initialised(observed)))
                && pod.metadata.deletion_timestamp.is_none() =>
        {
            steps.push(delete_pod(pod));
        }
        Some(_) => {}
    }
}

/// Returns the ID of the disk behind an instance's volume. Only multi-cluster stores need it, to
/// detect that a whole cluster was restored from snapshots.
pub(super) fn disk<'a>(observed: &'a Observed, instance: &str) -> Option<&'a str> {
    let several = !observed.store.spec.other_clusters().is_empty();
    let volume = observed.volumes.get(instance).filter(|_| several)?;
    volume.disk.as_deref()
}

/// Returns the disk ID to pass to a new pod.
///
/// An unbound PVC gets a placeholder that marks the disk as new. The PVC may have a snapshot as its
/// source, in which case any data on it came from another disk.
fn told_disk(observed: &Observed, instance: &Instance<'_>) -> Option<String> {
    if let Some(disk) = disk(observed, &instance.name) {
        return Some(disk.to_owned());
    }
    let several = !observed.store.spec.other_clusters().is_empty();
    let claim = instance.claim.filter(|claim| several && !bound(claim))?;
    Some(format!("{}{}", env::NEW_DISK, claim.uid()?))
}

/// Returns whether a pod was created with other node requirements than a new pod would have.
///
/// A Region that was changed and then reverted leaves such pods, which can never be scheduled. The
/// comparison uses the recorded hash instead of the pod's affinity, which other controllers may
/// have extended.
fn seeks_another_node(observed: &Observed, pod: &Pod, region: &str) -> bool {
    let asked = pod.annotations().get(labels::NODES_HASH);
    asked.is_some_and(|asked| *asked != Witnesses::of(&observed.regions, region).hash(region))
}

/// Plans updates to the primary term annotation of a PVC and, while it is unbound, to its zone
/// label.
fn tend_claim(
    observed: &Observed,
    instance: &Instance<'_>,
    claim: &PersistentVolumeClaim,
    leader: Leader<'_>,
    steps: &mut Vec<Step>,
) {
    let marked = claim
        .annotations()
        .get(labels::PRIMARY_TERM)
        .and_then(|t| t.parse::<i64>().ok());
    let holds_data = observed
        .store
        .status
        .iter()
        .flat_map(|s| &s.instances)
        .any(|i| i.name == instance.name && i.system_identifier.is_some());
    if instance.name == leader.name && holds_data && marked.is_none_or(|m| m < leader.term) {
        steps.push(Step::MarkPrimaryVolume {
            name: instance.name.clone(),
            uid: claim.uid().unwrap_or_default(),
            term: leader.term,
        });
    }
    let labelled = claim
        .labels()
        .get(labels::ZONE)
        .map(String::as_str)
        .unwrap_or_default();
    if !bound(claim) && labelled != instance.place.zone {
        steps.push(Step::MoveClaim {
            name: instance.name.clone(),
            uid: claim.uid().unwrap_or_default(),
            version: claim.resource_version().unwrap_or_default(),
            zone: instance.place.zone.clone(),
        });
    }
}

/// Returns whether a node has the region's verified label but is no longer in the region, so that
/// the scheduler could still choose it. The label is removed shortly, which triggers another
/// reconciliation.
fn stale_stamp(observed: &Observed, region: &str) -> bool {
    let regions = || observed.regions.iter().map(AsRef::as_ref);
    observed.nodes.iter().any(|n| {
        n.labels
            .get(labels::NODE_REGION)
            .is_some_and(|r| r == region)
            && locate(n, regions()).region() != Some(region)
    })
}

#[must_use]
pub fn ending(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_some()
}

/// Returns whether the pod is in a terminal phase, for example after an eviction.
pub(super) fn finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
    matches!(phase, Some("Failed" | "Succeeded"))
}

/// A container that ran for at least this long is not expected to fail again immediately.
const RAN_WELL: SignedDuration = SignedDuration::from_secs(5);
/// The minimum age of a pod when its container was killed. This limits how often pods are recreated
/// to skip the backoff.
const SETTLED: SignedDuration = SignedDuration::from_secs(60);

/// Returns whether a container was killed after a healthy run and is now in `CrashLoopBackOff`.
///
/// The kubelet's backoff grows to five minutes, during which a standby is missing and a failover
/// may be impossible. A new pod starts immediately. Containers that die soon after starting, or
/// repeatedly, are left to the backoff.
fn held_back(pod: &Pod) -> bool {
    let Some(created) = &pod.metadata.creation_timestamp else {
        return false;
    };
    let containers = pod
        .status
        .iter()
        .flat_map(|s| s.container_statuses.iter().flatten());
    containers.into_iter().any(|c| {
        let waiting = c.state.as_ref().and_then(|s| s.waiting.as_ref());
        let waits = waiting.is_some_and(|w| w.reason.as_deref() == Some("CrashLoopBackOff"));
        let last = c.last_state.as_ref().and_then(|s| s.terminated.as_ref());
        let killed = last.is_some_and(|t| {
            let (Some(from), Some(to)) = (&t.started_at, &t.finished_at) else {
                return false;
            };
            t.exit_code == SIGKILLED
                && to.0.duration_since(from.0) >= RAN_WELL
                && to.0.duration_since(created.0) >= SETTLED
        });
        waits && killed
    })
}

/// Container runtimes report termination by a signal as 128 plus the signal number.
const SIGKILLED: i32 = 128 + 9;

/// Returns the step that deletes this pod, with its UID as a precondition.
#[must_use]
pub fn delete_pod(pod: &Pod) -> Step {
    Step::Delete {
        object: Object::Pod,
        name: pod.name_any(),
        uid: pod.uid().unwrap_or_default(),
    }
}

/// Plans the next step of a rolling update, and returns whether it deletes a pod.
///
/// Pods that are outdated or need a restart are replaced one at a time, the primary last, and only
/// while all other instances are ready. A bad image therefore costs at most one standby. The
/// primary performs a switchover when its pod is deleted.
///
/// - An unready pod can always be replaced, or a bad image could never be fixed.
/// - A serving pod that could not be recreated is kept.
/// - A pod whose PVC is terminating is kept, because deleting it would delete the volume. If that
///   is the primary's PVC, no pod is replaced, because the standbys may soon be the only copies.
pub fn renew(
    observed: &Observed,
    instances: &[Instance<'_>],
    primary: &str,
    (lawful, outside): (&Lawful, &Outside),
    (settings, now): (&Settings, Timestamp),
    steps: &mut Vec<Step>,
) -> bool {
    if instances
        .iter()
        .any(|i| i.name == primary && i.claim.is_none_or(ending))
    {
        return false;
    }
    // A pod cannot be recreated if its location is no longer permitted or its region has no usable
    // node.
    let returns = |i: &Instance<'_>| {
        may_be_made(observed, lawful, i, primary)
            && !outside.running.contains_key(&i.name)
            && !outside.tolerated.contains(&i.name)
            && sites(observed)
                .iter()
                .any(|s| s.usable && s.region == i.place.region)
    };
    let replaceable = |i: &&Instance<'_>| {
        !i.claim.is_some_and(ending)
            && i.pod
                .is_some_and(|pod| pod.metadata.deletion_timestamp.is_none())
            && is_to_be_replaced(observed, instances, i, settings)
            && (!pod_ready(i.pod) || returns(i))
    };
    let mut candidates: Vec<&Instance<'_>> = instances.iter().filter(replaceable).collect();
    candidates.sort_by_key(|i| (pod_ready(i.pod), i.name == primary, i.name.clone()));
    let Some(next) = candidates.first() else {
        return false;
    };
    // A terminating pod is not ready, so no second pod is deleted before its replacement is up.
    let others_ready = instances
        .iter()
        .filter(|i| i.name != next.name)
        .all(|i| pod_ready(i.pod));
    match next.pod {
        Some(pod)
            if !pod_ready(next.pod)
                || (others_ready
                    && carried(observed, primary)
                    && elsewhere::lets_one_go(observed, now)) =>
        {
            steps.push(delete_pod(pod));
            true
        }
        _ => false,
    }
}

pub(super) fn entry<'a>(observed: &'a Observed, name: &str) -> Option<&'a InstanceStatus> {
    let status = observed.store.status.as_ref()?;
    status.instances.iter().find(|e| e.name == name)
}

/// Returns whether commits can tolerate the loss of another pod. They cannot while they already
/// wait for a standby that has just returned and does not count toward the quorum yet.
fn carried(observed: &Observed, primary: &str) -> bool {
    let required = observed.store.spec.durability == Durability::Required;
    let governed = observed
        .store
        .status
        .as_ref()
        .is_some_and(|s| s.configuration.is_some());
    let waits = entry(observed, primary)
        .is_some_and(|e| e.role == Some(InstanceRole::Primary) && e.durable == Some(false));
    !(required && governed && waits)
}
