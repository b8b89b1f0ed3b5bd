//! Stores the witness in an object storage bucket, for instances that span an even number of
//! Kubernetes clusters. The witness is a passive voter that breaks ties in elections of the
//! primary.
//!
//! The object holds only votes, and no data. A bucket is used only after a test has shown that it
//! enforces conditional writes, because some object stores accept two conflicting writes. If no
//! bucket is configured, the witness in the API server is used.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::task::JoinHandle;
use tokio::time::interval;
use tracing::{info, warn};
use uuid::Uuid;

use crate::agent::voter_ids::BUCKET_WITNESS_UID_PREFIX;
use crate::apiserver::store_view::WitnessStorage;
use domicile_backup::bucket::BackupBucket;
use domicile_backup::mounted_secret::BackupSecret;

/// The name of the witness object in this PostgreSQL cluster's directory of the bucket.
const WITNESS_OBJECT: &str = "witness.json";
/// Interval for rereading the mounted configuration and retrying the bucket test.
const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Why the witness bucket cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum UnusableBucketError {
    #[error("the witness bucket is still being checked")]
    Untested,
    /// The configuration is unreadable, or the bucket failed the test.
    #[error("{0}")]
    Failed(String),
}

/// The mounted configuration, and either the tested bucket or the reason why it is unusable.
#[derive(Clone)]
struct BucketState {
    config: Option<BackupSecret>,
    bucket: Result<Arc<BackupBucket>, UnusableBucketError>,
}

/// `None` if no bucket is configured.
type SharedBucketState = Arc<Mutex<Option<BucketState>>>;

fn lock(state: &SharedBucketState) -> MutexGuard<'_, Option<BucketState>> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Witness storage that uses the bucket if one is configured, and the API server otherwise.
pub struct BucketWitness {
    fallback: Arc<dyn WitnessStorage>,
    state: SharedBucketState,
    task: JoinHandle<()>,
}

impl std::fmt::Debug for BucketWitness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BucketWitness")
            .field("fallback", &self.fallback)
            .finish_non_exhaustive()
    }
}

impl Drop for BucketWitness {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl BucketWitness {
    /// Starts watching the configuration in `config_dir`. The bucket is tested in advance, because
    /// the test takes longer than a vote may.
    #[must_use]
    pub fn start(config_dir: PathBuf, instance: &str, fallback: Arc<dyn WitnessStorage>) -> Self {
        let state = Arc::new(Mutex::new(read_config(&config_dir)));
        // Each instance has its own test object, so that concurrent tests do not interfere.
        let test_object = format!("trial-{instance}.json");
        let task = tokio::spawn(watch_config(config_dir, test_object, state.clone()));
        Self {
            fallback,
            state,
            task,
        }
    }

