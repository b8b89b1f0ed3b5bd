//! Determines which instances a fault affects.

use domicile_api::PrivacyDataStore;
use domicile_api::failover_drill::{DrillFault, FaultKind};
use domicile_api::privacy_data_store::InstanceStatus;

/// Returns the instances that the fault affects, with `primary` first.
///
/// Fails with a message if the primary's location is unknown, or is not the zone or region that the
/// fault targets.
pub fn victims(
    store: &PrivacyDataStore,
    fault: &DrillFault,
    primary: &str,
) -> Result<Vec<String>, String> {
    let all = store.status.as_ref().map_or(&[][..], |s| &s.instances);
    let place: fn(&InstanceStatus) -> Option<&str> = match fault.kind {
        FaultKind::PodKilled | FaultKind::HandOver | FaultKind::Frozen => {
            return Ok(vec![primary.to_owned()]);
        }
        FaultKind::ZoneLost => |e| e.zone.as_deref(),
        FaultKind::RegionLost => |e| e.region.as_deref(),
    };
    let home = all.iter().find(|e| e.name == primary).and_then(place);
    let Some(home) = home else {
        return Err(format!(
            "the location of primary {primary} is not known yet"
        ));
    };
    let named = fault.zone.as_deref().or(fault.region.as_deref());
    if let Some(named) = named.filter(|named| *named != home) {
        return Err(format!(
            "spec.fault targets {named}, but primary {primary} is in {home}"
        ));
    }
    let others = all
        .iter()
        .filter(|e| e.name != primary && place(e) == Some(home));
    let others = others.map(|e| e.name.clone());
    Ok(std::iter::once(primary.to_owned()).chain(others).collect())
}
