//! Splits a failed batch of erasures to determine what caused the failure: a single data subject (a
//! poison item), or the target system as a whole.
//!
//! The whole batch is tried first. If that call fails, smaller parts are tried until the failing
//! subject is isolated, so that one subject never blocks the others. This module only plans the
//! calls and performs no I/O.
//!
//! A failure that only the target can cause, such as an unreachable host or rejected credentials,
//! ends the batch. For any other failure, two subjects are tried individually. If either succeeds,
//! the target works and the remaining failures belong to their subjects. If both fail, the target
//! counts as unhealthy.

use std::ops::Range;

/// What can have caused a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureScope {
    /// Only the target.
    Target,
    /// The target or a single subject.
    TargetOrSubject,
}

/// The result of the bisection for one subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubjectVerdict {
    /// The call returned a result for this subject.
    Processed,
    /// The failure is attributed to this subject.
    AtFault,
    /// The subject failed individually, but no other subject succeeded.
    Inconclusive,
    /// The subject was not tried, or only together with others. Its step is released as if it had
    /// never been claimed.
    NotAttempted,
}

/// What a batch shows about the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetHealth {
    /// At least one subject succeeded.
    Healthy,
    /// The target is failing as a whole.
    Unhealthy,
    /// No subject reached the target, or the only one that did had also failed before.
    Unknown,
}

/// Plans the calls for one batch and tracks their results.
#[derive(Clone, Debug)]
pub struct BatchBisector {
    verdicts: Vec<SubjectVerdict>,
    /// A stack of the parts that remain to be called.
    pending: Vec<Range<usize>>,
    /// The number of subjects that failed individually.
    individual_failures: u32,
    failed_calls: u32,
    max_failed_calls: u32,
    any_succeeded: bool,
    /// A call failed for a reason that only the target can cause.
    target_at_fault: bool,
    aborted: bool,
}

impl BatchBisector {
    /// Creates a bisector for `len` subjects. Those from index `first_suspect` on have failed
    /// before, so they are called separately, after the others.
    #[must_use]
    pub fn new(len: usize, first_suspect: usize) -> Self {
        let first_suspect = first_suspect.min(len);
        let mut pending = vec![first_suspect..len, 0..first_suspect];
        pending.retain(|part| !part.is_empty());
        Self {
            verdicts: vec![SubjectVerdict::NotAttempted; len],
            pending,
            individual_failures: 0,
            failed_calls: 0,
            // Enough to isolate one poison item in a batch of this size, plus a margin.
            max_failed_calls: 2 * (usize::BITS - len.leading_zeros()) + 6,
            any_succeeded: false,
            target_at_fault: false,
            aborted: false,
        }
    }

    /// Calls the subjects from index `first` on one by one.
    pub fn isolate_from(&mut self, first: usize) {
        self.pending.retain(|part| part.start < first);
        self.pending.splice(
            ..0,
            (first..self.verdicts.len())
                .rev()
                .map(|index| index..index + 1),
        );
    }

    /// Returns the range of subjects to call next, or `None` if the batch is finished.
    pub fn next_part(&mut self) -> Option<Range<usize>> {
        if self.aborted || self.failed_calls >= self.max_failed_calls {
            return None;
        }
        self.pending.pop()
    }

    /// Records that the call returned a result for each subject, and that at least one succeeded.
    pub fn record_success(&mut self, part: Range<usize>) {
        self.any_succeeded = true;
        self.set_verdicts(part, SubjectVerdict::Processed);
    }

    /// Records that no subject of the call reached the target, so the call shows nothing about the
    /// target's health.
    pub fn record_skipped(&mut self, part: Range<usize>) {
        self.set_verdicts(part, SubjectVerdict::Processed);
    }

    /// Records that the call failed as a whole, and splits the part if a subject may be the cause.
    pub fn record_call_failure(&mut self, part: Range<usize>, scope: FailureScope) {
        self.failed_calls = self.failed_calls.saturating_add(1);
        if scope == FailureScope::Target {
            self.target_at_fault = true;
            self.aborted = true;
            return;
        }
        let Range { start, end } = part;
        if end - start <= 1 {
            self.set_verdicts(part, SubjectVerdict::Inconclusive);
            self.individual_failures += 1;
            self.aborted = !self.any_succeeded && self.individual_failures >= 2;
        } else if self.any_succeeded {
            let middle = start + (end - start) / 2;
            self.pending.push(middle..end);
            self.pending.push(start..middle);
        } else {
            // Try the first and the last subject individually, because they are the least likely to
            // share a cause.
            if end - start > 2 {
                self.pending.push(start + 1..end - 1);
            }
            self.pending.push(end - 1..end);
            self.pending.push(start..start + 1);
        }
    }

    /// Records that the call returned, but that every subject failed individually.
    pub fn record_individual_failures(&mut self, part: Range<usize>) {
        self.failed_calls = self.failed_calls.saturating_add(1);
        self.individual_failures = self
            .individual_failures
            .saturating_add(u32::try_from(part.len()).unwrap_or(u32::MAX));
        self.set_verdicts(part, SubjectVerdict::Inconclusive);
        self.aborted = !self.any_succeeded && self.individual_failures >= 2;
    }

