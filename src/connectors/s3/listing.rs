//! Lists the object versions and incomplete uploads of a batch of data subjects, several pages
//! at a time, for an erasure or its verification. An entry's owner is the position of its data
//! subject in the batch.
//!
//! Concurrency and total time are bounded, and at most one page of each listing is held in memory.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use futures::{StreamExt as _, stream};

use super::key_templates::ObjectLocation;
use domicile_buckets::{
    BucketError, ListCursor, MultipartUpload, ObjectStoreClient, VersionEntry, VersionPage,
};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Maximum number of requests that one batch has in flight.
pub const MAX_CONCURRENT_REQUESTS: usize = 16;
/// A round of listings may end at this many entries, which one request can delete.
const MIN_ROUND_ENTRIES: usize = 1000;

/// The locations of one data subject's objects.
pub struct SubjectObjects {
    pub locations: Vec<ObjectLocation>,
}

/// A listed version or delete marker and its owner.
pub struct ListedVersion {
    /// Position of the data subject in the batch.
    pub owner: usize,
    /// Index of the template that matched.
    pub template_index: usize,
    pub entry: VersionEntry,
}

/// The progress of listing one key or prefix of one data subject.
struct Cursor<'p> {
    owner: usize,
    location: &'p ObjectLocation,
    next: Option<ListCursor>,
}

/// Pages through all locations of a batch.
pub struct VersionLister<'p> {
    batch: &'p [SubjectObjects],
    cursors: VecDeque<Cursor<'p>>,
    started_at: Instant,
    timeout: Duration,
    /// Objects whose versions may continue on the next page.
    pub unfinished: HashSet<String>,
}

impl<'p> VersionLister<'p> {
    /// Creates a lister that gives up after `timeout`.
    pub fn new(batch: &'p [SubjectObjects], timeout: Duration) -> Self {
        let cursors = batch.iter().enumerate().flat_map(|(owner, member)| {
            let cursors = member.locations.iter();
            cursors.map(move |location| Cursor {
                owner,
                location,
                next: None,
            })
        });
        Self {
            batch,
            cursors: cursors.collect(),
            started_at: Instant::now(),
            timeout,
            unfinished: HashSet::new(),
        }
    }

    /// Skips the data subjects whose entry in `results` is an `Err`: their listing has failed, or
    /// their verification has already found a remaining object.
    pub fn skip_failed_subjects<T, E>(&mut self, results: &[Result<T, E>]) {
        let is_undecided =
            |cursor: &Cursor<'_>| results.get(cursor.owner).is_some_and(Result::is_ok);
        self.cursors.retain(is_undecided);
    }

    /// Returns the entries of the next pages, or `None` at the end. A data subject whose listing is
    /// rejected or times out gets a failure in `results`.
    pub async fn next_entries<T, E: From<TargetError>>(
        &mut self,
        store: &ObjectStoreClient,
        results: &mut [Result<T, E>],
    ) -> Result<Option<Vec<ListedVersion>>, TargetError> {
        if self.started_at.elapsed() > self.timeout {
            for cursor in self.cursors.drain(..) {
                let message = format!(
                    "timed out after {}s processing the data subject's objects; the next attempt continues with the remaining objects",
                    self.timeout.as_secs()
                );
                let failure =
                    TargetError::new(FailureReason::Timeout, message).mark_maybe_applied();
                record_error(results, cursor.owner, failure);
            }
        }
        self.unfinished.clear();
        if self.cursors.is_empty() {
            return Ok(None);
        }
        let pages = self.list_pages(store).await;
        let active = Vec::from_iter(self.cursors.drain(..pages.len()));
        let mut listed = Vec::new();
        for (cursor, page) in active.into_iter().zip(pages) {
            let page = match page {
                Ok(page) => page,
                // The failure may be specific to this data subject: the key is too long, or the
                // policy allows only some prefixes.
                Err(error) if error.failure.reason == FailureReason::Refused => {
                    record_error(results, cursor.owner, error.failure);
                    continue;
                }
                Err(error) => return Err(error.failure),
            };
            let (owner, template_index) = (cursor.owner, cursor.location.template_index);
            if let Some(next) = page.next {
                let last = page.entries.last();
                self.unfinished
                    .extend(last.map(|entry| entry.version.object.clone()));
                self.cursors.push_front(Cursor {
                    next: Some(next),
                    ..cursor
                });
            }
            let entries = page.entries.into_iter();
            listed.extend(entries.map(|entry| ListedVersion {
                owner,
                template_index,
                entry,
            }));
        }
        Ok(Some(listed))
    }

    /// Lists a page for each of the first cursors. Many short pages are collected, so that one request can delete their objects.
    async fn list_pages(&self, store: &ObjectStoreClient) -> Vec<Result<VersionPage, BucketError>> {
        let requests = self
            .cursors
            .iter()
            .map(|c| store.list_versions(&c.location.path, c.next.as_ref()));
        let mut responses =
            stream::iter(Vec::from_iter(requests)).buffered(MAX_CONCURRENT_REQUESTS);
        let (mut pages, mut entries, mut is_full) = (Vec::new(), 0, false);
        while let Some(page) = responses.next().await {
            entries += page.as_ref().map_or(0, |page| page.entries.len());
            is_full |= entries >= MIN_ROUND_ENTRIES
                || page.as_ref().map_or(true, |page| page.next.is_some());
            pages.push(page);
            // `unfinished` requires that the next round includes every listing that continues. Those come first, and a round
            // leaves at most as many of them as it always lists.
            if pages.len() >= MAX_CONCURRENT_REQUESTS
                && (is_full || self.started_at.elapsed() > self.timeout)
            {
                break;
            }
        }
        pages
    }

    /// Returns the incomplete multipart uploads of the batch, each with its owner.
    pub async fn list_uploads(
        &self,
        store: &ObjectStoreClient,
    ) -> Result<Vec<(usize, MultipartUpload)>, TargetError> {
        let mut owned_uploads = Vec::new();
        let mut next = None;
        loop {
            let (uploads, next_page) = store.list_uploads(next.as_ref()).await?;
            for upload in uploads {
                let batch = self.batch.iter().enumerate();
                let owners = batch
                    .filter(|(_, p)| p.locations.iter().any(|p| p.path.matches(&upload.object)));
                owned_uploads.extend(owners.map(|(owner, _)| (owner, upload.clone())));
            }
            next = next_page;
            if next.is_none() {
                return Ok(owned_uploads);
            }
            if self.started_at.elapsed() > self.timeout {
                let message = format!(
                    "timed out after {}s listing the bucket's incomplete multipart uploads; add a lifecycle rule with \
                     AbortIncompleteMultipartUpload to remove them",
                    self.timeout.as_secs()
                );
                return Err(TargetError::new(FailureReason::Timeout, message));
            }
        }
    }
}

/// Records an error for a data subject, unless there already is one.
pub fn record_error<T, E>(results: &mut [Result<T, E>], owner: usize, error: impl Into<E>) {
    if let Some(result) = results.get_mut(owner)
        && result.is_ok()
    {
        *result = Err(error.into());
    }
}
