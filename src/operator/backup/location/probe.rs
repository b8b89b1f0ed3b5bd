//! Tests the S3 bucket of a `BackupLocation` for the operator: queries the bucket's location and
//! configuration, and writes, lists and deletes a test object.
//!
//! Only endpoints that an administrator has listed in a `Region` resource are contacted. Otherwise
//! any user who can create a `BackupLocation` could make the operator call any address that it can
//! reach (SSRF).

use std::time::Duration;

use domicile_api::backup_location::S3Location;
use domicile_api::conditions::reasons;
use domicile_api::{BackupLocation, Region};
use domicile_backup::bucket::BackupBucket;
use domicile_backup::bucket_location::{self, BucketInspection};
use domicile_backup::mounted_secret::BackupDestination;
use domicile_ledger::workflow_file::ObjectStore;
use domicile_shared::target_error::{FailureReason, TargetError};
use kube::ResourceExt;

use crate::backup::credentials::{self, ResolvedCredentials};
use crate::common::context::Context;
use crate::common::effective_policy::Problem;

/// Timeout for all requests of one probe together.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// Name prefix of the write test object. The location's UID follows it, because several locations
/// may share a bucket.
const TEST_OBJECT_PREFIX: &str = ".domicile-check-";

/// The inputs for probing the bucket of one `BackupLocation`.
pub struct ProbeRequest {
    /// The bucket, and the location's prefix in it.
    folder: BackupDestination,
    /// The UID of the `BackupLocation`, which names the test object.
    uid: String,
    /// `UID/generation` of the `BackupLocation` and of its Region, for `fingerprint`.
    generations: String,
    credentials: Result<ResolvedCredentials, Problem>,
}

/// The result of probing a bucket.
#[derive(Debug)]
pub enum ProbeResult {
    /// A configuration problem prevented the probe.
    Skipped(Problem),
    /// The object store did not respond, or rejected the request.
    Failed(TargetError),
    /// The bucket reported its configuration. Also holds the write test's error, if the test
    /// failed.
    Completed(BucketInspection, Option<TargetError>),
}

impl ProbeRequest {
    /// Returns a string that changes when the location, its Region or its Secrets change. A cached
    /// result is valid only for the same fingerprint.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        let credentials = match &self.credentials {
            Ok(loaded) => loaded.versions.join(" "),
            Err(problem) => problem.message.clone(),
        };
        format!("{} {credentials}", self.generations)
    }
}

/// Returns a directory in the location's bucket. `dir` is relative to the location's prefix and
/// ends with a slash.
#[must_use]
pub fn location_folder(location: &BackupLocation, dir: &str) -> Option<BackupDestination> {
    Some(s3_folder(location.spec.s3.as_ref()?, dir))
}

/// Returns a directory in an S3 bucket. `dir` is relative to `s3.prefix` and ends with a slash.
#[must_use]
pub fn s3_folder(s3: &S3Location, dir: &str) -> BackupDestination {
    let prefix = s3.prefix.as_ref().map(|prefix| format!("{prefix}/"));
    BackupDestination {
        bucket: ObjectStore {
            bucket: s3.bucket.clone(),
            endpoint: s3.endpoint.clone(),
            signing_region: s3.signing_region.clone(),
            prefixes: Vec::new(),
            objects: Vec::new(),
            listed: Vec::new(),
        },
        folder: prefix.unwrap_or_default() + dir,
        store_uid: String::new(),
        tail_seconds: 0,
        gone_after_days: None,
        oldest_day: None,
    }
}

/// Validates the endpoint and reads the credentials. Fails if `spec.s3` is unset or the Kubernetes
/// API fails.
pub async fn prepare_probe(
    ctx: &Context,
    location: &BackupLocation,
    region: Option<&Region>,
) -> anyhow::Result<ProbeRequest> {
    let invalid = || Problem {
        reason: reasons::INVALID,
        message: "spec.s3 is required; set it to the bucket that stores the backups".to_owned(),
    };
    let namespace = location.namespace().unwrap_or_default();
    let credentials = match &location.spec.s3 {
        None => Err(invalid()),
        Some(s3) => match check_endpoint_allowed(location, region) {
            Err(problem) => Err(problem),
            Ok(()) => credentials::read_credentials(&ctx.client, &namespace, s3).await?,
        },
    };
    let folder =
        location_folder(location, "").ok_or_else(|| anyhow::anyhow!("{}", invalid().message))?;
    let uid_and_generation = |meta: &kube::api::ObjectMeta| {
        let uid = meta.uid.clone().unwrap_or_default();
        format!("{uid}/{}", meta.generation.unwrap_or_default())
    };
    let generations = [Some(&location.metadata), region.map(|r| &r.metadata)];
    let generations = generations.into_iter().flatten().map(uid_and_generation);
    Ok(ProbeRequest {
        folder,
        uid: location.uid().unwrap_or_default(),
        generations: generations.collect::<Vec<_>>().join(" "),
        credentials,
    })
}

