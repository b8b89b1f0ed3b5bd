//! A discrete-event simulation of one day of steps, workers and outages, for any autoscaler.
//!
//! Workers take the earliest deadline first, and run one step at a time for each target of their
//! region. A busy worker that is scaled down finishes its steps first.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::scaling::trace::{Step, Trace};

/// The half-lives of the ledger's statistics on step durations and on recently submitted steps.
const DURATION_HALF_LIFE_SECS: f64 = 600.0;
const RECENT_HALF_LIFE_SECS: f64 = 42.0;
const RECENT_WINDOW_SECS: f64 = 60.0;
/// The time that it takes to write a worker count, and therefore the minimum delay before a
/// decision.
const WRITE_DELAY_SECS: f64 = 0.05;
/// The minimum time between decisions that submissions trigger: the first value after a quiet
/// period, and the second value otherwise.
const NOTIFY_INTERVALS_SECS: (f64, f64) = (0.25, 2.0);
/// The time without submissions that counts as a quiet period. Also the longest delay before a
/// notified autoscaler reacts to a worker or outage event.
const QUIET_PERIOD_SECS: f64 = 4.0;
/// Ends the simulation if an autoscaler never completes the work.
const MAX_SIMULATED_SECS: f64 = 100.0 * 86_400.0;

/// An autoscaler that sets the number of workers in each region.
pub trait Scaler {
    /// Whether the autoscaler is notified of submissions, and polls soon after a worker starts or
    /// an outage begins or ends.
    const EVENT_DRIVEN: bool;

    /// Updates the desired worker count of each region in `workers`. Returns the time of the next
    /// poll.
    fn poll(&mut self, state: &SimulationState<'_>, workers: &mut [u32]) -> f64;
}

/// The result of simulating one day with one autoscaler.
#[derive(Clone, Debug, Default)]
pub struct SimulationResult {
    /// The completion time of each step.
    pub completed_at: Vec<f64>,
    /// The total time for which workers were running or starting.
    pub worker_seconds: f64,
    /// The time at which the simulation ended.
    pub end: f64,
    /// The number of changes to a worker count.
    pub changes: usize,
}

impl SimulationResult {
    /// Returns the number of missed deadlines.
    #[must_use]
    pub fn missed_deadlines(&self, trace: &Trace) -> usize {
        let completions = trace.steps.iter().zip(&self.completed_at);
        completions
            .filter(|(step, completed_at)| **completed_at > trace.deadlines[step.deadline])
            .count()
    }
}

/// The state of the simulation.
pub struct SimulationState<'t> {
    pub trace: &'t Trace,
    /// The simulated time, in seconds since the start of the day.
    pub now: f64,
    /// The work queue of each target.
    pub queues: Vec<StepQueue>,
    pub regions: Vec<WorkerPool>,
    /// Whether the operator can read the ledger.
    pub ledger_readable: bool,
    /// The number of ledger failovers so far.
    pub failovers: u32,
    /// The number of steps submitted so far.
    pub submitted: usize,
    /// The completion time of each step, or infinity if it is not complete.
    pub completed_at: Vec<f64>,
    /// Whether the workers can reach the ledger.
    ledger_reachable: bool,
    /// The number of times that each step was requeued.
    attempts: Vec<u32>,
    workers: Vec<Worker>,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    /// The index of the first step that was submitted within the last minute.
    first_recent_step: usize,
    worker_seconds: f64,
    accrued_until: f64,
    /// The number of workers that are starting, running or draining.
    live_workers: u32,
}

/// The work queue of one target.
#[derive(Clone, Debug, Default)]
pub struct StepQueue {
    /// The number of open steps, by deadline.
    pub open: Vec<u32>,
    /// The total duration of the completed steps, by deadline.
    pub completed_work: Vec<f64>,
    /// The number of steps that workers are running.
    pub leased: u32,
    /// The number of open steps that were submitted within the last minute.
    pub recent_steps: u32,
    pub stats: StepStats,
    pub unavailable: bool,
    waiting: BinaryHeap<Reverse<(usize, usize)>>,
    idle_workers: Vec<usize>,
}

/// The ledger's exponentially decaying statistics on a target's steps.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepStats {
    total_duration: f64,
    weight: f64,
    longest: f64,
    recent_count: f64,
    updated_at: f64,
}

/// The workers of one region.
#[derive(Clone, Debug, Default)]
pub struct WorkerPool {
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
    terminating: bool,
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
    LedgerDown(usize),
    LedgerUp,
    TargetDown(usize),
    TargetUp(usize),
}

