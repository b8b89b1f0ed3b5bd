//! Failover protocol: selects the *source*, the voter whose WAL a new primary continues from, and
//! brings that WAL to the candidate (rules 2 and 3 in `docs/dev/protocol.md`).
//!
//! The *members* of a quorum are its synchronous standbys. An *era* is the WAL range that one
//! elected primary wrote.

use super::election::VoteTally;
use super::history::{WalRelation, compare_wal, held_eras};
use super::message::WalState;
use super::mutations::Mutation;
use super::node::{DetachReason, Node};
use super::persistent_state::CompleteWal;
use super::role::{Election, ElectionPhase};
use super::types::{Configuration, Millis, Term, VoterId};

impl<I: VoterId> Node<I> {
    /// Returns the source and its WAL, or `None` if the votes so far may lack an acknowledged commit.
    /// A voter that failed as the source before is used only if the others do not suffice.
    pub(super) fn select_source<'a>(
        &self,
        election: &'a Election<I>,
        base: &Configuration<I>,
    ) -> Option<(&'a I, &'a WalState)> {
        let avoided = election.avoided_source.as_ref();
        self.select_source_without(election, base, avoided)
            .or_else(|| self.select_source_without(election, base, None))
    }

    fn select_source_without<'a>(
        &self,
        election: &'a Election<I>,
        base: &Configuration<I>,
        excluded: Option<&I>,
    ) -> Option<(&'a I, &'a WalState)> {
        let votes = election
            .votes
            .iter()
            .filter(|(id, _)| Some(*id) != excluded);
        let positions = votes.filter_map(|(id, vote)| Some((id, vote.wal.as_ref()?)));
        // Only the old primary and its synchronous standbys can be the source, because other
        // voters' positions are not comparable. The latest era takes precedence over the position:
        // a member that has not voted may have received WAL of that era through the old primary,
        // and attribute it to the previous era.
        let most_recent = positions
            .clone()
            .filter(|(id, _)| **id == base.primary || base.sync.members.contains(id))
            .max_by_key(|(id, wal)| {
                let era = held_eras(&wal.history, wal.end).last();
                // On a tie, prefer this instance, which then has nothing to fetch.
                let tie_break = (
                    **id == self.me,
                    Some(*id) != election.avoided_source.as_ref(),
                );
                (era.map(|era| era.term), wal.end, tie_break)
            });
        // This instance may have given up its own position since an earlier election needed it.
        let complete = self.persistent.complete_wal.as_ref();
        let complete = complete.filter(|complete| base.term <= complete.term);
        let skips_members = self.has_mutation(Mutation::NoMemberVoteRequired)
            && base.sync.members.len() < base.sync.acks;
        let with_wal = positions.clone().map(|(id, _)| id.clone()).collect();
        let suffices = base.has_every_commit(&with_wal)
            || complete
                .zip(most_recent)
                .is_some_and(|(c, (_, wal))| c.is_included_in(wal))
            || skips_members;
        if !suffices {
            return None;
        }
        if most_recent.is_none() || self.has_mutation(Mutation::NewestTimelineWins) {
            return positions
                .max_by_key(|(_, wal)| (wal.history.last().map(|e| e.timeline), wal.end));
        }
        most_recent
    }

    /// Continues the election if the candidate has the source's WAL. Otherwise, the candidate streams
    /// what it lacks, or is rebuilt from the source if it cannot.
    pub(super) fn obtain_source_wal(&mut self, now: Millis, term: Term, tally: VoteTally<I>) {
        let own = self.own_wal().or_else(|| self.rebuilt_wal());
        if own.is_none() && !self.needs_rebuild() {
            return self.abort_election(now, self.missing_wal_reason());
        }
        let history = self.history_with_planned_era(&tally.source_wal, term);
        let own = own.filter(|own| own.is_prefix_of(&tally.source_wal.history));
        let has_source_wal = own
            .as_ref()
            .is_some_and(|own| own.end >= tally.source_wal.end);
        if has_source_wal && self.own_wal().is_some() {
            return self.catch_up_voters(now);
        }
        self.persistent.complete_wal = Some(CompleteWal::new(tally.base.term, &tally.source_wal));
        if has_source_wal {
            // The rebuilt WAL counts from the next vote on.
            let to = self.me.clone();
            return self.detach(DetachReason::Vote { term, to });
        }
        // Adding the planned era can prune the era in which the local WAL ends.
        if let Some(own) = own.filter(|own| own.is_prefix_of(&history) && !self.is_stranded) {
            let phase = ElectionPhase::FetchingWal {
                source: tally.source.clone(),
                start: own.end,
                end: tally.source_wal.end,
            };
            self.enter_phase(now, phase);
            return self.follow(&tally.source, &history, own.end);
        }
        let must_wait = tally.has_better_candidate && !self.is_backoff_exhausted();
        if must_wait || self.has_mutation(Mutation::NoRebuildWithoutPrimary) {
            return self.abort_election(
                now,
                "this instance cannot be promoted without a rewind or a clone",
            );
        }
        self.rebuild_from_voter(now, tally.source, tally.source_wal, history);
    }

    /// Returns whether another voter could become the primary without a rebuild.
    pub(super) fn has_better_candidate(
        &self,
        election: &Election<I>,
        base: &Configuration<I>,
        source_wal: &WalState,
    ) -> bool {
        let others = base
            .may_be_primary
            .iter()
            .filter(|id| **id != self.me && !self.is_barred(id));
        others
            .filter_map(|id| election.votes.get(id)?.wal.as_ref())
            .any(|wal| wal.is_prefix_of(&source_wal.history))
    }
}

impl WalState {
    /// Returns whether this WAL can be continued by streaming from an instance with `history`.
    pub(super) fn is_prefix_of(&self, history: &[super::Era]) -> bool {
        compare_wal(&self.history, self.end, history) == WalRelation::Prefix
    }
}
