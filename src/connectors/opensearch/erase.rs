//! Applies one OpenSearch erasure rule (an index and the fields to match) to a batch of data
//! subjects: deletes their documents or, if the rule names an array in `takeOut`, removes their
//! elements from that array.
//!
//! An application can make a document held or shared at any time. Each attempt therefore reads the
//! documents' versions, then checks the documents, and writes only to those versions.
//!
//! The server does not report which query matched a document that it cannot erase, so the remaining
//! data subjects are then retried individually. A data subject counts as erased only when a search
//! no longer finds their documents.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::array_elements::{ElementCondition, removal_script};
use super::client::OpenSearchClient;
use super::indices::ResolvedIndices;
use super::queries::{
    SubjectQuery, VERSIONS_PER_QUERY, any_of, merge_terms, restrict_to_versions, subjects_per_query,
};
use super::responses::{DocumentVersion, WriteResult};
use super::shared_arrays::SharedArrayGuard;
use crate::collateral_loss::CollateralLoss;
use domicile_api::rights_targets::IndexErasure;
use domicile_erasure::connector::ConnectorLimits;
use domicile_erasure::guards::{ErasureGuards, held_data_error};
use domicile_shared::target_error::{FailureReason, TargetError};

/// Keeps a request below 1 MiB, which is the default limit of common proxies.
const VERSIONS_PER_DELETION: usize = 1_000;
/// Consecutive attempts without progress after which the erasure fails.
const MAX_STALLED_ATTEMPTS: u32 = 3;
/// Delay per stalled attempt before retrying documents that were updated concurrently.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A data subject who still has documents that match the rule.
pub struct PendingSubject<'a> {
    /// Position of the data subject in the batch.
    pub position: usize,
    pub query: &'a SubjectQuery,
    /// Number of matching documents.
    pub count: u64,
}

/// Erases the documents that one rule matches.
pub struct RuleEraser<'a> {
    pub client: &'a OpenSearchClient,
    pub rule: &'a IndexErasure,
    pub indices: &'a ResolvedIndices,
    pub limits: &'a ConnectorLimits,
    pub guards: ErasureGuards<'a>,
    /// Queries for the documents that legal holds protect.
    pub held: Vec<Value>,
}

/// The result of one attempt for a group of data subjects.
enum Attempt {
    Written(WriteResult),
    /// Nothing was written, because the data subjects at these positions failed the check.
    Refused(Vec<(usize, TargetError)>),
}

