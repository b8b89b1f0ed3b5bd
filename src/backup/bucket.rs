//! Reads, writes, lists and deletes objects under the key prefix that holds the backups of one
//! PostgreSQL cluster. Used by the operator and the instances.
//!
//! Object names are relative to that prefix. Errors are `TargetError`s, the common error type for
//! external systems.
//!
//! A write is reported as successful only after the object store has acknowledged it. A truncated
//! listing is never treated as complete.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use jiff::Timestamp;

pub use domicile_buckets::BucketObject;
use domicile_buckets::{
    BucketError, ErrorKind, ListCursor, ListQuery, LockStatus, ObjectPage, ObjectPath,
    ObjectStoreClient, VersionEntry,
};
use domicile_cloud::http::HttpClient;
use domicile_shared::backoff::Backoff;
use domicile_shared::target_error::{FailureReason, TargetError};

use crate::layout::LINEAGE_FILE;
use crate::mounted_secret::{self, BucketCredentials};

/// Maximum number of concurrent version listings during a deletion.
const MAX_CONCURRENT_REQUESTS: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough for a base backup chunk, which can take a minute on a slow link.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a base backup or a restore waits for an unavailable bucket. The operator reassigns a
/// backup that has stalled for 20 minutes.
const MAX_OUTAGE: Duration = Duration::from_secs(15 * 60);
const OUTAGE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// A handle to the objects under one key prefix of a backup bucket.
pub struct BackupBucket {
    client: ObjectStoreClient,
    prefix: String,
    max_outage: Duration,
}

/// Reads an object listing page by page.
pub struct ObjectPager<'b> {
    bucket: &'b BackupBucket,
    prefix: String,
    start_after: String,
    /// Continuation token. Empty before the first page, and `None` after the last.
    next_token: Option<String>,
}

impl ObjectPager<'_> {
    /// Returns the position of the next page, or `None` after the last page.
    #[must_use]
    pub fn position(&self) -> Option<&str> {
        self.next_token.as_deref()
    }

    /// Continues at a [position](Self::position) of an earlier listing with the same arguments.
    #[must_use]
    pub fn resume_at(mut self, position: &str) -> Self {
        self.next_token = Some(position.to_owned());
        self
    }

    /// Returns the next page of objects in key order, or `None` after the last page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<BucketObject>>, TargetError> {
        let Some(token) = &self.next_token else {
            return Ok(None);
        };
        let start = format!("{}{}", self.bucket.prefix, self.start_after);
        let query = ListQuery {
            prefix: &self.prefix,
            delimiter: "",
            start_after: if self.start_after.is_empty() {
                ""
            } else {
                &start
            },
            token,
        };
        let page = self.bucket.list_page(query).await?;
        let mut objects = Vec::new();
        for mut object in page.objects {
            object.name = relative_name(&object.name, &self.bucket.prefix)?;
            // Some object stores ignore `start_after`, or include that key.
            if self.start_after.is_empty() || *object.name > *self.start_after {
                objects.push(object);
            }
        }
        self.next_token = page.next_token;
        Ok(Some(objects))
    }
}

fn is_transient(error: &TargetError) -> bool {
    matches!(
        error.reason,
        FailureReason::Unreachable | FailureReason::Timeout
    )
}

fn relative_name(key: &str, prefix: &str) -> Result<String, TargetError> {
    key.strip_prefix(prefix).map(str::to_owned).ok_or_else(|| {
        TargetError::new(
            FailureReason::Protocol,
            "the object store listed an object outside the requested prefix",
        )
    })
}

impl BackupBucket {
    /// Creates a handle to a store's backup prefix. Fails if the endpoint or the CA bundle is
    /// invalid, or if the configured kind of credentials is unavailable.
    pub fn open(
        config: &mounted_secret::BackupDestination,
        access: &BucketCredentials,
    ) -> Result<Self, TargetError> {
        let http = HttpClient::new(access.ca(), CONNECT_TIMEOUT, RESPONSE_TIMEOUT)?;
        Ok(Self {
            client: ObjectStoreClient::new(&config.bucket, access, http)?,
            prefix: config.folder.clone(),
            max_outage: Duration::ZERO,
        })
    }

