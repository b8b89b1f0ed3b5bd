//! Determines which PostgreSQL instances are hit by the fault of a failover drill (a chaos test of
//! one store, that is, one PostgreSQL cluster).
//!
//! A fault always hits the primary. The loss of a zone, region or Kubernetes cluster also hits the
//! other instances there.

use domicile_api::failover_drill::{DrillFault, FaultKind};
use domicile_api::privacy_data_store::InstanceStatus;
use domicile_api::{PrivacyDataStore, names};
use kube::ResourceExt;

/// Why the loss of a zone, region or Kubernetes cluster cannot be simulated.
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
    #[error(
        "the fault ClusterLost requires a store that spans several Kubernetes clusters (spec.clusters): use RegionLost or ZoneLost"
    )]
    SingleCluster,
    #[error(
        "instance {instance} is also in {location}, but a drill suspends instances only in the primary's Kubernetes cluster: use \
         the fault ClusterLost"
    )]
    SpansClusters { instance: String, location: String },
}

/// Returns the instances that the fault affects, with `primary` first.
pub fn affected_instances(
    store: &PrivacyDataStore,
    fault: &DrillFault,
    primary: &str,
) -> Result<Vec<String>, FaultLocationError> {
    let instances = store.status.as_ref().map_or(&[][..], |s| &s.instances);
    let cluster_of = |instance: &str| names::cluster_of(&store.name_any(), instance);
    let shares_cluster = |instance: &str| {
        !store.spec.is_multi_cluster() || cluster_of(instance) == cluster_of(primary)
    };
    let location_of: fn(&InstanceStatus) -> Option<&str> = match fault.kind {
        // `HandOver` is the API name of a switchover.
        FaultKind::PodKilled | FaultKind::HandOver | FaultKind::Frozen => {
            return Ok(vec![primary.to_owned()]);
        }
        FaultKind::ClusterLost if !store.spec.is_multi_cluster() => {
            return Err(FaultLocationError::SingleCluster);
        }
        FaultKind::ClusterLost => {
            let others = instances.iter().map(|e| e.name.as_str());
            let others = others.filter(|name| *name != primary && shares_cluster(name));
            return Ok(std::iter::once(primary)
                .chain(others)
                .map(str::to_owned)
                .collect());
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
    // Zone names such as `1` repeat between regions.
    let primary_entry = instances.iter().find(|e| e.name == primary);
    let primary_region = primary_entry.and_then(|e| e.region.as_ref());
    let others = instances
        .iter()
        .filter(|e| e.name != primary && location_of(e) == Some(primary_location))
        .filter(|e| shares_cluster(&e.name) || e.region.as_ref() == primary_region)
        .map(|e| e.name.clone());
    if let Some(instance) = others.clone().find(|name| !shares_cluster(name)) {
        let location = primary_location.to_owned();
        return Err(FaultLocationError::SpansClusters { instance, location });
    }
    Ok(std::iter::once(primary.to_owned()).chain(others).collect())
}
