//! The model's state, and how a node's effects change it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::{Configuration, Durable, Effect, Event, History, Message, Node, Register, Rule, Term};

pub(super) type V = u8;
pub(super) const WITNESS: V = 9;
/// The reachability property that shows that the safety properties do not hold vacuously.
pub(super) const ANOTHER: &str = "a later primary acknowledges a commit";

/// A WAL record: the term that wrote it, and a unique number.
pub(super) type Rec = (Term, u8);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Instance {
    pub(super) node: Node<V>,
    pub(super) disk: Durable<V>,
    pub(super) wal: Vec<Rec>,
    pub(super) upstream: Option<V>,
    pub(super) cuts: u8,
    pub(super) enforcing: Vec<Rule<V>>,
    pub(super) promoting: Option<Configuration<V>>,
    pub(super) leads: Option<Lead>,
    pub(super) copying: Option<(V, History)>,
    /// Whether the instance has a data directory from which PostgreSQL can start.
    pub(super) whole: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Lead {
    pub(super) term: Term,
    pub(super) flushed: BTreeMap<V, usize>,
    pub(super) acknowledged: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Failure {
    Lost,
    TwoConfigurations,
    TwoPrimaries,
    NotPermitted,
    Unruled,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) instances: BTreeMap<V, Instance>,
    /// The quorums that each instance may still use, starting with the one that is enforced.
    pub(super) rules: BTreeMap<V, Vec<Rule<V>>>,
    pub(super) witness: Option<Register<V>>,
    /// Every message that was sent, and whether it has been delivered.
    pub(super) network: BTreeMap<(V, V, Packet), bool>,
    /// Standby confirmations in flight: recipient, sender and flush position.
    pub(super) acks: BTreeSet<(V, V, usize)>,
    pub(super) acknowledged: BTreeSet<(Term, usize, Rec)>,
    pub(super) promoted: BTreeMap<Term, (V, Vec<Rec>)>,
    pub(super) configurations: BTreeMap<(Term, u64), Configuration<V>>,
    pub(super) left: Left,
    pub(super) failure: Option<Failure>,
}

/// How many more times each kind of action may occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Left {
    pub(super) elections: u8,
    pub(super) writes: u8,
    pub(super) crashes: u8,
    pub(super) wipes: u8,
    pub(super) polls: u8,
    pub(super) wishes: u8,
    pub(super) repeats: u8,
}

/// A message that is ordered by its hash. Any total order would do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Packet(u64, pub(super) Arc<Message<V>>);

impl Packet {
    pub(super) fn new(message: Message<V>) -> Self {
        use std::hash::{DefaultHasher, Hash, Hasher};
        let mut hasher = DefaultHasher::new();
        message.hash(&mut hasher);
        Self(hasher.finish(), Arc::new(message))
    }
}

