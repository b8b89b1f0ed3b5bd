//! A stateright model of `Node::step` that explores every order of messages and completions,
//! without time.
//!
//! The detection timeout is 0, so a voter can consider the primary down at any moment. Messages
//! stay in flight forever, so they can be lost, duplicated and reordered. Leases never expire.

mod actions;
mod orders;
mod scenario;
mod state;

use stateright::{Model, Property};

use scenario::Scenario;
use state::{ANOTHER, Action, Failure, State};

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.first()]
    }

    fn actions(&self, s: &State, actions: &mut Vec<Action>) {
        actions::possible(s, actions);
    }

    fn next_state(&self, s: &State, action: Action) -> Option<State> {
        self.perform(s, action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("nothing acknowledged is lost", |_, s: &State| {
                s.failure != Some(Failure::Lost)
            }),
            Property::always("one configuration per term and version", |_, s: &State| {
                s.failure != Some(Failure::TwoConfigurations)
            }),
            Property::always("one primary per term", |_, s: &State| {
                s.failure != Some(Failure::TwoPrimaries)
            }),
            Property::always("no promotion outside may_be_primary", |_, s: &State| {
                s.failure != Some(Failure::NotPermitted)
            }),
            Property::always(
                "no promotion before the quorum is enforced",
                |_, s: &State| s.failure != Some(Failure::Unruled),
            ),
            Property::sometimes(ANOTHER, |_, s: &State| {
                s.acknowledged.iter().any(|(term, _, _)| *term > 1)
            }),
        ]
    }
}
