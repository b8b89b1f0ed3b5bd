//! Resolves the bucket for a store's backups, and checks that the store may use it.
//!
//! The checks run in this order: the `BackupLocation` exists, the residency policy permits backups
//! in its Region, and the bucket is verified to be in that Region. No bucket is passed to the
//! instances unless all three pass.

use std::collections::BTreeMap;

use domicile_api::backup_location::BucketSeen;
use domicile_api::conditions::{self, reasons};
use domicile_api::residency_policy::Data;
use domicile_api::{BackupLocation, PrivacyDataStore, labels};
use domicile_backup::layout::store_folder;
use domicile_backup::place::BackupFolder;
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{Api, ResourceExt};

use crate::backup::credentials::{self, Credentials};
use crate::backup::location::look;
use crate::common::context::{Context, bounded};
use crate::common::policy_use::{Problem, Subject};

/// A bucket that is permitted to hold a store's backups.
#[derive(Clone, Debug)]
pub struct BackupTarget {
    /// The store's directory in the bucket.
    pub place: BackupFolder,
    pub credentials: Credentials,
    /// The bucket's Region.
    pub region: String,
    /// Why the bucket is currently unusable, if it is.
    pub trouble: Option<Problem>,
    /// The observed bucket configuration.
    pub seen: BucketSeen,
}

/// The reason why a store has no usable backup target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketRefusal {
    pub problem: Problem,
    /// Whether the instances must stop uploading. If not, the problem is transient and they keep
    /// their current configuration.
    pub withdraw: bool,
}

