//! Vote collection and counting (rules 2 and 3).
//!
//! Decides which votes are required, whose WAL the new primary continues from, and which voters may
//! join the new synchronous quorum. The candidate always coordinates its own election. If it lacks
//! WAL, it first streams that WAL from the most advanced voter. The proposal that follows is in
//! `promotion`.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Era, History, Relation, held, newest, relation};
use super::message::{Copy, Message, Story};
use super::node::{CutReason, Node};
use super::planted::Mistake;
use super::role::{Ballot, Election, Phase, Role};
use super::types::{Configuration, Durability, Id, Millis, Term};

/// The result of counting a sufficient set of votes.
pub(super) struct ElectionResult<I: Id> {
    /// The newest configuration in any vote.
    pub(super) basis: Configuration<I>,
    /// The voter whose WAL the new primary continues from.
    source: I,
    copy: Copy,
    everybody: bool,
}

impl<I: Id> Node<I> {
    /// Starts an election in `term`. The candidate votes like any other voter: it detaches,
    /// persists its promise, and then counts the vote.
    ///
    /// The other votes are requested immediately, because a round trip between regions takes longer
    /// than a detach. They are counted only after the candidate's own. If the candidate crashes
    /// before that, the other promises go unused.
    pub(super) fn elect(&mut self, now: Millis, term: Term) {
        self.begin_election(now, term, false);
        self.ask_votes(now);
    }

    pub(super) fn begin_election(&mut self, now: Millis, term: Term, accept_loss: bool) {
        let term = term.max(self.durable.promised + 1);
        self.note_term(term);
        let farewell = self.farewell.as_ref().map(|(term, _)| *term);
        self.role = Role::Electing(Box::new(Election {
            term,
            votes: BTreeMap::new(),
            phase: Phase::Voting { enough: None },
            since: now,
            asked: now,
            farewell,
            accept_loss,
        }));
        self.cut(CutReason::Vote {
            term,
            to: self.me.clone(),
        });
    }

    pub(super) fn own_vote(
        &mut self,
        now: Millis,
        term: Term,
        copy: Option<Copy>,
        configuration: Option<Configuration<I>>,
    ) {
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        if election.term != term {
            return;
        }
        election.votes.insert(
            self.me.clone(),
            Ballot {
                copy,
                configuration,
            },
        );
        if election.accept_loss {
            return self.propose_alone(now);
        }
        self.count_votes(now);
    }

    pub(super) fn ask_votes(&mut self, now: Millis) {
        let voters = self.basis().map(|b| b.voters.clone()).unwrap_or_default();
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        election.asked = now;
        let term = election.term;
        let ending = self.ending.as_ref().map(|(term, ..)| *term);
        let farewell = election.farewell.filter(|term| Some(*term) != ending);
        let missing: Vec<I> = voters
            .into_iter()
            // A voter that sent no WAL position may have one once its PostgreSQL has recovered.
            .filter(|v| election.votes.get(v).is_none_or(|b| b.copy.is_none()))
            .collect();
        for voter in missing {
            self.send(
                &voter,
                Message::RequestVote {
                    term,
                    renewal: None,
                    farewell,
                    ending,
                },
            );
        }
    }

    pub(super) fn on_vote(
        &mut self,
        now: Millis,
        from: I,
        term: Term,
        copy: Option<Copy>,
        configuration: Option<Configuration<I>>,
    ) {
        if let Some(c) = &configuration {
            self.note_configuration(c);
        }
        match &mut self.role {
            Role::Electing(election)
                if election.term == term && matches!(election.phase, Phase::Voting { .. }) =>
            {
                let ballot = Ballot {
                    copy,
                    configuration,
                };
                election.votes.insert(from, ballot);
                self.count_votes(now);
            }
            Role::Electing(election)
                if election.term == term && matches!(election.phase, Phase::Levelling { .. }) =>
            {
                if let (Some(copy), Some(c)) = (copy, configuration) {
                    self.level_already(now, &from, &copy, &c);
                }
            }
            Role::Primary(_) => self.on_renewal_vote(now, from, term, configuration),
            _ => {}
        }
    }

