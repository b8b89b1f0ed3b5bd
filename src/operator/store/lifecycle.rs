//! Plans the creation, maintenance and rolling replacement of the instances of a store: their
//! certificates, PVCs and pods. `removal` plans their removal.
//!
//! The primary's pod is never deleted while its PVC is terminating, and no instance is created in a
//! region that the store's residency policy does not permit.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt;
use serde_json::{Value, json};

use super::build;
use super::external;
use super::instances::Instance;
use super::node_affinity::NodeRequirements;
use super::observed_state::{NodeTopology, ObservedSecrets, Workload};
use super::pending_changes::needs_replacement;
use super::placement::sites;
use super::pod::{instance_pods, is_pod_finished, is_unscheduled};
use super::primary::Leader;
use super::pvc::{is_bound, is_pvc_terminating};
use super::recorded_status::{instance_status, is_initialized};
use super::remote_clusters;
use super::residency_violations::ResidencyViolations;
use super::step::{ObjectKind, Step};
use super::storage;
use super::temporary_standby;
use super::validate::{ValidatedSpec, instance_data_kind};
use super::{ca_rotation, restore_container};
use crate::common::certificates;
use crate::common::pods::is_pod_ready;
use crate::common::settings::Settings;
use domicile_api::names::env;
use domicile_api::privacy_data_store::{Durability, InstanceRole};
use domicile_api::residency_policy::Data;
use domicile_api::{PrivacyDataStore, labels};

/// The inputs for creating and replacing the pods and PVCs of a store's instances.
#[derive(Clone, Copy)]
pub struct LifecycleInput<'a> {
    pub store: &'a PrivacyDataStore,
    pub workload: &'a Workload,
    pub topology: &'a NodeTopology,
    pub validated: &'a ValidatedSpec,
    /// The primary and its term (election number, as in Raft).
    pub leader: Leader<'a>,
    pub settings: &'a Settings,
    /// Whether new PVCs are for a temporary standby, which is added so that a node can be drained.
    pub adding_temporary_standby: bool,
    /// Whether a failover drill of a multi-cluster store is running in any cluster.
    pub drill_running: bool,
}

/// Plans the issuance or renewal of an instance's certificate, or an update of its CA bundle.
pub fn ensure_certificate(
    store: &PrivacyDataStore,
    pods: &[Pod],
    secrets: &ObservedSecrets,
    instance: &str,
    now: Timestamp,
    steps: &mut Vec<Step>,
) {
    let mut dns_names = certificates::dns_names(
        &store.name_any(),
        &store.namespace().unwrap_or_default(),
        instance,
    );
    dns_names.extend(external::hostname(store, instance));
    let cas = secrets.cas.as_ref();
    let current = secrets.certificates.get(instance);
    match (cas, current) {
        // The CA was lost and is being recreated. Keep the certificate, because the other instances
        // do not trust the new CA yet.
        (None, Some(_)) => {}
        (Some(a), Some(c))
            if !c.needs_renewal(
                now,
                &a.active.id,
                ca_rotation::is_active_ca_trusted(store, pods, a),
                &dns_names,
            ) =>
        {
            if c.bundle_fingerprint != a.bundle_fingerprint {
                steps.push(Step::UpdateCaBundle {
                    instance: instance.to_owned(),
                });
            }
        }
        _ => steps.push(Step::IssueCertificate {
            instance: instance.to_owned(),
            names: dns_names,
        }),
    }
}

/// Returns whether the policy permits creating or recreating the instance in its region, given its
/// role.
#[must_use]
pub fn is_creation_permitted(
    store: &PrivacyDataStore,
    validated: &ValidatedSpec,
    instance: &Instance<'_>,
    primary: &str,
) -> bool {
    let total = store.spec.instances_everywhere();
    let data = if instance.name == primary {
        Data::Primary
    } else {
        instance_data_kind(total)
    };
    validated
        .permissions
        .permits(data, &instance.placement.region)
}

/// Returns whether the instance is the primary of an initialized store and has no PVC. The PVC must
/// not be recreated, because an empty volume would be mistaken for the store's data.
#[must_use]
pub fn is_primary_volume_lost(
    store: &PrivacyDataStore,
    instance: &Instance<'_>,
    primary: &str,
) -> bool {
    instance.name == primary && instance.pvc.is_none() && is_initialized(store)
}