/// Checks that the location's Region exists and vouches for the endpoint.
fn check_endpoint_allowed(
    location: &BackupLocation,
    region: Option<&Region>,
) -> Result<(), Problem> {
    let name = &location.spec.region;
    let Some(region) = region else {
        return Err(Problem {
            reason: reasons::REGION_NOT_FOUND,
            message: format!("Region {name} does not exist; create it or correct spec.region"),
        });
    };
    let endpoint = location
        .spec
        .s3
        .as_ref()
        .and_then(|s3| s3.endpoint.as_deref());
    bucket_location::check_endpoint_trusted(endpoint, name, region.spec.buckets.as_ref()).map_err(
        |error| Problem {
            reason: reasons::WHEREABOUTS_UNKNOWN,
            message: error.message().to_owned(),
        },
    )
}

/// Probes the bucket. `inputs_changed` is whether the location, its Region or its Secrets changed
/// since the last probe.
///
/// With Object Lock, each write test leaves an object version behind. Such a bucket gets the write
/// test only if `inputs_changed` is set.
pub async fn probe_bucket(request: &ProbeRequest, inputs_changed: bool) -> ProbeResult {
    let credentials = match &request.credentials {
        Ok(credentials) => credentials,
        Err(problem) => return ProbeResult::Skipped(problem.clone()),
    };
    let probe = async {
        let bucket = BackupBucket::open(&request.folder, &credentials.access)?;
        let bucket_info =
            bucket_location::inspect_bucket(bucket.client(), &request.folder.folder).await?;
        // With Object Lock, every write test leaves a version that cannot be deleted.
        let run_write_test = inputs_changed || bucket_info.observed.lock_days.is_none();
        let write_error = match run_write_test {
            true => test_write_access(&bucket, &request.uid).await.err(),
            false => None,
        };
        Ok((bucket_info, write_error))
    };
    match tokio::time::timeout(PROBE_TIMEOUT, probe).await {
        Ok(Ok((bucket_info, write_error))) => ProbeResult::Completed(bucket_info, write_error),
        Ok(Err(failure)) => ProbeResult::Failed(failure),
        Err(_) => {
            let message = format!(
                "timed out after {}s waiting for the object store to respond",
                PROBE_TIMEOUT.as_secs()
            );
            ProbeResult::Failed(TargetError::new(FailureReason::Timeout, message))
        }
    }
}

/// Checks with one cheap list request that the bucket still accepts the access key.
pub async fn accepts_credentials(request: &ProbeRequest) -> bool {
    let Ok(credentials) = &request.credentials else {
        return false;
    };
    let listing = async {
        let bucket = BackupBucket::open(&request.folder, &credentials.access)?;
        let name = format!("{TEST_OBJECT_PREFIX}{}", request.uid);
        bucket.list(&name, "").await
    };
    let response = tokio::time::timeout(PROBE_TIMEOUT, listing).await;
    response.is_ok_and(|response| response.is_ok())
}

/// Writes a test object, checks that it is listed, and deletes it.
async fn test_write_access(bucket: &BackupBucket, uid: &str) -> Result<(), TargetError> {
    let name = format!("{TEST_OBJECT_PREFIX}{uid}");
    let content =
        "Domicile writes this object periodically to check that it can store backups here.\n";
    bucket.put(&name, content).await?;
    let listed = bucket.list(&name, "").await?;
    if listed.iter().all(|object| object.name != name) {
        let message = "the operator wrote a test object, but the next listing of the bucket did not include it; backups require an \
            object store with consistent listings";
        return Err(TargetError::new(FailureReason::Protocol, message));
    }
    // Object Lock may delay the deletion. The location's status reports the lock.
    bucket.delete(&[name]).await?;
    Ok(())
}
