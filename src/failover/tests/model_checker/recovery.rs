//! The liveness check of the model: from any state, every majority that meets the conditions in
//! [`crate::Configuration::election_obstacle`] gets a primary.
//!
//! The check loses the messages in flight and the instances outside the majority, and returns the
//! permissions that were withdrawn. It then lets time pass, and completes every operation at once.

use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};

use super::actions::enabled_actions;
use super::scenario::Scenario;
use super::state::{Action, Budget, Instance, ModelId, State, WITNESS};
use crate::{DesiredConfiguration, Event, Millis, Timing};

pub(super) const RECOVERS: &str = "every majority with the commits and a candidate gets a primary";
const TICK: Millis = 100;
const RECOVERY_TIMEOUT: Millis = 20_000;

/// The hashes of the majorities that have recovered. Most states differ only in what the check
/// discards.
pub(super) type RecoveredStates = Arc<Mutex<HashSet<u64>>>;

pub(super) fn timing() -> Timing {
    Timing {
        min_streaming_time: 0,
        ..Timing::new(600)
    }
}

impl Scenario {
    /// Returns a set of voters that should recover from `state` but does not.
    pub(super) fn stuck_majority(&self, state: &State) -> Option<BTreeSet<ModelId>> {
        let voters = self.configuration().voters;
        let without = |lost: &ModelId| &voters - &BTreeSet::from([*lost]);
        let mut groups = voters.iter().map(without).chain([voters.clone()]);
        groups.find(|group| self.must_recover(state, group) && !self.recovers(state, group))
    }

    fn must_recover(&self, state: &State, group: &BTreeSet<ModelId>) -> bool {
        let instances = || state.instances.iter().filter(|(id, _)| group.contains(id));
        let witness = state.witness.iter().filter(|_| group.contains(&WITNESS));
        let newest = instances()
            .filter_map(|(_, instance)| instance.node.accepted_or_accepting())
            .chain(witness.filter_map(|witness| witness.configuration.as_ref()))
            .max_by_key(|config| config.term_version());
        let with_wal = instances().filter(|(_, instance)| instance.has_valid_wal());
        let with_wal = with_wal.map(|(id, _)| *id).collect();
        let permitted = self.permitted();
        newest.is_some_and(|config| {
            config
                .election_obstacle(group, &with_wal, &permitted)
                .is_none()
        })
    }

    fn recovers(&self, state: &State, group: &BTreeSet<ModelId>) -> bool {
        let instances = group
            .iter()
            .map(|id| (state.instances.get(id), state.quorums.get(id)));
        let witness = state.witness.as_ref().filter(|_| group.contains(&WITNESS));
        let key = (
            instances.collect::<Vec<_>>(),
            witness,
            self.permitted(),
            self.mutation,
        );
        let key = BuildHasherDefault::<DefaultHasher>::default().hash_one(key);
        if self.recovered.lock().unwrap().contains(&key) {
            return true;
        }
        let has_recovered = self.run_until_commit(self.isolate(state, group), group);
        if has_recovered {
            self.recovered.lock().unwrap().insert(key);
        }
        has_recovered
    }

    /// Returns `state` with only the instances in `group`, which run their timers from now on.
    fn isolate(&self, state: &State, group: &BTreeSet<ModelId>) -> State {
        let mut state = state.clone();
        state.instances.retain(|id, _| group.contains(id));
        state.network.clear();
        state.acks.clear();
        state.now = 1;
        for instance in state.instances.values_mut() {
            instance.node.passive = false;
            instance.node.set_timing(timing());
        }
        let config = self.configuration();
        let desired = DesiredConfiguration {
            voters: config.voters,
            witness: config.witness,
            may_be_primary: config.may_be_primary,
            barred: self.standby_only.iter().copied().collect(),
            durability: config.durability,
        };
        for id in group {
            state.step(*id, Event::SpecChanged(desired.clone()));
        }
        state
    }

    /// Returns whether a primary acknowledges a new commit in time, or serves if it has too few
    /// standbys for that. No safety property may be violated on the way.
    fn run_until_commit(&self, mut state: State, group: &BTreeSet<ModelId>) -> bool {
        let standbys = state.instances.len() - 1;
        let commits = state.acknowledged.len();
        while state.now < RECOVERY_TIMEOUT && state.failure.is_none() {
            state.now += TICK;
            state.budget = Budget::UNLIMITED;
            for id in group {
                state.step(*id, Event::Tick);
                state.report_receive_position(*id);
            }
            self.settle(&mut state, group);
            let mut nodes = state.instances.values().map(|instance| &instance.node);
            let Some(config) = nodes.find_map(|node| node.serving_configuration()).cloned() else {
                continue;
            };
            for action in [Action::Poll, Action::Write] {
                self.perform(&mut state, action(config.primary));
                self.settle(&mut state, group);
            }
            if state.acknowledged.len() > commits || standbys < config.required_acks(standbys) {
                return state.failure.is_none();
            }
        }
        if self.mutation.is_none() {
            println!("{group:?} did not recover: {:?}", state.failure);
            state
                .instances
                .values()
                .for_each(|instance| println!("{instance:?}"));
        }
        false
    }

    /// Completes all operations of `group`, and delivers each message within it once.
    pub(super) fn settle(&self, state: &mut State, group: &BTreeSet<ModelId>) {
        loop {
            state.network.retain(|(to, ..), _| group.contains(to));
            let mut actions = Vec::new();
            enabled_actions(state, &mut actions);
            let Some(action) = actions.into_iter().find(Action::is_inevitable) else {
                return;
            };
            self.perform(state, action.clone());
            if let Action::Deliver(to, from, packet) = action {
                state.network.remove(&(to, from, packet));
            }
        }
    }
}

impl State {
    fn report_receive_position(&mut self, id: ModelId) {
        if let Some(instance) = self.instances.get(&id)
            && let Some(from) = instance.upstream
        {
            let end = instance.wal.len() as u64;
            self.step(id, Event::WalReceived { from, end });
        }
    }
}

impl Instance {
    fn has_valid_wal(&self) -> bool {
        self.has_data && !self.disk.rebuilding && !self.disk.has_unknown_wal(self.wal.len() as u64)
    }
}

impl Action {
    /// Returns whether the action happens by itself, unlike a fault, a timeout or a client's write.
    fn is_inevitable(&self) -> bool {
        matches!(
            self,
            Self::Deliver(..)
                | Self::DetachDone(_)
                | Self::EnforceDone(_)
                | Self::PromoteDone(_)
                | Self::RebuildDone(_)
                | Self::Receive(_)
                | Self::Acknowledge(..)
        )
    }
}
