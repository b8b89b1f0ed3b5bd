//! Splits a failed batch to determine whether a single subject (a poison item) or the target caused
//! the failure.
//!
//! The whole batch is tried first. If that call fails, smaller parts are tried until the failing
//! subject is isolated, so that one subject never blocks the others. This module only plans the
//! calls and performs no I/O.
//!
//! A failure that only the target can cause, such as an unreachable host or rejected credentials,
//! ends the batch. For any other failure, two subjects are tried individually. If either succeeds,
//! the target works and the remaining failures belong to their subjects. If both fail, the target
//! is at fault.

use std::ops::Range;

/// What can have caused a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only the target.
    Target,
    /// The target or a single subject.
    Either,
}

/// The result of the bisection for one subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// The call returned a result for this subject.
    Answered,
    /// The failure is attributed to this subject.
    Guilty,
    /// The subject failed individually, but no other subject succeeded.
    Tried,
    /// The subject was not tried, or only together with others. Its step is released as if it had
    /// never been claimed.
    Untouched,
}

/// What a batch shows about the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetHealth {
    /// At least one subject succeeded.
    Works,
    /// The target is failing as a whole.
    Fails,
    /// No subject reached the target, or the only one that did had also failed before.
    Unknown,
}

/// Plans the calls for one batch and tracks their results.
#[derive(Clone, Debug)]
pub struct CulpritSearch {
    fates: Vec<Fate>,
    /// A stack of the parts that remain to be called.
    pending: Vec<Range<usize>>,
    /// The number of subjects that failed individually.
    alone: u32,
    failures: u32,
    budget: u32,
    works: bool,
    /// A call failed for a reason that only the target can cause.
    away: bool,
    fails: bool,
}

impl CulpritSearch {
    /// Creates a bisector for `len` subjects. Those from index `first_suspect` on have failed
    /// before, so they are called separately, after the others.
    #[must_use]
    pub fn new(len: usize, suspects: usize) -> Self {
        let suspects = suspects.min(len);
        let mut pending = vec![suspects..len, 0..suspects];
        pending.retain(|part| !part.is_empty());
        Self {
            fates: vec![Fate::Untouched; len],
            pending,
            alone: 0,
            failures: 0,
            // Enough to isolate one poison item in a batch of this size, plus a margin.
            budget: 2 * (usize::BITS - len.leading_zeros()) + 6,
            works: false,
            away: false,
            fails: false,
        }
    }

    /// Returns the range of subjects to call next, or `None` if the batch is finished.
    pub fn next_part(&mut self) -> Option<Range<usize>> {
        if self.fails || self.failures >= self.budget {
            return None;
        }
        self.pending.pop()
    }

    /// Records that the call returned a result for each subject, and that at least one succeeded.
    pub fn answered(&mut self, part: Range<usize>) {
        self.works = true;
        self.set(part, Fate::Answered);
    }

    /// Records that no subject of the call reached the target, so the call shows nothing about its
    /// health.
    pub fn skipped(&mut self, part: Range<usize>) {
        self.set(part, Fate::Answered);
    }