    pub(super) fn on_refused(&mut self, now: Millis, term: Term, promised: Term) {
        self.note_term(promised);
        match &self.role {
            Role::Electing(election) if election.term == term && promised > term => {
                self.give_up(now, "another election is in progress");
            }
            _ => {}
        }
    }

    /// Aborts this instance's pre-vote, or its election if that has a term of at most `term`.
    pub(super) fn give_up_below(&mut self, now: Millis, term: Term) {
        match &self.role {
            Role::Electing(election)
                if election.term <= term && !self.errs(Mistake::PromotedAfterHigherVote) =>
            {
                self.give_up(now, "another election is in progress");
            }
            Role::PreVoting { .. } => self.retry_later(now),
            _ => {}
        }
    }

    pub(super) fn give_up(&mut self, now: Millis, why: &'static str) {
        if let Role::Electing(election) = &self.role {
            let term = election.term;
            let promoting = matches!(election.phase, Phase::Promoting { .. });
            self.tell(Story::Stuck(why));
            self.retry_later(now);
            self.note_election_in_vain();
            if promoting {
                self.failure_to_announce = Some(term);
                self.cut(CutReason::Retreat);
            }
        }
    }

    pub(super) fn tick_election(&mut self, now: Millis) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let over = now >= election.since + self.round();
        let ask = now >= election.asked + self.timing.retry;
        if self.durable.promised > election.term && !self.errs(Mistake::PromotedAfterHigherVote) {
            return self.give_up(now, "another election is in progress");
        }
        match &election.phase {
            Phase::Voting { .. } if over => {
                // The candidate may already have enough votes and only be waiting for the remaining
                // ones.
                let term = election.term;
                self.count_votes(now);
                if let Role::Electing(election) = &self.role
                    && election.term == term
                    && matches!(election.phase, Phase::Voting { .. })
                {
                    self.give_up(
                        now,
                        "too few instances responded to guarantee that no acknowledged commit is lost",
                    );
                }
            }
            Phase::Voting { .. } => {
                if ask && !election.accept_loss {
                    self.ask_votes(now);
                }
                self.count_votes(now);
            }
            Phase::Catching { .. } if over => {
                self.give_up(
                    now,
                    "timed out catching up with the instance that has the most recent WAL",
                );
            }
            Phase::Levelling { .. } if over => self.propose(now),
            Phase::Levelling { .. } if ask => self.ask_level(now),
            Phase::Accepting { .. } if over => {
                let why = if self.is_ending(now) {
                    "PostgreSQL processes of the former primary have not exited yet"
                } else {
                    "no majority of voters accepted this instance as the new primary"
                };
                self.give_up(now, why);
            }
            Phase::Accepting { .. } => {
                if ask {
                    self.ask_acceptance(now);
                }
                // The promotion may only have been waiting for the old primary to stop.
                self.try_promote(now);
            }
            Phase::Promoting { .. } => {
                let since = election.since;
                self.tick_promotion(now, since);
            }
            _ => {}
        }
    }

    /// Applies rules 2 and 3 to the votes so far. Returns `Ok(None)` if more votes are needed, and
    /// an error if the election is outdated.
    pub(super) fn outcome(
        &self,
        election: &Election<I>,
    ) -> Result<Option<ElectionResult<I>>, &'static str> {
        let votes = &election.votes;
        let Some(basis) = votes
            .values()
            .filter_map(|b| b.configuration.as_ref())
            .max_by_key(|c| c.at())
        else {
            return Ok(None);
        };
        if basis.term >= election.term {
            return Err(
                "the election is outdated, because the voters have already accepted a primary for this term or a later one",
            );
        }
        let heard: BTreeSet<I> = votes.keys().cloned().collect();
        let half = self.errs(Mistake::HalfIsEnough) && heard.len() * 2 >= basis.voters.len();
        if !basis.majority(&heard) && !half {
            return Ok(None);
        }
        let copy = |id: &I| votes.get(id).and_then(|b| b.copy.clone());
        let primary = copy(&basis.primary);
        let members: Vec<(&I, Copy)> = basis
            .sync
            .members
            .iter()
            .filter_map(|m| Some((m, copy(m)?)))
            .collect();
        let enough = primary.is_some()
            || basis
                .sync
                .quorum()
                .is_some_and(|quorum| members.len() >= quorum)
            || (self.errs(Mistake::NoneNeedsToBeHeard)
                && basis.sync.members.len() < basis.sync.acks);
        if !enough {
            return Ok(None);
        }
        // Only the old primary and its synchronous standbys can be the source, because other
        // voters' positions are not comparable. The latest era takes precedence over the position:
        // a member that has not voted may have received WAL of that era through the old primary,
        // and attribute it to the previous era.
        let era = |copy: &Copy| held(&copy.history, copy.end).last().map(|era| era.term);
        let longest = primary
            .map(|copy| (&basis.primary, copy))
            .into_iter()
            .chain(members)
            // On a tie, prefer this instance, which then has nothing to fetch.
            .max_by_key(|(id, copy)| (era(copy), copy.end, **id == self.me));
        let careless = self.errs(Mistake::NoneNeedsToBeHeard) && longest.is_none();
        let longest = if careless || self.errs(Mistake::NewestTimelineWins) {
            votes
                .iter()
                .filter_map(|(id, b)| Some((id, b.copy.clone()?)))
                .max_by_key(|(_, copy)| (copy.history.last().map(|e| e.timeline), copy.end))
        } else {
            longest
        };
        let everybody = basis
            .copies()
            .filter(|v| **v != basis.primary)
            .all(|v| heard.contains(v));
        Ok(longest.map(|(source, copy)| ElectionResult {
            basis: basis.clone(),
            source: source.clone(),
            copy,
            everybody,
        }))
    }

    pub(super) fn count_votes(&mut self, now: Millis) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let Phase::Voting { enough } = election.phase else {
            return;
        };
        if self.cutting || !election.votes.contains_key(&self.me) {
            // Either the candidate has not promised itself the term yet, or the WAL end in its vote
            // is stale. With a stale position, it would fetch WAL that it already has, from an
            // upstream that the detach then disconnects, and would wait until the round times out.
            return;
        }
        let outcome = match self.outcome(election) {
            Ok(Some(outcome)) => outcome,
            Ok(None) => return,
            Err(why) => return self.give_up(now, why),
        };
        if !self.permitted_by(&outcome.basis) {
            return self.give_up(
                now,
                "the residency policy does not permit this instance to be the primary",
            );
        }
        if !outcome.everybody && self.vouched(election, &outcome.basis).is_none() {
            match enough {
                None => {
                    if let Role::Electing(election) = &mut self.role {
                        election.phase = Phase::Voting { enough: Some(now) };
                    }
                    return;
                }
                Some(since)
                    if now < since + self.gathering(election, &outcome)
                        && now < election.since + self.round() =>
                {
                    return;
                }
                Some(_) => {}
            }
        }
        let term = election.term;
        self.tell(Story::Fenced { term });
        let Some(own) = self.own_copy() else {
            return self.give_up(now, "the data directory of this instance is incomplete");
        };
        match relation(&own.history, own.end, &outcome.copy.history) {
            Relation::Diverged => {
                self.give_up(now, "the WAL history of this instance has diverged");
            }
            Relation::Prefix if own.end >= outcome.copy.end => self.level_others(now),
            Relation::Prefix => {
                let ElectionResult { source, copy, .. } = outcome;
                let history = self.upto(&copy, term);
                if relation(&own.history, own.end, &history) == Relation::Diverged {
                    // Adding the planned era would prune the era in which the local WAL ends.
                    return self.give_up(now, "the WAL history of this instance has diverged");
                }
                self.enter_phase(
                    now,
                    Phase::Catching {
                        source: source.clone(),
                        end: copy.end,
                    },
                );
                self.follow(&source, &history, own.end);
            }
        }
    }

    /// Returns the instances that can join the new quorum without having voted, or `None` if the
    /// candidate must wait for their votes.
    ///
    /// They must be members of the old quorum that followed the old primary until its switchover.
    /// In addition, the old primary must have voted with all of its WAL, and at least `acks` voters
    /// must have caught up.
    ///
    /// This is safe because a standby confirms a commit only after it has received all earlier WAL.
    /// A later election lacks at most `acks − 1` members, so it includes one that has caught up and
    /// holds every commit from before this term. The instances must have followed the *old*
    /// primary: one that still had this instance as its upstream from an earlier term would
    /// reconnect by itself and confirm WAL of an era that it has not recorded.
    pub(super) fn vouched(
        &self,
        election: &Election<I>,
        basis: &Configuration<I>,
    ) -> Option<BTreeSet<I>> {
        let end = |id: &I| Some(election.votes.get(id)?.copy.as_ref()?.end);
        let own = end(&self.me)?;
        let planned = self.planned(election.term);
        if end(&basis.primary) != Some(own) || basis.durability != Durability::Required {
            return None;
        }
        let level = basis
            .copies()
            .filter(|id| **id != self.me)
            .filter_map(|id| election.votes.get(id)?.copy.as_ref())
            // A voter with the same WAL end but different eras does not become a member, so it
            // cannot compensate for a lagging one.
            .filter(|c| c.end == own && relation(&c.history, c.end, &planned) == Relation::Prefix)
            .count();
        let missing: BTreeSet<I> = basis
            .copies()
            .filter(|id| !election.votes.contains_key(id))
            .cloned()
            .collect();
        let (term, followers) = &self.followers;
        let safe = *term == basis.term
            && missing.is_subset(followers)
            && missing.is_subset(&basis.sync.members)
            && level >= basis.acks(usize::MAX);
        (safe || self.errs(Mistake::AnybodyIsVouchedFor)).then_some(missing)
    }

    /// Returns how long to wait for additional votes once there are enough.
    ///
    /// After a switchover, the old primary votes with all of its WAL but cannot confirm commits
    /// until it has restarted. If it were the only member, writes would block until then. The
    /// candidate therefore waits longer for a standby that can stream immediately, whose vote takes
    /// about the normal grace period to arrive from a distant region. The wait ends before the next
    /// candidate starts its election.
    fn gathering(&self, election: &Election<I>, outcome: &ElectionResult<I>) -> Millis {
        let (basis, gather) = (&outcome.basis, self.timing.gather);
        if election.farewell != Some(basis.term) || basis.durability != Durability::Required {
            return gather;
        }
        let there = basis
            .copies()
            .filter(|v| **v != self.me && **v != basis.primary)
            .filter(|v| election.votes.get(v).is_some_and(|b| b.copy.is_some()))
            .count();
        if there < basis.acks(usize::MAX) {
            (gather * 4).min(self.timing.stagger.saturating_mul(2))
        } else {
            gather
        }
    }

    /// Returns the eras that `wal` holds, followed by a planned era for `term` that starts at its
    /// end.
    pub(super) fn upto(&self, copy: &Copy, term: Term) -> History {
        let mut history = held(&copy.history, copy.end).to_vec();
        history.push(Era {
            term,
            timeline: 0,
            start: copy.end,
        });
        newest(history, self.eras_kept)
    }

    pub(super) fn enter_phase(&mut self, now: Millis, phase: Phase<I>) {
        if let Role::Electing(election) = &mut self.role {
            election.phase = phase;
            election.since = now;
            election.asked = now;
        }
    }

    pub(super) fn own_copy(&self) -> Option<Copy> {
        match &self.role {
            Role::Electing(election) => election.votes.get(&self.me)?.copy.clone(),
            _ => None,
        }
    }
}
