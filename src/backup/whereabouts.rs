//! Reads a bucket's configuration, and checks its location and replication against the Region in
//! which the bucket must be.
//!
//! Missing information is never taken to mean that the bucket is in the Region or is not
//! replicated.

use domicile_api::backup_location::BucketSeen;
use domicile_api::region::BucketWitnesses;
use domicile_buckets::{Element, Question, Store, location};
use domicile_ledger::failure::{Failure, Reason};

/// The result of inspecting a bucket's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Told {
    /// The settings that could be read.
    pub seen: BucketSeen,
    /// The operations that the access key was denied, each with the permission that it requires.
    pub denied: Vec<&'static str>,
}

const LOCATION: &str = "read the bucket's region (s3:GetBucketLocation)";
const REPLICATION: &str = "read the replication configuration (s3:GetReplicationConfiguration)";
const VERSIONING: &str = "read the versioning configuration (s3:GetBucketVersioning)";
const LOCK: &str = "read the Object Lock configuration (s3:GetBucketObjectLockConfiguration)";
const LIFECYCLE: &str = "read the lifecycle configuration (s3:GetLifecycleConfiguration)";
/// Storage classes whose objects must be restored hours before they can be read.
const ARCHIVES: [&str; 2] = ["GLACIER", "DEEP_ARCHIVE"];

/// Reads a bucket's configuration. `backup_prefix` selects the relevant lifecycle rules.
///
/// Fails if the object store is unreachable, the bucket does not exist, or the credentials are
/// rejected.
pub async fn ask(store: &Store, folder: &str) -> Result<Told, Failure> {
    let mut told = Told::default();
    let region = setting(store, "location", LOCATION, &mut told.denied).await?;
    told.seen.region = region.as_ref().and_then(location).map(str::to_owned);
    if region.is_some() && told.seen.region.is_none() && store.amazon {
        told.seen.region = Some("us-east-1".to_owned());
    }
    if let Some(rules) = setting(store, "replication", REPLICATION, &mut told.denied).await? {
        told.seen.replicated_to = destinations(&rules);
    }
    let versions = setting(store, "versioning", VERSIONING, &mut told.denied).await?;
    told.seen.versions = versions.is_some_and(|v| !v.text_of("Status").is_empty());
    let lock = setting(store, "object-lock", LOCK, &mut told.denied).await?;
    told.seen.lock_days = lock.as_ref().and_then(lock_days);
    let rules = match setting(store, "lifecycle", LIFECYCLE, &mut told.denied).await {
        // Some object stores do not support lifecycle rules, and return an unrelated response.
        Err(failure) if failure.reason == Reason::Protocol => None,
        rules => rules?,
    };
    if let Some(rules) = rules {
        let days = |of: fn(&Element) -> Option<i32>| {
            let rules = rules.all("Rule").filter(|rule| concerns(rule, folder));
            rules.filter_map(of).min()
        };
        told.seen.expires_after_days = days(expires);
        told.seen.archived_after_days = days(archives);
    }
    Ok(told)
}

/// Reads one bucket subresource. Returns `None` if it is not set or access is denied, and records a
/// denial in `denied`.
async fn setting(
    store: &Store,
    what: &str,
    doing: &'static str,
    denied: &mut Vec<&'static str>,
) -> Result<Option<Element>, Failure> {
    match store.ask(Question::get(&[(what, "")], doing)).await {
        Ok(answer) => Ok(Some(answer)),
        Err(fault) if fault.code == "AccessDenied" => {
            denied.push(doing);
            Ok(None)
        }
        // The setting is not configured, or the object store does not support it.
        Err(fault) if fault.failure.reason == Reason::Refused => Ok(None),
        Err(fault) => Err(fault.failure),
    }
}

