//! The provider-neutral client for one bucket.
//!
//! Only the versions and uploads that the caller passes in are ever deleted, and no lock is bypassed.

use std::collections::HashMap;
use std::sync::OnceLock;

use bytes::Bytes;
use domicile_api::object_storage::{ObjectStore, Provider};
use domicile_cloud::http::{HttpClient, StreamingResponse};
use domicile_shared::target_error::TargetError;
use futures::StreamExt as _;
use jiff::Timestamp;

use crate::azure::{self, AzureContainer};
use crate::credentials::BucketCredentials;
use crate::error::{BucketError, ErrorKind, if_found};
use crate::gcs::GcsBucket;
use crate::listing::{
    ListCursor, ListQuery, LockStatus, MultipartUpload, ObjectPage, VersionEntry, VersionPage,
};
use crate::object_id::{ObjectPath, ObjectVersion};
use crate::s3::S3Bucket;
use crate::settings::{BucketSettings, Setting};
use crate::terms::{self, ProviderTerms};
use crate::transport::Transport;

/// Maximum number of single deletions in flight.
const MAX_CONCURRENT_DELETIONS: usize = 16;

/// A client for one bucket, with one identity.
pub struct ObjectStoreClient {
    backend: Backend,
    /// Whether `If-Match` takes the ETag without its quotes. The first successful replacement
    /// decides, so that a caller's test of conditional writes covers the form that stays in use.
    unquotes_etags: OnceLock<bool>,
}

enum Backend {
    S3(Box<S3Bucket>),
    Gcs(Box<GcsBucket>),
    Azure(Box<AzureContainer>),
}

/// Evaluates the same expression for any backend.
macro_rules! dispatch {
    ($client:expr, $bucket:ident => $call:expr) => {
        match &$client.backend {
            Backend::S3($bucket) => $call,
            Backend::Gcs($bucket) => $call,
            Backend::Azure($bucket) => $call,
        }
    };
}

impl ObjectStoreClient {
    /// Creates a client without connecting. Fails if the endpoint is not a valid URL, or if the
    /// configured kind of credentials is unavailable.
    pub fn new(
        config: &ObjectStore,
        credentials: &BucketCredentials,
        http: HttpClient,
    ) -> Result<Self, TargetError> {
        let backend = match &config.provider {
            Provider::S3 => Backend::S3(S3Bucket::new(config, credentials, http)?.into()),
            Provider::Gcs => Backend::Gcs(GcsBucket::new(config, credentials, http)?.into()),
            Provider::AzureBlob(account) => {
                Backend::Azure(AzureContainer::new(config, account, credentials, http)?.into())
            }
        };
        Ok(Self {
            backend,
            unquotes_etags: OnceLock::new(),
        })
    }

    /// Marks the client as short-lived, so that versioning is assumed not to change. The client
    /// then checks versioning once, and looks up objects in an unversioned S3 bucket with a cheaper
    /// request.
    #[must_use]
    pub fn for_one_batch(mut self) -> Self {
        if let Backend::S3(bucket) = &mut self.backend {
            bucket.assume_stable_versioning();
        }
        self
    }

    fn transport(&self) -> &Transport {
        dispatch!(self, bucket => &bucket.transport)
    }

    /// Returns a noun phrase that names the identity in messages.
    pub fn identity(&self) -> &str {
        self.transport().identity()
    }

