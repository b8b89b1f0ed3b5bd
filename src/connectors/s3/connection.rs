//! Builds the connector's client for the configured bucket, with the credentials and CA bundle
//! that are currently mounted.
//!
//! The HTTP client and its connections are reused until the CA bundle changes.

use std::path::Path;

use domicile_api::rights_targets::files;
use domicile_buckets::{BucketCredentials, ObjectStoreClient};
use domicile_cloud::http::HttpClient;
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::credentials::{read_secret, read_target_ca};
use domicile_requests::workflow_file::{ObjectStore, TargetLogin};
use domicile_shared::target_error::TargetError;
use tokio::sync::Mutex;

/// The CA bundle, if any, and the HTTP client that was built with it.
pub type CachedClient = Mutex<Option<(Option<Vec<u8>>, HttpClient)>>;

/// Reads the credentials and returns a bucket client for one batch.
pub async fn open_bucket(
    config: &ObjectStore,
    credentials: &Path,
    login: &TargetLogin,
    cache: &CachedClient,
    limits: &ConnectorLimits,
) -> Result<ObjectStoreClient, TargetError> {
    let mut secrets = BucketCredentials::default();
    // A configuration that an earlier operator wrote does not mention a mounted token.
    let session_token = Some(files::SESSION_TOKEN)
        .filter(|file| login.session_token || credentials.join(file).exists());
    for &file in BucketCredentials::required_files(config)
        .iter()
        .chain(&session_token)
    {
        secrets
            .files
            .insert(file.to_owned(), read_secret(credentials, file)?.into());
    }
    let ca = read_target_ca(credentials, login)?;
    let mut cache = cache.lock().await;
    let http = match &*cache {
        Some((cached_ca, http)) if *cached_ca == ca => http.clone(),
        _ => {
            let http = HttpClient::new(ca.as_deref(), limits.connect, limits.response)?;
            *cache = Some((ca, http.clone()));
            http
        }
    };
    Ok(ObjectStoreClient::new(config, &secrets, http)?.for_one_batch())
}

#[cfg(test)]
mod tests {
    use domicile_api::rights_targets::Target;
    use domicile_shared::target_error::FailureReason;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn missing_session_token_is_an_error_only_if_the_target_has_one() {
        let dir = std::env::temp_dir().join(format!("domicile-s3-login-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        for file in [files::ACCESS_KEY_ID, files::SECRET_ACCESS_KEY] {
            std::fs::write(dir.join(file), "key").unwrap();
        }
        let open = async |target: &serde_json::Value| {
            let target: Target = serde_json::from_value(target.clone()).unwrap();
            let (config, login) = (target.bucket().unwrap().config, target.login());
            let (cache, limits) = (CachedClient::default(), ConnectorLimits::default());
            let opened = open_bucket(&config, &dir, &login, &cache, &limits).await;
            opened.err()
        };
        let secret = json!({ "secretKeyRef": { "name": "s3", "key": "k" } });
        let mut target = json!({ "name": "uploads", "type": "S3", "s3": {
            "bucket": "uploads", "accessKeyIdFrom": secret, "secretAccessKeyFrom": secret,
        } });
        let without_token = open(&target).await;
        target["s3"]["sessionTokenFrom"] = secret;
        let unmounted = open(&target).await;
        std::fs::write(dir.join(files::SESSION_TOKEN), "token").unwrap();
        let mounted = open(&target).await;
        std::fs::remove_dir_all(&dir).unwrap();
        assert_eq!((without_token, mounted), (None, None));
        let error = unmounted.unwrap();
        assert_eq!(error.reason, FailureReason::Credentials);
        assert!(error.detail.contains(files::SESSION_TOKEN), "{error:?}");
    }
}
