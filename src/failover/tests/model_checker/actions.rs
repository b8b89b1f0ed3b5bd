//! The actions that are enabled in a model state, and their transitions.

use std::collections::{BTreeMap, BTreeSet};

use super::scenario::Scenario;
use super::state::{Action, Packet, State, WITNESS, WalRecord};
use crate::{Event, Message, Role, StandbyProgress, Term};

/// Collects the actions that are enabled in `state`.
pub(super) fn enabled_actions(state: &State, actions: &mut Vec<Action>) {
    if state.failure.is_some() {
        return;
    }
    for (id, instance) in &state.instances {
        let id = *id;
        if state.budget.elections > 0
            && instance.node.role == Role::Voter
            && instance.node.can_run_for_election()
            && instance.node.detach_reason.is_none()
        {
            actions.push(Action::Elect(id));
        }
        if matches!(&instance.node.role, Role::Electing(e) if instance.pending_detaches == 0 && e.votes.len() > 1)
        {
            actions.push(Action::Tick(id));
        }
        if instance.pending_detaches > 0 {
            actions.push(Action::DetachDone(id));
        }
        if !instance.enforcing.is_empty() {
            actions.push(Action::EnforceDone(id));
        }
        if instance.promoting.is_some() {
            actions.push(Action::PromoteDone(id));
        }
        if instance.rebuilding_from.is_some() {
            actions.push(Action::RebuildDone(id));
        }
        if instance.primary.is_some()
            && state.budget.writes > 0
            && matches!(instance.node.role, Role::Primary(_))
        {
            actions.push(Action::Write(id));
        }
        if let Some(upstream) = instance.upstream.and_then(|u| state.instances.get(&u))
            && upstream.wal.len() > instance.wal.len()
            && upstream.wal.starts_with(&instance.wal)
        {
            actions.push(Action::Receive(id));
        }
        if state.budget.polls > 0
            && instance.primary.is_some()
            && matches!(instance.node.role, Role::Primary(_))
        {
            actions.push(Action::Poll(id));
        }
        if state.budget.crashes > 0 {
            actions.push(Action::Crash(id));
        }
        if state.budget.wipes > 0
            && instance.primary.is_none()
            && instance.promoting.is_none()
            && instance.has_data
        {
            actions.push(Action::Wipe(id));
        }
        if state.budget.spec_changes > 0 && matches!(instance.node.role, Role::Primary(_)) {
            actions.push(Action::ChangeSpec(id));
        }
    }
    for ((to, from, message), delivered) in &state.network {
        if *delivered && state.budget.duplicates == 0 {
            continue;
        }
        actions.push(Action::Deliver(*to, *from, message.clone()));
    }
    for (to, from, flushed) in &state.acks {
        actions.push(Action::Acknowledge(*to, *from, *flushed));
    }
}

fn era_terms(wal: &[WalRecord]) -> Vec<Term> {
    let mut terms: Vec<Term> = wal.iter().map(|(t, _)| *t).collect();
    terms.dedup();
    terms
}

impl Scenario {
    /// Returns the state after `action`, or `None` if the action changes nothing.
    pub(super) fn apply(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        self.perform(&mut next, action)?;
        (next != *state).then_some(next)
    }

