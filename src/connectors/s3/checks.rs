//! The configuration check of the connector: inspects the identity's permissions and the
//! bucket's settings. It never touches an existing object.
//!
//! The check returns findings, each a blocking problem, an omission (personal data that may escape
//! erasure) or advice.

use super::S3Connector;
use super::bucket_config::{
    BucketReplication, find_obstacle, find_replication, noncurrent_expiration_days,
};
use super::probe_result::{LIFECYCLE_DELAY_DAYS, MAX_LOCK_WAIT_DAYS};
use domicile_buckets::{
    BucketError, BucketSettings, ObjectPath, ObjectStoreClient, ProviderTerms, Setting,
};
use domicile_erasure::connector::rule_error_to_finding;
use domicile_requests::model::{Finding, Severity};
use domicile_requests::residue::{ResidueBound, ResiduePlace};
use domicile_shared::target_error::TargetError;

impl S3Connector {
    /// Checks the permissions and, if they are sufficient, the bucket's settings.
    pub(super) async fn check_target(&self) -> Result<Vec<Finding>, TargetError> {
        let store = self.open_store(&self.probe_client).await?;
        let mut findings = Vec::new();
        let settings = self.read_settings(&store, &Setting::ALL).await;
        let Some(settings) = record_rejection(&mut findings, settings)? else {
            return Ok(findings);
        };
        if !store.is_s3()
            && let Some(message) = find_obstacle(&settings, store.identity())
        {
            findings.push(Finding::new(Severity::Blocking, message));
        }
        findings.extend(self.check_permissions(&store, &settings).await?);
        if findings.is_empty() {
            findings = self.check_bucket_settings(&store, &settings);
        }
        Ok(findings)
    }

    /// Reads when the lifecycle rules delete the locked versions that erasures left. Soft delete needs
    /// no bound of its own, because an object keeps the period from the time of its deletion.
    pub(super) async fn read_lifecycle_bounds(&self) -> Result<Vec<ResidueBound>, TargetError> {
        let store = self.open_store(&self.probe_client).await?;
        let settings = self.read_settings(&store, &Setting::ALL).await?;
        let expiration_days = noncurrent_expiration_days(&settings, &self.templates);
        // Without a rule, a target that sets residueDays removes the versions by other means.
        if !settings.has_locks || (expiration_days.is_none() && self.residue.is_some()) {
            return Ok(Vec::new());
        }
        let cause = match expiration_days {
            Some(days) => format!(
                "the bucket's lifecycle rules now delete noncurrent versions after {days} days; shorten that period, or wait"
            ),
            None => format!(
                "no lifecycle rule deletes the locked versions of erased objects; add {}",
                store.terms().cleanup_rule
            ),
        };
        let delay = LIFECYCLE_DELAY_DAYS + settings.soft_delete_days.unwrap_or(0);
        let after_erasure = expiration_days.map(|days| days.saturating_add(delay));
        let after_lock = expiration_days.and(Some(delay));
        Ok(vec![
            ResidueBound::in_days(
                ResiduePlace::NoncurrentVersions,
                after_erasure,
                cause.clone(),
            ),
            ResidueBound::in_days(ResiduePlace::UnlockedVersions, after_lock, cause),
        ])
    }

    /// Tries each required operation on keys with a random identifier.
    async fn check_permissions(
        &self,
        store: &ObjectStoreClient,
        settings: &BucketSettings,
    ) -> Result<Vec<Finding>, TargetError> {
        let random_id = rand::random::<u128>().to_string();
        let mut findings = Vec::new();
        for template in &self.templates {
            let location = ObjectPath {
                path: template.example_key(&random_id),
                is_prefix: template.is_prefix,
            };
            record_rejection(&mut findings, store.list_versions(&location, None).await)?;
            let may_delete = store
                .may_delete(&location.path, settings.is_versioned)
                .await;
            if record_rejection(&mut findings, may_delete)? == Some(false) {
                let message = format!(
                    "{} is not permitted to delete objects that match {}; grant it {} on bucket {}",
                    store.identity(),
                    template.text,
                    store.terms().delete_permissions,
                    self.config.bucket
                );
                findings.push(Finding::new(Severity::Blocking, message));
            }
        }
        record_rejection(&mut findings, store.list_uploads(None).await)?;
        findings.sort();
        findings.dedup();
        Ok(findings)
    }

