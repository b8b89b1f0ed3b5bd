//! Stores the witness in a bucket, for stores that span an even number of Kubernetes clusters.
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

use crate::agent::voter_names::IN_BUCKET;
use crate::apiserver::store_view::Shelf;
use domicile_backup::bucket::Bucket;
use domicile_backup::place::Mounted;

/// The name of the witness object in the store's directory.
const OBJECT: &str = "witness.json";
/// Interval for rereading the mounted configuration and retrying the bucket test.
const FILES: Duration = Duration::from_secs(5);

/// The mounted configuration, and either the tested bucket or the reason why it is unusable.
#[derive(Clone)]
struct Way {
    mounted: Option<Mounted>,
    bucket: Result<Arc<Bucket>, String>,
}

/// `None` if no bucket is configured.
type Known = Arc<Mutex<Option<Way>>>;

fn lock(known: &Known) -> MutexGuard<'_, Option<Way>> {
    known.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Witness storage that uses the bucket if one is configured, and the API server otherwise.
pub struct BucketWitness {
    api: Arc<dyn Shelf>,
    known: Known,
    task: JoinHandle<()>,
}

impl std::fmt::Debug for BucketWitness {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BucketWitness")
            .field("api", &self.api)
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
    pub fn start(folder: PathBuf, instance: &str, api: Arc<dyn Shelf>) -> Self {
        let waits = || Err("the witness bucket is still being checked".to_owned());
        let known = look(&folder, waits);
        let known = Arc::new(Mutex::new(known));
        // Each instance has its own test object, so that concurrent tests do not interfere.
        let trial = format!("trial-{instance}.json");
        let task = tokio::spawn(follow(folder, trial, known.clone()));
        Self { api, known, task }
    }

    /// Returns the bucket, or `None` if the witness is in the API server.
    fn bucket(&self) -> anyhow::Result<Option<Arc<Bucket>>> {
        let way = lock(&self.known).clone();
        way.map(|way| way.bucket)
            .transpose()
            .map_err(anyhow::Error::msg)
    }
}

/// Reads the mounted configuration. `untested` supplies the initial state of the configured bucket.
fn look(folder: &Path, untried: impl FnOnce() -> Result<Arc<Bucket>, String>) -> Option<Way> {
    match Mounted::read(folder) {
        Ok(None) => None,
        Ok(mounted) => Some(Way {
            mounted,
            bucket: untried(),
        }),
        Err(e) => Some(Way {
            mounted: None,
            bucket: Err(e),
        }),
    }
}

/// Keeps `state` in sync with the mounted configuration, forever.
async fn follow(folder: PathBuf, trial: String, known: Known) {
    let mut again = interval(FILES);
    loop {
        again.tick().await;
        let before = lock(&known).clone();
        let mut found = look(&folder, || Err(String::new()));
        if let Some(way) = &mut found
            && let Some(mounted) = &way.mounted
        {
            let same = before.as_ref().filter(|b| b.mounted == way.mounted);
            if same.is_some_and(|b| b.bucket.is_ok()) {
                continue;
            }
            way.bucket = open(mounted, &trial).await.map_err(|e| format!("{e:#}"));
        }
        let trouble = |way: &Option<Way>| {
            way.as_ref()
                .and_then(|way| way.bucket.as_ref().err().cloned())
        };
        match (&found, trouble(&found)) {
            (_, Some(why)) if trouble(&before).as_ref() != Some(&why) => {
                warn!(reason = %why, "the witness bucket is not usable");
            }
            (Some(_), None) => info!("the witness bucket is usable"),
            _ => {}
        }
        *lock(&known) = found;
    }
}

async fn open(mounted: &Mounted, trial: &str) -> anyhow::Result<Arc<Bucket>> {
    let bucket = Bucket::open(&mounted.place, &mounted.access)?;
    try_conditions(&bucket, trial).await?;
    Ok(Arc::new(bucket))
}

/// Verifies that only one of two writes with the same precondition succeeds. The test object is
/// left in place, because deleting it would require another permission.
async fn try_conditions(bucket: &Bucket, trial: &str) -> anyhow::Result<()> {
    bucket.exchange(trial, None, "0").await?;
    let tag = bucket.tagged(trial).await?.map(|(_, tag)| tag);
    let tag = tag.context("the bucket did not return a test object that was just written")?;
    let text = |what: &str| format!("{what} {}", Uuid::new_v4());
    let made_again = bucket.exchange(trial, None, text("1")).await?;
    let first = bucket.exchange(trial, Some(&tag), text("2")).await?;
    let second = bucket.exchange(trial, Some(&tag), text("3")).await?;
    if made_again || !first || second {
        bail!(
            "the object store does not enforce conditional writes (If-Match, If-None-Match), so two clusters could both win the witness \
             vote; use another object store"
        );
    }
    Ok(())
}

async fn read(bucket: &Bucket) -> anyhow::Result<ConfigMap> {
    loop {
        if let Some((text, tag)) = bucket.tagged(OBJECT).await? {
            let mut found: ConfigMap = serde_json::from_slice(&text)
                .context("invalid content; delete the object so that a new witness replaces it")?;
            found.metadata.resource_version = Some(tag);
            return Ok(found);
        }
        // The first reader creates the object. After a deletion, it returns with a new UID, as a
        // different voter.
        let mut made = ConfigMap::default();
        made.metadata.uid = Some(format!("{IN_BUCKET}{}", Uuid::new_v4()));
        let text = serde_json::to_vec(&made)?;
        bucket.exchange(OBJECT, None, text).await?;
    }
}

impl Shelf for BucketWitness {
    fn read(&self) -> BoxFuture<'_, anyhow::Result<Option<ConfigMap>>> {
        async {
            match self.bucket()? {
                Some(bucket) => read(&bucket).await.map(Some),
                None => self.api.read().await,
            }
        }
        .boxed()
    }

    fn replace(&self, mut object: ConfigMap) -> BoxFuture<'_, anyhow::Result<bool>> {
        async move {
            let uid = object.metadata.uid.as_deref();
            if !uid.is_some_and(|uid| uid.starts_with(IN_BUCKET)) {
                return self.api.replace(object).await;
            }
            let bucket = self
                .bucket()?
                .context("the witness bucket is no longer configured")?;
            let tag = object.metadata.resource_version.take();
            let tag = tag.context("the ETag of the object is unknown")?;
            let text = serde_json::to_vec(&object)?;
            Ok(bucket.exchange(OBJECT, Some(&tag), text).await?)
        }
        .boxed()
    }

    fn trouble(&self) -> Option<String> {
        lock(&self.known).as_ref()?.bucket.as_ref().err().cloned()
    }

    fn place(&self) -> &'static str {
        match &*lock(&self.known) {
            Some(_) => "the bucket",
            None => self.api.place(),
        }
    }
}
