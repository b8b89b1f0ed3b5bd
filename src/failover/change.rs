//! Reconfiguration within a term (rule 5): changes to the voters, the synchronous quorum and
//! `may_be_primary`.
//!
//! The primary makes one change at a time, which adds or removes at most one voter:
//!
//! 1. PostgreSQL enforces both the old and the new quorum.
//! 2. Every member of the new quorum flushes all previously acknowledged commits.
//! 3. Majorities of the old and of the new voters accept the change.
//! 4. PostgreSQL stops enforcing the old quorum.
//!
//! A proposed change is never withdrawn. Its quorum stays enforced until a higher version has both
//! majorities.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Message, Streaming};
use super::node::Node;
use super::planted::Mistake;
use super::role::{Change, Role, Stage};
use super::types::{Configuration, Id, Lsn, Millis, Rule, Term};

impl<I: Id> Node<I> {
    pub(super) fn on_standbys(
        &mut self,
        now: Millis,
        position: Lsn,
        streaming: BTreeMap<I, Streaming>,
    ) {
        if let Role::Primary(primary) = &mut self.role {
            primary.position = primary.position.max(position);
            primary.streaming = streaming;
            self.tick_primary(now);
        }
    }

    pub(super) fn on_enforced(&mut self, now: Millis, rule: &Rule<I>, position: Lsn) {
        if let Role::Primary(primary) = &mut self.role {
            primary.position = primary.position.max(position);
            if let Some(change) = &mut primary.change
                && matches!(&change.stage, Stage::Joint(joint) if joint == rule)
            {
                change.stage = Stage::Flushing(position);
                change.since = now;
            }
            self.tick_primary(now);
        } else {
            self.election_enforced(now, rule);
        }
    }

    pub(super) fn tick_change(&mut self, now: Millis) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        if primary.renewal.is_some() || primary.handing.is_some() || self.cutting {
            return;
        }
        let Some(change) = &primary.change else {
            if let Some(to) = primary.due_change(
                now,
                &self.me,
                self.wish.as_ref(),
                &self.timing,
                self.errs(Mistake::UninformedMembers),
            ) {
                self.begin_change(now, to);
            }
            return;
        };
        match &change.stage {
            Stage::Joint(_) => {}
            Stage::Flushing(position) => {
                let flushed = |m: &I| {
                    primary
                        .streaming
                        .get(m)
                        .is_some_and(|s| s.flushed >= *position)
                };
                if change.to.sync.members.iter().all(flushed) || self.errs(Mistake::NotFlushed) {
                    self.propose_change(now);
                } else if now >= change.since + self.timing.round {
                    // The change has not been proposed yet, and an unavailable member must not
                    // block commits under the joint quorum.
                    self.drop_unsent_change();
                }
            }
            Stage::Accepting { asked, .. } => {
                if self.errs(Mistake::ChangeWithdrawn) && now >= change.since + self.timing.round {
                    self.withdraw();
                } else if now >= asked + self.timing.retry {
                    self.ask_change(now);
                }
            }
        }
    }

    fn begin_change(&mut self, now: Millis, to: Configuration<I>) {
        let old = match &self.role {
            Role::Primary(primary) => primary.committed.sync.clone(),
            _ => return,
        };
        if old == to.sync {
            let Role::Primary(primary) = &mut self.role else {
                return;
            };
            primary.change = Some(Change {
                to,
                stage: Stage::Joint(old),
                since: now,
            });
            return self.propose_change(now);
        }
        let joint = if self.errs(Mistake::NewRuleEarly) {
            to.sync.clone()
        } else {
            old.joint(&to.sync)
        };
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        primary.change = Some(Change {
            to,
            stage: Stage::Joint(joint.clone()),
            since: now,
        });
        primary.rule = joint.clone();
        // Emitted even if this quorum is already enforced, because the completion reports a WAL
        // position at which it certainly was.
        self.effects.push(super::Effect::Enforce(joint));
    }

    /// Cancels the reconfiguration unless it has already been proposed to the voters.
    pub(super) fn drop_unsent_change(&mut self) {
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let unsent = primary
            .change
            .as_ref()
            .is_some_and(|c| !matches!(c.stage, Stage::Accepting { .. }));
        if unsent {
            primary.change = None;
            let rule = primary.committed.sync.clone();
            self.enforce(&rule);
        }
    }

    /// Withdraws a proposed change, which the protocol forbids. Used only by a mutation test.
    fn withdraw(&mut self) {
        if let Role::Primary(primary) = &mut self.role {
            primary.change = None;
            let rule = primary.committed.sync.clone();
            self.enforce(&rule);
        }
    }

    fn propose_change(&mut self, now: Millis) {
        let me = self.me.clone();
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let Some(change) = &mut primary.change else {
            return;
        };
        change.stage = Stage::Accepting {
            accepted: BTreeSet::from([me]),
            asked: now,
        };
        let to = change.to.clone();
        self.note_configuration(&to);
        self.durable.configuration = Some(to);
        self.persist();
        self.ask_change(now);
        self.settle_change(now);
    }

    fn ask_change(&mut self, now: Millis) {
        let history = self.durable.history.clone();
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let old = primary.committed.voters.clone();
        let Some(change) = &mut primary.change else {
            return;
        };
        let Stage::Accepting { accepted, asked } = &mut change.stage else {
            return;
        };
        *asked = now;
        let missing: Vec<I> = old
            .union(&change.to.voters)
            .filter(|v| !accepted.contains(*v))
            .cloned()
            .collect();
        let message = Message::Accept {
            configuration: change.to.clone(),
            history,
        };
        for voter in missing {
            self.send(&voter, message.clone());
        }
    }

    pub(super) fn on_change_accepted(&mut self, now: Millis, from: I, term: Term, version: u64) {
        if self.renewal_accepted(now, &from, (term, version)) {
            return;
        }
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        if let Some(change) = &mut primary.change
            && change.to.at() == (term, version)
            && let Stage::Accepting { accepted, .. } = &mut change.stage
        {
            accepted.insert(from);
            self.settle_change(now);
        }
    }

    /// Commits the change and drops the old quorum once majorities of the old and the new voters
    /// have accepted it.
    fn settle_change(&mut self, now: Millis) {
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let Some(change) = &primary.change else {
            return;
        };
        let Stage::Accepting { accepted, .. } = &change.stage else {
            return;
        };
        if !primary.committed.majority(accepted) || !change.to.majority(accepted) {
            return;
        }
        let to = change.to.clone();
        primary.commit(to.clone());
        primary.change = None;
        self.enforce(&to.sync);
        self.tick_primary(now);
    }
}
