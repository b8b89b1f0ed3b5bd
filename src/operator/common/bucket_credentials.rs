//! Reads the credentials and the CA bundle of a bucket from the Secrets that a `BackupLocation` or
//! a store's witness references, and builds the files through which pods access the bucket.
//!
//! Secret values never appear in messages or `Debug` output. Callers detect changes by the Secrets'
//! versions.

use std::collections::BTreeMap;

use domicile_api::conditions::reasons;
use domicile_api::object_storage::BucketRef;
use domicile_api::secrets::{SecretKeyRef, files};
use domicile_backup::mounted_secret::{BackupDestination, BucketCredentials, DESTINATION_FILE};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, ResourceExt};

use crate::common::context::call_api;
use crate::common::effective_policy::Problem;

/// Bucket credentials, with the versions of the Secrets that they came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedCredentials {
    /// The referenced values. With workload identity, this is at most a CA bundle.
    pub access: BucketCredentials,
    /// `UID@resourceVersion` of each source Secret.
    pub versions: Vec<String>,
}

/// Reads the values that `bucket` references. `parent` is the path of the field that contains it.
///
/// The inner error describes a missing or invalid value that the user must fix. The outer error is
/// a Kubernetes API failure.
pub async fn read_credentials(
    client: &Client,
    namespace: &str,
    parent: &str,
    bucket: &BucketRef<'_>,
) -> anyhow::Result<Result<ResolvedCredentials, Problem>> {
    let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let mut secrets = BTreeMap::new();
    for credential in &bucket.credentials {
        let name = &credential.key.name;
        if !secrets.contains_key(name) {
            let secret = call_api("get the bucket credentials Secret", api.get_opt(name)).await?;
            secrets.insert(name.clone(), secret);
        }
    }
    Ok(extract_credentials(parent, bucket, &secrets))
}

fn extract_credentials(
    parent: &str,
    bucket: &BucketRef<'_>,
    secrets: &BTreeMap<String, Option<Secret>>,
) -> Result<ResolvedCredentials, Problem> {
    let mut access = BucketCredentials::default();
    for credential in &bucket.credentials {
        let field = format!("{parent}.{}.{}", bucket.field, credential.field);
        let value = secret_value(credential.key, &field, secrets)?;
        if credential.file != files::CA && std::str::from_utf8(&value).is_err() {
            return Err(credentials_missing(format!(
                "the value referenced by {field} is not valid UTF-8; correct the Secret"
            )));
        }
        access.files.insert(credential.file.to_owned(), value);
    }
    let version = |secret: &Secret| {
        let (uid, version) = (secret.uid(), secret.resource_version());
        format!(
            "{}@{}",
            uid.unwrap_or_default(),
            version.unwrap_or_default()
        )
    };
    Ok(ResolvedCredentials {
        access,
        versions: secrets.values().flatten().map(version).collect(),
    })
}

fn secret_value(
    source: &SecretKeyRef,
    field: &str,
    secrets: &BTreeMap<String, Option<Secret>>,
) -> Result<Vec<u8>, Problem> {
    let SecretKeyRef { name, key } = source;
    let Some(secret) = secrets.get(name).and_then(Option::as_ref) else {
        return Err(credentials_missing(format!(
            "Secret {name}, referenced by {field}, does not exist; create it or correct the name"
        )));
    };
    let data = secret.data.as_ref().and_then(|data| data.get(key));
    let non_empty = data.filter(|bytes| !bytes.0.trim_ascii().is_empty());
    non_empty.map(|bytes| bytes.0.clone()).ok_or_else(|| {
        credentials_missing(format!(
            "Secret {name}, referenced by {field}, has no value for the key {key}; add it or correct the key name"
        ))
    })
}

fn credentials_missing(message: String) -> Problem {
    Problem::new(reasons::CREDENTIALS_MISSING, message)
}

/// The contents of a Secret, by file name.
pub type SecretFiles = BTreeMap<String, Vec<u8>>;

/// Returns the files with the bucket configuration and credentials.
pub fn bucket_files(
    folder: &BackupDestination,
    credentials: &ResolvedCredentials,
) -> anyhow::Result<SecretFiles> {
    let mut files = credentials.access.files.clone();
    files.insert(DESTINATION_FILE.to_owned(), serde_json::to_vec(folder)?);
    Ok(files)
}

