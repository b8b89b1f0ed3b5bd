//! Reads the S3 Object Lock status of object versions. The connector never bypasses a lock.

use futures::future::join_all;
use jiff::Timestamp;

use super::walking::AT_ONCE;
use domicile_buckets::{XmlElement, S3Error, Method, S3Request, ObjectStoreClient, ObjectVersion};
use domicile_ledger::failure::{TargetError, FailureReason};

/// The Object Lock status of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lock {
    Free,
    /// A retention period that ends at this time.
    Until(Timestamp),
    /// A legal hold, which must be removed explicitly.
    Held,
}

/// Returns the failure for a data subject with a version under legal hold.
pub fn held() -> TargetError {
    let words = "the data subject's objects are under an Object Lock legal hold and cannot be erased until the hold is removed";
    TargetError::new(FailureReason::Refused, words)
}

/// Returns the lock status of each version, in order.
pub async fn locks(store: &ObjectStoreClient, versions: &[&ObjectVersion]) -> Result<Vec<Lock>, TargetError> {
    let mut locks = Vec::with_capacity(versions.len());
    for some in versions.chunks(AT_ONCE) {
        for found in join_all(some.iter().map(|version| lock(store, version))).await {
            locks.push(found?);
        }
    }
    Ok(locks)
}

async fn lock(store: &ObjectStoreClient, version: &ObjectVersion) -> Result<Lock, S3Error> {
    let doing = "read the legal hold status of objects (s3:GetObjectLegalHold)";
    let hold = setting(store, version, "legal-hold", doing);
    if hold.await?.child_text("Status") == "ON" {
        return Ok(Lock::Held);
    }
    let doing = "read the retention settings of objects (s3:GetObjectRetention)";
    let retention = setting(store, version, "retention", doing).await?;
    let until = retention.child_text("RetainUntilDate").parse::<Timestamp>();
    let until = until.ok().filter(|until| *until > Timestamp::now());
    Ok(until.map_or(Lock::Free, Lock::Until))
}

async fn setting(
    store: &ObjectStoreClient,
    version: &ObjectVersion,
    what: &str,
    doing: &str,
) -> Result<XmlElement, S3Error> {
    let id = version.id.as_deref().unwrap_or("null");
    let question = S3Request {
        method: Method::Get,
        object: Some(&version.object),
        query: &[(what, ""), ("versionId", id)],
        body: None,
        operation: doing,
    };
    match store.send(question).await {
        // The version has no such setting. The error code for this differs between object stores.
        Err(fault) if fault.failure.reason == FailureReason::Refused && fault.code != "AccessDenied" => {
            Ok(XmlElement::default())
        }
        answer => answer,
    }
}
