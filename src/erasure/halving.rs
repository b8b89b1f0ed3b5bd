//! Erases data subjects in batches, and bisects a failed batch to isolate the subject that causes
//! the failure.
//!
//! A batch that fails is split in half until the failing subject is alone, so that the others are
//! still erased. This module reads the clock but performs no I/O.

use std::time::{Duration, Instant};

use crate::connector::{Answer, Limits, Subject, unanswered};
use crate::needs::{bounded, check_requirements, given_values};
use domicile_api::rights_targets::IdentifierRequirements;
use domicile_ledger::failure::TargetError;
use domicile_ledger::model::Evidence;

/// A data subject in a batch.
#[derive(Clone, Copy)]
pub struct Person<'a> {
    /// The subject's position in the connector's input.
    pub place: usize,
    pub subject: Subject<'a>,
}

/// A failed database operation, with its scope and its effect on the connection.
#[derive(Clone, Debug)]
pub struct Fault {
    /// The error that is reported for the affected subjects.
    pub failure: TargetError,
    /// Whether every subject would fail in the same way, so that bisecting the batch is pointless.
    pub whole: bool,
    /// Whether the connection must be discarded.
    pub broken: bool,
}

impl Fault {
    /// Creates an error that affects every subject and leaves the connection usable.
    #[must_use]
    pub fn whole(failure: TargetError) -> Self {
        Self {
            failure,
            whole: true,
            broken: false,
        }
    }

    /// Creates an error that a single subject may have caused.
    #[must_use]
    pub fn of_one(failure: TargetError) -> Self {
        Self {
            failure,
            whole: false,
            broken: false,
        }
    }

    /// Marks the error as one after which the erasure may have been applied.
    #[must_use]
    pub fn perhaps_done(self) -> Self {
        Self {
            failure: self.failure.mark_maybe_applied(),
            ..self
        }
    }
}

/// One slot for each data subject, which is `None` until the subject's result is known.
pub type Answers<T> = Vec<Option<Result<T, TargetError>>>;

/// Validates the identifiers of each subject. Returns the subjects to process, and results that
/// already hold an error for each subject with a missing or empty identifier or too many values.
/// `rule_identifiers` lists the identifier names of each rule.
pub fn sort_out<'a, T>(
    subjects: &'a [Subject<'a>],
    requirements: &IdentifierRequirements,
    needs: &[Vec<String>],
) -> (Vec<Person<'a>>, Answers<T>) {
    let mut people = Vec::with_capacity(subjects.len());
    let mut answers = Vec::with_capacity(subjects.len());
    for (place, subject) in subjects.iter().enumerate() {
        let identifiers = subject.identifiers;
        let mut names = needs.iter().flatten();
        let lacking = names.find_map(|name| given_values(identifiers, name).err());
        let lacking = lacking.or_else(|| check_requirements(identifiers, requirements).err());
        let lacking = lacking.or_else(|| needs.iter().find_map(|n| bounded(identifiers, n).err()));
        if lacking.is_none() {
            people.push(Person {
                place,
                subject: *subject,
            });
        }
        answers.push(lacking.map(Err));
    }
    (people, answers)
}

/// Completes the results. A subject without a result gets an error, and so never counts as erased.
pub fn finished<T>(answers: Answers<T>) -> Answer<T> {
    let answers = answers.into_iter();
    let answers = answers.map(|answer| answer.unwrap_or_else(|| Err(unanswered())));
    answers.collect()
}

/// Schedules the batches of one erasure, and collects the result for each data subject.
pub struct Halving<'p> {
    answers: Answers<Evidence>,
    /// A stack of pending batches, each with a flag that is set if it is half of a failed batch.
    batches: Vec<(&'p [Person<'p>], bool)>,
    limits: Limits,
    begun: Instant,
    done_any: bool,
    /// The error of the last batch that was split.
    last: Option<TargetError>,
    /// The error that affects all subjects. Once it is set, no further batch is attempted.
    end: Option<TargetError>,
}

