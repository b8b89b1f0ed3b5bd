//! Resolves the bucket to which a store uploads its backups, and checks that the store's residency
//! policy permits that bucket.
//!
//! The checks run in this order: the `BackupLocation` exists, the residency policy permits backups
//! in its Region, and the bucket is verified to be in that Region. No bucket is passed to the
//! store's PostgreSQL instances unless all three pass.

use domicile_api::backup_location::BucketSeen;
use domicile_api::conditions::{self, reasons};
use domicile_api::residency_policy::Data;
use domicile_api::{BackupLocation, PrivacyDataStore};
use domicile_backup::layout::store_dir;
use domicile_backup::mounted_secret::BackupDestination;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Api, ResourceExt};

use super::residency::StorePolicies;
use crate::backup::access;
use crate::backup::location::assessment::permits_backups;
use crate::backup::location::probe;
use crate::common::bucket_credentials::ResolvedCredentials;
use crate::common::context::{Context, call_api};
use crate::common::effective_policy::Problem;
use domicile_rules::residency::ResidencyPermissions;

/// A bucket that is permitted to hold a store's backups.
#[derive(Clone, Debug)]
pub struct BackupTarget {
    /// The store's directory in the bucket.
    pub folder: BackupDestination,
    pub credentials: ResolvedCredentials,
    /// The bucket's Region.
    pub region: String,
    /// Why the bucket is currently unusable, if it is.
    pub problem: Option<Problem>,
    /// The observed bucket configuration.
    pub observed: BucketSeen,
}

/// The reason why a store has no usable backup target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetRejection {
    pub problem: Problem,
    /// Whether the instances must stop uploading. If not, the problem is transient and they keep
    /// their current configuration.
    pub stop_uploads: bool,
}

/// Resolves the `BackupLocation` `name` for the store. The outer error is a Kubernetes API failure.
pub async fn resolve(
    ctx: &Context,
    store: &PrivacyDataStore,
    name: &str,
) -> anyhow::Result<Result<BackupTarget, TargetRejection>> {
    let namespace = store.namespace().unwrap_or_default();
    let locations: Api<BackupLocation> = Api::namespaced(ctx.client.clone(), &namespace);
    let location = call_api("get the BackupLocation", locations.get_opt(name)).await?;
    let policies = StorePolicies::read(ctx, store).await?;
    let location = match validate_location(location.as_ref(), name, |region| {
        check_region_permitted(&policies, store, region)
    }) {
        Ok(location) => location,
        Err(rejection) => return Ok(Err(rejection)),
    };
    let Some(folder) = folder_for_store(location, &namespace, &store.name_any()) else {
        let problem = access::missing_bucket(location);
        return Ok(Err(transient_rejection(problem.reason, problem.message)));
    };
    let credentials = match access::authorize(ctx, location).await? {
        Ok(credentials) => credentials,
        Err(problem) => {
            let message = format!("BackupLocation {name}: {}", problem.message);
            return Ok(Err(transient_rejection(problem.reason, message)));
        }
    };
    let status = location.status.as_ref();
    let mut condition_list = status.iter().flat_map(|status| &status.conditions);
    let not_ready = condition_list.find(|c| c.type_ == conditions::READY && c.status == "False");
    Ok(Ok(BackupTarget {
        folder,
        credentials,
        region: location.spec.region.clone(),
        problem: not_ready.map(|condition_list| Problem {
            reason: reasons::BUCKET_FAILS,
            message: format!("BackupLocation {name}: {}", condition_list.message),
        }),
        observed: status.and_then(|s| s.seen.clone()).unwrap_or_default(),
    }))
}

/// Returns a store's directory in a location's bucket.
#[must_use]
pub fn folder_for_store(
    location: &BackupLocation,
    namespace: &str,
    store: &str,
) -> Option<BackupDestination> {
    probe::location_folder(location, &store_dir(None, namespace, store))
}

/// Builds a rejection under which the instances keep uploading with their current configuration.
fn transient_rejection(reason: &'static str, message: String) -> TargetRejection {
    TargetRejection {
        problem: Problem { reason, message },
        stop_uploads: false,
    }
}

/// Checks that the store's residency policy permits backups in `region`.
fn check_region_permitted(
    policies: &StorePolicies,
    store: &PrivacyDataStore,
    region: &str,
) -> Result<(), TargetRejection> {
    match &policies.effective {
        Ok(permissions) => check_backup_region(permissions, region),
        // A missing policy may reappear shortly, and the instances also keep running without it.
        Err(problem) => Err(namespace_rejection(policies, store, Some(region))
            .unwrap_or_else(|| transient_rejection(problem.reason, problem.message.clone()))),
    }
}

/// Returns a rejection if the namespace's policy forbids the bucket that the instances upload to.
pub(super) fn namespace_rejection(
    policies: &StorePolicies,
    store: &PrivacyDataStore,
    location_region: Option<&str>,
) -> Option<TargetRejection> {
    // Earlier releases did not record the region.
    let recorded = store.status.as_ref()?.backup.as_ref()?.region.as_deref();
    check_backup_region(policies.namespace.as_ref()?, recorded.or(location_region)?).err()
}

