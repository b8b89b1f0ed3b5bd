//! The model's state, and how a node's effects change it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::{
    Configuration, Effect, EraHistory, Event, Message, Millis, Node, PersistentState, SyncQuorum,
    Term, WitnessState,
};

pub(super) type ModelId = u8;
pub(super) const WITNESS: ModelId = 9;
/// The reachability property that shows that the safety properties do not hold vacuously.
pub(super) const LATER_PRIMARY_COMMITS: &str = "a later primary acknowledges a commit";

/// A WAL record: the term that wrote it, and a unique number.
pub(super) type WalRecord = (Term, u8);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Instance {
    pub(super) node: Node<ModelId>,
    pub(super) disk: PersistentState<ModelId>,
    pub(super) wal: Vec<WalRecord>,
    pub(super) upstream: Option<ModelId>,
    pub(super) pending_detaches: u8,
    pub(super) enforcing: Vec<SyncQuorum<ModelId>>,
    pub(super) promoting: Option<Configuration<ModelId>>,
    pub(super) primary: Option<ModelPrimary>,
    pub(super) rebuilding_from: Option<(ModelId, EraHistory)>,
    /// Whether the instance has a data directory from which PostgreSQL can start.
    pub(super) has_data: bool,
}

impl Instance {
    pub(super) fn is_running(&self) -> bool {
        self.has_data && self.rebuilding_from.is_none()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ModelPrimary {
    pub(super) term: Term,
    pub(super) flushed: BTreeMap<ModelId, usize>,
    pub(super) acknowledged: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Violation {
    CommitLost,
    TwoConfigurations,
    TwoPrimaries,
    NotPermitted,
    QuorumNotEnforced,
    NoRecovery,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    /// The time, which stays 0 until the liveness check lets it pass.
    pub(super) now: Millis,
    pub(super) instances: BTreeMap<ModelId, Instance>,
    /// The quorums that each instance may still use, starting with the one that is enforced.
    pub(super) quorums: BTreeMap<ModelId, Vec<SyncQuorum<ModelId>>>,
    pub(super) witness: Option<WitnessState<ModelId>>,
    /// Every message that was sent, and whether it has been delivered.
    pub(super) network: BTreeMap<(ModelId, ModelId, Packet), bool>,
    /// Standby confirmations in flight: recipient, sender and flush position.
    pub(super) acks: BTreeSet<(ModelId, ModelId, usize)>,
    pub(super) acknowledged: BTreeSet<(Term, usize, WalRecord)>,
    pub(super) promoted: BTreeMap<Term, (ModelId, Vec<WalRecord>)>,
    pub(super) configurations: BTreeMap<(Term, u64), Configuration<ModelId>>,
    pub(super) budget: Budget,
    pub(super) failure: Option<Violation>,
}

/// How many more times each kind of action may occur.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Budget {
    pub(super) elections: u8,
    pub(super) writes: u8,
    pub(super) crashes: u8,
    pub(super) wipes: u8,
    pub(super) polls: u8,
    pub(super) spec_changes: u8,
    pub(super) duplicates: u8,
}

impl Budget {
    pub(super) const UNLIMITED: Self = Self {
        elections: u8::MAX,
        writes: u8::MAX,
        crashes: u8::MAX,
        wipes: u8::MAX,
        polls: u8::MAX,
        spec_changes: u8::MAX,
        duplicates: u8::MAX,
    };
}

/// A message that is ordered by its hash. Any total order would do.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Packet(u64, pub(super) Arc<Message<ModelId>>);

impl Packet {
    pub(super) fn new(message: Message<ModelId>) -> Self {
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
    Elect(ModelId),
    Tick(ModelId),
    Deliver(ModelId, ModelId, Packet),
    DetachDone(ModelId),
    EnforceDone(ModelId),
    PromoteDone(ModelId),
    RebuildDone(ModelId),
    Write(ModelId),
    Receive(ModelId),
    Acknowledge(ModelId, ModelId, usize),
    Poll(ModelId),
    Crash(ModelId),
    Wipe(ModelId),
    ChangeSpec(ModelId),
}

impl State {
    pub(super) fn fail(&mut self, failure: Violation) {
        self.failure.get_or_insert(failure);
    }

    pub(super) fn step(&mut self, id: ModelId, event: Event<ModelId>) {
        let Some(instance) = self.instances.get_mut(&id) else {
            return;
        };
        let effects = instance.node.step(self.now, event);
        self.execute(id, effects);
    }

    pub(super) fn execute(&mut self, id: ModelId, effects: Vec<Effect<ModelId>>) {
        for effect in effects {
            let Some(instance) = self.instances.get_mut(&id) else {
                return;
            };
            match effect {
                Effect::Persist(persistent) => {
                    if let Some(config) = persistent.configuration.clone() {
                        self.check_configuration(&config);
                    }
                    if let Some(instance) = self.instances.get_mut(&id) {
                        instance.disk = persistent;
                    }
                }
                Effect::Send(to, message) => {
                    if let Message::Accept { configuration, .. } = &message {
                        self.check_configuration(&configuration.clone());
                    }
                    if self.now > 0 || !self.should_drop(id, to, &message) {
                        self.network
                            .entry((to, id, Packet::new(message)))
                            .or_insert(false);
                    }
                }
                Effect::Detach => instance.pending_detaches += 1,
                Effect::Follow(upstream) => instance.upstream = Some(upstream),
                Effect::Rebuild { from, history } => {
                    instance.upstream = None;
                    instance.rebuilding_from = Some((from, history));
                    // An interrupted rewind leaves a data directory that starts but lacks some of
                    // its WAL.
                    instance.wal.truncate(1);
                }
                Effect::EnforceQuorum(quorum) => {
                    instance.enforcing.push(quorum.clone());
                    self.quorums.entry(id).or_default().push(quorum);
                }
                Effect::ConfirmPermission(version) => {
                    self.step(id, Event::PermissionConfirmed(version));
                }
                Effect::Promote => instance.promoting = instance.disk.configuration.clone(),
                Effect::StopCleanly
                | Effect::Upgrade
                | Effect::ExtendLease { .. }
                | Effect::Report(_) => {}
            }
        }
    }

    /// Returns whether the model drops a message because it is irrelevant without time. A new
    /// primary's first heartbeat to each instance is kept. Without it, no standby would follow, and
    /// the loss of that primary's commits could not be tested.
    pub(super) fn should_drop(
        &self,
        from: ModelId,
        to: ModelId,
        message: &Message<ModelId>,
    ) -> bool {
        let serving_term = |m: &Message<ModelId>| match m {
            Message::Heartbeat {
                configuration: config,
                history,
                ..
            } => history
                .last()
                .filter(|era| config.term > 1 && era.term == config.term && era.timeline > 0)
                .map(|era| era.term),
            _ => None,
        };
        match message {
            Message::HeartbeatAck { .. } | Message::Rejected { .. } => true,
            Message::Heartbeat { .. } => {
                let term = serving_term(message);
                let mut sent = self.network.keys();
                to == WITNESS
                    || term.is_none()
                    || sent.any(|(t, f, p)| (*t, *f) == (to, from) && serving_term(&p.1) == term)
            }
            _ => false,
        }
    }

    pub(super) fn check_configuration(&mut self, config: &Configuration<ModelId>) {
        let recorded = self
            .configurations
            .entry(config.term_version())
            .or_insert_with(|| config.clone());
        let conflicts = recorded != config
            || self
                .configurations
                .range((config.term, 0)..(config.term + 1, 0))
                .any(|(_, o)| o.primary != config.primary);
        if conflicts {
            self.fail(Violation::TwoConfigurations);
        }
    }

    pub(super) fn finish_detach(&mut self, id: ModelId) {
        let Some(instance) = self.instances.get_mut(&id) else {
            return;
        };
        instance.pending_detaches -= 1;
        instance.upstream = None;
        let was_primary = instance.primary.take().is_some() || instance.promoting.take().is_some();
        if was_primary {
            instance.enforcing.clear();
            self.quorums.remove(&id);
        }
        let Some(instance) = self.instances.get(&id) else {
            return;
        };
        let end = instance.wal.len() as u64;
        let end_known = !was_primary && instance.is_running();
        self.step(
            id,
            Event::Detached {
                end: end_known.then_some(end),
            },
        );
        if was_primary {
            // PostgreSQL restarts as a standby.
            self.step(id, Event::StandbyStarted { end });
        }
    }

    /// Reports that PostgreSQL is down, and starts it if there is a data directory.
    pub(super) fn restart_postgres(&mut self, id: ModelId) {
        let instance = &self.instances[&id];
        let (has_data, end) = (instance.has_data, instance.wal.len() as u64);
        self.step(id, Event::PostgresLost { wiped: !has_data });
        if self.instances[&id].is_running() {
            self.step(id, Event::StandbyStarted { end });
        }
    }

    pub(super) fn finish_promotion(&mut self, id: ModelId) {
        let Some(instance) = self.instances.get_mut(&id) else {
            return;
        };
        let Some(config) = instance.promoting.take() else {
            return;
        };
        let start = instance.wal.len() as u64;
        instance.primary = Some(ModelPrimary {
            term: config.term,
            flushed: BTreeMap::new(),
            acknowledged: instance.wal.len() + 1,
        });
        let wal_at_promotion = instance.wal.clone();
        instance.wal.push((config.term, 0));
        if self
            .quorums
            .get(&id)
            .is_none_or(|r| *r != [config.sync.clone()])
        {
            self.fail(Violation::QuorumNotEnforced);
        }
        // A candidate lists itself in its own proposal.
        let mut earlier = self.configurations.range(..(config.term, 0));
        if !earlier.any(|(_, c)| c.may_be_primary.contains(&id)) {
            self.fail(Violation::NotPermitted);
        }
        let lost = self.acknowledged.iter().any(|(term, index, record)| {
            *term < config.term && wal_at_promotion.get(*index) != Some(record)
        });
        if lost {
            self.fail(Violation::CommitLost);
        }
        if self
            .promoted
            .insert(config.term, (id, wal_at_promotion))
            .is_some()
        {
            self.fail(Violation::TwoPrimaries);
        }
        // Allow at least one write, because the first primary's writes prove nothing about later
        // primaries.
        self.budget.writes = self.budget.writes.max(1);
        self.step(id, Event::Promoted { timeline: 1, start });
    }

    pub(super) fn acknowledge_commits(&mut self, id: ModelId) {
        let Some(instance) = self.instances.get_mut(&id) else {
            return;
        };
        let Some(primary) = &mut instance.primary else {
            return;
        };
        let confirmed = self
            .quorums
            .get(&id)
            .into_iter()
            .flatten()
            .map(|quorum| {
                if quorum.acks == 0 {
                    return instance.wal.len();
                }
                let mut at: Vec<usize> = quorum
                    .members
                    .iter()
                    .filter_map(|m| primary.flushed.get(m).copied())
                    .collect();
                at.sort_unstable_by(|a, b| b.cmp(a));
                at.get(quorum.acks - 1).copied().unwrap_or(0)
            })
            .max()
            .unwrap_or(0);
        let (from, term) = (primary.acknowledged, primary.term);
        if confirmed <= from {
            return;
        }
        primary.acknowledged = confirmed;
        let commits: Vec<(usize, WalRecord)> = (from..confirmed)
            .filter_map(|at| Some((at, *instance.wal.get(at)?)))
            .collect();
        for (at, record) in commits {
            let lost = self
                .promoted
                .range(term + 1..)
                .any(|(_, (_, wal))| wal.get(at) != Some(&record));
            if lost {
                self.fail(Violation::CommitLost);
            }
            self.acknowledged.insert((term, at, record));
        }
    }
}
