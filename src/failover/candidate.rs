//! Failure detection, candidate ranking and the pre-vote.
//!
//! Before a candidate starts an election, it checks that a majority has also lost contact with the
//! primary. No voter makes a promise at this stage. The vote itself is in `election`.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Effect, Message, Story};
use super::node::{Local, Node};
use super::planted::Mistake;
use super::role::{Election, Phase, Role};
use super::types::{Configuration, Id, Millis, Term};

impl<I: Id> Node<I> {
    // --- Failure detection

    pub(super) fn suspect(&mut self, now: Millis, direct: bool) {
        if self.suspected.is_some() {
            return;
        }
        let primary = self
            .durable
            .configuration
            .as_ref()
            .map(|c| c.primary.clone());
        self.tell(Story::Detected { primary, direct });
        let delay = self.delay();
        self.suspected = Some((now, delay));
    }

    /// Returns how long this candidate waits to let higher-ranked candidates go first.
    pub(super) fn delay(&mut self) -> Millis {
        let Some(c) = self
            .durable
            .configuration
            .as_ref()
            .filter(|c| c.voters.len() > 1)
        else {
            return 0;
        };
        let (rank, stagger) = (self.rank(c), self.timing.stagger);
        if rank == 0 {
            return 0;
        }
        stagger * rank + self.random_below(stagger / 2)
    }

    /// Returns this candidate's position in the order of candidates, where 0 goes first.
    fn rank(&self, c: &Configuration<I>) -> Millis {
        let successor = self
            .farewell
            .as_ref()
            .filter(|(term, _)| *term == c.term)
            .and_then(|(_, successor)| successor.clone());
        if self.only(c) || successor.as_ref() == Some(&self.me) {
            return 0;
        }
        let mut rank = c
            .may_be_primary
            .iter()
            .filter(|v| **v != c.primary && Some(*v) != successor.as_ref())
            .position(|v| *v == self.me)
            // The old primary goes last, because it must recover first.
            .unwrap_or(c.may_be_primary.len());
        if successor.is_some() {
            rank += 3;
        }
        Millis::try_from(rank).unwrap_or(0)
    }

    /// Returns whether this is the only instance that may be primary.
    fn only(&self, c: &Configuration<I>) -> bool {
        c.may_be_primary.len() == 1 && c.may_be_primary.contains(&self.me)
    }

    pub(super) fn eligible(&self) -> bool {
        let Some(c) = self.basis() else {
            return false;
        };
        c.voters.contains(&self.me)
            && !self.durable.rebuilding
            && !self.fenced
            && matches!(self.local, Local::Standing { .. } | Local::Following { .. })
            && !self.cutting
    }

    /// Returns whether the newest known configuration permits this instance to be primary. An
    /// instance that is not permitted still sends pre-votes, because its configuration, like that
    /// of any voter, may be out of date.
    pub(super) fn permitted(&self) -> bool {
        self.basis().is_some_and(|c| self.permitted_by(c))
    }

    /// Returns whether `config` permits this instance to be primary. The operator's bar takes
    /// precedence, because the configuration can lag behind it. If `may_be_primary` is empty, no
    /// primary exists to change it, so the desired configuration alone decides.
    pub(super) fn permitted_by(&self, c: &Configuration<I>) -> bool {
        let agreed = if c.may_be_primary.is_empty() {
            let wish = self.wish.as_ref();
            wish.is_some_and(|w| w.may_be_primary.contains(&self.me))
        } else {
            c.may_be_primary.contains(&self.me)
        };
        self.errs(Mistake::PolicyIgnored) || agreed && !self.barred(&self.me)
    }

    /// Returns whether the operator is known to have barred `id` from becoming primary. Once a
    /// majority knows of the bar, that instance cannot be elected.
    pub(super) fn barred(&self, who: &I) -> bool {
        let wish = self.wish.as_ref();
        wish.is_some_and(|w| w.barred.contains(who)) && !self.errs(Mistake::PolicyIgnored)
    }