fn check_backup_region(
    permissions: &ResidencyPermissions,
    region: &str,
) -> Result<(), TargetRejection> {
    permissions
        .check(Data::Backup, region)
        .map_err(|rejection| TargetRejection {
            problem: Problem::new(reasons::REGION_NOT_PERMITTED, rejection.to_string()),
            stop_uploads: true,
        })
}

/// Checks that the location exists, that its Region is permitted, and that its bucket is verified
/// to be in that Region (the `Resident` condition).
fn validate_location<'a>(
    location: Option<&'a BackupLocation>,
    name: &str,
    permitted: impl Fn(&str) -> Result<(), TargetRejection>,
) -> Result<&'a BackupLocation, TargetRejection> {
    let reject = |reason, message| TargetRejection {
        problem: Problem { reason, message },
        stop_uploads: true,
    };
    let Some(location) = location else {
        return Err(reject(
            reasons::LOCATION_NOT_FOUND,
            format!(
                "BackupLocation {name} does not exist; create it or correct spec.backup.locationRef"
            ),
        ));
    };
    permitted(&location.spec.region)?;
    let status = location.status.clone().unwrap_or_default();
    let resident = status
        .conditions
        .iter()
        .find(|c| c.type_ == conditions::RESIDENT);
    let Some(resident) =
        resident.filter(|_| status.observed_generation == location.metadata.generation)
    else {
        let message = format!(
            "the operator has not yet verified where the bucket of BackupLocation {name} is located"
        );
        return Err(transient_rejection(reasons::WHEREABOUTS_UNKNOWN, message));
    };
    let message = || {
        format!(
            "BackupLocation {name} cannot be used for backups: {}",
            resident.message
        )
    };
    match resident.status.as_str() {
        _ if permits_backups(resident) => Ok(location),
        "False" => Err(reject(reasons::OUTSIDE, message())),
        // The bucket is unreachable after a change to the location. The instances keep their
        // current bucket, because otherwise the WAL that is waiting for upload would be discarded.
        _ if is_unreachable(&status.conditions) => {
            Err(transient_rejection(reasons::WHEREABOUTS_UNKNOWN, message()))
        }
        _ => Err(reject(reasons::WHEREABOUTS_UNKNOWN, message())),
    }
}

/// Returns whether the location is not ready only because its bucket cannot be queried.
fn is_unreachable(location_conditions: &[Condition]) -> bool {
    let transient_reasons = [
        reasons::BUCKET_FAILS,
        reasons::CREDENTIALS_MISSING,
        reasons::NAMESPACE_NOT_PERMITTED,
    ];
    let mut ready = location_conditions
        .iter()
        .filter(|c| c.type_ == conditions::READY);
    ready.any(|c| transient_reasons.contains(&c.reason.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn location(resident: &str, observed: i64) -> BackupLocation {
        let key = json!({ "secretKeyRef": { "name": "s3", "key": "k" } });
        let condition = json!({ "type": "Resident", "status": resident, "reason": "R", "message": "m", "lastTransitionTime": "2026-01-02T03:04:05Z" });
        let location = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "BackupLocation", "metadata": { "name": "west", "generation": 2 },
            "spec": { "region": "us-west", "type": "S3", "s3": { "bucket": "b", "prefix": "p", "accessKeyIdFrom": key, "secretAccessKeyFrom": key } },
            "status": { "observedGeneration": observed, "conditions": [condition] },
        });
        serde_json::from_value(location).unwrap()
    }

    #[test]
    fn rejects_missing_forbidden_and_unverified_locations() {
        let allow = |_: &str| Ok(());
        let rejection_for = |candidate: Option<&BackupLocation>| {
            let rejection = validate_location(candidate, "west", allow).unwrap_err();
            (rejection.problem.reason, rejection.stop_uploads)
        };
        assert!(validate_location(Some(&location("True", 2)), "west", allow).is_ok());
        let mut gcs = location("Unknown", 2);
        gcs.status.as_mut().unwrap().conditions[0].reason = reasons::REPLICATION_UNKNOWN.into();
        assert!(validate_location(Some(&gcs), "west", allow).is_ok());
        assert_eq!(rejection_for(None), (reasons::LOCATION_NOT_FOUND, true));
        assert_eq!(
            rejection_for(Some(&location("False", 2))),
            (reasons::OUTSIDE, true)
        );
        let unknown = reasons::WHEREABOUTS_UNKNOWN;
        assert_eq!(
            rejection_for(Some(&location("Unknown", 2))),
            (unknown, true)
        );
        // The spec has just changed, so the instances keep their configuration until the next
        // probe.
        assert_eq!(rejection_for(Some(&location("True", 1))), (unknown, false));
        let mut unreachable = location("Unknown", 2);
        let location_conditions = &mut unreachable.status.as_mut().unwrap().conditions;
        let mut ready = location_conditions[0].clone();
        (ready.type_, ready.reason) = ("Ready".into(), reasons::BUCKET_FAILS.into());
        location_conditions.push(ready);
        assert_eq!(rejection_for(Some(&unreachable)), (unknown, false));
        let deny = |_: &str| {
            Err(transient_rejection(
                reasons::REGION_NOT_PERMITTED,
                String::new(),
            ))
        };
        assert!(validate_location(Some(&location("True", 2)), "west", deny).is_err());
        let folder = folder_for_store(&location("True", 2), "records", "consumers").unwrap();
        assert_eq!(folder.folder, "p/records/consumers/");
    }
}
