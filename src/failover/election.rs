//! Failover protocol: the candidate's side of electing a new PostgreSQL primary. Requests votes for
//! a term (an election number, as in Raft), and counts them.
//!
//! The candidate needs a majority that includes a voter with every acknowledged commit. It
//! continues from the most advanced WAL, which `wal_source` selects and obtains (rules 2 and 3 in
//! `docs/dev/protocol.md`). A candidate collects votes only for itself. In `promotion`, the winner
//! then proposes itself as the primary.
//!
//! A *configuration* is the record that the voters agree on: the primary, the voters and the
//! synchronous standbys. To *detach* is to stop the WAL receiver. An *era* is the WAL range that
//! one elected primary wrote. The *members* of a quorum are its synchronous standbys, of which
//! `acks` confirm a commit.

use std::collections::{BTreeMap, BTreeSet};

use super::history::{Era, EraHistory, held_eras, newest_eras};
use super::message::{FailoverMilestone, Message, WalState};
use super::mutations::Mutation;
use super::node::{DetachReason, LocalState, Node};
use super::role::{Election, ElectionPhase, ReceivedVote, Role};
use super::types::{Configuration, Durability, Millis, Term, VoterId};

/// The result of counting a sufficient set of votes.
pub(super) struct VoteTally<I: VoterId> {
    /// The newest configuration in any vote.
    pub(super) base: Configuration<I>,
    /// The voter whose WAL the new primary continues from.
    pub(super) source: I,
    pub(super) source_wal: WalState,
    /// Whether another voter could become the primary without a rebuild.
    pub(super) has_better_candidate: bool,
    all_standbys_voted: bool,
}

/// The voters have already accepted a primary for the election's term or a later one.
pub(super) struct OutdatedElectionError;

impl<I: VoterId> Node<I> {
    /// Starts an election in `term`. The candidate votes like any other voter: it detaches,
    /// persists its promise, and then counts the vote.
    ///
    /// The other votes are requested immediately, because a round trip between regions takes longer
    /// than a detach. They are counted only after the candidate's own. If the candidate crashes
    /// before that, the other promises go unused.
    pub(super) fn run_for_election(&mut self, now: Millis, term: Term) {
        self.begin_election(now, term, false);
        self.request_votes(now);
    }

    /// Enters the voting phase and detaches, which leads to the candidate's own vote. With
    /// `accept_data_loss`, this is a promotion forced by an administrator, which needs no other
    /// vote.
    pub(super) fn begin_election(&mut self, now: Millis, term: Term, accept_data_loss: bool) {
        let term = term.max(self.persistent.promised + 1);
        self.observe_term(term);
        // An early pre-vote can be won before a tick has noticed the detection timeout.
        if self.suspicion.is_none() {
            self.report_failure_detected(false);
        }
        if accept_data_loss {
            self.report(FailoverMilestone::Forced { term });
        }
        let step_down_term = self.step_down_notice.as_ref().map(|(term, _)| *term);
        self.role = Role::Electing(Box::new(Election {
            term,
            votes: BTreeMap::new(),
            phase: ElectionPhase::Voting {
                quorum_reached_at: None,
            },
            phase_started_at: now,
            requested_at: now,
            step_down_term,
            avoided_source: self.failed_source.clone(),
            accept_data_loss,
        }));
        self.detach(DetachReason::Vote {
            term,
            to: self.me.clone(),
        });
    }

    pub(super) fn record_own_vote(
        &mut self,
        now: Millis,
        term: Term,
        wal: Option<WalState>,
        configuration: Option<Configuration<I>>,
    ) {
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        if election.term != term {
            return;
        }
        election
            .votes
            .insert(self.me.clone(), ReceivedVote { wal, configuration });
        if election.accept_data_loss {
            return self.propose_as_sole_voter(now);
        }
        self.count_votes(now);
    }

