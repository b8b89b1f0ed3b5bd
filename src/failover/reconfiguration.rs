//! Failover protocol: lets the PostgreSQL primary change, without an election, the set of voters,
//! the synchronous quorum and the instances that are eligible for promotion. The quorum is set in
//! `synchronous_standby_names`. See rule 5 in `docs/dev/protocol.md`.
//!
//! The primary makes one change at a time, which adds or removes at most one voter:
//!
//! 1. PostgreSQL enforces both the old and the new quorum (the *joint* quorum).
//! 2. Every standby in the new quorum flushes all previously acknowledged commits.
//! 3. Majorities of the old and of the new voters accept the change.
//! 4. PostgreSQL stops enforcing the old quorum.
//!
//! A proposed change is never withdrawn. Its quorum stays enforced until a higher version has both
//! majorities.

use std::collections::{BTreeMap, BTreeSet};

use super::message::{Message, StandbyProgress};
use super::mutations::Mutation;
use super::node::Node;
use super::role::{Reconfiguration, ReconfigurationStage, Role};
use super::types::{Configuration, Lsn, Millis, SyncQuorum, Term, VoterId};

impl<I: VoterId> Node<I> {
    pub(super) fn on_replication_status(
        &mut self,
        now: Millis,
        position: Lsn,
        streaming: BTreeMap<I, StandbyProgress>,
    ) {
        if let Role::Primary(primary) = &mut self.role {
            primary.position = primary.position.max(position);
            primary.streaming = streaming;
            self.tick_primary(now);
        }
    }

    /// Handles the report that PostgreSQL enforces `quorum`, at the latest from the LSN `position`
    /// on.
    pub(super) fn on_quorum_enforced(
        &mut self,
        now: Millis,
        quorum: &SyncQuorum<I>,
        position: Lsn,
    ) {
        if let Role::Primary(primary) = &mut self.role {
            primary.position = primary.position.max(position);
            if let Some(change) = &mut primary.reconfiguration
                && matches!(&change.stage, ReconfigurationStage::EnforcingJoint(joint) if joint == quorum)
            {
                change.stage = ReconfigurationStage::Flushing(position);
                change.started_at = now;
            }
            self.tick_primary(now);
        } else {
            self.on_proposed_quorum_enforced(now, quorum);
        }
    }

    /// Starts the next configuration change, or advances the one in progress.
    pub(super) fn tick_reconfiguration(&mut self, now: Millis) {
        let Role::Primary(primary) = &self.role else {
            return;
        };
        if primary.renewal.is_some() || primary.switchover.is_some() || self.detaching {
            return;
        }
        let Some(change) = &primary.reconfiguration else {
            if let Some(target) = primary.next_configuration(
                now,
                &self.me,
                self.desired.as_ref(),
                &self.timing,
                self.has_mutation(Mutation::UninformedMembers),
            ) {
                self.begin_reconfiguration(now, target);
            }
            return;
        };
        match &change.stage {
            ReconfigurationStage::EnforcingJoint(_) => {}
            ReconfigurationStage::Flushing(position) => {
                let has_flushed = |member: &I| {
                    primary
                        .streaming
                        .get(member)
                        .is_some_and(|s| s.flush_lsn >= *position)
                };
                if change.target.sync.members.iter().all(has_flushed)
                    || self.has_mutation(Mutation::NotFlushed)
                {
                    self.propose_reconfiguration(now);
                } else if now >= change.started_at + self.timing.round_timeout {
                    // The change has not been proposed yet, and an unavailable member must not
                    // block commits under the joint quorum.
                    self.cancel_unproposed_reconfiguration();
                }
            }
            ReconfigurationStage::Accepting { requested_at, .. } => {
                if self.has_mutation(Mutation::ChangeWithdrawn)
                    && now >= change.started_at + self.timing.round_timeout
                {
                    self.withdraw_reconfiguration();
                } else if now >= requested_at + self.timing.retry_interval {
                    self.request_reconfiguration(now);
                }
            }
        }
    }

