//! Computes the operator's fields of each entry in `status.instances` of a store: where the
//! instance runs, whether it may become primary, and whether it is being removed. The instances
//! report the other fields themselves.

use kube::ResourceExt;

use super::AssessmentInput;
use crate::store::instances::Instance;
use crate::store::lifecycle::disk_id;
use crate::store::remote_clusters;
use crate::store::shared_secret;
use domicile_api::labels;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::residency_policy::Data;

/// Returns an entry for each placed instance, and for each other one that has not been removed yet.
pub(super) fn instance_statuses(input: &AssessmentInput<'_>) -> Vec<InstanceStatus> {
    let AssessmentInput {
        store,
        workload,
        secrets,
        removals,
        ..
    } = *input;
    let reported: Vec<&InstanceStatus> = store.status.iter().flat_map(|s| &s.instances).collect();
    let secret_fingerprint =
        shared_secret::multi_cluster_fingerprint(store, secrets.usable_shared());
    let mut statuses: Vec<InstanceStatus> = input
        .members()
        .iter()
        .map(|i| {
            let previous = reported.iter().find(|e| e.name == i.name);
            let eligible = may_be_primary(input, i);
            InstanceStatus {
                may_be_primary: eligible.or(previous.and_then(|e| e.may_be_primary)),
                leaving: removals.leaving.contains(&i.name).then_some(true),
                stale: input
                    .availability()
                    .has_stale_report(&i.name)
                    .then_some(true),
                disk: disk_id(store, workload, &i.name).map(str::to_owned),
                shared_secret: secret_fingerprint.map(str::to_owned),
                ..location_status(i)
            }
        })
        .collect();
    for name in &removals.leaving {
        if statuses.iter().any(|e| e.name == *name) {
            continue;
        }
        let previous = reported.iter().find(|e| e.name == *name);
        let pod = workload.pods.iter().find(|p| p.name_any() == *name);
        let pvc = workload.pvcs.iter().find(|c| c.name_any() == *name);
        let object_labels = pod.map(|p| p.labels()).or(pvc.map(|c| c.labels()));
        let region_label = object_labels.and_then(|l| l.get(labels::REGION).cloned());
        statuses.push(InstanceStatus {
            name: name.clone(),
            region: previous.and_then(|e| e.region.clone()).or(region_label),
            zone: previous.and_then(|e| e.zone.clone()),
            node: previous.and_then(|e| e.node.clone()),
            leaving: Some(true),
            ..Default::default()
        });
    }
    statuses
}

/// Returns whether the residency policy permits the instance to be primary in its location.
///
/// `None` keeps the previous value. It is returned if:
/// - the instance is placed in a permitted region but is not scheduled yet;
/// - the location of its node is unknown;
/// - a change to the policy or a Region forbids a primary in all of the store's locations, because
///   the store must keep serving until that is corrected.
fn may_be_primary(input: &AssessmentInput<'_>, instance: &Instance<'_>) -> Option<bool> {
    let AssessmentInput {
        store,
        topology,
        validated,
        instances,
        violations,
        ..
    } = *input;
    let permits = |region: &str| validated.permissions.permits(Data::Primary, region);
    if violations.to_stop.contains_key(&instance.name) {
        return Some(false);
    }
    let is_forbidden =
        |i: &Instance<'_>| violations.tolerated.contains(&i.name) || !permits(&i.placement.region);
    if is_forbidden(instance) {
        let mut remote = remote_clusters::ready_instances(store);
        let has_alternative = remote.any(|e| e.region.as_deref().is_some_and(permits))
            || instances.iter().any(|i| !is_forbidden(i));
        return has_alternative.then_some(false);
    }
    let spec = instance.pod.and_then(|p| p.spec.as_ref());
    let name = spec
        .and_then(|s| s.node_name.as_deref())
        .filter(|n| !n.is_empty())?;
    let node = topology.nodes.iter().find(|n| n.name == name)?;
    let location = topology.locate(node);
    location.region().map(permits)
}

fn location_status(instance: &Instance<'_>) -> InstanceStatus {
    let node = instance
        .pod
        .and_then(|p| p.spec.as_ref())
        .and_then(|s| s.node_name.clone());
    InstanceStatus {
        name: instance.name.clone(),
        region: Some(instance.placement.region.clone()),
        zone: Some(instance.placement.zone.clone()).filter(|z| !z.is_empty()),
        node,
        ..Default::default()
    }
}