    /// Records that the call failed as a whole, and splits the part if a subject may be the cause.
    pub fn failed(&mut self, part: Range<usize>, scope: Scope) {
        self.failures = self.failures.saturating_add(1);
        if scope == Scope::Target {
            self.away = true;
            self.fails = true;
            return;
        }
        let Range { start, end } = part;
        if end - start <= 1 {
            self.set(part, Fate::Tried);
            self.alone += 1;
            self.fails = !self.works && self.alone >= 2;
        } else if self.works {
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
    pub fn failed_each(&mut self, part: Range<usize>) {
        self.failures = self.failures.saturating_add(1);
        self.alone = self
            .alone
            .saturating_add(u32::try_from(part.len()).unwrap_or(u32::MAX));
        self.set(part, Fate::Tried);
        self.fails = !self.works && self.alone >= 2;
    }

    /// Returns whether any call failed.
    #[must_use]
    pub fn any_failed(&self) -> bool {
        self.failures > 0
    }

    /// Returns each subject's verdict in input order, and the target's health. `was_healthy` is
    /// whether the target worked when it was last tried. `prior_failures` holds each subject's
    /// number of earlier failures.
    ///
    /// If no subject succeeds, the cause is ambiguous. A target that was healthy is not marked
    /// unhealthy because of one subject that has failed before; otherwise, a poison item would open
    /// the breaker on each retry. Every subject that was tried then has a failure counted, so that
    /// it is a known suspect next time. While the target is unhealthy, no failures are counted;
    /// otherwise, the steps would keep backing off long after it recovers.
    #[must_use]
    pub fn conclude(self, worked: bool, before: &[u32]) -> (Vec<Fate>, TargetHealth) {
        let blamed = self.works || (worked && !self.away);
        let found = |fate: &Fate| match fate {
            Fate::Tried if blamed => Fate::Guilty,
            other => *other,
        };
        let old = |i: usize| before.get(i).is_some_and(|n| *n > 0);
        let mut tried = (0..self.fates.len()).filter(|i| self.fates.get(*i) == Some(&Fate::Tried));
        let finding = if self.away {
            TargetHealth::Fails
        } else if self.works {
            TargetHealth::Works
        } else if self.failures == 0 || (worked && self.alone < 2 && tried.all(old)) {
            TargetHealth::Unknown
        } else {
            TargetHealth::Fails
        };
        (self.fates.iter().map(found).collect(), finding)
    }

    fn set(&mut self, part: Range<usize>, fate: Fate) {
        if let Some(fates) = self.fates.get_mut(part) {
            fates.fill(fate);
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
    fn run(
        len: usize,
        suspects: usize,
        poison: &BTreeSet<usize>,
        dies: Option<usize>,
    ) -> (Vec<Fate>, TargetHealth, usize) {
        let mut search = CulpritSearch::new(len, suspects);
        let mut calls = 0;
        while let Some(part) = search.next_part() {
            let scope = if dies.is_some_and(|n| calls >= n) {
                Some(Scope::Target)
            } else if part.clone().any(|i| poison.contains(&i)) {
                Some(Scope::Either)
            } else {
                None
            };
            calls += 1;
            match scope {
                Some(scope) => search.failed(part, scope),
                None => search.answered(part),
            }
            assert!(calls < 10_000, "the bisection does not terminate");
        }
        let (fates, finding) = search.conclude(false, &vec![0; len]);
        (fates, finding, calls)
    }

    #[test]
    fn one_poison_among_many_is_found_and_all_others_go_through() {
        for poison in 0..100 {
            let (fates, finding, _) = run(100, 100, &BTreeSet::from([poison]), None);
            for (i, fate) in fates.into_iter().enumerate() {
                let expected = if i == poison {
                    Fate::Guilty
                } else {
                    Fate::Answered
                };
                assert_eq!(fate, expected, "{i} with poison {poison}");
            }
            assert_eq!(finding, TargetHealth::Works);
        }
    }

    #[test]
    fn a_target_that_fails_for_everybody_is_found_out_in_three_calls() {
        let (fates, finding, calls) = run(500, 500, &(0..500).collect(), None);
        assert_eq!(
            (finding, calls),
            (TargetHealth::Fails, 3),
            "the whole batch, then two single subjects"
        );
        assert_eq!(fates.iter().filter(|f| **f == Fate::Tried).count(), 2);
        assert!(!fates.contains(&Fate::Guilty));
    }

    #[test]
    fn a_target_that_is_away_is_called_once() {
        let (fates, finding, calls) = run(500, 400, &BTreeSet::new(), Some(0));
        assert_eq!((finding, calls), (TargetHealth::Fails, 1));
        assert!(fates.iter().all(|f| *f == Fate::Untouched));
    }

    #[test]
    fn one_alone_that_fails_says_that_the_target_does() {
        let (fates, finding, calls) = run(1, 1, &BTreeSet::from([0]), None);
        assert_eq!((finding, calls), (TargetHealth::Fails, 1));
        assert_eq!(fates, [Fate::Tried]);
    }

    fn alone(scope: Scope, worked: bool, before: u32) -> (Fate, TargetHealth) {
        let mut search = CulpritSearch::new(1, 1);
        let part = search.next_part().unwrap();
        search.failed(part, scope);
        let (fates, finding) = search.conclude(worked, &[before]);
        (fates[0], finding)
    }

    #[test]
    fn whom_a_lone_failure_is_held_against() {
        let either = |worked, before| alone(Scope::Either, worked, before);
        assert_eq!(
            either(true, 0),
            (Fate::Guilty, TargetHealth::Fails),
            "the subject's first failure"
        );
        assert_eq!(
            either(true, 1),
            (Fate::Guilty, TargetHealth::Unknown),
            "the subject's second failure, after others succeeded"
        );
        for before in [0, 1, 7] {
            assert_eq!(
                either(false, before),
                (Fate::Tried, TargetHealth::Fails),
                "the target was already unhealthy"
            );
            for worked in [false, true] {
                assert_eq!(
                    alone(Scope::Target, worked, before),
                    (Fate::Untouched, TargetHealth::Fails)
                );
            }
        }
    }

    #[test]
    fn several_that_fail_each_by_itself_say_that_the_target_does() {
        let mut search = CulpritSearch::new(3, 3);
        let part = search.next_part().unwrap();
        search.failed_each(part);
        assert_eq!(search.next_part(), None);
        let (fates, finding) = search.conclude(true, &[1, 1, 1]);
        assert_eq!(
            (fates, finding),
            (vec![Fate::Guilty; 3], TargetHealth::Fails)
        );
    }

    #[test]
    fn several_that_fail_where_others_succeed_are_guilty() {
        let mut search = CulpritSearch::new(3, 1);
        let part = search.next_part().unwrap();
        search.answered(part);
        let part = search.next_part().unwrap();
        search.failed_each(part);
        let (fates, finding) = search.conclude(false, &[0, 1, 1]);
        assert_eq!(fates, [Fate::Answered, Fate::Guilty, Fate::Guilty]);
        assert_eq!(finding, TargetHealth::Works);
    }

    proptest! {
        #[test]
        fn nobody_innocent_is_found_guilty_and_nobody_guilty_answered(
            len in 1usize..300,
            suspects in 0usize..300,
            poison in prop::collection::btree_set(0usize..300, 0..40),
            dies in prop::option::of(0usize..40),
        ) {
            let (fates, finding, calls) = run(len, suspects, &poison, dies);
            for (i, fate) in fates.into_iter().enumerate() {
                match fate {
                    Fate::Guilty => prop_assert!(poison.contains(&i)),
                    Fate::Answered => prop_assert!(!poison.contains(&i)),
                    Fate::Tried => prop_assert_eq!(finding, TargetHealth::Fails),
                    Fate::Untouched => {}
                }
            }
            prop_assert!(calls <= 2 * len + 2);
        }

        /// Every batch must make progress. Otherwise, the same batch would be claimed forever.
        #[test]
        fn where_the_target_works_for_anybody_tried_there_is_progress(
            len in 1usize..300,
            poison in prop::collection::btree_set(0usize..300, 0..300),
        ) {
            let (fates, finding, _) = run(len, len, &poison, None);
            match finding {
                TargetHealth::Works => {
                    prop_assert!(fates.contains(&Fate::Answered));
                    let poisoned = (0..len).any(|i| poison.contains(&i));
                    prop_assert_eq!(poisoned, fates.contains(&Fate::Guilty));
                }
                TargetHealth::Fails => prop_assert!(poison.contains(&0) && poison.contains(&(len - 1))),
                TargetHealth::Unknown => return Err(TestCaseError::fail("no subject had prior failures")),
            }
        }

        /// The failure budget is large enough to isolate two poison items in a single batch.
        #[test]
        fn two_poisons_are_found_in_one_batch(len in 3usize..300, a in 0usize..300, b in 0usize..300) {
            let poison = BTreeSet::from([a % len, b % len]);
            prop_assume!(poison != BTreeSet::from([0, len - 1]));
            let (fates, _, _) = run(len, len, &poison, None);
            let guilty: BTreeSet<usize> = fates
                .iter()
                .enumerate()
                .filter_map(|(i, f)| (*f == Fate::Guilty).then_some(i))
                .collect();
            prop_assert_eq!(guilty, poison);
        }
    }
}
