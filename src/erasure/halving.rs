//! Many people in one transaction, and whoever makes it fail by themselves.
//!
//! Owns the batches: one that fails is halved, until whoever it was is alone and the others are erased. Pure, but for the clock.

use std::time::{Duration, Instant};

use crate::connector::{Answer, Limits, Subject, unanswered};
use crate::needs::{bounded, check_requirements, given_values};
use domicile_api::rights_targets::IdentifierRequirements;
use domicile_ledger::failure::Failure;
use domicile_ledger::model::Evidence;

/// A person of a batch.
#[derive(Clone, Copy)]
pub struct Person<'a> {
    /// Where they were given.
    pub place: usize,
    /// Who they are.
    pub subject: Subject<'a>,
}

/// A batch that failed.
#[derive(Clone, Debug)]
pub struct Fault {
    /// Why.
    pub failure: Failure,
    /// Whether it would be the same for every person: no use in trying them one by one.
    pub whole: bool,
    /// Whether the connection may not be used again.
    pub broken: bool,
}

impl Fault {
    /// One that is the same for everybody, on a connection that is still good.
    #[must_use]
    pub fn whole(failure: Failure) -> Self {
        Self {
            failure,
            whole: true,
            broken: false,
        }
    }

    /// One that may be a single person's.
    #[must_use]
    pub fn of_one(failure: Failure) -> Self {
        Self {
            failure,
            whole: false,
            broken: false,
        }
    }

    /// The same, of an erasure that may have been done.
    #[must_use]
    pub fn perhaps_done(self) -> Self {
        Self {
            failure: self.failure.perhaps_done(),
            ..self
        }
    }
}

/// Answers that aren't all there yet.
pub type Answers<T> = Vec<Option<Result<T, Failure>>>;

/// Sorts out who lacks an identifier, or has too many. `needs` has the identifiers of each rule.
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

/// Whoever was forgotten wasn't erased.
pub fn finished<T>(answers: Answers<T>) -> Answer<T> {
    let answers = answers.into_iter();
    let answers = answers.map(|answer| answer.unwrap_or_else(|| Err(unanswered())));
    answers.collect()
}

/// An erasure in batches.
pub struct Halving<'p> {
    answers: Answers<Evidence>,
    /// To do; whether each is what was left of one that failed.
    batches: Vec<(&'p [Person<'p>], bool)>,
    limits: Limits,
    begun: Instant,
    done_any: bool,
    /// Why a batch failed last.
    last: Option<Failure>,
    /// Why nobody else is tried.
    end: Option<Failure>,
}

impl<'p> Halving<'p> {
    /// Of these people, at most so many at once.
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

    /// Whom to erase now, and for how long to wait for a lock: a locked table would cost every half its wait.
    pub fn next_batch(&mut self) -> Option<(&'p [Person<'p>], Duration)> {
        while let Some((batch, halved)) = self.batches.pop() {
            // Who isn't reached now is next time.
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

    /// What came of a batch.
    ///
    /// # Errors
    /// If it would be the same for everybody, and nobody is erased yet.
    pub fn ended(
        &mut self,
        batch: &'p [Person<'p>],
        erased: Result<Vec<Evidence>, Fault>,
    ) -> Result<(), Failure> {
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

    /// One answer per person.
    #[must_use]
    pub fn answers(self) -> Answer<Evidence> {
        finished(self.answers)
    }

    fn fill(&mut self, people: &[Person<'_>], failure: &Failure) {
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
    use domicile_ledger::failure::Reason;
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
            let refused = Fault::of_one(Failure::new(Reason::Refused, "no"));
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
