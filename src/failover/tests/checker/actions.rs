//! The actions that are enabled in a model state, and their transitions.

use std::collections::{BTreeMap, BTreeSet};

use super::scenario::Scenario;
use super::state::{Action, Packet, Rec, State, WITNESS};
use crate::{Event, Message, Role, Streaming, Term};

/// Collects the actions that are enabled in `state`.
pub(super) fn possible(s: &State, actions: &mut Vec<Action>) {
    if s.failure.is_some() {
        return;
    }
    for (id, i) in &s.instances {
        let id = *id;
        if s.left.elections > 0
            && i.node.role == Role::Voter
            && i.node.eligible()
            && i.node.cut_reason.is_none()
        {
            actions.push(Action::Elect(id));
        }
        if matches!(&i.node.role, Role::Electing(e) if i.cuts == 0 && e.votes.len() > 1) {
            actions.push(Action::Tick(id));
        }
        if i.cuts > 0 {
            actions.push(Action::CutDone(id));
        }
        if !i.enforcing.is_empty() {
            actions.push(Action::EnforceDone(id));
        }
        if i.promoting.is_some() {
            actions.push(Action::PromoteDone(id));
        }
        if i.copying.is_some() {
            actions.push(Action::Copied(id));
        }
        if i.leads.is_some() && s.left.writes > 0 && matches!(i.node.role, Role::Primary(_)) {
            actions.push(Action::Write(id));
        }
        if let Some(up) = i.upstream.and_then(|u| s.instances.get(&u))
            && up.wal.len() > i.wal.len()
            && up.wal.starts_with(&i.wal)
        {
            actions.push(Action::Receive(id));
        }
        if s.left.polls > 0 && i.leads.is_some() && matches!(i.node.role, Role::Primary(_)) {
            actions.push(Action::Poll(id));
        }
        if s.left.crashes > 0 {
            actions.push(Action::Crash(id));
        }
        if s.left.wipes > 0 && i.leads.is_none() && i.promoting.is_none() && i.whole {
            actions.push(Action::Wipe(id));
        }
        if s.left.wishes > 0 && matches!(i.node.role, Role::Primary(_)) {
            actions.push(Action::Wish(id));
        }
    }
    for ((to, from, message), arrived) in &s.network {
        if *arrived && s.left.repeats == 0 {
            continue;
        }
        actions.push(Action::Deliver(*to, *from, message.clone()));
    }
    for (to, from, upto) in &s.acks {
        actions.push(Action::Acknowledge(*to, *from, *upto));
    }
}

fn eras(wal: &[Rec]) -> Vec<Term> {
    let mut terms: Vec<Term> = wal.iter().map(|(t, _)| *t).collect();
    terms.dedup();
    terms
}