/// Resolves the `BackupLocation` `name` for the store. The outer error is a Kubernetes API failure.
pub async fn find(
    ctx: &Context,
    store: &PrivacyDataStore,
    name: &str,
) -> anyhow::Result<Result<BackupTarget, BucketRefusal>> {
    let namespace = store.namespace().unwrap_or_default();
    let locations: Api<BackupLocation> = Api::namespaced(ctx.client.clone(), &namespace);
    let location = bounded("get the BackupLocation", locations.get_opt(name)).await?;
    let namespaces: Api<Namespace> = Api::all(ctx.client.clone());
    let labels = bounded("get the namespace", namespaces.get_opt(&namespace)).await?;
    let labels = labels.map(|n| n.labels().clone()).unwrap_or_default();
    let location = match judge(location.as_ref(), name, |region| {
        permitted(ctx, store, &namespace, &labels, region)
    }) {
        Ok(location) => location,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let Some(place) = place(location, &namespace, &store.name_any()) else {
        return Ok(Err(passes(
            reasons::INVALID,
            format!("BackupLocation {name} does not specify a bucket (spec.s3)"),
        )));
    };
    let Some(s3) = &location.spec.s3 else {
        return Ok(Err(passes(
            reasons::INVALID,
            format!("BackupLocation {name} does not specify a bucket (spec.s3)"),
        )));
    };
    let credentials = match credentials::read(&ctx.client, &namespace, s3).await? {
        Ok(credentials) => credentials,
        Err(problem) => {
            let words = format!("BackupLocation {name}: {}", problem.message);
            return Ok(Err(passes(problem.reason, words)));
        }
    };
    let status = location.status.as_ref();
    let mut told = status.iter().flat_map(|status| &status.conditions);
    let unready = told.find(|c| c.type_ == conditions::READY && c.status == "False");
    Ok(Ok(BackupTarget {
        place,
        credentials,
        region: location.spec.region.clone(),
        trouble: unready.map(|told| Problem {
            reason: reasons::BUCKET_FAILS,
            message: format!("BackupLocation {name}: {}", told.message),
        }),
        seen: status.and_then(|s| s.seen.clone()).unwrap_or_default(),
    }))
}

/// Returns a store's directory in a location's bucket.
#[must_use]
pub fn place(location: &BackupLocation, namespace: &str, store: &str) -> Option<BackupFolder> {
    look::place(location, &store_folder(None, namespace, store))
}

fn passes(reason: &'static str, message: String) -> BucketRefusal {
    BucketRefusal {
        problem: Problem { reason, message },
        withdraw: false,
    }
}

/// Checks that the store's residency policy permits backups in `region`.
fn permitted(
    ctx: &Context,
    store: &PrivacyDataStore,
    namespace: &str,
    labels: &BTreeMap<String, String>,
    region: &str,
) -> Result<(), BucketRefusal> {
    let policies = ctx.policies.state();
    let find = |name: &str| policies.iter().find(|p| p.name_any() == name);
    let name = &store.spec.residency_policy_ref.name;
    let regions = ctx.regions.state();
    let subject = Subject {
        policy_name: name,
        policy: find(name).map(AsRef::as_ref),
        ceiling: labels
            .get(labels::RESIDENCY)
            .and_then(|name| find(name))
            .map(AsRef::as_ref),
        namespace,
        namespace_labels: labels,
        regions: &regions,
    };
    // A missing policy may reappear shortly, and the instances also keep running without it.
    let law = subject.law();
    let law = law.map_err(|problem| passes(problem.reason, problem.message))?;
    law.permissions
        .check(Data::Backup, region)
        .map_err(|refusal| BucketRefusal {
            problem: Problem {
                reason: reasons::REGION_NOT_PERMITTED,
                message: refusal.to_string(),
            },
            withdraw: true,
        })
}

/// Checks that the location exists, that its Region is permitted, and that its bucket is resident.
fn judge<'a>(
    location: Option<&'a BackupLocation>,
    name: &str,
    permitted: impl Fn(&str) -> Result<(), BucketRefusal>,
) -> Result<&'a BackupLocation, BucketRefusal> {
    let refused = |reason, message| BucketRefusal {
        problem: Problem { reason, message },
        withdraw: true,
    };
    let Some(location) = location else {
        return Err(refused(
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
        let words = format!(
            "the operator has not yet verified where the bucket of BackupLocation {name} is located"
        );
        return Err(passes(reasons::WHEREABOUTS_UNKNOWN, words));
    };
    let words = || {
        format!(
            "BackupLocation {name} cannot be used for backups: {}",
            resident.message
        )
    };
    match resident.status.as_str() {
        "True" => Ok(location),
        "False" => Err(refused(reasons::OUTSIDE, words())),
        // The bucket is unreachable after a change to the location. The instances keep their
        // current bucket, because otherwise the WAL that is waiting for upload would be discarded.
        _ if is_silent(&status.conditions) => Err(passes(reasons::WHEREABOUTS_UNKNOWN, words())),
        _ => Err(refused(reasons::WHEREABOUTS_UNKNOWN, words())),
    }
}

/// Returns whether the location is not ready only because its bucket cannot be queried.
fn is_silent(told: &[Condition]) -> bool {
    let silent = [reasons::BUCKET_FAILS, reasons::CREDENTIALS_MISSING];
    let mut ready = told.iter().filter(|c| c.type_ == conditions::READY);
    ready.any(|c| silent.contains(&c.reason.as_str()))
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
    fn nothing_is_written_where_it_may_not_be() {
        let may = |_: &str| Ok(());
        let said = |found: Option<&BackupLocation>| {
            let refusal = judge(found, "west", may).unwrap_err();
            (refusal.problem.reason, refusal.withdraw)
        };
        assert!(judge(Some(&location("True", 2)), "west", may).is_ok());
        assert_eq!(said(None), (reasons::LOCATION_NOT_FOUND, true));
        assert_eq!(said(Some(&location("False", 2))), (reasons::OUTSIDE, true));
        let unknown = reasons::WHEREABOUTS_UNKNOWN;
        assert_eq!(said(Some(&location("Unknown", 2))), (unknown, true));
        // The spec has just changed, so the instances keep their configuration until the next
        // probe.
        assert_eq!(said(Some(&location("True", 1))), (unknown, false));
        let mut silent = location("Unknown", 2);
        let all = &mut silent.status.as_mut().unwrap().conditions;
        let mut ready = all[0].clone();
        (ready.type_, ready.reason) = ("Ready".into(), reasons::BUCKET_FAILS.into());
        all.push(ready);
        assert_eq!(said(Some(&silent)), (unknown, false));
        let never = |_: &str| Err(passes(reasons::REGION_NOT_PERMITTED, String::new()));
        assert!(judge(Some(&location("True", 2)), "west", never).is_err());
        let place = place(&location("True", 2), "records", "consumers").unwrap();
        assert_eq!(place.folder, "p/records/consumers/");
    }
}
