//! Fault injection and repair.

use std::collections::BTreeSet;

use super::events::SimEvent;
use super::fault_plan::FaultKind;
use super::world::{WITNESS_SLOT, World};
use crate::mutations::Mutation;
use crate::{Durability, Event, Node, Role};

/// The number of records that an instance keeps for lagging standbys when it removes old WAL.
const RETAINED_RECORDS: usize = 10;

impl World {
    pub fn inject_fault(&mut self) {
        if self.faults_disabled {
            return;
        }
        let interval = self.rng.range(20, self.plan.max_fault_interval);
        self.schedule(interval, SimEvent::InjectFault);
        let kinds = self.plan.kinds.clone();
        let Some(kind) = self.rng.pick(&kinds) else {
            return;
        };
        // Target the primary half of the time, if there is one.
        let count = self.slots.len() as u64;
        let primary = self.slots.iter().position(|s| s.pg.is_primary());
        let random_slot = self.rng.range(0, count) as usize;
        let i = if self.rng.one_in(2) {
            primary.unwrap_or(random_slot)
        } else {
            random_slot
        };
        self.log(|| format!("{kind:?} {i}"));
        match kind {
            FaultKind::Crash => {
                if self.slots[i].up {
                    self.crash(i);
                    let delay = self.rng.range(30, 4_000);
                    self.schedule(delay, SimEvent::Restart { slot: i });
                    if self.rng.one_in(2) {
                        self.report_peer_down(i);
                    }
                }
            }
            FaultKind::PostgresCrash => self.crash_postgres(i, true),
            FaultKind::Freeze => {
                if self.slots[i].up && !self.slots[i].frozen {
                    self.oracle.timing_holds = false;
                    self.slots[i].frozen = true;
                    let delay = self.rng.range(50, 4_000);
                    self.schedule(delay, SimEvent::Thaw { slot: i });
                }
            }
            FaultKind::OneWayPartition => {
                let j = self.rng.range(0, count) as usize;
                self.block_link(i, j);
            }
            FaultKind::Isolate => {
                let isolate_fully = self.rng.one_in(2);
                for j in 0..count as usize {
                    if isolate_fully || self.rng.one_in(2) {
                        self.block_link(i, j);
                        self.block_link(j, i);
                    }
                }
                if self.rng.one_in(3) {
                    self.block_link(i, WITNESS_SLOT);
                }
            }
            FaultKind::WitnessUnreachable => self.block_link(i, WITNESS_SLOT),
            FaultKind::WipeVolume => self.wipe_volume(i),
            FaultKind::LoseDataDirectory => {
                if self.plan.wipes_left > 0 && self.unhealthy_reason().is_none() && self.slots[i].up
                {
                    self.plan.wipes_left -= 1;
                    self.stop_postgres(i, super::postgres::PostgresState::Down);
                    self.slots[i].pg.has_data = false;
                    let boot = self.slots[i].boot;
                    let run = Some(self.slots[i].pg.run);
                    self.schedule(
                        5,
                        SimEvent::NodeEvent {
                            slot: i,
                            boot,
                            run,
                            event: Event::PostgresLost { wiped: true },
                        },
                    );
                }
            }
            FaultKind::ToggleVoter => {
                let id = self.slots[i].id;
                if !self.desired.voters.remove(&id) {
                    self.desired.voters.insert(id);
                }
                // Keep the eligible instances as voters. A store without one would legitimately
                // stay down.
                if self.desired.may_be_primary.contains(&id)
                    && self.desired.may_be_primary.len() < self.slots.len()
                    || self.desired.voters.len() < 3
                {
                    self.desired.voters.insert(id);
                }
                self.broadcast_desired();
            }
            FaultKind::ChangePolicy => {
                self.change_policy();
                self.broadcast_desired();
            }
            FaultKind::RemoveWal => {
                let wal = &mut self.slots[i].pg.wal;
                wal.removed = wal.records.len().saturating_sub(RETAINED_RECORDS);
            }
            FaultKind::ToggleDurability => {
                self.desired.durability = match self.desired.durability {
                    Durability::Required => Durability::Preferred,
                    Durability::Preferred => Durability::Required,
                };
                self.broadcast_desired();
            }
            FaultKind::Switchover => {
                let j = self.rng.range(0, count) as usize;
                let target = self.rng.one_in(2).then(|| self.slots[j].id);
                self.step(i, Event::Switchover(target));
            }
            FaultKind::FalseDownReport => {
                self.oracle.timing_holds = false;
                self.report_peer_down(i);
            }
            FaultKind::ReportedCrash => {
                if self.slots[i].up {
                    self.crash(i);
                    self.report_peer_down(i);
                    let delay = self.rng.range(30, 4_000);
                    self.schedule(delay, SimEvent::Restart { slot: i });
                }
            }
            FaultKind::ClusterPartition | FaultKind::ClusterOutage | FaultKind::ClusterRollback => {
                self.inject_cluster_fault(kind, i);
            }
            FaultKind::Upgrade => self.step(i, Event::Upgrade),
            FaultKind::ToggleSlow => self.slots[i].pg.slow = !self.slots[i].pg.slow,
            FaultKind::Fence => {
                self.step(i, Event::Fence(true));
                let boot = self.slots[i].boot;
                let delay = self.rng.range(100, 4_000);
                self.schedule(
                    delay,
                    SimEvent::NodeEvent {
                        slot: i,
                        boot,
                        run: None,
                        event: Event::Fence(false),
                    },
                );
            }
        }
    }