    /// Sends a vote request to each voter that has not yet voted with a WAL position.
    pub(super) fn request_votes(&mut self, now: Millis) {
        let Role::Electing(election) = &mut self.role else {
            return;
        };
        // The newest known configuration may be in none of the votes, which then count for another.
        let configurations = self.latest_configuration.iter().chain(election.base());
        let voters: BTreeSet<I> = configurations
            .flat_map(|config| config.voters.clone())
            .collect();
        election.requested_at = now;
        let term = election.term;
        let stopping_term = self.stopping_primary.as_ref().map(|(term, ..)| *term);
        let stopped_term = election
            .step_down_term
            .filter(|term| Some(*term) != stopping_term);
        let missing: Vec<I> = voters
            .into_iter()
            // A voter that sent no WAL position may have one once its PostgreSQL has recovered.
            .filter(|v| election.votes.get(v).is_none_or(|b| b.wal.is_none()))
            .collect();
        for voter in missing {
            self.send(
                &voter,
                Message::RequestVote {
                    term,
                    renewal: None,
                    stopped_term,
                    stopping_term,
                },
            );
        }
    }

    pub(super) fn on_vote(
        &mut self,
        now: Millis,
        from: I,
        term: Term,
        wal: Option<WalState>,
        configuration: Option<Configuration<I>>,
    ) {
        if let Some(config) = &configuration {
            self.observe_configuration(config);
        }
        match &mut self.role {
            Role::Electing(election)
                if election.term == term
                    && matches!(election.phase, ElectionPhase::Voting { .. }) =>
            {
                let vote = ReceivedVote { wal, configuration };
                election.votes.insert(from, vote);
                self.count_votes(now);
            }
            Role::Electing(election)
                if election.term == term
                    && matches!(election.phase, ElectionPhase::AwaitingCatchUp { .. }) =>
            {
                if let (Some(wal), Some(config)) = (wal, configuration) {
                    self.on_late_vote(now, &from, &wal, &config);
                }
            }
            Role::Primary(_) => self.on_renewal_vote(now, from, term, configuration),
            _ => {}
        }
    }

    pub(super) fn on_rejected(&mut self, now: Millis, term: Term, promised: Term) {
        self.observe_term(promised);
        match &self.role {
            Role::Electing(election) if election.term == term && promised > term => {
                self.abort_election(now, "another election is in progress");
            }
            _ => {}
        }
    }

    /// Aborts this instance's pre-vote, or its election if that has a term of at most `term`.
    pub(super) fn abort_election_up_to(&mut self, now: Millis, term: Term) {
        match &self.role {
            Role::Electing(election)
                if election.term <= term
                    && !self.has_mutation(Mutation::PromotedAfterHigherVote) =>
            {
                self.abort_election(now, "another election is in progress");
            }
            Role::PreVoting { .. } => self.retry_later(now),
            _ => {}
        }
    }

    /// Abandons the election and schedules another attempt. If the promotion has begun, PostgreSQL
    /// is stopped.
    pub(super) fn abort_election(&mut self, now: Millis, reason: &'static str) {
        if let Role::Electing(election) = &self.role {
            let term = election.term;
            let promoting = matches!(election.phase, ElectionPhase::Promoting { .. });
            self.report(FailoverMilestone::Blocked(reason));
            self.retry_later(now);
            self.record_failed_election();
            if promoting {
                self.pending_step_down_notice = Some(term);
                self.detach(DetachReason::Reset);
            }
        }
    }

