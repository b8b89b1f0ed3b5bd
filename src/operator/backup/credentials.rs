//! Reads the S3 access key and CA bundle for a backup bucket from the Secrets that a
//! `BackupLocation` (the custom resource that describes the bucket) references.
//!
//! Secret values never appear in messages or `Debug` output. Callers detect changes by the Secrets'
//! versions.

use std::collections::BTreeMap;

use domicile_api::backup_location::S3Location;
use domicile_api::conditions::reasons;
use domicile_api::rights_targets::SecretSource;
use domicile_backup::mounted_secret::BucketCredentials;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, ResourceExt};

use crate::common::context::call_api;
use crate::common::effective_policy::Problem;

/// Bucket credentials, with the versions of the Secrets that they came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedCredentials {
    /// The access key and optional CA bundle.
    pub access: BucketCredentials,
    /// `UID@resourceVersion` of each source Secret.
    pub versions: Vec<String>,
}

/// Reads the access key and the optional CA bundle.
///
/// The inner error describes a missing or invalid value that the user must fix. The outer error is
/// a Kubernetes API failure.
pub async fn read_credentials(
    client: &Client,
    namespace: &str,
    s3: &S3Location,
) -> anyhow::Result<Result<ResolvedCredentials, Problem>> {
    let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let mut secrets = BTreeMap::new();
    let sources = [&s3.access_key_id_from, &s3.secret_access_key_from];
    for source in sources.into_iter().chain(&s3.ca_from) {
        let name = &source.secret_key_ref.name;
        if !secrets.contains_key(name) {
            let secret = call_api("get the bucket credentials Secret", api.get_opt(name)).await?;
            secrets.insert(name.clone(), secret);
        }
    }
    Ok(extract_credentials(s3, &secrets))
}

fn extract_credentials(
    s3: &S3Location,
    secrets: &BTreeMap<String, Option<Secret>>,
) -> Result<ResolvedCredentials, Problem> {
    let text = |source, field| {
        let bytes = secret_value(source, field, secrets)?;
        String::from_utf8(bytes).map_err(|_| {
            credentials_missing(format!(
                "the value referenced by spec.s3.{field} is not valid UTF-8; correct the Secret"
            ))
        })
    };
    let access = BucketCredentials {
        key_id: text(&s3.access_key_id_from, "accessKeyIdFrom")?,
        secret: text(&s3.secret_access_key_from, "secretAccessKeyFrom")?,
        ca: match &s3.ca_from {
            Some(source) => Some(secret_value(source, "caFrom", secrets)?),
            None => None,
        },
    };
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
    source: &SecretSource,
    field: &str,
    secrets: &BTreeMap<String, Option<Secret>>,
) -> Result<Vec<u8>, Problem> {
    let (name, key) = (&source.secret_key_ref.name, &source.secret_key_ref.key);
    let Some(secret) = secrets.get(name).and_then(Option::as_ref) else {
        return Err(credentials_missing(format!(
            "Secret {name}, referenced by spec.s3.{field}, does not exist; create it or correct the name"
        )));
    };
    let data = secret.data.as_ref().and_then(|data| data.get(key));
    let non_empty = data.filter(|bytes| !bytes.0.trim_ascii().is_empty());
    non_empty.map(|bytes| bytes.0.clone()).ok_or_else(|| {
        credentials_missing(format!(
            "Secret {name}, referenced by spec.s3.{field}, has no value for the key {key}; add it or correct the key name"
        ))
    })
}

fn credentials_missing(message: String) -> Problem {
    Problem {
        reason: reasons::CREDENTIALS_MISSING,
        message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn missing_value_error_names_the_referencing_field() {
        let secret_ref =
            |name: &str, key: &str| json!({ "secretKeyRef": { "name": name, "key": key } });
        let s3 = json!({
            "bucket": "records", "accessKeyIdFrom": secret_ref("s3", "id"), "secretAccessKeyFrom": secret_ref("s3", "secret"), "caFrom": secret_ref("ca", "pem"),
        });
        let s3: S3Location = serde_json::from_value(s3).unwrap();
        let secret = |data: serde_json::Value| {
            let secret =
                json!({ "metadata": { "uid": "u", "resourceVersion": "7" }, "data": data });
            serde_json::from_value::<Secret>(secret).unwrap()
        };
        let mut secrets = BTreeMap::from([
            ("s3".to_owned(), Some(secret(json!({ "id": "aWQ=" })))),
            ("ca".to_owned(), None),
        ]);
        let error_message = |secrets: &_| extract_credentials(&s3, secrets).unwrap_err().message;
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
        let credentials = extract_credentials(&s3, &secrets).unwrap();
        assert_eq!(credentials.access.key_id, "id");
        assert_eq!(credentials.versions, ["u@7", "u@7"]);
        assert!(!format!("{credentials:?}").contains("secret"));
    }
}
