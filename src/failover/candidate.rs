//! Failover protocol: decides when an instance considers the PostgreSQL primary down, and when it
//! runs for election.
//!
//! Candidates start one after another, in ranked order. Each first sends a *pre-vote*, which checks
//! that a majority of the voters has also lost contact with the primary. A pre-vote binds no voter.
//! The vote itself is in `election`.
//!
//! A *configuration* is the record that the voters agree on: the primary, the voters and the
//! synchronous standbys. A *term* is an election number, as in Raft.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Effect, FailoverMilestone, Message};
use super::mutations::Mutation;
use super::node::{LocalState, Node};
use super::role::{Election, ElectionPhase, Role};
use super::types::{Configuration, Millis, Term, VoterId};

impl<I: VoterId> Node<I> {
    // --- Failure detection

    /// Considers the primary down from `now` on, and schedules this instance's candidacy. `direct`
    /// means that there is evidence of the failure, as opposed to a timeout.
    pub(super) fn suspect_primary(&mut self, now: Millis, direct: bool) {
        if self.suspicion.is_some() {
            return;
        }
        self.report_failure_detected(direct);
        let delay = self.candidacy_delay();
        self.suspicion = Some((now, delay));
    }

    pub(super) fn report_failure_detected(&mut self, direct: bool) {
        let primary = self
            .persistent
            .configuration
            .as_ref()
            .map(|config| config.primary.clone());
        self.report(FailoverMilestone::FailureDetected { primary, direct });
    }

    /// Returns how long this candidate waits to let higher-ranked candidates go first.
    pub(super) fn candidacy_delay(&mut self) -> Millis {
        let Some(config) = self
            .persistent
            .configuration
            .as_ref()
            .filter(|config| config.voters.len() > 1)
        else {
            return 0;
        };
        let (rank, stagger) = (self.rank(config), self.timing.candidate_stagger);
        if rank == 0 {
            return 0;
        }
        stagger * rank + self.random_below(stagger / 2)
    }

    /// Returns this candidate's position in the order of candidates, where 0 goes first.
    fn rank(&self, config: &Configuration<I>) -> Millis {
        let successor = self
            .step_down_notice
            .as_ref()
            .filter(|(term, _)| *term == config.term)
            .and_then(|(_, successor)| successor.clone());
        if self.is_sole_candidate(config) || successor.as_ref() == Some(&self.me) {
            return 0;
        }
        let mut rank = config
            .may_be_primary
            .iter()
            .filter(|v| **v != config.primary && Some(*v) != successor.as_ref())
            .position(|v| *v == self.me)
            // The old primary goes last, because it must recover first.
            .unwrap_or(config.may_be_primary.len());
        if successor.is_some() {
            rank += 3;
        }
        if self.persistent.rebuilding {
            rank += config.may_be_primary.len() + 3;
        }
        if self.volume_full {
            rank += 2 * config.may_be_primary.len() + 4;
        }
        Millis::try_from(rank).unwrap_or(0)
    }

    /// Returns whether this is the only instance that may be primary.
    fn is_sole_candidate(&self, config: &Configuration<I>) -> bool {
        config.may_be_primary.len() == 1 && config.may_be_primary.contains(&self.me)
    }

    /// Returns whether this instance is a voter whose PostgreSQL runs as a standby, or that needs
    /// another voter's data. Returns false while it is fenced or stopping its WAL receiver.
    pub(super) fn can_run_for_election(&self) -> bool {
        let Some(config) = self.latest_configuration() else {
            return false;
        };
        let is_ready = match self.local {
            LocalState::Detached { .. } | LocalState::Following { .. } => true,
            LocalState::Down { .. } => self.needs_rebuild(),
            LocalState::Primary => false,
        };
        let has_source = !self.persistent.rebuilding || config.data_voters().count() > 1;
        config.voters.contains(&self.me)
            && is_ready
            && has_source
            && !self.fenced
            && !self.detaching
    }

    /// Checks whether the primary has timed out, and starts, repeats or abandons the pre-vote.
    pub(super) fn tick_candidate(&mut self, now: Millis) {
        if self.has_mutation(Mutation::ResumedTerm) && self.resume_term(now) {
            return;
        }
        let silent = self.is_primary_silent(now);
        if !silent {
            self.suspicion = None;
            // The first candidate sends its pre-vote shortly before the timeout, so that it has the
            // responses when the timeout expires. Between regions, this round trip takes as long as
            // any other step of an election.
            let is_first_candidate = self
                .persistent
                .configuration
                .as_ref()
                .is_some_and(|config| config.voters.len() > 1 && self.rank(config) == 0);
            if !is_first_candidate || !self.is_primary_silent(now + self.timing.pre_vote_lead) {
                return;
            }
        }
        if self.persistent.configuration.is_none() {
            return;
        }
        if silent {
            self.suspect_primary(now, false);
        }
        if !self.can_run_for_election() {
            if matches!(self.role, Role::PreVoting { .. }) {
                self.role = Role::Voter;
            }
            return self.ask_for_configuration(now);
        }
        self.run_if_pre_vote_won(now);
        match &self.role {
            Role::Voter => {
                let due = self
                    .suspicion
                    .is_none_or(|(suspected_at, delay)| now >= suspected_at + delay);
                if due && !self.check_holdoff() {
                    self.start_pre_vote(now);
                }
            }
            Role::PreVoting {
                started_at,
                requested_at,
                ..
            } => {
                if now >= started_at + self.timing.round_timeout {
                    self.report(FailoverMilestone::Blocked(
                        "no majority of voters confirmed that the primary is unreachable",
                    ));
                    self.retry_later(now);
                    // A sole candidate cannot obstruct another, so it retries immediately and is
                    // elected as soon as the network recovers.
                    if self
                        .latest_configuration()
                        .is_some_and(|config| self.is_sole_candidate(config))
                    {
                        self.suspicion = Some((now, 0));
                    }
                } else if now >= requested_at + self.timing.retry_interval {
                    self.request_pre_votes(now);
                }
            }
            _ => {}
        }
    }

