//! Simulated major version upgrades. An upgrade is a WAL record that cannot be streamed.

use super::events::SimEvent;
use super::fault_plan::{FaultKind, FaultPlan};
use super::postgres::{PostgresState, SimId};
use super::rng::Rng;
use super::run_limit::env_number;
use super::simulation::{desired_configuration, run_faults_and_recover, run_until_healthy};
use super::switchover::run_until;
use super::world::World;
use crate::mutations::Mutation;
use crate::{DesiredMode, Durability, Event, Node, Timing};

/// The steps of the instance manager. Each is a separate event, so that a fault can precede it.
#[derive(Clone, Debug)]
pub enum UpgradeStep {
    /// `pg_upgrade` has run the old server, which wrote WAL that no standby receives.
    Dumped,
    /// `pg_upgrade` has exited, and the new data directory is published unless it failed.
    Published,
    Restarted,
    Relinked(SimId),
}

impl World {
    fn schedule_upgrade_step(&mut self, slot: usize, max_delay: u64, step: UpgradeStep) {
        let (boot, delay) = (self.slots[slot].boot, self.rng.range(10, max_delay));
        self.schedule(delay, SimEvent::Upgrade { slot, boot, step });
    }

    fn is_upgrading_primary(&self, i: usize) -> bool {
        let node = self.slots[i].node.as_ref();
        node.is_some_and(|n| n.is_upgrading() && n.serving_configuration().is_some())
    }

    /// Continues after the clean shutdown. Returns false if that was for a switchover.
    pub fn run_pg_upgrade(&mut self, i: usize) -> bool {
        if !self.is_upgrading_primary(i) {
            return false;
        }
        let quorums = self.slots[i].pg.quorums.clone();
        self.stop_postgres(i, PostgresState::Stopped);
        self.slots[i].pg.quorums = quorums;
        self.slots[i].starting = true;
        self.schedule_upgrade_step(i, 1_500, UpgradeStep::Dumped);
        true
    }

    /// Starts a relink if the node asks for one.
    pub fn relink_if_requested(&mut self, i: usize) {
        let mode = self.slots[i].node.as_ref().map(Node::desired_mode);
        if let Some(DesiredMode::RelinkFrom(source)) = mode
            && !self.slots[i].starting
        {
            self.stop_postgres(i, PostgresState::Stopped);
            self.slots[i].starting = true;
            self.schedule_upgrade_step(i, 1_500, UpgradeStep::Relinked(source));
        }
    }

    pub fn on_upgrade_step(&mut self, i: usize, boot: u64, step: &UpgradeStep) {
        if self.slots[i].boot != boot {
            return;
        }
        self.log(|| format!("{i} upgrade: {step:?}"));
        self.last_id += 1;
        let (id, term) = (self.last_id, self.slots[i].pg.term);
        match step {
            UpgradeStep::Dumped => {
                // The real record is dropped with the old directory. Here it fails the attempt.
                if self.rng.one_in(4) {
                    self.slots[i].pg.wal.append(id, term, false);
                    return self.schedule_upgrade_step(i, 300, UpgradeStep::Restarted);
                }
                self.schedule_upgrade_step(i, 1_500, UpgradeStep::Published);
            }
            // The real primary also checks its role first, but can lose it right afterwards.
            UpgradeStep::Published => {
                let wal = &mut self.slots[i].pg.wal;
                wal.append(id, term, false);
                wal.records.last_mut().unwrap().upgrade = true;
                self.schedule_upgrade_step(i, 300, UpgradeStep::Restarted);
            }
            UpgradeStep::Restarted => self.restart_primary(i, boot),
            UpgradeStep::Relinked(source) => self.finish_relink(i, boot, *source),
        }
    }

    fn restart_primary(&mut self, i: usize, boot: u64) {
        self.slots[i].starting = false;
        if !self.is_upgrading_primary(i) {
            return;
        }
        let slot = &mut self.slots[i];
        let node = slot.node.as_ref().unwrap();
        // The real agent applies a quorum change that it queued in the meantime.
        let quorum = node.sync_quorum().unwrap().clone();
        slot.pg.state = PostgresState::Primary;
        slot.pg.acknowledged = slot.pg.wal.records.len();
        let run = slot.pg.run;
        self.execute(i, crate::Effect::EnforceQuorum(quorum));
        self.schedule(1, SimEvent::Write { slot: i, run });
        self.schedule(5, SimEvent::Poll { slot: i, boot, run });
        self.step(i, Event::UpgradeEnded);
    }

