//! Tests the bucket of a `BackupLocation` for the operator: queries the bucket's location and
//! configuration, and writes, lists and deletes a test object.

use std::time::Duration;

use domicile_api::{BackupLocation, Region};
use domicile_backup::bucket::BackupBucket;
use domicile_backup::bucket_location::{self, BucketInspection};
use domicile_backup::mounted_secret::BackupDestination;
use domicile_shared::target_error::{FailureReason, TargetError};
use kube::ResourceExt;

use crate::backup::access;
use crate::common::bucket_credentials::{ResolvedCredentials, bucket_folder};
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
    Some(bucket_folder(&location.spec.bucket()?, dir))
}

/// Authorizes the probe and reads the credentials. Fails if the spec has no bucket or the
/// Kubernetes API fails.
pub async fn prepare_probe(
    ctx: &Context,
    location: &BackupLocation,
    region: Option<&Region>,
) -> anyhow::Result<ProbeRequest> {
    let credentials = access::authorize(ctx, location).await?;
    let folder = location_folder(location, "")
        .ok_or_else(|| anyhow::anyhow!(access::missing_bucket(location).message))?;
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

/// Probes the bucket. `was_writable` is whether it has passed the write test with the same inputs.
/// A bucket that locks objects is then not tested again.
pub async fn probe_bucket(request: &ProbeRequest, was_writable: bool) -> ProbeResult {
    let credentials = match &request.credentials {
        Ok(credentials) => credentials,
        Err(problem) => return ProbeResult::Skipped(problem.clone()),
    };
    let probe = async {
        let bucket = BackupBucket::open(&request.folder, &credentials.access)?;
        let bucket_info =
            bucket_location::inspect_bucket(bucket.client(), &request.folder.folder).await?;
        // With Object Lock, every write test leaves a version that cannot be deleted.
        let is_locked = bucket_info.observed.lock_days.is_some();
        let run_write_test = bucket_info.unsupported.is_none() && !(was_writable && is_locked);
        // On S3, a lock implies versioning, so it never prevents an overwrite.
        let test_overwrite = is_locked && !request.folder.bucket.provider.is_s3();
        let write_error = match run_write_test {
            true => test_write_access(&bucket, &request.uid, test_overwrite)
                .await
                .and_then(|remaining| check_deleted(&remaining, &bucket_info))
                .err(),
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

/// Checks with one cheap list request that the bucket still accepts the credentials.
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

/// Writes a test object, checks that it is listed, and deletes it. Returns the names that remain.
async fn test_write_access(
    bucket: &BackupBucket,
    uid: &str,
    test_overwrite: bool,
) -> Result<Vec<String>, TargetError> {
    let name = format!("{TEST_OBJECT_PREFIX}{uid}");
    let content =
        "Domicile writes this object periodically to check that it can store backups here.\n";
    let mut written = bucket.put(&name, content).await;
    if test_overwrite && written.is_ok() {
        written = bucket.put(&name, content).await;
    }
    written.map_err(|error| {
        if !test_overwrite || error.reason != FailureReason::Refused {
            return error;
        }
        let message = format!(
            "{}; backups overwrite their metadata objects, so a retention or immutability policy must apply to object versions",
            error.detail
        );
        TargetError::new(error.reason, message)
    })?;
    let listed = bucket.list(&name, "").await?;
    if listed.iter().all(|object| object.name != name) {
        let message = "the operator wrote a test object, but the next listing of the bucket did not include it; backups require an \
            object store with consistent listings";
        return Err(TargetError::new(FailureReason::Protocol, message));
    }
    bucket.delete(&[name]).await
}

/// Fails if the test object remains although the bucket is known to have no lock.
fn check_deleted(remaining: &[String], bucket: &BucketInspection) -> Result<(), TargetError> {
    if remaining.is_empty() || bucket.observed.lock_days.is_some() || !bucket.denied.is_empty() {
        return Ok(());
    }
    let message = format!(
        "failed to delete the test object; allow {} to delete objects and their versions",
        bucket.identity
    );
    Err(TargetError::new(FailureReason::Refused, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undeleted_test_object_is_an_error_without_a_lock() {
        let (remaining, mut bucket) = (["test".to_owned()], BucketInspection::default());
        assert!(check_deleted(&[], &bucket).is_ok());
        assert!(check_deleted(&remaining, &bucket).is_err());
        bucket.observed.lock_days = Some(1);
        assert!(check_deleted(&remaining, &bucket).is_ok());
    }
}