    /// Makes reads, writes and listings outlast an outage, for work that would otherwise start over.
    #[must_use]
    pub fn with_retries(self) -> Self {
        Self {
            max_outage: MAX_OUTAGE,
            ..self
        }
    }

    async fn retry<T, F>(&self, request: impl Fn() -> F) -> Result<T, TargetError>
    where
        F: Future<Output = Result<T, TargetError>>,
    {
        let (started_at, mut backoff) = (tokio::time::Instant::now(), OUTAGE_BACKOFF);
        let may_retry =
            |error: &TargetError| is_transient(error) && started_at.elapsed() < self.max_outage;
        loop {
            match Box::pin(request()).await {
                Err(error) if may_retry(&error) => {}
                result => return result,
            }
            // Poll with a small request, because each attempt may send a whole chunk.
            loop {
                backoff.wait().await;
                if !Box::pin(self.get_once(LINEAGE_FILE, 0))
                    .await
                    .is_err_and(|error| may_retry(&error))
                {
                    break;
                }
            }
        }
    }

    async fn list_page(&self, query: ListQuery<'_>) -> Result<ObjectPage, TargetError> {
        self.retry(|| async { Ok(self.client.list_objects(query).await?) })
            .await
    }

    /// Narrows the handle to a subdirectory of its prefix.
    #[must_use]
    pub fn with_subdir(self, subdir: &str) -> Self {
        Self {
            prefix: self.prefix + subdir,
            ..self
        }
    }

    /// Returns an object's content and ETag, or `None` if the object does not exist.
    pub async fn get_with_etag(
        &self,
        name: &str,
    ) -> Result<Option<(Vec<u8>, String)>, TargetError> {
        let name = format!("{}{name}", self.prefix);
        Ok(self.client.get_with_etag(&name).await?)
    }

    /// Writes an object if its ETag is still `etag`, or, without an ETag, if the object does not
    /// exist. Returns `false` if another writer came first. After an error, the outcome is unknown.
    pub async fn compare_and_swap(
        &self,
        name: &str,
        etag: Option<&str>,
        bytes: impl Into<Bytes>,
    ) -> Result<bool, TargetError> {
        let name = format!("{}{name}", self.prefix);
        Ok(self
            .client
            .compare_and_swap(&name, etag, &bytes.into())
            .await?)
    }

    /// Returns the underlying client, for bucket-level requests.
    #[must_use]
    pub fn client(&self) -> &ObjectStoreClient {
        &self.client
    }

    /// Writes an object, replacing any object of the same name.
    pub async fn put(&self, name: &str, bytes: impl Into<Bytes>) -> Result<(), TargetError> {
        let name = format!("{}{name}", self.prefix);
        let bytes = bytes.into();
        self.retry(|| async { Ok(self.client.put(&name, &bytes).await?) })
            .await
    }