impl RuleEraser<'_> {
    /// Counts each data subject's current documents, restricted to those that match `only` if it is
    /// set.
    async fn count(
        &self,
        pending: &[PendingSubject<'_>],
        only: Option<&Value>,
    ) -> Result<Vec<u64>, TargetError> {
        let queries: Vec<&Value> = pending
            .iter()
            .map(|subject| &subject.query.filter)
            .collect();
        let primary_only = self.indices.segment_replication;
        let request = self
            .client
            .count(&self.rule.index, &queries, only, primary_only);
        request.await
    }

    /// Returns for each query the number of its documents, or an error if one of them is held or
    /// shared.
    pub async fn check(
        &self,
        queries: &[&SubjectQuery],
    ) -> Result<Vec<Result<u64, TargetError>>, TargetError> {
        let guard = SharedArrayGuard {
            client: self.client,
            rule: self.rule,
            indices: self.indices,
            guards: self.guards,
            loss: CollateralLoss::Documents,
        };
        let mut results = guard.count(queries).await?;
        let (index, primary_only) = (&self.rule.index, self.indices.segment_replication);
        let filters = Vec::from_iter(queries.iter().map(|query| &query.filter));
        for held in &self.held {
            let counts = self.client.count(index, &filters, Some(held), primary_only);
            for (result, count) in results.iter_mut().zip(counts.await?) {
                if count > 0 {
                    *result = Err(held_data_error(&format!("documents of {index}")));
                }
            }
        }
        Ok(results)
    }

    /// Checks and erases as many documents of these data subjects as one search returns.
    async fn erase_group(&self, group: &[PendingSubject<'_>]) -> Result<Attempt, TargetError> {
        let (index, primary_only) = (&self.rule.index, self.indices.segment_replication);
        let queries = Vec::from_iter(group.iter().map(|subject| subject.query));
        let union = SubjectQuery {
            filter: any_of(&Vec::from_iter(queries.iter().map(|query| &query.filter))),
            ..SubjectQuery::default()
        };
        let count: u64 = group.iter().map(|subject| subject.count).sum();
        let max_docs = count.min(self.indices.max_hits);
        let versions = self
            .client
            .read_versions(index, &union.filter, max_docs, primary_only)
            .await?;
        // Checking the union is cheaper and stricter, because it has no values of its own.
        if self.check(&[&union]).await?.iter().any(Result::is_err) {
            let results = group.iter().zip(self.check(&queries).await?);
            let refusals = Vec::from_iter(
                results.filter_map(|(subject, result)| Some((subject.position, result.err()?))),
            );
            if !refusals.is_empty() {
                return Ok(Attempt::Refused(refusals));
            }
        }
        let result = if let Some(array) = &self.rule.take_out {
            let conditions = queries
                .iter()
                .map(|query| query.element_conditions.as_slice());
            let script = removal_script(array, &conditions.collect::<Vec<&[ElementCondition]>>());
            self.update_versions(&union.filter, &script, &versions)
                .await?
        } else {
            let mut total = WriteResult::default();
            for chunk in versions.chunks(VERSIONS_PER_DELETION) {
                total.absorb(self.client.delete_versions(index, chunk).await?);
            }
            total
        };
        Ok(Attempt::Written(result))
    }

    /// Runs a script on these versions, in only some indices of a large pattern. Unlike a bulk
    /// update, an update by query runs the ingest pipelines, which may derive fields from the array.
    async fn update_versions(
        &self,
        filter: &Value,
        script: &Value,
        versions: &[DocumentVersion],
    ) -> Result<WriteResult, TargetError> {
        let (index, primary_only) = (&self.rule.index, self.indices.segment_replication);
        let mut total = WriteResult::default();
        for chunk in versions.chunks(VERSIONS_PER_QUERY) {
            let mut query = restrict_to_versions(filter, chunk);
            if let Some(max_indices) = self.indices.indices_per_scroll {
                query = self
                    .client
                    .restrict_to_matching_indices(index, &query, max_indices, primary_only)
                    .await?;
            }
            let result = self
                .client
                .update_by_query(index, &query, script, chunk.len() as u64, primary_only)
                .await?;
            total.absorb(result);
        }
        Ok(total)
    }

    /// Erases the documents of these data subjects. Returns the batch position and failure of each
    /// one whose documents remain.
    pub async fn run(
        &self,
        mut pending: Vec<PendingSubject<'_>>,
    ) -> Result<Vec<(usize, TargetError)>, TargetError> {
        let started_at = Instant::now();
        let mut failed = Vec::new();
        if !self.indices.blocked.is_empty() && !pending.is_empty() {
            // Fail early: the server would retry a blocked index for a minute.
            let counts = self
                .count(&pending, Some(&self.indices.blocked_query()))
                .await?;
            let mut counts = counts.into_iter();
            pending.retain(|subject| {
                let blocked = counts.next().is_none_or(|count| count > 0);
                if blocked {
                    let failure =
                        TargetError::new(FailureReason::Refused, self.indices.blocked_message());
                    failed.push((subject.position, failure));
                }
                !blocked
            });
        }
        let (mut stalled_attempts, mut individually) = (0, false);
        while !pending.is_empty() {
            let queries = Vec::from_iter(pending.iter().map(|subject| &subject.query.filter));
            let group_size = if individually {
                1
            } else if self.rule.take_out.is_none() && merge_terms(&queries).is_some() {
                pending.len()
            } else {
                let clauses = pending.iter().map(|subject| subject.query.address_clauses);
                subjects_per_query(self.rule, clauses.max().unwrap_or(0))
            };
            let mut conflicts = 0;
            let mut last_failure = None;
            let mut abandoned = Vec::new();
            for group in pending.chunks(group_size) {
                if individually && started_at.elapsed() > self.limits.bisection {
                    break;
                }
                let result = match self.erase_group(group).await? {
                    Attempt::Written(result) => result,
                    Attempt::Refused(refusals) => {
                        abandoned.extend(refusals);
                        continue;
                    }
                };
                conflicts += result.conflicts;
                if let Some(failure) = result.failure {
                    if let [subject] = group {
                        abandoned.push((subject.position, failure.clone()));
                    }
                    last_failure = Some(failure);
                }
            }
            self.client.refresh(&self.rule.index).await?;
            let count_before: u64 = pending.iter().map(|subject| subject.count).sum();
            let counts = self.count(&pending, None).await?;
            for (subject, count) in pending.iter_mut().zip(counts) {
                subject.count = count;
            }
            pending.retain(|subject| subject.count > 0);
            abandoned.retain(|(position, _)| {
                pending.iter().any(|subject| subject.position == *position)
            });
            pending.retain(|subject| {
                abandoned
                    .iter()
                    .all(|(position, _)| *position != subject.position)
            });
            failed.append(&mut abandoned);
            let count_after: u64 = pending.iter().map(|subject| subject.count).sum();
            stalled_attempts = if count_after < count_before {
                0
            } else {
                stalled_attempts + 1
            };
            let timed_out = started_at.elapsed() > self.limits.bisection;
            if stalled_attempts >= MAX_STALLED_ATTEMPTS || individually && timed_out {
                let failure =
                    last_failure.unwrap_or_else(|| self.remaining_documents_failure(conflicts));
                failed.extend(
                    pending
                        .iter()
                        .map(|subject| (subject.position, failure.clone())),
                );
                break;
            }
            individually |= last_failure.is_some();
            tokio::time::sleep(RETRY_BACKOFF * stalled_attempts).await;
        }
        Ok(failed)
    }

    /// Explains why documents remain although the server reported no failure.
    fn remaining_documents_failure(&self, conflicts: u64) -> TargetError {
        let index = &self.rule.index;
        if conflicts > 0 {
            let message = format!(
                "failed to erase documents in index {index}: concurrent updates keep causing version conflicts"
            );
            return TargetError::new(FailureReason::Locked, message);
        }
        if let Some(array) = &self.rule.take_out {
            let message = format!(
                "the data subject's elements are still in the array {array} of index {index} after the erasure. Either an application is \
                 writing the elements again, or _source spells the identifier differently. Stop the writer, or submit the request again \
                 with the spelling that _source uses"
            );
            return TargetError::new(FailureReason::StillThere, message);
        }
        TargetError::new(
            FailureReason::StillThere,
            format!(
                "documents in index {index} reappeared after they were deleted; find and stop the application that writes them"
            ),
        )
    }
}
