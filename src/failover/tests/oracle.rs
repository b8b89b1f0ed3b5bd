//! The safety invariants of the simulation, checked at every point where one could be violated.

use std::collections::BTreeMap;

use super::postgres::{SimId, Wal};
use crate::{Configuration, Millis, Term};

/// A commit that was acknowledged to a client.
#[derive(Clone, Debug)]
pub struct AcknowledgedCommit {
    pub index: usize,
    pub chain_hash: u64,
    pub term: Term,
}

#[derive(Default)]
pub struct Oracle {
    pub acknowledged: Vec<AcknowledgedCommit>,
    /// For each term, the promoted instance and its WAL at the time.
    pub promoted: BTreeMap<Term, (SimId, Wal)>,
    pub configurations: BTreeMap<(Term, u64), Configuration<SimId>>,
    /// The latest configuration that is certain to have a majority, because a primary was promoted
    /// or served under it. The WAL of a voter with an older configuration is irrelevant: every
    /// election learns of this configuration and uses its members.
    pub committed: (Term, u64),
    /// The newest configuration for which the API server confirmed each instance's permission.
    pub confirmed: BTreeMap<SimId, (Term, u64)>,
    /// When the first commit of each term was acknowledged.
    pub first_commit_at: BTreeMap<Term, Millis>,
    /// False after a fault that voids the timing guarantee of the lease (rule 6).
    pub timing_holds: bool,
    /// The term of a forced promotion. Commits of lower terms may be missing.
    pub data_loss_term: Term,
    /// How long each recovery took.
    pub recoveries: Vec<Millis>,
    /// The number of completed rebuilds whose source was a standby.
    pub rebuilds_without_primary: u64,
    pub failure: Option<String>,
}

impl Oracle {
    pub fn fail(&mut self, reason: String) {
        if self.failure.is_none() {
            self.failure = Some(reason);
        }
    }

    /// Returns whether the candidate that proposes `config` is listed in a configuration that is not
    /// outdated, or has had its permission confirmed for one.
    fn is_permitted(&self, config: &Configuration<SimId>) -> bool {
        let mut current = self.configurations.range(self.committed..).map(|(_, c)| c);
        current.any(|c| c.may_be_primary.contains(&config.primary))
            || self.confirmed.get(&config.primary) >= Some(&self.committed)
    }

    pub fn check_configuration(&mut self, config: &Configuration<SimId>) {
        let is_new_proposal = config.version == 1
            && config.term > self.committed.0.max(2)
            && !self.configurations.contains_key(&config.term_version());
        if is_new_proposal && !self.is_permitted(config) {
            self.fail(format!(
                "{} runs without permission: {config:?}",
                config.primary
            ));
        }
        let recorded = self
            .configurations
            .entry(config.term_version())
            .or_insert_with(|| config.clone());
        if recorded != config {
            let reason = format!(
                "two configurations at {:?}: {recorded:?} and {config:?}",
                config.term_version()
            );
            self.fail(reason);
        }
        if let Some((_, other)) = self
            .configurations
            .range((config.term, 0)..(config.term + 1, 0))
            .next()
            && other.primary != config.primary
        {
            let reason = format!("two primaries in term {}", config.term);
            self.fail(reason);
        }
    }

    pub fn check_promotion(&mut self, id: SimId, configuration: &Configuration<SimId>, wal: &Wal) {
        let term = configuration.term;
        if let Some((other, _)) = self.promoted.get(&term) {
            let reason = format!("term {term}: {other} and {id} promoted");
            return self.fail(reason);
        }
        if !configuration.may_be_primary.contains(&id) || configuration.primary != id {
            return self.fail(format!("{id} promoted outside of {configuration:?}"));
        }
        for commit in self
            .acknowledged
            .iter()
            .filter(|commit| commit.term >= self.data_loss_term)
        {
            if commit.term < term && !wal.contains(commit.index, commit.chain_hash) {
                let reason = format!(
                    "lost: record {} acknowledged in term {} isn't on {id}, promoted in term {term}",
                    commit.index, commit.term
                );
                return self.fail(reason);
            }
        }
        self.promoted.insert(term, (id, wal.clone()));
    }

    /// Checks and records a commit that the primary of `term` acknowledges to a client.
    pub fn acknowledge(
        &mut self,
        now: Millis,
        id: SimId,
        term: Term,
        index: usize,
        chain_hash: u64,
    ) {
        for (later_term, (other, wal)) in self.promoted.range(term + 1..) {
            if *later_term < self.data_loss_term || term < self.data_loss_term {
                continue;
            }
            if !wal.contains(index, chain_hash) {
                let reason = format!(
                    "lost: record {index} acknowledged by {id} in term {term} isn't on {other}, promoted in term {later_term} before"
                );
                return self.fail(reason);
            }
        }
        if self.timing_holds
            && let Some((later_term, first_commit_at)) =
                self.first_commit_at.range(term + 1..).next()
        {
            let reason = format!(
                "late: {id} of term {term} acknowledges although term {later_term} did at {first_commit_at}"
            );
            return self.fail(reason);
        }
        self.first_commit_at.entry(term).or_insert(now);
        self.acknowledged.push(AcknowledgedCommit {
            index,
            chain_hash,
            term,
        });
    }
}
