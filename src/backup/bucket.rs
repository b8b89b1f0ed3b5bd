//! Reads, writes, lists and deletes S3 objects under the key prefix that holds the backups of one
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

use domicile_buckets::http::HttpClient;
use domicile_buckets::{
    ListCursor, ObjectPath, ObjectStoreClient, ObjectVersion, S3Error, S3Request, XmlElement,
};
use domicile_shared::target_error::{FailureReason, TargetError};

use crate::mounted_secret::{self, BucketCredentials};

/// Maximum number of concurrent version listings during a deletion.
const MAX_CONCURRENT_REQUESTS: usize = 8;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough for a base backup chunk, which can take a minute on a slow link.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
const LIST_OPERATION: &str = "list objects (s3:ListBucket)";
const READ_OPERATION: &str = "read objects (s3:GetObject)";

/// An entry of an object listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketObject {
    /// Object key, relative to the bucket handle's prefix.
    pub name: String,
    /// Size in bytes.
    pub bytes: u64,
    /// Time of the last write, by the object store's clock.
    pub last_modified: Timestamp,
}

/// A handle to the objects under one key prefix of a backup bucket.
pub struct BackupBucket {
    client: ObjectStoreClient,
    prefix: String,
}

/// One page of a listing, with the continuation token for the next page.
struct ListPage {
    response: XmlElement,
    next_token: Option<String>,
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
    /// Returns the next page of objects in key order, or `None` after the last page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<BucketObject>>, TargetError> {
        let Some(token) = &self.next_token else {
            return Ok(None);
        };
        let start = format!("{}{}", self.bucket.prefix, self.start_after);
        let mut query = vec![("prefix", self.prefix.as_str())];
        if !self.start_after.is_empty() {
            query.push(("start-after", &start));
        }
        let page = self.bucket.fetch_page(&query, token).await?;
        let mut objects = Vec::new();
        for object in page.response.children_named("Contents") {
            let object = self
                .bucket
                .parse_object(object)
                .ok_or_else(invalid_listing_error)?;
            // Some object stores ignore `start-after`.
            if self.start_after.is_empty() || *object.name > *self.start_after {
                objects.push(object);
            }
        }
        self.next_token = page.next_token;
        Ok(Some(objects))
    }
}

fn invalid_listing_error() -> TargetError {
    TargetError::new(
        FailureReason::Protocol,
        "failed to parse the object listing returned by the object store",
    )
}

impl BackupBucket {
    /// Creates a handle to a store's backup prefix. Fails if the endpoint or the CA bundle is
    /// invalid.
    pub fn open(
        config: &mounted_secret::BackupDestination,
        access: &BucketCredentials,
    ) -> Result<Self, TargetError> {
        let http = HttpClient::new(access.ca.as_deref(), CONNECT_TIMEOUT, RESPONSE_TIMEOUT)?;
        Ok(Self {
            client: ObjectStoreClient::new(&config.bucket, &access.key_id, &access.secret, http)?,
            prefix: config.folder.clone(),
        })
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
        Ok(self.client.put(&name, &bytes.into()).await?)
    }

    /// Returns an object's content, or `None` if the object does not exist. Fails if it is larger
    /// than `max_bytes`.
    pub async fn get(&self, name: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, TargetError> {
        let key = format!("{}{name}", self.prefix);
        let mut stream = match self
            .client
            .send_streaming(S3Request::get_object(&key, READ_OPERATION))
            .await
        {
            Err(error) if error.is_not_found() => return Ok(None),
            result => result?,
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
        let query = [("prefix", prefix.as_str()), ("delimiter", "/")];
        let (mut dirs, mut next_token) = (Vec::new(), Some(String::new()));
        while let Some(token) = next_token {
            let page = self.fetch_page(&query, &token).await?;
            for entry in page.response.children_named("CommonPrefixes") {
                let full_prefix = entry
                    .decoded_child_text("Prefix", true)
                    .ok_or_else(invalid_listing_error)?;
                let name = full_prefix
                    .strip_prefix(&prefix)
                    .ok_or_else(invalid_listing_error)?;
                dirs.push(name.to_owned());
            }
            next_token = page.next_token;
        }
        dirs.sort_unstable();
        Ok(dirs)
    }

    /// Fetches one `ListObjectsV2` page. `token` is the continuation token, or empty for the first
    /// page.
    async fn fetch_page(
        &self,
        query: &[(&str, &str)],
        token: &str,
    ) -> Result<ListPage, TargetError> {
        let mut query = query.to_vec();
        query.extend([("list-type", "2"), ("encoding-type", "url")]);
        if !token.is_empty() {
            query.push(("continuation-token", token));
        }
        let response = self
            .client
            .send(S3Request::get(&query, LIST_OPERATION))
            .await?;
        let truncated = response.child_text("IsTruncated") == "true";
        let next_token = response.child_text("NextContinuationToken").to_owned();
        if truncated && next_token.is_empty() {
            return Err(invalid_listing_error());
        }
        Ok(ListPage {
            response,
            next_token: truncated.then_some(next_token),
        })
    }

    fn parse_object(&self, object: &XmlElement) -> Option<BucketObject> {
        let name = object.decoded_child_text("Key", true)?;
        Some(BucketObject {
            name: name.strip_prefix(&self.prefix)?.to_owned(),
            bytes: object.child_text("Size").parse().ok()?,
            last_modified: object.child_text("LastModified").parse().ok()?,
        })
    }

    /// Deletes objects, including all of their versions. Returns the names of the objects that
    /// remain, for example because of Object Lock. After an error, some objects may already be
    /// deleted.
    pub async fn delete(&self, names: &[String]) -> Result<Vec<String>, TargetError> {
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
        let versions: Vec<&ObjectVersion> = versions.iter().collect();
        let undeleted = self
            .client
            .delete_versions(&versions)
            .await
            .map_err(TargetError::from)?;
        let mut undeleted: Vec<String> = undeleted
            .into_iter()
            .filter(|(_, code)| code != "NoSuchKey" && code != "NoSuchVersion")
            .filter_map(|(version, _)| {
                let name = version.object.strip_prefix(&self.prefix)?;
                Some(name.to_owned())
            })
            .collect();
        undeleted.sort_unstable();
        undeleted.dedup();
        Ok(undeleted)
    }

    /// Lists all versions and delete markers of one object.
    async fn list_versions(&self, name: &str) -> Result<Vec<ObjectVersion>, S3Error> {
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
            versions.extend(page.entries.into_iter().map(|entry| entry.version));
            cursor = page.next;
            if cursor.is_none() {
                return Ok(versions);
            }
        }
    }
}
