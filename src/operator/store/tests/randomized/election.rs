//! Simulates an election with the real failover state machine, a lossless network, and a PostgreSQL
//! model that consists only of a WAL position.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rand::Rng;
use rand::rngs::StdRng;

use domicile_failover::{
    Configuration, Durability, Effect, Era, Event, Message, Node, PersistentState, SyncQuorum,
    Timing,
};

type Name = String;

/// The maximum number of ticks, which allows several rounds for all candidates.
const MAX_TICKS: u64 = 25;
const TICK_MS: u64 = 50;

/// Returns the instances among `alive` that are promoted after `primary` has died. Only those in
/// `eligible` may be the primary.
pub fn run_election(
    primary: &str,
    voters: &BTreeSet<Name>,
    alive: &BTreeSet<Name>,
    eligible: &BTreeSet<Name>,
    rng: &mut StdRng,
) -> BTreeSet<Name> {
    let members: BTreeSet<Name> = voters.iter().filter(|n| *n != primary).cloned().collect();
    let configuration = Configuration {
        term: 1,
        version: 1,
        primary: primary.to_owned(),
        voters: voters.clone(),
        witness: None,
        // Enough acknowledgments that any majority of the standbys holds every acknowledged commit.
        sync: SyncQuorum {
            acks: members.len().div_ceil(2),
            members,
        },
        durability: Durability::Required,
        may_be_primary: eligible.clone(),
    };
    let mut now = 10_000;
    let mut simulation = Simulation::default();
    for name in alive {
        let durable = PersistentState {
            promised: 1,
            coordinator: Some(primary.to_owned()),
            configuration: Some(configuration.clone()),
            history: vec![Era {
                term: 1,
                timeline: 1,
                start: 0,
            }],
            ..PersistentState::default()
        };
        let mut node = Node::new(name.clone(), durable, Timing::new(600), 0, rng.random());
        let end = rng.random_range(100..103);
        let _ = node.step(0, Event::StandbyStarted { end });
        simulation.nodes.insert(name.clone(), (node, end));
    }
    for name in alive {
        simulation.enqueue(name, Event::PeerDown(primary.to_owned()));
    }
    simulation.process_events(now);
    for _ in 0..MAX_TICKS {
        if !simulation.promoted.is_empty() {
            break;
        }
        now += TICK_MS;
        for name in alive {
            simulation.enqueue(name, Event::Tick);
        }
        simulation.process_events(now);
    }
    simulation.promoted
}

#[derive(Default)]
struct Simulation {
    nodes: BTreeMap<Name, (Node<Name>, u64)>,
    queue: VecDeque<(Name, Event<Name>)>,
    promoted: BTreeSet<Name>,
}

impl Simulation {
    fn enqueue(&mut self, name: &str, event: Event<Name>) {
        self.queue.push_back((name.to_owned(), event));
    }

    fn process_events(&mut self, now: u64) {
        while let Some((name, event)) = self.queue.pop_front() {
            let Some((node, _)) = self.nodes.get_mut(&name) else {
                continue;
            };
            for effect in node.step(now, event) {
                self.apply_effect(&name, effect);
            }
        }
    }

    fn apply_effect(&mut self, name: &str, effect: Effect<Name>) {
        let end = self.nodes.get(name).map_or(0, |(_, end)| *end);
        match effect {
            Effect::Send(to, message) => self.send(name, &to, message),
            Effect::Detach => self.enqueue(name, Event::Detached { end: Some(end) }),
            Effect::Follow(from) => {
                let Some(upstream_end) = self.nodes.get(&from).map(|(_, end)| *end) else {
                    return;
                };
                let end = end.max(upstream_end);
                if let Some((_, own_end)) = self.nodes.get_mut(name) {
                    *own_end = end;
                }
                self.enqueue(name, Event::WalReceived { from, end });
            }
            Effect::EnforceQuorum(rule) => self.enqueue(
                name,
                Event::QuorumEnforced {
                    quorum: rule,
                    position: end,
                },
            ),
            Effect::Promote => {
                self.promoted.insert(name.to_owned());
            }
            Effect::Persist(_)
            | Effect::Rebuild { .. }
            | Effect::ConfirmPermission(_)
            | Effect::ExtendLease { .. }
            | Effect::StopCleanly
            | Effect::Upgrade
            | Effect::Report(_) => {}
        }
    }

    fn send(&mut self, from: &str, to: &str, message: Message<Name>) {
        let from = from.to_owned();
        self.enqueue(to, Event::Message { from, message });
    }
}