    /// Changes `next` by `action`. Returns `None` if the action turns out to be impossible.
    pub(super) fn perform(&self, next: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Elect(id) => {
                next.budget.elections -= 1;
                let instance = next.instances.get_mut(&id)?;
                let term = instance
                    .node
                    .highest_term
                    .max(instance.node.persistent.promised)
                    + 1;
                instance.node.run_for_election(0, term);
                let effects = std::mem::take(&mut instance.node.effects);
                next.execute(id, effects);
            }
            Action::Tick(id) => next.step(id, Event::Tick),
            Action::Deliver(to, from, packet) => {
                let delivered = next.network.get_mut(&(to, from, packet.clone()))?;
                if *delivered {
                    next.budget.duplicates -= 1;
                }
                // Heartbeats can be redelivered without using the budget, because the primary keeps
                // sending them.
                *delivered = !matches!(*packet.1, Message::Heartbeat { .. });
                let message = (*packet.1).clone();
                if to == WITNESS {
                    let witness = next.witness.as_mut()?;
                    let response = witness.handle_message(true, &from, &message)?;
                    next.network
                        .entry((from, WITNESS, Packet::new(response)))
                        .or_insert(false);
                } else {
                    next.step(to, Event::Message { from, message });
                }
            }
            Action::DetachDone(id) => next.finish_detach(id),
            Action::EnforceDone(id) => {
                let instance = next.instances.get_mut(&id)?;
                let quorum = instance.enforcing.remove(0);
                let position = instance.wal.len() as u64;
                let pending = instance.enforcing.len();
                let quorums = next.quorums.get_mut(&id)?;
                quorums.drain(..quorums.len() - pending - 1);
                if quorums.len() == 1 {
                    next.step(id, Event::QuorumEnforced { quorum, position });
                }
            }
            Action::PromoteDone(id) => next.finish_promotion(id),
            Action::RebuildDone(id) => {
                let (from, history) = next.instances.get_mut(&id)?.rebuilding_from.take()?;
                let source = next
                    .instances
                    .get(&from)
                    .filter(|source| source.is_running())
                    .cloned();
                let Some(source) = source else {
                    next.restart_postgres(id);
                    return Some(());
                };
                let instance = next.instances.get_mut(&id)?;
                instance.wal = source.wal;
                instance.has_data = true;
                let end = instance.wal.len() as u64;
                next.step(id, Event::Rebuilt { history });
                next.step(id, Event::StandbyStarted { end });
            }
            Action::Write(id) => {
                let number = next.budget.writes;
                next.budget.writes -= 1;
                let instance = next.instances.get_mut(&id)?;
                let term = instance.primary.as_ref()?.term;
                instance.wal.push((term, number));
                next.acknowledge_commits(id);
            }
            Action::Receive(id) => {
                let upstream = next.instances.get(&id)?.upstream?;
                let wal = next.instances.get(&upstream)?.wal.clone();
                let instance = next.instances.get_mut(&id)?;
                let record = *wal.get(instance.wal.len())?;
                instance.wal.push(record);
                let flushed = instance.wal.len();
                next.acks.insert((upstream, id, flushed));
                next.step(
                    id,
                    Event::WalReceived {
                        from: upstream,
                        end: flushed as u64,
                    },
                );
            }
            Action::Acknowledge(to, from, flushed) => {
                next.acks.remove(&(to, from, flushed));
                let primary = next.instances.get_mut(&to)?.primary.as_mut()?;
                let at = primary.flushed.entry(from).or_default();
                *at = flushed.max(*at);
                next.acknowledge_commits(to);
            }
            Action::Poll(id) => {
                next.budget.polls -= 1;
                let mut streaming = BTreeMap::new();
                let terms = era_terms(&next.instances.get(&id)?.wal);
                let mut era_acked_by = BTreeSet::new();
                for (other, standby) in &next.instances {
                    if standby.upstream == Some(id) {
                        let known_flushed = next
                            .instances
                            .get(&id)?
                            .primary
                            .as_ref()?
                            .flushed
                            .get(other)
                            .copied()
                            .unwrap_or(0);
                        streaming.insert(
                            *other,
                            StandbyProgress {
                                flush_lsn: known_flushed as u64,
                                streaming_for: 0,
                            },
                        );
                        if standby
                            .disk
                            .history
                            .iter()
                            .map(|e| e.term)
                            .eq(terms.iter().copied())
                        {
                            era_acked_by.insert(*other);
                        }
                    }
                }
                let instance = next.instances.get_mut(&id)?;
                let position = instance.wal.len() as u64;
                if let Role::Primary(primary) = &mut instance.node.role {
                    primary.era_acked_by.extend(era_acked_by);
                }
                next.step(
                    id,
                    Event::ReplicationStatus {
                        position,
                        streaming,
                    },
                );
            }
            Action::Crash(id) => {
                next.budget.crashes -= 1;
                let instance = next.instances.get_mut(&id)?;
                instance.node = self.node(id, &instance.disk);
                instance.upstream = None;
                instance.pending_detaches = 0;
                instance.enforcing.clear();
                instance.promoting = None;
                instance.primary = None;
                instance.rebuilding_from = None;
                let (has_data, end) = (instance.has_data, instance.wal.len() as u64);
                next.quorums.remove(&id);
                let event = if has_data {
                    Event::StandbyStarted { end }
                } else {
                    Event::PostgresLost { wiped: true }
                };
                next.step(id, event);
            }
            Action::Wipe(id) => {
                next.budget.wipes -= 1;
                let instance = next.instances.get_mut(&id)?;
                instance.wal.clear();
                instance.has_data = false;
                instance.upstream = None;
                instance.rebuilding_from = None;
                next.step(id, Event::PostgresLost { wiped: true });
            }
            Action::ChangeSpec(id) => {
                next.budget.spec_changes -= 1;
                next.step(id, Event::SpecChanged(self.desired.clone()?));
            }
        }
        Some(())
    }
}
