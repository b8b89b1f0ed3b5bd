//! A discrete-event simulation of one day of steps, workers and outages, for any autoscaler.
//!
//! Workers take the earliest deadline first, and run one step at a time for each target of their
//! region. A busy worker that is scaled down finishes its steps first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::scaling::trace::{Step, Trace};

/// The half-lives of the ledger's statistics on step durations and on recently submitted steps.
const HALF_OF_PACE: f64 = 600.0;
const HALF_OF_FRESH: f64 = 42.0;
const FRESH: f64 = 60.0;
/// The time that it takes to write a worker count, and therefore the minimum delay before a
/// decision.
const WRITTEN: f64 = 0.05;
/// The minimum time between decisions that submissions trigger: the first value after a quiet
/// period, and the second value otherwise.
const CALLED: (f64, f64) = (0.25, 2.0);
/// The time without submissions that counts as a quiet period. Also the longest delay before a
/// notified autoscaler reacts to a worker or outage event.
const WHILE: f64 = 4.0;
/// Ends the simulation if an autoscaler never completes the work.
const LONGEST: f64 = 100.0 * 86_400.0;

/// An autoscaler that sets the number of workers in each region.
pub trait Scaler {
    /// Whether the autoscaler is notified of submissions, and polls soon after a worker starts or
    /// an outage begins or ends.
    const CALLED: bool;

    /// Updates the desired worker count of each region in `workers`. Returns the time of the next
    /// poll.
    fn look(&mut self, world: &World<'_>, workers: &mut [u32]) -> f64;
}

/// The result of simulating one day with one autoscaler.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The completion time of each step.
    pub done: Vec<f64>,
    /// The total time for which workers were running or starting.
    pub spent: f64,
    /// The time at which the simulation ended.
    pub end: f64,
    /// The number of changes to a worker count.
    pub changes: usize,
}

impl Outcome {
    /// Returns the number of missed deadlines.
    #[must_use]
    pub fn missed(&self, trace: &Trace) -> usize {
        let all = trace.steps.iter().zip(&self.done);
        all.filter(|(step, done)| **done > trace.deadlines[step.deadline])
            .count()
    }
}

/// The state of the simulation.
pub struct World<'t> {
    pub trace: &'t Trace,
    /// The simulated time, in seconds since the start of the day.
    pub now: f64,
    /// The work queue of each target.
    pub lanes: Vec<Lane>,
    pub regions: Vec<Region>,
    /// Whether the operator can read the ledger.
    pub readable: bool,
    /// The number of ledger failovers so far.
    pub failovers: u32,
    /// The number of steps submitted so far.
    pub filed: usize,
    /// The completion time of each step, or infinity if it is not complete.
    pub done: Vec<f64>,
    /// Whether the workers can reach the ledger.
    reachable: bool,
    /// The number of times that each step was requeued.
    attempts: Vec<u32>,
    workers: Vec<Worker>,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    /// The index of the first step that was submitted within the last minute.
    fresh: usize,
    spent: f64,
    counted: f64,
    /// The number of workers that are starting, running or draining.
    there: u32,
}

/// The work queue of one target.
#[derive(Clone, Debug, Default)]
pub struct Lane {
    /// The number of open steps, by deadline.
    pub open: Vec<u32>,
    /// The total duration of the completed steps, by deadline.
    pub done: Vec<f64>,
    /// The number of steps that workers are running.
    pub leased: u32,
    /// The number of open steps that were submitted within the last minute.
    pub fresh: u32,
    pub pace: Pace,
    pub away: bool,
    waiting: BinaryHeap<Reverse<(usize, usize)>>,
    free: Vec<usize>,
}

/// The ledger's exponentially decaying statistics on a target's steps.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    spent: f64,
    weight: f64,
    longest: f64,
    fresh: f64,
    said: f64,
}

/// The workers of one region.
#[derive(Clone, Debug, Default)]
pub struct Region {
    /// The desired number of workers.
    pub workers: u32,
    /// The number of those workers that are ready.
    pub ready: u32,
    /// The number of those workers that are running a step.
    pub busy: u32,
    members: Vec<usize>,
}