    /// Asks the voters for their configuration, which the response to a pre-vote contains. An instance
    /// that cannot run would otherwise never learn that its lost data is no longer needed.
    fn ask_for_configuration(&mut self, now: Millis) {
        if now < self.next_inquiry_at || self.local != (LocalState::Down { end: None }) {
            return;
        }
        self.next_inquiry_at = now + self.timing.round_timeout;
        let voters = self
            .latest_configuration()
            .map(|config| config.voters.clone());
        for voter in voters.unwrap_or_default() {
            // No voter grants term 0, or takes it for a candidacy.
            self.send(&voter, Message::PreVote { term: 0 });
        }
    }

    /// Resumes the previous term without an election, which a restarted primary must never do. Used
    /// only by a mutation test.
    pub(super) fn resume_term(&mut self, now: Millis) -> bool {
        let Some(config) = self.persistent.configuration.clone() else {
            return false;
        };
        let can_resume = config.primary == self.me
            && self.persistent.promised == config.term
            && matches!(self.local, LocalState::Detached { .. })
            && !self.detaching;
        if can_resume {
            self.effects
                .push(Effect::EnforceQuorum(config.sync.clone()));
            self.role = Role::Electing(Box::new(Election {
                term: config.term,
                votes: BTreeMap::new(),
                phase: ElectionPhase::Accepting {
                    accepted: config.voters.clone(),
                    configuration: config,
                    enforced: false,
                    sent_at: now,
                },
                phase_started_at: now,
                requested_at: now,
                step_down_term: None,
                avoided_source: None,
                accept_data_loss: false,
            }));
        }
        can_resume
    }

    /// Returns to the voter role and schedules another attempt. The delay is random so that two
    /// candidates do not keep preempting each other.
    pub(super) fn retry_later(&mut self, now: Millis) {
        self.role = Role::Voter;
        let delay = self.timing.candidate_stagger + self.random_below(self.max_retry_jitter());
        self.suspicion = Some((now, delay));
    }

    pub(super) fn start_pre_vote(&mut self, now: Millis) {
        self.confirm_permission();
        let term = self.next_term();
        self.role = Role::PreVoting {
            term,
            granted: BTreeSet::from([self.me.clone()]),
            started_at: now,
            requested_at: now,
        };
        // The pre-vote is unnecessary if the primary has announced that it is down.
        let announced = self.step_down_notice.as_ref().map(|(t, _)| *t)
            == Some(self.persistent.term_version().0);
        if self.may_be_primary()
            && (announced
                || self
                    .latest_configuration()
                    .is_some_and(|config| config.voters.len() == 1))
        {
            return self.run_for_election(now, term);
        }
        self.request_pre_votes(now);
    }

    pub(super) fn request_pre_votes(&mut self, now: Millis) {
        let Role::PreVoting {
            term,
            granted,
            requested_at,
            ..
        } = &mut self.role
        else {
            return;
        };
        *requested_at = now;
        let (term, granted) = (*term, granted.clone());
        let voters = self
            .latest_configuration()
            .map(|config| config.voters.clone())
            .unwrap_or_default();
        for voter in voters.difference(&granted) {
            self.send(voter, Message::PreVote { term });
        }
    }

    /// Counts a voter's response to the pre-vote. `promised` is the highest term in which that
    /// voter has voted.
    pub(super) fn on_pre_vote_response(
        &mut self,
        now: Millis,
        from: I,
        requested_term: Term,
        is_granted: bool,
        promised: Term,
        configuration: Option<&Configuration<I>>,
    ) {
        self.observe_term(promised);
        if let Some(config) = configuration {
            self.observe_configuration(config);
        }
        let Role::PreVoting { term, granted, .. } = &mut self.role else {
            return;
        };
        if *term != requested_term {
            return;
        }
        if is_granted {
            granted.insert(from);
        } else if promised >= *term {
            // The voter has already promised this term, but might grant a higher one.
            return self.start_pre_vote(now);
        }
        self.run_if_pre_vote_won(now);
    }

    /// Starts the election once a majority has granted the pre-vote and this instance itself
    /// considers the primary down.
    fn run_if_pre_vote_won(&mut self, now: Millis) {
        if let Role::PreVoting { term, granted, .. } = &self.role
            && self.is_primary_silent(now)
            && self.may_be_primary()
            && self
                .latest_configuration()
                .is_some_and(|config| config.is_majority(granted))
        {
            let term = *term;
            self.run_for_election(now, term);
        }
    }
}
