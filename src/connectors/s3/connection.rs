//! Builds the S3 connector's client for the configured bucket, with the access key and CA bundle
//! that are currently mounted.
//!
//! The HTTP client and its connections are reused until the CA bundle changes.

use std::path::Path;

use domicile_api::rights_targets::files;
use domicile_buckets::ObjectStoreClient;
use domicile_buckets::http::HttpClient;
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::credentials::{read_ca_bundle, read_secret};
use domicile_ledger::workflow_file::ObjectStore;
use domicile_shared::target_error::TargetError;
use tokio::sync::Mutex;

/// The CA bundle, if any, and the HTTP client that was built with it.
pub type CachedClient = Mutex<Option<(Option<Vec<u8>>, HttpClient)>>;

/// Reads the credentials and returns a bucket client for one batch.
pub async fn open_bucket(
    config: &ObjectStore,
    credentials: &Path,
    cache: &CachedClient,
    limits: &ConnectorLimits,
) -> Result<ObjectStoreClient, TargetError> {
    let key = read_secret(credentials, files::ACCESS_KEY_ID)?;
    let secret = read_secret(credentials, files::SECRET_ACCESS_KEY)?;
    let ca = read_ca_bundle(credentials)?;
    let mut cache = cache.lock().await;
    let http = match &*cache {
        Some((cached_ca, http)) if *cached_ca == ca => http.clone(),
        _ => {
            let http = HttpClient::new(ca.as_deref(), limits.connect, limits.response)?;
            *cache = Some((ca, http.clone()));
            http
        }
    };
    Ok(ObjectStoreClient::new(config, &key, &secret, http)?.for_one_batch())
}