/// Plans the creation of an instance's PVC and pod, and the deletion of a pod that must be
/// recreated.
pub fn ensure_pvc_and_pod(
    input: &LifecycleInput<'_>,
    instance: &Instance<'_>,
    steps: &mut Vec<Step>,
) {
    let LifecycleInput {
        store,
        workload,
        topology,
        validated,
        leader,
        settings,
        adding_temporary_standby,
        ..
    } = *input;
    if !is_creation_permitted(store, validated, instance, leader.name)
        || is_primary_volume_lost(store, instance, leader.name)
    {
        return;
    }
    match instance.pvc {
        None => {
            // Term 0 marks the bootstrap PVC. The real term is set once the volume is known to hold
            // data.
            let primary_term = (instance.name == leader.name).then_some(0);
            steps.push(Step::Create(
                ObjectKind::Pvc,
                Box::new(storage::prepare_new_pvc(
                    store,
                    &workload.pvcs,
                    build::pvc(store, &instance.placement, primary_term),
                    adding_temporary_standby,
                )),
            ));
        }
        Some(pvc) => update_pvc_metadata(store, instance, pvc, leader, steps),
    }
    match instance.pod {
        // Wait until the terminating PVC is gone before creating a pod that would use it.
        None if instance.pvc.is_some_and(is_pvc_terminating) => {}
        None if has_stale_region_label(topology, &instance.placement.region) => {}
        None => {
            let node_requirements = NodeRequirements::for_region(
                &topology.regions,
                &instance.placement.region,
                settings,
            );
            let pvc_bound = instance.pvc.is_some_and(is_bound);
            let mut pod = build::pod(
                store,
                &instance.placement,
                settings,
                pvc_bound,
                &node_requirements,
            );
            if let Some(disk) = disk_id_for_pod(store, workload, instance) {
                build::set_disk_env(&mut pod, &disk);
            }
            set_autoscaler_hints(&mut pod, input, pvc_bound);
            super::import::mount_secret(&mut pod, store);
            super::custom_metadata::add_to_pod(&mut pod["metadata"], store);
            if restore_container::needs_restore(store, instance, leader.name) {
                restore_container::add_restore_container(&mut pod, store, settings);
            }
            steps.push(Step::Create(ObjectKind::Pod, Box::new(pod)));
        }
        Some(pod)
            if (is_pod_finished(pod)
                || (is_in_backoff_after_kill(pod)
                    && !instance.pvc.is_some_and(is_pvc_terminating))
                || (is_unscheduled(pod)
                    && has_outdated_node_requirements(input, pod, &instance.placement.region))
                || restore_container::needs_new_pod(store, instance, leader.name))
                && pod.metadata.deletion_timestamp.is_none() =>
        {
            steps.push(Step::delete_pod(pod));
        }
        Some(_) => {}
    }
}

/// Adapts a new pod to node autoscalers. None of this is part of the pod hash, so it never causes a
/// pod to be replaced.
fn set_autoscaler_hints(pod: &mut Value, input: &LifecycleInput<'_>, pvc_bound: bool) {
    let store = input.store;
    if input.adding_temporary_standby {
        if !pvc_bound && temporary_standby::can_add_node(input.topology) {
            build::require_free_node(pod, store);
        }
    } else if tolerates_eviction(input) {
        // By default, Cluster Autoscaler evicts no pod of a custom controller. With this annotation
        // it also tries pods whose PDB allows no eviction, so stores with such a PDB do not get it.
        pod["metadata"]["annotations"][build::SAFE_TO_EVICT_ANNOTATION] = json!("true");
    }
}

/// Plans the removal of the annotation that lets Cluster Autoscaler evict a pod, once the store no
/// longer tolerates that, as after a scale-down.
pub fn revoke_safe_to_evict(input: &LifecycleInput<'_>, steps: &mut Vec<Step>) {
    if tolerates_eviction(input) || !input.validated.problems.is_empty() {
        return;
    }
    let annotated = instance_pods(input.store, &input.workload.pods).filter(|pod| {
        let value = pod.annotations().get(build::SAFE_TO_EVICT_ANNOTATION);
        value.is_some_and(|value| value == "true")
    });
    steps.extend(annotated.map(|pod| {
        Step::patch_metadata(
            ObjectKind::Pod,
            &pod.metadata,
            json!({ "annotations": { build::SAFE_TO_EVICT_ANNOTATION: null } }),
        )
    }));
}