    /// Withdraws the permission to be the primary from random instances, and returns it to the others.
    pub fn change_policy(&mut self) {
        let withdrawn = (0..self.slots.len())
            .filter(|_| self.rng.one_in(3))
            .collect();
        self.set_policy(&withdrawn);
    }

    /// Permits every instance to be the primary, except in the slots that are `withdrawn` or
    /// standby-only.
    pub fn set_policy(&mut self, withdrawn: &BTreeSet<usize>) {
        let ids = self.slots.iter().map(|s| s.id);
        let barred = withdrawn.union(&self.standby_only);
        self.desired.barred = barred.map(|i| self.slots[*i].id).collect();
        self.desired.may_be_primary = ids.filter(|id| !self.desired.barred.contains(id)).collect();
    }

    fn report_peer_down(&mut self, i: usize) {
        let dead = self.slots[i].id;
        for j in 0..self.slots.len() {
            if j != i && self.rng.one_in(2) && self.can_reach(j, i) {
                let boot = self.slots[j].boot;
                let delay = self.rng.range(1, 200);
                // A late report can arrive after the instance has restarted.
                if delay > 30 {
                    self.oracle.timing_holds = false;
                }
                self.schedule(
                    delay,
                    SimEvent::NodeEvent {
                        slot: j,
                        boot,
                        run: None,
                        event: Event::PeerDown(dead),
                    },
                );
            }
        }
    }

    pub fn block_link(&mut self, a: usize, b: usize) {
        if a != b {
            self.blocked.insert((a, b));
            let delay = self.rng.range(50, 4_000);
            self.schedule(delay, SimEvent::HealLink { a, b });
        }
    }

    /// Replaces the volume, which creates a new voter in the same slot. Does nothing unless the
    /// other instances hold all data.
    fn wipe_volume(&mut self, i: usize) {
        let is_safe = self.unhealthy_reason().is_none() || self.is_expendable(i);
        if self.plan.wipes_left == 0 || !is_safe || self.desired.voters.len() < 3 {
            return;
        }
        self.plan.wipes_left -= 1;
        let old = self.slots[i].id;
        let keep_identity = self.mutation == Some(Mutation::IdentityKept);
        let new = if keep_identity { old } else { old + 100 };
        self.crash(i);
        let slot = &mut self.slots[i];
        slot.id = new;
        slot.disk = crate::PersistentState::default();
        slot.pg.wal = super::postgres::Wal::default();
        slot.pg.has_data = false;
        let desired = &mut self.desired;
        for set in [
            &mut desired.voters,
            &mut desired.may_be_primary,
            &mut desired.barred,
        ] {
            if set.remove(&old) {
                set.insert(new);
            }
        }
        let delay = self.rng.range(50, 3_000);
        self.schedule(delay, SimEvent::Restart { slot: i });
        self.broadcast_desired();
    }

    /// Returns whether the instance is neither the primary nor a synchronous standby of an
    /// otherwise stable store, so that its volume can be lost safely.
    fn is_expendable(&self, i: usize) -> bool {
        let desired_voters = &self.desired.voters;
        self.slots.iter().any(|s| {
            let Some(Role::Primary(p)) = s.node.as_ref().map(Node::role) else {
                return false;
            };
            let config = &p.committed;
            let (id, running_count) =
                (self.slots[i].id, self.slots.iter().filter(|o| o.up).count());
            s.pg.is_primary()
                && self.now < s.pg.lease_expiry
                && p.reconfiguration.is_none()
                && p.renewal.is_none()
                && config.voters == *desired_voters
                && running_count == self.slots.len()
                && config.primary != id
                && !config.sync.members.contains(&id)
                && config.sync.members.len() >= config.sync.acks
        })
    }

    /// Delivers the desired configuration to all instances.
    pub fn broadcast_desired(&mut self) {
        for i in 0..self.slots.len() {
            let desired = self.desired_known_to(i);
            let (boot, delay) = (self.slots[i].boot, self.rng.range(1, 100));
            self.schedule(
                delay,
                SimEvent::NodeEvent {
                    slot: i,
                    boot,
                    run: None,
                    event: Event::SpecChanged(desired),
                },
            );
        }
    }

    /// Ends all faults, reconnects the lost instances and restores the original spec.
    pub fn repair(&mut self) {
        self.log(|| "--- repaired".to_owned());
        self.lost.clear();
        self.set_policy(&BTreeSet::new());
        self.desired.voters = self.slots.iter().map(|s| s.id).collect();
        self.desired.voters.extend(self.desired.witness);
        self.end_faults();
    }

    /// Ends the temporary faults and stops injecting new ones.
    pub fn end_faults(&mut self) {
        self.faults_disabled = true;
        self.blocked.clear();
        for i in 0..self.slots.len() {
            self.slots[i].pg.slow = false;
            self.thaw(i);
            if !self.slots[i].up {
                self.start(i);
            }
            let boot = self.slots[i].boot;
            self.schedule(
                1,
                SimEvent::NodeEvent {
                    slot: i,
                    boot,
                    run: None,
                    event: Event::Fence(false),
                },
            );
        }
        self.broadcast_desired();
    }
}