impl<'p> Halving<'p> {
    /// Splits `items` into batches of at most `batch_size`.
    #[must_use]
    pub fn new(
        people: &'p [Person<'p>],
        answers: Answers<Evidence>,
        at_once: usize,
        limits: &Limits,
    ) -> Self {
        Self {
            answers,
            batches: people.chunks(at_once).map(|b| (b, false)).rev().collect(),
            limits: *limits,
            begun: Instant::now(),
            done_any: false,
            last: None,
            end: None,
        }
    }

    /// Returns the next batch and its lock timeout. The halves of a failed batch get a shorter
    /// timeout, because each half would otherwise wait the full time for a locked table.
    pub fn next_batch(&mut self) -> Option<(&'p [Person<'p>], Duration)> {
        while let Some((batch, halved)) = self.batches.pop() {
            // When the time budget runs out, the remaining halves fail and are left for the next
            // attempt.
            let late = self.begun.elapsed() > self.limits.halving;
            let given_up = self
                .end
                .clone()
                .or_else(|| self.last.clone().filter(|_| halved && late));
            if let Some(failure) = given_up {
                self.fill(batch, &failure);
                continue;
            }
            let lock = self.limits.lock;
            return Some((batch, if halved { lock / 8 } else { lock }));
        }
        None
    }

    /// Records the result of a batch, and splits the batch if a single subject may have caused its
    /// failure.
    ///
    /// Returns an error if the failure affects all subjects and no batch has succeeded yet.
    pub fn ended(
        &mut self,
        batch: &'p [Person<'p>],
        erased: Result<Vec<Evidence>, Fault>,
    ) -> Result<(), TargetError> {
        match erased {
            Ok(evidence) => {
                self.done_any = true;
                for (person, evidence) in batch.iter().zip(evidence) {
                    if let Some(answer) = self.answers.get_mut(person.place) {
                        *answer = Some(Ok(evidence));
                    }
                }
            }
            Err(fault) if fault.whole && !self.done_any => return Err(fault.failure),
            Err(fault) if fault.whole => {
                self.fill(batch, &fault.failure);
                self.end = Some(fault.failure);
            }
            Err(fault) if batch.len() < 2 => self.fill(batch, &fault.failure),
            Err(fault) => {
                self.last = Some(fault.failure);
                let (first, second) = batch.split_at(batch.len() / 2);
                self.batches.push((second, true));
                self.batches.push((first, true));
            }
        }
        Ok(())
    }

    /// Returns one result for each data subject.
    #[must_use]
    pub fn answers(self) -> Answer<Evidence> {
        finished(self.answers)
    }

    fn fill(&mut self, people: &[Person<'_>], failure: &TargetError) {
        for person in people {
            if let Some(answer) = self.answers.get_mut(person.place) {
                *answer = Some(Err(failure.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use domicile_ledger::failure::FailureReason;
    use domicile_ledger::model::Identifiers;

    #[test]
    fn who_is_forgotten_wasnt_erased() {
        let answers: Answer<()> = finished(vec![Some(Ok(())), None]);
        assert!(answers[0].is_ok() && answers[1].is_err());
    }

    #[test]
    fn whoever_makes_a_batch_fail_fails_alone() {
        let identifiers = Identifiers::default();
        let subject = Subject {
            identifiers: &identifiers,
        };
        let people: Vec<Person<'_>> = (0..9).map(|place| Person { place, subject }).collect();
        let mut halving = Halving::new(&people, vec![None; 9], 6, &Limits::default());
        let mut asked = 0;
        while let Some((batch, _)) = halving.next_batch() {
            asked += 1;
            let poisoned = batch.iter().any(|person| person.place == 3);
            let refused = Fault::of_one(TargetError::new(FailureReason::Refused, "no"));
            let erased = if poisoned {
                Err(refused)
            } else {
                Ok(vec![Evidence::default(); batch.len()])
            };
            halving.ended(batch, erased).unwrap();
        }
        let failed: Vec<bool> = halving.answers().iter().map(Result::is_err).collect();
        assert_eq!(failed.iter().filter(|failed| **failed).count(), 1);
        assert!(failed[3] && asked < 9);
    }
}