/// Returns whether the store keeps accepting writes after the unannounced eviction of any one
/// instance. That requires a second instance that may become the primary.
fn tolerates_eviction(input: &LifecycleInput<'_>) -> bool {
    let permissions = &input.validated.permissions;
    let placements = input.validated.placements.iter();
    let candidates = placements.filter(|p| permissions.permits(Data::Primary, &p.region));
    candidates.map(|p| p.instances).sum::<u32>() > 1 && !build::needs_drain_notice(input.store)
}

/// Returns the ID of the disk behind an instance's volume. Only multi-cluster stores need it, to
/// detect that a whole cluster was restored from snapshots.
pub(super) fn disk_id<'a>(
    store: &PrivacyDataStore,
    workload: &'a Workload,
    instance: &str,
) -> Option<&'a str> {
    let multi_cluster = store.spec.is_multi_cluster();
    let volume = workload.volumes.get(instance).filter(|_| multi_cluster)?;
    volume.disk_id.as_deref()
}

/// Returns the disk ID to pass to a new pod.
///
/// An unbound PVC gets a placeholder that marks the disk as new. The PVC may have a snapshot as its
/// source, in which case any data on it came from another disk.
fn disk_id_for_pod(
    store: &PrivacyDataStore,
    workload: &Workload,
    instance: &Instance<'_>,
) -> Option<String> {
    if let Some(disk) = disk_id(store, workload, &instance.name) {
        return Some(disk.to_owned());
    }
    let multi_cluster = store.spec.is_multi_cluster();
    let pvc = instance.pvc.filter(|pvc| multi_cluster && !is_bound(pvc))?;
    Some(format!("{}{}", env::NEW_DISK, pvc.uid()?))
}

/// Returns whether a pod was created with other node requirements than a new pod would have.
///
/// A Region that was changed and then reverted leaves such pods, which can never be scheduled. The
/// comparison uses the recorded hash instead of the pod's affinity, which other controllers may
/// have extended.
fn has_outdated_node_requirements(input: &LifecycleInput<'_>, pod: &Pod, region: &str) -> bool {
    let current = NodeRequirements::for_region(&input.topology.regions, region, input.settings);
    let recorded_hash = pod.annotations().get(labels::NODES_HASH);
    recorded_hash.is_some_and(|recorded_hash| *recorded_hash != current.hash(region))
}

/// Plans updates to the primary term annotation of a PVC and, while it is unbound, to its zone
/// label.
fn update_pvc_metadata(
    store: &PrivacyDataStore,
    instance: &Instance<'_>,
    pvc: &PersistentVolumeClaim,
    leader: Leader<'_>,
    steps: &mut Vec<Step>,
) {
    let annotated_term = pvc
        .annotations()
        .get(labels::PRIMARY_TERM)
        .and_then(|t| t.parse::<i64>().ok());
    let holds_data = store
        .status
        .iter()
        .flat_map(|s| &s.instances)
        .any(|i| i.name == instance.name && i.system_identifier.is_some());
    if instance.name == leader.name && holds_data && annotated_term.is_none_or(|m| m < leader.term)
    {
        steps.push(Step::AnnotatePrimaryPvc {
            name: instance.name.clone(),
            uid: pvc.uid().unwrap_or_default(),
            term: leader.term,
        });
    }
    let zone_label = pvc
        .labels()
        .get(labels::ZONE)
        .map(String::as_str)
        .unwrap_or_default();
    if !is_bound(pvc) && zone_label != instance.placement.zone {
        steps.push(Step::SetPvcZone {
            name: instance.name.clone(),
            uid: pvc.uid().unwrap_or_default(),
            resource_version: pvc.resource_version().unwrap_or_default(),
            zone: instance.placement.zone.clone(),
        });
    }
}

/// Returns whether a node has left `region` but still has the label by which the operator marked it
/// as being there. The scheduler could then still choose that node. The label is removed shortly,
/// which triggers another reconciliation.
fn has_stale_region_label(topology: &NodeTopology, region: &str) -> bool {
    topology.nodes.iter().any(|n| {
        n.labels
            .get(labels::NODE_REGION)
            .is_some_and(|r| r == region)
            && topology.locate(n).region() != Some(region)
    })
}

/// A container that ran for at least this long is not expected to fail again immediately.
const MIN_HEALTHY_RUNTIME: SignedDuration = SignedDuration::from_secs(5);
/// A pod is recreated to skip the kubelet's backoff only if it was at least this old when its
/// container was killed. This limits how often that happens.
const MIN_POD_AGE: SignedDuration = SignedDuration::from_secs(60);

