//! Reads a bucket's replication and lifecycle configuration.
//!
//! A replication configuration that cannot be read is reported as unknown, never as absent.

use super::names::Name;
use domicile_buckets::{XmlElement, S3Error, S3Request, ObjectStoreClient};
use domicile_ledger::failure::FailureReason;

/// Where the object store replicates the bucket's objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Replicas {
    Nowhere,
    /// The destination buckets of enabled and disabled rules. Deleting a version by ID does not
    /// delete its replicas.
    In(Vec<String>),
    /// The configuration could not be read.
    Untold,
}

/// Returns where objects that match these templates are replicated.
pub async fn replicas(store: &ObjectStoreClient, names: &[Name]) -> Result<Replicas, S3Error> {
    let doing = "read the replication configuration (s3:GetReplicationConfiguration)";
    match store
        .send(S3Request::get(&[("replication", "")], doing))
        .await
    {
        Ok(rules) => Ok(destinations(&rules, names)),
        Err(fault) if fault.code == "AccessDenied" => Ok(Replicas::Untold),
        Err(fault) if fault.code == "ReplicationConfigurationNotFoundError" => {
            Ok(Replicas::Nowhere)
        }
        // Amazon S3 rejects this request when the bucket is addressed by an alias.
        Err(fault) if store.is_aws && fault.failure.reason == FailureReason::Refused => {
            Ok(Replicas::Untold)
        }
        // The object store does not support replication.
        Err(fault) if fault.failure.reason == FailureReason::Refused => Ok(Replicas::Nowhere),
        Err(fault) => Err(fault),
    }
}

/// Returns the days after which lifecycle rules delete the noncurrent versions of all matching
/// objects, and then their delete markers. Returns `None` if they do not, or if the access key may
/// not read the rules.
pub async fn removes_old(store: &ObjectStoreClient, names: &[Name]) -> Result<Option<u32>, S3Error> {
    let doing = "read the lifecycle configuration (s3:GetLifecycleConfiguration)";
    match store.send(S3Request::get(&[("lifecycle", "")], doing)).await {
        Ok(rules) => Ok(days_of_old(&rules, names)),
        Err(fault) if fault.failure.reason == FailureReason::Refused => Ok(None),
        Err(fault) => Err(fault),
    }
}

fn destinations(rules: &XmlElement, names: &[Name]) -> Replicas {
    let mut buckets = Vec::new();
    // Include disabled rules, because the replicas that they created remain.
    for rule in rules.children_named("Rule") {
        let prefix = prefix(rule).unwrap_or_default();
        let touches = |name: &Name| name.head.starts_with(prefix) || prefix.starts_with(&name.head);
        if names.iter().any(touches) {
            let arn = rule
                .child("Destination")
                .map_or("", |to| to.child_text("Bucket"));
            let bucket = arn.rsplit(':').next().unwrap_or_default();
            let plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            let known = !bucket.is_empty() && bucket.len() <= 63 && bucket.chars().all(plain);
            // The fallback is the name of an omission in spec.acceptedOmissions and must not change.
            buckets.push(
                if known {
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
        Replicas::Nowhere
    } else {
        Replicas::In(buckets)
    }
}

fn days_of_old(rules: &XmlElement, names: &[Name]) -> Option<u32> {
    let days = names.iter().map(|name| {
        let of = |rule: &&XmlElement| prefix(rule).is_some_and(|prefix| name.head.starts_with(prefix));
        let markers = enabled(rules).filter(of).any(|rule| {
            let ends = rule.child("Expiration");
            ends.is_some_and(|e| {
                e.child_text("ExpiredObjectDeleteMarker") == "true" || e.child("Days").is_some()
            })
        });
        let versions = enabled(rules).filter(of).filter_map(|rule| {
            let old = rule.child("NoncurrentVersionExpiration")?;
            let all = old.child("NewerNoncurrentVersions").is_none();
            old.child_text("NoncurrentDays")
                .parse::<u32>()
                .ok()
                .filter(|_| all)
        });
        versions.min().filter(|_| markers)
    });
    // The longest period, provided that every template is covered.
    let days: Option<Vec<u32>> = days.collect();
    days?.into_iter().max()
}

fn enabled(rules: &XmlElement) -> impl Iterator<Item = &XmlElement> {
    rules
        .children_named("Rule")
        .filter(|rule| rule.child_text("Status") == "Enabled")
}

/// Returns the key prefix to which a rule applies, or `None` if it also filters on something else.
fn prefix(rule: &XmlElement) -> Option<&str> {
    match rule.child("Filter") {
        None => Some(rule.child_text("Prefix")),
        Some(filter) => {
            let only = filter.children.iter().all(|child| child.name == "Prefix");
            only.then(|| filter.child_text("Prefix"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names() -> Vec<Name> {
        vec![
            Name::parse("u/{id}/", true).unwrap(),
            Name::parse("a/{id}.png", false).unwrap(),
        ]
    }

    fn parsed(rules: &str) -> XmlElement {
        XmlElement::parse(format!("<R>{rules}</R>").as_bytes()).unwrap()
    }

    #[test]
    fn rules_of_replication_name_the_copies() {
        let rule = |status: &str, filter: &str, to: &str| {
            format!(
                "<Rule><Status>{status}</Status>{filter}<Destination><Bucket>{to}</Bucket></Destination></Rule>"
            )
        };
        let found = |rules: &str| destinations(&parsed(rules), &names());
        let to = |buckets: &[&str]| Replicas::In(buckets.iter().map(|b| (*b).to_owned()).collect());
        assert_eq!(found(""), Replicas::Nowhere);
        let one = rule("Enabled", "", "arn:aws:s3:::copy");
        assert_eq!(found(&one), to(&["copy"]));
        assert_eq!(
            found(&(rule("Enabled", "<Prefix>u/1</Prefix>", "b") + &one)),
            to(&["b", "copy"])
        );
        assert_eq!(found(&rule("Disabled", "", "b")), to(&["b"]));
        assert_eq!(
            found(&rule(
                "Enabled",
                "<Filter><Prefix>logs/</Prefix></Filter>",
                "b"
            )),
            Replicas::Nowhere
        );
        let tagged = "<Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>";
        assert_eq!(found(&rule("Enabled", tagged, "b")), to(&["b"]));
        assert_eq!(
            found(&rule("Enabled", "", "a b@c")),
            to(&["a bucket without a name"])
        );
    }

    #[test]
    fn a_lifecycle_counts_if_it_leaves_nothing() {
        let rule = |more: &str| format!("<Rule><Status>Enabled</Status>{more}</Rule>");
        let old = |days: u32| {
            format!(
                "<NoncurrentVersionExpiration><NoncurrentDays>{days}</NoncurrentDays></NoncurrentVersionExpiration>"
            )
        };
        let markers =
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        let found = |rules: &str| days_of_old(&parsed(rules), &names());
        assert_eq!(found(&rule(&(old(3) + markers))), Some(3));
        assert_eq!(
            found(&(rule(&old(3)) + &rule(markers) + &rule(&old(5)))),
            Some(3)
        );
        assert_eq!(found(&rule(&old(3))), None);
        assert_eq!(found(&rule(markers)), None);
        assert_eq!(found(""), None);
        // The rule covers only one of the templates.
        let filter = "<Filter><Prefix>u/</Prefix></Filter>";
        assert_eq!(found(&rule(&(old(3) + markers + filter))), None);
        let newest = "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays><NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>";
        assert_eq!(found(&rule(&(newest.to_owned() + markers))), None);
    }
}
