//! The safety invariants of the simulation, checked at every point where one could be violated.

use std::collections::BTreeMap;

use super::postgres::{V, Wal};
use crate::{Configuration, Millis, Term};

/// A commit that was acknowledged to a client.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    pub index: usize,
    pub chain: u64,
    pub term: Term,
}

#[derive(Default)]
pub struct Oracle {
    pub acknowledged: Vec<Acknowledged>,
    /// For each term, the promoted instance and its WAL at the time.
    pub promoted: BTreeMap<Term, (V, Wal)>,
    pub configurations: BTreeMap<(Term, u64), Configuration<V>>,
    /// The latest configuration that is certain to have a majority, because a primary was promoted
    /// or served under it. The WAL of a voter with an older configuration is irrelevant: every
    /// election learns of this configuration and uses its members.
    pub agreed: (Term, u64),
    /// When the first commit of each term was acknowledged.
    pub first: BTreeMap<Term, Millis>,
    /// False after a fault that voids the timing guarantee of the lease (rule 6).
    pub honest: bool,
    /// The term of a forced promotion. Commits of lower terms may be missing.
    pub excused: Term,
    pub failure: Option<String>,
}

impl Oracle {
    pub fn fail(&mut self, why: String) {
        if self.failure.is_none() {
            self.failure = Some(why);
        }
    }

    pub fn configuration(&mut self, c: &Configuration<V>) {
        let known = self
            .configurations
            .entry(c.at())
            .or_insert_with(|| c.clone());
        if known != c {
            let why = format!("two configurations at {:?}: {known:?} and {c:?}", c.at());
            self.fail(why);
        }
        if let Some((_, other)) = self
            .configurations
            .range((c.term, 0)..(c.term + 1, 0))
            .next()
            && other.primary != c.primary
        {
            let why = format!("two primaries in term {}", c.term);
            self.fail(why);
        }
    }

    pub fn promotion(&mut self, who: V, configuration: &Configuration<V>, wal: &Wal) {
        let term = configuration.term;
        if let Some((other, _)) = self.promoted.get(&term) {
            let why = format!("term {term}: {other} and {who} promoted");
            return self.fail(why);
        }
        if !configuration.may_be_primary.contains(&who) || configuration.primary != who {
            return self.fail(format!("{who} promoted outside of {configuration:?}"));
        }
        for a in self.acknowledged.iter().filter(|a| a.term >= self.excused) {
            if a.term < term && !wal.holds(a.index, a.chain) {
                let why = format!(
                    "lost: record {} acknowledged in term {} isn't on {who}, promoted in term {term}",
                    a.index, a.term
                );
                return self.fail(why);
            }
        }
        self.promoted.insert(term, (who, wal.clone()));
    }

    /// Checks and records a commit that the primary of `term` acknowledges to a client.
    pub fn acknowledge(&mut self, now: Millis, who: V, term: Term, index: usize, chain: u64) {
        for (later, (other, wal)) in self.promoted.range(term + 1..) {
            if *later < self.excused || term < self.excused {
                continue;
            }
            if !wal.holds(index, chain) {
                let why = format!(
                    "lost: record {index} acknowledged by {who} in term {term} isn't on {other}, promoted in term {later} before"
                );
                return self.fail(why);
            }
        }
        if self.honest
            && let Some((later, at)) = self.first.range(term + 1..).next()
        {
            let why = format!(
                "late: {who} of term {term} acknowledges although term {later} did at {at}"
            );
            return self.fail(why);
        }
        self.first.entry(term).or_insert(now);
        self.acknowledged.push(Acknowledged { index, chain, term });
    }
}
