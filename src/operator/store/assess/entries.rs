//! Computes the operator's fields of each entry in `status.instances`.

use kube::ResourceExt;

use super::Situation;
use crate::store::elsewhere;
use crate::store::instances::Instance;
use crate::store::lifecycle::disk;
use domicile_api::labels;
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::residency_policy::Data;
use domicile_rules::residency::locate;

/// Returns an entry for each placed instance and for each instance that is still being removed.
pub(super) fn entries(of: &Situation<'_>) -> Vec<InstanceStatus> {
    let Situation {
        observed,
        instances,
        departures,
        ..
    } = *of;
    let said = observed.store.status.iter().flat_map(|s| &s.instances);
    let said: Vec<&InstanceStatus> = said.collect();
    let shared = elsewhere::shared_secret(observed);
    let mut all: Vec<InstanceStatus> = instances
        .iter()
        .map(|i| {
            let before = said.iter().find(|e| e.name == i.name);
            let may = may_be_primary(of, i);
            InstanceStatus {
                may_be_primary: may.or(before.and_then(|e| e.may_be_primary)),
                leaving: departures.leaving.contains(&i.name).then_some(true),
                disk: disk(observed, &i.name).map(str::to_owned),
                shared_secret: shared.map(str::to_owned),
                ..where_is(i)
            }
        })
        .collect();
    for name in &departures.leaving {
        if all.iter().any(|e| e.name == *name) {
            continue;
        }
        let before = said.iter().find(|e| e.name == *name);
        let pod = observed.pods.iter().find(|p| p.name_any() == *name);
        let claim = observed.claims.iter().find(|c| c.name_any() == *name);
        let labelled = pod.map(|p| p.labels()).or(claim.map(|c| c.labels()));
        let label = labelled.and_then(|l| l.get(labels::REGION).cloned());
        all.push(InstanceStatus {
            name: name.clone(),
            region: before.and_then(|e| e.region.clone()).or(label),
            zone: before.and_then(|e| e.zone.clone()),
            node: before.and_then(|e| e.node.clone()),
            leaving: Some(true),
            ..Default::default()
        });
    }
    all
}

/// Returns whether the policy permits the instance to be primary in its location.
///
/// `None` keeps the previous value. It is returned if:
/// - the instance is placed in a permitted region but is not scheduled yet;
/// - the location of its node is unknown;
/// - a rule change forbids a primary in all of the store's locations, because the store must keep
///   serving until that is corrected.
fn may_be_primary(of: &Situation<'_>, instance: &Instance<'_>) -> Option<bool> {
    let Situation {
        observed,
        lawful,
        instances,
        outside,
        ..
    } = *of;
    let permits = |region: &str| lawful.permissions.permits(Data::Primary, region);
    if outside.running.contains_key(&instance.name) {
        return Some(false);
    }
    let forbidden =
        |i: &Instance<'_>| outside.tolerated.contains(&i.name) || !permits(&i.place.region);
    if forbidden(instance) {
        let mut elsewhere = elsewhere::serving(&observed.store);
        let other = elsewhere.any(|e| e.region.as_deref().is_some_and(permits))
            || instances.iter().any(|i| !forbidden(i));
        return other.then_some(false);
    }
    let spec = instance.pod.and_then(|p| p.spec.as_ref());
    let name = spec
        .and_then(|s| s.node_name.as_deref())
        .filter(|n| !n.is_empty())?;
    let node = observed.nodes.iter().find(|n| n.name == name)?;
    let found = locate(node, observed.regions.iter().map(AsRef::as_ref));
    found.region().map(permits)
}

fn where_is(instance: &Instance<'_>) -> InstanceStatus {
    let node = instance
        .pod
        .and_then(|p| p.spec.as_ref())
        .and_then(|s| s.node_name.clone());
    InstanceStatus {
        name: instance.name.clone(),
        region: Some(instance.place.region.clone()),
        zone: Some(instance.place.zone.clone()).filter(|z| !z.is_empty()),
        node,
        ..Default::default()
    }
}