impl PartialOrd for Packet {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Packet {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.0.cmp(&other.0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Action {
    Elect(V),
    Tick(V),
    Deliver(V, V, Packet),
    CutDone(V),
    EnforceDone(V),
    PromoteDone(V),
    Copied(V),
    Write(V),
    Receive(V),
    Acknowledge(V, V, usize),
    Poll(V),
    Crash(V),
    Wipe(V),
    Wish(V),
}

impl State {
    pub(super) fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
    }

    pub(super) fn step(&mut self, id: V, event: Event<V>) {
        let Some(instance) = self.instances.get_mut(&id) else {
            return;
        };
        let effects = instance.node.step(0, event);
        self.execute(id, effects);
    }

    pub(super) fn execute(&mut self, id: V, effects: Vec<Effect<V>>) {
        for effect in effects {
            let Some(i) = self.instances.get_mut(&id) else {
                return;
            };
            match effect {
                Effect::Persist(durable) => {
                    if let Some(c) = durable.configuration.clone() {
                        self.know(&c);
                    }
                    if let Some(i) = self.instances.get_mut(&id) {
                        i.disk = durable;
                    }
                }
                Effect::Send(to, message) => {
                    if let Message::Accept { configuration, .. } = &message {
                        self.know(&configuration.clone());
                    }
                    if !self.silent(id, to, &message) {
                        self.network
                            .entry((to, id, Packet::new(message)))
                            .or_insert(false);
                    }
                }
                Effect::Cut => i.cuts += 1,
                Effect::Follow(upstream) => i.upstream = Some(upstream),
                Effect::Rebuild { from, history } => {
                    i.upstream = None;
                    i.copying = Some((from, history));
                    // An interrupted rewind leaves a data directory that starts but lacks some of
                    // its WAL.
                    i.wal.truncate(1);
                }
                Effect::Enforce(rule) => {
                    i.enforcing.push(rule.clone());
                    self.rules.entry(id).or_default().push(rule);
                }
                Effect::Promote => i.promoting = i.disk.configuration.clone(),
                Effect::StopCleanly | Effect::Serve { .. } | Effect::Tell(_) => {}
            }
        }
    }

    /// Returns whether the model drops a message because it is irrelevant without time. A new
    /// primary's first heartbeat to each instance is kept. Without it, no standby would follow, and
    /// the loss of that primary's commits could not be tested.
    pub(super) fn silent(&self, from: V, to: V, message: &Message<V>) -> bool {
        let serving = |m: &Message<V>| match m {
            Message::Heartbeat {
                configuration: c,
                history,
                ..
            } => history
                .last()
                .filter(|era| c.term > 1 && era.term == c.term && era.timeline > 0)
                .map(|era| era.term),
            _ => None,
        };
        match message {
            Message::Heard { .. } | Message::Refused { .. } => true,
            Message::Heartbeat { .. } => {
                let term = serving(message);
                let mut sent = self.network.keys();
                to == WITNESS
                    || term.is_none()
                    || sent.any(|(t, f, p)| (*t, *f) == (to, from) && serving(&p.1) == term)
            }
            _ => false,
        }
    }

    pub(super) fn know(&mut self, c: &Configuration<V>) {
        let known = self
            .configurations
            .entry(c.at())
            .or_insert_with(|| c.clone());
        let two = known != c
            || self
                .configurations
                .range((c.term, 0)..(c.term + 1, 0))
                .any(|(_, o)| o.primary != c.primary);
        if two {
            self.fail(Failure::TwoConfigurations);
        }
    }

    pub(super) fn cut_done(&mut self, id: V) {
        let Some(i) = self.instances.get_mut(&id) else {
            return;
        };
        i.cuts -= 1;
        i.upstream = None;
        let led = i.leads.take().is_some() || i.promoting.take().is_some();
        if led {
            i.enforcing.clear();
            self.rules.remove(&id);
        }
        let Some(i) = self.instances.get(&id) else {
            return;
        };
        let end = i.wal.len() as u64;
        let known = !led && i.copying.is_none() && i.whole;
        self.step(
            id,
            Event::Cut {
                end: known.then_some(end),
            },
        );
        if led {
            // PostgreSQL restarts as a standby.
            self.step(id, Event::Standby { end });
        }
    }

    pub(super) fn promote_done(&mut self, id: V) {
        let Some(i) = self.instances.get_mut(&id) else {
            return;
        };
        let Some(c) = i.promoting.take() else { return };
        let start = i.wal.len() as u64;
        i.leads = Some(Lead {
            term: c.term,
            flushed: BTreeMap::new(),
            acknowledged: i.wal.len() + 1,
        });
        let before = i.wal.clone();
        i.wal.push((c.term, 0));
        if self.rules.get(&id).is_none_or(|r| *r != [c.sync.clone()]) {
            self.fail(Failure::Unruled);
        }
        if !c.may_be_primary.contains(&id) {
            self.fail(Failure::NotPermitted);
        }
        let lost = self
            .acknowledged
            .iter()
            .any(|(term, at, rec)| *term < c.term && before.get(*at) != Some(rec));
        if lost {
            self.fail(Failure::Lost);
        }
        if self.promoted.insert(c.term, (id, before)).is_some() {
            self.fail(Failure::TwoPrimaries);
        }
        // Allow at least one write, because the first primary's writes prove nothing about later
        // primaries.
        self.left.writes = self.left.writes.max(1);
        self.step(id, Event::Promoted { timeline: 1, start });
    }

    pub(super) fn release(&mut self, id: V) {
        let Some(i) = self.instances.get_mut(&id) else {
            return;
        };
        let Some(lead) = &mut i.leads else { return };
        let upto = self
            .rules
            .get(&id)
            .into_iter()
            .flatten()
            .map(|rule| {
                if rule.acks == 0 {
                    return i.wal.len();
                }
                let mut at: Vec<usize> = rule
                    .members
                    .iter()
                    .filter_map(|m| lead.flushed.get(m).copied())
                    .collect();
                at.sort_unstable_by(|a, b| b.cmp(a));
                at.get(rule.acks - 1).copied().unwrap_or(0)
            })
            .max()
            .unwrap_or(0);
        let (from, term) = (lead.acknowledged, lead.term);
        if upto <= from {
            return;
        }
        lead.acknowledged = upto;
        let new: Vec<(usize, Rec)> = (from..upto)
            .filter_map(|at| Some((at, *i.wal.get(at)?)))
            .collect();
        for (at, rec) in new {
            let lost = self
                .promoted
                .range(term + 1..)
                .any(|(_, (_, wal))| wal.get(at) != Some(&rec));
            if lost {
                self.fail(Failure::Lost);
            }
            self.acknowledged.insert((term, at, rec));
        }
    }
}
