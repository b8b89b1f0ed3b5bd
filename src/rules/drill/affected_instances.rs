//! Determines which PostgreSQL instances are hit by the fault of a failover drill (a chaos test of
//! one store, that is, one PostgreSQL cluster).
//!
//! A fault always hits the primary. The loss of a zone or region also hits the other instances
//! there.

use domicile_api::PrivacyDataStore;
use domicile_api::failover_drill::{DrillFault, FaultKind};
use domicile_api::privacy_data_store::InstanceStatus;

/// Why a zone or region fault cannot hit the primary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FaultLocationError {
    #[error("the location of primary {primary} is not known yet")]
    Unknown { primary: String },
    #[error("spec.fault targets {target}, but primary {primary} is in {location}")]
    Mismatch {
        target: String,
        primary: String,
        location: String,
    },
}

/// Returns the instances that the fault affects, with `primary` first.
pub fn affected_instances(
    store: &PrivacyDataStore,
    fault: &DrillFault,
    primary: &str,
) -> Result<Vec<String>, FaultLocationError> {
    let instances = store.status.as_ref().map_or(&[][..], |s| &s.instances);
    let location_of: fn(&InstanceStatus) -> Option<&str> = match fault.kind {
        // `HandOver` is the API name of a switchover.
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
        return Err(FaultLocationError::Unknown {
            primary: primary.to_owned(),
        });
    };
    let target = fault.zone.as_deref().or(fault.region.as_deref());
    if let Some(target) = target.filter(|target| *target != primary_location) {
        return Err(FaultLocationError::Mismatch {
            target: target.to_owned(),
            primary: primary.to_owned(),
            location: primary_location.to_owned(),
        });
    }
    let others = instances
        .iter()
        .filter(|e| e.name != primary && location_of(e) == Some(primary_location))
        .map(|e| e.name.clone());
    Ok(std::iter::once(primary.to_owned()).chain(others).collect())
}
