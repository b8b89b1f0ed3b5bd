//! Lists the object versions of a batch of data subjects, several pages at a time.
//!
//! Concurrency and total time are bounded, and at most one page of each listing is held in memory.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use futures::future::join_all;

use super::names::OwnObjects;
use domicile_buckets::{VersionEntry, ListCursor, ObjectStoreClient, MultipartUpload};
use domicile_ledger::failure::{TargetError, FailureReason};

pub const AT_ONCE: usize = 16;

/// The locations of one data subject's objects.
pub struct Person {
    pub places: Vec<OwnObjects>,
}

/// A listed version or delete marker and its owner.
pub struct Found {
    /// Position of the data subject in the batch.
    pub who: usize,
    /// Index of the template that matched.
    pub name: usize,
    pub entry: VersionEntry,
}

struct Cursor<'p> {
    who: usize,
    place: &'p OwnObjects,
    next: Option<ListCursor>,
}

/// Pages through all locations of a batch.
pub struct Walk<'p> {
    people: &'p [Person],
    cursors: VecDeque<Cursor<'p>>,
    begun: Instant,
    whole: Duration,
    /// Objects whose versions may continue on the next page.
    pub unfinished: HashSet<String>,
}

impl<'p> Walk<'p> {
    /// Creates a lister that gives up after `timeout`.
    pub fn new(people: &'p [Person], whole: Duration) -> Self {
        let places = people.iter().enumerate().flat_map(|(who, person)| {
            let places = person.places.iter();
            places.map(move |place| Cursor {
                who,
                place,
                next: None,
            })
        });
        Self {
            people,
            cursors: places.collect(),
            begun: Instant::now(),
            whole,
            unfinished: HashSet::new(),
        }
    }

    /// Stops listing for the data subjects whose result is already an error.
    pub fn skip_answered<T, E>(&mut self, answers: &[Result<T, E>]) {
        let open = |cursor: &Cursor<'_>| answers.get(cursor.who).is_some_and(Result::is_ok);
        self.cursors.retain(open);
    }

    /// Returns the entries of the next pages, or `None` at the end. A data subject whose listing is
    /// rejected or times out gets a failure in `results`.
    pub async fn step<T, E: From<TargetError>>(
        &mut self,
        store: &ObjectStoreClient,
        answers: &mut [Result<T, E>],
    ) -> Result<Option<Vec<Found>>, TargetError> {
        if self.begun.elapsed() > self.whole {
            for cursor in self.cursors.drain(..) {
                let words = format!(
                    "timed out after {}s processing the data subject's objects; the next attempt continues with the remaining objects",
                    self.whole.as_secs()
                );
                let failure = TargetError::new(FailureReason::Timeout, words).mark_maybe_applied();
                fail(answers, cursor.who, failure);
            }
        }
        self.unfinished.clear();
        if self.cursors.is_empty() {
            return Ok(None);
        }
        let some: Vec<Cursor<'_>> = self
            .cursors
            .drain(..AT_ONCE.min(self.cursors.len()))
            .collect();
        let pages = some
            .iter()
            .map(|c| store.list_versions(&c.place.at, c.next.as_ref()));
        let pages = join_all(pages).await;
        let mut all = Vec::new();
        for (cursor, page) in some.into_iter().zip(pages) {
            let page = match page {
                Ok(page) => page,
                // The failure may be specific to this data subject: the key is too long, or the
                // policy allows only some prefixes.
                Err(fault) if fault.failure.reason == FailureReason::Refused => {
                    fail(answers, cursor.who, fault.failure);
                    continue;
                }
                Err(fault) => return Err(fault.failure),
            };
            let (who, name) = (cursor.who, cursor.place.name);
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
            all.extend(entries.map(|entry| Found { who, name, entry }));
        }
        Ok(Some(all))
    }

    /// Returns the incomplete multipart uploads of the batch, each with its owner.
    pub async fn uploads(&self, store: &ObjectStoreClient) -> Result<Vec<(usize, MultipartUpload)>, TargetError> {
        let mut found = Vec::new();
        let mut next = None;
        loop {
            let (uploads, more) = store.list_uploads(next.as_ref()).await?;
            for upload in uploads {
                let people = self.people.iter().enumerate();
                let whose =
                    people.filter(|(_, p)| p.places.iter().any(|p| p.at.matches(&upload.object)));
                found.extend(whose.map(|(who, _)| (who, upload.clone())));
            }
            next = more;
            if next.is_none() {
                return Ok(found);
            }
            if self.begun.elapsed() > self.whole {
                let words = format!(
                    "timed out after {}s listing the bucket's incomplete multipart uploads; add a lifecycle rule with \
                     AbortIncompleteMultipartUpload to remove them",
                    self.whole.as_secs()
                );
                return Err(TargetError::new(FailureReason::Timeout, words));
            }
        }
    }
}

/// Records an error for a data subject, unless there already is one.
pub fn fail<T, E>(answers: &mut [Result<T, E>], who: usize, why: impl Into<E>) {
    if let Some(answer) = answers.get_mut(who)
        && answer.is_ok()
    {
        *answer = Err(why.into());
    }
}
