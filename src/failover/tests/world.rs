//! The core of the simulation: virtual time, the event queue, the network and the instance
//! lifecycle.

use std::collections::{BTreeMap, BTreeSet};

use super::clusters::Clusters;
use super::events::WorldEvent;
use super::oracle::Oracle;
use super::plan::Plan;
use super::postgres::{Connection, Postgres, PostgresState, V};
use super::rng::Rng;
use crate::planted::Mistake;
use crate::{
    Durable, Event, KEPT, Message, Millis, Node, Register, Timing, WantedConfiguration, Watch,
};

/// One simulated instance. It keeps its slot when a lost volume gives it a new voter ID.
pub struct Slot {
    pub id: V,
    /// Incremented on every start and crash, to invalidate pending events.
    pub boot: u64,
    pub up: bool,
    pub frozen: bool,
    pub held: Vec<WorldEvent>,
    pub node: Option<Node<V>>,
    pub disk: Durable<V>,
    pub pg: Postgres,
    pub starting: bool,
    pub watch: Watch,
    /// When the queued detaches finish, if they are slow (see [`World::extra_latency`]).
    pub cutting: Millis,
}

/// The witness's slot number in the simulated network.
pub const WITNESS: usize = 9;

pub struct World {
    pub now: Millis,
    /// Additional latency of every message, in milliseconds. If it is nonzero, detaches also take
    /// longer and run one after another, as they do in the instance manager.
    pub far: Millis,
    pub rng: Rng,
    pub slots: Vec<Slot>,
    pub witness: Option<(Register<V>, u64)>,
    pub timing: Timing,
    pub wish: WantedConfiguration<V>,
    pub blocked: BTreeSet<(usize, usize)>,
    pub plan: Plan,
    pub quiet: bool,
    pub oracle: Oracle,
    pub trace: Option<Vec<String>>,
    pub ids: u64,
    pub steps: u64,
    pub mistake: Option<Mistake>,
    /// Set for a multi-cluster store.
    pub clusters: Option<Clusters>,
    /// The number of eras that a history retains.
    pub kept: usize,
    queue: BTreeMap<(Millis, u64), WorldEvent>,
    sequence: u64,
}

impl World {
    pub fn new(
        seed: u64,
        instances: usize,
        timing: Timing,
        plan: Plan,
        wish: WantedConfiguration<V>,
        mistake: Option<Mistake>,
    ) -> Self {
        let mut world = Self {
            now: 1000,
            far: 0,
            rng: Rng::new(seed),
            slots: Vec::new(),
            witness: wish.witness.map(|w| (Register::new(w), 0)),
            timing,
            blocked: BTreeSet::new(),
            plan,
            quiet: true,
            oracle: Oracle {
                honest: true,
                ..Oracle::default()
            },
            trace: None,
            ids: 0,
            steps: 0,
            mistake,
            clusters: None,
            // Usually a small limit, so that pruning happens early.
            kept: [4, 5, 8, KEPT][(seed % 4) as usize],
            queue: BTreeMap::new(),
            sequence: 0,
            wish,
        };
        for i in 0..instances {
            let mut slot = Slot {
                id: i as V,
                boot: 0,
                up: false,
                frozen: false,
                held: Vec::new(),
                node: None,
                disk: Durable::default(),
                pg: Postgres::new(),
                starting: false,
                watch: Watch::default(),
                cutting: 0,
            };
            if i == 0 {
                slot.disk = Node::founding(&0, world.wish.durability);
                slot.pg.copy = true;
                slot.pg.wal.lines.push((1, 0));
                slot.pg.wal.newest = 1;
                slot.pg.wal.append(1, 1, false);
            }
            world.slots.push(slot);
            world.start(i);
        }
        world.ids = 1;
        world
    }

