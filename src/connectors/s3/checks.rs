//! The configuration check of the S3 connector: inspects the access key's permissions and the
//! bucket's settings. It never touches an existing object.
//!
//! The check returns findings, each a blocking problem, an omission (personal data that may escape
//! erasure) or advice.

use futures::future::join_all;

use super::S3Connector;
use super::bucket_config::{BucketReplication, read_noncurrent_expiration, read_replication};
use super::key_templates::ObjectKeyTemplate;
use super::probe_result::MAX_LOCK_WAIT_DAYS;
use crate::legacy_text;
use domicile_buckets::{
    ObjectPath, ObjectStoreClient, ObjectVersion, S3Error, S3Request, XmlElement,
    parse_bucket_location,
};
use domicile_erasure::connector::DEFAULT_RESIDUE_DAYS;
use domicile_ledger::model::{Finding, Severity};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The lifecycle rule that findings recommend for deleting noncurrent versions.
const RECOMMENDED_LIFECYCLE_RULE: &str =
    "a lifecycle rule with NoncurrentVersionExpiration and ExpiredObjectDeleteMarker";

impl S3Connector {
    /// Checks the permissions and, if they are sufficient, the bucket's settings.
    pub(super) async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let store = self.open_store(&self.probe_client).await?;
        let mut findings = self.check_permissions(&store).await?;
        if findings.is_empty() {
            findings.extend(self.check_bucket_settings(&store).await?);
        }
        Ok(findings)
    }

    /// Tries each required operation on keys with a random identifier.
    async fn check_permissions(
        &self,
        store: &ObjectStoreClient,
    ) -> Result<Vec<Finding>, TargetError> {
        let random_id = rand::random::<u128>().to_string();
        let mut findings = Vec::new();
        for template in &self.templates {
            let location = ObjectPath {
                path: template.example_key(&random_id),
                is_prefix: template.is_prefix,
            };
            record_rejection(&mut findings, store.list_versions(&location, None).await)?;
            let version = ObjectVersion {
                object: location.path,
                id: Some("null".into()),
            };
            let errors = record_rejection(&mut findings, store.delete_versions(&[&version]).await)?;
            if errors.is_some_and(|errors| errors.values().any(|code| code == "AccessDenied")) {
                let message = format!(
                    "the access key is not permitted to delete objects that match {}; grant it s3:DeleteObject and \
                     s3:DeleteObjectVersion on bucket {}",
                    template.text,
                    store.bucket_name()
                );
                findings.push(Finding::new(Severity::Blocking, message));
            }
        }
        record_rejection(&mut findings, store.list_uploads(None).await)?;
        findings.sort();
        findings.dedup();
        Ok(findings)
    }

    /// Reports overly broad prefixes, a wrong signing region, MFA delete, Object Lock, replication
    /// and a missing `residueDays` (the days for which erased data stays on disks and in
    /// snapshots).
    async fn check_bucket_settings(
        &self,
        store: &ObjectStoreClient,
    ) -> Result<Vec<Finding>, TargetError> {
        let subresources = ["location", "versioning", "object-lock"];
        let results = subresources.map(|subresource| async move {
            let result = store
                .send(S3Request::get(
                    &[(subresource, "")],
                    "read the bucket configuration",
                ))
                .await;
            // Treat a setting that is missing or may not be read as unset.
            match result {
                Err(error) if error.failure.reason == FailureReason::Refused => {
                    Ok(XmlElement::default())
                }
                result => result,
            }
        });
        let results: Result<Vec<XmlElement>, S3Error> =
            join_all(results).await.into_iter().collect();
        let results = results?;
        let [bucket_location, versioning, lock] = results.as_slice() else {
            return Ok(Vec::new());
        };
        let warnings = self
            .templates
            .iter()
            .filter_map(ObjectKeyTemplate::overmatch_warning);
        let warnings = warnings.map(|message| Finding::new(Severity::Advice, message));
        let mut findings: Vec<Finding> = warnings.collect();
        if let Some(bucket_region) = parse_bucket_location(bucket_location)
            && bucket_region != store.region()
        {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "bucket {} is in region {bucket_region}, but signingRegion is {}. Correct signingRegion, and check that the target's \
                     `region` field names the Region in which the bucket is located",
                    store.bucket_name(),
                    store.region()
                ),
            ));
        }
        if versioning.child_text("MfaDelete") == "Enabled" {
            let message = "the bucket has MFA delete enabled, so Domicile cannot delete object versions; disable MFA delete";
            findings.push(Finding::new(Severity::Blocking, message));
        }
        if lock.child_text("ObjectLockEnabled") == "Enabled"
            && read_noncurrent_expiration(store, &self.templates)
                .await?
                .is_none()
        {
            findings.push(object_lock_finding(lock));
        }
        match read_replication(store, &self.templates).await? {
            BucketReplication::Destinations(mut buckets) => {
                buckets.retain(|bucket| !self.config.listed.contains(bucket));
                findings.extend(buckets.iter().map(String::as_str).map(replicated_bucket_finding));
            }
            BucketReplication::Unknown => findings.push(Finding::new(
                Severity::Advice,
                "cannot check whether the bucket is replicated, because the access key is not permitted to read its replication \
                 configuration; grant it s3:GetReplicationConfiguration",
            )),
            BucketReplication::NotConfigured => {}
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
fn replicated_bucket_finding(bucket: &str) -> Finding {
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
fn object_lock_finding(lock: &XmlElement) -> Finding {
    let default_retention = lock
        .child("Rule")
        .and_then(|rule| rule.child("DefaultRetention"));
    let number =
        |name: &str| default_retention.and_then(|d| d.child_text(name).parse::<u32>().ok());
    let years = number("Years").unwrap_or(0);
    let days = number("Days")
        .unwrap_or(0)
        .saturating_add(years.saturating_mul(365));
    if days > MAX_LOCK_WAIT_DAYS {
        let message = format!(
            "the bucket's default Object Lock retention is {days} days, and no lifecycle rule deletes objects afterward, so erasure \
             requests cannot complete. Add {RECOMMENDED_LIFECYCLE_RULE}"
        );
        return Finding::new(Severity::Blocking, message);
    }
    let message = format!(
        "the bucket has Object Lock enabled, but no lifecycle rule deletes objects after their retention period. An erasure waits if an \
         object's retention period ends within {MAX_LOCK_WAIT_DAYS} days, and fails if it ends later. Add {RECOMMENDED_LIFECYCLE_RULE}"
    );
    Finding::new(Severity::Advice, message)
}

/// Records a rejected request as a finding. Other errors, such as timeouts, are returned.
fn record_rejection<T>(
    findings: &mut Vec<Finding>,
    result: Result<T, S3Error>,
) -> Result<Option<T>, TargetError> {
    match result {
        Ok(result) => Ok(Some(result)),
        Err(error)
            if matches!(
                error.failure.reason,
                FailureReason::Refused | FailureReason::Missing
            ) =>
        {
            findings.push(Finding::new(Severity::Blocking, error.failure.detail));
            Ok(None)
        }
        Err(error) => Err(error.failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_default_retention_fails_check() {
        let finding_for = |retention: &str| {
            let lock =
                format!("<L><Rule><DefaultRetention>{retention}</DefaultRetention></Rule></L>");
            object_lock_finding(&XmlElement::parse(lock.as_bytes()).unwrap())
        };
        assert_eq!(finding_for("<Days>7</Days>").severity, Severity::Advice);
        assert_eq!(finding_for("").severity, Severity::Advice);
        let long = finding_for("<Years>2</Years>");
        assert_eq!(long.severity, Severity::Blocking);
        assert!(long.detail.contains("730 days"), "{}", long.detail);
    }

    #[test]
    fn findings_match_their_legacy_text() {
        let finding = replicated_bucket_finding("mirror");
        let legacy = "the bucket is copied to mirror, or was, and objects stay there when they are erased here: add a target for it";
        assert!(finding.matches_acceptance(legacy), "{finding:?}");
    }
}