/// Returns whether a container was killed after a healthy run and is now in `CrashLoopBackOff`.
///
/// The kubelet's backoff grows to five minutes, during which a standby is missing and a failover
/// may be impossible. A new pod starts immediately. Containers that die soon after starting, or
/// repeatedly, are left to the backoff.
fn is_in_backoff_after_kill(pod: &Pod) -> bool {
    let Some(created) = &pod.metadata.creation_timestamp else {
        return false;
    };
    let containers = pod
        .status
        .iter()
        .flat_map(|s| s.container_statuses.iter().flatten());
    containers.into_iter().any(|c| {
        let waiting = c.state.as_ref().and_then(|s| s.waiting.as_ref());
        let in_backoff = waiting.is_some_and(|w| w.reason.as_deref() == Some("CrashLoopBackOff"));
        let last = c.last_state.as_ref().and_then(|s| s.terminated.as_ref());
        let killed = last.is_some_and(|t| {
            let (Some(started_at), Some(finished_at)) = (&t.started_at, &t.finished_at) else {
                return false;
            };
            t.exit_code == SIGKILL_EXIT_CODE
                && finished_at.0.duration_since(started_at.0) >= MIN_HEALTHY_RUNTIME
                && finished_at.0.duration_since(created.0) >= MIN_POD_AGE
        });
        in_backoff && killed
    })
}

/// Container runtimes report termination by a signal as 128 plus the signal number.
const SIGKILL_EXIT_CODE: i32 = 128 + 9;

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
pub fn plan_rolling_update(
    input: &LifecycleInput<'_>,
    instances: &[Instance<'_>],
    violations: &ResidencyViolations,
    now: Timestamp,
    steps: &mut Vec<Step>,
) -> bool {
    let LifecycleInput {
        store,
        topology,
        validated,
        settings,
        ..
    } = *input;
    let primary = input.leader.name;
    if instances
        .iter()
        .any(|i| i.name == primary && i.pvc.is_none_or(is_pvc_terminating))
    {
        return false;
    }
    if super::upgrade::is_in_progress(store, instances, primary) {
        return false;
    }
    // A pod cannot be recreated if its location is no longer permitted or its region has no usable
    // node.
    let can_be_recreated = |i: &Instance<'_>| {
        is_creation_permitted(store, validated, i, primary)
            && !violations.to_stop.contains_key(&i.name)
            && !violations.tolerated.contains(&i.name)
            && sites(topology)
                .iter()
                .any(|s| s.usable && s.region == i.placement.region)
    };
    let replaceable = |i: &&Instance<'_>| {
        !i.pvc.is_some_and(is_pvc_terminating)
            && i.pod
                .is_some_and(|pod| pod.metadata.deletion_timestamp.is_none())
            && needs_replacement(store, instances, i, settings)
            && (!is_pod_ready(i.pod) || can_be_recreated(i))
    };
    let mut candidates: Vec<&Instance<'_>> = instances.iter().filter(replaceable).collect();
    candidates.sort_by_key(|i| (is_pod_ready(i.pod), i.name == primary, i.name.clone()));
    let Some(next) = candidates.first() else {
        return false;
    };
    // A terminating pod is not ready, so no second pod is deleted before its replacement is up.
    let others_ready = instances
        .iter()
        .filter(|i| i.name != next.name)
        .all(|i| is_pod_ready(i.pod));
    match next.pod {
        Some(pod)
            if !is_pod_ready(next.pod)
                || (others_ready
                    && durability_allows_restart(store, primary)
                    && !input.drill_running
                    && remote_clusters::allows_disruption(store, now)) =>
        {
            steps.push(Step::delete_pod(pod));
            true
        }
        _ => false,
    }
}

/// Returns whether another pod may be restarted. With `Required` durability, this is false while
/// the primary reports that commits are not durable. That happens when a standby has just returned
/// and does not count toward the quorum yet.
fn durability_allows_restart(store: &PrivacyDataStore, primary: &str) -> bool {
    let required = store.spec.durability == Durability::Required;
    let has_configuration = store
        .status
        .as_ref()
        .is_some_and(|s| s.configuration.is_some());
    let commits_blocked = instance_status(store, primary)
        .is_some_and(|e| e.role == Some(InstanceRole::Primary) && e.durable == Some(false));
    !(required && has_configuration && commits_blocked)
}