    pub fn terms(&self) -> &'static ProviderTerms {
        match self.backend {
            Backend::S3(_) => &terms::S3,
            Backend::Gcs(_) => &terms::GCS,
            Backend::Azure(_) => &terms::AZURE,
        }
    }

    /// Returns whether the client uses the S3 API, of any vendor.
    pub fn is_s3(&self) -> bool {
        matches!(self.backend, Backend::S3(_))
    }

    /// Returns whether the endpoint is Amazon S3.
    pub fn is_aws(&self) -> bool {
        matches!(&self.backend, Backend::S3(bucket) if bucket.is_aws)
    }

    pub fn is_azure(&self) -> bool {
        matches!(self.backend, Backend::Azure(_))
    }

    /// Reads at least the `requested` settings. A missing permission is recorded in the result.
    /// Rejected credentials and outages are errors.
    pub async fn read_settings(
        &self,
        requested: &[Setting],
    ) -> Result<BucketSettings, BucketError> {
        match &self.backend {
            Backend::S3(bucket) => bucket.read_settings(requested).await,
            Backend::Gcs(bucket) => bucket.read_settings().await,
            Backend::Azure(container) => container.account.read_settings().await,
        }
    }

    /// Writes an object atomically. After an error, the object may still have been written.
    pub async fn put(&self, object: &str, bytes: &Bytes) -> Result<(), BucketError> {
        let request = dispatch!(self, bucket => bucket.put_request(object, bytes))?;
        self.transport().send(&request).await.map(drop)
    }

    /// Opens the content of an object or of one version. Returns `None` if it does not exist.
    pub async fn get(
        &self,
        object: &str,
        version_id: Option<&str>,
    ) -> Result<Option<StreamingResponse>, BucketError> {
        let request = dispatch!(self, bucket => bucket.get_request(object, version_id))?;
        if_found(self.transport().send_streaming(&request).await)
    }

    /// Returns a small object's content and ETag, or `None` if the object does not exist. For
    /// Google Cloud Storage, the generation serves as the ETag.
    pub async fn get_with_etag(
        &self,
        object: &str,
    ) -> Result<Option<(Vec<u8>, String)>, BucketError> {
        let request = dispatch!(self, bucket => bucket.get_request(object, None))?;
        let Some(response) = if_found(self.transport().send_promptly(request).await)? else {
            return Ok(None);
        };
        let header = match self.backend {
            Backend::Gcs(_) => "x-goog-generation",
            Backend::S3(_) | Backend::Azure(_) => "etag",
        };
        let etag = response
            .headers
            .get(header)
            .and_then(|etag| etag.to_str().ok());
        let etag =
            etag.ok_or_else(|| BucketError::invalid_response(&format!("{header} header")))?;
        Ok(Some((response.body, etag.to_owned())))
    }

    /// Writes an object if its ETag is still `etag`, or, without an ETag, if the object does not
    /// exist. Returns `false` if another writer came first. After an error, the write may have been
    /// applied.
    pub async fn compare_and_swap(
        &self,
        object: &str,
        etag: Option<&str>,
        bytes: &Bytes,
    ) -> Result<bool, BucketError> {
        let Some(quoted) = etag.filter(|_| self.is_s3() && !self.is_aws()) else {
            return self.put_if_match(object, etag, bytes).await;
        };
        let unquoted = Some(quoted.trim_matches('"'));
        if let Some(&unquotes) = self.unquotes_etags.get() {
            return self
                .put_if_match(object, if unquotes { unquoted } else { etag }, bytes)
                .await;
        }
        if self.put_if_match(object, etag, bytes).await? {
            self.unquotes_etags.get_or_init(|| false);
            return Ok(true);
        }
        // Some versions of Ceph reject the quoted form. Other object stores might ignore the
        // unquoted form and overwrite, so it is sent only after a current ETag was rejected.
        let is_current = self
            .get_with_etag(object)
            .await?
            .is_some_and(|(_, current)| current == quoted);
        let is_written = is_current && self.put_if_match(object, unquoted, bytes).await?;
        if is_written {
            self.unquotes_etags.get_or_init(|| true);
        }
        Ok(is_written)
    }

    async fn put_if_match(
        &self,
        object: &str,
        etag: Option<&str>,
        bytes: &Bytes,
    ) -> Result<bool, BucketError> {
        let request = dispatch!(self, bucket => bucket.put_request(object, bytes))?;
        let request = match self.backend {
            Backend::Gcs(_) => request.query("ifGenerationMatch", etag.unwrap_or("0")),
            Backend::S3(_) | Backend::Azure(_) => request.if_match(etag),
        };
        match self.transport().send_promptly(request).await {
            Ok(_) => Ok(true),
            Err(error) if error.kind == ErrorKind::Conflict => Ok(false),
            // S3 vendors report a concurrent write with this status and various codes.
            Err(error) if self.is_s3() && error.status == Some(reqwest::StatusCode::CONFLICT) => {
                Ok(false)
            }
            // The object was deleted.
            Err(error) if error.is_not_found() && etag.is_some() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Lists one page of current objects, in key order.
    pub async fn list_objects(&self, query: ListQuery<'_>) -> Result<ObjectPage, BucketError> {
        dispatch!(self, bucket => bucket.list_objects(query).await)
    }

    /// Lists one page of the versions of the selected objects. For Azure, these include snapshots
    /// and uncommitted blobs.
    pub async fn list_versions(
        &self,
        selector: &ObjectPath,
        cursor: Option<&ListCursor>,
    ) -> Result<VersionPage, BucketError> {
        dispatch!(self, bucket => bucket.list_versions(selector, cursor).await)
    }

    /// Returns when the last soft-deleted version of the selected objects expires. A version keeps
    /// the period that applied at its deletion, which may be longer than the one in `settings`.
    pub async fn read_soft_delete_end(
        &self,
        selector: &ObjectPath,
        settings: &BucketSettings,
    ) -> Result<Option<Timestamp>, BucketError> {
        let (mut end, mut next_token) = (None, Some(String::new()));
        while let Some(token) = next_token {
            let page = match &self.backend {
                Backend::Azure(container) => {
                    container.list_soft_deleted(&selector.path, &token).await?
                }
                // Google rejects this listing while soft delete is disabled.
                Backend::Gcs(bucket) if settings.soft_delete_days.is_some() => {
                    bucket.list_soft_deleted(&selector.path, &token).await?
                }
                Backend::Gcs(_) | Backend::S3(_) => break,
            };
            let selected = page
                .entries
                .iter()
                .filter(|(object, _)| selector.matches(object));
            end = end.max(selected.map(|(_, end)| *end).max());
            next_token = page.next_token;
        }
        Ok(end)
    }

    /// Deletes versions, and returns the cause for each version that was not deleted.
    pub async fn delete_versions(
        &self,
        versions: &[&ObjectVersion],
    ) -> Result<HashMap<ObjectVersion, ErrorKind>, BucketError> {
        match &self.backend {
            Backend::S3(bucket) => bucket.delete_versions(versions).await,
            Backend::Gcs(_) => self.delete_each(versions).await,
            Backend::Azure(_) => {
                // Deleting a blob also deletes its snapshots, which would then count as not found.
                let (current, older): (Vec<_>, Vec<_>) = versions
                    .iter()
                    .copied()
                    .partition(|version| azure::is_current(version));
                let mut undeleted = self.delete_each(&older).await?;
                undeleted.extend(self.delete_each(&current).await?);
                Ok(undeleted)
            }
        }
    }

    async fn delete_each(
        &self,
        versions: &[&ObjectVersion],
    ) -> Result<HashMap<ObjectVersion, ErrorKind>, BucketError> {
        // A closure instead of this loop would keep the returned future from being `Send`.
        let mut requests = Vec::new();
        for &version in versions {
            requests.push(async move {
                (
                    version.clone(),
                    dispatch!(self, bucket => bucket.delete_version(version).await),
                )
            });
        }
        let mut results =
            futures::stream::iter(requests).buffer_unordered(MAX_CONCURRENT_DELETIONS);
        let mut undeleted = HashMap::new();
        while let Some((version, result)) = results.next().await {
            match result {
                Err(error) if error.is_refused() => {
                    undeleted.insert(version, error.kind);
                }
                result => result.map_err(BucketError::mark_maybe_applied)?,
            }
        }
        Ok(undeleted)
    }

    /// Tests the permission to delete by deleting `unused_key`, which must not exist.
    pub async fn may_delete(
        &self,
        unused_key: &str,
        is_versioned: bool,
    ) -> Result<bool, BucketError> {
        let id = match self.backend {
            Backend::S3(_) => Some("null"),
            Backend::Gcs(_) => Some("1"),
            Backend::Azure(_) => is_versioned.then_some(azure::UNUSED_VERSION_ID),
        };
        let version = ObjectVersion {
            object: unused_key.to_owned(),
            id: id.map(str::to_owned),
        };
        let undeleted = self.delete_versions(&[&version]).await?;
        Ok(undeleted.get(&version) != Some(&ErrorKind::Denied))
    }

    /// Returns what prevents the deletion of a version now.
    pub async fn read_lock(&self, entry: &VersionEntry) -> Result<LockStatus, BucketError> {
        let lock = match &self.backend {
            Backend::S3(bucket) => bucket.read_lock(&entry.version).await?,
            Backend::Gcs(_) => entry.listed_lock,
            Backend::Azure(container) => container.read_lock(entry).await?,
        };
        Ok(match lock {
            LockStatus::RetainedUntil(until) if until <= Timestamp::now() => LockStatus::Unlocked,
            lock => lock,
        })
    }

    /// Returns whether a version was replicated to another bucket, even by a rule that has since
    /// been removed. Returns `None` if that is unknown.
    pub async fn was_replicated(
        &self,
        version: &ObjectVersion,
    ) -> Result<Option<bool>, BucketError> {
        match &self.backend {
            Backend::S3(bucket) => bucket.was_replicated(version).await,
            Backend::Gcs(_) | Backend::Azure(_) => Ok(None),
        }
    }

    fn multipart_api(&self) -> Option<&S3Bucket> {
        match &self.backend {
            Backend::S3(bucket) => Some(bucket),
            Backend::Gcs(bucket) => Some(&bucket.xml_api),
            Backend::Azure(_) => None,
        }
    }

    /// Lists one page of all incomplete multipart uploads, with the cursor of the next page.
    pub async fn list_uploads(
        &self,
        cursor: Option<&ListCursor>,
    ) -> Result<(Vec<MultipartUpload>, Option<ListCursor>), BucketError> {
        match self.multipart_api() {
            Some(api) => api.list_uploads(cursor).await,
            None => Ok((Vec::new(), None)),
        }
    }

    /// Returns whether a listed upload still exists.
    pub async fn upload_exists(&self, upload: &MultipartUpload) -> Result<bool, BucketError> {
        match self.multipart_api() {
            Some(api) => api.upload_exists(upload).await,
            None => Ok(false),
        }
    }

    /// Aborts a multipart upload and removes its parts.
    pub async fn abort_upload(&self, upload: &MultipartUpload) -> Result<(), BucketError> {
        match self.multipart_api() {
            Some(api) => api.abort_upload(upload).await,
            None => Ok(()),
        }
    }
}
