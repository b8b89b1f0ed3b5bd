//! Reads, writes, lists and deletes objects under the key prefix of a store's backups.
//!
//! A write is reported as successful only after the object store has acknowledged it. A truncated
//! listing is never treated as complete.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use jiff::Timestamp;

use domicile_buckets::http::Http;
use domicile_buckets::{Element, Fault, Next, ObjectPath, Question, Store, Version};
use domicile_ledger::failure::{Failure, Reason};

use crate::place::{self, BucketAccess};

/// Maximum number of concurrent version listings during a deletion.
const AT_ONCE: usize = 8;
const CONNECT: Duration = Duration::from_secs(5);
/// Long enough for a base backup chunk, which can take a minute on a slow link.
const ANSWER: Duration = Duration::from_secs(120);
const LIST: &str = "list objects (s3:ListBucket)";
const READ: &str = "read objects (s3:GetObject)";

/// An entry of an object listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketObject {
    /// Object key, relative to the bucket handle's prefix.
    pub name: String,
    /// Size in bytes.
    pub bytes: u64,
    /// Time of the last write, by the object store's clock.
    pub written: Timestamp,
}

/// A handle to the objects under one key prefix of a backup bucket.
pub struct Bucket {
    store: Store,
    folder: String,
}

/// One page of a listing, with the continuation token for the next page.
struct Page {
    answer: Element,
    next: Option<String>,
}

/// Reads an object listing page by page.
pub struct Pages<'b> {
    bucket: &'b Bucket,
    prefix: String,
    after: String,
    /// Continuation token. Empty before the first page, and `None` after the last.
    next: Option<String>,
}

impl Pages<'_> {
    /// Returns the next page of objects in key order, or `None` after the last page.
    pub async fn next(&mut self) -> Result<Option<Vec<BucketObject>>, Failure> {
        let Some(token) = &self.next else {
            return Ok(None);
        };
        let start = format!("{}{}", self.bucket.folder, self.after);
        let mut query = vec![("prefix", self.prefix.as_str())];
        if !self.after.is_empty() {
            query.push(("start-after", &start));
        }
        let page = self.bucket.page(&query, token).await?;
        let mut objects = Vec::new();
        for object in page.answer.all("Contents") {
            let object = self.bucket.object(object).ok_or_else(unreadable)?;
            // Some object stores ignore `start-after`.
            if self.after.is_empty() || *object.name > *self.after {
                objects.push(object);
            }
        }
        self.next = page.next;
        Ok(Some(objects))
    }
}

fn unreadable() -> Failure {
    Failure::new(
        Reason::Protocol,
        "failed to parse the object listing returned by the object store",
    )
}

impl Bucket {
    /// Creates a handle to a store's backup prefix. Fails if the endpoint or the CA bundle is
    /// invalid.
    pub fn open(place: &place::BackupFolder, access: &BucketAccess) -> Result<Self, Failure> {
        let key = (access.key_id.as_str(), access.secret.as_str());
        let http = Http::new(access.ca.as_deref(), CONNECT, ANSWER)?;
        Ok(Self {
            store: Store::new(&place.bucket, key, http)?,
            folder: place.folder.clone(),
        })
    }

    /// Narrows the handle to a subdirectory of its prefix.
    #[must_use]
    pub fn within(self, folder: &str) -> Self {
        Self {
            folder: self.folder + folder,
            ..self
        }
    }

    /// Returns an object's content and ETag, or `None` if the object does not exist.
    pub async fn tagged(&self, name: &str) -> Result<Option<(Vec<u8>, String)>, Failure> {
        let name = format!("{}{name}", self.folder);
        Ok(self.store.tagged(&name).await?)
    }

    /// Writes an object if its ETag is still `etag`, or, without an ETag, if the object does not
    /// exist. Returns `false` if another writer came first. After an error, the outcome is unknown.
    pub async fn exchange(
        &self,
        name: &str,
        tag: Option<&str>,
        bytes: impl Into<Bytes>,
    ) -> Result<bool, Failure> {
        let name = format!("{}{name}", self.folder);
        Ok(self.store.exchange(&name, tag, &bytes.into()).await?)
    }

    /// Returns the underlying client, for bucket-level requests.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Writes an object, replacing any object of the same name.
    pub async fn put(&self, name: &str, bytes: impl Into<Bytes>) -> Result<(), Failure> {
        let name = format!("{}{name}", self.folder);
        Ok(self.store.put(&name, &bytes.into()).await?)
    }

