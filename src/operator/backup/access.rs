//! Decides whether the operator itself may contact the bucket of a `BackupLocation`. The operator
//! opens a bucket only with credentials from [`authorize`].
//!
//! - A `Region` must list the endpoint. Otherwise any user who can create a `BackupLocation` could
//!   make the operator call any address (SSRF), and collect the operator's token there.
//! - An administrator must allow the operator's own identity for the namespace, bucket and endpoint.
//!   Otherwise one tenant could make the operator write to another tenant's bucket.
//!
//! The decision uses the spec and never the status, which may describe an earlier spec or Region.

use domicile_api::conditions::reasons;
use domicile_api::object_storage::BucketRef;
use domicile_api::{BackupLocation, Region};
use domicile_backup::bucket_location::check_endpoint_trusted;
use kube::ResourceExt;
use kube::runtime::reflector::ObjectRef;

use crate::common::allowed_buckets::AllowedBucket;
use crate::common::bucket_credentials::{ResolvedCredentials, read_credentials};
use crate::common::context::Context;
use crate::common::effective_policy::Problem;

/// Returns the problem of a location without a bucket, which the CRD normally rejects.
#[must_use]
pub fn missing_bucket(location: &BackupLocation) -> Problem {
    Problem {
        reason: reasons::INVALID,
        message: format!(
            "BackupLocation {} does not specify a bucket; set the field that spec.type requires",
            location.name_any()
        ),
    }
}

/// Returns the credentials with which the operator may access the location's bucket, or the reason
/// why it may not. The outer error is a Kubernetes API failure.
pub async fn authorize(
    ctx: &Context,
    location: &BackupLocation,
) -> anyhow::Result<Result<ResolvedCredentials, Problem>> {
    let region = ctx.regions.get(&ObjectRef::new(&location.spec.region));
    let namespace = location.namespace().unwrap_or_default();
    match check_access(location, region.as_deref(), &ctx.settings.allowed_buckets) {
        Ok(bucket) => read_credentials(&ctx.client, &namespace, "spec", &bucket).await,
        Err(problem) => Ok(Err(problem)),
    }
}

fn check_access<'a>(
    location: &'a BackupLocation,
    region: Option<&Region>,
    allowed: &[AllowedBucket],
) -> Result<BucketRef<'a>, Problem> {
    let refuse = |reason, message| Err(Problem { reason, message });
    let bucket = location
        .spec
        .bucket()
        .ok_or_else(|| missing_bucket(location))?;
    let (config, name) = (&bucket.config, &location.spec.region);
    let Some(region) = region else {
        let message = format!("Region {name} does not exist; create it or correct spec.region");
        return refuse(reasons::REGION_NOT_FOUND, message);
    };
    let criteria = region.spec.buckets.as_ref();
    if let Err(error) = check_endpoint_trusted(config.endpoint.as_deref(), name, criteria) {
        return refuse(reasons::WHEREABOUTS_UNKNOWN, error.message().to_owned());
    }
    if !config.workload_identity {
        return Ok(bucket);
    }
    // The region becomes part of host names, and `NAME.s3.amazonaws.com` is a third party's bucket.
    if config.signing_region.starts_with("s3") {
        let message = "spec.s3.signingRegion is not a region name; use a name such as us-west-2";
        return refuse(reasons::INVALID, message.to_owned());
    }
    let (namespace, uri) = (location.namespace().unwrap_or_default(), config.uri());
    let endpoint = config.endpoint.as_deref();
    if !allowed
        .iter()
        .any(|entry| entry.matches(&namespace, &uri, endpoint))
    {
        let endpoint = endpoint.map_or_else(String::new, |url| format!(", endpoint: \"{url}\""));
        let message = format!(
            "the operator may not use its workload identity for this namespace and bucket; ask an administrator to add \
             {{namespace: \"{namespace}\", bucket: \"{uri}\"{endpoint}}} to the chart value workloadIdentity.allowedBuckets"
        );
        return refuse(reasons::NAMESPACE_NOT_PERMITTED, message);
    }
    Ok(bucket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    const LISTED: &str = "https://listed.example";

    fn check(mut spec: Value, endpoint: &str, allowed: &[&str]) -> Result<(), Problem> {
        for bucket in spec
            .as_object_mut()
            .unwrap()
            .values_mut()
            .filter(|v| v.is_object())
        {
            bucket["workloadIdentity"] = json!(true);
            bucket["endpoint"] = json!(endpoint);
        }
        spec["region"] = json!("west");
        let mut location = BackupLocation::new("l", serde_json::from_value(spec).unwrap());
        location.metadata.namespace = Some("shop".into());
        let region =
            json!({ "nodes": { "labels": { "a": "b" } }, "buckets": { "endpoints": [LISTED] } });
        let region = Region::new("west", serde_json::from_value(region).unwrap());
        let allowed: Vec<_> = allowed.iter().map(|entry| entry.parse().unwrap()).collect();
        check_access(&location, Some(&region), &allowed).map(drop)
    }

    #[test]
    fn own_identity_needs_an_entry_and_a_listed_endpoint() {
        let container = json!({ "account": "a", "container": "c", "subscriptionId": "s", "resourceGroup": "g" });
        for (uri, spec) in [
            ("s3://b", json!({ "type": "S3", "s3": { "bucket": "b" } })),
            ("gs://b", json!({ "type": "GCS", "gcs": { "bucket": "b" } })),
            (
                "azure://a/c",
                json!({ "type": "AzureBlob", "azureBlob": container }),
            ),
        ] {
            for allowed in [
                &[][..],
                &[
                    "*=*",
                    "other=*@https://listed.example",
                    "*=*@https://other.example",
                ],
            ] {
                let problem = check(spec.clone(), LISTED, allowed).unwrap_err();
                let entry =
                    format!(r#"{{namespace: "shop", bucket: "{uri}", endpoint: "{LISTED}"}}"#);
                assert!(problem.message.contains(&entry), "{problem:?}");
            }
            assert_eq!(
                check(spec.clone(), LISTED, &[&format!("shop={uri}@{LISTED}/")]),
                Ok(())
            );
            let problem = check(
                spec,
                "https://unlisted.example",
                &["*=*@https://unlisted.example"],
            )
            .unwrap_err();
            assert_eq!(problem.reason, reasons::WHEREABOUTS_UNKNOWN);
        }
    }

    #[test]
    fn signing_region_cannot_select_another_host() {
        let spec = json!({ "type": "S3", "s3": { "bucket": "b", "signingRegion": "s3" } });
        assert_eq!(
            check(spec, LISTED, &["*=*"]).unwrap_err().reason,
            reasons::INVALID
        );
    }
}
