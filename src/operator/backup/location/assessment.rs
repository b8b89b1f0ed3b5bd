//! Derives the conditions of a `BackupLocation` (a bucket for backups) from the result of the
//! operator's test of the bucket. The bucket is *resident* if it is verified to be in the Region
//! that the spec declares, and is not replicated.
//!
//! Google Cloud Storage does not report replication. Unless the spec declares that there is none,
//! `Resident` is unknown for such a bucket, but the bucket is still used: stopping backups would
//! risk data for the sake of a transfer job that may not exist.
//!
//! While a bucket is unreachable, its last observed Region still counts. Otherwise an outage would
//! make every PostgreSQL instance give up its position in the WAL archive. Performs no I/O.

use domicile_api::backup_location::{BackupLocationSpec, BucketSeen};
use domicile_api::conditions::{self, ConditionDraft, reasons};
use domicile_api::secrets::files;
use domicile_api::{BackupLocation, Region};
use domicile_backup::bucket_location::{BucketInspection, BucketLocationError, check_location};
use domicile_shared::target_error::FailureReason;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::probe::ProbeResult;
use crate::common::progress::Progress;

/// A location's status without transition times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocationStatusDraft {
    /// The conditions, in the order in which they appear in the status.
    pub conditions: Vec<ConditionDraft>,
    /// The observed bucket configuration.
    pub observed: Option<BucketSeen>,
}

impl LocationStatusDraft {
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let ready = |v: &ConditionDraft| v.kind == conditions::READY && v.status == Some(true);
        self.conditions.iter().any(ready)
    }
}

/// Computes the location's status. The location is ready only if its bucket is usable and in the
/// declared Region.
#[must_use]
pub fn assess_location(
    location: &BackupLocation,
    region: Option<&Region>,
    result: ProbeResult,
) -> LocationStatusDraft {
    let (bucket_info, not_ready) = match result {
        ProbeResult::Completed(bucket_info, None) => (Some(bucket_info), None),
        ProbeResult::Completed(bucket_info, Some(failure)) => (
            Some(bucket_info),
            Some(classify_bucket_failure(location, &failure)),
        ),
        ProbeResult::Failed(failure) => (
            last_known_config(location),
            Some(classify_bucket_failure(location, &failure)),
        ),
        ProbeResult::Skipped(problem) => {
            let progress = Progress::Stalled;
            let no_access = [
                reasons::CREDENTIALS_MISSING,
                reasons::NAMESPACE_NOT_PERMITTED,
            ];
            let last_known = no_access
                .contains(&problem.reason)
                .then(|| last_known_config(location));
            (
                last_known.flatten(),
                Some((progress, problem.reason, problem.message)),
            )
        }
    };
    let resident = resident_condition(location, region, bucket_info.as_ref(), not_ready.as_ref());
    let not_ready = match (&resident.status, not_ready) {
        (Some(true), not_ready) => not_ready,
        (None, not_ready) if resident.reason == reasons::REPLICATION_UNKNOWN => not_ready,
        (None, Some(not_ready)) if bucket_info.is_none() => Some(not_ready),
        _ => Some((Progress::Stalled, resident.reason, resident.message.clone())),
    };
    let (progress, reason, message) = not_ready.unwrap_or_else(|| {
        let ready_message =
            "the bucket is usable for backups: writing, listing and deleting objects succeeded"
                .to_owned();
        (Progress::Ready, reasons::AS_SPECIFIED, ready_message)
    });
    let mut drafts = progress.conditions(reason, &message).to_vec();
    drafts.push(resident);
    LocationStatusDraft {
        conditions: drafts,
        observed: bucket_info.map(|bucket_info| bucket_info.observed),
    }
}

