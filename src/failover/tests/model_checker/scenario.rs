//! The initial state of a model and its budget of actions.

use std::collections::{BTreeMap, BTreeSet};

use super::recovery::{self, RecoveredStates};
use super::state::{Action, Budget, Instance, ModelId, ModelPrimary, State, WITNESS};
use crate::mutations::Mutation;
use crate::role::PrimaryState;
use crate::{
    Configuration, DesiredConfiguration, Durability, Era, LocalState, Node, PersistentState, Role,
    SyncQuorum, Timing, WitnessState,
};

#[derive(Clone)]
pub(super) struct Scenario {
    pub(super) instance_count: ModelId,
    pub(super) witness: bool,
    pub(super) durability: Durability,
    pub(super) members: Vec<ModelId>,
    /// The instances in a region that never permits a primary.
    pub(super) standby_only: Vec<ModelId>,
    /// Whether the search starts after a failover from instance 0, which is left with diverged WAL.
    pub(super) after_failover: bool,
    pub(super) budget: Budget,
    pub(super) desired: Option<DesiredConfiguration<ModelId>>,
    pub(super) mutation: Option<Mutation>,
    pub(super) recovered: RecoveredStates,
}

/// Returns the timing while no time passes, so that no other timeout expires.
fn timing() -> Timing {
    Timing {
        detection_timeout: 0,
        vote_grace_period: 0,
        pre_vote_lead: 0,
        ..recovery::timing()
    }
}

impl Scenario {
    /// Returns the instances that may be the primary unless their permission is withdrawn.
    pub(super) fn permitted(&self) -> BTreeSet<ModelId> {
        (0..self.instance_count)
            .filter(|id| !self.standby_only.contains(id))
            .collect()
    }

    pub(super) fn configuration(&self) -> Configuration<ModelId> {
        let instance_ids: BTreeSet<ModelId> = (0..self.instance_count).collect();
        let voters = instance_ids
            .iter()
            .copied()
            .chain(self.witness.then_some(WITNESS))
            .collect();
        let mut config = Configuration {
            term: 1,
            version: 1,
            primary: 0,
            voters,
            witness: self.witness.then_some(WITNESS),
            sync: SyncQuorum {
                members: self.members.iter().copied().collect(),
                acks: 0,
            },
            durability: self.durability,
            may_be_primary: self.permitted(),
        };
        config.sync.acks = config.required_acks(config.sync.members.len());
        config
    }

    pub(super) fn node(&self, id: ModelId, disk: &PersistentState<ModelId>) -> Node<ModelId> {
        let mut node = Node::new(id, disk.clone(), timing(), 0, u64::from(id) << 32);
        node.passive = true;
        node.mutation = self.mutation;
        node
    }

    pub(super) fn initial_state(&self) -> State {
        let mut state = self.healthy_state();
        if self.after_failover {
            self.fail_over(&mut state);
        }
        state.budget = self.budget;
        state
    }

    /// Has instance 0 write a record that nobody receives, and crash. The others elect instance 1.
    fn fail_over(&self, state: &mut State) {
        state.budget = Budget::UNLIMITED;
        let survivors: BTreeSet<ModelId> = state
            .instances
            .keys()
            .copied()
            .filter(|id| *id != 0)
            .collect();
        for action in [Action::Write(0), Action::Crash(0)] {
            self.perform(state, action);
        }
        for id in &survivors {
            state
                .instances
                .entry(*id)
                .and_modify(|instance| instance.upstream = None);
        }
        self.perform(state, Action::Elect(1));
        self.settle(state, &survivors);
        self.perform(state, Action::Write(1));
        self.settle(state, &survivors);
        assert!(state.acknowledged.iter().any(|(term, ..)| *term > 1));
    }

    fn healthy_state(&self) -> State {
        let config = self.configuration();
        let era = Era {
            term: 1,
            timeline: 1,
            start: 0,
        };
        let mut instances = BTreeMap::new();
        for id in 0..self.instance_count {
            let disk = PersistentState {
                promised: 1,
                coordinator: Some(0),
                configuration: Some(config.clone()),
                history: vec![era.clone()],
                ..PersistentState::default()
            };
            let mut node = self.node(id, &disk);
            let mut primary_state = None;
            if id == 0 {
                let mut primary = PrimaryState::new(config.clone(), &config.voters, 0, 1);
                primary.next_heartbeat_at = timing().heartbeat_interval;
                primary.lease_expiry = timing().lease_duration;
                node.role = Role::Primary(Box::new(primary));
                node.local = LocalState::Primary;
                primary_state = Some(ModelPrimary {
                    term: 1,
                    flushed: BTreeMap::new(),
                    acknowledged: 1,
                });
            } else {
                node.local = LocalState::Following {
                    upstream: 0,
                    end: 1,
                };
            }
            instances.insert(
                id,
                Instance {
                    node,
                    disk,
                    wal: vec![(1, 0)],
                    upstream: (id != 0).then_some(0),
                    pending_detaches: 0,
                    enforcing: Vec::new(),
                    promoting: None,
                    primary: primary_state,
                    rebuilding_from: None,
                    has_data: true,
                },
            );
        }
        State {
            now: 0,
            instances,
            quorums: BTreeMap::from([(0, vec![config.sync.clone()])]),
            witness: self.witness.then(|| {
                let mut witness = WitnessState::new(WITNESS);
                witness.promised = 1;
                witness.coordinator = Some(0);
                witness.configuration = Some(config.clone());
                witness
            }),
            network: BTreeMap::new(),
            acks: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            promoted: BTreeMap::from([(1, (0, vec![(1, 0)]))]),
            configurations: BTreeMap::from([(config.term_version(), config)]),
            budget: self.budget,
            failure: None,
        }
    }
}
