//! Fault injection and repair.

use std::collections::BTreeSet;

use super::events::WorldEvent;
use super::plan::FaultKind;
use super::postgres::V;
use super::world::{WITNESS, World};
use crate::planted::Mistake;
use crate::{Durability, Event, Node, Role};

impl World {
    pub fn chaos(&mut self) {
        if self.quiet {
            return;
        }
        let pause = self.rng.range(20, self.plan.pause);
        self.at(pause, WorldEvent::Chaos);
        let kinds = self.plan.kinds.clone();
        let Some(kind) = self.rng.pick(&kinds) else {
            return;
        };
        // Target the primary half of the time, if there is one.
        let count = self.slots.len() as u64;
        let leader = self.slots.iter().position(|s| s.pg.leads());
        let any = self.rng.range(0, count) as usize;
        let i = if self.rng.one_in(2) {
            leader.unwrap_or(any)
        } else {
            any
        };
        self.log(|| format!("{kind:?} {i}"));
        match kind {
            FaultKind::Crash => {
                if self.slots[i].up {
                    self.crash(i);
                    let delay = self.rng.range(30, 4_000);
                    self.at(delay, WorldEvent::Restart { slot: i });
                    if self.rng.one_in(2) {
                        self.death_seen(i);
                    }
                }
            }
            FaultKind::PostgresCrash => self.postgres_crash(i, true),
            FaultKind::Freeze => {
                if self.slots[i].up && !self.slots[i].frozen {
                    self.oracle.honest = false;
                    self.slots[i].frozen = true;
                    let delay = self.rng.range(50, 4_000);
                    self.at(delay, WorldEvent::Thaw { slot: i });
                }
            }
            FaultKind::CutOneWay => {
                let j = self.rng.range(0, count) as usize;
                self.block(i, j);
            }
            FaultKind::Isolate => {
                let alone = self.rng.one_in(2);
                for j in 0..count as usize {
                    if alone || self.rng.one_in(2) {
                        self.block(i, j);
                        self.block(j, i);
                    }
                }
                if self.rng.one_in(3) {
                    self.block(i, WITNESS);
                }
            }
            FaultKind::Witness => self.block(i, WITNESS),
            FaultKind::Wipe => self.wipe(i),
            FaultKind::LoseCopy => {
                if self.plan.wipes > 0
                    && self.short_of().is_none()
                    && self.slots[i].up
                    && self.wish.may_be_primary.len() == self.slots.len()
                {
                    self.plan.wipes -= 1;
                    self.stop_postgres(i, super::postgres::PostgresState::Down);
                    self.slots[i].pg.copy = false;
                    let boot = self.slots[i].boot;
                    let run = Some(self.slots[i].pg.run);
                    self.at(
                        5,
                        WorldEvent::Tell {
                            slot: i,
                            boot,
                            run,
                            event: Event::Lost { wiped: true },
                        },
                    );
                }
            }
            FaultKind::Join => {
                let id = self.slots[i].id;
                if !self.wish.voters.remove(&id) {
                    self.wish.voters.insert(id);
                }
                // Keep the eligible instances as voters. A store without one would legitimately
                // stay down.
                if self.wish.may_be_primary.contains(&id)
                    && self.wish.may_be_primary.len() < self.slots.len()
                    || self.wish.voters.len() < 3
                {
                    self.wish.voters.insert(id);
                }
                self.wish_again();
            }
            FaultKind::Policy => {
                let ids: Vec<V> = self.slots.iter().map(|s| s.id).collect();
                let may: BTreeSet<V> = ids.into_iter().filter(|_| !self.rng.one_in(3)).collect();
                if self.short_of().is_none() {
                    let ids = self.slots.iter().map(|s| s.id);
                    self.wish.barred = ids.filter(|id| !may.contains(id)).collect();
                    self.wish.may_be_primary = may;
                }
                self.wish_again();
            }
            FaultKind::Durability => {
                self.wish.durability = match self.wish.durability {
                    Durability::Required => Durability::Preferred,
                    Durability::Preferred => Durability::Required,
                };
                self.wish_again();
            }
            FaultKind::HandOver => {
                let j = self.rng.range(0, count) as usize;
                let to = self.rng.one_in(2).then(|| self.slots[j].id);
                self.step(i, Event::HandOver(to));
            }
            FaultKind::FalseDeath => {
                self.oracle.honest = false;
                self.death_seen(i);
            }
            FaultKind::TrueDeath => {
                if self.slots[i].up {
                    self.crash(i);
                    self.death_seen(i);
                    let delay = self.rng.range(30, 4_000);
                    self.at(delay, WorldEvent::Restart { slot: i });
                }
            }
            FaultKind::ClusterCut | FaultKind::ClusterLost | FaultKind::ClusterSetBack => {
                self.cluster_fault(kind, i);
            }
            FaultKind::Slow => self.slots[i].pg.slow = !self.slots[i].pg.slow,
            FaultKind::Fence => {
                self.step(i, Event::Fence(true));
                let boot = self.slots[i].boot;
                let delay = self.rng.range(100, 4_000);
                self.at(
                    delay,
                    WorldEvent::Tell {
                        slot: i,
                        boot,
                        run: None,
                        event: Event::Fence(false),
                    },
                );
            }
        }
    }