impl Scenario {
    /// Returns the state after `action`, or `None` if the action changes nothing.
    pub(super) fn perform(&self, s: &State, action: Action) -> Option<State> {
        let mut next = s.clone();
        match action {
            Action::Elect(id) => {
                next.left.elections -= 1;
                let i = next.instances.get_mut(&id)?;
                let term = i.node.highest_term.max(i.node.durable.promised) + 1;
                i.node.elect(0, term);
                let effects = std::mem::take(&mut i.node.effects);
                next.execute(id, effects);
            }
            Action::Tick(id) => next.step(id, Event::Tick),
            Action::Deliver(to, from, packet) => {
                let arrived = next.network.get_mut(&(to, from, packet.clone()))?;
                if *arrived {
                    next.left.repeats -= 1;
                }
                // Heartbeats can be redelivered without using the budget, because the primary keeps
                // sending them.
                *arrived = !matches!(*packet.1, Message::Heartbeat { .. });
                let message = (*packet.1).clone();
                if to == WITNESS {
                    let register = next.witness.as_mut()?;
                    let answer = register.answer(true, &from, &message)?;
                    next.network
                        .entry((from, WITNESS, Packet::new(answer)))
                        .or_insert(false);
                } else {
                    next.step(to, Event::Message { from, message });
                }
            }
            Action::CutDone(id) => next.cut_done(id),
            Action::EnforceDone(id) => {
                let i = next.instances.get_mut(&id)?;
                let rule = i.enforcing.remove(0);
                let position = i.wal.len() as u64;
                let rules = next.rules.get_mut(&id)?;
                let at = rules.iter().position(|r| *r == rule)?;
                rules.drain(..at);
                if rules.len() == 1 {
                    next.step(id, Event::Enforced { rule, position });
                }
            }
            Action::PromoteDone(id) => next.promote_done(id),
            Action::Copied(id) => {
                let (from, history) = next.instances.get_mut(&id)?.copying.take()?;
                let source = next.instances.get(&from)?.clone();
                source.leads.as_ref()?;
                let i = next.instances.get_mut(&id)?;
                i.wal = source.wal;
                i.whole = true;
                let end = i.wal.len() as u64;
                next.step(id, Event::Rebuilt { history });
                next.step(id, Event::Standby { end });
            }
            Action::Write(id) => {
                let number = 10 - next.left.writes;
                next.left.writes -= 1;
                let i = next.instances.get_mut(&id)?;
                let term = i.leads.as_ref()?.term;
                i.wal.push((term, number));
                next.release(id);
            }
            Action::Receive(id) => {
                let upstream = next.instances.get(&id)?.upstream?;
                let wal = next.instances.get(&upstream)?.wal.clone();
                let i = next.instances.get_mut(&id)?;
                let rec = *wal.get(i.wal.len())?;
                i.wal.push(rec);
                let upto = i.wal.len();
                next.acks.insert((upstream, id, upto));
                next.step(
                    id,
                    Event::Received {
                        from: upstream,
                        end: upto as u64,
                    },
                );
            }
            Action::Acknowledge(to, from, upto) => {
                next.acks.remove(&(to, from, upto));
                let lead = next.instances.get_mut(&to)?.leads.as_mut()?;
                let at = lead.flushed.entry(from).or_default();
                *at = upto.max(*at);
                next.release(to);
            }
            Action::Poll(id) => {
                next.left.polls -= 1;
                let mut streaming = BTreeMap::new();
                let terms = eras(&next.instances.get(&id)?.wal);
                let mut informed = BTreeSet::new();
                for (other, o) in &next.instances {
                    if o.upstream == Some(id) {
                        let known = next
                            .instances
                            .get(&id)?
                            .leads
                            .as_ref()?
                            .flushed
                            .get(other)
                            .copied()
                            .unwrap_or(0);
                        streaming.insert(
                            *other,
                            Streaming {
                                flushed: known as u64,
                                since: 0,
                            },
                        );
                        if o.disk
                            .history
                            .iter()
                            .map(|e| e.term)
                            .eq(terms.iter().copied())
                        {
                            informed.insert(*other);
                        }
                    }
                }
                let i = next.instances.get_mut(&id)?;
                let position = i.wal.len() as u64;
                if let Role::Primary(primary) = &mut i.node.role {
                    primary.informed.extend(informed);
                }
                next.step(
                    id,
                    Event::Standbys {
                        position,
                        streaming,
                    },
                );
            }
            Action::Crash(id) => {
                next.left.crashes -= 1;
                let i = next.instances.get_mut(&id)?;
                i.node = self.node(id, &i.disk);
                i.upstream = None;
                i.cuts = 0;
                i.enforcing.clear();
                i.promoting = None;
                i.leads = None;
                i.copying = None;
                let (whole, end) = (i.whole, i.wal.len() as u64);
                next.rules.remove(&id);
                let event = if whole {
                    Event::Standby { end }
                } else {
                    Event::Lost { wiped: true }
                };
                next.step(id, event);
            }
            Action::Wipe(id) => {
                next.left.wipes -= 1;
                let i = next.instances.get_mut(&id)?;
                i.wal.clear();
                i.whole = false;
                i.upstream = None;
                i.copying = None;
                next.step(id, Event::Lost { wiped: true });
            }
            Action::Wish(id) => {
                next.left.wishes -= 1;
                next.step(id, Event::Wish(self.wish.clone()?));
            }
        }
        (next != *s).then_some(next)
    }
}
