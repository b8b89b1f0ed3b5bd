//! A stateright model of `Node::step` that explores every order of messages and completions,
//! without time.
//!
//! The detection timeout is 0, so a voter can consider the primary down at any moment. Messages
//! stay in flight forever, so they can be lost, duplicated and reordered. Leases never expire. Time
//! passes only in `recovery`, which checks liveness from every state.

mod actions;
mod exploration;
mod recovery;
mod scenario;
mod state;

use stateright::{Model, Property};

use recovery::RECOVERS;
use scenario::Scenario;
use state::{Action, LATER_PRIMARY_COMMITS, State, Violation};

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.initial_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions::enabled_actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        self.apply(state, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("nothing acknowledged is lost", |_, state: &State| {
                state.failure != Some(Violation::CommitLost)
            }),
            Property::always(
                "one configuration per term and version",
                |_, state: &State| state.failure != Some(Violation::TwoConfigurations),
            ),
            Property::always("one primary per term", |_, state: &State| {
                state.failure != Some(Violation::TwoPrimaries)
            }),
            Property::always("no promotion outside may_be_primary", |_, state: &State| {
                state.failure != Some(Violation::NotPermitted)
            }),
            Property::always(
                "no promotion before the quorum is enforced",
                |_, state: &State| state.failure != Some(Violation::QuorumNotEnforced),
            ),
            Property::always(RECOVERS, |scenario: &Self, state: &State| {
                scenario.stuck_majority(state).is_none()
            }),
            Property::sometimes(LATER_PRIMARY_COMMITS, |_, state: &State| {
                state.acknowledged.iter().any(|(term, _, _)| *term > 1)
            }),
        ]
    }
}