    /// Returns whether any call failed.
    #[must_use]
    pub fn any_failed(&self) -> bool {
        self.failed_calls > 0
    }

    /// Returns each subject's verdict in input order, and the target's health. `was_healthy` is
    /// whether the target worked when it was last tried. `prior_failures` holds each subject's
    /// number of earlier failures.
    ///
    /// If no subject succeeds, the cause is ambiguous, and `was_healthy` decides:
    ///
    /// - If the target was healthy, each subject that failed individually is at fault, so the next
    ///   batch calls it separately. If only one subject failed and it had failed before, the
    ///   target's health is `Unknown`. A poison item would otherwise open the circuit breaker on
    ///   each retry.
    /// - If the target was unhealthy, no subject is at fault. The steps would otherwise keep
    ///   backing off long after the target recovers.
    #[must_use]
    pub fn finish(
        self,
        was_healthy: bool,
        prior_failures: &[u32],
    ) -> (Vec<SubjectVerdict>, TargetHealth) {
        let blame_subjects = self.any_succeeded || (was_healthy && !self.target_at_fault);
        let resolve = |verdict: &SubjectVerdict| match verdict {
            SubjectVerdict::Inconclusive if blame_subjects => SubjectVerdict::AtFault,
            other => *other,
        };
        let failed_before = |i: usize| prior_failures.get(i).is_some_and(|n| *n > 0);
        let mut inconclusive = (0..self.verdicts.len())
            .filter(|i| self.verdicts.get(*i) == Some(&SubjectVerdict::Inconclusive));
        let health = if self.target_at_fault {
            TargetHealth::Unhealthy
        } else if self.any_succeeded {
            TargetHealth::Healthy
        } else if self.failed_calls == 0
            || (was_healthy && self.individual_failures < 2 && inconclusive.all(failed_before))
        {
            TargetHealth::Unknown
        } else {
            TargetHealth::Unhealthy
        };
        (self.verdicts.iter().map(resolve).collect(), health)
    }

