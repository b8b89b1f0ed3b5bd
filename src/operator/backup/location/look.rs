//! Probes a bucket: queries its location and configuration, and tests that it is writable.
//!
//! Only endpoints that an administrator has listed in a Region are contacted. Otherwise any user
//! who can create a `BackupLocation` could make the operator call any address that it can reach
//! (SSRF).

use std::time::Duration;

use domicile_api::backup_location::S3Location;
use domicile_api::conditions::reasons;
use domicile_api::{BackupLocation, Region};
use domicile_backup::bucket::Bucket;
use domicile_backup::place::BackupFolder;
use domicile_backup::whereabouts::{self, Told};
use domicile_ledger::failure::{Failure, Reason};
use domicile_ledger::workflow_file::ObjectStore;
use kube::ResourceExt;

use crate::backup::credentials::{self, Credentials};
use crate::common::context::Context;
use crate::common::policy_use::Problem;

/// Timeout for all requests of one probe together.
const PATIENCE: Duration = Duration::from_secs(60);
/// Name prefix of the write test object. The location's UID follows it, because several locations
/// may share a bucket.
const CHECK: &str = ".domicile-check-";

/// The inputs for probing the bucket of one `BackupLocation`.
pub struct Question {
    place: BackupFolder,
    uid: String,
    generations: String,
    credentials: Result<Credentials, Problem>,
}

/// The result of probing a bucket.
#[derive(Debug)]
pub enum BucketLook {
    /// A configuration problem prevented the probe.
    NotAsked(Problem),
    /// The object store did not respond, or rejected the request.
    Failed(Failure),
    /// The bucket reported its configuration. Also holds the write test's error, if the test
    /// failed.
    Answered(Told, Option<Failure>),
}

impl Question {
    /// Returns a string that changes when the location, its Region or its Secrets change. A cached
    /// result is valid only for the same fingerprint.
    #[must_use]
    pub fn basis(&self) -> String {
        let credentials = match &self.credentials {
            Ok(found) => found.versions.join(" "),
            Err(problem) => problem.message.clone(),
        };
        format!("{} {credentials}", self.generations)
    }
}

/// Returns a directory in the location's bucket. `dir` is relative to the location's prefix and
/// ends with a slash.
#[must_use]
pub fn place(location: &BackupLocation, folder: &str) -> Option<BackupFolder> {
    Some(place_in(location.spec.s3.as_ref()?, folder))
}

/// Returns a directory in an S3 bucket. `dir` is relative to `s3.prefix` and ends with a slash.
#[must_use]
pub fn place_in(s3: &S3Location, folder: &str) -> BackupFolder {
    let prefix = s3.prefix.as_ref().map(|prefix| format!("{prefix}/"));
    BackupFolder {
        bucket: ObjectStore {
            bucket: s3.bucket.clone(),
            endpoint: s3.endpoint.clone(),
            signing_region: s3.signing_region.clone(),
            prefixes: Vec::new(),
            objects: Vec::new(),
            listed: Vec::new(),
        },
        folder: prefix.unwrap_or_default() + folder,
        store_uid: String::new(),
        tail_seconds: 0,
        gone_after_days: None,
        oldest_day: None,
    }
}

/// Validates the endpoint and reads the credentials. Fails if `spec.s3` is unset or the Kubernetes
/// API fails.
pub async fn question(
    ctx: &Context,
    location: &BackupLocation,
    region: Option<&Region>,
) -> anyhow::Result<Question> {
    let invalid = || Problem {
        reason: reasons::INVALID,
        message: "spec.s3 is required; set it to the bucket that stores the backups".to_owned(),
    };
    let namespace = location.namespace().unwrap_or_default();
    let credentials = match &location.spec.s3 {
        None => Err(invalid()),
        Some(s3) => match may_ask(location, region) {
            Err(problem) => Err(problem),
            Ok(()) => credentials::read(&ctx.client, &namespace, s3).await?,
        },
    };
    let place = place(location, "").ok_or_else(|| anyhow::anyhow!("{}", invalid().message))?;
    let of = |meta: &kube::api::ObjectMeta| {
        let uid = meta.uid.clone().unwrap_or_default();
        format!("{uid}/{}", meta.generation.unwrap_or_default())
    };
    let generations = [Some(&location.metadata), region.map(|r| &r.metadata)];
    let generations = generations.into_iter().flatten().map(of);
    Ok(Question {
        place,
        uid: location.uid().unwrap_or_default(),
        generations: generations.collect::<Vec<_>>().join(" "),
        credentials,
    })
}

/// Checks that the location's Region exists and vouches for the endpoint.
fn may_ask(location: &BackupLocation, region: Option<&Region>) -> Result<(), Problem> {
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
    whereabouts::vouched(endpoint, name, region.spec.buckets.as_ref()).map_err(|doubt| Problem {
        reason: reasons::WHEREABOUTS_UNKNOWN,
        message: doubt.words().to_owned(),
    })
}

/// Probes the bucket. A bucket with Object Lock gets the write test only if `changed` is set,
/// because the test leaves an object version behind.
pub async fn look(question: &Question, changed: bool) -> BucketLook {
    let credentials = match &question.credentials {
        Ok(credentials) => credentials,
        Err(problem) => return BucketLook::NotAsked(problem.clone()),
    };
    let asked = async {
        let bucket = Bucket::open(&question.place, &credentials.access)?;
        let told = whereabouts::ask(bucket.store(), &question.place.folder).await?;
        // With Object Lock, every write test leaves a version that cannot be deleted.
        let tried = changed || told.seen.lock_days.is_none();
        let trouble = match tried {
            true => try_out(&bucket, &question.uid).await.err(),
            false => None,
        };
        Ok((told, trouble))
    };
    match tokio::time::timeout(PATIENCE, asked).await {
        Ok(Ok((told, trouble))) => BucketLook::Answered(told, trouble),
        Ok(Err(failure)) => BucketLook::Failed(failure),
        Err(_) => {
            let words = format!(
                "timed out after {}s waiting for the object store to respond",
                PATIENCE.as_secs()
            );
            BucketLook::Failed(Failure::new(Reason::Timeout, words))
        }
    }
}

/// Checks with one cheap list request that the bucket still accepts the access key.
pub async fn lets_in(question: &Question) -> bool {
    let Ok(credentials) = &question.credentials else {
        return false;
    };
    let asked = async {
        let bucket = Bucket::open(&question.place, &credentials.access)?;
        let name = format!("{CHECK}{}", question.uid);
        bucket.list(&name, "").await
    };
    let answer = tokio::time::timeout(PATIENCE, asked).await;
    answer.is_ok_and(|answer| answer.is_ok())
}

/// Writes a test object, checks that it is listed, and deletes it.
async fn try_out(bucket: &Bucket, uid: &str) -> Result<(), Failure> {
    let name = format!("{CHECK}{uid}");
    let content =
        "Domicile writes this object periodically to check that it can store backups here.\n";
    bucket.put(&name, content).await?;
    let listed = bucket.list(&name, "").await?;
    if listed.iter().all(|object| object.name != name) {
        let words = "the operator wrote a test object, but the next listing of the bucket did not include it; backups require an \
            object store with consistent listings";
        return Err(Failure::new(Reason::Protocol, words));
    }
    // Object Lock may delay the deletion. The location's status reports the lock.
    bucket.delete(&[name]).await?;
    Ok(())
}
