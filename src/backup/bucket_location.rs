//! Reads a backup bucket's S3 configuration, so that the operator can enforce data residency.
//!
//! The configuration covers the region, replication, versioning, Object Lock and lifecycle rules.
//!
//! This module also checks that the bucket is in a given `Region` and does not replicate to another
//! bucket. A `Region` is the custom resource that defines a named location.
//!
//! If the bucket's location or replication cannot be determined, the check fails.

use domicile_api::backup_location::BucketSeen;
use domicile_api::region::BucketCriteria;
use domicile_buckets::{ObjectStoreClient, S3Request, XmlElement, parse_bucket_location};
use domicile_shared::target_error::{FailureReason, TargetError};

/// The result of inspecting a bucket's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketInspection {
    /// The settings that could be read.
    pub observed: BucketSeen,
    /// The operations that the access key was denied, each with the permission that it requires.
    pub denied: Vec<&'static str>,
}

const GET_LOCATION: &str = "read the bucket's region (s3:GetBucketLocation)";
const GET_REPLICATION: &str = "read the replication configuration (s3:GetReplicationConfiguration)";
const GET_VERSIONING: &str = "read the versioning configuration (s3:GetBucketVersioning)";
const GET_OBJECT_LOCK: &str =
    "read the Object Lock configuration (s3:GetBucketObjectLockConfiguration)";
const GET_LIFECYCLE: &str = "read the lifecycle configuration (s3:GetLifecycleConfiguration)";
/// Storage classes whose objects must be restored hours before they can be read.
const ARCHIVE_STORAGE_CLASSES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// Reads a bucket's configuration. `backup_prefix` selects the relevant lifecycle rules.
///
/// Fails if the object store is unreachable, the bucket does not exist, or the credentials are
/// rejected.
pub async fn inspect_bucket(
    client: &ObjectStoreClient,
    backup_prefix: &str,
) -> Result<BucketInspection, TargetError> {
    let mut inspection = BucketInspection::default();
    let region = get_subresource(client, "location", GET_LOCATION, &mut inspection.denied).await?;
    inspection.observed.region = region
        .as_ref()
        .and_then(parse_bucket_location)
        .map(str::to_owned);
    if region.is_some() && inspection.observed.region.is_none() && client.is_aws {
        inspection.observed.region = Some("us-east-1".to_owned());
    }
    if let Some(rules) = get_subresource(
        client,
        "replication",
        GET_REPLICATION,
        &mut inspection.denied,
    )
    .await?
    {
        inspection.observed.replicated_to = replication_destinations(&rules);
    }
    let versioning =
        get_subresource(client, "versioning", GET_VERSIONING, &mut inspection.denied).await?;
    inspection.observed.versions = versioning.is_some_and(|v| !v.child_text("Status").is_empty());
    let lock = get_subresource(
        client,
        "object-lock",
        GET_OBJECT_LOCK,
        &mut inspection.denied,
    )
    .await?;
    inspection.observed.lock_days = lock.as_ref().and_then(lock_days);
    let rules =
        match get_subresource(client, "lifecycle", GET_LIFECYCLE, &mut inspection.denied).await {
            // Some object stores do not support lifecycle rules, and return an unrelated response.
            Err(failure) if failure.reason == FailureReason::Protocol => None,
            rules => rules?,
        };
    if let Some(rules) = rules {
        let min_days = |rule_days: fn(&XmlElement) -> Option<i32>| {
            let rules = rules
                .children_named("Rule")
                .filter(|rule| rule_applies(rule, backup_prefix));
            rules.filter_map(rule_days).min()
        };
        inspection.observed.expires_after_days = min_days(expiration_days);
        inspection.observed.archived_after_days = min_days(archive_transition_days);
    }
    Ok(inspection)
}

/// Reads one bucket subresource. Returns `None` if it is not set or access is denied, and records a
/// denial in `denied`.
async fn get_subresource(
    client: &ObjectStoreClient,
    subresource: &str,
    operation: &'static str,
    denied: &mut Vec<&'static str>,
) -> Result<Option<XmlElement>, TargetError> {
    match client
        .send(S3Request::get(&[(subresource, "")], operation))
        .await
    {
        Ok(response) => Ok(Some(response)),
        Err(error) if error.code == "AccessDenied" => {
            denied.push(operation);
            Ok(None)
        }
        // The setting is not configured, or the object store does not support it.
        Err(error) if error.failure.reason == FailureReason::Refused => Ok(None),
        Err(error) => Err(error.failure),
    }
}

