//! Reads bucket credentials from the Secrets that a `BackupLocation` references.
//!
//! Secret values never appear in messages or `Debug` output. Callers detect changes by the Secrets'
//! versions.

use std::collections::BTreeMap;

use domicile_api::backup_location::S3Location;
use domicile_api::conditions::reasons;
use domicile_api::rights_targets::SecretSource;
use domicile_backup::place::BucketAccess;
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, ResourceExt};

use crate::common::context::bounded;
use crate::common::policy_use::Problem;

/// Bucket credentials, with the versions of the Secrets that they came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    /// The access key and optional CA bundle.
    pub access: BucketAccess,
    /// `UID@resourceVersion` of each source Secret.
    pub versions: Vec<String>,
}

/// Reads the access key and the optional CA bundle.
///
/// The inner error describes a missing or invalid value that the user must fix. The outer error is
/// a Kubernetes API failure.
pub async fn read(
    client: &Client,
    namespace: &str,
    s3: &S3Location,
) -> anyhow::Result<Result<Credentials, Problem>> {
    let api: Api<Secret> = Api::namespaced(client.clone(), namespace);
    let mut secrets = BTreeMap::new();
    let sources = [&s3.access_key_id_from, &s3.secret_access_key_from];
    for source in sources.into_iter().chain(&s3.ca_from) {
        let name = &source.secret_key_ref.name;
        if !secrets.contains_key(name) {
            let found = bounded("get the bucket credentials Secret", api.get_opt(name)).await?;
            secrets.insert(name.clone(), found);
        }
    }
    Ok(take(s3, &secrets))
}

fn take(
    s3: &S3Location,
    secrets: &BTreeMap<String, Option<Secret>>,
) -> Result<Credentials, Problem> {
    let text = |source, field| {
        let bytes = value(source, field, secrets)?;
        String::from_utf8(bytes).map_err(|_| {
            missing(format!(
                "the value referenced by spec.s3.{field} is not valid UTF-8; correct the Secret"
            ))
        })
    };
    let access = BucketAccess {
        key_id: text(&s3.access_key_id_from, "accessKeyIdFrom")?,
        secret: text(&s3.secret_access_key_from, "secretAccessKeyFrom")?,
        ca: match &s3.ca_from {
            Some(source) => Some(value(source, "caFrom", secrets)?),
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
    Ok(Credentials {
        access,
        versions: secrets.values().flatten().map(version).collect(),
    })
}

fn value(
    source: &SecretSource,
    field: &str,
    secrets: &BTreeMap<String, Option<Secret>>,
) -> Result<Vec<u8>, Problem> {
    let (name, key) = (&source.secret_key_ref.name, &source.secret_key_ref.key);
    let Some(secret) = secrets.get(name).and_then(Option::as_ref) else {
        return Err(missing(format!(
            "Secret {name}, referenced by spec.s3.{field}, does not exist; create it or correct the name"
        )));
    };
    let data = secret.data.as_ref().and_then(|data| data.get(key));
    let found = data.filter(|bytes| !bytes.0.trim_ascii().is_empty());
    found.map(|bytes| bytes.0.clone()).ok_or_else(|| {
        missing(format!(
            "Secret {name}, referenced by spec.s3.{field}, has no value for the key {key}; add it or correct the key name"
        ))
    })
}

fn missing(message: String) -> Problem {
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
    fn what_is_missing_is_named_with_the_field_that_asks_for_it() {
        let of = |name: &str, key: &str| json!({ "secretKeyRef": { "name": name, "key": key } });
        let s3 = json!({
            "bucket": "records", "accessKeyIdFrom": of("s3", "id"), "secretAccessKeyFrom": of("s3", "secret"), "caFrom": of("ca", "pem"),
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
        let words = |secrets: &_| take(&s3, secrets).unwrap_err().message;
        let said = words(&secrets);
        assert!(
            said.contains("secretAccessKeyFrom") && said.contains("the key secret"),
            "{said}"
        );
        let whole = secret(json!({ "id": "aWQ=", "secret": "c2VjcmV0" }));
        secrets.insert("s3".into(), Some(whole));
        let said = words(&secrets);
        assert!(
            said.contains("Secret ca, referenced by spec.s3.caFrom"),
            "{said}"
        );
        secrets.insert("ca".into(), Some(secret(json!({ "pem": "cGVt" }))));
        let found = take(&s3, &secrets).unwrap();
        assert_eq!(found.access.key_id, "id");
        assert_eq!(found.versions, ["u@7", "u@7"]);
        assert!(!format!("{found:?}").contains("secret"));
    }
}