fn destinations(rules: &Element) -> Vec<String> {
    let enabled = rules
        .all("Rule")
        .filter(|r| r.text_of("Status") == "Enabled");
    let mut all: Vec<String> = enabled
        .map(|rule| {
            let to = rule.child("Destination");
            let arn = to.map_or("", |to| to.text_of("Bucket"));
            let bucket = arn.rsplit(':').next().unwrap_or_default();
            let plain = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
            if !bucket.is_empty() && bucket.len() <= 63 && bucket.chars().all(plain) {
                bucket.to_owned()
            } else {
                "a bucket without a name".to_owned()
            }
        })
        .collect();
    all.sort_unstable();
    all.dedup();
    all.truncate(16);
    all
}

fn lock_days(lock: &Element) -> Option<i32> {
    let retention = lock.child("Rule")?.child("DefaultRetention")?;
    let days = retention.text_of("Days").parse::<i32>().ok();
    let years = retention.text_of("Years").parse::<i32>().ok();
    days.or_else(|| years.map(|years| years.saturating_mul(366)))
}

/// Returns whether a lifecycle rule applies to any object under `backup_prefix`. Backup objects
/// have no tags.
fn concerns(rule: &Element, folder: &str) -> bool {
    let filter = rule.child("Filter");
    let both = filter.and_then(|filter| filter.child("And"));
    let of = both.or(filter).unwrap_or(rule);
    let prefix = of.text_of("Prefix");
    let touches = folder.starts_with(prefix) || prefix.starts_with(folder);
    rule.text_of("Status") == "Enabled" && of.child("Tag").is_none() && touches
}

fn expires(rule: &Element) -> Option<i32> {
    after(rule.child("Expiration")?)
}

fn archives(rule: &Element) -> Option<i32> {
    let moves = rule.all("Transition");
    let moves = moves.filter(|to| ARCHIVES.contains(&to.text_of("StorageClass")));
    moves.filter_map(after).min()
}

/// Returns the object age in days at which a lifecycle action applies. An action with a fixed date
/// counts as immediate.
fn after(what: &Element) -> Option<i32> {
    let days = what.child("Days").and_then(|days| days.text.parse().ok());
    days.or_else(|| what.child("Date").map(|_| 0))
}

/// Why a bucket cannot be accepted as being in a Region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Doubt {
    /// The bucket is outside the Region, or replicates to another bucket.
    Outside(String),
    /// The bucket's location or replication cannot be determined.
    Unknown(String),
}

impl Doubt {
    /// Returns the problem and its remedy.
    #[must_use]
    pub fn words(&self) -> &str {
        match self {
            Self::Outside(words) | Self::Unknown(words) => words,
        }
    }
}

/// Checks that the location of an object store's buckets can be trusted. If this fails, the object
/// store must not be contacted.
///
/// Amazon S3 (no `endpoint`) reports locations reliably. Any other endpoint can report anything, so
/// an administrator must list it in the Region.
pub fn vouched(
    endpoint: Option<&str>,
    region: &str,
    witnesses: Option<&BucketWitnesses>,
) -> Result<(), Doubt> {
    let Some(at) = endpoint else {
        return Ok(());
    };
    let same = |known: &String| known.trim_end_matches('/') == at.trim_end_matches('/');
    if witnesses.is_some_and(|witnesses| witnesses.endpoints.iter().any(same)) {
        return Ok(());
    }
    Err(Doubt::Unknown(format!(
        "the location of the object store at {at} is unknown; if the object store keeps all of its data in Region {region}, ask an \
         administrator to add its URL to the Region's spec.buckets.endpoints"
    )))
}

