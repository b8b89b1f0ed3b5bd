//! Reads an S3 bucket's replication and lifecycle rules, to determine whether erased objects have
//! replicas elsewhere and when locked versions are deleted.
//!
//! An S3 rule can be limited to a key prefix. Rules are therefore compared with the target's
//! templates: the configured patterns of object keys, such as `uploads/{customerId}/`.
//!
//! A replication configuration that cannot be read is reported as unknown, never as absent.

use super::key_templates::ObjectKeyTemplate;
use domicile_buckets::{ObjectStoreClient, S3Error, S3Request, XmlElement};
use domicile_shared::target_error::FailureReason;

/// Where the object store replicates the bucket's objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketReplication {
    NotConfigured,
    /// The destination buckets of enabled and disabled rules. Deleting a version by ID does not
    /// delete its replicas.
    Destinations(Vec<String>),
    /// The configuration could not be read.
    Unknown,
}

/// Returns where objects that match these templates are replicated.
pub async fn read_replication(
    store: &ObjectStoreClient,
    templates: &[ObjectKeyTemplate],
) -> Result<BucketReplication, S3Error> {
    let operation = "read the replication configuration (s3:GetReplicationConfiguration)";
    match store
        .send(S3Request::get(&[("replication", "")], operation))
        .await
    {
        Ok(rules) => Ok(parse_destinations(&rules, templates)),
        Err(error) if error.code == "AccessDenied" => Ok(BucketReplication::Unknown),
        Err(error) if error.code == "ReplicationConfigurationNotFoundError" => {
            Ok(BucketReplication::NotConfigured)
        }
        // Amazon S3 rejects this request when the bucket is addressed by an alias.
        Err(error) if store.is_aws && error.failure.reason == FailureReason::Refused => {
            Ok(BucketReplication::Unknown)
        }
        // The object store does not support replication.
        Err(error) if error.failure.reason == FailureReason::Refused => {
            Ok(BucketReplication::NotConfigured)
        }
        Err(error) => Err(error),
    }
}

