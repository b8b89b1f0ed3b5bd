//! The initial state of a model and its budget of actions.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{Instance, Lead, Left, State, V, WITNESS};
use crate::planted::Mistake;
use crate::role::Primary;
use crate::{
    Configuration, Durability, Durable, Era, Local, Node, Register, Role, Rule, Timing,
    WantedConfiguration,
};

const FOREVER: u64 = u64::MAX >> 10;

#[derive(Clone)]
pub(super) struct Scenario {
    pub(super) copies: V,
    pub(super) witness: bool,
    pub(super) durability: Durability,
    pub(super) members: Vec<V>,
    pub(super) left: Left,
    pub(super) wish: Option<WantedConfiguration<V>>,
    pub(super) mistake: Option<Mistake>,
}

fn timing() -> Timing {
    Timing {
        heartbeat: FOREVER,
        detection: 0,
        lease: FOREVER,
        gather: 0,
        round: FOREVER,
        promotion: FOREVER,
        retry: FOREVER,
        stagger: FOREVER,
        early: 0,
        steady: 0,
    }
}

impl Scenario {
    fn configuration(&self) -> Configuration<V> {
        let copies: BTreeSet<V> = (0..self.copies).collect();
        let voters = copies
            .iter()
            .copied()
            .chain(self.witness.then_some(WITNESS))
            .collect();
        let mut c = Configuration {
            term: 1,
            version: 1,
            primary: 0,
            voters,
            witness: self.witness.then_some(WITNESS),
            sync: Rule {
                members: self.members.iter().copied().collect(),
                acks: 0,
            },
            durability: self.durability,
            may_be_primary: copies,
        };
        c.sync.acks = c.acks(c.sync.members.len());
        c
    }

    pub(super) fn node(&self, id: V, disk: &Durable<V>) -> Node<V> {
        let mut node = Node::new(id, disk.clone(), timing(), 0, 1);
        node.passive = true;
        node.planted = self.mistake;
        node
    }

    pub(super) fn first(&self) -> State {
        let c = self.configuration();
        let era = Era {
            term: 1,
            timeline: 1,
            start: 0,
        };
        let mut instances = BTreeMap::new();
        for id in 0..self.copies {
            let disk = Durable {
                promised: 1,
                coordinator: Some(0),
                configuration: Some(c.clone()),
                rebuilding: false,
                history: vec![era.clone()],
            };
            let mut node = self.node(id, &disk);
            let mut leads = None;
            if id == 0 {
                let mut primary = Primary::new(c.clone(), &c.voters, 0, 1);
                primary.due = FOREVER;
                primary.until = FOREVER;
                node.role = Role::Primary(Box::new(primary));
                node.local = Local::Leading;
                leads = Some(Lead {
                    term: 1,
                    flushed: BTreeMap::new(),
                    acknowledged: 1,
                });
            } else {
                node.local = Local::Following {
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
                    cuts: 0,
                    enforcing: Vec::new(),
                    promoting: None,
                    leads,
                    copying: None,
                    whole: true,
                },
            );
        }
        State {
            instances,
            rules: BTreeMap::from([(0, vec![c.sync.clone()])]),
            witness: self.witness.then(|| {
                let mut w = Register::new(WITNESS);
                w.promised = 1;
                w.coordinator = Some(0);
                w.configuration = Some(c.clone());
                w
            }),
            network: BTreeMap::new(),
            acks: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            promoted: BTreeMap::from([(1, (0, vec![(1, 0)]))]),
            configurations: BTreeMap::from([(c.at(), c)]),
            left: self.left,
            failure: None,
        }
    }
}
