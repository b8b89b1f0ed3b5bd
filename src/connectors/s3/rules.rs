//! Checks an S3 target's configuration: the access key's permissions and the bucket's settings.
//!
//! The checks never touch an existing object.

use futures::future::join_all;

use super::S3;
use super::ending::PATIENCE_DAYS;
use super::names::Name;
use super::settings::{Replicas, removes_old, replicas};
use crate::legacy_text;
use domicile_buckets::{XmlElement, S3Error, ObjectPath, S3Request, ObjectStoreClient, ObjectVersion, parse_bucket_location};
use domicile_erasure::connector::DEFAULT_RESIDUE_DAYS;
use domicile_ledger::failure::{TargetError, FailureReason};
use domicile_ledger::model::{Finding, Severity};

/// The lifecycle rule that findings recommend for deleting noncurrent versions.
const RULE: &str =
    "a lifecycle rule with NoncurrentVersionExpiration and ExpiredObjectDeleteMarker";

impl S3 {
    /// Checks the permissions and, if they are sufficient, the bucket's settings.
    pub(super) async fn look_at_rules(&self) -> Result<Vec<Finding>, TargetError> {
        let store = self.store(&self.prober).await?;
        let mut findings = self.look_at_rights(&store).await?;
        if findings.is_empty() {
            findings.extend(self.look_at_settings(&store).await?);
        }
        Ok(findings)
    }

    /// Tries each required operation on keys with a random identifier.
    async fn look_at_rights(&self, store: &ObjectStoreClient) -> Result<Vec<Finding>, TargetError> {
        let nobody = rand::random::<u128>().to_string();
        let mut findings = Vec::new();
        for name in &self.names {
            let at = ObjectPath {
                path: name.example(&nobody),
                is_prefix: name.below,
            };
            note(&mut findings, store.list_versions(&at, None).await)?;
            let version = ObjectVersion {
                object: at.path,
                id: Some("null".into()),
            };
            let kept = note(&mut findings, store.delete_versions(&[&version]).await)?;
            if kept.is_some_and(|kept| kept.values().any(|code| code == "AccessDenied")) {
                let words = format!(
                    "the access key is not permitted to delete objects that match {}; grant it s3:DeleteObject and \
                     s3:DeleteObjectVersion on bucket {}",
                    name.text,
                    store.bucket_name()
                );
                findings.push(Finding::new(Severity::Blocking, words));
            }
        }
        note(&mut findings, store.list_uploads(None).await)?;
        findings.sort();
        findings.dedup();
        Ok(findings)
    }

    async fn look_at_settings(&self, store: &ObjectStoreClient) -> Result<Vec<Finding>, TargetError> {
        let asked = ["location", "versioning", "object-lock"];
        let answers = asked.map(|what| async move {
            let answer = store
                .send(S3Request::get(
                    &[(what, "")],
                    "read the bucket configuration",
                ))
                .await;
            // Treat a setting that is missing or may not be read as unset.
            match answer {
                Err(fault) if fault.failure.reason == FailureReason::Refused => Ok(XmlElement::default()),
                answer => answer,
            }
        });
        let answers: Result<Vec<XmlElement>, S3Error> = join_all(answers).await.into_iter().collect();
        let answers = answers?;
        let [place, versioning, lock] = answers.as_slice() else {
            return Ok(Vec::new());
        };
        let along = self.names.iter().filter_map(Name::takes_along);
        let along = along.map(|words| Finding::new(Severity::Advice, words));
        let mut findings: Vec<Finding> = along.collect();
        if let Some(there) = parse_bucket_location(place)
            && there != store.region()
        {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "bucket {} is in region {there}, but signingRegion is {}. Correct signingRegion, and check that the target's \
                     `region` field names the Region in which the bucket is located",
                    store.bucket_name(),
                    store.region()
                ),
            ));
        }
        if versioning.child_text("MfaDelete") == "Enabled" {
            let words = "the bucket has MFA delete enabled, so Domicile cannot delete object versions; disable MFA delete";
            findings.push(Finding::new(Severity::Blocking, words));
        }
        if lock.child_text("ObjectLockEnabled") == "Enabled"
            && removes_old(store, &self.names).await?.is_none()
        {
            findings.push(locks(lock));
        }
        match replicas(store, &self.names).await? {
            Replicas::In(mut buckets) => {
                buckets.retain(|bucket| !self.place.listed.contains(bucket));
                findings.extend(buckets.iter().map(String::as_str).map(replicated_bucket));
            }
            Replicas::Untold => findings.push(Finding::new(
                Severity::Advice,
                "cannot check whether the bucket is replicated, because the access key is not permitted to read its replication \
                 configuration; grant it s3:GetReplicationConfiguration",
            )),
            Replicas::Nowhere => {}
        }
        if !store.is_aws && self.residue.is_none() {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "the object store does not report how long deleted objects remain on its disks and in snapshots. Set residueDays to \
                     that number of days. Without residueDays, Domicile assumes {DEFAULT_RESIDUE_DAYS} days"
                ),
            ));
        }
        Ok(findings)
    }
}