/// Returns the days after which lifecycle rules delete the noncurrent versions of all matching
/// objects, and then their delete markers. Returns `None` if they do not, or if the access key may
/// not read the rules.
pub async fn read_noncurrent_expiration(
    store: &ObjectStoreClient,
    templates: &[ObjectKeyTemplate],
) -> Result<Option<u32>, S3Error> {
    let operation = "read the lifecycle configuration (s3:GetLifecycleConfiguration)";
    match store
        .send(S3Request::get(&[("lifecycle", "")], operation))
        .await
    {
        Ok(rules) => Ok(noncurrent_expiration_days(&rules, templates)),
        Err(error) if error.failure.reason == FailureReason::Refused => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the destination buckets of the replication rules that may apply to the templates.
fn parse_destinations(rules: &XmlElement, templates: &[ObjectKeyTemplate]) -> BucketReplication {
    let mut buckets = Vec::new();
    // Include disabled rules, because the replicas that they created remain.
    for rule in rules.children_named("Rule") {
        let prefix = rule_prefix(rule).unwrap_or_default();
        let overlaps = |template: &ObjectKeyTemplate| {
            template.head.starts_with(prefix) || prefix.starts_with(&template.head)
        };
        if templates.iter().any(overlaps) {
            let arn = rule
                .child("Destination")
                .map_or("", |destination| destination.child_text("Bucket"));
            let bucket = arn.rsplit(':').next().unwrap_or_default();
            let plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            let is_valid_name =
                !bucket.is_empty() && bucket.len() <= 63 && bucket.chars().all(plain);
            // Users accept the warning about a destination by this name (spec.acceptedOmissions),
            // so the fallback must not change.
            buckets.push(
                if is_valid_name {
                    bucket
                } else {
                    "a bucket without a name"
                }
                .to_owned(),
            );
        }
    }
    buckets.sort_unstable();
    buckets.dedup();
    if buckets.is_empty() {
        BucketReplication::NotConfigured
    } else {
        BucketReplication::Destinations(buckets)
    }
}

fn noncurrent_expiration_days(rules: &XmlElement, templates: &[ObjectKeyTemplate]) -> Option<u32> {
    let days = templates.iter().map(|template| {
        let applies = |rule: &&XmlElement| {
            rule_prefix(rule).is_some_and(|prefix| template.head.starts_with(prefix))
        };
        let expires_markers = enabled_rules(rules).filter(applies).any(|rule| {
            let expiration = rule.child("Expiration");
            expiration.is_some_and(|e| {
                e.child_text("ExpiredObjectDeleteMarker") == "true" || e.child("Days").is_some()
            })
        });
        let versions = enabled_rules(rules).filter(applies).filter_map(|rule| {
            let noncurrent = rule.child("NoncurrentVersionExpiration")?;
            let expires_all = noncurrent.child("NewerNoncurrentVersions").is_none();
            noncurrent
                .child_text("NoncurrentDays")
                .parse::<u32>()
                .ok()
                .filter(|_| expires_all)
        });
        versions.min().filter(|_| expires_markers)
    });
    // The longest period, provided that every template is covered.
    let days: Option<Vec<u32>> = days.collect();
    days?.into_iter().max()
}

fn enabled_rules(rules: &XmlElement) -> impl Iterator<Item = &XmlElement> {
    rules
        .children_named("Rule")
        .filter(|rule| rule.child_text("Status") == "Enabled")
}

/// Returns the key prefix to which a rule applies, or `None` if it also filters on something else.
fn rule_prefix(rule: &XmlElement) -> Option<&str> {
    match rule.child("Filter") {
        None => Some(rule.child_text("Prefix")),
        Some(filter) => {
            let prefix_only = filter.children.iter().all(|child| child.name == "Prefix");
            prefix_only.then(|| filter.child_text("Prefix"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn templates() -> Vec<ObjectKeyTemplate> {
        vec![
            ObjectKeyTemplate::parse("u/{id}/", true).unwrap(),
            ObjectKeyTemplate::parse("a/{id}.png", false).unwrap(),
        ]
    }

    fn parse_rules(rules: &str) -> XmlElement {
        XmlElement::parse(format!("<R>{rules}</R>").as_bytes()).unwrap()
    }

    #[test]
    fn parses_replication_destinations() {
        let rule = |status: &str, filter: &str, to: &str| {
            format!(
                "<Rule><Status>{status}</Status>{filter}<Destination><Bucket>{to}</Bucket></Destination></Rule>"
            )
        };
        let parse = |rules: &str| parse_destinations(&parse_rules(rules), &templates());
        let to = |buckets: &[&str]| {
            BucketReplication::Destinations(buckets.iter().map(|b| (*b).to_owned()).collect())
        };
        assert_eq!(parse(""), BucketReplication::NotConfigured);
        let one = rule("Enabled", "", "arn:aws:s3:::copy");
        assert_eq!(parse(&one), to(&["copy"]));
        assert_eq!(
            parse(&(rule("Enabled", "<Prefix>u/1</Prefix>", "b") + &one)),
            to(&["b", "copy"])
        );
        assert_eq!(parse(&rule("Disabled", "", "b")), to(&["b"]));
        assert_eq!(
            parse(&rule(
                "Enabled",
                "<Filter><Prefix>logs/</Prefix></Filter>",
                "b"
            )),
            BucketReplication::NotConfigured
        );
        let tagged = "<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>";
        assert_eq!(parse(&rule("Enabled", tagged, "b")), to(&["b"]));
        assert_eq!(
            parse(&rule("Enabled", "", "a b@c")),
            to(&["a bucket without a name"])
        );
    }

    #[test]
    fn lifecycle_must_expire_all_versions_and_markers() {
        let rule = |body: &str| format!("<Rule><Status>Enabled</Status>{body}</Rule>");
        let noncurrent = |days: u32| {
            format!(
                "<NoncurrentVersionExpiration><NoncurrentDays>{days}</NoncurrentDays></NoncurrentVersionExpiration>"
            )
        };
        let markers =
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        let expiration_days =
            |rules: &str| noncurrent_expiration_days(&parse_rules(rules), &templates());
        assert_eq!(expiration_days(&rule(&(noncurrent(3) + markers))), Some(3));
        assert_eq!(
            expiration_days(&(rule(&noncurrent(3)) + &rule(markers) + &rule(&noncurrent(5)))),
            Some(3)
        );
        assert_eq!(expiration_days(&rule(&noncurrent(3))), None);
        assert_eq!(expiration_days(&rule(markers)), None);
        assert_eq!(expiration_days(""), None);
        // The rule covers only one of the templates.
        let filter = "<Filter><Prefix>u/</Prefix></Filter>";
        assert_eq!(
            expiration_days(&rule(&(noncurrent(3) + markers + filter))),
            None
        );
        let keeps_newest = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>";
        assert_eq!(
            expiration_days(&rule(&(keeps_newest.to_owned() + markers))),
            None
        );
    }
}