/// The progress, reason and message of a location that is not ready.
type NotReady = (Progress, &'static str, String);

fn classify_bucket_failure(
    location: &BackupLocation,
    failure: &domicile_shared::target_error::TargetError,
) -> NotReady {
    let is_transient = matches!(
        failure.reason,
        FailureReason::Unreachable | FailureReason::Timeout
    );
    let progress = if is_transient {
        Progress::Reconciling
    } else {
        Progress::Stalled
    };
    let message = format!(
        "{}{}",
        failure.detail,
        config_hint(location, failure.reason)
    );
    (progress, reasons::BUCKET_FAILS, message)
}

/// Returns a message suffix that points to the setting most likely to have caused the failure.
fn config_hint(location: &BackupLocation, reason: FailureReason) -> String {
    let Some(bucket) = location.spec.bucket() else {
        return String::new();
    };
    match reason {
        FailureReason::Credentials => {
            let Some(source) = bucket.credentials.iter().find(|c| c.file != files::CA) else {
                return " (the operator checks the bucket with its own workload identity)"
                    .to_owned();
            };
            format!(
                " (the credentials are read from Secret {})",
                source.key.name
            )
        }
        FailureReason::Unreachable | FailureReason::Timeout => match &bucket.config.endpoint {
            Some(endpoint) => format!(" (spec.{}.endpoint is {endpoint})", bucket.field),
            None => String::new(),
        },
        _ => String::new(),
    }
}

/// Returns whether a location's `Resident` condition permits writing backups to its bucket.
#[must_use]
pub fn permits_backups(resident: &Condition) -> bool {
    resident.status == "True" || resident.reason == reasons::REPLICATION_UNKNOWN
}

/// Returns the last observed bucket configuration, if the bucket was in its Region then and the spec
/// has not changed since.
fn last_known_config(location: &BackupLocation) -> Option<BucketInspection> {
    let status = location.status.as_ref()?;
    let spec_unchanged = status.observed_generation == location.metadata.generation;
    let was_in_region = status
        .conditions
        .iter()
        .any(|c| c.type_ == conditions::RESIDENT && permits_backups(c));
    let observed = status
        .seen
        .clone()
        .filter(|_| spec_unchanged && was_in_region)?;
    Some(BucketInspection {
        observed,
        reports_true_region: !location.spec.bucket()?.config.provider.is_s3(),
        ..BucketInspection::default()
    })
}

/// Returns the `Resident` condition: whether the bucket is in the declared Region.
fn resident_condition(
    location: &BackupLocation,
    region: Option<&Region>,
    bucket_info: Option<&BucketInspection>,
    not_ready: Option<&NotReady>,
) -> ConditionDraft {
    let kind = conditions::RESIDENT;
    let Some(bucket_info) = bucket_info else {
        let cause = not_ready.map_or("the object store was not queried", |(_, _, message)| {
            message
        });
        let message = format!("the bucket's location is unknown: {cause}");
        return ConditionDraft::unknown(kind, reasons::WHEREABOUTS_UNKNOWN, message);
    };
    let name = &location.spec.region;
    let endpoint = location.spec.bucket().and_then(|b| b.config.endpoint);
    match check_location(
        bucket_info,
        endpoint.as_deref(),
        name,
        region.and_then(|r| r.spec.buckets.as_ref()),
    ) {
        Ok(()) => in_region_condition(&location.spec, &bucket_info.observed),
        Err(BucketLocationError::Outside(message)) => {
            ConditionDraft::new(kind, false, reasons::OUTSIDE, message)
        }
        Err(BucketLocationError::Unknown(message)) => {
            ConditionDraft::unknown(kind, reasons::WHEREABOUTS_UNKNOWN, message)
        }
    }
}

/// Returns the `Resident` condition of a bucket that is in its Region and reports no replication to
/// another bucket.
fn in_region_condition(spec: &BackupLocationSpec, observed: &BucketSeen) -> ConditionDraft {
    let (kind, name) = (conditions::RESIDENT, &spec.region);
    let s3_endpoint = spec.s3.as_ref().and_then(|s3| s3.endpoint.as_deref());
    let is_gcs = spec.gcs.is_some()
        || s3_endpoint.is_some_and(|url| url.to_ascii_lowercase().contains(".googleapis.com"));
    let placement = match &observed.replica_regions[..] {
        [] => format!("the bucket is in Region {name}"),
        replicas => format!(
            "the bucket and its replicas in {} are in Region {name}",
            replicas.join(", ")
        ),
    };
    let message = match spec.declared_replication {
        None if is_gcs => {
            let message = format!(
                "{placement}, but Google Cloud Storage does not report replication to other buckets; backups continue. Check that no \
                 Storage Transfer Service job copies the bucket, then set spec.declaredReplication to None"
            );
            return ConditionDraft::unknown(kind, reasons::REPLICATION_UNKNOWN, message);
        }
        Some(_) if is_gcs => format!(
            "{placement}, and spec.declaredReplication declares that nothing copies the bucket"
        ),
        _ if observed.replica_regions.is_empty() => {
            format!("{placement} and reports no replication")
        }
        _ => placement,
    };
    ConditionDraft::new(kind, true, reasons::AS_SPECIFIED, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::effective_policy::Problem;
    use domicile_api::backup_location::{BackupLocationStatus, DeclaredReplication};
    use domicile_shared::target_error::TargetError;
    use serde_json::json;

    fn location() -> BackupLocation {
        let key = json!({ "secretKeyRef": { "name": "s3", "key": "k" } });
        let location = json!({
            "apiVersion": "domicile.dev/v1alpha1", "kind": "BackupLocation", "metadata": { "name": "west", "generation": 1 },
            "spec": { "region": "us-west", "type": "S3", "s3": { "bucket": "records", "accessKeyIdFrom": key, "secretAccessKeyFrom": key } },
        });
        serde_json::from_value(location).unwrap()
    }

    fn region() -> Region {
        let spec =
            json!({ "nodes": { "labels": { "a": "b" } }, "buckets": { "regions": ["us-west-2"] } });
        Region::new("us-west", serde_json::from_value(spec).unwrap())
    }

    fn bucket_in(region: &str) -> BucketInspection {
        BucketInspection {
            observed: BucketSeen {
                region: Some(region.into()),
                ..BucketSeen::default()
            },
            ..BucketInspection::default()
        }
    }

    /// Formats the status and reason of the Ready and Resident conditions.
    fn summarize(location: &BackupLocation, result: ProbeResult) -> String {
        let draft = assess_location(location, Some(&region()), result);
        let condition = |kind| draft.conditions.iter().find(|v| v.kind == kind).unwrap();
        let format_condition = |v: &ConditionDraft| {
            let status = v.status.map_or("Unknown".to_owned(), |s| s.to_string());
            format!("{status} {}", v.reason)
        };
        format!(
            "{}, {}",
            format_condition(condition(conditions::READY)),
            format_condition(condition(conditions::RESIDENT))
        )
    }

    #[test]
    fn failure_message_points_to_relevant_setting() {
        let mut with_endpoint = location();
        with_endpoint.spec.s3.as_mut().unwrap().endpoint = Some("https://o.example".into());
        for (reason, expected) in [
            (FailureReason::Credentials, "Secret s3"),
            (FailureReason::Unreachable, "https://o.example"),
        ] {
            let draft = assess_location(
                &with_endpoint,
                None,
                ProbeResult::Failed(TargetError::new(reason, "why")),
            );
            let ready = draft
                .conditions
                .iter()
                .find(|v| v.kind == conditions::READY);
            let message = &ready.unwrap().message;
            assert!(
                message.contains("why") && message.contains(expected),
                "{message}"
            );
        }
    }

    #[test]
    fn ready_requires_usable_bucket_in_declared_region() {
        let unprobed = location();
        let unreachable =
            || ProbeResult::Failed(TargetError::new(FailureReason::Unreachable, "away"));
        let skipped = |reason| {
            ProbeResult::Skipped(Problem {
                reason,
                message: "m".into(),
            })
        };
        let denied = TargetError::new(FailureReason::Refused, "no");
        for (result, expected) in [
            (
                ProbeResult::Completed(bucket_in("us-west-2"), None),
                "true AsSpecified, true AsSpecified",
            ),
            (
                ProbeResult::Completed(bucket_in("us-west-2"), Some(denied)),
                "false BucketFails, true AsSpecified",
            ),
            (
                ProbeResult::Completed(bucket_in("eu-central-1"), None),
                "false Outside, false Outside",
            ),
            (
                unreachable(),
                "false BucketFails, Unknown WhereaboutsUnknown",
            ),
            (
                skipped(reasons::REGION_NOT_FOUND),
                "false RegionNotFound, Unknown WhereaboutsUnknown",
            ),
        ] {
            assert_eq!(summarize(&unprobed, result), expected);
        }
        let mut probed = location();
        let draft = assess_location(
            &probed,
            Some(&region()),
            ProbeResult::Completed(bucket_in("us-west-2"), None),
        );
        probed.status = Some(BackupLocationStatus {
            conditions: conditions::merge(
                &[],
                &draft.conditions,
                Some(1),
                jiff::Timestamp::UNIX_EPOCH,
            ),
            observed_generation: Some(1),
            seen: draft.observed,
        });
        // The bucket stays resident during an outage or a key rotation.
        assert_eq!(
            summarize(&probed, unreachable()),
            "false BucketFails, true AsSpecified"
        );
        let no_credentials = skipped(reasons::CREDENTIALS_MISSING);
        assert_eq!(
            summarize(&probed, no_credentials),
            "false CredentialsMissing, true AsSpecified"
        );
        // A changed spec may name a different bucket, whose location is unknown.
        probed.metadata.generation = Some(2);
        assert_eq!(
            summarize(&probed, unreachable()),
            "false BucketFails, Unknown WhereaboutsUnknown"
        );
    }

    #[test]
    fn resident_message_names_replica_regions() {
        let (mut region, mut bucket) = (region(), bucket_in("us-west-2"));
        region
            .spec
            .buckets
            .as_mut()
            .unwrap()
            .regions
            .push("us-west-1".into());
        bucket.observed.replica_regions.push("us-west-1".into());
        let resident = resident_condition(&location(), Some(&region), Some(&bucket), None);
        assert_eq!(
            resident.message,
            "the bucket and its replicas in us-west-1 are in Region us-west"
        );
    }

    #[test]
    fn gcs_bucket_is_usable_but_resident_only_with_a_declaration() {
        let spec = json!({ "region": "us-west", "type": "GCS", "gcs": { "bucket": "b" } });
        let mut gcs = BackupLocation::new("west", serde_json::from_value(spec).unwrap());
        let probed = |region| ProbeResult::Completed(bucket_in(region), None);
        assert_eq!(
            summarize(&gcs, probed("us-west-2")),
            "true AsSpecified, Unknown ReplicationUnknown"
        );
        let draft = assess_location(&gcs, Some(&region()), probed("us-west-2"));
        let now = jiff::Timestamp::UNIX_EPOCH;
        gcs.status = Some(BackupLocationStatus {
            conditions: conditions::merge(&[], &draft.conditions, None, now),
            observed_generation: None,
            seen: draft.observed,
        });
        let outage = ProbeResult::Failed(TargetError::new(FailureReason::Unreachable, "away"));
        assert_eq!(
            summarize(&gcs, outage),
            "false BucketFails, Unknown ReplicationUnknown"
        );
        gcs.spec.declared_replication = Some(DeclaredReplication::None);
        assert_eq!(
            summarize(&gcs, probed("us-west-2")),
            "true AsSpecified, true AsSpecified"
        );
        assert_eq!(
            summarize(&gcs, probed("eu-central-1")),
            "false Outside, false Outside"
        );
    }

    #[test]
    fn gcs_bucket_behind_the_s3_api_also_needs_a_declaration() {
        let mut spec = location().spec;
        spec.s3.as_mut().unwrap().endpoint = Some("https://storage.googleapis.com".into());
        let resident = in_region_condition(&spec, &BucketSeen::default());
        assert_eq!(resident.reason, reasons::REPLICATION_UNKNOWN);
    }

    #[test]
    fn declaration_does_not_override_reported_replication() {
        let (mut declared, mut bucket) = (location(), bucket_in("us-west-2"));
        declared.spec.declared_replication = Some(DeclaredReplication::None);
        bucket.observed.replicated_to.push("copy".into());
        assert_eq!(
            summarize(&declared, ProbeResult::Completed(bucket, None)),
            "false Outside, false Outside"
        );
    }

    /// These conditions suspend backups, so that evidence promises no date.
    #[test]
    fn unsupported_bucket_is_not_resident() {
        let held = BucketInspection {
            unsupported: Some("held"),
            ..bucket_in("us-west-2")
        };
        assert_eq!(
            summarize(&location(), ProbeResult::Completed(held, None)),
            "false WhereaboutsUnknown, Unknown WhereaboutsUnknown"
        );
    }
}