    /// Resends unanswered requests, and handles the timeout of the current election phase.
    pub(super) fn tick_election(&mut self, now: Millis) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let timed_out = now >= election.phase_started_at + self.round_timeout();
        let retry_due = now >= election.requested_at + self.timing.retry_interval;
        if self.persistent.promised > election.term
            && !self.has_mutation(Mutation::PromotedAfterHigherVote)
        {
            return self.abort_election(now, "another election is in progress");
        }
        match &election.phase {
            ElectionPhase::Voting { .. } if timed_out => {
                // The candidate may already have enough votes and only be waiting for the remaining
                // ones.
                let term = election.term;
                self.count_votes(now);
                if let Role::Electing(election) = &self.role
                    && election.term == term
                    && matches!(election.phase, ElectionPhase::Voting { .. })
                {
                    self.abort_election(
                        now,
                        "too few instances responded to guarantee that no acknowledged commit is lost",
                    );
                }
            }
            ElectionPhase::Voting { .. } => {
                if retry_due && !election.accept_data_loss {
                    self.request_votes(now);
                }
                self.count_votes(now);
            }
            ElectionPhase::FetchingWal { source, start, .. } if timed_out => {
                let has_advanced =
                    matches!(self.local, LocalState::Following { end, .. } if end > *start);
                self.failed_source = (!has_advanced).then(|| source.clone());
                self.abort_election(
                    now,
                    "timed out catching up with the instance that has the most recent WAL",
                );
            }
            ElectionPhase::AwaitingCatchUp { .. } if timed_out => self.propose_configuration(now),
            ElectionPhase::AwaitingCatchUp { .. } if retry_due => self.request_catch_up(now),
            ElectionPhase::Accepting { .. } if timed_out => {
                let reason = if self.is_old_primary_stopping(now) {
                    "PostgreSQL processes of the former primary have not exited yet"
                } else {
                    "no majority of voters accepted this instance as the new primary"
                };
                self.abort_election(now, reason);
            }
            ElectionPhase::Accepting { .. } => {
                if retry_due {
                    self.request_acceptance(now);
                }
                // The promotion may only have been waiting for the old primary to stop.
                self.try_promote(now);
            }
            ElectionPhase::Promoting { .. } => {
                let started_at = election.phase_started_at;
                self.tick_promotion(now, started_at);
            }
            _ => {}
        }
    }

    /// Checks whether the votes so far suffice, and selects the WAL to continue from. Returns
    /// `Ok(None)` if more votes are needed, and an error if the election is outdated.
    pub(super) fn tally_votes(
        &self,
        election: &Election<I>,
    ) -> Result<Option<VoteTally<I>>, OutdatedElectionError> {
        let votes = &election.votes;
        let Some(base) = election.base() else {
            return Ok(None);
        };
        if base.term >= election.term {
            return Err(OutdatedElectionError);
        }
        let voted: BTreeSet<I> = votes.keys().cloned().collect();
        let half_suffices =
            self.has_mutation(Mutation::HalfIsEnough) && voted.len() * 2 >= base.voters.len();
        if !base.is_majority(&voted) && !half_suffices {
            return Ok(None);
        }
        let all_standbys_voted = base
            .data_voters()
            .filter(|v| **v != base.primary)
            .all(|v| voted.contains(v));
        Ok(self
            .select_source(election, base)
            .map(|(source, wal)| VoteTally {
                base: base.clone(),
                source: source.clone(),
                source_wal: wal.clone(),
                has_better_candidate: self.has_better_candidate(election, base, wal),
                all_standbys_voted,
            }))
    }

    /// Ends the voting phase once the votes suffice and the grace period for the remaining ones is
    /// over. The candidate then fetches the WAL that it lacks, or has lagging voters catch up.
    pub(super) fn count_votes(&mut self, now: Millis) {
        let Role::Electing(election) = &self.role else {
            return;
        };
        let ElectionPhase::Voting { quorum_reached_at } = election.phase else {
            return;
        };
        if self.detaching || !election.votes.contains_key(&self.me) {
            // Either the candidate has not promised itself the term yet, or the WAL end in its vote
            // is stale. With a stale position, it would fetch WAL that it already has, from an
            // upstream that the detach then disconnects, and would wait until the round times out.
            return;
        }
        let tally = match self.tally_votes(election) {
            Ok(Some(tally)) => tally,
            Ok(None) => return,
            Err(OutdatedElectionError) => {
                let reason = "the election is outdated, because the voters have already accepted a primary for this term or a later one";
                return self.abort_election(now, reason);
            }
        };
        if !self.may_be_primary() {
            return self.abort_election(
                now,
                "the residency policy does not permit this instance to be the primary",
            );
        }
        if !tally.all_standbys_voted && self.carried_over_members(election, &tally.base).is_none() {
            match quorum_reached_at {
                None => {
                    if let Role::Electing(election) = &mut self.role {
                        election.phase = ElectionPhase::Voting {
                            quorum_reached_at: Some(now),
                        };
                    }
                    return;
                }
                Some(since)
                    if now < since + self.vote_grace_period(election, &tally)
                        && now < election.phase_started_at + self.round_timeout() =>
                {
                    return;
                }
                Some(_) => {}
            }
        }
        let term = election.term;
        let primary = tally.base.primary.clone();
        self.report(FailoverMilestone::Fenced { term, primary });
        self.obtain_source_wal(now, term, tally);
    }

    /// Returns the instances that can join the new quorum without having voted, or `None` if the
    /// candidate must wait for their votes.
    ///
    /// The conditions are:
    /// - Each is a member of the old quorum, and followed the old primary until its switchover.
    /// - The old primary has voted with all of its WAL.
    /// - At least `acks` voters have caught up.
    ///
    /// This is safe because a standby confirms a commit only after it has received all earlier WAL.
    /// A later election lacks at most `acks − 1` members, so it includes one that has caught up and
    /// holds every commit from before this term.
    ///
    /// The first condition excludes a standby whose upstream is still this instance, from an
    /// earlier term. It would reconnect by itself and confirm WAL of an era that it has not
    /// recorded.
    pub(super) fn carried_over_members(
        &self,
        election: &Election<I>,
        base: &Configuration<I>,
    ) -> Option<BTreeSet<I>> {
        let wal_end_of = |id: &I| Some(election.votes.get(id)?.wal.as_ref()?.end);
        let own_end = wal_end_of(&self.me)?;
        let planned = self.planned_history(election.term);
        if wal_end_of(&base.primary) != Some(own_end) || base.durability != Durability::Required {
            return None;
        }
        let caught_up_count = base
            .data_voters()
            .filter(|id| **id != self.me)
            .filter_map(|id| election.votes.get(id)?.wal.as_ref())
            // A voter with the same WAL end but different eras does not become a member, so it
            // cannot compensate for a lagging one.
            .filter(|wal| wal.end == own_end && wal.is_prefix_of(&planned))
            .count();
        let missing: BTreeSet<I> = base
            .data_voters()
            .filter(|id| !election.votes.contains_key(id))
            .cloned()
            .collect();
        let (term, followers) = &self.final_followers;
        let safe = *term == base.term
            && missing.is_subset(followers)
            && missing.is_subset(&base.sync.members)
            && caught_up_count >= base.required_acks(usize::MAX);
        (safe || self.has_mutation(Mutation::AbsentVotersAreMembers)).then_some(missing)
    }

    /// Returns how long to wait for additional votes once there are enough.
    ///
    /// After a switchover, the old primary votes with all of its WAL but cannot confirm commits
    /// until it has restarted. If it were the only member, writes would block until then. The
    /// candidate therefore waits longer for a standby that can stream immediately, whose vote takes
    /// about the normal grace period to arrive from a distant region. The wait ends before the next
    /// candidate starts its election.
    fn vote_grace_period(&self, election: &Election<I>, tally: &VoteTally<I>) -> Millis {
        let (base, grace_period) = (&tally.base, self.timing.vote_grace_period);
        if election.step_down_term != Some(base.term) || base.durability != Durability::Required {
            return grace_period;
        }
        let standby_votes = base
            .data_voters()
            .filter(|v| **v != self.me && **v != base.primary)
            .filter(|v| election.votes.get(v).is_some_and(|b| b.wal.is_some()))
            .count();
        if standby_votes < base.required_acks(usize::MAX) {
            (grace_period * 4).min(self.timing.candidate_stagger.saturating_mul(2))
        } else {
            grace_period
        }
    }

    /// Returns the eras that `wal` holds, followed by a planned era for `term` that starts at its
    /// end.
    pub(super) fn history_with_planned_era(&self, wal: &WalState, term: Term) -> EraHistory {
        let mut history = held_eras(&wal.history, wal.end).to_vec();
        history.push(Era {
            term,
            timeline: 0,
            start: wal.end,
        });
        newest_eras(history, self.max_eras)
    }

    pub(super) fn enter_phase(&mut self, now: Millis, phase: ElectionPhase<I>) {
        if let Role::Electing(election) = &mut self.role {
            election.phase = phase;
            election.phase_started_at = now;
            election.requested_at = now;
        }
    }

    /// Returns the WAL state in the candidate's own vote.
    pub(super) fn own_wal(&self) -> Option<WalState> {
        match &self.role {
            Role::Electing(election) => election.votes.get(&self.me)?.wal.clone(),
            _ => None,
        }
    }

    /// Returns why this candidate's own vote has no WAL position.
    pub(super) fn missing_wal_reason(&self) -> &'static str {
        if self.persistent.rebuilding {
            "this instance has not caught up with a primary since it was cloned, rewound or restored"
        } else {
            "PostgreSQL on this instance has not reported its WAL position yet"
        }
    }
}