#[derive(Clone, Copy, Debug)]
struct Worker {
    region: usize,
    ready: bool,
    leaves: bool,
    /// A bit mask of the targets for which the worker is running a step.
    busy: u32,
    /// The running step, by target.
    steps: [usize; 4],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Ready(usize),
    Done {
        worker: usize,
        step: usize,
        attempt: u32,
    },
    LedgerGoes(usize),
    LedgerComes,
    TargetGoes(usize),
    TargetComes(usize),
}

impl Pace {
    fn faded(&self, now: f64, half: f64) -> f64 {
        (-(now - self.said) / half).exp2()
    }

    fn took(&mut self, now: f64, seconds: f64, fresh: bool) {
        let kept = self.faded(now, HALF_OF_PACE);
        self.spent = self.spent * kept + seconds;
        self.weight = self.weight * kept + 1.0;
        self.longest = (self.longest * kept).max(seconds);
        self.fresh = self.fresh(now) + f64::from(u8::from(fresh));
        self.said = now;
    }

    /// Returns the mean and the recent maximum step duration in seconds, or `None` before the first
    /// step completes.
    #[must_use]
    pub fn known(&self) -> Option<(f64, f64)> {
        (self.weight > 0.0).then(|| (self.spent / self.weight, self.longest))
    }

    /// Returns the number of steps from about the last minute that started soon after their
    /// submission.
    #[must_use]
    pub fn fresh(&self, now: f64) -> f64 {
        self.fresh * self.faded(now, HALF_OF_FRESH)
    }
}

/// Simulates one day with the given autoscaler.
pub fn pass<S: Scaler>(trace: &Trace, scaler: &mut S) -> Outcome {
    let mut world = World::new(trace);
    let mut wishes: Vec<u32> = trace.regions.iter().map(|r| r.min).collect();
    let mut changes = 0;
    let (mut next, mut looked, mut called) = (0.0_f64, f64::NEG_INFINITY, f64::NEG_INFINITY);
    loop {
        let filing = trace
            .steps
            .get(world.filed)
            .map_or(f64::INFINITY, |s| s.filed);
        let event = world
            .events
            .peek()
            .map_or(f64::INFINITY, |e| f64::from_bits(e.0.0));
        let now = filing.min(event).min(next);
        if now == f64::INFINITY || now > LONGEST || (filing == f64::INFINITY && world.is_over()) {
            break;
        }
        world.now = now;
        if filing <= now {
            world.file();
            if S::CALLED {
                let pause = if now - called > WHILE {
                    CALLED.0
                } else {
                    CALLED.1
                };
                next = next.min((looked + pause).max(now + WRITTEN));
                called = now;
            }
        } else if event <= now {
            let surprise = world.happen();
            if surprise && S::CALLED {
                next = next.min(now + WHILE);
            }
        } else {
            world.age();
            next = scaler.look(&world, &mut wishes).max(now + WRITTEN);
            looked = now;
            for (region, wish) in wishes.iter().enumerate() {
                changes += usize::from(*wish != world.regions[region].workers);
                world.set(region, *wish);
            }
        }
    }
    world.count();
    Outcome {
        done: world.done,
        spent: world.spent,
        end: world.now,
        changes,
    }
}

impl<'t> World<'t> {
    fn new(trace: &'t Trace) -> Self {
        let lane = Lane {
            open: vec![0; trace.deadlines.len()],
            done: vec![0.0; trace.deadlines.len()],
            ..Lane::default()
        };
        let mut world = Self {
            trace,
            now: 0.0,
            lanes: vec![lane; trace.lanes.len()],
            regions: vec![Region::default(); trace.regions.len()],
            readable: true,
            failovers: 0,
            filed: 0,
            done: vec![f64::INFINITY; trace.steps.len()],
            reachable: true,
            attempts: vec![0; trace.steps.len()],
            workers: Vec::new(),
            events: BinaryHeap::new(),
            fresh: 0,
            spent: 0.0,
            counted: 0.0,
            there: 0,
        };
        for (n, outage) in trace.ledger.iter().enumerate() {
            world.later(outage.from, Event::LedgerGoes(n));
            world.later(outage.to, Event::LedgerComes);
        }
        for (lane, outage) in &trace.targets {
            world.later(outage.from, Event::TargetGoes(*lane));
            world.later(outage.to, Event::TargetComes(*lane));
        }
        for (region, limits) in trace.regions.iter().enumerate() {
            for _ in 0..limits.min {
                let worker = world.add(region);
                world.ready(worker);
            }
        }
        world
    }

