//! Predicts whether a store would survive a fault, before the fault is injected.
//!
//! The quorum arithmetic is in [`crate::whatif`], which `kubectl domicile explain` also uses. This
//! module turns the result into messages.

use std::collections::BTreeSet;

use domicile_api::failover_drill::{DrillFault, FaultKind};
use domicile_api::privacy_data_store::Durability;
use domicile_api::{PrivacyDataStore, labels};
use domicile_failover::Configuration;
use kube::ResourceExt;

use super::copies::primary;
use super::{RunEnd, victims};
use crate::whatif::{Commits, Forecast, Voter, configuration, instance_of, well, what_if};

/// Returns a message that names the instances that could take over if the fault hit the primary
/// now.
///
/// Fails with the reason if no instance could take over or commits would block. The fault must not
/// be injected in that case.
pub fn forecast(store: &PrivacyDataStore, fault: &DrillFault) -> Result<String, String> {
    if !store.spec.other_clusters().is_empty() {
        return Err("failover drills are not supported for multi-cluster stores".to_owned());
    }
    let Some(agreed) = configuration(store) else {
        let name = store.name_any();
        return Err(format!("store {name} has no primary yet"));
    };
    let primary = instance_of(&agreed.primary);
    if agreed.data_voters().count() < 2 {
        return Err(format!(
            "failover is not possible because {primary} is the only instance: add an instance to spec.placement"
        ));
    }
    let hit = victims(store, fault, primary)?;
    let heirs = successors(store, &agreed, &hit);
    if heirs.is_empty() {
        return Err(nobody(store, &agreed, fault, &hit));
    }
    let takes_over = format!("{} takes over from {primary}", heirs.join(" or "));
    if fault.kind == FaultKind::HandOver {
        return Ok(takes_over);
    }
    let dead = agreed.data_voters().filter(|v| is_of(v, &hit));
    let dead: BTreeSet<Voter> = dead.cloned().collect();
    match what_if(&agreed, &alive(store, &agreed), &dead) {
        Forecast::Elects(_, Commits::GoOn) | Forecast::Stays(Commits::GoOn) => Ok(takes_over),
        Forecast::Elects(_, Commits::Wait(_)) | Forecast::Stays(Commits::Wait(_)) => {
            let advice = match store.spec.durability {
                Durability::Required => ": add an instance, or set spec.durability to Preferred",
                Durability::Preferred => "",
            };
            Err(format!(
                "writes would block until {primary} recovers, because too few synchronous standbys would remain{advice}"
            ))
        }
        Forecast::Down { why, .. } => Err(format!(
            "failover from {primary} would not be possible: {why}"
        )),
    }
}

/// Returns how a run ends when `blockers` kept it from starting within its start window.
///
/// If the store would not survive the fault, for example because its standby lags, that is the
/// drill's finding. The run is merely skipped if the store is paused or being deleted, or if the
/// primary is outside the fault's zone or region.
#[must_use]
pub fn waited_in_vain(
    store: &PrivacyDataStore,
    fault: &DrillFault,
    missing: Vec<String>,
) -> RunEnd {
    let hits = primary(store).is_none_or(|primary| victims(store, fault, primary).is_ok());
    match forecast(store, fault) {
        Err(why) if hits && !stands_aside(store) => {
            let all: Vec<String> = std::iter::once(why).chain(missing).collect();
            RunEnd::NotSurvived(all.join("; "))
        }
        _ => RunEnd::NoGoodMoment(missing),
    }
}

fn stands_aside(store: &PrivacyDataStore) -> bool {
    let paused = store.annotations().get(labels::PAUSE);
    store.metadata.deletion_timestamp.is_some() || paused.is_some_and(|value| value == "true")
}

/// Returns the instances that could replace the primary, most likely first. Excludes those that the
/// fault affects.
fn successors(
    store: &PrivacyDataStore,
    agreed: &Configuration<Voter>,
    hit: &[String],
) -> Vec<String> {
    let instances = store.status.iter().flat_map(|s| &s.instances);
    let entry = |name: &str| instances.clone().find(|e| e.name == name);
    let region = |name: &str| entry(name).and_then(|e| e.region.as_deref());
    let home = region(instance_of(&agreed.primary));
    let alive = alive(store, agreed);
    let mut heirs: Vec<&Voter> = agreed
        .data_voters()
        .filter(|v| !is_of(v, hit) && alive.contains(*v))
        .filter(|v| agreed.may_be_primary.contains(*v))
        .filter(|v| entry(instance_of(v)).is_none_or(|e| e.leaving != Some(true)))
        .collect();
    heirs.sort_by_key(|v| {
        let in_step = agreed.sync.members.contains(*v);
        (region(instance_of(v)) != home, !in_step, *v)
    });
    let names = heirs.into_iter().map(|v| instance_of(v).to_owned());
    names.collect()
}

fn is_of(voter: &str, instances: &[String]) -> bool {
    instances.iter().any(|name| name == instance_of(voter))
}

/// Returns the healthy voters, including the witness.
fn alive(store: &PrivacyDataStore, agreed: &Configuration<Voter>) -> BTreeSet<Voter> {
    let status = store.status.as_ref();
    well(agreed, status.map_or(&[], |s| &s.instances), true)
}

/// Explains why no other instance can become primary.
fn nobody(
    store: &PrivacyDataStore,
    agreed: &Configuration<Voter>,
    fault: &DrillFault,
    hit: &[String],
) -> String {
    let mut others = agreed.may_be_primary.iter();
    if let Some(other) = others.find(|v| !is_of(v, hit)) {
        let (other, primary) = (instance_of(other), instance_of(&agreed.primary));
        return format!(
            "failover from {primary} would not be possible: {other} is eligible for promotion but is not ready"
        );
    }
    let status = store.status.iter();
    let mut instances = status.flat_map(|s| &s.instances);
    let primary = instances.find(|e| e.name == instance_of(&agreed.primary));
    let region = primary.and_then(|e| e.region.as_deref()).unwrap_or("?");
    let policy = &store.spec.residency_policy_ref.name;
    let closer = match fault.kind {
        // Another instance in the same region would be lost too.
        FaultKind::RegionLost => "Permit".to_owned(),
        _ => format!("Place another instance in {region}, or permit"),
    };
    format!(
        "residency policy {policy} does not permit promoting any standby outside {region}. {closer} a primary in a region that has a \
         standby"
    )
}