    /// Returns an object's content, or `None` if the object does not exist. Fails if it is larger
    /// than `max_bytes`.
    pub async fn get(&self, name: &str, most: usize) -> Result<Option<Vec<u8>>, Failure> {
        let whole = format!("{}{name}", self.folder);
        let mut stream = match self.store.read(Question::object(&whole, READ)).await {
            Err(fault) if fault.is_gone() => return Ok(None),
            answer => answer?,
        };
        let mut bytes = Vec::new();
        while let Some(piece) = stream.next().await? {
            if bytes.len() + piece.len() > most {
                let words = format!("object {name} exceeds the size limit of {most} bytes");
                return Err(Failure::new(Reason::Protocol, words));
            }
            bytes.extend_from_slice(&piece);
        }
        Ok(Some(bytes))
    }

    /// Lists the objects whose names start with `prefix` and sort after `start_after`, in key
    /// order. For long listings, [`BackupBucket::list_pages`] uses less memory.
    pub async fn list(&self, under: &str, after: &str) -> Result<Vec<BucketObject>, Failure> {
        let (mut all, mut pages) = (Vec::new(), self.pages(under, after));
        while let Some(mut page) = pages.next().await? {
            all.append(&mut page);
        }
        Ok(all)
    }

    /// Like [`BackupBucket::list`], but in pages of about 1,000 objects.
    #[must_use]
    pub fn pages(&self, under: &str, after: &str) -> Pages<'_> {
        Pages {
            bucket: self,
            prefix: format!("{}{under}", self.folder),
            after: after.to_owned(),
            next: Some(String::new()),
        }
    }

    /// Lists the directories directly below `parent`, each with a trailing slash.
    pub async fn folders(&self, under: &str) -> Result<Vec<String>, Failure> {
        let prefix = format!("{}{under}", self.folder);
        let query = [("prefix", prefix.as_str()), ("delimiter", "/")];
        let (mut all, mut next) = (Vec::new(), Some(String::new()));
        while let Some(token) = next {
            let page = self.page(&query, &token).await?;
            for folder in page.answer.all("CommonPrefixes") {
                let whole = folder.name_of("Prefix", true).ok_or_else(unreadable)?;
                let name = whole.strip_prefix(&prefix).ok_or_else(unreadable)?;
                all.push(name.to_owned());
            }
            next = page.next;
        }
        all.sort_unstable();
        Ok(all)
    }

    async fn page(&self, query: &[(&str, &str)], token: &str) -> Result<Page, Failure> {
        let mut query = query.to_vec();
        query.extend([("list-type", "2"), ("encoding-type", "url")]);
        if !token.is_empty() {
            query.push(("continuation-token", token));
        }
        let answer = self.store.ask(Question::get(&query, LIST)).await?;
        let more = answer.text_of("IsTruncated") == "true";
        let next = answer.text_of("NextContinuationToken").to_owned();
        if more && next.is_empty() {
            return Err(unreadable());
        }
        Ok(Page {
            answer,
            next: more.then_some(next),
        })
    }

    fn object(&self, object: &Element) -> Option<BucketObject> {
        let name = object.name_of("Key", true)?;
        Some(BucketObject {
            name: name.strip_prefix(&self.folder)?.to_owned(),
            bytes: object.text_of("Size").parse().ok()?,
            written: object.text_of("LastModified").parse().ok()?,
        })
    }

    /// Deletes objects, including all of their versions. Returns the names of the objects that
    /// remain, for example because of Object Lock. After an error, some objects may already be
    /// deleted.
    pub async fn delete(&self, names: &[String]) -> Result<Vec<String>, Failure> {
        // The futures are collected in a `Vec` instead of built by a closure, so that the returned
        // future is `Send`.
        let mut asked = Vec::new();
        for name in names {
            asked.push(self.versions(name));
        }
        let found = futures::stream::iter(asked).buffered(AT_ONCE);
        let found: Vec<_> = found.collect().await;
        let mut versions = Vec::new();
        for some in found {
            versions.extend(some?);
        }
        let versions: Vec<&Version> = versions.iter().collect();
        let kept = self.store.delete(&versions).await.map_err(Failure::from)?;
        let mut kept: Vec<String> = kept
            .into_iter()
            .filter(|(_, code)| code != "NoSuchKey" && code != "NoSuchVersion")
            .filter_map(|(version, _)| {
                let name = version.object.strip_prefix(&self.folder)?;
                Some(name.to_owned())
            })
            .collect();
        kept.sort_unstable();
        kept.dedup();
        Ok(kept)
    }

    async fn versions(&self, name: &str) -> Result<Vec<Version>, Fault> {
        let at = ObjectPath {
            path: format!("{}{name}", self.folder),
            below: false,
        };
        let (mut all, mut next) = (Vec::new(), None::<Next>);
        loop {
            let page = self.store.versions(&at, next.as_ref()).await?;
            all.extend(page.entries.into_iter().map(|entry| entry.version));
            next = page.next;
            if next.is_none() {
                return Ok(all);
            }
        }
    }
}
