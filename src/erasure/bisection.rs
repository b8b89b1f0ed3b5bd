//! Schedules the batches in which a database connector erases data subjects (the people whose data
//! is erased), and bisects a failed batch to isolate the subject that causes the failure.
//!
//! A batch that fails is split in half until the failing subject is alone, so that the others are
//! still erased. This module reads the clock but performs no I/O.

use std::time::{Duration, Instant};

use crate::connector::{ConnectorLimits, Subject, SubjectResults, missing_result_error};
use crate::identifiers::{check_requirements, optional_values};
use domicile_api::rights_targets::IdentifierRequirements;
use domicile_requests::combinations::check_combination_limit;
use domicile_requests::evidence::Evidence;
use domicile_shared::target_error::{FailureReason, TargetError};

/// A data subject in a batch.
#[derive(Clone, Copy)]
pub struct BatchItem<'a> {
    /// The subject's position in the connector's input.
    pub index: usize,
    pub subject: Subject<'a>,
}

/// A failed database operation, with its scope and its effect on the connection.
#[derive(Clone, Debug)]
pub struct ConnectorError {
    /// The error that is reported for the affected subjects.
    pub failure: TargetError,
    /// Whether every subject would fail in the same way, so that bisecting the batch is pointless.
    pub affects_all: bool,
    /// Whether the connection must be discarded.
    pub connection_broken: bool,
}

impl ConnectorError {
    /// Creates an error that affects every subject and leaves the connection usable.
    #[must_use]
    pub fn for_batch(failure: TargetError) -> Self {
        Self {
            failure,
            affects_all: true,
            connection_broken: false,
        }
    }

    /// Creates an error that a single subject may have caused.
    #[must_use]
    pub fn for_subject(failure: TargetError) -> Self {
        Self {
            failure,
            affects_all: false,
            connection_broken: false,
        }
    }

    /// Returns whether the connection was lost, and the operation can be repeated on a new one.
    #[must_use]
    pub fn allows_reconnect(&self) -> bool {
        self.connection_broken
            && self.failure.reason != FailureReason::Timeout
            && !self.failure.maybe_applied
    }

    /// Marks the error as one after which the erasure may have been applied.
    #[must_use]
    pub fn mark_maybe_applied(self) -> Self {
        Self {
            failure: self.failure.mark_maybe_applied(),
            ..self
        }
    }
}

/// One entry for each data subject, which is `None` until the subject's result is known.
pub type PendingResults<T> = Vec<Option<Result<T, TargetError>>>;

/// Validates the identifiers of each subject. Returns the subjects to process, and results that
/// already hold an error for each subject with a missing or empty identifier or too many values.
/// `rule_identifiers` lists the identifier names of each rule.
pub fn validate_subjects<'a, T>(
    subjects: &'a [Subject<'a>],
    requirements: &IdentifierRequirements,
    rule_identifiers: &[Vec<String>],
) -> (Vec<BatchItem<'a>>, PendingResults<T>) {
    let mut items = Vec::with_capacity(subjects.len());
    let mut results = Vec::with_capacity(subjects.len());
    for (index, subject) in subjects.iter().enumerate() {
        let identifiers = subject.identifiers;
        let mut names = rule_identifiers.iter().flatten();
        let error = names.find_map(|name| optional_values(identifiers, name).err());
        let error = error.or_else(|| check_requirements(identifiers, requirements).err());
        let error = error.or_else(|| {
            rule_identifiers
                .iter()
                .find_map(|n| check_combination_limit(identifiers, n).err())
        });
        if error.is_none() {
            items.push(BatchItem {
                index,
                subject: *subject,
            });
        }
        results.push(error.map(Err));
    }
    (items, results)
}

/// Completes the results. A subject without a result gets an error, and so never counts as erased.
pub fn finalize_results<T>(results: PendingResults<T>) -> SubjectResults<T> {
    let results = results.into_iter();
    let results = results.map(|result| result.unwrap_or_else(|| Err(missing_result_error())));
    results.collect()
}

/// Schedules the batches of one erasure, and collects the result for each data subject.
///
/// The connector calls `next_batch` and `record_result` in turn until no batch is left, and then
/// `into_results`.
pub struct BatchBisection<'p> {
    results: PendingResults<Evidence>,
    /// A stack of pending batches, each with a flag that is set if it is half of a failed batch.
    batches: Vec<(&'p [BatchItem<'p>], bool)>,
    limits: ConnectorLimits,
    started_at: Instant,
    any_succeeded: bool,
    /// The error of the last batch that was split.
    last_failure: Option<TargetError>,
    /// The error that affects all subjects. Once it is set, no further batch is attempted.
    failure_for_all: Option<TargetError>,
}