    fn set_verdicts(&mut self, part: Range<usize>, verdict: SubjectVerdict) {
        if let Some(verdicts) = self.verdicts.get_mut(part) {
            verdicts.fill(verdict);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// Runs a batch against a target that fails every call with a poison item, and every call from
    /// number `outage_from` on.
    fn simulate(
        len: usize,
        first_suspect: usize,
        poison: &BTreeSet<usize>,
        outage_from: Option<usize>,
    ) -> (Vec<SubjectVerdict>, TargetHealth, usize) {
        let mut bisector = BatchBisector::new(len, first_suspect);
        let mut calls = 0;
        while let Some(part) = bisector.next_part() {
            let scope = if outage_from.is_some_and(|n| calls >= n) {
                Some(FailureScope::Target)
            } else if part.clone().any(|i| poison.contains(&i)) {
                Some(FailureScope::TargetOrSubject)
            } else {
                None
            };
            calls += 1;
            match scope {
                Some(scope) => bisector.record_call_failure(part, scope),
                None => bisector.record_success(part),
            }
            assert!(calls < 10_000, "the bisection does not terminate");
        }
        let (verdicts, health) = bisector.finish(false, &vec![0; len]);
        (verdicts, health, calls)
    }

    #[test]
    fn isolates_one_poison_item_and_processes_the_rest() {
        for poison in 0..100 {
            let (verdicts, health, _) = simulate(100, 100, &BTreeSet::from([poison]), None);
            for (i, verdict) in verdicts.into_iter().enumerate() {
                let expected = if i == poison {
                    SubjectVerdict::AtFault
                } else {
                    SubjectVerdict::Processed
                };
                assert_eq!(verdict, expected, "{i} with poison {poison}");
            }
            assert_eq!(health, TargetHealth::Healthy);
        }
    }

    #[test]
    fn detects_failing_target_in_three_calls() {
        let (verdicts, health, calls) = simulate(500, 500, &(0..500).collect(), None);
        assert_eq!(
            (health, calls),
            (TargetHealth::Unhealthy, 3),
            "the whole batch, then two single subjects"
        );
        assert_eq!(
            verdicts
                .iter()
                .filter(|f| **f == SubjectVerdict::Inconclusive)
                .count(),
            2
        );
        assert!(!verdicts.contains(&SubjectVerdict::AtFault));
    }

    #[test]
    fn calls_unreachable_target_once() {
        let (verdicts, health, calls) = simulate(500, 400, &BTreeSet::new(), Some(0));
        assert_eq!((health, calls), (TargetHealth::Unhealthy, 1));
        assert!(verdicts.iter().all(|f| *f == SubjectVerdict::NotAttempted));
    }

    #[test]
    fn single_failing_subject_marks_target_unhealthy() {
        let (verdicts, health, calls) = simulate(1, 1, &BTreeSet::from([0]), None);
        assert_eq!((health, calls), (TargetHealth::Unhealthy, 1));
        assert_eq!(verdicts, [SubjectVerdict::Inconclusive]);
    }

    fn fail_single_subject(
        scope: FailureScope,
        was_healthy: bool,
        prior_failures: u32,
    ) -> (SubjectVerdict, TargetHealth) {
        let mut bisector = BatchBisector::new(1, 1);
        let part = bisector.next_part().unwrap();
        bisector.record_call_failure(part, scope);
        let (verdicts, health) = bisector.finish(was_healthy, &[prior_failures]);
        (verdicts[0], health)
    }

    #[test]
    fn attributes_lone_failure_by_prior_health_and_failures() {
        let ambiguous = |was_healthy, prior_failures| {
            fail_single_subject(FailureScope::TargetOrSubject, was_healthy, prior_failures)
        };
        assert_eq!(
            ambiguous(true, 0),
            (SubjectVerdict::AtFault, TargetHealth::Unhealthy),
            "the subject's first failure"
        );
        assert_eq!(
            ambiguous(true, 1),
            (SubjectVerdict::AtFault, TargetHealth::Unknown),
            "the subject's second failure, after others succeeded"
        );
        for prior_failures in [0, 1, 7] {
            assert_eq!(
                ambiguous(false, prior_failures),
                (SubjectVerdict::Inconclusive, TargetHealth::Unhealthy),
                "the target was already unhealthy"
            );
            for was_healthy in [false, true] {
                assert_eq!(
                    fail_single_subject(FailureScope::Target, was_healthy, prior_failures),
                    (SubjectVerdict::NotAttempted, TargetHealth::Unhealthy)
                );
            }
        }
    }

    #[test]
    fn all_subjects_failing_marks_target_unhealthy() {
        let mut bisector = BatchBisector::new(3, 3);
        let part = bisector.next_part().unwrap();
        bisector.record_individual_failures(part);
        assert_eq!(bisector.next_part(), None);
        let (verdicts, health) = bisector.finish(true, &[1, 1, 1]);
        assert_eq!(
            (verdicts, health),
            (vec![SubjectVerdict::AtFault; 3], TargetHealth::Unhealthy)
        );
    }

    #[test]
    fn failing_subjects_are_at_fault_when_others_succeed() {
        let mut bisector = BatchBisector::new(3, 1);
        let part = bisector.next_part().unwrap();
        bisector.record_success(part);
        let part = bisector.next_part().unwrap();
        bisector.record_individual_failures(part);
        let (verdicts, health) = bisector.finish(false, &[0, 1, 1]);
        assert_eq!(
            verdicts,
            [
                SubjectVerdict::Processed,
                SubjectVerdict::AtFault,
                SubjectVerdict::AtFault
            ]
        );
        assert_eq!(health, TargetHealth::Healthy);
    }

    proptest! {
        #[test]
        fn blames_only_poison_items_and_never_processes_them(
            len in 1usize..300,
            first_suspect in 0usize..300,
            poison in prop::collection::btree_set(0usize..300, 0..40),
            outage_from in prop::option::of(0usize..40),
        ) {
            let (verdicts, health, calls) = simulate(len, first_suspect, &poison, outage_from);
            for (i, verdict) in verdicts.into_iter().enumerate() {
                match verdict {
                    SubjectVerdict::AtFault => prop_assert!(poison.contains(&i)),
                    SubjectVerdict::Processed => prop_assert!(!poison.contains(&i)),
                    SubjectVerdict::Inconclusive => prop_assert_eq!(health, TargetHealth::Unhealthy),
                    SubjectVerdict::NotAttempted => {}
                }
            }
            prop_assert!(calls <= 2 * len + 2);
        }

        /// Every batch must make progress. Otherwise, the same batch would be claimed forever.
        #[test]
        fn makes_progress_if_any_tried_subject_succeeds(
            len in 1usize..300,
            poison in prop::collection::btree_set(0usize..300, 0..300),
        ) {
            let (verdicts, health, _) = simulate(len, len, &poison, None);
            match health {
                TargetHealth::Healthy => {
                    prop_assert!(verdicts.contains(&SubjectVerdict::Processed));
                    let poisoned = (0..len).any(|i| poison.contains(&i));
                    prop_assert_eq!(poisoned, verdicts.contains(&SubjectVerdict::AtFault));
                }
                TargetHealth::Unhealthy => prop_assert!(poison.contains(&0) && poison.contains(&(len - 1))),
                TargetHealth::Unknown => return Err(TestCaseError::fail("no subject had prior failures")),
            }
        }

        /// The failure budget is large enough to isolate two poison items in a single batch.
        #[test]
        fn isolates_two_poison_items_in_one_batch(len in 3usize..300, a in 0usize..300, b in 0usize..300) {
            let poison = BTreeSet::from([a % len, b % len]);
            prop_assume!(poison != BTreeSet::from([0, len - 1]));
            let (verdicts, _, _) = simulate(len, len, &poison, None);
            let at_fault: BTreeSet<usize> = verdicts
                .iter()
                .enumerate()
                .filter_map(|(i, f)| (*f == SubjectVerdict::AtFault).then_some(i))
                .collect();
            prop_assert_eq!(at_fault, poison);
        }
    }
}
