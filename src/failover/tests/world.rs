//! The core of the simulation: virtual time, the event queue, the network and the instance
//! lifecycle.

use std::collections::{BTreeMap, BTreeSet};

use super::events::SimEvent;
use super::fault_plan::FaultPlan;
use super::multi_cluster::MultiClusterState;
use super::oracle::Oracle;
use super::postgres::{Connection, Postgres, PostgresState, SimId};
use super::rng::Rng;
use crate::mutations::Mutation;
use crate::{
    DesiredConfiguration, Event, HeartbeatMonitor, MAX_ERAS, Message, Millis, Node,
    PersistentState, Timing, WitnessState,
};

/// One simulated instance. It keeps its slot when a lost volume gives it a new voter ID.
pub struct InstanceSlot {
    pub id: SimId,
    /// Incremented on every start and crash, to invalidate pending events.
    pub boot: u64,
    pub up: bool,
    pub frozen: bool,
    pub postponed: Vec<SimEvent>,
    pub node: Option<Node<SimId>>,
    pub disk: PersistentState<SimId>,
    pub pg: Postgres,
    pub starting: bool,
    pub witness_monitor: HeartbeatMonitor,
    /// When the queued detaches finish, if they are slow (see [`World::extra_latency`]).
    pub detaching_until: Millis,
}

/// The witness's slot number in the simulated network.
pub const WITNESS_SLOT: usize = 9;

pub struct World {
    pub now: Millis,
    /// Additional latency of every message, in milliseconds. If it is nonzero, detaches also take
    /// longer and run one after another, as they do in the instance manager.
    pub extra_latency: Millis,
    pub rng: Rng,
    pub slots: Vec<InstanceSlot>,
    pub witness: Option<(WitnessState<SimId>, u64)>,
    pub timing: Timing,
    pub desired: DesiredConfiguration<SimId>,
    pub blocked: BTreeSet<(usize, usize)>,
    /// The slots that stay cut off after the other faults have ended.
    pub lost: BTreeSet<usize>,
    /// The slots in regions that never permit a primary.
    pub standby_only: BTreeSet<usize>,
    pub plan: FaultPlan,
    pub faults_disabled: bool,
    pub oracle: Oracle,
    pub trace: Option<Vec<String>>,
    pub last_id: u64,
    pub steps: u64,
    pub mutation: Option<Mutation>,
    /// Set for a multi-cluster store.
    pub clusters: Option<MultiClusterState>,
    /// The number of eras that a history retains.
    pub max_eras: usize,
    queue: BTreeMap<(Millis, u64), SimEvent>,
    sequence: u64,
}

impl World {
    pub fn new(
        seed: u64,
        instances: usize,
        timing: Timing,
        plan: FaultPlan,
        desired: DesiredConfiguration<SimId>,
        mutation: Option<Mutation>,
    ) -> Self {
        let mut world = Self {
            now: 1000,
            extra_latency: 0,
            rng: Rng::new(seed),
            slots: Vec::new(),
            witness: desired.witness.map(|w| (WitnessState::new(w), 0)),
            timing,
            blocked: BTreeSet::new(),
            lost: BTreeSet::new(),
            standby_only: BTreeSet::new(),
            plan,
            faults_disabled: true,
            oracle: Oracle {
                timing_holds: true,
                ..Oracle::default()
            },
            trace: None,
            last_id: 0,
            steps: 0,
            mutation,
            clusters: None,
            // Usually a small limit, so that pruning happens early.
            max_eras: [4, 5, 8, MAX_ERAS][(seed % 4) as usize],
            queue: BTreeMap::new(),
            sequence: 0,
            desired,
        };
        for i in 0..instances {
            let mut slot = InstanceSlot {
                id: i as SimId,
                boot: 0,
                up: false,
                frozen: false,
                postponed: Vec::new(),
                node: None,
                disk: PersistentState::default(),
                pg: Postgres::new(),
                starting: false,
                witness_monitor: HeartbeatMonitor::default(),
                detaching_until: 0,
            };
            if i == 0 {
                slot.disk = Node::bootstrap_state(&0, world.desired.durability);
                slot.pg.has_data = true;
                slot.pg.wal.timelines.push((1, 0));
                slot.pg.wal.max_timeline = 1;
                slot.pg.wal.append(1, 1, false);
            }
            world.slots.push(slot);
            world.start(i);
        }
        world.last_id = 1;
        world
    }