impl StepStats {
    fn decay_factor(&self, now: f64, half_life: f64) -> f64 {
        (-(now - self.updated_at) / half_life).exp2()
    }

    fn record_step(&mut self, now: f64, seconds: f64, is_recent: bool) {
        let decay = self.decay_factor(now, DURATION_HALF_LIFE_SECS);
        self.total_duration = self.total_duration * decay + seconds;
        self.weight = self.weight * decay + 1.0;
        self.longest = (self.longest * decay).max(seconds);
        self.recent_count = self.recent_completions(now) + f64::from(u8::from(is_recent));
        self.updated_at = now;
    }

    /// Returns the mean and the recent maximum step duration in seconds, or `None` before the first
    /// step completes.
    #[must_use]
    pub fn durations(&self) -> Option<(f64, f64)> {
        (self.weight > 0.0).then(|| (self.total_duration / self.weight, self.longest))
    }

    /// Returns the number of steps from about the last minute that started soon after their
    /// submission.
    #[must_use]
    pub fn recent_completions(&self, now: f64) -> f64 {
        self.recent_count * self.decay_factor(now, RECENT_HALF_LIFE_SECS)
    }
}

/// Simulates one day with the given autoscaler.
pub fn run_simulation<S: Scaler>(trace: &Trace, scaler: &mut S) -> SimulationResult {
    let mut state = SimulationState::new(trace);
    let mut desired: Vec<u32> = trace.regions.iter().map(|r| r.min).collect();
    let mut changes = 0;
    let (mut next_poll, mut last_poll, mut last_notification) =
        (0.0_f64, f64::NEG_INFINITY, f64::NEG_INFINITY);
    loop {
        let next_submission = trace
            .steps
            .get(state.submitted)
            .map_or(f64::INFINITY, |s| s.submitted_at);
        let next_event = state
            .events
            .peek()
            .map_or(f64::INFINITY, |e| f64::from_bits(e.0.0));
        let now = next_submission.min(next_event).min(next_poll);
        if now == f64::INFINITY
            || now > MAX_SIMULATED_SECS
            || (next_submission == f64::INFINITY && state.is_finished())
        {
            break;
        }
        state.now = now;
        if next_submission <= now {
            state.submit_next_step();
            if S::EVENT_DRIVEN {
                let min_interval = if now - last_notification > QUIET_PERIOD_SECS {
                    NOTIFY_INTERVALS_SECS.0
                } else {
                    NOTIFY_INTERVALS_SECS.1
                };
                next_poll = next_poll.min((last_poll + min_interval).max(now + WRITE_DELAY_SECS));
                last_notification = now;
            }
        } else if next_event <= now {
            let is_observable = state.process_next_event();
            if is_observable && S::EVENT_DRIVEN {
                next_poll = next_poll.min(now + QUIET_PERIOD_SECS);
            }
        } else {
            state.expire_recent_steps();
            next_poll = scaler
                .poll(&state, &mut desired)
                .max(now + WRITE_DELAY_SECS);
            last_poll = now;
            for (region, count) in desired.iter().enumerate() {
                changes += usize::from(*count != state.regions[region].workers);
                state.scale_region(region, *count);
            }
        }
    }
    state.accrue_worker_time();
    SimulationResult {
        completed_at: state.completed_at,
        worker_seconds: state.worker_seconds,
        end: state.now,
        changes,
    }
}

impl<'t> SimulationState<'t> {
    fn new(trace: &'t Trace) -> Self {
        let queue = StepQueue {
            open: vec![0; trace.deadlines.len()],
            completed_work: vec![0.0; trace.deadlines.len()],
            ..StepQueue::default()
        };
        let mut state = Self {
            trace,
            now: 0.0,
            queues: vec![queue; trace.target_regions.len()],
            regions: vec![WorkerPool::default(); trace.regions.len()],
            ledger_readable: true,
            failovers: 0,
            submitted: 0,
            completed_at: vec![f64::INFINITY; trace.steps.len()],
            ledger_reachable: true,
            attempts: vec![0; trace.steps.len()],
            workers: Vec::new(),
            events: BinaryHeap::new(),
            first_recent_step: 0,
            worker_seconds: 0.0,
            accrued_until: 0.0,
            live_workers: 0,
        };
        for (n, outage) in trace.ledger_outages.iter().enumerate() {
            state.schedule(outage.from, Event::LedgerDown(n));
            state.schedule(outage.to, Event::LedgerUp);
        }
        for (queue, outage) in &trace.target_outages {
            state.schedule(outage.from, Event::TargetDown(*queue));
            state.schedule(outage.to, Event::TargetUp(*queue));
        }
        for (region, limits) in trace.regions.iter().enumerate() {
            for _ in 0..limits.min {
                let worker = state.add_worker(region);
                state.mark_ready(worker);
            }
        }
        state
    }