/// Returns the names of up to 16 buckets that enabled replication rules copy objects to.
fn replication_destinations(rules: &XmlElement) -> Vec<String> {
    let enabled = rules
        .children_named("Rule")
        .filter(|r| r.child_text("Status") == "Enabled");
    let mut buckets: Vec<String> = enabled
        .map(|rule| {
            let destination = rule.child("Destination");
            let arn = destination.map_or("", |destination| destination.child_text("Bucket"));
            let bucket = arn.rsplit(':').next().unwrap_or_default();
            let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            if !bucket.is_empty() && bucket.len() <= 63 && bucket.chars().all(is_name_char) {
                bucket.to_owned()
            } else {
                "a bucket without a name".to_owned()
            }
        })
        .collect();
    buckets.sort_unstable();
    buckets.dedup();
    buckets.truncate(16);
    buckets
}

/// Returns the default Object Lock retention period in days, if one is configured.
fn lock_days(lock: &XmlElement) -> Option<i32> {
    let retention = lock.child("Rule")?.child("DefaultRetention")?;
    let days = retention.child_text("Days").parse::<i32>().ok();
    let years = retention.child_text("Years").parse::<i32>().ok();
    days.or_else(|| years.map(|years| years.saturating_mul(366)))
}

/// Returns whether a lifecycle rule applies to any object under `backup_prefix`. Backup objects
/// have no tags.
fn rule_applies(rule: &XmlElement, backup_prefix: &str) -> bool {
    let filter = rule.child("Filter");
    let conjunction = filter.and_then(|filter| filter.child("And"));
    let conditions = conjunction.or(filter).unwrap_or(rule);
    let prefix = conditions.child_text("Prefix");
    let overlaps = backup_prefix.starts_with(prefix) || prefix.starts_with(backup_prefix);
    rule.child_text("Status") == "Enabled" && conditions.child("Tag").is_none() && overlaps
}

fn expiration_days(rule: &XmlElement) -> Option<i32> {
    action_days(rule.child("Expiration")?)
}

/// Returns the object age in days at which a lifecycle rule moves objects to an archive storage
/// class.
fn archive_transition_days(rule: &XmlElement) -> Option<i32> {
    let transitions = rule.children_named("Transition");
    let transitions = transitions.filter(|transition| {
        ARCHIVE_STORAGE_CLASSES.contains(&transition.child_text("StorageClass"))
    });
    transitions.filter_map(action_days).min()
}

/// Returns the object age in days at which a lifecycle action applies. An action with a fixed date
/// counts as immediate.
fn action_days(action: &XmlElement) -> Option<i32> {
    let days = action.child("Days").and_then(|days| days.text.parse().ok());
    days.or_else(|| action.child("Date").map(|_| 0))
}

/// Why a bucket cannot be accepted as being in a Region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketLocationError {
    /// The bucket is outside the Region, or replicates to another bucket.
    Outside(String),
    /// The bucket's location or replication cannot be determined.
    Unknown(String),
}

impl BucketLocationError {
    /// Returns the problem and its remedy.
    #[must_use]
    pub fn message(&self) -> &str {
        match self {
            Self::Outside(message) | Self::Unknown(message) => message,
        }
    }
}

/// Checks that the location of an object store's buckets can be trusted. If this fails, the object
/// store must not be contacted.
///
/// Amazon S3 (no `endpoint`) reports locations reliably. Any other endpoint can report anything, so
/// an administrator must list it in the Region.
pub fn check_endpoint_trusted(
    endpoint: Option<&str>,
    region: &str,
    region_buckets: Option<&BucketCriteria>,
) -> Result<(), BucketLocationError> {
    let Some(at) = endpoint else {
        return Ok(());
    };
    let matches_endpoint =
        |listed: &String| listed.trim_end_matches('/') == at.trim_end_matches('/');
    if region_buckets
        .is_some_and(|region_buckets| region_buckets.endpoints.iter().any(matches_endpoint))
    {
        return Ok(());
    }
    Err(BucketLocationError::Unknown(format!(
        "the location of the object store at {at} is unknown; if the object store keeps all of its data in Region {region}, ask an \
         administrator to add its URL to the Region's spec.buckets.endpoints"
    )))
}