    pub fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(format!("{:>7} {}", self.now, line()));
        }
    }

    pub fn schedule(&mut self, delay: Millis, event: SimEvent) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), event);
    }

    pub fn slot_of(&self, id: SimId) -> Option<usize> {
        self.slots.iter().position(|s| s.id == id)
    }

    pub fn can_reach(&self, a: usize, b: usize) -> bool {
        !self.blocked.contains(&(a, b)) && !self.lost.contains(&a) && !self.lost.contains(&b)
    }

    /// Returns whether both directions work, as TCP requires.
    pub fn is_connected(&self, a: usize, b: usize) -> bool {
        self.can_reach(a, b) && self.can_reach(b, a)
    }

    // --- Instance lifecycle

    pub fn start(&mut self, i: usize) {
        let seed = self.rng.next_u64();
        let slot = &mut self.slots[i];
        slot.boot += 1;
        slot.up = true;
        slot.frozen = false;
        slot.starting = false;
        slot.witness_monitor = HeartbeatMonitor::default();
        let mut node = Node::new(slot.id, slot.disk.clone(), self.timing, self.now, seed);
        node.mutation = self.mutation;
        node.max_eras = self.max_eras;
        slot.node = Some(node);
        let (boot, has_data) = (slot.boot, slot.pg.has_data);
        self.log(|| format!("{i} starts"));
        let desired = self.desired_known_to(i);
        self.schedule(1, SimEvent::Tick { slot: i, boot });
        self.schedule(
            2,
            SimEvent::NodeEvent {
                slot: i,
                boot,
                run: None,
                event: Event::SpecChanged(desired),
            },
        );
        if !has_data {
            self.schedule(
                1,
                SimEvent::NodeEvent {
                    slot: i,
                    boot,
                    run: None,
                    event: Event::PostgresLost { wiped: true },
                },
            );
        }
        if self.witness.is_some() {
            self.schedule(3, SimEvent::PollWitness { slot: i, boot });
        }
        if self.clusters.is_some() {
            self.reset_cluster_view(i);
        }
    }

    pub fn crash(&mut self, i: usize) {
        self.log(|| format!("{i} crashes"));
        let slot = &mut self.slots[i];
        slot.up = false;
        slot.frozen = false;
        slot.postponed.clear();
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
        slot.pg.exit_reported = true;
        slot.starting = false;
        if let Some(closed) = connection {
            self.close_connection(i, id, &closed);
        }
    }

    pub fn close_connection(&mut self, i: usize, id: SimId, connection: &Connection) {
        if self.can_reach(i, connection.slot) {
            let delay = self.network_delay();
            self.schedule(
                delay,
                SimEvent::ConnectionClosed {
                    slot: connection.slot,
                    run: connection.run,
                    from: id,
                    connection: connection.id,
                },
            );
        }
    }

    /// Crashes PostgreSQL while the instance manager keeps running.
    pub fn crash_postgres(&mut self, i: usize, leave_processes: bool) {
        if !self.slots[i].pg.is_running() {
            return;
        }
        self.log(|| format!("{i} postgres crashes"));
        let node = self.slots[i].node.as_ref();
        if leave_processes && node.is_some_and(|n| n.serving_configuration().is_some()) {
            // The backends do not notice the crash immediately, and may be blocked on disk I/O.
            let longest = if self.rng.one_in(4) { 2_500 } else { 100 };
            self.slots[i].pg.linger_time = self.rng.range(1, longest);
        } else {
            self.stop_postgres(i, PostgresState::Down);
        }
        self.slots[i].pg.exit_reported = false;
        let (boot, run) = (self.slots[i].boot, Some(self.slots[i].pg.run));
        let delay = self.rng.range(1, 30);
        let event = Event::PostgresLost { wiped: false };
        self.schedule(
            delay,
            SimEvent::NodeEvent {
                slot: i,
                boot,
                run,
                event,
            },
        );
    }

    /// Returns a random network delay for one packet.
    pub fn network_delay(&mut self) -> Millis {
        let delay = if self.faults_disabled || !self.rng.one_in(self.plan.delay_one_in) {
            self.rng.range(1, 6)
        } else {
            self.rng.range(5, 2_000)
        };
        delay + self.extra_latency
    }

    pub fn send(&mut self, i: usize, to: SimId, message: Message<SimId>) {
        let from = self.slots[i].id;
        if self.witness.as_ref().is_some_and(|(w, _)| w.me == to) {
            let boot = self.slots[i].boot;
            return self.send_to_witness(i, boot, Some(message));
        }
        let Some(j) = self.slot_of(to) else { return };
        if !self.can_reach(i, j)
            || (!self.faults_disabled && self.rng.one_in(self.plan.loss_one_in))
        {
            return;
        }
        let delay = self.network_delay();
        if !self.faults_disabled && self.rng.one_in(self.plan.duplicate_one_in) {
            let later = self.rng.range(1, 1_500);
            self.schedule(
                later,
                SimEvent::Deliver {
                    slot: j,
                    from,
                    to,
                    message: message.clone(),
                },
            );
        }
        self.schedule(
            delay,
            SimEvent::Deliver {
                slot: j,
                from,
                to,
                message,
            },
        );
    }

    pub fn send_to_witness(&mut self, i: usize, boot: u64, message: Option<Message<SimId>>) {
        if self.is_connected(i, WITNESS_SLOT) {
            let (delay, read_started_at) = (self.network_delay(), self.now);
            self.schedule(
                delay,
                SimEvent::WitnessRead {
                    slot: i,
                    boot,
                    message,
                    read_started_at,
                },
            );
        }
    }

    // --- Event loop

    /// Handles the next event if it is due by `until`. Returns false if there is none or an
    /// invariant has been violated.
    pub fn run_next_event(&mut self, until: Millis) -> bool {
        let Some((&(due_at, sequence), _)) = self.queue.first_key_value() else {
            return false;
        };
        if due_at > until {
            self.now = until;
            return false;
        }
        self.now = due_at;
        self.steps += 1;
        let Some(event) = self.queue.remove(&(due_at, sequence)) else {
            return false;
        };
        self.handle(event);
        self.oracle.failure.is_none()
    }
}