    /// Returns the next step that will be submitted.
    #[must_use]
    pub fn next_submission(&self) -> Option<&Step> {
        self.trace.steps.get(self.submitted)
    }

    /// Returns whether no step is waiting or running.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.queues
            .iter()
            .all(|l| l.leased == 0 && l.waiting.is_empty())
    }

    fn is_finished(&self) -> bool {
        let limits = self.trace.regions.iter();
        self.is_idle()
            && self.live_workers == limits.clone().map(|l| l.min).sum::<u32>()
            && self
                .regions
                .iter()
                .zip(limits)
                .all(|(r, l)| r.workers == l.min)
    }

    fn schedule(&mut self, at: f64, event: Event) {
        self.events.push(Reverse((at.to_bits(), event)));
    }

    /// Adds the worker time since the last call to `worker_seconds`.
    fn accrue_worker_time(&mut self) {
        self.worker_seconds += f64::from(self.live_workers) * (self.now - self.accrued_until);
        self.accrued_until = self.now;
    }

    fn submit_next_step(&mut self) {
        let (step_index, step) = (self.submitted, self.trace.steps[self.submitted]);
        self.submitted += 1;
        let queue = &mut self.queues[step.target];
        queue.open[step.deadline] += 1;
        queue.recent_steps += 1;
        queue.waiting.push(Reverse((step.deadline, step_index)));
        self.dispatch(step.target);
    }

    /// Stops counting steps as recent once they are more than a minute old.
    fn expire_recent_steps(&mut self) {
        while let Some(step) = self.trace.steps.get(self.first_recent_step)
            && self.first_recent_step < self.submitted
            && self.now - step.submitted_at > RECENT_WINDOW_SECS
        {
            if self.completed_at[self.first_recent_step].is_infinite() {
                self.queues[step.target].recent_steps -= 1;
            }
            self.first_recent_step += 1;
        }
    }

    /// Assigns a target's waiting steps to idle workers.
    fn dispatch(&mut self, target: usize) {
        let bit = 1 << target;
        while self.ledger_reachable
            && !self.queues[target].unavailable
            && !self.queues[target].waiting.is_empty()
        {
            let Some(worker_index) = self.queues[target].idle_workers.pop() else {
                return;
            };
            let worker = &mut self.workers[worker_index];
            if worker.terminating || worker.busy & bit != 0 {
                continue;
            }
            let Some(Reverse((_, step))) = self.queues[target].waiting.pop() else {
                return;
            };
            self.queues[target].leased += 1;
            if worker.busy == 0 {
                self.regions[worker.region].busy += 1;
            }
            worker.busy |= bit;
            worker.steps[target] = step;
            let duration = self.trace.steps[step].duration;
            let attempt = self.attempts[step];
            self.schedule(
                self.now + duration,
                Event::Done {
                    worker: worker_index,
                    step,
                    attempt,
                },
            );
        }
    }

    /// Processes the next event. Returns whether an event-driven autoscaler would observe it.
    fn process_next_event(&mut self) -> bool {
        let Some(Reverse((_, event))) = self.events.pop() else {
            return false;
        };
        match event {
            Event::Ready(worker) => {
                if !self.workers[worker].terminating {
                    self.mark_ready(worker);
                }
            }
            Event::Done {
                worker,
                step,
                attempt,
            } => {
                if self.attempts[step] == attempt {
                    self.complete_step(worker, step);
                }
                return false;
            }
            Event::LedgerDown(n) => {
                self.ledger_readable = false;
                self.ledger_reachable = !self.trace.ledger_outages[n].failover;
            }
            Event::LedgerUp => {
                self.ledger_readable = true;
                self.failovers += u32::from(!self.ledger_reachable);
                self.ledger_reachable = true;
                (0..self.queues.len()).for_each(|target| self.dispatch(target));
            }
            Event::TargetDown(target) => {
                self.queues[target].unavailable = true;
                self.requeue_running_steps(target);
            }
            Event::TargetUp(target) => {
                self.queues[target].unavailable = false;
                self.dispatch(target);
            }
        }
        true
    }

    /// Requeues the running steps of a failed target. They run again after it recovers.
    fn requeue_running_steps(&mut self, target: usize) {
        for worker_index in 0..self.workers.len() {
            if self.workers[worker_index].busy & 1 << target != 0 {
                let step = self.workers[worker_index].steps[target];
                self.attempts[step] += 1;
                let deadline = self.trace.steps[step].deadline;
                self.queues[target].waiting.push(Reverse((deadline, step)));
                self.release_worker(worker_index, target);
            }
        }
    }

    fn complete_step(&mut self, worker: usize, step_index: usize) {
        let step = self.trace.steps[step_index];
        if !self.ledger_reachable {
            // The worker cannot record the result until the ledger is back.
            let retry_at = self
                .trace
                .ledger_outages
                .iter()
                .map(|o| o.to)
                .find(|to| *to > self.now);
            let retry_at = retry_at.unwrap_or(self.now) + 1.0;
            let attempt = self.attempts[step_index];
            return self.schedule(
                retry_at,
                Event::Done {
                    worker,
                    step: step_index,
                    attempt,
                },
            );
        }
        self.completed_at[step_index] = self.now;
        let queue = &mut self.queues[step.target];
        queue.open[step.deadline] -= 1;
        queue.completed_work[step.deadline] += step.duration;
        if step_index >= self.first_recent_step {
            queue.recent_steps -= 1;
        }
        let was_recent = self.now - step.duration - step.submitted_at < RECENT_WINDOW_SECS;
        queue.stats.record_step(self.now, step.duration, was_recent);
        self.release_worker(worker, step.target);
        self.dispatch(step.target);
    }

    /// Marks a worker as idle for a target.
    fn release_worker(&mut self, worker_index: usize, target: usize) {
        self.queues[target].leased -= 1;
        let worker = &mut self.workers[worker_index];
        worker.busy &= !(1 << target);
        let (idle, terminating, region) = (worker.busy == 0, worker.terminating, worker.region);
        if terminating && idle {
            self.accrue_worker_time();
            self.live_workers -= 1;
        } else if !terminating {
            self.regions[region].busy -= u32::from(idle);
            self.queues[target].idle_workers.push(worker_index);
        }
    }

    fn add_worker(&mut self, region: usize) -> usize {
        self.accrue_worker_time();
        self.live_workers += 1;
        let worker_index = self.workers.len();
        self.workers.push(Worker {
            region,
            ready: false,
            terminating: false,
            busy: 0,
            steps: [0; 4],
        });
        self.regions[region].workers += 1;
        self.regions[region].members.push(worker_index);
        worker_index
    }

    fn mark_ready(&mut self, worker_index: usize) {
        let region = self.workers[worker_index].region;
        self.workers[worker_index].ready = true;
        self.regions[region].ready += 1;
        for target in 0..self.queues.len() {
            if self.trace.target_regions[target].contains(&region) {
                self.queues[target].idle_workers.push(worker_index);
                self.dispatch(target);
            }
        }
    }

    /// Sets a region's desired worker count. Scaling down removes starting workers first, and then
    /// idle ones.
    fn scale_region(&mut self, region: usize, desired: u32) {
        while self.regions[region].workers < desired {
            let worker_index = self.add_worker(region);
            // Vary the startup time deterministically, so that it is the same for every autoscaler.
            let jitter = (worker_index * 7 % 11) as f64 / 20.0 + 0.75;
            self.schedule(
                self.now + self.trace.startup_lag * jitter,
                Event::Ready(worker_index),
            );
        }
        while self.regions[region].workers > desired {
            let members = &self.regions[region].members;
            let removal_order = |n: &usize| {
                (
                    self.workers[*n].ready,
                    self.workers[*n].busy != 0,
                    Reverse(*n),
                )
            };
            let Some(position) =
                (0..members.len()).min_by_key(|position| removal_order(&members[*position]))
            else {
                return;
            };
            let worker_index = self.regions[region].members.swap_remove(position);
            let worker = &mut self.workers[worker_index];
            worker.terminating = true;
            self.regions[region].workers -= 1;
            self.regions[region].ready -= u32::from(worker.ready);
            if worker.busy == 0 {
                self.accrue_worker_time();
                self.live_workers -= 1;
            } else {
                self.regions[region].busy -= 1;
            }
        }
    }
}