/// Checks that the inspected bucket is in the Region named `region` and is not replicated.
/// `region_buckets` is that Region's `spec.buckets`. `endpoint` is `None` for Amazon S3.
pub fn check_location(
    inspection: &BucketInspection,
    endpoint: Option<&str>,
    region: &str,
    region_buckets: Option<&BucketCriteria>,
) -> Result<(), BucketLocationError> {
    if !inspection.observed.replicated_to.is_empty() {
        return Err(BucketLocationError::Outside(format!(
            "the bucket replicates its objects to {}, whose location is unknown; disable the replication, or use a bucket that is not \
             replicated",
            inspection.observed.replicated_to.join(", ")
        )));
    }
    if inspection.denied.contains(&GET_REPLICATION) {
        return Err(BucketLocationError::Unknown(format!(
            "cannot check whether the bucket is replicated; allow the access key to {GET_REPLICATION}"
        )));
    }
    check_endpoint_trusted(endpoint, region, region_buckets)?;
    if endpoint.is_some() {
        return Ok(());
    }
    let is_in_region =
        |reported: &String| region_buckets.is_some_and(|w| w.regions.contains(reported));
    match &inspection.observed.region {
        Some(reported) if is_in_region(reported) => Ok(()),
        Some(reported) => Err(BucketLocationError::Outside(format!(
            "the bucket is in {reported}, which is not listed in spec.buckets.regions of Region {region}; correct the BackupLocation, or \
             add {reported} to that list if it is part of the Region"
        ))),
        None => Err(BucketLocationError::Unknown(format!(
            "cannot determine the bucket's location; allow the access key to {GET_LOCATION}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_comes_from_aws_or_from_listed_endpoint() {
        let list = |items: &[&str]| items.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>();
        let west = BucketCriteria {
            regions: list(&["us-west-2"]),
            endpoints: list(&["https://objects.west.example/"]),
        };
        let inspection =
            |region: Option<&str>, replicas: &[&str], denied: &[&'static str]| BucketInspection {
                observed: BucketSeen {
                    region: region.map(str::to_owned),
                    replicated_to: list(replicas),
                    ..BucketSeen::default()
                },
                denied: denied.to_vec(),
            };
        let listed_endpoint = Some("https://objects.west.example");
        let check = |inspection: &BucketInspection, endpoint| {
            check_location(inspection, endpoint, "west", Some(&west))
        };
        assert_eq!(
            check(&inspection(Some("us-west-2"), &[], &[]), None),
            Ok(())
        );
        assert_eq!(check(&inspection(None, &[], &[]), listed_endpoint), Ok(()));
        // Many object stores report us-east-1 regardless of their location.
        assert_eq!(
            check(&inspection(Some("us-east-1"), &[], &[]), listed_endpoint),
            Ok(())
        );
        for outside in [
            check(&inspection(Some("us-east-1"), &[], &[]), None),
            check(&inspection(Some("us-west-2"), &["copy"], &[]), None),
            check(&inspection(None, &["copy"], &[]), listed_endpoint),
            check_location(&inspection(Some("us-west-2"), &[], &[]), None, "west", None),
        ] {
            assert!(
                matches!(outside, Err(BucketLocationError::Outside(_))),
                "{outside:?}"
            );
        }
        for unknown in [
            check(&inspection(None, &[], &[GET_LOCATION]), None),
            // An unlisted endpoint can report any region.
            check(
                &inspection(Some("us-west-2"), &[], &[]),
                Some("https://another.example"),
            ),
            check(
                &inspection(Some("us-west-2"), &[], &[GET_REPLICATION]),
                None,
            ),
        ] {
            assert!(
                matches!(unknown, Err(BucketLocationError::Unknown(_))),
                "{unknown:?}"
            );
        }
    }

    #[test]
    fn detects_lifecycle_rules_that_affect_backups() {
        let rule = |filter: &str, action: &str| {
            let xml = format!("<Rule>{filter}<Status>Enabled</Status>{action}</Rule>");
            XmlElement::parse(xml.as_bytes()).unwrap()
        };
        let evaluate = |filter: &str, action: &str| {
            let rule = rule(filter, action);
            let applies = rule_applies(&rule, "prod/");
            applies.then(|| (expiration_days(&rule), archive_transition_days(&rule)))
        };
        let expiration = "<Expiration><Days>90</Days></Expiration>";
        for matching in ["", "<Prefix/>", "<Filter><Prefix>pro</Prefix></Filter>"] {
            assert_eq!(
                evaluate(matching, expiration),
                Some((Some(90), None)),
                "{matching}"
            );
        }
        for other in [
            "<Prefix>test/</Prefix>",
            "<Filter><Tag><Key>a</Key><Value>b</Value></Tag></Filter>",
            "<Filter><And><Prefix/><Tag><Key>a</Key></Tag></And></Filter>",
        ] {
            assert_eq!(evaluate(other, expiration), None, "{other}");
        }
        let transition = |storage_class: &str| {
            format!(
                "<Transition><Days>1</Days><StorageClass>{storage_class}</StorageClass></Transition>"
            )
        };
        assert_eq!(evaluate("", &transition("GLACIER")), Some((None, Some(1))));
        assert_eq!(evaluate("", &transition("STANDARD_IA")), Some((None, None)));
        let marker_expiration =
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        assert_eq!(evaluate("", marker_expiration), Some((None, None)));
    }
}