    fn death_seen(&mut self, i: usize) {
        let dead = self.slots[i].id;
        for j in 0..self.slots.len() {
            if j != i && self.rng.one_in(2) && self.reaches(j, i) {
                let boot = self.slots[j].boot;
                let delay = self.rng.range(1, 200);
                // A late report can arrive after the instance has restarted.
                if delay > 30 {
                    self.oracle.honest = false;
                }
                self.at(
                    delay,
                    WorldEvent::Tell {
                        slot: j,
                        boot,
                        run: None,
                        event: Event::Dead(dead),
                    },
                );
            }
        }
    }

    pub fn block(&mut self, a: usize, b: usize) {
        if a != b {
            self.blocked.insert((a, b));
            let delay = self.rng.range(50, 4_000);
            self.at(delay, WorldEvent::Heal { a, b });
        }
    }

    /// Replaces the volume, which creates a new voter in the same slot. Does nothing unless the
    /// other instances hold all data.
    fn wipe(&mut self, i: usize) {
        let needless = self.short_of().is_none() || self.spare(i);
        if self.plan.wipes == 0
            || !needless
            || self.wish.may_be_primary.len() < self.slots.len()
            || self.wish.voters.len() < 3
        {
            return;
        }
        self.plan.wipes -= 1;
        let old = self.slots[i].id;
        let kept = self.mistake == Some(Mistake::IdentityKept);
        let new = if kept { old } else { old + 100 };
        self.crash(i);
        let slot = &mut self.slots[i];
        slot.id = new;
        slot.disk = crate::Durable::default();
        slot.pg.wal = super::postgres::Wal::default();
        slot.pg.copy = false;
        let wish = &mut self.wish;
        for set in [&mut wish.voters, &mut wish.may_be_primary, &mut wish.barred] {
            if set.remove(&old) {
                set.insert(new);
            }
        }
        let delay = self.rng.range(50, 3_000);
        self.at(delay, WorldEvent::Restart { slot: i });
        self.wish_again();
    }

    /// Returns whether the instance is neither the primary nor a synchronous standby of an
    /// otherwise stable store, so that its volume can be lost safely.
    fn spare(&self, i: usize) -> bool {
        let wanted = &self.wish.voters;
        self.slots.iter().any(|s| {
            let Some(Role::Primary(p)) = s.node.as_ref().map(Node::role) else {
                return false;
            };
            let c = &p.committed;
            let (id, others) = (self.slots[i].id, self.slots.iter().filter(|o| o.up).count());
            s.pg.leads()
                && self.now < s.pg.until
                && p.change.is_none()
                && p.renewal.is_none()
                && c.voters == *wanted
                && others == self.slots.len()
                && c.primary != id
                && !c.sync.members.contains(&id)
                && c.sync.members.len() >= c.sync.acks
        })
    }

    /// Delivers the desired configuration to all instances.
    pub fn wish_again(&mut self) {
        for i in 0..self.slots.len() {
            let wish = self.wish_known_to(i);
            let (boot, delay) = (self.slots[i].boot, self.rng.range(1, 100));
            self.at(
                delay,
                WorldEvent::Tell {
                    slot: i,
                    boot,
                    run: None,
                    event: Event::Wish(wish),
                },
            );
        }
    }

    /// Repairs all faults and stops injecting new ones.
    pub fn repair(&mut self) {
        self.log(|| "--- repaired".to_owned());
        self.quiet = true;
        self.blocked.clear();
        let all: BTreeSet<V> = self.slots.iter().map(|s| s.id).collect();
        self.wish.may_be_primary.clone_from(&all);
        self.wish.barred.clear();
        self.wish.voters = all;
        self.wish.voters.extend(self.wish.witness);
        for i in 0..self.slots.len() {
            self.slots[i].pg.slow = false;
            self.thaw(i);
            if !self.slots[i].up {
                self.start(i);
            }
            let boot = self.slots[i].boot;
            self.at(
                1,
                WorldEvent::Tell {
                    slot: i,
                    boot,
                    run: None,
                    event: Event::Fence(false),
                },
            );
        }
        self.wish_again();
    }
}
