//! The healthy state that a store must reach after all faults are repaired.

use std::collections::BTreeSet;

use super::postgres::SimId;
use super::world::World;
use crate::{LocalState, Node, Role};

impl World {
    /// Returns why the store is not fully healthy, or `None` if it is.
    pub fn unhealthy_reason(&self) -> Option<String> {
        let serving: Vec<usize> = (0..self.slots.len())
            .filter(|i| {
                self.slots[*i]
                    .node
                    .as_ref()
                    .is_some_and(|n| n.serving_configuration().is_some())
            })
            .collect();
        let [primary_slot] = serving.as_slice() else {
            return Some(format!("primaries: {serving:?}"));
        };
        let slot = &self.slots[*primary_slot];
        if !slot.pg.is_primary() || self.now >= slot.pg.lease_expiry {
            return Some(format!("{primary_slot} has no lease"));
        }
        let Some(Role::Primary(primary)) = slot.node.as_ref().map(Node::role) else {
            return Some("none".to_owned());
        };
        if primary.reconfiguration.is_some() || primary.renewal.is_some() {
            return Some("a reconfiguration or renewal is in progress".to_owned());
        }
        let config = &primary.committed;
        if config.voters != self.desired.voters
            || config.durability != self.desired.durability
            || config.witness != self.desired.witness
        {
            return Some(format!(
                "voters {:?}, desired {:?}",
                config.voters, self.desired.voters
            ));
        }
        if config.may_be_primary != self.desired.may_be_primary {
            return Some(format!(
                "may be primary {:?}, desired {:?}",
                config.may_be_primary, self.desired.may_be_primary
            ));
        }
        let standbys: BTreeSet<SimId> = config
            .data_voters()
            .copied()
            .filter(|v| *v != config.primary)
            .collect();
        if config.sync.members != standbys
            || config.sync.acks != config.required_acks(standbys.len())
        {
            return Some(format!("sync quorum {:?}", config.sync));
        }
        for (i, slot) in self.slots.iter().enumerate() {
            if i == *primary_slot {
                continue;
            }
            let Some(node) = &slot.node else {
                return Some(format!("{i} is down"));
            };
            let follows = matches!(node.local_state(), LocalState::Following { upstream, .. } if *upstream == config.primary);
            if !follows || slot.pg.connection.is_none() {
                return Some(format!("{i} doesn't follow: {:?}", node.local_state()));
            }
            if node.persistent_state().rebuilding {
                return Some(format!("{i} is marked as rebuilding"));
            }
        }
        None
    }
}