/// Checks a bucket's configuration against the Region in which it must be. `endpoint` is `None` for
/// Amazon S3.
pub fn judge(
    told: &Told,
    endpoint: Option<&str>,
    region: &str,
    witnesses: Option<&BucketWitnesses>,
) -> Result<(), Doubt> {
    if !told.seen.replicated_to.is_empty() {
        return Err(Doubt::Outside(format!(
            "the bucket replicates its objects to {}, whose location is unknown; disable the replication, or use a bucket that is not \
             replicated",
            told.seen.replicated_to.join(", ")
        )));
    }
    if told.denied.contains(&REPLICATION) {
        return Err(Doubt::Unknown(format!(
            "cannot check whether the bucket is replicated; allow the access key to {REPLICATION}"
        )));
    }
    vouched(endpoint, region, witnesses)?;
    if endpoint.is_some() {
        return Ok(());
    }
    let here = |said: &String| witnesses.is_some_and(|w| w.regions.contains(said));
    match &told.seen.region {
        Some(said) if here(said) => Ok(()),
        Some(said) => Err(Doubt::Outside(format!(
            "the bucket is in {said}, which is not listed in spec.buckets.regions of Region {region}; correct the BackupLocation, or \
             add {said} to that list if it is part of the Region"
        ))),
        None => Err(Doubt::Unknown(format!(
            "cannot determine the bucket's location; allow the access key to {LOCATION}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_is_where_it_says_or_where_somebody_vouches_for_it() {
        let list = |all: &[&str]| all.iter().map(|t| (*t).to_owned()).collect::<Vec<_>>();
        let west = BucketWitnesses {
            regions: list(&["us-west-2"]),
            endpoints: list(&["https://objects.west.example/"]),
        };
        let told = |region: Option<&str>, to: &[&str], denied: &[&'static str]| Told {
            seen: BucketSeen {
                region: region.map(str::to_owned),
                replicated_to: list(to),
                ..BucketSeen::default()
            },
            denied: denied.to_vec(),
        };
        let own = Some("https://objects.west.example");
        let judged = |told: &Told, endpoint| judge(told, endpoint, "west", Some(&west));
        assert_eq!(judged(&told(Some("us-west-2"), &[], &[]), None), Ok(()));
        assert_eq!(judged(&told(None, &[], &[]), own), Ok(()));
        // Many object stores report us-east-1 regardless of their location.
        assert_eq!(judged(&told(Some("us-east-1"), &[], &[]), own), Ok(()));
        for outside in [
            judged(&told(Some("us-east-1"), &[], &[]), None),
            judged(&told(Some("us-west-2"), &["copy"], &[]), None),
            judged(&told(None, &["copy"], &[]), own),
            judge(&told(Some("us-west-2"), &[], &[]), None, "west", None),
        ] {
            assert!(matches!(outside, Err(Doubt::Outside(_))), "{outside:?}");
        }
        for unknown in [
            judged(&told(None, &[], &[LOCATION]), None),
            // An unlisted endpoint can report any region.
            judged(
                &told(Some("us-west-2"), &[], &[]),
                Some("https://another.example"),
            ),
            judged(&told(Some("us-west-2"), &[], &[REPLICATION]), None),
        ] {
            assert!(matches!(unknown, Err(Doubt::Unknown(_))), "{unknown:?}");
        }
    }

    #[test]
    fn rules_by_which_backups_would_go_are_seen() {
        let rule = |filter: &str, does: &str| {
            let xml = format!("<Rule>{filter}<Status>Enabled</Status>{does}</Rule>");
            Element::parse(xml.as_bytes()).unwrap()
        };
        let seen = |filter: &str, does: &str| {
            let rule = rule(filter, does);
            let touches = concerns(&rule, "prod/");
            touches.then(|| (expires(&rule), archives(&rule)))
        };
        let deletes = "<Expiration><Days>90</Days></Expiration>";
        for all in ["", "<Prefix/>", "<Filter><Prefix>pro</Prefix></Filter>"] {
            assert_eq!(seen(all, deletes), Some((Some(90), None)), "{all}");
        }
        for other in [
            "<Prefix>test/</Prefix>",
            "<Filter><Tag><Key>a</Key><Value>b</Value></Tag></Filter>",
            "<Filter><And><Prefix/><Tag><Key>a</Key></Tag></And></Filter>",
        ] {
            assert_eq!(seen(other, deletes), None, "{other}");
        }
        let moves = |to: &str| {
            format!("<Transition><Days>1</Days><StorageClass>{to}</StorageClass></Transition>")
        };
        assert_eq!(seen("", &moves("GLACIER")), Some((None, Some(1))));
        assert_eq!(seen("", &moves("STANDARD_IA")), Some((None, None)));
        let versions =
            "<Expiration><ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>";
        assert_eq!(seen("", versions), Some((None, None)));
    }
}