    pub(super) fn tick_candidate(&mut self, now: Millis) {
        if self.errs(Mistake::ResumedTerm) && self.resume(now) {
            return;
        }
        let silent = self.silent(now);
        if !silent {
            self.suspected = None;
            // The first candidate sends its pre-vote shortly before the timeout, so that it has the
            // responses when the timeout expires. Between regions, this round trip takes as long as
            // any other step of an election.
            let first = self
                .durable
                .configuration
                .as_ref()
                .is_some_and(|c| c.voters.len() > 1 && self.rank(c) == 0);
            if !first || !self.silent(now + self.timing.early) {
                return;
            }
        }
        if self.durable.configuration.is_none() {
            return;
        }
        if silent {
            self.suspect(now, false);
        }
        if !self.eligible() {
            if matches!(self.role, Role::PreVoting { .. }) {
                self.role = Role::Voter;
            }
            return;
        }
        self.elect_if_supported(now);
        match &self.role {
            Role::Voter => {
                let due = self.suspected.is_none_or(|(at, delay)| now >= at + delay);
                if due && !self.stands_back() {
                    self.pre_vote(now);
                }
            }
            Role::PreVoting { since, asked, .. } => {
                if now >= since + self.timing.round {
                    self.tell(Story::Stuck(
                        "no majority of voters confirmed that the primary is unreachable",
                    ));
                    self.retry_later(now);
                    // A sole candidate cannot obstruct another, so it retries immediately and is
                    // elected as soon as the network recovers.
                    if self.basis().is_some_and(|c| self.only(c)) {
                        self.suspected = Some((now, 0));
                    }
                } else if now >= asked + self.timing.retry {
                    self.ask_pre_votes(now);
                }
            }
            _ => {}
        }
    }

    /// Resumes the previous term without an election, which a restarted primary must never do. Used
    /// only by a mutation test.
    pub(super) fn resume(&mut self, now: Millis) -> bool {
        let Some(c) = self.durable.configuration.clone() else {
            return false;
        };
        let mine = c.primary == self.me
            && self.durable.promised == c.term
            && matches!(self.local, Local::Standing { .. })
            && !self.cutting;
        if mine {
            self.effects.push(Effect::Enforce(c.sync.clone()));
            self.role = Role::Electing(Box::new(Election {
                term: c.term,
                votes: BTreeMap::new(),
                phase: Phase::Accepting {
                    accepted: c.voters.clone(),
                    configuration: c,
                    enforced: false,
                    sent: now,
                },
                since: now,
                asked: now,
                farewell: None,
                accept_loss: false,
            }));
        }
        mine
    }

    /// Returns to the voter role and schedules another attempt. The delay is random so that two
    /// candidates do not keep preempting each other.
    pub(super) fn retry_later(&mut self, now: Millis) {
        self.role = Role::Voter;
        let delay = self.timing.stagger + self.random_below(self.spread());
        self.suspected = Some((now, delay));
    }

    pub(super) fn pre_vote(&mut self, now: Millis) {
        let term = self.next_term();
        self.role = Role::PreVoting {
            term,
            granted: BTreeSet::from([self.me.clone()]),
            since: now,
            asked: now,
        };
        // The pre-vote is unnecessary if the primary has announced that it is down.
        let announced = self.farewell.as_ref().map(|(t, _)| *t) == Some(self.durable.at().0);
        if self.permitted() && (announced || self.basis().is_some_and(|b| b.voters.len() == 1)) {
            return self.elect(now, term);
        }
        self.ask_pre_votes(now);
    }

    pub(super) fn ask_pre_votes(&mut self, now: Millis) {
        let Role::PreVoting {
            term,
            granted,
            asked,
            ..
        } = &mut self.role
        else {
            return;
        };
        *asked = now;
        let (term, granted) = (*term, granted.clone());
        let voters = self.basis().map(|b| b.voters.clone()).unwrap_or_default();
        for voter in voters.difference(&granted) {
            self.send(voter, Message::PreVote { term });
        }
    }

    pub(super) fn on_pre_voted(
        &mut self,
        now: Millis,
        from: I,
        asked: Term,
        yes: bool,
        promised: Term,
        configuration: Option<&Configuration<I>>,
    ) {
        self.note_term(promised);
        if let Some(c) = configuration {
            self.note_configuration(c);
        }
        let Role::PreVoting { term, granted, .. } = &mut self.role else {
            return;
        };
        if *term != asked {
            return;
        }
        if yes {
            granted.insert(from);
        } else if promised >= *term {
            // The voter has already promised this term, but might grant a higher one.
            return self.pre_vote(now);
        }
        self.elect_if_supported(now);
    }

    /// Starts the election once a majority has granted the pre-vote and this instance itself
    /// considers the primary down.
    fn elect_if_supported(&mut self, now: Millis) {
        if let Role::PreVoting { term, granted, .. } = &self.role
            && self.silent(now)
            && self.permitted()
            && self.basis().is_some_and(|b| b.majority(granted))
        {
            let term = *term;
            self.elect(now, term);
        }
    }
}