    pub fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>7} {}", self.now, line()));
        }
    }

    pub fn at(&mut self, delay: Millis, ev: WorldEvent) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), ev);
    }

    pub fn by_id(&self, id: V) -> Option<usize> {
        self.slots.iter().position(|s| s.id == id)
    }

    pub fn reaches(&self, a: usize, b: usize) -> bool {
        !self.blocked.contains(&(a, b))
    }

    /// Returns whether both directions work, as TCP requires.
    pub fn connected(&self, a: usize, b: usize) -> bool {
        self.reaches(a, b) && self.reaches(b, a)
    }

    // --- Instance lifecycle

    pub fn start(&mut self, i: usize) {
        let seed = self.rng.next();
        let slot = &mut self.slots[i];
        slot.boot += 1;
        slot.up = true;
        slot.frozen = false;
        slot.starting = false;
        slot.watch = Watch::default();
        let mut node = Node::new(slot.id, slot.disk.clone(), self.timing, self.now, seed);
        node.planted = self.mistake;
        node.eras_kept = self.kept;
        slot.node = Some(node);
        let (boot, copy) = (slot.boot, slot.pg.copy);
        self.log(|| format!("{i} starts"));
        let wish = self.wish_known_to(i);
        self.at(1, WorldEvent::Tick { slot: i, boot });
        self.at(
            2,
            WorldEvent::Tell {
                slot: i,
                boot,
                run: None,
                event: Event::Wish(wish),
            },
        );
        if !copy {
            self.at(
                1,
                WorldEvent::Tell {
                    slot: i,
                    boot,
                    run: None,
                    event: Event::Lost { wiped: true },
                },
            );
        }
        if self.witness.is_some() {
            self.at(3, WorldEvent::Watch { slot: i, boot });
        }
        if self.clusters.is_some() {
            self.forget_clusters(i);
        }
    }

    pub fn crash(&mut self, i: usize) {
        self.log(|| format!("{i} crashes"));
        let slot = &mut self.slots[i];
        slot.up = false;
        slot.frozen = false;
        slot.held.clear();
        slot.node = None;
        slot.boot += 1;
        self.stop_postgres(i, PostgresState::Down);
    }

    /// Stops PostgreSQL, which drops its replication connections.
    pub fn stop_postgres(&mut self, i: usize, state: PostgresState) {
        let slot = &mut self.slots[i];
        let connection = slot.pg.connection.clone();
        let id = slot.id;
        slot.pg.stop(state);
        slot.pg.reported = true;
        slot.starting = false;
        if let Some(c) = connection {
            self.hang_up(i, id, &c);
        }
    }

    pub fn hang_up(&mut self, i: usize, id: V, c: &Connection) {
        if self.reaches(i, c.slot) {
            let delay = self.wire();
            self.at(
                delay,
                WorldEvent::Closed {
                    slot: c.slot,
                    run: c.run,
                    from: id,
                    connection: c.id,
                },
            );
        }
    }

    /// Crashes PostgreSQL while the instance manager keeps running.
    pub fn postgres_crash(&mut self, i: usize, remains: bool) {
        if !self.slots[i].pg.runs() {
            return;
        }
        self.log(|| format!("{i} postgres crashes"));
        let node = self.slots[i].node.as_ref();
        if remains && node.is_some_and(|n| n.serving().is_some()) {
            // The backends do not notice the crash immediately, and may be blocked on disk I/O.
            let longest = if self.rng.one_in(4) { 2_500 } else { 100 };
            self.slots[i].pg.remains = self.rng.range(1, longest);
        } else {
            self.stop_postgres(i, PostgresState::Down);
        }
        self.slots[i].pg.reported = false;
        let (boot, run) = (self.slots[i].boot, Some(self.slots[i].pg.run));
        let delay = self.rng.range(1, 30);
        let event = Event::Lost { wiped: false };
        self.at(
            delay,
            WorldEvent::Tell {
                slot: i,
                boot,
                run,
                event,
            },
        );
    }

    /// Returns a random network delay for one packet.
    pub fn wire(&mut self) -> Millis {
        let way = if self.quiet || !self.rng.one_in(self.plan.late) {
            self.rng.range(1, 6)
        } else {
            self.rng.range(5, 2_000)
        };
        way + self.far
    }

    pub fn send(&mut self, i: usize, to: V, message: Message<V>) {
        let from = self.slots[i].id;
        if self.witness.as_ref().is_some_and(|(w, _)| w.me == to) {
            let boot = self.slots[i].boot;
            return self.ask_witness(i, boot, Some(message));
        }
        let Some(j) = self.by_id(to) else { return };
        if !self.reaches(i, j) || (!self.quiet && self.rng.one_in(self.plan.loss)) {
            return;
        }
        let delay = self.wire();
        if !self.quiet && self.rng.one_in(self.plan.repeat) {
            let later = self.rng.range(1, 1_500);
            self.at(
                later,
                WorldEvent::Deliver {
                    slot: j,
                    from,
                    to,
                    message: message.clone(),
                },
            );
        }
        self.at(
            delay,
            WorldEvent::Deliver {
                slot: j,
                from,
                to,
                message,
            },
        );
    }

    pub fn ask_witness(&mut self, i: usize, boot: u64, message: Option<Message<V>>) {
        if self.connected(i, WITNESS) {
            let (delay, asked) = (self.wire(), self.now);
            self.at(
                delay,
                WorldEvent::Read {
                    slot: i,
                    boot,
                    message,
                    asked,
                },
            );
        }
    }

    // --- Event loop

    /// Handles the next event if it is due by `until`. Returns false if there is none or an
    /// invariant has been violated.
    pub fn next(&mut self, until: Millis) -> bool {
        let Some((&(at, n), _)) = self.queue.first_key_value() else {
            return false;
        };
        if at > until {
            self.now = until;
            return false;
        }
        self.now = at;
        self.steps += 1;
        let Some(ev) = self.queue.remove(&(at, n)) else {
            return false;
        };
        self.handle(ev);
        self.oracle.failure.is_none()
    }
}
