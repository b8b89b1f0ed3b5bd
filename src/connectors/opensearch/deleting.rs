//! Applies one rule to a batch of data subjects: deletes their documents, or removes their elements
//! from an array.
//!
//! The server stops at the first document that it cannot delete and does not report which query
//! matched it, so the remaining data subjects are then retried individually. A data subject counts
//! as erased only when a search no longer finds their documents.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::answers::Deleted;
use super::elements::{Condition, script};
use super::indices::Indices;
use super::queries::{Query, any_of, people_per_query};
use super::server::Server;
use domicile_api::rights_targets::IndexErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_ledger::failure::{TargetError, FailureReason};

/// Keeps each request within the response timeout.
const MOST: u64 = 10_000;
/// Consecutive attempts without progress after which the erasure fails.
const VAIN: u32 = 3;
/// Delay per stalled attempt before retrying documents that were updated concurrently.
const PAUSE: Duration = Duration::from_millis(100);

/// A data subject who still has documents that match the rule.
pub struct Left<'a> {
    /// Position of the data subject in the batch.
    pub place: usize,
    pub query: &'a Query,
    /// Number of matching documents.
    pub count: u64,
}

/// Erases the documents that one rule matches.
pub struct Clearing<'a> {
    pub server: &'a Server,
    pub rule: &'a IndexErasure,
    pub indices: &'a Indices,
    pub limits: &'a ConnectorLimits,
}

impl Clearing<'_> {
    /// Counts each data subject's current documents, restricted to those that match `only` if it is
    /// set.
    async fn count(&self, left: &[Left<'_>], only: Option<&Value>) -> Result<Vec<u64>, TargetError> {
        let queries: Vec<&Value> = left.iter().map(|one| &one.query.filter).collect();
        let primary = self.indices.by_segments;
        let counting = self.server.count(&self.rule.index, &queries, only, primary);
        counting.await
    }

    async fn delete(&self, group: &[Left<'_>]) -> Result<Deleted, TargetError> {
        let queries: Vec<&Value> = group.iter().map(|one| &one.query.filter).collect();
        let most = group.iter().map(|one| one.count).sum::<u64>().min(MOST);
        let (index, primary) = (&self.rule.index, self.indices.by_segments);
        let query = any_of(&queries);
        if let Some(list) = &self.rule.take_out {
            let people = group.iter().map(|one| one.query.element.as_slice());
            let script = script(list, &people.collect::<Vec<&[Condition]>>());
            let changing = self.server.change(index, &query, &script, most, primary);
            return changing.await;
        }
        let deleting = self.server.delete(index, &query, most, primary);
        deleting.await
    }

    /// Erases the documents of these data subjects. Returns the batch position and failure of each
    /// one whose documents remain.
    pub async fn go(&self, mut left: Vec<Left<'_>>) -> Result<Vec<(usize, TargetError)>, TargetError> {
        let begun = Instant::now();
        let mut failed = Vec::new();
        if !self.indices.blocked.is_empty() && !left.is_empty() {
            // Fail early: the server would retry a blocked index for a minute.
            let counts = self.count(&left, Some(&self.indices.in_blocked())).await?;
            let mut counts = counts.into_iter();
            left.retain(|one| {
                let blocked = counts.next().is_none_or(|count| count > 0);
                if blocked {
                    let failure = TargetError::new(FailureReason::Refused, self.indices.blocked_words());
                    failed.push((one.place, failure));
                }
                !blocked
            });
        }
        let (mut vain, mut alone) = (0, false);
        while !left.is_empty() {
            let size = if alone {
                1
            } else {
                people_per_query(self.rule)
            };
            let mut conflicts = 0;
            let mut last = None;
            let mut given_up = Vec::new();
            for group in left.chunks(size) {
                if alone && begun.elapsed() > self.limits.bisection {
                    break;
                }
                let deleted = self.delete(group).await?;
                conflicts += deleted.conflicts;
                if let Some(failure) = deleted.failure {
                    if let [one] = group {
                        given_up.push((one.place, failure.clone()));
                    }
                    last = Some(failure);
                }
            }
            self.server.refresh(&self.rule.index).await?;
            let before: u64 = left.iter().map(|one| one.count).sum();
            let counts = self.count(&left, None).await?;
            for (one, count) in left.iter_mut().zip(counts) {
                one.count = count;
            }
            left.retain(|one| one.count > 0);
            given_up.retain(|(place, _)| left.iter().any(|one| one.place == *place));
            left.retain(|one| given_up.iter().all(|(place, _)| *place != one.place));
            failed.append(&mut given_up);
            let now: u64 = left.iter().map(|one| one.count).sum();
            vain = if now < before { 0 } else { vain + 1 };
            let late = begun.elapsed() > self.limits.bisection;
            if vain >= VAIN || alone && late {
                let failure = last.unwrap_or_else(|| self.kept(conflicts));
                failed.extend(left.iter().map(|one| (one.place, failure.clone())));
                break;
            }
            alone |= last.is_some();
            tokio::time::sleep(PAUSE * vain).await;
        }
        Ok(failed)
    }

    /// Explains why documents remain although the server reported no failure.
    fn kept(&self, conflicts: u64) -> TargetError {
        let index = &self.rule.index;
        if conflicts > 0 {
            let words = format!(
                "failed to erase documents in index {index}: concurrent updates keep causing version conflicts"
            );
            return TargetError::new(FailureReason::Locked, words);
        }
        if let Some(list) = &self.rule.take_out {
            let words = format!(
                "the data subject's elements are still in the array {list} of index {index} after the erasure. Either an application is \
                 writing the elements again, or _source spells the identifier differently. Stop the writer, or submit the request again \
                 with the spelling that _source uses"
            );
            return TargetError::new(FailureReason::StillThere, words);
        }
        TargetError::new(
            FailureReason::StillThere,
            format!(
                "documents in index {index} reappeared after they were deleted; find and stop the application that writes them"
            ),
        )
    }
}
