//! Reads the S3 Object Lock status of object versions. The connector never bypasses a lock.

use futures::future::join_all;
use jiff::Timestamp;

use super::listing::MAX_CONCURRENT_REQUESTS;
use domicile_buckets::{Method, ObjectStoreClient, ObjectVersion, S3Error, S3Request, XmlElement};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The Object Lock status of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockStatus {
    Unlocked,
    /// A retention period that ends at this time.
    RetainedUntil(Timestamp),
    /// A legal hold, which must be removed explicitly.
    LegalHold,
}

/// Returns the failure for a data subject with a version under legal hold.
pub fn legal_hold_failure() -> TargetError {
    let message = "the data subject's objects are under an Object Lock legal hold and cannot be erased until the hold is removed";
    TargetError::new(FailureReason::Refused, message)
}

/// Returns the lock status of each version, in order.
pub async fn read_locks(
    store: &ObjectStoreClient,
    versions: &[&ObjectVersion],
) -> Result<Vec<LockStatus>, TargetError> {
    let mut locks = Vec::with_capacity(versions.len());
    for chunk in versions.chunks(MAX_CONCURRENT_REQUESTS) {
        for result in join_all(chunk.iter().map(|version| read_lock(store, version))).await {
            locks.push(result?);
        }
    }
    Ok(locks)
}

async fn read_lock(
    store: &ObjectStoreClient,
    version: &ObjectVersion,
) -> Result<LockStatus, S3Error> {
    let operation = "read the legal hold status of objects (s3:GetObjectLegalHold)";
    let hold = read_subresource(store, version, "legal-hold", operation);
    if hold.await?.child_text("Status") == "ON" {
        return Ok(LockStatus::LegalHold);
    }
    let operation = "read the retention settings of objects (s3:GetObjectRetention)";
    let retention = read_subresource(store, version, "retention", operation).await?;
    let until = retention.child_text("RetainUntilDate").parse::<Timestamp>();
    let until = until.ok().filter(|until| *until > Timestamp::now());
    Ok(until.map_or(LockStatus::Unlocked, LockStatus::RetainedUntil))
}

async fn read_subresource(
    store: &ObjectStoreClient,
    version: &ObjectVersion,
    subresource: &str,
    operation: &str,
) -> Result<XmlElement, S3Error> {
    let id = version.id.as_deref().unwrap_or("null");
    let request = S3Request {
        method: Method::Get,
        object: Some(&version.object),
        query: &[(subresource, ""), ("versionId", id)],
        body: None,
        operation,
    };
    match store.send(request).await {
        // The version has no such setting. The error code for this differs between object stores.
        Err(error)
            if error.failure.reason == FailureReason::Refused && error.code != "AccessDenied" =>
        {
            Ok(XmlElement::default())
        }
        result => result,
    }
}