    /// Returns an object's content, or `None` if the object does not exist. Fails if it is larger
    /// than `max_bytes`.
    pub async fn get(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, TargetError> {
        self.retry(|| self.get_once(name, max_bytes)).await
    }

    async fn get_once(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, TargetError> {
        let key = format!("{}{name}", self.prefix);
        let Some(mut stream) = self.client.get(&key, None).await? else {
            return Ok(None);
        };
        let mut bytes = Vec::new();
        while let Some(chunk) = stream.next_chunk().await? {
            if bytes.len() + chunk.len() > max_bytes {
                let message = format!("object {name} exceeds the size limit of {max_bytes} bytes");
                return Err(TargetError::new(FailureReason::Protocol, message));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(Some(bytes))
    }

    /// Lists the objects whose names start with `prefix` and sort after `start_after`, in key
    /// order. For long listings, [`BackupBucket::list_pages`] uses less memory.
    pub async fn list(
        &self,
        prefix: &str,
        start_after: &str,
    ) -> Result<Vec<BucketObject>, TargetError> {
        let (mut objects, mut pages) = (Vec::new(), self.list_pages(prefix, start_after));
        while let Some(mut page) = pages.next_page().await? {
            objects.append(&mut page);
        }
        Ok(objects)
    }

    /// Like [`BackupBucket::list`], but in pages of about 1,000 objects.
    #[must_use]
    pub fn list_pages(&self, prefix: &str, start_after: &str) -> ObjectPager<'_> {
        ObjectPager {
            bucket: self,
            prefix: format!("{}{prefix}", self.prefix),
            start_after: start_after.to_owned(),
            next_token: Some(String::new()),
        }
    }

    /// Lists the directories directly below `parent`, each with a trailing slash.
    pub async fn list_dirs(&self, parent: &str) -> Result<Vec<String>, TargetError> {
        let prefix = format!("{}{parent}", self.prefix);
        let (mut dirs, mut next_token) = (Vec::new(), Some(String::new()));
        while let Some(token) = next_token {
            let query = ListQuery {
                prefix: &prefix,
                delimiter: "/",
                start_after: "",
                token: &token,
            };
            let page = self.list_page(query).await?;
            for directory in &page.directories {
                dirs.push(relative_name(directory, &prefix)?);
            }
            next_token = page.next_token;
        }
        dirs.sort_unstable();
        dirs.dedup();
        Ok(dirs)
    }

    /// Deletes objects, including all of their versions. Returns the names of the objects that
    /// remain, for example because of Object Lock. After an error, some objects may already be
    /// deleted.
    pub async fn delete(&self, names: &[String]) -> Result<Vec<String>, TargetError> {
        let undeleted = self.delete_listed_versions(names).await?;
        // Deleting an Azure blob that was written before versioning was enabled creates a version.
        if self.client.is_azure() {
            return self.delete_listed_versions(names).await;
        }
        Ok(undeleted)
    }

    async fn delete_listed_versions(&self, names: &[String]) -> Result<Vec<String>, TargetError> {
        // The futures are collected in a `Vec` instead of built by a closure, so that the returned
        // future is `Send`.
        let mut requests = Vec::new();
        for name in names {
            requests.push(self.list_versions(name));
        }
        let results = futures::stream::iter(requests).buffered(MAX_CONCURRENT_REQUESTS);
        let results: Vec<_> = results.collect().await;
        let mut versions = Vec::new();
        for result in results {
            versions.extend(result?);
        }
        // In Azure, the attempt to delete a locked blob would turn it into a previous version. It
        // would then be missing from listings, and its deletion would never be retried.
        let expired = LockStatus::RetainedUntil(Timestamp::now());
        let (locked, unlocked): (Vec<_>, Vec<_>) = versions
            .into_iter()
            .partition(|entry| entry.listed_lock > expired);
        let versions: Vec<_> = unlocked.iter().map(|entry| &entry.version).collect();
        let undeleted = self
            .client
            .delete_versions(&versions)
            .await
            .map_err(TargetError::from)?;
        let mut undeleted: Vec<String> = undeleted
            .into_iter()
            .filter(|(_, kind)| *kind != ErrorKind::NotFound)
            .map(|(version, _)| version)
            .chain(locked.into_iter().map(|entry| entry.version))
            .filter_map(|version| {
                let name = version.object.strip_prefix(&self.prefix)?;
                Some(name.to_owned())
            })
            .collect();
        undeleted.sort_unstable();
        undeleted.dedup();
        Ok(undeleted)
    }

    /// Lists all versions and delete markers of one object.
    async fn list_versions(&self, name: &str) -> Result<Vec<VersionEntry>, BucketError> {
        let selector = ObjectPath {
            path: format!("{}{name}", self.prefix),
            is_prefix: false,
        };
        let (mut versions, mut cursor) = (Vec::new(), None::<ListCursor>);
        loop {
            let page = self
                .client
                .list_versions(&selector, cursor.as_ref())
                .await?;
            versions.extend(page.entries);
            cursor = page.next;
            if cursor.is_none() {
                return Ok(versions);
            }
        }
    }
}