/// Returns a directory in a bucket. `dir` is relative to the prefix and ends with a slash.
#[must_use]
pub fn bucket_folder(bucket: &BucketRef<'_>, dir: &str) -> BackupDestination {
    let prefix = bucket.prefix.map(|prefix| format!("{prefix}/"));
    BackupDestination {
        bucket: bucket.config.clone(),
        folder: prefix.unwrap_or_default() + dir,
        store_uid: String::new(),
        tail_seconds: 0,
        gone_after_days: None,
        oldest_day: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_api::privacy_data_store::Witness;
    use serde_json::json;

    #[test]
    fn missing_value_error_names_the_referencing_field() {
        let secret_ref =
            |name: &str, key: &str| json!({ "secretKeyRef": { "name": name, "key": key } });
        let s3 = json!({
            "bucket": "records", "accessKeyIdFrom": secret_ref("s3", "id"), "secretAccessKeyFrom": secret_ref("s3", "secret"), "caFrom": secret_ref("ca", "pem"),
        });
        let spec: Witness = serde_json::from_value(json!({ "s3": s3 })).unwrap();
        let s3 = spec.bucket();
        let secret = |data: serde_json::Value| {
            let secret =
                json!({ "metadata": { "uid": "u", "resourceVersion": "7" }, "data": data });
            serde_json::from_value::<Secret>(secret).unwrap()
        };
        let mut secrets = BTreeMap::from([
            ("s3".to_owned(), Some(secret(json!({ "id": "aWQ=" })))),
            ("ca".to_owned(), None),
        ]);
        let error_message = |secrets: &_| {
            extract_credentials("spec", &s3, secrets)
                .unwrap_err()
                .message
        };
        let message = error_message(&secrets);
        assert!(
            message.contains("secretAccessKeyFrom") && message.contains("the key secret"),
            "{message}"
        );
        let complete = secret(json!({ "id": "aWQ=", "secret": "c2VjcmV0" }));
        secrets.insert("s3".into(), Some(complete));
        let message = error_message(&secrets);
        assert!(
            message.contains("Secret ca, referenced by spec.s3.caFrom"),
            "{message}"
        );
        secrets.insert("ca".into(), Some(secret(json!({ "pem": "cGVt" }))));
        let credentials = extract_credentials("spec", &s3, &secrets).unwrap();
        assert_eq!(credentials.access.files[files::ACCESS_KEY_ID], b"id");
        assert_eq!(credentials.versions, ["u@7", "u@7"]);
        assert!(!format!("{credentials:?}").contains("secret"));
    }

    #[test]
    fn error_names_the_field_of_the_provider() {
        let key = json!({ "secretKeyRef": { "name": "google", "key": "key.json" } });
        let spec = json!({ "gcs": { "bucket": "votes", "serviceAccountKeyFrom": key } });
        let spec: Witness = serde_json::from_value(spec).unwrap();
        let result = extract_credentials("spec.witness", &spec.bucket(), &BTreeMap::new());
        let message = result.unwrap_err().message;
        assert!(
            message.contains("spec.witness.gcs.serviceAccountKeyFrom"),
            "{message}"
        );
    }

    /// Instances of an earlier release read these files during an upgrade.
    #[test]
    fn files_for_an_access_key_keep_their_released_format() {
        let spec = json!({ "s3": { "bucket": "b", "prefix": "p" } });
        let spec: Witness = serde_json::from_value(spec).unwrap();
        let credentials = ResolvedCredentials {
            access: BucketCredentials::from_access_key("id", "secret"),
            versions: Vec::new(),
        };
        let place = r#"{"bucket":{"bucket":"b","signingRegion":"us-east-1","prefixes":[],"objects":[]},"folder":"p/n/s/","storeUid":"","tailSeconds":0}"#;
        let expected = [
            ("access-key-id", "id"),
            ("secret-access-key", "secret"),
            ("place.json", place),
        ];
        assert_eq!(
            bucket_files(&bucket_folder(&spec.bucket(), "n/s/"), &credentials).unwrap(),
            SecretFiles::from(expected.map(|(name, text)| (name.into(), text.into())))
        );
    }
}