    /// Reports overly broad prefixes, a wrong signing region, MFA delete, locks, holds, replication
    /// and a missing `residueDays` (the days for which erased data stays on disks and in
    /// snapshots).
    fn check_bucket_settings(
        &self,
        store: &ObjectStoreClient,
        settings: &BucketSettings,
    ) -> Vec<Finding> {
        let mut findings: Vec<Finding> = self.overmatches.findings().collect();
        if let Some(bucket_region) = &settings.region
            && store.is_s3()
            && *bucket_region != self.config.signing_region
        {
            findings.push(Finding::new(
                Severity::Advice,
                format!(
                    "bucket {} is in region {bucket_region}, but signingRegion is {}. Correct signingRegion, and check that the target's \
                     `region` field names the Region in which the bucket is located",
                    self.config.bucket,
                    self.config.signing_region
                ),
            ));
        }
        if settings.has_mfa_delete {
            let message = "the bucket has MFA delete enabled, so Domicile cannot delete object versions; disable MFA delete";
            findings.push(Finding::new(Severity::Blocking, message));
        }
        if settings.has_default_hold {
            let message = "the bucket places a hold on every object, and an erasure fails until the hold is removed";
            findings.push(Finding::new(Severity::Advice, message));
        }
        // Azure's lifecycle rules give no date, so only `residueDays` can.
        let is_declared = store.is_azure()
            && self
                .residue
                .is_some_and(|residue| Some(residue.days) >= settings.lock_days);
        let is_bounded =
            is_declared || noncurrent_expiration_days(settings, &self.templates).is_some();
        if settings.has_locks && (settings.locks_current_objects || !is_bounded) {
            findings.push(object_lock_finding(settings, store.terms()));
        }
        match find_replication(settings, &self.templates) {
            BucketReplication::Destinations(mut buckets) => {
                buckets.retain(|bucket| !self.config.listed.contains(bucket));
                findings.extend(
                    buckets
                        .iter()
                        .map(String::as_str)
                        .map(replicated_bucket_finding),
                );
            }
            BucketReplication::Unknown => {
                let denial = settings
                    .denied
                    .iter()
                    .find(|(setting, _)| *setting == Setting::Replication);
                let remedy = match denial {
Some((_, operation)) => format!("allow {} to {operation}", store.identity()),
None if store.is_s3() => "address the bucket by its name, not by an alias".into(),
None => "if a Storage Transfer Service job copies it, add a target for the destination".into(),
};
                let message = format!("cannot check whether the bucket is replicated; {remedy}");
                findings.push(Finding::new(Severity::Advice, message));
            }
            BucketReplication::NotConfigured => {}
        }
        if !store.is_aws() && self.residue.is_none() {
            findings.push(Finding::new(
                Severity::Advice,
                "the object store does not report how long deleted objects remain on its disks and in snapshots. Set residueDays to \
                     that number of days. Without residueDays, letters give no date",
            ));
        }
        findings
    }
}

/// Reports a replication destination that is not a target.
fn replicated_bucket_finding(bucket: &str) -> Finding {
    let message = format!(
        "the bucket has an active or disabled replication rule with the destination {bucket}, and erasing objects here does not delete \
         their replicas. Add a target for the destination bucket"
    );
    Finding::new(Severity::Omission, message).with_object(bucket)
}

/// Reports locked objects that stay readable, or that no lifecycle rule deletes after their retention
/// period.
fn object_lock_finding(settings: &BucketSettings, terms: &ProviderTerms) -> Finding {
    let ProviderTerms {
        lock, cleanup_rule, ..
    } = terms;
    let (problem, remedy) = if settings.locks_current_objects {
        (
            "they stay readable during their retention period",
            format!("Use versioning with retention periods on versions, and add {cleanup_rule}"),
        )
    } else {
        (
            "no lifecycle rule deletes them after their retention period",
            format!("Add {cleanup_rule}"),
        )
    };
    if let Some(days) = settings.lock_days.filter(|days| *days > MAX_LOCK_WAIT_DAYS) {
        let message = format!(
            "the bucket retains objects for {days} days with {lock}, and {problem}, so erasure requests cannot complete. {remedy}"
        );
        return Finding::new(Severity::Blocking, message);
    }
    let message = format!(
        "the bucket can retain objects with {lock}, and {problem}. An erasure waits if an object's retention period ends within \
         {MAX_LOCK_WAIT_DAYS} days, and fails if it ends later. {remedy}"
    );
    Finding::new(Severity::Advice, message)
}

/// Records a rejected request as a finding. Other errors, such as timeouts, are returned.
fn record_rejection<T>(
    findings: &mut Vec<Finding>,
    result: Result<T, BucketError>,
) -> Result<Option<T>, TargetError> {
    match result {
        Ok(result) => Ok(Some(result)),
        Err(error) => {
            findings.push(rule_error_to_finding(error.failure)?);
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_default_retention_fails_check() {
        let finding_for = |lock_days| {
            let settings = BucketSettings {
                lock_days,
                ..BucketSettings::default()
            };
            object_lock_finding(&settings, &domicile_buckets::terms::S3)
        };
        assert_eq!(finding_for(Some(7)).severity, Severity::Advice);
        assert_eq!(finding_for(None).severity, Severity::Advice);
        let long = finding_for(Some(730));
        assert_eq!(long.severity, Severity::Blocking);
        assert!(long.detail.contains("730 days"), "{}", long.detail);
    }

    #[test]
    fn omission_names_are_stable() {
        let finding = replicated_bucket_finding("mirror");
        assert_eq!(finding.name(), "mirror");
    }
}