/// Reports a replication destination that is not a target.
fn replicated_bucket(bucket: &str) -> Finding {
    let message = format!(
        "the bucket has an active or disabled replication rule with the destination {bucket}, and erasing objects here does not delete \
         their replicas. Add a target for the destination bucket"
    );
    Finding::new(Severity::Omission, message)
        .with_object(bucket)
        .with_legacy_detail(legacy_text::replicated_bucket(bucket))
}

/// Reports Object Lock on a bucket that has no lifecycle rule to delete versions after their
/// retention period.
fn locks(lock: &XmlElement) -> Finding {
    let by_default = lock
        .child("Rule")
        .and_then(|rule| rule.child("DefaultRetention"));
    let number = |name: &str| by_default.and_then(|d| d.child_text(name).parse::<u32>().ok());
    let years = number("Years").unwrap_or(0);
    let days = number("Days")
        .unwrap_or(0)
        .saturating_add(years.saturating_mul(365));
    if days > PATIENCE_DAYS {
        let words = format!(
            "the bucket's default Object Lock retention is {days} days, and no lifecycle rule deletes objects afterward, so erasure \
             requests cannot complete. Add {RULE}"
        );
        return Finding::new(Severity::Blocking, words);
    }
    let words = format!(
        "the bucket has Object Lock enabled, but no lifecycle rule deletes objects after their retention period. An erasure waits if an \
         object's retention period ends within {PATIENCE_DAYS} days, and fails if it ends later. Add {RULE}"
    );
    Finding::new(Severity::Advice, words)
}

/// Records a rejected request as a finding. Other errors, such as timeouts, are returned.
fn note<T>(findings: &mut Vec<Finding>, answer: Result<T, S3Error>) -> Result<Option<T>, TargetError> {
    match answer {
        Ok(answer) => Ok(Some(answer)),
        Err(fault) if matches!(fault.failure.reason, FailureReason::Refused | FailureReason::Missing) => {
            findings.push(Finding::new(Severity::Blocking, fault.failure.detail));
            Ok(None)
        }
        Err(fault) => Err(fault.failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_locks_are_worse_than_short_ones() {
        let found = |retention: &str| {
            let lock =
                format!("<L><Rule><DefaultRetention>{retention}</DefaultRetention></Rule></L>");
            locks(&XmlElement::parse(lock.as_bytes()).unwrap())
        };
        assert_eq!(found("<Days>7</Days>").severity, Severity::Advice);
        assert_eq!(found("").severity, Severity::Advice);
        let long = found("<Years>2</Years>");
        assert_eq!(long.severity, Severity::Blocking);
        assert!(long.detail.contains("730 days"), "{}", long.detail);
    }

    #[test]
    fn omissions_accepted_by_their_earlier_text_stay_accepted() {
        let finding = replicated_bucket("mirror");
        let earlier = "the bucket is copied to mirror, or was, and objects stay there when they are erased here: add a target for it";
        assert!(finding.matches_acceptance(earlier), "{finding:?}");
    }
}