    fn finish_relink(&mut self, i: usize, boot: u64, source: SimId) {
        self.slots[i].starting = false;
        let source = self.slot_of(source).filter(|j| {
            self.slots[*j].up && self.slots[*j].pg.is_running() && self.is_connected(i, *j)
        });
        let wal = &self.slots[i].pg.wal;
        let next = source.and_then(|j| self.slots[j].pg.wal.records.get(wal.records.len()));
        let next = next
            .copied()
            .filter(|next| next.upgrade && next.previous_hash == wal.chain_hash());
        self.slots[i].pg.wal.records.extend(next);
        self.deliver_if_same_boot(i, boot, Event::UpgradeEnded);
        if source.is_some() && next.is_none() {
            self.deliver_if_same_boot(i, boot, Event::DataUnusable);
        }
    }
}

fn new_world(seed: u64, mutation: Option<Mutation>) -> World {
    let mut rng = Rng::new(seed);
    let shapes = [(3, false), (2, true), (5, false), (4, true)];
    let (instances, witness) = rng.pick(&shapes).unwrap();
    let timing = Timing {
        min_streaming_time: 1_000,
        ..Timing::new(rng.pick(&[600, 1_000, 3_000]).unwrap())
    };
    let durability = match rng.one_in(3) {
        true => Durability::Preferred,
        false => Durability::Required,
    };
    let mut plan = FaultPlan::random(&mut rng);
    plan.kinds.extend([FaultKind::Upgrade; 2]);
    let desired = desired_configuration(instances, witness, durability);
    World::new(seed, instances, timing, plan, desired, mutation)
}

/// Returns a healthy store whose primary has just begun an upgrade, and the slot of that primary.
fn begin_upgrade(seed: u64) -> (World, usize) {
    let mut world = new_world(seed, None);
    assert_eq!(run_until_healthy(&mut world, "bootstrap"), None);
    let primary = world.slots.iter().position(|s| s.pg.is_primary()).unwrap();
    world.step(primary, Event::Upgrade);
    assert!(world.is_upgrading_primary(primary), "seed {seed}");
    (world, primary)
}

/// `DOMICILE_UPGRADES=n` sets the number of schedules.
#[test]
fn upgrades_lose_no_commit_under_faults() {
    let mut upgraded = 0;
    let count = env_number("DOMICILE_UPGRADES").unwrap_or(300);
    let seeds = env_number("DOMICILE_SEED").map_or(0..count, |seed| seed..seed + 1);
    for seed in seeds.clone() {
        let mut world = new_world(seed, None);
        world.trace = env_number("DOMICILE_SEED").map(|_| Vec::new());
        let failure = run_faults_and_recover(&mut world, 15_000);
        if let Some(trace) = world.trace.take() {
            println!("{}", trace.join("\n"));
        }
        assert_eq!(failure, None, "seed {seed}");
        upgraded += usize::from(world.slots.iter().all(|s| s.pg.wal.major() > 0));
    }
    assert!(upgraded >= seeds.count() / 4, "{upgraded} upgraded");
}

#[test]
fn upgrade_needs_no_election_and_no_clone() {
    let mut upgraded = 0;
    for seed in 0..40 {
        let (mut world, primary) = begin_upgrade(seed);
        let (promotions, term) = (world.oracle.promoted.len(), world.slots[primary].pg.term);
        let is_rebuilding = |w: &World| w.slots.iter().any(|s| s.disk.rebuilding);
        assert!(!run_until(&mut world, 10_000, is_rebuilding), "seed {seed}");
        assert_eq!(run_until_healthy(&mut world, "upgrade"), None);
        assert_eq!(world.oracle.promoted.len(), promotions, "seed {seed}");
        assert!(world.slots[primary].disk.term_version().0 > term);
        upgraded += world.slots[primary].pg.wal.major();
    }
    assert!((20..40).contains(&upgraded), "{upgraded} upgraded");
}

#[test]
fn old_version_resumes_if_the_upgraded_primary_is_lost_before_a_standby_relinks() {
    for seed in 0..40 {
        let (mut world, primary) = begin_upgrade(seed);
        if !run_until(&mut world, 5_000, |w| w.slots[primary].pg.wal.major() > 0) {
            continue;
        }
        world.crash(primary);
        let commits = world.oracle.promoted.len();
        let is_replaced = |w: &World| w.oracle.promoted.len() > commits;
        assert!(run_until(&mut world, 10_000, is_replaced), "seed {seed}");
        world.repair();
        assert_eq!(run_until_healthy(&mut world, "repair"), None, "seed {seed}");
        assert!(world.slots.iter().all(|s| s.pg.wal.major() == 0));
    }
}

#[test]
fn simulation_detects_a_position_reported_during_an_upgrade() {
    let failure = (0..2_000).find_map(|seed| {
        let mut world = new_world(seed, Some(Mutation::PositionDuringUpgrade));
        run_faults_and_recover(&mut world, 15_000);
        Some((seed, world.oracle.failure?))
    });
    println!("{failure:?}");
    assert!(failure.is_some());
}
