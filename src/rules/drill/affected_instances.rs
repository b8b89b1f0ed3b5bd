//! Determines which instances a fault affects.

use domicile_api::PrivacyDataStore;
use domicile_api::failover_drill::{DrillFault, FaultKind};
use domicile_api::privacy_data_store::InstanceStatus;

/// Returns the instances that the fault affects, with `primary` first.
///
/// Fails with a message if the primary's location is unknown, or is not the zone or region that the
/// fault targets.
pub fn affected_instances(
    store: &PrivacyDataStore,
    fault: &DrillFault,
    primary: &str,
) -> Result<Vec<String>, String> {
    let instances = store.status.as_ref().map_or(&[][..], |s| &s.instances);
    let location_of: fn(&InstanceStatus) -> Option<&str> = match fault.kind {
        FaultKind::PodKilled | FaultKind::HandOver | FaultKind::Frozen => {
            return Ok(vec![primary.to_owned()]);
        }
        FaultKind::ZoneLost => |e| e.zone.as_deref(),
        FaultKind::RegionLost => |e| e.region.as_deref(),
    };
    let primary_location = instances
        .iter()
        .find(|e| e.name == primary)
        .and_then(location_of);
    let Some(primary_location) = primary_location else {
        return Err(format!(
            "the location of primary {primary} is not known yet"
        ));
    };
    let target = fault.zone.as_deref().or(fault.region.as_deref());
    if let Some(target) = target.filter(|target| *target != primary_location) {
        return Err(format!(
            "spec.fault targets {target}, but primary {primary} is in {primary_location}"
        ));
    }
    let others = instances
        .iter()
        .filter(|e| e.name != primary && location_of(e) == Some(primary_location));
    let others = others.map(|e| e.name.clone());
    Ok(std::iter::once(primary.to_owned()).chain(others).collect())
}