    /// Returns the bucket, or `None` if the witness is in the API server.
    fn bucket(&self) -> anyhow::Result<Option<Arc<BackupBucket>>> {
        let current = lock(&self.state).clone();
        current
            .map(|current| current.bucket)
            .transpose()
            .map_err(anyhow::Error::new)
    }
}

/// Reads the mounted configuration, without testing the bucket.
fn read_config(config_dir: &Path) -> Option<BucketState> {
    match BackupSecret::read(config_dir) {
        Ok(None) => None,
        Ok(config) => Some(BucketState {
            config,
            bucket: Err(UnusableBucketError::Untested),
        }),
        Err(e) => Some(BucketState {
            config: None,
            bucket: Err(UnusableBucketError::Failed(format!("{e:#}"))),
        }),
    }
}

/// Keeps `state` in sync with the mounted configuration, forever.
async fn watch_config(config_dir: PathBuf, test_object: String, state: SharedBucketState) {
    let mut ticker = interval(CONFIG_POLL_INTERVAL);
    loop {
        ticker.tick().await;
        let previous = lock(&state).clone();
        let mut next = read_config(&config_dir);
        if let Some(current) = &mut next
            && let Some(config) = &current.config
        {
            let unchanged = previous.as_ref().filter(|b| b.config == current.config);
            if unchanged.is_some_and(|b| b.bucket.is_ok()) {
                continue;
            }
            current.bucket = open_and_verify(config, &test_object)
                .await
                .map_err(|e| UnusableBucketError::Failed(format!("{e:#}")));
        }
        let error_of = |current: &Option<BucketState>| {
            current
                .as_ref()
                .and_then(|current| current.bucket.as_ref().err().cloned())
        };
        match (&next, error_of(&next)) {
            (_, Some(error)) if error_of(&previous).as_ref() != Some(&error) => {
                warn!(reason = %error, "the witness bucket is not usable");
            }
            (Some(_), None) => info!("the witness bucket is usable"),
            _ => {}
        }
        *lock(&state) = next;
    }
}

async fn open_and_verify(
    config: &BackupSecret,
    test_object: &str,
) -> anyhow::Result<Arc<BackupBucket>> {
    let bucket = BackupBucket::open(&config.destination, &config.credentials)?;
    verify_conditional_writes(&bucket, test_object).await?;
    Ok(Arc::new(bucket))
}

/// Verifies that only one of two writes with the same precondition succeeds. The test object is
/// left in place, because deleting it would require another permission.
async fn verify_conditional_writes(bucket: &BackupBucket, test_object: &str) -> anyhow::Result<()> {
    bucket.compare_and_swap(test_object, None, "0").await?;
    let etag = bucket
        .get_with_etag(test_object)
        .await?
        .map(|(_, etag)| etag);
    let etag = etag.context("the bucket did not return a test object that was just written")?;
    let text = |label: &str| format!("{label} {}", Uuid::new_v4());
    let recreated = bucket
        .compare_and_swap(test_object, None, text("1"))
        .await?;
    let first = bucket
        .compare_and_swap(test_object, Some(&etag), text("2"))
        .await?;
    let second = bucket
        .compare_and_swap(test_object, Some(&etag), text("3"))
        .await?;
    if recreated || !first || second {
        bail!(
            "the object store does not enforce conditional writes (If-Match, If-None-Match), so two clusters could both win the witness \
             vote; use another object store"
        );
    }
    Ok(())
}

/// Reads the witness object, creating it if it is missing. It has the form of a ConfigMap, with the
/// ETag as its `resourceVersion`.
async fn read_or_create(bucket: &BackupBucket) -> anyhow::Result<ConfigMap> {
    loop {
        if let Some((text, etag)) = bucket.get_with_etag(WITNESS_OBJECT).await? {
            let mut object: ConfigMap = serde_json::from_slice(&text)
                .context("invalid content; delete the object so that a new witness replaces it")?;
            object.metadata.resource_version = Some(etag);
            return Ok(object);
        }
        // The first reader creates the object. After a deletion, it returns with a new UID, as a
        // different voter.
        let mut created = ConfigMap::default();
        created.metadata.uid = Some(format!("{BUCKET_WITNESS_UID_PREFIX}{}", Uuid::new_v4()));
        let text = serde_json::to_vec(&created)?;
        bucket.compare_and_swap(WITNESS_OBJECT, None, text).await?;
    }
}

impl WitnessStorage for BucketWitness {
    fn read(&self) -> BoxFuture<'_, anyhow::Result<Option<ConfigMap>>> {
        async {
            match self.bucket()? {
                Some(bucket) => read_or_create(&bucket).await.map(Some),
                None => self.fallback.read().await,
            }
        }
        .boxed()
    }

    fn replace(&self, mut object: ConfigMap) -> BoxFuture<'_, anyhow::Result<bool>> {
        async move {
            let uid = object.metadata.uid.as_deref();
            if !uid.is_some_and(|uid| uid.starts_with(BUCKET_WITNESS_UID_PREFIX)) {
                return self.fallback.replace(object).await;
            }
            let bucket = self
                .bucket()?
                .context("the witness bucket is no longer configured")?;
            let etag = object.metadata.resource_version.take();
            let etag = etag.context("the ETag of the object is unknown")?;
            let text = serde_json::to_vec(&object)?;
            Ok(bucket
                .compare_and_swap(WITNESS_OBJECT, Some(&etag), text)
                .await?)
        }
        .boxed()
    }

    fn known_error(&self) -> Option<String> {
        lock(&self.state)
            .as_ref()?
            .bucket
            .as_ref()
            .err()
            .map(ToString::to_string)
    }

    fn location(&self) -> &'static str {
        match &*lock(&self.state) {
            Some(_) => "the bucket",
            None => self.fallback.location(),
        }
    }
}