impl<'p> BatchBisection<'p> {
    /// Splits `items` into batches of at most `batch_size`.
    #[must_use]
    pub fn new(
        items: &'p [BatchItem<'p>],
        results: PendingResults<Evidence>,
        batch_size: usize,
        limits: &ConnectorLimits,
    ) -> Self {
        Self {
            results,
            batches: items.chunks(batch_size).map(|b| (b, false)).rev().collect(),
            limits: *limits,
            started_at: Instant::now(),
            any_succeeded: false,
            last_failure: None,
            failure_for_all: None,
        }
    }

    /// Returns the next batch and its lock timeout. The halves of a failed batch get a shorter
    /// timeout, because each half would otherwise wait the full time for a locked table.
    pub fn next_batch(&mut self) -> Option<(&'p [BatchItem<'p>], Duration)> {
        while let Some((batch, is_half)) = self.batches.pop() {
            // When the time budget runs out, the remaining halves fail and are left for the next
            // attempt.
            let out_of_time = self.started_at.elapsed() > self.limits.bisection;
            let skip_error = self
                .failure_for_all
                .clone()
                .or_else(|| self.last_failure.clone().filter(|_| is_half && out_of_time));
            if let Some(failure) = skip_error {
                self.fail_items(batch, &failure);
                continue;
            }
            let lock_timeout = self.limits.lock;
            return Some((
                batch,
                if is_half {
                    lock_timeout / 8
                } else {
                    lock_timeout
                },
            ));
        }
        None
    }

    /// Records the result of a batch, and splits the batch if a single subject may have caused its
    /// failure.
    ///
    /// Returns an error if the failure affects all subjects and no batch has succeeded yet.
    pub fn record_result(
        &mut self,
        batch: &'p [BatchItem<'p>],
        batch_result: Result<Vec<Evidence>, ConnectorError>,
    ) -> Result<(), TargetError> {
        match batch_result {
            Ok(evidence) => {
                self.any_succeeded = true;
                for (item, evidence) in batch.iter().zip(evidence) {
                    if let Some(result) = self.results.get_mut(item.index) {
                        *result = Some(Ok(evidence));
                    }
                }
            }
            Err(error) if error.affects_all && !self.any_succeeded => return Err(error.failure),
            Err(error) if error.affects_all => {
                self.fail_items(batch, &error.failure);
                self.failure_for_all = Some(error.failure);
            }
            Err(error) if batch.len() < 2 => self.fail_items(batch, &error.failure),
            Err(error) => {
                self.last_failure = Some(error.failure);
                let (first, second) = batch.split_at(batch.len() / 2);
                self.batches.push((second, true));
                self.batches.push((first, true));
            }
        }
        Ok(())
    }

    /// Returns one result for each data subject.
    #[must_use]
    pub fn into_results(self) -> SubjectResults<Evidence> {
        finalize_results(self.results)
    }

    fn fail_items(&mut self, items: &[BatchItem<'_>], failure: &TargetError) {
        for item in items {
            if let Some(result) = self.results.get_mut(item.index) {
                *result = Some(Err(failure.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_requests::model::Identifiers;

    #[test]
    fn subject_without_result_gets_an_error() {
        let results: SubjectResults<()> = finalize_results(vec![Some(Ok(())), None]);
        assert!(results[0].is_ok() && results[1].is_err());
    }

    #[test]
    fn bisection_isolates_the_failing_subject() {
        let identifiers = Identifiers::default();
        let subject = Subject {
            identifiers: &identifiers,
        };
        let items: Vec<BatchItem<'_>> = (0..9).map(|index| BatchItem { index, subject }).collect();
        // The time budget must not end the bisection, however slowly the test runs.
        let limits = ConnectorLimits {
            bisection: Duration::from_hours(1),
            ..ConnectorLimits::default()
        };
        let mut bisection = BatchBisection::new(&items, vec![None; 9], 6, &limits);
        let mut attempts = 0;
        while let Some((batch, _)) = bisection.next_batch() {
            attempts += 1;
            let poisoned = batch.iter().any(|item| item.index == 3);
            let error = ConnectorError::for_subject(TargetError::new(FailureReason::Refused, "no"));
            let result = if poisoned {
                Err(error)
            } else {
                Ok(vec![Evidence::default(); batch.len()])
            };
            bisection.record_result(batch, result).unwrap();
        }
        let failed: Vec<bool> = bisection
            .into_results()
            .iter()
            .map(Result::is_err)
            .collect();
        assert_eq!(failed.iter().filter(|failed| **failed).count(), 1);
        assert!(failed[3] && attempts < 9);
    }
}