    /// Returns the next step that will be submitted.
    #[must_use]
    pub fn next_filing(&self) -> Option<&Step> {
        self.trace.steps.get(self.filed)
    }

    /// Returns whether no step is waiting or running.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.lanes
            .iter()
            .all(|l| l.leased == 0 && l.waiting.is_empty())
    }

    fn is_over(&self) -> bool {
        let limits = self.trace.regions.iter();
        self.is_idle()
            && self.there == limits.clone().map(|l| l.min).sum::<u32>()
            && self
                .regions
                .iter()
                .zip(limits)
                .all(|(r, l)| r.workers == l.min)
    }

    fn later(&mut self, at: f64, event: Event) {
        self.events.push(Reverse((at.to_bits(), event)));
    }

    /// Adds the worker time since the last call to `worker_seconds`.
    fn count(&mut self) {
        self.spent += f64::from(self.there) * (self.now - self.counted);
        self.counted = self.now;
    }

    fn file(&mut self) {
        let (number, step) = (self.filed, self.trace.steps[self.filed]);
        self.filed += 1;
        let lane = &mut self.lanes[step.lane];
        lane.open[step.deadline] += 1;
        lane.fresh += 1;
        lane.waiting.push(Reverse((step.deadline, number)));
        self.hand_out(step.lane);
    }

    /// Stops counting steps as recent once they are more than a minute old.
    fn age(&mut self) {
        while let Some(step) = self.trace.steps.get(self.fresh)
            && self.fresh < self.filed
            && self.now - step.filed > FRESH
        {
            if self.done[self.fresh].is_infinite() {
                self.lanes[step.lane].fresh -= 1;
            }
            self.fresh += 1;
        }
    }

    /// Assigns a target's waiting steps to idle workers.
    fn hand_out(&mut self, lane: usize) {
        let bit = 1 << lane;
        while self.reachable && !self.lanes[lane].away && !self.lanes[lane].waiting.is_empty() {
            let Some(number) = self.lanes[lane].free.pop() else {
                return;
            };
            let worker = &mut self.workers[number];
            if worker.leaves || worker.busy & bit != 0 {
                continue;
            }
            let Some(Reverse((_, step))) = self.lanes[lane].waiting.pop() else {
                return;
            };
            self.lanes[lane].leased += 1;
            if worker.busy == 0 {
                self.regions[worker.region].busy += 1;
            }
            worker.busy |= bit;
            worker.steps[lane] = step;
            let takes = self.trace.steps[step].takes;
            let attempt = self.attempts[step];
            self.later(
                self.now + takes,
                Event::Done {
                    worker: number,
                    step,
                    attempt,
                },
            );
        }
    }

    /// Processes the next event. Returns whether an event-driven autoscaler would observe it.
    fn happen(&mut self) -> bool {
        let Some(Reverse((_, event))) = self.events.pop() else {
            return false;
        };
        match event {
            Event::Ready(worker) => {
                if !self.workers[worker].leaves {
                    self.ready(worker);
                }
            }
            Event::Done {
                worker,
                step,
                attempt,
            } => {
                if self.attempts[step] == attempt {
                    self.end(worker, step);
                }
                return false;
            }
            Event::LedgerGoes(n) => {
                self.readable = false;
                self.reachable = !self.trace.ledger[n].failover;
            }
            Event::LedgerComes => {
                self.readable = true;
                self.failovers += u32::from(!self.reachable);
                self.reachable = true;
                (0..self.lanes.len()).for_each(|lane| self.hand_out(lane));
            }
            Event::TargetGoes(lane) => {
                self.lanes[lane].away = true;
                self.give_back(lane);
            }
            Event::TargetComes(lane) => {
                self.lanes[lane].away = false;
                self.hand_out(lane);
            }
        }
        true
    }

    /// Requeues the running steps of a failed target. They run again after it recovers.
    fn give_back(&mut self, lane: usize) {
        for number in 0..self.workers.len() {
            if self.workers[number].busy & 1 << lane != 0 {
                let step = self.workers[number].steps[lane];
                self.attempts[step] += 1;
                let deadline = self.trace.steps[step].deadline;
                self.lanes[lane].waiting.push(Reverse((deadline, step)));
                self.free(number, lane);
            }
        }
    }

    fn end(&mut self, worker: usize, number: usize) {
        let step = self.trace.steps[number];
        if !self.reachable {
            // The worker cannot record the result until the ledger is back.
            let back = self
                .trace
                .ledger
                .iter()
                .map(|o| o.to)
                .find(|to| *to > self.now);
            let back = back.unwrap_or(self.now) + 1.0;
            let attempt = self.attempts[number];
            return self.later(
                back,
                Event::Done {
                    worker,
                    step: number,
                    attempt,
                },
            );
        }
        self.done[number] = self.now;
        let lane = &mut self.lanes[step.lane];
        lane.open[step.deadline] -= 1;
        lane.done[step.deadline] += step.takes;
        if number >= self.fresh {
            lane.fresh -= 1;
        }
        let was_fresh = self.now - step.takes - step.filed < FRESH;
        lane.pace.took(self.now, step.takes, was_fresh);
        self.free(worker, step.lane);
        self.hand_out(step.lane);
    }

    /// Marks a worker as idle for a target.
    fn free(&mut self, number: usize, lane: usize) {
        self.lanes[lane].leased -= 1;
        let worker = &mut self.workers[number];
        worker.busy &= !(1 << lane);
        let (idle, leaves, region) = (worker.busy == 0, worker.leaves, worker.region);
        if leaves && idle {
            self.count();
            self.there -= 1;
        } else if !leaves {
            self.regions[region].busy -= u32::from(idle);
            self.lanes[lane].free.push(number);
        }
    }

    fn add(&mut self, region: usize) -> usize {
        self.count();
        self.there += 1;
        let number = self.workers.len();
        self.workers.push(Worker {
            region,
            ready: false,
            leaves: false,
            busy: 0,
            steps: [0; 4],
        });
        self.regions[region].workers += 1;
        self.regions[region].members.push(number);
        number
    }

    fn ready(&mut self, number: usize) {
        let region = self.workers[number].region;
        self.workers[number].ready = true;
        self.regions[region].ready += 1;
        for lane in 0..self.lanes.len() {
            if self.trace.lanes[lane].contains(&region) {
                self.lanes[lane].free.push(number);
                self.hand_out(lane);
            }
        }
    }

    /// Sets a region's desired worker count. Scaling down removes starting workers first, and then
    /// idle ones.
    fn set(&mut self, region: usize, wish: u32) {
        while self.regions[region].workers < wish {
            let number = self.add(region);
            // Vary the startup time deterministically, so that it is the same for every autoscaler.
            let luck = (number * 7 % 11) as f64 / 20.0 + 0.75;
            self.later(self.now + self.trace.lag * luck, Event::Ready(number));
        }
        while self.regions[region].workers > wish {
            let members = &self.regions[region].members;
            let cost = |n: &usize| {
                (
                    self.workers[*n].ready,
                    self.workers[*n].busy != 0,
                    Reverse(*n),
                )
            };
            let Some(place) = (0..members.len()).min_by_key(|place| cost(&members[*place])) else {
                return;
            };
            let number = self.regions[region].members.swap_remove(place);
            let worker = &mut self.workers[number];
            worker.leaves = true;
            self.regions[region].workers -= 1;
            self.regions[region].ready -= u32::from(worker.ready);
            if worker.busy == 0 {
                self.count();
                self.there -= 1;
            } else {
                self.regions[region].busy -= 1;
            }
        }
    }
}