    fn begin_reconfiguration(&mut self, now: Millis, target: Configuration<I>) {
        let old_quorum = match &self.role {
            Role::Primary(primary) => primary.committed.sync.clone(),
            _ => return,
        };
        if old_quorum == target.sync {
            let Role::Primary(primary) = &mut self.role else {
                return;
            };
            primary.reconfiguration = Some(Reconfiguration {
                target,
                stage: ReconfigurationStage::EnforcingJoint(old_quorum),
                started_at: now,
            });
            return self.propose_reconfiguration(now);
        }
        let joint = if self.has_mutation(Mutation::NewQuorumEnforcedEarly) {
            target.sync.clone()
        } else {
            old_quorum.joint_with(&target.sync)
        };
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        primary.reconfiguration = Some(Reconfiguration {
            target,
            stage: ReconfigurationStage::EnforcingJoint(joint.clone()),
            started_at: now,
        });
        primary.requested_quorum = joint.clone();
        // Emitted even if this quorum is already enforced, because the completion reports a WAL
        // position at which it certainly was.
        self.effects.push(super::Effect::EnforceQuorum(joint));
    }

    /// Cancels the reconfiguration unless it has already been proposed to the voters.
    pub(super) fn cancel_unproposed_reconfiguration(&mut self) {
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let unproposed = primary
            .reconfiguration
            .as_ref()
            .is_some_and(|c| !matches!(c.stage, ReconfigurationStage::Accepting { .. }));
        if unproposed {
            primary.reconfiguration = None;
            let quorum = primary.committed.sync.clone();
            self.request_quorum(&quorum);
        }
    }

    /// Withdraws a proposed change, which the protocol forbids. Used only by a mutation test.
    fn withdraw_reconfiguration(&mut self) {
        if let Role::Primary(primary) = &mut self.role {
            primary.reconfiguration = None;
            let quorum = primary.committed.sync.clone();
            self.request_quorum(&quorum);
        }
    }

    fn propose_reconfiguration(&mut self, now: Millis) {
        let me = self.me.clone();
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let Some(change) = &mut primary.reconfiguration else {
            return;
        };
        change.stage = ReconfigurationStage::Accepting {
            accepted: BTreeSet::from([me]),
            requested_at: now,
        };
        let target = change.target.clone();
        self.observe_configuration(&target);
        self.persistent.configuration = Some(target);
        self.persist();
        self.request_reconfiguration(now);
        self.try_commit_reconfiguration(now);
    }

    fn request_reconfiguration(&mut self, now: Millis) {
        let history = self.persistent.history.clone();
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let old_voters = primary.committed.voters.clone();
        let Some(change) = &mut primary.reconfiguration else {
            return;
        };
        let ReconfigurationStage::Accepting {
            accepted,
            requested_at,
        } = &mut change.stage
        else {
            return;
        };
        *requested_at = now;
        let missing: Vec<I> = old_voters
            .union(&change.target.voters)
            .filter(|v| !accepted.contains(*v))
            .cloned()
            .collect();
        let message = Message::Accept {
            configuration: change.target.clone(),
            history,
        };
        for voter in missing {
            self.send(&voter, message.clone());
        }
    }

    pub(super) fn on_reconfiguration_accepted(
        &mut self,
        now: Millis,
        from: I,
        term: Term,
        version: u64,
    ) {
        if self.on_renewal_accepted(now, &from, (term, version)) {
            return;
        }
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        if let Some(change) = &mut primary.reconfiguration
            && change.target.term_version() == (term, version)
            && let ReconfigurationStage::Accepting { accepted, .. } = &mut change.stage
        {
            accepted.insert(from);
            self.try_commit_reconfiguration(now);
        }
    }

    /// Commits the change and drops the old quorum once majorities of the old and the new voters
    /// have accepted it.
    fn try_commit_reconfiguration(&mut self, now: Millis) {
        let Role::Primary(primary) = &mut self.role else {
            return;
        };
        let Some(change) = &primary.reconfiguration else {
            return;
        };
        let ReconfigurationStage::Accepting { accepted, .. } = &change.stage else {
            return;
        };
        if !primary.committed.is_majority(accepted) || !change.target.is_majority(accepted) {
            return;
        }
        let target = change.target.clone();
        primary.commit(target.clone());
        primary.reconfiguration = None;
        self.request_quorum(&target.sync);
        self.tick_primary(now);
    }
}
